//! What a removal from a class ends, and what it keeps for the grace time.

use nube_state::identity::child;
use nube_state::identity::child::seat::Attendee;
use nube_state::identity::class::ClassEdit;
use nube_state::identity::invitation::Invite;
use nube_state::identity::person::login::LogIn;
use nube_state::identity::project::closure;
use nube_state::{AccessRole, Command};
use nube_types::{ProjectId, SshKeyId};

use super::{DAY_MS, change, term};
use crate::fixture::class::TEACHER;
use crate::fixture::site::{self, ANN, EMAIL};
use crate::fixture::{self, KEY, PROJECT};
use crate::storage::restore::VM;
use crate::storage::restore::cloud::Cloud;

const ANNS_KEY: SshKeyId = SshKeyId(88);

fn ann() -> Vec<Attendee> {
    vec![Attendee {
        email: EMAIL.to_owned(),
        name: "Ann".to_owned(),
    }]
}

/// Ann accepts an invitation, and then adds her SSH key to the student's project.
fn join(cloud: &mut Cloud, project: ProjectId, role: AccessRole) {
    let (Command::Invite(invite), Command::LogIn(login)) =
        (site::invite(1, None), site::accept(1, ANN))
    else {
        unreachable!("the fixture invites and logs in");
    };
    let key = (Some(project), 1);
    cloud.done(site::configure());
    cloud.done(Command::Invite(Invite {
        key,
        role,
        ..invite
    }));
    cloud.done(Command::LogIn(LogIn {
        accepts: Some(key),
        ..login
    }));
    let Command::ImportSshKey(mut import) = fixture::ssh_key(ANNS_KEY, "ann", "BBBB") else {
        unreachable!("the fixture imports a key");
    };
    import.added_by = Some(ANN);
    cloud.done(Command::ImportSshKey(import));
}

fn assert_access_has_ended(cloud: &Cloud) {
    assert!(cloud.state().principals.get(&ANN).is_none());
    let keys = cloud.state().ssh_keys.iter();
    assert_eq!(Vec::from_iter(keys.map(|key| key.id)), [KEY]);
}

#[test]
fn an_assistant_has_a_role_in_the_seats_until_the_removal() {
    let mut cloud = term();
    cloud.done(change(ClassEdit::AddAssistant(EMAIL.to_owned())));
    join(&mut cloud, TEACHER, AccessRole::Assistant);
    let assistant = cloud.state().principals.get(&ANN).expect("she has joined");
    let role = assistant.permissions_at(cloud.state(), Some(PROJECT));
    assert_eq!(role, Some(AccessRole::Assistant));

    cloud.done(change(ClassEdit::RemoveAssistant(EMAIL.to_owned())));
    assert_access_has_ended(&cloud);
}

#[test]
fn a_removed_student_s_project_waits_for_its_grace_time() {
    let mut cloud = term();
    cloud.done(Command::SetSeatPeople(PROJECT, ann()));
    join(&mut cloud, PROJECT, AccessRole::Member);
    cloud.done(Command::RemoveSeat(PROJECT));
    assert_access_has_ended(&cloud);
    assert!(!cloud.instance(VM).is_metered(cloud.state()));

    cloud.lead(DAY_MS - 1);
    cloud.done(Command::Reseat(PROJECT, String::new(), ann()));
    cloud.lead(DAY_MS);
    assert!(
        !child::get(cloud.state(), PROJECT)
            .expect("a child")
            .has_ended()
    );

    cloud.done(Command::RemoveSeat(PROJECT));
    cloud.lead(DAY_MS - 1);
    assert!(closure::running(cloud.state(), PROJECT).is_none());
    cloud.lead(1);
    assert!(closure::running(cloud.state(), PROJECT).is_some());
}
