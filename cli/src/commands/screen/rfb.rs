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
/// Above QEMU's largest screen at four bytes per pixel.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Width and height, as on the wire.
pub type Size = [u8; 4];

pub fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("unexpected VNC {what}"))
}

pub async fn array<const N: usize>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).await.map(|_| bytes)
}

/// Appends bytes to a message, and returns the last four of them as a number.
async fn more(
    from: &mut (impl AsyncRead + Unpin),
    message: &mut Vec<u8>,
    count: usize,
) -> io::Result<usize> {
    let at = message.len();
    if at + count > MESSAGE_BYTES_MAX {
        return Err(invalid("message length"));
    }
    message.resize(at + count, 0);
    from.read_exact(&mut message[at..]).await?;
    let last = &message[at + count.saturating_sub(4)..];
    Ok(last.iter().fold(0, |sum, it| sum << 8 | usize::from(*it)))
}

/// Appends `skipped` bytes, a count of `width` bytes, and that many items of `each` bytes.
pub async fn list(
    from: &mut (impl AsyncRead + Unpin),
    message: &mut Vec<u8>,
    [skipped, width, each]: [usize; 3],
) -> io::Result<()> {
    more(from, message, skipped).await?;
    let count = more(from, message, width).await?;
    more(from, message, count * each).await.map(drop)
}

/// Skips the clipboard, which no guest receives.
pub async fn from_viewer(viewer: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    const KEY: u8 = 4;
    const POINTER: u8 = 5;
    const CLIPBOARD: u8 = 6;
    const EXTENDED_KEY: u8 = 255;
    loop {
        let mut message = vec![viewer.read_u8().await?];
        let layout = match message[0] {
            SET_PIXEL_FORMAT => [19, 0, 0],
            SET_ENCODINGS => [1, 2, 4],
            UPDATE_REQUEST => [9, 0, 0],
            KEY => [7, 0, 0],
            POINTER => [5, 0, 0],
            CLIPBOARD => [3, 4, 1],
            EXTENDED_KEY => [11, 0, 0],
            _ => return Err(invalid("message of the viewer")),
        };
        list(viewer, &mut message, layout).await?;
        if message[0] != CLIPBOARD {
            return Ok(message);
        }
    }
}

/// Whether a `SetEncodings` message lists this one.
pub fn has(message: &[u8], encoding: i32) -> bool {
    message
        .chunks(4)
        .skip(1)
        .any(|it| it == encoding.to_be_bytes())
}

/// The `SetEncodings` message that the VM gets in place of the viewer's.
pub fn encodings(of_viewer: &[u8]) -> Vec<u8> {
    let mut all = vec![ZLIB, DESKTOP_SIZE, EXTENDED_KEYS];
    all.retain(|it| *it == ZLIB || has(of_viewer, *it));
    let header = [SET_ENCODINGS, 0, 0, all.len() as u8].into_iter();
    header
        .chain(all.into_iter().flat_map(i32::to_be_bytes))
        .collect()
}

pub fn resize(size: Size) -> Vec<u8> {
    [[0, 0, 0, 1], [0; 4], size, DESKTOP_SIZE.to_be_bytes()].concat()
}

/// A whole message for the viewer, and the screen's new size if it has one.
pub async fn from_vm(
    vm: &mut (impl AsyncRead + Unpin),
    zlib: &mut Decompress,
) -> io::Result<(Vec<u8>, Option<Size>)> {
    const UPDATE: u8 = 0;
    const COLOR_MAP: u8 = 1;
    let (mut message, mut size) = (vec![vm.read_u8().await?], None);
    let rectangles = match message[0] {
        UPDATE => more(vm, &mut message, 3).await? & 0xffff,
        COLOR_MAP => list(vm, &mut message, [3, 2, 6]).await.map(|()| 0)?,
        _ => return Err(invalid("message of the VM")),
    };
    for _ in 0..rectangles {
        let sides = more(vm, &mut message, 8).await?;
        let encoding = vm.read_i32().await?;
        message.extend(if encoding == ZLIB { RAW } else { encoding }.to_be_bytes());
        match encoding {
            ZLIB => {
                let mut packed = Vec::new();
                list(vm, &mut packed, [0, 4, 1]).await?;
                // With a byte to spare, zlib also consumes the end of the block.
                let room = 4 * (sides >> 16) * (sides & 0xffff) + 1;
                let mut pixels = Vec::with_capacity(room.min(MESSAGE_BYTES_MAX));
                zlib.decompress_vec(&packed[4..], &mut pixels, FlushDecompress::Sync)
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
        let (mut sent, mut expected) = (vec![0, 0, 0, 2], vec![0, 0, 0, 2]);
        for pixels in [[1; 8], [2; 8]] {
            packer
                .write_all(&pixels)
                .and_then(|()| packer.flush())
                .expect("packed");
            let (packed, place) = (
                std::mem::take(packer.get_mut()),
                &[0, 0, 0, 0, 0, 2, 0, 1][..],
            );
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
