//! The options of an instance that have actions of their own. Those without an effect are labels:
//! every instance is measured, none is throttled, and none pays for bursts.

use nube_proto::v1;

use super::{instance, tag};
use crate::call::Call;
use crate::fault::Result;
use crate::id::INSTANCE;
use crate::listing::Listing;
use crate::params::Params;
use crate::tags;
use crate::xml::{EMPTY, Xml, done, list};

pub const CREDITS: Listing = Listing::new(
    "instanceCreditSpecificationSet",
    "instanceId",
    "instance-id",
)
.with_ids("InstanceId", &INSTANCE);

pub const OPTIMIZED: &str = "aws:ebs-optimized";
const MONITORED: &str = "aws:monitoring";
const HIBERNATES: &str = "aws:hibernation";
const CREDIT: &str = "aws:cpu-credits";
const PREFERENCE: &str = "aws:capacity-reservation";
const PRIMARY_IPV6: &str = "aws:primary-ipv6";

fn credit<'a>(params: &Params<'a>) -> Result<Option<&'a str>> {
    params.either("CpuCredits", "standard", "unlimited")?;
    Ok(params.text("CpuCredits"))
}

fn preference<'a>(params: &Params<'a>) -> Result<Option<&'a str>> {
    let name = "CapacityReservationSpecification.CapacityReservationPreference";
    params.allow_only(&[(name, "none|open")])?;
    Ok(params.text(name))
}

fn primary_ipv6(params: &Params<'_>) -> Result<Option<&'static str>> {
    params.allow_only(&[("EnablePrimaryIpv6", "false")])?;
    Ok(params.text("EnablePrimaryIpv6").map(|_| "false"))
}

/// Returns whether the instance shows an `Ipv6Address`, which in EC2 means a primary address.
pub fn has_primary_ipv6(instance: &v1::Instance) -> bool {
    instance.public_ipv6 && tags::parsed(&instance.labels, PRIMARY_IPV6) != Some(false)
}

/// Reads the options of a launch that are kept as attributes.
pub fn read<'a>(params: &Params<'a>) -> Result<[(&'static str, Option<&'a str>); 6]> {
    let flag = |name| params.is_true(name).map(|is_set| is_set.then_some("true"));
    Ok([
        (OPTIMIZED, flag("EbsOptimized")?),
        (MONITORED, flag("Monitoring.Enabled")?),
        (HIBERNATES, flag("HibernationOptions.Configured")?),
        (CREDIT, credit(&params.below("CreditSpecification"))?),
        (PREFERENCE, preference(params)?),
        (PRIMARY_IPV6, primary_ipv6(params)?),
    ])
}

pub fn read_metadata(params: &Params<'_>) -> Result<v1::InstanceBehavior> {
    params.allow_only(&[
        ("HttpEndpoint", "enabled"),
        ("HttpProtocolIpv6", "disabled"),
        ("InstanceMetadataTags", "disabled"),
    ])?;
    Ok(v1::InstanceBehavior {
        metadata_without_token: params.either("HttpTokens", "required", "optional")?,
        metadata_hop_limit: params.number("HttpPutResponseHopLimit")?,
        ..Default::default()
    })
}

fn metadata(instance: &v1::Instance) -> Xml {
    let behavior = instance.behavior.unwrap_or_default();
    xml! {
        state: "applied",
        httpEndpoint: "enabled",
        httpTokens: if behavior.metadata_without_token() { "optional" } else { "required" },
        httpPutResponseHopLimit: behavior.metadata_hop_limit.unwrap_or(1),
        httpProtocolIpv6: "disabled",
        instanceMetadataTags: "disabled",
    }
}

fn monitoring(is_on: bool) -> Xml {
    xml! { state: if is_on { "enabled" } else { "disabled" } }
}

/// Returns the fields for the instance's options. Those without an effect are shown too, because
/// Terraform replaces an instance that does not show what its launch asked for.
pub fn show(instance: &v1::Instance) -> Xml {
    xml! {
        monitoring: monitoring(tags::parsed(&instance.labels, MONITORED) == Some(true)),
        ebsOptimized: tags::parsed(&instance.labels, OPTIMIZED) == Some(true),
        enclaveOptions: xml! { enabled: false },
        hibernationOptions: xml! { configured: tags::parsed(&instance.labels, HIBERNATES) == Some(true) },
        capacityReservationSpecification: xml! {
            capacityReservationPreference: tags::attribute(&instance.labels, PREFERENCE, "open"),
        },
        cpuOptions: xml! { coreCount: instance.vcpus, threadsPerCore: "1" },
        metadataOptions: metadata(instance),
        maintenanceOptions: xml! { autoRecovery: "default", rebootMigration: "default" },
        privateDnsNameOptions: dns_names(),
        networkPerformanceOptions: xml! { bandwidthWeighting: "default" },
        operator: xml! { managed: false },
    }
}

pub fn dns_names() -> Xml {
    xml! {
        hostnameType: "ip-name",
        enableResourceNameDnsARecord: false,
        enableResourceNameDnsAAAARecord: false,
    }
}

pub async fn set(call: &Call<'_>, id: &String, key: &str, value: Option<&str>) -> Result<()> {
    tag::set_attribute(call, (INSTANCE.native, id), key, value).await
}

pub async fn monitor(call: &Call<'_>) -> Result<Xml> {
    let ids = call.params.ids("InstanceId", &INSTANCE)?;
    let is_on = call.action == "MonitorInstances";
    if ids.is_empty() {
        return Err(call.params.missing("InstanceId"));
    }
    let value = is_on.to_string();
    call.change_each(&ids, |id| set(call, id, MONITORED, Some(&value)))
        .await?;
    let states = ids
        .iter()
        .map(|id| xml! { instanceId: id, monitoring: monitoring(is_on) });
    Ok(xml! { instancesSet: list(states) })
}

pub async fn modify_metadata(call: &Call<'_>) -> Result<Xml> {
    let request = v1::UpdateInstanceRequest {
        instance: call.params.id("InstanceId", &INSTANCE)?,
        behavior: Some(read_metadata(&call.params)?),
        ..Default::default()
    };
    let instance = call.change(request).await?;
    Ok(xml! { instanceId: &instance.id, instanceMetadataOptions: metadata(&instance) })
}

pub async fn credits(call: &Call<'_>) -> Result<Vec<Xml>> {
    let instances = instance::including(call, call.params.ids("InstanceId", &INSTANCE)?).await?;
    let show = |instance: &v1::Instance| {
        let credits = tags::attribute(&instance.labels, CREDIT, "unlimited");
        xml! { instanceId: &instance.id, cpuCredits: credits }
    };
    Ok(instances.iter().map(show).collect())
}

pub async fn modify_credits(call: &Call<'_>) -> Result<Xml> {
    let mut changes = Vec::new();
    for specification in call.params.structures("InstanceCreditSpecification") {
        changes.push((
            specification.id("InstanceId", &INSTANCE)?,
            credit(&specification)?,
        ));
    }
    if changes.is_empty() {
        return Err(call.params.missing("InstanceCreditSpecification"));
    }
    call.change_each(&changes, |(id, value)| set(call, id, CREDIT, *value))
        .await?;
    let changed = changes.iter().map(|(id, _)| xml! { instanceId: id });
    Ok(xml! {
        successfulInstanceCreditSpecificationSet: list(changed),
        unsuccessfulInstanceCreditSpecificationSet: EMPTY,
    })
}

pub async fn modify_preference(call: &Call<'_>) -> Result<Xml> {
    let id = call.params.id("InstanceId", &INSTANCE)?;
    set(call, &id, PREFERENCE, preference(&call.params)?).await?;
    Ok(done())
}
