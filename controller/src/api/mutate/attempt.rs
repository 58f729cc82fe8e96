//! Proposes the command of one change, or previews it for a dry run.

use nube_state::cluster::version;
use nube_state::command::Labeled;
use nube_state::{Command, Outcome, Refusal, Request as StateRequest, State, apply};
use tonic::Status;

use super::{Done, Options, accept, dry_run_passed, recall, rests_on_state};
use crate::api::billing::quote;
use crate::api::label;
use crate::auth::Permit;
use crate::context::Context;
use crate::placement::{lessons, shutdown};
use crate::replica::propose;
use crate::wire::{field, status};

/// Attempts at a contended placement before the error is returned.
const ATTEMPTS: usize = 20;

/// Builds a handler's command for a given state.
type BuildCommand<'a> = dyn Fn(&State) -> Result<Command, Status> + Send + Sync + 'a;
type AddWarnings<'a> = dyn Fn(&State, &Outcome) + Send + Sync + 'a;

pub(super) struct Attempt<'a> {
    pub context: &'a Context,
    pub request: StateRequest,
    pub options: &'a Options,
    pub permit: &'a Permit,
    /// A dry run previews this before the command.
    pub previewed_first: Option<Command>,
    pub command: Box<BuildCommand<'a>>,
    pub add_warnings: Box<AddWarnings<'a>>,
}

enum Step {
    /// The stored outcome of a retried request.
    Known(Outcome),
    Propose(Box<Command>),
    /// The local view may be too old to decide.
    ReadNewest,
}

impl Attempt<'_> {
    pub async fn run_and_review(self) -> Result<Done, Status> {
        let done = self.run().await?;
        (self.add_warnings)(&done.state, &done.outcome);
        Ok(done)
    }

    /// Proposes the command until it is committed, refused for good, or out of attempts.
    async fn run(&self) -> Result<Done, Status> {
        if self.options.dry_run {
            let mut state = State::clone(&*self.context.read().await?);
            if let Some(first) = &self.previewed_first {
                state = apply::previewed(&state, first)
                    .map_err(|refusal| status::from_refusal(&refusal))?;
            }
            return Err(match self.preview(&state)? {
                Some(after) => status::with_metadata(
                    &dry_run_passed(),
                    quote::metadata(&state, &after, self.permit.project),
                ),
                None => dry_run_passed(),
            });
        }
        // `is_newest`: the state includes everything that was acknowledged before the call.
        let mut state = self.context.views.now();
        let mut is_newest = false;
        let mut refused = Refusal::RequestIdReused;
        for _ in 0..ATTEMPTS {
            let mut step = self.step(&state, is_newest)?;
            if matches!(step, Step::ReadNewest) {
                state = self.context.read().await?;
                is_newest = true;
                step = self.step(&state, is_newest)?;
            }
            let command = match step {
                Step::Propose(command) => command,
                Step::Known(outcome) => {
                    let revision = state.index;
                    let outcome = accept(outcome)?;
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
            let committed = committed.map_err(|error| error.status())?;
            // This view includes the entry, and therefore everything from before the call.
            state = self.context.views.now();
            match committed.outcome {
                Outcome::Refused(refusal) if is_worth_repeating(&refusal, is_newest) => {
                    refused = refusal;
                    is_newest = true;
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

    /// Returns the state after the command, unless the request was performed before.
    fn preview(&self, state: &State) -> Result<Option<State>, Status> {
        match self.step(state, true)? {
            Step::Propose(command) => match version::needed(&command) {
                needed if needed > version::current(state) => {
                    Err(propose::Error::TooNew(needed).status())
                }
                _ => {
                    let previewed = apply::previewed_with_outcome(state, &command);
                    let (after, outcome) =
                        previewed.map_err(|refusal| status::from_refusal(&refusal))?;
                    (self.add_warnings)(&after, &outcome);
                    Ok(Some(after))
                }
            },
            Step::Known(outcome) => {
                (self.add_warnings)(state, &accept(outcome)?);
                Ok(None)
            }
            Step::ReadNewest => Ok(None),
        }
    }

    /// The cluster's operators can still work in a suspended project.
    fn unless_suspended(&self, state: &State, command: Command) -> Result<Command, Status> {
        if self.permit.cell_role.is_none() {
            let checked = nube_state::billing::account::suspension::check(
                state,
                self.permit.project,
                &command,
            );
            checked.map_err(|refusal| status::from_refusal(&refusal))?;
        }
        Ok(command)
    }

    /// Wraps the command, so that the same log entry also sets the request's labels.
    fn labeled(&self, command: Command) -> Result<Command, Status> {
        if self.options.labels.is_empty() {
            return Ok(command);
        }
        let labels = self
            .options
            .labels
            .iter()
            .map(|(kind, labels)| Ok((label::kind(kind)?, field::labels("labels", labels)?)));
        Ok(Command::Labeled(Box::new(Labeled {
            project: self.permit.project,
            command,
            labels: labels.collect::<Result<_, Status>>()?,
        })))
    }

    /// Decides on one view whether to replay a stored outcome, to propose, or to read a newer view.
    fn step(&self, state: &State, is_newest: bool) -> Result<Step, Status> {
        match recall(state, &self.request, self.permit) {
            Ok(None) => {}
            // This controller may not know of a revocation yet.
            _ if !is_newest => return Ok(Step::ReadNewest),
            Ok(Some(outcome)) => return Ok(Step::Known(outcome)),
            Err(ended) => return Err(ended),
        }
        let command =
            (self.command)(state).and_then(|command| self.unless_suspended(state, command));
        let command = command.and_then(|command| {
            lessons::check(state, self.permit.project, &command)?;
            let on_deleted_files = |node| self.context.agents.health(node).on_deleted_files;
            shutdown::check(state, &command, on_deleted_files).map(|()| command)
        });
        let command =
            command.inspect(|command| crate::api::warning::if_revocation_waits(state, command));
        match command.and_then(|command| self.labeled(command)) {
            Ok(command) => Ok(Step::Propose(Box::new(command))),
            Err(refused) if !is_newest && rests_on_state(&refused) => Ok(Step::ReadNewest),
            Err(refused) => Err(refused),
        }
    }
}

/// Whether the command lost a race, or its ids came from a stale view and the names may now resolve
/// differently.
fn is_worth_repeating(refusal: &Refusal, was_newest: bool) -> bool {
    match refusal {
        Refusal::StalePlacement { .. } | Refusal::StaleName { .. } | Refusal::IdTaken(_) => true,
        Refusal::NotFound { .. } | Refusal::WrongState { .. } => !was_newest,
        _ => false,
    }
}
