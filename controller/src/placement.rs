//! Converts between the state and the scheduler, and presents placement explanations with or
//! without host names.

pub mod deleted_files;
pub mod devices;
pub mod fleet;
pub mod lessons;
pub mod shutdown;

use std::collections::BTreeMap;

use nube_proto::v1;
use nube_scheduler::{
    Accelerator, Decision, Driver, DriverSet, Fleet, Host, Isolation, Request, Strategy, Verdict,
};
use nube_state::{Explanation, HostNeeds, HostVerdict, Image, Instance, State};
use nube_types::ability::Ability;
use nube_types::hardware::{self, Hardware};
use nube_types::limits::{VERDICTS_KEPT_MAX, VERDICTS_SHOWN_MAX};
use nube_types::{ImageId, Mib, NodeId};

/// A host as the scheduler knows it.
pub fn host(state: &State, node: &nube_state::Node) -> Host {
    let facts = &node.facts;
    let used = state.node_use(node.facts.id);
    let needs = [
        (Driver::Qemu, Ability::RunsVms),
        (Driver::Container, Ability::RunsContainers),
        (Driver::Hardware2, Ability::RunsHardware2),
        (Driver::Hardware3, Ability::RunsHardware3),
        (Driver::EmulatedDevices, Ability::EmulatesDevices),
    ];
    let offered = needs.into_iter().filter(|(_, ability)| node.can(*ability));
    let mut drivers = Vec::from_iter(offered.map(|(driver, _)| driver));
    if drivers.contains(&Driver::Hardware3) && drivers.contains(&Driver::EmulatedDevices) {
        drivers.push(Driver::EmulatedDevices3);
    }
    Host {
        id: facts.id,
        name: facts.name.clone(),
        zone: facts.zone.clone(),
        // A host must first clean up its evicted instances, and hand over its displaced disks.
        ready: node.reachable
            && used.evictions == 0
            && !node.awaits_inspection
            && node.impairment.is_none(),
        drained: node.drained,
        vcpus_total: facts.vcpus,
        vcpu_overcommit_percent: node.vcpu_overcommit_percent(),
        vcpus_used: used.vcpus,
        memory_total: node.memory_promised_max(),
        memory_used: used.memory,
        disk_total: node.disk_promised_max(),
        disk_used: used.disk,
        accelerator: match facts.accelerator {
            nube_state::Accelerator::Kvm => Accelerator::Kvm,
            nube_state::Accelerator::Tcg => Accelerator::Tcg,
        },
        isolation: isolation(facts.isolation),
        drivers: DriverSet::from_drivers(&drivers),
        instances: used.instances,
        same_group: 0,
    }
}

/// An index of some of the hosts. It takes time in proportion to the cluster's size.
pub fn among(state: &State, is_allowed: impl Fn(&nube_state::Node) -> bool) -> Fleet {
    let allowed = state.hosts().filter(|node| is_allowed(node));
    Fleet::new(allowed.map(|node| host(state, node)))
}

/// Converts to the scheduler's type.
pub fn isolation(isolation: nube_state::Isolation) -> Isolation {
    match isolation {
        nube_state::Isolation::None => Isolation::None,
        nube_state::Isolation::SharedKernel => Isolation::SharedKernel,
        nube_state::Isolation::Hardware => Isolation::Hardware,
    }
}

/// The image alone decides between VM and container. Without `hardware`, the oldest that has the
/// image's devices will do.
pub fn driver(image: Option<&Image>, hardware: Option<Hardware>) -> Driver {
    let oldest = image.map(|image| nube_state::compute::hardware::oldest(image.devices()));
    if image.is_some_and(Image::is_for_containers) {
        return Driver::Container;
    }
    let needed = hardware.or(oldest).unwrap_or_default();
    match (needed.version, needed.devices.are_emulated()) {
        (hardware::VERSION_SEED_CD.., true) => Driver::EmulatedDevices3,
        (hardware::VERSION_SEED_CD.., false) => Driver::Hardware3,
        (_, true) => Driver::EmulatedDevices,
        (hardware::VERSION_DEVICES, false) => Driver::Hardware2,
        (_, false) => Driver::Qemu,
    }
}

/// The placement constraints that are stored with the instance, apart from its size.
pub fn needs(request: &Request) -> HostNeeds {
    HostNeeds {
        zone: request.zone.clone(),
        accelerator: match request.accelerator {
            Some(Accelerator::Kvm) => Some(nube_state::Accelerator::Kvm),
            Some(Accelerator::Tcg) => Some(nube_state::Accelerator::Tcg),
            Some(Accelerator::None) | None => None,
        },
        isolation: match request.isolation {
            Isolation::None => None,
            Isolation::SharedKernel => Some(nube_state::Isolation::SharedKernel),
            Isolation::Hardware => Some(nube_state::Isolation::Hardware),
        },
        pack: (request.strategy == Strategy::Pack).then_some(true),
        cold: None,
    }
}

/// Reconstructs an instance's scheduling request.
pub fn current_request(state: &State, instance: &Instance) -> Request {
    let (vcpus, memory, disk) = instance.size_on_host();
    let image = nube_state::compute::instance::pinned::total(instance);
    of_instance(
        state,
        instance,
        (vcpus, memory, Mib(disk.0.saturating_add(image.0))),
    )
}

/// The disk space of a new instance with its image, which the chosen host may not have yet.
pub fn with_image(state: &State, image: ImageId, disk: Mib) -> Mib {
    let image = nube_state::compute::instance::pinned::size(state, image).unwrap_or_default();
    Mib(disk.0.saturating_add(image.0))
}

/// Returns the request to place an existing instance with this `size`: vCPUs, memory and disk.
pub fn of_instance(state: &State, instance: &Instance, size: (u32, Mib, Mib)) -> Request {
    Request {
        driver: driver(
            state.images.get(&instance.image),
            Some(instance.hardware_needed()),
        ),
        ..request(state, instance.image, size, &instance.needs)
    }
}

/// Like [`of_instance`], with the isolation that the instance's project demands now.
pub fn elsewhere(state: &State, instance: &Instance, size: (u32, Mib, Mib)) -> Request {
    let mut request = of_instance(state, instance, size);
    if let Some(project) = state.projects.get(&instance.project)
        && let Some(image) = state.images.get(&instance.image)
        && let Ok(needed) = project.isolation_of_host(image)
    {
        request.isolation = request.isolation.max(isolation(needed));
    }
    request
}

/// Returns the request to place a new instance with this `size`: vCPUs, memory and disk.
pub fn request(state: &State, image: ImageId, size: (u32, Mib, Mib), needs: &HostNeeds) -> Request {
    let (vcpus, memory, disk) = size;
    Request {
        vcpus,
        memory,
        disk,
        accelerator: needs.accelerator.map(|accelerator| match accelerator {
            nube_state::Accelerator::Kvm => Accelerator::Kvm,
            nube_state::Accelerator::Tcg => Accelerator::Tcg,
        }),
        isolation: needs.isolation.map_or(Isolation::None, isolation),
        zone: needs.zone.clone(),
        driver: driver(state.images.get(&image), None),
        strategy: match needs.pack {
            Some(true) => Strategy::Pack,
            _ => Strategy::Spread,
        },
    }
}

/// The best host, with an explanation. Hosts in `avoid` are used only if no other fits. Without
/// `in_full`, only the chosen host is explained.
pub fn choose(
    state: &State,
    fleet: &mut Fleet,
    request: &Request,
    avoid: &[NodeId],
    in_full: bool,
) -> Option<(NodeId, Explanation)> {
    choose_many(state, fleet, (request, 1), avoid, in_full, |_, _| ()).pop()
}

/// Like [`choose`], for up to `count` instances of the current group. If fewer fit, `on_lack` gets
/// their number and the fleet with them in it. Nothing stays reserved.
pub fn choose_many(
    state: &State,
    fleet: &mut Fleet,
    (request, count): (&Request, usize),
    avoid: &[NodeId],
    in_full: bool,
    on_lack: impl FnOnce(&Fleet, usize),
) -> Vec<(NodeId, Explanation)> {
    let best = |fleet: &Fleet| {
        let (id, score) = fleet.place(request)?;
        Some(match in_full {
            true => (id, explanation(state, request, &fleet.explain(request))),
            false => (id, winner(state, request, id, score.total())),
        })
    };
    let mut chosen = Vec::new();
    let mut fill = |fleet: &mut Fleet| {
        while chosen.len() < count
            && let Some((node, explanation)) = best(fleet)
        {
            fleet.reserve(node, request);
            chosen.push((node, explanation));
        }
    };
    // Fill the preferred hosts first, and then all. Hosts are excluded once for all instances,
    // because an upgrade can put every host in `avoid`.
    let unfit = nube_state::network::uplink::hosts_lacking_interfaces(state)
        .filter(|node| !avoid.contains(node));
    fleet.without(
        &Vec::from_iter(unfit.chain(avoid.iter().copied())),
        &mut fill,
    );
    fill(fleet);
    if chosen.len() < count {
        on_lack(fleet, chosen.len());
    }
    for (id, _) in &chosen {
        fleet.release(*id, request);
    }
    chosen
}

/// The scheduler's decision: the chosen host, the next best, and some that did not fit.
pub fn explanation(state: &State, request: &Request, decision: &Decision) -> Explanation {
    let verdict = |verdict: Verdict<'_>| HostVerdict {
        node: verdict.host,
        score: verdict.score.map_or(0, |score| score.total()),
        refused_for: verdict.refused_for().to_owned(),
        reason: verdict.to_string(),
    };
    let total = decision.candidates.len() + decision.refused.len();
    Explanation {
        revision: state.placement_revision,
        pack: request.strategy == Strategy::Pack,
        hosts: decision
            .verdicts()
            .map(verdict)
            .take(VERDICTS_SHOWN_MAX)
            .collect(),
        hosts_total: u32::try_from(total).unwrap_or(u32::MAX),
        hosts_fitting: u32::try_from(decision.candidates.len()).unwrap_or(u32::MAX),
    }
}

/// Explains only the chosen host, when a full explanation would take too long.
pub fn winner(state: &State, request: &Request, node: NodeId, score: i64) -> Explanation {
    Explanation {
        revision: state.placement_revision,
        pack: request.strategy == Strategy::Pack,
        hosts: vec![HostVerdict {
            node,
            score,
            refused_for: String::new(),
            reason: String::new(),
        }],
        hosts_total: u32::try_from(state.nodes.len()).unwrap_or(u32::MAX),
        hosts_fitting: 0,
    }
}

/// Trims an explanation for storage, keeping both the best hosts and some rejected ones.
pub fn kept(mut explanation: Explanation) -> Explanation {
    let half = VERDICTS_KEPT_MAX / 2;
    let (fitting, refused): (Vec<_>, Vec<_>) = explanation
        .hosts
        .into_iter()
        .partition(|host| host.refused_for.is_empty());
    // Each group is sure of half of the places, and gets those that the other does not need.
    let fitting_max = VERDICTS_KEPT_MAX - refused.len().min(half);
    let fitting: Vec<_> = fitting.into_iter().take(fitting_max).collect();
    let refused_max = VERDICTS_KEPT_MAX - fitting.len();
    explanation.hosts = fitting
        .into_iter()
        .chain(refused.into_iter().take(refused_max))
        .collect();
    explanation
}

/// Converts an explanation for the API. Tenants see numbered hosts and no scores or usage, which
/// would reveal other tenants' activity.
pub fn shown(
    state: &State,
    explanation: &Explanation,
    sees_hosts: bool,
    (id, name): (String, String),
) -> v1::PlacementExplanation {
    let numbers = numbers(explanation);
    let chosen = explanation.hosts.first().map(|host| host.node);
    let verdict = |host: &HostVerdict| {
        let node = state.nodes.get(&host.node);
        let zone = node.map(|node| node.facts.zone.clone()).unwrap_or_default();
        let stored_name = node.map(|node| node.facts.name.to_string());
        let number = numbers.get(&host.node).copied().unwrap_or_default();
        let redacted = match host.refused_for.as_str() {
            "" => String::new(),
            word => format!("not suitable: {word}"),
        };
        let by_role = |for_operators: String, for_tenants: String| {
            if sees_hosts {
                for_operators
            } else {
                for_tenants
            }
        };
        v1::HostVerdict {
            node_id: by_role(host.node.to_string(), String::new()),
            node_name: by_role(
                stored_name.unwrap_or_else(|| host.node.to_string()),
                format!("host-{number}"),
            ),
            zone,
            chosen: Some(host.node) == chosen && host.refused_for.is_empty(),
            score: if sees_hosts { host.score } else { 0 },
            refused_for: host.refused_for.clone(),
            reason: by_role(host.reason.clone(), redacted),
        }
    };
    let strategy = if explanation.pack {
        v1::PlacementStrategy::Pack
    } else {
        v1::PlacementStrategy::Spread
    };
    v1::PlacementExplanation {
        instance_id: id,
        instance_name: name,
        revision: explanation.revision,
        strategy: strategy.into(),
        hosts: explanation.hosts.iter().map(verdict).collect(),
        hosts_total: if sees_hosts {
            explanation.hosts_total
        } else {
            0
        },
        hosts_fitting: if sees_hosts {
            explanation.hosts_fitting
        } else {
            0
        },
    }
}

/// Numbers hosts by id, so that the number does not reveal the score.
fn numbers(explanation: &Explanation) -> BTreeMap<NodeId, usize> {
    let mut ids: Vec<NodeId> = explanation.hosts.iter().map(|host| host.node).collect();
    ids.sort_unstable();
    ids.into_iter().zip(1..).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    fn verdict(node: u64, word: &str) -> HostVerdict {
        HostVerdict {
            node: NodeId(node),
            score: 7,
            refused_for: word.to_owned(),
            reason: "64 of 4096 MiB free".to_owned(),
        }
    }

    #[test]
    fn avoided_hosts_are_used_only_when_the_others_are_full() {
        let mut cluster = crate::fixture::ClusterFixture::new();
        cluster.launch("web", 1, crate::fixture::NETWORK, &[]);
        let (state, hosts) = (&cluster.state, fleet::Hosts::default());
        let request = current_request(state, state.instances.iter().next().expect("one"));
        let (fleet, mut fitting) = (&mut hosts.at(state).fleet, 0);
        let before = fleet.hosts().to_vec();
        let chosen = choose_many(
            state,
            fleet,
            (&request, usize::MAX),
            &[NodeId(1)],
            false,
            |_, count| fitting = count,
        );
        let is_avoided: Vec<_> = chosen.iter().map(|(node, _)| *node == NodeId(1)).collect();
        assert!(is_avoided.is_sorted() && !is_avoided[0] && is_avoided[fitting - 1]);
        assert_eq!(fleet.hosts(), before);
    }

    fn twelve() -> Explanation {
        let fitting = (1..=6).map(|node| verdict(node, ""));
        Explanation {
            revision: 3,
            pack: false,
            hosts: fitting
                .chain((7..=12).map(|node| verdict(node, "memory")))
                .collect(),
            hosts_total: 12,
            hosts_fitting: 6,
        }
    }

    #[test]
    fn what_is_kept_has_winners_and_losers() {
        let kept = kept(twelve());
        let refused = kept
            .hosts
            .iter()
            .filter(|h| !h.refused_for.is_empty())
            .count();
        assert_eq!(
            (kept.hosts.len(), refused),
            (VERDICTS_KEPT_MAX, VERDICTS_KEPT_MAX / 2)
        );
        assert_eq!((kept.hosts[0].node, kept.hosts_total), (NodeId(1), 12));
    }

    #[test]
    fn tenants_learn_nothing_of_hosts() {
        let state = State::default();
        let shown = shown(&state, &twelve(), false, (String::new(), "web".to_owned()));
        assert!(
            shown
                .hosts
                .iter()
                .all(|host| host.node_id.is_empty() && host.score == 0)
        );
        assert!(shown.hosts.iter().all(|host| !host.reason.contains("4096")));
        assert_eq!(shown.hosts[0].node_name, "host-1");
        assert!(shown.hosts[0].chosen && !shown.hosts[1].chosen);
    }
}
