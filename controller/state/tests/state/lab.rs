//! A lab is made, reset and deleted as a whole. The invariants and the bill are checked after each
//! entry.

mod permission;
mod sleep;
mod version;

use nube_state::command::{CloseProject, PowerAction};
use nube_state::compute::lab::change::{LabEdit, Up};
use nube_state::compute::lab::settings::{self, Change};
use nube_state::compute::lab::{self, Definition};
use nube_state::network::segment;
use nube_state::{Command, DesiredState, HostFailurePolicy, codec};
use nube_types::{ImageId, InstanceId, LabId, NetworkId, OperationId, SegmentId};

use crate::fixture::lab::{
    LAB, LAB_NETWORK, PC, ROUTER, capable_host, create_segment, define, definition, delete_segment,
    edit, edit_in, launch_on, launch_server, plug, reset, server, unplug, up, whole,
};
use crate::fixture::{self, IMAGE, OTHER, PROJECT};
use crate::storage::restore::cloud::{Cloud, OLD_HOST};
use crate::storage::restore::{HOME, MINUTE_MS, SPARE, VM};

impl Cloud {
    /// Raises the cluster version, and lets [`HOME`] and [`SPARE`] carry segments.
    pub fn carrying_segments(mut self) -> Self {
        self.done(fixture::raise_version(4));
        for host in [HOME, SPARE] {
            self.done(capable_host(self.host(host).facts.clone()));
        }
        self
    }

    pub fn macs(&self, id: InstanceId) -> Vec<[u8; 6]> {
        let interfaces = self.instance(id).interfaces().iter();
        interfaces.map(|interface| interface.mac).collect()
    }

    /// Returns the names of the segments into which the instance is plugged.
    pub fn plugged(&self, id: InstanceId) -> Vec<&str> {
        let interfaces = self.instance(id).interfaces().iter();
        interfaces
            .filter(|interface| !interface.is_unplugged)
            .filter_map(|interface| self.state().segments.get(&interface.segment))
            .map(|segment| segment.name.as_str())
            .collect()
    }

    fn segment_id(&self, name: &str) -> SegmentId {
        segment::by_name(self.state(), PROJECT, name)
            .expect("a segment")
            .id
    }

    fn desired(&self) -> [DesiredState; 2] {
        [PC, ROUTER].map(|id| self.instance(id).desired)
    }
}

/// [`PC`] and [`ROUTER`] run on [`HOME`].
fn running_lab() -> Cloud {
    let mut cloud = Cloud::new().carrying_segments();
    cloud.done(up(whole(HOME)));
    cloud.settle();
    cloud
}

#[test]
fn a_lab_is_made_whole_or_not_at_all() {
    let mut cloud = Cloud::new().carrying_segments();
    let with_second = |launch| {
        let mut lab = whole(HOME);
        lab.launches[1] = launch;
        up(lab)
    };
    cloud.refuses(
        with_second(launch_server("router", ROUTER, OLD_HOST)),
        "agent is too old",
    );
    cloud.refuses(
        with_second(launch_server("switch", ROUTER, HOME)),
        "no longer has the server `switch`",
    );
    let state = cloud.state();
    assert!(state.labs.is_empty() && state.segments.is_empty() && state.instances.is_empty());
    assert!(state.networks.get(&LAB_NETWORK).is_none());

    cloud.done(with_second(launch_server("router", ROUTER, SPARE)));
    assert_eq!(cloud.plugged(PC), ["lab.lan"]);
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.wan"]);
    assert!(cloud.instance(PC).is_confined());
    assert_eq!(cloud.instance(PC).hostname().as_str(), "pc");
}

#[test]
fn a_definition_needs_1_to_32_servers_with_images_of_its_project() {
    let mut cloud = Cloud::new().carrying_segments();
    let with_servers = |count| {
        let servers = (0..count).map(|number| server(&format!("s{number:02}"), &[]));
        up(define(Some(Definition {
            servers: servers.collect(),
            ..definition()
        })))
    };
    cloud.refuses(with_servers(0), "1 to 32");
    cloud.refuses(with_servers(33), "1 to 32");
    cloud.refuses(up(define(None)), "has lost its class");
    cloud.done(fixture::project(OTHER, "other", None));
    let in_other = edit_in(OTHER, LAB, LabEdit::Up(define(Some(definition()))));
    cloud.refuses(in_other, "not found");

    cloud.done(with_servers(32));
    cloud.refuses(Command::DeleteImage(PROJECT, IMAGE), "these labs");
    cloud.done(edit(LabEdit::Delete));
    cloud.done(Command::DeleteImage(PROJECT, IMAGE));
}

#[test]
fn a_repeated_up_makes_only_what_is_missing() {
    let mut cloud = running_lab();
    let router = cloud.instance(ROUTER).clone();
    cloud.done(up(define(Some(definition()))));
    let second_pc = InstanceId(7);
    let launch_pc = up(Up {
        launches: vec![launch_server("pc", second_pc, HOME)],
        ..define(None)
    });
    cloud.refuses(launch_pc.clone(), "changed after its name was resolved");

    cloud.done(fixture::action(PC, PowerAction::Delete, false));
    cloud.settle();
    let defined = definition();
    assert_eq!(
        lab::missing(cloud.state(), LAB, &defined),
        [&defined.servers[0]]
    );
    cloud.done(launch_pc);
    assert!(lab::missing(cloud.state(), LAB, &defined).is_empty());
    assert_eq!(cloud.plugged(second_pc), ["lab.lan"]);
    assert_eq!(cloud.instance(ROUTER), &router);
    assert_eq!(cloud.state().segments.len(), 2);
}

#[test]
fn a_reset_restores_the_cables_and_keeps_the_macs() {
    let mut cloud = running_lab();
    let (macs, epoch) = (cloud.macs(ROUTER), cloud.instance(ROUTER).epoch);
    cloud.done(unplug(ROUTER, 0));
    cloud.done(plug(ROUTER, 1, cloud.segment_id("lab.lan")));
    // This deletes the segment that has become empty.
    cloud.done(up(define(None)));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan"]);

    cloud.done(up(reset(None, &[PC, ROUTER])));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.wan"]);
    assert_eq!(cloud.macs(ROUTER), macs);
    assert_ne!(cloud.instance(ROUTER).epoch, epoch);
}

#[test]
fn a_changed_definition_and_its_fixed_mac_reach_a_member_with_its_reset() {
    const FIXED: [u8; 6] = [0, 0, 0, 0, 0, 1];
    let mut cloud = running_lab();
    let macs = cloud.macs(ROUTER);
    let mut changed = definition();
    changed.servers[1] = server("router", &["lan", "dmz"]);
    changed.servers[1].links[1].fixed_mac = Some(FIXED.into());
    cloud.done(up(define(Some(changed))));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.wan"]);

    cloud.done(up(reset(None, &[ROUTER])));
    assert_eq!(cloud.plugged(ROUTER), ["lab.lan", "lab.dmz"]);
    assert_eq!(cloud.macs(ROUTER), [macs[0], FIXED]);
    assert_ne!(
        macs[0][0], 0x02,
        "people count their fixed MACs from 02:00:00:00:00:01"
    );
    assert!(segment::by_name(cloud.state(), PROJECT, "lab.wan").is_none());
}

#[test]
fn a_reset_replaces_the_disks_of_all_its_members_or_none() {
    let mut cloud = running_lab();
    let protect = |is_protected| {
        fixture::settings::update(ROUTER, |update| update.protected = Some(is_protected))
    };
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.refuses(up(reset(None, &[PC, VM])), "not found");
    cloud.done(protect(true));
    cloud.refuses(up(reset(None, &[PC, ROUTER])), "delete protection");
    cloud.done(protect(false));
    cloud.done(up(reset(None, &[PC, ROUTER])));
}

#[test]
fn only_the_lab_adds_interfaces_to_its_members_and_deletes_its_segments() {
    let mut cloud = running_lab();
    let wan = cloud.segment_id("lab.wan");
    cloud.done(edit(LabEdit::Stop));
    cloud.settle();
    assert_eq!(cloud.desired(), [DesiredState::Stopped; 2]);
    cloud.refuses(plug(PC, 1, wan), "gets its interfaces from its lab");
    cloud.refuses(delete_segment(wan), "belongs to a lab");
    cloud.done(plug(PC, 0, wan));
    cloud.done(edit(LabEdit::Wake));
    assert_eq!(cloud.desired(), [DesiredState::Running; 2]);
}

#[test]
fn a_deletion_takes_the_members_and_segments_or_nothing() {
    let mut cloud = running_lab();
    let mut visitor = launch_on(VM, HOME, &[cloud.segment_id("lab.wan")]);
    visitor.network = Some(LAB_NETWORK);
    cloud.done(Command::LaunchInstances(visitor));
    cloud.refuses(edit(LabEdit::Delete), "web-90");
    cloud.done(fixture::action(VM, PowerAction::Delete, false));

    cloud.done(edit(LabEdit::Delete));
    assert_eq!(cloud.desired(), [DesiredState::Deleted; 2]);
    assert!(cloud.state().labs.is_empty() && cloud.state().segments.is_empty());
    cloud.settle();
    cloud.done(Command::DeleteNetwork(PROJECT, LAB_NETWORK));
}

#[test]
fn another_project_neither_changes_a_lab_nor_launches_into_its_own() {
    let mut cloud = running_lab();
    cloud.done(fixture::project(OTHER, "other", None));
    let reset_all = LabEdit::Up(reset(None, &[PC, ROUTER]));
    for change in [
        reset_all,
        LabEdit::Sleep,
        LabEdit::Wake,
        LabEdit::Stop,
        LabEdit::Delete,
    ] {
        cloud.refuses(edit_in(OTHER, LAB, change.clone()), "not found");
        cloud.done(edit(change));
        cloud.settle();
    }

    let mut image = fixture::image(ImageId(2), "own");
    image.project = OTHER;
    cloud.done(Command::RegisterImage(image));
    let mut own = definition();
    own.servers
        .iter_mut()
        .for_each(|server| server.image = ImageId(2));
    let mut lab = Up {
        network: NetworkId(20),
        ..define(Some(own))
    };
    let in_other = |lab| edit_in(OTHER, LabId(2 << 32), LabEdit::Up(lab));
    cloud.done(in_other(lab.clone()));
    lab.launches.push(launch_server("pc", VM, HOME));
    cloud.refuses(in_other(lab), "not found");
}

#[test]
fn a_snapshot_keeps_the_labs_segments_and_members_findable() {
    let cloud = running_lab();
    let read = codec::decode_snapshot(&codec::encode_snapshot(cloud.state())).expect("own bytes");
    assert_eq!(
        lab::by_name(&read, PROJECT, "lab"),
        cloud.state().labs.get(&LAB)
    );
    assert_eq!(
        lab::members(&read, LAB),
        [
            ("pc", cloud.instance(PC)),
            ("router", cloud.instance(ROUTER))
        ]
    );
    let lan = segment::by_name(&read, PROJECT, "lab.lan").expect("indexed");
    assert_eq!(segment::members(&read, lan.id).count(), 2);
}

#[test]
fn closing_a_project_removes_its_labs_segments_and_permission() {
    let mut cloud = running_lab();
    cloud.done(create_segment(SegmentId(1)));
    cloud.done(Command::ChangeLabSettings(Change::AllowNetworkAdmin(
        PROJECT, true,
    )));
    cloud.done(fixture::project(OTHER, "other", None));
    // The default project cannot be closed.
    let cluster = cloud.cluster.state.cluster.as_mut().expect("initialized");
    cluster.default_project = OTHER;
    cloud.refuses(
        Command::DeleteProject(PROJECT),
        "1 labs (`lab`), 3 segments",
    );

    cloud.done(Command::CloseProject(CloseProject {
        operation: OperationId(184),
        project: PROJECT,
        confirmed: Vec::new(),
    }));
    for _ in 0..3 {
        cloud.pass(MINUTE_MS);
        cloud.settle();
    }
    let state = cloud.state();
    assert!(state.projects.get(&PROJECT).is_none());
    assert!(state.labs.is_empty() && state.segments.is_empty());
    assert!(!settings::allows_network_admin(state, PROJECT));
}
