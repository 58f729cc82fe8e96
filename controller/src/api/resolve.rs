//! Resolves names and ids to records. A resource of another project gives the same error as one
//! that does not exist.

use std::net::Ipv4Addr;
use std::str::FromStr;

use nube_state::network::{address, network, security_group};
use nube_state::storage::image;
use nube_state::{
    Address, Image, Instance, Kind, LoadBalancer, Network, Node, Principal, Project, Resource,
    SecurityGroup, SshKey, State,
};
use nube_types::{AddressId, NetworkId, ProjectId, SecurityGroupId, SubnetId};
use tonic::Status;

use crate::auth;
use crate::auth::Caller;
use crate::wire::status::{invalid, not_found, precondition};

pub fn required(field: &str, reference: &str) -> Result<(), Status> {
    if reference.is_empty() {
        return Err(invalid(field, "required: a name or an id"));
    }
    Ok(())
}

/// Finds a record of the project. An id also matches a recently deleted record, but a name matches
/// only live ones.
pub fn owned<'a, N: Resource<Key: FromStr>>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a N, Status> {
    find(state, Some(project), reference)
}

/// Parses the id of a resource that has no name.
pub fn id<I: FromStr>(kind: Kind, reference: &str) -> Result<I, Status> {
    if reference.is_empty() {
        return Err(invalid(kind.word(), "required: an id"));
    }
    reference.parse().map_err(|_| not_found(kind, reference))
}

/// Looks up a record without checking its owner, so the id must not come from a request.
pub fn by_id<N: Resource>(state: &State, id: N::Key) -> Result<&N, Status> {
    let record = N::table(state).get(&id);
    record.ok_or_else(|| not_found(N::KIND, &id.to_string()))
}

/// `owner` is `None` for a record that belongs to no project, such as a node.
fn find<'a, N: Resource<Key: FromStr>>(
    state: &'a State,
    owner: Option<ProjectId>,
    reference: &str,
) -> Result<&'a N, Status> {
    required(N::KIND.word(), reference)?;
    N::resolve(state, owner, reference).ok_or_else(|| not_found(N::KIND, reference))
}

pub fn instance<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a Instance, Status> {
    owned(state, project, reference)
}

/// An image that the project may launch: its own, a shared one or a public one.
pub fn image<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a Image, Status> {
    required("image", reference)?;
    let image = image::find(state, project, &image_reference(reference));
    image.ok_or_else(|| not_found(Kind::Image, reference))
}

/// Docker's `NAME:TAG` means `NAME@TAG`, and `NAME:latest` the newest version.
pub fn image_reference(reference: &str) -> String {
    match reference
        .split_once(':')
        .filter(|(name, _)| !name.contains('@'))
    {
        Some((name, "latest")) => name.to_owned(),
        Some((name, tag)) => format!("{name}@{tag}"),
        None => reference.to_owned(),
    }
}

/// An image that the project owns. Images of other projects can only be launched.
pub fn own_image<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a Image, Status> {
    let image = image(state, project, reference)?;
    if image.spec.project != project {
        let name = image.name();
        let text = format!("image `{name}` is another project's: you can only launch it");
        return Err(precondition("NOT_OWN", text));
    }
    Ok(image)
}

pub fn ssh_key<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a SshKey, Status> {
    owned(state, project, reference)
}

pub fn load_balancer<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a LoadBalancer, Status> {
    owned(state, project, reference)
}

pub fn node<'a>(state: &'a State, reference: &str) -> Result<&'a Node, Status> {
    find(state, None, reference)
}

pub fn project<'a>(state: &'a State, reference: &str) -> Result<&'a Project, Status> {
    required("project", reference)?;
    auth::find_project(state, reference).ok_or_else(|| not_found(Kind::Project, reference))
}

/// Finds a project that the caller may see.
pub fn project_of<'a>(
    state: &'a State,
    caller: &Caller,
    reference: &str,
) -> Result<&'a Project, Status> {
    let project = project(state, reference)?;
    let is_own_child = caller.project_role == Some(nube_state::AccessRole::Admin)
        && nube_state::identity::child::parent_of(state, project.id) == Some(caller.project);
    if !caller.sees_all_projects() && project.id != caller.project && !is_own_child {
        return Err(not_found(Kind::Project, reference));
    }
    Ok(project)
}

pub fn principal<'a>(state: &'a State, reference: &str) -> Result<&'a Principal, Status> {
    find(state, None, reference)
}

/// An empty reference means the default network.
pub fn network<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a Network, Status> {
    let network = match reference.parse::<NetworkId>() {
        Ok(id) => state
            .networks
            .get(&id)
            .filter(|network| network.project == project),
        Err(_) if reference.is_empty() => network::default_of(state, project),
        Err(_) => network::by_name(state, project, reference),
    };
    network.ok_or_else(|| not_found(Kind::Network, reference))
}

/// Like [`network()`], but an empty reference is an error.
pub fn named_network<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a Network, Status> {
    required("network", reference)?;
    network(state, project, reference)
}

/// By id, or by name within a network. Returns the id of its network as well.
pub fn subnet(
    state: &State,
    project: ProjectId,
    within: &str,
    reference: &str,
) -> Result<(NetworkId, network::SubnetView), Status> {
    required("subnet", reference)?;
    let absent = || not_found(Kind::Subnet, reference);
    let (network_id, id) = match reference.parse::<SubnetId>() {
        Ok(id) => {
            let network_id = match state.subnets.get(&id) {
                Some(subnet) => subnet.network,
                // A network's first subnet has no record of its own. Its id has the digits of
                // the network's.
                None => NetworkId(id.0),
            };
            (network_id, Some(id))
        }
        Err(_) => (network(state, project, within)?.id, None),
    };
    let owner = state
        .networks
        .get(&network_id)
        .filter(|network| network.project == project)
        .ok_or_else(absent)?;
    // A subnet given by id must also be in the network that `within` names, if it names one.
    if id.is_some() && !within.is_empty() && network(state, project, within)?.id != owner.id {
        return Err(absent());
    }
    let wanted = |subnet: &network::SubnetView| match id {
        Some(id) => subnet.id == id,
        None => subnet.name == reference,
    };
    let subnet = network::subnets(state, owner.id).into_iter().find(wanted);
    Ok((owner.id, subnet.ok_or_else(absent)?))
}

pub fn security_group(
    state: &State,
    project: ProjectId,
    field: &str,
    reference: &str,
) -> Result<SecurityGroup, Status> {
    required(field, reference)?;
    let group = match reference.parse::<SecurityGroupId>() {
        Ok(id) => security_group::find(state, project, id),
        Err(_) => security_group::of_project(state, project)
            .into_iter()
            .find(|group| group.name.as_str() == reference),
    };
    group.ok_or_else(|| not_found(Kind::SecurityGroup, reference))
}

/// By id, name, or the address itself.
pub fn address<'a>(
    state: &'a State,
    project: ProjectId,
    field: &str,
    reference: &str,
) -> Result<&'a Address, Status> {
    required(field, reference)?;
    let mut addresses = address::of_project(state, project);
    let elastic = if let Ok(id) = reference.parse::<AddressId>() {
        addresses.find(|held| held.id == id)
    } else if let Ok(address) = reference.parse::<Ipv4Addr>() {
        addresses.find(|held| held.address == address.to_bits())
    } else {
        addresses.find(|held| held.name.as_str() == reference)
    };
    elastic.ok_or_else(|| not_found(Kind::Address, reference))
}
