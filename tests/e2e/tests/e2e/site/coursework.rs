//! Handouts, collections, resets and hours with real guests.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use nube_e2e::class::{self, await_output, project, run};
use nube_e2e::{containers, ctl, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl};

fn hand_out(cloud: &Cloud) -> Result<()> {
    hand_out_with(cloud, "")
}

fn hand_out_with(cloud: &Cloud, arguments: &str) -> Result<()> {
    let folder = cloud.scratch().join("work");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("task $(id).txt"), "solve it")?;
    let line = format!("class hand-out linux {} {arguments}", folder.display());
    ctl(cloud, line.trim_end()).map(drop)
}

fn await_handout(cloud: &Cloud, student: &str) -> Result<()> {
    await_output(cloud, student, "cat work/task*", "solve it")
}

/// Runs a command that saves an archive, and returns its files.
fn archive(cloud: &Cloud, line: &str) -> Result<BTreeMap<String, String>> {
    let file = cloud.scratch().join("collected.zip");
    ctl(cloud, &format!("{line} --to {}", file.display()))?;
    let bytes = fs::read(&file)?;
    fs::remove_file(file)?;
    class::texts(bytes)
}

fn answer<'a>(files: &'a BTreeMap<String, String>, student: &str) -> Result<&'a str> {
    let path = format!("{student}@example.com/answer");
    Ok(files
        .get(&path)
        .with_context(|| format!("{path} in {files:#?}"))?
        .trim())
}

fn await_sleep(cloud: &Cloud, student: &str, is_asleep: bool) -> Result<()> {
    cloud.until(&format!("{student} sleeps: {is_asleep}"), || {
        let shown = cloud.json(&["--project", &project(student), "show", "server"])?;
        ensure!(shown["sleep"]["asleep"] == is_asleep, "{shown}");
        Ok(())
    })
}

#[test]
#[ignore = "suite identity"]
fn no_student_spoils_another_s_work() -> Result<()> {
    let students = ["ada", "huge", "many", "links", "none"];
    let cloud = &containers(1)?;
    class::create(cloud, &students, "--image micro-container --disk-mib 2G")?;
    ctl(cloud, "class stop linux ada@example.com")?;
    hand_out(cloud)?;
    ctl(cloud, "class start linux ada@example.com")?;
    students
        .iter()
        .try_for_each(|student| await_handout(cloud, student))?;
    let again = hand_out(cloud)
        .err()
        .context("it has replaced their files")?;
    ensure!(format!("{again:#}").contains("--replace"), "{again:#}");
    for (student, script) in [
        ("ada", "echo 42 >answer"),
        (
            "huge",
            "echo 9 >answer; dd of=sparse bs=1M seek=51200 count=0",
        ),
        ("many", "echo 1 >one; seq 50001 | xargs touch"),
        (
            "links",
            "echo 7 >answer; ln -s /etc outside; ln -s . loop; mkfifo pipe; echo x >'..\\..\\up'",
        ),
        ("none", "cd; rm -r work"),
    ] {
        run(cloud, student, &format!("cd work && {script}"))?;
    }

    ctl(cloud, "class update linux --limit 0.000001")?;
    await_sleep(cloud, "ada", true)?;
    let files = archive(cloud, "class collect linux work --name first")?;
    assert_eq!(
        (answer(&files, "ada")?, answer(&files, "links")?),
        ("42", "7")
    );
    ensure!(
        !files
            .keys()
            .any(|path| path.contains("passwd") || path.contains('\\')),
        "{files:#?}"
    );
    assert_eq!(answer(&files, "huge")?, "9");
    let results = &files["RESULTS.txt"];
    let (missing, collected) = results
        .split_once("Collected: 2")
        .context(results.clone())?;
    for student in ["huge@", "many@", "none@example.com: the server had no"] {
        ensure!(missing.contains(student), "{results}");
    }
    ensure!(collected.contains("outside"), "{results}");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite identity"]
fn work_outlasts_a_reset_a_host_that_is_down_and_the_end() -> Result<()> {
    let cloud = &containers(1)?;
    cloud.import("micro")?;
    class::create(cloud, &["ada"], "--image micro")?;
    hand_out(cloud)?;
    await_handout(cloud, "ada")?;
    run(cloud, "ada", "echo 42 >work/answer")?;
    ctl(cloud, "class reset linux --yes")?;
    await_handout(cloud, "ada")?;
    assert_eq!(run(cloud, "ada", "ls work | wc -l")?.trim(), "1");
    ctl(cloud, "class reset linux --yes")?;
    await_handout(cloud, "ada")?;
    ctl(cloud, "class reset linux --undo --since 1h --yes")?;
    await_output(cloud, "ada", "cat work/answer", "42")?;

    run(cloud, "ada", "echo 43 >work/answer")?;
    cloud.process("node-1")?.kill()?;
    ctl(cloud, "class collect linux work --name first --at 2s")?;
    cloud.until("the collection has begun", || {
        let status = cloud.json(&["class", "status", "linux"])?;
        ensure!(status["collections"][0]["waiting"] == 1, "{status}");
        Ok(())
    })?;
    cloud.start()?;
    cloud.until("it is collected", || {
        ensure!(answer(&archive(cloud, "class download linux first")?, "ada")? == "43");
        Ok(())
    })?;

    let results = &archive(cloud, "class download linux first")?["RESULTS.txt"];
    ensure!(results.contains("its disk was replaced"), "{results}");

    await_output(cloud, "ada", "echo 44 | tee work/answer", "44")?;
    ctl(cloud, "class update linux --ends 2s --yes")?;
    cloud.until("the class has ended", || {
        let class = cloud.json(&["class", "show", "linux"])?;
        ensure!(
            class["children"][0]["instances"][0]["state"] == "INSTANCE_STATE_STOPPED",
            "{class}"
        );
        Ok(())
    })?;
    let files = archive(cloud, "class collect linux work --name last")?;
    assert_eq!(answer(&files, "ada")?, "44");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite identity"]
fn a_restored_cluster_overwrites_no_answer() -> Result<()> {
    let cloud = &containers(1)?;
    let file = cloud.scratch().join("backup");
    let secret = cloud.scratch().join("secret");
    class::create(cloud, &["ada", "bob"], "--image micro-container")?;
    ctl(cloud, "class sleep linux")?;
    await_sleep(cloud, "ada", true)?;
    await_sleep(cloud, "bob", true)?;
    hand_out_with(cloud, "--replace")?;
    ctl(cloud, &format!("cluster backup {}", file.display()))?;
    fs::copy(cloud.dir().join("controller-1/cluster.secret"), &secret)?;
    ctl(cloud, "class start linux ada@example.com")?;
    await_handout(cloud, "ada")?;
    run(cloud, "ada", "echo 42 | tee work/task*")?;

    cloud.restore(&file, &secret, true)?.ok()?;
    cloud.start()?;
    cloud.until("both have the handout", || {
        ctl(cloud, "class start linux")?;
        let status = cloud.json(&["class", "status", "linux"])?;
        ensure!(status["handouts"][0]["delivered"] == 2, "{status}");
        Ok(())
    })?;
    await_handout(cloud, "bob")?;
    await_output(cloud, "ada", "cat work/task*", "42")?;

    // The cluster forgets this handout, as it does one that is newer than its backup.
    ctl(cloud, "class withdraw linux work")?;
    hand_out(cloud)?;
    cloud.until("the repeated handout is skipped", || {
        let status = cloud.json(&["class", "status", "linux"])?;
        ensure!(status["handouts"][0]["delivered"] == 2, "{status}");
        Ok(())
    })?;
    assert_eq!(run(cloud, "ada", "cat work/task*")?.trim(), "42");
    hand_out_with(cloud, &format!("{} --replace", project("ada")))?;
    await_handout(cloud, "ada")
}

#[test]
#[ignore = "suite identity"]
fn a_server_sleeps_between_lessons_and_continues_in_the_next() -> Result<()> {
    let cloud = &containers(1)?;
    class::create(cloud, &["ada"], "--image micro-container")?;
    run(cloud, "ada", "sleep 9999 </dev/null >/dev/null 2>&1 &")?;
    let distant_day = nube_harness::shell("LC_ALL=C date --utc --date='3 days' +%a")?;
    let lessons = format!("{} 10-12", distant_day.trim());
    cloud.ctl(&[
        "class",
        "hours",
        "linux",
        &lessons,
        "--zone=UTC",
        "--binding",
    ])?;
    await_sleep(cloud, "ada", true)?;
    let exec = format!("--project {} exec server -- true", project("ada"));
    refuses(cloud, &exec, "only during its class's hours")?;
    hand_out(cloud)?;

    ctl(cloud, "class open linux --until 15s")?;
    await_handout(cloud, "ada")?;
    run(cloud, "ada", "pidof sleep")?;
    let until_ms = text(
        &cloud.json(&["class", "status", "linux"])?["hours"],
        "until_ms",
    )?;
    await_sleep(cloud, "ada", true)?;
    let usage = cloud
        .json(&["--project", &project("ada"), "bill", "usage"])?
        .to_string();
    ensure!(
        usage.contains(&until_ms),
        "no run ends at {until_ms}: {usage}"
    );
    cloud.verify_bill()
}

#[test]
#[ignore = "suite identity"]
fn a_damaged_file_system_costs_only_its_student_s_work() -> Result<()> {
    let cloud = &containers(1)?;
    cloud.import("micro")?;
    class::create(cloud, &["ada", "damaged"], "--image micro")?;
    for student in ["ada", "damaged"] {
        run(cloud, student, "mkdir work && echo 42 >work/answer && sync")?;
    }
    // The superblock stays, and the descriptors of the block groups behind it are lost.
    let damage = "echo u >/proc/sysrq-trigger; sleep 1; \
                  dd if=/dev/urandom of=/dev/vda bs=1k seek=2 count=62 conv=fsync";
    run(cloud, "damaged", damage)?;
    let files = archive(cloud, "class collect linux work --name first")?;
    assert_eq!(answer(&files, "ada")?, "42");
    let results = &files["RESULTS.txt"];
    ensure!(
        results.contains("incomplete: 1\ndamaged@example.com"),
        "{results}"
    );
    Ok(())
}
