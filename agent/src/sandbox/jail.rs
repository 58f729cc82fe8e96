//! Confines QEMU to namespaces and a root that contains only QEMU's own files. An attacker who
//! escapes from a guest into QEMU finds no other process, no network, and no file of the host or of
//! other guests. QEMU works only with inherited descriptors (`runtime::qemu::command_line`).
//!
//! ```text
//!  /usr/bin/qemu-system-x86_64    the program
//!  /lib64  /lib  /usr/lib         libraries and QEMU's modules: of `lib` only the part for
//!                                 this architecture, where a host has one
//!  /usr/share/qemu  …/seabios     firmware
//!  /proc                          this one process
//!  /dev/null  /dev/urandom        the first tells QEMU which file locks the kernel has
//!  /dev/kvm                       only if the guest runs on KVM
//!  /dev/vfio  /pci                only for the host's devices that the guest has
//!  /volumes                       sockets of its Ceph volumes, on a host that has Ceph
//! ```
//!
//! `swtpm` is confined in the same way, and has its state in `/volumes`.
//!
//! These files come from the distribution's packages, are read-only, and reveal only which versions
//! are installed. They stay mounted after the start, because the C library loads some of its parts
//! late, for example when a thread exits.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_ulong};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::ptr::null;

use super::spawn::check;

/// Subdirectory of `lib` with the libraries of this architecture, on Debian and its
/// relatives. What is beside it belongs to other programs.
const ARCHITECTURE: &str = "x86_64-linux-gnu";
/// Firmware, relative to where QEMU is installed.
const FIRMWARE: [&str; 2] = ["share/qemu", "share/seabios"];
/// Stateless devices. Without `/dev/null` QEMU falls back to POSIX locks, and loses a disk's lock
/// when it closes any descriptor of that file.
const DEVICES: [&str; 2] = ["/dev/null", "/dev/urandom"];
/// The new root is mounted over this directory, which every host has. It is covered for
/// this process alone.
const PLACE: &CStr = c"/sys";
/// Where QEMU finds the sockets of its volumes.
pub const SOCKETS: &str = "/volumes";
/// Where QEMU finds a folder for each of its PCI functions, in place of the one in sysfs.
pub const PCI_FUNCTIONS: &str = "/pci";
/// The programs that an import runs. Only the first is required.
pub const CONVERTERS: [&str; 2] = ["/usr/bin/qemu-img", "/usr/bin/sqfs2tar"];
/// For file systems from which nothing is started.
const INERT: c_ulong = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;

/// What a process may see of its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// Everything. Only for a container shim, which creates its own namespaces.
    Host,
    /// Its own program.
    Program,
    /// Its own program, and the device `/dev/kvm`.
    ProgramAndKvm,
    /// Its own program, and it may write to [`SOCKETS`].
    ProgramAndState,
    /// The same, and the [`CONVERTERS`].
    Converters,
}

/// The namespaces and the root of one process, described before the process exists:
/// between fork and exec nothing may be allocated.
#[derive(Debug)]
pub struct Jail {
    /// The program's canonical path, because QEMU looks for its firmware relative to it.
    pub program: PathBuf,
    /// To be created in the new root, parents first. Relative paths.
    directories: Vec<CString>,
    /// To be created in the new root, so that files of the host can be mounted there.
    files: Vec<CString>,
    /// Paths on the host, and where they are mounted in the new root.
    mounts: Vec<(CString, CString)>,
    /// The one of those that is not read-only.
    writable: Option<CString>,
    /// The targets of symbolic links, and where they are in the new root.
    links: Vec<(CString, CString)>,
}

impl Jail {
    /// Finds the files that the program needs on this host.
    pub fn for_program(program: &Path, view: View) -> io::Result<Self> {
        let program = program.canonicalize()?;
        let prefix = program.parent().and_then(Path::parent);
        let prefix = prefix.unwrap_or(Path::new("/usr"));
        // Collect the host's paths that the program may see.
        let mut host_paths = BTreeSet::from([program.clone()]);
        for top in [Path::new("/"), Path::new("/usr"), prefix] {
            let libraries = top.join("lib");
            let for_architecture = libraries.join(ARCHITECTURE);
            host_paths.extend([
                top.join("lib64"),
                if for_architecture.exists() {
                    for_architecture
                } else {
                    libraries
                },
            ]);
        }
        host_paths.extend(FIRMWARE.map(|part| prefix.join(part)));
        host_paths.extend(DEVICES.map(PathBuf::from));
        if view == View::ProgramAndKvm {
            host_paths.insert(PathBuf::from("/dev/kvm"));
        }
        if view == View::Converters {
            host_paths.extend(CONVERTERS.map(PathBuf::from));
        }
        host_paths.retain(|path| path.exists());

        // Each of them needs a mount point in the new root.
        let mut directories = BTreeSet::from([PathBuf::from("/proc")]);
        let mut files = Vec::new();
        for path in &host_paths {
            // The first one is the path itself, the last one the root.
            directories.extend(path.ancestors().skip(1).map(Path::to_owned));
            match path.is_dir() {
                true => drop(directories.insert(path.clone())),
                false => files.push(inside(path)?),
            }
        }
        directories.remove(Path::new("/"));
        let to_mount =
            |path: &PathBuf| Ok((CString::new(path.as_os_str().as_bytes())?, inside(path)?));
        Ok(Self {
            program,
            directories: directories
                .iter()
                .map(|path| inside(path))
                .collect::<io::Result<_>>()?,
            writable: matches!(view, View::ProgramAndState | View::Converters)
                .then(|| inside(Path::new(SOCKETS)))
                .transpose()?,
            files,
            links: Vec::new(),
            mounts: host_paths.iter().map(to_mount).collect::<io::Result<_>>()?,
        })
    }

    /// Adds a directory of the host as [`SOCKETS`]. QEMU needs a path for its sockets, so that it
    /// can connect again after a daemon's restart.
    pub fn with_sockets(mut self, directory: Option<&Path>) -> io::Result<Self> {
        if let Some(directory) = directory {
            let at = inside(Path::new(SOCKETS))?;
            self.directories.push(at.clone());
            self.mounts
                .push((CString::new(directory.as_os_str().as_bytes())?, at));
        }
        Ok(self)
    }

    /// Adds the VFIO groups of these functions. Of a function's folder in sysfs, QEMU reads only the
    /// name of the link to its group.
    pub fn with_pci_functions(mut self, functions: &[(String, u32)]) -> io::Result<Self> {
        if functions.is_empty() {
            return Ok(self);
        }
        self.directories.extend([
            inside(Path::new("/dev/vfio"))?,
            inside(Path::new(PCI_FUNCTIONS))?,
        ]);
        let mut devices = BTreeSet::from(["/dev/vfio/vfio".to_owned()]);
        for (address, group) in functions {
            let folder = Path::new(PCI_FUNCTIONS).join(address);
            self.directories.push(inside(&folder)?);
            self.links.push((
                CString::new(group.to_string())?,
                inside(&folder.join("iommu_group"))?,
            ));
            devices.insert(format!("/dev/vfio/{group}"));
        }
        for device in devices {
            let at = inside(Path::new(&device))?;
            self.files.push(at.clone());
            self.mounts.push((CString::new(device)?, at));
        }
        Ok(self)
    }

    /// Moves this process into the jail. It must be the first process of its pid namespace, and it
    /// must be root. Makes only system calls.
    pub fn enter(&self) -> io::Result<()> {
        let namespaces = libc::CLONE_NEWNS
            | libc::CLONE_NEWNET
            | libc::CLONE_NEWIPC
            | libc::CLONE_NEWUTS
            | libc::CLONE_NEWCGROUP;
        // SAFETY: plain system calls on NUL-terminated strings that outlive them.
        unsafe {
            check(libc::unshare(namespaces))?;
            let hostname = c"machine";
            check(libc::sethostname(hostname.as_ptr(), hostname.count_bytes()))?;
            // What is mounted from here on stays in here.
            mount(None, c"/", None, libc::MS_REC | libc::MS_PRIVATE, None)?;
            let size = c"size=64k,mode=0755";
            mount(Some(c"none"), PLACE, Some(c"tmpfs"), INERT, Some(size))?;
            check(libc::chdir(PLACE.as_ptr()))?;
            self.populate_root()?;
            // The host's root is unmounted as a whole. Otherwise it would still be below
            // this one, and what the host unmounts would not become free.
            let here = c".".as_ptr();
            check(narrow(libc::syscall(libc::SYS_pivot_root, here, here)))?;
            check(libc::umount2(here, libc::MNT_DETACH))?;
            check(libc::chdir(c"/".as_ptr()))
        }
    }

    /// Fills the new root, which is the current directory.
    fn populate_root(&self) -> io::Result<()> {
        // SAFETY: as above.
        unsafe {
            // QEMU runs as a user of its own, who passes through these directories.
            let mask = libc::umask(0o022);
            for path in &self.directories {
                check(libc::mkdir(path.as_ptr(), 0o755))?;
            }
            for path in &self.files {
                check(libc::mknod(path.as_ptr(), libc::S_IFREG | 0o600, 0))?;
            }
            for (target, path) in &self.links {
                check(libc::symlink(target.as_ptr(), path.as_ptr()))?;
            }
            libc::umask(mask);
        }
        for (from, at) in &self.mounts {
            mount(Some(from), at, None, libc::MS_BIND, None)?;
            if self.writable.as_ref() == Some(at) {
                mount(
                    None,
                    at,
                    None,
                    libc::MS_REMOUNT | libc::MS_BIND | INERT,
                    None,
                )?;
                continue;
            }
            // No `NODEV`, because some of the files are devices. The process cannot create others.
            make_read_only(at, libc::MS_NOSUID)?;
        }
        // QEMU reopens some inherited files through `/proc/self/fd`. `subset=pid` hides the host's
        // settings and statistics.
        let flags = INERT | libc::MS_RDONLY;
        let options = c"subset=pid";
        mount(Some(c"proc"), c"proc", Some(c"proc"), flags, Some(options))?;
        make_read_only(c".", INERT)
    }
}

/// A path of the host, relative to the new root.
fn inside(path: &Path) -> io::Result<CString> {
    let path = path.strip_prefix("/").map_err(io::Error::other)?;
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

/// Converts the result of a system call, so that -1 stays -1.
fn narrow(answer: libc::c_long) -> libc::c_int {
    libc::c_int::try_from(answer).unwrap_or(-1)
}

fn make_read_only(at: &CStr, flags: c_ulong) -> io::Result<()> {
    let change = libc::MS_REMOUNT | libc::MS_BIND | libc::MS_RDONLY;
    mount(None, at, None, change | flags, None)
}

fn mount(
    source: Option<&CStr>,
    target: &CStr,
    kind: Option<&CStr>,
    flags: c_ulong,
    options: Option<&CStr>,
) -> io::Result<()> {
    let text = |text: Option<&CStr>| text.map_or(null(), CStr::as_ptr);
    let source = text(source);
    let kind = text(kind);
    let options = text(options);
    // SAFETY: each string is NUL-terminated and outlives the call.
    check(unsafe { libc::mount(source, target.as_ptr(), kind, flags, options.cast()) })
}

#[cfg(test)]
mod test {
    use super::*;

    fn texts(paths: &[CString]) -> Vec<&str> {
        let texts = paths.iter().map(|path| path.to_str().expect("UTF-8"));
        texts.collect()
    }

    #[test]
    fn a_program_sees_its_libraries_and_nothing_of_the_host() {
        // Through a link on most hosts: the jail has the real path.
        let jail = Jail::for_program(Path::new("/bin/sleep"), View::Program).expect("it is there");
        assert_eq!(
            jail.program,
            Path::new("/bin/sleep").canonicalize().expect("there")
        );
        let directories = texts(&jail.directories);
        assert!(directories.contains(&"proc"), "{directories:?}");
        let buffer = ["bin", "dev", "lib", "lib64", "proc", "usr"];
        for path in directories.iter().chain(&texts(&jail.files)) {
            let first = path.split('/').next().expect("a part");
            assert!(buffer.contains(&first), "{path}");
            assert_ne!(*path, "usr/local");
        }
        // Each parent comes before what is in it.
        for (at, path) in directories.iter().enumerate() {
            let parent = path.rsplit_once('/').map(|(parent, _)| parent);
            assert!(
                parent.is_none_or(|parent| directories[..at].contains(&parent)),
                "{path}"
            );
        }
    }

    #[test]
    fn without_the_program_there_is_no_jail() {
        let error =
            Jail::for_program(Path::new("/nonexistent/qemu"), View::Program).expect_err("missing");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
