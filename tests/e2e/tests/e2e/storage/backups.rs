//! Backups of volumes in use are incremental, can be restored, and show when they were altered.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::Context;
use nube_harness::storage::{as_root, device, host_of, text};
use nube_harness::{Cloud, Cloudctl, PATIENCE, Size, eventually, guest_of, run};

/// Backs up the volume `data`. Returns the id and the stored MiB of the newest backup.
fn back_up(cloud: &Cloud) -> anyhow::Result<(String, u64)> {
    cloud.ctl(&["backup", "create", "--volume", "data"])?;
    let list = cloud.json(&["backup", "list", "--volume", "data"])?;
    let all = list["backups"].as_array().context("backups")?.iter();
    let newest = all.max_by_key(|backup| backup["created_at_ms"].as_str());
    let newest = newest.context("a backup")?;
    Ok((text(newest, "id")?, text(newest, "stored_mib")?.parse()?))
}

#[test]
#[ignore = "suite storage"]
fn a_second_backup_stores_only_changes_and_restores_everything() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&["micro"])?;
    cloud.launch("web")?;
    cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
    cloud.ctl(&["volume", "attach", "data", "web"])?;
    let disk = device(&cloud, "web", "data")?;
    let scribble = |mib: u32| {
        let line = format!("dd if=/dev/urandom of={disk} bs=1M count={mib} conv=notrunc,fsync");
        cloud.ssh("web", &[&line])
    };
    scribble(16)?;
    let (first, whole) = back_up(&cloud)?;
    scribble(1)?;
    let expected = cloud.ssh("web", &["md5sum <", &disk])?;
    let (second, changes) = back_up(&cloud)?;
    assert!(whole >= 16, "{whole} MiB");
    assert!((1..8).contains(&changes), "{changes} MiB");
    scribble(1)?;

    // The second backup needs data that the first one uploaded.
    cloud.ctl(&["backup", "delete", &first])?;
    cloud.ctl(&["backup", "verify", &second])?;
    cloud.ctl(&["backup", "restore", &second, "restored"])?;
    cloud.ctl(&["volume", "attach", "restored", "web"])?;
    let restored = device(&cloud, "web", "restored")?;
    assert_eq!(cloud.ssh("web", &["md5sum <", &restored])?, expected);
    cloud.verify_bill()
}

/// The paths of the files in the object store, which are named by their digests.
pub fn stored(cloud: &Cloud) -> anyhow::Result<BTreeSet<String>> {
    let mut find = Command::new("find");
    find.arg(cloud.dir().join("images"));
    let found = run(find.args(["-type", "f", "-name", &"[0-9a-f]".repeat(64)]))?.ok()?;
    Ok(found.lines().map(str::to_owned).collect())
}

#[test]
#[ignore = "CI"]
fn an_altered_backup_is_detected() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("micro-container")?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
    cloud.ctl(&["volume", "create", "data", "--size", "32MiB"])?;
    cloud.ctl(&["volume", "attach", "data", "box", "--path", "/data"])?;
    as_root(&cloud, "box", "head -c 1000000 /dev/urandom >/data/noise")?;
    let before = stored(&cloud)?;
    let (backup, _) = back_up(&cloud)?;
    let files = &stored(&cloud)? - &before;
    assert!(files.len() >= 2, "an index and a pack: {files:?}");

    let verify = ["backup", "verify", &backup];
    for file in files {
        let intact = std::fs::read(&file)?;
        let mut altered = intact.clone();
        altered[intact.len() / 2] ^= 1;
        std::fs::write(&file, altered)?;
        let said = cloud.try_ctl(&verify)?.refused(1)?;
        assert!(said.contains("is damaged"), "{file}: {said}");
        std::fs::write(&file, intact)?;
        cloud.ctl(&verify)?;
    }
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_scheduled_backup_boots_after_its_host_is_lost() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    let id = text(&cloud.launch("web")?, "id")?;
    cloud.ssh("web", &["echo kept >file; sync"])?;
    cloud.ctl(&["backup", "schedule", "web", "--every", "1d", "--keep", "7"])?;
    let backup = eventually("the first backup is taken", PATIENCE, || {
        text(&cloud.json(&["backup", "list", "web"])?["backups"][0], "id")
    })?;
    let host = host_of(&cloud, "web")?;
    cloud.process(&host)?.kill()?;
    guest_of(&id)?.kill()?;
    cloud.ctl(&["node", "remove", &host, "--force", "--yes"])?;

    cloud.ctl(&["backup", "restore", &backup, "root"])?;
    cloud.ctl(&["launch", "--boot-volume", "root", "--name", "again"])?;
    assert_eq!(cloud.ssh("again", &["cat file"])?, "kept");
    cloud.verify_bill()
}

fn ctl(cloud: &Cloud, line: &str) -> anyhow::Result<String> {
    cloud.ctl(&Vec::from_iter(line.split_whitespace()))
}

/// Makes a guest count for ever, first in one file and then in the other. Returns once it does.
fn count(cloud: &Cloud, guest: &str, [first, second]: [&str; 2]) -> anyhow::Result<()> {
    let write = "printf %9d $n | dd conv=notrunc,fsync of=$file";
    let each = format!("n=$((n + 1)); for file in {first} {second}; do {write}; done");
    let start = format!("(n=0; while :; do {each}; done) </dev/null >/dev/null 2>&1 &");
    cloud.ssh(guest, &[&start])?;
    cloud.until("it counts", || {
        let now: u64 = cloud.ssh(guest, &["head -c 9", second])?.trim().parse()?;
        anyhow::ensure!(now > 3);
        Ok(())
    })
}

/// Checks that the files of [`count`] are from one instant.
fn are_in_step(cloud: &Cloud, guest: &str, files: [&str; 2]) -> anyhow::Result<()> {
    let read = |file| anyhow::Ok(cloud.ssh(guest, &["head -c 9", file])?.trim().parse()?);
    let first: u64 = read(files[0])?;
    let second: u64 = read(files[1])?;
    assert!(
        second > 3 && (second..=second + 1).contains(&first),
        "{first}, {second}"
    );
    Ok(())
}

#[test]
#[ignore = "tests/run"]
fn a_container_comes_back_whole_from_one_instant() -> anyhow::Result<()> {
    let cloud = &nube_e2e::containers(1)?;
    // It needs cluster version 1, which a new cluster has at once.
    ctl(cloud, "invoice seller --name Example --country DE")?;
    for line in [
        "node overcommit node-1 --disk 1000",
        "network create lab --cidr 10.1.0.0/24",
        "subnet create back 10.1.1.0/24 --network lab",
        "security-group create strict",
        "volume create data --size 32MiB",
        "launch micro-container --name db --volume data:/data --type c1.small --network lab \
         --subnet back --security-group default --security-group strict",
    ] {
        ctl(cloud, line)?;
    }
    as_root(cloud, "db", "chmod 777 /data")?;
    let files = ["/srv/count", "/data/count"];
    count(cloud, "db", files)?;
    ctl(cloud, "backup create db --all-disks --name whole")?;
    let was = cloud.json(&["show", "db"])?;
    ctl(cloud, "delete db --wait")?;

    let wrong = ["launch", "--backup=whole", "--name=again", "--type=none"];
    cloud.try_ctl(&wrong)?.refused(3)?;
    // The refusal has left neither of the volumes' names taken.
    ctl(cloud, "launch --backup whole --name again")?;
    are_in_step(cloud, "again", files)?;
    let now = cloud.json(&["show", "again"])?;
    for field in ["instance_type", "subnet_id", "security_group_ids"] {
        assert!(
            !was[field].is_null() && now[field] == was[field],
            "{field}: {now:#}"
        );
    }

    // The root as data: once into a running container, and once at its start.
    let read = "stat -c '%u %s' $0/srv/count; cat $0/srv/count";
    let look = |top| cloud.ctl(&["exec", "again", "--", "sh", "-ec", read, top]);
    ctl(cloud, "backup restore whole old")?;
    ctl(cloud, "volume attach old again --path /old")?;
    assert_eq!(look("/old")?, look("/")?);
    as_root(
        cloud,
        "again",
        "echo repaired >/old/srv/note; ! test -e /old/work",
    )?;
    ctl(cloud, "reboot again --wait")?;
    assert_eq!(look("/old")?, look("/")?);
    ctl(cloud, "volume detach old")?;
    ctl(cloud, "launch --boot-volume old --name third")?;
    assert_eq!(as_root(cloud, "third", "cat /srv/note")?, "repaired");

    let said = ctl(cloud, "backup delete whole")?;
    assert!(said.contains("its volumes stay: data-"), "{said}");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn a_vms_disks_are_backed_up_at_one_instant() -> anyhow::Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    for line in [
        "volume create a --size 32MiB",
        "volume create b --size 32MiB",
        "launch micro --name db --volume a --volume b",
    ] {
        ctl(cloud, line)?;
    }
    // Raw devices, which the guest agent's freeze does not hold still.
    let a = device(cloud, "db", "a")?;
    let b = device(cloud, "db", "b")?;
    count(cloud, "db", [&a, &b])?;
    ctl(cloud, "backup create db --all-disks --name running")?;
    ctl(cloud, "stop db --wait")?;
    ctl(cloud, "backup create db --all-disks --name stopped")?;
    for name in ["running", "stopped"] {
        ctl(cloud, &format!("launch --backup {name} --name {name}"))?;
        let a = device(cloud, name, &format!("{name}-a"))?;
        let b = device(cloud, name, &format!("{name}-b"))?;
        are_in_step(cloud, name, [&a, &b])?;
    }
    cloud.verify_bill()
}
