//! Child projects: their quota, limits, invoice and end.

mod hold;

use nube_billing::statement::Charge;
use nube_state::billing::account::{AddCredit, suspension};
use nube_state::billing::budget::{self, Action};
use nube_state::command::LaunchInstances;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::seat::{Attendee, Seat};
use nube_state::identity::child::{self, CreateChild, UpdateChild};
use nube_state::identity::invitation::Invite;
use nube_state::identity::person::login::{Claims, LogIn, Proof};
use nube_state::site::mail::{MailId, Topic};
use nube_state::storage::image::OfferImage;
use nube_state::{
    AccessRole, Command, DesiredState, InstanceState, Isolation, Quota, Reason, Refusal,
};
use nube_types::sleep::Policy;
use nube_types::{InstanceId, NetworkId, ProjectId};

use super::{HOUR_MS, NODE, UNIT, VM, accounted_cloud};
use crate::fixture::billing::{self, NOVEMBER, cents};
use crate::fixture::site::{self, ANN, EMAIL, ISSUER};
use crate::fixture::{self, ALICE, IMAGE, PROJECT, TestCluster, at_ms, settings};

const FIRST: ProjectId = ProjectId(181);
const SECOND: ProjectId = ProjectId(182);
const QUOTA: Quota = Quota {
    instances: 2,
    vcpus: 16,
    memory_mib: 16_384,
    disk_mib: 65_536,
    ..Quota::NONE
};

fn create(project: ProjectId, limits: Limits) -> Command {
    Command::CreateChild(Box::new(CreateChild {
        parent: PROJECT,
        project,
        name: fixture::name(&format!("child-{}", project.0)),
        network: NetworkId(project.0),
        quota: QUOTA,
        limits,
        seat: Some(Seat {
            class: fixture::name("linux"),
            team: String::new(),
            people: Vec::new(),
            image: IMAGE,
            instance_type: UNIT.to_owned(),
            lab: None,
        }),
    }))
}

fn update(limits: Limits) -> Command {
    Command::UpdateChild(Box::new(UpdateChild {
        project: FIRST,
        quota: QUOTA,
        limits,
    }))
}

fn spending(euros: i64) -> Limits {
    Limits {
        spending: Some(cents(euros * 100)),
        ..Limits::default()
    }
}

fn offer(offered: bool) -> Command {
    Command::OfferImage(OfferImage {
        project: PROJECT,
        image: IMAGE,
        with: None,
        offered,
        all_versions: false,
        to_children: true,
    })
}

fn launch(project: ProjectId, id: InstanceId, size: &str) -> Command {
    Command::LaunchInstances(LaunchInstances {
        project,
        instance_type: size.to_owned(),
        ssh_keys: Vec::new(),
        ..fixture::launch(vec![fixture::new_instance(
            id,
            &format!("vm-{}", id.0),
            NODE,
        )])
    })
}

fn seat_ann() -> Command {
    Command::SetSeatPeople(
        FIRST,
        vec![Attendee {
            email: EMAIL.to_owned(),
            name: "Ann".to_owned(),
        }],
    )
}

/// The first child has these limits, and runs [`VM`]. The second has no limits and no instance.
fn family(limits: Limits) -> TestCluster {
    let mut cluster = accounted_cloud();
    cluster.done(fixture::raise_version(3));
    cluster.done(site::configure());
    cluster.refuses(create(FIRST, Limits::default()), "may have no children");
    cluster.done(Command::AllowChildren(PROJECT, 2, 1));
    cluster.done(create(FIRST, limits));
    cluster.done(create(SECOND, Limits::default()));
    cluster.refuses(launch(FIRST, VM, UNIT), "not found");
    cluster.done(offer(true));
    cluster.run_in(FIRST, VM);
    cluster
}

#[test]
fn a_template_is_visible_only_to_its_class_and_outlasts_its_use() {
    const EXAM: nube_types::ImageId = nube_types::ImageId(183);
    let outsider = ProjectId(183);
    let mut cluster = family(Limits::default());
    cluster.done(fixture::raise_version(4));
    cluster.done(Command::AllowChildren(PROJECT, 3, 1));
    let Command::CreateChild(mut without_seat) = create(outsider, Limits::default()) else {
        unreachable!("it creates a child");
    };
    without_seat.seat = None;
    cluster.done(Command::CreateChild(without_seat));
    cluster.done(Command::RegisterImage(fixture::image(EXAM, "exam")));
    let set = |class, image| {
        Command::SetClassTemplate(child::template::SetClassTemplate {
            parent: PROJECT,
            class: fixture::name(class),
            image,
            lab: None,
        })
    };
    let sees_exam = |cluster: &TestCluster, project| {
        let exam = cluster.state.images.get(&EXAM).expect("the image");
        exam.is_for(&cluster.state, project)
    };
    assert!(!sees_exam(&cluster, FIRST));
    cluster.refuses(set("other", EXAM), "no class `other`");
    cluster.done(set("linux", EXAM));
    assert!(sees_exam(&cluster, FIRST) && !sees_exam(&cluster, outsider));

    // One is the template, and a student still runs the other.
    for image in [EXAM, IMAGE] {
        cluster.refuses(
            Command::DeleteImage(PROJECT, image),
            "is used by the class linux",
        );
    }
    assert_eq!(
        nube_state::cluster::version::needed(&set("linux", IMAGE)),
        4
    );
    cluster.done(set("linux", IMAGE));
    assert!(!sees_exam(&cluster, FIRST));
    cluster.done(Command::DeleteImage(PROJECT, EXAM));
}

impl TestCluster {
    fn run_in(&mut self, project: ProjectId, id: InstanceId) {
        self.done(launch(project, id, UNIT));
        self.see(id, InstanceState::Running);
    }

    fn endings_mailed_to(&self, project: ProjectId) -> usize {
        let mails = self
            .state
            .mail
            .iter()
            .filter(|mail| matches!(mail.id, MailId(Some(to), _) if to == project));
        mails
            .filter(|mail| matches!(mail.topic, Topic::Ending(_)))
            .count()
    }
}

#[test]
fn quota_comes_out_of_the_parents_and_is_never_handed_out_twice() {
    let mut cluster = family(Limits::default());
    let of_parent = |instances| {
        Command::SetProjectQuota(
            PROJECT,
            Quota {
                instances,
                ..Quota::DEFAULT
            },
        )
    };
    let of_child = |instances| Command::SetProjectQuota(FIRST, Quota { instances, ..QUOTA });
    cluster.invalid(of_parent(3), "instances", "children's quotas");
    cluster.done(of_parent(4));
    cluster.refuses(launch(PROJECT, InstanceId(2), UNIT), "4 of 4 used");
    cluster.refuses(of_child(3), "4 of 4 used");
    cluster.invalid(of_child(0), "instances", "its resources");
    cluster.done(of_child(1));
    cluster.done(launch(PROJECT, InstanceId(2), UNIT));
}

#[test]
fn the_operator_caps_children_and_invitations() {
    let mut cluster = family(Limits::default());
    cluster.refuses(
        create(ProjectId(9), Limits::default()),
        "at most 2 child projects",
    );
    cluster.invalid(
        Command::AllowChildren(FIRST, 1, 1),
        "project",
        "cannot have children",
    );
    let invite = |project| {
        Command::Invite(Invite {
            key: (Some(project), 1),
            email: EMAIL.to_owned(),
            role: AccessRole::Member,
            sender: None,
            made_with: None,
            is_mailed: true,
        })
    };
    cluster.done(invite(SECOND));
    cluster.done(Command::DeleteProject(SECOND));
    cluster.refuses(invite(FIRST), "at most 1 invitations");
    cluster.jump(7 * 24);
    cluster.done(invite(FIRST));
}

#[test]
fn a_child_follows_its_parents_admins_isolation_and_suspension() {
    let mut cluster = family(Limits::default());
    cluster.done(fixture::principal(ALICE, "alice"));
    for (role, inherited) in [
        (AccessRole::Member, None),
        (AccessRole::Admin, Some(AccessRole::Admin)),
    ] {
        cluster.done(fixture::role(ALICE, Some(PROJECT), Some(role)));
        let alice = cluster.state.principals.get(&ALICE).expect("created");
        assert_eq!(alice.permissions_at(&cluster.state, Some(FIRST)), inherited);
    }
    cluster.done(fixture::isolation(PROJECT, Isolation::Hardware, true));
    assert_eq!(
        cluster
            .state
            .projects
            .get(&FIRST)
            .expect("created")
            .isolation(),
        Isolation::Hardware
    );
    cluster.refuses(
        fixture::isolation(FIRST, Isolation::None, true),
        "on the parent",
    );
    cluster.done(seat_ann());
    cluster.done(Command::SuspendProject(PROJECT, Some("unpaid".to_owned())));
    let unseat = Command::SetSeatPeople(FIRST, Vec::new());
    assert!(suspension::check(&cluster.state, PROJECT, &unseat).is_ok());
    cluster.done(unseat);
    let refused = suspension::check(&cluster.state, PROJECT, &seat_ann());
    assert!(
        matches!(&refused, Err(Refusal::SpendingLimit { why, .. }) if why.contains("suspended")),
        "{refused:?}"
    );
    assert_eq!(cluster.instance(VM).desired, DesiredState::Stopped);
    cluster.refuses(launch(SECOND, InstanceId(2), UNIT), "suspended");
}

#[test]
fn a_child_cannot_undo_its_types_or_its_idle_sleep() {
    let limits = Limits {
        instance_types: vec![UNIT.to_owned()],
        idle_sleep_s: Some(600),
        ..Limits::default()
    };
    let mut cluster = family(limits);
    cluster.invalid(
        launch(FIRST, InstanceId(2), "n1.small"),
        "instance_type",
        UNIT,
    );
    cluster.done(launch(SECOND, InstanceId(2), "n1.small"));
    let idle_s = |cluster: &TestCluster| cluster.instance(VM).sleep_policy()?.after_seconds;
    let sleep_after = |seconds| {
        settings::update(VM, |update| {
            update.project = FIRST;
            update.sleep_policy = Some(Policy {
                after_seconds: Some(seconds),
                ..Policy::default()
            });
        })
    };
    assert_eq!(idle_s(&cluster), Some(600));
    cluster.refuses(sleep_after(0), "at most 600 s");
    cluster.refuses(sleep_after(601), "at most 600 s");
    cluster.done(sleep_after(600));
    cluster.done(update(Limits::default()));
    assert_eq!(idle_s(&cluster), None);
}

#[test]
fn the_parents_budget_stops_all_and_its_invoice_has_a_line_for_each() {
    let mut cluster = family(Limits::default());
    cluster.run_in(SECOND, InstanceId(2));
    cluster.done(billing::budget(cents(600), &[(100, Action::Stop)]));
    let credit = AddCredit {
        project: FIRST,
        amount: cents(100),
        is_granted: true,
        note: String::new(),
    };
    cluster.refuses(Command::AddCredit(credit), "billed to its parent");
    cluster.at(5);
    assert_eq!(cluster.enforce(), 1);
    assert_eq!(cluster.spent(NOVEMBER), cents(600));
    cluster.refuses(
        launch(SECOND, InstanceId(3), UNIT),
        "parent project has used up",
    );
    // A higher budget pays for what the lower one has waived.
    cluster.done(billing::budget(cents(700), &[(100, Action::Stop)]));
    cluster.jump(24 * 20);
    cluster.close();
    assert_eq!(cluster.state.invoices.len(), 1);
    let invoice = cluster.document(1);
    assert_eq!(invoice.project, PROJECT);
    assert_eq!(
        Vec::from_iter(invoice.children()),
        [(FIRST, cents(400)), (SECOND, cents(300))]
    );
}

#[test]
fn a_total_limit_counts_invoiced_months_and_a_monthly_one_does_not() {
    for (is_monthly, in_december) in [(false, Some(Action::Stop)), (true, None)] {
        let mut cluster = family(Limits {
            is_monthly,
            ..spending(2)
        });
        cluster.at(3);
        cluster.enforce();
        assert_eq!(cluster.spent(NOVEMBER), cents(200));
        assert_eq!(budget::in_force(&cluster.state, SECOND), None);
        cluster.jump(24 * 20);
        cluster.close();
        assert_eq!(budget::in_force(&cluster.state, FIRST), in_december);
        cluster.done(update(spending(1)));
        assert_eq!(budget::in_force(&cluster.state, FIRST), Some(Action::Stop));
        cluster.done(update(spending(3)));
        assert_eq!(budget::in_force(&cluster.state, FIRST), None);
    }
}

#[test]
fn a_child_is_warned_stopped_and_deleted_unless_it_is_extended() {
    let ending = |hour| Limits {
        ends_at: Some(at_ms(hour * HOUR_MS)),
        grace_s: 7_200,
        ..Limits::default()
    };
    let mut cluster = family(ending(2));
    cluster.done(seat_ann());
    cluster.done(settings::update(VM, |update| {
        update.project = FIRST;
        update.protected = Some(true);
    }));
    cluster.enforce();
    assert_eq!(
        [FIRST, PROJECT].map(|id| cluster.endings_mailed_to(id)),
        [1, 1]
    );
    cluster.at(2);
    cluster.enforce();
    cluster.see(VM, InstanceState::Stopped);
    // A scaling group keeps a member only for such a reason.
    assert!(Reason::parse(&cluster.instance(VM).reason).is_limit());
    cluster.refuses(launch(FIRST, InstanceId(2), UNIT), "has ended");
    cluster.done(update(ending(5)));
    assert_eq!(budget::in_force(&cluster.state, FIRST), None);

    // The controllers were down at the end, which does not shorten the grace time.
    cluster.at(10);
    assert_eq!([cluster.enforce(), cluster.enforce()], [1, 0]);
    cluster.at(12);
    cluster.enforce();
    cluster.refuses(update(ending(20)), "being closed");
    cluster.at(12);
    cluster.see(VM, InstanceState::Deleted);
    cluster.at(12);
    assert!(cluster.state.projects.get(&FIRST).is_none());
    assert!(cluster.state.derived.attendances.is_empty());

    cluster.jump(24 * 20);
    cluster.close();
    let line = Charge::Child {
        project: FIRST,
        name: "child-181".to_owned(),
    };
    assert_eq!(cluster.document(1).lines[0].item.charge, line);
    assert_eq!(cluster.document(1).net(), cents(200));
    assert!(child::get(&cluster.state, FIRST).is_none());
}

#[test]
fn single_sign_on_admits_a_person_for_as_long_as_they_have_a_seat() {
    let mut cluster = family(Limits::default());
    let log_in = Command::LogIn(LogIn {
        person: ANN,
        login: 1,
        proof: Proof::Provider(Claims {
            issuer: ISSUER.to_owned(),
            subject: "ann".to_owned(),
            email: EMAIL.to_owned(),
            roles: Vec::new(),
            refresh_sealed: None,
        }),
        accepts: None,
    });
    cluster.refuses(log_in.clone(), "no role");
    cluster.done(seat_ann());
    cluster.done(log_in.clone());
    let ann = cluster.state.principals.get(&ANN).expect("logged in");
    assert_eq!(ann.role_at(Some(FIRST)), Some(AccessRole::Member));
    cluster.done(Command::SetSeatPeople(FIRST, Vec::new()));
    assert!(cluster.state.people.is_empty());
    cluster.refuses(log_in, "no role");
}

#[test]
fn the_commands_of_children_are_recorded() {
    let soon = Limits {
        ends_at: Some(at_ms(144 * HOUR_MS)),
        ..spending(5)
    };
    let commands = [
        fixture::raise_version(3),
        Command::AllowChildren(PROJECT, 2, 1),
        Command::SetSleepAtLimit(PROJECT, true),
        offer(true),
        create(FIRST, spending(1)),
        seat_ann(),
        update(soon),
        Command::AdvanceChild(FIRST),
        Command::ReviewHold(VM),
    ];
    for command in &commands[1..] {
        assert_eq!(
            nube_state::cluster::version::needed(command),
            3,
            "{command:?}"
        );
    }
    fixture::recorded::record("version_3_with_children", &commands);
}
