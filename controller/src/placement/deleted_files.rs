//! The guests that run on a disk whose file was deleted. Only they keep its data alive. A host
//! lists them in its `Hello`, and also reports a problem whose cause has the first of their ids.

use nube_proto::v1::HostProblem;
use nube_state::billing::account::project_name;
use nube_state::storage::volume::{self, Phase};
use nube_state::{DesiredState, Instance, State, Volume};
use nube_types::{InstanceId, NodeId};

/// Returns the instances with these ids. A host is believed only about its own.
fn listed<'a>(state: &'a State, node: NodeId, ids: &[InstanceId]) -> Vec<&'a Instance> {
    ids.iter()
        .filter_map(|id| state.instances.get(id))
        .filter(|instance| instance.node == node)
        .collect()
}

/// Returns the instances that run on deleted files, according to their host's list of `ids`.
pub fn users<'a>(state: &'a State, node: NodeId, ids: &[InstanceId]) -> Vec<&'a Instance> {
    // A host also lists an instance that cannot attach a volume because its file is gone.
    let fails_to_attach =
        |volume: &Volume| volume.phase() == Some(Phase::Attaching) && !volume.problem.is_empty();
    listed(state, node, ids)
        .into_iter()
        .filter(|instance| instance.desired == DesiredState::Running)
        .filter(|instance| !volume::of_instance(state, instance.id).any(fails_to_attach))
        .collect()
}

/// Returns a host's problems, with `PROJECT/NAME` in place of each of these `ids`.
pub fn with_names(
    state: &State,
    node: NodeId,
    ids: &[InstanceId],
    mut problems: Vec<HostProblem>,
) -> Vec<HostProblem> {
    for instance in listed(state, node, ids) {
        let project = project_name(state, instance.project);
        let name = format!("{project}/{}", instance.name);
        for problem in &mut problems {
            problem.cause = problem.cause.replace(&instance.id.to_string(), &name);
        }
    }
    problems
}

#[cfg(test)]
mod test {
    use nube_state::Command;
    use nube_state::command::{ChangeInstance, PowerAction};
    use nube_state::compute::instance::sleep::Request;

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, PROJECT};
    use crate::placement::shutdown;

    #[test]
    fn a_guest_on_a_deleted_file_is_named_and_stops_only_by_force() {
        let mut cluster = ClusterFixture::new();
        let db = cluster.launch("db", 1, NETWORK, &[]);
        let intact = cluster.launch("intact", 1, NETWORK, &[]);
        let elsewhere = cluster.launch("elsewhere", 2, NETWORK, &[]);
        let ids = vec![db, elsewhere];
        let problems = vec![HostProblem {
            cause: format!("deleted: {db}, {elsewhere}"),
            ..HostProblem::default()
        }];
        let state = &cluster.state;
        let named = with_names(state, NodeId(1), &ids, problems);
        assert_eq!(named[0].cause, format!("deleted: default/db, {elsewhere}"));

        let power = |instance, action, force| {
            Command::ChangeInstance(ChangeInstance {
                project: PROJECT,
                instance,
                action,
                force,
                by_name: false,
            })
        };
        let check = |command: Command| shutdown::check(state, &command, |_| ids.clone());
        for command in [
            power(db, PowerAction::Stop, false),
            power(db, PowerAction::Reboot, false),
            Command::RequestSleep(PROJECT, db, Request::Sleep),
        ] {
            let status = check(command).expect_err("it would lose the data");
            assert!(status.message().contains("was deleted"), "{status}");
        }
        for command in [
            power(db, PowerAction::Stop, true),
            power(db, PowerAction::Delete, false),
            power(intact, PowerAction::Stop, false),
        ] {
            check(command).expect("it loses nothing unasked");
        }
    }
}
