//! Changes the SSH keys of existing instances, and tracks whether their guests have followed.
//! Keys are compared by their [`marker`], because a key that is imported again gets another id.

use minicbor::{Decode, Encode};
use nube_types::limits::{SSH_KEYS_PER_INSTANCE_MAX, SSH_KEYS_WITHDRAWN_MAX};
use nube_types::ssh::marker;
use nube_types::{InstanceId, NodeId, PlacementEpoch, ProjectId, SshKeyId};

use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::command::UpdateInstance;
use crate::compute::instance::{self, DesiredState, Instance, InstanceState};
use crate::identity::{project, ssh_key};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::storage::image::{DiskFormat, Image};
use crate::table::Record;
use crate::{SshKey, resource};

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyChanges {
    /// The time of the latest change in ms, made unique. Guests store it, and unlike a log index
    /// it does not go back when a backup is restored.
    #[n(0)]
    pub version: u64,
    /// Markers of the keys that were removed, each with the version that did so. Oldest first.
    #[n(1)]
    pub removed: Vec<(String, u64)>,
    /// The placement and version that the host has last reported on.
    #[n(2)]
    pub reported: Option<(PlacementEpoch, u64)>,
    /// The problem from that report, or empty if the guest was updated.
    #[n(3)]
    pub problem: String,
    /// One of its keys was revoked, and the host has not reported on that yet.
    #[n(4)]
    pub is_revoking: bool,
    /// SSH tunnels end when this grows. That waits for the report, or the key's holder could
    /// reconnect before the guest has dropped it.
    #[n(5)]
    pub revocations: u32,
}

/// Markers of the keys that a project has revoked, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RevokedKeys {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub markers: Vec<String>,
}

impl Record for RevokedKeys {
    type Key = ProjectId;

    fn key(&self) -> ProjectId {
        self.project
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RevokeSshKey {
    #[n(0)]
    pub project: ProjectId,
    /// The id that the key has or had, for the audit log.
    #[n(1)]
    pub id: SshKeyId,
    /// The key in OpenSSH form.
    #[n(2)]
    pub public_key: String,
    /// The fingerprint is for the audit log.
    #[n(3)]
    pub fingerprint: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportKeys {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub results: Vec<KeyResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeyResult {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub epoch: PlacementEpoch,
    #[n(2)]
    pub version: u64,
    /// The problem is empty if the guest was updated.
    #[n(3)]
    pub problem: String,
}

/// Whether a guest has its instance's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyState<'a> {
    Current,
    Pending,
    AtNextStart,
    Failed(&'a str),
}

/// Returns whether the guest has its keys, or `None` for an instance without a login.
pub fn state_of<'a>(state: &State, instance: &'a Instance) -> Option<KeyState<'a>> {
    if !has_login(state, instance) {
        return None;
    }
    let Some(changes) = &instance.key_changes else {
        return Some(KeyState::Current);
    };
    let is_reported = changes.reported == Some((instance.epoch, changes.version));
    let node = state.nodes.get(&instance.node);
    let is_reachable = node.is_some_and(|node| node.reachable);
    let is_too_old = node.is_some_and(|node| node.facts.agent_version.starts_with("0.1."));
    Some(match instance.state {
        _ if is_reported && changes.problem.is_empty() => KeyState::Current,
        InstanceState::Stopped => KeyState::AtNextStart,
        _ if is_too_old => KeyState::Failed("its host's agent is older than 0.2.0"),
        _ if !is_reachable => KeyState::Failed("its host is unreachable"),
        InstanceState::Stopping | InstanceState::Failed => KeyState::AtNextStart,
        _ if instance.has_saved_memory() && !is_reported => KeyState::AtNextStart,
        InstanceState::Running if is_reported => KeyState::Failed(&changes.problem),
        _ => KeyState::Pending,
    })
}

fn has_login(state: &State, instance: &Instance) -> bool {
    let image = state.images.get(&instance.image);
    instance.desired != DesiredState::Deleted
        && image.is_some_and(|image| image.spec.disk_format != DiskFormat::Application)
}

/// Returns the key changes that a new disk starts with. There are some if the disk may hold a
/// revoked key, because it is a copy of a guest's or the project has uploaded it.
pub(crate) fn at_launch(
    state: &State,
    project: ProjectId,
    image: &Image,
) -> Option<Box<KeyChanges>> {
    let spec = &image.spec;
    let is_copy = spec.clones_of.is_some() || !spec.disk_use.is_unknown();
    let may_hold_revoked_key = (is_copy || spec.project == project)
        && !matches!(spec.disk_format, DiskFormat::Application | DiskFormat::Cd)
        && state.revoked_keys.get(&project).is_some();
    may_hold_revoked_key.then(|| {
        Box::new(KeyChanges {
            version: state.time.0.max(1),
            ..KeyChanges::default()
        })
    })
}

/// Raises the version of the instance's keys, and returns the record of their changes.
fn next_version<'a>(state: &State, instance: &'a mut Instance) -> &'a mut KeyChanges {
    let changes = instance.key_changes.get_or_insert_default();
    changes.version = state.time.0.max(changes.version + 1);
    changes
}

/// Appends to the list, and drops its oldest entries beyond the limit.
fn push_newest<T>(list: &mut Vec<T>, newest: T) {
    list.push(newest);
    list.drain(..list.len().saturating_sub(SSH_KEYS_WITHDRAWN_MAX));
}

/// Removes the key with this marker from the instance, and returns whether the instance had it.
fn remove(state: &State, instance: &mut Instance, key: &str) -> bool {
    let mut lines = instance.authorized_keys.iter();
    let Some(position) = lines.position(|line| marker(line) == key) else {
        return false;
    };
    instance.authorized_keys.remove(position);
    instance.ssh_keys.remove(position);
    // One key may be registered under several names.
    remove(state, instance, key);
    let changes = next_version(state, instance);
    changes.removed.retain(|(removed, _)| removed != key);
    push_newest(&mut changes.removed, (key.to_owned(), changes.version));
    true
}

/// Removes and then adds the keys that the command names.
pub(crate) fn change(
    state: &State,
    instance: &mut Instance,
    command: &UpdateInstance,
) -> Result<(), Refusal> {
    if command.add_keys.is_empty() && command.remove_keys.is_empty() {
        return Ok(());
    }
    if !has_login(state, instance) {
        let rule = "an application container has no SSH login; use `cloudctl exec`";
        return Err(Refusal::invalid("instance", rule));
    }
    let had_keys = !instance.ssh_keys.is_empty();
    for id in &command.remove_keys {
        if let Some(position) = instance
            .ssh_keys
            .iter()
            .position(|installed| installed == id)
        {
            let key = marker(&instance.authorized_keys[position]).to_owned();
            remove(state, instance, &key);
        }
    }
    for id in &command.add_keys {
        let line = &resource::owned::<SshKey>(state, command.project, id)?.public_key;
        let mut authorized = instance.authorized_keys.iter();
        // The guest has this key already, so only the id under which it is listed changes.
        if let Some(position) =
            authorized.position(|authorized_line| marker(authorized_line) == marker(line))
        {
            instance.ssh_keys[position] = *id;
            continue;
        }
        let count = instance.ssh_keys.len();
        resource::check_room("ssh keys per instance", count, SSH_KEYS_PER_INSTANCE_MAX)?;
        instance.ssh_keys.push(*id);
        instance.authorized_keys.push(line.clone());
        next_version(state, instance);
    }
    if had_keys && instance.ssh_keys.is_empty() && !command.force {
        return Err(Refusal::LastKey(instance.name.clone()));
    }
    Ok(())
}

/// Revokes a key. Every instance is updated, because its owner may have added the key by hand.
pub(crate) fn revoke(state: &mut State, command: &RevokeSshKey) -> Result<Outcome, Refusal> {
    project::find(state, command.project)?;
    revoke_in(state, command.project, &command.public_key);
    Ok(Outcome::Done)
}

pub(crate) fn revoke_in(state: &mut State, project: ProjectId, public_key: &str) {
    let key = marker(public_key);
    let registered = ssh_key::of_project(state, project)
        .filter(|registered| marker(&registered.public_key) == key);
    for id in registered
        .map(|registered| registered.id)
        .collect::<Vec<_>>()
    {
        ssh_key::forget(state, id);
    }
    let mut markers = revoked(state, project).to_vec();
    markers.retain(|listed| listed != key);
    push_newest(&mut markers, key.to_owned());
    state.revoked_keys.put(RevokedKeys { project, markers });
    let instances = state
        .instances_of(project, None)
        .filter(|instance| has_login(state, instance));
    for mut instance in instances.cloned().collect::<Vec<_>>() {
        let had_key = remove(state, &mut instance, key);
        let changes = next_version(state, &mut instance);
        // A session may have outlived an earlier removal of the key.
        changes.is_revoking |= had_key || changes.removed.iter().any(|(removed, _)| removed == key);
        instance::store(state, instance);
    }
}

/// Returns the markers of the keys that the project has revoked.
pub fn revoked(state: &State, project: ProjectId) -> &[String] {
    state
        .revoked_keys
        .get(&project)
        .map_or(&[], |record| &record.markers)
}

/// Importing a revoked key allows it again.
pub(crate) fn reinstate(state: &mut State, project: ProjectId, public_key: &str) {
    let key = marker(public_key);
    if revoked(state, project).iter().any(|listed| listed == key) {
        let forget = |revoked: &mut RevokedKeys| revoked.markers.retain(|listed| listed != key);
        state.revoked_keys.update(&project, forget);
    }
}

/// Returns whether the result is new, and about the current keys of an instance on this node.
pub fn changes_state(state: &State, node: NodeId, result: &KeyResult) -> bool {
    let instance = state.instances.get(&result.instance);
    let instance =
        instance.filter(|instance| (instance.node, instance.epoch) == (node, result.epoch));
    let changes = instance.and_then(|instance| instance.key_changes.as_ref());
    changes.is_some_and(|changes| {
        let is_known = changes.reported == Some((result.epoch, result.version))
            && changes.problem == bounded(&result.problem);
        changes.version == result.version && !is_known
    })
}

pub(crate) fn report(state: &mut State, command: &ReportKeys) -> Result<Outcome, Refusal> {
    for result in &command.results {
        if changes_state(state, command.node, result)
            && let Some(mut instance) = state.instances.get(&result.instance).cloned()
            && let Some(changes) = &mut instance.key_changes
        {
            let is_first_report = changes.reported != Some((result.epoch, result.version));
            changes.reported = Some((result.epoch, result.version));
            changes.problem = bounded(&result.problem);
            let is_done = changes.problem.is_empty();
            // After a failure the key still works, so tunnels end again once it is gone.
            if changes.is_revoking && (is_first_report || is_done) {
                changes.revocations = changes.revocations.wrapping_add(1);
            }
            changes.is_revoking &= !is_done;
            instance::store(state, instance);
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_revoke(state: &State, command: &RevokeSshKey) -> Note {
    let name = resource::name_of::<SshKey>(state, &command.id);
    Note::new("ssh_key.revoke", Kind::SshKey, command.id, name)
        .in_project(command.project)
        .detail(&command.fingerprint)
}
