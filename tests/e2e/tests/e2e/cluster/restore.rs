//! A cluster that returns from another time: from a backup, or from a clock that was ahead.

use anyhow::{Context, Result, ensure};
use nube_e2e::containers;
use nube_harness::storage::{as_root, host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, Leftovers, run};
use serde_json::Value;

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn ctl(cloud: &Cloud, lines: &str) -> Result<()> {
    let mut lines = lines.lines().filter(|line| !line.trim().is_empty());
    lines.try_for_each(|line| cloud.ctl(&words(line)).map(drop))
}

fn id(cloud: &Cloud, show: &str) -> Result<String> {
    text(&cloud.json(&words(show))?, "id")
}

#[test]
#[ignore = "suite cluster"]
fn a_restore_reports_what_the_hosts_have_and_its_commands_settle_it() -> Result<()> {
    let cloud = &containers(2)?;
    let file = cloud.scratch().join("backup");
    let secret = cloud.scratch().join("secret");
    let before = "
        launch micro-container --name moved
        launch micro-container --name deleted
        launch micro-container --name rebuilt
        launch micro-container --name renewed
        image create golden --from rebuilt
        volume create unused --size 32M";
    ctl(
        cloud,
        &format!("{before}\ncluster backup {}", file.display()),
    )?;
    std::fs::copy(cloud.dir().join("controller-1/cluster.secret"), &secret)?;
    let to = other_host(&host_of(cloud, "moved")?);
    let after = "
        delete deleted --wait
        rebuild rebuilt golden --yes
        image create newer --from renewed
        rebuild renewed newer --yes
        launch micro-container --name new
        launch micro-container --name unwanted
        volume create later --size 32M
        volume attach unused new
        volume attach later new";
    ctl(cloud, &format!("{after}\nmove moved --to {to}"))?;
    as_root(
        cloud,
        "new",
        "echo a >/mnt/unused/f; echo b >/mnt/later/f; sync",
    )?;
    for name in ["moved", "rebuilt", "renewed", "new"] {
        cloud.ssh(name, &[&format!("echo {name} >/srv/data; sync")])?;
    }
    let unwanted = id(cloud, "show unwanted")?;
    let later = id(cloud, "volume show later")?;

    cloud.restore(&file, &secret, true)?.ok()?;
    let report = cloud.start()?;
    for found in [
        &format!("{to}: instance `moved` of project default is here"),
        "instance `deleted` of project default is gone",
        "instance `rebuilt` of project default has another image",
        "instance `new` of project default is unknown",
        "volume `unused` of project default is here",
        &format!("volume {later} is unknown"),
    ] {
        assert!(report.contains(found), "{found}:\n{report}");
    }
    cloud.until("no copy is made under the backup's image", || {
        nube_e2e::refuses(
            cloud,
            "image create wrong --from renewed",
            "cluster differences",
        )
    })?;
    for line in report
        .lines()
        .filter(|line| line.starts_with("  cloudctl --dir "))
    {
        let line = words(line)[3..]
            .join(" ")
            .replace("PROJECT", "default --name later");
        match (line.contains("discard"), line.contains(&unwanted)) {
            (true, true) => ctl(cloud, &format!("{line} --yes"))?,
            (false, false) if line.contains(&later) => ctl(cloud, &format!("{line}\n{line}"))?,
            (false, false) => ctl(cloud, &line)?,
            _ => {}
        }
    }
    cloud.until(
        "nothing differs, and the discarded instance is gone",
        || {
            let report = cloud.ctl(&["cluster", "differences"])?;
            ensure!(report.starts_with("The hosts have exactly"), "{report}");
            let homes = ["node-1", "node-2"].map(|node| cloud.dir().join(node));
            Leftovers::of(&unwanted[2..], &[&homes[0], &homes[1]]).none()
        },
    )?;
    assert_eq!(
        cloud.ssh("new", &["cat /srv/data"])?,
        "new",
        "it still runs"
    );
    for name in ["moved", "rebuilt", "renewed", "new"] {
        ctl(cloud, &format!("stop {name} --wait\nstart {name} --wait"))?;
        assert_eq!(cloud.ssh(name, &["cat /srv/data"])?, name);
    }
    ctl(
        cloud,
        "volume attach unused moved\nvolume attach later moved",
    )?;
    assert_eq!(
        as_root(cloud, "moved", "cat /mnt/unused/f /mnt/later/f")?,
        "a\nb"
    );
    cloud.verify_bill()
}

fn ahead(cloud: &Cloud, line: &str) -> Result<nube_harness::Finished> {
    with_clock(cloud, "+40d", line)
}

/// Runs `cloudctl`, and the processes that it starts, with a clock that is off by this much.
fn with_clock(cloud: &Cloud, offset: &str, line: &str) -> Result<nube_harness::Finished> {
    let mut command = cloud.command(&words(line))?;
    command.env("LD_PRELOAD", FAKETIME).env("FAKETIME", offset);
    run(command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1"))
}

fn invoices(cloud: &Cloud) -> Result<usize> {
    let listed = cloud.json(&words("invoice list --all-projects"))?;
    Ok(listed["invoices"].as_array().context("invoices")?.len())
}

#[test]
#[ignore = "suite billing"]
fn a_clock_that_was_ahead_invoices_nothing_and_locks_nobody_out() -> Result<()> {
    ensure!(std::fs::exists(FAKETIME)?, "needs the package libfaketime");
    let cloud = &containers(1)?;
    let setup = "
        address allocate www
        credit add 1
        credit prepaid on
        launch micro-container --name web --expires 7d
        down";
    ctl(cloud, setup)?;
    ahead(cloud, "up")?.ok()?;
    let doctor = ahead(cloud, "doctor")?.out;
    assert!(doctor.contains("cluster confirm-clock"), "{doctor}");
    ahead(cloud, "start web --wait")?.ok()?;
    ahead(cloud, "cluster renew-certificate")?.ok()?;
    ahead(cloud, "down")?.ok()?;

    cloud.start()?;
    let doctor = cloud.try_ctl(&["doctor"])?.out;
    assert!(
        doctor.contains("but the controller's clock shows"),
        "{doctor}"
    );
    ctl(cloud, "start web --wait")?;
    assert_eq!(cloud.ssh("web", &["echo up"])?, "up");
    assert_eq!(invoices(cloud)?, 0);

    ctl(cloud, "cluster confirm-clock --yes")?;
    cloud.until("what was held back happens", || {
        let listed: Value = cloud.json(&["list"])?;
        ensure!(
            invoices(cloud)? > 0 && listed["instances"][0].is_null(),
            "{listed}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn a_clock_that_was_behind_locks_no_host_out() -> Result<()> {
    ensure!(std::fs::exists(FAKETIME)?, "needs the package libfaketime");
    let cloud = &containers(1)?;
    ctl(cloud, "launch micro-container --name web")?;
    let certificate = || std::fs::read(cloud.dir().join("node-1/tls.pem"));
    let before = certificate()?;
    ctl(cloud, "down")?;
    with_clock(cloud, "-8y", "up")?.ok()?;
    cloud.until("the agent renews by the wrong clock", || {
        ensure!(certificate()? != before, "it has not");
        Ok(())
    })?;
    with_clock(cloud, "-8y", "down")?.ok()?;

    cloud.start()?;
    ctl(cloud, "start web --wait")?;
    assert_eq!(cloud.ssh("web", &["echo up"])?, "up");
    Ok(())
}
