//! Records and opens the fixtures in `tests/releases/COMMIT`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, ensure};
use nube_harness::{eventually, run, workspace};
use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, PATIENCE, isolated};
use crate::interface::{self, Facts};
use crate::listings::{self, Listings, number};
use crate::programs::Programs;
use crate::scenario::Scenario;
use crate::{encodings, invoiced};

/// One controller, stopped with `cloudctl down`.
pub const SINGLE: &str = "one-controller";
/// Three controllers, stopped with `cloudctl down`.
pub const THREE: &str = "three-controllers";
/// Three controllers, killed with SIGKILL while clients were writing.
pub const KILLED: &str = "three-controllers-killed";
/// One controller with invoices and an archived month. Since 0.2.0.
pub const INVOICED: &str = "invoiced";

/// Larger image files and disks are left out.
const GUEST_FILE_BYTES_MAX: u64 = 512 * 1024;
/// Caches of the agent, and files that describe a running process.
const LEFT_OUT: [&str; 5] = ["moments", "blank-disks", "roots", "log", "pid"];

pub fn dir(commit: &str) -> PathBuf {
    workspace().join("tests/releases").join(commit)
}

/// Extracts a fixture into the cluster's home, and returns what the release listed.
pub fn open(commit: &str, name: &str, cluster: &Cluster) -> Result<Listings> {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--xz", "--touch", "--file"]);
    tar.arg(dir(commit).join(format!("{name}.tar.xz")));
    run(tar.current_dir(cluster.home()))?.ok()?;
    let listings = fs::read(cluster.home().join("listings.json"))?;
    Ok(serde_json::from_slice(&listings)?)
}

pub fn interface(commit: &str) -> Result<Facts> {
    read_facts(commit, "interface.txt")
}

/// Since 0.2.0.
pub fn encodings(commit: &str) -> Result<Facts> {
    read_facts(commit, "encodings.txt")
}

fn read_facts(commit: &str, file: &str) -> Result<Facts> {
    let text = fs::read_to_string(dir(commit).join(file))?;
    Ok(text.lines().map(String::from).collect())
}

/// Covers the names and contents of all files of a release.
pub fn checksum(commit: &str) -> Result<String> {
    tree_checksum(&dir(commit))
}

pub fn tree_checksum(root: &Path) -> Result<String> {
    let mut hash = Sha256::new();
    for file in files(root)? {
        let digest = hex::encode(Sha256::digest(fs::read(root.join(&file))?));
        hash.update(format!("{digest}  {}\n", file.display()));
    }
    Ok(hex::encode(hash.finalize()))
}

/// The regular files below `root`, relative to it and sorted.
pub fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            } else if entry.file_type()?.is_file() {
                found.push(entry.path().strip_prefix(root)?.to_owned());
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Builds the release, runs the scenario with it, and writes all its fixtures.
pub fn record(commit: &str) -> Result<()> {
    ensure!(!dir(commit).exists(), "{commit} is already recorded");
    let programs = Programs::release(commit)?;
    let out = tempfile::tempdir_in(workspace().join("target/releases"))?;
    let mut facts = interface::declared(&programs)?;
    isolated(|| {
        Cluster::at_recorded_path(programs.clone())?.check(|cluster| {
            let listings = invoiced::populate(cluster, 1, 1)?;
            pack(cluster, &listings, &out.path().join(INVOICED))
        })
    })?;
    facts.extend(isolated(|| {
        Cluster::new(programs.clone())?.check(|cluster| {
            let mut served = interface::ec2::facts(cluster)?;
            served.extend(interface::routes::facts(cluster)?);
            Ok(served)
        })
    })?);
    for (name, controllers) in [(SINGLE, 1), (THREE, 3)] {
        isolated(|| {
            Cluster::at_recorded_path(programs.clone())?.check(|cluster| {
                let (observed, listings) = populate(cluster, controllers)?;
                pack(cluster, &listings, &out.path().join(name))?;
                if name == THREE {
                    facts.extend(observed);
                    let listings = kill_under_load(cluster, listings)?;
                    pack(cluster, &listings, &out.path().join(KILLED))?;
                }
                Ok(())
            })
        })?;
    }
    for (file, facts) in [
        ("interface.txt", facts),
        ("encodings.txt", encodings::facts(&programs.source)?),
    ] {
        let text: String = facts.iter().map(|fact| format!("{fact}\n")).collect();
        fs::write(out.path().join(file), text)?;
    }
    Ok(fs::rename(out.keep(), dir(commit))?)
}

/// Runs the scenario, lists the result, makes a backup and stops the cluster.
pub fn populate(cluster: &Cluster, controllers: u32) -> Result<(Facts, Listings)> {
    let mut scenario = Scenario::run(cluster, controllers)?;
    // The agent's reports would change the state after it has been listed.
    cluster.stop("node-1")?;
    let listings = listings::record(cluster, &mut scenario)?;
    eventually("a snapshot that entries follow", PATIENCE, || {
        let verified = cluster.verify_bill()?;
        let snapshot = number(&verified["snapshot_index"])?;
        // Far enough from the next snapshot that none is written before the stop.
        let following = number(&verified["index"])? - snapshot;
        ensure!(snapshot > 1 && (3..80).contains(&following), "{verified}");
        Ok(())
    })?;
    scenario.step("cluster backup backup.nube")?;
    cluster.ctl("down")?;
    Ok((scenario.facts, listings))
}

/// Writes the names of the principals whose creation was acknowledged to `acknowledged`.
fn kill_under_load(cluster: &Cluster, mut listings: Listings) -> Result<Listings> {
    cluster.start_controllers()?;
    let acknowledged = Mutex::new(Vec::new());
    let names = || acknowledged.lock().expect("no client panics");
    let client = |client: u32| {
        for name in (0..200).map(|count| format!("load-{client}-{count}")) {
            match cluster.ctl(&format!("principal create {name} --timeout 5")) {
                Ok(_) => names().push(name),
                Err(_) => break,
            }
        }
    };
    std::thread::scope(|scope| {
        for number in 0..4 {
            scope.spawn(move || client(number));
        }
        eventually("some load", PATIENCE, || {
            ensure!(names().len() >= 20, "too few writes");
            Ok(())
        })?;
        let controllers = cluster.controllers();
        // All are frozen first, so that none outlives the others and catches up.
        let processes = controllers.iter().map(|name| {
            let process = cluster.process(name)?;
            process.pause().map(|()| process)
        });
        let processes = processes.collect::<Result<Vec<_>>>()?;
        processes.iter().try_for_each(nube_harness::Process::kill)
    })?;
    fs::write(cluster.home().join("acknowledged"), names().join("\n"))?;
    fs::remove_file(cluster.home().join("backup.nube"))?;
    listings.remove("principal list");
    Ok(listings)
}

fn pack(cluster: &Cluster, listings: &Listings, stem: &Path) -> Result<()> {
    let home = cluster.home();
    let text = serde_json::to_string_pretty(listings)?;
    fs::write(home.join("listings.json"), text)?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--xz", "--numeric-owner", "--sort=name"]);
    tar.args(LEFT_OUT.map(|name| format!("--exclude={name}")));
    for file in files(home)? {
        let is_large = home.join(&file).metadata()?.len() > GUEST_FILE_BYTES_MAX;
        if is_large && (file.starts_with("cluster/images") || file.starts_with("cluster/node-1")) {
            tar.arg("--exclude").arg(Path::new(".").join(file));
        }
    }
    tar.arg("--file").arg(stem.with_extension("tar.xz"));
    run(tar.arg(".").current_dir(home))?.ok().map(drop)
}
