//! A customer leaves, and the operator corrects payments.

use nube_state::billing::account::{self, payment};
use nube_state::cluster::operation::Status;
use nube_state::command::CloseProject;
use nube_state::site::mail::Topic;
use nube_state::{AccessRole, Command, InstanceState, Outcome, Refusal};
use nube_types::{InstanceId, OperationId};

use super::{NODE, VM, accounted_cloud, launch};
use crate::fixture::billing::{cents, credit};
use crate::fixture::site::{self, ANN, EMAIL};
use crate::fixture::{self, ALICE, OTHER, PROJECT, TestCluster, networks, settings};

const CLOSURE: OperationId = OperationId(179);

fn close(confirmed: &[InstanceId]) -> Command {
    Command::CloseProject(CloseProject {
        operation: CLOSURE,
        project: PROJECT,
        confirmed: confirmed.to_vec(),
    })
}

/// The fixtures' project becomes a customer, with a protected instance. Only Alice has another role.
fn customer() -> TestCluster {
    let mut cluster = accounted_cloud();
    for command in [
        fixture::raise_version(3),
        fixture::project(OTHER, "other", None),
        site::configure(),
        site::invite(1, None),
        site::accept(1, ANN),
        fixture::role(ANN, Some(PROJECT), Some(AccessRole::Admin)),
        fixture::principal(ALICE, "alice"),
        fixture::role(ALICE, Some(PROJECT), Some(AccessRole::Member)),
        fixture::role(ALICE, Some(OTHER), Some(AccessRole::Member)),
        networks::address(7, "front"),
    ] {
        cluster.done(command);
    }
    cluster.invalid(close(&[]), "project", "default project stays");
    cluster
        .state
        .cluster
        .as_mut()
        .expect("initialised")
        .default_project = OTHER;
    cluster.run(VM);
    cluster.done(settings::update(VM, |update| update.protected = Some(true)));
    cluster
}

fn status(cluster: &TestCluster) -> Status {
    cluster
        .state
        .operations
        .get(&CLOSURE)
        .expect("begun")
        .status
}

fn has_mail(cluster: &TestCluster, topic: &Topic) -> bool {
    cluster.state.mail.iter().any(|mail| mail.topic == *topic)
}

#[test]
fn a_refused_delete_names_everything_in_the_way() {
    let refusal = customer()
        .refused(Command::DeleteProject(PROJECT))
        .to_string();
    for part in [
        "1 instances (`web-1`)",
        "1 images",
        "1 addresses (`front`)",
        "1 ssh keys",
    ] {
        assert!(refusal.contains(part), "{refusal}");
    }
}

#[test]
fn a_closure_deletes_contents_and_accounts_and_leaves_the_last_invoice() {
    let mut cluster = customer();
    cluster.at(3);
    assert!(matches!(cluster.refused(close(&[])), Refusal::Protected(_)));
    cluster.done(close(&[VM]));
    assert_eq!(cluster.done(close(&[])), Outcome::Made(CLOSURE.0));
    let refusal = cluster.refused(launch(InstanceId(2)));
    assert!(refusal.to_string().contains("being closed"), "{refusal}");
    cluster.refused(Command::CancelOperation(PROJECT, CLOSURE));
    cluster.at(3);
    assert_eq!(status(&cluster), Status::Running);
    cluster.see(VM, InstanceState::Deleted);
    cluster.at(3);

    assert_eq!(status(&cluster), Status::Succeeded);
    assert!(cluster.state.projects.get(&PROJECT).is_none());
    let left = cluster
        .state
        .principals
        .iter()
        .map(|principal| principal.id);
    assert_eq!(Vec::from_iter(left), [ALICE]);
    let admins = vec![EMAIL.to_owned()];
    assert_eq!(
        account::get_or_default(&cluster.state, PROJECT).last_admins,
        admins
    );
    let name = fixture::name("default");
    assert!(has_mail(&cluster, &Topic::Closed { name, admins }));
    cluster.jump(24 * 20);
    cluster.close();
    assert_eq!(cluster.document(1).net(), cents(300));
}

#[test]
fn a_closure_without_its_host_ends_all_charges_and_fails_after_a_day() {
    let mut cluster = customer();
    cluster.done(fixture::reachable(NODE, false, fixture::at_ms(0)));
    cluster.done(close(&[VM]));
    cluster.pass(1_000);
    assert!(!cluster.state.usage.iter().any(|run| run.is_open()));
    assert_eq!(status(&cluster), Status::Running);
    cluster.pass(24 * super::HOUR_MS);
    assert_eq!(status(&cluster), Status::Failed);
    let problem = cluster
        .state
        .problems
        .iter()
        .next()
        .expect("the admins are told");
    assert!(problem.finding.cause.contains("web-1"), "{problem:?}");
}

#[test]
fn a_payment_is_listed_mailed_and_removed_once() {
    let mut cluster = customer();
    let paid = |cluster: &TestCluster| account::get_or_default(&cluster.state, PROJECT).credit.paid;
    for amount in [200_000, 300_000] {
        cluster.done(credit(cents(amount), false));
    }
    for _ in 0..2 {
        cluster.done(Command::RemovePayment(PROJECT, 1));
        assert_eq!(paid(&cluster), cents(300_000));
    }
    assert!(has_mail(&cluster, &Topic::Credit(cents(200_000))));
    assert!(has_mail(&cluster, &Topic::Credit(cents(-200_000))));
    cluster.invalid(Command::RemovePayment(OTHER, 2), "number", "no payment 2");
    cluster.done(credit(cents(-100), false));
    cluster.invalid(Command::RemovePayment(PROJECT, 2), "number", "2999.00");
    let listed = payment::of_project(&cluster.state, PROJECT);
    let removed = Vec::from_iter(listed.map(|payment| payment.removed_at.is_some()));
    assert_eq!(removed, [true, false, false]);
}

#[test]
fn the_commands_of_leaving_are_recorded() {
    let project = nube_types::ProjectId(179);
    let payment = account::AddCredit {
        project,
        amount: cents(100),
        is_granted: false,
        note: String::new(),
    };
    let commands = [
        fixture::raise_version(3),
        fixture::project(project, "leaving", None),
        Command::AddCredit(payment),
        Command::RemovePayment(project, 1),
        Command::CloseProject(CloseProject {
            operation: CLOSURE,
            project,
            confirmed: Vec::new(),
        }),
    ];
    fixture::recorded::record("version_3_withdrawal", &commands);
}
