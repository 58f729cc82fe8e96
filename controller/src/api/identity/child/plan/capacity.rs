//! Checks that the servers of a class's plan fit on the hosts.

use nube_state::State;
use nube_state::compute::timetable::{self, Owner, Period, Week};
use nube_state::identity::class;
use tonic::Status;

use super::Plan;
use crate::api::compute::launch;
use crate::api::identity::child::control;
use crate::api::warning;
use crate::context::Context;
use crate::placement::lessons::{self, Claim, Reservations};
use crate::wire::field;
use crate::wire::timetable::after_running_lesson;

impl Plan {
    /// Returns the hours that the class must be given, unless it has them.
    pub fn new_hours(&self, state: &State) -> Option<(Week, Period)> {
        let present = timetable::get(state, &self.owner());
        let new = self.spec.hours.clone()?;
        let is_changed = present.is_none_or(|present| present.week != new.0);
        is_changed.then(|| after_running_lesson(present, new, state.time))
    }

    /// Warns if an existing class gets other hours, because no step of the plan shows that.
    pub(super) fn warn_of_new_hours(&self, state: &State) {
        let exists = class::seats(state, self.spec.parent, &self.spec.class)
            .next()
            .is_some();
        if let Some((week, _)) = self.new_hours(state).filter(|_| exists) {
            warning::add("the whole class gets the new hours");
            warning::if_no_longer_binding(timetable::get(state, &self.owner()), &week);
        }
    }

    pub fn owner(&self) -> Owner {
        Owner::Class(self.spec.parent, self.spec.class.clone())
    }

    /// Refuses a plan whose instances do not fit on the hosts, or would take the room of a lesson. Each
    /// departing child is assumed to make room for one.
    pub(super) fn check_capacity(
        &mut self,
        context: &Context,
        state: &State,
    ) -> Result<(), Status> {
        let launches = self.steps.iter().filter(|step| step.needs_instance).count();
        let added = launches.saturating_sub(self.departing(state).len());
        let present =
            timetable::get(state, &self.owner()).map(|hours| (hours.week.clone(), hours.period));
        let hours = self.new_hours(state).or(present);

        let names = vec![field::host_name("name", control::INSTANCE_NAME)?; added];
        for launch in &mut self.spec.launches {
            launch.names.clone_from(&names);
            if hours.is_some() {
                launch.release_room();
            }
        }
        let before = Reservations::of(state);
        let mut after = Reservations::of(state);
        let launches = &self.spec.launches;
        launch::check_room_for_all(context, state, launches, hours.is_some(), &mut after)?;
        let Some((week, period)) = hours else {
            return lessons::check_change(&before, &after, self.spec.parent, lessons::CLASS_ADVICE);
        };

        let class = (self.spec.parent, self.spec.class.to_string());
        let mut claim = Claim::new(state, class, (&week, period));
        let without_devices = self
            .spec
            .launches
            .iter()
            .filter(|launch| launch.size.devices.is_none());
        for size in without_devices.filter_map(|launch| launch.running_size) {
            claim.add(size, added as u64);
        }
        after.claims.retain(|other| other.class != claim.class);
        after.claims.push(claim);
        lessons::check_change(&before, &after, self.spec.parent, lessons::CLASS_ADVICE)
    }
}
