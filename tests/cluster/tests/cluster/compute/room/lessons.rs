//! The room that the hours of classes reserve.

use anyhow::{Result, ensure};
use nube_harness::{Cloud, Cloudctl, Finished, shell};

use super::{EXHAUSTED, Host, SHARED, entries, reserved, up};
use crate::changes::{column, ctl, json, refused_for, text};
use crate::compute::lab::up_command;

/// It has room for the three `n1.small` of one class, with their overhead, and for one `n1.micro`.
const HOST: Host = Host {
    memory_mib: 2_000,
    disk_mib: 1_000_000,
};
const LESSON_MIB: i64 = 3 * 616;

struct School {
    cloud: Cloud,
    /// The weekday of the lessons. It is three days ahead, so none begins during the test.
    day: String,
}

impl School {
    fn open(hosts: &[Host]) -> Result<Self> {
        let cloud = up(1, hosts)?;
        let quota = "--instances 50 --vcpus 100 --memory-mib 200G --disk-mib 2000G --ssh-keys 400";
        for project in ["school", "college"] {
            ctl(&cloud, &format!("project create {project} {quota}"))?;
            ctl(
                &cloud,
                &format!("child allow --project {project} --children 30"),
            )?;
        }
        let roster = "ann@example.edu\nbo@example.edu\ncy@example.edu\n";
        std::fs::write(cloud.scratch().join("roster.csv"), roster)?;
        let day = shell("LC_ALL=C date -u -d '3 days' +%a")?.trim().to_owned();
        Ok(Self { cloud, day })
    }

    /// Runs `class create` for three students. The hours may be followed by more options.
    fn create(&self, project: &str, name: &str, hours: Option<&str>) -> Result<Finished> {
        let hours = hours.map(|hours| format!("--zone UTC --hours {},{hours}", self.day));
        let line = format!(
            "--project {project} class create {name} --roster roster.csv --image micro \
             --type n1.small --limit 5 --ends 30d {}",
            hours.unwrap_or_default()
        );
        let mut command = self
            .cloud
            .command(&Vec::from_iter(line.split_whitespace()))?;
        nube_harness::run(command.current_dir(self.cloud.scratch()))
    }

    fn await_servers(&self, class: &str, state: &str) -> Result<()> {
        self.cloud
            .until(&format!("the servers of {class} are {state}"), || {
                let line = format!("--project school class show {class}");
                let children = entries(&self.cloud, &line, "children")?;
                let states = children
                    .iter()
                    .flat_map(|child| column(&child["instances"], "state"));
                let expected = format!("INSTANCE_STATE_{state}");
                ensure!(states.eq([expected.as_str(); 3]), "{children:?}");
                Ok(())
            })
    }
}

#[test]
#[ignore = "suite compute"]
fn only_the_classes_that_meet_together_must_fit_together() -> Result<()> {
    let school = School::open(&[HOST])?;
    let cloud = &school.cloud;
    for (name, hours) in [("os", "8-10"), ("db", "11-13"), ("web", "14-16")] {
        school.create("school", name, Some(hours))?.ok()?;
        school.await_servers(name, "STOPPED")?;
    }
    assert_eq!(reserved(cloud)?.1, 0);

    // The second class meets only during the lead time of `db`.
    let projects = json(cloud, "project list")?["projects"].take();
    for (hours, other) in [
        ("9-9:30", "`os`"),
        ("10:30-11", "`db`"),
        ("9-9:30 --dry-run", "`os`"),
    ] {
        let error = school
            .create("school", "ai", Some(hours))?
            .refused(EXHAUSTED)?;
        for part in ["lack room for 3 servers", "`ai`", other] {
            assert!(error.contains(part), "{hours}: {error}");
        }
    }
    let error = school
        .create("college", "ai", Some("9-9:30"))?
        .refused(EXHAUSTED)?;
    assert!(
        error.contains("1 of other projects") && !error.contains("`os`"),
        "{error}"
    );
    // A class without hours keeps its memory.
    let error = school.create("school", "ai", None)?.refused(EXHAUSTED)?;
    assert!(error.contains("lack room"), "{error}");
    let after = json(cloud, "project list")?["projects"].take();
    assert_eq!(column(&after, "name"), column(&projects, "name"));
    school
        .create("school", "ai", Some("10-10:55 --lead 0"))?
        .ok()?;
    let again = school.create("school", "os", Some("8-10"))?.ok()?;
    assert!(again.contains("already matches"), "{again}");
    let moved = school.create("school", "web", Some("15-17"))?;
    assert!(moved.err.contains("gets the new hours"), "{moved:?}");
    let hours = json(cloud, "--project school class status web")?["hours"].take();
    assert_eq!(hours["lessons"], format!("{} 15:00-17:00", school.day));

    let set_hours = |hours: &str| {
        format!(
            "--project school class hours web {} {hours} --zone UTC",
            school.day
        )
    };
    refused_for(cloud, &set_hours("12-14"), EXHAUSTED, "`db`")?;
    ctl(cloud, &set_hours("17-19"))?;

    ctl(cloud, "--project school class open db --until 1h")?;
    school.await_servers("db", "RUNNING")?;
    assert_eq!(reserved(cloud)?.1, LESSON_MIB);
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_server_that_keeps_its_memory_cannot_take_the_room_of_a_lesson() -> Result<()> {
    const CAUSE: &str = "the hosts would lack room for 1 server";
    let school = School::open(&[HOST])?;
    let cloud = &school.cloud;
    school.create("school", "os", Some("8-10"))?.ok()?;
    school.await_servers("os", "STOPPED")?;

    // The host is empty now, and has 152 MiB beside the lesson.
    let launch =
        |name: &str, size: &str| format!("launch micro --name {name} --type {size} --wait running");
    refused_for(cloud, &launch("large", "n1.small"), EXHAUSTED, CAUSE)?;
    ctl(cloud, &launch("small", "n1.micro"))?;
    ctl(cloud, "stop small --wait")?;
    for line in [
        launch("second", "n1.micro").as_str(),
        "resize small --type n1.small",
        "resize small --type n1.small --dry-run",
    ] {
        refused_for(cloud, line, EXHAUSTED, CAUSE)?;
    }
    let quote = cloud.try_ctl(&["launch", "micro", "--type=n1.micro", "--dry-run"])?;
    assert!(
        quote.code == Some(EXHAUSTED) && quote.out.contains(CAUSE),
        "{quote:?}"
    );

    // A server that releases its memory may borrow the lesson's room, but not keep it.
    ctl(cloud, &launch("guest", SHARED))?;
    ctl(cloud, "stop guest --wait")?;
    refused_for(cloud, "resize guest --type n1.small", EXHAUSTED, CAUSE)?;

    ctl(cloud, "start small --wait")?;
    ctl(cloud, "--project school class open os --until 1h")?;
    school.await_servers("os", "RUNNING")?;
    assert_eq!(reserved(cloud)?.1, LESSON_MIB + 128);
    let waiting = json(cloud, "start guest")?;
    assert!(
        waiting.to_string().contains("REASON_CODE_WAITS_FOR_ROOM"),
        "{waiting}"
    );
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_server_that_lessons_would_shut_out_is_refused_or_warned_of() -> Result<()> {
    let school = School::open(&[HOST])?;
    let cloud = &school.cloud;
    for (name, hours) in [("os", "8-10"), ("db", "11-13")] {
        school.create("school", name, Some(hours))?.ok()?;
        school.await_servers(name, "STOPPED")?;
    }
    ctl(
        cloud,
        &format!("launch micro --name guest --type {SHARED} --wait running"),
    )?;
    ctl(cloud, "stop guest --wait")?;
    refused_for(
        cloud,
        "resize guest --type n1.small",
        EXHAUSTED,
        "releases its memory",
    )?;
    ctl(cloud, "--project school class open os --until 1h")?;
    school.await_servers("os", "RUNNING")?;
    ctl(cloud, "start guest")?;
    let error = refused_for(
        cloud,
        "resize guest --type n1.small",
        EXHAUSTED,
        "could never start",
    )?;
    assert!(error.contains("during the lesson"), "{error}");
    let size = "--vcpus 1 --memory 512M --disk 10G --price 0.01 --release-memory";
    ctl(cloud, &format!("type create s1.larger {size}"))?;
    ctl(cloud, "resize guest --type s1.larger")?;

    let removal = cloud.try_ctl(&["--project=school", "class", "hours", "db", "--remove"])?;
    ensure!(
        removal.code == Some(0) && removal.err.contains("may wait in vain"),
        "{removal:?}"
    );
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_lesson_that_has_lost_its_host_is_reported_and_no_more_are_added() -> Result<()> {
    let hosts = [1_300, 700].map(|memory_mib| Host { memory_mib, ..HOST });
    let school = School::open(&hosts)?;
    let cloud = &school.cloud;
    school.create("school", "os", Some("8-10"))?.ok()?;
    school.await_servers("os", "STOPPED")?;
    cloud.process("node-2")?.kill()?;
    cloud.until("the host is given up", || {
        ctl(cloud, "node recover node-2 --from-image --yes")
    })?;
    cloud.until("doctor warns", || {
        let doctor = cloud.try_ctl(&["doctor"])?;
        ensure!(doctor.out.contains("room for lessons"), "{doctor:?}");
        Ok(())
    })?;
    let error = school
        .create("school", "db", Some("14-16"))?
        .refused(EXHAUSTED)?;
    assert!(error.contains("`db`") && !error.contains("`os`"), "{error}");
    ctl(
        cloud,
        &format!(
            "--project school class hours os {} 9-11 --zone UTC",
            school.day
        ),
    )
    .map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_scaling_group_grows_only_beside_the_lessons() -> Result<()> {
    let school = School::open(&[HOST])?;
    let cloud = &school.cloud;
    school.create("school", "os", Some("8-10"))?.ok()?;
    let line = "scaling-group create pool micro --type n1.micro --size 1 --warmup 0";
    ctl(cloud, line)?;
    ctl(cloud, "scale pool 2 --no-wait")?;
    cloud.until("the group says that it lacks room", || {
        assert_eq!(entries(cloud, "list", "instances")?.len(), 1);
        let group = json(cloud, "scaling-group show pool")?;
        ensure!(text(&group["problem"])?.contains("host"), "{group}");
        Ok(())
    })
}

#[test]
#[ignore = "suite compute"]
fn a_server_that_keeps_its_memory_goes_to_a_host_that_no_lesson_needs() -> Result<()> {
    let hosts = [1_900, 600].map(|memory_mib| Host { memory_mib, ..HOST });
    let school = School::open(&hosts)?;
    let cloud = &school.cloud;
    // Two empty hosts may have the same score.
    ctl(
        cloud,
        "launch micro --type n1.micro --node node-2 --wait running",
    )?;
    let quote = json(cloud, "launch micro --type n1.micro --dry-run")?;
    assert_eq!(quote["placements"][0]["hosts"][0]["node_name"], "node-1");

    school.create("school", "os", Some("8-10"))?.ok()?;
    ctl(
        cloud,
        "launch micro --type n1.micro --name web --wait running",
    )?;
    assert_eq!(json(cloud, "show web")?["node_name"], "node-2");
    // Only the lesson's host has this much free.
    let cause = "beside the room of the week's lessons";
    refused_for(cloud, "launch micro --type n1.small", EXHAUSTED, cause).map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_lab_leaves_its_host_instead_of_taking_the_room_of_a_lesson() -> Result<()> {
    const ONE_SERVER: &str = "image = 'micro'\ntype = 'n1.micro'\n[servers.first]\n";
    let hosts = [2_000, 600].map(|memory_mib| Host { memory_mib, ..HOST });
    let school = School::open(&hosts)?;
    let cloud = &school.cloud;
    school.create("school", "os", Some("8-10"))?.ok()?;
    ctl(cloud, "node drain node-2")?;
    ctl(cloud, &up_command(cloud, "pair", ONE_SERVER)?)?;
    ctl(cloud, "node uncordon node-2")?;

    let two_servers = format!("{ONE_SERVER}[servers.second]\n");
    ctl(cloud, &up_command(cloud, "pair", &two_servers)?)?;
    assert_eq!(json(cloud, "show pair-first")?["node_name"], "node-1");
    assert_eq!(json(cloud, "show pair-second")?["node_name"], "node-2");
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_class_without_disk_space_for_its_saved_memory_is_refused_whole() -> Result<()> {
    // Three disks of 10 GiB fit, but not with 512 MiB more for each.
    let disk_mib = 31_500;
    let school = School::open(&[Host { disk_mib, ..HOST }])?;
    let cloud = &school.cloud;
    ctl(cloud, "node overcommit node-1 --disk 100")?;
    let error = school
        .create("school", "os", Some("8-10"))?
        .refused(EXHAUSTED)?;
    assert!(error.contains("for the memory that it saves"), "{error}");
    let children = entries(cloud, "--project school child list", "children")?;
    assert!(children.is_empty(), "{children:?}");
    school.create("school", "os", None)?.ok()?;
    school.await_servers("os", "RUNNING")
}
