//! The common path of API changes. A handler validates its fields and builds the command. The steps
//! are:
//!
//! 1. Authorize: a [`Permit`] is required.
//! 2. Return the stored outcome if the request is a retry.
//! 3. Resolve names to ids on the local view, without a quorum read.
//! 4. Propose to the leader, and respond once the entry is applied locally.
//!
//! The local view may be older than what the client has seen elsewhere, so a refusal based on it is
//! never returned. Instead, the steps are repeated after a linearizable read.

mod attempt;

use std::ops::Deref;

use futures::future::BoxFuture;
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON, Mutation};
use nube_state::{AccessRole, Command, Outcome, Request as StateRequest, Resource, State, request};
use nube_types::{Labels, ProjectId, RequestId, TimestampMs};
use prost::Message;
use tonic::{Code, Request, Response, Status};

use self::attempt::Attempt;
use super::resolve;
use crate::auth;
use crate::auth::{Caller, Method, Permit};
use crate::context::Context;
use crate::replica::view::View;
use crate::wire::{Reply, status};

/// What a caller may ask of any mutation.
struct Options {
    /// Check everything, and change nothing.
    dry_run: bool,
    /// Labels for the result, by kind. They are set in the same log entry.
    labels: Vec<(&'static str, Labels)>,
}

/// The result of a change. For a retry, the state may include later changes too.
pub struct Applied<'a> {
    pub state: &'a State,
    pub project: ProjectId,
    pub outcome: &'a Outcome,
}

/// Adds warnings about a change, given its request and its result.
type Review<T> = fn(&T, &Applied<'_>);

/// A request message with its idempotency data.
pub struct Change<T> {
    message: T,
    request: StateRequest,
    options: Options,
    review: Review<T>,
}

impl<T> Deref for Change<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.message
    }
}

impl<T> Change<T> {
    /// The request id, which secrets are derived from.
    pub fn id(&self) -> RequestId {
        self.request.id
    }

    /// An intermediate step of this change. It gets a new request id, so a retry performs it again.
    pub fn aside(&self) -> Change<()> {
        let mut request = self.request;
        request.id = RequestId(rand::random());
        Change {
            message: (),
            request,
            options: Options {
                labels: Vec::new(),
                ..self.options
            },
            review: |_, _| {},
        }
    }

    /// An intermediate step that a retry must not repeat. Its id follows from this change's and `name`.
    pub fn step(&self, name: &str) -> Change<()> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.request.id.0);
        hasher.update(name.as_bytes());
        let mut step = self.aside();
        hasher.finalize_xof().fill(&mut step.request.id.0);
        step
    }

    /// Returns when an earlier attempt has committed this change, if one has.
    pub fn committed_at(&self, state: &State) -> Option<TimestampMs> {
        let key = (self.request.project, self.request.id);
        let remembered = state.requests.get(&key)?;
        (remembered.request == self.request).then_some(remembered.at)
    }

    /// Adds labels for the result, as a field with the option `labels_of` does.
    pub fn with_labels(mut self, kind: &'static str, labels: Labels) -> Self {
        if !labels.is_empty() {
            self.options.labels.push((kind, labels));
        }
        self
    }

    /// Sets the function that adds warnings about the result. It also runs for a dry run or a retry.
    pub fn reviewed_by(mut self, review: Review<T>) -> Self {
        self.review = review;
        self
    }

    fn add_warnings(&self, state: &State, outcome: &Outcome) {
        let applied = Applied {
            state,
            project: self.request.project,
            outcome,
        };
        (self.review)(&self.message, &applied);
    }

    pub fn is_dry_run(&self) -> bool {
        self.options.dry_run
    }

    /// Ends a dry run. A handler calls this before it does work outside the state machine.
    pub fn end_dry_run(&self) -> Result<(), Status> {
        match self.options.dry_run {
            true => Err(dry_run_passed()),
            false => Ok(()),
        }
    }
}

pub fn dry_run_passed() -> Status {
    status::precondition(
        DRY_RUN_REASON,
        "the request would have succeeded".to_owned(),
    )
}

pub struct Done {
    /// Log index of the change, or of a later entry for a retry.
    pub revision: u64,
    pub outcome: Outcome,
    /// A view that includes the change.
    pub state: View,
}

impl Done {
    /// The digits of the id of the resource that a command has created or changed.
    pub fn digits(&self) -> Result<u64, Status> {
        match &self.outcome {
            Outcome::Made(id) => Ok(*id),
            _ => Err(self.unexpected("reading a result")),
        }
    }

    /// The record that a command has created or changed. A retry may come after its deletion.
    pub fn record<N: Resource>(&self, key: fn(u64) -> N::Key) -> Result<&N, Status> {
        resolve::by_id(&self.state, key(self.digits()?))
    }

    /// Answers with a record as it is after the change.
    pub fn show<N: Resource, M>(&self, id: N::Key, convert: fn(&State, &N) -> M) -> Reply<M> {
        let record = resolve::by_id::<N>(&self.state, id)?;
        Ok(Response::new(convert(&self.state, record)))
    }

    /// The fault for an outcome that does not belong to the command.
    pub fn unexpected(&self, step: &str) -> Status {
        status::fault(step, &format!("{:?}", self.outcome))
    }
}

/// Commits a step of a call that has no request id.
pub async fn submit(
    context: &Context,
    caller: &Caller,
    command: Command,
    is_audited: bool,
) -> Result<(), Status> {
    let by = (caller.actor.clone(), caller.source.clone());
    // Only commands with a request are audited.
    let request = is_audited.then(|| StateRequest {
        project: caller.project,
        id: RequestId(rand::random()),
        parameters: [0; 16],
    });
    let committed = context.proposer.submit(by, request, command).await;
    match committed.map_err(|e| e.status())?.outcome {
        Outcome::Refused(refusal) => Err(status::from_refusal(&refusal)),
        _ => Ok(()),
    }
}

/// Extracts a change that the method's access rule has authorized.
pub fn take<T: Mutation>(request: Request<T>) -> Result<(Permit, Change<T>), Status> {
    let permit = auth::permit(&request)?;
    let (_, change) = ask(request)?;
    Ok((permit, change))
}

/// Extracts a change that any caller may request. The handler must authorize it.
pub fn ask<T: Mutation>(request: Request<T>) -> Result<(Caller, Change<T>), Status> {
    let method = request.extensions().get::<Method>().copied();
    let method = method.ok_or_else(|| status::fault("reading a request", &"no method"))?;
    let (caller, mut message) = auth::take(request)?;
    let (id, dry_run) = parse_id(&std::mem::take(message.request_id()))?;
    crate::metrics::note_request(id);
    let given = message
        .labels()
        .into_iter()
        .filter(|(_, labels)| !labels.is_empty());
    let labels = given
        .map(|(kind, labels)| (kind, std::mem::take(labels)))
        .collect();
    let options = Options { dry_run, labels };
    let mut request = StateRequest {
        project: caller.project,
        id,
        parameters: fingerprint(&caller, method, &message),
    };
    // The labels were taken out of the message, so the fingerprint does not cover them yet.
    if !options.labels.is_empty() {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&request.parameters);
        hasher.update(serde_json::json!(options.labels).to_string().as_bytes());
        request
            .parameters
            .copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    }
    Ok((
        caller,
        Change {
            message,
            request,
            options,
            review: |_, _| {},
        },
    ))
}

/// Distinguishes a retry from a reused request id. It covers the caller and its roles, because a
/// response may contain a secret and request ids appear in the audit log. A read-only key cannot
/// replay a request of the same principal's admin key.
fn fingerprint(caller: &Caller, Method(method): Method, message: &impl Message) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(method.as_bytes());
    hasher.update(&message.encode_to_vec());
    if let Some(principal) = caller.principal {
        hasher.update(&principal.0.to_be_bytes());
    }
    for role in [caller.cell_role, caller.project_role] {
        hasher.update(role.map_or("none", AccessRole::word).as_bytes());
        hasher.update(&[0]);
    }
    let mut hash = [0; 16];
    hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    hash
}

/// Parses 32 hexadecimal digits or a UUID. Also returns whether the text asks for a dry run.
fn parse_id(text: &str) -> Result<(RequestId, bool), Status> {
    let (text, dry_run) = match text.split_once(':') {
        Some((DRY_RUN_ID, id)) => (id, true),
        None if text == DRY_RUN_ID => return Ok((RequestId(rand::random()), true)),
        _ => (text, false),
    };
    let parsed = uuid::Uuid::try_parse(text).ok().filter(|id| !id.is_nil());
    let rule = "required: 16 random bytes as 32 hexadecimal digits or a UUID";
    parsed
        .map(|id| (RequestId(*id.as_bytes()), dry_run))
        .ok_or_else(|| status::invalid("request_id", rule))
}

/// Runs `check` on the local view and, only if that fails, on a linearizable one.
pub async fn look<T>(
    context: &Context,
    check: impl Fn(&State) -> Result<T, Status>,
) -> Result<T, Status> {
    match check(&context.views.now()) {
        Err(refused) if rests_on_state(&refused) => check(&*context.read().await?),
        other => other,
    }
}

/// The stored outcome if this request is a retry. For handlers that do expensive work before they
/// propose.
pub async fn remembered<T>(
    context: &Context,
    change: &Change<T>,
    permit: &Permit,
) -> Result<Option<Done>, Status> {
    let state = context.read().await?;
    let Some(outcome) = recall(&state, &change.request, permit)? else {
        return Ok(None);
    };
    let outcome = accept(outcome)?;
    change.add_warnings(&state, &outcome);
    change.end_dry_run()?;
    Ok(Some(Done {
        revision: state.index,
        outcome,
        state,
    }))
}

/// Returns a stored outcome only while the caller still has the permission.
fn recall(
    state: &State,
    request: &StateRequest,
    permit: &Permit,
) -> Result<Option<Outcome>, Status> {
    let outcome = request::recall(state, request);
    if outcome.is_none() && request::was_for_predecessor(state, request) {
        let text =
            "this request was carried out in an earlier project of this name, which is deleted";
        return Err(status::precondition("PROJECT_REPLACED", text.to_owned()));
    }
    if outcome.is_some() && !permit.is_still_valid(state) {
        let text = "the permission for this call was revoked since the request was made";
        return Err(status::forbidden(text));
    }
    Ok(outcome)
}

/// Commits a change. `command` resolves names and generates new ids. It may be called several
/// times, each time with a newer state.
pub fn mutate<'a, T: Sync>(
    context: &'a Context,
    change: &'a Change<T>,
    permit: &'a Permit,
    command: impl Fn(&State) -> Result<Command, Status> + Send + Sync + 'a,
) -> BoxFuture<'a, Result<Done, Status>> {
    start_attempt(context, change, permit, None, command)
}

/// Commits `first` as a [step aside](Change::aside), and then the change. A dry run previews both.
pub async fn mutate_after<T: Sync>(
    context: &Context,
    change: &Change<T>,
    permit: &Permit,
    first: Option<Command>,
    command: impl Fn(&State) -> Result<Command, Status> + Send + Sync,
) -> Result<Done, Status> {
    if let Some(first) = first.as_ref().filter(|_| !change.is_dry_run()) {
        mutate(context, &change.aside(), permit, |_| Ok(first.clone())).await?;
    }
    start_attempt(context, change, permit, first, command).await
}

fn start_attempt<'a, T: Sync>(
    context: &'a Context,
    change: &'a Change<T>,
    permit: &'a Permit,
    previewed_first: Option<Command>,
    command: impl Fn(&State) -> Result<Command, Status> + Send + Sync + 'a,
) -> BoxFuture<'a, Result<Done, Status>> {
    let attempt = Attempt {
        previewed_first,
        context,
        request: change.request,
        options: &change.options,
        permit,
        command: Box::new(command),
        add_warnings: Box::new(|state, outcome| change.add_warnings(state, outcome)),
    };
    Box::pin(attempt.run_and_review())
}

/// Returns whether a newer state could lift the refusal. An invalid argument is always invalid.
fn rests_on_state(refused: &Status) -> bool {
    refused.code() != Code::InvalidArgument
}

/// Turns a refusal into an error, and passes any other outcome on.
fn accept(outcome: Outcome) -> Result<Outcome, Status> {
    match outcome {
        Outcome::Refused(refusal) => Err(status::from_refusal(&refusal)),
        outcome => Ok(outcome),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn request_ids_are_uuids_in_either_form() {
        let plain = parse_id("000102030405060708090a0b0c0d0e0f").expect("digits");
        let dashed = parse_id("00010203-0405-0607-0809-0a0b0c0d0e0f").expect("a UUID");
        assert_eq!(plain, dashed);
        assert!(!plain.1 && parse_id("dry-run").expect("a dry run").1);
        let dry = parse_id("dry-run:000102030405060708090a0b0c0d0e0f");
        assert_eq!(dry.expect("a dry run"), (plain.0, true));
        for bad in [
            "",
            "1",
            "zz",
            "dry-run:",
            "dry-run2",
            "00000000000000000000000000000000",
            &"0".repeat(1000),
        ] {
            let refused = parse_id(bad).expect_err(bad);
            assert!(refused.message().contains("request_id: "), "{refused}");
        }
    }
}
