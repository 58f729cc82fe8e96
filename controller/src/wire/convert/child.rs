//! Child projects and their parents.

use nube_billing::UtcMonth;
use nube_proto::v1;
use nube_state::billing::account;
use nube_state::billing::budget::{self, Action, child_limit};
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::seat::{self, Attendee};
use nube_state::identity::child::{self, Child};
use nube_state::identity::class::reset;
use nube_state::identity::invitation;
use nube_state::identity::project::closure;
use nube_state::{InstanceState, State};
use nube_types::ProjectId;

use super::id_or_empty;

const INSTANCES_SHOWN_MAX: usize = 10;
const INSTANCES_SHOWN_WITH_LAB_MAX: usize = 40;

/// Returns the name of the project's parent, or an empty text if it has none.
pub fn parent_name(state: &State, project: ProjectId) -> String {
    let parent = child::parent_of(state, project);
    id_or_empty(parent.map(|parent| account::project_name(state, parent)))
}

/// Returns a parent's limits of children and invitations with their use, or `None` if the operator
/// has never allowed the project children.
pub fn allowance(state: &State, project: ProjectId) -> Option<v1::ChildAllowance> {
    let parent = state.parents.get(&project)?;
    Some(v1::ChildAllowance {
        children: parent.children,
        children_max: parent.children_max,
        invitations: parent.recent_invitations(state.time.into()),
        invitations_max: parent.invitations_max,
    })
}

pub fn limits(limits: &Limits) -> v1::ChildLimits {
    v1::ChildLimits {
        spending_nanos: Some(limits.spending.map_or(0, |amount| amount.0)),
        monthly: Some(limits.is_monthly),
        sleep_at_limit: Some(limits.sleeps_at_limit),
        instance_types: Some(limits.instance_types.join(",")),
        idle_sleep_seconds: Some(limits.idle_sleep_s.unwrap_or(0)),
        ends_at_ms: Some(limits.ends_at.map_or(0, |end| end.0)),
        grace_seconds: Some(limits.grace_s),
    }
}

/// Returns what a child has spent of its limit, or 0 for another project.
pub fn spent_nanos(state: &State, project: ProjectId) -> i64 {
    let month = UtcMonth::containing(state.time);
    child::get(state, project).map_or(0, |child| child_limit::used(state, child, month).0)
}

pub fn child_state(state: &State, child: &Child) -> v1::ChildState {
    if closure::running(state, child.project).is_some() {
        v1::ChildState::Closing
    } else if child.has_ended() {
        v1::ChildState::Ended
    } else if budget::in_force(state, child.project) == Some(Action::Stop) {
        v1::ChildState::AtLimit
    } else {
        v1::ChildState::Active
    }
}

/// Converts a person who was invited to a project, without the link.
pub fn attendee(state: &State, project: ProjectId, person: &Attendee) -> v1::Attendee {
    let joined = seat::accounts(state, project, &person.email)
        .next()
        .is_some();
    let invitations = || {
        invitation::of_scope(state, Some(project)).filter(|sent| sent.spec.email == person.email)
    };
    v1::Attendee {
        email: person.email.clone(),
        name: person.name.clone(),
        joined,
        invitation_url: String::new(),
        invitation_lapsed: !joined
            && invitations().next().is_some()
            && !invitations().any(|sent| sent.is_open(state)),
    }
}

/// Converts a child. Invitation links are left empty, because they depend on the caller.
pub fn child(state: &State, child: &Child, sees_hosts: bool) -> v1::Child {
    let project = child.project;
    let seat = child.seat.as_ref();
    let lab = nube_state::compute::lab::of_seat(state, project);
    let instances = state
        .instances_of(project, None)
        .filter(|instance| instance.state != InstanceState::Deleted)
        .take(lab.map_or(INSTANCES_SHOWN_MAX, |_| INSTANCES_SHOWN_WITH_LAB_MAX));
    v1::Child {
        project_id: project.to_string(),
        project_name: account::project_name(state, project),
        class_name: id_or_empty(seat.map(|seat| &seat.class)),
        team: id_or_empty(seat.map(|seat| &seat.team)),
        people: child
            .people()
            .iter()
            .map(|person| attendee(state, project, person))
            .collect(),
        instances: instances
            .map(|instance| super::instance(state, instance, sees_hosts))
            .collect(),
        spent_nanos: spent_nanos(state, project),
        currency: state.prices.currency.clone(),
        quota: state
            .projects
            .get(&project)
            .map(|project| super::quota(&project.quota)),
        limits: Some(limits(&child.limits)),
        state: child_state(state, child).into(),
        image_id: id_or_empty(seat.map(|seat| seat.image)),
        instance_type: id_or_empty(seat.map(|seat| &seat.instance_type)),
        lab_name: id_or_empty(lab.map(|lab| &lab.name)),
        resetting: reset::is_under_way(state, project),
        reset_problem: id_or_empty(
            state
                .coursework
                .get(&project)
                .map(|coursework| &coursework.reset_problem),
        ),
        undo_until_ms: reset::previous_disk(state, project).map_or(0, |disk| disk.kept_until().0),
    }
}
