//! Published names: DNS names that the proxy leads to a port of an instance or a load balancer.
//! A name ends with its target. Its `claim` outlives it, and `check` keeps its certificate current.

pub mod check;
pub mod claim;
pub mod options;

use imbl::OrdSet;
use minicbor::{Decode, Encode};
use nube_types::hostname::{self, LABEL_BYTES_MAX};
use nube_types::limits::NAMES_PER_NETWORK_MAX;
use nube_types::{InstanceId, Name, NetworkId, ProjectId, PublishedNameId, TimestampMs};

use self::options::{Options, OptionsChange};
use crate::billing::budget;
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::identity::project;
use crate::network::exposed_port::{self, Service};
use crate::network::network;
use crate::network::proxy::{self, Settings};
use crate::network::uplink::Entry;
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::storage::volume::mark;
use crate::table::tally;
use crate::{AddressTarget, Kind, Outcome, Refusal, State, label, resource};

/// A longer project name is cut, which leaves at least 22 characters for the first part of a label.
const PROJECT_BYTES_MAX: usize = 40;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PublishedName {
    #[n(0)]
    pub id: PublishedNameId,
    #[n(1)]
    pub project: ProjectId,
    /// The whole DNS name, which is unique in the cluster.
    #[n(2)]
    pub name: String,
    #[n(3)]
    pub network: NetworkId,
    #[n(4)]
    pub target: AddressTarget,
    #[n(5)]
    pub port: u16,
    #[n(6)]
    pub created_at: TimestampMs,
    #[n(7)]
    pub revision: u64,
    /// `None` stands for the defaults.
    #[n(8)]
    pub options: Option<Options>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PublishName {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub id: PublishedNameId,
    #[n(2)]
    pub target: AddressTarget,
    #[n(3)]
    pub port: u16,
    #[n(4)]
    pub choice: Choice,
    /// The name may be taken from another target of the project.
    #[n(5)]
    pub take: bool,
    #[n(6)]
    pub options: Option<OptionsChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Choice {
    /// A label below the operator's domain starts with this, or else with the target's name.
    #[n(0)]
    Shared(#[n(0)] Option<Name>),
    /// The tenant's own domain, for which the proposer has found the project's proof in DNS. The
    /// second field names a project that has the domain, but no longer a proof.
    #[n(1)]
    Custom(#[n(0)] String, #[n(1)] Option<ProjectId>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Index {
    /// The names by project, by network and by target.
    owned: OrdSet<((Kind, u64), PublishedNameId)>,
    claims: claim::Index,
}

owned_resource!(PublishedName, PublishedNameId, by_name: by_name, refers: references);

fn references(published: &PublishedName) -> Vec<Reference> {
    let (kind, id) = published.target.key();
    vec![OnDelete::Ends.reference_to(kind, id)]
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a PublishedName> {
    find(state, name).filter(|published| published.project == project)
}

impl crate::Instance {
    /// Returns whether it runs, or would wake for a request.
    pub fn takes_requests(&self) -> bool {
        self.state == crate::InstanceState::Running
            && !self.is_hibernated()
            && !self.is_held_asleep()
    }

    /// Returns whether some clients may not wake it, and it is awake now. Only the sleeps of such
    /// instances concern the proxy.
    pub fn answers_quiet_clients(&self, state: &State) -> bool {
        let policy = self.sleep.as_ref().map(|sleep| &sleep.policy);
        policy.is_some_and(|policy| policy.sources.is_some())
            && !self.is_asleep()
            && version::current(state) >= version::V4
    }
}

impl network::index::NetworkIndex {
    fn index_name(&mut self, published: &PublishedName, is_present: bool) {
        for owner in [
            (Kind::Project, published.project.0),
            (Kind::Network, published.network.0),
            published.target.key(),
        ] {
            mark(
                &mut self.names.owned,
                Some((owner, published.id)),
                is_present,
            );
        }
        tally(
            &mut self.entries,
            (Entry::Proxy, published.network),
            is_present,
        );
    }

    pub(crate) fn rebuild_names(&mut self, state: &State) {
        for published in state.published_names.iter() {
            self.index_name(published, true);
        }
        for claim in state.name_claims.iter() {
            self.names.claims.note(claim, true);
        }
    }
}

/// Returns the name in whichever project has it.
pub fn find<'a>(state: &'a State, name: &str) -> Option<&'a PublishedName> {
    state
        .published_names
        .get(&claim::find(state, name)?.published?)
}

/// Returns the names of a project, a network or a target, in id order.
pub fn owned_by(state: &State, owner: (Kind, u64)) -> impl Iterator<Item = &PublishedName> {
    let keys = (owner, PublishedNameId(0))..=(owner, PublishedNameId(u64::MAX));
    let ids = state.derived.network.names.owned.range(keys);
    ids.filter_map(|(_, id)| state.published_names.get(id))
}

fn refusal(name: &str, why: impl Into<String>) -> Refusal {
    Refusal::Blocked {
        kind: Kind::PublishedName,
        id: name.to_owned(),
        why: why.into(),
    }
}

/// Returns the proxy's settings, or the refusal of a cluster that offers no names.
pub fn require_proxy(state: &State) -> Result<&Settings, Refusal> {
    proxy::settings(state).ok_or_else(|| Refusal::Blocked {
        kind: Kind::Uplink,
        id: "domain".to_owned(),
        why: "is not set, so there are no names; the operator sets one with `cloudctl uplink set-domain`".to_owned(),
    })
}

/// Returns `FIRST-PROJECT.DOMAIN`.
pub fn shared_name(state: &State, project: ProjectId, first: &Name) -> Result<String, Refusal> {
    let domain = &require_proxy(state)?.domain;
    let project_name = project::find(state, project)?
        .name
        .as_str()
        .to_ascii_lowercase();
    let project_name = project_name.replace(['.', '_'], "-");
    let suffix = project_name[..project_name.len().min(PROJECT_BYTES_MAX)].trim_end_matches('-');
    let label = format!("{first}-{suffix}");
    if label.len() > LABEL_BYTES_MAX {
        let room = LABEL_BYTES_MAX - suffix.len() - 1;
        let rule = format!(
            "`{label}` has more than {LABEL_BYTES_MAX} characters; publish it under a name of at most {room}"
        );
        return Err(Refusal::invalid("name", rule));
    }
    hostname::parse(&format!("{label}.{domain}")).map_err(|rule| Refusal::invalid("name", rule))
}

/// Refuses a domain that cannot be a tenant's own.
pub fn check_custom(state: &State, name: &str) -> Result<(), Refusal> {
    let domain = &require_proxy(state)?.domain;
    let console = crate::site::site::current(state).domain();
    let rule = if !hostname::is_canonical(name) || !name.contains('.') {
        "is not a whole DNS name; write one such as shop.example.com"
    } else if hostname::is_within(name, domain) {
        "is in the operator's domain; leave the domain out, and choose a name instead"
    } else if console.is_some_and(|console| hostname::is_within(name, console)) {
        "belongs to the console; choose another domain"
    } else {
        return Ok(());
    };
    Err(Refusal::invalid(
        "domain",
        format!("`{}` {rule}", name.escape_debug()),
    ))
}

fn check_room(state: &State, command: &PublishName) -> Result<(), Refusal> {
    resource::check_id::<PublishedName>(state, &command.id)?;
    budget::admit(state, command.project)?;
    let count = state.published_names.taken(command.project).records;
    project::check_one_more(
        state,
        command.project,
        "names",
        count,
        project::Quota::names_max,
    )
}

fn take_from_other_project(state: &mut State, project: ProjectId, name: &str) {
    let foreign = find(state, name).filter(|published| published.project != project);
    if let Some(foreign) = foreign.cloned() {
        let cause = "another project has proven that the domain is its own";
        let lost = note("published_name.lost", &foreign).detail(cause);
        state.notes.push(lost);
        remove(state, foreign.id);
    }
}

/// Publishes a name. If it leads to this port already, only its next check is brought forward.
pub(crate) fn publish(state: &mut State, command: &PublishName) -> Result<Outcome, Refusal> {
    let project = command.project;
    let service = Service {
        port: command.port,
        is_udp: false,
    };
    let place =
        exposed_port::check_target(state, project, command.target, service, "published names")?;
    let network = place.network;
    network::require_network_options(state, network, command.target.key().0, place.name)?;
    let (name, displaced) = match &command.choice {
        Choice::Shared(first) => (
            shared_name(state, project, first.as_ref().unwrap_or(place.name))?,
            None,
        ),
        Choice::Custom(name, displaced) => {
            check_custom(state, name)?;
            (name.clone(), *displaced)
        }
    };
    let is_custom = matches!(command.choice, Choice::Custom(..));
    claim::check(state, project, &name, is_custom, displaced)?;

    let own = by_name(state, project, &name).cloned();
    let earlier = own.as_ref().map(PublishedName::options).unwrap_or_default();
    let options = earlier.with(command.options.unwrap_or_default());
    if options != earlier {
        options.check(state, is_custom)?;
    }
    match &own {
        None => check_room(state, command)?,
        Some(own) if command.take || (own.target, own.port) == (command.target, command.port) => {}
        Some(own) => {
            let target =
                exposed_port::place(state, own.target).map_or("", |place| place.name.as_str());
            let why = format!(
                "leads to port {} of `{target}` already; choose another name, or move it with --move",
                own.port
            );
            return Err(refusal(&name, why));
        }
    }
    if own.as_ref().is_none_or(|own| own.network != network) {
        let count = owned_by(state, (Kind::Network, network.0)).count();
        resource::check_room("published names of a network", count, NAMES_PER_NETWORK_MAX)?;
    }

    take_from_other_project(state, project, &name);
    let published = PublishedName {
        id: own.as_ref().map_or(command.id, |own| own.id),
        project,
        name,
        network,
        target: command.target,
        port: command.port,
        created_at: own.as_ref().map_or(state.time, |own| own.created_at),
        revision: state.index,
        options: Some(options).filter(|options| *options != Options::default()),
    };
    if let Some(own) = &own {
        index(state, own, false);
    }
    index(state, &published, true);
    claim::take(state, &published, is_custom);
    let outcome = Outcome::Made(published.id.0);
    state.published_names.put(published);
    Ok(outcome)
}

/// Adds a name to the index or removes it, and marks its network as changed.
fn index(state: &mut State, published: &PublishedName, is_present: bool) {
    state.derived.network.index_name(published, is_present);
    network::touch(state, published.network);
}

/// Publishes a port of a new instance. The name's id has the same number as the instance's.
pub(crate) fn at_launch(
    state: &mut State,
    project: ProjectId,
    id: InstanceId,
    port: u16,
    requires_login: bool,
) -> Result<(), Refusal> {
    let command = PublishName {
        project,
        id: PublishedNameId(id.0),
        target: AddressTarget::Instance(id),
        port,
        choice: Choice::Shared(None),
        take: false,
        options: requires_login.then_some(OptionsChange {
            requires_login: Some(true),
            ..OptionsChange::default()
        }),
    };
    publish(state, &command).map(drop)
}

pub(crate) fn unpublish(
    state: &mut State,
    project: ProjectId,
    id: PublishedNameId,
) -> Result<Outcome, Refusal> {
    resource::owned::<PublishedName>(state, project, &id)?;
    remove(state, id);
    Ok(Outcome::Done)
}

pub(crate) fn forget_target(state: &mut State, target: AddressTarget) {
    for id in Vec::from_iter(owned_by(state, target.key()).map(|published| published.id)) {
        remove(state, id);
    }
}

fn remove(state: &mut State, id: PublishedNameId) {
    let Some(published) = state.published_names.get(&id).cloned() else {
        return;
    };
    index(state, &published, false);
    claim::release(state, &published.name);
    state.published_names.remove(&id);
    label::forget(state, Kind::PublishedName, id.0);
}

fn note(action: &'static str, published: &PublishedName) -> Note {
    Note::new(action, Kind::PublishedName, published.id, &published.name)
        .in_project(published.project)
}

pub(crate) fn note_publish(state: &State, command: &PublishName) -> Option<Note> {
    let mut names = owned_by(state, command.target.key());
    let published = names.find(|published| published.revision == state.index)?;
    let target = exposed_port::place(state, published.target)?.name;
    let login = if published.options().requires_login {
        ", with a login"
    } else {
        ""
    };
    Some(
        note("published_name.create", published)
            .detail(format!("port {} of {target}{login}", published.port)),
    )
}

pub(crate) fn note_unpublish(
    state: &State,
    project: ProjectId,
    id: PublishedNameId,
) -> Option<Note> {
    let published = resource::owned(state, project, &id).ok()?;
    Some(note("published_name.delete", published))
}
