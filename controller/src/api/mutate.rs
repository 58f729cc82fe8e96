//! The one way in for a change. A handler supplies the checks of its fields and the
//! command; the rest is the same for all of them, in this order:
//!
//! 1. The right: a [`Permit`], without which there is no way past here.
//! 2. The first answer, if this request was made before.
//! 3. Names to ids, on what is applied on this controller: nobody is asked.
//! 4. One trip to the leader, one commit, and the answer once it is applied here.
//!
//! What this controller holds may be older than what a client has seen elsewhere. So
//! a refusal that rests on it is never given: the newest state is read from the
//! quorum, and the steps are repeated on that.

use std::ops::Deref;

use futures::future::BoxFuture;
use nube_proto::Mutation;
use nube_state::{AccessRole, Command, Outcome, Refusal, Request as StateRequest, State, request};
use nube_types::RequestId;
use prost::Message;
use tonic::{Code, Request, Status};

use crate::auth;
use crate::auth::{Caller, Method, Permit};
use crate::context::Context;
use crate::replica::view::View;
use crate::wire::status;

/// A contended placement is chosen again this often before the caller is told.
const ATTEMPTS: usize = 20;

/// A change as a client asks for it.
pub struct Change<T> {
    message: T,
    request: StateRequest,
}

impl<T> Deref for Change<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.message
    }
}

impl<T> Change<T> {
    /// The request id, which secrets are derived from.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.request.id
    }

    /// A step on the way to this change. It has an id of its own: a repeated request
    /// takes such steps anew.
    #[must_use]
    pub fn aside(&self) -> Change<()> {
        let mut request = self.request;
        request.id = RequestId(rand::random());
        Change {
            message: (),
            request,
        }
    }
}

/// A change that was made.
pub struct Done {
    /// Log index of the effect, or of a later entry when this is a repetition.
    pub revision: u64,
    /// What the state machine answered.
    pub outcome: Outcome,
    /// A state that holds the effect.
    pub state: View,
}

/// A change whose caller the method's own rule has let in.
pub fn take<T: Mutation>(request: Request<T>) -> Result<(Permit, Change<T>), Status> {
    let permit = auth::permit(&request)?;
    let (_, change) = ask(request)?;
    Ok((permit, change))
}

/// A change that everybody may ask for: the handler has to find out who may make it.
pub fn ask<T: Mutation>(request: Request<T>) -> Result<(Caller, Change<T>), Status> {
    let method = request.extensions().get::<Method>().copied();
    let method = method.ok_or_else(|| status::fault("reading a request", &"no method"))?;
    let (caller, mut message) = auth::take(request)?;
    let id = parse_id(&message.take_request_id())?;
    crate::server::observe::request(id);
    let request = StateRequest {
        project: caller.project,
        id,
        parameters: fingerprint(&caller, method, &message),
    };
    Ok((caller, Change { message, request }))
}

/// Tells a repetition from a reuse of its id. Covers who asks and with which rights,
/// because an answer may hold a secret: request ids stand in the audit, and a
/// read-only key that repeats what its owner's admin key did is refused.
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

/// 32 hexadecimal digits or a UUID, which has the same digits.
fn parse_id(text: &str) -> Result<RequestId, Status> {
    let parsed = uuid::Uuid::try_parse(text).ok().filter(|id| !id.is_nil());
    let rule = "required: 16 random bytes as 32 hexadecimal digits or a UUID";
    parsed
        .map(|id| RequestId(*id.as_bytes()))
        .ok_or_else(|| status::invalid("request_id", rule))
}

/// Finds out something about a state, first on what is applied here and, only if that
/// refuses, on the newest state.
pub async fn look<T>(
    context: &Context,
    check: impl Fn(&State) -> Result<T, Status>,
) -> Result<T, Status> {
    match check(&context.views.now()) {
        Err(refused) if rests_on_state(&refused) => check(&*context.read().await?),
        other => other,
    }
}

/// The first answer, if this request was made before: for changes with much to do
/// before their command.
pub async fn remembered<T>(
    context: &Context,
    change: &Change<T>,
    permit: &Permit,
) -> Result<Option<Done>, Status> {
    let state = context.read().await?;
    let Some(outcome) = recall(&state, &change.request, permit)? else {
        return Ok(None);
    };
    Ok(Some(Done {
        revision: state.index,
        outcome: accept(outcome)?,
        state,
    }))
}

/// What a right has opened ends with it.
fn recall(state: &State, asked: &StateRequest, permit: &Permit) -> Result<Option<Outcome>, Status> {
    let known = request::recall(state, asked);
    if known.is_some() && !permit.still_holds(state) {
        let text = "the right to this has ended since the request was made";
        return Err(status::forbidden(text));
    }
    Ok(known)
}

/// Makes a change. `command` finds the ids for the names in the message and draws new
/// ones; it may be called several times, each time with a newer state.
pub fn mutate<'a, T: Sync>(
    context: &'a Context,
    change: &'a Change<T>,
    permit: &'a Permit,
    command: impl Fn(&State) -> Result<Command, Status> + Send + Sync + 'a,
) -> BoxFuture<'a, Result<Done, Status>> {
    let attempt = Attempt {
        context,
        request: change.request,
        permit,
        command: Box::new(command),
    };
    Box::pin(attempt.run())
}

/// What a handler supplies: the command that a message means on a state.
type Meaning<'a> = dyn Fn(&State) -> Result<Command, Status> + Send + Sync + 'a;

struct Attempt<'a> {
    context: &'a Context,
    request: StateRequest,
    permit: &'a Permit,
    command: Box<Meaning<'a>>,
}

enum Step {
    /// Made before; this was the answer.
    Known(Outcome),
    Propose(Box<Command>),
    /// What is applied here is not enough to answer.
    ReadNewest,
}

impl Attempt<'_> {
    async fn run(self) -> Result<Done, Status> {
        // Whether the state holds everything that was acknowledged before the call.
        let (mut state, mut is_newest) = (self.context.views.now(), false);
        let mut refused = Refusal::RequestIdReused;
        for _ in 0..ATTEMPTS {
            let mut step = self.step(&state, is_newest)?;
            if matches!(step, Step::ReadNewest) {
                (state, is_newest) = (self.context.read().await?, true);
                step = self.step(&state, is_newest)?;
            }
            let command = match step {
                Step::Propose(command) => command,
                Step::Known(outcome) => {
                    let (revision, outcome) = (state.index, accept(outcome)?);
                    return Ok(Done {
                        revision,
                        outcome,
                        state,
                    });
                }
                Step::ReadNewest => continue,
            };
            let by = (self.permit.actor.clone(), self.permit.source.clone());
            let proposer = &self.context.proposer;
            let committed = proposer.submit(by, Some(self.request), *command).await;
            let committed = committed.map_err(|error| status::from_propose(&error))?;
            // Holds the entry, and so everything from before the call.
            state = self.context.views.now();
            match committed.outcome {
                Outcome::Refused(refusal) if is_worth_repeating(&refusal, is_newest) => {
                    (refused, is_newest) = (refusal, true);
                }
                outcome => {
                    return Ok(Done {
                        revision: committed.index,
                        outcome: accept(outcome)?,
                        state,
                    });
                }
            }
        }
        Err(status::from_refusal(&refused))
    }

    fn step(&self, state: &State, is_newest: bool) -> Result<Step, Status> {
        match recall(state, &self.request, self.permit) {
            Ok(None) => {}
            // This controller may not know yet that the right has ended.
            _ if !is_newest => return Ok(Step::ReadNewest),
            Ok(Some(outcome)) => return Ok(Step::Known(outcome)),
            Err(ended) => return Err(ended),
        }
        match (self.command)(state) {
            Ok(command) => Ok(Step::Propose(Box::new(command))),
            Err(refused) if !is_newest && rests_on_state(&refused) => Ok(Step::ReadNewest),
            Err(refused) => Err(refused),
        }
    }
}

/// A field that breaks a rule breaks it in every state.
fn rests_on_state(refused: &Status) -> bool {
    refused.code() != Code::InvalidArgument
}

/// Somebody else was faster, or the ids in the command came from an old state: names
/// may mean other things by now.
fn is_worth_repeating(refusal: &Refusal, was_newest: bool) -> bool {
    match refusal {
        Refusal::StalePlacement { .. } | Refusal::StaleName { .. } | Refusal::IdTaken(_) => true,
        Refusal::NotFound { .. } | Refusal::WrongState { .. } => !was_newest,
        _ => false,
    }
}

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
        for bad in [
            "",
            "1",
            "zz",
            "00000000000000000000000000000000",
            &"0".repeat(1000),
        ] {
            assert!(parse_id(bad).is_err(), "{bad}");
        }
    }
}
