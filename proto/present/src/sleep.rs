//! Sleep in words, and its settings as people type them.

use nube_proto::v1::{Instance, SleepPolicy};
use nube_types::sleep::CPU_PERCENT_DEFAULT;

use crate::expiry::parse_span;
use crate::text::{mib, time};
use crate::view::{Fields, Heading};

const SECONDS_PER_DAY: u32 = 86_400;

/// Parses the idle time after which an instance sleeps. Returns seconds, or 0 for `never`.
pub fn parse_after(text: &str) -> Result<u32, &'static str> {
    let text = text.to_ascii_lowercase().replace(' ', "");
    if ["never", "off", "0"].contains(&text.as_str()) {
        return Ok(0);
    }
    let parse_long_form =
        || u64::try_from(text.parse::<jiff::SignedDuration>().ok()?.as_secs()).ok();
    let seconds = parse_span(&text)
        .or_else(parse_long_form)
        .and_then(|seconds| seconds.try_into().ok());
    seconds
        .filter(|seconds| *seconds > 0)
        .ok_or("a duration such as 30s, 15m or 2h, or `never`")
}

/// Parses a time per day, where a bare number is hours. Returns seconds, or 0 for all day.
pub fn parse_hours(text: &str) -> Result<u32, &'static str> {
    match parse_after(text).or_else(|_| parse_after(&format!("{text}h"))) {
        Ok(seconds @ 1..=SECONDS_PER_DAY) => Ok(seconds % SECONDS_PER_DAY),
        _ => Err("more than 0 and up to 24 hours, as 8 or 90m; 24 is no limit"),
    }
}

/// Formats a duration in the largest unit that divides it, such as `90m`.
pub fn span(seconds: u32) -> String {
    let unit = [(SECONDS_PER_DAY, 'd'), (3_600, 'h'), (60, 'm')]
        .into_iter()
        .find(|(length, _)| seconds.is_multiple_of(*length));
    let (length, letter) = unit.unwrap_or((1, 's'));
    format!("{}{letter}", seconds / length)
}

fn wake_conditions(policy: &SleepPolicy) -> String {
    let mut text = "on traffic".to_owned();
    if let Some(ports) = &policy.wake_ports {
        text += &format!(" to port {ports}");
    }
    if let Some(sources) = &policy.wake_sources {
        text += &format!(" from {sources}");
    }
    if let Some(seconds) = policy.wake_seconds_per_day {
        text += &format!(" for up to {} a day", span(seconds));
    }
    text + ", and on ssh, exec or the console"
}

/// Describes a timetable in one line.
pub fn timetable(timetable: &nube_proto::v1::Timetable) -> String {
    let lead = match timetable.lead_seconds {
        0 => String::new(),
        seconds => format!(", starting {} early", span(seconds)),
    };
    let between = if timetable.binding {
        ", and not in between"
    } else {
        ""
    };
    let next_change = if timetable.open {
        "running until"
    } else {
        "next start"
    };
    let (lessons, zone) = (&timetable.lessons, &timetable.time_zone);
    format!(
        "{lessons} in {zone}{lead}{between}; {next_change} {}",
        time(timetable.until_ms)
    )
}

/// Adds the sleep policy and the sleep state to an instance's details.
pub(crate) fn describe(fields: Fields, instance: &Instance) -> Fields {
    let fields = fields.with(
        "timetable",
        instance
            .timetable
            .as_ref()
            .map(timetable)
            .unwrap_or_default(),
    );
    let Some(sleep) = &instance.sleep else {
        return fields;
    };
    let policy = sleep.policy.clone().unwrap_or_default();
    let room = instance.room.as_ref();
    let has_device = room.is_some_and(|room| room.devices.is_some());
    if has_device {
        let stop = policy
            .after_seconds
            .map(|seconds| format!("; it is stopped after {} idle", span(seconds)));
        return fields.with(
            "sleeps",
            format!("never, because it has a device{}", stop.unwrap_or_default()),
        );
    }
    let cpu = policy.cpu_percent.unwrap_or(CPU_PERCENT_DEFAULT);
    let sleeps = policy
        .after_seconds
        .map_or("on request".to_owned(), |seconds| {
            format!(
                "after {} without traffic, a session or more than {cpu}% CPU",
                span(seconds)
            )
        });
    let wakes = if sleep.until_woken {
        "on request, and not on traffic".to_owned()
    } else {
        wake_conditions(&policy)
    };
    let mut asleep = format!("since {}", time(sleep.changed_at_ms));
    if sleep.saved_mib > 0 {
        asleep += &format!(", with {} of saved memory", mib(sleep.saved_mib));
    }
    let no_agent = "none: after a wake its clock is behind, and revoked keys work until a reboot";
    fields
        .with("sleeps", sleeps)
        .with("wakes", wakes)
        .with_if(instance.is_asleep(), "asleep", asleep)
        .with(
            Heading::new("kept awake").in_console("Kept awake by"),
            &sleep.awake_because,
        )
        .with(
            Heading::new("woken by").in_console("Last woken by"),
            &sleep.woken_by,
        )
        .with("sleep problem", &sleep.problem)
        .with_if(sleep.without_guest_agent, "guest agent", no_agent)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn durations_are_read_as_people_type_them() {
        for text in ["15m", "15 min", " 900S", "15 minutes", "0.25h"] {
            assert_eq!(parse_after(text), Ok(900), "{text}");
        }
        for text in ["", "15", "-5m", "0m", "99999999999d"] {
            let error = parse_after(text).expect_err(text);
            assert!(error.contains("a duration such as"), "{error}");
        }
        assert_eq!(
            ["8", "1.5", "90m", "24"].map(parse_hours),
            [28_800, 5_400, 5_400, 0].map(Ok)
        );
        for text in ["0", "25", "never"] {
            let error = parse_hours(text).expect_err(text);
            assert!(error.contains("up to 24 hours"), "{error}");
        }
    }
}
