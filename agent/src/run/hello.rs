//! Builds the handshake, in which this host describes itself to the controllers.

use std::net::Ipv4Addr;

use bytes::Bytes;
use nube_proto::agent::v1::Hello;
use nube_types::ability::word;

use crate::config::{Config, DriverKind};
use crate::host::accelerator::Answer;
use crate::host::fingerprint::Fingerprint;
use crate::runtime::container;

/// Memory left to the host, so that guests cannot starve the agent.
const MEMORY_RESERVE_MIB_MIN: u64 = 512;
const RESERVE_PERCENT: u64 = 10;

/// The driver names that this host reports to the controllers.
fn drivers(config: &Config, driver: &str) -> Vec<String> {
    let mut drivers = vec![driver.to_owned()];
    let containers = config.containers && config.driver == DriverKind::Qemu;
    if containers && container::is_possible() {
        drivers.push(word::CONTAINER.to_owned());
    }
    drivers.push(word::LOCAL_VOLUMES.to_owned());
    drivers.push(word::HARDWARE_2.to_owned());
    drivers.push(word::HARDWARE_3.to_owned());
    drivers.push(word::RESTORE.to_owned());
    if config.emulated_devices {
        drivers.push(word::EMULATED_DEVICES.to_owned());
    }
    drivers.extend(config.ceph.as_ref().map(|_| word::CEPH_VOLUMES.to_owned()));
    drivers
}

pub(super) fn hello(
    config: &Config,
    (facts, answer): (&Fingerprint, &Answer),
    driver: &str,
    agent_epoch: u64,
    overlay: Option<Ipv4Addr>,
) -> Hello {
    let reserve = |total: u64| total * RESERVE_PERCENT / 100;
    let memory_mib = facts.memory_mib;
    let memory_mib = memory_mib.saturating_sub(reserve(memory_mib).max(MEMORY_RESERVE_MIB_MIN));
    let disk_mib = facts.disk_mib;
    let disk_mib = disk_mib.saturating_sub(reserve(disk_mib) + config.image_cache_mib(disk_mib));
    Hello {
        node_id: config.node_id.to_string(),
        node_name: config.name.clone(),
        zone: config.zone.clone(),
        agent_epoch,
        boot_id: facts.boot_id.clone(),
        agent_version: nube_os::version::text().to_owned(),
        hypervisor_version: facts.hypervisor_version.clone(),
        kernel_version: facts.kernel_version.clone(),
        vcpus: config.vcpus.unwrap_or(facts.vcpus),
        vcpu_overcommit_percent: config.vcpu_overcommit_percent,
        memory_mib: config.memory_mib.unwrap_or(memory_mib),
        disk_mib: config.disk_mib.unwrap_or(disk_mib),
        accelerator: answer.accelerator.name().to_owned(),
        accelerator_reason: answer.reason.clone(),
        isolation: answer.accelerator.isolation().to_owned(),
        drivers: drivers(config, driver),
        labels: config.labels.clone(),
        unknown_resources: Vec::new(),
        overlay_address: overlay.map_or_else(String::new, |address| address.to_string()),
        // Filled in at each handshake.
        overlay_key: Bytes::new(),
        overlay_key_next: Bytes::new(),
        problems: Vec::new(),
        silent_peers: Vec::new(),
        cut_off_networks: Vec::new(),
        on_deleted_files: Vec::new(),
        processor: crate::host::fingerprint::processor_digest(),
        // Filled in once KVM works.
        host_cpu_features: String::new(),
        guest_cpu_features: String::new(),
        capabilities: capabilities(),
        abilities: nube_types::ability::Abilities::all().numbers(),
        accepts_changes: true,
        // The health checks fill it in.
        pci: None,
    }
}

fn capabilities() -> Vec<String> {
    use rustix::thread::{CapabilitySet, capabilities};
    let may_grow =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE));
    let names = word::CAPABILITIES
        .into_iter()
        .chain(may_grow.then_some(word::GROWS_MOUNTED))
        .chain(crate::sandbox::convert::is_possible().then_some(word::CONVERTS));
    names.map(str::to_owned).collect()
}
