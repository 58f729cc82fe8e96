//! Client operations on labels, instance settings and SSH keys, onboarding and logouts. They are
//! drawn from the reference state, so they may be outdated when they are applied.

use nube_state::DiskFormat;
use nube_state::cluster::node::overcommit::Overcommit;
use nube_state::cluster::version;
use nube_state::command::{
    CreatePrincipal, CreateProject, LaunchOptions, OnboardProject, RebuildInstance, RevokeSshKey,
    SetLabels, UpdateInstance,
};
use nube_state::compute::hardware;
use nube_state::compute::instance::media::{Change, ChangeMedia};
use nube_state::compute::instance::sleep::Request;
use nube_state::identity::session::Session;
use nube_state::network::network;
use nube_state::{
    Command, DesiredState, Instance, InstanceState, Kind, PrincipalKind, SshKey, State,
};
use nube_types::hardware::{Choice, Devices, DiskBus};
use nube_types::sleep::Policy;
use nube_types::{
    AccessKeyId, ImageId, Labels, Mib, NetworkId, PrincipalId, ProjectId, TimestampMs,
};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::name;

/// A run converges only after the last expiry, so this is far below the time allowed for that.
const EXPIRY_MS_MAX: u64 = 10_000;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let instances = state.instances_of(project, None);
    let living = instances.filter(|instance| instance.desired != DesiredState::Deleted);
    let instance = living.choose(random);
    let keys = state.ssh_keys.iter().filter(|key| key.project == project);
    let key = keys.choose(random);
    Some(match random.random_range(0..100) {
        0..=3 => labels(random, project, (Kind::Instance, instance?.id.0)),
        4..=7 => {
            let resource = resource(random, state, project, key)?;
            labels(random, project, resource)
        }
        8..=17 => update(random, state, instance?, key, fresh),
        18..=20 => Command::RebuildInstance(RebuildInstance {
            project,
            instance: instance?.id,
            image: instance?.image,
            user_data_sealed: None,
        }),
        21..=22 => Command::RevokeSshKey(RevokeSshKey {
            project,
            id: key?.id,
            public_key: key?.public_key.clone(),
            fingerprint: key?.fingerprint.clone(),
        }),
        28..=35 => media(random, state, instance?)?,
        36..=43 if version::current(state) >= version::SLEEP => sleep(random, instance?),
        23 => onboard(random, fresh),
        27 => Command::RevealAwsSecret(state.access_keys.iter().choose(random)?.id),
        24..=26 => {
            let key = state.access_keys.iter().choose(random)?;
            let mut session = Session::new(state, key, random.random());
            session.expires_at = soon(random, state);
            Command::EndSession(key.id, session)
        }
        _ => return None,
    })
}

pub fn launch_options(random: &mut StdRng, state: &State) -> Option<LaunchOptions> {
    let mut options = LaunchOptions::default();
    match random.random_range(0..12) {
        0 => options.disk = Some(Mib(1_280)),
        1 => options.protected = true,
        2 => options.expires_at = Some(soon(random, state)),
        3 if version::current(state) >= version::HARDWARE => {
            options.devices = Some(Devices::default().with(devices(random)));
        }
        _ => return None,
    }
    Some(options)
}

/// A third of all launches and updates have one. It depends on the log index, so it needs no draw.
pub fn sleep_policy(state: &State) -> Option<Policy> {
    (version::current(state) >= version::SLEEP && state.index.is_multiple_of(3)).then(|| Policy {
        after_seconds: Some(10),
        ..Policy::default()
    })
}

pub(super) fn sleep(random: &mut StdRng, instance: &Instance) -> Command {
    let ask = |request| Command::RequestSleep(instance.project, instance.id, request);
    match random.random_range(0..8) {
        0 => {
            let sleeping = Some(100 * random.random_range(1..=3_u32));
            Command::SetNodeOvercommit(
                instance.node,
                Overcommit {
                    vcpus: None,
                    disk: None,
                    sleeping,
                },
            )
        }
        1 => ask(Request::SleepUntilWoken),
        2..=4 => ask(Request::Sleep),
        _ => ask(Request::Wake),
    }
}

/// Registers a disc and a rescue system first.
fn media(random: &mut StdRng, state: &State, instance: &Instance) -> Option<Command> {
    let project = instance.project;
    let is_disc = random.random_bool(0.6);
    let wanted = if is_disc { "disc" } else { "rescue" };
    let Some(image) = nube_state::storage::image::find(state, project, wanted) else {
        let mut image = state.images.get(&instance.image)?.spec.clone();
        (image.id, image.project, image.name) = (ImageId(random.random()), project, name(wanted));
        (image.clones_of, image.layer, image.virtual_size_bytes) = (None, None, 1 << 20);
        image.kernel = (!is_disc).then(|| image.disk.clone());
        image.initrd.clone_from(&image.kernel);
        image.disk_format = if is_disc {
            DiskFormat::Cd
        } else {
            DiskFormat::Raw
        };
        return Some(Command::RegisterImage(image));
    };
    let drive = random.random_range(0..=2);
    let change = match is_disc {
        _ if instance.rescue().is_some() => Change::Unrescue,
        false => Change::Rescue(image.id),
        true if instance.discs() == [None; 2] => Change::Insert(drive, image.id),
        true if random.random() => Change::Boot(drive),
        true => Change::Eject(drive),
    };
    Some(Command::ChangeMedia(ChangeMedia {
        project,
        instance: instance.id,
        change,
        force: random.random(),
    }))
}

fn devices(random: &mut StdRng) -> Choice {
    Choice {
        disk_bus: DiskBus::ALL.iter().copied().choose(random),
        ..Choice::default()
    }
}

fn soon(random: &mut StdRng, state: &State) -> TimestampMs {
    TimestampMs(state.time.0 + random.random_range(1..EXPIRY_MS_MAX))
}

fn resource(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    key: Option<&SshKey>,
) -> Option<(Kind, u64)> {
    let network = network::default_of(state, project)?.id.0;
    let image = nube_state::storage::image::of_project(state, project).next();
    Some(match random.random_range(0..6) {
        0 => (Kind::Project, project.0),
        1 => (Kind::SecurityGroup, project.0),
        2 => (Kind::Network, network),
        3 => (Kind::Subnet, network),
        4 => (Kind::SshKey, key?.id.0),
        _ => (Kind::Image, image?.id.0),
    })
}

fn labels(random: &mut StdRng, project: ProjectId, (kind, id): (Kind, u64)) -> Command {
    let mut word = || ["a", "b", "c"][random.random_range(0..3_usize)].to_owned();
    Command::SetLabels(SetLabels {
        project,
        kind,
        id,
        set: Labels::from([(word(), word())]),
        remove: vec![word()],
        if_revision: None,
    })
}

fn update(
    random: &mut StdRng,
    state: &State,
    instance: &Instance,
    key: Option<&SshKey>,
    fresh: &str,
) -> Command {
    let mut command = UpdateInstance {
        project: instance.project,
        instance: instance.id,
        name: None,
        protected: None,
        expires_at: None,
        add_keys: Vec::new(),
        remove_keys: Vec::new(),
        force: random.random_bool(0.7),
        if_revision: random.random_bool(0.2).then_some(instance.revision),
        user_data_sealed: (instance.state == InstanceState::Stopped).then(Vec::new),
        hardware: (instance.state == InstanceState::Stopped).then(|| hardware::Change {
            version: Some(u32::MAX),
            devices: devices(random),
        }),
        behavior: None,
        sleep_policy: None,
        on_host_failure: None,
        restore_delay_s: None,
        start_priority: None,
        stop_timeout_s: None,
    };
    match random.random_range(0..8) {
        // Clients forget an instance once they have tried to delete it, so let it expire.
        _ if instance.protected => {
            command.protected = Some(false);
            command.expires_at = Some(soon(random, state));
        }
        0 => command.name = Some(name(fresh)),
        1 => command.protected = Some(true),
        2 => command.expires_at = Some(soon(random, state)),
        3 if instance.expires_at.is_some() => command.expires_at = Some(TimestampMs(0)),
        4 => command.remove_keys.clone_from(&instance.ssh_keys),
        _ => command.add_keys.extend(key.map(|key| key.id)),
    }
    command.sleep_policy = sleep_policy(state);
    Command::UpdateInstance(command)
}

/// Clients do not use the new project.
fn onboard(random: &mut StdRng, fresh: &str) -> Command {
    // A taken user name refuses the command after its first step.
    let user = if random.random_bool(0.5) {
        fresh
    } else {
        "alice"
    };
    Command::OnboardProject(Box::new(OnboardProject {
        project: CreateProject {
            id: ProjectId(random.random()),
            name: name(fresh),
            network: NetworkId(random.random()),
            quota: None,
        },
        user: CreatePrincipal {
            id: PrincipalId(random.random()),
            name: name(user),
            kind: PrincipalKind::User,
        },
        key: AccessKeyId(random.random()),
        secret_hash: random.random(),
        ttl_ms: None,
        made_with: None,
    }))
}
