//! Reads a file of user-data.

use std::path::Path;

use nube_client::error::Result;
use nube_present::user_data::is_for_cloud_init;
use nube_types::text;

use crate::files;

pub fn read(file: &Path) -> Result<Vec<u8>> {
    Ok(normalize(files::read_argument(file)?))
}

/// Removes byte order marks, leading whitespace and CRLF line endings from scripts and cloud-init
/// formats. Other data, such as gzip, is unchanged.
fn normalize(bytes: Vec<u8>) -> Vec<u8> {
    let Ok(text) = text::decode_only(&bytes) else {
        return bytes;
    };
    let text = text.trim_start();
    let first_line = text.split_inclusive('\n').next().unwrap_or_default();
    if !text.starts_with("#!") && !is_for_cloud_init(text) {
        return bytes;
    }
    // A script with LF line endings may contain CRs on purpose.
    match first_line.ends_with("\r\n") {
        true => text.replace("\r\n", "\n").into_bytes(),
        false => text.into(),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn editors_leave_no_trace_and_data_is_untouched() {
        let utf16: Vec<u8> = "\u{feff}#!/bin/sh\r\nid\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for (saved, sent) in [
            (&utf16[..], &b"#!/bin/sh\nid\n"[..]),
            (
                b"\xef\xbb\xbf\n#cloud-config\r\na: 1\r\n",
                b"#cloud-config\na: 1\n",
            ),
            (
                b"#!/bin/sh\ncat <<E\nGET /\r\nE\n",
                b"#!/bin/sh\ncat <<E\nGET /\r\nE\n",
            ),
            (b"\x1f\x8b\r\n", b"\x1f\x8b\r\n"),
            (b" own format\r\n", b" own format\r\n"),
        ] {
            assert_eq!(normalize(saved.to_vec()), sent);
        }
    }
}
