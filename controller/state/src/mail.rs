//! Mail that is not delivered yet. The entry that causes a message also queues it, so none is lost
//! with a leader. The leader finds its recipients and writes its text at each attempt.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use nube_billing::UtcDay;
use nube_billing::invoice::InvoiceNumber;
use nube_types::limits::{DELIVERIES_PENDING_MAX, NOTICES_PER_DAY_MAX};
use nube_types::{KeyBytes, Name, Nanos, PrincipalId, ProjectId, TimestampMs};

use crate::event::Note;
use crate::invoice::{self, Invoice};
use crate::node::bounded;
use crate::table::Record;
use crate::webhook::{self, Notice};
use crate::{Kind, Outcome, Refusal, State, account, clock, project, site};

/// The days after its due date on which an unpaid invoice is mailed again.
const REMINDER_DAYS: [u64; 3] = [3, 10, 24];
/// How long before a limit stops instances their project is warned, and the pause between warnings.
pub const WARNING_MS: u64 = 3 * 86_400_000;

/// The project, and a number that rises within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MailId(#[n(0)] pub Option<ProjectId>, #[n(1)] pub u64);

impl fmt::Display for MailId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(project) => write!(f, "{project}.{}", self.1),
            None => self.1.fmt(f),
        }
    }
}

impl FromStr for MailId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (project, number) = text.split_once('.').unzip();
        let project = project.map(str::parse).transpose().map_err(drop)?;
        Ok(Self(project, number.unwrap_or(text).parse().map_err(drop)?))
    }
}

impl KeyBytes for MailId {
    type Plain = (Option<u64>, u64);

    fn plain(&self) -> Self::Plain {
        (self.0, self.1).plain()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        (self.0, self.1).append_to(bytes);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Topic {
    /// What webhooks get too.
    #[n(0)]
    Notice(#[n(0)] Notice),
    #[n(1)]
    Reminder(#[n(0)] InvoiceNumber),
    #[n(2)]
    Invitation(#[n(0)] u64),
    #[n(3)]
    Reset(#[n(0)] PrincipalId),
    #[n(4)]
    LowFunds(#[n(0)] LowFunds),
    /// With the reason, or `None` at its end.
    #[n(5)]
    Suspension(#[n(0)] Option<String>),
    /// The disk and the problem.
    #[n(6)]
    BackupFailed(#[n(0)] Name, #[n(1)] String),
    /// With its recipient.
    #[n(7)]
    Test(#[n(0)] String),
    #[n(8)]
    CodesReset(#[n(0)] PrincipalId),
    /// Another project has deleted this image, which the project still uses and now pays for.
    #[n(9)]
    ImageWithdrawn(#[n(0)] Name),
}

/// A limit is about to stop a project's instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct LowFunds {
    #[n(0)]
    pub is_credit: bool,
    #[n(1)]
    pub left: Nanos,
    #[n(2)]
    pub seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Mail {
    #[n(0)]
    pub id: MailId,
    #[n(1)]
    pub topic: Topic,
    #[n(2)]
    pub created_at: TimestampMs,
    /// `None` if it is undeliverable.
    #[n(3)]
    pub due_at: Option<TimestampMs>,
    #[n(4)]
    pub failures: u32,
    #[n(5)]
    pub last_error: String,
    /// The recipients that have it already.
    #[n(6)]
    pub reached: Vec<String>,
}

impl Record for Mail {
    type Key = MailId;

    fn key(&self) -> MailId {
        self.id
    }
}

impl Mail {
    pub fn is_invoice(&self) -> bool {
        matches!(self.topic, Topic::Notice(Notice::Invoice(_)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangeMail {
    #[n(0)]
    Delivered(#[n(0)] MailId),
    #[n(1)]
    Failed {
        #[n(0)]
        id: MailId,
        #[n(1)]
        error: String,
        #[n(2)]
        is_final: bool,
        #[n(3)]
        reached: Vec<String>,
    },
    #[n(2)]
    Retry(#[n(0)] MailId),
    #[n(3)]
    Discard(#[n(0)] MailId),
    #[n(4)]
    Test(#[n(0)] String),
    /// Has no effect unless a reminder is due.
    #[n(5)]
    Remind(#[n(0)] InvoiceNumber),
    /// Has no effect soon after another warning.
    #[n(6)]
    Warn(#[n(0)] ProjectId, #[n(1)] LowFunds),
}

pub fn is_on(state: &State) -> bool {
    site::of(state).mail.is_some()
}

/// Somebody waits for an invitation or a reset, so no restore holds them, and invoices come last.
pub fn due(state: &State) -> Vec<&Mail> {
    let is_due = |it: &&Mail| it.due_at.is_some_and(|at| at <= state.time) && is_on(state);
    let mut due = Vec::from_iter(state.mail.iter().filter(is_due));
    if invoice::numbering::is_awaited(state) {
        due.retain(|it| {
            matches!(
                it.topic,
                Topic::Invitation(_) | Topic::Reset(_) | Topic::CodesReset(_) | Topic::Test(_)
            )
        });
    }
    due.sort_by_key(|it| (it.is_invoice(), it.due_at));
    due
}

/// Does nothing without a mail server. A full queue drops its oldest message without an invoice or link.
pub(crate) fn queue(state: &mut State, project: Option<ProjectId>, topic: Topic) {
    if !is_on(state) {
        return;
    }
    let own = || {
        state
            .mail
            .range_from(MailId(project, 0))
            .take_while(|it| it.id.0 == project)
    };
    // A delivered message's number is not used again, as no entry queues a thousand for one project.
    let number = own()
        .last()
        .map_or(0, |it| it.id.1 + 1)
        .max(state.index * 1000);
    // Anyone can ask for resets, which must not displace other people's links.
    let is_link = |it: &Mail| {
        it.due_at.is_some() && matches!(it.topic, Topic::Reset(_) | Topic::Invitation(_))
    };
    if own().any(|it| is_link(it) && it.topic == topic) {
        return;
    }
    let droppable = Vec::from_iter(
        own()
            .filter(|it| !it.is_invoice() && !is_link(it))
            .map(Mail::key),
    );
    if droppable.len() >= DELIVERIES_PENDING_MAX {
        state.mail.remove(&droppable[0]);
    }
    state.mail.put(Mail {
        id: MailId(project, number),
        topic,
        created_at: state.time,
        due_at: Some(state.time),
        failures: 0,
        last_error: String::new(),
        reached: Vec::new(),
    });
}

/// Queues a message that a tenant can cause at will.
pub(crate) fn notify(state: &mut State, project: ProjectId, topic: Topic) {
    let (mut account, today) = (account::of(state, project), UtcDay::from(state.time));
    let count = account
        .notices
        .filter(|it| it.0 == today)
        .map_or(0, |it| it.1);
    if is_on(state) && count < NOTICES_PER_DAY_MAX {
        account.notices = Some((today, count + 1));
        state.accounts.put(account);
        queue(state, Some(project), topic);
    }
}

/// The number of the reminder that is due, if any. Only an invoice that was mailed gets them.
pub fn due_reminder(state: &State, invoice: &Invoice) -> Option<u32> {
    let sent = invoice.reminders?;
    let late_days = UtcDay::from(state.time)
        .0
        .saturating_sub(invoice.document.due_day().0);
    let due = REMINDER_DAYS
        .iter()
        .filter(|days| **days <= late_days)
        .count() as u32;
    let reminds =
        site::of(state).mail.as_ref()?.reminds && clock::unconfirmed_since(state).is_none();
    (reminds && due > sent && invoice::open(state, invoice).0 > 0).then_some(due)
}

pub fn may_warn(state: &State, project: ProjectId) -> bool {
    let (last, notices) = state
        .accounts
        .get(&project)
        .map(|it| (it.warned_at, it.notices))
        .unwrap_or_default();
    is_on(state)
        && notices != Some((state.time.into(), NOTICES_PER_DAY_MAX))
        && last.is_none_or(|at| state.time.since_ms(at) >= WARNING_MS)
}

fn find(state: &State, id: MailId) -> Result<Mail, Refusal> {
    state
        .mail
        .get(&id)
        .cloned()
        .ok_or_else(|| Refusal::not_found(Kind::Mail, id))
}

fn retry(state: &mut State, mut mail: Mail) {
    (mail.due_at, mail.failures) = (Some(state.time), 0);
    state.mail.put(mail);
}

pub(crate) fn retry_failed(state: &mut State) {
    let failed = state.mail.iter().filter(|it| it.failures > 0);
    for mail in Vec::from_iter(failed.cloned()) {
        retry(state, mail);
    }
}

pub(crate) fn change(state: &mut State, change: ChangeMail) -> Result<Outcome, Refusal> {
    match change {
        ChangeMail::Delivered(id) | ChangeMail::Discard(id) => {
            find(state, id)?;
            state.mail.remove(&id);
        }
        ChangeMail::Failed {
            id,
            error,
            is_final,
            reached,
        } => {
            let mut mail = find(state, id)?;
            mail.due_at = webhook::next_attempt(state.time, mail.failures).filter(|_| !is_final);
            mail.failures = mail.failures.saturating_add(1);
            (mail.last_error, mail.reached) = (bounded(&error), reached);
            if mail.due_at.is_none() {
                state
                    .notes
                    .push(Note::new("mail.failed", Kind::Mail, id, id).detail(error));
            }
            state.mail.put(mail);
        }
        ChangeMail::Retry(id) => retry(state, find(state, id)?),
        ChangeMail::Test(_) if !is_on(state) => {
            let rule = "there is no mail server; set one with `cloudctl site mail`";
            return Err(Refusal::invalid("email", rule));
        }
        ChangeMail::Test(to) => queue(state, None, Topic::Test(to)),
        ChangeMail::Remind(number) => {
            let invoice = invoice::find(state, number)?;
            if let (project, due @ Some(_)) =
                (invoice.document.project, due_reminder(state, invoice))
            {
                state.invoices.update(&number.0, |it| it.reminders = due);
                state
                    .notes
                    .push(invoice::note("invoice.remind", state, number));
                queue(state, Some(project), Topic::Reminder(number));
            }
        }
        ChangeMail::Warn(project, funds) => {
            project::find(state, project)?;
            if may_warn(state, project) {
                notify(state, project, Topic::LowFunds(funds));
                let now = Some(state.time);
                state.accounts.update(&project, |it| it.warned_at = now);
            }
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(_: &State, change: ChangeMail) -> Option<Note> {
    Some(match change {
        ChangeMail::Retry(id) => Note::new("mail.retry", Kind::Mail, id, id),
        ChangeMail::Discard(id) => Note::new("mail.discard", Kind::Mail, id, id),
        ChangeMail::Test(to) => Note::new("mail.test", Kind::Mail, "", to),
        _ => return None,
    })
}
