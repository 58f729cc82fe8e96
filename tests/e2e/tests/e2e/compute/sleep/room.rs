//! VMs that release their memory, on hosts that each have room for one of them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::{class, ctl, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Size, guest_of, shell};
use serde_json::Value;

use super::{Server, now_ms, prepare};

const HOST_MIB: usize = 256;
const MICRO_MIB: usize = 128;
const SHARED: &str = "micro --type t1.shared --cold";

fn small_hosts(nodes: u32) -> Result<Cloud> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes,
    })?;
    cloud.start_with(&[
        &format!("--memory-mib-per-node={HOST_MIB}"),
        "--disk-mib-per-node=40960",
    ])?;
    cloud.import("micro-container")?;
    ctl(&cloud, "ssh-key generate me")?;
    prepare(&cloud)?;
    let create =
        "type create t1.shared --vcpus 1 --memory 128M --disk 1G --price 3.6 --release-memory";
    cloud.until("the cluster's version releases memory", || {
        ctl(&cloud, create)
    })?;
    Ok(cloud)
}

impl Server<'_> {
    fn host(&self) -> Result<String> {
        text(&self.show()?, "node_id")
    }

    /// Gives the memory that it has released to a container, and returns that host.
    fn lose_room_to(&self, container: &str) -> Result<String> {
        let host = self.host()?;
        let launch = format!("launch micro-container --name {container} --node {host}");
        self.cloud
            .until("its memory is free", || ctl(self.cloud, &launch))?;
        Ok(host)
    }
}

#[test]
#[ignore = "suite compute"]
fn a_vm_wakes_and_starts_where_there_is_room_or_waits_for_it() -> Result<()> {
    let cloud = &small_hosts(2)?;
    let server = Server::launch(cloud, "vm", SHARED)?;
    ctl(cloud, "volume create data --size 64M")?;
    ctl(cloud, "volume attach data vm")?;
    server.ssh("echo on the volume | dd of=/dev/vdb conv=sync,fsync")?;
    let read_volume = || server.ssh("dd if=/dev/vdb iflag=direct bs=4096 count=1 | head -n 1");

    server.sleep()?;
    server.counts_on()?;
    server.sleep()?;
    let first = server.lose_room_to("first")?;
    server.counts_on()?;
    assert_ne!(server.host()?, first);
    assert_eq!(read_volume()?, "on the volume");

    server.sleep()?;
    let second = server.lose_room_to("second")?;
    refuses(
        cloud,
        "exec vm -- true",
        "it waits for 128 MiB of memory, and is next",
    )?;
    refuses(cloud, "stop vm", "no room to wake it for a clean shutdown")?;
    refuses(cloud, "clone vm copy", "no room to wake it for the copy")?;
    server.await_no_qemu()?;
    assert!(server.intervals("i-")?.iter().all(|(_, end)| *end > 0));
    ctl(cloud, "delete first --yes --wait")?;
    server.await_report("it wakes", |report| report["asleep"] == false)?;
    assert_eq!(server.host()?, first);
    server.counts_on()?;
    server.is_billed_once()?;

    server.ctl("stop --wait")?;
    ctl(cloud, "delete second --yes --wait")?;
    server.lose_room_to("third")?;
    server.ctl("start --wait")?;
    assert_eq!(server.host()?, second);
    assert_eq!(cloud.until("it has booted", read_volume)?, "on the volume");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_vm_keeps_its_memory_through_new_agents_and_a_move_while_it_has_no_room() -> Result<()> {
    let cloud = &small_hosts(2)?;
    let server = Server::launch(cloud, "vm", SHARED)?;
    server.sleep()?;
    let first = server.lose_room_to("box")?;
    for node in ["node-1", "node-2"] {
        cloud.process(node)?.kill()?;
    }
    cloud.start()?;

    ctl(cloud, "move vm")?;
    assert_ne!(server.host()?, first);
    server.await_asleep()?;
    assert_eq!(server.intervals("i-")?.len(), 1);
    server.counts_on()?;
    server.is_billed_once()
}

const STUDENTS: [&str; 3] = ["ada", "bob", "eve"];
const CLASSES: usize = 6;
const MINUTE_MS: u64 = 60_000;

fn project(class: usize, student: &str) -> String {
    format!("default.c{class}-{student}")
}

fn student_server(cloud: &Cloud, class: usize, student: &str) -> Result<Value> {
    cloud.json(&["--project", &project(class, student), "show", "server"])
}

/// Creates a class that meets the day after tomorrow, and has each student's guest remember a text.
fn prepare_class(cloud: &Cloud, class: usize) -> Result<()> {
    let roster = cloud.scratch().join(format!("c{class}.csv"));
    std::fs::write(
        &roster,
        STUDENTS
            .map(|student| format!("{student}@example.com\n"))
            .concat(),
    )?;
    let roster = roster.display();
    let day = shell("LC_ALL=C date -u -d '2 days' +%a")?;
    let hours = format!("{} 1{class}:00-1{class}:30", day.trim());
    let create = format!(
        "class create c{class} --roster {roster} --links {roster}.links --limit 5 --ends 30d --image micro --zone UTC --yes --hours"
    );
    cloud.ctl(&Vec::from_iter(create.split(' ').chain([hours.as_str()])))?;
    ctl(cloud, &format!("class start c{class}"))?;
    for project in STUDENTS.map(|student| project(class, student)) {
        // The guest's `/tmp` is in its memory.
        let remember = format!("echo {project} >/tmp/marker");
        cloud.until("the guest answers", || {
            class::run_in(cloud, &project, &remember)
        })?;
    }
    Ok(())
}

/// Gives the class one lesson of a minute, with a minute's lead.
fn set_lesson(cloud: &Cloud, class: usize, start_ms: u64, zone: &str) -> Result<()> {
    let format = |at_ms: u64, pattern| {
        shell(&format!(
            "LC_ALL=C TZ={zone} date -d @{} '+{pattern}'",
            at_ms / 1000
        ))
    };
    let start = format(start_ms, "%a %H:%M")?;
    let end = format(start_ms + MINUTE_MS, "%H:%M")?;
    ctl(
        cloud,
        &format!(
            "class hours c{class} {}-{} --zone {zone} --lead 1m",
            start.trim(),
            end.trim()
        ),
    )
    .map(drop)
}

#[test]
#[ignore = "suite compute"]
fn three_hosts_carry_three_times_their_memory_through_a_timetable() -> Result<()> {
    const { assert!(CLASSES * STUDENTS.len() * MICRO_MIB == 3 * 3 * HOST_MIB) };
    let cloud = &small_hosts(3)?;
    ctl(cloud, "child allow --children 18")?;
    for class in 0..CLASSES {
        prepare_class(cloud, class)?;
        // The last class stays awake, so the first lesson has to take its room.
        if class + 1 < CLASSES {
            ctl(cloud, &format!("class sleep c{class}"))?;
        }
    }

    // The timetable stays within one day of its zone.
    let is_near_midnight = now_ms()? / (60 * MINUTE_MS) % 24 == 23;
    let zone = if is_near_midnight {
        "Asia/Tokyo"
    } else {
        "UTC"
    };
    let first_ms = now_ms()?.next_multiple_of(MINUTE_MS) + MINUTE_MS;
    let starts = Vec::from_iter((0..CLASSES).map(|class| first_ms + 2 * MINUTE_MS * class as u64));
    for (class, start_ms) in starts.iter().enumerate() {
        set_lesson(cloud, class, *start_ms, zone)?;
    }

    for (class, start_ms) in starts.iter().enumerate() {
        std::thread::sleep(Duration::from_millis(
            start_ms
                .checked_sub(now_ms()?)
                .context("the test is late")?,
        ));
        for other in 0..CLASSES {
            for student in STUDENTS {
                let server = student_server(cloud, other, student)?;
                let executes = guest_of(&text(&server, "id")?).is_ok();
                let is_awake = server["sleep"]["asleep"] == false;
                ensure!(
                    (executes, is_awake) == (other == class, other == class),
                    "lesson {class}: {server:#}"
                );
            }
        }
        for project in STUDENTS.map(|student| project(class, student)) {
            assert_eq!(
                class::run_in(cloud, &project, "cat /tmp/marker")?.trim(),
                project
            );
        }
    }
    for project in (0..CLASSES).flat_map(|class| STUDENTS.map(|student| project(class, student))) {
        cloud.ctl(&["--project", &project, "bill", "verify"])?;
    }
    cloud.verify_bill()
}
