//! Unpacks the archive of an image, once per host, into a file with a file system. All
//! containers of the image mount it read-only.
//!
//! The archive comes from a user and may be hostile. So a separate process unpacks it, whose
//! root is the new file system: links cannot lead out of it, and a huge archive fills nothing else.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use nube_disk::records::Stream;
use nube_os::durable;
use nube_proto::application;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::thread::UnshareFlags;
use tar::{Archive, EntryType};
use tokio::process::Command;
use tokio::sync::Mutex;

use super::{attributes, disk, root};
use crate::sandbox::read_only;

/// The hidden subcommand that unpacks. Its standard input is the archive, and its standard
/// output is the file with the file system.
pub const SUBCOMMAND: &str = "unpack";
/// Address space of a process that unpacks or packs. It remembers some names, and a hostile
/// archive or container could have millions of them.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// Space for the file system's metadata.
const TABLES_BYTES: u64 = 64 << 20;
/// The largest block of the file system. It also has one inode for each block of this size.
const BLOCK_BYTES: u64 = 4096;
/// Where the subcommand mounts the file system, in a mount namespace of its own.
const MOUNT_POINT: &str = "/tmp";
/// The init of a system image. An application image has a configuration file instead.
const INIT: &str = "sbin/init";
/// How much of a helper process's standard error goes into an error message.
const ERROR_CHARS_MAX: usize = 300;

/// Images wait here to be unpacked: one at a time, and each only once.
struct Queue {
    turn: Mutex<()>,
    deadline: Duration,
}

/// Small images do not wait for large ones. Otherwise one project's image could hold up the
/// containers of all others for as long as a host tries to unpack it.
static SMALL: Queue = Queue {
    turn: Mutex::const_new(()),
    deadline: Duration::from_secs(120),
};
/// 2 GiB take half a minute on a slow disk.
static LARGE: Queue = Queue {
    turn: Mutex::const_new(()),
    deadline: Duration::from_secs(600),
};
const SMALL_BYTES_MAX: u64 = 512 << 20;

/// Returns the path of an archive's file system, and creates it if it is missing. The work
/// continues if the caller is cancelled, so that a later call finds it finished.
pub async fn ensure(archive: PathBuf) -> io::Result<PathBuf> {
    let task = tokio::spawn(async move { unpack_once(&archive).await });
    task.await.map_err(io::Error::other)?
}

/// Unpacks the archive under a temporary name, and renames the result once it is durable.
async fn unpack_once(archive: &Path) -> io::Result<PathBuf> {
    let path = archive.with_extension("root");
    // An image that is already unpacked skips the queue.
    if path.exists() {
        return Ok(path);
    }
    let source = File::open(archive)?;
    let archive_bytes = source.metadata()?.len();
    let queue = match archive_bytes > SMALL_BYTES_MAX {
        true => &LARGE,
        false => &SMALL,
    };
    let _turn = queue.turn.lock().await;
    if path.exists() {
        return Ok(path);
    }
    // Not `part`, which is the extension of the image cache's unfinished downloads.
    let unfinished = archive.with_extension("unpacking");
    // A process of an agent that was killed may still write to this file. It keeps the
    // removed file, and cannot write to the new one.
    match std::fs::remove_file(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = File::options();
    options.read(true).write(true).create_new(true);
    let target = options.mode(0o600).open(&unfinished)?;
    let file = target.try_clone()?;
    // It is opened again, so that the helper still reads `source` from its start.
    let measured = File::open(archive)?;
    let formatted = tokio::task::spawn_blocking(move || format_for(&measured, &file));
    formatted.await.map_err(io::Error::other)??;
    unpack_in_helper(source, target.try_clone()?, queue.deadline).await?;
    target.sync_all()?;
    std::fs::rename(&unfinished, &path)?;
    path.parent().map_or(Ok(()), durable::sync_directory)?;
    Ok(path)
}

/// Creates an empty file system with room for the archive. What stays unused takes no space.
fn format_for(archive: &File, target: &File) -> io::Result<()> {
    // Raw entries are only headers, so a hostile archive takes no memory. The helper reports errors.
    let mut reader = Archive::new(archive);
    let headers = reader.entries_with_seek()?.raw(true);
    let entry_count = headers.take_while(Result::is_ok).count() as u64;
    // The smallest entry takes an inode and a whole block. The doubled size covers the inode tables,
    // and the directories that the archive leaves out.
    let content_bytes = 2 * archive.metadata()?.len() + entry_count * BLOCK_BYTES;
    target.set_len(content_bytes + TABLES_BYTES)?;
    // A read-only image needs no journal.
    let bytes_per_inode = BLOCK_BYTES.to_string();
    disk::format(target, &["-i", &bytes_per_inode, "-O", "^has_journal"])
}

/// Runs the hidden subcommand that unpacks `source` into the file system in `target`.
async fn unpack_in_helper(source: File, target: File, deadline: Duration) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg(SUBCOMMAND);
    command.stdin(source).stdout(target);
    let ended = tokio::time::timeout(deadline, run_helper(command)).await;
    ended.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Runs a helper process and waits for it. It is killed if the caller is cancelled. An error
/// contains its standard error.
pub(super) async fn run_helper(mut command: Command) -> io::Result<()> {
    command.env_clear().current_dir("/").stderr(Stdio::piped());
    let process = command.kill_on_drop(true).spawn()?;
    let ended = process.wait_with_output().await?;
    match ended.status.success() {
        true => Ok(()),
        false => {
            let stderr: String = String::from_utf8_lossy(&ended.stderr)
                .chars()
                .map(|c| if c.is_control() { ' ' } else { c })
                .take(ERROR_CHARS_MAX)
                .collect();
            Err(io::Error::other(stderr.trim().to_owned()))
        }
    }
}

/// Runs the hidden subcommand.
pub fn run() -> ExitCode {
    exit_code(unpack_here())
}

/// Prints an error to standard error, for `run_helper`.
pub(super) fn exit_code(done: io::Result<()>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

pub(super) fn limit_memory() -> io::Result<()> {
    let limit = Rlimit {
        current: Some(MEMORY_BYTES_MAX),
        maximum: Some(MEMORY_BYTES_MAX),
    };
    Ok(setrlimit(Resource::As, limit)?)
}

/// Mounts the file on standard output, and unpacks standard input into it under `chroot`.
fn unpack_here() -> io::Result<()> {
    limit_memory()?;
    let archive: OwnedFd = io::stdin().as_fd().try_clone_to_owned()?;
    // SAFETY: this process has one thread.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    // Some directories may be missing in the archive. They are made with this mask, and all
    // users of the container must be able to enter them.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    root::keep_mounts_here()?;
    let (device, path) = disk::attach(io::stdout().as_fd(), false)?;
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
    rustix::mount::mount(path, MOUNT_POINT, c"ext4", flags, None)?;
    drop(device);
    let host_root = File::open("/")?;
    rustix::process::chroot(MOUNT_POINT)?;
    rustix::process::chdir("/")?;
    std::fs::remove_dir("/lost+found")?;
    unpack(File::from(archive), Path::new("/"))?;
    check_start()?;
    // Unmounting reports no write errors.
    read_only::flush(&File::open("/")?)?;
    // Unmounting writes everything to the file, but needs the host's root.
    rustix::process::fchdir(&host_root)?;
    rustix::process::chroot(".")?;
    Ok(rustix::mount::unmount(MOUNT_POINT, UnmountFlags::empty())?)
}

/// Checks that this process's root directory has an init or an application to start.
pub(super) fn check_start() -> io::Result<()> {
    let has = |path: &str| std::fs::symlink_metadata(Path::new("/").join(path)).is_ok();
    if has(INIT) || has(application::FILE) {
        return Ok(());
    }
    let text = "the image has no /sbin/init, and names no command to start";
    Err(io::Error::other(text))
}

/// Unpacks into a directory, without devices: each container gets the usual ones. Returns the paths
/// that it has written.
pub(super) fn unpack(archive: impl Read, to: &Path) -> io::Result<Vec<PathBuf>> {
    let (stream, records) = Stream::new(BufReader::with_capacity(256 << 10, archive));
    let mut archive = Archive::new(stream);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(true);
    archive.set_preserve_mtime(true);
    archive.set_overwrite(true);
    let mut written = Vec::new();
    for entry in records.bound(archive.entries_with_seek()?) {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if matches!(kind, EntryType::Block | EntryType::Char) {
            continue;
        }
        let attributes = attributes::of_records(records.pax());
        let is_inside = entry.unpack_in(to).map_err(|error| {
            let path = entry.path_bytes();
            let path = String::from_utf8_lossy(&path).into_owned();
            // The library's error only repeats the path. The cause is in its source.
            let cause = error.get_ref().and_then(|error| error.source());
            let cause = cause.map_or_else(|| error.to_string(), ToString::to_string);
            io::Error::new(error.kind(), format!("cannot unpack `{path}`: {cause}"))
        })?;
        if !is_inside {
            return Err(io::Error::other("the archive holds a path with `..`"));
        }
        let path = entry.path()?;
        // The entry's path may begin with a slash, which would make `join` discard `to`.
        let names = path
            .components()
            .filter(|part| matches!(part, Component::Normal(_)));
        let path = to.join(names.collect::<PathBuf>());
        if kind == EntryType::Fifo {
            make_pipe(&path)?;
        }
        attributes::set(&path, &attributes)?;
        written.push(path);
    }
    Ok(written)
}

/// Replaces a file with a FIFO. The `tar` crate unpacks FIFOs as regular files, with the correct
/// owner and mode.
fn make_pipe(path: &Path) -> io::Result<()> {
    let file = std::fs::symlink_metadata(path)?;
    std::fs::remove_file(path)?;
    mknodat(CWD, path, FileType::Fifo, Mode::RUSR, 0)?;
    std::os::unix::fs::lchown(path, Some(file.uid()), Some(file.gid()))?;
    std::fs::set_permissions(path, file.permissions())
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::FileExt;

    use tar::{Builder, Header};

    use super::*;

    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (kind, path, text) in entries {
            let mut header = Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o644);
            let own = rustix::process::geteuid().as_raw().into();
            header.set_uid(own);
            header.set_gid(rustix::process::getegid().as_raw().into());
            let name = &mut header.as_old_mut().name;
            name[..path.len()].copy_from_slice(path.as_bytes());
            let data = match kind {
                EntryType::Regular => text.as_bytes(),
                _ => {
                    header.set_link_name_literal(text).expect("short");
                    &[]
                }
            };
            header.set_size(data.len() as u64);
            header.set_cksum();
            builder.append(&header, data).expect("written");
        }
        builder.into_inner().expect("whole")
    }

    #[test]
    fn what_leads_out_of_the_tree_is_refused_or_left_out() {
        use EntryType::{Char, Link, Regular, Symlink};
        let outside = tempfile::tempdir().expect("directory");
        let victim = outside.path().join("victim");
        std::fs::write(&victim, "untouched").expect("written");
        let away = outside.path().to_str().expect("UTF-8");
        let file = victim.to_str().expect("UTF-8");
        let leads_out = "outside of destination path";
        let hostile: [(&[_], &str); 4] = [
            (&[(Regular, "../victim", "x")], "a path with `..`"),
            (
                &[(Symlink, "etc", away), (Regular, "etc/victim", "x")],
                "cannot unpack `etc/victim`",
            ),
            (&[(Link, "shadow", file)], leads_out),
            (&[(Link, "shadow", "../victim")], leads_out),
        ];
        for (entries, cause) in hostile {
            let to = tempfile::tempdir_in(outside.path()).expect("directory");
            let refused = unpack(&archive(entries)[..], to.path());
            let error = refused.expect_err(cause);
            assert!(error.to_string().contains(cause), "{error}");
            assert_eq!(std::fs::read_to_string(&victim).expect("read"), "untouched");
        }
        let to = tempfile::tempdir().expect("directory");
        let devices = archive(&[(Char, "null", ""), (Regular, "file", "text")]);
        let written = unpack(&devices[..], to.path()).expect("unpacked");
        assert_eq!(written, [to.path().join("file")]);
        assert!(!to.path().join("null").exists() && to.path().join("file").exists());
    }

    #[test]
    #[ignore = "tests/run"]
    fn an_image_of_tiny_files_has_an_inode_and_a_block_for_each() {
        const FILES: usize = 50_000;
        let mut source = tempfile::NamedTempFile::new().expect("file");
        let tiny_files = archive(&vec![(EntryType::Regular, "file", "x"); FILES]);
        io::Write::write_all(&mut source, &tiny_files).expect("written");
        let target = tempfile::tempfile().expect("file");
        format_for(&source.reopen().expect("opened"), &target).expect("formatted");
        // These are the offsets of the counts in the superblock of ext4.
        for (what, at) in [("free blocks", 1024 + 12), ("free inodes", 1024 + 16)] {
            let mut count = [0; 4];
            target.read_exact_at(&mut count, at).expect("read");
            let count = u32::from_le_bytes(count) as usize;
            assert!(count > FILES, "{count} {what}");
        }
    }

    #[test]
    fn a_name_that_would_fill_the_memory_is_refused() {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(8 << 30);
        header.set_cksum();
        let endless = header.as_bytes().chain(io::repeat(b'x'));
        let to = tempfile::tempdir().expect("directory");
        let refused = unpack(endless, to.path()).expect_err("endless");
        assert_eq!(refused.kind(), io::ErrorKind::FileTooLarge, "{refused}");
    }
}
