//! Following a CPU target of 50%, with a cooldown of 120 s.

use nube_state::compute::scaling_group::autoscale::{Load, Window};

use super::{hosts, serving};
use crate::fixture::at_ms;
use crate::fixture::groups::{autoscale, create, scale, update};

/// The size that is proposed after each measurement, which is a second and a percentage.
fn proposed<const N: usize>(members: u32, loads: [(u64, u32); N]) -> [Option<u32>; N] {
    let mut cluster = hosts();
    cluster.done(create(members, |_| ()));
    let mut window = Window::default();
    loads.map(|(second, cpu_percent)| {
        let load = Load {
            members,
            cpu_percent,
        };
        let command = window.observe(cluster.group(), at_ms(second * 1_000), Some(load));
        command.map(|command| command.desired)
    })
}

#[test]
fn a_group_grows_after_two_high_measurements_up_to_its_maximum() {
    assert_eq!(proposed(2, [(120, 100), (125, 100)]), [None, Some(4)]);
    assert_eq!(proposed(8, [(120, 100), (125, 100)]), [None, Some(10)]);
    assert_eq!(proposed(2, [(120, 50), (125, 100), (130, 50)]), [None; 3]);
}

#[test]
fn use_within_the_tolerance_adds_no_member() {
    assert_eq!(proposed(2, [(120, 55), (125, 55)]), [None; 2]);
    assert_eq!(proposed(2, [(120, 56), (125, 56)]), [None, Some(3)]);
}

#[test]
fn nothing_changes_during_the_cooldown() {
    let sizes = proposed(2, [(110, 100), (115, 100), (120, 100)]);
    assert_eq!(sizes, [None, None, Some(4)]);
}

#[test]
fn a_group_shrinks_after_a_whole_cooldown_of_low_use_but_not_to_zero() {
    let sizes = proposed(4, [(120, 20), (235, 20), (240, 20)]);
    assert_eq!(sizes, [None, None, Some(2)]);
    assert_eq!(proposed(4, [(120, 20), (180, 50), (240, 20)]), [None; 3]);
    assert_eq!(proposed(4, [(120, 0), (240, 0)]), [None, Some(1)]);
}

#[test]
fn the_owner_wins_over_a_proposal_that_is_under_way() {
    let mut cluster = serving(2, None);
    let late = autoscale(cluster.group().scaled_at, 5);
    cluster.done(scale(3));
    cluster.done(late);
    assert_eq!(cluster.group().desired, 3);
    cluster.done(autoscale(cluster.group().scaled_at, 99));
    assert_eq!(cluster.group().desired, 10);
    cluster.done(update(|update| update.policy.cpu_target_percent = Some(0)));
    cluster.done(autoscale(cluster.group().scaled_at, 5));
    assert_eq!(cluster.group().desired, 10);
    assert_eq!(cluster.events("scaling_group.scale"), 1);
}
