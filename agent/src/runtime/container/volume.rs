//! Mounts volumes in containers, at their start and while they run.
//!
//! A volume is an ext4 file system that the shim's namespace has at `/tmp/volumes/HEX`, idmapped to
//! the container's users. The file `HEX.path` beside it is written last, and names the place where
//! the container has a bind mount of it. crun makes that mount at each start, and the agent makes
//! it for a container that is running.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;

use nube_types::VolumeId;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use serde_json::{Value, json};

use super::namespaces::{Spaces, UIDS};
use super::{Order, disk, freeze, grow, root, speed};
use crate::host::process::{self, Run};
use crate::host::unless_absent;
use crate::sandbox::Host;
use crate::volume::Disk;

const TOP: &str = crate::sandbox::read_only::VOLUMES;
/// A container's links are followed, but not out of its root file system.
const IN_ROOT: ResolveFlags = ResolveFlags::IN_ROOT
    .union(ResolveFlags::NO_MAGICLINKS)
    .union(ResolveFlags::NO_XDEV);
/// Positions of the fields in a line of `mountinfo`.
const DEVICE_FIELD: usize = 2;
const MOUNT_POINT_FIELD: usize = 4;

pub fn mount_point(id: VolumeId) -> String {
    format!("{TOP}/{}", id.hex())
}

/// Returns the path of the file that names the volume's mount point in the container.
fn path_file(id: VolumeId) -> String {
    mount_point(id) + ".path"
}

/// The volumes of the shim whose root is `prefix`, with their paths in the container.
pub fn mounted(prefix: &str) -> io::Result<Vec<(VolumeId, String)>> {
    let entries = match fs::read_dir(format!("{prefix}{TOP}")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut volumes = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(".path"));
        if let Some(id) = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
            volumes.push((VolumeId(id), fs::read_to_string(entry.path())?));
        }
    }
    Ok(volumes)
}

/// Mounts the order's volumes. Runs in the shim, before the container starts.
pub fn mount_all(order: &Order, user: BorrowedFd<'_>) -> io::Result<()> {
    fs::create_dir(TOP)?;
    root::mount("tmpfs", TOP, "tmpfs", MountFlags::NODEV, "mode=0711")?;
    // An unmount must reach the copy of this namespace in which crun runs.
    rustix::mount::mount_change(TOP, MountPropagationFlags::SHARED)?;
    for (id, number, path, is_root) in &order.volumes {
        // SAFETY: the agent gave this number for this alone.
        let file = unsafe { File::from_raw_fd(*number) };
        mount(*id, (&file, *is_root), path, (user, order.first_uid))?;
        let top = open_directory(CWD, root::ROOT, ResolveFlags::empty())?;
        match open_directory(top, path, IN_ROOT) {
            Ok(folder) => take_owner(File::open(mount_point(*id))?, folder, order.first_uid)?,
            // crun creates it, or says why it cannot.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A volume that is still as it was formatted takes the owner and mode of the folder it covers.
fn take_owner(volume: impl AsFd, folder: impl AsFd, first_uid: u32) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let top = rustix::fs::openat(volume, ".", flags, Mode::empty())?;
    let stat = rustix::fs::fstat(&top)?;
    let folder = rustix::fs::fstat(folder)?;
    let is_owned_by_root = stat.st_uid == first_uid && stat.st_gid == first_uid;
    let has_default_mode = stat.st_mode & 0o7777 == 0o755;
    // An empty directory lists only two entries, `.` and `..`.
    let is_new =
        is_owned_by_root && has_default_mode && rustix::fs::Dir::read_from(&top)?.nth(2).is_none();
    let is_mapped = |id: u32| {
        id.checked_sub(first_uid)
            .is_some_and(|offset| offset < UIDS)
    };
    if is_new && is_mapped(folder.st_uid) && is_mapped(folder.st_gid) {
        let user = Uid::from_raw(folder.st_uid);
        let group = Gid::from_raw(folder.st_gid);
        rustix::fs::fchown(&top, Some(user), Some(group))?;
        rustix::fs::fchmod(&top, Mode::from_raw_mode(folder.st_mode))?;
    }
    Ok(())
}

/// Adds the bind mounts to the OCI configuration.
pub fn add_binds(config: &mut Value) -> io::Result<()> {
    let bind = |(id, path): (VolumeId, String)| {
        let options = ["bind", "rw", "nosuid", "nodev"];
        json!({ "destination": path, "type": "bind", "source": mount_point(id), "options": options })
    };
    if let Some(mounts) = config["mounts"].as_array_mut() {
        mounts.extend(mounted("")?.into_iter().map(bind));
    }
    Ok(())
}

/// Mounts a volume for the container's users, and records its `path` in the container. Runs in the
/// shim's namespace. `is_root` means that the file is the root disk of some container.
fn mount(
    id: VolumeId,
    (file, is_root): (&File, bool),
    path: &str,
    (user, first_uid): (BorrowedFd<'_>, u32),
) -> io::Result<()> {
    let at = mount_point(id);
    fs::create_dir_all(&at)?;
    let (device, name) = disk::attach(file.as_fd(), false)?;
    root::mount(
        &name,
        &at,
        "ext4",
        MountFlags::NODEV | MountFlags::NOSUID,
        "",
    )?;
    drop(device);
    // Databases refuse a data directory that is not empty. It stays if e2fsck has put files in it.
    match rustix::fs::rmdir(format!("{at}/lost+found")) {
        Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY | Errno::NOTDIR) => {}
        Err(error) => return Err(error.into()),
    }
    match is_root {
        true => root::show_changes(&at, first_uid)?,
        false => root::remount_idmapped(&at, user)?,
    }
    fs::write(format!("{at}.part"), path)?;
    fs::rename(format!("{at}.part"), path_file(id))
}

/// Runs in the shim's namespace.
fn unmount(id: VolumeId) -> io::Result<()> {
    unless_absent(fs::remove_file(path_file(id)))?;
    match rustix::mount::unmount(mount_point(id), UnmountFlags::empty()) {
        // Absent, or not a mount point.
        Ok(()) | Err(Errno::NOENT | Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Runs `work` on a new thread in a mount namespace, with that namespace's root.
fn in_namespace<T: Send>(
    namespace: &File,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // SAFETY: only the root and working directory of this new thread become its own.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
            rustix::process::umask(Mode::from_raw_mode(0o022));
            work()
        });
        thread
            .join()
            .map_err(|_| io::Error::other("the work in a container panicked"))?
    })
}

/// The container's own mount namespace, and the text of its `mountinfo`.
struct Container {
    namespace: File,
    mounts: String,
}

/// The agent's handle on a running container.
pub struct Shim {
    run: Run,
    boot_id: String,
    namespace: File,
}

impl Shim {
    pub fn open(host: &Host, run: &Run) -> io::Result<Self> {
        let shim = Self {
            run: run.clone(),
            boot_id: host.boot_id.clone(),
            namespace: File::open(format!("/proc/{}/ns/mnt", run.pid))?,
        };
        // Also proves that the namespace is not that of a process that has reused the pid.
        match freeze::mount_of(run, &host.boot_id, TOP) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(
                "an older agent has started the container; reboot it first",
            )),
            opened => opened.map(|_| shim),
        }
    }

    /// `None` between two runs of an application.
    fn container(&self) -> io::Result<Option<Container>> {
        let first = process::child_of(self.run.pid, |_| true);
        let Some(init) = first.and_then(|first| process::child_of(first, process::is_first)) else {
            return Ok(None);
        };
        let container = Container {
            namespace: File::open(format!("/proc/{init}/ns/mnt"))?,
            mounts: String::from_utf8_lossy(&fs::read(format!("/proc/{init}/mountinfo"))?)
                .into_owned(),
        };
        // Looking the init up again shows that its pid was not reused while the files were opened.
        let is_same =
            first.and_then(|first| process::child_of(first, process::is_first)) == Some(init);
        // Until crun has changed its root, it still sees the shim's mounts.
        let has_root = !container
            .mounts
            .lines()
            .any(|line| line.split(' ').nth(MOUNT_POINT_FIELD) == Some(root::DISK));
        match is_same && has_root {
            true => Ok(Some(container)),
            false => Err(io::Error::other("the container is starting")),
        }
    }

    /// The mount in the shim's namespace, if it is complete.
    fn find(&self, id: VolumeId) -> io::Result<Option<File>> {
        let is_mounted = fs::exists(format!("/proc/{}/root{}", self.run.pid, path_file(id)))?;
        let open = || freeze::mount_of(&self.run, &self.boot_id, &mount_point(id));
        is_mounted.then(open).transpose()
    }

    /// Mounts the volume unless it is mounted, and applies its size and limits. Blocks.
    pub fn attach(&self, disk: &Disk, first_uid: u32, cgroup: Option<&Path>) -> io::Result<()> {
        let spec = &disk.spec;
        let open = || File::options().read(true).write(true).open(&disk.file);
        let mounted = match disk.user.slot {
            None => freeze::disk_of(&self.run, &self.boot_id)?,
            Some(_) => self.mount(disk, first_uid)?,
        };
        let device = disk::attached(open()?.as_fd())?;
        let device = device.ok_or_else(|| {
            io::Error::other("its Ceph daemon was restarted; reboot the container")
        })?;
        speed::limit_to(
            &device.path,
            cgroup,
            u64::from(spec.mib_per_s) << 20,
            spec.iops.into(),
        )?;
        if grow::is_smaller(&open()?, spec.size_mib)? {
            grow::running(&disk.file, &mounted, spec.size_mib).map_err(|error| {
                io::Error::other(format!(
                    "it cannot grow while mounted ({error}); it grows when the container stops"
                ))
            })?;
        }
        Ok(())
    }

    /// Mounts a data volume in the shim's namespace, and then in the running container. Skips each
    /// step that is already done. Returns the mount in the shim's namespace.
    fn mount(&self, disk: &Disk, first_uid: u32) -> io::Result<File> {
        let id = disk.spec.id;
        let path = disk.user.path.as_str();
        if self.find(id)?.is_none() {
            let user = Spaces::create(first_uid)?.user;
            in_namespace(&self.namespace, || unmount(id))?;
            grow::resting(&disk.file, disk.spec.size_mib)?;
            let file = File::options().read(true).write(true).open(&disk.file)?;
            let file = (&file, disk.spec.is_container_root());
            in_namespace(&self.namespace, || {
                mount(id, file, path, (user.as_fd(), first_uid))
            })?;
        }
        let mounted = self.find(id)?.ok_or(io::ErrorKind::NotFound)?;
        let device = rustix::fs::fstat(&mounted)?.st_dev;
        if let Some(container) = self
            .container()?
            .filter(|container| container.mount_points_of(device).is_empty())
        {
            // A detached copy of the mount can be carried from one namespace into the other.
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let tree = in_namespace(&self.namespace, || {
                Ok(rustix::mount::open_tree(CWD, mount_point(id), flags)?)
            })?;
            in_namespace(&container.namespace, || {
                let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH
                    | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
                let folder = make_directory(path, first_uid)?;
                take_owner(&mounted, &folder, first_uid)?;
                Ok(rustix::mount::move_mount(&tree, "", folder, "", flags)?)
            })?;
        }
        Ok(mounted)
    }

    /// Fails while a process of the container uses the volume. Blocks.
    pub fn detach(&self, id: VolumeId) -> io::Result<()> {
        if let Some(mounted) = self.find(id)? {
            let device = rustix::fs::fstat(&mounted)?.st_dev;
            drop(mounted);
            if let Some(container) = self.container()? {
                for place in container.mount_points_of(device) {
                    in_namespace(&container.namespace, || {
                        unmount_in_container(&place, device)
                    })?;
                }
            }
        }
        in_namespace(&self.namespace, || unmount(id))
    }
}

impl Container {
    /// The mount points of a device. The container may have renamed the directories above them.
    fn mount_points_of(&self, device: u64) -> Vec<String> {
        let number = format!(
            "{}:{}",
            rustix::fs::major(device),
            rustix::fs::minor(device)
        );
        let place = |line: &str| {
            let fields: Vec<&str> = line.split(' ').collect();
            if *fields.get(DEVICE_FIELD)? != number {
                return None;
            }
            let place = *fields.get(MOUNT_POINT_FIELD)?;
            // The kernel writes these characters as octal escapes.
            let escapes = [
                ("\\040", " "),
                ("\\011", "\t"),
                ("\\012", "\n"),
                ("\\134", "\\"),
            ];
            Some(
                escapes
                    .iter()
                    .fold(place.to_owned(), |text, (from, to)| text.replace(from, to)),
            )
        };
        self.mounts.lines().filter_map(place).collect()
    }
}

fn open_directory(at: impl AsFd, path: &str, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::openat2(at, path, flags, Mode::empty(), resolve)
}

/// Creates a directory and its missing parents for the container's root user, and opens it. Runs
/// in the container's namespace.
fn make_directory(path: &str, first_uid: u32) -> io::Result<OwnedFd> {
    let top = open_directory(CWD, "/", ResolveFlags::empty())?;
    let mut parent = top.try_clone()?;
    let mut so_far = String::new();
    for name in path.split('/').skip(1) {
        so_far = format!("{so_far}/{name}");
        match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755)) {
            Ok(()) => {
                let user = Uid::from_raw(first_uid);
                let group = Gid::from_raw(first_uid);
                rustix::fs::chownat(
                    &parent,
                    name,
                    Some(user),
                    Some(group),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        parent = open_directory(&top, &so_far, IN_ROOT).map_err(|error| {
            io::Error::other(format!(
                "`{so_far}` is not a directory of the container's disk: {error}"
            ))
        })?;
    }
    Ok(parent)
}

/// Unmounts `place` if it is still a mount of this device. Runs in the container's namespace, where
/// the container could swap a directory for a link to another of its mounts.
fn unmount_in_container(place: &str, device: u64) -> io::Result<()> {
    let (parent, name) = place.rsplit_once('/').ok_or(io::ErrorKind::InvalidData)?;
    rustix::process::fchdir(open_directory(
        CWD,
        &format!("{parent}/"),
        ResolveFlags::NO_SYMLINKS,
    )?)?;
    if rustix::fs::lstat(name)?.st_dev != device {
        return Err(io::Error::other("its mount point has changed"));
    }
    rustix::mount::unmount(name, UnmountFlags::NOFOLLOW).map_err(|error| match error {
        Errno::BUSY => io::Error::other(
            "a process of the container is using it; end that, or stop the instance",
        ),
        error => error.into(),
    })
}
