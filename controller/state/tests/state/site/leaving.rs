//! What ends when a person leaves a project or loses a password, from cluster version 3.

use nube_state::billing::account::{self, suspension};
use nube_state::identity::invitation;
use nube_state::site::mail::Topic;
use nube_state::site::site::{AcmeBinding, current};

use super::*;
use crate::fixture::billing::party;

const SERVICE: PrincipalId = PrincipalId(77);

/// Ann is an admin with the key 88, and has rotated the service's key to 91. Key 92 is the
/// service's alone.
fn with_keys(version: u32) -> TestCluster {
    let service_key = |id| {
        fixture::access_key(
            AccessKeyId(id),
            SERVICE,
            Some(PROJECT),
            AccessRole::Member,
            None,
        )
    };
    let mut cluster = after([
        fixture::raise_version(version),
        invite(1, None),
        accept(1, ANN),
        set_role(Some(AccessRole::Admin)),
        key(88, None),
        fixture::principal(SERVICE, "deploy"),
        fixture::role(SERVICE, Some(PROJECT), Some(AccessRole::Member)),
        service_key(90),
        service_key(92),
    ]);
    let Command::CreateAccessKey(new) = service_key(91) else {
        unreachable!("the fixture creates a key");
    };
    let rotated_by = (version >= 3).then_some(ANN);
    cluster.done(Command::RotateAccessKey(AccessKeyId(90), new, rotated_by));
    cluster
}

fn set_role(role: Option<AccessRole>) -> Command {
    fixture::role(ANN, Some(PROJECT), role)
}

fn keys(cluster: &TestCluster) -> Vec<u64> {
    cluster
        .state
        .access_keys
        .iter()
        .map(|key| key.id.0)
        .collect()
}

#[test]
fn a_removal_ends_keys_invitations_and_invoices_for_good() {
    for (version, keys_left, is_kept) in [(2, vec![88, 91, 92], true), (3, vec![92], false)] {
        let mut cluster = with_keys(version);
        let mut buyer = party("DE");
        buyer.email = EMAIL.to_uppercase();
        cluster.done(Command::SetBuyer(PROJECT, buyer.into()));
        cluster.done(invite(2, None));
        cluster.done(set_role(None));
        cluster.done(set_role(Some(AccessRole::Member)));

        assert_eq!(keys(&cluster), keys_left);
        let invitation = invitation::open(&cluster.state, (Some(PROJECT), 2));
        assert_eq!(invitation.is_some(), is_kept);
        let buyer = account::get_or_default(&cluster.state, PROJECT)
            .buyer
            .expect("a buyer");
        assert_eq!(!buyer.email.is_empty(), is_kept);
    }
}

#[test]
fn a_password_reset_ends_what_a_thief_may_have_made() {
    let mut cluster = with_keys(3);
    cluster.done(invite(2, Some(ANN)));
    cluster.done(change(ChangePerson::PrintReset(5)));
    assert_eq!(keys(&cluster), [88, 91, 92]);
    let proof = Proof::Reset {
        link: 5,
        revision: ann(&cluster).revision,
        code: None,
        password_sealed: vec![9].into(),
    };
    cluster.done(log_in(2, proof));
    assert_eq!(keys(&cluster), [92]);
    assert_eq!(invitation::open(&cluster.state, (Some(PROJECT), 2)), None);
}

#[test]
fn a_lock_ends_the_password_and_its_keys_before_the_link_is_used() {
    let mut cluster = with_keys(4);
    let lock = change(ChangePerson::LockForReset(5));
    assert_eq!(nube_state::cluster::version::needed(&lock), 4);
    cluster.done(lock);
    assert_eq!(keys(&cluster), [92]);
    assert!(ann(&cluster).password_sealed.is_none() && ann(&cluster).logins.is_empty());
}

#[test]
fn lost_codes_are_reset_and_the_person_is_notified() {
    let mut cluster = with_totp();
    cluster.done(fixture::raise_version(3));
    let password_alone = log_in(
        2,
        Proof::Password {
            revision: ann(&cluster).revision,
            code: None,
        },
    );
    refuses(&mut cluster, password_alone.clone(), "code");
    assert_eq!(version::needed(&change(ChangePerson::ResetCodes)), 3);
    cluster.done(change(ChangePerson::ResetCodes));
    assert_eq!(ann(&cluster).logins, []);
    assert!(
        cluster
            .state
            .mail
            .iter()
            .any(|mail| mail.topic == Topic::CodesReset(ANN))
    );
    cluster.done(password_alone);
}

#[test]
fn a_suspended_project_can_revoke_but_not_create_or_send() {
    let mut cluster = with_keys(3);
    let creating = [
        invite(2, None),
        key(93, None),
        fixture::role(ALICE, Some(PROJECT), Some(AccessRole::Viewer)),
    ];
    let allows = |cluster: &TestCluster, command| {
        suspension::check(&cluster.state, PROJECT, command).is_ok()
    };
    assert!(creating.iter().all(|command| allows(&cluster, command)));
    cluster.done(Command::SuspendProject(PROJECT, Some("unpaid".to_owned())));
    assert!(!creating.iter().any(|command| allows(&cluster, command)));
    let ending = [
        Command::DeleteAccessKey(AccessKeyId(88)),
        set_role(None),
        change(ChangePerson::LogOut(1)),
    ];
    assert!(ending.iter().all(|command| allows(&cluster, command)));
}

#[test]
fn a_deleted_project_remembers_its_admins() {
    let other = fixture::OTHER;
    let mut cluster = with_keys(3);
    cluster.done(fixture::project(other, "shop", None));
    cluster.done(fixture::role(ANN, Some(other), Some(AccessRole::Admin)));
    cluster.done(Command::SetCharge(other, "Setup".to_owned(), cents(100)));
    cluster.done(Command::DeleteProject(other));
    assert_eq!(
        account::get_or_default(&cluster.state, other).last_admins,
        [EMAIL]
    );
}

#[test]
fn an_order_waits_as_long_as_the_authority_asks_and_a_binding_ends_with_its_directory() {
    let binding = AcmeBinding {
        key_id: "kid".to_owned(),
        hmac_key_sealed: vec![7].into(),
    };
    let mut cluster = after([
        fixture::raise_version(3),
        Command::UpdateSite(vec![Setting::AcmeBinding(binding)]),
        Command::RecordOrder(RecordOrder {
            url: URL.to_owned(),
            acme: ACME.to_owned(),
            step: OrderStep::Postponed("rate limit".to_owned(), 86_400),
        }),
    ]);
    let retry_at = certificate(&cluster.state)
        .and_then(|order| order.retry_at)
        .expect("a retry");
    assert_eq!(retry_at.since_ms(cluster.state.time), 86_400_000);
    for (directory, is_bound) in [(ACME, true), ("https://other.example", false)] {
        cluster.done(Command::UpdateSite(vec![Setting::Acme(
            directory.to_owned(),
        )]));
        assert_eq!(current(&cluster.state).acme_binding.is_some(), is_bound);
    }
}
