//! Client operations and their translation into commands. Sizes, quota and placement are resolved
//! as in the API, with the same code where it can be called on its own.

use nube_controller::placement;
use nube_controller::placement::fleet::Hosts;
use nube_scheduler::{Driver, Isolation, Strategy};
use nube_state::cluster::operator::{self, RevokeOperatorCertificates};
use nube_state::command::{
    ChangeInstance, CreateProject, ImportSshKey, LaunchInstances, LaunchOptions, NewInstance,
    PowerAction, RegisterImage,
};
use nube_state::compute::instance::HostFailurePolicy;
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::identity::project;
use nube_state::{
    Blob, Command, Datasource, DiskFormat, DiskUse, Firmware, InstanceState, Outcome, Quota, State,
};
use nube_types::{ImageId, InstanceId, Labels, Mib, Name, NetworkId, ProjectId, SshKeyId};
use rand::Rng;
use rand::rngs::StdRng;

use super::networks::Port;
use super::{Known, room, settings};
use crate::controller::leader::PROJECT;

/// The instance type of launches, unless there are types that release their memory.
pub(super) const TYPE: &str = "n1.micro";
/// The other type that instances may get.
pub(super) const LARGER: &str = "n1.small";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    CreateProject {
        name: String,
    },
    /// Refused while anything is in the project.
    DeleteProject {
        project: ProjectId,
    },
    /// Sets the instance limit.
    SetQuota {
        project: ProjectId,
        instances: u64,
    },
    GetQuota {
        project: ProjectId,
    },
    ImportKey {
        project: ProjectId,
        name: String,
    },
    RegisterImage {
        project: ProjectId,
        name: String,
    },
    Launch {
        project: ProjectId,
        name: String,
        count: u32,
        pack: bool,
        replace: bool,
        options: Option<LaunchOptions>,
        port: Option<Port>,
    },
    Change {
        project: ProjectId,
        instance: InstanceId,
        action: PowerAction,
        force: bool,
    },
    /// Changes the type, and optionally grows the disk.
    Resize {
        project: ProjectId,
        instance: InstanceId,
        instance_type: &'static str,
        grows: bool,
    },
    /// Revokes all operator certificates, with an access key or a newly renewed certificate.
    RevokeCertificates {
        with_certificate: bool,
    },
    List {
        project: ProjectId,
    },
    /// A command that a part of the workload has drawn.
    Prepared(Box<Command>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The limit; `None` if the project is gone.
    Quota(ProjectId, Option<u64>),
    /// The instances that are not deleted.
    Instances(ProjectId, Vec<InstanceId>),
}

pub enum Made {
    Command(Box<Command>),
    /// The API refuses the request. The text names the coverage counter.
    Refused(&'static str),
}

impl Known {
    pub fn made(&mut self, op: &Op, outcome: &Outcome) {
        match (op, outcome) {
            (Op::Launch { project, .. }, Outcome::Instances(ids)) => {
                self.instances.extend(ids.iter().map(|id| (*project, *id)));
            }
            (Op::CreateProject { .. }, Outcome::Project(id)) => self.projects.push(*id),
            (Op::DeleteProject { project }, _) => self.projects.retain(|id| id != project),
            _ => {}
        }
    }

    pub fn learn(&mut self, value: &Value) {
        if let Value::Instances(project, ids) = value {
            self.instances
                .retain(|(owner, id)| owner != project || ids.contains(id));
        }
    }
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text).expect("simulated names are valid")
}

impl Op {
    /// The project in which the request id must be unique.
    pub fn project(&self) -> ProjectId {
        match self {
            Self::CreateProject { .. } | Self::RevokeCertificates { .. } | Self::Prepared(_) => {
                PROJECT
            }
            Self::DeleteProject { project }
            | Self::SetQuota { project, .. }
            | Self::GetQuota { project }
            | Self::ImportKey { project, .. }
            | Self::RegisterImage { project, .. }
            | Self::Launch { project, .. }
            | Self::Change { project, .. }
            | Self::Resize { project, .. }
            | Self::List { project } => *project,
        }
    }

    /// A hash of the parameters, like the one that the API computes for idempotency.
    pub fn parameters(&self) -> [u8; 16] {
        let mut hash = [0; 16];
        hash.copy_from_slice(&blake3::hash(format!("{self:?}").as_bytes()).as_bytes()[..16]);
        hash
    }

    pub fn is_read(&self) -> bool {
        matches!(self, Self::GetQuota { .. } | Self::List { .. })
    }

    /// The result of a read; `None` for a mutation.
    pub fn read(&self, state: &State) -> Option<Value> {
        match self {
            Self::GetQuota { project } => {
                let quota = state.projects.get(project).map(|p| p.quota.instances);
                Some(Value::Quota(*project, quota))
            }
            Self::List { project } => {
                let of = state.instances_of(*project, None);
                let alive = of.filter(|i| i.state != InstanceState::Deleted);
                Some(Value::Instances(*project, alive.map(|i| i.id).collect()))
            }
            _ => None,
        }
    }

    /// The command for a mutation, based on a view of the state.
    pub fn command(&self, state: &State, hosts: &Hosts, random: &mut StdRng) -> Made {
        let command = match self {
            Self::GetQuota { .. } | Self::List { .. } => return Made::Refused("a read"),
            Self::Prepared(command) => return Made::Command(command.clone()),
            Self::CreateProject { name: text } => Command::CreateProject(CreateProject {
                id: ProjectId(random.random()),
                name: name(text),
                network: NetworkId(random.random()),
                quota: None,
            }),
            Self::RevokeCertificates { with_certificate } => {
                let except =
                    with_certificate.then(|| operator::next_number(state, random.random()));
                Command::RevokeOperatorCertificates(RevokeOperatorCertificates { except })
            }
            Self::DeleteProject { project } => Command::DeleteProject(*project),
            Self::SetQuota { project, instances } => {
                let quota = Quota {
                    instances: *instances,
                    devices: room::device_quota(state, *instances),
                    ..Quota::DEFAULT
                };
                Command::SetProjectQuota(*project, quota)
            }
            Self::ImportKey { project, name } => key(*project, name, random),
            Self::RegisterImage { project, name } => image(*project, name, random),
            Self::Launch {
                project,
                name,
                count,
                pack,
                replace,
                options,
                port,
            } => {
                let how = (*pack, *replace, *options);
                let command = launch((state, hosts), random, (*project, name, *count), how);
                return port
                    .iter()
                    .fold(command, |command, port| port.apply(command));
            }
            Self::Change {
                project,
                instance,
                action,
                force,
            } => Command::ChangeInstance(ChangeInstance {
                project: *project,
                instance: *instance,
                action: *action,
                force: *force,
                by_name: false,
            }),
            Self::Resize {
                project,
                instance,
                instance_type,
                grows,
            } => resize(state, (*project, *instance), instance_type, *grows),
        };
        Made::Command(Box::new(command))
    }
}

fn resize(
    state: &State,
    (project, instance): (ProjectId, InstanceId),
    instance_type: &str,
    grows: bool,
) -> Command {
    let existing = state.instances.get(&instance).filter(|_| grows);
    Command::ResizeInstance(ResizeInstance {
        project,
        instance,
        instance_type: Some(instance_type.to_owned()),
        disk: existing.map(|existing| Mib(existing.disk.0 + 256)),
        keeps_disk: false,
    })
}

fn key(project: ProjectId, text: &str, random: &mut StdRng) -> Command {
    Command::ImportSshKey(ImportSshKey {
        added_by: None,
        project,
        id: SshKeyId(random.random()),
        name: name(text),
        // Agents accept only base64 text.
        public_key: format!("ssh-ed25519 {}", text.replace('-', "+")),
        fingerprint: format!("SHA256:{project}/{text}"),
        algorithm: "ssh-ed25519".to_owned(),
        allow_duplicate: false,
    })
}

fn image(project: ProjectId, text: &str, random: &mut StdRng) -> Command {
    Command::RegisterImage(RegisterImage {
        project,
        id: ImageId(random.random()),
        name: name(text),
        version: "1".to_owned(),
        architecture: "x86_64".to_owned(),
        user: "debian".to_owned(),
        disk: Blob {
            sha256: random.random(),
            size_bytes: 1 << 20,
        },
        disk_format: DiskFormat::Qcow2,
        virtual_size_bytes: 64 << 20,
        kernel: None,
        initrd: None,
        cmdline: String::new(),
        memory_min: Mib(64),
        disk_min: Mib(64),
        datasource: Datasource::Seed,
        clones_of: None,
        firmware: Firmware::Bios,
        exposed_ports: Vec::new(),
        layer: None,
        hints: random
            .random_bool(0.5)
            .then_some(nube_state::storage::image::Hints {
                keeps_interface_name: false,
                memory: Mib(512),
                vcpus: 2,
                user_data: Some(nube_state::storage::image::UserDataSupport::CloudInit),
            }),
        disk_use: DiskUse::Unknown,
        boot: None,
        memory: None,
    })
}

fn strategy(pack: bool) -> Strategy {
    match pack {
        true => Strategy::Pack,
        false => Strategy::Spread,
    }
}

fn policy(replace: bool) -> HostFailurePolicy {
    match replace {
        true => HostFailurePolicy::Replace,
        false => HostFailurePolicy::Keep,
    }
}

fn request_for(size: &nube_state::InstanceType, pack: bool) -> nube_scheduler::Request {
    // An instance that releases its room needs only its disk, and waits for the rest.
    let (vcpus, memory) = match size.releases_memory {
        true => (0, Mib(0)),
        false => (size.vcpus, size.memory),
    };
    nube_scheduler::Request {
        vcpus,
        memory,
        disk: size.disk,
        accelerator: None,
        isolation: Isolation::None,
        zone: None,
        driver: Driver::Qemu,
        strategy: strategy(pack),
    }
}

pub(super) fn launch(
    (state, hosts): (&State, &Hosts),
    random: &mut StdRng,
    (owner, base, count): (ProjectId, &str, u32),
    (pack, replace, options): (bool, bool, Option<LaunchOptions>),
) -> Made {
    let size = room::type_of_launch(state);
    let image = nube_state::storage::image::of_project(state, owner).next();
    let (Some(size), Some(image)) = (size, image) else {
        return Made::Refused("a launch without an image");
    };
    let rows = project::quota_rows(state, owner, size, count.into());
    if rows.iter().any(|row| !row.fits()) {
        return Made::Refused("a launch was refused for quota");
    }
    let request = request_for(size, pack);
    let mut kept = hosts.at(state);
    let fleet = &mut kept.fleet;
    fleet.start_group();
    let mut instances = Vec::new();
    for n in 0..count {
        let Some((node, score)) = fleet.place(&request) else {
            break;
        };
        fleet.reserve(node, &request);
        let why = placement::winner(state, &request, node, score.total());
        instances.push(NewInstance {
            id: InstanceId(random.random()),
            name: name(&format!("{base}-{n}")),
            node,
            ssh_host_public_key: format!("ssh-ed25519 {base}-{n}"),
            explanation: Some(placement::kept(why)),
        });
    }
    for instance in &instances {
        fleet.release(instance.node, &request);
    }
    if instances.len() < count as usize {
        return Made::Refused("a launch was refused for capacity");
    }
    let command = Command::LaunchInstances(LaunchInstances {
        project: owner,
        instance_type: size.name.clone(),
        image: image.id,
        ssh_keys: Vec::new(),
        user_data_sealed: Vec::new(),
        labels: Labels::new(),
        instances,
        if_revision: None,
        on_host_failure: policy(replace),
        needs: placement::needs(&request),
        network: None,
        subnet: None,
        address: None,
        security_groups: Vec::new(),
        image_named: None,
        options,
        expose: None,
        sleep_policy: settings::sleep_policy(state),
        new_volumes: None,
        segments: None,
    });
    Made::Command(Box::new(command))
}
