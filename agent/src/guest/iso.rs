//! Writes a CD (ECMA-119) with a few files in one directory. Like the config drives of OpenStack,
//! it has a second directory tree with Joliet's names, which Windows and Linux prefer.

const SECTOR: usize = 2048;
const DESCRIPTORS_AT: usize = 16;
/// The trees follow their two descriptors and the terminator.
const TREES_AT: usize = DESCRIPTORS_AT + 3;
/// Drives read ahead, and some readers refuse a shorter disc.
const SECTORS_MIN: usize = 300;
/// The date of every file is 2000-01-01.
const RECORDED: [u8; 7] = [100, 1, 1, 0, 0, 0, 0];
/// The names by which a directory lists itself and its parent. The root's name is the first too.
const SELF_NAME: &[u8] = &[0];
const PARENT_NAME: &[u8] = &[1];
/// The size of a directory record without its name.
const RECORD_BYTES: usize = 33;
const DIRECTORY_FLAG: u8 = 2;

// These are offsets in a volume descriptor (ECMA-119, 8.4 and 8.5).
const SYSTEM_NAME_AT: usize = 8;
const LABEL_AT: usize = 40;
const SECTOR_COUNT_AT: usize = 80;
const ESCAPE_SEQUENCE_AT: usize = 88;
/// The number of volumes in the set, this volume's number and the sector size follow each other.
const VOLUME_SET_AT: usize = 120;
const PATH_TABLE_BYTES_AT: usize = 132;
const LITTLE_ENDIAN_TABLE_AT: usize = 140;
const BIG_ENDIAN_TABLE_AT: usize = 148;
const ROOT_RECORD_AT: usize = 156;
/// The names of the publisher and the like extend from here to the dates.
const OTHER_NAMES_AT: usize = 190;
const DATES_AT: usize = 813;
const STRUCTURE_VERSION_AT: usize = 881;
const NAME_BYTES: usize = 32;

/// Returns a disc that has `files` in the directory `path`. The names must be short enough for each
/// directory to fit in a sector.
pub fn write(label: &str, path: &[&str], files: &[(&str, Vec<u8>)]) -> Vec<u8> {
    // A tree has two path tables, the root, and the directories of the path.
    let tree_sectors = 3 + path.len();
    let mut disc = vec![0; (TREES_AT + 2 * tree_sectors) * SECTOR];
    // The files' data follows the trees. An extent is a name, a first sector and a size.
    let mut extents = Vec::new();
    for (name, bytes) in files {
        extents.push((*name, disc.len() / SECTOR, bytes.len()));
        disc.extend(bytes);
        disc.resize(disc.len().next_multiple_of(SECTOR), 0);
    }
    extents.sort_unstable();
    disc.resize(disc.len().max(SECTORS_MIN * SECTOR), 0);
    // Write the plain tree and then the Joliet tree, each with its descriptor.
    for number in 0..2 {
        let tree = Tree {
            is_joliet: number == 1,
            at: TREES_AT + number * tree_sectors,
            path,
        };
        let descriptor = tree.descriptor(label, disc.len() / SECTOR);
        put(&mut disc, (DESCRIPTORS_AT + number) * SECTOR, &descriptor);
        let tables = [false, true].map(|is_big_endian| tree.path_table(is_big_endian));
        let directories = (0..=path.len()).map(|depth| tree.directory(depth, &extents));
        for (sector, bytes) in (tree.at..).zip(tables.into_iter().chain(directories)) {
            put(&mut disc, sector * SECTOR, &bytes);
        }
    }
    // The terminator ends the list of descriptors.
    put(&mut disc, (DESCRIPTORS_AT + 2) * SECTOR, b"\xffCD001\x01");
    disc
}

struct Tree<'a> {
    is_joliet: bool,
    /// The first sector of the tree.
    at: usize,
    path: &'a [&'a str],
}

impl Tree<'_> {
    fn text(&self, text: &str) -> Vec<u8> {
        match self.is_joliet {
            true => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            false => text.into(),
        }
    }

    /// Returns the sector of the directory at this depth, where the root is 0.
    fn sector(&self, depth: usize) -> usize {
        self.at + 2 + depth
    }

    fn descriptor(&self, label: &str, sectors: usize) -> Vec<u8> {
        let mut buffer = vec![0; SECTOR];
        put(&mut buffer, 0, b"\x01CD001\x01");
        if self.is_joliet {
            // This makes it a supplementary descriptor, with names in UCS-2.
            buffer[0] = 2;
            put(&mut buffer, ESCAPE_SEQUENCE_AT, b"%/E");
        }
        let names = [
            (SYSTEM_NAME_AT, NAME_BYTES, ""),
            (LABEL_AT, NAME_BYTES, label),
            (OTHER_NAMES_AT, DATES_AT - OTHER_NAMES_AT, ""),
        ];
        for (at, width, text) in names {
            let padded = self.text(&format!("{text:width$}"));
            put(&mut buffer, at, &padded[..width]);
        }
        put(&mut buffer, SECTOR_COUNT_AT, &both_endian(sectors, 4));
        let volume_set = [1, 1, SECTOR].map(|number| both_endian(number, 2));
        put(&mut buffer, VOLUME_SET_AT, &volume_set.concat());
        let table_bytes = self.path_table(false).len();
        put(
            &mut buffer,
            PATH_TABLE_BYTES_AT,
            &both_endian(table_bytes, 4),
        );
        put(
            &mut buffer,
            LITTLE_ENDIAN_TABLE_AT,
            &number(self.at, 4, false),
        );
        put(
            &mut buffer,
            BIG_ENDIAN_TABLE_AT,
            &number(self.at + 1, 4, true),
        );
        put(
            &mut buffer,
            ROOT_RECORD_AT,
            &record(SELF_NAME, self.sector(0), None),
        );
        // All four dates are unspecified.
        put(&mut buffer, DATES_AT, &b"0000000000000000\0".repeat(4));
        buffer[STRUCTURE_VERSION_AT] = 1;
        buffer
    }

    /// Lists each directory with its name's length, its sector, its parent's number and its name.
    fn path_table(&self, is_big_endian: bool) -> Vec<u8> {
        let names = [vec![0]]
            .into_iter()
            .chain(self.path.iter().map(|name| self.text(name)));
        let mut table = Vec::new();
        for (depth, name) in names.enumerate() {
            table.extend([name.len() as u8, 0]);
            table.extend(number(self.sector(depth), 4, is_big_endian));
            // Directories count from 1, and the root is its own parent.
            table.extend(number(depth.max(1), 2, is_big_endian));
            table.extend(name);
            table.resize(table.len().next_multiple_of(2), 0);
        }
        table
    }

    fn directory(&self, depth: usize, files: &[(&str, usize, usize)]) -> Vec<u8> {
        let mut buffer = record(SELF_NAME, self.sector(depth), None);
        buffer.extend(record(
            PARENT_NAME,
            self.sector(depth.saturating_sub(1)),
            None,
        ));
        let file = |(name, at, bytes): &(&str, _, _)| record(&self.text(name), *at, Some(*bytes));
        match self.path.get(depth) {
            Some(name) => buffer.extend(record(&self.text(name), self.sector(depth + 1), None)),
            None => buffer.extend(files.iter().flat_map(file)),
        }
        buffer
    }
}

/// Returns the directory record of a file, or of a directory if there is no size.
fn record(name: &[u8], sector: usize, bytes: Option<usize>) -> Vec<u8> {
    let length = (RECORD_BYTES + name.len()).next_multiple_of(2);
    let flags = if bytes.is_some() { 0 } else { DIRECTORY_FLAG };
    let volume_number = both_endian(1, 2);
    // The zeros mean that there are no extended attributes and no interleaving.
    let mut buffer = [
        &[length as u8, 0][..],
        &both_endian(sector, 4),
        &both_endian(bytes.unwrap_or(SECTOR), 4),
        &RECORDED,
        &[flags, 0, 0],
        &volume_number,
        &[name.len() as u8],
        name,
    ]
    .concat();
    buffer.resize(length, 0);
    buffer
}

fn number(value: usize, width: usize, is_big_endian: bool) -> Vec<u8> {
    let mut bytes = value.to_le_bytes()[..width].to_vec();
    if is_big_endian {
        bytes.reverse();
    }
    bytes
}

/// Encodes a number in both byte orders.
fn both_endian(value: usize, width: usize) -> Vec<u8> {
    [false, true]
        .map(|is_big_endian| number(value, width, is_big_endian))
        .concat()
}

fn put(buffer: &mut [u8], at: usize, bytes: &[u8]) {
    buffer[at..at + bytes.len()].copy_from_slice(bytes);
}

#[cfg(test)]
mod test {
    use std::process::Command;

    #[test]
    #[ignore = "CI"]
    fn xorriso_reads_both_trees() {
        let files = [
            ("user_data", vec![7; 5000]),
            ("empty", Vec::new()),
            ("meta_data.json", b"{}".to_vec()),
        ];
        let directory = tempfile::tempdir().expect("directory");
        let disc = super::write("config-2", &["openstack", "latest"], &files);
        std::fs::write(directory.path().join("disc"), disc).expect("written");
        for tree in ["any", "ecma119"] {
            let arguments = format!(
                "-read_fs {tree} -osirrox on -indev disc -extract /openstack/latest {tree}"
            );
            let output = Command::new("xorriso")
                .current_dir(&directory)
                .args(arguments.split(' '))
                .output();
            let output = output.expect("needs the package xorriso");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() && stderr.contains("'config-2'"),
                "{stderr}"
            );
            for (name, bytes) in &files {
                assert_eq!(
                    &std::fs::read(directory.path().join(tree).join(name)).expect(name),
                    bytes
                );
            }
        }
    }
}
