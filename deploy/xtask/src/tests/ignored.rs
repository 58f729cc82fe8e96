//! Interprets the reasons in `#[ignore = "…"]` and decides when such a test still runs.
//! `tests/tidy` accepts only these three kinds of reason.

use std::fs::{self, OpenOptions};
use std::process::Command;

/// Bit of `CAP_SYS_RESOURCE` in a capability set.
const SYS_RESOURCE: u64 = 1 << 24;

/// The entry point of a child process that another test starts. It is not a test.
pub fn is_helper(reason: &str) -> bool {
    reason.starts_with("helper:")
}

pub fn suite(reason: &str) -> Option<&str> {
    reason.strip_prefix("suite ")
}

/// A test with a requirement runs where it is met. An unknown requirement counts as unmet.
pub fn is_met(reason: &str) -> bool {
    match reason {
        "needs /dev/kvm" => {
            let mut options = OpenOptions::new();
            options.read(true).write(true).open("/dev/kvm").is_ok()
        }
        "needs CAP_SYS_RESOURCE" => {
            let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
            has_capability(&status, SYS_RESOURCE)
        }
        "needs micromamba" => Command::new("micromamba").arg("--version").output().is_ok(),
        _ => false,
    }
}

fn has_capability(status: &str, bit: u64) -> bool {
    let set = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let set = set.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    set.is_some_and(|set| set & bit != 0)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_unknown_reason_names_no_suite_and_is_unmet() {
        assert_eq!(suite("suite debian"), Some("debian"));
        for other in ["needs a GPU", "helper: a child process", ""] {
            assert!(suite(other).is_none() && !is_met(other), "{other}");
        }
    }

    #[test]
    fn a_capability_is_read_from_the_effective_set() {
        let status = |set| format!("CapPrm:\t000001ffffffffff\nCapEff:\t{set}\n");
        assert!(has_capability(&status("000001ffffffffff"), SYS_RESOURCE));
        assert!(!has_capability(&status("000001fffeffffff"), SYS_RESOURCE));
        assert!(!has_capability("", SYS_RESOURCE));
    }
}
