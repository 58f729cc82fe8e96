//! Plays users' operations from a seed against a real cluster of three hosts, and compares guests,
//! packets, refusals and the bill with a model that shares no code with the product.
//!
//! `NUBE_SEED` replays one seed, and `NUBE_MINUTES` sets how long new seeds are played.

mod aws;
mod check;
mod classes;
mod disks;
mod flows;
mod guests;
mod hosts;
mod imports;
mod labs;
mod model;
mod networks;
mod options;
mod people;
mod restores;
mod room;
mod settings;
mod world;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::seq::{IndexedRandom, SliceRandom};

use self::world::{Played, World};

type Action = fn(&mut World) -> Result<Played>;
/// A named action that applies to any model.
type Once = (&'static str, fn(&mut World) -> Result<()>);

/// The actions of a history, each with its weight in the random choice.
const ACTIONS: [(u32, Action); 43] = [
    (10, guests::launch),
    (6, guests::write),
    (6, guests::power),
    (7, guests::sleep),
    (3, guests::wake),
    (3, guests::change_sleep_policy),
    (2, guests::resize),
    (2, guests::rebuild),
    (2, guests::rename),
    (3, guests::change_keys),
    (2, guests::change_tokens),
    (2, guests::change_host_failure),
    (4, guests::delete),
    (4, guests::scale),
    (3, guests::suspend),
    (4, disks::create_volume),
    (3, disks::launch_with_volume),
    (7, disks::plug_volume),
    (2, disks::change_volume),
    (9, disks::snapshot),
    (4, disks::clone),
    (3, disks::resume_memory),
    (4, disks::back_up),
    (4, disks::restore_backup),
    (5, restores::in_place),
    (1, restores::acknowledge),
    (3, disks::template),
    (3, networks::toggle_rule),
    (4, networks::address),
    (3, networks::balancer),
    (3, networks::nat_gateway),
    (3, networks::change_list),
    (5, networks::expose),
    (2, networks::change_uplink),
    (2, networks::delete_in_use),
    (4, aws::launch_template),
    (3, aws::close_network),
    (8, hosts::relocate),
    (2, hosts::maintain),
    (1, hosts::back_up_cluster),
    (1, hosts::rotate_keys),
    (3, hosts::kill),
    (3, hosts::restore_cluster),
];
/// Methods that chance may leave out, with the actions that lead to them.
const RARE: [(&str, Action); 28] = [
    ("SleepInstance", guests::sleep),
    ("WakeInstance", guests::wake),
    ("ResizeInstance", guests::resize),
    ("RebuildInstance", guests::rebuild),
    ("UpdateScalingGroup", guests::scale),
    ("SetSuspended", guests::suspend),
    (
        "CreateVolume AttachVolume UpdateVolume",
        disks::create_volume,
    ),
    ("AttachVolume DetachVolume UpdateVolume", disks::plug_volume),
    ("UpdateVolume", disks::change_volume),
    ("CreateSnapshot RestoreSnapshot StartCopy", disks::snapshot),
    ("CloneInstance", disks::clone),
    ("CreateBackup", disks::back_up),
    ("RestoreInstance", restores::in_place),
    ("RestoreVolume", restores::volume_in_place),
    ("CreateImage", disks::template),
    ("RemoveSecurityRule", networks::toggle_rule),
    ("DisassociateAddress", networks::address),
    ("CreateLoadBalancer", networks::balancer),
    ("CreateNatGateway", networks::nat_gateway),
    ("UpdatePrefixList", networks::change_list),
    ("UnexposePort", networks::expose),
    ("UpdateLaunchTemplate", aws::launch_template),
    ("SetAclEntry", aws::close_network),
    ("MoveInstance EvacuateNode", hosts::relocate),
    ("BeginMaintenance EndMaintenance", hosts::maintain),
    (
        "SetClusterBackupSchedule DeleteClusterBackupSchedule",
        hosts::back_up_cluster,
    ),
    ("RotateCa FinishCaRotation RotateSecret", hosts::rotate_keys),
    ("AdoptDisk RebootInstance", hosts::restore_cluster),
];
/// A new history has each of these once, in a random order between its steps.
const ONCE: [Once; 22] = [
    ("wire_labs", labs::wire),
    ("teach", classes::teach),
    ("cancel_invitation", people::cancel_invitation),
    ("change_password", people::change_password),
    ("reset_password", people::reset_password),
    ("log_in_terminal", people::log_in_terminal),
    ("rotate_key", people::rotate_key),
    ("interrupt_mail", people::interrupt_mail),
    ("rename_site", settings::rename_site),
    ("lower_ceiling", settings::lower_ceiling),
    ("prepare_invoice", settings::prepare_invoice),
    ("download", imports::download),
    ("upload", imports::upload),
    ("limit_waking", options::limit_waking),
    ("expose_more", options::expose_more),
    ("publish", options::publish),
    ("revoke_lan", options::revoke_lan),
    ("power_off", options::power_off),
    ("fail_over", restores::fail_over),
    ("grow_group", aws::grow_group),
    ("balance", aws::balance),
    ("disturb_flows", flows::disturb),
];
const STEPS_BETWEEN_ONCE: usize = 3;
const EXTRA_STEPS_MAX: usize = 120;
const STEPS_BETWEEN_FULL_CHECKS: usize = 15;
const STEPS_BETWEEN_REPAIRS: usize = 25;

fn steps(world: &mut World, count: usize, mut once: Vec<Once>) -> Result<()> {
    for step in 1..=count {
        if world.vms_max > 0 && step % STEPS_BETWEEN_REPAIRS == 1 {
            guests::repair(world).with_context(|| format!("before step {step}"))?;
        }
        any_action(world).with_context(|| format!("step {step}"))?;
        flows::check(world).with_context(|| format!("the flows after step {step}"))?;
        if step % STEPS_BETWEEN_ONCE == 0
            && let Some((name, action)) = once.pop()
        {
            action(world).with_context(|| format!("{name} after step {step}"))?;
            flows::check(world).with_context(|| format!("the flows after {name}"))?;
        }
        if step % STEPS_BETWEEN_FULL_CHECKS == 0 || step == count {
            check::everything(world).with_context(|| format!("after step {step}"))?;
        }
    }
    if world.vms_max > 0 {
        play_the_rest(world).context("after the last step")?;
    }
    check::nothing_is_left(world)
}

fn new_history(world: &mut World) -> Result<()> {
    let mut once = ONCE.to_vec();
    once.shuffle(&mut world.random);
    people::join(world)?;
    flows::open(world)?;
    steps(world, 60, once)?;
    networks::disconnect(world)
}

fn any_action(world: &mut World) -> Result<()> {
    loop {
        let (_, action) = *ACTIONS.choose_weighted(&mut world.random, |(weight, _)| *weight)?;
        if action(world)?.is_some() {
            return Ok(());
        }
    }
}

/// The suite has time for too few steps to reach every method by chance.
fn play_the_rest(world: &mut World) -> Result<()> {
    for _ in 0..EXTRA_STEPS_MAX {
        world.note_methods()?;
        let mut due = RARE.to_vec();
        due.retain(|(methods, _)| {
            methods
                .split(' ')
                .any(|method| !world.methods.contains(method))
        });
        let Some((_, action)) = world.any(due) else {
            break;
        };
        if !world.has_room(false) {
            guests::delete(world)?;
        }
        if action(world)?.is_none() {
            any_action(world)?;
        }
        flows::check(world)?;
    }
    check::everything(world)
}

/// Returns the methods that the controllers have served.
fn play(
    seed: u64,
    vms: usize,
    awaits_collection: bool,
    history: fn(&mut World) -> Result<()>,
) -> Result<BTreeSet<String>> {
    let begun = Instant::now();
    let mut world = World::new(seed, vms)?;
    let shared = check::stored(&world)?;
    let played = history(&mut world).and_then(|()| match awaits_collection {
        true => check::store_has_only(&world, &shared),
        false => Ok(()),
    });
    if let Err(error) = played {
        world.cloud.print_logs();
        eprintln!("--- the commands of seed {seed}\n{}", world.script());
        return Err(error.context(format!("seed {seed}; replay it with NUBE_SEED={seed}")));
    }
    println!("seed {seed}: played in {:.0?}", begun.elapsed());
    world.note_methods()?;
    Ok(world.methods)
}

fn setting(name: &str) -> Result<Option<u64>> {
    let value = std::env::var(name).ok().map(|digits| digits.parse());
    value
        .transpose()
        .context(format!("{name} must be a number"))
}

#[test]
#[ignore = "CI"]
fn a_short_history_of_containers_matches_the_model() -> Result<()> {
    play(1, 0, false, |world| steps(world, 10, Vec::new())).map(drop)
}

#[test]
#[ignore = "suite simulation"]
fn a_longer_history_of_containers_matches_the_model() -> Result<()> {
    let history = |world: &mut World| {
        flows::open(world)?;
        steps(world, 30, Vec::new())
    };
    play(1, 0, false, history).map(drop)
}

#[test]
#[ignore = "suite network"]
fn open_flows_pass_where_they_are_explained() -> Result<()> {
    let history = |world: &mut World| {
        flows::open(world)?;
        flows::disturb(world)
    };
    play(1, 0, false, history).map(drop)
}

#[test]
#[ignore = "suite network"]
fn frames_of_labs_go_where_the_model_has_cables() -> Result<()> {
    let history = |world: &mut World| {
        labs::wire(world)?;
        check::nothing_is_left(world)
    };
    play(1, 0, false, history).map(drop)
}

/// A short history reaches few of these cases by chance.
#[test]
#[ignore = "suite storage"]
fn restored_disks_match_the_model() -> Result<()> {
    let history = |world: &mut World| {
        let actions: [Action; 13] = [
            disks::launch_with_volume,
            restores::in_place,
            guests::change_host_failure,
            guests::resize,
            guests::rebuild,
            restores::in_place,
            restores::acknowledge,
            restores::while_stopped,
            disks::launch_with_volume,
            restores::in_place,
            restores::of_boot_volume,
            hosts::relocate,
            restores::in_place,
        ];
        for (step, action) in (1..).zip(actions) {
            let played = action(world).with_context(|| format!("step {step}"))?;
            ensure!(played.is_some(), "step {step} does not apply");
        }
        restores::fail_over(world)?;
        check::everything(world)?;
        check::nothing_is_left(world)
    };
    play(1, 0, false, history).map(drop)
}

#[test]
#[ignore = "suite network"]
fn published_names_leave_nothing_behind() -> Result<()> {
    let history = |world: &mut World| {
        options::publish(world)?;
        check::everything(world)?;
        check::nothing_is_left(world)
    };
    play(1, 0, false, history).map(drop)
}

#[test]
#[ignore = "suite identity"]
fn a_class_leaves_its_parent_as_the_model_has_it() -> Result<()> {
    let history = |world: &mut World| {
        guests::launch(world)?;
        classes::teach(world)?;
        check::everything(world)?;
        check::nothing_is_left(world)
    };
    play(1, 0, false, history).map(drop)
}

/// A short history seldom has a stopped guest that has released its memory.
#[test]
#[ignore = "suite compute"]
fn released_memory_matches_the_model() -> Result<()> {
    let history = |world: &mut World| {
        let actions: [Action; 10] = [
            room::launch,
            guests::write,
            room::stop,
            hosts::relocate,
            hosts::kill,
            guests::power,
            guests::sleep,
            disks::clone,
            guests::resize,
            hosts::restore_cluster,
        ];
        room::play(world, &actions)
    };
    play(1, 0, false, history).map(drop)
}

#[test]
#[ignore = "suite compute"]
fn the_saved_memory_of_a_vm_matches_the_model() -> Result<()> {
    let history = |world: &mut World| {
        let actions: [Action; 8] = [
            room::launch_vm,
            guests::write,
            disks::resume_memory,
            guests::sleep,
            hosts::relocate,
            guests::sleep,
            room::stop,
            guests::power,
        ];
        room::play(world, &actions)
    };
    play(1, 1, false, history).map(drop)
}

#[test]
#[ignore = "suite cluster"]
fn maintenance_and_cluster_backups_match_the_model() -> Result<()> {
    let history = |world: &mut World| {
        let actions: [Action; 5] = [
            disks::launch_with_volume,
            hosts::maintain,
            hosts::rotate_keys,
            hosts::back_up_cluster,
            hosts::maintain,
        ];
        for (step, action) in (1..).zip(actions) {
            let played = action(world).with_context(|| format!("step {step}"))?;
            ensure!(played.is_some(), "step {step} does not apply");
        }
        check::everything(world)?;
        check::nothing_is_left(world)
    };
    play(1, 0, false, history).map(drop)
}

/// In a new history, it is left to chance whether a fault follows them.
#[test]
#[ignore = "suite simulation"]
fn single_actions_outlast_the_leader_and_a_restore() -> Result<()> {
    let history = |world: &mut World| {
        people::join(world)?;
        flows::open(world)?;
        guests::launch_from(world, "default/micro-container", model::Guest::default())?;
        let mut failures = Vec::new();
        for (name, action) in ONCE {
            if let Err(error) = action(world) {
                failures.push(format!("{name}: {error:#}"));
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        let leader = format!("controller-{}", world.cloud.leader()?);
        hosts::restart(world, &leader)?;
        hosts::restore_cluster(world)?.context("no guest")?;
        flows::check(world)?;
        check::nothing_is_left(world)?;
        networks::disconnect(world)
    };
    play(1, 1, false, history).map(drop)
}

#[test]
#[ignore = "suite simulation"]
fn new_histories_match_the_model() -> Result<()> {
    // Emulated VMs are slow, so only every fourth seed has some.
    let play = |seed: u64, is_first| {
        play(
            seed,
            if seed.is_multiple_of(4) { 2 } else { 0 },
            is_first,
            new_history,
        )
    };
    if let Some(seed) = setting("NUBE_SEED")? {
        return play(seed, true).map(drop);
    }
    let time = Duration::from_secs(60 * setting("NUBE_MINUTES")?.unwrap_or(25));
    let begun = Instant::now();
    let mut served = BTreeSet::new();
    while begun.elapsed() < time {
        // Some methods are only for VMs, so the first seed has them.
        let seed = u64::from(rand::random::<u32>()) * if served.is_empty() { 4 } else { 1 };
        served.extend(play(seed, served.is_empty())?);
    }
    let list = include_str!("randomized/methods.txt").lines();
    let claimed = list.filter_map(|line| line.strip_prefix("played:"));
    let claimed = claimed.flat_map(str::split_whitespace);
    let unseen: Vec<&str> = claimed.filter(|method| !served.contains(*method)).collect();
    ensure!(unseen.is_empty(), "no seed has played {unseen:?}");
    Ok(())
}
