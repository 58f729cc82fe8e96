//! Writes the frames of a network device as a pcap file, which Wireshark and tcpdump read.

use std::io;
use std::mem::MaybeUninit;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use nube_types::limits::CAPTURE_BYTES_MAX;
use rustix::net::sockopt;
use socket2::{Domain, MaybeUninitSlice, MsgHdrMut, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::capture;

/// The file's first word says that its times are in microseconds.
const MAGIC: u32 = 0xa1b2_c3d4;
/// The format's version 2.4, as two 16-bit numbers.
const VERSION: u32 = 4 << 16 | 2;
const LINK_TYPE_ETHERNET: u32 = 1;
/// A guest may hand over TCP segments of 64 KiB.
const FRAME_BYTES_MAX: u32 = 66_000;
/// A VLAN tag follows the two addresses.
const TAG_AT: usize = 12;

const PACKET_AUXDATA: libc::c_int = 8;
/// The room for a `struct cmsghdr` with a `struct tpacket_auxdata`, and the offsets of fields in it.
const CONTROL_BYTES: usize = 40;
const STATUS_AT: usize = 16;
const LENGTH_AT: usize = 20;
const TAG_VALUE_AT: usize = 32;
const TAG_TYPE_AT: usize = 34;
const STATUS_HAS_TAG: u32 = 1 << 4;

/// Opens a socket for the device in the calling thread's namespace.
pub fn open(device: &str) -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
    sockopt::set_socket_recv_buffer_size_force(&socket, capture::QUEUE_BYTES)?;
    capture::switch_on(&socket, PACKET_AUXDATA)?;
    capture::bind(&socket, device)?;
    Ok(socket)
}

#[derive(Debug)]
pub struct Tap(AsyncFd<Socket>);

impl Tap {
    pub fn new(socket: Socket) -> io::Result<Self> {
        // SAFETY: the socket owns its descriptor, and nothing else can close it.
        Ok(Self(unsafe {
            AsyncFd::register_with_interest(socket, Interest::READABLE)
        }?))
    }

    /// Returns the parts of a file with the frames of this much time, up to the limit of its size.
    pub fn record(self, duration: Duration) -> BoxStream<'static, Bytes> {
        let header = words([MAGIC, VERSION, 0, 0, FRAME_BYTES_MAX, LINK_TYPE_ETHERNET]);
        let records = stream::unfold((self, header.len()), |(tap, written)| async move {
            let record = tap.next().await;
            let written = written + record.len();
            (written <= CAPTURE_BYTES_MAX).then_some((record, (tap, written)))
        });
        let records = records.take_until(tokio::time::sleep(duration));
        stream::iter([header])
            .chain(records)
            .map(Bytes::from)
            .boxed()
    }

    async fn next(&self) -> Vec<u8> {
        loop {
            // The socket reports an error once each time that its device goes down.
            if let Ok(record) = self.0.async_io(Interest::READABLE, receive).await {
                return record;
            }
        }
    }
}

fn words<const COUNT: usize>(words: [u32; COUNT]) -> Vec<u8> {
    words.into_iter().flat_map(u32::to_le_bytes).collect()
}

/// Returns the next frame as a record of the file.
fn receive(socket: &Socket) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(FRAME_BYTES_MAX as usize);
    let mut control = [MaybeUninit::new(0_u8); CONTROL_BYTES];
    let mut buffers = [MaybeUninitSlice::new(frame.spare_capacity_mut())];
    let mut message = MsgHdrMut::new()
        .with_buffers(&mut buffers)
        .with_control(&mut control);
    let received = socket.recvmsg(&mut message, 0)?;
    // SAFETY: the kernel has written this many bytes of the frame, and `control` began as zeros.
    let control = unsafe {
        frame.set_len(received);
        control.map(|byte| byte.assume_init())
    };
    let word = |at: usize| {
        u32::from_ne_bytes([
            control[at],
            control[at + 1],
            control[at + 2],
            control[at + 3],
        ])
    };
    let mut length = word(LENGTH_AT);

    // The kernel has taken the VLAN tag out of the frame.
    if word(STATUS_AT) & STATUS_HAS_TAG != 0 && received >= TAG_AT {
        let in_network_order =
            |at: usize| u16::from_ne_bytes([control[at], control[at + 1]]).to_be_bytes();
        frame.splice(
            TAG_AT..TAG_AT,
            [TAG_TYPE_AT, TAG_VALUE_AT]
                .into_iter()
                .flat_map(in_network_order),
        );
        length += 4;
    }
    frame.truncate(FRAME_BYTES_MAX as usize);

    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let seconds = u32::try_from(now.as_secs()).unwrap_or(u32::MAX);
    let kept = u32::try_from(frame.len()).unwrap_or(FRAME_BYTES_MAX);
    Ok([words([seconds, now.subsec_micros(), kept, length]), frame].concat())
}
