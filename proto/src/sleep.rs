//! Converts sleep policies and journal entries from and to their messages.

use nube_types::limits::{SLEEP_AFTER_SECONDS_MAX, SLEEP_AFTER_SECONDS_MIN, WAKE_SOURCES_MAX};
use nube_types::net::IpPrefix;
use nube_types::port;
use nube_types::sleep::{Entry, Policy};

use crate::agent::v1::SleepEntry;
use crate::v1::{Instance, InstanceState, SleepPolicy};

impl Instance {
    pub fn is_asleep(&self) -> bool {
        self.state() == InstanceState::Running
            && self.sleep.as_ref().is_some_and(|sleep| sleep.asleep)
    }
}

const CPU_PERCENT_MAX: u32 = 100_000;
const SECONDS_PER_DAY: u32 = 86_400;

/// Parses an optional list. An empty text, `any` and `all` give an empty list, which sets no limit.
fn parse_list<T>(
    text: Option<&String>,
    parse: fn(&str) -> Result<Vec<T>, String>,
) -> Result<Option<Vec<T>>, String> {
    let Some(text) = text else {
        return Ok(None);
    };
    let text = text.trim().trim_end_matches(',');
    let is_any = ["", "any", "all"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word));
    if is_any {
        return Ok(Some(Vec::new()));
    }
    parse(text).map(Some)
}

fn parse_ports(text: &str) -> Result<Vec<(u16, u16)>, String> {
    let ends = port::parse_ranges(text)?
        .into_iter()
        .map(std::ops::RangeInclusive::into_inner);
    ends.map(|(first, last)| match first <= last {
        true => Ok((first, last)),
        false => Err(format!("{first}-{last} is empty; put the lower port first")),
    })
    .collect()
}

fn parse_sources(text: &str) -> Result<Vec<IpPrefix>, String> {
    if text.split(',').nth(WAKE_SOURCES_MAX).is_some() {
        return Err(format!("at most {WAKE_SOURCES_MAX}; use larger ranges"));
    }
    text.split(',')
        .map(|source| {
            source
                .trim()
                .parse::<IpPrefix>()
                .map_err(|error| error.to_string())
        })
        .collect()
}

impl SleepPolicy {
    /// Validates the policy and converts it. An error names the field and the rule that it breaks.
    pub fn check(&self) -> Result<Policy, (&'static str, String)> {
        // Zero restores the default, so it is always allowed.
        let within = |field, value: Option<u32>, min, max| match value {
            Some(number @ 1..) if !(min..=max).contains(&number) => {
                Err((field, format!("{number} is not {min} to {max}")))
            }
            _ => Ok(value),
        };
        Ok(Policy {
            after_seconds: within(
                "after_seconds",
                self.after_seconds,
                SLEEP_AFTER_SECONDS_MIN,
                SLEEP_AFTER_SECONDS_MAX,
            )?,
            cpu_percent: within("cpu_percent", self.cpu_percent, 1, CPU_PERCENT_MAX)?,
            ports: parse_list(self.wake_ports.as_ref(), parse_ports)
                .map_err(|rule| ("wake_ports", rule))?,
            sources: parse_list(self.wake_sources.as_ref(), parse_sources)
                .map_err(|rule| ("wake_sources", rule))?,
            seconds_per_day: within(
                "wake_seconds_per_day",
                self.wake_seconds_per_day,
                1,
                SECONDS_PER_DAY,
            )?,
        })
    }
}

impl From<Policy> for SleepPolicy {
    fn from(policy: Policy) -> Self {
        let range_text = |(first, last): &(u16, u16)| {
            if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            }
        };
        Self {
            after_seconds: policy.after_seconds,
            cpu_percent: policy.cpu_percent,
            wake_ports: policy
                .ports
                .map(|ranges| Vec::from_iter(ranges.iter().map(range_text)).join(",")),
            wake_sources: policy
                .sources
                .map(|sources| Vec::from_iter(sources.iter().map(ToString::to_string)).join(",")),
            wake_seconds_per_day: policy.seconds_per_day,
        }
    }
}

impl From<Entry> for SleepEntry {
    fn from(entry: Entry) -> Self {
        Self {
            sequence: entry.sequence,
            at_ms: entry.at_ms,
            asleep: entry.is_asleep,
            saved_mib: entry.saved_mib,
            released: entry.released,
            wants_room: entry.wants_room,
            wants_room_for_work: entry.wants_room_for_work,
            cause: entry.cause,
            problem: entry.problem,
            request: entry.request,
            brief: entry.is_brief,
            without_guest_agent: entry.lacks_guest_agent,
            idle: entry.is_idle,
        }
    }
}
