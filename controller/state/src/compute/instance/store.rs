//! Stores an instance, and passes its change on to the indexes, hosts, networks and the ledger.

use nube_types::SecurityGroupId;

use super::{Instance, InstanceState, resize, sleep};
use crate::change_log::notify_node;
use crate::cluster::operation::moves;
use crate::compute::room;
use crate::network::published_name;
use crate::network::{load_balancer, network, security_group, uplink};
use crate::state::{Derived, State};
use crate::storage::snapshot::memory;

/// Stores an instance and updates every derived index. All changes to instances go through here.
pub(crate) fn store(state: &mut State, mut instance: Instance) {
    let before = state.instances.get(&instance.id).cloned();
    if before.as_ref() == Some(&instance) {
        return;
    }
    let is_new = before.is_none();
    if is_new {
        crate::identity::child::limits::impose_idle_sleep(state, &mut instance);
    }
    room::follow(state, before.as_ref(), &mut instance);
    if before
        .as_ref()
        .is_none_or(|before| before.state != instance.state)
    {
        instance.state_changed_at = state.time;
    }
    // A removed host will never confirm the cleanup.
    instance.host_owes_cleanup &= !crate::cluster::trust::is_stranded(state, &instance);
    instance.revision = state.index;
    if let Some(before) = &before {
        sleep::follow(state, before, &mut instance);
        super::start_order::follow(before, &mut instance);
    }
    // Take the old record out of the indexes.
    let needs_reindexing = !before
        .as_ref()
        .is_some_and(|before| Derived::indexes_alike(before, &instance));
    if let Some(before) = &before {
        state.derived.index_deadlines(before, false);
        if needs_reindexing {
            state.derived.forget_instance(before);
        }
    }
    // Pass the change on to hosts, the ledger, networks, the event log and the scheduler.
    notify_hosts(state, before.as_ref(), &instance);
    resize::meter_disk(state, &instance);
    note_networks(state, before.as_ref(), &instance);
    crate::cluster::event::note_state(state, before.as_ref(), &instance);
    let changes_room = changes_reservation(before.as_ref(), &instance);
    if changes_room {
        state.placement_revision = state.index;
    }
    let released =
        before.as_ref().is_some_and(|before| before.keeps_place()) && !instance.keeps_place();
    if released {
        network::release(state, instance.network, instance.address);
    }
    // Put the new record into the indexes.
    if is_new {
        state.derived.owned.insert((instance.project, instance.id));
    }
    state.derived.index_deadlines(&instance, true);
    if needs_reindexing {
        state.derived.note_instance(&instance);
    }
    if changes_room {
        let records = before.iter().chain([&instance]);
        records.for_each(|record| crate::cluster::node::settle(state, record.node));
    }
    if let Some(before) = &before {
        if takes_room_unchecked(before, &instance) {
            crate::cluster::node::review(state, instance.node);
        }
        crate::cluster::node::overcommit::count_sleeper(state, before, &instance);
    }
    // A move that is under way reacts to the change, once the record is stored.
    let moving = before.filter(|_| moves::of_instance(state, instance.id).is_some());
    let moving = moving.map(|before| (before, instance.clone()));
    state.instances.put(instance);
    if let Some((before, after)) = moving {
        moves::follow(state, &before, &after);
    }
}

/// Returns whether a guest that already runs takes room without a check. It takes QEMU's overhead
/// when its class gets hours, and all of its room when a restored cluster finds it.
fn takes_room_unchecked(before: &Instance, after: &Instance) -> bool {
    let runs_without_grant = !before.holds_room() && after.is_up() && !after.is_asleep();
    after.room.is_some() && (before.room.is_none() || runs_without_grant)
}

/// Returns whether the change affects what the instance reserves, or on which host.
fn changes_reservation(before: Option<&Instance>, instance: &Instance) -> bool {
    let reservation = |record: &Instance| {
        let is_deleted = record.state == InstanceState::Deleted;
        let image = record.pinned.zip(Some(record.image));
        (
            record.keeps_place(),
            is_deleted,
            record.node,
            record.reserved(),
            record.size_on_host(),
            image,
            record.discs(),
            record.rescue(),
        )
    };
    before.map(reservation) != Some(reservation(instance))
}

fn notify_hosts(state: &mut State, before: Option<&Instance>, instance: &Instance) {
    // A new disk size, disc, name or key does not change the generation, but the host needs it.
    // The same holds for the hardware and the rescue system of a VM that has failed, and for the
    // end of a restore, after which the backup may be deleted.
    let desired_by_host = |record: &Instance| {
        let keys = record.key_changes.as_ref().map(|keys| keys.version);
        let contents = (
            record.disk,
            keys,
            record.discs(),
            record.boot_drive(),
            record.media.is_some(),
        );
        let boot = (
            record.hardware,
            record.rescue(),
            record.pending_backup(),
            record.queued_since,
            record.own_disk,
            record.stop_timeout_s,
            memory::pending(state, record).is_some(),
        );
        (
            record.generation,
            record.epoch,
            record.node,
            record.keeps_place(),
            contents,
            boot,
            record
                .room
                .as_ref()
                .map(|room| (room.is_held, room.granted_for)),
        )
    };
    let is_renamed = before.is_some_and(|before| before.name != instance.name);
    if is_renamed
        || before.is_some_and(|before| before.sleep != instance.sleep)
        || before.map(desired_by_host) != Some(desired_by_host(instance))
    {
        for record in before.into_iter().chain([instance]) {
            notify_node(state, record.node, Some(record.id));
        }
    }
}

/// Notes what the change means for the instance's port, its network's groups and load balancers.
fn note_networks(state: &mut State, before: Option<&Instance>, instance: &Instance) {
    let network = instance.network;
    // These are the fields that the hosts of the network know about a port.
    let port = |record: &Instance| {
        let groups: Vec<_> = security_group::ids_of(record).collect();
        let bandwidth_limit = state
            .instance_types
            .get(&record.instance_type)
            .and_then(|size| size.bandwidth_mbit);
        let port = (
            groups,
            record.name.clone(),
            record.node,
            record.epoch,
            record.image,
            record.mac,
            bandwidth_limit,
            record.behavior,
            record.sleep_policy().and_then(|policy| policy.sources),
            record.interfaces().to_vec(),
            // The cables of an instance end with the request for its deletion.
            record.wiring.is_some() && record.desired == crate::DesiredState::Deleted,
        );
        record.keeps_place().then_some(port)
    };
    let old = before.and_then(port);
    let new = port(instance);
    if old != new {
        network::touch_port(state, network, instance.id);
        let [old, new] = [old, new].map(|port| port.map(|(groups, ..)| groups).unwrap_or_default());
        // The network as a whole changes when a group gains its first port or loses its last. If
        // the instance's groups differ, the index counts only the other ports now.
        let counts = &state.derived.network.group_ports;
        let is_first_or_last = |id: &SecurityGroupId| {
            old.contains(id) != new.contains(id) && !counts.contains_key(&(*id, network))
        };
        let is_only_user_of_prefix = instance
            .entry()
            .is_some_and(|entry| !uplink::uses(state, network, entry));
        if is_only_user_of_prefix || old.iter().chain(&new).any(is_first_or_last) {
            network::touch(state, network);
        }
    }
    let is_published = || {
        published_name::owned_by(state, (crate::Kind::Instance, instance.id.0))
            .next()
            .is_some()
    };
    let concerns_proxy = |before: &Instance| {
        before.takes_requests() != instance.takes_requests()
            || before.answers_quiet_clients(state) != instance.answers_quiet_clients(state)
    };
    if before.is_some_and(concerns_proxy) && is_published() {
        network::touch(state, network);
    }
    if network::load_balancers(state, network).next().is_some() {
        update_load_balancers(state, before, instance);
    }
}

/// Passes the change on to the load balancers of the instance's network. A target's health is
/// forgotten when it is no target any more, or runs as a new process.
fn update_load_balancers(state: &mut State, before: Option<&Instance>, instance: &Instance) {
    load_balancer::follow_instance(state, before, instance);
    if before.is_some_and(|before| before.labels != instance.labels) {
        load_balancer::forget_former_target(state, instance);
    }
    // After a live move, the same process goes on serving.
    let has_moved_live = before.is_some_and(|before| before.node != instance.node)
        && instance.state == InstanceState::Running
        && crate::cluster::version::current(state) >= crate::cluster::version::V2;
    if before.is_some_and(|before| before.epoch != instance.epoch) && !has_moved_live {
        load_balancer::forget_of_instance(state, instance.network, instance.id);
    }
}
