//! A file that is cut off is refused in every format, and a whole one never is.

use crate::folder::{Folder, noise};

const FORMATS: [(&str, &str); 13] = [
    ("copy.raw", "raw"),
    ("plain.qcow2", "qcow2"),
    ("old.qcow2", "qcow2 -o compat=0.10,cluster_size=4096"),
    ("zlib.qcow2", "qcow2 -c"),
    ("zstd.qcow2", "qcow2 -c -o compression_type=zstd"),
    ("extended.qcow2", "qcow2 -o extended_l2=on"),
    ("sparse.vmdk", "vmdk"),
    ("stream.vmdk", "vmdk -o subformat=streamOptimized"),
    ("dynamic.vdi", "vdi"),
    ("static.vdi", "vdi -o static=on"),
    ("dynamic.vhd", "vpc -o force_size=on"),
    ("fixed.vhd", "vpc -o force_size=on,subformat=fixed"),
    ("dynamic.vhdx", "vhdx -o block_size=1M"),
];

/// Imports `source` while the file `name` is cut at several places. Where only padding is
/// lost, the same image may result instead of an error.
fn check_cuts(folder: &Folder, name: &str, source: &str) {
    let (whole, digest) = (folder.read(name), folder.digest(source));
    for len in [whole.len() / 2, whole.len() * 7 / 8, whole.len() - 600] {
        folder.write(name, &whole[..len]);
        let what = format!("{name} cut at {len} of {}", whole.len());
        let output = folder.import(source);
        match output.status.success() && len > whole.len() / 2 {
            true => folder.check_fields(&what, &output, &[("sha256", &digest)]),
            false => folder.check_refusal(&what, &output, "cut off"),
        }
    }
}

#[test]
#[ignore = "suite storage"]
fn cut_disks_are_refused() {
    let (folder, _) = Folder::with_disk();
    for (name, format) in FORMATS {
        folder.convert(name, format);
        check_cuts(&folder, name, name);
    }
    folder.convert("split.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    check_cuts(&folder, "split-s001.vmdk", "split.vmdk");
    folder.convert("esx.vmdk", "vmdk -o subformat=monolithicFlat");
    check_cuts(&folder, "esx-flat.vmdk", "esx.vmdk");
}

#[test]
#[ignore = "suite storage"]
fn cut_archives_and_streams_are_refused() {
    let (folder, _) = Folder::with_disk();
    folder.convert("holes.raw", "raw");
    for (name, line) in [
        ("a.gz", "gzip -1c disk.raw"),
        ("a.xz", "xz -0c disk.raw"),
        ("a.zst", "zstd -qc disk.raw"),
        ("a.bz2", "bzip2 -1c disk.raw"),
        ("a.zip", "zip -q1 - disk.raw"),
        ("a.tar", "tar -c disk.raw"),
        ("gnu.tar", "tar -Sc holes.raw"),
        ("posix.tar", "tar -Sc --format=posix holes.raw"),
    ] {
        folder.run_into(name, line);
        check_cuts(&folder, name, name);
    }
}

#[test]
#[ignore = "CI"]
fn a_stream_needs_its_checksum() {
    let (folder, _) = Folder::with_disk();
    for tool in ["gzip", "xz", "zstd", "bzip2"] {
        let mut bytes = folder.run(&format!("{tool} -1c disk.raw"));
        let name = format!("disk.{tool}");
        folder.write(&name, &bytes[..bytes.len() - 1]);
        folder.refuses(&name, "cut off");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        folder.write(&name, bytes);
        folder.refuses(&name, "damaged");
    }
    let mut bytes = folder.run("zip -q0 - disk.raw");
    bytes[2 << 20] ^= 1;
    folder.write("disk.zip", bytes);
    folder.refuses("disk.zip", "damaged");
}

#[test]
#[ignore = "suite storage"]
fn cut_file_systems_are_refused() {
    let folder = Folder::new();
    folder.write("tree/sbin/init", "#!/bin/sh\n");
    folder.write("tree/usr/noise", noise(900_000));
    folder.run("xorriso -as mkisofs -quiet -no-pad -o a.iso tree");
    folder.run("mksquashfs tree a.squashfs -quiet -no-progress");
    folder.run("tar --sort=name -cf a.tar -C tree .");
    folder.run("mkfs.ext4 -qF -O ^has_journal -d tree a.ext4 2M");
    check_cuts(&folder, "a.iso", "a.iso");
    check_cuts(&folder, "a.squashfs", "a.squashfs");
    let bare = "a.ext4 --format raw --firmware bios --user root";
    check_cuts(&folder, "a.ext4", bare);

    // Inside a member, and between two.
    let whole = folder.read("a.tar");
    folder.takes("a.tar", &[]);
    for len in [whole.len() / 2, 4 * 512, 4 * 512 + 100] {
        folder.write("a.tar", &whole[..len]);
        folder.refuses("a.tar", "cut off");
    }
}

#[test]
#[ignore = "suite storage"]
fn preallocated_disks_are_whole() {
    let (folder, digest) = Folder::with_disk();
    for (name, format) in [
        ("metadata.qcow2", "qcow2 -o preallocation=metadata"),
        ("falloc.qcow2", "qcow2 -o preallocation=falloc"),
        ("full.qcow2", "qcow2 -o preallocation=full,extended_l2=on"),
        ("large.qcow2", "qcow2 -o cluster_size=2M"),
        ("zeroed.vmdk", "vmdk -o zeroed_grain=on"),
        ("fixed.vhdx", "vhdx -o subformat=fixed,block_size=1M"),
    ] {
        folder.convert(name, format);
        folder.takes(name, &[("sha256", &digest)]);
    }
}

/// The disk ends inside a cluster, grain or block, and has data up to its last byte.
#[test]
#[ignore = "suite storage"]
fn disks_of_odd_sizes_are_whole() {
    let (folder, _) = Folder::with_disk();
    let disk = [folder.read("disk.raw"), noise(3 * 512)].concat();
    let size = disk.len().to_string();
    folder.write("disk.raw", &disk);
    let digest = folder.digest("disk.raw");
    let split = ("split.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    for (name, format) in FORMATS.into_iter().chain([split]) {
        folder.convert(name, format);
        let output = folder.import(name);
        // A compressed qcow2 may be uploaded as it is.
        let fields = [("virtual_size_bytes", &*size), ("sha256", &*digest)];
        let count = if format.contains("-c") { 1 } else { 2 };
        folder.check_fields(name, &output, &fields[..count]);
    }
    folder.write("bytes.raw", &disk[..disk.len() - 100]);
    folder.run("tar -cf bytes.tar bytes.raw partitions");
    let digest = folder.digest("bytes.raw");
    let fields = [("virtual_size_bytes", &*size), ("sha256", &*digest)];
    folder.takes("bytes.tar", &fields);
}
