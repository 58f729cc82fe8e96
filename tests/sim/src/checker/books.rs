//! Checks the money in the reference history: the ledger with its archived rows (D1), invoices
//! (D8), and spending limits (D9).

use std::collections::{BTreeMap, BTreeSet};

use nube_billing::invoice::{Document, is_billable};
use nube_billing::statement::{Charge, Item};
use nube_billing::{Transition, UsageInterval, UtcMonth};
use nube_controller::archive::blob_of;
use nube_state::billing::archive::Contents;
use nube_state::billing::budget::{self, Action};
use nube_state::billing::ledger::Ledger;
use nube_state::billing::{account, books, invoice};
use nube_state::command::PowerAction;
use nube_state::compute::instance_type;
use nube_state::identity::child;
use nube_state::{Blob, Command, DesiredState, Outcome, Refusal, State, codec};
use nube_types::ProjectId;

use super::hours::Hours;
use super::{fail, hold, labs};
use crate::marks::Marks;

#[derive(Default)]
pub struct Books {
    /// Archive files by checksum, including those whose entry was lost or refused.
    files: BTreeMap<[u8; 32], Vec<u8>>,
    /// Every document as it was issued.
    issued: Vec<Document>,
    /// The months with a one-off charge. Clients remove none.
    charged: BTreeSet<(ProjectId, UtcMonth)>,
    /// How often the leader has acted on a limit or for a class, which may start or stop instances.
    pub enforcements: u64,
    hours: Hours,
    pub marks: Marks,
}

fn is_enforcement(command: &Command) -> bool {
    matches!(
        command,
        Command::EnforceBudget(_)
            | Command::ReviewHold(_)
            | Command::AdvanceChild(_)
            | Command::AdvanceCoursework(_)
            | Command::AdvanceTimetable(..)
            | Command::BeginCollections(..)
    )
}

fn running(state: &State, project: ProjectId) -> usize {
    let instances = state.instances_of(project, None);
    instances
        .filter(|instance| instance.desired == DesiredState::Running)
        .count()
}

/// Returns the live and the archived rows, in the order of their tables.
fn history(state: &State, files: &[Contents]) -> (Vec<Transition>, Vec<UsageInterval>) {
    let mut transitions: Vec<_> = state.transitions.iter().cloned().collect();
    let mut intervals: Vec<_> = state.usage.iter().cloned().collect();
    for rows in files.iter().flat_map(|file| file.usage.values()) {
        transitions.extend_from_slice(&rows.transitions);
        intervals.extend_from_slice(&rows.intervals);
    }
    transitions.sort_by_key(|transition| (transition.index, transition.subject));
    intervals.sort_by_key(|interval| (interval.subject, interval.run));
    (transitions, intervals)
}

/// A limit admits nothing that adds to the bill (D9), and a retired type is not launched.
fn check_admitted(before: &State, command: &Command, after: &State) {
    for launch in labs::launches(command) {
        let size = &launch.instance_type;
        let is_refused = after.instances.len() == before.instances.len();
        let holds = is_refused || !instance_type::is_retired(before, size);
        hold("state", holds, || {
            format!("the retired {size} was launched at {}", after.index)
        });
    }
    let project = match command {
        Command::LaunchInstances(launch) => launch.project,
        Command::ChangeLab(change) => change.project,
        Command::ChangeInstance(change) if change.action == PowerAction::Start => change.project,
        _ => return,
    };
    // The entry's own time decides which month's limits apply.
    let is_limited = budget::in_force(after, project) >= Some(Action::Refuse);
    let holds = !is_limited || running(after, project) <= running(before, project);
    hold("D9", holds, || {
        format!(
            "{project} started an instance past its limit at {}",
            after.index
        )
    });
}

impl Books {
    /// Stores an archive file. This stands for a majority of the controllers' disks.
    pub fn store(&mut self, bytes: Vec<u8>) -> Blob {
        let file = blob_of(&bytes);
        self.files.insert(file.sha256, bytes);
        file
    }

    /// Returns the files that the state refers to, oldest first.
    fn read(&self, state: &State) -> Vec<Contents> {
        let files = state.archives.iter().map(|archive| {
            let bytes = self.files.get(&archive.file.sha256);
            let contents = bytes.and_then(|bytes| codec::decode_archive(bytes).ok());
            contents.unwrap_or_else(|| fail("D1", format!("archive {} is lost", archive.number)))
        });
        files.collect()
    }

    /// Whether [`Self::check_entry`] applies. Keeping the earlier state makes an entry slower.
    pub fn compares(before: &State, command: &Command) -> bool {
        match command {
            Command::EnforceBudget(_) | Command::AdvanceChild(_) | Command::ArchiveRows(_) => true,
            Command::LaunchInstances(_) | Command::ChangeInstance(_) | Command::ChangeLab(_) => {
                !before.accounts.is_empty() || !before.books.is_empty()
            }
            _ => false,
        }
    }

    /// Compares the states around an entry that is not a repeated request.
    pub fn check_entry(&mut self, (before, after): (&State, &State), command: &Command) {
        match command {
            Command::EnforceBudget(project) => {
                if running(after, *project) < running(before, *project) {
                    let is_due = budget::in_force(after, *project) == Some(Action::Stop);
                    hold("D9", is_due, || {
                        format!("{project} stopped without a limit")
                    });
                    self.marks.hit("a hard limit stopped instances");
                }
            }
            Command::ArchiveRows(_) => self.check_moved(before, after),
            _ => check_admitted(before, command, after),
        }
    }

    /// Archiving moves rows and events. It loses none and repeats none.
    fn check_moved(&self, before: &State, after: &State) {
        let snapshot = |state: &State| {
            let files = self.read(state);
            let archived = files.iter().flat_map(|file| &file.events);
            let events: Vec<_> = archived.chain(state.events.iter()).cloned().collect();
            let rows = files.iter().flat_map(|file| file.usage.values());
            let past = rows.flat_map(|rows| &rows.past_labels);
            let mut labels: Vec<_> = past.chain(state.past_labels.iter()).cloned().collect();
            labels.sort_by_key(|past| past.index);
            ((history(state, &files), labels), events)
        };
        let index = after.index;
        let (old_ledger, old_events) = snapshot(before);
        let (new_ledger, new_events) = snapshot(after);
        hold("D1", old_ledger == new_ledger, || {
            format!("archiving at {index} changed the ledger")
        });
        hold("A9", old_events == new_events, || {
            format!("archiving at {index} changed the events")
        });
    }

    /// Call after every entry. An issued document never changes (D8).
    pub fn applied(&mut self, state: &State, command: &Command, outcome: &Outcome) {
        let documents = || state.invoices.iter().map(|invoice| &invoice.document);
        let issued_before = self.issued.len();
        hold(
            "D8",
            documents().take(issued_before).eq(&self.issued),
            || format!("an issued invoice changed at {}", state.index),
        );
        self.issued.extend(documents().skip(issued_before).cloned());
        self.hours.applied(state, command);
        self.enforcements += u64::from(is_enforcement(command));
        let mark = match (command, outcome) {
            (_, Outcome::Refused(Refusal::SpendingLimit { .. })) => {
                "a spending limit refused a call"
            }
            (Command::SetCharge(project, ..), Outcome::Done) => {
                let month = UtcMonth::containing(state.time);
                // A request that is repeated in the next month adds nothing to it.
                if !account::charge::in_month(state, *project, month).is_empty() {
                    self.charged.insert((*project, month));
                }
                "a one-off charge was set"
            }
            (Command::SuspendProject(_, Some(_)), Outcome::Done) => "a project was suspended",
            (Command::ReviewHold(_), Outcome::Done) => "a hold at a limit was reviewed",
            (Command::AdvanceChild(_), Outcome::Done) => "a child came closer to its end",
            (Command::AdvanceTimetable(..), _) => "a lesson began or ended",
            (Command::BeginCollections(..), Outcome::Done) => "a collection reached its deadline",
            (Command::RecordHandout(_), _) => "a handout was copied",
            (Command::ResetSeat(..), Outcome::Instances(_)) => "a student's server was reset",
            (Command::CloseProject(_), Outcome::Made(_)) => "a project was closed",
            (Command::SealMonth(_), Outcome::Done) => "a month was sealed",
            (Command::IssueInvoices(_), _) if self.issued.len() > issued_before => {
                "an invoice was issued"
            }
            (Command::CreditInvoice(_), _) if self.issued.len() > issued_before => {
                "an invoice was credited"
            }
            (Command::ArchiveRows(rows), Outcome::Done) if rows.file.is_some() => {
                "rows were archived"
            }
            (Command::RecordDelivery(record), _) if record.error.is_some() => {
                "a webhook delivery failed"
            }
            _ => return,
        };
        self.marks.hit(mark);
    }

    /// Call at the end of a run. The ledger equals what the committed history adds up to (D1). The
    /// second implementation in `nube_billing` computes that, and also checks D2 and D5.
    pub fn check(&self, state: &State) {
        let files = self.read(state);
        let (transitions, intervals) = history(state, &files);
        let report = nube_billing::verify(&transitions, &intervals, &state.prices, state.time);
        hold("D1", report.findings.is_empty(), || {
            format!(
                "the ledger is not what happened: {:?}",
                report.findings.first()
            )
        });
        self.hours.check(&intervals);
        let used = intervals.iter().map(|interval| interval.project);
        let invoiced = self.issued.iter().map(|document| document.project);
        let projects = BTreeSet::from_iter(used.chain(invoiced));
        let items = |project, month| {
            let archived = Vec::from_iter(files.iter().filter_map(|file| file.usage.get(&project)));
            Ledger {
                state,
                project,
                archived: &archived,
            }
            .items(month)
        };
        for payer in BTreeSet::from_iter(projects.iter().map(|id| child::payer(state, *id))) {
            self.check_invoices(state, payer, |month| {
                let children = projects
                    .iter()
                    .filter(|id| child::parent_of(state, **id) == Some(payer));
                let lines =
                    children.filter_map(|id| invoice::child_line(state, *id, &items(*id, month)));
                items(payer, month).into_iter().chain(lines).collect()
            });
        }
        for document in &self.issued {
            hold(
                "D8",
                child::parent_of(state, document.project).is_none(),
                || format!("{} is for a child", document.number),
            );
        }
    }

    /// Invoices equal their month's usage, and a billable month has exactly one original (D8).
    fn check_invoices(
        &self,
        state: &State,
        project: ProjectId,
        usage: impl Fn(UtcMonth) -> Vec<Item>,
    ) {
        let own = self
            .issued
            .iter()
            .filter(|document| document.project == project);
        let mut months = BTreeSet::new();
        for document in own.filter(|document| !document.is_credit_note()) {
            let number = document.number;
            let month = document.month;
            let mut billed = document.items();
            billed.retain(|item| !matches!(item.charge, Charge::OneOff(_)));
            let used = usage(month);
            hold("D8", billed == used, || {
                format!("{number} has {billed:?}, but the ledger has {used:?}")
            });
            let is_first = document.corrects.is_some() || months.insert(month);
            hold("D8", is_first, || {
                format!("{number} bills {project} for {month} a second time")
            });
        }
        // A run closes at most one month.
        let sealed = books::current(state).sealed;
        if let Some(month) = sealed.filter(|month| *month < books::first_uninvoiced(state, project))
        {
            let is_owed = is_billable(&usage(month), &state.prices.currency)
                || self.charged.contains(&(project, month));
            hold("D8", is_owed == months.contains(&month), || {
                format!("{project} owes for {month}: {is_owed}; it is invoiced for {months:?}")
            });
        }
    }
}
