//! The sandbox of the programs that parse untrusted files with the user's permissions.
//!
//! The calling program starts itself again with the argument [`WORD`], drops what a
//! conversion never needs, and executes the tool. The file is its standard input: its name is
//! in no argument, so it cannot be taken for a URL.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Resource, Rlimit, Signal, setrlimit};
use rustix::thread::UnshareFlags;

use crate::error::{Context, Error, Result};

/// The first argument of the re-executed process. No subcommand has this name.
const WORD: &str = "internal-convert";
/// `RLIMIT_DATA`: several times what a conversion needs.
const MEMORY_BYTES: u64 = 512 << 20;
/// The size of each thread's stack, which counts towards `RLIMIT_DATA`. On a busy machine `qemu-img`
/// starts up to 64 threads.
const STACK_BYTES: u64 = 1 << 20;
/// CPU time limit, plus an allowance per GiB of the disk.
const CPU_SECONDS: u64 = 60;
const CPU_SECONDS_PER_GIB: u64 = 60;

/// The path of the input in a tool's arguments.
pub(crate) const INPUT: &str = "/proc/self/fd/0";
/// Programs and their Debian packages.
pub(crate) const QEMU_IMG: (&str, &str) = ("qemu-img", "qemu-utils");
pub(crate) const SQFS2TAR: (&str, &str) = ("sqfs2tar", "squashfs-tools-ng");

/// Returns the command that runs a tool in the sandbox. It may write files of `file_bytes` at most.
pub(crate) fn command(
    (program, package): (&str, &str),
    file_bytes: u64,
    arguments: &[&str],
) -> Result<Command> {
    let program = nube_os::needs::find(program).ok_or_else(|| {
        Error::failed(format!(
            "`{program}` is not on this machine; it converts this file"
        ))
        .hint(format!("apt-get install {package}"))
    })?;
    let this_program = std::env::current_exe().context("find this program")?;
    let mut command = Command::new(this_program);
    command.arg(WORD).arg(file_bytes.to_string()).arg(program);
    command.args(arguments).env_clear().env("LC_ALL", "C");
    Ok(command)
}

/// Call this first in `main`. It returns an exit code if this is the re-executed process.
pub fn enter() -> Option<u8> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != WORD {
        return None;
    }
    let file_bytes = arguments.next()?.to_str()?.parse().ok()?;
    let program = arguments.next()?;
    let error = exec_restricted(file_bytes, Path::new(&program), arguments.collect());
    eprintln!("{}: {error}", program.display());
    Some(1)
}

/// Applies the limits and replaces this process with the program. It returns only on failure.
fn exec_restricted(file_bytes: u64, program: &Path, arguments: Vec<OsString>) -> std::io::Error {
    let cpu = CPU_SECONDS + CPU_SECONDS_PER_GIB * (file_bytes >> 30);
    let limits = [
        (Resource::Data, MEMORY_BYTES),
        (Resource::Stack, STACK_BYTES),
        (Resource::Cpu, cpu),
        (Resource::Fsize, file_bytes),
        (Resource::Core, 0),
        (Resource::Nofile, 64),
    ];
    for (resource, limit) in limits {
        let limit = Rlimit {
            current: Some(limit),
            maximum: Some(limit),
        };
        if let Err(error) = setrlimit(resource, limit) {
            return error.into();
        }
    }
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        return error.into();
    }
    leave_network();
    if let Err(error) = rustix::thread::set_no_new_privs(true) {
        return error.into();
    }
    Command::new(program).args(arguments).exec()
}

/// Limits this process's memory before it parses untrusted input, so that a hostile file fails the
/// import instead of exhausting the machine.
pub(crate) fn bound_memory() -> Result<()> {
    let mut limit = rustix::process::getrlimit(Resource::Data);
    let current = limit.current.unwrap_or(u64::MAX);
    limit.current = Some(current.min(MEMORY_BYTES));
    setrlimit(Resource::Data, limit).context("bound the memory")
}

/// Enters an empty network namespace, best effort: unprivileged users need a user namespace, which
/// some systems forbid. The header was inspected in any case.
fn leave_network() {
    let network = UnshareFlags::NEWNET | UnshareFlags::NEWIPC;
    for flags in [network, network | UnshareFlags::NEWUSER] {
        // SAFETY: only FILES would change what other threads see, and there are none.
        if unsafe { rustix::thread::unshare_unsafe(flags) }.is_ok() {
            return;
        }
    }
}
