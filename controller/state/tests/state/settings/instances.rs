//! Renaming, delete protection, expiry, the disk size at launch, and rebuilds.

use nube_state::change_log::Scope;
use nube_state::command::{PowerAction, RegisterImage};
use nube_state::compute::instance;
use nube_state::{Command, DiskFormat, InstanceState, Kind, Refusal};
use nube_types::{ImageId, InstanceId, Mib, TimestampMs};

use super::{HOUR_MS, NODE, VM, cloud, priced_cloud};
use crate::fixture::billing::{NOVEMBER, cents};
use crate::fixture::settings::{launch, rebuild, update};
use crate::fixture::{self, IMAGE, OTHER, PROJECT, TestCluster, action, at_ms, name};

const SECOND: InstanceId = InstanceId(2);

fn register(cluster: &mut TestCluster, id: u64, change: fn(&mut RegisterImage)) -> ImageId {
    let mut image = fixture::image(ImageId(id), &format!("image-{id}"));
    change(&mut image);
    cluster.done(Command::RegisterImage(image));
    ImageId(id)
}

#[test]
fn a_rename_frees_the_old_name_and_reaches_the_host_without_a_restart() {
    let rename = |id, text| update(id, |update| update.name = Some(name(text)));
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.run(SECOND);
    let (kind, taken) = (Kind::Instance, name("web-2"));
    let refusal = cluster.refused(rename(VM, "web-2"));
    assert_eq!(refusal, Refusal::NameTaken { kind, name: taken });
    cluster.done(rename(VM, "api"));
    let state = &cluster.state;
    assert!(
        state
            .derived
            .changes
            .may_have_changed(Scope::Node(NODE), state.index - 1)
    );
    assert_eq!(cluster.instance(VM).generation, 1);
    cluster.done(rename(VM, "api"));
    cluster.done(rename(SECOND, "web-1"));
    let holder =
        |text| instance::by_name(&cluster.state, PROJECT, text).map(|instance| instance.id);
    let holders = ["api", "web-1", "web-2"].map(holder);
    assert_eq!(holders, [Some(VM), Some(SECOND), None]);
}

#[test]
fn an_update_needs_the_owner_and_the_current_revision() {
    let mut cluster = cloud();
    cluster.done(fixture::project(OTHER, "other", None));
    cluster.run(VM);
    let asked = cluster.instance(VM).revision;
    let protect = update(VM, |update| {
        (update.protected, update.if_revision) = (Some(true), Some(asked));
    });
    cluster.done(protect.clone());
    let expected = Refusal::ResourceChanged {
        kind: Kind::Instance,
        asked,
        changed: cluster.state.index,
    };
    assert_eq!(cluster.refused(protect), expected);
    let foreign = cluster.refused(update(VM, |update| update.project = OTHER));
    assert!(matches!(foreign, Refusal::NotFound { .. }), "{foreign:?}");
}

#[test]
fn protection_refuses_delete_rebuild_and_expiry() {
    let mut cluster = cloud();
    let later = Some(at_ms(HOUR_MS));
    let both = launch(VM, |options| {
        (options.protected, options.expires_at) = (true, later)
    });
    cluster.invalid(both, "delete_protection", "cannot both");
    cluster.done(launch(VM, |options| options.protected = true));
    cluster.see(VM, InstanceState::Running);
    let delete = |force| action(VM, PowerAction::Delete, force);
    cluster.done(fixture::snapshot(70, "before", VM));
    let restore = Command::RestoreSnapshot(fixture::PROJECT, nube_types::SnapshotId(70));
    for command in [
        delete(false),
        delete(true),
        rebuild(VM, IMAGE, None),
        restore,
    ] {
        assert_eq!(cluster.refused(command), Refusal::Protected(name("web-1")));
    }
    let expire = update(VM, |update| update.expires_at = later);
    cluster.invalid(expire, "delete_protection", "cannot both");
    cluster.power(VM, PowerAction::Stop);
    cluster.done(update(VM, |update| update.protected = Some(false)));
    cluster.power(VM, PowerAction::Delete);
    assert_eq!(cluster.instance(VM).state, InstanceState::Deleted);
}

#[test]
fn a_tick_deletes_an_expired_instance_and_ends_its_bill() {
    let mut cluster = priced_cloud();
    cluster.run(VM);
    for hour in [2, 3] {
        cluster.done(update(VM, |update| {
            update.expires_at = Some(at_ms(hour * HOUR_MS))
        }));
    }
    cluster.pass(2 * HOUR_MS - 1);
    assert_eq!(cluster.instance(VM).state, InstanceState::Running);
    cluster.pass(1);
    let instance = cluster.instance(VM);
    assert_eq!(instance.state, InstanceState::Deleting);
    assert_eq!(instance.expires_at, None);
    cluster.at(10);
    assert_eq!(cluster.events("instance.expire"), 1);
    assert_eq!(cluster.spent(NOVEMBER), cents(200));
}

#[test]
fn an_expiry_from_the_launch_applies_unless_it_is_removed() {
    let mut cluster = cloud();
    for id in [VM, SECOND] {
        cluster.done(launch(id, |options| {
            options.expires_at = Some(at_ms(1_000))
        }));
    }
    cluster.done(update(VM, |update| {
        update.expires_at = Some(TimestampMs(0))
    }));
    cluster.pass(1_000);
    let states = [VM, SECOND].map(|id| cluster.instance(id).state);
    assert_eq!(states, [InstanceState::Pending, InstanceState::Deleting]);
}

#[test]
fn nothing_expires_within_a_day_of_a_restore() {
    let mut cluster = cloud();
    for (id, hour) in [(VM, 1), (SECOND, 40)] {
        cluster.done(launch(id, |options| {
            options.expires_at = Some(at_ms(hour * HOUR_MS))
        }));
    }
    let index = cluster.state.index;
    cluster
        .state
        .cluster
        .as_mut()
        .expect("a cluster")
        .restored_at = Some(index);
    cluster.pass(2 * HOUR_MS);
    cluster.pass(HOUR_MS);
    let expiries = [VM, SECOND].map(|id| cluster.instance(id).expires_at);
    assert_eq!(expiries, [26, 40].map(|hour| Some(at_ms(hour * HOUR_MS))));
}

#[test]
fn a_larger_disk_at_launch_is_reserved_and_billed() {
    let sized = |id, mib| launch(id, |options| options.disk = Some(Mib(mib)));
    let mut cluster = priced_cloud();
    let refusal = cluster.refused(sized(VM, 64 * 1_024));
    assert!(
        matches!(refusal, Refusal::StalePlacement { .. }),
        "{refusal:?}"
    );
    cluster.done(sized(VM, 3_072));
    cluster.done(sized(SECOND, 100));
    let disks = [VM, SECOND].map(|id| cluster.instance(id).disk);
    assert_eq!(disks, [Mib(3_072), Mib(1_024)]);
    assert_eq!(cluster.state.node_use(NODE).disk, Mib(4_096));
    cluster.at(2);
    assert_eq!(cluster.spent(NOVEMBER), cents(200));
}

#[test]
fn a_rebuild_keeps_the_identity_and_an_earlier_snapshot_undoes_it() {
    let mut cluster = priced_cloud();
    let alpine = register(&mut cluster, 2, |image| {
        (image.user, image.disk_min) = ("alpine".to_owned(), Mib(2_048));
    });
    cluster.run(VM);
    cluster.done(fixture::snapshot(70, "before", VM));
    let old = cluster.instance(VM).clone();
    cluster.done(rebuild(VM, alpine, None));
    // This report is about the old placement.
    cluster.see(VM, InstanceState::Running);
    let new = cluster.instance(VM);
    assert_eq!(
        (new.node, new.address, new.mac),
        (NODE, old.address, old.mac)
    );
    assert_eq!((new.image, &*new.user, new.epoch.0), (alpine, "alpine", 2));
    assert_eq!((new.state, new.disk), (InstanceState::Pending, Mib(2_048)));
    assert_eq!(new.user_data_sealed, old.user_data_sealed);
    assert!(!new.is_metered(&cluster.state));

    cluster.done(rebuild(VM, alpine, Some(vec![1, 2])));
    assert_eq!(cluster.instance(VM).user_data_sealed, [1, 2]);
    cluster.done(fixture::restore(70));
    let back = cluster.instance(VM);
    assert_eq!((back.image.0, &*back.user, back.epoch.0), (70, "debian", 4));
    assert_eq!(back.address, old.address);
}

#[test]
fn a_rebuild_needs_a_fitting_image_and_leaves_a_stopped_instance_stopped() {
    let mut cluster = cloud();
    cluster.done(fixture::project(OTHER, "other", None));
    cluster.run(VM);
    let container = register(&mut cluster, 2, |image| {
        image.disk_format = DiskFormat::Rootfs
    });
    cluster.invalid(rebuild(VM, container, None), "image", "an image for VMs");
    let large = register(&mut cluster, 3, |image| image.memory_min = Mib(256));
    cluster.invalid(rebuild(VM, large, None), "image", "resize the instance");
    let foreign = register(&mut cluster, 4, |image| image.project = OTHER);
    let refusal = cluster.refused(rebuild(VM, foreign, None));
    assert!(matches!(refusal, Refusal::NotFound { .. }), "{refusal:?}");
    cluster.power(VM, PowerAction::Stop);
    cluster.done(rebuild(VM, IMAGE, None));
    let instance = cluster.instance(VM);
    assert_eq!(
        (instance.state, instance.epoch.0),
        (InstanceState::Stopped, 2)
    );
}
