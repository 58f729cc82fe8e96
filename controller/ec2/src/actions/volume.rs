//! Volumes. An instance's own disk is shown as a volume with the instance's digits.

use nube_proto::v1::{self, VolumeState};
use nube_types::limits::{VOLUME_IOPS, VOLUME_MIB_PER_S};

use super::{instance, tag};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::{INSTANCE, SNAPSHOT, VOLUME};
use crate::listing::Listing;
use crate::params::Params;
use crate::tags;
use crate::xml::{Xml, done, list, time};
use crate::zones::{self, Zones};

pub const VOLUMES: Listing = Listing::new(
    "volumeSet",
    "volumeId",
    "volume-id volume-type size status snapshot-id availability-zone=_zones encrypted create-time \
     multi-attach-enabled attachment.instance-id=attachmentSet.instanceId attachment.device=attachmentSet.device \
     attachment.status=attachmentSet.status attachment.delete-on-termination=attachmentSet.deleteOnTermination",
)
.with_ids_and_tags("VolumeId", &VOLUME);
pub const MODIFICATIONS: Listing = Listing::new(
    "volumeModificationSet",
    "volumeId",
    "volume-id modification-state",
)
.with_ids("VolumeId", &VOLUME);

pub const ROOT_DEVICE: &str = "/dev/xvda";
pub const ROOT_LIMITS: &[(&str, &str)] = &[("Iops", "3000"), ("Throughput", "125")];
pub const KIND: &str = "aws:volume-type";
pub const ROOT_DEVICES: [&str; 2] = [ROOT_DEVICE, "/dev/sda1"];
pub const DEVICE: &str = "aws:device";
pub const SOURCE: &str = "aws:snapshot";

/// What EC2 shows as a volume: a volume of the API, or the own disk of an instance.
pub enum Disk {
    Volume(Box<v1::Volume>),
    Root(Box<v1::Instance>),
}

impl Disk {
    pub fn size_gib(&self) -> u64 {
        let mib = match self {
            Self::Volume(volume) => volume.size_mib,
            Self::Root(instance) => instance.disk_mib,
        };
        mib.div_ceil(1024)
    }
}

pub async fn volumes(call: &Call<'_>) -> Result<Vec<v1::Volume>> {
    call.read_all(v1::ListVolumesRequest::default()).await
}

/// Returns the volume with this id, or else the own disk of the instance that has its digits.
pub async fn find(call: &Call<'_>, id: &str) -> Result<Disk> {
    match call
        .read(v1::GetVolumeRequest {
            volume: id.to_owned(),
        })
        .await
    {
        Err(fault) if fault.is("NOT_FOUND") => {
            let instance = instance::including(call, vec![INSTANCE.ec2_id(id)])
                .await?
                .pop();
            let instance = instance.filter(|instance| !instance::is_terminated(instance));
            Ok(Disk::Root(Box::new(instance.ok_or(fault)?)))
        }
        volume => Ok(Disk::Volume(Box::new(volume?))),
    }
}

/// Returns the request's volume. An instance's own disk is refused with the error `code`.
async fn requested(call: &Call<'_>, code: &'static str) -> Result<v1::Volume> {
    match find(call, &call.params.id("VolumeId", &VOLUME)?).await? {
        Disk::Volume(volume) => Ok(*volume),
        Disk::Root(instance) => Err(Fault::new(
            code,
            format!(
                "This is the root disk of {}, and stays with it",
                instance.id
            ),
        )),
    }
}

/// Reads the volume type, and refuses encryption.
pub fn kind<'a>(params: &Params<'a>) -> Result<Option<&'a str>> {
    if params.is_true("Encrypted")? {
        return Err(Fault::unsupported(
            "Nube does not encrypt volumes, so it refuses Encrypted=true; encrypt them in the guest",
        ));
    }
    params.allow_only(&[("VolumeType", "gp3|gp2|standard")])?;
    Ok(params.text("VolumeType"))
}

/// Reads a size in GiB and returns it in MiB, or 0 if the parameter is absent.
pub fn size_mib(params: &Params<'_>, name: &str) -> Result<u64> {
    let gib = params.number::<std::num::NonZeroU32>(name)?;
    Ok(gib.map_or(0, |gib| u64::from(gib.get()) * 1024))
}

pub fn root_device(instance: &v1::Instance) -> String {
    tags::attribute(&instance.root_disk_labels, DEVICE, ROOT_DEVICE)
}

pub fn root_attachment(instance: &v1::Instance) -> Xml {
    xml! {
        volumeId: VOLUME.ec2_id(&instance.id),
        instanceId: &instance.id,
        device: root_device(instance),
        status: "attached",
        attachTime: time(instance.created_at_ms),
        deleteOnTermination: true,
    }
}

pub fn attachment(volume: &v1::Volume) -> Option<Xml> {
    let status = match volume.state() {
        VolumeState::Attaching => "attaching",
        VolumeState::Attached => "attached",
        VolumeState::Detaching => "detaching",
        _ => return None,
    };
    let device = match volume.is_root {
        true => ROOT_DEVICE.to_owned(),
        false => tags::attribute(&volume.labels, DEVICE, &volume.path),
    };
    Some(xml! {
        volumeId: &volume.id,
        instanceId: &volume.instance_id,
        device: device,
        status: status,
        // The time of an attachment is not recorded.
        attachTime: time(volume.created_at_ms),
        deleteOnTermination: volume.delete_with_instance,
    })
}

fn show(disk: &Disk, zones: &Zones) -> Xml {
    let zone = match disk {
        Disk::Root(instance) => zones.show(&instance.labels, &instance.zone),
        Disk::Volume(volume) => zones.show(&volume.labels, &volume.zone),
    };
    let (labels, fields) = match disk {
        Disk::Root(instance) => (
            &instance.root_disk_labels,
            xml! {
                volumeId: VOLUME.ec2_id(&instance.id),
                size: disk.size_gib(),
                status: "in-use",
                createTime: time(instance.created_at_ms),
                attachmentSet: list([root_attachment(instance)]),
                iops: VOLUME_IOPS,
                throughput: VOLUME_MIB_PER_S,
                _settled: true,
            },
        ),
        Disk::Volume(volume) => (
            &volume.labels,
            xml! {
                volumeId: &volume.id,
                size: disk.size_gib(),
                status: match volume.state() {
                    _ if volume.deleting => "deleting",
                    VolumeState::Available => "available",
                    VolumeState::Lost => "error",
                    _ => "in-use",
                },
                createTime: time(volume.created_at_ms),
                attachmentSet: list(attachment(volume)),
                iops: volume.iops,
                throughput: volume.mib_per_second,
                _settled: volume.settled,
            },
        ),
    };
    fields.and(zone).and(xml! {
        volumeType: tags::attribute(labels, KIND, "gp3"),
        snapshotId: tags::attribute(labels, SOURCE, ""),
        encrypted: false,
        multiAttachEnabled: false,
        tagSet: tags::show(labels).unless_empty(),
    })
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let volumes = volumes(call).await?;
    let zones = Zones::load(call).await?;
    let ids = call.params.ids("VolumeId", &VOLUME)?;
    let mut instances =
        instance::including(call, ids.iter().map(|id| INSTANCE.ec2_id(id)).collect()).await?;
    // An instance that boots from a volume has no disk of its own.
    let booted_from_volume: Vec<_> = volumes
        .iter()
        .filter(|volume| volume.is_root)
        .map(|volume| &volume.instance_id)
        .collect();
    instances.retain(|instance| {
        !instance::is_terminated(instance) && !booted_from_volume.contains(&&instance.id)
    });
    let roots = instances
        .into_iter()
        .map(|instance| Disk::Root(Box::new(instance)));
    let disks = volumes
        .into_iter()
        .map(|volume| Disk::Volume(Box::new(volume)))
        .chain(roots);
    Ok(disks.map(|disk| show(&disk, &zones)).collect())
}

fn modification(volume: &Xml) -> Xml {
    let field = |name| volume.get(name).clone();
    let is_done = volume.get("_settled").text() == "true";
    xml! {
        volumeId: field("volumeId"),
        modificationState: if is_done { "completed" } else { "modifying" },
        progress: if is_done { 100 } else { 0 },
        targetSize: field("size"),
        targetIops: field("iops"),
        targetThroughput: field("throughput"),
        targetVolumeType: field("volumeType"),
        targetMultiAttachEnabled: false,
    }
}

pub async fn modifications(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(describe_all(call).await?.iter().map(modification).collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    params.allow_only(&[("MultiAttachEnabled", "false")])?;
    let zone = params
        .text("AvailabilityZone")
        .or(params.text("AvailabilityZoneId"));
    let zone = zone.ok_or_else(|| params.missing("AvailabilityZone"))?;
    let zones = Zones::load(call).await?;
    zones
        .resolve("AvailabilityZone", zone)
        .map_err(|fault| Fault::new("InvalidZone.NotFound", fault.message))?;
    let backup = params
        .optional_id("SnapshotId", &SNAPSHOT)?
        .unwrap_or_default();
    let attributes = [
        (KIND, kind(params)?),
        (zones::GIVEN, Some(zone)),
        (SOURCE, params.text("SnapshotId")),
    ];
    let size_mib = size_mib(params, "Size")?;
    let iops = params.number("Iops")?;
    let throughput = params.number("Throughput")?;
    if size_mib == 0 && backup.is_empty() {
        return Err(params.missing("Size"));
    }
    let result = call
        .change(v1::CreateVolumeRequest {
            name: call.name("vol"),
            size_mib,
            backup,
            data_only: true,
            iops: iops.unwrap_or_default(),
            mib_per_second: throughput.unwrap_or_default(),
            labels: tags::for_new(call, &VOLUME, &attributes)?,
            ..Default::default()
        })
        .await;
    let volume = result
        .recode("QUOTA_EXCEEDED", "VolumeLimitExceeded")
        .recode("LIMIT_REACHED", "VolumeLimitExceeded")?;
    Ok(show(&Disk::Volume(Box::new(volume)), &zones))
}

pub async fn attach(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let instance = params.id("InstanceId", &INSTANCE)?;
    let device = params.required_line("Device")?;
    let volume = requested(call, "VolumeInUse").await?.id;
    let mut others = volumes(call)
        .await?
        .into_iter()
        .filter(|other| other.instance_id == instance && other.id != volume);
    let root = root_device(&instance::get(call, instance.clone()).await?);
    let has_device =
        |other: v1::Volume| other.labels.get(DEVICE).is_some_and(|name| name == device);
    if device == root || others.any(has_device) {
        return Err(params.invalid("Device", "the instance has a volume of this name"));
    }
    let attached = call
        .change(v1::AttachVolumeRequest {
            volume,
            instance,
            labels: tags::attributes(&[(DEVICE, Some(device))]),
            ..Default::default()
        })
        .await;
    let attached = attached
        .recode("CONFLICT", "VolumeInUse")
        .recode("LIMIT_REACHED", "AttachmentLimitExceeded")?;
    Ok(attachment(&attached).into())
}

pub async fn detach(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let volume = requested(call, "OperationNotPermitted").await?;
    let force = params.is_true("Force")?;
    let Some(current) = attachment(&volume) else {
        return Err(Fault::new(
            "IncorrectState",
            format!("Volume '{}' is not attached", volume.id),
        ));
    };
    for (name, field) in [("InstanceId", "instanceId"), ("Device", "device")] {
        if let Some(other) = params
            .text(name)
            .filter(|given| *given != current.get(field).text())
        {
            let text = format!(
                "Volume '{}' is not attached to '{}'",
                volume.id,
                shortened(other)
            );
            return Err(Fault::new("InvalidAttachment.NotFound", text));
        }
    }
    let detached = call
        .change(v1::DetachVolumeRequest {
            volume: volume.id.clone(),
            force,
            ..Default::default()
        })
        .await?;
    Ok(attachment(&detached).unwrap_or_else(|| xml! { volumeId: volume.id, status: "detached" }))
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let id = params.id("VolumeId", &VOLUME)?;
    params.allow_only(&[("MultiAttachEnabled", "false")])?;
    let size_mib = size_mib(params, "Size")?;
    let labels = tags::attributes(&[(KIND, kind(params)?)]);
    let iops = params.number("Iops")?;
    let throughput = params.number("Throughput")?;
    match find(call, &id).await? {
        Disk::Volume(_) => drop(
            call.change(v1::UpdateVolumeRequest {
                volume: id.clone(),
                size_mib,
                iops: iops.unwrap_or_default(),
                mib_per_second: throughput.unwrap_or_default(),
                labels,
                ..Default::default()
            })
            .await?,
        ),
        Disk::Root(instance) => {
            params.allow_only(ROOT_LIMITS)?;
            match size_mib {
                0 => tag::set(call, ("root_disk", &instance.id), labels, Vec::new()).await?,
                disk_mib => drop(
                    call.change(v1::ResizeInstanceRequest {
                        instance: instance.id,
                        disk_mib,
                        root_disk_labels: labels,
                        ..Default::default()
                    })
                    .await?,
                ),
            }
        }
    }
    let description = show(&find(call, &id).await?, &Zones::default());
    Ok(xml! { volumeModification: modification(&description) })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let volume = requested(call, "VolumeInUse").await?.id;
    call.change(v1::DeleteVolumeRequest {
        volume,
        ..Default::default()
    })
    .await
    .recode("CONFLICT", "VolumeInUse")?;
    Ok(done())
}
