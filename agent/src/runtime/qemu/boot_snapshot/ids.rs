//! Gives a guest that resumes from a boot snapshot its own UUID.
//!
//! A booting kernel copies the VM's UUID into memory from the firmware tables and from its command
//! line, where systemd finds the machine id. A snapshot therefore contains the UUID of the
//! builder's VM. Its offsets are searched once. Before a resumed guest runs, its own UUID is
//! written at those offsets in its private copy of the memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::MEMORY_NAME;

/// A kernel has far fewer copies. An image that fills memory with the UUID gets no snapshot.
const MARKS_MAX: usize = 256;
/// The memory is read in pieces. They overlap, because a UUID may lie across a border.
const PIECE_BYTES: usize = 4 << 20;
/// Length of the longest form, [`Form::Option`].
const FORM_BYTES_MAX: usize = 43;
/// Precedes the UUID on the kernel's command line. The same digits without it may be in a
/// file that the guest has read, such as `/etc/machine-id`, which it changes by itself.
const OPTION: &[u8] = b"machine_id=";

/// One occurrence of the UUID in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    offset: u64,
    form: Form,
}

/// How the UUID is written. Snapshots on disk contain the names of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Form {
    /// With dashes.
    Text,
    /// 32 digits behind [`OPTION`].
    Option,
    /// 16 bytes, as in the firmware's tables.
    Firmware,
}

impl Form {
    const ALL: [Self; 3] = [Self::Text, Self::Option, Self::Firmware];

    fn encode(self, uuid: Uuid) -> Vec<u8> {
        match self {
            Self::Text => uuid.hyphenated().to_string().into_bytes(),
            Self::Option => [OPTION, uuid.simple().to_string().as_bytes()].concat(),
            Self::Firmware => uuid.to_bytes_le().to_vec(),
        }
    }
}

/// Finds all occurrences of a UUID in a memory file. Blocks.
pub fn find(memory: &File, uuid: Uuid) -> io::Result<Vec<Mark>> {
    let length = memory.metadata()?.len();
    let forms = Form::ALL.map(|form| (form, form.encode(uuid)));
    let mut marks = Vec::new();
    let mut piece = vec![0; PIECE_BYTES + FORM_BYTES_MAX - 1];
    let mut at = 0;
    while at < length {
        let count = memory.read_at(&mut piece, at)?;
        if count == 0 {
            break;
        }
        for (form, bytes) in &forms {
            for found in occurrences(&piece[..count], bytes) {
                // What begins in the overlap is found in the next piece.
                if found < PIECE_BYTES {
                    let offset = at + found as u64;
                    marks.push(Mark {
                        offset,
                        form: *form,
                    });
                }
            }
        }
        if marks.len() > MARKS_MAX {
            return Err(io::Error::other("the guest's memory is full of its UUID"));
        }
        at += PIECE_BYTES as u64;
    }
    marks.sort();
    marks.dedup();
    Ok(marks)
}

/// The positions at which a pattern begins.
fn occurrences<'a>(bytes: &'a [u8], pattern: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    let mut from = 0;
    std::iter::from_fn(move || {
        let rest = bytes.get(from..)?;
        // A guest's whole memory is searched, and the C library is fast in debug builds too.
        // SAFETY: reads both slices within their lengths.
        let found = unsafe {
            libc::memmem(
                rest.as_ptr().cast(),
                rest.len(),
                pattern.as_ptr().cast(),
                pattern.len(),
            )
        };
        if found.is_null() {
            return None;
        }
        let place = found as usize - bytes.as_ptr() as usize;
        from = place + 1;
        Some(place)
    })
}

/// Writes the guest's own UUID into the memory of its QEMU process. Blocks for a short time.
pub fn replace(pid: u32, marks: &[Mark], uuid: Uuid) -> io::Result<()> {
    let map = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let begin = memory_begin(&map).ok_or_else(|| io::Error::other("guest memory is not mapped"))?;
    let memory = File::options()
        .write(true)
        .open(format!("/proc/{pid}/mem"))?;
    for mark in marks {
        memory.write_all_at(&mark.form.encode(uuid), begin + mark.offset)?;
    }
    Ok(())
}

/// The address at which the process has mapped the first byte of the memory file.
fn memory_begin(map: &str) -> Option<u64> {
    let name = format!("/memfd:{MEMORY_NAME} ");
    // A line begins with `START-END PERMISSIONS OFFSET`.
    let line = map.lines().find(|line| {
        let offset = line.split(' ').nth(2);
        line.contains(&name) && offset == Some("00000000")
    })?;
    u64::from_str_radix(line.split('-').next()?, 16).ok()
}

#[cfg(test)]
mod test {
    use std::io::Write;

    use super::*;

    const UUID: Uuid = Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);

    #[test]
    fn each_occurrence_is_found_once_also_between_two_pieces() {
        let mut file = tempfile::tempfile().expect("file");
        let border = PIECE_BYTES as u64;
        let put = |offset: u64, form: Form| {
            file.write_all_at(&form.encode(UUID), offset)
                .expect("written");
            Mark { offset, form }
        };
        let expected = vec![
            put(7, Form::Option),
            put(border - 20, Form::Text),
            put(border + 100, Form::Firmware),
            put(2 * border, Form::Text),
        ];
        file.flush().expect("written");
        assert_eq!(find(&file, UUID).expect("searched"), expected);
    }

    #[test]
    fn a_vm_s_memory_is_found_in_its_map() {
        let map = "5600-5700 r--p 00000000 08:01 12 /usr/bin/qemu\n\
                   7f10000-7f20000 rw-p 00010000 00:01 99 /memfd:nube-moment (deleted)\n\
                   7f00000-7f10000 rw-p 00000000 00:01 99 /memfd:nube-moment (deleted)\n";
        assert_eq!(memory_begin(map), Some(0x7f0_0000));
        assert_eq!(memory_begin("7f-8f rw-p 00000000 00:00 0 [heap]"), None);
    }
}
