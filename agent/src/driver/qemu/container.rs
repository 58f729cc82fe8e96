//! A container in a machine's place: the same record, port, cgroup, sockets, log and
//! end. What runs is its keeper (`crate::container`), not QEMU.

use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use super::inherited::Inherited;
use super::jail::View;
use super::record::{Directory, Record};
use super::serial::kept::Kept;
use super::spawn::Launch;
use super::start::{fault, fencer};
use super::{QemuDriver, seed, socket};
use crate::container::spaces::{self, Spaces};
use crate::container::view::Share;
use crate::container::{Descriptors, Order, base, disk};
use crate::driver::{DriverError, GuestSpec};
use crate::host::cgroup::{Gauges, Limits};
use crate::service::domain_of;

/// The keeper and the runtime, beside what the container takes itself.
const OVERHEAD_MIB: u64 = 16;
/// Processes and threads of a container: more than services need, far less than a
/// host has.
const TASKS: u32 = 2048;

/// A container whose keeper waits for its port. Dropped, the keeper ends.
pub(super) struct Unconnected {
    /// Its network namespace.
    inside: OwnedFd,
    tell: PipeWriter,
}

/// What a container may use of the host.
pub(super) fn limits(spec: &GuestSpec) -> Limits {
    Limits {
        memory_bytes: (spec.memory_mib + OVERHEAD_MIB) << 20,
        vcpus: spec.vcpus,
        tasks: TASKS,
    }
}

/// Its own disk, as large as its type says.
pub(super) async fn ensure_disk(
    directory: &Directory,
    spec: &GuestSpec,
    blanks: PathBuf,
) -> Result<(), DriverError> {
    let (path, mib) = (directory.container_disk(spec.epoch), spec.disk_mib);
    let made = tokio::task::spawn_blocking(move || disk::ensure(&path, mib, &blanks));
    let made = made
        .await
        .map_err(|e| DriverError::host("create disk", e))?;
    made.map_err(fault("create disk"))
}

impl QemuDriver {
    /// Opens all that the keeper gets.
    pub(super) async fn assemble_container(
        &self,
        record: &Record,
    ) -> Result<(Launch, Kept, Unconnected), DriverError> {
        let spec = &record.spec;
        let directory = self.directory(spec.instance);
        let base = base::ensure(record.disk.clone()).await;
        let base = base.and_then(File::open).map_err(fault("unpack image"))?;
        let disk = File::options()
            .read(true)
            .write(true)
            .open(directory.container_disk(spec.epoch))
            .map_err(fault("open disk"))?;
        let first_uid = spaces::first_uid(record.uid);
        let made = tokio::task::spawn_blocking(move || Spaces::create(first_uid));
        let made = made
            .await
            .map_err(|e| DriverError::host("make namespaces", e))?;
        let spaces = made.map_err(fault("make namespaces"))?;
        let inside = spaces.network.try_clone().map_err(fault("make port"))?;
        let (is_connected, tell) = io::pipe().map_err(fault("make port"))?;
        let (kept, serial_log) = Kept::create().map_err(fault("make serial log"))?;
        let listen = |name| socket::listen(directory.path(), name);
        let mut inherited = Inherited::default();
        let files = Descriptors {
            base: inherited.add(base),
            disk: inherited.add(disk),
            user: inherited.add(spaces.user),
            network: inherited.add(spaces.network),
            is_connected: inherited.add(is_connected),
            control: inherited.add(listen(socket::QMP).map_err(fault("listen for the keeper"))?),
            serial: inherited.add(listen(socket::SERIAL).map_err(fault("listen for the keeper"))?),
            serial_log: inherited.add(serial_log),
        };
        let gauges = self.cgroups.gauges(&spec.instance.hex());
        let gauges = gauges.ok_or_else(|| DriverError::host("find cgroup", "there is none"))?;
        let order = Order {
            cgroup: self.cgroups.version_2(&spec.instance.hex()),
            ..order(spec, files, first_uid, gauges)
        };
        let order = serde_json::to_vec(&order);
        let order = order.map_err(|error| DriverError::host("describe container", error))?;
        let order = seed::in_memory(&order).map_err(fault("describe container"))?;
        // The last one is how the keeper finds the others.
        inherited.add(order);
        let launch = Launch {
            program: PathBuf::new(),
            arguments: Vec::new(),
            inherited: inherited.0,
            cgroups: self
                .cgroups
                .open_doors(&spec.instance.hex())
                .map_err(fault("open cgroup"))?,
            // It mounts. What it starts is nobody on this host.
            uid: 0,
            group: None,
            view: View::Host,
            fencer: fencer(&self.config, spec)?,
        };
        Ok((launch, kept, Unconnected { inside, tell }))
    }

    /// Makes the port, which lives as long as one run of the container, and lets the
    /// container begin.
    pub(super) async fn connect_container(
        &self,
        spec: &GuestSpec,
        container: Unconnected,
    ) -> Result<(), DriverError> {
        let Unconnected { inside, mut tell } = container;
        self.networks
            .plug(spec.instance, &spec.port, inside)
            .await?;
        // A keeper that has ended says why by itself.
        let _ = tell.write_all(&[1]);
        Ok(())
    }
}

fn order(spec: &GuestSpec, files: Descriptors, first_uid: u32, gauges: Gauges) -> Order {
    let seed = seed::files(spec).into_iter();
    let network = &spec.port.network_name;
    Order {
        files,
        first_uid,
        hostname: spec.hostname.clone(),
        machine_uuid: nube_proto::machine::uuid(&spec.instance.to_string(), spec.metadata_only),
        domain: (!network.is_empty()).then(|| domain_of(network)),
        seed: seed.map(|(name, bytes)| (name.to_owned(), bytes)).collect(),
        share: Share {
            vcpus: spec.vcpus,
            memory_mib: spec.memory_mib,
        },
        gauges,
        cgroup: None,
    }
}
