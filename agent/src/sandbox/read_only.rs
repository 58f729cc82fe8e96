//! Notices a container whose disk has become read-only. ext4 does that after a write error, such as on
//! a host whose disk is full, and only a new mount undoes it.

use std::fs::File;
use std::io;
use std::time::{Duration, SystemTime};

/// The shim mounts the container's own disk here, in its own mount namespace.
pub const DISK: &str = "/tmp/disk";
/// It mounts each volume below this directory.
pub const VOLUMES: &str = "/tmp/volumes";

const INTERVAL: Duration = Duration::from_secs(5);

/// Returns only when a disk of the shim with this pid is read-only, with the reason.
pub async fn watch(pid: u32) -> &'static str {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // The file is unreadable once the process has ended, which its own watch reports.
        let mounts = tokio::fs::read_to_string(format!("/proc/{pid}/mountinfo")).await;
        if mounts.is_ok_and(|mounts| mounts.lines().any(is_broken)) {
            return "its disk became read-only after a write error, as on a host without free space";
        }
    }
}

/// Writes back the file system of this directory. If its journal has failed, ext4 turns read-only only
/// at the next change, which a frozen container never makes. So a failure makes one for [`watch`].
pub fn flush(directory: &File) -> io::Result<()> {
    let flushed = rustix::fs::syncfs(directory);
    if flushed.is_err() {
        let _ = directory.set_modified(SystemTime::now());
    }
    Ok(flushed?)
}

/// Returns whether a line of `mountinfo` shows a container's disk whose mount is writable while its
/// file system is not.
fn is_broken(line: &str) -> bool {
    let Some((mount, file_system)) = line.split_once(" - ") else {
        return false;
    };
    let [_, _, _, _, point, mount_options, ..] = Vec::from_iter(mount.split(' '))[..] else {
        return false;
    };
    let ["ext4", _, options] = Vec::from_iter(file_system.split(' '))[..] else {
        return false;
    };
    let is_container_disk = point == DISK || std::path::Path::new(point).starts_with(VOLUMES);
    // Linux 6.15 has replaced `ro` with `emergency_ro`.
    let is_stopped = |option| ["ro", "emergency_ro"].contains(&option);
    is_container_disk && mount_options.starts_with("rw") && options.split(',').any(is_stopped)
}

#[cfg(test)]
mod test {
    use super::*;

    /// Leaves a disk at `disk` with a failed journal, on a host that has space again.
    const BREAK_JOURNAL: &str = "mkdir host disk; mount -t tmpfs -o size=32m tmpfs host
        truncate -s 256M host/file; /sbin/mkfs.ext4 -q -E assume_storage_prezeroed=1 host/file
        mount -o loop host/file disk; cat /dev/zero > host/filler || true
        mkdir disk/folder; sync -f disk || true; rm host/filler; echo; read -r _";

    #[test]
    #[ignore = "tests/run"]
    fn a_failed_flush_makes_an_idle_disk_read_only() {
        use std::io::Read;
        use std::process::{Command, Stdio};

        let scratch = tempfile::tempdir().expect("directory");
        let mut shell = Command::new("unshare")
            .args(["--mount", "sh", "-ec", BREAK_JOURNAL])
            .current_dir(scratch.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut output = shell.stdout.take().expect("piped");
        output.read_exact(&mut [0]).expect("the disk is ready");
        let process = format!("/proc/{}", shell.id());
        let disk = File::open(format!("{process}/cwd/disk")).expect("opened");
        let flushed = flush(&disk);
        let mounts = std::fs::read_to_string(format!("{process}/mountinfo")).expect("read");
        shell.wait().expect("ended");

        flushed.expect_err("the journal has failed");
        let point = scratch.path().join("disk");
        let mounts = mounts.replace(point.to_str().expect("UTF-8"), DISK);
        assert!(mounts.lines().any(is_broken), "{mounts}");
    }

    #[test]
    fn only_a_containers_disk_that_was_writable_counts() {
        for (point, mount_options, options, expected) in [
            (DISK, "rw,nosuid", "ro", true),
            ("/tmp/volumes/0a", "rw", "rw,emergency_ro", true),
            (DISK, "rw,nosuid", "rw,errors=remount-ro", false),
            (DISK, "ro,nosuid", "ro,norecovery", false),
            ("/srv", "rw", "ro", false),
        ] {
            let line =
                format!("90 80 7:1 / {point} {mount_options} shared:1 - ext4 /dev/loop1 {options}");
            assert_eq!(is_broken(&line), expected, "{line}");
        }
    }
}
