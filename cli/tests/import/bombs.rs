//! Decompression bombs are refused in bounded memory, and their space is returned.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Output};
use std::time::Instant;

use serde_json::json;

use crate::craft::{self, Member};
use crate::folder::Folder;

const MEMORY_KIB_MAX: i64 = 256 << 10;
const PIECE_MIB: usize = 8;
const BOMB: &str = "decompression bomb";

/// Linux includes this process's peak memory in the child's, so the measurement is an upper bound.
fn check_bomb(folder: &Folder, name: &str, expected: &str) {
    let mut command = folder.command(&format!("{name} --name bomb --user root"));
    command.stderr(File::create(folder.path("stderr")).expect("created"));
    let started = Instant::now();
    let pid = command.spawn().expect("cloudctl runs").id().cast_signed();
    let mut status = 0;
    // SAFETY: `rusage` is plain integers, and both pointers are valid during the call.
    let (ended, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::wait4(pid, &mut status, 0, &mut usage), usage)
    };
    assert_eq!(ended, pid);
    let peak = usage.ru_maxrss;
    eprintln!("{name}: {:.1?}, {} MiB", started.elapsed(), peak >> 10);
    let output = Output {
        status: ExitStatus::from_raw(status),
        stdout: Vec::new(),
        stderr: folder.read("stderr"),
    };
    folder.check_refusal(name, &output, expected);
    folder.check(peak < MEMORY_KIB_MAX, || format!("{name} took {peak} KiB"));
}

/// `head` and then one byte for `mib` MiB. Equal streams are repeated, which is cheap to make.
fn stream(folder: &Folder, tool: &str, head: &[u8], byte: u8, mib: usize) -> Vec<u8> {
    folder.write("head", head);
    folder.write("piece", vec![byte; PIECE_MIB << 20]);
    let [head, piece] = ["head", "piece"].map(|name| folder.run(&format!("{tool} -c {name}")));
    [head, piece.repeat(mib / PIECE_MIB)].concat()
}

fn check_disk_bomb(tool: &str, byte: u8, mib: usize) {
    let (folder, name) = (Folder::new(), format!("{byte}.{tool}"));
    let head = craft::bootable(1 << 20);
    folder.write(&name, stream(&folder, tool, &head, byte, mib));
    check_bomb(&folder, &name, BOMB);
}

#[test]
#[ignore = "suite storage"]
fn zeros_are_bounded() {
    check_disk_bomb("zstd", 0, 16 << 10);
}

#[test]
#[ignore = "CI"]
fn repeated_bytes_are_bounded() {
    check_disk_bomb("zstd", 7, 4 << 10);
    check_disk_bomb("gzip", 7, 512);
}

#[test]
#[ignore = "suite storage"]
fn slow_compressions_are_bounded() {
    for tool in ["xz", "bzip2"] {
        check_disk_bomb(tool, 0, 8 << 10);
        check_disk_bomb(tool, 7, 1 << 10);
    }
}

/// gzip alone stays below the ratio for zeros.
#[test]
#[ignore = "suite storage"]
fn nesting_gains_nothing() {
    let folder = Folder::new();
    let head = craft::bootable(1 << 20);
    folder.write("inner", stream(&folder, "gzip", &head, 0, 8 << 10));
    folder.run_into("nested.gz", "gzip -c inner");
    folder.run("zip -q nested.zip nested.gz");
    check_bomb(&folder, "nested.zip", BOMB);
}

#[test]
#[ignore = "CI"]
fn a_header_cannot_ask_for_memory() {
    let folder = Folder::new();
    folder.write("disk.raw", craft::bootable(1 << 20));
    let mut zstd = folder.tool("zstd -q --long=30 -o window.zst");
    let disk = File::open(folder.path("disk.raw")).expect("readable");
    assert!(zstd.stdin(disk).status().expect("zstd runs").success());
    check_bomb(&folder, "window.zst", "memory");
    folder.run_into("window.xz", "xz -c --lzma2=dict=256MiB,mf=hc3 disk.raw");
    check_bomb(&folder, "window.xz", "memory");
}

#[test]
#[ignore = "suite storage"]
fn a_zip_member_is_bounded() {
    let folder = Folder::new();
    let head = craft::bootable(1 << 20);
    folder.write("disk.zst", stream(&folder, "zstd", &head, 7, 320));
    folder.run("zstd -qd disk.zst");
    folder.run("zip -q bomb.zip disk");
    check_bomb(&folder, "bomb.zip", BOMB);
}

#[test]
#[ignore = "suite storage"]
fn a_squashfs_is_bounded() {
    let folder = Folder::new();
    folder.write("tree/sbin/init", vec![7; PIECE_MIB << 20]);
    for number in 0..40 {
        folder.run(&format!("ln tree/sbin/init tree/{number}"));
    }
    folder
        .run("mksquashfs tree bomb.squashfs -quiet -no-hardlinks -comp zstd -Xcompression-level 1");
    check_bomb(&folder, "bomb.squashfs", BOMB);
}

#[test]
#[ignore = "suite storage"]
fn layers_are_bounded() {
    let folder = Folder::new();
    let header = craft::member(&Member {
        name: "large",
        kind: b'0',
        bytes: b"",
        size: &craft::octal(4 << 30),
    });
    let layer = stream(&folder, "zstd", &header, 7, 4 << 10);
    let config = json!({
        "architecture": "amd64", "os": "linux", "config": { "Cmd": ["/large"] },
        "rootfs": { "diff_ids": [format!("sha256:{}", "0".repeat(64))] },
    });
    let manifest = json!([{ "Config": "config.json", "Layers": ["layer"] }]);
    let archive = craft::tar(&[
        ("layer", &layer),
        ("config.json", config.to_string().as_bytes()),
        ("manifest.json", manifest.to_string().as_bytes()),
    ]);
    folder.write("layers.tar", archive);
    check_bomb(&folder, "layers.tar", "the layers expand");
}
