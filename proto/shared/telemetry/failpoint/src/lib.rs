//! Failpoints: named points next to each durable step, where a test can abort the process to
//! simulate a crash. `NUBE_FAILPOINT=POINT@VISIT` aborts when POINT is reached for the VISITth
//! time. With `:stop` appended, the process stops there until it gets SIGCONT, so that a test can
//! break something else at that step. Failpoints exist only in builds with debug assertions; a
//! release build does not read the variable.

/// The environment variable that names the failpoint and the visit.
pub const SWITCH: &str = "NUBE_FAILPOINT";

/// Passes a failpoint. Its name is made of words with hyphens.
#[inline]
pub fn reach(point: &'static str) {
    #[cfg(debug_assertions)]
    armed::reach(point);
    #[cfg(not(debug_assertions))]
    let _ = point;
}

#[cfg(debug_assertions)]
mod armed {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    const SIGSTOP: std::ffi::c_int = 19;

    unsafe extern "C" {
        safe fn raise(signal: std::ffi::c_int) -> std::ffi::c_int;
    }

    /// The parsed variable, read when the first failpoint is reached.
    struct Armed {
        point: String,
        visit: u64,
        visits: AtomicU64,
        stops: bool,
    }

    static ARMED: LazyLock<Option<Armed>> = LazyLock::new(|| {
        let text = std::env::var(super::SWITCH).ok()?;
        let stopping = text.strip_suffix(":stop");
        let (point, visit) = parse(stopping.unwrap_or(&text))?;
        Some(Armed {
            point: point.to_owned(),
            visit,
            visits: AtomicU64::new(0),
            stops: stopping.is_some(),
        })
    });

    pub(super) fn parse(text: &str) -> Option<(&str, u64)> {
        let (point, visit) = text.split_once('@')?;
        let visit = visit.parse().ok().filter(|visit| *visit > 0)?;
        (!point.is_empty()).then_some((point, visit))
    }

    pub(super) fn reach(point: &'static str) {
        let Some(armed) = ARMED.as_ref().filter(|armed| armed.point == point) else {
            return;
        };
        if armed.visits.fetch_add(1, Ordering::Relaxed) + 1 != armed.visit {
            return;
        }
        if armed.stops {
            raise(SIGSTOP);
        } else {
            eprintln!("failpoint {point}, visit {}: the process ends", armed.visit);
            std::process::abort();
        }
    }
}

#[cfg(all(test, debug_assertions))]
mod test {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn only_a_point_and_a_visit_arm() {
        assert_eq!(armed::parse("log-sync@3"), Some(("log-sync", 3)));
        for bad in ["", "log-sync", "log-sync@", "log-sync@0", "@1", "a@x"] {
            assert_eq!(armed::parse(bad), None, "{bad}");
        }
    }

    const CHILD: &str = "NUBE_TEST_FAILPOINT_CHILD";

    #[test]
    fn the_process_ends_at_the_visit_that_was_asked_for() {
        if std::env::var_os(CHILD).is_some() {
            for visit in 1..=5 {
                reach("other");
                reach("here");
                println!("passed {visit}");
            }
            return;
        }
        let run = |switch: &str| {
            let exe = std::env::current_exe().expect("own path");
            let test = "test::the_process_ends_at_the_visit_that_was_asked_for";
            let mut child = Command::new(exe);
            child.args(["--exact", test, "--nocapture"]);
            child.env(CHILD, "1").env(SWITCH, switch);
            child.output().expect("runs")
        };
        let ended = run("here@3");
        assert_eq!(ended.status.signal(), Some(6), "aborted");
        let stdout = String::from_utf8_lossy(&ended.stdout);
        assert!(
            stdout.contains("passed 2") && !stdout.contains("passed 3"),
            "{stdout}"
        );
        assert!(run("nowhere@1").status.success());
    }
}
