//! The tenant teaches a short class, whose deletion outlasts a killed process.

use anyhow::{Result, ensure};

use super::check::until;
use super::world::World;

const STUDENT: &str = "tenant.linux-ada";

fn await_server(world: &World, field: &str, wanted: &serde_json::Value) -> Result<()> {
    until(&format!("the student's server has {wanted}"), || {
        let table = world.json("class show linux")?;
        let server = &table["children"][0]["instances"][0];
        ensure!(server.pointer(field) == Some(wanted), "{table}");
        Ok(())
    })
}

/// Hands a file out, and collects it again.
fn hold_a_lesson(world: &World, file: &str) -> Result<()> {
    for line in [
        "assistant linux tom@example.com",
        "hours linux Mon 10-12 --zone UTC",
        "open linux --until 1h",
        &format!("hand-out linux {file}"),
        "exam linux --until 1h",
        "exam linux --end",
        "assistant linux tom@example.com --remove",
    ] {
        world.ok(&format!("class {line}"))?;
    }
    until("the file has arrived", || {
        let status = world.json("class status linux")?;
        ensure!(status["handouts"][0]["delivered"] == 1, "{status}");
        Ok(())
    })?;
    let archive = format!("{file}.zip");
    world.ok(&format!(
        "class collect linux roster.csv --name work --to {archive}"
    ))?;
    let files = nube_e2e::class::texts(std::fs::read(&archive)?)?;
    std::fs::remove_file(archive)?;
    ensure!(
        files.contains_key("ada@example.com/roster.csv"),
        "{files:?}"
    );
    world.ok("class withdraw linux roster.csv")?;
    world.ok("class delete-collection linux work --yes")?;
    world
        .admin(&format!(
            "--project {STUDENT} timetable set server Mon-Sun 0-24 --zone UTC"
        ))
        .map(drop)
}

pub fn teach(world: &mut World) -> Result<()> {
    let roster = world.file("roster.csv");
    std::fs::write(&roster, "ada@example.com")?;
    world.ok("child allow --children 2")?;
    world.ok("budget at-limit sleep")?;
    world.ok("child create job --limit 1")?;
    world.admin("image publish micro-container")?;
    world.ok(&format!(
        "class create linux --roster {roster} --links {roster}.links \
         --image micro-container --limit 5 --ends 30d --yes"
    ))?;
    world.ok("class template linux --image micro-container")?;
    world.ok("class reset linux --yes")?;
    await_server(world, "/state", &"INSTANCE_STATE_RUNNING".into())?;
    hold_a_lesson(world, &roster)?;
    for (limit, is_asleep) in [("0.000001", true), ("5", false)] {
        world.ok(&format!("class update linux --limit {limit}"))?;
        await_server(world, "/sleep/asleep", &is_asleep.into())?;
    }
    for child in [STUDENT, "tenant.job"] {
        world.admin(&format!(
            "project delete {child} --with-contents --yes --no-wait"
        ))?;
    }
    super::hosts::kill(world)?;
    until("the children are gone", || {
        let left = world.json("child list")?;
        ensure!(left["children"] == serde_json::json!([]), "{left}");
        Ok(())
    })?;
    world.admin("image unpublish micro-container").map(drop)
}
