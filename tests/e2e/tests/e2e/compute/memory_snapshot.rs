//! Snapshots with memory: a restore continues the programs, and copies get their own identity.

mod copies;
mod faults;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use nube_e2e::keys::Key;
use nube_e2e::lab::Server;
use nube_e2e::{class, ctl, refuses, running_lab};
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, Size, guest_of};

/// An editor with unsaved text, and a program that keeps its files in memory and on disk equal.
const PROGRAMS: &str = r#"
mkfifo /tmp/keys
setsid vi ~/essay <>/tmp/keys >/dev/null 2>&1 &
# It drops the keys that arrive while it starts.
sleep 2; printf iunsaved >/tmp/keys
(n=0; while n=$((n + 1)); do echo $n >>/tmp/count; echo $n >>~/count; sync; sleep 0.1; done) </dev/null >/dev/null 2>&1 &
"#;
/// Prints the last number, and fails at a gap or a repetition. The script drops the page cache
/// first, so that it reads the disk itself.
const COUNT: &str = "sync; echo 3 >/proc/sys/vm/drop_caches; \
    awk '$1 != FNR { exit 1 } END { print FNR }' ~/count /tmp/count";

fn server<'a>(cloud: &'a Cloud, name: &'a str) -> Server<'a> {
    Server {
        cloud,
        project: "default",
        name,
    }
}

/// Starts a cluster whose VM `source` runs [`PROGRAMS`].
fn start(nodes: u32) -> Result<Cloud> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes,
    })?
    .without_prepared_snapshots()?;
    cloud.launch("source")?;
    server(&cloud, "source").await_output("echo ready", "ready")?;
    server(&cloud, "source").run(PROGRAMS)?;
    counts_on(&cloud, "source")?;
    Ok(cloud)
}

fn counts_on(cloud: &Cloud, name: &str) -> Result<()> {
    let count = || anyhow::Ok(server(cloud, name).run(COUNT)?.parse::<u64>()?);
    let before = cloud.until(&format!("{name} has counted without a gap"), count)?;
    cloud.until(&format!("{name} counts on"), || {
        ensure!(count()? > before, "it has stopped at {before}");
        Ok(())
    })
}

/// Checks that [`PROGRAMS`] continue with the right time, and ends the editor.
fn programs_continue(cloud: &Cloud, name: &str) -> Result<()> {
    counts_on(cloud, name)?;
    let guest = server(cloud, name);
    guest.run(
        r"test ! -e ~/essay; printf ' text\033' >/tmp/keys; sleep 1; printf ':wq\r' >/tmp/keys",
    )?;
    guest.await_output("cat ~/essay", "unsaved text")?;
    let before = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let seen: u64 = cloud.ssh(name, &["date +%s"])?.parse()?;
    ensure!(
        seen >= before - 2,
        "{name}'s clock is {} s behind",
        before - seen
    );
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn programs_continue_after_a_restore_also_when_the_host_is_gone() -> Result<()> {
    let cloud = &start(2)?;
    let leaver = Key::registered(cloud, "leaver")?;
    ctl(cloud, &format!("ssh-key attach {} source", leaver.name))?;
    leaver.logs_in("source")?;
    server(cloud, "source").run("echo a-secret-in-memory >/tmp/secret")?;
    let snapshot = cloud.json(&[
        "snapshot", "create", "saved", "--from", "source", "--memory",
    ])?;
    println!("{}", snapshot["memory"]);
    programs_continue(cloud, "source")?;
    let search = format!(
        "grep -rlsF -D skip a-secret-in-memory {} || true",
        cloud.dir().display()
    );
    assert_eq!(nube_harness::shell(&search)?, "");
    leaver.revoke()?;

    let random_bytes = || server(cloud, "source").run("head -c 16 /dev/urandom | md5sum");
    ctl(cloud, "snapshot restore saved --wait")?;
    assert_eq!(
        server(cloud, "source").run("grep -c ^ssh- ~/.ssh/authorized_keys")?,
        "1"
    );
    let first_bytes = random_bytes()?;
    programs_continue(cloud, "source")?;

    ctl(cloud, "snapshot restore saved --boot --wait")?;
    server(cloud, "source").await_output("test ! -e /tmp/count; head -n 1 ~/count", "1")?;

    let lost = host_of(cloud, "source")?;
    let guest = guest_of(&text(&snapshot, "instance_id")?)?;
    cloud.process(&lost)?.kill()?;
    guest.kill()?;
    cloud.until("the host is given up", || {
        refuses(cloud, &format!("node recover {lost} --yes"), "stay failed")
    })?;
    ctl(cloud, "snapshot restore saved --wait")?;
    assert_eq!(host_of(cloud, "source")?, other_host(&lost));
    assert_ne!(random_bytes()?, first_bytes);
    programs_continue(cloud, "source")?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_running_copy_sleeps_moves_reboots_and_is_saved_again() -> Result<()> {
    let cloud = &start(2)?;
    ctl(cloud, "clone source copy --memory")?;
    ctl(cloud, "sleep copy")?;
    counts_on(cloud, "copy")?;
    ctl(cloud, "move copy")?;
    let snapshot = cloud.json(&["snapshot", "create", "again", "--from", "copy", "--memory"])?;
    ctl(
        cloud,
        &format!(
            "launch {} --resume --name grandchild",
            text(&snapshot, "image_id")?
        ),
    )?;
    ctl(cloud, "snapshot delete again")?;
    for name in ["source", "copy", "grandchild"] {
        programs_continue(cloud, name)?;
        assert_eq!(cloud.ssh(name, &["hostname"])?, name);
    }
    // The memory is resumed only once, because the disk has changed since.
    ctl(cloud, "reboot grandchild --wait")?;
    server(cloud, "grandchild")
        .await_output("test ! -e /tmp/count; cat ~/essay", "unsaved text")?;

    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(cloud, "volume attach data source")?;
    refuses(
        cloud,
        "snapshot create with-volume --from source --memory",
        "volume `data`",
    )?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_running_lab_becomes_ten_students_labs_and_is_reset_to_it() -> Result<()> {
    let cloud = &Cloud::empty(Size {
        controllers: 1,
        nodes: 2,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node=8192",
        "--disk-mib-per-node=102400",
        "--vcpus-per-node=32",
    ])?;
    cloud.import("micro")?;
    cloud.until("the cluster's version has labs", || ctl(cloud, "lab allow"))?;
    running_lab::start(cloud)?;
    ctl(cloud, "snapshot create exercise --lab live --memory")?;
    let teacher = server(cloud, "live-client");
    assert_eq!(running_lab::exchange(teacher, "later")?, "saved\nlater");
    ctl(cloud, "snapshot restore exercise --wait")?;
    assert_eq!(
        running_lab::exchange(teacher, "restored")?,
        "saved\nrestored"
    );
    let addresses = "cat /sys/class/net/eth0/address /sys/class/net/eth1/address";
    let saved_addresses = teacher.run(addresses)?;
    ctl(cloud, "lab delete live --yes")?;

    let students = Vec::from_iter((0..10).map(|number| format!("s{number}")));
    let roster = cloud.scratch().join("roster.csv");
    let lines = students
        .iter()
        .map(|student| format!("{student}@example.com\n"));
    std::fs::write(&roster, String::from_iter(lines))?;
    let roster = roster.display();
    ctl(cloud, "child allow --children 10")?;
    ctl(
        cloud,
        &format!(
            "class create linux --roster {roster} --links {roster}.links --lab exercise --limit 5 --ends 30d --yes"
        ),
    )?;
    let projects = Vec::from_iter(students.iter().map(|student| class::project(student)));
    let client = |number: usize| Server {
        cloud,
        project: &projects[number],
        name: "lab-client",
    };
    for (number, student) in students.iter().enumerate() {
        assert_eq!(
            running_lab::exchange(client(number), student)?,
            format!("saved\n{student}")
        );
        let own_addresses = client(number).run(addresses)?;
        let is_kept = own_addresses
            .lines()
            .zip(saved_addresses.lines())
            .map(|(own, saved)| own == saved);
        assert_eq!(Vec::from_iter(is_kept), [false, true]);
    }

    client(0).run("touch /tmp/spoiled")?;
    ctl(cloud, "class reset linux s0@example.com --yes")?;
    client(0).await_output("test ! -e /tmp/spoiled; echo reset", "reset")?;
    assert_eq!(running_lab::exchange(client(0), "reset")?, "saved\nreset");
    refuses(cloud, "snapshot delete exercise", "linux")?;
    ctl(cloud, "class delete linux --yes")?;
    cloud.until("the snapshot is free", || {
        ctl(cloud, "snapshot delete exercise")
    })?;
    cloud.verify_bill()
}
