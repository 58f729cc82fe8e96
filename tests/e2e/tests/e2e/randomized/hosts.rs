//! The operator's actions and the cluster's faults: moves, drains, kills and restores.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;

use super::guests::{self, has_own_disk, is_own};
use super::model::Guest;
use super::world::{HOSTS, Played, World, or_skip};
use super::{check, flows};

fn host(world: &World, guest: &Guest) -> Result<String> {
    world.field(&format!("show {}", guest.name), "node_name")
}

fn move_away(world: &mut World, guest: &Guest) -> Result<()> {
    let from = host(world, guest)?;
    let to = world.any(HOSTS.into_iter().filter(|host| *host != from));
    let to = to.context("another host")?;
    world.ok(&format!("move {} --to {to} --wait-timeout 300", guest.name))?;
    ensure!(host(world, guest)? == to, "{} has not moved", guest.name);
    // The old host takes nothing until it has removed its copy.
    check::hosts_are_clean(world)?;
    world.changed(&guest.id).map(drop)
}

/// Moves a guest, or everything on its host.
pub fn relocate(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(|_| true));
    if world.chance(70) {
        return move_away(world, &guest).map(Some);
    }
    let from = host(world, &guest)?;
    world.admin(&format!("node drain {from} --evacuate --wait-timeout 600"))?;
    world.admin(&format!("node uncordon {from}"))?;
    for guest in &world.model.guests {
        ensure!(host(world, guest)? != from, "{} has stayed", guest.name);
    }
    check::hosts_are_clean(world)?;
    check::everything(world).map(Some)
}

/// Empties a host for its maintenance, and brings its guests back.
pub fn maintain(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let from = host(world, &guest)?;
    world.admin(&format!("node maintain {from} --wait-timeout 600"))?;
    ensure!(host(world, &guest)? != from, "{} has stayed", guest.name);
    check::hosts_are_clean(world)?;
    // A move ends an echo server's program. The check restarts it only if its host has changed.
    flows::check(world)?;
    world.admin(&format!("node maintain {from} --done --wait-timeout 600"))?;
    ensure!(host(world, &guest)? == from, "{} is not back", guest.name);
    check::hosts_are_clean(world)?;
    check::everything(world).map(Some)
}

/// Has the cluster back itself up once, with all files that it has now.
pub fn back_up_cluster(world: &mut World) -> Result<Played> {
    let target = world.file("cluster-backups");
    world.comment(&format!("mkdir -p {target}"));
    std::fs::create_dir_all(&target)?;
    world.admin(&format!("cluster backup-schedule set {target} --keep 1"))?;
    world
        .admin("cluster backup-schedule remove")
        .map(|_| Some(()))
}

/// Replaces the CA and the cluster secret, which no guest or client may notice.
pub fn rotate_keys(world: &mut World) -> Result<Played> {
    world.admin("cluster rotate-ca")?;
    let file_suffix: u64 = rand::Rng::random(&mut world.random);
    let file = world.file(&format!("secret-{file_suffix:x}"));
    world.admin(&format!("cluster rotate-secret {file}"))?;
    world.admin("cluster rotate-ca --finish")?;
    check::everything(world).map(Some)
}

/// Kills an agent or the leader, sometimes during a launch, and starts it again.
pub fn kill(world: &mut World) -> Result<Played> {
    let member = match world.any(HOSTS).filter(|_| world.chance(60)) {
        Some(host) => host.to_owned(),
        None => format!("controller-{}", world.cloud.leader()?),
    };
    let rebooted = world.guest(|guest| is_own(guest) && guest.is_running);
    if let Some(guest) = &rebooted {
        world.ok(&format!("reboot {}", guest.name))?;
    }
    restart(world, &member).map(Some)
}

pub fn restart(world: &mut World, member: &str) -> Result<()> {
    world.comment(&format!(
        "kill -9 $(cut -d' ' -f1 $dir/{member}/pid); cloudctl up"
    ));
    world.cloud.process(member)?.kill()?;
    world.cloud.start()?;
    check::everything(world)
}

/// Makes changes that a restore forgets, and that the hosts still show.
fn change_after_backup(world: &mut World) -> Result<()> {
    for _ in 0..2 {
        let is_plain = |guest: &Guest| is_own(guest) && guest.is_running && has_own_disk(guest);
        let Some(guest) = world.guest(is_plain) else {
            break;
        };
        match world.any(0..3) {
            Some(0) => move_away(world, &guest)?,
            Some(1) if !guest.disk.is_vm => guests::resize_now(world, &guest)?,
            _ => drop(world.ok(&format!("reboot {} --wait --wait-timeout 150", guest.name))?),
        }
        guests::write_to(world, &guest)?;
    }
    let known = world.model.guests.len();
    if world.chance(50) {
        guests::launch(world)?;
    }
    // The host does not know a guest's security groups, and an adopted guest has the policy `keep`.
    for guest in world.model.guests.iter_mut().skip(known) {
        guest.is_strict = false;
        guest.restore_delay_s = 0;
    }
    Ok(())
}

/// A disk that has moved since the cluster's backup is missing until its adoption. Its last backup
/// is held from then on.
fn acknowledge_backups(world: &World) -> Result<()> {
    let listed = world.json("backup list")?;
    for backup in listed["backups"].as_array().context("backups")? {
        if backup["held"] == true {
            world.ok(&format!("backup acknowledge {}", text(backup, "id")?))?;
        }
    }
    Ok(())
}

/// Restores a backup from before some changes, discards one guest, and adopts the rest.
pub fn restore_cluster(world: &mut World) -> Result<Played> {
    or_skip!(world.guest(is_own));
    let file = world.file("cluster.backup");
    let secret = world.file("cluster.secret");
    world.admin(&format!("cluster backup {file} --force"))?;
    change_after_backup(world)?;
    world.ok("launch default/micro-container --name unwanted --ssh-key first --wait running")?;
    let unwanted = world.json("show unwanted")?;
    let node = text(&unwanted, "node_name")?;
    let id = text(&unwanted, "id")?;
    world.note_methods()?;
    world.comment(&format!("cp $dir/controller-1/cluster.secret {secret}"));
    std::fs::copy(
        world.cloud.dir().join("controller-1/cluster.secret"),
        &secret,
    )?;
    world.admin(&format!(
        "cluster restore {file} --secret {secret} --replace"
    ))?;
    world.admin("up")?;
    // A restore suspends every access key, including that of boto3.
    for key in check::values(world, "access-key list", "access_keys", "id")? {
        world.admin(&format!("access-key confirm {key}"))?;
    }
    world.restored_at = Some(std::time::SystemTime::now());
    ensure!(
        crate::billing::accounting::executes(&id),
        "the restore has ended {id}"
    );
    world.admin(&format!("cluster discard {node} {id} --yes"))?;
    check::no_host_has(world, &id)?;
    let found = world.json("cluster differences")?;
    for difference in found["differences"].as_array().context("differences")? {
        world.admin(&format!(
            "cluster adopt {} {}",
            text(difference, "node_name")?,
            text(difference, "id")?
        ))?;
    }
    acknowledge_backups(world)?;
    if world.person.is_some() {
        super::people::confirm(world)?;
        super::settings::confirm_number(world)?;
    }
    check::everything(world)?;
    // Every guest responds to commands again.
    for guest in world.model.guests.clone() {
        if is_own(&guest) && guest.is_running && !guest.disk.is_vm {
            world.ok(&format!("reboot {} --wait --wait-timeout 90", guest.name))?;
            world.changed(&guest.id)?;
        }
    }
    Ok(Some(()))
}
