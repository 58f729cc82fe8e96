//! Hosts that return without their data, and restored clusters that meet newer data. Nothing starts
//! blank, and no newest copy is lost.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::{containers, ctl, refuses};
use nube_harness::storage::{as_root, text};
use nube_harness::{Cloud, eventually, shell, shim_of};

const LIMIT: Duration = Duration::from_secs(120);
const NO_DIFFERENCES: &str = "The hosts have exactly";

/// Launches `db` with the volume `data`, and backs both up with the text `backed-up`.
fn launch(cloud: &Cloud, node: &str) -> Result<()> {
    ctl(cloud, "volume create data --size 32MiB")?;
    let launch = "launch micro-container --name db --volume data:/data";
    ctl(cloud, &format!("{launch} --node {node}"))?;
    write(cloud, "backed-up")?;
    ctl(cloud, "backup create db --all-disks --name nightly").map(drop)
}

fn write(cloud: &Cloud, value: &str) -> Result<()> {
    let script = format!("echo {value} | tee /note >/data/note; sync");
    eventually("db answers", LIMIT, || as_root(cloud, "db", &script)).map(drop)
}

/// Returns the notes on the root disk and on the volume.
fn read(cloud: &Cloud) -> Result<String> {
    let script = "echo $(cat /note /data/note)";
    eventually("db answers", LIMIT, || as_root(cloud, "db", script))
}

/// Kills the host of `db`, with its guest.
fn cut_power(cloud: &Cloud, node: &str) -> Result<()> {
    let guest = shim_of(&text(&cloud.json(&["show", "db"])?, "id")?)?;
    cloud.process(node)?.kill()?;
    guest.kill()
}

fn data_directory(cloud: &Cloud, node: &str) -> PathBuf {
    cloud.dir().join(node).join("data")
}

/// Waits until a command's output has the text, whatever its exit code, and returns the output.
fn shows(cloud: &Cloud, line: &str, wanted: &str) -> Result<String> {
    eventually(&format!("`{line}` shows `{wanted}`"), LIMIT, || {
        let done = cloud.try_ctl(&Vec::from_iter(line.split(' ')))?;
        let output = done.out + &done.err;
        ensure!(output.contains(wanted), "{output}");
        Ok(output)
    })
}

/// Backs the cluster up, and returns a function that restores it. Its argument says whether the
/// restore replaces an existing cluster.
fn back_up_cluster(cloud: &Cloud) -> Result<impl Fn(bool) -> Result<()>> {
    let [target, secret] = ["target", "secret"].map(|name| cloud.scratch().join(name));
    fs::copy(cloud.dir().join("controller-1/cluster.secret"), &secret)?;
    fs::create_dir(&target)?;
    ctl(
        cloud,
        &format!("cluster backup-schedule set {}", target.display()),
    )?;
    Ok(move |replaces| cloud.restore(&target, &secret, replaces)?.ok().map(drop))
}

/// Waits until the cluster has confirmed a mark of the host's data directory that is newer than
/// `earlier_ms`. Returns the time of that mark.
fn await_mark(cloud: &Cloud, node: &str, earlier_ms: u64) -> Result<u64> {
    eventually("the host adds a mark", LIMIT, || {
        let host = cloud.json(&["node", "show", node])?;
        let marked_ms = text(&host, "data_marked_at_ms")?.parse()?;
        ensure!(marked_ms > earlier_ms, "{host:#}");
        Ok(marked_ms)
    })
}

#[test]
#[ignore = "suite storage"]
fn a_host_without_its_data_starts_nothing_until_the_data_is_back() -> Result<()> {
    let cloud = &containers(1)?;
    launch(cloud, "node-1")?;
    write(cloud, "newest")?;
    let data = data_directory(cloud, "node-1");
    let [own, older] = ["own", "older"].map(|name| data.with_file_name(name));
    let marked_ms = await_mark(cloud, "node-1", 0)?;
    cut_power(cloud, "node-1")?;
    shell(&format!("cp -a {} {}", data.display(), older.display()))?;
    fs::rename(&data, &own)?;
    fs::create_dir(&data)?;

    cloud.start()?;
    shows(cloud, "status", "its data directory is empty")?;
    let id = text(&cloud.json(&["show", "db"])?, "id")?;
    let error = shim_of(&id).expect_err("it was not started");
    assert!(
        error.to_string().contains("has no nube-container"),
        "{error}"
    );
    // The agent follows a disk that is mounted late.
    fs::rename(&data, data.with_file_name("empty"))?;
    fs::rename(&own, &data)?;
    assert_eq!(read(cloud)?, "newest newest");

    await_mark(cloud, "node-1", marked_ms)?;
    write(cloud, "later")?;
    ctl(cloud, "backup create db --all-disks --name later")?;
    cut_power(cloud, "node-1")?;
    fs::rename(&data, &own)?;
    fs::rename(&older, &data)?;
    cloud.start()?;
    shows(cloud, "status", "is not the one that it last used")?;
    refuses(cloud, "backup create db", "lacks its data")?;
    shows(
        cloud,
        "node recover node-1 --dry-run",
        "its backup later of",
    )?;
    // Without its volume, the instance is in the plan, and so is its root disk.
    let volumes = data.join("volumes").display().to_string();
    let aside = cloud.scratch().display().to_string();
    let preview = "node recover node-1 --dry-run";
    shell(&format!("mv {volumes}/*.raw {aside}"))?;
    shows(cloud, preview, "older copy on the host")?;
    shell(&format!("mv {aside}/*.raw {volumes}"))?;
    shows(cloud, preview, "no disk is restored")?;
    ctl(cloud, "node recover node-1 --yes")?;
    assert_eq!(read(cloud)?, "newest newest");
    assert_eq!(cloud.json(&["backup", "show", "later"])?["held"], true);
    shows(cloud, "events", "disk.rolled_back")?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn swapped_directories_are_named_and_change_nothing() -> Result<()> {
    let cloud = &containers(2)?;
    launch(cloud, "node-1")?;
    let [first, second] = ["node-1", "node-2"].map(|node| data_directory(cloud, node));
    let swap = || {
        let aside = first.with_file_name("aside");
        fs::rename(&first, &aside)?;
        fs::rename(&second, &first)?;
        fs::rename(&aside, &second)
    };
    await_mark(cloud, "node-1", 0)?;
    await_mark(cloud, "node-2", 0)?;
    cut_power(cloud, "node-1")?;
    cloud.process("node-2")?.kill()?;
    swap()?;
    cloud.start()?;
    shows(cloud, "status", "the data directory of node-1")?;
    shows(cloud, "status", "the data directory of node-2")?;
    // The hosts share a machine, so each agent would find the other's lock on its directory.
    cloud.process("node-1")?.kill()?;
    cloud.process("node-2")?.kill()?;
    swap()?;
    cloud.start()?;
    assert_eq!(read(cloud)?, "backed-up backed-up");
    cloud.verify_bill()
}

#[test]
#[ignore = "CI"]
fn a_deleted_file_is_reported_and_only_that_disk_is_restored() -> Result<()> {
    let cloud = &containers(1)?;
    launch(cloud, "node-1")?;
    write(cloud, "newest")?;
    ctl(cloud, "stop db --wait")?;
    let data = data_directory(cloud, "node-1");
    shell(&format!("rm {}/volumes/*.raw", data.display()))?;

    shows(cloud, "status", "missing")?;
    refuses(
        cloud,
        "start db",
        "`cloudctl restore db` brings back its backup",
    )?;
    shows(cloud, "cluster differences", "has a backup of")?;
    ctl(cloud, "restore db --yes")?;
    ctl(cloud, "start db --wait")?;
    assert_eq!(read(cloud)?, "newest backed-up");
    shows(cloud, "cluster differences", NO_DIFFERENCES)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn the_only_machine_comes_back_with_a_restore_and_a_recovery() -> Result<()> {
    let cloud = &containers(1)?;
    launch(cloud, "node-1")?;
    ctl(cloud, "update db --protect")?;
    ctl(cloud, "launch micro-container --name idle")?;
    ctl(cloud, "volume create files --size 32MiB")?;
    ctl(cloud, "volume attach files idle")?;
    as_root(cloud, "idle", "echo kept >/mnt/files/note; sync")?;
    for line in [
        "volume detach files",
        "backup create --volume files",
        "stop idle --wait",
        "backup create idle",
    ] {
        ctl(cloud, line)?;
    }
    let before = cloud.json(&["show", "db"])?;
    let restore = back_up_cluster(cloud)?;
    let keys = cloud.scratch().join("keys");
    shell(&format!(
        "cp -a {}/keys {}",
        cloud.dir().display(),
        keys.display()
    ))?;
    cloud.purge()?;

    restore(false)?;
    shell(&format!(
        "cp -a {} {}",
        keys.display(),
        cloud.dir().display()
    ))?;
    cloud.start()?;
    let advice = shows(cloud, "cluster differences", "node recover node-1")?;
    assert!(!advice.contains("delete"), "{advice}");
    ctl(cloud, "node recover node-1 --yes")?;

    assert_eq!(read(cloud)?, "backed-up backed-up");
    let after = cloud.json(&["show", "db"])?;
    for field in ["id", "private_ip", "node_id", "volume_ids"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    cloud.wait_state("idle", "INSTANCE_STATE_STOPPED")?;
    ctl(cloud, "volume attach files db")?;
    assert_eq!(as_root(cloud, "db", "cat /mnt/files/note")?, "kept");
    cloud.verify_bill()
}

/// Recovers `db` from node-2 onto node-1, writes to it, and restores the cluster to before that.
fn restore_behind_a_recovery(cloud: &Cloud) -> Result<()> {
    launch(cloud, "node-2")?;
    let restore = back_up_cluster(cloud)?;
    cut_power(cloud, "node-2")?;
    shows(
        cloud,
        "node recover node-2 --dry-run -o json",
        "\"reachable\": false",
    )?;
    ctl(cloud, "node recover node-2 --yes")?;
    write(cloud, "newest")?;
    restore(true)
}

#[test]
#[ignore = "suite storage"]
fn a_second_recovery_in_a_restored_cluster_keeps_the_newer_data() -> Result<()> {
    let cloud = &containers(2)?;
    restore_behind_a_recovery(cloud)?;
    cloud.start()?;
    cloud.process("node-2")?.kill()?;
    shows(cloud, "node recover node-2 --dry-run", "cluster adopt")?;
    shows(cloud, "node show node-2", "unreachable")?;
    refuses(cloud, "node recover node-2 --yes", "cluster adopt")?;

    let id = text(&cloud.json(&["show", "db"])?, "id")?;
    shows(
        cloud,
        "cluster differences",
        &format!("cluster adopt node-1 {id}"),
    )?;
    ctl(cloud, &format!("cluster adopt node-1 {id}"))?;
    assert_eq!(read(cloud)?, "newest newest");
    ctl(cloud, "reboot db --wait")?;
    assert_eq!(read(cloud)?, "newest newest");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn no_advice_discards_the_newest_copy_of_a_volume() -> Result<()> {
    let cloud = &containers(2)?;
    restore_behind_a_recovery(cloud)?;
    cloud.start()?;
    let id = text(&cloud.json(&["volume", "show", "data"])?, "id")?;
    let keep = format!("cluster adopt node-1 {id} --as-volume");
    let advice = shows(cloud, "cluster differences", &keep)?;
    assert!(!advice.contains("discard"), "{advice}");
    refuses(
        cloud,
        &format!("cluster discard node-1 {id} --yes"),
        "--force",
    )?;

    ctl(cloud, &keep)?;
    eventually("the host takes work again", LIMIT, || {
        ctl(cloud, "launch micro-container --name reader --node node-1")
    })?;
    eventually("the copy is a volume", LIMIT, || {
        ctl(cloud, "volume attach data-displaced reader --path /copy")
    })
    .context("attaching the kept copy")?;
    assert_eq!(as_root(cloud, "reader", "cat /copy/note")?, "newest");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_shortened_file_replaces_no_backup_and_an_open_one_blocks_no_recovery() -> Result<()> {
    let cloud = &containers(1)?;
    launch(cloud, "node-1")?;
    for line in [
        "launch micro-container --name cut",
        "stop cut --wait",
        "backup create cut",
    ] {
        ctl(cloud, line)?;
    }
    let data = data_directory(cloud, "node-1").display().to_string();
    let id = text(&cloud.json(&["show", "cut"])?, "id")?;
    let file = format!("{data}/instances/{}/root-*", id.trim_start_matches("i-"));
    shell(&format!("truncate --size 100M {file}"))?;
    refuses(cloud, "backup create cut", "so it is damaged")?;

    shell(&format!(
        "truncate --size 0 {file}; rm {data}/volumes/*.raw"
    ))?;
    shows(cloud, "status", "they are missing")?;
    shows(cloud, "node show node-1", "default/db")?;
    refuses(cloud, "stop db", "whose file was deleted")?;
    ctl(cloud, "node recover node-1 --yes")?;
    ctl(cloud, "start cut --wait")?;
    assert_eq!(read(cloud)?, "backed-up backed-up");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn an_old_copy_of_the_controllers_data_loses_no_newer_disk() -> Result<()> {
    let cloud = &containers(1)?;
    launch(cloud, "node-1")?;
    let data = data_directory(cloud, "controller-1").display().to_string();
    cloud.process("controller-1")?.kill()?;
    shell(&format!("cp -a {data} {data}.old"))?;
    cloud.start()?;
    ctl(cloud, "restore db --yes")?;
    write(cloud, "newest")?;
    ctl(cloud, "down")?;
    shell(&format!("rm -r {data}; mv {data}.old {data}"))?;

    cloud.start()?;
    ctl(cloud, "start db --wait")?;
    assert_eq!(read(cloud)?, "newest newest");
    ctl(cloud, "reboot db --wait")?;
    assert_eq!(read(cloud)?, "newest newest");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_spare_copy_holds_up_no_recovery() -> Result<()> {
    let cloud = &containers(2)?;
    launch(cloud, "node-1")?;
    let data = data_directory(cloud, "node-1").display().to_string();
    ctl(cloud, "stop db --wait")?;
    cloud.process("node-1")?.kill()?;
    shell(&format!("cp -a {data} {data}.old"))?;
    let marked_ms = await_mark(cloud, "node-1", 0)?;
    cloud.start()?;
    await_mark(cloud, "node-1", marked_ms)?;
    ctl(cloud, "move db --to node-2")?;
    ctl(cloud, "start db --wait")?;
    write(cloud, "moved")?;
    ctl(cloud, "backup create db --all-disks")?;
    cloud.process("node-1")?.kill()?;
    shell(&format!("rm -r {data}; mv {data}.old {data}"))?;
    cloud.start()?;
    shows(cloud, "status", "is not the one that it last used")?;
    ctl(cloud, "node recover node-1 --yes")?;
    shows(cloud, "node show node-1", "ready")?;
    shows(cloud, "cluster differences", "has a spare copy")?;

    cut_power(cloud, "node-2")?;
    shows(cloud, "node show node-2", "unreachable")?;
    ctl(cloud, "node recover node-2 --yes")?;
    assert_eq!(read(cloud)?, "moved moved");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_directory_that_returns_after_its_loss_was_accepted_keeps_its_disks() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(
        cloud,
        "launch micro-container --name db --volume data:/data",
    )?;
    write(cloud, "only")?;
    await_mark(cloud, "node-1", 0)?;
    let data = data_directory(cloud, "node-1").display().to_string();
    cut_power(cloud, "node-1")?;
    shell(&format!("mv {data} {data}.own; mkdir {data}"))?;
    cloud.start()?;
    shows(cloud, "status", "its data directory is empty")?;
    refuses(cloud, "node recover node-1 --yes", "--from-image")?;
    await_mark(cloud, "node-1", 0)?;

    cloud.process("node-1")?.kill()?;
    shell(&format!("rm -r {data}; mv {data}.own {data}"))?;
    cloud.start()?;
    shows(cloud, "status", "is not the one that it last used")?;
    ctl(cloud, "node recover node-1 --yes --from-image")?;
    assert_eq!(read(cloud)?, "only only");
    cloud.verify_bill()
}
