//! The migration from storage format 1 under bad conditions. The old data must stay
//! byte-identical, and a repeat must finish.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nube_harness::{Scratch, eventually};
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::fixture::{self, KILLED, SINGLE, THREE, tree_checksum};
use nube_release_tests::listings;
use nube_release_tests::programs::Programs;

use crate::fixtures::{assert_acknowledged_writes_exist, assert_intact, open, with_controllers};
use crate::{FORMAT_1, FORMAT_3};

const FAILPOINTS: [&str; 6] = [
    "migrate-read",
    "migrate-written",
    "migrate-verified",
    "migrate-log-kept",
    "migrate-store-kept",
    "migrate-installed",
];
/// The directories of a controller's data, and where the migration keeps their originals.
const PARTS: [&str; 2] = ["raft", "store"];
const KEPT: &str = "format-1";

fn data(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("controller-1/data")
}

/// The checksums of the old log and store, whether they have been moved or not.
fn originals(data: &Path) -> Result<Vec<String>> {
    let checksum = |part| match data.join(KEPT).join(part) {
        kept if kept.exists() => tree_checksum(&kept),
        _ => tree_checksum(&data.join(part)),
    };
    PARTS.into_iter().map(checksum).collect()
}

/// Runs the first controller, which must exit by itself. Returns its exit code and its log.
fn run_to_exit(cluster: &Cluster, failpoint: &str) -> Result<(Option<i32>, String)> {
    let log = cluster.home().join("failed-start.log");
    let mut command = cluster.controller("controller-1");
    command.env("NUBE_FAILPOINT", format!("{failpoint}@1"));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let mut child = command.stderr(fs::File::create(&log)?).spawn()?;
    let status = eventually("the controller exits", PATIENCE, || {
        child.try_wait()?.context("it is running")
    });
    child.kill()?;
    child.wait()?;
    Ok((status?.code(), fs::read_to_string(log)?))
}

fn crash_at(cluster: &Cluster, failpoint: &str) -> Result<()> {
    let (_, log) = run_to_exit(cluster, failpoint)?;
    let has_crashed = log.contains(&format!("failpoint {failpoint},"));
    ensure!(has_crashed, "{failpoint} was not reached: {log}");
    Ok(())
}

/// The start fails, names `cause`, and changes no file.
fn assert_refused(cluster: &Cluster, cause: &str) -> Result<()> {
    let before = tree_checksum(&data(cluster))?;
    let (code, log) = run_to_exit(cluster, "none")?;
    ensure!(code == Some(1) && log.contains(cause), "{code:?}: {log}");
    ensure!(tree_checksum(&data(cluster))? == before, "changed: {log}");
    Ok(())
}

/// The last file, by name, in a directory of the controller's data.
fn newest(cluster: &Cluster, dir: &str, ending: &str) -> Result<PathBuf> {
    let dir = data(cluster).join(dir);
    let mut files = fixture::files(&dir)?;
    files.retain(|file| file.to_string_lossy().ends_with(ending));
    Ok(dir.join(files.last().context("no such file")?))
}

#[test]
#[ignore = "suite releases"]
fn a_repeat_finishes_after_a_kill_at_any_step() -> Result<()> {
    for failpoint in FAILPOINTS {
        with_controllers(FORMAT_1, SINGLE, |cluster, listings| {
            let before = originals(&data(cluster))?;
            crash_at(cluster, failpoint)?;
            assert_eq!(originals(&data(cluster))?, before, "{failpoint}");
            cluster.start_controllers()?;
            assert_intact(cluster, listings)?;
            assert_eq!(originals(&data(cluster))?, before, "{failpoint}");
            Ok(())
        })
        .context(failpoint)?;
    }
    Ok(())
}

#[test]
#[ignore = "suite releases"]
fn one_of_three_controllers_is_killed_at_every_step_in_turn() -> Result<()> {
    with_controllers(FORMAT_1, THREE, |cluster, listings| {
        let before = originals(&data(cluster))?;
        for failpoint in FAILPOINTS {
            crash_at(cluster, failpoint)?;
        }
        cluster.start_controllers()?;
        assert_eq!(originals(&data(cluster))?, before);
        assert_intact(cluster, listings)
    })
}

#[test]
#[ignore = "suite releases"]
fn a_damaged_file_is_reported_and_left_alone() -> Result<()> {
    with_controllers(FORMAT_1, SINGLE, |cluster, listings| {
        let snapshot = newest(cluster, "raft/snapshots", ".snap")?;
        let log = newest(cluster, "raft/wal", ".wal")?;
        let superblock = data(cluster).join("raft/superblock");
        let store = data(cluster).join("store/db");
        // Log records start at 4096, and the superblock's second copy does too.
        for (file, range, cause) in [
            (&snapshot, 1000..1001, "snap-"),
            (&log, 5000..5001, ".wal"),
            (&superblock, 0..4200, "superblock"),
            (&store, 0..4200, "previous release"),
        ] {
            let intact = fs::read(file)?;
            let mut damaged = intact.clone();
            damaged[range].iter_mut().for_each(|byte| *byte ^= 0x55);
            for bytes in [&damaged[..], &intact[..60]] {
                fs::write(file, bytes)?;
                let what = || format!("{} with {} bytes", file.display(), bytes.len());
                assert_refused(cluster, cause).with_context(what)?;
            }
            fs::write(file, intact)?;
        }
        cluster.start_controllers()?;
        assert_intact(cluster, listings)
    })
}

/// Gives a snapshot a storage format that does not exist yet, with valid checksums. The
/// layout is described in `controller/consensus/src/storage/snapshot.rs`.
fn with_newer_format(mut file: Vec<u8>) -> Result<Vec<u8>> {
    let header_bytes = usize::try_from(u32::from_le_bytes(file[12..16].try_into()?))?;
    let (header, body) = file.split_at_mut(header_bytes);
    body[0] = 99;
    header[56..88].copy_from_slice(blake3::hash(body).as_bytes());
    let (covered, crc) = header.split_at_mut(header_bytes - 4);
    crc.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    Ok(file)
}

#[test]
#[ignore = "CI"]
fn data_of_a_newer_release_is_left_alone() -> Result<()> {
    with_controllers(FORMAT_3, SINGLE, |cluster, _| {
        let snapshot = newest(cluster, "raft/snapshots", ".snap")?;
        fs::write(&snapshot, with_newer_format(fs::read(&snapshot)?)?)?;
        assert_refused(cluster, "run a newer version")
    })
}

/// `Scratch::fill` leaves the blocks that are reserved for root, and the controller is root.
fn fill(disk: &Scratch, free_bytes: u64) -> Result<PathBuf> {
    let path = disk.fill(0)?;
    let mut file = fs::File::options().append(true).open(&path)?;
    while file.write_all(&[0; 4096]).is_ok() {}
    file.set_len(file.metadata()?.len() - free_bytes)?;
    file.sync_all()?;
    Ok(path)
}

#[test]
#[ignore = "CI"]
fn a_repeat_finishes_after_a_full_disk() -> Result<()> {
    let disk = Scratch::make("256M")?;
    isolated(|| {
        Cluster::without_agents(Programs::current()?, &disk.path())?.check(|cluster| {
            let listings = open(FORMAT_1, SINGLE, cluster)?;
            // Too little for the copy of the store, and then for the new log.
            for free_bytes in [16 << 10, 4 << 20] {
                let filler = fill(&disk, free_bytes)?;
                assert_refused(cluster, "space left")?;
                fs::remove_file(filler)?;
            }
            cluster.start_controllers()?;
            assert_intact(cluster, &listings)
        })
    })
}

#[test]
#[ignore = "CI"]
fn up_changes_nothing_after_an_unclean_stop() -> Result<()> {
    isolated(|| {
        let cluster = Cluster::at_recorded_path(Programs::current()?)?;
        fixture::open(FORMAT_1, KILLED, &cluster)?;
        let checksums = || -> Result<Vec<String>> {
            let data = |name: String| tree_checksum(&cluster.dir().join(name).join("data"));
            cluster.controllers().into_iter().map(data).collect()
        };
        let before = checksums()?;
        let error = cluster.try_ctl("up")?.refused(1)?;
        let advice = "Start the cluster with the previous release";
        ensure!(error.contains(advice), "{error}");
        assert_eq!(checksums()?, before);
        Ok(())
    })
}

#[test]
#[ignore = "suite releases"]
fn the_advice_after_an_unclean_stop_works() -> Result<()> {
    let old = Programs::release(FORMAT_1)?;
    with_controllers(FORMAT_1, KILLED, |cluster, listings| {
        let new = std::mem::replace(&mut cluster.programs, old);
        cluster.start_controllers()?;
        std::thread::sleep(std::time::Duration::from_secs(5));
        for name in cluster.controllers() {
            cluster.stop(&name)?;
        }
        cluster.programs = new;
        cluster.start_controllers()?;
        assert_acknowledged_writes_exist(cluster)?;
        assert_intact(cluster, listings)
    })
}

#[test]
#[ignore = "suite releases"]
fn the_old_release_runs_again_after_a_kill_at_any_step() -> Result<()> {
    let old = Programs::release(FORMAT_1)?;
    for failpoint in FAILPOINTS {
        with_controllers(FORMAT_1, SINGLE, |cluster, listings| {
            crash_at(cluster, failpoint)?;
            roll_back(&data(cluster))?;
            let new = std::mem::replace(&mut cluster.programs, old.clone());
            cluster.start_controllers()?;
            listings::compare(cluster, listings)?;
            // A second migration must not reuse what the first one left.
            cluster.ctl("subnet create later 10.2.1.0/24 --network vault")?;
            // A step of the manual: that release does not save its state when it is stopped.
            std::thread::sleep(std::time::Duration::from_secs(5));
            cluster.stop("controller-1")?;
            cluster.programs = new;
            cluster.start_controllers()?;
            cluster.ctl("subnet show later --network vault")?;
            cluster.verify_bill().map(drop)
        })
        .context(failpoint)?;
    }
    Ok(())
}

/// The steps in the manual: move back whatever the migration has moved aside.
fn roll_back(data: &Path) -> Result<()> {
    for part in PARTS {
        let kept = data.join(KEPT).join(part);
        let used = data.join(part);
        if kept.exists() {
            if used.exists() {
                fs::remove_dir_all(&used)?;
            }
            fs::rename(kept, used)?;
        }
    }
    Ok(())
}
