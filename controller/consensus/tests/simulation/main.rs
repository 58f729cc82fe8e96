//! Simulates whole clusters of cores on one thread, in virtual time, from one seed. `world.rs`
//! simulates the environment and `checks.rs` checks the invariants. A failing seed is printed; run
//! it again with `NUBE_SEED=<n> cargo test -p nube-consensus --test simulation`.

mod checks;
mod store;
mod world;

use world::{Faults, World};

/// Virtual milliseconds with faults, then without.
const TROUBLE_MS: u64 = 15_000;
const QUIET_MS: u64 = 5_000;

fn seeds(default: u64) -> Vec<u64> {
    match std::env::var("NUBE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
    {
        Some(seed) => vec![seed],
        None => {
            let count = std::env::var("NUBE_SEEDS")
                .ok()
                .and_then(|n| n.parse().ok());
            (1..=count.unwrap_or(default)).collect()
        }
    }
}

/// Prints the seed if a run panics.
struct Named(u64);

impl Drop for Named {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "replay: NUBE_SEED={} cargo test -p nube-consensus --test simulation",
                self.0
            );
        }
    }
}

fn run(seed: u64, faults: Faults) -> World {
    let _named = Named(seed);
    let mut world = World::new(seed, faults);
    world.run_for(TROUBLE_MS);
    world.heal();
    world.run_for(QUIET_MS);
    world.check_end();
    world
}

#[test]
#[ignore = "CI"]
fn a1_a2_a6_hold_under_loss_reordering_duplication_partitions_crashes_and_pauses() {
    let (mut acked, mut reads, mut crashes, mut snapshots) = (0, 0, 0, 0);
    let (mut failed, mut full) = (0, 0);
    for seed in seeds(40) {
        let world = run(seed, Faults::all());
        failed += world.failed_syncs;
        full += world.waits_for_space;
        acked += world.checks.acknowledged();
        reads += world.checks.reads();
        crashes += world.crashes;
        snapshots += world.snapshots_installed;
    }
    eprintln!("{acked} writes, {reads} reads, {crashes} crashes, {snapshots} snapshots installed");
    eprintln!("{failed} crashes after a failed sync, {full} waits for space");
    assert!(acked > 0 && reads > 0);
}

/// One of three voters has a disk with bit rot, lost writes and misdirected writes. Either its
/// recovery detects the damage or no data was affected. All invariants hold on the other two.
#[test]
#[ignore = "CI"]
fn b1_b4_a_voter_with_a_lying_disk_harms_no_other_member() {
    let (mut acked, mut lost, mut struck) = (0, 0, 0);
    for seed in seeds(40) {
        let faults = Faults {
            damage: true,
            ..Faults::all()
        };
        let world = run(seed, faults);
        acked += world.checks.acknowledged();
        lost += u64::from(world.lost_members() > 0);
        struck += u64::from(world.damaged_disks() > 0);
    }
    eprintln!("{acked} writes; {struck} disks damaged, {lost} members stayed out");
    assert!(acked > 0);
}

/// A follower's directory is replaced by an older, intact copy, which only the leader can detect.
#[test]
fn b4_b5_a_member_that_went_back_in_time_is_quarantined() {
    for seed in seeds(20) {
        let _named = Named(seed);
        let mut world = World::new(seed, Faults::none());
        world.run_for(3_000);
        let (leader, _) = world.leader().expect("a leader in a quiet cluster");
        let follower = leader % 3 + 1;
        let copy = world.copy_of_disk(follower);
        world.run_for(2_000);
        world.turn_back(follower, copy);
        world.run_for(3_000);
        assert_eq!(world.lost_members(), 1);
        world.heal();
        world.run_for(QUIET_MS);
        world.check_end();
        assert_eq!(world.lost_members(), 1, "no later start takes part either");
    }
}

#[test]
#[ignore = "CI"]
fn a7_membership_changes_under_faults_keep_every_invariant() {
    let mut changes = 0;
    for seed in seeds(25) {
        changes += run(
            seed,
            Faults {
                membership: true,
                ..Faults::all()
            },
        )
        .changes_done;
    }
    eprintln!("{changes} membership changes");
    assert!(changes > 0);
}

/// A cluster shrinks to its leader, which crashes as soon as the last other member has learned of
/// its removal and exited. After the restart the leader must win an election alone.
#[test]
fn a7_a_cluster_of_two_that_removes_one_survives_a_crash_of_the_other() {
    for seed in seeds(40) {
        let _named = Named(seed);
        let mut world = World::new(seed, Faults::none());
        world.run_for(3_000);
        let (leader, _) = world.leader().expect("a leader in a quiet cluster");
        for id in (1..=3).filter(|id| *id != leader) {
            world.dismiss(id);
        }
        world.crash(leader);
        world.restart(leader);
        world.run_for(3_000);
        let leads = world.leader().map(|(id, _)| id);
        assert_eq!(leads, Some(leader), "it is the only voter");
    }
}

#[test]
fn a4_the_same_seed_gives_the_same_trace() {
    for seed in seeds(6) {
        let faults = Faults {
            membership: true,
            ..Faults::all()
        };
        let (first, second) = (run(seed, faults).trace(), run(seed, faults).trace());
        assert_eq!(first, second, "seed {seed}");
    }
}

/// Virtual milliseconds from the crash of the leader until the next leader has committed. The
/// limits are what 3000 seeds showed (median 560, p99 860, 0.4 % above 1 s, worst 1870) and some
/// margin. It takes more than a second only when votes are split twice in a row.
#[test]
#[ignore = "CI"]
fn a10_a_killed_leader_is_replaced_mostly_within_a_second_and_always_within_three() {
    let seeds = seeds(300);
    let mut slow = Vec::new();
    for seed in &seeds {
        let _named = Named(*seed);
        let mut world = World::new(*seed, Faults::none());
        world.run_for(3_000 + seed % 200);
        let (old, _) = world.leader().expect("a leader in a quiet cluster");
        world.crash(old);
        let mut waited_ms = 0;
        while world.leader().is_none() {
            world.run_for(10);
            waited_ms += 10;
            assert!(waited_ms <= 3_000, "no new leader within 3 s");
        }
        if waited_ms > 1_000 {
            slow.push((*seed, waited_ms));
        }
        world.check_end();
    }
    assert!(
        seeds.len() < 100 || slow.len() * 50 <= seeds.len(),
        "above 1 s: {slow:?}"
    );
}

#[test]
#[ignore = "CI"]
fn a10_a_quiet_cluster_keeps_its_leader() {
    for seed in seeds(30) {
        let _named = Named(seed);
        let mut world = World::new(seed, Faults::none());
        world.run_for(3_000);
        let first = world.leader().expect("a leader in a quiet cluster");
        world.run_for(20_000);
        assert_eq!(world.leader(), Some(first), "no change without a cause");
    }
}

#[test]
fn a2_a_cut_off_leader_answers_no_read() {
    for seed in seeds(20) {
        let _named = Named(seed);
        let mut world = World::new(seed, Faults::none());
        world.run_for(3_000);
        let (old, _) = world.leader().expect("a leader");
        world.isolate(old);
        // Writes go on in the majority. Reads on the old leader must not return old data.
        world.run_for(6_000);
        world.heal();
        world.run_for(QUIET_MS);
        world.check_end();
    }
}

/// Without ticks the old leader never steps down, so only asking a quorum keeps its reads safe.
#[test]
fn a2_a_cut_off_leader_whose_clock_stands_still_confirms_no_read() {
    for seed in seeds(3) {
        let _named = Named(seed);
        let mut world = World::new(seed, Faults::none());
        world.run_for(3_000);
        let (old, _) = world.leader().expect("a leader");
        world.isolate(old);
        world.stop_clock(old);
        world.run_for(3_000);
        let (new, _) = world.leader().expect("a leader in the majority");
        assert_ne!(new, old);
        let before = world.checks.acknowledged();
        assert!(!world.read_waits(new, 1_000), "the majority reads");
        assert!(world.checks.acknowledged() > before, "the majority writes");
        assert!(world.read_waits(old, 1_000), "a stale read was confirmed");
        world.heal();
        world.run_for(QUIET_MS);
        world.check_end();
    }
}
