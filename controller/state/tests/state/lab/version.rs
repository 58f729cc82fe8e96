//! The log entries of segments and labs, which need cluster version 4.

use nube_state::Command;
use nube_state::cluster::version;
use nube_state::command::{LaunchInstances, LaunchOptions, LaunchWithVolumes, RegisterImage};
use nube_state::compute::instance::sleep::ReportSleep;
use nube_state::compute::lab::change::{LabEdit, Up};
use nube_state::compute::lab::settings;
use nube_state::network::segment::{self, wiring::Naming, wiring::SetCable};
use nube_types::sleep::Entry;
use nube_types::{ImageId, NetworkId, NodeId, PlacementEpoch, ProjectId, SegmentId};

use crate::fixture::class::TEACHER;
use crate::fixture::lab::{self, LAB, PC, ROUTER};
use crate::fixture::{self, PROJECT};
use crate::storage::restore::{HOME, VM};

/// The recorded commands have their own project, host and image, so they work in any history.
const OWNER: ProjectId = ProjectId(184);
const HOST: NodeId = NodeId(184);
const OWN_IMAGE: ImageId = ImageId(184);

fn recorded_lab() -> Up {
    let mut up = lab::whole(HOST);
    for (_, launch) in &mut up.launches {
        (launch.project, launch.image) = (OWNER, OWN_IMAGE);
    }
    for server in &mut up.definition.as_mut().expect("defined").servers {
        (server.image, server.naming) = (OWN_IMAGE, Naming::SegmentsFirst);
        server.links[0].fixed_mac =
            Some([2, 0, 0, 0, 0, server.name.as_str().as_bytes()[0]].into());
    }
    up
}

fn confined() -> Option<LaunchOptions> {
    Some(LaunchOptions {
        is_confined: true,
        ..LaunchOptions::default()
    })
}

/// Uses each of the commands 213 to 216.
#[test]
fn the_commands_of_labs_are_recorded() {
    let (wire, guest) = (SegmentId(184), nube_types::InstanceId(184));
    let edit = |change| lab::edit_in(OWNER, LAB, change);
    let allow = |is_allowed| {
        Command::ChangeLabSettings(settings::Change::AllowNetworkAdmin(OWNER, is_allowed))
    };
    let mut reset = lab::reset(None, &[PC]);
    (reset.resets[0].project, reset.resets[0].image) = (OWNER, OWN_IMAGE);
    let commands = [
        fixture::raise_version(4),
        fixture::project(OWNER, "networks", None),
        lab::capable_host(fixture::facts(HOST, 1)),
        Command::RegisterImage(RegisterImage {
            project: OWNER,
            ..fixture::image(OWN_IMAGE, "router")
        }),
        allow(true),
        Command::ChangeLabSettings(settings::Change::MapImage(
            "kathara/frr".to_owned(),
            Some("router".to_owned()),
        )),
        lab::create_segment_in(OWNER, NetworkId(OWNER.0), SegmentId(185)),
        Command::ChangeSegment(OWNER, SegmentId(185), segment::Change::Delete),
        lab::create_segment_in(OWNER, NetworkId(OWNER.0), wire),
        Command::LaunchInstances(LaunchInstances {
            project: OWNER,
            image: OWN_IMAGE,
            ssh_keys: Vec::new(),
            options: confined(),
            ..lab::launch_on(guest, HOST, &[wire])
        }),
        edit(LabEdit::Up(recorded_lab())),
        Command::SetCable(SetCable {
            project: OWNER,
            instance: ROUTER,
            position: 1,
            segment: None,
            is_unplugged: true,
        }),
        edit(LabEdit::Up(reset)),
        edit(LabEdit::Stop),
        edit(LabEdit::Wake),
        allow(false),
    ];
    fixture::recorded::record("version_4_with_labs", &commands);
    for number in 213..=216 {
        let command = commands.iter().find(|command| command.number() == number);
        assert_eq!(command.map(version::needed), Some(4), "{number}");
    }
}

#[test]
fn a_launch_needs_version_4_only_with_segments_or_confinement() {
    let wired = lab::launch_on(VM, HOME, &[SegmentId(1)]);
    let plain = LaunchInstances {
        segments: None,
        ..wired.clone()
    };
    let confined = LaunchInstances {
        options: confined(),
        ..plain.clone()
    };
    for (launch, is_new) in [(plain, false), (wired, true), (confined, true)] {
        let with_volumes = LaunchWithVolumes {
            launch: launch.clone(),
            root: None,
            volumes: Vec::new(),
        };
        for command in [
            Command::LaunchInstances(launch),
            Command::LaunchWithVolumes(Box::new(with_volumes)),
        ] {
            assert_eq!(version::needed(&command) == 4, is_new, "{command:?}");
        }
    }
}

#[test]
fn a_seat_needs_version_4_only_with_a_lab() {
    for (lab, needed) in [(None, 3), (Some(LAB), 4)] {
        let Command::CreateChild(mut child) = fixture::class::seat(TEACHER, PROJECT) else {
            unreachable!("the fixture creates a child");
        };
        child.seat.as_mut().expect("a seat").lab = lab;
        assert_eq!(version::needed(&Command::CreateChild(child)), needed);
    }
}

#[test]
fn a_sleep_report_needs_version_4_only_with_idleness() {
    for (is_idle, needed) in [(false, 2), (true, 4)] {
        let entry = Entry {
            is_idle,
            ..Entry::default()
        };
        let report = Command::ReportSleep(ReportSleep {
            node: HOME,
            sent_at_ms: 0,
            entries: [(VM, (PlacementEpoch(1), entry))].into(),
        });
        assert_eq!(version::needed(&report), needed);
    }
}
