//! Changes an instance's name, delete protection, expiry time, SSH keys, user-data and hardware.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::STOP_TIMEOUT_S;
use nube_types::{InstanceId, Name, ProjectId, SshKeyId, TimestampMs};

use crate::cluster::clock::RESTORE_GRACE_MS;
use crate::cluster::event::Note;
use crate::compute::hardware;
use crate::compute::instance::{self, Instance, InstanceState, keys};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::storage::restore::recovery;
use crate::{SshKey, resource};

/// What is `None` or empty stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UpdateInstance {
    /// Another project's instance is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub name: Option<Name>,
    #[n(3)]
    pub protected: Option<bool>,
    /// Time 0 removes the expiry.
    #[n(4)]
    pub expires_at: Option<TimestampMs>,
    #[n(5)]
    pub add_keys: Vec<SshKeyId>,
    /// Ids that the instance does not have are ignored.
    #[n(6)]
    pub remove_keys: Vec<SshKeyId>,
    /// The last key may be removed.
    #[n(7)]
    pub force: bool,
    /// Refuse if the instance has changed since.
    #[n(8)]
    pub if_revision: Option<u64>,
    /// The proposer has encrypted it. Only a stopped instance accepts it.
    #[cbor(n(9), with = "minicbor::bytes")]
    pub user_data_sealed: Option<Vec<u8>>,
    #[n(10)]
    pub hardware: Option<hardware::Change>,
    #[n(11)]
    pub behavior: Option<super::behavior::Behavior>,
    #[n(12)]
    pub sleep_policy: Option<nube_types::sleep::Policy>,
    /// Only a stopped instance accepts a change of the policy or of `restore_delay_s`.
    #[n(13)]
    pub on_host_failure: Option<instance::HostFailurePolicy>,
    #[n(14)]
    pub restore_delay_s: Option<u32>,
    #[n(15)]
    pub start_priority: Option<u32>,
    #[n(16)]
    pub stop_timeout_s: Option<u32>,
}

/// Returns a time limit for shutdowns as it is stored.
fn checked_stop_timeout(
    state: &State,
    instance: &Instance,
    seconds: u32,
) -> Result<Option<u32>, Refusal> {
    let (least, most) = STOP_TIMEOUT_S.into_inner();
    if !STOP_TIMEOUT_S.contains(&seconds) {
        let rule = format!("{seconds} is not {least} to {most} seconds");
        return Err(Refusal::invalid("stop_timeout_seconds", rule));
    }
    let host = state.nodes.get(&instance.node);
    if seconds > least && !host.is_some_and(|host| host.can(Ability::ExtendsStops)) {
        let why = "is on a host whose agent is older than 0.5.0; ask the operator to upgrade it";
        return Err(Refusal::conflict(
            crate::Kind::Instance,
            &instance.name,
            why,
        ));
    }
    Ok((seconds > least).then_some(seconds))
}

pub(crate) fn update(state: &mut State, command: &UpdateInstance) -> Result<Outcome, Refusal> {
    let mut instance = instance::living(state, command.project, command.instance)?.clone();
    resource::check_revision(Kind::Instance, instance.revision, command.if_revision)?;
    if let Some(name) = &command.name {
        let holder = instance::by_name(state, command.project, name.as_str());
        resource::check_name(
            holder.into_iter().filter(|holder| holder.id != instance.id),
            name,
        )?;
        instance.name = name.clone();
    }
    instance.protected = command.protected.unwrap_or(instance.protected);
    let disables_delete_on_shutdown = command
        .behavior
        .is_some_and(|behavior| behavior.delete_on_shutdown == Some(false));
    if instance.protected || disables_delete_on_shutdown {
        instance.keep_after_shutdown(state.time);
    }
    if let Some(at) = command.expires_at {
        instance.expires_at = (at.0 > 0).then_some(at);
    }
    check_lifetime(instance.protected, instance.expires_at)?;
    instance.check_protection()?;
    if let Some(sealed) = &command.user_data_sealed {
        if !matches!(
            instance.state,
            InstanceState::Stopped | InstanceState::Failed
        ) {
            return Err(Refusal::WrongState {
                name: instance.name,
                state: instance.state.word().to_owned(),
                advice: "stop it to change its user-data".to_owned(),
            });
        }
        instance.user_data_sealed.clone_from(sealed);
    }
    if let Some(change) = command.hardware {
        hardware::change(state, &mut instance, change)?;
    }
    instance.behavior = command.behavior.unwrap_or_default().over(instance.behavior);
    if let Some(new) = command.sleep_policy.clone() {
        let policy = &mut instance.sleep.get_or_insert_default().policy;
        *policy = new.over(std::mem::take(policy));
        let after_s = policy.after_seconds;
        crate::identity::child::limits::check_idle_sleep(state, instance.project, after_s)?;
    }
    if let Some(seconds) = command.stop_timeout_s {
        instance.stop_timeout_s = checked_stop_timeout(state, &instance, seconds)?;
    }
    if let Some(priority) = command.start_priority {
        instance.start_priority = instance::start_order::checked(priority)?;
    }
    let policy = command.on_host_failure.unwrap_or(instance.on_host_failure);
    recovery::change_policy(state, &mut instance, policy, command.restore_delay_s)?;
    keys::change(state, &mut instance, command)?;
    instance::store(state, instance);
    hardware::remember(state, command.instance);
    Ok(Outcome::Instances(vec![command.instance]))
}

/// Postpones near expiries after a restore. An owner may have extended an expiry since the backup,
/// and gets a day to do so again.
pub(crate) fn postpone_expiries(state: &mut State) {
    let earliest = TimestampMs(state.time.0.saturating_add(RESTORE_GRACE_MS));
    let due = state.derived.expiring.iter();
    let due = due.take_while(|(at, _)| *at < earliest);
    let due = due.filter_map(|(_, id)| state.instances.get(id));
    for mut instance in due.cloned().collect::<Vec<_>>() {
        instance.expires_at = Some(earliest);
        instance::store(state, instance);
    }
}

pub(crate) fn check_lifetime(protected: bool, expiry: Option<TimestampMs>) -> Result<(), Refusal> {
    if protected && expiry.is_some() {
        let rule = "an instance cannot both be protected and expire; remove one of the two";
        return Err(Refusal::invalid("delete_protection", rule));
    }
    Ok(())
}

pub(crate) fn check_unprotected(instance: &Instance) -> Result<(), Refusal> {
    match instance.protected {
        true => Err(Refusal::Protected(instance.name.clone())),
        false => Ok(()),
    }
}

pub(crate) fn note(state: &State, command: &UpdateInstance) -> Note {
    let mut parts = Vec::new();
    if let Some(name) = &command.name {
        parts.push(format!("renamed to {name}"));
    }
    let protection = |on| if on { "protected" } else { "unprotected" };
    parts.extend(command.protected.map(|on| protection(on).to_owned()));
    parts.extend(command.expires_at.map(|at| match at.0 {
        0 => "no expiry".to_owned(),
        _ => format!("expires in {} s", at.since_ms(state.time) / 1000),
    }));
    if command.user_data_sealed.is_some() {
        parts.push("new user-data".to_owned());
    }
    parts.extend(command.behavior.unwrap_or_default().changes());
    if command.sleep_policy.is_some() {
        parts.push("sleep policy".to_owned());
    }
    if command.on_host_failure.is_some() || command.restore_delay_s.is_some() {
        parts.push("host failure policy".to_owned());
    }
    parts.extend(
        command
            .start_priority
            .map(|priority| format!("start priority {priority}")),
    );
    let stop_timeout_s = command.stop_timeout_s;
    parts.extend(stop_timeout_s.map(|seconds| format!("stop timeout {seconds} s")));
    let changed = command.hardware.and(state.instances.get(&command.instance));
    parts.extend(changed.map(Instance::hardware).map(|hardware| {
        format!(
            "hardware version {} with {}",
            hardware.version, hardware.devices
        )
    }));
    let key_name = |id| match state.ssh_keys.get(id) {
        Some(SshKey { name, .. }) => name.to_string(),
        None => id.to_string(),
    };
    for id in &command.add_keys {
        parts.push(format!("added key {}", key_name(id)));
    }
    for id in &command.remove_keys {
        parts.push(format!("removed key {}", key_name(id)));
    }
    Note::of_instance("instance.update", state, command.project, command.instance)
        .detail(parts.join(", "))
}
