//! Tests of storing, caching and evicting boot snapshots, without VMs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::guest::seed::{ENTROPY, SeedFiles};

fn snapshot(memory_mib: u64) -> BootSnapshot {
    let memory = File::from(memory_file(MEMORY_NAME, memory_mib << 20).expect("memory"));
    memory.write_all_at(b"first", 0).expect("written");
    let last = (memory_mib << 20) - 4;
    memory.write_all_at(b"last", last).expect("written");
    let memory = memory.into();
    seal(&memory).expect("sealed");
    BootSnapshot {
        memory,
        memory_mib,
        devices: file::devices_file(b"devices").expect("devices"),
        marks: Vec::new(),
        disk: None,
        has_served: AtomicBool::new(false),
    }
}

/// Replaces each snapshot with one whose device state QEMU rejects.
pub fn spoil(snapshots: &BootSnapshots) {
    let keys: Vec<_> = lock(&snapshots.shared).ready.keys().cloned().collect();
    for key in keys {
        let good = snapshots.find(&key).expect("ready");
        let bad = BootSnapshot {
            memory: good.memory.try_clone().expect("clone"),
            devices: file::devices_file(b"no devices").expect("devices"),
            marks: good.marks.clone(),
            disk: None,
            ..snapshot(good.memory_mib)
        };
        snapshots.add(&key, bad);
    }
}

pub fn are_ready(snapshots: &BootSnapshots) -> bool {
    !lock(&snapshots.shared).ready.is_empty()
}

#[test]
fn a_snapshot_is_read_as_it_was_written_or_not_at_all() {
    let directory = tempfile::tempdir().expect("directory");
    let path = directory.path();
    assert!(file::read(path, "aa").expect("absent is fine").is_none());
    file::write(path, "aa", &snapshot(8)).expect("written");
    let read = file::read(path, "aa").expect("read").expect("there");
    let memory = File::from(reopen(&read.memory).expect("memory"));
    let mut bytes = vec![1; 8 << 20];
    memory.read_exact_at(&mut bytes, 0).expect("all of it");
    assert!(bytes.starts_with(b"first\0") && bytes.ends_with(b"\0last"));
    assert_eq!(bytes.iter().filter(|byte| **byte != 0).count(), 9);

    let path = path.join("aa.moment");
    let whole = std::fs::read(&path).expect("file");
    let refused = |bytes: &[u8]| {
        std::fs::write(&path, bytes).expect("written");
        file::read(directory.path(), "aa").expect_err("not whole");
    };
    refused(&whole[..whole.len() - 1]);
    let mut other = whole.clone();
    other[whole.len() / 2] ^= 1;
    refused(&other);
}

#[test]
fn a_resuming_guest_gets_the_lengths_of_its_seed_files() {
    let files = || vec![("a", vec![7; 5]), (ENTROPY, vec![1; 64]), ("b", Vec::new())];
    assert_eq!(StartMode::Boot.seed(files()), files());

    let lengths = |files: &SeedFiles| files.iter().map(|(_, b)| b.len()).collect::<Vec<_>>();
    let memory = memory_file("test", 1).expect("memory");
    let waits = StartMode::Capture(&memory).seed(files());
    assert_eq!(
        lengths(&waits),
        [WAITING_BYTES, 64, WAITING_BYTES, SEED_BYTES]
    );

    let snapshot = snapshot(1);
    let mut continues = StartMode::Resume(&snapshot).seed(files());
    let (name, text) = continues.pop().expect("the last one");
    assert_eq!((name, text.len(), continues), (SEED, SEED_BYTES, files()));
    let text = String::from_utf8(text).expect("a text");
    assert!(text.trim_end_matches('\0').ends_with(" 5 0"), "{text}");
}

#[test]
fn snapshot_memory_cannot_be_written() {
    let snapshot = snapshot(1);
    let path = format!("/proc/self/fd/{}", snapshot.memory.as_raw_fd());
    let file = File::options().read(true).write(true).open(path);
    let file = file.expect("QEMU opens it for writing");
    let error = file.write_at(b"x", 0).expect_err("sealed");
    assert_eq!(error.raw_os_error(), Some(libc::EPERM));
    let error = file.set_len(0).expect_err("sealed");
    assert_eq!(error.raw_os_error(), Some(libc::EPERM));
}

#[test]
fn what_was_not_used_for_longest_leaves_the_memory() {
    let directory = tempfile::tempdir().expect("directory");
    let mut snapshots = BootSnapshots::open(directory.path().join("moments"));
    snapshots.resident_bytes_max = 2 << 20;
    let keys = ["a", "b", "c"].map(str::to_owned);
    snapshots.add(&keys[0], snapshot(1));
    snapshots.add(&keys[1], snapshot(1));
    assert!(snapshots.find(&keys[0]).is_some());
    snapshots.add(&keys[2], snapshot(1));
    let left: Vec<_> = lock(&snapshots.shared).ready.keys().cloned().collect();
    assert_eq!(left, ["a", "c"]);

    snapshots.give_up(&keys[0]);
    assert!(snapshots.find(&keys[0]).is_none() && !snapshots.begin(&keys[0]));
    assert!(snapshots.begin(&keys[1]) && !snapshots.begin(&keys[1]));
}

#[tokio::test(start_paused = true)]
async fn a_failed_build_is_tried_again_later() {
    let directory = tempfile::tempdir().expect("directory");
    let snapshots = BootSnapshots::open(directory.path().join("moments"));
    let key = "image".to_owned();
    snapshots.give_up(&key);
    assert!(!snapshots.begin(&key));
    tokio::time::sleep(RETRY_AFTER).await;
    assert!(snapshots.begin(&key) && snapshots.may_boot(&key, InstanceId(1)).await);
    snapshots.add(&key, snapshot(1));
    assert!(snapshots.find(&key).is_some());
}

#[test]
fn a_snapshot_that_fails_is_made_once_more() {
    let directory = tempfile::tempdir().expect("directory");
    let snapshots = BootSnapshots::open(directory.path().join("moments"));
    let key = "image".to_owned();
    let first = snapshots.add(&key, snapshot(1));
    snapshots.discard(&key, &first);
    snapshots.discard(&key, &first);
    assert!(snapshots.find(&key).is_none() && snapshots.begin(&key));

    let second = snapshots.add(&key, snapshot(1));
    snapshots.end(&key);
    snapshots.discard(&key, &first);
    assert!(snapshots.find(&key).is_some(), "a late guest of the first");
    snapshots.discard(&key, &second);
    assert!(snapshots.find(&key).is_none() && !snapshots.begin(&key));
}

#[test]
fn only_what_a_guest_on_kvm_sees_counts_of_the_processor() {
    let cpuinfo = "processor\t: 0\nmodel\t\t: 85\ncpu MHz\t\t: 2100.1\nflags\t\t: fpu sse\n\n\
                   processor\t: 1\nmodel\t\t: 86\n";
    assert_eq!(processor(cpuinfo), "model\t\t: 85;flags\t\t: fpu sse");
}

#[tokio::test(start_paused = true)]
async fn first_guests_boot_only_if_each_has_a_cpu() {
    let directory = tempfile::tempdir().expect("directory");
    let snapshots = BootSnapshots::open(directory.path().join("moments"));
    let (key, single) = ("image".to_owned(), "other".to_owned());
    for _ in 0..2 {
        assert!(snapshots.may_boot(&single, InstanceId(1)).await);
    }
    let batch = (1..=1000).map(|id| snapshots.may_boot(&key, InstanceId(id)));
    assert_eq!(futures::future::join_all(batch).await, [false; 1000]);

    assert!(snapshots.begin(&key), "the first caller builds it");
    let mut waiting = std::pin::pin!(snapshots.done(&key));
    assert!(futures::poll!(&mut waiting).is_pending());
    snapshots.end(&key);
    waiting.await;
    snapshots.give_up(&key);
    assert!(
        snapshots.may_boot(&key, InstanceId(1001)).await,
        "there will be none"
    );
}
