//! Mirrors in a real QEMU.

use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::super::send::undo;
use super::*;
use crate::runtime::qemu::test_process::{backports, launch, run};

/// What one L2 table of a qcow2 file covers.
const TABLE_MIB: u64 = 512;
const TABLES: u64 = 24;

async fn start<'a>(control: &'a Qmp, target: &Value) -> Mirrors<'a> {
    let mut target = target.clone();
    target["node-name"] = name(0).into();
    control
        .execute("blockdev-add", target, None)
        .await
        .expect("target");
    let mut mirrors = Mirrors::new(control);
    let nodes = [("root".to_owned(), "top")];
    mirrors.start(&nodes).await.expect("start");
    mirrors
}

/// The scan is slow because it reads each L2 table through a throttle. Meanwhile the guest
/// allocates clusters that the scan has passed.
async fn no_write_is_lost(qemu: &str) {
    let scratch = tempfile::tempdir().expect("directory");
    let (directory, size) = (scratch.path(), format!("{}M", TABLES * TABLE_MIB));
    for file in ["source", "target"] {
        run(
            directory,
            "qemu-img",
            &["create", "-f", "qcow2", file, &size],
        );
    }
    let seeds = (0..TABLES).map(|at| format!("-cwrite {}M 4k", at * TABLE_MIB));
    let seeds: Vec<String> = seeds.chain(["source".to_owned()]).collect();
    let seeds: Vec<&str> = seeds.iter().map(String::as_str).collect();
    run(directory, "qemu-io", &seeds);

    let options = "-machine none -object throttle-group,id=slow,x-iops-read=20 \
                   -drive if=none,id=guest,node-name=root,driver=qcow2,file.driver=throttle,\
                   file.throttle-group=slow,file.file.driver=file,file.file.filename=source";
    let (control, _process) = launch(qemu, directory, options).await;

    let target = json!({ "driver": "qcow2", "file": { "driver": "file", "filename": "target" } });
    let mut mirrors = start(&control, &target).await;
    for cluster in 1.. {
        let write = format!("qemu-io guest \"write -q -P 7 {}k 4k\"", cluster * 64);
        let write = json!({ "command-line": write });
        let output = control.execute("human-monitor-command", write, None).await;
        assert_eq!(output.expect("write"), "");
        if mirrors.poll().await.expect("poll").0 {
            assert!(cluster > 1, "no write fell into the scan");
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    mirrors.finish().await.expect("finish");
    while !cancel(&control).await.expect("dismiss") {}
    remove(&control).await.expect("remove");
    let flush = json!({ "command-line": "qemu-io guest flush" });
    control
        .execute("human-monitor-command", flush, None)
        .await
        .expect("flush");
    run(
        directory,
        "qemu-img",
        &["compare", "-U", "source", "target"],
    );

    // Nothing is left that would stop the next move.
    start(&control, &target).await;
}

#[tokio::test]
#[ignore = "tests/run"]
async fn writes_during_the_first_scan_arrive() {
    no_write_is_lost("qemu-system-x86_64").await;
}

#[tokio::test]
#[ignore = "suite compute"]
async fn writes_during_the_first_scan_arrive_with_the_qemu_of_backports() {
    no_write_is_lost(&backports()).await;
}

/// Starts a mirror to the NBD server in `directory`. Also returns its connection.
async fn start_remote<'a>(control: &'a Qmp, directory: &Path) -> (Mirrors<'a>, UnixStream) {
    let link = UnixStream::connect(directory.join("nbd")).expect("connection");
    let passed = control.execute("getfd", json!({ "fdname": name(0) }), Some(link.as_fd()));
    passed.await.expect("socket");
    let target = json!({ "driver": "nbd", "server": { "type": "fd", "str": name(0) } });
    (start(control, &target).await, link)
}

/// Returns when a write that began after this call has ended.
async fn await_write(control: &Qmp) {
    let writes = async || {
        let devices = control.ask("query-blockstats").await.expect("statistics");
        devices[0]["stats"]["wr_operations"]
            .as_u64()
            .expect("count")
    };
    let before = writes().await;
    while writes().await < before + 2 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Starts and cancels a mirror in each round, and cuts its link in every third.
async fn a_writing_guest_survives(qemu: &str, rounds: u32) {
    // A boot sector that writes the second sector through INT 13h, in a loop.
    const PROGRAM: &[u8] = b"\xb8\x01\x03\xb9\x02\x00\xba\x80\x00\xbb\x00\x7c\xcd\x13\xeb\xf0";
    let scratch = tempfile::tempdir().expect("directory");
    let directory = scratch.path();
    let mut disk = PROGRAM.to_vec();
    disk.resize(1 << 20, 0);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    std::fs::write(directory.join("source"), disk).expect("disk");

    let remote = directory.join("remote");
    std::fs::create_dir(&remote).expect("directory");
    let options = "-machine none -blockdev null-co,node-name=root,size=1048576";
    let (server, _server_process) = launch(qemu, &remote, options).await;
    let address = json!({ "addr": { "type": "unix", "data": { "path": "nbd" } } });
    let export = json!({
        "type": "nbd", "id": "root", "node-name": "root", "name": "", "writable": true,
    });
    for (command, arguments) in [("nbd-server-start", address), ("block-export-add", export)] {
        server
            .execute(command, arguments, None)
            .await
            .expect(command);
    }

    let options = "-object iothread,id=io -device virtio-blk-pci,drive=root,iothread=io \
                   -blockdev file,node-name=root,filename=source,cache.no-flush=on";
    let (control, _process) = launch(qemu, directory, options).await;
    for number in 0..rounds {
        let round = async {
            await_write(&control).await;
            let (mut mirrors, link) = start_remote(&control, &remote).await;
            while !mirrors.poll().await.expect("poll").0 {}
            await_write(&control).await;
            if number % 3 == 0 {
                link.shutdown(Shutdown::Both).expect("cut");
                await_write(&control).await;
                let error = mirrors.poll().await.expect_err("the link is cut");
                assert!(error.to_string().contains("Input/output error"), "{error}");
                assert_ne!(
                    jobs(&control).await.expect("jobs")[0]["status"],
                    "concluded"
                );
                mirrors
                    .finish()
                    .await
                    .expect_err("the target lacks a write");
            }
            undo(&control).await.expect("undo");
        };
        let ended = tokio::time::timeout(Duration::from_secs(60), round).await;
        ended.expect("the guest keeps writing");
    }

    // A pause with another cause continues.
    control.ask("stop").await.expect("stop");
    start_remote(&control, &remote).await;
    let state = control.ask("query-status").await.expect("state");
    assert_eq!(state["status"], "paused");
}

#[tokio::test]
#[ignore = "tests/run"]
async fn a_writing_guest_survives_cancelled_and_failed_mirrors() {
    a_writing_guest_survives("qemu-system-x86_64", 30).await;
}

/// Without the pause, QEMU 7.2 crashes only once in a few hundred starts.
#[tokio::test]
#[ignore = "suite compute"]
async fn a_writing_guest_survives_many_mirrors() {
    a_writing_guest_survives("qemu-system-x86_64", 1000).await;
}

#[tokio::test]
#[ignore = "suite compute"]
async fn a_writing_guest_survives_with_the_qemu_of_backports() {
    a_writing_guest_survives(&backports(), 200).await;
}
