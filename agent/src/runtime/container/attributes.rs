//! Packs and unpacks extended attributes: capabilities, ACLs and `user.*`.
//!
//! They are written in base64, as `bsdtar` does. GNU tar writes raw bytes, and many programs
//! mistake a newline in them for the end of the record.

use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use nube_disk::records::Record;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use rustix::fs::{XattrFlags, lgetxattr, llistxattr, llistxattr_query, lsetxattr};

const KEY: &str = "LIBARCHIVE.xattr.";
/// Only the attributes that a container may set are packed or unpacked. Others affect the host:
/// `trusted.overlay.redirect` could expose files from elsewhere.
const KINDS: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];
/// Characters that would end a key, and `%`, which marks an escaped one.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'=').add(b'%');
/// The kernel's limit for a value and for a list of names.
const BYTES_MAX: usize = 64 << 10;

fn is_kept(name: &[u8]) -> bool {
    KINDS.iter().any(|kind| name.starts_with(kind))
}

/// A file's attributes as PAX records.
pub fn records(path: &Path) -> io::Result<Vec<(String, String)>> {
    if llistxattr_query(path)? == 0 {
        return Ok(Vec::new());
    }
    let mut names = vec![0; BYTES_MAX];
    let mut value = vec![0; BYTES_MAX];
    let length = llistxattr(path, &mut names[..])?;
    let names = names[..length].split(|byte| *byte == 0);
    let record = |name: &[u8]| {
        let length = lgetxattr(path, name, &mut value[..])?;
        let key = format!("{KEY}{}", percent_encode(name, ESCAPED));
        Ok((key, BASE64.encode(&value[..length])))
    };
    names.filter(|name| is_kept(name)).map(record).collect()
}

/// Names and values in the PAX records of a file, in either form.
pub fn of_records(records: Vec<Record>) -> Vec<(Vec<u8>, Vec<u8>)> {
    // Malformed records are skipped like unknown ones.
    let attributes = records.into_iter().filter_map(|(key, value)| {
        if let Some(name) = key.strip_prefix("SCHILY.xattr.") {
            return Some((name.into(), value));
        }
        let name = percent_decode(key.strip_prefix(KEY)?.as_bytes()).collect();
        Some((name, BASE64.decode(value).ok()?))
    });
    attributes
        .filter(|(name, _): &(Vec<u8>, _)| is_kept(name))
        .collect()
}

pub fn set(path: &Path, attributes: &[(Vec<u8>, Vec<u8>)]) -> io::Result<()> {
    for (name, value) in attributes {
        lsetxattr(path, &name[..], value, XattrFlags::empty())?;
    }
    Ok(())
}
