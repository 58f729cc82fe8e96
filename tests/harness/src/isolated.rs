//! Runs a test in its own network and mount namespaces, where it may change the firewall and
//! `/etc/resolv.conf`.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::internet::Internet;
use crate::run::run;

/// The subnet index also selects the guests' user ids, which no namespace separates. Tests
/// outside take the lowest indexes, and `tests/releases` those from 199 on.
const SUBNETS: std::ops::Range<u8> = 150..198;
/// How many clusters one test may have.
const CLUSTERS: usize = 2;

/// Threads and processes that `test` starts inherit the namespaces. The only way out leads to
/// the [`Internet`] that it gets.
pub fn isolated<T: Send>(
    test: impl FnOnce(&Internet) -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let (subnet, _lock) = reserve_subnets()?;
    let inside = || {
        // SAFETY: only unsharing the file descriptor table is unsound.
        unsafe { unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) }
            .context("needs root")?;
        shell(
            "mount --make-rslave /
             for dir in /run/netns /run/nube; do mkdir -p $dir; mount -t tmpfs tmpfs $dir; done
             ip link set lo up",
        )?;
        // `cloudctl up` takes the first subnet whose first address is free.
        let taken = "address add 10.213.&.1/32 dev lo";
        shell(&format!(
            "seq {} | sed 's|.*|{taken}|' | ip -batch -",
            subnet - 1
        ))?;
        test(&Internet::make(None)?)
    };
    std::thread::scope(|scope| scope.spawn(inside).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Hides this machine's own cluster and configuration from a `cloudctl` that has no `--dir`.
pub fn hide_own_cluster(command: &mut Command) -> &mut Command {
    let hide = || {
        // SAFETY: only unsharing the file descriptor table is unsound.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
        mount_change(
            c"/",
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        )?;
        for dir in [c"/var/lib/nube", c"/etc/nube"] {
            match mount(c"tmpfs", dir, c"tmpfs", MountFlags::RDONLY, None) {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    };
    // SAFETY: it makes only system calls, which are safe between fork and exec.
    unsafe { command.pre_exec(hide) }
}

/// Runs a script with `sh -e` and returns its output.
pub fn shell(script: &str) -> anyhow::Result<String> {
    run(Command::new("sh").args(["-ec", script]))?.ok()
}

/// Like [`shell`], in a node's network namespace.
pub fn on_node(cloud: &crate::Cloud, node: &str, script: &str) -> anyhow::Result<String> {
    let namespace = format!("--net=/proc/{}/ns/net", cloud.process(node)?.pid);
    run(Command::new("nsenter").args([&namespace, "sh", "-ec", script]))?.ok()
}

fn reserve_subnets() -> anyhow::Result<(u8, File)> {
    for index in SUBNETS.step_by(CLUSTERS) {
        let lock = File::create(std::env::temp_dir().join(format!("nube-subnet-{index}.lock")))?;
        if lock.try_lock().is_ok() {
            return Ok((index, lock));
        }
    }
    anyhow::bail!("no subnet is free")
}
