//! Guests whose type releases its memory. Any host has room for all guests, so none waits for long.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use serde_json::Value;

use super::check::{nothing_is_left, until};
use super::model::Guest;
use super::options::CONTAINER;
use super::world::{Played, World, or_skip};
use super::{Action, guests};

/// The types are larger than the micro types, so that no launch takes them by default.
const SIZE: &str = "--vcpus 1 --memory 192M --disk 1G --price 0.01 --release-memory";
/// The manual gives QEMU's overhead as 96 MiB and a 64th of the guest's memory.
const OVERHEAD_MIB: u64 = 96 + 192 / 64;

pub fn create_types(world: &World) -> Result<()> {
    // A new cluster refuses the option until its version has risen.
    until("the cluster version has risen", || {
        let cluster = world.json("cluster status")?;
        ensure!(cluster["cluster_version"].as_u64() >= Some(4), "{cluster}");
        Ok(())
    })?;
    world.admin(&format!("type create shared.vm {SIZE}"))?;
    world
        .admin(&format!("type create shared.container {SIZE} --containers"))
        .map(drop)
}

pub fn type_option(guest: &Guest) -> &'static str {
    match (guest.releases_memory, guest.disk.is_vm) {
        (false, _) => "",
        (true, true) => "--type shared.vm",
        (true, false) => "--type shared.container",
    }
}

pub fn launch(world: &mut World) -> Result<Played> {
    let guest = Guest {
        releases_memory: true,
        ..Guest::default()
    };
    guests::launch_from(world, CONTAINER, guest)
}

pub fn launch_vm(world: &mut World) -> Result<Played> {
    let mut guest = Guest {
        releases_memory: true,
        ..Guest::default()
    };
    guest.disk.is_vm = true;
    guests::launch_from(world, "default/micro", guest)
}

pub fn stop(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(|guest| guest.releases_memory && guest.is_running));
    world.ok(&format!("stop {} --wait --wait-timeout 150", guest.name))?;
    world.model.guest(&guest.id).is_running = false;
    world.changed(&guest.id)
}

/// A sleeping VM has saved its memory, whereas a sleeping container keeps it.
fn needs_room(guest: &Guest, shown: &Value) -> bool {
    let is_saved = guest.disk.is_vm && shown["sleep"]["asleep"] == true;
    !guest.releases_memory || (guest.is_running && !is_saved)
}

/// Checks that a guest holds its room exactly while it needs it, and does not wait.
pub fn guest(guest: &Guest, shown: &Value) -> Result<()> {
    let room = &shown["room"];
    if guest.releases_memory {
        ensure!(room["held"] == needs_room(guest, shown), "{shown}");
        ensure!(room["waiting_since_ms"] == "0", "{shown}");
    } else if guest.is_running {
        // A guest that was resized while stopped gets its new room only at its next start.
        ensure!(room.is_null(), "{shown}");
    }
    Ok(())
}

/// Checks that each host has reserved exactly the memory that its guests need.
pub fn hosts(world: &World) -> Result<()> {
    until("the hosts reserve what their guests need", || {
        let listed = world.json("list --all-projects")?;
        let instances = listed["instances"].as_array().context("instances")?;
        let listed = world.json("node list")?;
        for host in listed["nodes"].as_array().context("nodes")? {
            let present = instances
                .iter()
                .filter(|shown| shown["node_name"] == host["name"]);
            let needed_mib: u64 = present
                .map(|shown| reserved_mib(world, shown))
                .sum::<Result<_>>()?;
            ensure!(
                text(host, "memory_mib_used")? == needed_mib.to_string(),
                "its guests need {needed_mib} MiB: {host}"
            );
        }
        Ok(())
    })
}

/// Plays these actions, each of which must apply, and checks the hosts after each.
pub fn play(world: &mut World, actions: &[Action]) -> Result<()> {
    for (step, action) in (1..).zip(actions) {
        let played = action(world).with_context(|| format!("step {step}"))?;
        ensure!(played.is_some(), "step {step} does not apply");
        hosts(world).with_context(|| format!("after step {step}"))?;
    }
    nothing_is_left(world)
}

fn reserved_mib(world: &World, shown: &Value) -> Result<u64> {
    let memory_mib = text(shown, "memory_mib")?.parse()?;
    let mut guests = world.model.guests.iter();
    Ok(match guests.find(|guest| shown["id"] == guest.id) {
        Some(guest) if !needs_room(guest, shown) => 0,
        Some(guest) if guest.releases_memory && guest.disk.is_vm => memory_mib + OVERHEAD_MIB,
        _ => memory_mib,
    })
}
