//! Carries out the first steps of a class's plan.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use nube_proto::v1;
use nube_state::command::CloseProject;
use nube_state::identity::child::seat::Attendee;
use nube_state::identity::child::{self, Child, CreateChild};
use nube_state::identity::class;
use nube_state::identity::invitation::Invite;
use nube_state::identity::project::closure;
use nube_state::site::mail;
use nube_state::{AccessRole, Command, Outcome, Quota, State};
use nube_types::{NetworkId, OperationId, ProjectId};
use tonic::{Code, Status};

use super::control::{self, Start};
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
    check_confirmed(&plan.steps, change)?;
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
    run.set_hours(plan).await?;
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

/// Refuses a plan that deletes or removes a child without the caller's confirmation. Each call plans
/// again, so a lack of room can turn a confirmed removal into a deletion.
fn check_confirmed(steps: &VecDeque<Step>, request: &v1::ApplyClassRequest) -> Result<(), Status> {
    let deletions = BTreeSet::from_iter(request.confirmed_deletions.iter().map(String::as_str));
    let removals = BTreeSet::from_iter(request.confirmed_removals.iter().map(String::as_str));
    let unconfirmed = steps.iter().find(|step| {
        let name = step.name.as_str();
        match step.action {
            Action::Delete(_) => !deletions.contains(name),
            Action::Remove(..) => !deletions.contains(name) && !removals.contains(name),
            Action::Add(_) | Action::Update { .. } => false,
        }
    });
    let Some(step) = unconfirmed else {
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

    /// Gives the class the hours of its plan. This does nothing until the class has its first seat.
    async fn set_hours(&self, plan: &Plan) -> Result<(), Status> {
        let state = self.context.views.now();
        let exists = class::seats(&state, plan.spec.parent, &plan.spec.class)
            .next()
            .is_some();
        if let Some(hours) = plan.new_hours(&state).filter(|_| exists) {
            self.commit(|_| Command::SetTimetable(plan.owner(), Some(hours.clone())))
                .await?;
        }
        Ok(())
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
                self.list_in_new_teams(plan, step).await?;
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
            self.set_hours(plan).await?;
            let launch = self.change.aside();
            control::launch(
                self.context,
                self.permit,
                &launch,
                (project, &step.seat),
                Start::AtLesson,
            )
            .await?;
        }
        Ok(())
    }

    /// Adds the people who leave a team in this step to their new teams first. They would lose
    /// their login if no team listed them in between.
    async fn list_in_new_teams(&self, plan: &Plan, step: &Step) -> Result<(), Status> {
        for later in &plan.steps {
            let Action::Update { project, .. } = later.action else {
                continue;
            };
            let wanted = later.seat.people.iter();
            let arriving =
                Vec::from_iter(wanted.filter(|person| step.leaving.contains(&person.email)));
            if arriving.is_empty() {
                continue;
            }
            let add = |state: &State| {
                let listed = child::get(state, project).map_or(&[][..], Child::people);
                let is_new =
                    |person: &&Attendee| listed.iter().all(|old| old.email != person.email);
                let people = listed.iter().chain(arriving.iter().copied().filter(is_new));
                Command::SetSeatPeople(project, people.cloned().collect())
            };
            self.commit(add).await?;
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

#[cfg(test)]
mod test {
    use nube_types::{ImageId, TimestampMs};

    use super::*;

    #[test]
    fn a_confirmed_removal_does_not_confirm_a_deletion() {
        let name = crate::wire::field::name("name", "ann").expect("a name");
        let request = v1::ApplyClassRequest {
            confirmed_removals: vec![name.to_string()],
            ..Default::default()
        };
        for (action, refusal) in [
            (Action::Remove(ProjectId(1), TimestampMs(1)), None),
            (Action::Delete(ProjectId(1)), Some(Code::FailedPrecondition)),
        ] {
            let step = Step {
                action,
                name: name.clone(),
                seat: child::seat::Seat {
                    lab: None,
                    class: name.clone(),
                    team: String::new(),
                    people: Vec::new(),
                    image: ImageId(1),
                    instance_type: String::new(),
                },
                uninvited: Vec::new(),
                needs_instance: false,
                leaving: Vec::new(),
            };
            let checked = check_confirmed(&[step].into(), &request);
            assert_eq!(checked.err().map(|status| status.code()), refusal);
        }
    }
}
