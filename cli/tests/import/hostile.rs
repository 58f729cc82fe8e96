//! Hostile files, each with a description, its bytes and the expected error.

use crate::craft::{self, Craft, DISK_SIZE, FILE_PARAMETERS, Member, PARENT};

type File = (&'static str, Vec<u8>, &'static str);

const NOT_BESIDE: &str = "not a regular file beside it";

fn file(what: &'static str, bytes: Craft, expected: &'static str) -> File {
    (what, bytes.0, expected)
}

/// Some of the files refer to the path `canary`.
pub fn files(canary: &str) -> Vec<File> {
    [
        qcow2(canary),
        vmdk(canary),
        vdi(),
        vhd(),
        vhdx(),
        archives(canary),
        others(),
    ]
    .concat()
}

fn qcow2(canary: &str) -> Vec<File> {
    let good = Craft::qcow2;
    let backed = |name: &str| {
        let length = u32::try_from(name.len()).expect("short");
        good()
            .be64(8, 1024)
            .be32(16, length)
            .put(1024, name.as_bytes())
    };
    let extension = |kind: u32, text: &str| {
        let length = u32::try_from(text.len()).expect("short");
        good()
            .be32(104, kind)
            .be32(108, length)
            .put(112, text.as_bytes())
    };
    let url = format!("json:{{\"driver\":\"file\",\"filename\":\"{canary}\"}}");
    vec![
        file("backing file", backed(canary), "qcow2 backing file"),
        file("json: name", backed(&url), "qcow2 backing file"),
        file(
            "nbd: name",
            backed("nbd:127.0.0.1:10809"),
            "qcow2 backing file",
        ),
        file(
            "a name without length",
            good().be64(8, 1024),
            "qcow2 backing file",
        ),
        file(
            "a length without place",
            good().be32(16, 9),
            "qcow2 backing file",
        ),
        file(
            "backing format",
            extension(0xe279_2aca, "raw"),
            "qcow2 backing format",
        ),
        file("data file", good().be64(72, 4), "(qcow2 data file)"),
        file(
            "data file name",
            extension(0x4441_5441, canary),
            "(qcow2 data file name)",
        ),
        file("AES", good().be32(32, 1), "encrypted (qcow2)"),
        file(
            "LUKS",
            extension(0x0537_be77, "x"),
            "encrypted (qcow2 with LUKS)",
        ),
        file("snapshot", backed(canary).be32(60, 1), "qcow2 backing file"),
        file("dirty", good().be64(72, 1), "(qcow2 dirty bit)"),
        file("corrupt", good().be64(72, 2), "(qcow2 corrupt bit)"),
        file(
            "unknown features",
            good().be64(72, 1 << 63),
            "qcow2 incompatible features",
        ),
        file("version 1", good().be32(4, 1), "(qcow2 version)"),
        file(
            "1 EiB",
            good().be64(24, 1 << 60).be32(36, u32::MAX),
            "first table is longer",
        ),
        file(
            "4 TiB",
            good().be64(24, 4 << 40).be32(36, 8192),
            "more than the",
        ),
        file("no size", good().be64(24, 0), "has no size"),
        file("tiny clusters", good().be32(20, 3), "512 bytes to 2 MiB"),
        file("huge clusters", good().be32(20, 63), "512 bytes to 2 MiB"),
        file("short table", good().be32(36, 1), "first table is shorter"),
        file(
            "table behind the end",
            good().be64(40, 1 << 50),
            "the qcow2's first table",
        ),
        file(
            "table at the last byte",
            good().be64(40, u64::MAX),
            "the qcow2's first table",
        ),
        file(
            "no reference counts",
            good().be32(56, 0),
            "table of reference counts is empty",
        ),
        file(
            "endless reference counts",
            good().be32(56, u32::MAX),
            "longer than 8 MiB",
        ),
        file(
            "counts behind the end",
            good().be64(48, 1 << 40),
            "table of reference counts lies",
        ),
        file(
            "endless extensions",
            good().be32(104, 7).be32(108, u32::MAX),
            "do not end",
        ),
        file(
            "impossible header",
            good().be32(100, 12),
            "own length is impossible",
        ),
        file("cut header", good().cut(90), "ends early"),
        // Only QEMU reads as far as this, and finds the contradiction.
        file(
            "a table between two clusters",
            good().be64(1 << 16, (1 << 63) | 512),
            "reading the disk failed",
        ),
    ]
}

fn vmdk(canary: &str) -> Vec<File> {
    let with = |line: String| Craft::vmdk(&line);
    let description = format!(
        "# Disk DescriptorFile\nversion=1\nCID=fffffffe\nparentCID=ffffffff\n\
         createType=\"monolithicFlat\"\nRW 512 FLAT \"{canary}\" 0\n"
    );
    let at_end = Craft::vmdk("").le64(56, u64::MAX);
    vec![
        (
            "a description with an extent elsewhere",
            description.clone().into_bytes(),
            NOT_BESIDE,
        ),
        file(
            "a header without a size",
            Craft::vmdk_with(&description).le64(12, 0),
            "VMDK without a size of its own",
        ),
        file(
            "an extent elsewhere",
            with(format!("RW 512 FLAT \"{canary}\" 0")),
            "VMDK with a flat extent",
        ),
        file(
            "a device as extent",
            with("RW 512 VMFSRAW \"/dev/sda\"".to_owned()),
            "VMDK with a flat extent",
        ),
        file(
            "several files",
            Craft::vmdk_with("createType=\"twoGbMaxExtentSparse\"\n"),
            "VMDK in several files",
        ),
        file(
            "a parent",
            with(format!("parentFileNameHint=\"{canary}\"")),
            "VMDK parent",
        ),
        file(
            "a parent's number",
            Craft::vmdk_with("parentCID=12345678\n"),
            "VMDK parent number",
        ),
        file(
            "another description than the one that QEMU reads",
            Craft::vmdk("")
                .le64(28, 40)
                .put(40 * 512, b"parentFileNameHint=\"/x\""),
            "VMDK parent",
        ),
        file(
            "description far away",
            Craft::vmdk("").le64(28, 1 << 40),
            "not at the beginning",
        ),
        file("version 9", Craft::vmdk("").le32(4, 9), "VMDK version"),
        file(
            "8 ZiB",
            Craft::vmdk("").le64(12, u64::MAX),
            "impossibly large",
        ),
        file("4 TiB", Craft::vmdk("").le64(12, 1 << 33), "more than the"),
        file("odd grains", Craft::vmdk("").le64(20, 77), "grains are"),
        file(
            "endless tables",
            Craft::vmdk("").le32(44, u32::MAX),
            "1 to 512 entries",
        ),
        file(
            "unknown compression",
            Craft::vmdk("").put(77, &[9, 0]),
            "VMDK compression",
        ),
        file(
            "no last header",
            at_end.clone(),
            "the VMDK's last header lies behind",
        ),
        file(
            "two sizes",
            {
                let first = at_end.0.clone();
                let last = Craft(first[..512].to_vec()).le64(12, 1 << 40).0;
                Craft([first, vec![0; 512], last, vec![0; 512]].concat())
            },
            "two headers differ",
        ),
        file("cut header", Craft::vmdk("").cut(60), "ends early"),
    ]
}

fn vdi() -> Vec<File> {
    let good = Craft::vdi;
    vec![
        file("a difference", good().le32(0x4c, 4), "VDI difference"),
        file(
            "a parent",
            good().put(0x1b8, &[1; 16]),
            "VDI difference or parent",
        ),
        file("unknown kind", good().le32(0x4c, 9), "VDI kind"),
        file("version 9", good().le32(0x44, 9), "VDI version"),
        file(
            "odd sectors",
            good().le32(0x168, 4096),
            "sectors have 512 bytes",
        ),
        file("odd blocks", good().le32(0x178, 7), "blocks have 1 MiB"),
        file("few blocks", good().le32(0x180, 1), "number of blocks"),
        file("1 EiB", good().le64(0x170, 1 << 60), "number of blocks"),
        file(
            "endless table",
            good().le32(0x180, u32::MAX),
            "the VDI's table of blocks",
        ),
        file(
            "data behind the end",
            good().le32(0x184, 60),
            "the VDI's data",
        ),
        file("cut header", good().cut(0x100), "ends early"),
    ]
}

fn vhd() -> Vec<File> {
    let same = |craft: Craft| craft;
    let header = |change: fn(Craft) -> Craft| Craft::vhd(3, same, change);
    vec![
        file("a difference", Craft::vhd(4, same, same), "VHD difference"),
        file("unknown kind", Craft::vhd(9, same, same), "VHD kind"),
        file("cut data", Craft::fixed_vhd(same), "the VHD's data"),
        file(
            "wrong sum",
            Craft::vhd(3, same, same).put(1536 + 512 + 70, &[9]),
            "checksum",
        ),
        file(
            "no footer",
            Craft::vhd(3, same, same).cut(1600),
            "the VHD's footer",
        ),
        file(
            "version 9",
            Craft::fixed_vhd(|f| f.be32(12, 9 << 16)),
            "VHD version",
        ),
        file(
            "header elsewhere",
            Craft::vhd(3, |footer| footer.be64(16, 1 << 50), same),
            "second header is elsewhere",
        ),
        file(
            "no header",
            header(|header| header.put(0, b"cxsparsE")),
            "second header is invalid",
        ),
        file(
            "odd blocks",
            header(|header| header.be32(32, 3)),
            "blocks are 4 KiB",
        ),
        file(
            "short table",
            header(|header| header.be32(28, 1)),
            "table is shorter",
        ),
        file(
            "endless table",
            header(|header| header.be32(28, u32::MAX)),
            "VHD's table of blocks",
        ),
        file(
            "table elsewhere",
            header(|header| header.be64(16, u64::MAX)),
            "VHD's table of blocks",
        ),
    ]
}

fn vhdx() -> Vec<File> {
    let good = Craft::vhdx;
    let metadata = 2 << 20;
    vec![
        file(
            "a parent",
            good().put(metadata + 64, &PARENT),
            "VHDX parent",
        ),
        file(
            "a difference",
            good().le32(metadata + 65536 + 4, 2),
            "VHDX difference",
        ),
        file("a log", good().put((64 << 10) + 48, &[1; 16]), "(VHDX log)"),
        file(
            "no headers",
            good().put(64 << 10, b"x").put(128 << 10, b"x"),
            "two headers",
        ),
        file(
            "no regions",
            good().put(192 << 10, b"x"),
            "table of regions",
        ),
        file(
            "endless regions",
            good().le32((192 << 10) + 8, u32::MAX),
            "table of regions",
        ),
        file(
            "no metadata",
            good().le32((192 << 10) + 8, 0),
            "has no metadata",
        ),
        file(
            "metadata elsewhere",
            good().le64((192 << 10) + 32, 1 << 50),
            "metadata lies elsewhere",
        ),
        file(
            "endless metadata",
            good().put(metadata + 10, &[0xff, 0xff]),
            "2047 entries",
        ),
        file(
            "no size",
            good().put(metadata + 64, &FILE_PARAMETERS),
            "names no size",
        ),
        file(
            "a size elsewhere",
            good().le32(metadata + 80, u32::MAX),
            "an entry of its metadata",
        ),
        file(
            "8 PiB",
            good().le64(metadata + 65536 + 8, 1 << 53),
            "more than the",
        ),
        file(
            "no table of blocks",
            good().put(metadata + 64, &DISK_SIZE),
            "reading the disk failed",
        ),
        file("cut header", good().cut(100_000), "has no metadata"),
    ]
}

fn archives(canary: &str) -> Vec<File> {
    let description = craft::ovf("disk.vmdk");
    let text = description.as_bytes();
    let disk = Craft::vmdk(&format!("parentFileNameHint=\"{canary}\"")).0;
    let with = |name: &str| craft::tar(&[("a.ovf", text), (name, b"x")]);
    let one = |kind, size: &[u8; 12]| {
        let name = "a.ovf";
        let bytes = b"";
        craft::member(&Member {
            name,
            kind,
            bytes,
            size,
        })
    };
    let told = |text: &str| craft::tar(&[("a.ovf", text.as_bytes()), ("disk.vmdk", b"x")]);
    let entities = "<!DOCTYPE a [<!ENTITY b SYSTEM \"file:///etc/passwd\">]><a>&b;</a>";
    let packed = description.replace("ovf:id=\"f\"", "ovf:id=\"f\" ovf:compression=\"gzip\"");
    let gzip = craft::tar(&[("a.ovf", packed.as_bytes()), ("disk.vmdk", b"\x1f\x8b")]);
    let names: Vec<String> = (0..=10_000).map(|number| number.to_string()).collect();
    let many: Vec<(&str, &[u8])> = names.iter().map(|name| (&**name, &b""[..])).collect();
    vec![
        (
            "climbs out",
            with("../../root/.ssh/authorized_keys"),
            "`../../root/.ssh",
        ),
        (
            "an absolute name",
            with("/etc/cron.d/x"),
            "`/etc/cron.d/x`, which is not a plain",
        ),
        ("a name with ..", with(".."), "`..`, which is not a plain"),
        ("a link", one(b'2', &craft::octal(0)), "it holds links"),
        (
            "a device",
            one(b'3', &craft::octal(0)),
            "more than plain files",
        ),
        (
            "a long name without its member",
            one(b'L', &craft::octal(0)),
            "cut off",
        ),
        (
            "a member without end",
            one(b'0', b"77777777777\0"),
            "a member of the archive",
        ),
        (
            "a member of 16 EiB",
            one(b'0', b"\x80\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff"),
            "a member of the archive",
        ),
        (
            "a wrong sum",
            Craft(with("b")).put(3, b"!").0,
            "checksum of a member",
        ),
        (
            "no description",
            craft::tar(&[("disk.vmdk", &disk)]),
            "VMDK parent",
        ),
        ("no disk", craft::tar(&[("a.ovf", text)]), NOT_BESIDE),
        ("too many members", craft::tar(&many), "too many members"),
        ("entities", told(entities), "is not supported XML"),
        ("no XML", told("nothing"), "is not supported XML"),
        ("no disk named", told("<Envelope/>"), "names no disk"),
        ("a host file", told(&craft::ovf(canary)), NOT_BESIDE),
        ("a cut compressed disk", gzip, "cut off"),
        ("one name twice", with("a.ovf"), "two files of one name"),
        (
            "a hostile disk inside",
            craft::tar(&[("a.ovf", text), ("disk.vmdk", &disk)]),
            "VMDK parent",
        ),
        (
            "an archive in the archive",
            craft::tar(&[("a.ovf", text), ("disk.vmdk", &with("b"))]),
            "an archive again",
        ),
    ]
}

fn others() -> Vec<File> {
    let at = |at, magic: &[u8]| Craft(vec![0; 40_000]).put(at, magic);
    vec![
        file("gzip", at(0, b"\x1f\x8b"), "the file is damaged"),
        file("xz", at(0, b"\xfd7zXZ\0"), "the file is damaged"),
        file("zip", at(0, b"PK\x03\x04"), "directory is damaged"),
        file("a page", at(0, b"<!DOCTYPE html>"), "a web page"),
        file("LUKS", at(0, b"LUKS\xba\xbe"), "a LUKS container"),
        file("QED", at(0, b"QED\0"), "a QED disk"),
        file("COWD", at(0, b"COWD"), "a VMDK of an ESX host"),
        file("noise", at(0, b"hello"), "unknown format"),
        file("nothing", Craft(Vec::new()), "unknown format"),
    ]
}
