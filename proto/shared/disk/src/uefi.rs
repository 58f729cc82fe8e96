//! UEFI variables as EDK II keeps them in flash: a firmware volume header, a store header, and a
//! log of records. A copy of a disk takes along only the records that are in effect, so it does not
//! depend on the size of the flash or on the firmware's build.

use std::ops::Range;

use crate::bytes::{slice, u16_le, u32_le};

/// `EFI_AUTHENTICATED_VARIABLE_GUID`, which determines the layout of a record.
const STORE: &[u8; 16] = b"\x78\x2c\xf3\xaa\x7b\x94\x9a\x43\xa1\x80\x2e\x14\x4e\xc3\x77\x92";
const STORE_HEADER_BYTES: usize = 28;
/// `EFI_GLOBAL_VARIABLE`, the vendor of boot entries.
const GLOBAL: &[u8; 16] = b"\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8c";
/// `EFI_CERT_X509_GUID`.
const X509: &[u8; 16] = b"\xa1\x59\xc0\xa5\xe4\x94\xa7\x4a\x87\xb5\xab\x15\x5c\x2b\xf0\x72";
/// The owner of Microsoft's signatures.
const MICROSOFT: &[u8; 16] = b"\xbd\x9a\xfa\x77\x59\x03\x32\x4d\xbd\x60\x28\xf4\xe7\x8f\x78\x4b";
const KEYS: [&str; 4] = ["PK", "KEK", "db", "dbx"];
/// EDK II's own switch. Without it, keys are enforced.
const SWITCH: &str = "SecureBootEnable";
const START: [u8; 2] = [0xaa, 0x55];
const STATE_AT: usize = 2;
const ADDED: u8 = 0x3f;
/// A record in this state stays in effect unless its successor is complete.
const BEING_REPLACED: u8 = 0x3e;
const NAME_SIZE_AT: u64 = 36;
const DATA_SIZE_AT: usize = 40;
/// The vendor and the name follow each other, and identify a variable.
const VENDOR_AT: usize = 44;
const HEADER_BYTES: usize = 60;
/// These mark a variable as non-volatile, with access during the boot and at run time.
const ATTRIBUTES: u32 = 7;
const ERASED: u8 = 0xff;

/// Returns the range of a flash image that holds its records.
fn area(flash: &[u8]) -> Option<Range<usize>> {
    // These offsets are in the firmware volume header, except for the size in the store header.
    const SIGNATURE_AT: u64 = 40;
    const HEADER_LENGTH_AT: u64 = 48;
    const STORE_SIZE_AT: u64 = 16;
    let start = u64::from(u16_le(flash, HEADER_LENGTH_AT)?);
    let size = u32_le(flash, start + STORE_SIZE_AT)?;
    let is_store = slice(flash, SIGNATURE_AT, 4)? == b"_FVH"
        && slice(flash, start, size.into())?.starts_with(STORE);
    let start = usize::try_from(start).ok()?;
    let size = usize::try_from(size).ok()?;
    (is_store && size >= STORE_HEADER_BYTES).then(|| start + STORE_HEADER_BYTES..start + size)
}

/// Returns each record with its key, the vendor and name, up to the first incomplete record.
fn records(mut rest: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let name_bytes = u32_le(rest, NAME_SIZE_AT)? as usize;
        let data_bytes = u32_le(rest, NAME_SIZE_AT + 4)? as usize;
        let record = rest
            .get(..HEADER_BYTES + name_bytes + data_bytes)
            .filter(|record| record.starts_with(&START))?;
        rest = rest
            .get(record.len().next_multiple_of(4)..)
            .unwrap_or_default();
        Some((record, &record[VENDOR_AT..HEADER_BYTES + name_bytes]))
    })
}

/// Appends a record to a log, marks it as added, and pads it to four bytes.
fn push(log: &mut Vec<u8>, record: &[u8]) {
    let at = log.len();
    log.extend(record);
    log[at + STATE_AT] = ADDED;
    log.resize(log.len().next_multiple_of(4), ERASED);
}

/// Returns the records in effect that have at most `record_bytes_max` each, ordered by vendor and
/// name. Returns `None` if the flash has no store.
pub fn read(flash: &[u8], record_bytes_max: usize) -> Option<Vec<u8>> {
    let mut in_effect = std::collections::BTreeMap::new();
    for (record, key) in records(flash.get(area(flash)?)?) {
        match record[STATE_AT] {
            ADDED => drop(in_effect.insert(key, record)),
            BEING_REPLACED => drop(in_effect.entry(key).or_insert(record)),
            _ => {}
        }
    }
    let mut log = Vec::new();
    for record in in_effect
        .values()
        .filter(|record| record.len() <= record_bytes_max)
    {
        push(&mut log, record);
    }
    Some(log)
}

/// Replaces the records of a flash image. Returns `None` if it has no store, or they do not fit.
pub fn write(mut flash: Vec<u8>, variables: &[u8]) -> Option<Vec<u8>> {
    let mut log = Vec::new();
    records(variables).for_each(|(record, _)| push(&mut log, record));
    let area = area(&flash)?;
    let area = flash.get_mut(area)?;
    area.fill(ERASED);
    area.get_mut(..log.len())?.copy_from_slice(&log);
    Some(flash)
}

/// Returns the records of `current`, with the Secure Boot keys of `template` it lacks. Each added
/// key also gets the DER `certificates` with its name. Keys that a guest has updated are kept.
pub fn enroll(current: &[u8], template: &[u8], certificates: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut log = current.to_vec();
    for (record, key) in records(template) {
        let is_named = |name: &str| key[HEADER_BYTES - VENDOR_AT..] == utf16(name);
        let is_secure_boot_variable = KEYS.into_iter().chain([SWITCH]).any(is_named);
        if !is_secure_boot_variable || records(current).any(|(_, current_key)| current_key == key) {
            continue;
        }
        let mut extended = record.to_vec();
        for (name, der) in certificates {
            if is_named(name) && !record.windows(der.len()).any(|window| window == der) {
                // An `EFI_SIGNATURE_LIST` starts with 28 bytes: its type and three sizes, which are
                // its own, its optional header's and an entry's.
                let entry_bytes = (MICROSOFT.len() + der.len()) as u32;
                let sizes = [28 + entry_bytes, 0, entry_bytes]
                    .map(u32::to_le_bytes)
                    .concat();
                extended.extend([&X509[..], &sizes, MICROSOFT, der].concat());
            }
        }
        let data_bytes = (extended.len() - VENDOR_AT - key.len()) as u32;
        extended[DATA_SIZE_AT..VENDOR_AT].copy_from_slice(&data_bytes.to_le_bytes());
        push(&mut log, &extended);
    }
    log
}

/// Turns Secure Boot on or off, and keeps its keys.
pub fn switch(current: &[u8], is_on: bool) -> Vec<u8> {
    let mut log = Vec::new();
    for (record, _) in records(current) {
        let mut record = record.to_vec();
        if let [name @ .., value] = &mut record[HEADER_BYTES..]
            && *name == utf16(SWITCH)
        {
            *value = is_on.into();
        }
        push(&mut log, &record);
    }
    log
}

/// Encodes a text as UEFI does: in little-endian UTF-16, with a terminating zero.
fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16()
        .chain([0])
        .flat_map(u16::to_le_bytes)
        .collect()
}

/// Appends a new variable of the global vendor to a log.
fn push_global(log: &mut Vec<u8>, name: &str, data: &[u8]) {
    let name = utf16(name);
    // Of the fields before the two sizes, only the start mark and the attributes are set here.
    let mut record = vec![0; NAME_SIZE_AT as usize];
    record[..2].copy_from_slice(&START);
    record[4..8].copy_from_slice(&ATTRIBUTES.to_le_bytes());
    record.extend((name.len() as u32).to_le_bytes());
    record.extend((data.len() as u32).to_le_bytes());
    push(log, &[&record, &GLOBAL[..], &name, data].concat());
}

/// Returns boot entries that start these files, such as `\EFI\debian\grubx64.efi`, in this order.
/// They name no device, so the firmware searches all partitions on any bus.
pub fn boot_entries(paths: &[String]) -> Vec<u8> {
    const ACTIVE: u32 = 1;
    // These are the type and subtype of a file path node, and the whole node that ends a path.
    const FILE_PATH: [u8; 2] = [4, 4];
    const END: [u8; 4] = [0x7f, 0xff, 4, 0];
    let mut log = Vec::new();
    let mut order = Vec::new();
    for (number, path) in (0_u16..).zip(paths) {
        let file = utf16(path);
        // A node has a header of four bytes, which is also all that the end node has.
        let node_bytes = file.len() as u16 + 4;
        // An `EFI_LOAD_OPTION` has attributes, the device path's length, a title, and the path.
        let option = [
            &ACTIVE.to_le_bytes()[..],
            &(node_bytes + 4).to_le_bytes(),
            &file,
            &FILE_PATH,
            &node_bytes.to_le_bytes(),
            &file,
            &END,
        ];
        push_global(&mut log, &format!("Boot{number:04X}"), &option.concat());
        order.extend(number.to_le_bytes());
    }
    push_global(&mut log, "BootOrder", &order);
    log
}

#[cfg(test)]
mod test {
    use super::*;

    fn flash() -> Vec<u8> {
        let mut flash = vec![ERASED; 1024];
        flash[40..44].copy_from_slice(b"_FVH");
        flash[48..50].copy_from_slice(&72_u16.to_le_bytes());
        flash[72..88].copy_from_slice(STORE);
        flash[88..92].copy_from_slice(&800_u32.to_le_bytes());
        flash
    }

    fn one(name: &str, data: &[u8], state: u8) -> Vec<u8> {
        let mut record = Vec::new();
        push_global(&mut record, name, data);
        record[STATE_AT] = state;
        record
    }

    #[test]
    fn only_the_records_in_effect_are_read() {
        let log = [
            one("A", b"deleted", 0x3c),
            one("B", b"replaced", BEING_REPLACED),
            one("C", b"kept", BEING_REPLACED),
            one("B", b"new", ADDED),
            one("C", b"unfinished", 0x7f),
            one("D", &[0; 100], ADDED),
        ];
        let (log, mut flash) = (log.concat(), flash());
        flash[100..100 + log.len()].copy_from_slice(&log);
        let expected = [one("B", b"new", ADDED), one("C", b"kept", ADDED)];
        assert_eq!(read(&flash, 100), Some(expected.concat()));
    }

    #[test]
    fn what_is_written_is_read_and_stays_within_the_store() {
        let entries = boot_entries(&[r"\EFI\debian\grubx64.efi".to_owned()]);
        let written = write(flash(), &entries).expect("it fits");
        assert_eq!(read(&written, usize::MAX), Some(entries));
        assert_eq!(write(flash(), &one("A", &[0; 750], ADDED)), None);
    }

    #[test]
    fn a_damaged_flash_is_no_store_and_no_panic() {
        let whole = write(flash(), &boot_entries(&["a".to_owned()])).expect("it fits");
        assert_eq!(read(&whole[..500], usize::MAX), None);
        for at in 0..whole.len() {
            for byte in [0, 0x7f, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] = byte;
                assert!(
                    read(&damaged, usize::MAX).is_none_or(|records| records.len() < whole.len())
                );
            }
        }
    }
}
