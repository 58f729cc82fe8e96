//! The messages of RFB (RFC 6143). The VM sends pixels with zlib, and the viewer gets them raw. So
//! the viewer has no state of a stream, and can go on with the next one.

use std::io;

use flate2::{Decompress, FlushDecompress};
use tokio::io::{AsyncRead, AsyncReadExt};

pub const VERSION: &[u8; 12] = b"RFB 003.008\n";
pub const SET_PIXEL_FORMAT: u8 = 0;
pub const SET_ENCODINGS: u8 = 2;
pub const UPDATE_REQUEST: u8 = 3;

const RAW: i32 = 0;
const ZLIB: i32 = 6;
pub const DESKTOP_SIZE: i32 = -223;
/// QEMU's key events with scan codes, which work with any keyboard layout.
const EXTENDED_KEYS: i32 = -258;
/// This is above the size of QEMU's largest screen at four bytes per pixel.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const PIXEL_BYTES_MAX: usize = 4;

/// A screen's width and height, as on the wire.
pub type Size = [u8; 4];

pub fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("unexpected VNC {what}"))
}

/// Reads exactly `N` bytes.
pub async fn array<const N: usize>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).await.map(|_| bytes)
}

/// Reads `count` bytes and appends them to `message`. Returns the last four of them, or fewer, as a
/// big-endian number.
async fn read_bytes(
    reader: &mut (impl AsyncRead + Unpin),
    message: &mut Vec<u8>,
    count: usize,
) -> io::Result<usize> {
    let start = message.len();
    if start + count > MESSAGE_BYTES_MAX {
        return Err(invalid("message length"));
    }
    message.resize(start + count, 0);
    reader.read_exact(&mut message[start..]).await?;
    let last = &message[start + count.saturating_sub(4)..];
    Ok(last
        .iter()
        .fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

/// The shape of a part of a message: a fixed part, a count, and that many items.
#[derive(Clone, Copy)]
pub struct Layout {
    fixed_bytes: usize,
    count_bytes: usize,
    item_bytes: usize,
}

impl Layout {
    /// The pixel format and the name, which follow the screen's size in `ServerInit`.
    pub const SERVER_INIT: Self = Self {
        fixed_bytes: 16,
        count_bytes: 4,
        item_bytes: 1,
    };
    const SET_ENCODINGS: Self = Self {
        fixed_bytes: 1,
        count_bytes: 2,
        item_bytes: 4,
    };
    const CLIPBOARD: Self = Self {
        fixed_bytes: 3,
        count_bytes: 4,
        item_bytes: 1,
    };
    const COLOR_MAP: Self = Self {
        fixed_bytes: 3,
        count_bytes: 2,
        item_bytes: 6,
    };
    const ZLIB_DATA: Self = Self {
        fixed_bytes: 0,
        count_bytes: 4,
        item_bytes: 1,
    };

    fn fixed(fixed_bytes: usize) -> Self {
        Self {
            fixed_bytes,
            count_bytes: 0,
            item_bytes: 0,
        }
    }
}

/// Reads a part with this layout and appends it to `message`.
pub async fn read_part(
    reader: &mut (impl AsyncRead + Unpin),
    message: &mut Vec<u8>,
    layout: Layout,
) -> io::Result<()> {
    read_bytes(reader, message, layout.fixed_bytes).await?;
    let count = read_bytes(reader, message, layout.count_bytes).await?;
    read_bytes(reader, message, count * layout.item_bytes)
        .await
        .map(drop)
}

/// Reads the viewer's next message. It skips the clipboard, which no guest receives.
pub async fn from_viewer(viewer: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    const KEY: u8 = 4;
    const POINTER: u8 = 5;
    const CLIPBOARD: u8 = 6;
    const EXTENDED_KEY: u8 = 255;
    loop {
        let mut message = vec![viewer.read_u8().await?];
        // The sizes are those of RFC 6143, section 7.5, without the type byte.
        let layout = match message[0] {
            SET_PIXEL_FORMAT => Layout::fixed(19),
            SET_ENCODINGS => Layout::SET_ENCODINGS,
            UPDATE_REQUEST => Layout::fixed(9),
            KEY => Layout::fixed(7),
            POINTER => Layout::fixed(5),
            CLIPBOARD => Layout::CLIPBOARD,
            EXTENDED_KEY => Layout::fixed(11),
            _ => return Err(invalid("message of the viewer")),
        };
        read_part(viewer, &mut message, layout).await?;
        if message[0] != CLIPBOARD {
            return Ok(message);
        }
    }
}

/// Whether a `SetEncodings` message lists `encoding`.
pub fn lists_encoding(message: &[u8], encoding: i32) -> bool {
    // The header and each encoding have four bytes.
    message
        .chunks(4)
        .skip(1)
        .any(|listed| listed == encoding.to_be_bytes())
}

/// Returns the `SetEncodings` message that the VM gets in place of the viewer's.
pub fn encodings(viewer_message: &[u8]) -> Vec<u8> {
    let mut encodings = vec![ZLIB, DESKTOP_SIZE, EXTENDED_KEYS];
    encodings.retain(|encoding| *encoding == ZLIB || lists_encoding(viewer_message, *encoding));
    let header = [SET_ENCODINGS, 0, 0, encodings.len() as u8].into_iter();
    header
        .chain(encodings.into_iter().flat_map(i32::to_be_bytes))
        .collect()
}

/// Returns an update that changes the size of the viewer's screen.
pub fn resize(size: Size) -> Vec<u8> {
    // The header announces one rectangle, which has a position, a size and an encoding.
    [[0, 0, 0, 1], [0; 4], size, DESKTOP_SIZE.to_be_bytes()].concat()
}

/// Reads the VM's next message. Returns it for the viewer, with the screen's new size if any.
pub async fn from_vm(
    vm: &mut (impl AsyncRead + Unpin),
    zlib: &mut Decompress,
) -> io::Result<(Vec<u8>, Option<Size>)> {
    const UPDATE: u8 = 0;
    const COLOR_MAP: u8 = 1;
    let mut message = vec![vm.read_u8().await?];
    let mut size = None;
    // An update has a byte of padding, and then the number of rectangles in 16 bits.
    let rectangles = match message[0] {
        UPDATE => read_bytes(vm, &mut message, 3).await? & 0xffff,
        COLOR_MAP => read_part(vm, &mut message, Layout::COLOR_MAP)
            .await
            .map(|()| 0)?,
        _ => return Err(invalid("message of the VM")),
    };
    for _ in 0..rectangles {
        // A rectangle's header ends with its width and height, of 16 bits each.
        let sides = read_bytes(vm, &mut message, 8).await?;
        let encoding = vm.read_i32().await?;
        message.extend(if encoding == ZLIB { RAW } else { encoding }.to_be_bytes());
        match encoding {
            ZLIB => {
                let mut packed = Vec::new();
                read_part(vm, &mut packed, Layout::ZLIB_DATA).await?;
                // With a byte to spare, zlib also consumes the end of the block.
                let room = PIXEL_BYTES_MAX * (sides >> 16) * (sides & 0xffff) + 1;
                let mut pixels = Vec::with_capacity(room.min(MESSAGE_BYTES_MAX));
                zlib.decompress_vec(
                    &packed[Layout::ZLIB_DATA.count_bytes..],
                    &mut pixels,
                    FlushDecompress::Sync,
                )
                .map_err(|_| invalid("compression"))?;
                message.extend(pixels);
            }
            DESKTOP_SIZE => size = Some((sides as u32).to_be_bytes()),
            EXTENDED_KEYS => {}
            _ => return Err(invalid("encoding")),
        }
    }
    Ok((message, size))
}

#[cfg(test)]
mod test {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn rectangles_of_one_zlib_stream_become_raw_and_a_cut_message_is_withheld() {
        let mut packer = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
        let mut sent = vec![0, 0, 0, 2];
        let mut expected = vec![0, 0, 0, 2];
        for pixels in [[1; 8], [2; 8]] {
            packer
                .write_all(&pixels)
                .and_then(|()| packer.flush())
                .expect("packed");
            let packed = std::mem::take(packer.get_mut());
            let place = &[0, 0, 0, 0, 0, 2, 0, 1][..];
            sent.extend([place, &[0, 0, 0, 6, 0, 0, 0, packed.len() as u8], &packed].concat());
            expected.extend([place, &[0; 4], &pixels].concat());
        }
        let read =
            async |mut bytes: &[u8]| from_vm(&mut bytes, &mut Decompress::new(true)).await.ok();
        assert_eq!(read(&sent).await, Some((expected, None)));
        assert_eq!(read(&sent[..sent.len() - 1]).await, None);
        let size = [4, 0, 3, 0];
        assert_eq!(read(&resize(size)).await, Some((resize(size), Some(size))));
    }

    #[tokio::test]
    async fn the_clipboard_is_skipped_and_an_endless_one_refused() {
        let click = [5, 1, 0, 2, 0, 3];
        let sent = [&[6, 0, 0, 0, 0, 0, 0, 1, b'x'][..], &click].concat();
        assert_eq!(from_viewer(&mut &sent[..]).await.expect("read"), click);
        let refused = from_viewer(&mut &[6, 0, 0, 0, 255, 0, 0, 0][..]).await;
        assert_eq!(
            refused.expect_err("too long").kind(),
            io::ErrorKind::InvalidData
        );
    }
}
