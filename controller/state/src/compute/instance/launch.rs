//! Creates all instances of a launch, or none. The scheduler chose the hosts on an earlier view of
//! the state, so each choice is checked again at this log index to prevent oversubscription.

use std::collections::{BTreeMap, BTreeSet};

use nube_types::ability::Ability;
use nube_types::hardware::{Devices, Os};
use nube_types::limits::{
    INSTANCES_MAX, INSTANCES_PER_LAUNCH_MAX, SSH_KEYS_PER_INSTANCE_MAX, STOP_TIMEOUT_WINDOWS_S,
};
use nube_types::{Mib, Name, NetworkId, NodeId, PlacementEpoch, ScalingGroupId};

use crate::HostFailurePolicy;
use crate::billing::{budget, traffic};
use crate::cluster::node::NodeUse;
use crate::command::{LaunchInstances, NewInstance};
use crate::compute::instance::{
    self, DesiredState, Instance, InstanceStage, InstanceState, keys, pinned, resize, update,
};
use crate::compute::instance_type::{self, InstanceType};
use crate::compute::isolation::Isolation;
use crate::compute::room;
use crate::compute::{eviction, hardware, placement};
use crate::identity::project;
use crate::network::published_name;
use crate::network::{address, exposed_port, network, security_group, subnet, uplink};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::{self, Image};
use crate::storage::kept;
use crate::storage::restore::recovery::Failover;
use crate::storage::snapshot::memory;

pub(crate) fn launch(state: &mut State, command: &LaunchInstances) -> Result<Outcome, Refusal> {
    launch_into(state, command, None, false)
}

/// Launches the instances, optionally into a scaling group, with their addresses, ports and
/// volumes.
pub(crate) fn launch_into(
    state: &mut State,
    command: &LaunchInstances,
    group: Option<ScalingGroupId>,
    has_root_volume: bool,
) -> Result<Outcome, Refusal> {
    let requested = command.options.and_then(|options| options.public_address);
    let network = find_network(state, command).ok();
    let is_public_by_subnet =
        || network.is_some_and(|id| subnet::may_give_public_addresses(state, id));
    let is_public = requested.unwrap_or_else(is_public_by_subnet);
    let published_port = command.options.and_then(|options| options.published_port);
    let resumes_memory = command
        .options
        .is_some_and(|options| options.resumes_memory);
    if !is_public
        && !resumes_memory
        && command.expose.is_none()
        && published_port.is_none()
        && command.new_volumes.is_none()
        && command.segments.is_none()
    {
        return create(state, command, group, has_root_volume);
    }
    // These additions may be refused after the instances exist, so all of it must be undoable.
    state.atomically(|state| {
        let outcome = create(state, command, group, has_root_volume)?;
        for new in &command.instances {
            if is_public {
                address::allocate_at_launch(state, new.id, requested.is_some())?;
            }
            let services = command.expose.as_deref().unwrap_or_default();
            exposed_port::at_launch(state, command.project, new.id, services)?;
            if let Some(port) = published_port {
                let requires_login = command.options.unwrap_or_default().publishes_with_login;
                published_name::at_launch(state, command.project, new.id, port, requires_login)?;
            }
            crate::storage::volume::bound::at_launch(state, command, new)?;
            if let Some(segments) = &command.segments {
                let is_confined = command.options.unwrap_or_default().is_confined;
                crate::network::segment::wiring::at_launch(state, new.id, segments, is_confined)?;
            }
            if resumes_memory {
                memory::for_launch(resource::get(state, &command.image)?, command.project)?;
                memory::require(state, new.id, "launch it without its memory")?;
            }
        }
        Ok(outcome)
    })
}

fn create(
    state: &mut State,
    command: &LaunchInstances,
    group: Option<ScalingGroupId>,
    has_root_volume: bool,
) -> Result<Outcome, Refusal> {
    check_request(state, command)?;
    let (image, size) = check_size(state, command, has_root_volume)?;
    kept::admit(state, command.project, Some(image.id))?;
    let isolation = project::find(state, command.project)?.isolation_of_host(&image)?;
    let count = command.instances.len() as u64;
    project::check(&project::quota_rows(state, command.project, &size, count))?;
    let authorized_keys = check_keys(state, command)?;
    let options = command.options.unwrap_or_default();
    update::check_lifetime(options.protected, options.expires_at)?;
    let failover = Failover::for_policy(command.on_host_failure, options.restore_delay_s)?;
    let start_priority = super::start_order::checked(options.start_priority.unwrap_or_default())?;
    check_names(state, command)?;
    let devices = devices(command, &image);
    hardware::check_image(&image, devices)?;
    hardware::check_passthrough(size.devices.is_some(), devices)?;
    check_places(state, command, &size, isolation, devices)?;
    let network = find_network(state, command);
    let project = command.project;
    let within = network.as_ref().ok().copied();
    let groups = security_group::chosen(state, project, within, &command.security_groups)?;
    let network = network?;
    check_uplinks(state, command, network, &size.name)?;
    let request = network::Ask {
        network,
        subnet: command.subnet,
        address: command.address,
        count: command.instances.len(),
    };
    // The last check and the first change: nothing below may refuse.
    let addresses = network::allocate(state, &request)?;
    for (new, address) in command.instances.iter().zip(addresses) {
        let mut instance = new_record(state, command, new, &image, &size);
        instance.scaling_group = group;
        instance.failover = failover;
        instance.start_priority = start_priority;
        if !image.is_for_containers() {
            instance.set_hardware(hardware::at_launch(state, new.node, devices));
            let host = state.nodes.get(&new.node);
            let extends_stops = host.is_some_and(|host| host.can(Ability::ExtendsStops));
            instance.stop_timeout_s =
                (extends_stops && devices.os == Os::Windows).then_some(STOP_TIMEOUT_WINDOWS_S);
        }
        instance.network = network;
        instance.address = address;
        instance.public_ipv6 =
            uplink::ipv6::at_launch(state, &instance).filter(|_| !options.without_public_ipv6);
        instance.authorized_keys.clone_from(&authorized_keys);
        instance.security_groups.clone_from(&groups);
        state.mac_count += 1;
        instance.mac = network::mac(state.mac_count);
        crate::compute::timetable::defer_first_start(state, &mut instance, options.awaits_lesson);
        instance::store(state, instance);
        if !has_root_volume {
            crate::storage::backup::protection::apply_default(state, new.id);
        }
        if let Some(explanation) = &new.explanation {
            placement::keep(state, new.id, explanation);
        }
    }
    Ok(Outcome::Instances(
        command.instances.iter().map(|new| new.id).collect(),
    ))
}

/// Refuses a launch on a host that cannot serve this network or type.
fn check_uplinks(
    state: &State,
    command: &LaunchInstances,
    network: NetworkId,
    instance_type: &str,
) -> Result<(), Refusal> {
    let mut hosts = command
        .instances
        .iter()
        .filter_map(|new| state.nodes.get(&new.node));
    let problem =
        hosts.find_map(|host| uplink::why_unsuitable(state, host, network, instance_type));
    let Some(why) = problem else {
        return Ok(());
    };
    let why = format!("cannot use the chosen host: {why}; ask the operator");
    Err(Refusal::conflict(
        Kind::Instance,
        &command.instances[0].name,
        why,
    ))
}

pub(crate) fn devices(command: &LaunchInstances, image: &Image) -> Devices {
    let chosen = command.options.and_then(|options| options.devices);
    chosen.unwrap_or_else(|| image.devices())
}

fn find_network(state: &State, command: &LaunchInstances) -> Result<NetworkId, Refusal> {
    match command.network {
        Some(id) => network::find(state, command.project, id).map(|network| network.id),
        None => network::default_of(state, command.project)
            .map(|network| network.id)
            .ok_or(Refusal::NoAddress),
    }
}

/// Makes the checks that depend on neither the image nor the type.
fn check_request(state: &State, command: &LaunchInstances) -> Result<(), Refusal> {
    project::find(state, command.project)?;
    budget::admit(state, command.project)?;
    check_revision(state, command)?;
    check_count(state, command)
}

fn check_revision(state: &State, command: &LaunchInstances) -> Result<(), Refusal> {
    let changed = state.placement_revision;
    match command.if_revision {
        Some(asked) if changed > asked => Err(Refusal::RevisionChanged { asked, changed }),
        _ => Ok(()),
    }
}

fn check_count(state: &State, command: &LaunchInstances) -> Result<(), Refusal> {
    let count = command.instances.len();
    if count == 0 || count > INSTANCES_PER_LAUNCH_MAX as usize {
        let rule = format!("1 to {INSTANCES_PER_LAUNCH_MAX} at once");
        return Err(Refusal::Invalid {
            field: "count".to_owned(),
            rule,
        });
    }
    if state.instances.len() + count > INSTANCES_MAX {
        let limit = INSTANCES_MAX as u64;
        return Err(Refusal::LimitReached {
            what: "instances".to_owned(),
            limit,
        });
    }
    Ok(())
}

/// Returns the launch's image and type. With a root volume, the instance's own disk is unused, so
/// it keeps the size of its type.
pub(crate) fn check_size(
    state: &State,
    command: &LaunchInstances,
    has_root_volume: bool,
) -> Result<(Image, InstanceType), Refusal> {
    // The volume is the project's own, and its image only says how it boots.
    let is_own_disk =
        has_root_volume && crate::cluster::version::current(state) >= crate::cluster::version::V2;
    let (image, size) = check_image_and_type(state, command, is_own_disk)?;
    let unchanged_type = state
        .instance_types
        .get(&size.name)
        .filter(|_| has_root_volume);
    Ok((image, unchanged_type.cloned().unwrap_or(size)))
}

/// Returns the launch's image, and its type with the disk size that the instances get. With
/// `is_own_disk`, the project needs no access to the image.
pub(crate) fn check_image_and_type(
    state: &State,
    command: &LaunchInstances,
    is_own_disk: bool,
) -> Result<(Image, InstanceType), Refusal> {
    let absent = |kind, reference: String| Refusal::NotFound { kind, reference };
    if let Some(named) = &command.image_named {
        let current = image::find(state, command.project, named);
        if current.is_none_or(|current| current.id != command.image) {
            return Err(Refusal::StaleName {
                kind: Kind::Image,
                reference: named.clone(),
            });
        }
    }
    let image = state
        .images
        .get(&command.image)
        .filter(|image| is_own_disk || image.is_for(state, command.project))
        .ok_or_else(|| absent(Kind::Image, command.image.to_string()))?;
    let size = state
        .instance_types
        .get(&command.instance_type)
        .ok_or_else(|| absent(Kind::InstanceType, command.instance_type.clone()))?;
    instance_type::check(state, size, image)?;
    crate::identity::child::limits::check_type(state, command.project, &size.name)?;
    let requested_disk = command.options.and_then(|options| options.disk);
    let disk = match requested_disk {
        Some(disk) => disk.max(resize::disk_min(state, size, image)),
        None => resize::disk_of(size, image),
    };
    let size = InstanceType {
        disk,
        ..size.clone()
    };
    Ok((image.clone(), size))
}

/// Returns the OpenSSH lines of the launch's keys.
fn check_keys(state: &State, command: &LaunchInstances) -> Result<Vec<String>, Refusal> {
    if command.ssh_keys.len() > SSH_KEYS_PER_INSTANCE_MAX {
        let rule = format!("at most {SSH_KEYS_PER_INSTANCE_MAX}");
        return Err(Refusal::Invalid {
            field: "ssh_keys".to_owned(),
            rule,
        });
    }
    let line = |id| {
        state
            .ssh_keys
            .get(id)
            .filter(|key| key.project == command.project)
            .map(|key| key.public_key.clone())
            .ok_or_else(|| resource::absent::<crate::SshKey>(id))
    };
    command.ssh_keys.iter().map(line).collect()
}

fn check_names(state: &State, command: &LaunchInstances) -> Result<(), Refusal> {
    let mut new_names: BTreeSet<&Name> = BTreeSet::new();
    let mut new_ids = BTreeSet::new();
    for new in &command.instances {
        let taken = instance::by_name(state, command.project, new.name.as_str()).is_some();
        if taken || !new_names.insert(&new.name) {
            return Err(Refusal::NameTaken {
                kind: Kind::Instance,
                name: new.name.clone(),
            });
        }
        // The ledger outlives the record, and its runs must not be overwritten.
        let is_used = state.instances.get(&new.id).is_some()
            || state.usage.get(&(new.id.into(), 1)).is_some()
            || traffic::is_known(state, new.id)
            || eviction::is_owed(state, new.id);
        if is_used || !new_ids.insert(new.id) {
            return Err(Refusal::IdTaken(new.id.to_string()));
        }
    }
    Ok(())
}

/// Each host must fit all instances that this launch puts on it, and provide their devices and the
/// isolation that the project requires.
fn check_places(
    state: &State,
    command: &LaunchInstances,
    size: &InstanceType,
    isolation: Isolation,
    devices: Devices,
) -> Result<(), Refusal> {
    // An instance that releases its room begins without any, and waits for it.
    let running_size = room::is_released(state, command.project, size)
        .then(|| room::size_of(size, !size.for_containers));
    let (vcpus, memory, disk) = running_size
        .map_or((size.vcpus, size.memory, size.disk), |(.., disk)| {
            (0, Mib(0), disk)
        });
    let mut used: BTreeMap<NodeId, NodeUse> = BTreeMap::new();
    for new in &command.instances {
        let stale = |why| Refusal::StalePlacement {
            node: new.node,
            why,
        };
        let node = state
            .nodes
            .get(&new.node)
            .ok_or_else(|| stale("it is gone".to_owned()))?;
        if node.facts.isolation < isolation {
            let has = node.facts.isolation.word();
            return Err(stale(format!("its isolation is `{has}`")));
        }
        if let Some(why) = hardware::why_unsuitable(node, hardware::oldest(devices)) {
            return Err(stale(why.to_owned()));
        }
        if command.on_host_failure == HostFailurePolicy::Restore && !node.can(Ability::Restores) {
            return Err(stale("its agent is older than 0.4.0".to_owned()));
        }
        // The image is reserved once per host, however many instances go there.
        let used = used.entry(new.node).or_insert_with(|| {
            let mut used = state.node_use(new.node);
            let size = pinned::size(state, command.image);
            let image = pinned::missing(state, new.node, command.image, size);
            used.disk.0 = used.disk.0.saturating_add(image.0);
            used
        });
        if running_size
            .is_some_and(|running| !room::could_fit(node, running, size.devices.as_deref()))
        {
            return Err(stale("it is too small, or lacks the devices".to_owned()));
        }
        if let Some(why) = node.misfit(used, vcpus, memory, disk) {
            return Err(stale(why));
        }
        used.vcpus += vcpus;
        used.memory.0 += memory.0;
        used.disk.0 += disk.0;
    }
    Ok(())
}

/// Returns an instance's record, whose network, addresses, keys and groups the caller fills in.
fn new_record(
    state: &State,
    command: &LaunchInstances,
    new: &NewInstance,
    image: &Image,
    size: &InstanceType,
) -> Instance {
    Instance {
        id: new.id,
        project: command.project,
        name: new.name.clone(),
        instance_type: size.name.clone(),
        image: command.image,
        desired: DesiredState::Running,
        state: InstanceState::Pending,
        stage: InstanceStage::None,
        reason: String::new(),
        vcpus: size.vcpus,
        memory: size.memory,
        disk: size.disk,
        node: new.node,
        epoch: PlacementEpoch(1),
        network: NetworkId(0),
        address: 0,
        mac: [0; 6],
        ssh_keys: command.ssh_keys.clone(),
        authorized_keys: Vec::new(),
        ssh_host_public_key: new.ssh_host_public_key.clone(),
        user_data_sealed: command.user_data_sealed.clone(),
        labels: command.labels.clone(),
        created_at: state.time,
        state_changed_at: state.time,
        generation: 1,
        applied_generation: 0,
        reboot_count: 0,
        force: false,
        runs: 0,
        host_owes_cleanup: false,
        revision: state.index,
        user: image.spec.user.clone(),
        on_host_failure: command.on_host_failure,
        needs: command.needs.clone(),
        security_groups: Vec::new(),
        next_type: None,
        protected: command.options.is_some_and(|options| options.protected),
        expires_at: command.options.and_then(|options| options.expires_at),
        key_changes: keys::at_launch(state, command.project, image),
        scaling_group: None,
        hardware: None,
        pinned: pinned::size(state, command.image),
        media: None,
        disk_generation: None,
        behavior: command.options.and_then(|options| options.behavior),
        started_at: None,
        sleep: command.sleep_policy.clone().map(super::sleep::Sleep::with),
        mtu: uplink::current(state).guest_mtu,
        public_ipv6: None,
        failover: None,
        restored: None,
        start_priority: None,
        own_disk: None,
        ran_until_loss: false,
        stop_timeout_s: None,
        wiring: None,
        room: None,
        queued_since: None,
        resumes_memory: false,
    }
}
