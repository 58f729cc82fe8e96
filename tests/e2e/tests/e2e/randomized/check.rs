//! Compares the cluster with the model.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Leftovers, PATIENCE, eventually, run};

use super::model::{Guest, KEYS, LAN, Model};
use super::world::{HOSTS, World};

/// The number of connections that one check of the paths tries.
const PATHS: usize = 3;

pub fn until<T>(what: &str, look: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(what, PATIENCE, look)
}

pub fn values(world: &World, line: &str, list: &str, field: &str) -> Result<BTreeSet<String>> {
    let listed = world.json(line)?;
    let listed = listed[list]
        .as_array()
        .with_context(|| format!("{list} in {listed}"))?;
    let living = listed
        .iter()
        .filter(|resource| resource["desired_state"] != "DESIRED_STATE_DELETED");
    living.map(|resource| text(resource, field)).collect()
}

/// Checks that the tenant has exactly the resources of the model.
pub fn lists(world: &World) -> Result<()> {
    let model = &world.model;
    let roots = model
        .guests
        .iter()
        .filter_map(|guest| guest.root_volume.as_ref());
    let expected: [(_, _, BTreeSet<&String>); 5] = [
        (
            "list",
            "instances",
            model.guests.iter().map(|guest| &guest.name).collect(),
        ),
        (
            "volume list",
            "volumes",
            model.volumes.keys().chain(roots).collect(),
        ),
        (
            "snapshot list",
            "snapshots",
            model.snapshots.keys().collect(),
        ),
        ("backup list", "backups", model.backups.keys().collect()),
        (
            "address list",
            "addresses",
            model.addresses.keys().chain(&model.nat_address).collect(),
        ),
    ];
    for (line, list, expected) in expected {
        let found = values(world, line, list, "name")?;
        ensure!(
            found.iter().eq(expected.iter().copied()),
            "{list}: {found:?}, not {expected:?}"
        );
    }
    Ok(())
}

/// Nothing in a history damages a file, and a full read finds no change that a bitmap has missed.
fn backups_are_sound(world: &World) -> Result<()> {
    let listed = world.json("backup list")?;
    for backup in listed["backups"].as_array().context("backups")? {
        for flag in ["damaged", "suspect", "held"] {
            ensure!(backup[flag] == false, "it is {flag}: {backup}");
        }
    }
    Ok(())
}

pub fn ssh(world: &World, guest: &Guest, key: &str, script: &str) -> Result<String> {
    let key = world.file(key);
    let name = &guest.name;
    let line = format!(
        "ssh -i {key} --boot-wait 180 {name} -- {}",
        shlex::try_quote(script)?
    );
    Ok(world.look(&line)?.ok()?.trim().to_owned())
}

/// Checks a guest's state, its keys, its data and that of its volumes, and its DHCP lease.
pub fn guest(world: &World, guest: &Guest) -> Result<()> {
    let name = &guest.name;
    let expected = if guest.is_running {
        "RUNNING"
    } else {
        "STOPPED"
    };
    let address = until(&format!("{name} is {expected}"), || {
        let instance = world.json(&format!("show {name}"))?;
        let is_settled = instance["generation"] == instance["applied_generation"];
        ensure!(
            is_settled && text(&instance, "state")?.ends_with(expected),
            "{instance}"
        );
        ensure!(
            instance["restore_delay_seconds"] == guest.restore_delay_s,
            "{instance}"
        );
        super::room::guest(guest, &instance)?;
        text(&instance, "private_ip")
    })?;
    if !guest.is_running {
        return Ok(());
    }
    // The accepted keys come first, as the control for the others.
    for key in &guest.keys {
        let read = || ssh(world, guest, key, "test ! -e data || cat data");
        let data = until(&format!("{name} accepts the key {key}"), read)?;
        ensure!(
            data == guest.disk.data,
            "{name} has `{data}`, not `{}`",
            guest.disk.data
        );
    }
    for key in KEYS.iter().filter(|key| !guest.keys.contains(*key)) {
        until(&format!("{name} refuses the key {key}"), || {
            let error = ssh(world, guest, key, "true")
                .err()
                .context("it was accepted")?;
            ensure!(error.to_string().contains("Permission denied"), "{error}");
            Ok(())
        })?;
    }
    for (volume, held) in super::disks::attached(world, guest) {
        let read = format!(
            "grep -q \" /mnt/{volume} \" /proc/mounts; cd /mnt/{volume}; test ! -e data || cat data"
        );
        let read = || world.look(&format!("exec {name} -- sh -ec '{read}'"))?.ok();
        let data = until(&format!("{name} has mounted {volume}"), read)?;
        ensure!(
            Some(data.trim()) == held.data.as_deref(),
            "{volume} has `{data}`: {held:?}"
        );
    }
    if guest.disk.is_vm {
        return Ok(());
    }
    let key = guest.keys.first().context("a key")?;
    until(&format!("{name} gets its lease"), || {
        let lease = ssh(world, guest, key, "udhcpc -n -q -s /bin/true 2>&1")?;
        ensure!(lease.contains(&format!("lease of {address} ")), "{lease}");
        Ok(())
    })
}

/// The commands that show what a guest can connect to, each with the field of the address. An
/// address of another network would be routed to the internet, and so off this machine.
fn targets(model: &Model, from: &Guest) -> Vec<(String, &'static str)> {
    let is_near = |guest: &&Guest| guest.id != from.id && guest.network() == from.network();
    let guests = model.guests.iter().filter(is_near);
    let mut all: Vec<_> = guests
        .map(|guest| (format!("show {}", guest.name), "private_ip"))
        .collect();
    let has_ipv6 = |other: &&Guest| {
        other.id != from.id
            && [other, from]
                .iter()
                .all(|guest| [0, 2].contains(&guest.subnet))
    };
    all.extend(
        model
            .guests
            .iter()
            .filter(has_ipv6)
            .map(|guest| (format!("show {}", guest.name), "ipv6")),
    );
    let associated = model.addresses.iter().filter(|(_, user)| user.is_some());
    all.extend(associated.map(|(name, _)| (format!("address show {name}"), "address")));
    if model.has_balancer && from.subnet == 0 {
        all.push(("load-balancer show front".to_owned(), "private_ip"));
    }
    all
}

pub fn public(port: &serde_json::Value) -> Result<String> {
    Ok(format!(
        "{}:{}",
        text(port, "public_address")?,
        port["public_port"]
    ))
}

pub fn read_banner(to: SocketAddr) -> std::io::Result<()> {
    let patience = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&to, patience)?;
    stream.set_read_timeout(Some(patience))?;
    stream.read_exact(&mut [0; 4])
}

/// Checks that exposed ports and LAN addresses stay as they are, and lead to their guests. The test
/// acts as the hosts' router.
fn outside(world: &World) -> Result<()> {
    for guest in &world.model.guests {
        let shown = world.json(&format!("show {}", guest.name))?;
        let expected = world.model.exposed.get(&guest.id);
        let port = shown["exposed_ports"].get(0).map(public).transpose()?;
        ensure!(
            port.as_ref() == expected,
            "{} has {port:?}, not {expected:?}",
            guest.name
        );
        let in_lan = (guest.subnet == LAN).then_some(text(&shown, "private_ip")? + ":22");
        let Some(to) = port.or(in_lan) else { continue };
        let router = to.rsplit_once('.').context("IPv4")?.0;
        let to = to.parse::<SocketAddr>()?;
        until(
            &format!("packets to {} at {to} are explained", guest.name),
            || {
                let why = world.json(&format!(
                    "explain-path {router}.1 {} --port {}",
                    to.ip(),
                    to.port()
                ))?;
                let greeted = read_banner(to);
                ensure!(greeted.is_ok() == why["passes"], "{greeted:?}, but {why:#}");
                Ok(())
            },
        )?;
    }
    Ok(())
}

/// Checks that some connections to SSH servers succeed exactly where `explain-path` predicts it.
pub fn paths(world: &mut World) -> Result<()> {
    outside(world)?;
    for _ in 0..PATHS {
        let Some(from) = world.guest(|guest| guest.is_running) else {
            break;
        };
        let Some((show, field)) = world.any(targets(&world.model, &from)) else {
            continue;
        };
        let to = world.field(&show, field)?;
        let name = &from.name;
        let key = from.keys.first().context("a key")?;
        until(
            &format!("packets from {name} to {to} (`{show}`) are explained"),
            || {
                let why = world.json(&format!("explain-path {name} {to} --port 22"))?;
                let connect = format!("echo | nc -w 2 {to} 22 2>&1 | head -c 100");
                let said = ssh(world, &from, key, &connect)?;
                ensure!(
                    said.starts_with("SSH-") == why["passes"],
                    "`{said}`, but {why:#}"
                );
                Ok(())
            },
        )?;
    }
    Ok(())
}

/// Checks that no host has a cleanup pending.
pub fn hosts_are_clean(world: &World) -> Result<()> {
    until("the hosts have cleaned up", || {
        let listed = world.json("node list")?;
        let mut hosts = listed["nodes"].as_array().context("nodes")?.iter();
        ensure!(hosts.all(|host| host["evictions"] == 0), "{listed}");
        Ok(())
    })
}

pub fn everything(world: &mut World) -> Result<()> {
    for expected in &world.model.guests {
        guest(world, expected)?;
    }
    for Guest { id, disk, .. } in &world.model.guests {
        until(&format!("{id} is billed exactly while it executes"), || {
            let is_billed =
                crate::billing::accounting::run_ends(|command| world.json(command), id)?
                    .contains(&0);
            // A sleeping container keeps its processes.
            let is_frozen =
                !disk.is_vm && world.json(&format!("show {id}"))?["sleep"]["asleep"] == true;
            ensure!(
                is_billed == (crate::billing::accounting::executes(id) && !is_frozen),
                "billed: {is_billed}"
            );
            Ok(())
        })?;
    }
    lists(world)?;
    super::room::hosts(world)?;
    backups_are_sound(world)?;
    paths(world)?;
    super::people::check(world)?;
    super::settings::check(world)?;
    until("the hosts have what the state has", || {
        let found = world.json("cluster differences")?;
        ensure!(found["differences"] == serde_json::json!([]), "{found:#}");
        Ok(())
    })?;
    world.cloud.verify_bill()
}

/// Deletes everything. Checks that it was all billed, that nothing is billed any more, and that no
/// host keeps any of it.
pub fn nothing_is_left(world: &mut World) -> Result<()> {
    if world.model.has_group {
        world.ok("scaling-group delete pool --yes")?;
    }
    for guest in world.model.guests.clone() {
        super::guests::remove(
            world,
            &Guest {
                name: guest.id.clone(),
                ..guest
            },
        )?;
    }
    delete_the_rest(world)?;
    nothing_is_billed_or_kept(world)?;
    world.admin("project delete tenant --yes").map(drop)
}

fn delete_the_rest(world: &World) -> Result<()> {
    let model = &world.model;
    let mut lines: Vec<String> = Vec::new();
    if !model.launch_keys.is_empty() {
        lines.push("launch-template delete web".to_owned());
    }
    if let Some(address) = &model.nat_address {
        lines.push("nat-gateway delete way-out".to_owned());
        lines.push(format!("address release {address}"));
    }
    lines.extend(
        model
            .has_balancer
            .then(|| "load-balancer delete front".to_owned()),
    );
    lines.extend(
        model
            .addresses
            .keys()
            .map(|name| format!("address release {name}")),
    );
    lines.extend(
        model
            .volumes
            .keys()
            .map(|name| format!("volume delete {name} --yes")),
    );
    lines.extend(
        model
            .backups
            .keys()
            .map(|name| format!("backup delete {name}")),
    );
    lines.extend(
        model
            .snapshots
            .keys()
            .map(|name| format!("snapshot delete {name}")),
    );
    lines.extend(
        model
            .templates
            .keys()
            .map(|name| format!("image delete {name}")),
    );
    lines.extend(KEYS.map(|key| format!("ssh-key delete {key}")));
    lines.push("security-group delete strict".to_owned());
    lines.push("prefix-list delete near".to_owned());
    lines.push("subnet delete back --network lab".to_owned());
    lines.push("network delete lab".to_owned());
    lines.push("network delete lan".to_owned());
    lines.iter().try_for_each(|line| world.ok(line).map(drop))
}

fn nothing_is_billed_or_kept(world: &World) -> Result<()> {
    let lines = world.bill_lines()?;
    let open: Vec<_> = lines.iter().filter(|line| line["open"] != false).collect();
    ensure!(open.is_empty(), "still billed: {open:?}");
    for id in &world.model.billed {
        ensure!(
            lines.iter().any(|line| line["resource_id"] == **id),
            "{id} is not billed"
        );
        no_host_has(world, id)?;
    }
    world.cloud.verify_bill()
}

pub fn no_host_has(world: &World, id: &str) -> Result<()> {
    let homes = HOSTS.map(|host| world.cloud.dir().join(host));
    let homes = homes.each_ref().map(|home| home.as_path());
    let (_, digits) = id.rsplit_once('-').context("an id")?;
    until(&format!("no host has {id}"), || {
        Leftovers::of(digits, &homes).none()
    })
}

/// The files in the controllers' object store, which are named by their digests.
pub fn stored(world: &World) -> Result<BTreeSet<String>> {
    let mut find = Command::new("find");
    find.arg(world.cloud.dir().join("images"));
    let found = run(find.args(["-type", "f", "-name", &"[0-9a-f]".repeat(64)]))?.ok()?;
    Ok(found.lines().map(str::to_owned).collect())
}

/// Waits for the garbage collection, which runs every five minutes. It spares the files of the last
/// ten minutes and those from before a restore, so the files are dated as early as that allows.
pub fn store_has_only(world: &World, kept: &BTreeSet<String>) -> Result<()> {
    ensure!(!kept.is_empty(), "the shared images were not found");
    let old_enough = SystemTime::now() - Duration::from_secs(10 * 60);
    let stored_at = world.restored_at.unwrap_or(UNIX_EPOCH).max(old_enough);
    let date = format!("@{}", stored_at.duration_since(UNIX_EPOCH)?.as_secs() + 1);
    let mut touch = Command::new("touch");
    run(touch.args(["-c", "-d", &date]).args(stored(world)?))?.ok()?;
    let still_spared = stored_at.duration_since(old_enough)?;
    let patience = still_spared + Duration::from_secs(5 * 60) + PATIENCE;
    eventually("the tenant's files are collected", patience, || {
        let now = stored(world)?;
        ensure!(now == *kept, "{:?}", &now ^ kept);
        Ok(())
    })
}
