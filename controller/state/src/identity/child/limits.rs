//! The limits that only a child's parent can change. `budget::child_limit` enforces the one on
//! spending, and `end` the end date.

use std::fmt;

use minicbor::{Decode, Encode};
use nube_billing::UtcDay;
use nube_types::limits::{AMOUNT_NANOS_MAX, SLEEP_AFTER_SECONDS_MAX, SLEEP_AFTER_SECONDS_MIN};
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::compute::instance::{self, DesiredState, Instance};
use crate::compute::instance_type;
use crate::{Image, InstanceType, Kind, Refusal, State};

const DAY_S: u32 = 86_400;
const GRACE_DAYS_DEFAULT: u32 = 14;
const GRACE_DAYS_MAX: u32 = 365;
/// An end that lies further ahead is taken for a mistyped year.
const LIFETIME_MS_MAX: u64 = 10 * 366 * 86_400_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Limits {
    /// The hard limit on its net charges.
    #[n(0)]
    pub spending: Option<Nanos>,
    /// The spending limit starts again each month, instead of covering the child's whole life.
    #[n(1)]
    pub is_monthly: bool,
    #[n(2)]
    pub sleeps_at_limit: bool,
    /// An empty list allows all types.
    #[n(3)]
    pub instance_types: Vec<String>,
    /// The longest idle time before an instance sleeps.
    #[n(4)]
    pub idle_sleep_s: Option<u32>,
    #[n(5)]
    pub ends_at: Option<TimestampMs>,
    /// The time from its end to its deletion.
    #[n(6)]
    pub grace_s: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            spending: None,
            is_monthly: false,
            sleeps_at_limit: true,
            instance_types: Vec::new(),
            idle_sleep_s: None,
            ends_at: None,
            grace_s: GRACE_DAYS_DEFAULT * DAY_S,
        }
    }
}

impl Limits {
    /// Refuses values that are out of range. An end may lie in the past if `old` has it too.
    pub fn check(&self, state: &State, old: &Self) -> Result<(), Refusal> {
        if let Some(amount) = self.spending
            && !(1..=AMOUNT_NANOS_MAX).contains(&amount.0)
        {
            let max = Nanos(AMOUNT_NANOS_MAX).text(2);
            let rule = format!("{} is not above 0 and at most {max}", amount.text(2));
            return Err(Refusal::invalid("spending_nanos", rule));
        }
        let mut types = self.instance_types.iter();
        if let Some(unknown) = types.find(|name| state.instance_types.get(name).is_none()) {
            return Err(Refusal::not_found(Kind::InstanceType, unknown));
        }
        if let Some(seconds) = self.idle_sleep_s
            && !(SLEEP_AFTER_SECONDS_MIN..=SLEEP_AFTER_SECONDS_MAX).contains(&seconds)
        {
            let rule = format!(
                "{seconds} s is not {SLEEP_AFTER_SECONDS_MIN} to {SLEEP_AFTER_SECONDS_MAX} s"
            );
            return Err(Refusal::invalid("idle_sleep_seconds", rule));
        }
        if let Some(end) = self.ends_at.filter(|end| Some(*end) != old.ends_at)
            && !(1..=LIFETIME_MS_MAX).contains(&end.since_ms(state.time))
        {
            let rule = "the end must lie in the future, and within ten years";
            return Err(Refusal::invalid("ends_at_ms", rule));
        }
        if self.grace_s > GRACE_DAYS_MAX * DAY_S {
            let rule = format!("at most {GRACE_DAYS_MAX} days");
            return Err(Refusal::invalid("grace_seconds", rule));
        }
        Ok(())
    }

    /// Returns when a child that has ended at this time is deleted.
    pub fn deletion_after(&self, end: TimestampMs) -> TimestampMs {
        TimestampMs(end.0.saturating_add(u64::from(self.grace_s) * 1000))
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let period = if self.is_monthly { "a month" } else { "in all" };
        match self.spending {
            Some(amount) => write!(f, "spends {} {period}", amount.text(2))?,
            None => f.write_str("no spending limit")?,
        }
        if !self.instance_types.is_empty() {
            write!(f, ", types {}", self.instance_types.join(" "))?;
        }
        if let Some(seconds) = self.idle_sleep_s {
            write!(f, ", sleeps after {seconds} s")?;
        }
        self.ends_at
            .map_or(Ok(()), |end| write!(f, ", ends {}", UtcDay::from(end)))
    }
}

/// Returns the only types that the project may launch, or none if it may launch all.
fn allowed_types(state: &State, project: ProjectId) -> &[String] {
    super::get(state, project).map_or(&[], |child| &child.limits.instance_types)
}

/// Returns the first allowed type that suits the image, or else the image's own default.
pub fn default_type<'a>(
    state: &'a State,
    project: ProjectId,
    image: &Image,
) -> Option<&'a InstanceType> {
    let mut allowed = allowed_types(state, project)
        .iter()
        .filter_map(|name| state.instance_types.get(name));
    allowed
        .find(|size| instance_type::check(state, size, image).is_ok())
        .or_else(|| instance_type::default_for(state, image))
}

/// Refuses an instance type that the project's parent does not allow.
pub fn check_type(state: &State, project: ProjectId, name: &str) -> Result<(), Refusal> {
    let allowed = allowed_types(state, project);
    if allowed.is_empty() || allowed.iter().any(|allowed| allowed == name) {
        return Ok(());
    }
    let rule = format!(
        "the parent project does not allow {name}; take {}",
        allowed.join(" or ")
    );
    Err(Refusal::invalid("instance_type", rule))
}

fn idle_sleep_s(state: &State, project: ProjectId) -> Option<u32> {
    super::get(state, project)?.limits.idle_sleep_s
}

/// Refuses an idle time, or none at all, that is longer than the parent allows.
pub(crate) fn check_idle_sleep(
    state: &State,
    project: ProjectId,
    wanted_s: Option<u32>,
) -> Result<(), Refusal> {
    match idle_sleep_s(state, project) {
        Some(max_s) if wanted_s.is_none_or(|wanted_s| wanted_s > max_s) => {
            let rule = format!("the parent project requires sleep after at most {max_s} s");
            Err(Refusal::invalid("sleep_policy.after_seconds", rule))
        }
        _ => Ok(()),
    }
}

/// Shortens the instance's idle time to what the parent allows.
pub(crate) fn impose_idle_sleep(state: &State, instance: &mut Instance) {
    if let Some(max_s) = idle_sleep_s(state, instance.project) {
        let after_s = &mut instance.sleep.get_or_insert_default().policy.after_seconds;
        *after_s = Some(after_s.map_or(max_s, |own_s| own_s.min(max_s)));
    }
}

/// Gives the new idle time to the instances that had the parent's old one, or a longer one.
pub(super) fn replace_idle_sleep(state: &mut State, project: ProjectId, old_s: Option<u32>) {
    let instances = state.instances_of(project, None);
    let living = instances.filter(|instance| instance.desired != DesiredState::Deleted);
    for mut instance in Vec::from_iter(living.cloned()) {
        if let Some(sleep) = &mut instance.sleep {
            sleep
                .policy
                .after_seconds
                .take_if(|own_s| Some(*own_s) == old_s);
        }
        impose_idle_sleep(state, &mut instance);
        instance::store(state, instance);
    }
}
