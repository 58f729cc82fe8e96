//! Opens everything that a container shim inherits, and connects the container's network.

use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use super::namespaces::Spaces;
use super::view::Share;
use super::{Descriptors, Order, base, blocking};
use crate::error::{DriverError, fault};
use crate::guest::{GuestSpec, domain_of, seed};
use crate::host::cgroup::Gauges;
use crate::sandbox::console::buffer::Buffer;
use crate::sandbox::inherited::{Inherited, in_memory};
use crate::sandbox::jail::View;
use crate::sandbox::record::Record;
use crate::sandbox::spawn::Launch;
use crate::sandbox::{Host, socket};
use crate::volume::Disk;

/// A container whose shim waits for its port. The shim exits if this is dropped.
pub struct Unconnected {
    /// Its network namespace.
    inside: OwnedFd,
    /// The pipe on which the shim waits for its port.
    connected_writer: PipeWriter,
}

impl Unconnected {
    /// Creates the port, which lasts for one run, and lets the container start.
    pub async fn connect(mut self, host: &Host, spec: &GuestSpec) -> Result<(), DriverError> {
        let inside = self.inside.try_clone().map_err(fault("make port"))?;
        let name = spec.wiring.routed_name.as_deref();
        // Both are awaited even if one fails, so that no network is left half made.
        let (port, further) = tokio::join!(
            host.networks
                .plug(spec.instance, &spec.port, name, self.inside),
            host.networks.plug_segments(spec, inside)
        );
        port.and(further.map_err(fault("make further interfaces")))?;
        host.guests.interfaces_made(spec);
        // A shim that has exited reports the reason itself.
        let _ = self.connected_writer.write_all(&[1]);
        Ok(())
    }
}

/// Returns how to launch the shim, the buffer for its output, and the network that is still to be
/// connected.
pub async fn assemble(
    host: &Host,
    record: &Record,
) -> Result<((Launch, Buffer), Unconnected), DriverError> {
    let spec = &record.spec;
    let directory = host.directory(spec.instance);
    let base = base::ensure(record.disk.clone()).await;
    let base = base.and_then(File::open).map_err(fault("unpack image"))?;
    let disks = host.volumes.disks_of(spec.instance)?;
    let local_disk = directory.container_disk(spec.epoch);
    let root = spec
        .root_volume
        .map_or(local_disk, |id| host.volumes.file(id));
    let (disk, data) = open_disks(root, disks).await?;
    let first_uid = record.first_container_uid();
    let spaces = blocking("create namespaces", move || Spaces::create(first_uid)).await?;
    let inside = spaces.network.try_clone().map_err(fault("make port"))?;
    let (is_connected, connected_writer) = io::pipe().map_err(fault("make port"))?;
    let (buffer, serial_log) = Buffer::create().map_err(fault("make serial log"))?;
    let listen = |name| socket::listen(directory.path(), name);
    let mut inherited = Inherited::default();
    let files = Descriptors {
        base: inherited.add(base),
        disk: inherited.add(disk),
        user: inherited.add(spaces.user),
        network: inherited.add(spaces.network),
        is_connected: inherited.add(is_connected),
        control: inherited.add(listen(socket::QMP).map_err(fault("listen for the shim"))?),
        serial: inherited.add(listen(socket::SERIAL).map_err(fault("listen for the shim"))?),
        serial_log: inherited.add(serial_log),
    };
    let gauges = host.cgroups.gauges(&spec.instance.hex());
    let gauges = gauges.ok_or_else(|| DriverError::host("find cgroup", "there is none"))?;
    let volumes = data.into_iter().map(|(file, disk)| {
        let is_root = disk.spec.is_container_root();
        (disk.spec.id, inherited.add(file), disk.user.path, is_root)
    });
    let order = Order {
        volumes: volumes.collect(),
        cgroup: host.cgroups.version_2(&spec.instance.hex()),
        ..order(spec, files, first_uid, gauges)
    };
    let order = serde_json::to_vec(&order);
    let order = order.map_err(|error| DriverError::host("describe container", error))?;
    let order = in_memory(&order).map_err(fault("describe container"))?;
    // The shim reads the last descriptor to find the others.
    inherited.add(order);
    let launch = Launch {
        sockets: None,
        program: PathBuf::new(),
        arguments: Vec::new(),
        inherited: inherited.0,
        cgroup: host
            .cgroups
            .open_entrance(&spec.instance.hex())
            .map_err(fault("open cgroup"))?,
        // The shim needs root to mount. The container is unprivileged on the host.
        uid: 0,
        group: None,
        view: View::Host,
        fencer: host.config.fencer(spec)?,
        open_files: crate::sandbox::spawn::OPEN_FILES,
        passthrough: None,
    };
    Ok((
        (launch, buffer),
        Unconnected {
            inside,
            connected_writer,
        },
    ))
}

/// Opens the root disk, and the file of each volume that is attached as a data disk.
async fn open_disks(
    root: PathBuf,
    disks: Vec<Disk>,
) -> Result<(File, Vec<(File, Disk)>), DriverError> {
    // A Ceph volume's file may block.
    blocking("open disk", move || {
        let open = |path: &PathBuf| File::options().read(true).write(true).open(path);
        let data = disks.into_iter().filter(|disk| disk.user.slot.is_some());
        let data = data.map(|disk| Ok((open(&disk.file)?, disk)));
        Ok((open(&root)?, data.collect::<io::Result<Vec<_>>>()?))
    })
    .await
}

fn order(spec: &GuestSpec, files: Descriptors, first_uid: u32, gauges: Gauges) -> Order {
    let seed = seed::files(spec).into_iter();
    let network = &spec.port.network_name;
    Order {
        files,
        first_uid,
        hostname: spec.hostname.clone(),
        machine_uuid: nube_proto::machine::uuid(&spec.instance.to_string(), spec.metadata_only),
        domain: (!network.is_empty() && !spec.port.is_confined).then(|| domain_of(network)),
        is_network_admin: spec.wiring.is_network_admin,
        seed: seed.map(|(name, bytes)| (name.to_owned(), bytes)).collect(),
        share: Share {
            vcpus: spec.vcpus,
            memory_mib: spec.memory_mib,
        },
        gauges,
        cgroup: None,
        volumes: Vec::new(),
    }
}
