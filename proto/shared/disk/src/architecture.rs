//! Detects the CPU architecture of a system. `None` means that it is unknown.

use crate::bytes::{contains, slice};

/// How much of a program [`of_elf`] needs.
pub const ELF_BYTES: usize = 20;
const X86: &str = "x86_64";

/// Whether an x86_64 host runs it, under any tool's name for it.
pub fn is_supported(name: &str) -> bool {
    let names = [
        "x86_64", "amd64", "x64", "x86", "i386", "i686", "unknown", "",
    ];
    names.iter().any(|alias| alias.eq_ignore_ascii_case(name))
}

/// Detects by the `e_machine` field in the ELF header of a program.
pub fn of_elf(head: &[u8]) -> Option<&'static str> {
    const BYTE_ORDER_AT: usize = 5;
    const BIG_ENDIAN: u8 = 2;
    const MACHINE_AT: u64 = 18;
    let field = slice(head, MACHINE_AT, 2).filter(|_| head.starts_with(b"\x7fELF"))?;
    let machine = match head[BYTE_ORDER_AT] {
        BIG_ENDIAN => u16::from_be_bytes([field[0], field[1]]),
        _ => u16::from_le_bytes([field[0], field[1]]),
    };
    match machine {
        3 | 62 => Some(X86),
        8 => Some("mips"),
        20 | 21 => Some("ppc64"),
        22 => Some("s390x"),
        40 => Some("arm"),
        183 => Some("arm64"),
        243 => Some("riscv64"),
        258 => Some("loongarch64"),
        _ => None,
    }
}

/// Detects by the root partition types of the Discoverable Partitions Specification. Their first 32
/// bits are unique.
pub fn of_partition(type_guid: &[u8; 16]) -> Option<&'static str> {
    match crate::bytes::u32_le(type_guid, 0)? {
        0x4f68_bce3 | 0x4447_9540 => Some(X86),
        0xb921_b045 => Some("arm64"),
        0x69da_d710 => Some("arm"),
        0x72ec_70a6 => Some("riscv64"),
        // The root of ppc64le, and the PReP boot partition.
        0xc31c_45e6 | 0x9e1a_2d38 => Some("ppc64"),
        0x5eea_d9a9 => Some("s390x"),
        0x7705_5800 => Some("loongarch64"),
        _ => None,
    }
}

/// Detects by the default boot loader's FAT directory entry in an EFI system partition.
pub fn of_esp(start: &[u8]) -> Option<&'static str> {
    let loaders: [(&[u8], &str); 3] = [
        (b"BOOTX64 EFI", X86),
        (b"BOOTAA64EFI", "arm64"),
        (b"BOOTARM EFI", "arm"),
    ];
    // A FAT directory entry has 32 bytes and starts with the file name.
    let entries = start.chunks_exact(32).filter(|entry| entry[0] == b'B');
    let positions = entries.filter_map(|entry| {
        loaders
            .iter()
            .position(|&(file_name, _)| contains(entry, file_name))
    });
    // If there are several loaders, the first in the list wins.
    let (_, architecture) = loaders[positions.min()?];
    Some(architecture)
}

/// Detects by a keyword in a volume label or a hypervisor's name for an operating system.
pub fn in_text(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let architectures = words.filter_map(|word| match word {
        "amd64" | "x86" => Some(X86),
        "arm" | "arm64" | "aarch64" => Some("arm64"),
        "ppc64el" | "ppc64le" => Some("ppc64"),
        "riscv64" => Some("riscv64"),
        "s390x" => Some("s390x"),
        _ => None,
    });
    // If the text names several architectures, x86 wins.
    architectures.min_by_key(|name| *name != X86)
}
