//! Compares a class with its roster. The plan follows from the state alone, so an interrupted run
//! continues with whatever is still missing.

mod capacity;
mod matching;
mod spec;

pub use self::spec::class_lab;

use std::collections::{BTreeSet, VecDeque};

use nube_billing::UtcMonth;
use nube_proto::v1::{self, ClassChangeKind};
use nube_state::billing::account::suspension;
use nube_state::billing::budget::{self, child_limit};
use nube_state::cluster::version;
use nube_state::compute::instance::resize;
use nube_state::compute::instance_type;
use nube_state::identity::child::seat::{self, Attendee, Seat};
use nube_state::identity::child::{self, Child, limits, parent};
use nube_state::identity::invitation;
use nube_state::identity::project::{self, closure};
use nube_state::site::mail;
use nube_state::{InstanceType, Project, Quota, Refusal, State, apply};
use nube_types::{Name, Nanos, ProjectId, TimestampMs};
use tonic::Status;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use self::matching::{Matching, identity};
use self::spec::Spec;
use super::cost;
use crate::api::identity::person::check_console;
use crate::api::{resolve, warning};
use crate::auth::{self, Caller};
use crate::context::Context;
use crate::wire::{field, status};

/// A child's name has at most this much of its team's name or its person's address.
const SEAT_NAME_CHARS_MAX: usize = 16;

pub enum Action {
    Add(Quota),
    Update {
        project: ProjectId,
        seating: Seating,
    },
    /// Takes the child off the roster, and keeps it until this time.
    Remove(ProjectId, TimestampMs),
    Delete(ProjectId),
}

/// What changes about the seat of a child that stays.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Seating {
    Same,
    OtherPeople,
    OtherTeamName,
    /// The child was removed, and is on the roster again.
    Returned,
}

/// What one child needs.
pub struct Step {
    pub action: Action,
    pub name: Name,
    pub seat: Seat,
    pub uninvited: Vec<String>,
    pub needs_instance: bool,
    /// The addresses that lose their access to a child that stays.
    pub leaving: Vec<String>,
}

pub struct Plan {
    pub spec: Spec,
    pub steps: VecDeque<Step>,
    highest_cost: Nanos,
    currency: String,
    needs_links: bool,
}

/// Returns whether a child that has no instance can get its seat's. One that cannot is left out, so
/// that it does not block the rest of the roster.
fn can_launch(state: &State, child: &Project, seat: &Seat) -> bool {
    let template = state.images.get(&seat.image);
    let Some(template) = template.filter(|image| image.is_for(state, child.id)) else {
        return false;
    };
    if budget::admit(state, child.id).is_err() {
        return false;
    }
    let size = state.instance_types.get(&seat.instance_type);
    let fits = size.is_some_and(|size| {
        let size = InstanceType {
            disk: resize::disk_of(size, template),
            ..size.clone()
        };
        let rows = project::quota_rows(state, child.id, &size, 1);
        instance_type::check(state, &size, template).is_ok()
            && limits::check_type(state, child.id, &size.name).is_ok()
            && rows.iter().all(project::QuotaRow::fits)
    });
    if !fits {
        warning::add(format!(
            "{} gets no new server, because its quota or its allowed types exclude one of type {}",
            child.name, seat.instance_type
        ));
    }
    fits
}

fn addresses<'a>(people: impl IntoIterator<Item = &'a Attendee>) -> Vec<String> {
    people
        .into_iter()
        .map(|person| person.email.clone())
        .collect()
}

impl Plan {
    /// Plans on the newest state, and refuses a plan that could not be carried out whole.
    pub async fn new(
        context: &Context,
        caller: &Caller,
        request: Option<v1::ClassSpec>,
    ) -> Result<Self, Status> {
        let request = request.ok_or_else(|| status::invalid("spec", "required"))?;
        let state = context.read().await?;
        let spec = Spec::read(context, &state, caller, request).await?;
        let mut plan = Self {
            steps: VecDeque::new(),
            highest_cost: Nanos(0),
            currency: state.prices.currency.clone(),
            needs_links: spec.invites && !mail::is_on(&state),
            spec,
        };
        let removed = plan.compare(&state)?;
        plan.make_room(context, &state, removed)?;
        plan.order_steps();
        plan.warn_of_new_hours(&state);
        if plan.spec.invites {
            check_console(context, &state)?;
        }
        Ok(plan)
    }

    /// Deletions come first because they make room, and removals because they must not wait for a
    /// step that may fail. The removal of a seat whose people are still on the roster comes last:
    /// they keep their login only if their new team lists them before the old one drops them.
    fn order_steps(&mut self) {
        let people = self.spec.seats.iter().flat_map(|seat| &seat.people);
        let listed = BTreeSet::from_iter(people.map(|person| &person.email));
        let is_listed = |person: &Attendee| listed.contains(&person.email);
        let position = |step: &Step| match step.action {
            Action::Remove(..) if step.seat.people.iter().any(is_listed) => 3,
            Action::Delete(_) | Action::Remove(..) => 0,
            Action::Add(_) => 1,
            Action::Update { .. } => 2,
        };
        self.steps.make_contiguous().sort_by_key(position);
    }

    /// Fills in the steps that turn the existing children into the seats of the roster. Returns the
    /// deletions of the children that were removed earlier, in case their room is needed.
    fn compare(&mut self, state: &State) -> Result<Vec<Step>, Status> {
        let wanted_seats = self.spec.seats.clone();
        let matching = Matching::new(state, &self.spec)?;
        let mut new_names = BTreeSet::new();
        for (wanted, existing) in wanted_seats.iter().zip(matching.existing) {
            match existing {
                Some((child, seat)) => self.keep(state, child, seat, wanted)?,
                None => self.add(state, wanted.clone(), &mut new_names)?,
            }
        }
        let mut removed = Vec::new();
        for (child, seat) in matching.unlisted {
            let project: &Project = resolve::by_id(state, child.project)?;
            let mut step = Step {
                action: Action::Delete(child.project),
                name: project.name.clone(),
                seat: seat.clone(),
                uninvited: Vec::new(),
                needs_instance: false,
                leaving: Vec::new(),
            };
            if version::current(state) >= version::V4 {
                let limits = limits::Limits {
                    spending: Some(child_limit::used(
                        state,
                        child,
                        UtcMonth::containing(state.time),
                    )),
                    ends_at: Some(state.time),
                    ..child.limits.clone()
                };
                self.add_cost(cost::highest(state, child.parent, &project.quota, &limits));
                if child.removed.is_some() {
                    removed.push(step);
                    continue;
                }
                let ended_at = child.limits.ends_at.filter(|_| child.has_ended());
                step.action = Action::Remove(
                    child.project,
                    limits.deletion_after(ended_at.unwrap_or(state.time)),
                );
            }
            self.steps.push_front(step);
        }
        Ok(removed)
    }

    /// Refuses a plan that does not fit. Removed children are deleted early if that makes it fit, as
    /// few as possible, and first those that were removed earlier.
    fn make_room(
        &mut self,
        context: &Context,
        state: &State,
        mut removed: Vec<Step>,
    ) -> Result<(), Status> {
        loop {
            let room = self
                .check_room(state)
                .map_err(|refusal| status::from_refusal(&refusal));
            let Err(refused) = room.and_then(|()| self.check_capacity(context, state)) else {
                return Ok(());
            };
            if let Some(deletion) = removed.pop() {
                self.steps.push_front(deletion);
                continue;
            }
            let removal = self.steps.iter_mut().find_map(|step| match step.action {
                Action::Remove(project, _) => Some((step, project)),
                _ => None,
            });
            let (step, project) = removal.ok_or(refused)?;
            step.action = Action::Delete(project);
        }
    }

    fn add_cost(&mut self, cost: Option<Nanos>) {
        match cost {
            Some(cost) => self.highest_cost = self.highest_cost.saturating_add(cost),
            None => {
                warning::add("the highest cost leaves out the children without a limit or an end")
            }
        }
    }

    /// Plans a new child. `new_names` holds the names that earlier steps of this plan have taken.
    fn add(
        &mut self,
        state: &State,
        seat: Seat,
        new_names: &mut BTreeSet<String>,
    ) -> Result<(), Status> {
        let base = format!("{}-{}", self.spec.class, seat_name(&seat));
        let base = super::full_name(state, self.spec.parent, &base);
        let mut name = base.clone();
        let mut number = 1;
        while auth::find_project(state, &name).is_some() || !new_names.insert(name.clone()) {
            number += 1;
            name = format!("{base}-{number}");
        }
        let quota = self.spec.quota(&seat)?;
        self.add_cost(cost::highest(
            state,
            self.spec.parent,
            &quota,
            &self.spec.limits,
        ));
        self.steps.push_back(Step {
            action: Action::Add(quota),
            name: field::name("name", &name)?,
            uninvited: addresses(seat.people.iter().filter(|_| self.spec.invites)),
            seat,
            needs_instance: true,
            leaving: Vec::new(),
        });
        Ok(())
    }

    /// Plans what an existing child lacks: its people, their invitations, or its instance.
    fn keep(
        &mut self,
        state: &State,
        child: &Child,
        seat: &Seat,
        wanted: &Seat,
    ) -> Result<(), Status> {
        let project: &Project = resolve::by_id(state, child.project)?;
        let highest_cost = cost::highest(state, child.parent, &project.quota, &child.limits);
        self.add_cost(highest_cost);
        let has_other_server =
            seat.image != wanted.image || seat.instance_type != wanted.instance_type;
        let has_other_template = seat.lab != wanted.lab || (seat.lab.is_none() && has_other_server);
        let has_other_limits =
            child.limits != self.spec.limits || self.spec.names_other_quota(project.quota);
        if child.removed.is_none() && (has_other_template || has_other_limits) {
            warning::add(
                "those who are in the class already keep their template, type, quota, limits and end",
            );
        }
        let is_uninvited = |person: &&Attendee| {
            let mut invitations = invitation::of_scope(state, Some(project.id));
            self.spec.invites
                && suspension::reason(state, project.id).is_none()
                && seat::accounts(state, project.id, &person.email)
                    .next()
                    .is_none()
                && !invitations.any(|sent| sent.spec.email == person.email && sent.is_open(state))
        };
        let is_leaving = |old: &&Attendee| wanted.people.iter().all(|new| new.email != old.email);
        let seating = match seat.team.to_lowercase() == wanted.team.to_lowercase() {
            _ if child.removed.is_some() => Seating::Returned,
            false => Seating::OtherTeamName,
            true if seat.people != wanted.people => Seating::OtherPeople,
            true => Seating::Same,
        };
        let step = Step {
            action: Action::Update {
                project: project.id,
                seating,
            },
            name: project.name.clone(),
            seat: Seat {
                team: wanted.team.clone(),
                people: wanted.people.clone(),
                ..seat.clone()
            },
            uninvited: addresses(wanted.people.iter().filter(is_uninvited)),
            needs_instance: match seat.lab {
                Some(_) => super::lab::can_launch(state, project)?,
                None => {
                    state.project_use(project.id).instances == 0 && can_launch(state, project, seat)
                }
            },
            leaving: addresses(seat.people.iter().filter(is_leaving)),
        };
        if !seat.team.is_empty() && !step.leaving.is_empty() {
            warning::add(format!(
                "{} could be root on the server of {}. Their keys end, but not what they have changed there; \
                 `cloudctl class reset` removes that, with the team's files",
                step.leaving.join(" and "),
                seat.team
            ));
        }
        if seating != Seating::Same || step.needs_instance || !step.uninvited.is_empty() {
            self.steps.push_back(step);
        }
        Ok(())
    }

    /// Returns the children that are being closed, or will be.
    fn departing<'a>(&self, state: &'a State) -> Vec<&'a Project> {
        let children = child::living(state, self.spec.parent).map(|child| child.project);
        let closing = children.filter(|child| closure::running(state, *child).is_some());
        let deleted = self.steps.iter().filter_map(|step| match step.action {
            Action::Delete(project) => Some(project),
            _ => None,
        });
        closing
            .chain(deleted)
            .filter_map(|id| state.projects.get(&id))
            .collect()
    }

    /// Refuses a plan that exceeds the parent's budget, its quota, or its limits of children and
    /// invitations. What the departing children hold counts as free.
    fn check_room(&self, state: &State) -> Result<(), Refusal> {
        let parent = self.spec.parent;
        let invitations = self.steps.iter().map(|step| step.uninvited.len() as u64);
        let added = Vec::from_iter(self.steps.iter().filter_map(|step| match step.action {
            Action::Add(quota) => Some(quota),
            _ => None,
        }));
        if !added.is_empty() {
            budget::check_limit(state, parent)?;
            let departing = self.departing(state);
            parent::check_room(
                state,
                parent,
                added.len().saturating_sub(departing.len()) as u64,
            )?;
            let freed = departing
                .iter()
                .fold(Quota::NONE, |sum, child| sum.plus(&child.quota));
            let needed = added.iter().fold(Quota::NONE, |sum, quota| sum.plus(quota));
            parent::check_quota(state, parent, &freed, &needed)?;
            if let Some(offer) = &self.spec.offer {
                apply::preview(state, offer)?;
            }
        }
        parent::check_invitations(state, parent, invitations.sum())
    }

    pub fn message(&self) -> v1::ClassPlan {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let has_lab = self.spec.seats.iter().any(|seat| seat.lab.is_some());
        v1::ClassPlan {
            changes: self.steps.iter().map(Step::message).collect(),
            children: count(self.spec.seats.len()),
            people: count(self.spec.seats.iter().map(|seat| seat.people.len()).sum()),
            instance_type: self.spec.launches[0].size.name.clone(),
            lab_servers: if has_lab {
                count(self.spec.launches.len())
            } else {
                0
            },
            highest_cost_nanos: self.highest_cost.0,
            currency: self.currency.clone(),
            needs_links: self.needs_links,
        }
    }
}

/// Returns the letters and digits of the team's name or of the person's address.
fn seat_name(seat: &Seat) -> String {
    let (team, email) = identity(seat);
    let text = team + email.split('@').next().unwrap_or_default();
    let text = String::from_iter(text.nfkd().filter(|letter| !is_combining_mark(*letter)));
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    name.truncate(SEAT_NAME_CHARS_MAX);
    match name.trim_end_matches('-') {
        "" => "team".to_owned(),
        name => name.to_owned(),
    }
}

impl Step {
    fn message(&self) -> v1::ClassChange {
        let (kind, first_part) = match self.action {
            Action::Add(_) => (ClassChangeKind::Add, Some("create the project")),
            Action::Update { seating, .. } => {
                let words = match seating {
                    Seating::Same => None,
                    Seating::OtherPeople => Some("update its people"),
                    Seating::OtherTeamName => Some("rename its team"),
                    Seating::Returned => Some("bring it back with its files"),
                };
                (ClassChangeKind::Update, words)
            }
            Action::Remove(..) => (
                ClassChangeKind::Delete,
                Some("stop it now, and delete it after its grace time"),
            ),
            Action::Delete(_) => (
                ClassChangeKind::Delete,
                Some("delete it with its servers and data"),
            ),
        };
        let mut parts = Vec::from_iter(first_part.map(str::to_owned));
        parts.extend(self.leaving.iter().map(|email| format!("remove {email}")));
        if !self.uninvited.is_empty() {
            parts.push(match self.uninvited.len() {
                1 => "send an invitation".to_owned(),
                count => format!("send {count} invitations"),
            });
        }
        if self.needs_instance {
            let what = if self.seat.lab.is_some() {
                "its lab"
            } else {
                "a server"
            };
            parts.push(format!("launch {what}"));
        }
        v1::ClassChange {
            kind: kind.into(),
            project_name: self.name.to_string(),
            emails: addresses(&self.seat.people),
            description: parts.join(", "),
            kept_until_ms: match self.action {
                Action::Remove(_, until) => until.0,
                _ => 0,
            },
        }
    }
}
