//! Packs a container's root file system into an image archive, which `base` can unpack.
//!
//! A helper process overlays the disk on the image, as a shim does, and then becomes root in the
//! container's user namespace. So it sees file owners as the container does, and handles hostile
//! files with no more privileges than the container had.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use tar::{Builder, EntryType, Header};
use tokio::process::Command;

use super::namespaces::Spaces;
use super::root::{self, Layers, ROOT};
use super::{attributes, base};

/// The hidden subcommand that packs. Its standard input is the container's disk, and its
/// standard output is the archive. The image and the container's first uid are arguments.
pub const SUBCOMMAND: &str = "pack";

/// Packs the files of this image and this disk, which must not be mounted elsewhere.
pub async fn pack(image: &Path, first_uid: u32, disk: File, archive: &File) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(SUBCOMMAND)
        .arg(image)
        .arg(first_uid.to_string());
    command.stdin(disk).stdout(archive.try_clone()?);
    base::run_helper(command).await
}

/// Runs the hidden subcommand.
pub fn run(image: &Path, first_uid: u32) -> ExitCode {
    base::exit_code(pack_here(image, first_uid))
}

/// Mounts the container's root, enters it as the container's root user, and packs it.
fn pack_here(image: &Path, first_uid: u32) -> io::Result<()> {
    let image = File::open(image)?;
    let archive: OwnedFd = io::stdout().as_fd().try_clone_to_owned()?;
    let spaces = Spaces::create(first_uid)?;
    // SAFETY: this process has one thread.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    root::build(&Layers {
        base: image.as_fd(),
        disk: io::stdin().as_fd(),
        user: spaces.user.as_fd(),
        first_uid,
        cgroup: None,
        is_limited: false,
    })?;
    rustix::process::chroot(ROOT)?;
    rustix::process::chdir("/")?;
    move_into_link_name_space(spaces.user.as_fd(), Some(LinkNameSpaceType::User))?;
    rustix::thread::set_thread_gid(Gid::ROOT)?;
    rustix::thread::set_thread_uid(Uid::ROOT)?;
    base::limit_memory()?;
    // Fail now, rather than when an instance is launched from the image.
    base::check_start()?;
    write(Path::new("/"), Path::new(""), File::from(archive))
}

/// Writes one file of the directory `top`, with everything below it, or, with an empty name,
/// everything below `top`. Each directory comes before what is in it.
pub(super) fn write(top: &Path, name: &Path, archive: impl Write) -> io::Result<()> {
    let mut builder = Builder::new(BufWriter::with_capacity(256 << 10, archive));
    builder.follow_symlinks(false);
    let mut hard_links = BTreeMap::new();
    let mut directories = vec![name.to_owned()];
    if !name.as_os_str().is_empty() {
        let from = top.join(name);
        let metadata = fs::symlink_metadata(&from)?;
        add(&mut builder, &from, name, &metadata, &mut hard_links)?;
        if !metadata.is_dir() {
            directories.clear();
        }
    }
    while let Some(directory) = directories.pop() {
        let entries = fs::read_dir(top.join(&directory))?;
        let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        let mut names = names?;
        // The same files give the same archive, which is stored once.
        names.sort();
        for name in names {
            let path = directory.join(name);
            let explain = |error: io::Error| {
                let text = format!("cannot pack `{}`: {error}", path.display());
                io::Error::new(error.kind(), text)
            };
            let from = top.join(&path);
            let metadata = fs::symlink_metadata(&from).map_err(explain)?;
            add(&mut builder, &from, &path, &metadata, &mut hard_links).map_err(explain)?;
            if metadata.is_dir() {
                directories.push(path);
            }
        }
    }
    builder.into_inner()?.flush()
}

/// Adds the file at `from` under the name `path`. `hard_links` maps device and inode to the first
/// name of each file that has several, so that later names become links.
fn add(
    builder: &mut Builder<impl Write>,
    from: &Path,
    path: &Path,
    metadata: &Metadata,
    hard_links: &mut BTreeMap<(u64, u64), PathBuf>,
) -> io::Result<()> {
    let kind = metadata.file_type();
    // Sockets are useless without their listener, and each container gets the standard devices.
    if kind.is_socket() || kind.is_char_device() || kind.is_block_device() {
        return Ok(());
    }
    let mut header = Header::new_gnu();
    header.set_metadata(metadata);
    header.set_size(0);
    if kind.is_file() && metadata.nlink() > 1 {
        let first = hard_links.entry((metadata.dev(), metadata.ino()));
        let first = first.or_insert_with(|| path.to_owned());
        if first != path {
            header.set_entry_type(EntryType::Link);
            return builder.append_link(&mut header, path, first);
        }
    }
    if !kind.is_symlink() {
        let records = attributes::records(from)?;
        let records = records
            .iter()
            .map(|(key, value)| (&key[..], value.as_bytes()));
        builder.append_pax_extensions(records)?;
    }
    if kind.is_fifo() {
        // The `tar` crate would name a FIFO by its source path.
        header.set_entry_type(EntryType::Fifo);
        return builder.append_data(&mut header, path, io::empty());
    }
    builder.append_path_with_name(from, path)
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::{FileExt, PermissionsExt, chown, symlink};

    use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, mknodat};

    use super::*;

    /// A tree with one of each kind, made by root.
    fn plant(top: &Path) -> io::Result<()> {
        let deep = top.join("a".repeat(80)).join("b".repeat(80));
        fs::create_dir_all(&deep)?;
        fs::write(deep.join("file"), "text")?;
        fs::hard_link(deep.join("file"), top.join("twin"))?;
        symlink("/nowhere", top.join("link"))?;
        chown(top.join("twin"), Some(1000), Some(65_533))?;
        fs::set_permissions(top.join("twin"), fs::Permissions::from_mode(0o4751))?;
        let pipe = top.join("pipe");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::empty(), 0)?;
        chown(&pipe, Some(7), Some(8))?;
        fs::set_permissions(&pipe, fs::Permissions::from_mode(0o620))?;
        let sparse = File::create(top.join("sparse"))?;
        sparse.write_all_at(b"far", 1 << 30)?;
        sparse.set_len(2 << 30)?;
        lsetxattr(&deep, "user.a=b c", b"1\n2\0", XattrFlags::empty())?;
        lsetxattr(top.join("twin"), "user.x", b"", XattrFlags::empty())?;
        // Version 2, `CAP_NET_RAW`, effective.
        let capability = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let name = "security.capability";
        Ok(lsetxattr(
            top.join("sparse"),
            name,
            &capability,
            XattrFlags::empty(),
        )?)
    }

    #[test]
    #[ignore = "tests/run"]
    fn what_is_packed_and_unpacked_is_the_same() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
        plant(from.path()).expect("planted");
        let mut archive = Vec::new();
        write(from.path(), Path::new(""), &mut archive).expect("packed");
        assert!(archive.len() < 100_000, "{} bytes", archive.len());
        assert!(nube_disk::format::is_archive(&archive));
        base::unpack(&archive[..], to.path()).expect("unpacked");
        let mut again = Vec::new();
        write(to.path(), Path::new(""), &mut again).expect("packed again");
        // Directories have the time when they were unpacked.
        assert_eq!(again.len(), archive.len());

        let of = |name: &str| fs::symlink_metadata(to.path().join(name)).expect(name);
        let twin = of("twin");
        let pipe = of("pipe");
        let sparse = of("sparse");
        assert_eq!((twin.nlink(), twin.uid(), twin.gid()), (2, 1000, 65_533));
        assert_eq!(twin.mode() & 0o7777, 0o4751);
        assert!(pipe.file_type().is_fifo());
        assert_eq!((pipe.uid(), pipe.gid(), pipe.mode() & 0o777), (7, 8, 0o620));
        assert_eq!(sparse.len(), 2 << 30);
        assert!(sparse.blocks() < 100, "{}", sparse.blocks());
        let mut value = [0; 32];
        let deep = to.path().join("a".repeat(80)).join("b".repeat(80));
        let length = lgetxattr(&deep, "user.a=b c", &mut value[..]).expect("an attribute");
        assert_eq!(&value[..length], b"1\n2\0");
        let name = "security.capability";
        let length = lgetxattr(to.path().join("sparse"), name, &mut value[..]);
        assert_eq!(length.expect("a capability"), 20);
    }
}
