//! `RunInstances`.

use nube_proto::v1::{self, LaunchInstancesRequest};
use nube_types::Labels;
use nube_types::limits::INSTANCES_PER_LAUNCH_MAX;

use super::instance::{self, Related};
use super::{catalog, group, key_pair, volume};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shown};
use crate::id::{GROUP, IMAGE, INSTANCE, INTERFACE, SUBNET, VOLUME};
use crate::tags;
use crate::xml::Xml;

const PREFERENCE: &str = "CapacityReservationSpecification.CapacityReservationPreference";
/// The values of EC2's options that describe every instance here.
const FIXED: &[(&str, &str)] = &[
    ("EbsOptimized", "false"),
    ("Monitoring.Enabled", "false"),
    ("DisableApiStop", "false"),
    ("EnablePrimaryIpv6", "false"),
    ("Ipv6AddressCount", "0"),
    ("InstanceInitiatedShutdownBehavior", "stop"),
    ("Placement.Tenancy", "default"),
    // No instance is throttled, and none pays for bursts.
    ("CreditSpecification.CpuCredits", "standard|unlimited"),
    ("HibernationOptions.Configured", "false"),
    ("EnclaveOptions.Enabled", "false"),
    (PREFERENCE, "none|open"),
    ("MetadataOptions.HttpEndpoint", "enabled"),
    // Packer sends `optional` by default.
    ("MetadataOptions.HttpTokens", "required|optional"),
    ("MetadataOptions.HttpPutResponseHopLimit", "1"),
    ("MetadataOptions.HttpProtocolIpv6", "disabled"),
    ("MetadataOptions.InstanceMetadataTags", "disabled"),
];

/// Reads the port's settings, which are at the top level or in a network interface.
async fn port(call: &Call<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let interfaces = call.params.each("NetworkInterface");
    if interfaces.len() > 1 {
        return Err(Fault::unsupported(
            "An instance has one network interface in Nube",
        ));
    }
    for interface in &interfaces {
        interface.only(&[
            ("DeviceIndex", "0"),
            ("NetworkCardIndex", "0"),
            ("DeleteOnTermination", "true"),
            ("InterfaceType", "interface"),
            ("Ipv6AddressCount", "0"),
        ])?;
        request.public_address = interface.flag("AssociatePublicIpAddress")?;
    }
    for params in interfaces.iter().chain([&call.params]) {
        if let Some(subnet) = params.optional_id("SubnetId", &SUBNET)? {
            request.subnet = subnet;
        }
        if let Some(ip) = params.text("PrivateIpAddress") {
            ip.clone_into(&mut request.ip);
        }
        request
            .security_groups
            .extend(params.ids("SecurityGroupId", &GROUP)?);
    }
    let names = call.params.list("SecurityGroup");
    if !names.is_empty() {
        if !request.subnet.is_empty() {
            let text = "Security groups cannot be named together with a subnet; use their ids";
            return Err(Fault::new("InvalidParameterCombination", text));
        }
        let groups = group::groups(call).await?;
        for name in names {
            request
                .security_groups
                .push(group::named(&groups, "", name)?.id.clone());
        }
    }
    Ok(())
}

/// Reads the root disk's size, and returns its labels.
fn root_disk(call: &Call<'_>, request: &mut LaunchInstancesRequest) -> Result<Labels> {
    let mut kind = None;
    for mapping in call.params.each("BlockDeviceMapping") {
        let device = mapping.required("DeviceName")?;
        if device != volume::ROOT_DEVICE {
            return Err(Fault::unsupported(format!(
                "A launch can only map the root device {}, not {}; create a volume and attach it",
                volume::ROOT_DEVICE,
                shown(device)
            )));
        }
        let ebs = mapping.below("Ebs");
        ebs.only(&[("DeleteOnTermination", "true"), ("Encrypted", "false")])?;
        ebs.only(volume::ROOT_LIMITS)?;
        kind = volume::kind(&ebs)?;
        request.disk_mib = volume::size_mib(&ebs, "VolumeSize")?;
    }
    tags::of_new(call, &VOLUME, &[(volume::KIND, kind)])
}

fn counts(call: &Call<'_>) -> Result<(u32, u32)> {
    let count = |name| {
        call.params
            .number::<u32>(name)?
            .ok_or_else(|| call.params.missing(name))
    };
    let (min, max) = (count("MinCount")?, count("MaxCount")?);
    if min == 0 || min > max.min(INSTANCES_PER_LAUNCH_MAX) {
        let rule = format!("at least 1, and at most MaxCount and {INSTANCES_PER_LAUNCH_MAX}");
        return Err(call.params.invalid("MinCount", &rule));
    }
    Ok((min, max.min(INSTANCES_PER_LAUNCH_MAX)))
}

async fn request(call: &Call<'_>) -> Result<LaunchInstancesRequest> {
    let params = &call.params;
    params.only(FIXED)?;
    let (size, key) = (params.text("InstanceType"), params.text("KeyName"));
    let mut request = v1::LaunchInstancesRequest {
        instance_type: size.unwrap_or_default().to_owned(),
        user_data: params.bytes("UserData")?.unwrap_or_default().into(),
        zone: params
            .text("Placement.AvailabilityZone")
            .unwrap_or_default()
            .to_owned(),
        delete_protection: params.flag("DisableApiTermination")? == Some(true),
        without_default_key: true,
        ..Default::default()
    };
    if !request.zone.is_empty() && !catalog::offered(call).await?.zones.contains(&request.zone) {
        return Err(params.invalid(
            "Placement.AvailabilityZone",
            "DescribeAvailabilityZones lists the zones",
        ));
    }
    let mut alias = None;
    if let Some(size) = size {
        alias = Some(catalog::alias(call, size).await?);
    }
    if let Some(key) = key {
        let found = key_pair::named(call, key).await?;
        request
            .ssh_keys
            .push(found.ok_or_else(|| crate::id::KEY_PAIR.absent(key))?.id);
    }
    let reservation = call.digits();
    let attributes = [
        (catalog::ALIAS, alias.as_deref()),
        (instance::KEY_NAME, key),
        (instance::PREFERENCE, params.text(PREFERENCE)),
        (instance::CLIENT_TOKEN, params.text("ClientToken")),
        (instance::RESERVATION, Some(&reservation)),
    ];
    request.labels = tags::of_new(call, &INSTANCE, &attributes)?;
    port(call, &mut request).await?;
    Ok(request)
}

/// Launches as many as fit.
pub async fn run(call: &Call<'_>) -> Result<Xml> {
    let ((min, mut count), mut request) = (counts(call)?, request(call).await?);
    request.root_disk_labels = root_disk(call, &mut request)?;
    request.port_labels = tags::of_new(call, &INTERFACE, &[])?;
    let image = call.params.optional_id("ImageId", &IMAGE)?;
    call.check_all_read()?;
    request.image = image.ok_or_else(|| call.params.missing("ImageId"))?;
    let launched: Result<v1::LaunchInstancesResponse> = loop {
        request.count = count;
        // The first attempt of a retried request may have launched fewer.
        let causes = [
            "NO_CAPACITY",
            "QUOTA_EXCEEDED",
            "NO_ADDRESS",
            "NO_ELASTIC_ADDRESS",
            "REQUEST_ID_REUSED",
        ];
        match call.change(request.clone()).await {
            Err(fault) if count > min && causes.iter().any(|it| fault.is(it)) => count -= 1,
            other => break other,
        }
    };
    let instances = launched
        .on("QUOTA_EXCEEDED", "InstanceLimitExceeded")
        .on("disk_mib", "InvalidBlockDeviceMapping")?
        .instances;
    let related = Related::of(call, &instances).await?;
    let shown = instances
        .iter()
        .map(|it| instance::show(call, it, &related));
    Ok(instance::reservations(shown.collect())
        .pop()
        .unwrap_or(Xml::Absent))
}
