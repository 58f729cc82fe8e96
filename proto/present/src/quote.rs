//! A price before an action, in the same words for every client.

use crate::text::money;

/// Describes what an hour costs while an instance runs, and what it costs while it is stopped.
pub fn hourly(running_nanos: i64, always_nanos: i64, currency: &str) -> String {
    let running = format!(
        "{} {currency} per hour, while running",
        money(running_nanos, 4)
    );
    match always_nanos {
        0 => running,
        _ => format!("{running}; {} while stopped", money(always_nanos, 4)),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn what_goes_on_while_stopped_is_named() {
        assert_eq!(
            hourly(4_000_000, 0, "USD"),
            "0.0040 USD per hour, while running"
        );
        assert_eq!(
            hourly(6_100_000, 2_100_000, "USD"),
            "0.0061 USD per hour, while running; 0.0021 while stopped"
        );
    }
}
