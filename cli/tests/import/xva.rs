//! Exports of XenServer and XCP-ng.

use crate::craft::{self, Craft};
use crate::folder::{Folder, noise};

const BLOCK: usize = 1 << 20;
const DISK_BYTES: usize = 5 * BLOCK + 4096;
/// XXH64 of no bytes.
const EMPTY_XXHASH: &str = "EF46DB3751D8E999";

fn record(fields: &[(&str, &str)]) -> String {
    let member = |(name, value): &(&str, &str)| {
        format!("<member><name>{name}</name><value>{value}</value></member>")
    };
    let members: String = fields.iter().map(member).collect();
    format!("<struct>{members}</struct>")
}

/// A VM with a CD drive, a data disk `Ref:5` and the boot disk `Ref:6`.
fn metadata() -> String {
    let object = |class, id, fields: &[(&str, &str)]| {
        let object = record(&[("class", class), ("id", id), ("snapshot", &record(fields))]);
        format!("<value>{object}</value>")
    };
    let drive = |id, kind, device, disk| {
        let place = [("VM", "Ref:1"), ("type", kind), ("userdevice", device)];
        object("VBD", id, &[&place[..], &[("VDI", disk)]].concat())
    };
    let vm = [
        ("is_a_snapshot", "<boolean>0</boolean>"),
        ("memory_static_max", "2147483648"),
        ("VCPUs_at_startup", "3"),
        ("HVM_boot_params", &record(&[("firmware", "bios")])),
    ];
    let objects = [
        object("VM", "Ref:1", &vm),
        drive("Ref:2", "CD", "3", "OpaqueRef:NULL"),
        drive("Ref:3", "Disk", "1", "Ref:5"),
        drive("Ref:4", "Disk", "0", "Ref:6"),
        object("VDI", "Ref:5", &[("virtual_size", "4")]),
        object("VDI", "Ref:6", &[("virtual_size", &DISK_BYTES.to_string())]),
    ];
    let list = format!("<array><data>{}</data></array>", objects.concat());
    format!("<value>{}</value>", record(&[("objects", &list)]))
}

/// Writes `disk.raw` and the members of its export, and returns their names in order.
fn export(folder: &Folder) -> Vec<String> {
    let disk = Craft(craft::bootable(DISK_BYTES)).put(3 * BLOCK, &noise(9000));
    folder.write("disk.raw", &disk.0);
    folder.write("ova.xml", metadata());
    let blocks: Vec<&[u8]> = disk.0.chunks(BLOCK).collect();
    let mut names = vec!["ova.xml".to_owned()];
    // Blocks of zeros are left out. An empty block takes a number, and shifts the later ones.
    for (name, bytes) in [
        ("Ref:5/00000000", &b"data"[..]),
        ("Ref:6/00000000", blocks[0]),
        ("Ref:6/00000002", &[]),
        ("Ref:6/00000004", blocks[3]),
        ("Ref:6/00000006", blocks[5]),
    ] {
        folder.write(name, bytes);
        let (sum_name, sum) = match bytes {
            [] => (format!("{name}.xxhash"), EMPTY_XXHASH.to_owned()),
            _ => (format!("{name}.checksum"), folder.checksum(1, name)),
        };
        folder.write(&sum_name, sum);
        names.extend([name.to_owned(), sum_name]);
    }
    names
}

/// Xen's headers have no `ustar` mark.
fn pack(folder: &Folder, names: &[String]) -> &'static str {
    folder.run(&format!("tar --format=v7 -cf vm.xva {}", names.join(" ")));
    "vm.xva --user root"
}

#[test]
#[ignore = "CI"]
fn the_boot_disk_is_assembled_from_its_blocks() {
    let folder = Folder::new();
    let source = pack(&folder, &export(&folder));
    let digest = folder.digest("disk.raw --user root");
    let fields = [
        ("sha256", &*digest),
        ("default_memory_mib", "2048"),
        ("default_vcpus", "3"),
    ];
    let said = folder.takes(source, &fields);
    folder.check(said.contains("1 more disk"), || said);
    // `xe vm-export compress=zstd` keeps the extension.
    folder.run_into("packed.xva", "zstd -qc vm.xva");
    folder.takes("packed.xva --user root", &fields);
}

#[test]
fn damaged_exports_are_refused() {
    let folder = Folder::new();
    let names = export(&folder);
    let source = pack(&folder, &names);
    let whole = folder.read("vm.xva");
    folder.write("vm.xva", &whole[..whole.len() * 3 / 4]);
    folder.refuses(source, "cut off");
    folder.refuses(pack(&folder, &names[..names.len() - 2]), "cut off");
    folder.refuses(pack(&folder, &names[..1]), "metadata only");
    let swapped = [&names[..3], &names[7..9], &names[3..5]].concat();
    folder.refuses(pack(&folder, &swapped), "not numbered in order");

    folder.write("Ref:6/00000004", noise(BLOCK));
    folder.refuses(pack(&folder, &names), "00000004.checksum");
    folder.write("Ref:6/00000002", "x");
    folder.refuses(pack(&folder, &names), "00000002.xxhash");
    folder.write("Ref:6/99999999", "x");
    let far = [&names[..5], &["Ref:6/99999999".to_owned()]].concat();
    folder.refuses(pack(&folder, &far), "larger than 2 TiB");
    folder.write("ova.xml", "<value><struct/></value>");
    folder.refuses(pack(&folder, &names), "a Xen export");
}
