//! The replacement of the CA and of the cluster secret.

use nube_state::cluster::ca::{self, Fingerprint, Stage};
use nube_state::cluster::secret::{self, GenerationId};
use nube_state::{Command, JoinRole};
use nube_types::NodeId;

use crate::fixture;
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, SPARE};

const MEMBERS: [u64; 3] = [1, 2, 3];

fn fingerprint(number: u8) -> Fingerprint {
    [number; 32].into()
}

fn begin(number: u8, is_after_leak: bool) -> Command {
    Command::ChangeCa(ca::ChangeCa::Begin {
        new_ca: fingerprint(number),
        is_after_leak,
        members: MEMBERS.to_vec(),
    })
}

fn confirm_controllers(number: u8) -> Command {
    Command::ChangeCa(ca::ChangeCa::ConfirmControllers(fingerprint(number)))
}

fn confirm_host(node: NodeId, number: u8) -> Command {
    Command::ChangeCa(ca::ChangeCa::ConfirmHost {
        node,
        installation: 0,
        ca: fingerprint(number),
    })
}

fn finish(force: bool) -> Command {
    Command::ChangeCa(ca::ChangeCa::Finish { force })
}

fn rotate_secret(id: u64, previous: Option<u64>, is_after_leak: bool) -> Command {
    Command::ChangeSecret(secret::ChangeSecret::Rotate {
        id: GenerationId(id),
        is_after_leak,
        previous: previous.map(GenerationId),
        members: MEMBERS.to_vec(),
    })
}

/// The commands that follow the theft of a controller's disk.
pub fn after_leak(host: NodeId) -> Vec<Command> {
    vec![
        fixture::raise_version(4),
        fixture::members(&MEMBERS),
        begin(1, true),
        confirm_controllers(1),
        rotate_secret(1, None, true),
        confirm_host(host, 1),
        finish(true),
    ]
}

fn cloud() -> Cloud {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    cloud.done(fixture::members(&MEMBERS));
    cloud
}

fn stage(cloud: &Cloud) -> Option<Stage> {
    ca::last(cloud.state()).map(|rotation| rotation.stage)
}

#[test]
fn the_commands_of_rotations_are_recorded() {
    let commands = [
        fixture::raise_version(4),
        fixture::members(&MEMBERS),
        begin(1, false),
        confirm_controllers(1),
        confirm_host(NodeId(1), 1),
        finish(true),
        rotate_secret(1, None, false),
    ];
    fixture::recorded::record("version_4_with_rotation", &commands);
}

#[test]
fn a_routine_rotation_waits_for_every_controller_and_host() {
    let cloud = &mut cloud();
    cloud.done(begin(1, false));
    cloud.done(begin(1, false));
    cloud.refuses(begin(2, false), "being replaced already");
    cloud.refuses(finish(true), "some controllers");
    cloud.done(confirm_controllers(2));
    assert_eq!(stage(cloud), Some(Stage::Controllers));
    cloud.done(confirm_controllers(1));

    cloud.refuses(
        fixture::join_token(1, JoinRole::Controller, "c4"),
        "no controller can join",
    );
    cloud.done(fixture::join_token(1, JoinRole::Agent, "new"));
    cloud.done(confirm_host(HOME, 1));
    cloud.done(confirm_host(SPARE, 9));
    let dependent = Vec::from_iter(ca::dependent_hosts(cloud.state()).map(|host| host.facts.id));
    assert!(dependent.contains(&SPARE) && !dependent.contains(&HOME));
    cloud.refuses(finish(false), "still depend on the old CA");
    for host in dependent {
        cloud.done(confirm_host(host, 1));
    }
    cloud.done(finish(false));
    cloud.done(confirm_controllers(1));
    assert_eq!(stage(cloud), Some(Stage::Finished));
    cloud.done(fixture::join_token(2, JoinRole::Controller, "c4"));
}

#[test]
fn a_host_that_was_cut_off_stays_so_in_the_next_rotation() {
    let cloud = &mut cloud();
    let cut_off = |cloud: &Cloud| {
        let rotation = ca::last(cloud.state()).expect("begun");
        [HOME, SPARE].map(|host| rotation.has_cut_off(cloud.host(host)))
    };
    for command in [
        begin(1, false),
        confirm_controllers(1),
        confirm_host(HOME, 1),
    ] {
        cloud.done(command);
    }
    assert_eq!(cut_off(cloud), [false, false]);
    for command in [finish(true), begin(2, false), confirm_controllers(2)] {
        cloud.done(command);
        assert_eq!(cut_off(cloud), [false, true]);
    }
}

#[test]
fn after_a_leak_the_secret_comes_between_the_controllers_and_the_hosts() {
    let cloud = &mut cloud();
    let name = cloud.host(HOME).facts.name.to_string();
    let token = |number| fixture::join_token(number, JoinRole::Agent, &name);
    cloud.refuses(token(1), &name);
    cloud.done(fixture::join_token(1, JoinRole::Agent, "planted"));
    cloud.done(begin(1, false));
    cloud.done(begin(2, true));
    cloud.refuses(rotate_secret(1, None, true), "some controllers");
    cloud.done(confirm_controllers(2));

    cloud.done(rotate_secret(1, None, false));
    cloud.refuses(token(2), "rotate-secret --leaked");
    cloud.refuses(finish(true), "rotate-secret --leaked");
    cloud.done(rotate_secret(2, Some(1), true));
    assert!(cloud.state().join_tokens.is_empty());
    for _ in 0..2 {
        cloud.done(Command::ChangeSecret(secret::ChangeSecret::ConfirmSshKeys(
            3,
        )));
    }
    assert_eq!(
        cloud.events("project.secrets_leaked").len(),
        cloud.state().projects.len()
    );

    cloud.done(token(2));
    cloud.done(confirm_host(HOME, 2));
    cloud.refuses(token(3), &name);
    cloud.done(finish(true));
}

#[test]
fn a_secret_is_used_only_if_its_file_and_all_controllers_have_every_generation() {
    let cloud = &mut cloud();
    let without_third = Command::ChangeSecret(secret::ChangeSecret::Rotate {
        id: GenerationId(1),
        is_after_leak: false,
        previous: None,
        members: vec![1, 2],
    });
    cloud.refuses(without_third, "added or removed");
    cloud.done(rotate_secret(1, None, false));
    cloud.done(rotate_secret(1, None, false));
    cloud.refuses(rotate_secret(2, None, false), "after this file was made");
    cloud.done(rotate_secret(2, Some(1), false));
    cloud.refuses(rotate_secret(1, Some(2), false), "after this file was made");
    let generations = cloud.state().secret_generations.iter();
    assert_eq!(
        Vec::from_iter(generations.map(|generation| generation.number)),
        [2, 3]
    );
}

#[test]
fn a_restored_cluster_has_no_rotation() {
    let cloud = &mut cloud();
    cloud.done(begin(1, true));
    let mut restored = cloud.state().clone();
    restored.cluster.as_mut().expect("a cluster").id = [0xee; 16];
    assert!(ca::last(cloud.state()).is_some() && ca::last(&restored).is_none());
}
