//! Mounts a container's root: an overlay of its own disk on the image's file system. The mounts
//! exist only in the shim's mount namespace.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
};

use super::namespaces::{Spaces, UIDS};
use super::{disk, speed};

/// A tmpfs that covers the host's directory for the shim alone. All other paths are below it.
pub const TOP: &str = "/tmp";
/// The finished root.
pub const ROOT: &str = "/tmp/root";
/// The unmodified image.
pub const BASE: &str = "/tmp/base";
/// Files that stand for some of `/proc`, so that a container sees its own size (`view.rs`).
pub const VIEW: &str = "/tmp/view";
/// The file system of its own disk.
pub const DISK: &str = crate::sandbox::read_only::DISK;
/// Where cgroups of version 2 are mounted beside those of version 1. `crun` refuses hosts
/// with both, and containers are limited by version 1 there.
const HYBRID: &str = "/sys/fs/cgroup/unified";

/// The name of the program that most systems start first.
pub const SYSTEMD: &str = "systemd";

/// `struct mount_attr`.
#[repr(C)]
struct Attributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;

/// Keeps new mounts in this namespace. The host's unmounts still propagate here, or their devices
/// would never become free.
pub fn keep_mounts_here() -> io::Result<()> {
    let flags = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    Ok(rustix::mount::mount_change("/", flags)?)
}

pub struct Layers<'a> {
    /// The image's file system.
    pub base: BorrowedFd<'a>,
    /// The container's own disk.
    pub disk: BorrowedFd<'a>,
    /// The user namespace whose users the files belong to.
    pub user: BorrowedFd<'a>,
    /// User id on the host of the container's root.
    pub first_uid: u32,
    /// Its cgroup of version 2, if the host has any.
    pub cgroup: Option<&'a Path>,
    /// False for a copy that only the agent reads.
    pub is_limited: bool,
}

/// Mounts everything. The caller has a mount namespace of its own.
pub fn build(layers: &Layers<'_>) -> io::Result<()> {
    keep_mounts_here()?;
    // The container's users may traverse this directory, but not list it.
    mount("tmpfs", TOP, "tmpfs", MountFlags::NODEV, "mode=0711")?;
    for path in [ROOT, BASE, DISK, VIEW] {
        fs::create_dir(path)?;
    }
    // The image is the lower layer. Containers share its device, so it has no I/O limit.
    let (device, path) = disk::attach(layers.base, true)?;
    speed::free(&path)?;
    let read_only = MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSUID;
    mount(&path, BASE, "ext4", read_only, "noload")?;
    remount_idmapped(BASE, layers.user)?;
    drop(device);
    // The container's own disk is the upper layer.
    let (device, path) = disk::attach(layers.disk, false)?;
    match layers.is_limited {
        true => speed::limit(&path, layers.cgroup)?,
        false => speed::free(&path)?,
    }
    mount(
        &path,
        DISK,
        "ext4",
        MountFlags::NODEV | MountFlags::NOSUID,
        "",
    )?;
    drop(device);
    let upper = format!("{DISK}/upper");
    let work = format!("{DISK}/work");
    let stored_first_uid = lay_out(DISK, layers.first_uid)?;
    if stored_first_uid != layers.first_uid {
        // The files have the uids of another container. Shift them into this one's range, and keep
        // the host's root, who owns the overlay's work directory.
        let map = format!("{stored_first_uid} {} {UIDS}\n0 0 1\n", layers.first_uid);
        remount_idmapped(DISK, Spaces::with_map(&map)?.user.as_fd())?;
    }
    let options = format!("lowerdir={BASE},upperdir={upper},workdir={work}");
    let flags = MountFlags::NODEV | MountFlags::NOSUID;
    mount("overlay", ROOT, "overlay", flags, &options)?;
    match rustix::mount::unmount(HYBRID, UnmountFlags::DETACH) {
        // Absent, or not a mount point.
        Ok(()) | Err(Errno::NOENT | Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Creates the overlay's directories on a new disk. Returns the first uid of its files: a disk
/// keeps the uids of the container that first had it.
fn lay_out(disk: &str, first_uid: u32) -> io::Result<u32> {
    let upper = format!("{disk}/upper");
    let work = format!("{disk}/work");
    if !fs::exists(&work)? {
        fs::create_dir_all(&upper)?;
        std::os::unix::fs::chown(&upper, Some(first_uid), Some(first_uid))?;
        fs::set_permissions(&upper, Permissions::from_mode(0o755))?;
        // Last: after a crash in between all of it is done again.
        fs::create_dir(&work)?;
    }
    // Round down to the start of the uid range that the owner is in.
    Ok(fs::metadata(&upper)?.uid() / UIDS * UIDS)
}

/// Replaces the mount of another container's disk with the files that that container has written.
/// The disk's top stays out of reach, because [`build`] follows its entries as root.
pub(super) fn show_changes(disk: &str, first_uid: u32) -> io::Result<()> {
    let map = format!("{} {first_uid} {UIDS}\n", lay_out(disk, first_uid)?);
    let users = Spaces::with_map(&map)?.user;
    replace(disk, &format!("{disk}/upper"), users.as_fd())
}

/// Unmounts the disk, so that the next shim finds it free. An agent that is copying or growing the
/// disk releases it a little later.
pub fn release() -> io::Result<()> {
    for path in [ROOT, DISK, BASE] {
        rustix::mount::unmount(path, UnmountFlags::DETACH)?;
    }
    Ok(())
}

pub(super) fn mount(
    source: &str,
    to: &str,
    kind: &str,
    flags: MountFlags,
    data: &str,
) -> io::Result<()> {
    let data = std::ffi::CString::new(data)?;
    rustix::mount::mount(source, to, kind, flags, Some(data.as_c_str()))
        .map_err(|error| io::Error::other(format!("mount {kind} for the container: {error}")))
}

/// Replaces a mount with an idmapped one, so that the same files serve containers of any uid range.
pub(super) fn remount_idmapped(path: &str, user_namespace: BorrowedFd<'_>) -> io::Result<()> {
    replace(path, path, user_namespace)
}

/// Replaces the mount at `path` with an idmapped one of `directory`.
fn replace(path: &str, directory: &str, user_namespace: BorrowedFd<'_>) -> io::Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = rustix::mount::open_tree(rustix::fs::CWD, directory, flags)?;
    let attributes = Attributes {
        set: MOUNT_ATTR_IDMAP,
        clear: 0,
        propagation: 0,
        user_namespace: u64::from(user_namespace.as_raw_fd().cast_unsigned()),
    };
    // SAFETY: reads one `struct mount_attr` and an empty path, which outlive the call.
    let code = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of::<Attributes>(),
        )
    };
    if code < 0 {
        let error = io::Error::last_os_error();
        let text = format!("create an idmapped mount (needs Linux 5.19): {error}");
        return Err(io::Error::other(text));
    }
    rustix::mount::unmount(path, UnmountFlags::DETACH)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    rustix::mount::move_mount(&tree, "", rustix::fs::CWD, path, flags)?;
    Ok(())
}

/// Gives a container its own machine-id, if its files hold another one: a copy has that of its
/// source, and an image may have that of its maker. An empty file is left to the system.
pub fn set_machine_id(uuid: &str) -> io::Result<()> {
    let top = rustix::fs::open(ROOT, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let opened = rustix::fs::openat2(&top, "etc/machine-id", flags, Mode::empty(), inside);
    let file = match opened {
        // What the owner has put there instead of a file, or a full disk, must not keep the
        // container from starting.
        Err(
            Errno::NOENT
            | Errno::NOTDIR
            | Errno::ISDIR
            | Errno::LOOP
            | Errno::NXIO
            | Errno::ACCESS
            | Errno::PERM
            | Errno::NAMETOOLONG
            | Errno::NOSPC,
        ) => return Ok(()),
        opened => File::from(opened?),
    };
    let machine_id = uuid.replace('-', "");
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() < machine_id.len() as u64 {
        return Ok(());
    }
    let mut current = vec![0; machine_id.len()];
    file.read_exact_at(&mut current, 0)?;
    if current == machine_id.as_bytes() {
        return Ok(());
    }
    file.write_all_at(format!("{machine_id}\n").as_bytes(), 0)?;
    file.set_len(machine_id.len() as u64 + 1)
}

/// The target of the link `/sbin/init`. The container controls it, so it is resolved inside the
/// root and never followed.
pub fn init_program() -> Option<String> {
    let top = rustix::fs::open(ROOT, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let link = rustix::fs::openat2(
        &top,
        "sbin/init",
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
    );
    let target = rustix::fs::readlinkat(link.ok()?, "", Vec::new()).ok()?;
    Some(target.to_string_lossy().into_owned())
}

/// Whether the system in the root starts with systemd.
pub fn has_systemd() -> bool {
    init_program().is_some_and(|path| path.rsplit('/').next() == Some(SYSTEMD))
}
