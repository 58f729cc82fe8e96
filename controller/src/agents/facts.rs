//! Validates agent messages and converts them to node facts and commands. The node id comes from
//! the certificate. Every string and list is bounded.

use std::net::Ipv4Addr;

use nube_proto::agent::v1::{
    HealthReport, Hello, KeyReport, ObservedInstance, Report, TrafficReport,
};
use nube_proto::v1;
use nube_state::command::{
    InstanceTraffic, KeyResult, Observed, ReportInstances, ReportKeys, ReportTargetHealth,
    ReportTraffic, TargetVerdict,
};
use nube_state::{Accelerator, DiskUse, InstanceStage, InstanceState, Isolation, NodeFacts};
use nube_types::ability::Abilities;
use nube_types::limits::{INSTANCES_MAX, NODE_LABEL_VALUE_BYTES_MAX, REASON_BYTES_MAX};
use nube_types::{Mib, Name, NodeId, PlacementEpoch, label};
use tonic::Status;

use crate::sessions::HostHealth;

/// Limit on a host's problems, the commands of each problem, and its capabilities.
const LISTED_MAX: usize = 16;
/// No host has this many networks, so the limit only bounds what a faulty agent sends.
const CUT_OFF_NETWORKS_MAX: usize = 16_384;
/// No host has this many guests either.
const ON_DELETED_FILES_MAX: usize = 16_384;
const DRIVERS_MAX: usize = 8;
/// Each virtual function of a network card counts as a device.
const PCI_DEVICES_MAX: usize = 256;
/// Health check results per host. An instance may be a target of several load balancers.
const VERDICTS_MAX: usize = 10_000;
const VERDICT_REASON_BYTES_MAX: usize = 100;
/// Limits on the list of resources that a host has and the cluster does not know.
const UNKNOWN_MAX: usize = 20;
const UNKNOWN_BYTES_MAX: usize = 200;
/// Above any real host, and low enough that sums over a cluster cannot overflow.
const VCPUS_MAX: u32 = 1 << 16;
const OVERCOMMIT_PERCENT_MAX: u32 = 100_000;
const MIB_MAX: u64 = 1 << 40;

fn bounded(field: &str, text: &str, bytes_max: usize) -> Result<String, Status> {
    if text.len() > bytes_max || text.chars().any(char::is_control) {
        let rule = format!("{field}: at most {bytes_max} bytes without control characters");
        return Err(Status::invalid_argument(rule));
    }
    Ok(text.to_owned())
}

/// Replaces control characters with spaces, and truncates the text at a character boundary.
pub(crate) fn cut(text: &str, bytes_max: usize) -> String {
    let clean: String = text
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    let mut end = clean.len().min(bytes_max);
    while !clean.is_char_boundary(end) {
        end -= 1;
    }
    clean[..end].to_owned()
}

/// Validates the agent's `Hello`.
pub fn node(node: NodeId, hello: &Hello) -> Result<NodeFacts, Status> {
    let label_value = |field, text: &str| bounded(field, text, NODE_LABEL_VALUE_BYTES_MAX);
    if hello.node_id.parse() != Ok(node) {
        return Err(Status::permission_denied(
            "node_id: another node's certificate",
        ));
    }
    label::check_node(&hello.labels)
        .map_err(|e| Status::invalid_argument(format!("labels: {e}")))?;
    let name = |field: &str, text: &str| {
        Name::new(text).map_err(|error| Status::invalid_argument(format!("{field}: {error}")))
    };
    let drivers = hello.drivers.iter().take(DRIVERS_MAX);
    Ok(NodeFacts {
        id: node,
        name: name("node_name", &hello.node_name)?,
        zone: name("zone", &hello.zone)?.to_string(),
        agent_epoch: hello.agent_epoch,
        boot_id: label_value("boot_id", &hello.boot_id)?,
        agent_version: label_value("agent_version", &hello.agent_version)?,
        hypervisor_version: label_value("hypervisor_version", &hello.hypervisor_version)?,
        kernel_version: label_value("kernel_version", &hello.kernel_version)?,
        vcpus: hello.vcpus.min(VCPUS_MAX),
        vcpu_overcommit_percent: hello.vcpu_overcommit_percent.min(OVERCOMMIT_PERCENT_MAX),
        memory: Mib(hello.memory_mib.min(MIB_MAX)),
        disk: Mib(hello.disk_mib.min(MIB_MAX)),
        accelerator: match hello.accelerator.as_str() {
            "kvm" => Accelerator::Kvm,
            _ => Accelerator::Tcg,
        },
        accelerator_reason: cut(&hello.accelerator_reason, REASON_BYTES_MAX),
        isolation: match hello.isolation.as_str() {
            "hardware" => Isolation::Hardware,
            _ => Isolation::None,
        },
        drivers: drivers
            .map(|driver| label_value("drivers", driver))
            .collect::<Result<_, _>>()?,
        labels: hello.labels.clone(),
        unknown: hello
            .unknown_resources
            .iter()
            .take(UNKNOWN_MAX)
            .map(|resource| cut(resource, UNKNOWN_BYTES_MAX))
            .collect(),
        overlay_address: overlay_address(&hello.overlay_address)?,
        overlay_key: key("overlay_key", &hello.overlay_key)?,
        overlay_key_next: key("overlay_key_next", &hello.overlay_key_next)?,
        abilities: (!hello.abilities.is_empty())
            .then(|| Abilities::from_numbers(hello.abilities.iter().copied())),
    })
}

/// Parses an overlay key. Empty bytes mean that there is none.
fn key(field: &str, bytes: &[u8]) -> Result<Option<[u8; 32]>, Status> {
    match (bytes.is_empty(), bytes.try_into()) {
        (true, _) => Ok(None),
        (false, Ok(key)) => Ok(Some(key)),
        (false, Err(_)) => Err(Status::invalid_argument(format!("{field}: not 32 bytes"))),
    }
}

/// Other hosts send packets to this address, so it must be unicast IPv4, or empty.
fn overlay_address(text: &str) -> Result<Option<u32>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let address = text.parse::<Ipv4Addr>().ok();
    let address = address.filter(|a| !a.is_multicast() && !a.is_broadcast() && !a.is_unspecified());
    address
        .map(|address| Some(address.to_bits()))
        .ok_or_else(|| Status::invalid_argument("overlay_address: not a unicast IPv4 address"))
}

/// QEMU knows about 400 features.
const CPU_FEATURES_BYTES_MAX: usize = 8 << 10;

/// The problems and capabilities in a `Hello`, truncated to their limits.
pub fn health_of_host(hello: &Hello) -> HostHealth {
    let text = |text: &String| cut(text, REASON_BYTES_MAX);
    let problem = |problem: &v1::HostProblem| v1::HostProblem {
        check: text(&problem.check),
        cause: text(&problem.cause),
        advice: text(&problem.advice),
        commands: problem.commands.iter().take(LISTED_MAX).map(text).collect(),
        ..*problem
    };
    let device = |device: &v1::PciDevice| v1::PciDevice {
        address: text(&device.address),
        model: text(&device.model),
        serial: text(&device.serial),
        description: text(&device.description),
        obstacle: text(&device.obstacle),
        advice: text(&device.advice),
        ..v1::PciDevice::default()
    };
    HostHealth {
        pci_devices: hello.pci.as_ref().map(|pci| {
            pci.devices
                .iter()
                .take(PCI_DEVICES_MAX)
                .map(device)
                .collect()
        }),
        processor: text(&hello.processor),
        name: text(&hello.node_name),
        cut_off_networks: hello
            .cut_off_networks
            .iter()
            .take(CUT_OFF_NETWORKS_MAX)
            .copied()
            .map(nube_types::NetworkId)
            .collect(),
        on_deleted_files: hello
            .on_deleted_files
            .iter()
            .take(ON_DELETED_FILES_MAX)
            .copied()
            .map(nube_types::InstanceId)
            .collect(),
        overlay_address: text(&hello.overlay_address),
        silent_peers: hello
            .silent_peers
            .iter()
            .take(nube_types::limits::NODES_MAX)
            .map(text)
            .collect(),
        host_cpu_features: cut(&hello.host_cpu_features, CPU_FEATURES_BYTES_MAX),
        guest_cpu_features: cut(&hello.guest_cpu_features, CPU_FEATURES_BYTES_MAX),
        problems: hello
            .problems
            .iter()
            .take(LISTED_MAX)
            .map(problem)
            .collect(),
        capabilities: hello
            .capabilities
            .iter()
            .take(LISTED_MAX)
            .map(text)
            .collect(),
    }
}

/// Converts a report to a command that is valid at cluster version `version`.
pub fn report(node: NodeId, report: &Report, version: u32) -> Result<ReportInstances, Status> {
    if report.instances.len() > INSTANCES_MAX {
        return Err(Status::invalid_argument("instances: too many"));
    }
    Ok(ReportInstances {
        node,
        agent_epoch: report.agent_epoch,
        sequence: report.sequence,
        full: report.full,
        observed: report
            .instances
            .iter()
            .map(|reported| observed(reported, version))
            .collect::<Result<_, _>>()?,
        unknown: report
            .unknown_resources
            .iter()
            .take(UNKNOWN_MAX)
            .map(|resource| cut(resource, UNKNOWN_BYTES_MAX))
            .collect(),
    })
}

fn observed(reported: &ObservedInstance, version: u32) -> Result<Observed, Status> {
    let malformed = |field: &str| Status::invalid_argument(format!("instances.{field}: malformed"));
    Ok(Observed {
        instance: reported
            .instance_id
            .parse()
            .map_err(|_| malformed("instance_id"))?,
        epoch: PlacementEpoch(reported.placement_epoch),
        applied_generation: reported.applied_generation,
        state: state(reported.state).ok_or_else(|| malformed("state"))?,
        stage: stage(reported.stage, version),
        reason: cut(&reported.reason, REASON_BYTES_MAX),
        found_dead: reported.found_dead,
        reboot_count: reported.reboot_count,
        failed_generation: Some(reported.failed_generation)
            .filter(|generation| *generation > 0 && version >= nube_state::cluster::version::V2),
    })
}

pub fn traffic(node: NodeId, report: &TrafficReport) -> Result<ReportTraffic, Status> {
    if report.instances.len() > INSTANCES_MAX {
        return Err(Status::invalid_argument("traffic: too many instances"));
    }
    let malformed = |_| Status::invalid_argument("traffic.instance_id: malformed");
    let instances = report.instances.iter().map(|reported| {
        Ok(InstanceTraffic {
            instance: reported.instance_id.parse().map_err(malformed)?,
            epoch: PlacementEpoch(reported.placement_epoch),
            bytes_out: reported.bytes_out,
            bytes_in: reported.bytes_in,
        })
    });
    Ok(ReportTraffic {
        node,
        instances: instances.collect::<Result<_, Status>>()?,
    })
}

pub fn health(node: NodeId, report: &HealthReport) -> Result<ReportTargetHealth, Status> {
    if report.targets.len() > VERDICTS_MAX {
        return Err(Status::invalid_argument("health: too many targets"));
    }
    let malformed = |field: &str| Status::invalid_argument(format!("health.{field}: malformed"));
    let targets = report.targets.iter().map(|reported| {
        Ok(TargetVerdict {
            load_balancer: reported
                .load_balancer_id
                .parse()
                .map_err(|_| malformed("load_balancer_id"))?,
            instance: reported
                .instance_id
                .parse()
                .map_err(|_| malformed("instance_id"))?,
            epoch: PlacementEpoch(reported.placement_epoch),
            healthy: reported.healthy,
            reason: cut(&reported.reason, VERDICT_REASON_BYTES_MAX),
        })
    });
    Ok(ReportTargetHealth {
        node,
        targets: targets.collect::<Result<_, Status>>()?,
    })
}

pub fn keys(node: NodeId, report: &KeyReport) -> Result<ReportKeys, Status> {
    if report.instances.len() > INSTANCES_MAX {
        return Err(Status::invalid_argument("keys: too many instances"));
    }
    let malformed = |_| Status::invalid_argument("keys.instance_id: malformed");
    let results = report.instances.iter().map(|reported| {
        Ok(KeyResult {
            instance: reported.instance_id.parse().map_err(malformed)?,
            epoch: PlacementEpoch(reported.placement_epoch),
            version: reported.version,
            problem: cut(&reported.problem, REASON_BYTES_MAX),
        })
    });
    let results = results.collect::<Result<_, Status>>()?;
    Ok(ReportKeys { node, results })
}

/// The UEFI variables that a host has sent. Empty if the cluster cannot store them yet.
pub fn uefi_variables<'a>(state: &nube_state::State, sent: &'a [u8]) -> &'a [u8] {
    storable(state, sent, nube_types::limits::UEFI_VARIABLES_BYTES_MAX)
}

/// Returns the TPM state that a host has sent, or nothing if the cluster cannot store it.
pub fn tpm_state<'a>(state: &nube_state::State, sent: &'a [u8]) -> &'a [u8] {
    storable(state, sent, nube_types::limits::TPM_STATE_BYTES_MAX)
}

fn storable<'a>(state: &nube_state::State, sent: &'a [u8], bytes_max: usize) -> &'a [u8] {
    use nube_state::cluster::version;
    match sent.len() <= bytes_max && version::current(state) >= version::HARDWARE {
        true => sent,
        false => &[],
    }
}

pub fn disk_use(reported: v1::DiskUse) -> DiskUse {
    match reported {
        // Older agents do not report it.
        v1::DiskUse::Unspecified => DiskUse::Unknown,
        v1::DiskUse::AtRest => DiskUse::AtRest,
        v1::DiskUse::WrittenTo => DiskUse::WrittenTo,
        v1::DiskUse::Off => DiskUse::Off,
    }
}

fn state(number: i32) -> Option<InstanceState> {
    Some(match v1::InstanceState::try_from(number).ok()? {
        v1::InstanceState::Unspecified => return None,
        v1::InstanceState::Pending => InstanceState::Pending,
        v1::InstanceState::Starting => InstanceState::Starting,
        v1::InstanceState::Running => InstanceState::Running,
        v1::InstanceState::Stopping => InstanceState::Stopping,
        v1::InstanceState::Stopped => InstanceState::Stopped,
        v1::InstanceState::Deleting => InstanceState::Deleting,
        v1::InstanceState::Deleted => InstanceState::Deleted,
        v1::InstanceState::Failed => InstanceState::Failed,
    })
}

/// Converts a stage. One that is unknown, or too new for the cluster version, becomes `None`.
fn stage(number: i32, version: u32) -> InstanceStage {
    match v1::InstanceStage::try_from(number) {
        Ok(v1::InstanceStage::Image) => InstanceStage::Image,
        Ok(v1::InstanceStage::Prepare) => InstanceStage::Prepare,
        Ok(v1::InstanceStage::Boot) => InstanceStage::Boot,
        Ok(v1::InstanceStage::Running) => InstanceStage::Running,
        Ok(v1::InstanceStage::Continued) => InstanceStage::Continued,
        Ok(v1::InstanceStage::Paused) if version >= nube_state::cluster::version::PAUSED => {
            InstanceStage::Paused
        }
        _ => InstanceStage::None,
    }
}
