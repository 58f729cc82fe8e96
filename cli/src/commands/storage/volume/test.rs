//! Tests of the `volume` commands.

use clap::Parser;

use super::*;

#[test]
fn a_wait_ends_when_the_change_is_made_or_undone() {
    use Verdict::{Failed, Pending, Reached};
    use VolumeState::{Attached, Attaching, Available, Detaching, Lost};
    for (goal, state, instance, settled, verdict) in [
        (Goal::Attached, Attaching, "a", false, Pending),
        (Goal::Attached, Attached, "a", true, Reached),
        (Goal::Attached, Attached, "b", true, Failed),
        (Goal::Attached, Detaching, "a", false, Failed),
        (Goal::Attached, Available, "", true, Failed),
        (Goal::Detached, Detaching, "a", false, Pending),
        (Goal::Detached, Available, "", true, Reached),
        (Goal::Detached, Attaching, "b", false, Reached),
        (Goal::Detached, Attached, "a", false, Failed),
        (Goal::Updated, Attached, "a", false, Pending),
        (Goal::Updated, Attached, "a", true, Reached),
        (Goal::Updated, Lost, "", true, Failed),
    ] {
        let volume = Volume {
            state: state.into(),
            instance_id: instance.into(),
            settled,
            ..Volume::default()
        };
        assert_eq!(
            verdict_on(goal, "a", &volume),
            verdict,
            "{goal:?} {volume:?}"
        );
    }
}

#[test]
fn incomplete_and_contradictory_commands_are_refused() {
    for (line, is_valid) in [
        ("create data --size 10GiB --backend ceph --label a=b", true),
        ("create root --image micro", true),
        ("create data", false),
        ("create data --size 1MiB", false),
        ("create data --image micro --backup old", false),
        ("set data --iops 100 --throughput 5", true),
        ("set data --no-wait", false),
        ("set data --iops 0", false),
        ("snapshot data --name before", true),
    ] {
        let words = ["cloudctl", "volume"].into_iter().chain(line.split(' '));
        let parsed = crate::args::Cli::try_parse_from(words);
        assert_eq!(parsed.is_ok(), is_valid, "{line}: {parsed:?}");
    }
}
