//! Builds small, valid disk files that tests then corrupt.

/// A file that can be changed byte by byte.
#[derive(Clone)]
pub struct Craft(pub Vec<u8>);

impl Craft {
    pub fn put(mut self, at: usize, bytes: &[u8]) -> Self {
        if self.0.len() < at + bytes.len() {
            self.0.resize(at + bytes.len(), 0);
        }
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
        self
    }

    pub fn be32(self, at: usize, value: u32) -> Self {
        self.put(at, &value.to_be_bytes())
    }

    pub fn be64(self, at: usize, value: u64) -> Self {
        self.put(at, &value.to_be_bytes())
    }

    pub fn le32(self, at: usize, value: u32) -> Self {
        self.put(at, &value.to_le_bytes())
    }

    pub fn le64(self, at: usize, value: u64) -> Self {
        self.put(at, &value.to_le_bytes())
    }

    pub fn cut(mut self, len: usize) -> Self {
        self.0.truncate(len);
        self
    }

    /// A qcow2 of 1 GiB: header, L1 table and refcount table.
    pub fn qcow2() -> Self {
        Self(vec![0; 4 << 16])
            .put(0, b"QFI\xfb")
            .be32(4, 3)
            .be32(20, 16)
            .be64(24, 1 << 30)
            .be32(36, 2)
            .be64(40, 1 << 16)
            .be64(48, 2 << 16)
            .be32(56, 1)
            .be32(96, 4)
            .be32(100, 104)
            .be64(2 << 16, 3 << 16)
    }

    /// A sparse VMDK of 64 MiB with these lines in its descriptor.
    pub fn vmdk(lines: &str) -> Self {
        let description = format!(
            "# Disk DescriptorFile\nversion=1\nCID=12345678\nparentCID=ffffffff\n\
             createType=\"monolithicSparse\"\nRW 131072 SPARSE \"disk.vmdk\"\n{lines}\n"
        );
        Self::vmdk_with(&description)
    }

    pub fn vmdk_with(description: &str) -> Self {
        Self(vec![0; 1 << 17])
            .put(0, b"KDMV")
            .le32(4, 1)
            .le32(8, 3)
            .le64(12, 131_072)
            .le64(20, 128)
            .le64(28, 1)
            .le64(36, 20)
            .le32(44, 512)
            .le64(48, 21)
            .le64(56, 26)
            .le64(64, 128)
            .put(73, b"\n \r\n")
            .put(512, description.as_bytes())
    }

    /// A dynamic VDI of 64 MiB without data.
    pub fn vdi() -> Self {
        Self(vec![0; 2 << 20])
            .put(0, b"<<< Oracle VM VirtualBox Disk Image >>>\n")
            .le32(0x40, 0xbeda_107f)
            .le32(0x44, 0x0001_0001)
            .le32(0x48, 0x180)
            .le32(0x4c, 1)
            .le32(0x154, 0x200)
            .le32(0x158, 1 << 20)
            .le32(0x168, 512)
            .le64(0x170, 64 << 20)
            .le32(0x178, 1 << 20)
            .le32(0x180, 64)
    }

    fn sum(self, at: usize, len: usize, field: usize) -> Self {
        let cleared = self.be32(at + field, 0);
        let bytes = cleared.0[at..at + len].iter();
        let sum = bytes.fold(0_u32, |sum, byte| sum.wrapping_add(u32::from(*byte)));
        cleared.be32(at + field, !sum)
    }

    /// The footer of a 64 MiB VHD. `change` is applied before the checksum.
    fn footer(kind: u32, change: impl FnOnce(Self) -> Self) -> Vec<u8> {
        let footer = Self(vec![0; 512])
            .put(0, b"conectix")
            .be32(12, 0x0001_0000)
            .be64(16, if kind == 2 { u64::MAX } else { 512 })
            .be64(48, 64 << 20)
            .be32(60, kind);
        change(footer).sum(0, 512, 64).0
    }

    /// A fixed VHD truncated to its footer.
    pub fn fixed_vhd(change: impl FnOnce(Self) -> Self) -> Self {
        Self(Self::footer(2, change))
    }

    /// A dynamic VHD without data; `footer` and `header` modify its two headers.
    pub fn vhd(
        kind: u32,
        footer: impl FnOnce(Self) -> Self,
        header: impl FnOnce(Self) -> Self,
    ) -> Self {
        let footer = Self::footer(kind, footer);
        let second = Self(vec![0; 1024])
            .put(0, b"cxsparse")
            .be64(8, u64::MAX)
            .be64(16, 1536)
            .be32(24, 0x0001_0000)
            .be32(28, 32)
            .be32(32, 2 << 20);
        let second = header(second).sum(0, 1024, 36).0;
        let table = [0xff; 512];
        Self([footer.as_slice(), &second, &table, &footer].concat())
    }

    /// A VHDX of 64 MiB: headers, regions, metadata, and no table of blocks.
    pub fn vhdx() -> Self {
        let metadata = 2 << 20;
        let regions = 192 << 10;
        Self(vec![0; 3 << 20])
            .put(0, b"vhdxfile")
            .put(64 << 10, b"head")
            .le64((64 << 10) + 8, 1)
            .put(128 << 10, b"head")
            .put(regions, b"regi")
            .le32(regions + 8, 1)
            .put(regions + 16, &METADATA_REGION)
            .le64(regions + 32, metadata as u64)
            .le32(regions + 40, 1 << 20)
            .put(metadata, b"metadata")
            .put(metadata + 10, &[2, 0])
            .put(metadata + 32, &FILE_PARAMETERS)
            .le32(metadata + 48, 65536)
            .put(metadata + 64, &DISK_SIZE)
            .le32(metadata + 80, 65536 + 8)
            .le32(metadata + 65536, 1 << 20)
            .le64(metadata + 65536 + 8, 64 << 20)
    }
}

pub const METADATA_REGION: [u8; 16] =
    *b"\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e";
pub const FILE_PARAMETERS: [u8; 16] =
    *b"\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b";
pub const DISK_SIZE: [u8; 16] =
    *b"\x24\x42\xa5\x2f\x1b\xcd\x76\x48\xb2\x11\x5d\xbe\xd8\x3b\xf4\xb8";
pub const PARENT: [u8; 16] = *b"\x2d\x5f\xd3\xa8\x0b\xb3\x4d\x45\xab\xf7\xd3\xd8\x48\x34\xab\x0c";

/// A raw disk with a boot sector and some content.
pub fn bootable(len: usize) -> Vec<u8> {
    let mut disk = vec![0; len];
    disk[..3].copy_from_slice(b"\xeb\x63\x90");
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    for (number, byte) in disk[65_536..200_000].iter_mut().enumerate() {
        *byte = (number * number) as u8;
    }
    disk
}

/// One member of an archive.
pub struct Member<'a> {
    pub name: &'a str,
    pub kind: u8,
    pub bytes: &'a [u8],
    /// The size field of its header.
    pub size: &'a [u8; 12],
}

pub fn member(member: &Member<'_>) -> Vec<u8> {
    let mut header = Craft(vec![0; 512])
        .put(0, member.name.as_bytes())
        .put(100, b"0000644\0")
        .put(124, member.size)
        .put(148, b"        ")
        .put(156, &[member.kind])
        .put(257, b"ustar\x0000");
    let sum: u32 = header.0.iter().map(|byte| u32::from(*byte)).sum();
    header = header.put(148, format!("{sum:06o}\0 ").as_bytes());
    let mut all = header.0;
    all.extend_from_slice(member.bytes);
    all.resize(all.len().next_multiple_of(512), 0);
    all
}

pub fn octal(size: usize) -> [u8; 12] {
    let text = format!("{size:011o}\0");
    text.as_bytes().try_into().expect("12 bytes")
}

pub fn tar(members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut all = Vec::new();
    for (name, bytes) in members {
        let size = &octal(bytes.len());
        let kind = b'0';
        all.extend(member(&Member {
            name,
            kind,
            bytes,
            size,
        }));
    }
    all.resize(all.len() + 1024, 0);
    all
}

/// An OVF descriptor of a VM with this disk.
pub fn ovf(file: &str) -> String {
    format!(
        "<?xml version=\"1.0\"?><Envelope xmlns:ovf=\"x\"><References>\
         <File ovf:href=\"{file}\" ovf:id=\"f\"/></References><DiskSection>\
         <Disk ovf:diskId=\"d\" ovf:fileRef=\"f\"/></DiskSection></Envelope>"
    )
}
