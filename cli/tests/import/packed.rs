//! One disk is one image, however it is compressed, packed or delivered.

use crate::folder::Folder;
use crate::web::{self, Fault};

#[test]
#[ignore = "CI"]
fn every_compression_gives_the_same_image() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("disk.qcow2", "qcow2");
    for (name, line) in [
        ("disk.qcow2.xz", "xz -0c disk.qcow2"),
        ("disk.img.gz", "gzip -1c disk.raw"),
        ("disk.raw.zst", "zstd -qc disk.raw"),
        ("disk.qcow2.bz2", "bzip2 -c disk.qcow2"),
        ("disk.raw.xz", "xz -0c -T2 --block-size=1MiB disk.raw"),
        ("disk.qcow2.zst", "zstd -qc --long=27 disk.qcow2"),
        // The content decides, not the name.
        ("disk.vdi", "gzip -1c disk.qcow2"),
    ] {
        folder.run_into(name, line);
        folder.takes(name, &[("sha256", &digest), ("name", "disk")]);
    }
}

/// Parallel compressors write such files.
#[test]
#[ignore = "CI"]
fn all_streams_of_a_file_are_read() {
    let (folder, digest) = Folder::with_disk();
    folder.run("split -b 1200000 -d disk.raw part");
    for tool in ["gzip", "xz", "zstd", "bzip2"] {
        let name = format!("streams.{tool}");
        folder.run_into(&name, &format!("{tool} -1c part00 part01 part02 part03"));
        folder.takes(&name, &[("sha256", &digest)]);
    }
    let signed = [folder.read("streams.gzip"), b"# signature".to_vec()];
    folder.write("signed.img.gz", signed.concat());
    folder.takes("signed.img.gz", &[("sha256", &digest)]);
}

#[test]
#[ignore = "CI"]
fn every_archive_gives_the_same_image() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("disk.vhd", "vpc -o force_size=on");
    folder.convert("holes/disk.raw", "raw");
    folder.write("README", "A disk.\n");
    // Images for Google Compute Engine have one, and so has `docker save`.
    folder.write("manifest.json", r#"{"licenses": []}"#);
    for (name, line) in [
        ("disk.vhd.zip", "zip -q disk.vhd.zip README disk.vhd"),
        ("stored.zip", "zip -q0r stored.zip holes"),
        ("zip64.zip", "zip -q -fz zip64.zip disk.vhd"),
        ("bzip2.zip", "zip -q -Z bzip2 bzip2.zip disk.vhd"),
        ("plain.tar", "tar -cf plain.tar README disk.vhd"),
        ("gce.tar.gz", "tar -czf gce.tar.gz manifest.json disk.raw"),
        ("disk.tar.xz", "tar -SJcf disk.tar.xz -C holes disk.raw"),
        ("old.tar", "tar -S --format=oldgnu -cf old.tar holes"),
        ("posix.tar", "tar -S --format=posix -cf posix.tar holes"),
    ] {
        folder.run(line);
        folder.takes(name, &[("sha256", &digest)]);
    }
    for sparse in ["old.tar", "posix.tar"] {
        assert!(folder.read(sparse).len() < 2 << 20, "{sparse} has no holes");
    }
    folder.run("tar -S --format=posix --sparse-version=0.1 -cf early.tar holes");
    folder.refuses("early.tar", "old sparse format");
    folder.run("zip -q two.zip disk.raw disk.vhd");
    folder.refuses("two.zip", "holds 2 images");
    folder.run("zip -q -P secret locked.zip disk.vhd");
    folder.refuses("locked.zip", "unpack it yourself");
}

#[test]
#[ignore = "CI"]
fn pipes_and_urls_are_checked_as_published() {
    let (folder, digest) = Folder::with_disk();
    let same = [("sha256", &*digest)];
    folder.convert("disk.qcow2", "qcow2");
    folder.run("xz -0k disk.qcow2");
    let published = folder.checksum(256, "disk.qcow2.xz");
    let inner = folder.checksum(256, "disk.qcow2");

    folder.check_fields("a pipe", &folder.piped("disk.qcow2", "--name x"), &same);
    let piped = folder.piped("disk.qcow2.xz", &format!("--name x --sha256 {published}"));
    folder.check_fields("a compressed pipe", &piped, &same);
    let piped = folder.piped("disk.qcow2.xz", &format!("--name x --sha256 {inner}"));
    folder.check_refusal("a pipe with another digest", &piped, "another digest");
    folder.refuses("-", "--name");

    for spelling in [format!("sha256:{published}"), published.to_uppercase()] {
        folder.takes(&format!("disk.qcow2.xz --sha256 {spelling}"), &same);
    }
    let (url, _) = web::serve(folder.read("disk.qcow2.xz"), Fault::Half);
    folder.takes(&format!("{url} --sha256 sha256:{published}"), &same);
    folder.refuses(&format!("{url} --sha256 {inner}"), "another digest");

    // An error names the URL, not the file in the cache.
    let (url, _) = web::serve(folder.read("disk.qcow2.xz")[..9000].to_vec(), Fault::None);
    folder.refuses(&url, &format!("`{url}`: the file is cut off"));
}

#[test]
#[ignore = "CI"]
fn a_name_is_checked_before_any_work() {
    let (folder, _) = Folder::with_disk();
    folder.takes("disk.raw --name ubuntu-24.04", &[("name", "ubuntu-24.04")]);
    folder.refuses("missing.raw --name a/b", "--name");
}

#[test]
#[ignore = "CI"]
fn four_levels_are_taken_and_five_are_not() {
    let (folder, digest) = Folder::with_disk();
    folder.run("zstd -q disk.raw -o 1");
    folder.run("tar -cf 2 1");
    folder.run("zip -q 3.zip 2");
    folder.run_into("4", "xz -0c 3.zip");
    folder.run_into("5", "gzip -c 4");
    folder.takes("4 --name x", &[("sha256", &digest)]);
    folder.refuses("5 --name x", "more than 4 times");
}
