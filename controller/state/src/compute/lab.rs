//! Labs: several servers with the segments between them, which are made and changed as a whole.
//!
//! A lab stores its *definition*. Its *members* are the instances that were launched for the servers
//! of that definition. A student's lab has no definition of its own, and follows that of its class.

pub mod aside;
pub mod change;
pub mod settings;
pub mod together;

use minicbor::bytes::{ByteArray, ByteVec};
use minicbor::{Decode, Encode};
use nube_types::net::Ipv4Prefix;
use nube_types::{ImageId, LabId, Name, NetworkId, ProjectId, TimestampMs};

use crate::InstanceType;
use crate::compute::instance::resize;
use crate::identity::child;
use crate::identity::project::Quota;
use crate::network::segment::wiring::Naming;
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::{Instance, Kind, Refusal, State};

/// The name of a student's copy of the class's lab.
pub const OF_CLASS: &str = "lab";

/// The name of the network that a project's labs share.
pub const NETWORK: &str = "labs";
/// Many exercises use 10.0.0.0/24, which would collide with the default network. Hardly any
/// exercise uses this range.
pub const NETWORK_RANGE: Ipv4Prefix = Ipv4Prefix::fixed([172, 30, 252, 0], 22);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Lab {
    #[n(0)]
    pub id: LabId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    /// The value is `None` for a student's copy.
    #[n(4)]
    pub own_definition: Option<Definition>,
    #[n(5)]
    pub created_at: TimestampMs,
    #[n(6)]
    pub revision: u64,
    /// When the class's last reset of it, or the last undo, began.
    #[n(7)]
    pub reset_at: Option<TimestampMs>,
}

owned_resource!(Lab, LabId, by_name: by_name, refers: references);

fn references(lab: &Lab) -> Vec<Reference> {
    let servers = lab
        .own_definition
        .iter()
        .flat_map(|definition| &definition.servers);
    let snapshots = servers.clone().filter(|server| server.is_snapshot);
    let snapshots =
        snapshots.map(|server| OnDelete::Blocks.reference_to(Kind::Snapshot, server.image.0));
    let images = std::collections::BTreeSet::from_iter(servers.map(|server| server.image));
    let images = images
        .into_iter()
        .map(|id| OnDelete::Guards.reference_to(Kind::Image, id.0));
    images
        .chain(snapshots)
        .chain([OnDelete::Blocks.reference_to(Kind::Network, lab.network.0)])
        .collect()
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Definition {
    /// There is at least one, and they are ordered by name.
    #[n(0)]
    pub servers: Vec<Server>,
    /// The lab sleeps when all of its servers have been idle for this long.
    #[n(1)]
    pub idle_sleep_s: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Server {
    #[n(0)]
    pub name: Name,
    #[n(1)]
    pub image: ImageId,
    #[n(2)]
    pub instance_type: String,
    #[n(3)]
    pub links: Vec<Link>,
    #[n(4)]
    pub is_confined: bool,
    #[n(5)]
    pub naming: Naming,
    /// A script that installs the server's files and its start script, encrypted for the lab's project.
    #[n(6)]
    pub user_data_sealed: ByteVec,
    /// A hash of all that a reset gives the server.
    #[n(7)]
    pub digest: u64,
    /// The image is that of a snapshot, whose memory the server resumes if it has any.
    #[cbor(n(8), skip_if = "std::ops::Not::not")]
    pub is_snapshot: bool,
}

/// A further interface in a definition.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Link {
    /// The segment's name within the lab.
    #[n(0)]
    pub segment: Name,
    #[n(1)]
    pub fixed_mac: Option<ByteArray<6>>,
}

/// An instance's place in its lab.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Member {
    #[n(0)]
    pub lab: LabId,
    #[n(1)]
    pub server: Name,
    /// The [`Server::digest`] from which its disk was made.
    #[n(2)]
    pub digest: u64,
    /// A reset has stopped it, because the lab no longer has it. It starts only by its own name.
    #[n(3)]
    pub is_aside: bool,
    /// When it was launched, set aside or brought back.
    #[n(4)]
    pub since: TimestampMs,
    /// The largest sizes that definitions have given it. What its user has added does not count.
    #[n(5)]
    pub granted: Quota,
}

impl Instance {
    pub fn is_aside(&self) -> bool {
        self.member().is_some_and(|member| member.is_aside)
    }

    pub fn member(&self) -> Option<&Member> {
        self.wiring.as_ref()?.member.as_ref()
    }

    /// Returns the guest's host name. A lab's server has its name in the lab, if that can be one.
    pub fn hostname(&self) -> Name {
        let in_lab = self
            .member()
            .and_then(|member| Name::new(&host_label(&member.server)).ok());
        in_lab.unwrap_or_else(|| self.name.clone())
    }
}

impl Server {
    /// Returns its type, with the disk that its image needs.
    pub fn size(&self, state: &State) -> Result<InstanceType, Refusal> {
        let size = state.instance_types.get(&self.instance_type);
        let size =
            size.ok_or_else(|| Refusal::not_found(Kind::InstanceType, &self.instance_type))?;
        let image = crate::resource::get::<crate::Image>(state, &self.image)?;
        Ok(InstanceType {
            disk: resize::disk_of(size, image),
            ..size.clone()
        })
    }
}

impl Definition {
    pub fn server(&self, name: &str) -> Option<&Server> {
        self.servers
            .iter()
            .find(|server| server.name.as_str() == name)
    }

    pub fn segments(&self) -> std::collections::BTreeSet<&Name> {
        let links = self.servers.iter().flat_map(|server| &server.links);
        links.map(|link| &link.segment).collect()
    }
}

impl Lab {
    /// Returns the definition, and the project for which its user-data is encrypted.
    pub fn definition<'a>(
        &'a self,
        state: &'a State,
    ) -> Result<(&'a Definition, ProjectId), Refusal> {
        let source = match self.own_definition {
            Some(_) => Some(self),
            None => of_seat(state, self.project),
        };
        let definition =
            source.and_then(|source| Some((source.own_definition.as_ref()?, source.project)));
        definition.ok_or_else(|| {
            Refusal::conflict(Kind::Lab, &self.name, "has lost its class; delete it")
        })
    }

    /// Returns the name of the instance for one of its servers.
    pub fn instance_name(&self, server: &Name) -> String {
        format!("{}-{}", self.name, host_label(server))
    }

    /// Returns the project's name for one of its segments.
    pub fn segment_name(&self, segment: &Name) -> String {
        format!("{}.{segment}", self.name)
    }
}

/// Returns a server's name as it appears in a host name.
pub fn host_label(server: &Name) -> String {
    let label = server
        .as_str()
        .to_ascii_lowercase()
        .replace(['_', '.'], "-");
    label.trim_matches('-').to_owned()
}

/// Returns the project's labs in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Lab> {
    let keys = (project, LabId(0))..=(project, LabId(u64::MAX));
    let ids = state.derived.network.labs.range(keys);
    ids.filter_map(|(_, id)| state.labs.get(id))
}

pub fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Lab> {
    of_project(state, project).find(|lab| lab.name.as_str() == name)
}

/// Returns the parent's lab of which this project's class gives it a copy.
pub fn of_seat(state: &State, project: ProjectId) -> Option<&Lab> {
    state
        .labs
        .get(&child::get(state, project)?.seat.as_ref()?.lab?)
}

/// Returns the project's copy of its class's lab.
pub fn copy_in(state: &State, project: ProjectId) -> Option<&Lab> {
    of_project(state, project).find(|lab| lab.own_definition.is_none())
}

/// Returns the members that are not being deleted, with their servers' names and ordered by those.
pub fn members(state: &State, id: LabId) -> Vec<(&str, &Instance)> {
    let instances = state.instances.blocking((Kind::Lab, id.0));
    let named =
        instances.filter_map(|instance| Some((instance.member()?.server.as_str(), instance)));
    let mut members = Vec::from_iter(named);
    members.sort_by_key(|(name, _)| *name);
    members
}

/// Returns the servers of the definition that have no member.
pub fn missing<'a>(state: &State, id: LabId, definition: &'a Definition) -> Vec<&'a Server> {
    let members = members(state, id);
    let is_missing = |server: &&Server| {
        members
            .iter()
            .all(|(name, _)| *name != server.name.as_str())
    };
    definition.servers.iter().filter(is_missing).collect()
}
