//! Copies the frames of one network device, and sends them again later.

use std::io;
use std::os::fd::AsRawFd;

use rustix::net::{RecvFlags, netdevice, sockopt};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Each frame starts with a virtio header, which keeps its offloads.
pub const HEADER_BYTES: usize = 10;
const PACKET_VNET_HDR: libc::c_int = 15;
const FRAME_BYTES_MAX: u32 = 66_000;
/// This holds about 4,000 small frames. The kernel allocates only what is queued.
pub(super) const QUEUE_BYTES: usize = 2 << 20;
/// A sample keeps this much of each frame, which covers its headers.
const SAMPLE_BYTES: u32 = 160;
const ETH_P_ALL: u16 = 3;

// These are instructions and an operand of classic BPF.
const LOAD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
const PACKET_TYPE: u32 = 0xffff_f004;

#[derive(Debug)]
pub struct Capture(AsyncFd<Socket>);

fn checked(code: libc::c_int) -> io::Result<()> {
    if code < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Opens a socket in the calling thread's namespace. A sample has the headers of the first frames
/// in both directions. Otherwise it has all frames that the host sends.
pub fn open(device: &str, is_sample: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
    let keep = |bytes| SockFilter::new(RETURN, 0, 0, bytes);
    if is_sample {
        socket.attach_filter(&[keep(SAMPLE_BYTES)])?;
    } else {
        // The filter keeps outgoing frames whole. For others it skips to the last instruction.
        let is_sent = SockFilter::new(JUMP_IF_EQUAL, 0, 1, libc::PACKET_OUTGOING.into());
        socket.attach_filter(&[
            SockFilter::new(LOAD, 0, 0, PACKET_TYPE),
            is_sent,
            keep(FRAME_BYTES_MAX),
            keep(0),
        ])?;
        sockopt::set_socket_recv_buffer_size_force(&socket, QUEUE_BYTES)?;
    }
    switch_on(&socket, PACKET_VNET_HDR)?;
    bind(&socket, device)?;
    Ok(socket)
}

/// Sets a boolean option of a packet socket.
pub(super) fn switch_on(socket: &Socket, option: libc::c_int) -> io::Result<()> {
    let on = 1_i32;
    // SAFETY: reads the 4 bytes of `on`.
    checked(unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            option,
            (&raw const on).cast(),
            4,
        )
    })
}

/// Makes a packet socket get all frames of the device.
pub(super) fn bind(socket: &Socket, device: &str) -> io::Result<()> {
    let address = libc::sockaddr_ll {
        sll_family: rustix::net::AddressFamily::PACKET.as_raw(),
        sll_protocol: ETH_P_ALL.to_be(),
        sll_ifindex: netdevice::name_to_index(socket, device)?.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: reads the 20 bytes of `address`.
    checked(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), 20) })
}

fn receive(socket: &Socket) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(FRAME_BYTES_MAX as usize);
    rustix::net::recv(
        socket,
        rustix::buffer::spare_capacity(&mut frame),
        RecvFlags::empty(),
    )?;
    frame.shrink_to_fit();
    Ok(frame)
}

/// Returns the waiting frames. An error means that there are no more, or that the device is gone.
pub fn queued(socket: &Socket) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(|| receive(socket).ok())
}

/// Closes the socket on another thread, because that waits for tens of milliseconds.
pub fn close(socket: Socket) {
    tokio::task::spawn_blocking(move || drop(socket));
}

impl Capture {
    pub fn new(socket: Socket) -> io::Result<Self> {
        // SAFETY: the socket owns its descriptor, and nothing else can close it.
        Ok(Self(unsafe {
            AsyncFd::register_with_interest(socket, Interest::READABLE)
        }?))
    }

    pub async fn next(&self) -> io::Result<Vec<u8>> {
        self.0.async_io(Interest::READABLE, receive).await
    }

    /// Ends the capture, and sends these frames and then the waiting ones through the device.
    pub fn replay(&self, first: Vec<Vec<u8>>) -> io::Result<()> {
        let socket = self.0.get_ref();
        // A filter that keeps nothing ends the capture.
        socket.attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)])?;
        let sent = first
            .into_iter()
            .chain(queued(socket))
            .map(|frame| socket.send(&frame));
        // Every frame is tried, and the last error is returned.
        sent.filter_map(Result::err).last().map_or(Ok(()), Err)
    }

    pub fn close(self) {
        close(self.0.into_inner());
    }
}
