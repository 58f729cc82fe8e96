//! The seccomp filter for containers: the default allowlist of Podman and Docker (`syscalls.txt`),
//! without calls that have enabled escapes and that services do not need.
//!
//! Unlisted calls return `ENOSYS`, so that programs fall back from newer calls to older ones.

use serde_json::{Value, json};

const USUAL: &str = include_str!("syscalls.txt");

/// Always refused: mounts, namespaces, BPF, kernel modules, other processes' memory, keyrings,
/// clocks, and ways to bypass checks. They return `EPERM` instead of `ENOSYS`, because programs
/// probe for them and distinguish the two.
const REFUSED: &[&str] = &[
    "mount",
    "umount2",
    "pivot_root",
    "mount_setattr",
    "move_mount",
    "open_tree",
    "fsopen",
    "fspick",
    "fsconfig",
    "fsmount",
    "unshare",
    "setns",
    "bpf",
    "perf_event_open",
    "userfaultfd",
    "io_uring_setup",
    "io_uring_enter",
    "io_uring_register",
    "init_module",
    "finit_module",
    "delete_module",
    "kexec_load",
    "kexec_file_load",
    "ptrace",
    "process_vm_readv",
    "process_vm_writev",
    "process_madvise",
    "pidfd_getfd",
    "kcmp",
    "add_key",
    "keyctl",
    "request_key",
    "open_by_handle_at",
    "fanotify_init",
    "lookup_dcookie",
    "quotactl",
    "quotactl_fd",
    "sethostname",
    "setdomainname",
    "swapon",
    "swapoff",
    "acct",
    "syslog",
    "iopl",
    "ioperm",
    "modify_ldt",
    "settimeofday",
    "clock_settime",
    "clock_adjtime",
    "adjtimex",
    "move_pages",
    "migrate_pages",
    "mbind",
    "set_mempolicy",
    "vhangup",
];

/// Refused with `ENOSYS`. With `EPERM`, systemd logs an error for each service that it starts.
const MISSING: &str = "name_to_handle_at";

/// Flags of `clone` that make namespaces: mount, cgroup, uts, ipc, user, pid, net.
const NEW_NAMESPACES: u32 = 0x7e02_0000;
/// Socket families that services use. The others reach beyond the container's network, or expose
/// little-audited kernel code.
const FAMILIES: [i32; 5] = [
    libc::AF_UNIX,
    libc::AF_INET,
    libc::AF_INET6,
    libc::AF_NETLINK,
    libc::AF_PACKET,
];
/// Allowed arguments of `personality`: Linux, with or without the 32-bit and legacy `uname` flags,
/// and the query for the current value.
const PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, u32::MAX];

/// `linux.seccomp` of the runtime's bundle.
pub fn filter() -> Value {
    let allow = |names: &[&str]| json!({ "names": names, "action": "SCMP_ACT_ALLOW" });
    let allow_if = |name: &str, argument: Value| {
        let mut rule = allow(&[name]);
        rule["args"] = json!([argument]);
        rule
    };
    // The kernel reads only the lower 32 bits of these arguments, so the rules ignore the rest.
    let first_argument_masked = |mask: u32, value: i32| json!({ "index": 0, "value": mask, "valueTwo": value, "op": "SCMP_CMP_MASKED_EQ" });
    let mut rules = vec![
        allow(&allowed()),
        json!({ "names": REFUSED, "action": "SCMP_ACT_ERRNO", "errnoRet": libc::EPERM }),
        allow_if("clone", first_argument_masked(NEW_NAMESPACES, 0)),
    ];
    rules
        .extend(FAMILIES.map(|family| allow_if("socket", first_argument_masked(u32::MAX, family))));
    rules.extend(PERSONALITIES.map(|persona| {
        let same = json!({ "index": 0, "value": persona, "op": "SCMP_CMP_EQ" });
        allow_if("personality", same)
    }));
    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": libc::ENOSYS,
        // Calls of other architectures have other numbers, and kill the caller.
        "architectures": ["SCMP_ARCH_X86_64"],
        "syscalls": rules,
    })
}

/// Calls that are allowed with any arguments. `clone` has its own rule. A filter cannot inspect the
/// flags of `clone3`, which are in memory, so callers must fall back to `clone`.
fn allowed() -> Vec<&'static str> {
    let lines = USUAL.lines().filter(|line| !line.starts_with('#'));
    let names = lines.flat_map(str::split_whitespace);
    names
        .filter(|name| !REFUSED.contains(name) && !name.starts_with("clone") && *name != MISSING)
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn nothing_is_allowed_that_is_refused_or_checked_by_its_arguments() {
        let allowed = allowed();
        for name in [
            "read",
            "execve",
            "chroot",
            "reboot",
            "landlock_create_ruleset",
        ] {
            assert!(allowed.contains(&name), "{name}");
        }
        let checked = ["clone", "clone3", "socket", "personality", MISSING];
        for name in REFUSED.iter().chain(&checked) {
            assert!(!allowed.contains(name), "{name}");
        }
        assert!(allowed.is_sorted_by(|a, b| a < b), "each once, in order");
        let filter = filter();
        assert_eq!(filter["defaultAction"], "SCMP_ACT_ERRNO");
        assert_eq!(filter["syscalls"][0]["names"], json!(allowed));
    }
}
