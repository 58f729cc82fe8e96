//! Copies files into a guest and out of it. In a machine the guest agent does it
//! (`guest_agent::files`). For a container this opens what its helper gets
//! (`container::files`), and starts that.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use nube_proto::v1::CopyFiles;
use nube_types::InstanceId;
use tokio::net::unix::pipe;
use tokio::process::Command;

use super::exec::keep_open;
use super::inherited::Inherited;
use super::record::Record;
use super::start::fault;
use super::{QemuDriver, guest_agent, seed};
use crate::container::files::{Order, SUBCOMMAND};
use crate::driver::exec::{Failed, Running};
use crate::driver::{DriverError, Run};
use crate::host::process::{self, Family};

const STEP: &str = "copy files";

impl QemuDriver {
    pub(super) async fn copy_guest_files(
        &self,
        instance: InstanceId,
        asked: &CopyFiles,
    ) -> Result<Running, Failed> {
        let record = self.record(instance)?;
        if !record.spec.is_container() {
            let agent = self.guest_agent(instance).await;
            let agent = agent.map_err(|error| DriverError::host(STEP, error))?;
            return Ok(guest_agent::files::copy(agent, asked).map_err(fault(STEP))?);
        }
        let slot = self.slot(instance).await;
        let live = slot.live.as_ref().filter(|live| live.is_running());
        let spaces = live.and_then(|live| open_spaces(&live.run, &self.boot_id).ok());
        drop(slot);
        let spaces =
            spaces.ok_or_else(|| DriverError::host(STEP, "the container does not run now"))?;
        Ok(self
            .start_copy(&record, spaces, asked)
            .map_err(fault(STEP))?)
    }

    fn start_copy(
        &self,
        record: &Record,
        [mounts, users]: [File; 2],
        asked: &CopyFiles,
    ) -> io::Result<Running> {
        let mut inherited = Inherited::default();
        let doors = self.cgroups.open_doors(&record.spec.instance.hex())?;
        let order = Order {
            mounts: inherited.add(mounts),
            users: inherited.add(users),
            cgroups: doors.into_iter().map(|door| inherited.add(door)).collect(),
            path: asked.path.clone(),
            into: asked.into,
        };
        let order = inherited.add(seed::in_memory(&serde_json::to_vec(&order)?)?);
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
}

/// Mounts and users of the container's own process: the child of the one that the keeper has
/// started (`container::first`). While the runtime makes the container there is none.
fn open_spaces(keeper: &Run, boot_id: &str) -> io::Result<[File; 2]> {
    let absent = || io::Error::from(io::ErrorKind::NotFound);
    let runtime = process::child_of(keeper.pid, |_| true).ok_or_else(absent)?;
    let first = process::child_of(runtime, process::is_first).ok_or_else(absent)?;
    let open = |name: &str| File::open(format!("/proc/{first}/ns/{name}"));
    let spaces = [open("mnt")?, open("user")?];
    // Looked at after both were opened: so neither is another process's.
    let is_child = |pid, parent| Family::of(pid).is_some_and(|family| family.parent == parent);
    let is_it = is_child(first, runtime)
        && is_child(runtime, keeper.pid)
        && process::is_alive(keeper, boot_id);
    match is_it {
        true => Ok(spaces),
        false => Err(absent()),
    }
}
