//! Invitations, logins, key rotation and tasks.

mod leaving;

use nube_state::cluster::operation::Status;
use nube_state::cluster::operation::task::{Report, TaskStep};
use nube_state::cluster::version;
use nube_state::identity::access_key;
use nube_state::identity::person::change::{ChangePerson, NewCredentials};
use nube_state::identity::person::login::{Claims, LogIn, Proof};
use nube_state::identity::person::{Code, Person};
use nube_state::site::mail::ChangeMail;
use nube_state::site::site::{OrderStep, RecordOrder, Setting, certificate};
use nube_state::{AccessRole, Command, Refusal, RoleBinding};
use nube_types::limits::INVITATIONS_PER_PROJECT_MAX;
use nube_types::{AccessKeyId, PrincipalId};

use crate::fixture::billing::cents;
use crate::fixture::site::{
    ACME, ANN, EMAIL, ISSUER, TASK, URL, accept, configure, import, invite, key, rotate,
};
use crate::fixture::{self, ALICE, PROJECT, TestCluster, at_ms};

const WEEK_MS: u64 = 7 * 86_400_000;

fn after(commands: impl IntoIterator<Item = Command>) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.done(fixture::raise_version(2));
    cluster.done(configure());
    for command in commands {
        cluster.done(command);
    }
    cluster
}

#[track_caller]
fn refuses(cluster: &mut TestCluster, command: Command, words: &str) {
    let refusal = cluster.refused(command);
    assert!(refusal.to_string().contains(words), "{refusal}");
}

fn ann(cluster: &TestCluster) -> &Person {
    cluster.state.people.get(&ANN).expect("a person")
}

fn log_in(login: u64, proof: Proof) -> Command {
    Command::LogIn(LogIn {
        person: ANN,
        login,
        proof,
        accepts: None,
    })
}

fn change(change: ChangePerson) -> Command {
    Command::ChangePerson(ANN, change)
}

/// The code of step 10 is used.
fn with_totp() -> TestCluster {
    let mut cluster = after([invite(1, None), accept(1, ANN)]);
    let new = NewCredentials {
        login: 1,
        revision: ann(&cluster).revision,
        code: Some(Code::Step(10)),
        password_sealed: None,
        seed: Some(7),
        generation: None,
    };
    cluster.done(change(ChangePerson::Credentials(new)));
    cluster
}

#[test]
fn the_commands_are_recorded() {
    let commands = [
        fixture::raise_version(2),
        configure(),
        Command::RecordOrder(RecordOrder {
            url: URL.to_owned(),
            acme: ACME.to_owned(),
            step: OrderStep::Issued("chain".to_owned(), vec![5].into()),
        }),
        invite(1, None),
        accept(1, ANN),
        Command::CancelInvitation((Some(PROJECT), 1)),
        change(ChangePerson::PrintReset(2)),
        Command::RefuseLogin("wrong password".to_owned()),
        Command::ChangeMail(ChangeMail::Test(EMAIL.to_owned())),
        Command::SuspendProject(PROJECT, Some("unpaid".to_owned())),
        Command::SuspendProject(PROJECT, None),
        Command::SetCharge(PROJECT, "Setup".to_owned(), cents(100)),
        key(88, None),
        rotate(88, 89),
        import(),
        Command::ReportTask(TASK, Report::Succeeded),
    ];
    fixture::recorded::record("version_2_site", &commands);
    for command in commands.iter().filter(|command| command.number() >= 137) {
        assert_eq!(version::needed(command), 2, "{command:?}");
    }
}

#[test]
fn an_invitation_works_once_and_for_a_week() {
    let (mut cluster, other) = (after([invite(1, None)]), PrincipalId(89));
    cluster.pass(WEEK_MS - 1);
    cluster.done(accept(1, ANN));
    assert_eq!(cluster.refused(accept(1, other)), Refusal::LinkInvalid);
    cluster.done(invite(2, None));
    cluster.pass(WEEK_MS);
    assert_eq!(cluster.refused(accept(2, other)), Refusal::LinkInvalid);
}

#[test]
fn an_invitation_ends_when_its_sender_loses_the_role() {
    let role = |role| fixture::role(ALICE, Some(PROJECT), Some(role));
    let mut cluster = after([
        fixture::principal(ALICE, "alice"),
        role(AccessRole::Admin),
        invite(1, Some(ALICE)),
        accept(1, PrincipalId(89)),
        invite(2, Some(ALICE)),
        role(AccessRole::Member),
    ]);
    assert_eq!(cluster.refused(accept(2, ANN)), Refusal::LinkInvalid);
    cluster.done(role(AccessRole::Admin));
    assert_eq!(cluster.refused(accept(2, ANN)), Refusal::LinkInvalid);
}

#[test]
fn replaced_invitations_count_towards_the_limit_until_they_expire() {
    let mut cluster = after(
        (1..)
            .take(INVITATIONS_PER_PROJECT_MAX)
            .map(|link| invite(link, None)),
    );
    assert_eq!(cluster.refused(accept(1, ANN)), Refusal::LinkInvalid);
    refuses(&mut cluster, invite(0, None), "invitations in 7 days");
    cluster.pass(WEEK_MS);
    cluster.done(invite(0, None));
    assert_eq!(cluster.state.invitations.len(), 1);
}

#[test]
fn each_code_works_once() {
    let mut cluster = with_totp();
    let revision = ann(&cluster).revision;
    let with = |code| log_in(2, Proof::Password { revision, code });
    for code in [Code::Step(12), Code::Recovery(0), Code::Recovery(9)] {
        cluster.done(with(Some(code)));
        refuses(&mut cluster, with(Some(code)), "used already");
    }
    for code in [None, Some(Code::Step(11)), Some(Code::Recovery(10))] {
        cluster.refused(with(code));
    }
}

#[test]
fn a_reset_works_once_keeps_the_codes_and_ends_other_logins() {
    let mut cluster = with_totp();
    cluster.done(change(ChangePerson::MailReset(5)));
    let revision = ann(&cluster).revision;
    let reset = |code| {
        log_in(
            2,
            Proof::Reset {
                link: 5,
                revision,
                code,
                password_sealed: vec![9].into(),
            },
        )
    };
    cluster.refused(reset(None));
    cluster.done(reset(Some(Code::Step(11))));
    assert_eq!(ann(&cluster).totp.map(|totp| totp.seed), Some(7));
    assert!(ann(&cluster).logins.iter().map(|login| login.id).eq([2]));
    let code = Some(Code::Step(12));
    assert_eq!(cluster.refused(reset(code)), Refusal::LinkInvalid);
    refuses(
        &mut cluster,
        log_in(3, Proof::Password { revision, code }),
        "just changed",
    );
}

#[test]
fn a_terminal_needs_one_approval_from_a_browser() {
    let approve = |login| change(ChangePerson::ApproveTerminal { login, code: 5 });
    let mut cluster = after([
        invite(1, None),
        accept(1, ANN),
        approve(1),
        log_in(2, Proof::Terminal(5)),
    ]);
    assert_eq!(
        cluster.refused(log_in(3, Proof::Terminal(5))),
        Refusal::LinkInvalid
    );
    refuses(&mut cluster, approve(2), "in a browser");
}

#[test]
fn a_provider_sets_the_roles_and_must_confirm_them_every_14_minutes() {
    let claims = |role| Claims {
        issuer: ISSUER.to_owned(),
        subject: "ann".to_owned(),
        email: EMAIL.to_owned(),
        roles: vec![RoleBinding {
            project: Some(PROJECT),
            role,
        }],
        refresh_sealed: None,
    };
    let access = |cluster: &TestCluster| {
        let state = &cluster.state;
        let key = state.access_keys.get(&AccessKeyId(1));
        (
            ann(cluster).login(state, 1).is_some(),
            key.and_then(|key| access_key::permissions(state, key)),
        )
    };
    let checked = |ms, answer| {
        change(ChangePerson::Checked {
            since: at_ms(ms),
            answer,
        })
    };
    let mut cluster = after([
        log_in(1, Proof::Provider(claims(AccessRole::Member))),
        key(1, None),
    ]);
    refuses(
        &mut cluster,
        fixture::role(ANN, Some(PROJECT), None),
        "identity provider",
    );
    for (ms, token) in [(0, 7), (1, 8)] {
        cluster.done(change(ChangePerson::Rotated {
            since: at_ms(ms),
            refresh_sealed: Some(vec![token].into()),
        }));
        let kept = ann(&cluster)
            .identity
            .clone()
            .and_then(|identity| identity.refresh_sealed);
        assert_eq!(kept, Some(vec![7].into()));
    }
    cluster.pass(14 * 60_000 - 1);
    assert_eq!(access(&cluster), (true, Some(AccessRole::Member)));
    cluster.pass(1);
    assert_eq!(access(&cluster), (false, None));
    cluster.done(checked(0, Ok(claims(AccessRole::Viewer))));
    cluster.done(checked(0, Err("outdated".to_owned())));
    assert_eq!(access(&cluster), (true, Some(AccessRole::Viewer)));
    cluster.done(checked(14 * 60_000, Err("disabled".to_owned())));
    assert_eq!(access(&cluster), (false, None));
}

#[test]
fn a_rotation_is_atomic_and_keeps_the_expiry() {
    let mut cluster = after([
        invite(1, None),
        accept(1, ANN),
        key(1, Some(120_000)),
        key(2, None),
    ]);
    cluster.pass(60_000);
    cluster.refused(rotate(1, 2));
    cluster.done(rotate(1, 3));
    let keys = cluster
        .state
        .access_keys
        .iter()
        .map(|key| (key.id.0, key.expires_at));
    assert_eq!(Vec::from_iter(keys), [(2, None), (3, Some(at_ms(120_000)))]);
    cluster.pass(60_000);
    refuses(&mut cluster, rotate(3, 4), "has expired");
}

#[test]
fn a_task_fails_after_a_minute_without_a_report() {
    let mut cluster = after([import()]);
    for (ms, status) in [
        (60_000, Status::Running),
        (60_000, Status::Running),
        (60_001, Status::Failed),
    ] {
        cluster.pass(ms);
        cluster.done(Command::ReportTask(
            TASK,
            Report::Progress(TaskStep::Converting, 1, 2),
        ));
        assert_eq!(
            cluster
                .state
                .operations
                .get(&TASK)
                .map(|operation| operation.status),
            Some(status)
        );
    }
}

#[test]
fn a_certificate_is_kept_while_its_name_stays() {
    let order = |acme: &str, step| {
        let (url, acme) = (URL.to_owned(), acme.to_owned());
        Command::RecordOrder(RecordOrder { url, acme, step })
    };
    let issued = || OrderStep::Issued("chain".to_owned(), vec![5].into());
    let changed = |setting| {
        after([
            order(ACME, OrderStep::Registered(vec![4].into())),
            order(ACME, issued()),
            Command::UpdateSite(vec![setting]),
        ])
    };
    let kept = |cluster: &TestCluster| {
        let certificate =
            certificate(&cluster.state).filter(|certificate| certificate.issued.is_some())?;
        Some((
            certificate.account_sealed.is_some(),
            certificate.is_outdated,
        ))
    };
    let other = "https://other.example";
    assert_eq!(kept(&changed(Setting::Url(other.to_owned()))), None);
    assert_eq!(kept(&changed(Setting::Acme(String::new()))), None);
    let port = Setting::Url(format!("{URL}:8443"));
    assert_eq!(kept(&changed(port)), Some((true, false)));
    let mut cluster = changed(Setting::Acme(other.to_owned()));
    assert_eq!(kept(&cluster), Some((false, true)));
    cluster.done(order(other, issued()));
    assert_eq!(kept(&cluster), Some((false, false)));
}
