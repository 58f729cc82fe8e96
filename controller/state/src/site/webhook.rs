//! Webhooks and their undelivered messages. The entry that causes a message also queues it, so none
//! is lost with a leader. The leader sends them, and records each attempt.

use minicbor::{Decode, Encode};
use nube_billing::UtcMonth;
use nube_billing::invoice::InvoiceNumber;
use nube_types::limits::{DELIVERIES_PENDING_MAX, WEBHOOK_NETWORKS_MAX, WEBHOOKS_PER_OWNER_MAX};
use nube_types::net::IpPrefix;
use nube_types::retry::Backoff;
use nube_types::{Name, Nanos, ProjectId, TimestampMs, WebhookId};

use crate::billing::books;
use crate::billing::budget::Threshold;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::cluster::secret::{self, GenerationId};
use crate::identity::project;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

/// The waits after failed attempts: about three days in all.
const RETRY_SECONDS: [u64; 10] = [
    5, 30, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400,
];

/// The owner, which is `None` for a webhook that receives the messages of all projects.
pub type WebhookKey = (Option<ProjectId>, WebhookId);
/// The webhook, the project that the message is about, and the log index and position of its cause.
pub type DeliveryKey = (WebhookKey, (ProjectId, (u64, u32)));

/// The project in the key of a message about the cluster. No project has this id.
pub const WHOLE_CLUSTER: ProjectId = ProjectId(0);
const FIRST: (ProjectId, (u64, u32)) = (ProjectId(0), (0, 0));

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateWebhook {
    #[n(0)]
    pub key: WebhookKey,
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub url: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Webhook {
    #[n(0)]
    pub spec: CreateWebhook,
    #[n(1)]
    pub last_attempt: Option<TimestampMs>,
    #[n(2)]
    pub last_error: Option<String>,
    /// The generation of the cluster secret from which its key is derived.
    #[n(3)]
    pub generation: Option<GenerationId>,
}

impl Record for Webhook {
    type Key = WebhookKey;
    fn key(&self) -> WebhookKey {
        self.spec.key
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Notice {
    #[n(0)]
    Threshold {
        #[n(0)]
        month: UtcMonth,
        #[n(1)]
        threshold: Threshold,
        #[n(2)]
        monthly: Nanos,
        #[n(3)]
        spent: Nanos,
    },
    #[n(1)]
    CreditExhausted,
    #[n(2)]
    Invoice(#[n(0)] InvoiceNumber),
    #[n(3)]
    Test,
    #[n(4)]
    Problems(#[n(0)] crate::cluster::problem::Bulletin),
    /// A child has reached the spending limit that its parent has set.
    #[n(5)]
    ChildLimit {
        #[n(0)]
        month: UtcMonth,
        #[n(1)]
        limit: Nanos,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Delivery {
    #[n(0)]
    pub key: DeliveryKey,
    #[n(1)]
    pub notice: Notice,
    #[n(2)]
    pub created_at: TimestampMs,
    #[n(3)]
    pub failures: u32,
    #[n(4)]
    pub due_at: TimestampMs,
}

impl Delivery {
    fn webhook(&self) -> WebhookKey {
        let (webhook, _) = self.key;
        webhook
    }

    fn project(&self) -> ProjectId {
        let (_, (project, _)) = self.key;
        project
    }
}

impl Record for Delivery {
    type Key = DeliveryKey;
    fn key(&self) -> DeliveryKey {
        self.key
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RecordDelivery {
    #[n(0)]
    pub key: DeliveryKey,
    /// `None` if it was delivered.
    #[n(1)]
    pub error: Option<String>,
}

pub fn of_owner(state: &State, owner: Option<ProjectId>) -> impl Iterator<Item = &Webhook> {
    let webhooks = state.webhooks.range_from((owner, WebhookId(0)));
    webhooks.take_while(move |webhook| {
        let (webhook_owner, _) = webhook.spec.key;
        webhook_owner == owner
    })
}

pub fn pending(state: &State, webhook: WebhookKey) -> impl Iterator<Item = &Delivery> {
    let deliveries = state.deliveries.range_from((webhook, FIRST));
    deliveries.take_while(move |delivery| delivery.webhook() == webhook)
}

/// Returns one due message for each webhook that has any, the longest overdue first.
pub fn due(state: &State) -> Vec<&Delivery> {
    // The table is ordered by webhook, so this jumps from one webhook's first message to the
    // next's.
    let next_webhook = |delivery: &&Delivery| {
        let last = (ProjectId(u64::MAX), (u64::MAX, u32::MAX));
        state
            .deliveries
            .range_from((delivery.webhook(), last))
            .next()
    };
    let firsts = std::iter::successors(state.deliveries.iter().next(), next_webhook);
    let first_due = |first: &Delivery| {
        pending(state, first.webhook()).find(|delivery| delivery.due_at <= state.time)
    };
    let mut due: Vec<_> = firsts.filter_map(first_due).collect();
    due.sort_by_key(|delivery| delivery.due_at);
    due
}

/// Records an event, and queues its message for each webhook of the project and of the cluster.
pub(crate) fn announce(state: &mut State, project: ProjectId, note: Note, notice: &Notice) {
    state.notes.push(note);
    queue_for_all(state, Some(project), notice);
}

/// Queues a message about a project for its webhooks and the cluster's. A message about the cluster
/// goes to the cluster's alone.
pub(crate) fn queue_for_all(state: &mut State, project: Option<ProjectId>, notice: &Notice) {
    let of_project = project.into_iter().flat_map(|id| of_owner(state, Some(id)));
    let webhooks = of_project.chain(of_owner(state, None));
    for webhook in webhooks.map(Webhook::key).collect::<Vec<_>>() {
        queue(
            state,
            webhook,
            project.unwrap_or(WHOLE_CLUSTER),
            notice.clone(),
        );
    }
}

/// Queues a message. A full queue of this webhook and project drops its oldest.
fn queue(state: &mut State, webhook: WebhookKey, project: ProjectId, notice: Notice) {
    let queued = state.deliveries.range_from((webhook, (project, (0, 0))));
    let queued = queued
        .take_while(|delivery| delivery.webhook() == webhook && delivery.project() == project);
    let queued: Vec<_> = queued.map(Delivery::key).collect();
    if queued.len() >= DELIVERIES_PENDING_MAX {
        state.deliveries.remove(&queued[0]);
    }
    // The entry's number of events so far tells its messages apart.
    let position = u32::try_from(state.notes.len()).unwrap_or(u32::MAX);
    state.deliveries.put(Delivery {
        key: (webhook, (project, (state.index, position))),
        notice,
        created_at: state.time,
        failures: 0,
        due_at: state.time,
    });
}

/// Returns when to repeat an attempt that has failed after this many others, or `None` to give up.
pub(crate) fn next_attempt(now: TimestampMs, failures: u32) -> Option<TimestampMs> {
    let pause_ms = Backoff::Steps(&RETRY_SECONDS).pause_ms(failures);
    let has_attempts_left = (failures as usize) < RETRY_SECONDS.len();
    has_attempts_left.then_some(TimestampMs(now.0.saturating_add(pause_ms)))
}

/// Records an attempt. The message is removed after a success, or after the last retry.
pub(crate) fn record(state: &mut State, command: &RecordDelivery) -> Result<Outcome, Refusal> {
    let Some(mut delivery) = state.deliveries.get(&command.key).cloned() else {
        return Ok(Outcome::Done);
    };
    let now = state.time;
    let (webhook, _) = command.key;
    state.webhooks.update(&webhook, |webhook| {
        webhook.last_attempt = Some(now);
        webhook.last_error = command.error.as_deref().map(bounded);
    });
    match (&command.error, next_attempt(now, delivery.failures)) {
        (Some(_), Some(due_at)) => {
            delivery.failures += 1;
            delivery.due_at = due_at;
            state.deliveries.put(delivery);
        }
        (error, _) => {
            state.deliveries.remove(&command.key);
            let gave_up = |error| note("webhook.failed", state, webhook).detail(error);
            let gave_up = error.as_ref().map(gave_up);
            state.notes.extend(gave_up);
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn create(state: &mut State, command: &CreateWebhook) -> Result<Outcome, Refusal> {
    let (owner, id) = command.key;
    if let Some(project) = owner {
        project::find(state, project)?;
    }
    if of_owner(state, owner).any(|other| other.spec.name == command.name) {
        let kind = Kind::Webhook;
        let name = command.name.clone();
        return Err(Refusal::NameTaken { kind, name });
    }
    let count = of_owner(state, owner).count();
    resource::check_room("webhooks", count, WEBHOOKS_PER_OWNER_MAX)?;
    if state.webhooks.get(&command.key).is_some() {
        return Err(Refusal::IdTaken(id.to_string()));
    }
    state.webhooks.put(Webhook {
        spec: command.clone(),
        last_attempt: None,
        last_error: None,
        generation: secret::current(state),
    });
    Ok(Outcome::Made(id.0))
}

fn find(state: &State, key: WebhookKey) -> Result<&Webhook, Refusal> {
    let (_, id) = key;
    state.webhooks.get(&key).ok_or(Refusal::NotFound {
        kind: Kind::Webhook,
        reference: id.to_string(),
    })
}

pub(crate) fn delete(state: &mut State, key: WebhookKey) -> Result<Outcome, Refusal> {
    find(state, key)?;
    remove(state, key);
    Ok(Outcome::Done)
}

fn remove(state: &mut State, key: WebhookKey) {
    for delivery in pending(state, key).map(Delivery::key).collect::<Vec<_>>() {
        state.deliveries.remove(&delivery);
    }
    state.webhooks.remove(&key);
}

pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    let keys = of_owner(state, Some(project)).map(Webhook::key);
    for key in keys.collect::<Vec<_>>() {
        remove(state, key);
    }
}

pub(crate) fn test(
    state: &mut State,
    key: WebhookKey,
    project: ProjectId,
) -> Result<Outcome, Refusal> {
    find(state, key)?;
    queue(state, key, project, Notice::Test);
    Ok(Outcome::Done)
}

pub(crate) fn allow(state: &mut State, networks: Vec<IpPrefix>) -> Result<Outcome, Refusal> {
    if networks.len() > WEBHOOK_NETWORKS_MAX {
        let rule = format!("at most {WEBHOOK_NETWORKS_MAX}");
        return Err(Refusal::invalid("networks", rule));
    }
    books::update(state, |books| books.webhook_networks = networks);
    Ok(Outcome::Done)
}

/// Events omit the URL, which may contain a token.
fn note(action: &'static str, state: &State, key: WebhookKey) -> Note {
    let (owner, id) = key;
    let name = state
        .webhooks
        .get(&key)
        .map(|webhook| webhook.spec.name.as_str());
    Note::new(action, Kind::Webhook, id, name.unwrap_or_default()).in_project(owner)
}

pub(crate) fn note_create(state: &State, command: &CreateWebhook) -> Note {
    note("webhook.create", state, command.key)
}

pub(crate) fn note_delete(state: &State, key: WebhookKey) -> Note {
    note("webhook.delete", state, key)
}

pub(crate) fn note_test(state: &State, key: WebhookKey, _: ProjectId) -> Note {
    note("webhook.test", state, key)
}

pub(crate) fn note_allow(_: &State, networks: Vec<IpPrefix>) -> Note {
    let networks: Vec<_> = networks.iter().map(ToString::to_string).collect();
    Note::new("webhook.allow", Kind::Webhook, "", "").detail(networks.join(" "))
}
