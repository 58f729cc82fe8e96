//! Recovers the instances on this host when the agent starts.
//!
//! Records are matched with processes, in one scan of `/proc` and the cgroups. Running instances
//! are adopted and interrupted removals are finished. Resources without a record are reported and
//! left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use nube_types::InstanceId;

use super::LocalDriver;
use crate::driver::Recovered;
use crate::driver::clean;
use crate::error::DriverError;
use crate::guest::PortSpec;
use crate::host::lock;
use crate::host::uid::Held;
use crate::runtime::qemu::boot_snapshot;
use crate::sandbox::record;
use crate::sandbox::record::Record;
use crate::volume::ceph;

/// Returns the uids of each instance that has a record.
pub(super) fn held_uids(instances: &std::path::Path) -> io::Result<BTreeMap<InstanceId, Held>> {
    let with_uids = |id| {
        let directory = record::Directory::for_instance(instances, id);
        // A record that cannot be read is reported by `recover`.
        let record = directory.read().ok().flatten()?;
        let held = Held {
            uid: record.uid,
            first_container_uid: record.first_container_uid(),
        };
        Some((id, held))
    };
    let (ids, _foreign) = record::list(instances)?;
    Ok(ids.into_iter().filter_map(with_uids).collect())
}

fn fault(error: io::Error) -> DriverError {
    DriverError::host("recover", error)
}

impl LocalDriver {
    pub(super) async fn recover_all(&self) -> Result<(Vec<Recovered>, Vec<String>), DriverError> {
        crate::sandbox::convert::sweep(&self.host)
            .await
            .map_err(fault)?;
        let (instances, foreign) = record::list(&self.host.config.instances_dir).map_err(fault)?;
        let mut unexplained: Vec<String> = foreign
            .into_iter()
            .map(|name| format!("directory {name}"))
            .collect();
        let mut records = Vec::new();
        // Includes instances with an unreadable record, whose cgroups are not orphans.
        let mut owned_cgroups = BTreeSet::from([boot_snapshot::CGROUP.to_owned()]);
        for instance in instances {
            owned_cgroups.insert(instance.hex());
            match self.read_or_finish(instance).await {
                Ok(Some(record)) => records.push(record),
                Ok(None) => {}
                Err(error) => unexplained.push(format!("instance {instance}: {error}")),
            }
        }
        let settings = &self.host.config;
        let format_1_cgroups =
            clean::format_1_cgroups(settings.node, &settings.instances_dir).map_err(fault)?;
        let mut recovered = Vec::new();
        let mut ports_by_network: BTreeMap<u32, Vec<(InstanceId, PortSpec)>> = BTreeMap::new();
        for record in &records {
            let pids = format_1_cgroups
                .processes(&record.spec.instance.hex())
                .map_err(fault)?;
            let found = self.recover_one(record, &pids).await?;
            if matches!(found, Recovered::Running(..)) {
                let port = record.spec.port.clone();
                let ports = ports_by_network.entry(port.network_number).or_default();
                ports.push((record.spec.instance, port));
            }
            // The storage task finishes or discards one that is still arriving.
            recovered.extend((!record.is_incoming).then_some(found));
        }
        self.repair(&ports_by_network, &records, &mut unexplained)
            .await?;
        // The remaining cgroups belong to no record.
        for name in self.host.cgroups.list() {
            if !owned_cgroups.contains(&name) && !name.starts_with(ceph::CGROUP_PREFIX) {
                unexplained.push(format!("cgroup {name}"));
            }
        }
        Ok((recovered, unexplained))
    }

    /// Returns the record. If a removal was interrupted, or there is neither a record nor a disk,
    /// removes the instance.
    async fn read_or_finish(&self, instance: InstanceId) -> Result<Option<Record>, DriverError> {
        let directory = self.host.directory(instance);
        let record = directory.read().map_err(fault)?;
        let is_empty = record.is_none() && !directory.has_any_disk().map_err(fault)?;
        if is_empty || directory.is_removing() {
            self.remove_guest(instance).await?;
            return Ok(None);
        }
        Ok(record)
    }

    async fn recover_one(&self, record: &Record, pids: &[u32]) -> Result<Recovered, DriverError> {
        let mut slot = self.slot(record.spec.instance).await;
        let spec = Box::new(record.spec.clone());
        if let Some(live) = slot.running() {
            return Ok(Recovered::Running(spec, live.run.clone()));
        }
        Ok(match self.recover_run(&mut slot, record, pids).await? {
            Some(run) => Recovered::Running(spec, run),
            None => Recovered::Prepared(spec),
        })
    }

    /// Reapplies the ports and cgroup limits of running instances, and sweeps unused networks. The
    /// rules may have changed with the agent's version, or a crash may have left them incomplete.
    async fn repair(
        &self,
        ports_by_network: &BTreeMap<u32, Vec<(InstanceId, PortSpec)>>,
        records: &[Record],
        unexplained: &mut Vec<String>,
    ) -> Result<(), DriverError> {
        for ports in ports_by_network.values() {
            if let Err(error) = self.host.networks.ensure(ports).await {
                // The instances keep running, and the operator gets the error.
                unexplained.push(error.to_string());
            }
        }
        for record in records {
            let ports = ports_by_network.get(&record.spec.port.network_number);
            let runs = |(instance, _): &(InstanceId, PortSpec)| *instance == record.spec.instance;
            if ports.is_some_and(|ports| ports.iter().any(runs)) {
                self.host
                    .cgroups
                    .ensure(
                        &record.spec.instance.hex(),
                        &self.runtime(&record.spec).limits(&record.spec),
                    )
                    .map_err(fault)?;
                let mut slot = self.slot(record.spec.instance).await;
                slot.provisioned = Some(record.clone());
                self.host.guests.insert(&record.spec);
                if let Some(live) = &slot.live {
                    self.host.guests.started(record.spec.instance, &live.run);
                }
            }
        }
        let used_networks = records
            .iter()
            .map(|record| record.spec.port.network_number)
            .collect();
        unexplained.extend(
            self.host
                .networks
                .sweep(&used_networks)
                .await
                .map_err(fault)?,
        );
        debug_assert!(
            lock(&self.held_uids).len() >= records.len(),
            "uids are held"
        );
        Ok(())
    }
}
