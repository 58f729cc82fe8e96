//! Copies files into and out of a container: starts the helper process (`files_helper`) with
//! the container's namespaces.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use nube_proto::v1::CopyFiles;
use tokio::net::unix::pipe;
use tokio::process::Command;

use super::exec::keep_open;
use super::files_helper::{Order, SUBCOMMAND};
use crate::error::{DriverError, fault};
use crate::host::process::{self, Family, Run};
use crate::runtime::exec::{Failed, Running};
use crate::sandbox::Host;
use crate::sandbox::inherited::{Inherited, in_memory};
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;

const STEP: &str = "copy files";

pub fn copy(
    host: &Host,
    record: &Record,
    live: Option<Live>,
    request: &CopyFiles,
) -> Result<Running, Failed> {
    let spaces = live.and_then(|live| open_spaces(&live.run, &host.boot_id).ok());
    let spaces = spaces.ok_or_else(|| DriverError::host(STEP, "the container does not run now"))?;
    Ok(start_copy(host, record, spaces, request).map_err(fault(STEP))?)
}

fn start_copy(
    host: &Host,
    record: &Record,
    [mounts, users]: [File; 2],
    request: &CopyFiles,
) -> io::Result<Running> {
    let mut inherited = Inherited::default();
    let procs_files = host.cgroups.open_procs(&record.spec.instance.hex())?;
    let order = Order {
        mounts: inherited.add(mounts),
        users: inherited.add(users),
        cgroups: procs_files
            .into_iter()
            .map(|procs| inherited.add(procs))
            .collect(),
        path: request.path.clone(),
        into: request.into,
    };
    let order = inherited.add(in_memory(&serde_json::to_vec(&order)?)?);
    let (input, stdin) = pipe::pipe()?;
    let (stdout, output) = pipe::pipe()?;
    let (stderr, errors) = pipe::pipe()?;
    let numbers: Vec<RawFd> = inherited.0.iter().map(AsRawFd::as_raw_fd).collect();
    let mut helper = Command::new("/proc/self/exe");
    helper
        .args([SUBCOMMAND, &order.to_string()])
        .env_clear()
        .current_dir("/")
        .stdin(stdin.into_blocking_fd()?)
        .stdout(stdout.into_blocking_fd()?)
        .stderr(stderr.into_blocking_fd()?)
        .kill_on_drop(true);
    // SAFETY: makes only system calls, on numbers that were collected before the fork.
    unsafe { helper.pre_exec(move || keep_open(&numbers)) };
    let mut child = helper.spawn()?;
    // The pipes' other ends are the child's alone after this.
    drop((helper, inherited));
    Ok(Running {
        input,
        output,
        errors,
        terminal: None,
        ended: Box::pin(async move {
            let code = child.wait().await.ok().and_then(|status| status.code());
            Ok(code
                .and_then(|code| u8::try_from(code).ok())
                .unwrap_or(u8::MAX))
        }),
    })
}

/// Opens the mount and user namespaces of the container's init, a child of the process that the
/// shim started (`container::first`). Fails while crun is still creating the container.
fn open_spaces(shim: &Run, boot_id: &str) -> io::Result<[File; 2]> {
    let absent = || io::Error::from(io::ErrorKind::NotFound);
    let runtime = process::child_of(shim.pid, |_| true).ok_or_else(absent)?;
    let init = process::child_of(runtime, process::is_first).ok_or_else(absent)?;
    let open = |name: &str| File::open(format!("/proc/{init}/ns/{name}"));
    let spaces = [open("mnt")?, open("user")?];
    // Checked after opening, so that neither belongs to a process that reused a pid.
    let is_child = |pid, parent| Family::read(pid).is_some_and(|family| family.parent == parent);
    let is_unchanged =
        is_child(init, runtime) && is_child(runtime, shim.pid) && process::is_alive(shim, boot_id);
    match is_unchanged {
        true => Ok(spaces),
        false => Err(absent()),
    }
}
