//! Reads an EFI system partition. An installer registers its boot loader in the firmware's
//! variables, which no disk format has, so the import must find the loader itself.

use std::io::{self, Read, Seek, SeekFrom, Write};

use crate::part::{Part, Reader};

/// In the order of preference: shim starts the GRUB beside it.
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
const FALLBACK: &str = "EFI/BOOT/BOOTX64.EFI";
const VENDORS_MAX: usize = 32;
/// The clusters of an untrusted directory may form a loop.
const READS_MAX: u32 = 1_000_000;

pub struct Esp {
    /// As UEFI writes paths. Empty if the firmware needs no boot entry.
    pub loaders: Vec<String>,
    pub is_flatcar: bool,
}

/// `None` if the partition has no FAT file system.
pub fn read(partition: &Part) -> Option<Esp> {
    let view = View(partition.reader(), READS_MAX);
    let system = fatfs::FileSystem::new(view, fatfs::FsOptions::new()).ok()?;
    let root = system.root_dir();
    let exists = |path: &str| root.open_file(path).is_ok();
    let vendors = root.open_dir("EFI").ok().filter(|_| !exists(FALLBACK));
    let vendors = vendors
        .iter()
        .flat_map(fatfs::Dir::iter)
        .map_while(Result::ok);
    let names = vendors.take(VENDORS_MAX).map(|it| it.file_name());
    let loader = |vendor: String| {
        let mut paths = LOADERS.iter().map(|file| format!("EFI/{vendor}/{file}"));
        Some(format!(
            "\\{}",
            paths.find(|it| exists(it))?.replace('/', "\\")
        ))
    };
    Some(Esp {
        loaders: names
            .filter(|it| !it.starts_with('.'))
            .filter_map(loader)
            .collect(),
        is_flatcar: exists("flatcar/first_boot"),
    })
}

/// A partition that cannot be written, and how often it may still be read.
struct View(Reader, u32);

impl Read for View {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.1 = self.1.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        self.0.read(to)
    }
}

impl Seek for View {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl Write for View {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
