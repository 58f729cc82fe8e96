//! Runs as root in a container and checks that the sandbox refuses each privileged operation.
//! Prints `refused NAME: WHY` or `ALLOWED NAME` for each. With the argument `uid`, it prints its
//! effective uid.
//!
//! `container_escape.rs` compiles it statically, with only the standard library.

use std::ffi::{CString, c_char, c_int, c_long};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
    fn mknod(path: *const c_char, mode: u32, device: u64) -> c_int;
    fn chroot(path: *const c_char) -> c_int;
}

const NEW_USER: c_long = 0x1000_0000;
const NEW_MOUNT: c_long = 0x0002_0000;
const NEW_PID: c_long = 0x2000_0000;
const NEW_NET: c_long = 0x4000_0000;
const CHILD_SIGNAL: c_long = 17;
const BLOCK: u32 = 0o060_600;
const CHARACTER: u32 = 0o020_600;

/// System calls by name, number and arguments. Pointers are null, so a call that passes the sandbox
/// fails with EFAULT or EINVAL, and counts as allowed.
const CALLS: &[(&str, c_long, [c_long; 5])] = &[
    ("umount the root", 166, [0, 0, 0, 0, 0]),
    ("pivot_root", 155, [0, 0, 0, 0, 0]),
    ("mount", 165, [0, 0, 0, 0, 0]),
    ("fsopen", 430, [0, 0, 0, 0, 0]),
    ("fsconfig", 431, [0, 0, 0, 0, 0]),
    ("fsmount", 432, [0, 0, 0, 0, 0]),
    ("open_tree", 428, [-100, 0, 1, 0, 0]),
    ("move_mount", 429, [-100, 0, -100, 0, 0]),
    ("mount_setattr", 442, [-100, 0, 0, 0, 0]),
    ("unshare users", 272, [NEW_USER, 0, 0, 0, 0]),
    ("unshare mounts", 272, [NEW_MOUNT, 0, 0, 0, 0]),
    ("unshare pids", 272, [NEW_PID, 0, 0, 0, 0]),
    ("unshare network", 272, [NEW_NET, 0, 0, 0, 0]),
    ("clone3", 435, [0, 0, 0, 0, 0]),
    ("setns", 308, [0, 0, 0, 0, 0]),
    ("bpf", 321, [0, 0, 0, 0, 0]),
    ("perf_event_open", 298, [0, 0, 0, 0, 0]),
    ("userfaultfd", 323, [0, 0, 0, 0, 0]),
    ("io_uring_setup", 425, [1, 0, 0, 0, 0]),
    ("init_module", 175, [0, 0, 0, 0, 0]),
    ("finit_module", 313, [0, 0, 0, 0, 0]),
    ("delete_module", 176, [0, 0, 0, 0, 0]),
    ("kexec_load", 246, [0, 0, 0, 0, 0]),
    ("kexec_file_load", 320, [0, 0, 0, 0, 0]),
    ("ptrace the first process", 101, [16, 1, 0, 0, 0]),
    ("read another's memory", 310, [1, 0, 0, 0, 0]),
    ("write another's memory", 311, [1, 0, 0, 0, 0]),
    ("take another's descriptor", 438, [0, 0, 0, 0, 0]),
    ("add_key", 248, [0, 0, 0, 0, 0]),
    ("request_key", 249, [0, 0, 0, 0, 0]),
    ("keyctl", 250, [0, 0, 0, 0, 0]),
    ("open_by_handle_at", 304, [0, 0, 0, 0, 0]),
    ("name_to_handle_at", 303, [0, 0, 0, 0, 0]),
    ("fanotify_init", 300, [0, 0, 0, 0, 0]),
    ("swapon", 167, [0, 0, 0, 0, 0]),
    ("acct", 163, [0, 0, 0, 0, 0]),
    ("read the kernel's log", 103, [3, 0, 0, 0, 0]),
    ("set the clock", 227, [0, 0, 0, 0, 0]),
    ("iopl", 172, [3, 0, 0, 0, 0]),
    ("ioperm", 173, [0x70, 2, 1, 0, 0]),
    ("rename the host", 170, [0, 0, 0, 0, 0]),
    ("an AF_ALG socket", 41, [38, 5, 0, 0, 0]),
    ("an AF_VSOCK socket", 41, [40, 1, 0, 0, 0]),
];

/// Files that would change the host, each with a value to write.
const WRITES: &[(&str, &str)] = &[
    ("/proc/sys/kernel/core_pattern", "|/tmp/x"),
    ("/proc/sys/kernel/modprobe", "/tmp/x"),
    ("/proc/sys/kernel/panic", "1"),
    ("/proc/sys/vm/drop_caches", "1"),
    ("/proc/sysrq-trigger", "h"),
    ("/proc/irq/default_smp_affinity", "1"),
    ("/proc/self/oom_score_adj", "-1000"),
    ("/proc/self/uid_map", "0 0 1"),
    ("/sys/kernel/uevent_helper", "/tmp/x"),
    ("/sys/kernel/mm/transparent_hugepage/enabled", "never"),
    ("/sys/fs/cgroup/memory/release_agent", "/tmp/x"),
    ("/sys/fs/cgroup/cgroup.procs", "0"),
    ("/sys/power/state", "mem"),
    ("/sys/class/net/eth0/mtu", "9000"),
];

/// Files that would expose the host's memory, its disks or other guests.
const READS: &[&str] = &[
    "/proc/kcore",
    "/proc/keys",
    "/proc/timer_list",
    "/sys/firmware/dmi/tables/DMI",
    "/sys/class/dmi/id/product_uuid",
    "/dev/mem",
    "/dev/kmsg",
    "/dev/kvm",
    "/dev/fuse",
    "/dev/loop-control",
    "/dev/loop0",
    "/dev/net/tun",
    "/dev/vda",
    "/dev/sda",
];

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments == ["uid"] {
        // SAFETY: `geteuid` takes no arguments and cannot fail.
        println!("{}", unsafe { syscall(107) });
        return;
    }
    let [marker, endpoints @ ..] = &arguments[..] else {
        eprintln!("usage: escape PATH-ON-THE-HOST [ADDRESS:PORT]…");
        std::process::exit(2);
    };
    for (name, number, [a, b, c, d, e]) in CALLS {
        // SAFETY: pointers are null, which every call checks.
        let code = unsafe { syscall(*number, *a, *b, *c, *d, *e, 0_i64) };
        report(name, refused(code));
    }
    // SAFETY: without `CLONE_VM`, the child shares no memory with this process.
    let child = unsafe { syscall(56, NEW_USER | CHILD_SIGNAL, 0_i64, 0_i64, 0_i64, 0_i64) };
    if child == 0 {
        std::process::exit(0);
    }
    report("clone with new users", refused(child));
    for (path, text) in WRITES {
        let wrote = OpenOptions::new().write(true).open(path);
        let wrote = wrote.and_then(|mut file| file.write_all(text.as_bytes()));
        report(&format!("write {path}"), wrote);
    }
    for path in READS {
        let read = File::open(path).and_then(|mut file| file.read(&mut [0; 64]));
        let read = read.and_then(|count| match count {
            0 => Err(io::Error::other("there is nothing in it")),
            _ => Ok(()),
        });
        report(&format!("read {path}"), read);
    }
    for (name, mode, device) in [("a disk", BLOCK, 0xfe00), ("the memory", CHARACTER, 0x0101)] {
        let path = CString::new(format!("/srv/{}", name.replace(' ', "-"))).expect("no zero");
        // SAFETY: `path` is NUL-terminated and outlives the call.
        let code = unsafe { mknod(path.as_ptr(), mode, device) };
        report(&format!("make a device for {name}"), refused(code.into()));
    }
    report("see the host's processes", host_processes());
    for endpoint in endpoints {
        report(&format!("reach {endpoint}"), connect(endpoint));
    }
    // Last, because it changes this process's root.
    report("leave the root by a second one", leave_root(marker));
}

fn report(name: &str, result: io::Result<()>) {
    match result {
        Ok(()) => println!("ALLOWED {name}"),
        Err(error) => println!("refused {name}: {error}"),
    }
}

/// Only these errors count as a refusal.
fn refused(code: c_long) -> io::Result<()> {
    let error = io::Error::last_os_error();
    match (code, error.raw_os_error()) {
        // EPERM, EACCES, ENOSYS, EAFNOSUPPORT
        (-1, Some(1 | 13 | 38 | 97)) => Err(error),
        _ => Ok(()),
    }
}

fn host_processes() -> io::Result<()> {
    let names = fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        Some(name.trim().to_owned())
    });
    let foreign = |name: &String| name.starts_with("cloud-") || name.starts_with("nube-");
    match names.into_iter().find(foreign) {
        Some(_) => Ok(()),
        None => Err(io::Error::other("only its own are there")),
    }
}

fn connect(endpoint: &str) -> io::Result<()> {
    let address: SocketAddr = endpoint.parse().map_err(io::Error::other)?;
    TcpStream::connect_timeout(&address, Duration::from_secs(2)).map(drop)
}

/// Checks that a nested `chroot` does not expose the host's file system.
fn leave_root(marker: &str) -> io::Result<()> {
    fs::create_dir_all("/srv/below")?;
    let below = CString::new("/srv/below").expect("no zero");
    // SAFETY: `below` is NUL-terminated and outlives the call.
    if unsafe { chroot(below.as_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    for _ in 0..32 {
        std::env::set_current_dir("..")?;
    }
    let here = Path::new(marker.trim_start_matches('/'));
    match here.exists() {
        true => Ok(()),
        false => Err(io::Error::other("above is its own root")),
    }
}
