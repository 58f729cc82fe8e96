//! Formats money, durations, times and sizes, and escapes untrusted text so that it cannot control
//! the terminal.

pub use nube_types::text::escape;
use nube_types::{Mib, Nanos};

/// Prints money with at least `decimals_min` decimals, and with more only if they are
/// not zero.
pub fn money(nanos: i64, decimals_min: usize) -> String {
    Nanos(nanos).text(decimals_min)
}

/// Rounds money for reading: to two decimals, or to two significant digits if it is below 0.10.
pub fn amount(nanos: i64) -> String {
    // The rounding step is the second significant digit, but at most 0.01, which is 10^7 nanos.
    let magnitude = nanos.unsigned_abs().checked_ilog10().unwrap_or(0);
    let step = 10_i64.pow(magnitude.saturating_sub(1).min(7));
    let half = step / 2 * nanos.signum();
    money(nanos.saturating_add(half) / step * step, 2)
}

/// Rounds a total to cents. A smaller charge is not shown as zero, but a smaller debt is.
pub fn cents(nanos: i64) -> String {
    const CENT: i64 = Nanos::PER_UNIT / 100;
    match nanos {
        1..CENT => "less than 0.01".to_owned(),
        _ => money(
            nanos.saturating_add(CENT / 2 * nanos.signum()) / CENT * CENT,
            2,
        ),
    }
}

/// Basis points as `19%` or `5.5%`.
pub fn percent(basis_points: u32) -> String {
    // A basis point is 0.01 percent, so it is printed like 0.01 units of money.
    let number = money(i64::from(basis_points) * (Nanos::PER_UNIT / 100), 0);
    format!("{}%", number.trim_end_matches('.'))
}

/// Converts MiB to tenths of a GiB, rounded to the nearest.
fn gib_tenths(mib: u64) -> u128 {
    (u128::from(mib) * 10 + 512) / 1024
}

/// Memory or disk, as `512 MiB` or `2 GiB`.
pub fn mib(amount: u64) -> String {
    Mib(amount).to_string()
}

/// Prints a computed amount, which may be uneven: in MiB, or in GiB with one decimal if
/// needed, as `15.5 GiB`.
pub fn amount_mib(amount: u64) -> String {
    let tenths = gib_tenths(amount);
    match (amount, tenths % 10) {
        (0..1024, _) => mib(amount),
        (_, 0) => format!("{} GiB", tenths / 10),
        (_, tenth) => format!("{}.{tenth} GiB", tenths / 10),
    }
}

/// Prints used and total GiB with one decimal, as `1.5/16.0`. The column's title has the unit.
pub fn gib_of(used_mib: u64, total_mib: u64) -> String {
    let gib = |mib: u64| {
        let tenths = gib_tenths(mib);
        format!("{}.{}", tenths / 10, tenths % 10)
    };
    format!("{}/{}", gib(used_mib), gib(total_mib))
}

/// Prints the duration on a bill as `h:mm:ss`, exact to the second.
pub fn hms(seconds: u64) -> String {
    format!(
        "{}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// Formats a time in UTC, as `2026-11-22 23:28:01Z`; `-` if it is zero or out of range.
pub fn time(ms: u64) -> String {
    let timestamp = i64::try_from(ms)
        .ok()
        .filter(|ms| *ms != 0)
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    match timestamp {
        Some(timestamp) => timestamp.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
        None => "-".to_owned(),
    }
}

/// Prints how long ago something happened in its largest unit: `5s`, `3m`, `2h`, `4d`.
pub fn age(since_ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(since_ms) / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// `machine`, `container` or `application`; empty if unspecified.
pub fn kind_word(kind: nube_proto::v1::InstanceKind) -> String {
    match kind {
        nube_proto::v1::InstanceKind::Unspecified => String::new(),
        kind => enum_word(kind.as_str_name(), "INSTANCE_KIND"),
    }
}

/// The role as a word; `-` if there is none.
pub fn role(role: nube_proto::v1::AccessRole) -> String {
    match role {
        nube_proto::v1::AccessRole::Unspecified => "-".to_owned(),
        role => enum_word(role.as_str_name(), "ACCESS_ROLE"),
    }
}

/// Prints `-` for an empty text, so that every column has a value.
pub fn or_dash(text: &str) -> String {
    if text.is_empty() {
        "-".to_owned()
    } else {
        text.to_owned()
    }
}

/// `1 node`, `2 nodes`.
pub fn plural(count: usize, resource: &str) -> String {
    let s = if count == 1 { "" } else { "s" };
    format!("{count} {resource}{s}")
}

/// The name of an enum value in lower case and without its prefix:
/// `INSTANCE_STATE_RUNNING` becomes `running`.
pub fn enum_word(full: &str, prefix: &str) -> String {
    let word = full.strip_prefix(prefix).unwrap_or(full);
    word.trim_start_matches('_').to_lowercase()
}

/// Quotes and escapes text as one shell argument that is safe to print.
pub fn shell_word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
    match text.chars().all(plain) {
        true => text.to_owned(),
        false => format!("'{}'", escape(text).replace('\'', "'\\''")),
    }
}

/// As `512 B` or `1.50 GiB`.
pub fn bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]
        .into_iter()
        .zip(1..7_i32);
    match units.rev().find(|(_, power)| count >> (10 * power) > 0) {
        Some((unit, power)) => format!("{:.2} {unit}", count as f64 / 1024_f64.powi(power)),
        None => format!("{count} B"),
    }
}

/// The project of an access key, or `cluster`.
pub fn scope(key: &nube_proto::v1::AccessKey) -> &str {
    match (key.project_id.as_str(), key.project_name.as_str()) {
        ("", _) => "cluster",
        (id, "") => id,
        (_, name) => name,
    }
}

/// The CLI's lower-case wording as a label or the start of a sentence.
pub fn capitalized(text: &str) -> String {
    match text {
        "id" => "ID".to_owned(),
        "vcpus" => "vCPUs".to_owned(),
        "ssh keys" => "SSH keys".to_owned(),
        _ => {
            let mut letters = text.chars();
            let first = letters.next().map(|letter| letter.to_ascii_uppercase());
            first.into_iter().chain(letters).collect()
        }
    }
}

/// As `2026-11-22 23:28 UTC`.
pub fn minute(ms: u64) -> String {
    time(ms)
        .rsplit_once(':')
        .map(|(up_to_minute, _)| format!("{up_to_minute} UTC"))
        .unwrap_or_default()
}

/// As `654 h 58 min` or `3 min 20 s`.
pub fn duration(seconds: u64) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds} s"),
        (0, minutes, seconds) => format!("{minutes} min {seconds} s"),
        (hours, minutes, _) => format!("{hours} h {minutes} min"),
    }
}

/// The ISO 3166-1 codes and English names, in the order of the names.
pub fn countries() -> impl Iterator<Item = (&'static str, &'static str)> {
    isocountry::CountryCode::iter().map(|country| (country.alpha2(), country.name()))
}

/// Returns the English name of a country code, or the code itself if it has no name.
pub fn country(code: &str) -> &str {
    isocountry::CountryCode::for_alpha2(code).map_or(code, |country| country.name())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn totals_are_in_cents() {
        assert_eq!(cents(1_465_000_000), "1.47");
        assert_eq!(cents(-1_465_000_000), "-1.47");
        assert_eq!(cents(10_000_000), "0.01");
        assert_eq!(cents(9_999_999), "less than 0.01");
        assert_eq!(cents(0), "0.00");
        assert_eq!(cents(-77), "0.00");
    }

    #[test]
    fn money_keeps_what_it_needs() {
        assert_eq!(money(2_000_000, 4), "0.0020");
        assert_eq!(money(1_460_000_000, 2), "1.46");
        assert_eq!(money(556, 4), "0.000000556");
        assert_eq!(money(0, 2), "0.00");
        assert_eq!(money(-1_500_000_000, 2), "-1.50");
        assert_eq!(money(5_000_000_000, 9), "5.000000000");
    }

    #[test]
    fn amounts_are_rounded_for_reading() {
        for (nanos, text) in [
            (0, "0.00"),
            (7, "0.000000007"),
            (69_444, "0.000069"),
            (12_500_000, "0.013"),
            (1_488_000_000, "1.49"),
            (-1_995_000_000, "-2.00"),
        ] {
            assert_eq!(amount(nanos), text);
        }
        assert_eq!([1_900, 550, 0].map(percent), ["19%", "5.5%", "0%"]);
    }

    #[test]
    fn durations_and_times_print() {
        assert_eq!(hms(0), "0:00:00");
        assert_eq!(hms(3723), "1:02:03");
        assert_eq!(hms(360_000), "100:00:00");
        assert_eq!(time(0), "-");
        assert_eq!(time(1_790_000_000_000), "2026-09-21 14:13:20Z");
        assert_eq!(time(u64::MAX), "-");
        assert_eq!(age(0, 59_000), "59s");
        assert_eq!(age(5_000, 1_000), "0s");
        assert_eq!(age(0, 7_300_000), "2h");
    }

    #[test]
    fn hostile_text_is_escaped_and_plain_text_is_not() {
        assert_eq!(escape("naïve – ok"), "naïve – ok");
        assert_eq!(escape("a\u{1b}[2J\nb"), "a\\u{1b}[2J\\nb");
        assert_eq!(escape("\u{202e}txt"), "\\u{202e}txt");
    }

    #[test]
    fn capacities_print() {
        assert_eq!(gib_of(512, 4096), "0.5/4.0");
        assert_eq!(gib_of(0, 0), "0.0/0.0");
        assert_eq!(amount_mib(384), "384 MiB");
        assert_eq!(amount_mib(15_872), "15.5 GiB");
        assert_eq!(amount_mib(16_384), "16 GiB");
        assert_eq!(enum_word("NODE_STATE_READY", "NODE_STATE"), "ready");
    }
}
