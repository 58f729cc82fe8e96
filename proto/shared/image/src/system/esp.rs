//! Reads an EFI system partition. An installer registers its boot loader in the firmware's
//! variables, which no disk format has, so the import must find the loader itself.

use std::io::{self, Read, Seek, SeekFrom, Write};

use crate::part::{Part, Reader};

/// The boot loaders in the order of preference. shim comes first: it starts the GRUB beside it.
const LOADERS: [&str; 8] = [
    "shimx64.efi",
    "shim.efi",
    "grubx64.efi",
    "systemd-bootx64.efi",
    "refind_x64.efi",
    "loader.efi",
    "elilo.efi",
    "Boot/bootmgfw.efi",
];
/// The loader that the firmware finds without a boot entry.
const FALLBACK: &str = "EFI/BOOT/BOOTX64.EFI";
const VENDORS_MAX: usize = 32;
/// The clusters of an untrusted directory may form a loop.
const READS_MAX: u32 = 1_000_000;

/// What the import needs to know about an EFI system partition.
pub struct Esp {
    /// The loaders' paths in UEFI's notation. It is empty if the firmware needs no boot entry.
    pub loaders: Vec<String>,
    pub is_flatcar: bool,
}

/// Returns `None` if the partition has no FAT file system.
pub fn read(partition: &Part) -> Option<Esp> {
    let view = ReadOnlyPartition {
        reader: partition.reader(),
        reads_left: READS_MAX,
    };
    let file_system = fatfs::FileSystem::new(view, fatfs::FsOptions::new()).ok()?;
    let root = file_system.root_dir();
    let exists = |path: &str| root.open_file(path).is_ok();
    let vendors = root.open_dir("EFI").ok().filter(|_| !exists(FALLBACK));
    let vendors = vendors
        .iter()
        .flat_map(fatfs::Dir::iter)
        .map_while(Result::ok);
    let names = vendors.take(VENDORS_MAX).map(|entry| entry.file_name());
    let loader = |vendor: String| {
        let mut paths = LOADERS.iter().map(|file| format!("EFI/{vendor}/{file}"));
        Some(format!(
            "\\{}",
            paths.find(|path| exists(path))?.replace('/', "\\")
        ))
    };
    Some(Esp {
        loaders: names
            .filter(|name| !name.starts_with('.'))
            .filter_map(loader)
            .collect(),
        is_flatcar: exists("flatcar/first_boot"),
    })
}

/// A partition that cannot be written, and that can be read only a limited number of times.
struct ReadOnlyPartition {
    reader: Reader,
    reads_left: u32,
}

impl Read for ReadOnlyPartition {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reads_left = self
            .reads_left
            .checked_sub(1)
            .ok_or(io::ErrorKind::InvalidData)?;
        self.reader.read(buffer)
    }
}

impl Seek for ReadOnlyPartition {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.reader.seek(position)
    }
}

impl Write for ReadOnlyPartition {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
