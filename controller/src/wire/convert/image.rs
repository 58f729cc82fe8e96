//! Converts images for hosts, for their owner, and for other projects that may launch them.

use nube_proto::v1;
use nube_state::network::security_group::Protocol;
use nube_state::storage::damage;
use nube_state::storage::image::{ExposedPort, UserDataSupport};
use nube_state::{self as state, State};
use nube_types::ProjectId;

use super::monthly_price;

pub fn blob(blob: &state::Blob) -> v1::Blob {
    v1::Blob {
        sha256: hex::encode(blob.sha256),
        size_bytes: blob.size_bytes,
    }
}

/// How the instance was using its disk when it was copied.
pub fn disk_use(disk_use: state::DiskUse) -> v1::DiskUse {
    match disk_use {
        state::DiskUse::Unknown => v1::DiskUse::Unspecified,
        state::DiskUse::AtRest => v1::DiskUse::AtRest,
        state::DiskUse::WrittenTo => v1::DiskUse::WrittenTo,
        state::DiskUse::Off => v1::DiskUse::Off,
    }
}

pub fn disk_format(format: state::DiskFormat) -> v1::DiskFormat {
    match format {
        state::DiskFormat::Raw => v1::DiskFormat::Raw,
        state::DiskFormat::Qcow2 => v1::DiskFormat::Qcow2,
        state::DiskFormat::Rootfs => v1::DiskFormat::Rootfs,
        state::DiskFormat::Application => v1::DiskFormat::Application,
        state::DiskFormat::Cd => v1::DiskFormat::Cd,
    }
}

/// An image as hosts need it.
pub fn image(image: &state::Image) -> v1::Image {
    let spec = &image.spec;
    let datasource = match spec.datasource {
        state::Datasource::Seed => v1::Datasource::Seed,
        state::Datasource::Ec2 => v1::Datasource::Ec2,
        state::Datasource::NoCloud => v1::Datasource::Nocloud,
        state::Datasource::NoCloudNet => v1::Datasource::NocloudNet,
        state::Datasource::ConfigDrive => v1::Datasource::ConfigDrive,
    };
    let firmware = match spec.firmware {
        state::Firmware::Bios => v1::Firmware::Bios,
        state::Firmware::Uefi => v1::Firmware::Uefi,
    };
    let hints = spec.hints.unwrap_or_default();
    let user_data_support = match hints.user_data {
        None => v1::UserDataSupport::Unspecified,
        Some(UserDataSupport::None) => v1::UserDataSupport::None,
        Some(UserDataSupport::Scripts) => v1::UserDataSupport::Scripts,
        Some(UserDataSupport::CloudInit) => v1::UserDataSupport::CloudInit,
    };
    v1::Image {
        damaged: false,
        id: image.id.to_string(),
        project_id: spec.project.to_string(),
        name: spec.name.to_string(),
        version: spec.version.clone(),
        architecture: spec.architecture.clone(),
        user: spec.user.clone(),
        disk: Some(blob(&spec.disk)),
        layer: spec.layer.as_ref().map(blob),
        disk_format: disk_format(spec.disk_format).into(),
        virtual_size_bytes: spec.virtual_size_bytes,
        kernel: spec.kernel.as_ref().map(blob),
        initrd: spec.initrd.as_ref().map(blob),
        cmdline: spec.cmdline.clone(),
        memory_mib_min: spec.memory_min.0,
        disk_mib_min: image.disk_min().0,
        created_at_ms: image.created_at.0,
        revision: image.revision,
        datasource: datasource.into(),
        clones_of: spec.clones_of.map_or_else(String::new, |id| id.to_string()),
        firmware: firmware.into(),
        exposed_ports: spec.exposed_ports.iter().map(exposed_port).collect(),
        disk_use: disk_use(spec.disk_use).into(),
        stored_mib: image.stored().0,
        default_memory_mib: hints.memory.0,
        default_vcpus: hints.vcpus,
        user_data_support: user_data_support.into(),
        hardware: (!image.is_for_containers()).then(|| image.devices().into()),
        ..v1::Image::default()
    }
}

/// Docker's `PORT/PROTOCOL` format.
fn exposed_port(exposed: &ExposedPort) -> String {
    let protocol = match exposed.protocol {
        Protocol::Udp => "udp",
        _ => "tcp",
    };
    format!("{}/{protocol}", exposed.port)
}

/// An image as its owner sees it.
pub fn priced_image(state: &State, record: &state::Image) -> v1::Image {
    let price = match record.spec.clones_of {
        None => monthly_price(
            state,
            record.spec.project,
            nube_billing::IMAGE,
            record.stored(),
        ),
        Some(_) => 0,
    };
    let shares = record.shares.iter();
    v1::Image {
        price_nanos_per_month: price,
        damaged: damage::has_marked(state, record.blobs()),
        public: record.public,
        labels: super::labels(state, state::Kind::Image, record.id.0),
        for_children: record.for_children,
        shared_with: shares.map(|share| share.name.to_string()).collect(),
        ..image(record)
    }
}

/// An image as `project` sees it. For another project's image, digests, kernel arguments and the
/// list of shares are omitted.
pub fn image_for(state: &State, record: &state::Image, project: ProjectId) -> v1::Image {
    if record.spec.project == project {
        return priced_image(state, record);
    }
    let without_digest = |blob: v1::Blob| v1::Blob {
        sha256: String::new(),
        ..blob
    };
    let full = image(record);
    v1::Image {
        id: full.id,
        project_id: full.project_id,
        name: image_name(state, record, project),
        version: full.version,
        architecture: full.architecture,
        user: full.user,
        disk: full.disk.map(without_digest),
        layer: full.layer.map(without_digest),
        disk_format: full.disk_format,
        virtual_size_bytes: full.virtual_size_bytes,
        kernel: full.kernel.map(without_digest),
        initrd: full.initrd.map(without_digest),
        memory_mib_min: full.memory_mib_min,
        disk_mib_min: full.disk_mib_min,
        created_at_ms: full.created_at_ms,
        datasource: full.datasource,
        firmware: full.firmware,
        exposed_ports: full.exposed_ports,
        stored_mib: full.stored_mib,
        default_memory_mib: full.default_memory_mib,
        default_vcpus: full.default_vcpus,
        user_data_support: full.user_data_support,
        hardware: full.hardware,
        offered_by: owner(state, record),
        damaged: damage::has_marked(state, record.blobs()),
        public: record.public,
        ..v1::Image::default()
    }
}

/// The plain name for an own or public image, and otherwise `PROJECT/NAME`.
pub fn image_name(state: &State, record: &state::Image, project: ProjectId) -> String {
    match record.public || record.spec.project == project {
        true => record.name().to_string(),
        false => format!("{}/{}", owner(state, record), record.name()),
    }
}

fn owner(state: &State, record: &state::Image) -> String {
    let owner = state.projects.get(&record.spec.project);
    owner.map_or_else(String::new, |owner| owner.name.to_string())
}
