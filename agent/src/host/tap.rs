//! Opens tap devices in the calling thread's namespace. That of a VM's port is persistent, so that a
//! restarted VM keeps its tap, route and rules.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use rustix::process::{PidfdGetfdFlags, pidfd_getfd};
use rustix::thread::UnshareFlags;

use super::namespace;

const TUNSETIFF: libc::Ioctl = 0x4004_54ca;
const TUNSETPERSIST: libc::Ioctl = 0x4004_54cb;
const TUNSETTXFILTER: libc::Ioctl = 0x4004_54d1;
const TUNGETIFF: libc::Ioctl = 0x8004_54d2;
const TUNSETQUEUE: libc::Ioctl = 0x4004_54d9;
const IFF_ATTACH_QUEUE: u16 = 0x0200;
const IFF_TAP: u16 = 0x0002;
const IFF_MULTI_QUEUE: u16 = 0x0100;
const IFF_PERSIST: u16 = 0x0800;
const IFF_NO_PI: u16 = 0x1000;
/// Frames carry a virtio header: the guest may hand over large segments.
const IFF_VNET_HDR: u16 = 0x4000;

#[repr(C)]
struct InterfaceRequest {
    name: [u8; 16],
    flags: u16,
    padding: [u8; 22],
}

/// Opens the tap of this name, making it when it is absent. The descriptor is
/// one queue: the device refuses a second one while the first is open.
pub fn open(name: &str) -> io::Result<OwnedFd> {
    open_with(name, 0)
}

/// Fails with `EINVAL` if the tap was made for one queue and now needs several, or the reverse.
pub fn open_queues(name: &str, queues: u32) -> io::Result<Vec<OwnedFd>> {
    let flags = if queues > 1 { IFF_MULTI_QUEUE } else { 0 };
    (0..queues).map(|_| open_with(name, flags)).collect()
}

/// Creates a tap that ends with its descriptor.
pub fn open_transient(name: &str) -> io::Result<OwnedFd> {
    attach(name, 0).map(OwnedFd::from)
}

fn open_with(name: &str, flags: u16) -> io::Result<OwnedFd> {
    let file = attach(name, flags)?;
    set_persistent(&file)?;
    Ok(file.into())
}

fn attach(name: &str, flags: u16) -> io::Result<File> {
    // The name's field has 16 bytes, and must end with a zero.
    if name.is_empty() || name.len() > 15 {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    let mut request = InterfaceRequest {
        name: [0; 16],
        flags: IFF_TAP | IFF_NO_PI | IFF_VNET_HDR | flags,
        padding: [0; 22],
    };
    request.name[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: the file is /dev/net/tun, for which TUNSETIFF reads and writes
    // one `struct ifreq` (40 bytes, as `InterfaceRequest`) that outlives the call.
    let code = unsafe { libc::ioctl(file.as_raw_fd(), TUNSETIFF, &raw mut request) };
    if code < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(file)
}

/// A tap in an anonymous network namespace. It is not connected to anything, and is destroyed when
/// its descriptor is closed.
pub async fn without_network(queues: u32) -> io::Result<Vec<OwnedFd>> {
    let open_tap = move || {
        // SAFETY: only the network namespace of this new thread changes; descriptors stay
        // shared with the process.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
        open_queues("alone", queues)
    };
    namespace::run_in(None, open_tap).await
}

fn set_persistent(file: &File) -> io::Result<()> {
    // SAFETY: TUNSETPERSIST takes an integer, no memory.
    let code = unsafe { libc::ioctl(file.as_raw_fd(), TUNSETPERSIST, 1_usize) };
    if code < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// While a tap is blocked, it drops the frames for its guest, after packet sockets have seen them.
/// The setting outlives the descriptors.
pub fn set_blocked(queues: &[OwnedFd], is_blocked: bool) -> io::Result<()> {
    let queue = queues.first().ok_or(io::ErrorKind::NotFound)?;
    // This is a `struct tun_filter`: flags, a count, and that many addresses that pass. Nobody has
    // this address.
    let filter: [u16; 5] = [0, is_blocked.into(), 0, 0, 0];
    // SAFETY: reads the 10 bytes of `filter` at most.
    match unsafe { libc::ioctl(queue.as_raw_fd(), TUNSETTXFILTER, filter.as_ptr()) } {
        ..0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Duplicates a queue for a new QEMU, which expects it to be enabled.
pub fn pass_on(queue: &OwnedFd) -> io::Result<OwnedFd> {
    let request = InterfaceRequest {
        name: [0; 16],
        flags: IFF_ATTACH_QUEUE,
        padding: [0; 22],
    };
    // SAFETY: reads one `struct ifreq`.
    if unsafe { libc::ioctl(queue.as_raw_fd(), TUNSETQUEUE, &raw const request) } < 0 {
        let error = io::Error::last_os_error();
        // `EINVAL` means that the queue is enabled already.
        if error.raw_os_error() != Some(libc::EINVAL) {
            return Err(error);
        }
    }
    queue.try_clone()
}

/// Duplicates the queues that a process has open of its persistent tap, in their order.
pub fn borrow(pid: u32, pidfd: std::os::fd::BorrowedFd<'_>) -> io::Result<Vec<OwnedFd>> {
    let mut queues = std::collections::BTreeMap::new();
    let is_tap =
        |path| std::fs::read_link(path).is_ok_and(|target| target.as_os_str() == "/dev/net/tun");
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let entry = entry?;
        if is_tap(entry.path())
            && let Ok(number) = entry.file_name().to_string_lossy().parse()
        {
            let queue = pidfd_getfd(pidfd, number, PidfdGetfdFlags::empty())?;
            if is_persistent(&queue)? {
                queues.insert(number, queue);
            }
        }
    }
    Ok(queues.into_values().collect())
}

fn is_persistent(queue: &OwnedFd) -> io::Result<bool> {
    let mut request = InterfaceRequest {
        name: [0; 16],
        flags: 0,
        padding: [0; 22],
    };
    // SAFETY: writes one `struct ifreq`, which outlives the call.
    match unsafe { libc::ioctl(queue.as_raw_fd(), TUNGETIFF, &raw mut request) } {
        ..0 => Err(io::Error::last_os_error()),
        _ => Ok(request.flags & IFF_PERSIST != 0),
    }
}

/// Opens the device for one queue of vhost-net.
pub fn open_vhost() -> io::Result<OwnedFd> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/vhost-net");
    device.map(OwnedFd::from)
}
