//! Carries out the first steps of a class's plan.

use std::time::{Duration, Instant};

use nube_proto::v1;
use nube_state::command::CloseProject;
use nube_state::identity::child::{self, CreateChild};
use nube_state::identity::invitation::Invite;
use nube_state::identity::project::closure;
use nube_state::site::mail;
use nube_state::{AccessRole, Command, Outcome, Quota, State};
use nube_types::{NetworkId, OperationId, ProjectId};
use tonic::{Code, Status};

use super::control;
use super::plan::{Action, Plan, Seating, Step};
use crate::api::mutate::{Change, Done, mutate};
use crate::auth::Permit;
use crate::context::Context;
use crate::wire::status;

/// A call returns after this long, so that its client can show progress.
const WORK_PER_CALL: Duration = Duration::from_secs(1);
/// A new child waits this long for the room of a deleted one, whose host may be down.
const ROOM_WAIT_MS: u64 = 5 * 60_000;

struct Run<'a> {
    context: &'a Context,
    permit: &'a Permit,
    change: &'a Change<v1::ApplyClassRequest>,
}

/// Carries out steps for about `WORK_PER_CALL`, and removes them from the plan.
pub async fn run(
    context: &Context,
    permit: &Permit,
    change: &Change<v1::ApplyClassRequest>,
    plan: &mut Plan,
) -> Result<(), Status> {
    check_confirmed(plan, &change.confirmed_deletions)?;
    change.end_dry_run()?;
    let run = Run {
        context,
        permit,
        change,
    };
    let adds_children = plan
        .steps
        .iter()
        .any(|step| matches!(step.action, Action::Add(_)));
    if let Some(offer) = plan.spec.offer.as_ref().filter(|_| adds_children) {
        run.commit(|_| offer.clone()).await?;
    }
    let deadline = Instant::now() + WORK_PER_CALL;
    while let Some(step) = plan.steps.front().filter(|_| Instant::now() < deadline) {
        match run.carry_out(plan, step).await {
            Ok(()) => drop(plan.steps.pop_front()),
            Err(refusal) if refusal.code() == Code::ResourceExhausted && run.expects_room() => {
                tokio::time::sleep(WORK_PER_CALL).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Refuses a plan that deletes a child whose name the caller has not confirmed.
fn check_confirmed(plan: &Plan, confirmed: &[String]) -> Result<(), Status> {
    let confirmed = std::collections::BTreeSet::from_iter(confirmed.iter().map(String::as_str));
    let mut deletions = plan
        .steps
        .iter()
        .filter(|step| matches!(step.action, Action::Delete(_) | Action::Remove(..)));
    let Some(step) = deletions.find(|step| !confirmed.contains(step.name.as_str())) else {
        return Ok(());
    };
    let text = format!(
        "the roster lacks `{}`, which would be deleted with its data; review the plan and confirm that",
        step.name
    );
    Err(status::precondition("UNCONFIRMED_DELETION", text))
}

impl Run<'_> {
    /// Commits a command under a new request id. A retry repeats nothing, because it plans again.
    async fn commit(
        &self,
        command: impl Fn(&State) -> Command + Send + Sync,
    ) -> Result<Done, Status> {
        let step = self.change.aside();
        mutate(self.context, &step, self.permit, |state| Ok(command(state))).await
    }

    /// Returns whether a child began to close recently, so that its quota should soon be free.
    fn expects_room(&self) -> bool {
        let state = self.context.views.now();
        child::living(&state, self.permit.project)
            .filter_map(|child| closure::running(&state, child.project))
            .any(|closure| state.time.since_ms(closure.created_at) < ROOM_WAIT_MS)
    }

    async fn carry_out(&self, plan: &Plan, step: &Step) -> Result<(), Status> {
        let project = match step.action {
            Action::Delete(project) => return self.close(project).await,
            Action::Add(quota) => self.create(plan, step, quota).await?,
            Action::Remove(project, _) => {
                return self
                    .commit(|_| Command::RemoveSeat(project))
                    .await
                    .map(drop);
            }
            Action::Update { project, seating } => {
                let people = step.seat.people.clone();
                let command = match seating {
                    Seating::Same => None,
                    Seating::OtherPeople => Some(Command::SetSeatPeople(project, people)),
                    Seating::OtherTeamName | Seating::Returned => {
                        Some(Command::Reseat(project, step.seat.team.clone(), people))
                    }
                };
                if let Some(command) = command {
                    self.commit(|_| command.clone()).await?;
                }
                project
            }
        };
        for email in &step.uninvited {
            let invite = |state: &State| {
                Command::Invite(Invite {
                    key: (Some(project), rand::random()),
                    email: email.clone(),
                    role: AccessRole::Member,
                    sender: self.permit.principal,
                    made_with: self.permit.access_key,
                    is_mailed: mail::is_on(state),
                })
            };
            self.commit(invite).await?;
        }
        if step.needs_instance {
            let launch = self.change.aside();
            control::launch(self.context, self.permit, &launch, project, &step.seat).await?;
        }
        Ok(())
    }

    async fn create(&self, plan: &Plan, step: &Step, quota: Quota) -> Result<ProjectId, Status> {
        let create = |_: &State| {
            Command::CreateChild(Box::new(CreateChild {
                parent: self.permit.project,
                project: ProjectId(rand::random()),
                name: step.name.clone(),
                network: NetworkId(rand::random()),
                quota,
                limits: plan.spec.limits.clone(),
                seat: Some(step.seat.clone()),
            }))
        };
        let done = self.commit(create).await?;
        match done.outcome {
            Outcome::Project(id) => Ok(id),
            _ => Err(done.unexpected("creating a child")),
        }
    }

    /// Closes a child even if its instances are protected: a student's choice does not bind the
    /// teacher.
    async fn close(&self, project: ProjectId) -> Result<(), Status> {
        let close = |state: &State| {
            Command::CloseProject(CloseProject {
                operation: OperationId(rand::random()),
                project,
                confirmed: closure::protected(state, project)
                    .map(|instance| instance.id)
                    .collect(),
            })
        };
        self.commit(close).await.map(drop)
    }
}
