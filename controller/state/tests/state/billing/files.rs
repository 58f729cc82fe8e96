//! Each stored file has a project that pays for it. The fixture's image has a disk of 300 MiB and a
//! kernel of 9 MiB.

use nube_state::billing::usage;
use nube_state::command::{CreateVolume, LaunchInstances, PowerAction, RegisterImage};
use nube_state::storage::{image, kept, upload};
use nube_state::{Blob, Command, InstanceState, Quota, Refusal};
use nube_types::{ImageId, InstanceId, Mib, ProjectId, VolumeId};

use super::{NODE, VM, accounted_cloud, cloud, launch};
use crate::fixture::storage::{self, VOLUME};
use crate::fixture::{self, IMAGE, OTHER, PROJECT, TestCluster};

fn volume(project: ProjectId, id: VolumeId, data_only: bool) -> Command {
    let Command::CreateVolume(blank) = storage::create(id, 1_024) else {
        unreachable!("a volume");
    };
    Command::CreateVolume(CreateVolume {
        project,
        image: Some(IMAGE),
        data_only,
        ..blank
    })
}

/// An image of one file that no other has.
fn distinct(id: u8, mib: u64) -> RegisterImage {
    RegisterImage {
        disk: Blob {
            sha256: [id; 32],
            size_bytes: mib << 20,
        },
        kernel: None,
        ..fixture::image(ImageId(id.into()), &format!("image-{id}"))
    }
}

fn launch_of(image: u8, id: u64) -> Command {
    let Command::LaunchInstances(launch) = launch(InstanceId(id)) else {
        unreachable!("a launch");
    };
    let image = ImageId(image.into());
    Command::LaunchInstances(LaunchInstances { image, ..launch })
}

fn image_quota(project: ProjectId, mib: u64) -> Command {
    let quota = Quota {
        image_mib: Some(mib),
        ..Quota::UNLIMITED
    };
    Command::SetProjectQuota(project, quota)
}

impl TestCluster {
    /// The MiB that are billed as kept files, and those that count against the quota of images.
    fn kept(&self, id: ProjectId) -> (u64, u64) {
        let project = self.state.projects.get(&id).expect("a project");
        let counted = upload::bytes(&self.state, project) >> 20;
        (kept::metered_mib(&self.state, id), counted)
    }
}

#[test]
fn the_source_of_a_volume_is_billed_and_counted_once_its_image_is_deleted() {
    let mut cluster = accounted_cloud();
    cluster.done(storage::host(storage::SOURCE));
    cluster.done(volume(PROJECT, VOLUME, true));
    assert_eq!(cluster.kept(PROJECT), (0, 309));
    cluster.done(Command::DeleteImage(PROJECT, IMAGE));
    assert_eq!(cluster.kept(PROJECT), (300, 300));
    cluster.done(image_quota(PROJECT, 400));
    let refusal = cluster.refused(fixture::upload(7, 101 << 20, false));
    assert!(refusal.to_string().contains("image_mib"), "{refusal}");
    cluster.done(storage::delete());
    assert_eq!(cluster.kept(PROJECT), (0, 0));
    cluster.done(fixture::upload(7, 101 << 20, false));
}

#[test]
fn files_that_were_free_are_billed_from_the_upgrade_on() {
    let mut cluster = cloud();
    cluster.done(storage::host(storage::SOURCE));
    cluster.done(volume(PROJECT, VOLUME, true));
    cluster.done(Command::DeleteImage(PROJECT, IMAGE));
    cluster.at(5);
    assert_eq!(cluster.kept(PROJECT), (0, 0));
    cluster.done(fixture::raise_version(2));
    let run = usage::newest(&cluster.state, nube_billing::Subject::Kept(PROJECT));
    assert_eq!(
        run.map(|run| (run.start, run.size)),
        Some((cluster.state.time, 300))
    );
}

#[test]
fn the_owner_of_a_shared_image_stops_paying_and_each_remaining_user_starts() {
    let (owner, mut cluster) = (ProjectId(3), accounted_cloud());
    cluster.done(storage::host(storage::SOURCE));
    cluster.done(Command::DeleteImage(PROJECT, IMAGE));
    cluster.done(fixture::project(OTHER, "bee", None));
    cluster.done(fixture::project(owner, "owner", None));
    let shared = ImageId(9);
    cluster.done(Command::RegisterImage(RegisterImage {
        project: owner,
        ..distinct(9, 200)
    }));
    let Command::OfferImage(mut offer) = fixture::offer(shared, None, true) else {
        unreachable!("an offer");
    };
    offer.project = owner;
    cluster.done(Command::OfferImage(offer));
    cluster.done(launch_of(9, VM.0));
    let Command::CreateVolume(mut root) = volume(OTHER, VOLUME, false) else {
        unreachable!("a volume");
    };
    root.image = Some(shared);
    cluster.done(Command::CreateVolume(root));
    assert_eq!(
        [PROJECT, OTHER].map(|project| cluster.kept(project)),
        [(0, 0); 2]
    );

    cluster.at(1);
    cluster.done(Command::DeleteImage(owner, shared));
    let owners = usage::newest(&cluster.state, shared.into()).expect("a run");
    assert_eq!(owners.end, Some(cluster.state.time));
    assert_eq!(image::of_project(&cluster.state, owner).count(), 0);
    assert_eq!(
        [PROJECT, OTHER].map(|project| cluster.kept(project)),
        [(200, 200); 2]
    );
    let refusal = cluster.refused(launch_of(9, 2));
    assert!(matches!(refusal, Refusal::NotFound { .. }), "{refusal}");
    cluster.done(Command::DeleteProject(owner));

    cluster.power(VM, PowerAction::Stop);
    cluster.power(VM, PowerAction::Start);
    cluster.power(VM, PowerAction::Delete);
    assert_eq!(
        [PROJECT, OTHER].map(|project| cluster.kept(project).0),
        [0, 200]
    );
    cluster.done(Command::DeleteVolume(OTHER, VOLUME));
    assert_eq!(cluster.kept(OTHER), (0, 0));
    assert!(cluster.state.images.is_empty());
}

#[test]
fn a_project_cannot_delete_an_image_that_it_uses_itself() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    let refusal = cluster.refused(Command::DeleteImage(PROJECT, IMAGE));
    assert!(refusal.to_string().contains("web-1"), "{refusal}");
}

#[test]
fn an_image_is_reserved_once_on_its_host_until_its_last_instance_is_gone() {
    let mut cluster = accounted_cloud();
    let reserved = |cluster: &TestCluster| cluster.state.node_use(NODE).disk;
    let second = InstanceId(2);
    cluster.run(VM);
    cluster.run(second);
    cluster.power(VM, PowerAction::Stop);
    assert_eq!(reserved(&cluster), Mib(2 * 1_024 + 309));
    cluster.power(second, PowerAction::Delete);
    assert_eq!(reserved(&cluster), Mib(1_024 + 309));
    cluster.power(VM, PowerAction::Delete);
    assert_eq!(reserved(&cluster), Mib(0));
}

#[test]
fn a_host_takes_no_instance_whose_image_does_not_fit() {
    let mut cluster = accounted_cloud();
    cluster.done(image_quota(PROJECT, 100_000));
    for id in [7, 8] {
        cluster.done(Command::RegisterImage(distinct(id, 8_000)));
    }
    cluster.done(launch_of(7, 1));
    cluster.see(VM, InstanceState::Running);
    let refusal = cluster.refused(launch_of(8, 2));
    assert!(
        matches!(refusal, Refusal::StalePlacement { .. }),
        "{refusal}"
    );
    cluster.done(launch_of(7, 2));
}

#[test]
fn files_that_await_collection_are_limited_and_not_billed() {
    let mut cluster = accounted_cloud();
    cluster.done(Command::DeleteImage(PROJECT, IMAGE));
    cluster.done(image_quota(PROJECT, 400));
    for id in [7, 8] {
        cluster.done(fixture::upload(id, 400 << 20, false));
        cluster.done(Command::RegisterImage(distinct(id, 400)));
        cluster.done(Command::DeleteImage(PROJECT, ImageId(id.into())));
    }
    assert!(!cluster.state.usage.iter().any(|run| run.is_open()));
    let refusal = cluster.refused(fixture::upload(9, 1 << 20, false));
    assert!(refusal.to_string().contains("await removal"), "{refusal}");
    cluster.pass(16 * 60_000);
    cluster.done(fixture::upload(9, 1 << 20, false));
}
