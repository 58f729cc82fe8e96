//! The log entries of room and devices, which need cluster version 4.

use nube_state::cluster::version;
use nube_state::command::{LaunchInstances, LaunchOptions};
use nube_state::compute::instance::sleep::ReportSleep;
use nube_state::{Command, Quota};
use nube_types::PlacementEpoch;
use nube_types::sleep::Entry;

use super::FIRST;
use crate::fixture::class::TEACHER;
use crate::fixture::room::{self, GPU, ORDINARY, WHOLE};
use crate::fixture::{self, OTHER, PROJECT};
use crate::storage::restore::HOME;

#[test]
fn the_commands_of_room_and_devices_are_recorded() {
    let commands = room::scenario();
    fixture::recorded::record("version_4_with_room", &commands);
    for number in 217..=218 {
        let command = commands.iter().find(|command| command.number() == number);
        assert_eq!(command.map(version::needed), Some(4), "{number}");
    }
}

#[test]
fn a_type_needs_version_4_only_if_it_releases_its_room() {
    for (size, is_new) in [(ORDINARY, false), (WHOLE, true), (GPU, true)] {
        let command = room::create_type(room::size(size));
        assert_eq!(version::needed(&command) == 4, is_new, "{size}");
    }
}

#[test]
fn a_quota_needs_version_4_only_with_devices() {
    let seat = |quota: Quota| {
        let Command::CreateChild(mut child) = fixture::class::seat(TEACHER, PROJECT) else {
            unreachable!("the fixture creates a child");
        };
        child.quota = quota;
        Command::CreateChild(child)
    };
    for devices in [0, 1] {
        let quota = room::quota(devices);
        for command in [
            fixture::project(OTHER, "other", Some(quota)),
            Command::SetProjectQuota(OTHER, quota),
            seat(quota),
        ] {
            assert_eq!(version::needed(&command) == 4, devices > 0, "{command:?}");
        }
    }
}

#[test]
fn a_launch_needs_version_4_only_if_it_awaits_a_lesson() {
    for awaits_lesson in [false, true] {
        let options = LaunchOptions {
            awaits_lesson,
            ..LaunchOptions::default()
        };
        let launch = Command::LaunchInstances(LaunchInstances {
            options: Some(options),
            ..room::launch(PROJECT, FIRST, ORDINARY, HOME)
        });
        assert_eq!(version::needed(&launch) == 4, awaits_lesson);
    }
}

#[test]
fn a_sleep_report_needs_version_4_only_if_it_is_about_room() {
    let plain = Entry::default;
    for (entry, needed) in [
        (plain(), 2),
        (
            Entry {
                released: 1,
                ..plain()
            },
            4,
        ),
        (
            Entry {
                wants_room: true,
                ..plain()
            },
            4,
        ),
        (
            Entry {
                wants_room_for_work: true,
                ..plain()
            },
            4,
        ),
    ] {
        let report = Command::ReportSleep(ReportSleep {
            node: HOME,
            sent_at_ms: 0,
            entries: [(FIRST, (PlacementEpoch(1), entry))].into(),
        });
        assert_eq!(version::needed(&report), needed, "{report:?}");
    }
}
