//! Actions on volumes, snapshots, clones, backups and the tenant's images.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;

use super::guests::{self, is_copyable, is_own};
use super::model::{Backup, Disk, Guest, RootBackup, Volume};
use super::world::{Played, World, or_skip};

const EACH_MAX: usize = 3;
/// Only the web console makes its copies in the background.
const IN_CONSOLE_PERCENT: u32 = 30;

pub fn attached(world: &World, guest: &Guest) -> Vec<(String, Volume)> {
    let all = world.model.volumes.clone().into_iter();
    all.filter(|(_, volume)| volume.user.as_ref() == Some(&guest.id))
        .collect()
}

fn any_volume(world: &mut World) -> Option<(String, Volume)> {
    world.any(world.model.volumes.clone())
}

pub fn create_volume(world: &mut World) -> Result<Played> {
    or_skip!((world.model.volumes.len() < EACH_MAX).then_some(()));
    let name = world.fresh("volume-");
    world.ok(&format!("volume create {name} --size 32MiB"))?;
    world.bill(&format!("volume show {name}"))?;
    let volume = Volume {
        size_mib: 32,
        ..Volume::default()
    };
    world.model.volumes.insert(name, volume);
    Ok(Some(()))
}

pub fn launch_with_volume(world: &mut World) -> Result<Played> {
    or_skip!((world.model.volumes.len() < EACH_MAX).then_some(()));
    let names = |world: &World| super::check::values(world, "volume list", "volumes", "name");
    let before = names(world)?;
    let source = "default/micro-container --new-volume 32MiB";
    or_skip!(guests::launch_from(world, source, Guest::default())?);
    let guest = world.model.guests.last().context("the new guest")?.clone();
    let name = names(world)?
        .into_iter()
        .find(|name| !before.contains(name))
        .context("the new volume")?;
    world.bill(&format!("volume show {name}"))?;
    let volume = Volume {
        data: Some(String::new()),
        user: Some(guest.id.clone()),
        size_mib: 32,
        is_bound: true,
    };
    world.model.volumes.insert(name, volume);
    world.changed(&guest.id)?;
    guests::write_to(world, &guest).map(Some)
}

/// Attaches a free volume, which may have to move to the guest's host, or detaches one.
pub fn plug_volume(world: &mut World) -> Result<Played> {
    let (name, mut volume) = or_skip!(any_volume(world));
    let guest =
        or_skip!(world.guest(|guest| is_own(guest) && !guest.disk.is_vm && guest.is_running));
    let attach = format!("volume attach {name} {} --wait-timeout 150", guest.name);
    let id = match volume.user.take() {
        Some(user) if user != guest.id && world.chance(30) => {
            let user = world.model.guest(&user).name.clone();
            return world.refused(&attach, &user).map(Some);
        }
        Some(user) => {
            world.ok(&format!("volume detach {name} --wait-timeout 150"))?;
            user
        }
        None => {
            world.ok(&attach)?;
            volume.is_bound = false;
            volume.data.get_or_insert_default();
            volume.user.insert(guest.id.clone()).clone()
        }
    };
    world.model.volumes.insert(name, volume);
    world.changed(&id)?;
    guests::write_to(world, &guest).map(Some)
}

/// Grows or deletes a free volume.
pub fn change_volume(world: &mut World) -> Result<Played> {
    let (name, mut volume) = or_skip!(any_volume(world));
    let delete = format!("volume delete {name} --yes");
    if let Some(user) = &volume.user {
        let user = world.model.guest(user).name.clone();
        world.refused(&delete, &user)?;
    } else if world.chance(50) {
        volume.size_mib += 16;
        world.ok(&format!(
            "volume resize {name} --size {}MiB",
            volume.size_mib
        ))?;
        world.model.volumes.insert(name, volume);
    } else {
        world.ok(&delete)?;
        world.model.volumes.remove(&name);
    }
    Ok(Some(()))
}

/// Takes, restores or deletes a snapshot.
pub fn snapshot(world: &mut World) -> Result<Played> {
    let all = world.model.snapshots.clone();
    if all.is_empty() || all.len() < EACH_MAX && world.chance(30) {
        let guest = or_skip!(world.guest(|guest| is_own(guest) && is_copyable(guest)));
        let name = world.fresh("snapshot-");
        if world.chance(IN_CONSOLE_PERCENT) {
            let path = format!("instances/{}/snapshot", guest.id);
            world.in_console(&path, &[("name", name.as_str())])?;
        } else {
            world.ok(&format!("snapshot create {name} --from {}", guest.name))?;
        }
        world.bill(&format!("snapshot show {name}"))?;
        world
            .model
            .snapshots
            .insert(name, (guest.id.clone(), guest.disk.clone()));
        return match guest.is_running {
            true => guests::write_to(world, &guest).map(Some),
            false => Ok(Some(())),
        };
    }
    let (name, (id, disk)) = or_skip!(world.any(all));
    if world.guest(|guest| guest.id == id).is_none() || world.chance(30) {
        world.ok(&format!("snapshot delete {name}"))?;
        world.model.snapshots.remove(&name);
        return Ok(Some(()));
    }
    if world.chance(IN_CONSOLE_PERCENT) {
        world.in_console(&format!("snapshots/{name}/restore"), &[])?;
    } else {
        world.ok(&format!(
            "snapshot restore {name} --wait --wait-timeout 150"
        ))?;
    }
    world.model.guest(&id).replace_disk(disk);
    world.changed(&id)
}

pub fn clone(world: &mut World) -> Result<Played> {
    let source = or_skip!(world.guest(is_copyable));
    or_skip!(world.has_room(source.disk.is_vm).then_some(()));
    let name = world.fresh("guest-");
    if world.chance(IN_CONSOLE_PERCENT) {
        let size = world.field(&format!("show {}", source.name), "instance_type")?;
        let fields = [("name", name.as_str()), ("instance_type", size.as_str())];
        world.in_console(&format!("instances/{}/clone", source.id), &fields)?;
    } else {
        world.ok(&format!("clone {} {name} --wait running", source.name))?;
    }
    world.arrived(Guest {
        name,
        is_member: false,
        template: None,
        ..source
    })
}

/// Restores a running VM's memory over a newer disk, and then makes a running copy of it.
pub fn resume_memory(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(|guest| is_own(guest)
        && is_copyable(guest)
        && guest.disk.is_vm
        && guest.is_running));
    or_skip!((world.model.snapshots.len() < EACH_MAX).then_some(()));
    let name = world.fresh("snapshot-");
    let create = format!("snapshot create {name} --from {} --memory", guest.name);
    if let Some((volume, _)) = attached(world, &guest).first() {
        return world.refused(&create, volume).map(Some);
    }
    world.ok(&format!("exec {} -- touch /tmp/{name}", guest.name))?;
    world.ok(&create)?;
    world.bill(&format!("snapshot show {name}"))?;
    world
        .model
        .snapshots
        .insert(name.clone(), (guest.id.clone(), guest.disk.clone()));
    guests::write_to(world, &guest)?;
    world.ok(&format!(
        "snapshot restore {name} --wait --wait-timeout 150"
    ))?;
    world
        .model
        .guest(&guest.id)
        .replace_disk(guest.disk.clone());
    world.ok(&format!("exec {} -- test -e /tmp/{name}", guest.name))?;
    // The snapshot must go: the model restores snapshots onto any type, and one with memory needs
    // its own.
    world.ok(&format!("snapshot delete {name}"))?;
    world.model.snapshots.remove(&name);
    let restored = world.changed(&guest.id)?;
    if !world.has_room(true) {
        return Ok(restored);
    }

    let copy = world.fresh("guest-");
    world.ok(&format!(
        "clone {} {copy} --memory --wait running",
        guest.name
    ))?;
    world.ok(&format!("exec {copy} -- test -e /tmp/{name}"))?;
    let source = world.model.guest(&guest.id).clone();
    world.arrived(Guest {
        name: copy,
        template: None,
        ..source
    })
}

/// A backup of a template's guest would keep that image in use.
pub fn can_be_backed_up(guest: &Guest) -> bool {
    guest.template.is_none() && !guest.awaits_disk
}

pub fn back_up(world: &mut World) -> Result<Played> {
    or_skip!((world.model.backups.len() < EACH_MAX).then_some(()));
    let volume = any_volume(world).filter(|(_, volume)| volume.data.is_some() && world.chance(50));
    if let Some((source, volume)) = volume {
        let name = create_backup(world, &format!("--volume {source}"))?;
        world.model.backups.insert(name, Backup::Volume(volume));
        return Ok(Some(()));
    }
    let guest = or_skip!(world.guest(can_be_backed_up));
    back_up_guest(world, &guest)?;
    Ok(Some(()))
}

/// Returns the name of the new backup.
pub fn create_backup(world: &mut World, source: &str) -> Result<String> {
    let name = world.fresh("backup-");
    let is_full = world.chance(30);
    let full = if is_full { "--full" } else { "" };
    world.ok(&format!(
        "backup create {source} --name {name} {full} --wait-timeout 300"
    ))?;
    world.bill(&format!("backup show {name}"))?;
    let shown = world.json(&format!("backup show {name}"))?;
    ensure!(!is_full || shown["from_bitmap"] == false, "{shown}");
    Ok(name)
}

/// Backs up all disks of a guest. Returns the name of the root disk's backup.
pub fn back_up_guest(world: &mut World, guest: &Guest) -> Result<String> {
    let mut volumes = attached(world, guest);
    let name = create_backup(world, &format!("{} --all-disks", guest.name))?;
    let shown = world.json(&format!("backup show {name}"))?;
    let disks = shown["instance"]["disks"].as_array().into_iter().flatten();
    let mut parts = BTreeMap::new();
    for part in disks.skip(1) {
        let part = text(part, "backup_name")?;
        let source = world.field(&format!("backup show {part}"), "source_name")?;
        let at = volumes.iter().position(|(volume, _)| *volume == source);
        let (_, volume) = volumes.remove(at.context("the guest does not have this volume")?);
        world.bill(&format!("backup show {part}"))?;
        world
            .model
            .backups
            .insert(part.clone(), Backup::Volume(volume));
        parts.insert(source, part);
    }
    ensure!(volumes.is_empty(), "{name} lacks {volumes:?}");
    let root = RootBackup {
        disk: world.model.guest(&guest.id).disk.clone(),
        guest_id: guest.id.clone(),
        number: world.next_number(),
        parts,
    };
    world.model.backups.insert(name.clone(), Backup::Root(root));
    Ok(name)
}

/// Deletes a backup, which is refused while a stopped guest awaits it.
pub fn delete_backup(world: &mut World, name: &str) -> Result<()> {
    let delete = format!("backup delete {name}");
    if let Some(guest) = world.guest(|guest| guest.awaited_backup.as_deref() == Some(name)) {
        return world.refused(&delete, &guest.name);
    }
    world.ok(&delete)?;
    world.model.backups.remove(name);
    Ok(())
}

/// Launches a guest from a volume that was made of a root disk's backup.
pub fn launch_from_volume(world: &mut World, volume: String, disk: Disk) -> Result<Played> {
    let source = format!("--boot-volume {volume}");
    let guest = Guest {
        disk,
        root_volume: Some(volume),
        ..Guest::default()
    };
    guests::launch_from(world, &source, guest)
}

/// Sometimes deletes the backup before its volume is filled.
pub fn restore_backup(world: &mut World) -> Result<Played> {
    let (name, backup) = or_skip!(world.any(world.model.backups.clone()));
    let has_room = match &backup {
        Backup::Root(root) => world.has_room(root.disk.is_vm),
        Backup::Volume(_) => world.model.volumes.len() <= EACH_MAX,
    };
    let volume = world.fresh("volume-");
    if has_room {
        world.ok(&format!("backup restore {name} {volume}"))?;
        world.bill(&format!("volume show {volume}"))?;
    }
    if !has_room || world.chance(50) {
        delete_backup(world, &name)?;
    }
    match backup {
        _ if !has_room => Ok(Some(())),
        Backup::Volume(held) => {
            world
                .model
                .volumes
                .insert(volume, Volume { user: None, ..held });
            Ok(Some(()))
        }
        Backup::Root(root) => launch_from_volume(world, volume, root.disk),
    }
}

/// Creates and shares an image, or deletes one.
pub fn template(world: &mut World) -> Result<Played> {
    let Some((name, _)) = world.any(world.model.templates.clone()) else {
        let guest = or_skip!(world.guest(is_copyable));
        let name = world.fresh("template-");
        world.ok(&format!("image create {name} --from {}", guest.name))?;
        world.ok(&format!("image share {name} --with default"))?;
        world.bill(&format!("image show {name}"))?;
        world.model.templates.insert(name, guest.disk);
        return Ok(Some(()));
    };
    let delete = format!("image delete {name}");
    let users = world
        .model
        .guests
        .iter()
        .filter(|guest| guest.template.as_ref() == Some(&name));
    if let Some(first) = users.map(|guest| &guest.name).min() {
        return world.refused(&delete, first).map(Some);
    }
    world.ok(&delete)?;
    world.model.templates.remove(&name).context("a template")?;
    Ok(Some(()))
}
