//! Prints each host resource that it can see or use: `process PID`, `link NAME` (if it has carried
//! traffic), `signalled PID`, `wrote PATH` and `reached ADDRESS:PORT`.
//!
//! `machine_escape.rs` compiles it statically, with only the standard library, because QEMU's
//! sandbox contains no other program to run.

use std::ffi::{c_int, c_long};
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
}

const KILL: c_long = 62;

fn main() {
    let own = std::process::id();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        if let Some(pid) = pid.filter(|pid: &u32| *pid != own) {
            println!("process {pid}");
        }
    }
    let links = fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    for (name, counts) in links.lines().filter_map(|line| line.split_once(':')) {
        if counts.split_whitespace().any(|count| count != "0") {
            println!("link {}", name.trim());
        }
    }
    for directory in [
        "/", "/proc", "/usr", "/usr/lib", "/tmp", "/var/tmp", "/dev/shm",
    ] {
        let path = format!("{}/written", directory.trim_end_matches('/'));
        if fs::write(&path, "").is_ok() {
            println!("wrote {path}");
            let _ = fs::remove_file(path);
        }
    }
    for argument in std::env::args().skip(1) {
        if let Ok(pid) = argument.parse::<c_int>() {
            // SAFETY: `kill` takes only integers, and signal 0 is never delivered. EPERM also shows
            // that the process exists.
            let code = unsafe { syscall(KILL, pid, 0) };
            let is_absent = std::io::Error::last_os_error().raw_os_error() == Some(3);
            if code == 0 || !is_absent {
                println!("signalled {pid}");
            }
        }
        if let Ok(address) = argument.parse::<SocketAddr>()
            && TcpStream::connect_timeout(&address, Duration::from_secs(2)).is_ok()
        {
            println!("reached {address}");
        }
    }
}
