//! The application file in an image's archive, and its stop signals. The importer writes the file
//! and hosts read it. It holds an encoded [`crate::v1::Application`].

/// Path of the file, from the root of the file system.
pub const FILE: &str = ".nube-application";

/// Linux's signals from 1 on, without `SIG`.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// `SIGRTMIN` to `SIGRTMAX`. C libraries reserve the two signals below.
const REAL_TIME: std::ops::RangeInclusive<i32> = 34..=64;

/// The number of a signal as images name it: `SIGQUIT`, `QUIT`, `3` or `SIGRTMIN+3`.
pub fn signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    if let Ok(number) = name.parse() {
        return (1..=*REAL_TIME.end()).contains(&number).then_some(number);
    }
    if let Some(at) = SIGNALS.iter().position(|signal| *signal == name) {
        return i32::try_from(at + 1).ok();
    }
    // `rest` is empty, or a sign followed by the distance from `RTMIN` or `RTMAX`.
    let distance = |rest: &str| match rest {
        "" => Some(0),
        rest => rest.get(1..)?.parse::<u8>().ok().map(i32::from),
    };
    let number = match (name.strip_prefix("RTMIN"), name.strip_prefix("RTMAX")) {
        (Some(rest), _) if !rest.starts_with('-') => REAL_TIME.start() + distance(rest)?,
        (_, Some(rest)) if !rest.starts_with('+') => REAL_TIME.end() - distance(rest)?,
        _ => return None,
    };
    REAL_TIME.contains(&number).then_some(number)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn signals_have_the_numbers_of_linux() {
        for (text, number) in [
            ("SIGTERM", Some(15)),
            ("quit", Some(3)),
            ("SIGWINCH", Some(28)),
            ("SIGSYS", Some(31)),
            ("9", Some(9)),
            ("SIGRTMIN", Some(34)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMAX-14", Some(50)),
            ("SIGRTMIN+31", None),
            ("SIGRTMIN-1", None),
            ("SIGRTMAX+1", None),
            ("SIGRTMIN+", None),
            ("0", None),
            ("65", None),
            ("SIGSTOPP", None),
            ("", None),
        ] {
            assert_eq!(signal(text), number, "{text}");
        }
    }
}
