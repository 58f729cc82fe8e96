//! Converts state records to API messages. Every field is set here unless it is input only.

pub mod billing;
pub mod child;
pub mod cluster;
mod image;
mod instance;
pub mod invoice;
pub mod lab;
mod network;
pub mod published_name;
mod reason;
pub mod restore;
pub mod room;
pub mod runway;
mod scaling_group;
pub mod site;
pub mod storage;
pub mod uplink;

use nube_billing::quote::Quote;
use nube_proto::v1;
use nube_state as state;
use nube_state::compute::instance::resize;
use nube_state::{DesiredState, Kind, Reason, State};
use nube_types::{Labels, Mib, Nanos, ProjectId};

pub use image::{blob, disk_format, disk_use, image, image_for, image_name, priced_image};
pub use instance::{desired, host_failure, inherited_behavior, instance, instance_state, kind};
pub use network::{
    address, address_pool, elastic_of, gateway, load_balancer, nat_gateway, network, prefix_list,
    protocol_word, route_table, security_group, subnet, subnet_of, subnet_record,
};
pub use scaling_group::{group_condition, group_member, scaling_group};

pub fn id_or_empty(id: Option<impl ToString>) -> String {
    id.map(|id| id.to_string()).unwrap_or_default()
}

/// Formats a MAC address as colon-separated hex.
#[allow(clippy::many_single_char_names, reason = "the six octets")]
pub fn mac_text(mac: [u8; 6]) -> String {
    let [a, b, c, d, e, f] = mac;
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

pub fn fingerprint(public_key: &str) -> String {
    ssh_key::PublicKey::from_openssh(public_key)
        .map(|key| key.fingerprint(ssh_key::HashAlg::Sha256).to_string())
        .unwrap_or_default()
}

fn labels(state: &State, kind: Kind, id: u64) -> Labels {
    state::label::labels_of(state, kind, id).clone()
}

/// An instance type with its current price for a project.
pub fn instance_type(
    state: &State,
    project: ProjectId,
    size: &state::InstanceType,
) -> v1::InstanceType {
    let limits = size.disk_limits.unwrap_or_default();
    let aliases = state::billing::books::current(state).type_aliases.iter();
    v1::InstanceType {
        name: size.name.clone(),
        vcpus: size.vcpus,
        memory_mib: size.memory.0,
        disk_mib: size.disk.0,
        price_nanos_per_hour: quote(state, project).hourly(&size.name, 1).0,
        price_nanos_per_month: added_monthly(state, project, &size.name, 1).0,
        disk_iops: limits.iops,
        bandwidth_mbit_per_second: size.bandwidth_mbit.unwrap_or_default(),
        disk_mib_per_second: limits.mib_per_s,
        nested_virtualization: !size.for_containers && !size.without_nesting,
        releases_memory: size.releases_memory,
        devices: size.devices.as_deref().map(room::devices),
        currency: state.prices.currency.clone(),
        kind: kind_of_type(size).into(),
        retired: state::compute::instance_type::is_retired(state, &size.name),
        aliases: aliases
            .filter(|(_, name)| **name == size.name)
            .map(|(alias, _)| alias.clone())
            .collect(),
    }
}

/// Applications use the container types.
pub fn kind_of_type(size: &state::InstanceType) -> v1::InstanceKind {
    match size.for_containers {
        true => v1::InstanceKind::Container,
        false => v1::InstanceKind::Machine,
    }
}

/// The project's prices now.
pub fn quote(state: &State, project: ProjectId) -> Quote<'_> {
    let version = state.prices.version_at(state.time);
    Quote {
        version,
        project: state::identity::child::payer(state, project),
    }
}

/// An hour of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Price {
    /// The price of its type, plus `always`.
    pub running: Nanos,
    /// The disk beyond its type's, which is billed in every state.
    pub always: Nanos,
}

pub fn price_of(state: &State, project: ProjectId, instance_type: &str, disk: Mib) -> Price {
    let quote = quote(state, project);
    let Mib(beyond) = resize::disk_beyond(state, instance_type, disk);
    let always = quote.hourly(nube_billing::DISK, beyond);
    Price {
        running: quote.hourly(instance_type, 1).saturating_add(always),
        always,
    }
}

/// What more of a resource adds to the project's month.
pub fn added_monthly(state: &State, project: ProjectId, resource: &str, size: u64) -> Nanos {
    let runs = state::billing::ledger::totals::open_runs(state, project)
        .filter(|run| run.resource == resource);
    let held = runs.map(|run| run.size).fold(0, u64::saturating_add);
    quote(state, project).monthly(resource, size, Some(held))
}

/// What storage of this size costs the project in a month, in nano-units.
fn monthly_price(state: &State, project: ProjectId, resource: &str, size: Mib) -> i64 {
    quote(state, project).monthly(resource, size.0, None).0
}

pub fn snapshot(state: &State, snapshot: &state::Snapshot) -> v1::Snapshot {
    let image = state.images.get(&snapshot.image());
    let instance = state.instances.get(&snapshot.instance);
    let undeleted = instance.filter(|instance| instance.desired != DesiredState::Deleted);
    v1::Snapshot {
        id: snapshot.id.to_string(),
        project_id: snapshot.project.to_string(),
        name: snapshot.name.to_string(),
        instance_id: snapshot.instance.to_string(),
        instance_name: undeleted.map_or_else(String::new, |instance| instance.name.to_string()),
        image_id: snapshot.image().to_string(),
        disk: image.map(|image| blob(image.spec.layer.as_ref().unwrap_or(&image.spec.disk))),
        virtual_size_bytes: image.map_or(0, |image| image.spec.virtual_size_bytes),
        created_at_ms: snapshot.created_at.0,
        revision: snapshot.revision,
        labels: labels(state, Kind::Snapshot, snapshot.id.0),
        price_nanos_per_month: image.map_or(0, |image| {
            monthly_price(
                state,
                snapshot.project,
                nube_billing::SNAPSHOT,
                image.stored(),
            )
        }),
        disk_use: image.map_or(0, |image| disk_use(image.spec.disk_use).into()),
        memory: image
            .and_then(|image| image.spec.memory.as_deref())
            .map(|memory| v1::SnapshotMemory {
                stored_bytes: memory.file.size_bytes,
                instance_type: memory.instance_type.clone(),
                pause_ms: memory.pause_ms,
                copy_problem: memory.copy_problem.clone(),
            }),
        lab_snapshot: id_or_empty(
            snapshot
                .lab
                .and_then(|id| state.labs.get(&id))
                .map(|lab| &lab.name),
        ),
    }
}

pub fn ssh_key(state: &State, key: &state::SshKey) -> v1::SshKey {
    v1::SshKey {
        labels: labels(state, Kind::SshKey, key.id.0),
        id: key.id.to_string(),
        project_id: key.project.to_string(),
        name: key.name.to_string(),
        public_key: key.public_key.clone(),
        fingerprint: key.fingerprint.clone(),
        algorithm: key.algorithm.clone(),
        created_at_ms: key.created_at.0,
        revision: key.revision,
    }
}

pub fn node(state: &State, node: &state::Node) -> v1::Node {
    let facts = &node.facts;
    let used = state.node_use(node.facts.id);
    let health = if node.reachable {
        v1::NodeState::Ready
    } else {
        v1::NodeState::Unreachable
    };
    let isolation = match facts.isolation {
        // No host reports `SharedKernel` for its VMs.
        state::Isolation::None | state::Isolation::SharedKernel => v1::IsolationClassOffered::None,
        state::Isolation::Hardware => v1::IsolationClassOffered::Hardware,
    };
    let accelerator = facts.accelerator.name();
    v1::Node {
        id: facts.id.to_string(),
        name: facts.name.to_string(),
        zone: facts.zone.clone(),
        state: health.into(),
        drained: node.drained,
        maintenance_since_ms: node
            .maintenance
            .as_ref()
            .map_or(0, |maintenance| maintenance.since.0),
        impairment: node.impairment.clone().unwrap_or_default(),
        abilities: node.facts.abilities.unwrap_or_default().numbers(),
        data_problem: id_or_empty(node.data_fault().map(|fault| fault.cause.describe(state))),
        data_marked_at_ms: node.confirmed_mark().map_or(0, |confirmed| confirmed.at.0),
        vcpus_total: facts.vcpus,
        vcpus_used: used.vcpus,
        vcpu_overcommit_percent: node.vcpu_overcommit_percent(),
        disk_overcommit_percent: node.disk_overcommit_percent(),
        sleeping_overcommit_percent: node.sleeping_overcommit_percent(),
        memory_mib_total: facts.memory.0,
        memory_mib_used: used.memory.0,
        disk_mib_total: node.disk_promised_max().0,
        disk_mib_used: used.disk.0,
        accelerator: accelerator.to_owned(),
        accelerator_reason: facts.accelerator_reason.clone(),
        isolation: isolation.into(),
        instances: used.instances,
        agent_version: facts.agent_version.clone(),
        hypervisor_version: facts.hypervisor_version.clone(),
        kernel_version: facts.kernel_version.clone(),
        drivers: facts.drivers.clone(),
        labels: node.labels(),
        boot_id: facts.boot_id.clone(),
        last_seen_at_ms: node.last_seen.0,
        revision: node.revision,
        unknown_resources: facts.unknown.clone(),
        fence_epoch: node.fence_epoch,
        fenced: node.fenced,
        evictions: used.evictions,
        devices: room::offers(state, node),
        // The rest is not in the state, so the node service adds it.
        problems: room::problems(node),
        capabilities: Vec::new(),
        overlay_address: id_or_empty(facts.overlay_address.map(std::net::Ipv4Addr::from)),
    }
}

fn quota(quota: &state::Quota) -> v1::Quota {
    v1::Quota {
        instances: quota.instances,
        vcpus: quota.vcpus,
        memory_mib: quota.memory_mib,
        disk_mib: quota.disk_mib,
        ssh_keys: quota.ssh_keys,
        images: quota.images,
        addresses: quota.addresses_max(),
        exposed_ports: quota.exposed_ports_max(),
        names: quota.names_max(),
        devices: quota.devices_max(),
        image_mib: quota.image_mib_max(),
    }
}

pub fn project(state: &State, project: &state::Project) -> v1::Project {
    let as_child = state::identity::child::get(state, project.id);
    v1::Project {
        parent_name: child::parent_name(state, project.id),
        limits: as_child.map(|record| child::limits(&record.limits)),
        child_spent_nanos: child::spent_nanos(state, project.id),
        child_state: as_child.map_or(0, |record| child::child_state(state, record).into()),
        allowance: child::allowance(state, project.id),
        id: project.id.to_string(),
        name: project.name.to_string(),
        quota: Some(quota(&project.quota)),
        used: Some(quota(&state::identity::project::used(state, project))),
        created_at_ms: project.created_at.0,
        revision: project.revision,
        labels: labels(state, Kind::Project, project.id.0),
        isolation_min: isolation(project.isolation_min).into(),
        isolation_min_binding: isolation(project.isolation_min_binding).into(),
    }
}

pub fn isolation(min: Option<state::Isolation>) -> v1::IsolationClass {
    match min {
        None | Some(state::Isolation::None) => v1::IsolationClass::None,
        Some(state::Isolation::SharedKernel) => v1::IsolationClass::SharedKernel,
        Some(state::Isolation::Hardware) => v1::IsolationClass::Hardware,
    }
}

pub fn role(role: state::AccessRole) -> v1::AccessRole {
    match role {
        state::AccessRole::Assistant => v1::AccessRole::Assistant,
        state::AccessRole::Viewer => v1::AccessRole::Viewer,
        state::AccessRole::Member => v1::AccessRole::Member,
        state::AccessRole::Operator => v1::AccessRole::Operator,
        state::AccessRole::Admin => v1::AccessRole::Admin,
    }
}

fn project_name(state: &State, id: Option<ProjectId>) -> String {
    let project = id.and_then(|id| state.projects.get(&id));
    project.map(|p| p.name.to_string()).unwrap_or_default()
}

/// With `only`, roles in other scopes are omitted.
pub fn principal(
    state: &State,
    principal: &state::Principal,
    only: Option<ProjectId>,
) -> v1::Principal {
    let kind = match principal.kind {
        state::PrincipalKind::User => v1::PrincipalKind::User,
        state::PrincipalKind::Service => v1::PrincipalKind::Service,
    };
    let bound = principal.roles.iter();
    let bound = bound.filter(|binding| only.is_none() || binding.project == only);
    let roles = bound.map(|binding| v1::RoleBinding {
        project_id: id_or_empty(binding.project),
        project_name: project_name(state, binding.project),
        role: role(binding.role).into(),
    });
    let person = state.people.get(&principal.id);
    v1::Principal {
        id: principal.id.to_string(),
        email: id_or_empty(person.map(|person| &person.email)),
        issuer: id_or_empty(person.and_then(|person| Some(&person.identity.as_ref()?.issuer))),
        totp: person.is_some_and(|person| person.totp.is_some()),
        asleep: person.is_some_and(|person| person.is_asleep(state)),
        name: principal.name.to_string(),
        kind: kind.into(),
        roles: roles.collect(),
        created_at_ms: principal.created_at.0,
        revision: principal.revision,
    }
}

/// An access key, without its secret.
pub fn access_key(state: &State, key: &state::AccessKey) -> v1::AccessKey {
    let principal = state.principals.get(&key.principal);
    v1::AccessKey {
        id: key.id.to_string(),
        principal_id: key.principal.to_string(),
        principal_name: principal.map(|p| p.name.to_string()).unwrap_or_default(),
        project_id: id_or_empty(key.project),
        project_name: project_name(state, key.project),
        role: role(key.role).into(),
        created_at_ms: key.created_at.0,
        expires_at_ms: key.expires_at.map_or(0, |end| end.0),
        revision: key.revision,
        asleep: state::identity::access_key::is_asleep(state, key),
    }
}

/// Converts an event. Tenants do not see which host or controller acted, or the address of an
/// operator or a teacher.
pub fn event(state: &State, event: &state::Event, sees_hosts: bool) -> v1::Event {
    let kind = event.actor.split('/').next().unwrap_or_default();
    let shows_actor = sees_hosts || matches!(kind, "user" | "service");
    let (actor, source) = if shows_actor {
        (
            event.actor.clone(),
            event.source.clone().unwrap_or_default(),
        )
    } else {
        (kind.to_owned(), String::new())
    };
    let source = Some(source)
        .filter(|_| sees_hosts || !is_by_staff(state, event))
        .unwrap_or_default();
    let reason = matches!(event.action.as_str(), "instance.state" | "node.state")
        .then(|| Reason::parse(&event.detail));
    let detail = match reason {
        Some(reason) if !sees_hosts => reason.without_hosts(),
        _ => event.detail.clone(),
    };
    let email = |name: Option<&str>| {
        let principal = state::identity::principal::by_name(state, name?)?;
        visible_email(state, principal, event.project, sees_hosts)
    };
    let principal_name = (event.kind == Kind::Principal).then_some(event.name.as_str());
    v1::Event {
        id: format!("{}.{}", event.index, event.ordinal),
        revision: event.index,
        time_ms: event.at.0,
        actor,
        request_id: id_or_empty(event.request.map(|id| hex::encode(id.0))),
        source,
        project_id: id_or_empty(event.project),
        action: event.action.clone(),
        resource_kind: event.kind.to_string().replace(' ', "_"),
        resource_id: event.id.clone(),
        resource_name: event.name.clone(),
        detail,
        reason_code: reason.map(reason::code).unwrap_or_default().into(),
        actor_email: id_or_empty(email(event.actor.strip_prefix("user/"))),
        resource_email: id_or_empty(email(principal_name)),
    }
}

/// Returns whether somebody who is no member of a child has acted in it, such as its teacher.
fn is_by_staff(state: &State, event: &state::Event) -> bool {
    let is_child = event
        .project
        .is_some_and(|project| state::identity::child::parent_of(state, project).is_some());
    let actor = event
        .actor
        .split_once('/')
        .and_then(|(_, name)| state::identity::principal::by_name(state, name));
    is_child && actor.is_none_or(|actor| actor.role_at(event.project).is_none())
}

/// Returns a person's e-mail address. A tenant sees only those of the project's members.
pub fn visible_email<'a>(
    state: &'a State,
    principal: &state::Principal,
    project: Option<ProjectId>,
    is_operator: bool,
) -> Option<&'a str> {
    let person = state.people.get(&principal.id)?;
    let is_member = project.is_some() && principal.role_at(project).is_some();
    (is_operator || is_member).then_some(person.email.as_str())
}

/// Converts a record for a watch stream.
pub fn object(view: &State, record: &nube_state::Watched, sees_hosts: bool) -> v1::change::Object {
    use nube_state::Watched;
    use v1::change::Object;
    match record {
        Watched::SshKey(record) => Object::SshKey(ssh_key(view, record)),
        Watched::Image(record) => Object::Image(priced_image(view, record)),
        Watched::Node(record) => Object::Node(node(view, record)),
        Watched::Instance(record) => Object::Instance(instance(view, record, sees_hosts)),
        Watched::Project(record) => Object::Project(project(view, record)),
        Watched::Principal(record) => Object::Principal(principal(view, record, None)),
        Watched::AccessKey(record) => Object::AccessKey(access_key(view, record)),
        Watched::Event(record) => Object::Event(event(view, record, sees_hosts)),
        Watched::Network(record) => Object::Network(network(view, record)),
        Watched::Subnet(record) => Object::Subnet(subnet_record(view, record)),
        Watched::SecurityGroup(record) => Object::SecurityGroup(security_group(view, record)),
        Watched::Address(record) => Object::Address(address(view, record)),
        Watched::ScalingGroup(record) => Object::ScalingGroup(scaling_group(view, record)),
        Watched::Volume(record) => Object::Volume(storage::volume(view, record, sees_hosts)),
        Watched::Backup(record) => Object::Backup(storage::backup(view, record)),
        Watched::Operation(record) => {
            Object::Operation(storage::operation(view, record, sees_hosts))
        }
        Watched::Snapshot(record) => Object::Snapshot(snapshot(view, record)),
        Watched::Gateway(record) => Object::Gateway(gateway(view, record)),
        Watched::ExposedPort(record) => Object::ExposedPort(uplink::exposed_port(view, record)),
        Watched::PublishedName(record) => {
            Object::PublishedName(published_name::published_name(view, record))
        }
        Watched::NatGateway(record) => Object::NatGateway(nat_gateway(view, record)),
        Watched::PrefixList(record) => Object::PrefixList(prefix_list(view, record)),
        Watched::Segment(record) => Object::Segment(lab::segment(view, record)),
        Watched::Lab(record) => Object::Lab(lab::lab(view, record, sees_hosts)),
        Watched::LaunchTemplate(record) => Object::LaunchTemplate(launch_template(view, record)),
        Watched::RouteTable(record) => Object::RouteTable(route_table(view, record)),
        Watched::LoadBalancer(record) => Object::LoadBalancer(load_balancer(view, record)),
    }
}

pub fn launch_template(
    state: &State,
    template: &state::compute::launch_template::LaunchTemplate,
) -> v1::LaunchTemplate {
    let latest =
        state::compute::launch_template::versions(state, template.project, template.id).last();
    v1::LaunchTemplate {
        id: template.id.to_string(),
        project_id: template.project.to_string(),
        name: template.name.to_string(),
        default_version: template.default_version,
        latest_version: latest.map_or(0, |version| version.number),
        created_at_ms: template.created_at.0,
        labels: labels(state, Kind::LaunchTemplate, template.id.0),
    }
}
