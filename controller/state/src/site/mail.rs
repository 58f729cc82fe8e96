//! Mail that is not delivered yet. The entry that causes a message also queues it, so none is lost
//! with a leader. The leader finds its recipients and writes its text at each attempt.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use nube_billing::UtcDay;
use nube_billing::invoice::InvoiceNumber;
use nube_types::limits::{DELIVERIES_PENDING_MAX, NOTICES_PER_DAY_MAX};
use nube_types::{KeyBytes, Name, Nanos, PrincipalId, ProjectId, TimestampMs};

use crate::billing::account;
use crate::billing::invoice::{self, Invoice};
use crate::cluster::clock;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::identity::project;
use crate::site::site;
use crate::site::webhook::{self, Notice};
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State};

/// The days after its due date on which an unpaid invoice is mailed again.
const REMINDER_DAYS: [u64; 3] = [3, 10, 24];
/// How long before a limit stops instances their project is warned, and the pause between warnings.
pub const WARNING_MS: u64 = 3 * 86_400_000;
/// Each log index has this many message numbers in each project.
const NUMBERS_PER_ENTRY: u64 = 1000;

/// The project, and a number that rises within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MailId(#[n(0)] pub Option<ProjectId>, #[n(1)] pub u64);

impl fmt::Display for MailId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(project, number) = *self;
        match project {
            Some(project) => write!(f, "{project}.{number}"),
            None => number.fmt(f),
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
        let Self(project, number) = *self;
        (project, number).plain()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self(project, number) = *self;
        (project, number).append_to(bytes);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Topic {
    /// A notice that webhooks get too.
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
    /// The reason of a suspension, or `None` at its end.
    #[n(5)]
    Suspension(#[n(0)] Option<String>),
    /// The disk and the problem.
    #[n(6)]
    BackupFailed(#[n(0)] Name, #[n(1)] String),
    /// A test message to this recipient.
    #[n(7)]
    Test(#[n(0)] String),
    #[n(8)]
    CodesReset(#[n(0)] PrincipalId),
    /// Another project has deleted this image, which the project still uses and now pays for.
    #[n(9)]
    ImageWithdrawn(#[n(0)] Name),
    /// The project is gone, so the message carries its name and its admins' addresses.
    #[n(10)]
    Closed {
        #[n(0)]
        name: Name,
        #[n(1)]
        admins: Vec<String>,
    },
    /// The operator has changed the credit by this amount.
    #[n(11)]
    Credit(#[n(0)] Nanos),
    #[n(12)]
    Ending(#[n(0)] crate::identity::child::end::Ending),
    /// A limit or a suspension of its parent has halted a child's instances.
    #[n(13)]
    ParentLimit,
    /// The cluster secret has leaked, and the recipients must renew their credentials.
    #[n(14)]
    SecretLeaked,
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
    /// The time of the next attempt, or `None` if the message is undeliverable.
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
    /// Queues a reminder, if one is due.
    #[n(5)]
    Remind(#[n(0)] InvoiceNumber),
    /// Queues a warning, unless another was sent recently.
    #[n(6)]
    Warn(#[n(0)] ProjectId, #[n(1)] LowFunds),
}

/// Returns whether the site has a mail server.
pub fn is_on(state: &State) -> bool {
    site::current(state).mail.is_some()
}

/// Returns the messages to send now, with invoices last. After a restore, mail waits for the next
/// invoice number, except for the messages that a person is waiting for or must act on.
pub fn due(state: &State) -> Vec<&Mail> {
    let is_due = |mail: &&Mail| mail.due_at.is_some_and(|at| at <= state.time) && is_on(state);
    let mut due = Vec::from_iter(state.mail.iter().filter(is_due));
    if invoice::numbering::is_awaited(state) {
        due.retain(|mail| {
            matches!(
                mail.topic,
                Topic::Invitation(_)
                    | Topic::Reset(_)
                    | Topic::CodesReset(_)
                    | Topic::Test(_)
                    | Topic::SecretLeaked
            )
        });
    }
    due.sort_by_key(|mail| (mail.is_invoice(), mail.due_at));
    due
}

/// Queues a message if there is a mail server. A full queue drops its oldest message that has
/// neither an invoice nor a link.
pub(crate) fn queue(state: &mut State, project: Option<ProjectId>, topic: Topic) {
    if !is_on(state) {
        return;
    }
    let queued = || {
        state
            .mail
            .range_from(MailId(project, 0))
            .take_while(|mail| matches!(mail.id, MailId(owner, _) if owner == project))
    };
    let after_last = queued().last().map_or(0, |mail| {
        let MailId(_, last_number) = mail.id;
        last_number + 1
    });
    // A delivered message's number is not used again, as no entry uses up its numbers.
    let number = after_last.max(state.index * NUMBERS_PER_ENTRY);
    // Anyone can ask for resets, so an equal link is queued once, and no link is ever dropped.
    let is_link = |mail: &Mail| {
        mail.due_at.is_some() && matches!(mail.topic, Topic::Reset(_) | Topic::Invitation(_))
    };
    if queued().any(|mail| is_link(mail) && mail.topic == topic) {
        return;
    }
    let droppable = Vec::from_iter(
        queued()
            .filter(|mail| !mail.is_invoice() && !is_link(mail))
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

/// Queues a message that a tenant can cause at will, up to a daily limit.
pub(crate) fn notify(state: &mut State, project: ProjectId, topic: Topic) {
    let mut account = account::get_or_default(state, project);
    let today = UtcDay::from(state.time);
    let count = account
        .notices
        .filter(|(day, _)| *day == today)
        .map_or(0, |(_, count)| count);
    if is_on(state) && count < NOTICES_PER_DAY_MAX {
        account.notices = Some((today, count + 1));
        state.accounts.put(account);
        queue(state, Some(project), topic);
    }
}

/// Returns the number of the reminder that is due. Only an invoice that was mailed gets any.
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
        site::current(state).mail.as_ref()?.reminds && clock::unconfirmed_since(state).is_none();
    (reminds && due > sent && invoice::open(state, invoice).0 > 0).then_some(due)
}

/// Returns whether a warning of low funds may be mailed to the project now.
pub fn may_warn(state: &State, project: ProjectId) -> bool {
    let account = state.accounts.get(&project);
    let warned_at = account.and_then(|account| account.warned_at);
    // No warning is sent once today's notices have reached their limit.
    let notices = account.and_then(|account| account.notices);
    is_on(state)
        && notices != Some((state.time.into(), NOTICES_PER_DAY_MAX))
        && warned_at.is_none_or(|at| state.time.since_ms(at) >= WARNING_MS)
}

fn find(state: &State, id: MailId) -> Result<Mail, Refusal> {
    state
        .mail
        .get(&id)
        .cloned()
        .ok_or_else(|| Refusal::not_found(Kind::Mail, id))
}

fn retry(state: &mut State, mut mail: Mail) {
    mail.due_at = Some(state.time);
    mail.failures = 0;
    state.mail.put(mail);
}

pub(crate) fn retry_failed(state: &mut State) {
    let failed = state.mail.iter().filter(|mail| mail.failures > 0);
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
            mail.last_error = bounded(&error);
            mail.reached = reached;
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
            let project = invoice.document.project;
            let due = due_reminder(state, invoice);
            if due.is_some() {
                state
                    .invoices
                    .update(&number.0, |invoice| invoice.reminders = due);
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
                state
                    .accounts
                    .update(&project, |account| account.warned_at = now);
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
