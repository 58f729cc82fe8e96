//! QEMU processes that belong to no instance. They are children of the agent and die with it.

use std::io;
use std::process::{self, Command};
use std::sync::mpsc;

use rustix::thread::UnshareFlags;

use super::spawn::{self, Launch};

/// A child that is killed on drop, or when the agent dies.
#[derive(Debug)]
pub struct Child(Option<mpsc::Sender<()>>);

impl Child {
    /// The forking thread also waits for the child, because `PR_SET_PDEATHSIG` fires when that
    /// thread exits, not the process. `nice` is added to the agent's own.
    pub fn start(launch: Launch, nice: i32, work: &'static str) -> io::Result<Self> {
        let (command, descriptors) = spawn::as_child(launch)?;
        let (report_start, start_result) = mpsc::sync_channel(1);
        let (end, ended) = mpsc::channel();
        std::thread::Builder::new()
            .name(work.to_owned())
            .spawn(move || {
                // After the fork, the child alone must hold the other end of its control channel.
                let started = fork(command, nice);
                drop(descriptors);
                let (mut child, answer) = match started {
                    Ok(child) => (Some(child), Ok(())),
                    Err(error) => (None, Err(error)),
                };
                let _ = report_start.send(answer);
                if let Some(child) = &mut child {
                    // Nothing is ever sent: this returns when the `Child` is dropped.
                    let _ = ended.recv();
                    let _ = child.kill();
                    let _ = child.wait();
                }
            })?;
        start_result.recv().map_err(io::Error::other)??;
        Ok(Self(Some(end)))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.0.take();
    }
}

/// Needs a dedicated thread, because both changes are permanent for it.
fn fork(mut command: Command, nice: i32) -> io::Result<process::Child> {
    // SAFETY: only children of this thread are in the new namespace, and it has one.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWPID) }?;
    // SAFETY: a system call with a plain number. On Linux it is about this thread alone.
    unsafe { libc::nice(nice) };
    command.spawn()
}
