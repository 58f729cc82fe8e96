//! Actions on instances and on the scaling group.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use rand::Rng;

use super::model::{Disk, Guest, KEYS, SUBNETS};
use super::world::{Played, World, or_skip};
use crate::billing::accounting::{SLOW_BUTTON, stop_is_billed};

/// These delays outlast every outage of the controllers in a history.
const RESTORE_DELAYS_S: [u32; 2] = [600, 3_600];

fn shared_image(is_vm: bool) -> &'static str {
    match is_vm {
        true => "default/micro",
        false => "default/micro-container",
    }
}

/// A group replaces a member that its owner stops or changes.
pub fn is_own(guest: &Guest) -> bool {
    !guest.is_member
}

pub fn has_own_disk(guest: &Guest) -> bool {
    guest.root_volume.is_none()
}

pub fn is_copyable(guest: &Guest) -> bool {
    has_own_disk(guest) && !guest.awaits_disk
}

pub fn launch(world: &mut World) -> Result<Played> {
    let templates = world.model.templates.clone();
    let template = world.any(templates).filter(|_| world.chance(40));
    let fresh = Disk {
        is_vm: world.chance(40) && world.has_room(true),
        ..Disk::default()
    };
    let (template, disk) = template.unzip();
    let disk = disk.unwrap_or(fresh);
    let source = template
        .clone()
        .unwrap_or_else(|| shared_image(disk.is_vm).to_owned());
    let guest = Guest {
        disk,
        template,
        releases_memory: world.chance(40),
        ..Guest::default()
    };
    launch_from(world, &source, guest)
}

/// `source` is an image, or the option that names a boot volume.
pub fn launch_from(world: &mut World, source: &str, mut guest: Guest) -> Result<Played> {
    or_skip!(world.has_room(guest.disk.is_vm).then_some(()));
    guest.name = world.fresh("guest-");
    guest.subnet = world.random.random_range(0..SUBNETS.len());
    guest.is_strict = world.chance(30);
    guest.keys = [KEYS[0]].into();
    let delay_s = world.any(RESTORE_DELAYS_S).filter(|_| world.chance(30));
    guest.restore_delay_s = delay_s.unwrap_or(0);
    let policy = host_failure_options(guest.restore_delay_s);
    let name = &guest.name;
    let subnet = SUBNETS[guest.subnet];
    let group = if guest.is_strict { "strict" } else { "default" };
    let size = super::room::type_option(&guest);
    world.ok(&format!(
        "launch {source} --name {name} --ssh-key first --label app=web {subnet} \
         --security-group {group} {policy} {size} --wait running"
    ))?;
    world.arrived(guest)
}

fn host_failure_options(restore_delay_s: u32) -> String {
    match restore_delay_s {
        0 => "--on-host-failure keep".to_owned(),
        seconds => format!("--on-host-failure restore --restore-delay {seconds}s"),
    }
}

/// A running guest is stopped for the change, because it gets its lease at its start.
pub fn change_host_failure(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let delays_s = RESTORE_DELAYS_S.into_iter().chain([0]);
    let delay_s = or_skip!(world.any(delays_s.filter(|delay_s| *delay_s != guest.restore_delay_s)));
    let name = &guest.name;
    let update = format!("update {name} {}", host_failure_options(delay_s));
    if guest.is_running {
        world.refused(&update, "stop it")?;
        world.ok(&format!("stop {name} --wait --wait-timeout 150"))?;
    }
    world.ok(&update)?;
    if guest.is_running {
        world.ok(&format!("start {name} --wait --wait-timeout 150"))?;
    }
    world.model.guest(&guest.id).restore_delay_s = delay_s;
    world.changed(&guest.id)
}

pub fn write(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(|guest| guest.is_running));
    write_to(world, &guest).map(Some)
}

/// Writes to the guest's root disk and to each of its volumes.
pub fn write_to(world: &mut World, guest: &Guest) -> Result<()> {
    let data = world.fresh("data-");
    let name = &guest.name;
    let key = world.file(guest.keys.first().context("a key")?);
    world.ok(&format!(
        "ssh -i {key} --boot-wait 180 {name} -- 'echo {data} >data && sync'"
    ))?;
    world.model.guest(&guest.id).disk.data.clone_from(&data);
    for (volume, _) in super::disks::attached(world, guest) {
        world.ok(&format!(
            "exec {name} -- sh -ec 'echo {data} >/mnt/{volume}/data; sync'"
        ))?;
        let volume = world.model.volumes.get_mut(&volume).context("a volume")?;
        volume.data = Some(data.clone());
    }
    Ok(())
}

pub fn power(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let verb = match (guest.is_running, world.chance(50)) {
        (true, true) => "stop",
        (true, false) => "reboot",
        (false, _) => "start",
    };
    if !guest.is_running {
        world.refused(&format!("reboot {}", guest.name), "start it instead")?;
    }
    let sleep = world.json(&format!("show {}", guest.name))?["sleep"].take();
    // A sleep ends the billed run before the stop does.
    let may_sleep = sleep["asleep"] == true || sleep["policy"]["after_seconds"] == 10;
    if verb == "stop" && !may_sleep {
        let name = &guest.name;
        // After a copy has woken the guest, the guest sleeps again unless its owner uses it.
        super::check::until(&format!("{name} runs a command"), || {
            world.ok(&format!("exec {name} -- true"))
        })?;
        if guest.disk.is_vm && world.chance(50) {
            world.ok(&format!("exec {name} -- sh -ec '{SLOW_BUTTON}' 5"))?;
        }
        stop_is_billed(
            |command| world.json(command),
            &guest.id,
            || world.ok(&format!("stop {name}")),
        )?;
    }
    world.ok(&format!("{verb} {} --wait --wait-timeout 150", guest.name))?;
    world.model.guest(&guest.id).is_running = verb != "stop";
    world.changed(&guest.id)
}

/// Leaves a guest asleep for the next action. The model counts the guest as running, since a login
/// wakes it.
pub fn sleep(world: &mut World) -> Result<Played> {
    ask_for(world, "sleep")
}

pub fn wake(world: &mut World) -> Result<Played> {
    ask_for(world, "wake")
}

fn ask_for(world: &mut World, verb: &str) -> Result<Played> {
    let guest = or_skip!(world.guest(|_| true));
    let line = format!("{verb} {} --wait-timeout 150 -o json", guest.name);
    if !guest.is_running {
        let line = format!("{verb} {}", guest.name);
        return world.refused(&line, "start it first").map(Some);
    }
    let shown: serde_json::Value = serde_json::from_str(&world.ok(&line)?)?;
    let is_asleep = shown["sleep"]["asleep"] == true;
    ensure!(is_asleep == (verb == "sleep"), "{shown}");
    Ok(Some(()))
}

/// Port 22 always wakes the guest, because the checks of paths connect there.
pub fn change_sleep_policy(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let (after, seconds) = or_skip!(world.any([("10s", 10), ("1h", 3_600), ("never", 0)]));
    let ports = or_skip!(world.any(["22", "any"]));
    let name = &guest.name;
    world.ok(&format!(
        "update {name} --sleep-after {after} --wake-ports {ports}"
    ))?;
    let shown = world.json(&format!("show {name}"))?;
    let found = shown["sleep"]["policy"]["after_seconds"].as_u64();
    ensure!(found.unwrap_or(0) == seconds, "{shown}");
    world.changed(&guest.id)
}

pub fn resize(world: &mut World) -> Result<Played> {
    let guest =
        or_skip!(world.guest(|guest| is_own(guest) && !guest.disk.is_vm && has_own_disk(guest)));
    resize_now(world, &guest).map(Some)
}

/// The guest is stopped for the resize, because a mounted disk grows only with a capability.
pub fn resize_now(world: &mut World, guest: &Guest) -> Result<()> {
    let name = &guest.name;
    world.ok(&format!("stop {name} --wait --wait-timeout 150"))?;
    world.ok(&format!("resize {name} --type c1.small"))?;
    world.model.guest(&guest.id).releases_memory = false;
    if guest.is_running {
        world.ok(&format!("start {name} --wait --wait-timeout 150"))?;
        let size = world.field(&format!("show {name}"), "instance_type")?;
        ensure!(size == "c1.small", "{name} is still {size}");
    }
    world.changed(&guest.id).map(drop)
}

pub fn rebuild(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    rebuild_now(world, &guest)
}

pub fn rebuild_now(world: &mut World, guest: &Guest) -> Result<Played> {
    let name = &guest.name;
    let image = shared_image(guest.disk.is_vm);
    world.ok(&format!("rebuild {name} {image} --yes --wait running"))?;
    world.model.guest(&guest.id).replace_disk(Disk {
        data: String::new(),
        is_vm: guest.disk.is_vm,
    });
    world.changed(&guest.id)
}

/// Boots a VM from a disc that has no system, and then changes its data from the rescue system.
pub fn repair(world: &mut World) -> Result<Played> {
    let is_vm = |guest: &Guest| guest.disk.is_vm;
    if world.guest(is_vm).is_none() {
        let mut guest = Guest::default();
        guest.disk.is_vm = true;
        launch_from(world, shared_image(true), guest)?;
    }
    let guest = or_skip!(world.guest(is_vm));
    let disc = world.fresh("disc-");
    let data = world.fresh("data-");
    let name = &guest.name;
    let file = world.file(&format!("{disc}.iso"));
    nube_harness::shell(&format!("xorriso -outdev {file} -mkdir /{disc} --"))?;
    world.ok(&format!("image import {file} --name {disc}"))?;
    world.ok(&format!("cd insert {name} {disc}"))?;
    world.refused(&format!("image delete {disc}"), name)?;
    world.ok(&format!("cd boot {name}"))?;
    world.ok(&format!(
        "rescue {name} --force --image {}",
        shared_image(true)
    ))?;
    let key = world.file(guest.keys.first().context("a key")?);
    let found = world.ok(&format!(
        "ssh -i {key} {name} -- 'mount /dev/vdb /mnt && touch /mnt/root/data && cat /mnt/root/data \
         && echo {data} >/mnt/root/data && umount /mnt'"
    ))?;
    ensure!(found.trim() == guest.disk.data, "{name} has `{found}`");
    for line in [
        format!("cd eject {name}"),
        format!("image delete {disc}"),
        format!("unrescue {name}"),
    ] {
        world.ok(&line)?;
    }
    let repaired = world.model.guest(&guest.id);
    (repaired.disk.data, repaired.is_running) = (data, true);
    world.changed(&guest.id)
}

pub fn rename(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    if let Some(other) = world.guest(|other| other.id != guest.id) {
        world.refused(&format!("rename {} {}", guest.name, other.name), "exists")?;
    }
    let name = world.fresh("guest-");
    world.ok(&format!("rename {} {name}", guest.name))?;
    world.model.guest(&guest.id).name = name;
    world.changed(&guest.id)
}

pub fn change_keys(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let key = or_skip!(world.any(KEYS));
    let name = &guest.name;
    let has_it = guest.keys.contains(key);
    let verb = if has_it { "detach" } else { "attach" };
    let line = format!("ssh-key {verb} {key} {name} --wait-timeout 150");
    if has_it && guest.keys.len() == 1 {
        return world.refused(&line, "no SSH key left").map(Some);
    }
    world.ok(&line)?;
    world.model.guest(&guest.id).keys = &guest.keys ^ &[key].into();
    world.changed(&guest.id)
}

pub fn change_tokens(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let tokens = or_skip!(world.any(["optional", "required"]));
    let name = &guest.name;
    world.ok(&format!("update {name} --metadata-tokens {tokens}"))?;
    let shown = world.json(&format!("show {name}"))?;
    let is_optional = shown["behavior"]["metadata_without_token"].as_bool() == Some(true);
    ensure!(is_optional == (tokens == "optional"), "{shown}");
    world.changed(&guest.id)
}

pub fn delete(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    remove(world, &guest).map(Some)
}

pub fn remove(world: &mut World, guest: &Guest) -> Result<()> {
    let (bound, volumes): (Vec<_>, Vec<_>) = super::disks::attached(world, guest)
        .into_iter()
        .partition(|(_, volume)| volume.is_bound);
    world.ok(&format!("delete {} --wait --wait-timeout 150", guest.name))?;
    world.model.forget(&guest.id);
    for (volume, _) in bound {
        super::check::until("the volume has followed its guest", || {
            let names = super::check::values(world, "volume list", "volumes", "name")?;
            ensure!(!names.contains(&volume), "{volume} still exists");
            Ok(())
        })?;
    }
    for volume in volumes
        .iter()
        .map(|(name, _)| name)
        .chain(&guest.root_volume)
    {
        super::check::until("the volume is free", || {
            let state = world.field(&format!("volume show {volume}"), "state")?;
            ensure!(state == "VOLUME_STATE_AVAILABLE", "{volume} is {state}");
            Ok(())
        })?;
    }
    if let Some(volume) = &guest.root_volume {
        world.ok(&format!("volume delete {volume} --yes"))?;
    }
    Ok(())
}

/// A suspension stops every guest. After it, only the group's members start by themselves.
pub fn suspend(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let (own, members): (Vec<_>, Vec<_>) = world.model.guests.iter().cloned().partition(is_own);
    world.admin("customer suspend tenant --reason unpaid")?;
    for guest in &mut world.model.guests {
        guest.is_running = false;
    }
    super::check::everything(world)?;
    world.refused(&format!("start {}", guest.name), "suspended")?;
    world.refused("volume create unpaid --size 32MiB", "suspended")?;
    world.admin("customer resume tenant")?;
    for member in &members {
        world.model.guest(&member.id).is_running = true;
        world.changed(&member.id)?;
    }
    if !members.is_empty() {
        follow_group(world, members.len(), 0)?;
    }
    for guest in own {
        world.changed(&guest.id)?;
        if guest.is_running {
            world.ok(&format!("start {} --wait --wait-timeout 150", guest.name))?;
            world.model.guest(&guest.id).is_running = true;
            world.changed(&guest.id)?;
        }
    }
    Ok(Some(()))
}

/// Creates the group, or changes its size by one.
pub fn scale(world: &mut World) -> Result<Played> {
    let members = world
        .model
        .guests
        .iter()
        .filter(|guest| guest.is_member)
        .count();
    let grows = world.has_room(false) && (members < 2 || world.chance(30));
    let size = or_skip!(if grows {
        Some(members + 1)
    } else {
        members.checked_sub(1)
    });
    match std::mem::replace(&mut world.model.has_group, true) {
        true => world.ok(&format!("scale pool {size} --wait-timeout 150"))?,
        false => world.ok(&format!(
            "scaling-group create pool default/micro-container --size {size} --warmup 0 --drain 0 \
             --ssh-key first --label app=web --wait-timeout 150"
        ))?,
    };
    follow_group(world, size, usize::from(!grows))
}

/// Waits until the group has its size, and takes its members into the model.
pub fn follow_group(world: &mut World, size: usize, deleted: usize) -> Result<Played> {
    let listed = super::check::until("the group has its size", || {
        let listed = world.json("scaling-group members pool")?["members"].take();
        let listed = listed.as_array().context("members")?.iter();
        let ids: Vec<String> = listed
            .map(|member| text(member, "instance_id"))
            .collect::<Result<_>>()?;
        ensure!(ids.len() == size, "{ids:?}");
        Ok(ids)
    })?;
    let known: Vec<Guest> = world
        .model
        .guests
        .iter()
        .filter(|guest| guest.is_member)
        .cloned()
        .collect();
    let left: Vec<&Guest> = known
        .iter()
        .filter(|member| !listed.contains(&member.id))
        .collect();
    ensure!(left.len() == deleted, "the group has deleted {left:?}");
    left.into_iter()
        .for_each(|member| world.model.forget(&member.id));
    for id in listed
        .iter()
        .filter(|id| known.iter().all(|member| member.id != **id))
    {
        world.arrived(Guest {
            name: world.field(&format!("show {id}"), "name")?,
            keys: [KEYS[0]].into(),
            is_member: true,
            ..Guest::default()
        })?;
    }
    Ok(Some(()))
}
