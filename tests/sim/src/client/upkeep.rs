//! Operations of the operator and of the leader's health checks: maintenance, problems, start
//! priorities and the cluster's own backups.

use nube_state::billing::invoice::numbering;
use nube_state::cluster::backup_schedule::{self, Attempt, Plan};
use nube_state::cluster::member::{self, NewMember};
use nube_state::cluster::problem::{ChangeProblems, Finding, Severity};
use nube_state::cluster::{ca, secret};
use nube_state::command::EvacuateNode;
use nube_state::{Command, State};
use nube_types::{NodeId, OperationId, ProjectId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

pub fn draw(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Command> {
    if let Some(command) = reopen_host(random, state) {
        return Some(command);
    }
    let node = state.hosts().choose(random)?.facts.id;
    // One host at a time is closed, so that the others have room.
    let are_all_open = state
        .hosts()
        .all(|host| !host.drained && host.impairment.is_none());
    Some(match random.random_range(0..11) {
        0 if are_all_open => Command::BeginMaintenance(EvacuateNode {
            node,
            first_operation: OperationId(random.random()),
            is_cold: random.random_bool(0.3),
            staying: state
                .instances_on(node)
                .map(|instance| nube_state::storage::backup::Origin::Instance(instance.id))
                .filter(|_| random.random_bool(0.2))
                .collect(),
        }),
        1 if are_all_open => Command::SetNodeImpairment(node, Some("its disk is full".to_owned())),
        2 => back_up(random, state),
        // The simulated network has no addresses, so the command repeats the present one.
        3 => {
            let member = state.members.iter().choose(random)?;
            Command::SetMemberAddress(NewMember {
                id: member.id,
                address: member.address.clone(),
                agent_address: member.agent_address.clone(),
            })
        }
        8 => Command::ClaimRoll(random.random_range(0..2)),
        9 => Command::ReleaseRoll(random.random_range(0..2)),
        10 => rotate(random, state, node),
        _ => Command::ChangeProblems(
            random.random_bool(0.5).then_some(project),
            change_problems(random),
        ),
    })
}

fn reopen_host(random: &mut StdRng, state: &State) -> Option<Command> {
    let mut hosts = state.hosts();
    let closed = hosts.find(|host| host.impairment.is_some() || host.maintenance.is_some())?;
    Some(match closed.impairment {
        Some(_) => Command::SetNodeImpairment(closed.facts.id, None),
        None => Command::EndMaintenance(closed.facts.id, OperationId(random.random())),
    })
}

/// Takes the next step of a rotation. None follows a leak: that would revoke the clients' access
/// keys, and the simulated network has no certificates.
fn rotate(random: &mut StdRng, state: &State, node: NodeId) -> Command {
    let members = member::present(state).map(|member| member.id).collect();
    let change = match ca::unfinished(state) {
        _ if random.random_bool(0.3) => {
            return Command::ChangeSecret(secret::ChangeSecret::Rotate {
                id: secret::GenerationId(random.random()),
                is_after_leak: false,
                previous: secret::current(state),
                members,
            });
        }
        None => ca::ChangeCa::Begin {
            new_ca: random.random::<[u8; 32]>().into(),
            is_after_leak: false,
            members,
        },
        Some(rotation) if random.random_bool(0.3) => ca::ChangeCa::ConfirmHost {
            node,
            installation: 0,
            ca: rotation.new_ca,
        },
        Some(_) => ca::ChangeCa::Finish { force: true },
    };
    Command::ChangeCa(change)
}

fn back_up(random: &mut StdRng, state: &State) -> Command {
    let plan = Plan {
        is_encrypted: false,
        target: "/backups".to_owned(),
        s3: None,
        every_s: 300,
        keep: 2,
    };
    let attempt = Attempt {
        started_at: state.time,
        next_invoice: numbering::next(state),
        problem: String::new(),
    };
    match backup_schedule::current(state) {
        None => Command::SetClusterBackupSchedule(Some(Box::new(plan))),
        Some(_) if random.random_bool(0.3) => Command::SetClusterBackupSchedule(None),
        Some(schedule) => Command::RecordClusterBackup(schedule.revision, attempt),
    }
}

fn change_problems(random: &mut StdRng) -> ChangeProblems {
    let name = format!("check {}", random.random_range(0..2));
    match random.random_range(0..3) {
        0 => ChangeProblems::Ended(vec![name]),
        1 => ChangeProblems::Announce,
        _ => ChangeProblems::Found(vec![Finding {
            name,
            severity: Severity::Failure,
            cause: "it has failed".to_owned(),
            affected: String::new(),
            next_step: String::new(),
            commands: Vec::new(),
        }]),
    }
}
