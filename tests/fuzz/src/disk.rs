//! Fuzzes the parsers for untrusted disk images and archives.

use nube_disk::records::Stream;
use nube_disk::{
    Format, Pieces, TAIL_BYTES_MAX, architecture, boot, checksums, format, inspect, ovf, sparse,
    tables, vbox, vmdk, vmx, xva,
};

const FORMATS: [Format; 6] = [
    Format::Raw,
    Format::Qcow2,
    Format::Vmdk,
    Format::Vdi,
    Format::Vhd,
    Format::Vhdx,
];
const BYTES_MAX: u64 = 1 << 40;

/// Runs every header parser on the same bytes.
pub fn disk(bytes: &[u8]) {
    checker(bytes);
    // VHDX tables are at large offsets. Place the input there, so that small inputs reach them.
    let mut vhdx = vec![0; (256 << 10) + bytes.len()];
    vhdx[..8].copy_from_slice(b"vhdxfile");
    vhdx[64 << 10..][..4].copy_from_slice(b"head");
    let (regions, metadata) = bytes.split_at(bytes.len().min(80));
    vhdx[192 << 10..][..regions.len()].copy_from_slice(regions);
    vhdx[256 << 10..][..metadata.len()].copy_from_slice(metadata);
    let _ = inspect(Format::Vhdx, pieces(&vhdx), BYTES_MAX);
    let _ = tables::check(Format::Vhdx, &&vhdx[..]);
    descriptors(bytes);
    let _ = (boot::firmwares(bytes), boot::check_ext4_size(bytes, 0));
    let _ = (architecture::of_elf(bytes), architecture::of_esp(bytes));
    let _ = (
        format::wrapper(bytes),
        format::check_squashfs(pieces(bytes)),
    );
    let _ = format::cd_label(pieces(&[&[0; 32_768], bytes].concat()));
    let grains = tables::vmdk_grains(&bytes).into_iter().flatten().flatten();
    for grain in grains.filter(|grain| !grain.is_compressed) {
        assert!(grain.at + grain.len <= bytes.len() as u64);
    }
    let (mut stream, records) = Stream::new(bytes);
    let read_all = std::iter::once_with(|| std::io::copy(&mut stream, &mut std::io::sink()));
    records.bound(read_all).take(1).for_each(drop);
    let pax_bytes = records.pax().into_iter().map(|(_, value)| value.len());
    assert!(pax_bytes.sum::<usize>() <= bytes.len());
}

fn descriptors(bytes: &[u8]) {
    let _ = (ovf::read(bytes), vbox::read(bytes), xva::read(bytes));
    let _ = (
        vmx::read(bytes),
        vmdk::extents(bytes),
        checksums::read(bytes),
    );
    if let Ok(map) = sparse::Map::parse(bytes, BYTES_MAX) {
        assert!(map.ranges.is_sorted_by(|a, b| a.end <= b.start));
        assert!(map.ranges.iter().all(|range| range.end <= BYTES_MAX));
    }
}

fn pieces(bytes: &[u8]) -> Pieces<'_> {
    Pieces {
        head: bytes,
        tail: &bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..],
        len: bytes.len() as u64,
    }
}

fn checker(bytes: &[u8]) {
    let _ = format::detect(pieces(bytes));
    for format in FORMATS {
        let _ = tables::check(format, &bytes);
        if let Ok(size) = inspect(format, pieces(bytes), BYTES_MAX) {
            assert!((1..=BYTES_MAX).contains(&size));
        }
    }
}

/// One small valid file of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let qcow2: [(usize, &[u8]); 9] = [
        (0, b"QFI\xfb\0\0\0\x03"),
        (23, &[9]),
        (30, &[0x80]),
        (39, &[1]),
        (46, &[2]),
        (54, &[4]),
        (59, &[1]),
        (99, &[4]),
        (103, &[104]),
    ];
    let vmdk: [(usize, &[u8]); 7] = [
        (0, b"KDMV\x01"),
        (13, &[8]),
        (20, &[128]),
        (28, &[1]),
        (45, &[2]),
        (73, b"\n \r\n"),
        (
            512,
            b"# Disk DescriptorFile\nparentCID=ffffffff\ncreateType=\"monolithicSparse\"\n\
              RW 2048 SPARSE \"a.vmdk\"\n",
        ),
    ];
    let vdi: [(usize, &[u8]); 8] = [
        (0x40, &[0x7f, 0x10, 0xda, 0xbe, 1, 0, 1]),
        (0x4c, &[1]),
        (0x155, &[2]),
        (0x159, &[4]),
        (0x169, &[2]),
        (0x172, &[0x10]),
        (0x17a, &[0x10]),
        (0x180, &[1]),
    ];
    // The region table and the metadata, which `disk` places at their VHDX offsets.
    let vhdx: [(usize, &[u8]); 5] = [
        (0, b"regi\0\0\0\0\x01"),
        (
            16,
            b"\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e\0\0\x04",
        ),
        (42, &[1]),
        (80, b"metadata\0\0\x01"),
        (
            112,
            b"\x24\x42\xa5\x2f\x1b\xcd\x76\x48\xb2\x11\x5d\xbe\xd8\x3b\xf4\xb8\x40",
        ),
    ];
    let gpt: [(usize, &[u8]); 5] = [
        (0, &[0xeb]),
        (510, &[0x55, 0xaa]),
        (512, b"EFI PART"),
        (1024, b"Hah!IdontNeedEFI"),
        (1056, &[34]),
    ];
    let mut seeds = vec![
        file(2048, &qcow2),
        file(4096, &vmdk),
        file(2048, &vdi),
        file(256, &vhdx),
        file(2048, &gpt),
    ];
    seeds.extend(descriptor_seeds());
    seeds
}

fn descriptor_seeds() -> Vec<Vec<u8>> {
    let description = b"<Envelope><References><File href=\"d\" id=\"f\"/></References>\
        <Disk diskId=\"d\" fileRef=\"f\"/></Envelope>";
    vec![
        description.to_vec(),
        b"memsize = \"64\"\nscsi0:0.fileName = \"a.vmdk\"\nguestOS = \"arm-debian\"\n".to_vec(),
        b"RW 8 FLAT \"a\" 1\nRW 8 SPARSE \"b\"\nRW 8 ZERO\n".to_vec(),
        b"SHA1 (a.ovf) = 00\r\nSHA256(d)= ff\n".to_vec(),
        b"2\n0\n512\n4096\n512\n".to_vec(),
        b"<VirtualBox><HardDisk uuid=\"1\" location=\"a\"/><Memory RAMSize=\"64\"/>\
          <AttachedDevice type=\"HardDisk\"><Image uuid=\"1\"/></AttachedDevice></VirtualBox>"
            .to_vec(),
        xen_metadata(),
        file(
            532,
            &[(124, b"24"), (156, b"x"), (512, b"20 SCHILY.xattr.a=\n\n")],
        ),
    ]
}

fn file(len: usize, parts: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for (at, part) in parts {
        bytes[*at..at + part.len()].copy_from_slice(part);
    }
    bytes
}

fn xen_metadata() -> Vec<u8> {
    let record = |members: &[(&str, &str)]| {
        let member = |(name, value): &(&str, &str)| {
            format!("<member><name>{name}</name><value>{value}</value></member>")
        };
        format!(
            "<struct>{}</struct>",
            members.iter().map(member).collect::<String>()
        )
    };
    let object = |class: &str, members: &[(&str, &str)]| {
        let all = [
            ("class", class),
            ("id", class),
            ("snapshot", &record(members)),
        ];
        format!("<value>{}</value>", record(&all))
    };
    let objects = [
        object("VM", &[("memory_static_max", "1024")]),
        object("VBD", &[("VM", "VM"), ("VDI", "VDI"), ("type", "Disk")]),
        object("VDI", &[("virtual_size", "512")]),
    ];
    let list = format!("<array><data>{}</data></array>", objects.concat());
    format!("<value>{}</value>", record(&[("objects", &list)])).into_bytes()
}
