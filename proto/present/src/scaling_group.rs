//! Describes scaling groups, and reads their settings as people type them.

use nube_proto::v1::{ScalingGroup, ScalingGroupMember, ScalingPolicy};

use crate::expiry::parse_span;
use crate::text::enum_word;

pub fn state(group: &ScalingGroup) -> String {
    enum_word(group.state().as_str_name(), "SCALING_GROUP_STATE")
}

pub fn member_state(member: &ScalingGroupMember) -> String {
    enum_word(member.state().as_str_name(), "SCALING_MEMBER_STATE")
}

/// Members in any state.
pub fn member_count(group: &ScalingGroup) -> usize {
    let counts = [
        group.starting,
        group.healthy,
        group.unhealthy,
        group.leaving,
    ];
    counts.into_iter().fold(0, u32::saturating_add) as usize
}

pub fn summary(group: &ScalingGroup) -> String {
    let others = [
        (group.starting, "starting"),
        (group.unhealthy, "unhealthy"),
        (group.leaving, "leaving"),
        (group.outdated, "outdated"),
    ];
    let others = others.into_iter().filter(|(count, _)| *count > 0);
    let healthy = format!("{} of {} healthy", group.healthy, group.desired);
    others.fold(healthy, |text, (count, word)| {
        format!("{text}, {count} {word}")
    })
}

/// Empty without a target.
pub fn cpu_target(policy: &ScalingPolicy) -> String {
    match policy.cpu_target_percent() {
        0 => String::new(),
        percent => format!("{percent}%, cooldown {} s", policy.cooldown_seconds()),
    }
}

pub fn timing(policy: &ScalingPolicy) -> String {
    let (warmup, grace) = (policy.warmup_seconds(), policy.grace_seconds());
    let drain = policy.drain_seconds();
    format!("warm-up {warmup} s, grace {grace} s, drain {drain} s")
}

pub fn parse_target(text: &str) -> Result<u32, &'static str> {
    match text.trim().trim_end_matches('%').trim_end() {
        word if word.eq_ignore_ascii_case("off") => Ok(0),
        number => (number.parse().ok())
            .filter(|percent| *percent <= 90)
            .ok_or("a whole percentage from 1 to 90, such as 60, or `off`"),
    }
}

/// Parses a number of seconds or a span such as `5m`, and returns seconds.
pub fn parse_time(text: &str) -> Result<u32, &'static str> {
    let text = text.to_ascii_lowercase().replace(' ', "");
    let seconds = text.parse().ok().or_else(|| parse_span(&text));
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok());
    seconds.ok_or("a time such as 45s, 5m or 1h; a bare number is seconds")
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_target_is_a_percentage_or_off() {
        for (text, percent) in [("60", 60), ("60%", 60), (" 90 % ", 90), ("Off", 0)] {
            assert_eq!(parse_target(text), Ok(percent), "{text}");
        }
        for text in ["", "%", "101", "-1", "0.6", "high"] {
            assert!(parse_target(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_is_seconds_or_has_a_unit() {
        for (text, seconds) in [
            ("0", 0),
            ("45", 45),
            ("45s", 45),
            ("5 M", 300),
            ("1h", 3_600),
        ] {
            assert_eq!(parse_time(text), Ok(seconds), "{text}");
        }
        for text in ["", "s", "-1", "1.5m", "5ms", "4294967296", "50000d"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
