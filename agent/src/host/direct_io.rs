//! Where a guest's disk may bypass the host's page cache.
//!
//! A guest can change a buffer while the host writes it. Btrfs, ZFS and other file systems with
//! data checksums then store a wrong checksum, and the block later fails to read.

use std::io;
use std::os::fd::AsFd;

/// The file systems that are known to keep no checksums of data.
const SAFE: [rustix::fs::FsWord; 2] = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC];

pub fn is_safe(file: impl AsFd) -> io::Result<bool> {
    Ok(SAFE.contains(&rustix::fs::fstatfs(file)?.f_type))
}

#[cfg(test)]
mod test {
    use std::fs::File;
    use std::process::Command;

    use super::*;

    fn run(command: &mut Command) {
        assert!(
            command.status().expect("the program runs").success(),
            "{command:?}"
        );
    }

    /// Asks about a file on a new file system, which is mounted only as long as that file is open.
    fn is_safe_on(file_system: &str) -> bool {
        let directory = tempfile::tempdir().expect("directory");
        let disk = directory.path().join("disk");
        let mount_point = directory.path().join("mounted");
        std::fs::create_dir(&mount_point).expect("mount point");
        File::create(&disk)
            .and_then(|disk| disk.set_len(128 << 20))
            .expect("disk");
        run(Command::new(format!("mkfs.{file_system}"))
            .arg("-q")
            .arg(&disk));
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&disk)
            .arg(&mount_point));
        let file = File::create(mount_point.join("file"));
        run(Command::new("umount").arg("--lazy").arg(&mount_point));
        is_safe(file.expect("file")).expect("its file system")
    }

    #[test]
    #[ignore = "CI"]
    fn btrfs_gets_no_direct_io() {
        assert!(is_safe_on("ext4"));
        assert!(!is_safe_on("btrfs"));
    }
}
