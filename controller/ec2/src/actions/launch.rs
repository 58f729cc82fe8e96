//! `RunInstances`, whose parameters launch templates and scaling groups share.

use std::collections::BTreeMap;

use nube_proto::v1::{self, LaunchInstancesRequest};
use nube_types::limits::{INSTANCES_PER_LAUNCH_MAX, VOLUMES_PER_INSTANCE_MAX};

use super::instance::{self, Related};
use super::{
    catalog, group, image, key_pair, option, parameter, prepared_interface, reservation, subnet,
    template, volume,
};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{GROUP, INSTANCE, INTERFACE, KEY_PAIR, SNAPSHOT, SUBNET, VOLUME};
use crate::params::{Form, Params, Values};
use crate::tags;
use crate::xml::Xml;
use crate::zones::{self, Zones};

/// The values of EC2's options that describe every instance here.
const FIXED: &[(&str, &str)] = &[
    ("DisableApiStop", "false"),
    ("Placement.Tenancy", "default"),
    ("EnclaveOptions.Enabled", "false"),
    ("MaintenanceOptions.AutoRecovery", "default"),
    ("PrivateDnsNameOptions.HostnameType", "ip-name"),
    (
        "PrivateDnsNameOptions.EnableResourceNameDnsARecord",
        "false",
    ),
    (
        "PrivateDnsNameOptions.EnableResourceNameDnsAAAARecord",
        "false",
    ),
];

/// Reads the port's settings, which are at the top level or in a network interface.
fn read_port(params: &Params<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let interfaces = params.structures("NetworkInterface");
    if interfaces.len() > 1 {
        return Err(Fault::unsupported(
            "An instance has one network interface in Nube",
        ));
    }
    let mut description = None;
    for interface in &interfaces {
        interface.allow_only(&[
            ("DeviceIndex", "0"),
            ("NetworkCardIndex", "0"),
            ("DeleteOnTermination", "true"),
            ("InterfaceType", "interface"),
        ])?;
        request.public_address = interface.flag("AssociatePublicIpAddress")?;
        description = interface.line("Description")?;
    }
    for params in interfaces.iter().chain([params]) {
        params.allow_only(&[("Ipv6AddressCount", "0")])?;
        request.without_public_ipv6 |= params.text("Ipv6AddressCount").is_some();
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
    if !params.list("SecurityGroup").is_empty() && !request.subnet.is_empty() {
        let text = "Security groups cannot be named together with a subnet; use their ids";
        return Err(Fault::combination(text));
    }
    request.port_labels = tags::specified(params, &INTERFACE, &[(tags::DESCRIPTION, description)])?;
    Ok(())
}

/// Reads the device mappings. A later one for a device replaces an earlier one, the template's.
fn read_disks(params: &Params<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let mut volumes_by_device = BTreeMap::new();
    let common = tags::specified(params, &VOLUME, &[])?;
    request.root_disk_labels.clone_from(&common);
    for mapping in params.structures("BlockDeviceMapping") {
        let device = mapping.required("DeviceName")?;
        let ebs = mapping.below("Ebs");
        if mapping.raw("NoDevice").is_some() {
            volumes_by_device.remove(device);
            continue;
        }
        if mapping.text("VirtualName").is_some() {
            return Err(Fault::unsupported(
                "Nube has no instance store; map an EBS volume",
            ));
        }
        let size_mib = volume::size_mib(&ebs, "VolumeSize")?;
        let mut labels = common.clone();
        labels.extend(tags::attributes(&[
            (volume::KIND, volume::kind(&ebs)?),
            (volume::DEVICE, Some(device)),
        ]));
        if volume::ROOT_DEVICES.contains(&device) {
            ebs.allow_only(&[("DeleteOnTermination", "true")])?;
            ebs.allow_only(volume::ROOT_LIMITS)?;
            request.disk_mib = size_mib;
            request.root_disk_labels = labels;
            continue;
        }
        labels.extend(tags::attributes(&[(
            volume::SOURCE,
            ebs.text("SnapshotId"),
        )]));
        let volume = v1::NewVolume {
            size_mib,
            labels,
            backup: ebs
                .optional_id("SnapshotId", &SNAPSHOT)?
                .unwrap_or_default(),
            iops: ebs.number("Iops")?.unwrap_or_default(),
            mib_per_second: ebs.number("Throughput")?.unwrap_or_default(),
            delete_with_instance: ebs.flag("DeleteOnTermination")? != Some(false),
        };
        volumes_by_device.insert(device, volume);
        if volumes_by_device.len() > VOLUMES_PER_INSTANCE_MAX.into() {
            return Err(Fault::unsupported(format!(
                "An instance has at most {VOLUMES_PER_INSTANCE_MAX} further disks in Nube"
            )));
        }
    }
    request.new_volumes = volumes_by_device.into_values().collect();
    Ok(())
}

/// Reads a launch and checks all that needs no lookup. The image, zone and key stay unresolved.
pub fn read(form: &Form) -> Result<LaunchInstancesRequest> {
    let params = &form.root();
    params.allow_only(FIXED)?;
    let text = |name| params.text(name).unwrap_or_default().to_owned();
    let mut request = LaunchInstancesRequest {
        image: text("ImageId"),
        instance_type: text("InstanceType"),
        zone: text("Placement.AvailabilityZone"),
        ssh_keys: Vec::from_iter(params.text("KeyName").map(str::to_owned)),
        user_data: params.bytes("UserData")?.unwrap_or_default().into(),
        delete_protection: params.is_true("DisableApiTermination")?,
        behavior: Some(v1::InstanceBehavior {
            delete_on_shutdown: params.either(
                "InstanceInitiatedShutdownBehavior",
                "stop",
                "terminate",
            )?,
            ..option::read_metadata(&params.below("MetadataOptions"))?
        }),
        labels: tags::specified(params, &INSTANCE, &option::read(params)?)?,
        without_default_key: true,
        ..Default::default()
    };
    read_port(params, &mut request)?;
    read_disks(params, &mut request)?;
    form.check_all_read()?;
    Ok(request)
}

/// Resolves the zone, and labels the instance and its volumes with the name that chose it.
async fn resolve_zone(call: &Call<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let given = if !request.zone.is_empty() {
        let zones = Zones::load(call).await?;
        let native_name = zones.resolve("Placement.AvailabilityZone", &request.zone)?;
        if request.subnet.is_empty() {
            request.subnet = subnet::default_of_zone(call, &zones, &request.zone)
                .await?
                .unwrap_or_default();
        }
        Some(std::mem::replace(&mut request.zone, native_name))
    } else if !request.subnet.is_empty() {
        // Without a zone of its own, the instance takes the name that its subnet was given.
        let given = super::tag::get(call, (SUBNET.native, &request.subnet))
            .await?
            .remove(zones::GIVEN);
        // The first default subnet has a letter, but no zone in the API.
        if let Some(letter) = given.as_ref().filter(|name| zones::is_letter(name)) {
            let zones = Zones::load(call).await?;
            request.zone = zones.resolve("SubnetId", &zones.full_name(letter))?;
        }
        given
    } else {
        None
    };
    for labels in request
        .new_volumes
        .iter_mut()
        .map(|volume| &mut volume.labels)
        .chain([&mut request.labels])
    {
        labels.extend(tags::attributes(&[(zones::GIVEN, given.as_deref())]));
    }
    Ok(())
}

/// Reads a launch, and resolves its type, key pair, groups, zone and image.
pub async fn request(call: &Call<'_>, values: Values) -> Result<LaunchInstancesRequest> {
    let form = Form::from_values(values);
    let mut request = read(&form)?;
    let names = form.root().list("SecurityGroup");
    if !request.instance_type.is_empty() {
        request.labels.insert(
            catalog::ALIAS.to_owned(),
            catalog::alias(call, &request.instance_type).await?,
        );
    }
    for key in &mut request.ssh_keys {
        let pair = key_pair::named(call, key)
            .await?
            .ok_or_else(|| KEY_PAIR.absent(key))?;
        request.labels.insert(
            instance::KEY_NAME.to_owned(),
            std::mem::replace(key, pair.id),
        );
    }
    if !names.is_empty() {
        let groups = group::groups(call).await?;
        for name in names {
            request
                .security_groups
                .push(group::named(&groups, "", name)?.id.clone());
        }
    }
    resolve_zone(call, &mut request).await?;
    let image = form.root().required("ImageId")?;
    match image.strip_prefix("resolve:ssm:") {
        Some(name) => request.image = parameter::image(call, name).await?.id,
        None => image::alias::choose(call, &mut request, image).await?,
    }
    Ok(request)
}

/// Returns the smallest and the largest number of instances to launch.
fn counts(call: &Call<'_>) -> Result<(u32, u32)> {
    let min = call.params.required_number("MinCount")?;
    let max = call.params.required_number("MaxCount")?;
    if min == 0 || min > max.min(INSTANCES_PER_LAUNCH_MAX) {
        let rule = format!("at least 1, and at most MaxCount and {INSTANCES_PER_LAUNCH_MAX}");
        return Err(call.params.invalid("MinCount", &rule));
    }
    Ok((min, max.min(INSTANCES_PER_LAUNCH_MAX)))
}

/// Launches as many instances as fit, from `count` down to `min`.
async fn launch_as_many_as_fit(
    call: &Call<'_>,
    mut request: LaunchInstancesRequest,
    min: u32,
    mut count: u32,
) -> Result<v1::LaunchInstancesResponse> {
    // These causes may go away with fewer instances. A retry of a request gets `REQUEST_ID_REUSED`
    // until it has counted down to what its first attempt launched.
    let causes = [
        "NO_CAPACITY",
        "QUOTA_EXCEEDED",
        "NO_ADDRESS",
        "NO_ELASTIC_ADDRESS",
        "REQUEST_ID_REUSED",
    ];
    loop {
        request.count = count;
        match call.change(request.clone()).await {
            Err(fault) if count > min && causes.iter().any(|cause| fault.is(cause)) => count -= 1,
            // Packer sends `HttpTokens=optional` by default. While an upgrade is pending, the
            // launch is repeated without it.
            Err(fault) if fault.is("UPGRADE_PENDING") => {
                let behavior = request.behavior.get_or_insert_default();
                let had_token_setting = behavior.metadata_without_token.take().is_some();
                if !had_token_setting {
                    return Err(fault);
                }
            }
            other => return other,
        }
    }
}

pub async fn run(call: &Call<'_>) -> Result<Xml> {
    let (min, max) = counts(call)?;
    let params = &call.params;
    // The request's own parameters override those of its launch template.
    let (stored, labels) = match template::named(call, &params.below("LaunchTemplate")).await? {
        Some(source) => {
            template::data(call, &source, params.text("LaunchTemplate.Version")).await?
        }
        None => Default::default(),
    };
    let mut values = template::merged(
        stored,
        params.rest(),
        &["TagSpecification", "BlockDeviceMapping"],
    );
    let interface = prepared_interface::expand(call, &mut values, max).await?;
    let mut request = request(call, values).await?;
    request.labels.extend(labels);
    request.labels.extend(tags::attributes(&[(
        prepared_interface::LABEL,
        interface.as_deref(),
    )]));
    request.labels.extend(tags::attributes(&[
        (instance::CLIENT_TOKEN, params.text("ClientToken")),
        (reservation::LABEL, Some(&call.digits())),
    ]));
    request.one_zone = true;
    let mut instances = launch_as_many_as_fit(call, request, min, max)
        .await
        .recode("QUOTA_EXCEEDED", "InstanceLimitExceeded")
        .recode("disk_mib", "InvalidBlockDeviceMapping")
        .recode("new_volumes.size_mib", "InvalidBlockDeviceMapping")?
        .instances;
    for instance in &mut instances {
        // The instance exists and is billed, so the client must get its id.
        if let Err(fault) = prepared_interface::take_address(call, instance).await {
            tracing::warn!(
                instance = instance.id,
                "no elastic address: {}",
                fault.message
            );
        }
    }
    let related = Related::load(call, &instances).await?;
    let descriptions = instances
        .iter()
        .map(|instance| instance::show(call, instance, &related));
    Ok(reservation::join(descriptions.collect())
        .pop()
        .unwrap_or(Xml::Absent))
}

#[cfg(test)]
mod test {
    use super::*;

    fn parsed(query: &str) -> Result<LaunchInstancesRequest> {
        read(&Form::parse(query.as_bytes(), b"")?)
    }

    #[test]
    fn a_count_of_zero_declines_the_public_ipv6_address() {
        for (query, expected) in [
            ("", Some(false)),
            ("Ipv6AddressCount=", Some(false)),
            ("Ipv6AddressCount=0", Some(true)),
            ("Ipv6AddressCount=1", None),
            ("NetworkInterface.1.Ipv6AddressCount=0", Some(true)),
            ("NetworkInterface.1.Ipv6AddressCount=1", None),
            ("EnablePrimaryIpv6=false", Some(false)),
            ("EnablePrimaryIpv6=true", None),
        ] {
            let declines = parsed(query)
                .ok()
                .map(|request| request.without_public_ipv6);
            assert_eq!(declines, expected, "{query}");
        }
    }

    #[test]
    fn a_public_ipv6_address_is_primary_unless_the_launch_declined_that() {
        for (query, expected) in [("", true), ("EnablePrimaryIpv6=False", false)] {
            let launched = v1::Instance {
                labels: parsed(query).expect("a request").labels,
                public_ipv6: true,
                ..Default::default()
            };
            assert_eq!(option::has_primary_ipv6(&launched), expected, "{query}");
        }
    }
}
