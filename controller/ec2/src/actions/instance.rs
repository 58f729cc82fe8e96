//! Instances: their descriptions, status, power actions and console output.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_proto::rpc;
use nube_proto::v1::{self, DesiredState, InstanceState};

use super::{catalog, group, interface, key_pair, option, volume};
use super::{image, reservation};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{INSTANCE, VPC};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{EMPTY, Xml, done, list, non_empty, time};
use crate::zones::Zones;

pub const INSTANCES: Listing = Listing {
    arrange: reservation::join,
    ..Listing::new(
        "reservationSet",
        "instanceId",
        "instance-id instance-type image-id key-name client-token architecture launch-time vpc-id subnet-id \
         instance-state-name=instanceState.name instance-state-code=instanceState.code \
         availability-zone=placement._zones ip-address private-ip-address private-dns-name dns-name \
         root-device-type root-device-name virtualization-type reservation-id=_reservation owner-id=_owner \
         instance.group-id=groupSet.groupId instance.group-name=groupSet.groupName \
         group-id=groupSet.groupId group-name=groupSet.groupName \
         block-device-mapping.volume-id=blockDeviceMapping.ebs.volumeId block-device-mapping.device-name \
         network-interface.network-interface-id=networkInterfaceSet.networkInterfaceId \
         network-interface.subnet-id=subnetId network-interface.vpc-id=vpcId \
         network-interface.addresses.private-ip-address=privateIpAddress tenancy=placement.tenancy \
         availability-zone-id=placement.availabilityZoneId placement-group-name=placement.groupName \
         launch-index=amiLaunchIndex monitoring-state=monitoring.state reason hypervisor platform \
         platform-details usage-operation ebs-optimized ena-support source-dest-check ipv6-address \
         state-reason-code=stateReason.code state-reason-message=stateReason.message \
         instance-lifecycle spot-instance-request-id iam-instance-profile.arn enclave-options.enabled \
         hibernation-options.configured metadata-options.http-tokens metadata-options.http-endpoint \
         metadata-options.http-put-response-hop-limit metadata-options.state \
         block-device-mapping.status=blockDeviceMapping.ebs.status \
         block-device-mapping.delete-on-termination=blockDeviceMapping.ebs.deleteOnTermination \
         network-interface.association.public-ip network-interface.association.public-dns-name \
         network-interface.addresses.association.public-ip=ipAddress network-interface.description \
         network-interface.attachment.attachment-id network-interface.attachment.device-index \
         network-interface.attachment.instance-id network-interface.attachment.status \
         network-interface.availability-zone=placement._zones network-interface.group-id=group.groupId \
         network-interface.group-name=group.groupName network-interface.mac-address \
         network-interface.ipv6-addresses.ipv6-address network-interface.owner-id \
         network-interface.private-dns-name network-interface.private-ip-address network-interface.status",
    )
    .with_ids_and_tags("InstanceId", &INSTANCE)
};
pub const STATUSES: Listing = Listing::new(
    "instanceStatusSet",
    "instanceId",
    "availability-zone=_zones instance-state-name=instanceState.name instance-state-code=instanceState.code \
     instance-status.status system-status.status",
)
.with_ids("InstanceId", &INSTANCE);

pub const KEY_NAME: &str = "aws:key-name";
pub const CLIENT_TOKEN: &str = "aws:client-token";
/// Up to this many instances are read one by one. For more, the whole list is read.
const SINGLE_READS_MAX: usize = 4;

pub async fn get(call: &Call<'_>, instance: String) -> Result<v1::Instance> {
    call.read(v1::GetInstanceRequest {
        instance,
        ..Default::default()
    })
    .await
}

/// Returns the instance that the request names by `InstanceId`.
pub async fn requested(call: &Call<'_>) -> Result<v1::Instance> {
    get(call, call.params.id("InstanceId", &INSTANCE)?).await
}

/// Returns those of these instances that exist, and perhaps others. Without ids, it returns all.
pub async fn including(call: &Call<'_>, mut ids: Vec<String>) -> Result<Vec<v1::Instance>> {
    ids.sort();
    ids.dedup();
    if !(1..=SINGLE_READS_MAX).contains(&ids.len()) {
        return call
            .read_all(v1::ListInstancesRequest {
                include_deleted: true,
                ..Default::default()
            })
            .await;
    }
    let mut instances = Vec::new();
    for id in ids {
        match get(call, id).await {
            Err(fault) if fault.is("NOT_FOUND") => {}
            other => instances.push(other?),
        }
    }
    Ok(instances)
}

pub fn is_terminated(instance: &v1::Instance) -> bool {
    instance.state() == InstanceState::Deleted
}

/// Returns EC2's state code and name for a sleep, or `None` if the instance counts as running.
fn hibernation(instance: &v1::Instance) -> Option<(&'static str, &'static str)> {
    let sleep = instance
        .sleep
        .as_ref()
        .filter(|_| instance.state() == InstanceState::Running)?;
    match (sleep.until_woken, sleep.pending) {
        (true, true) => Some(("64", "stopping")),
        (true, false) => Some(("80", "stopped")),
        (false, true) if sleep.asleep => Some(("0", "pending")),
        (false, _) => None,
    }
}

pub fn state(instance: &v1::Instance) -> Xml {
    let (code, name) = match instance.state() {
        InstanceState::Unspecified | InstanceState::Pending | InstanceState::Starting => {
            ("0", "pending")
        }
        InstanceState::Stopping if instance.desired_state() == DesiredState::Running => {
            ("0", "pending")
        }
        InstanceState::Running => hibernation(instance).unwrap_or(("16", "running")),
        InstanceState::Deleting => ("32", "shutting-down"),
        InstanceState::Deleted => ("48", "terminated"),
        InstanceState::Stopping => ("64", "stopping"),
        InstanceState::Stopped | InstanceState::Failed => ("80", "stopped"),
    };
    xml! { code: code, name: name }
}

/// Returns the type of the instance's next start, under the alias that the client chose.
pub fn type_name(instance: &v1::Instance) -> String {
    let next = non_empty(&instance.next_instance_type)
        .filter(|_| instance.state() != InstanceState::Running);
    let native_name = next.as_ref().unwrap_or(&instance.instance_type);
    let given = instance
        .labels
        .get(catalog::ALIAS)
        .and_then(|label| label.split_once('='));
    given
        .filter(|(_, name)| name == native_name)
        .map_or(native_name.as_str(), |(alias, _)| alias)
        .to_owned()
}

/// The resources that the descriptions of instances refer to.
#[derive(Default)]
pub struct Related {
    /// The groups' names in EC2, by their ids.
    pub groups: BTreeMap<String, String>,
    /// The key pairs' names in EC2, by their ids.
    keys: BTreeMap<String, String>,
    pub zones: Zones,
    volumes: BTreeMap<String, v1::Volume>,
    uefi_images: Vec<String>,
}

impl Related {
    pub async fn load(call: &Call<'_>, instances: &[v1::Instance]) -> Result<Self> {
        let (zones, groups) = futures::try_join!(Zones::load(call), group::groups(call))?;
        let mut related = Self {
            zones,
            ..Self::default()
        };
        related.groups.extend(
            groups
                .iter()
                .map(|group| (group.id.clone(), group::name(group))),
        );
        let needs_key_name = |instance: &v1::Instance| {
            !instance.ssh_key_ids.is_empty() && !instance.labels.contains_key(KEY_NAME)
        };
        if instances.iter().any(needs_key_name) {
            let keys = key_pair::keys(call).await?;
            related
                .keys
                .extend(keys.iter().map(|key| (key.id.clone(), key_pair::name(key))));
        }
        if instances
            .iter()
            .any(|instance| !instance.volume_ids.is_empty())
        {
            let volumes = volume::volumes(call).await?;
            related.volumes.extend(
                volumes
                    .into_iter()
                    .map(|volume| (volume.id.clone(), volume)),
            );
        }
        let images = call
            .read_all(v1::ListImagesRequest::default())
            .await?
            .into_iter();
        related.uefi_images.extend(
            images
                .filter(|image| image.firmware() == v1::Firmware::Uefi)
                .map(|image| image.id),
        );
        Ok(related)
    }

    fn boot_mode(&self, instance: &v1::Instance) -> &'static str {
        let is_uefi = match instance.hardware.unwrap_or_default().firmware() {
            v1::HardwareFirmware::Uefi => true,
            v1::HardwareFirmware::Bios => false,
            _ => self.uefi_images.contains(&instance.image_id),
        };
        if is_uefi { "uefi" } else { "legacy-bios" }
    }

    pub fn groups_of(&self, instance: &v1::Instance) -> Xml {
        let ids = instance.security_group_ids.iter();
        list(ids.map(|id| xml! { groupId: id, groupName: self.groups.get(id) }))
    }

    pub fn devices_of(&self, instance: &v1::Instance) -> Xml {
        let volumes = instance
            .volume_ids
            .iter()
            .filter_map(|id| self.volumes.get(id));
        let has_own_disk =
            !is_terminated(instance) && !volumes.clone().any(|volume| volume.is_root);
        let root = has_own_disk.then(|| volume::root_attachment(instance));
        let attachments = root
            .into_iter()
            .chain(volumes.filter_map(volume::attachment));
        list(attachments.map(|attachment| {
            let field = |name| attachment.get(name).clone();
            let ebs = xml! {
                volumeId: field("volumeId"),
                status: field("status"),
                attachTime: field("attachTime"),
                deleteOnTermination: field("deleteOnTermination"),
            };
            xml! { deviceName: field("device"), ebs: ebs }
        }))
    }
}

/// Returns why an instance is not running. Tools read the date in the text.
fn reasons(instance: &v1::Instance) -> Xml {
    let at = i64::try_from(instance.state_changed_at_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let at = at.unwrap_or_default().strftime("%Y-%m-%d %H:%M:%S GMT");
    let sleep = instance.sleep.as_ref();
    let is_hibernated = sleep.is_some_and(|sleep| sleep.until_woken);
    let (code, text, cause) = match instance.state() {
        InstanceState::Failed => {
            let failure = xml! { code: "Server.InternalError", message: &instance.reason };
            return xml! { reason: &instance.reason, stateReason: failure };
        }
        _ if is_hibernated => (
            "Client.UserInitiatedHibernate",
            "User initiated hibernate",
            "User initiated",
        ),
        _ if instance.desired_state() == DesiredState::Running => {
            return xml! { reason: &instance.reason };
        }
        _ if instance.reason_code() == v1::ReasonCode::PoweredOff => (
            "Client.InstanceInitiatedShutdown",
            "Instance initiated shutdown",
            "User initiated",
        ),
        _ if instance.reason.is_empty() => (
            "Client.UserInitiatedShutdown",
            "User initiated shutdown",
            "User initiated",
        ),
        _ => (
            "Server.ScheduledStop",
            instance.reason.as_str(),
            instance.reason.as_str(),
        ),
    };
    xml! {
        reason: format!("{cause} ({at})"),
        stateReason: xml! { code: code, message: format!("{code}: {text}") },
    }
}

pub fn show(call: &Call<'_>, instance: &v1::Instance, related: &Related) -> Xml {
    let key = || related.keys.get(instance.ssh_key_ids.first()?);
    let zone = related.zones.show(&instance.labels, &instance.zone);

    let fields = xml! {
        instanceId: &instance.id,
        _reservation: reservation::id(instance),
        _order: reservation::order(instance),
        _owner: &call.account,
        imageId: image::alias::given_id(instance),
        instanceState: state(instance),
        keyName: instance.labels.get(KEY_NAME).or_else(key),
        amiLaunchIndex: reservation::launch_index(instance),
        instanceType: type_name(instance),
        launchTime: time(instance.started_at_ms),
        usageOperationUpdateTime: time(instance.created_at_ms),
        placement: zone.and(xml! { groupName: "", tenancy: "default" }),
        architecture: "x86_64",
        currentInstanceBootMode: related.boot_mode(instance),
        productCodes: EMPTY,
        rootDeviceName: volume::root_device(instance),
        blockDeviceMapping: related.devices_of(instance),
        clientToken: tags::attribute(&instance.labels, CLIENT_TOKEN, ""),
        dnsName: related.zones.public_name(&instance.elastic_address),
        tagSet: tags::show(&instance.labels).unless_empty(),
    };
    let fields = fields
        .and(reasons(instance))
        .and(option::show(instance))
        .and(image::platform(instance.hardware));
    if is_terminated(instance) {
        return fields
            .and(xml! { privateDnsName: "", groupSet: EMPTY, networkInterfaceSet: EMPTY });
    }
    fields.and(xml! {
        vpcId: VPC.ec2_id(&instance.network_id),
        subnetId: &instance.subnet_id,
        privateIpAddress: &instance.private_ip,
        ipv6Address: option::has_primary_ipv6(instance).then_some(&instance.ipv6),
        privateDnsName: interface::dns_name(instance),
        ipAddress: non_empty(&instance.elastic_address),
        sourceDestCheck: true,
        groupSet: related.groups_of(instance),
        networkInterfaceSet: list([interface::show(call, instance, related, None)]),
    })
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let instances = including(call, call.params.ids("InstanceId", &INSTANCE)?).await?;
    let related = Related::load(call, &instances).await?;
    Ok(instances
        .iter()
        .map(|instance| show(call, instance, &related))
        .collect())
}

pub async fn statuses(call: &Call<'_>) -> Result<Vec<Xml>> {
    let zones = Zones::load(call).await?;
    let with_all = call.params.is_true("IncludeAllInstances")?;
    let show = |instance: &v1::Instance| {
        let is_running =
            instance.state() == InstanceState::Running && hibernation(instance).is_none();
        let check = |status: &'static str, detail: &'static str| {
            xml! { status: status, details: list([xml! { name: "reachability", status: detail }]) }
        };
        let status = match (is_running, instance.node_reachable) {
            (false, _) => xml! { status: "not-applicable" },
            (true, true) => check("ok", "passed"),
            (true, false) => check("impaired", "failed"),
        };
        zones.show(&instance.labels, &instance.zone).and(xml! {
            instanceId: &instance.id,
            instanceState: state(instance),
            systemStatus: status.clone(),
            instanceStatus: status,
            _omit: !is_running && !with_all,
        })
    };
    let instances = including(call, call.params.ids("InstanceId", &INSTANCE)?).await?;
    Ok(instances.iter().map(show).collect())
}

async fn change_power(call: &Call<'_>, id: &str, force: bool) -> Result<v1::Instance> {
    let request = v1::ChangeInstanceRequest {
        instance: id.to_owned(),
        force,
        ..Default::default()
    };
    match call.action {
        "StartInstances" => call.change(rpc::StartInstance(request)).await,
        "StopInstances" if call.params.is_true("Hibernate")? => call
            .change(v1::SleepInstanceRequest {
                instance: request.instance,
                until_woken: true,
                ..Default::default()
            })
            .await
            .recode("WRONG_STATE", "IncorrectInstanceState"),
        "StopInstances" => call.change(rpc::StopInstance(request)).await,
        "RebootInstances" => call.change(rpc::RebootInstance(request)).await,
        _ => call.change(rpc::DeleteInstance(request)).await,
    }
}

/// Applies the request's action to its instances.
async fn change_all(call: &Call<'_>, force: bool) -> Result<Xml> {
    let ids = call.params.ids("InstanceId", &INSTANCE)?;
    if ids.is_empty() {
        return Err(call.params.missing("InstanceId"));
    }
    let instances = including(call, ids.clone()).await?;
    let mut before = Vec::new();
    for id in &ids {
        let instance = INSTANCE.find(&instances, id, |instance| &instance.id)?;
        if instance.desired_state() == DesiredState::Deleted && call.action != "TerminateInstances"
        {
            return Err(Fault::new(
                "IncorrectInstanceState",
                format!("{id} is terminated"),
            ));
        }
        before.push(instance);
    }
    let after = call
        .change_each(&ids, |id| change_power(call, id, force))
        .await?;
    let changes = before.iter().zip(&after).map(|(before, after)| {
        xml! { instanceId: &after.id, currentState: state(after), previousState: state(before) }
    });
    Ok(xml! { instancesSet: list(changes) })
}

fn is_forced(call: &Call<'_>) -> Result<bool> {
    let force = call.params.is_true("Force")?;
    Ok(call.params.is_true("SkipOsShutdown")? || force)
}

pub async fn start(call: &Call<'_>) -> Result<Xml> {
    change_all(call, false).await
}

pub async fn stop(call: &Call<'_>) -> Result<Xml> {
    call.params.flag("Hibernate")?;
    change_all(call, is_forced(call)?).await
}

pub async fn reboot(call: &Call<'_>) -> Result<Xml> {
    change_all(call, false)
        .await
        .recode("WRONG_STATE", "IncorrectState")?;
    Ok(done())
}

pub async fn terminate(call: &Call<'_>) -> Result<Xml> {
    change_all(call, is_forced(call)?).await
}

pub async fn console_output(call: &Call<'_>) -> Result<Xml> {
    call.params.flag("Latest")?;
    let instance = requested(call).await?;
    let mut output = Vec::new();
    if matches!(
        instance.state(),
        InstanceState::Running | InstanceState::Stopping | InstanceState::Stopped
    ) {
        output = nube_client::instance::serial_log(&call.client, &instance.id, 0).await?;
    }
    let now = format!("{:.3}", jiff::Timestamp::now());
    Ok(xml! { instanceId: instance.id, timestamp: now, output: STANDARD.encode(output) })
}
