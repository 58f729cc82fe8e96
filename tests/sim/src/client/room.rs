//! Client operations on types that release their memory, and on the hosts' devices. Once such types
//! exist, the other parts of the workload launch them too.

use nube_controller::placement::fleet::Hosts;
use nube_state::cluster::node::device::{self, Change, Identity, Sighting};
use nube_state::cluster::version;
use nube_state::command::{ChangeInstance, PowerAction};
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::instance_type::Devices;
use nube_state::{Command, DesiredState, Instance, InstanceType, State};
use nube_types::{Mib, ProjectId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{self, Made, TYPE, name};
use super::{settings, storage};

/// Four of these fill a host.
const QUARTER: &str = "r1.quarter";
/// Two of these fill a host.
const HALF: &str = "r1.half";
const ONE_DEVICE: &str = "g1.one";
const TWO_DEVICES: &str = "g1.two";
const DEVICE: &str = "gpu";
const DEVICES_PER_HOST: u32 = 2;
/// In nanos. A second costs a cent.
const HOURLY_PRICE: u64 = 36_000_000_000;
/// With more instances that should run, the queue would hardly ever reach a new one.
const WAITING_MAX: usize = 6;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    if version::current(state) < version::V4 {
        return None;
    }
    let is_missing = |size: &InstanceType| state.instance_types.get(&size.name).is_none();
    if let Some(size) = types().into_iter().filter(is_missing).choose(random) {
        return Some(Command::CreateInstanceType(size, HOURLY_PRICE));
    }
    let instances = state.instances_of(project, None);
    let living = instances.filter(|instance| instance.desired != DesiredState::Deleted);
    let instance = living.choose(random);
    let has_devices = state.hosts().any(|host| !host.devices.is_empty());
    let is_crowded = state.derived.waiting.len() > WAITING_MAX;
    Some(match random.random_range(0..100) {
        0..30 if !has_devices => change_device(random, state)?,
        0..5 => change_device(random, state)?,
        5..9 if !is_crowded => launch_with_devices(random, state, project, fresh)?,
        9..16 => Command::RequestSleep(project, instance?.id, Request::Sleep),
        16..22 => settings::sleep(random, instance?),
        22..28 if is_crowded => power(random, instance?, PowerAction::Stop),
        22..28 => power(random, instance?, PowerAction::Start),
        28..31 => power(random, instance?, PowerAction::Stop),
        31..34 => storage::relocate(random, state, instance?),
        34..36 => Command::ResizeInstance(ResizeInstance {
            project,
            instance: instance?.id,
            instance_type: Some(types().into_iter().choose(random)?.name),
            disk: None,
            keeps_disk: false,
        }),
        _ => return None,
    })
}

/// The turns are short, so that a run sees several of them.
fn types() -> [InstanceType; 4] {
    let size = |text: &str, memory_mib, devices: Option<Devices>| InstanceType {
        name: text.to_owned(),
        vcpus: 1,
        memory: Mib(memory_mib),
        disk: Mib(1_024),
        for_containers: false,
        disk_limits: None,
        without_nesting: false,
        bandwidth_mbit: None,
        devices: devices.map(Box::new),
        releases_memory: true,
    };
    let devices = |count, turn_s, idle_s| Devices {
        name: name(DEVICE),
        count,
        turn_s,
        idle_s,
    };
    [
        size(QUARTER, 384, None),
        size(HALF, 768, None),
        size(ONE_DEVICE, 128, Some(devices(1, Some(10), None))),
        size(TWO_DEVICES, 256, Some(devices(2, Some(20), Some(10)))),
    ]
}

/// Returns the type for a launch. The log index chooses it, so that no random number is consumed.
pub fn type_of_launch(state: &State) -> Option<&InstanceType> {
    let find = |text: &str| state.instance_types.get(&text.to_owned());
    let wanted = match state.index % 8 {
        0 => TYPE,
        1..5 => QUARTER,
        _ => HALF,
    };
    find(wanted).or_else(|| find(TYPE))
}

/// Returns the limit on devices that goes with a limit on instances, once a type has devices.
pub fn device_quota(state: &State, instances: u64) -> Option<u64> {
    let has_type = state.instance_types.get(&ONE_DEVICE.to_owned()).is_some();
    Some(instances / 4).filter(|limit| has_type && *limit > 0)
}

fn power(random: &mut StdRng, instance: &Instance, action: PowerAction) -> Command {
    Command::ChangeInstance(ChangeInstance {
        project: instance.project,
        instance: instance.id,
        action,
        force: random.random_bool(0.2),
        by_name: false,
    })
}

fn launch_with_devices(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let placement = (false, random.random_bool(0.3), None);
    let instances = (project, fresh, 1);
    let Made::Command(mut command) =
        ops::launch((state, &Hosts::default()), random, instances, placement)
    else {
        return None;
    };
    let Command::LaunchInstances(launch) = &mut *command else {
        return None;
    };
    let has_device = |host: &&nube_state::Node| device::named(host, DEVICE).next().is_some();
    let host = state.hosts().filter(has_device).choose(random)?;
    let takes_two = host.devices.len() > 1 && random.random_bool(0.4);
    let instance_type = if takes_two { TWO_DEVICES } else { ONE_DEVICE };
    instance_type.clone_into(&mut launch.instance_type);
    launch.sleep_policy = None;
    launch.instances.first_mut()?.node = host.facts.id;
    Some(*command)
}

/// Offers or withdraws a device, or records that it has vanished or is back. A vanished device still
/// works on its host, which is the worst case: a guest may have got it just before.
fn change_device(random: &mut StdRng, state: &State) -> Option<Command> {
    let host = state.hosts().choose(random)?;
    let rank = random.random_range(0..DEVICES_PER_HOST);
    let address = format!("0000:0{rank}:00.0");
    let sighting = |obstacle: &str| Sighting {
        address: address.clone(),
        obstacle: obstacle.to_owned(),
        advice: String::new(),
    };
    let mut offers = host.devices.iter();
    let change = match offers.find(|offer| offer.sighting.address == address) {
        None => {
            let identity = Identity {
                model: "10de:2204".to_owned(),
                serial: String::new(),
                rank,
                alike: DEVICES_PER_HOST,
            };
            Change::Offer(name(DEVICE), identity, sighting(""))
        }
        Some(offer) if !offer.is_usable() => Change::Observe(offer.number, sighting("")),
        Some(_) if random.random_bool(0.4) => Change::Withdraw(address),
        Some(offer) => Change::Observe(offer.number, sighting("it has vanished from its host")),
    };
    Some(Command::ChangeDevice(host.facts.id, change))
}
