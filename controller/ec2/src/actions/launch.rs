//! `RunInstances`, whose parameters launch templates and scaling groups share.

use std::collections::BTreeMap;

use nube_proto::v1::{self, LaunchInstancesRequest};
use nube_types::limits::{INSTANCES_PER_LAUNCH_MAX, VOLUMES_PER_INSTANCE_MAX};

use super::instance::{self, Related};
use super::{catalog, group, key_pair, option, parameter, template, volume};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{GROUP, IMAGE, INSTANCE, INTERFACE, KEY_PAIR, SNAPSHOT, SUBNET, VOLUME};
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
fn port(params: &Params<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let interfaces = params.each("NetworkInterface");
    if interfaces.len() > 1 {
        return Err(Fault::unsupported(
            "An instance has one network interface in Nube",
        ));
    }
    let mut description = None;
    for interface in &interfaces {
        interface.only(&[
            ("DeviceIndex", "0"),
            ("NetworkCardIndex", "0"),
            ("DeleteOnTermination", "true"),
            ("InterfaceType", "interface"),
        ])?;
        request.public_address = interface.flag("AssociatePublicIpAddress")?;
        description = interface.line("Description")?;
    }
    for params in interfaces.iter().chain([params]) {
        params.only(&[("Ipv6AddressCount", "0")])?;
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

/// A later mapping of a device replaces an earlier one, which is the template's.
fn disks(params: &Params<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let (mut further, common) = (BTreeMap::new(), tags::specified(params, &VOLUME, &[])?);
    request.root_disk_labels.clone_from(&common);
    for mapping in params.each("BlockDeviceMapping") {
        let (device, ebs) = (mapping.required("DeviceName")?, mapping.below("Ebs"));
        if mapping.raw("NoDevice").is_some() {
            further.remove(device);
            continue;
        }
        if mapping.text("VirtualName").is_some() {
            return Err(Fault::unsupported(
                "Nube has no instance store; map an EBS volume",
            ));
        }
        let (mut labels, size_mib) = (common.clone(), volume::size_mib(&ebs, "VolumeSize")?);
        labels.extend(tags::attributes(&[
            (volume::KIND, volume::kind(&ebs)?),
            (volume::DEVICE, Some(device)),
        ]));
        if volume::ROOT_DEVICES.contains(&device) {
            ebs.only(&[("DeleteOnTermination", "true")])?;
            ebs.only(volume::ROOT_LIMITS)?;
            (request.disk_mib, request.root_disk_labels) = (size_mib, labels);
            continue;
        }
        labels.extend(tags::attributes(&[(
            volume::SOURCE,
            ebs.text("SnapshotId"),
        )]));
        let new = v1::NewVolume {
            size_mib,
            labels,
            backup: ebs
                .optional_id("SnapshotId", &SNAPSHOT)?
                .unwrap_or_default(),
            iops: ebs.number("Iops")?.unwrap_or_default(),
            mib_per_second: ebs.number("Throughput")?.unwrap_or_default(),
            delete_with_instance: ebs.flag("DeleteOnTermination")? != Some(false),
        };
        further.insert(device, new);
        if further.len() > VOLUMES_PER_INSTANCE_MAX.into() {
            return Err(Fault::unsupported(format!(
                "An instance has at most {VOLUMES_PER_INSTANCE_MAX} further disks in Nube"
            )));
        }
    }
    request.new_volumes = further.into_values().collect();
    Ok(())
}

/// Checks all that needs no lookup. The image, the zone and the key are as they were named.
pub fn read(form: &Form) -> Result<LaunchInstancesRequest> {
    let params = &form.root();
    params.only(FIXED)?;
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
    port(params, &mut request)?;
    disks(params, &mut request)?;
    form.check_all_read()?;
    Ok(request)
}

async fn place(call: &Call<'_>, request: &mut LaunchInstancesRequest) -> Result<()> {
    let given = if !request.zone.is_empty() {
        let own = Zones::of(call)
            .await?
            .resolve("Placement.AvailabilityZone", &request.zone)?;
        Some(std::mem::replace(&mut request.zone, own))
    } else if !request.subnet.is_empty() {
        super::tag::get(call, (SUBNET.native, &request.subnet))
            .await?
            .remove(zones::GIVEN)
    } else {
        None
    };
    for labels in request
        .new_volumes
        .iter_mut()
        .map(|it| &mut it.labels)
        .chain([&mut request.labels])
    {
        labels.extend(tags::attributes(&[(zones::GIVEN, given.as_deref())]));
    }
    Ok(())
}

pub async fn request(call: &Call<'_>, values: Values) -> Result<LaunchInstancesRequest> {
    let form = Form::of(values);
    let (mut request, names) = (read(&form)?, form.root().list("SecurityGroup"));
    if !request.instance_type.is_empty() {
        request.labels.insert(
            catalog::ALIAS.to_owned(),
            catalog::alias(call, &request.instance_type).await?,
        );
    }
    for key in &mut request.ssh_keys {
        let found = key_pair::named(call, key)
            .await?
            .ok_or_else(|| KEY_PAIR.absent(key))?;
        request.labels.insert(
            instance::KEY_NAME.to_owned(),
            std::mem::replace(key, found.id),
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
    place(call, &mut request).await?;
    request.image = match request.image.strip_prefix("resolve:ssm:") {
        Some(name) => parameter::image(call, name).await?.id,
        None => form.root().id("ImageId", &IMAGE)?,
    };
    Ok(request)
}

fn counts(call: &Call<'_>) -> Result<(u32, u32)> {
    let min = call.params.required_number("MinCount")?;
    let max = call.params.required_number("MaxCount")?;
    if min == 0 || min > max.min(INSTANCES_PER_LAUNCH_MAX) {
        let rule = format!("at least 1, and at most MaxCount and {INSTANCES_PER_LAUNCH_MAX}");
        return Err(call.params.invalid("MinCount", &rule));
    }
    Ok((min, max.min(INSTANCES_PER_LAUNCH_MAX)))
}

/// Launches as many as fit.
pub async fn run(call: &Call<'_>) -> Result<Xml> {
    let ((min, mut count), params) = (counts(call)?, &call.params);
    let (stored, labels) = match template::named(call, &params.below("LaunchTemplate")).await? {
        Some(it) => template::data(call, &it, params.text("LaunchTemplate.Version")).await?,
        None => Default::default(),
    };
    let mut request = request(
        call,
        template::merged(
            stored,
            params.rest(),
            &["TagSpecification", "BlockDeviceMapping"],
        ),
    )
    .await?;
    request.labels.extend(labels);
    request.labels.extend(tags::attributes(&[
        (instance::CLIENT_TOKEN, params.text("ClientToken")),
        (instance::RESERVATION, Some(&call.digits())),
    ]));
    request.one_zone = true;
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
            // Packer sends `optional` by default, which 0.2.0 accepts without an effect.
            Err(fault)
                if fault.is("UPGRADE_PENDING")
                    && request
                        .behavior
                        .get_or_insert_default()
                        .metadata_without_token
                        .take()
                        .is_some() => {}
            other => break other,
        }
    };
    let instances = launched
        .on("QUOTA_EXCEEDED", "InstanceLimitExceeded")
        .on("disk_mib", "InvalidBlockDeviceMapping")
        .on("new_volumes.size_mib", "InvalidBlockDeviceMapping")?
        .instances;
    let related = Related::of(call, &instances).await?;
    let shown = instances
        .iter()
        .map(|it| instance::show(call, it, &related));
    Ok(instance::reservations(shown.collect())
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
            let declines = parsed(query).ok().map(|it| it.without_public_ipv6);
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
