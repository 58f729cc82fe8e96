//! Client operations on the site, people, mail, accounts and tasks. They are drawn from the
//! reference state, so they may be outdated when they are applied.

use nube_state::cluster::operation::task::{Report, StartTask, TaskKind, TaskStep};
use nube_state::cluster::operation::{self, Work};
use nube_state::cluster::version;
use nube_state::command::CreateAccessKey;
use nube_state::identity::invitation::Invite;
use nube_state::identity::person::change::ChangePerson;
use nube_state::identity::person::login::{LogIn, Proof};
use nube_state::site::mail::ChangeMail;
use nube_state::site::site::{self, MailServer, OrderStep, RecordOrder, Setting};
use nube_state::{AccessRole, Command, State};
use nube_types::{AccessKeyId, Nanos, OperationId, PrincipalId, ProjectId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::name;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    if version::current(state) < version::ACCOUNTING {
        return None;
    }
    Some(match random.random_range(0..300) {
        0..=3 => settings(random, state),
        4..=9 => people(random, state, project, fresh),
        10..=13 => task(random, state, project, fresh),
        14..=15 => Command::SetCharge(project, fresh.to_owned(), Nanos(1_000_000_000)),
        // `billing::unblock` ends the suspension.
        16 => Command::SuspendProject(project, Some("unpaid".to_owned())),
        17 => {
            let old = state.access_keys.iter().choose(random)?;
            let new = CreateAccessKey {
                id: AccessKeyId(random.random()),
                principal: old.principal,
                project: old.project,
                role: old.role,
                secret_hash: random.random(),
                ttl_ms: None,
                made_with: None,
            };
            Command::RotateAccessKey(old.id, new, None)
        }
        18 => {
            let payment = state.payments.iter().choose(random)?;
            Command::RemovePayment(payment.credit.project, payment.number)
        }
        _ => return None,
    })
}

fn settings(random: &mut StdRng, state: &State) -> Command {
    let site = site::current(state);
    if site.mail.is_none() {
        return Command::UpdateSite(vec![
            Setting::Url("https://cloud.example".to_owned()),
            Setting::Acme("https://acme.example".to_owned()),
            Setting::Mail(Some(MailServer {
                url: "smtps://mail.example".to_owned(),
                from: "cloud@example.com".to_owned(),
                user: String::new(),
                password_sealed: vec![1].into(),
                reminds: true,
            })),
        ]);
    }
    match (random.random_range(0..4), state.mail.iter().choose(random)) {
        (0, _) => Command::RecordOrder(RecordOrder {
            url: site.url.clone(),
            acme: site.acme.clone(),
            step: OrderStep::Challenged(random.random()),
        }),
        (1, _) => Command::RefuseLogin("wrong password".to_owned()),
        (_, Some(mail)) => Command::ChangeMail(ChangeMail::Delivered(mail.id)),
        (_, None) => Command::ChangeMail(ChangeMail::Test("ann@example.com".to_owned())),
    }
}

fn people(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Command {
    let invitation = state.invitations.iter().choose(random);
    let person = state.people.iter().choose(random);
    match (random.random_range(0..6), invitation, person) {
        (0, Some(invitation), _) => Command::CancelInvitation(invitation.spec.key),
        (5, _, Some(person)) if random.random_bool(0.5) => {
            Command::ChangePerson(person.id, ChangePerson::LockForReset(random.random()))
        }
        (1..=2, _, Some(person)) => {
            Command::ChangePerson(person.id, ChangePerson::MailReset(random.random()))
        }
        (1..=4, Some(invitation), _) => Command::LogIn(LogIn {
            person: PrincipalId(random.random()),
            login: random.random(),
            proof: Proof::New {
                email: invitation.spec.email.clone(),
                password_sealed: vec![2].into(),
            },
            accepts: Some(invitation.spec.key),
        }),
        _ => Command::Invite(Invite {
            key: (Some(project), random.random()),
            email: format!("{fresh}@example.com"),
            role: AccessRole::Member,
            sender: None,
            made_with: None,
            is_mailed: true,
        }),
    }
}

fn task(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Command {
    let tasks =
        operation::running(state).filter(|operation| matches!(operation.work, Work::Task(_)));
    if let Some(task) = tasks.choose(random) {
        let report = match random.random_range(0..3) {
            0 => Report::Progress(TaskStep::Copying, 1, 2),
            1 => Report::Failed("the copy failed".to_owned()),
            _ => Report::Succeeded,
        };
        return Command::ReportTask(task.id, report);
    }
    let instance = state
        .instances_of(project, None)
        .choose(random)
        .map(|instance| instance.id);
    let instance = instance.filter(|_| random.random_bool(0.5));
    Command::StartTask(StartTask {
        operation: OperationId(random.random()),
        project,
        kind: instance.map_or(TaskKind::Import, |_| TaskKind::Clone),
        instance,
        name: name(fresh),
    })
}
