//! Checks the invariants that hold at every log index (numbered as in
//! docs/development/invariants.md). Tests and simulations call this after each entry. It scans the
//! whole state, so a live controller calls it only on request.

mod accounting;
mod children;
mod networks;
mod room;
mod scaling;
mod storage;

use std::collections::{BTreeMap, BTreeSet};

use nube_billing::{Subject, UsageInterval};
use nube_types::limits::{JOIN_TOKENS_MAX, LOGINS_PER_PERSON_MAX, MEMBERS_REMOVED_KEPT};
use nube_types::ssh;

use crate::billing::{budget, invoice, ledger};
use crate::cluster::join_token::{JoinRole, Joined};
use crate::compute::instance::{DesiredState, InstanceState, keys};
use crate::identity::project::Project;
use crate::identity::session;
use crate::network::overlay;
use crate::state::{Derived, State};
use crate::storage::restore::recovery;
use crate::{codec, label, reference};

/// Returns every broken invariant as a sentence that starts with its number.
pub fn broken(state: &State) -> Vec<String> {
    let mut violations = broken_in_place(state);
    reads_back(state, &mut violations);
    violations
}

/// Like [`broken`], but without the snapshot round trip, which takes most of the time. A simulator
/// can run that less often, because it would find the same problems later.
pub fn broken_in_place(state: &State) -> Vec<String> {
    let mut violations = Vec::new();
    capacity(state, &mut violations);
    room::broken(state, &mut violations);
    placement(state, &mut violations);
    uniqueness(state, &mut violations);
    life(state, &mut violations);
    usage(state, &mut violations);
    money(state, &mut violations);
    accounting::broken(state, &mut violations);
    derived(state, &mut violations);
    membership(state, &mut violations);
    snapshots(state, &mut violations);
    settings(state, &mut violations);
    scaling::broken(state, &mut violations);
    sessions(state, &mut violations);
    upkeep(state, &mut violations);
    reference::broken(state, &mut violations);
    networks::broken(state, &mut violations);
    storage::broken(state, &mut violations);
    violations
}

/// C13: no label outlives its resource, no instance has a revoked key, and a protected instance
/// neither expires nor is deleted.
fn settings(state: &State, violations: &mut Vec<String>) {
    for set in state.labels.iter() {
        if label::find(state, set.project, set.kind, set.id).is_err() {
            violations.push(format!(
                "C13: the labels of {} {:x} are left",
                set.kind, set.id
            ));
        }
    }
    for instance in state.instances.iter() {
        let is_living = instance.desired != DesiredState::Deleted;
        if instance.protected && (instance.expires_at.is_some() || !is_living) {
            violations.push(format!("C13: {} is protected and ends", instance.id));
        }
        let revoked = keys::revoked(state, instance.project);
        let is_revoked = |line: &String| revoked.iter().any(|key| key == ssh::marker(line));
        let is_paired = instance.ssh_keys.len() == instance.authorized_keys.len();
        let has_login = keys::state_of(state, instance).is_some();
        if has_login && (!is_paired || instance.authorized_keys.iter().any(is_revoked)) {
            violations.push(format!("C13: {} has a revoked or unknown key", instance.id));
        }
    }
}

/// C17: the ended sessions of an access key are bounded, and do not outlive it. The same holds for
/// the logins of a principal.
fn sessions(state: &State, violations: &mut Vec<String>) {
    for person in state.people.iter() {
        let fits = person.logins.len() <= LOGINS_PER_PERSON_MAX;
        if !fits || state.principals.get(&person.id).is_none() {
            violations.push(format!("C17: the logins of {} are invalid", person.id));
        }
    }
    for ended in state.ended_sessions.iter() {
        let fits = (1..=session::ENDED_PER_KEY_MAX).contains(&ended.sessions.len());
        if !fits || state.access_keys.get(&ended.key).is_none() {
            violations.push(format!("C17: the logouts of {} are invalid", ended.key));
        }
    }
}

/// H: a host in maintenance takes no work, only a starting instance is held, and no end of a problem
/// is announced while the problem lasts.
fn upkeep(state: &State, violations: &mut Vec<String>) {
    for host in state.nodes.iter() {
        if host.maintenance.is_some() && !host.drained {
            violations.push(format!("H: {} is open in its maintenance", host.facts.name));
        }
    }
    for instance in state.instances.iter() {
        let is_starting = matches!(
            instance.state,
            InstanceState::Pending | InstanceState::Starting
        );
        if instance.queued_since.is_some() && !is_starting {
            violations.push(format!("H: {} is held and does not start", instance.id));
        }
    }
    for problem in state.problems.iter() {
        if problem.is_open() && problem.announced == crate::cluster::problem::Announced::End {
            violations.push(format!("H: `{}` is not over", problem.finding.name));
        }
    }
}

/// C9: every snapshot has an image that names its source instance.
fn snapshots(state: &State, violations: &mut Vec<String>) {
    for snapshot in state.snapshots.iter() {
        let image = state.images.get(&snapshot.image());
        let source = image.map(|image| (image.spec.project, image.spec.clones_of));
        if source != Some((snapshot.project, Some(snapshot.instance))) {
            violations.push(format!("C9: {} has no file", snapshot.id));
        }
    }
}

/// A7: member names are unique, a token admits one host or controller of its own role, and both
/// tables are bounded.
fn membership(state: &State, violations: &mut Vec<String>) {
    let mut names = BTreeSet::new();
    for member in crate::cluster::member::present(state) {
        if member.name.as_ref().is_some_and(|name| !names.insert(name)) {
            violations.push(format!(
                "A7: the name of member {} is used twice",
                member.id
            ));
        }
    }
    let removed = state.members.len() - crate::cluster::member::present(state).count();
    // The highest id is always kept.
    if removed > MEMBERS_REMOVED_KEPT + 1 || state.join_tokens.len() > JOIN_TOKENS_MAX {
        violations.push("A7: more tombstones or join tokens than are kept".to_owned());
    }
    let mut admitted_names = BTreeSet::new();
    for token in state.join_tokens.iter() {
        let is_consistent = match token.spent.as_ref().map(|spent| &spent.joined) {
            None => true,
            Some(Joined::Agent { name, .. }) => {
                token.role == JoinRole::Agent && *name == token.name
            }
            Some(Joined::Controller { member, name }) => {
                let newest = crate::cluster::member::newest_id(state);
                token.role == JoinRole::Controller && *name == token.name && *member <= newest
            }
        };
        if !is_consistent || !admitted_names.insert((token.role, &token.name)) {
            violations.push(format!("A7: the join token of `{}` is invalid", token.name));
        }
    }
}

/// C2: reservations never exceed a node's capacity, unless that was reduced. Then nothing is
/// added (see `Node::oversold`).
fn capacity(state: &State, violations: &mut Vec<String>) {
    for node in state.nodes.iter() {
        let used = state.node_use(node.facts.id);
        if node.exceeded_by(&used) != node.oversold {
            violations.push(format!(
                "C2: node {} is oversubscribed: {used:?}",
                node.facts.name
            ));
        }
    }
}

/// C1: an instance runs on one host. Its evictions have older epochs. A fenced host is unreachable,
/// and no replaceable instance is billed there.
fn placement(state: &State, violations: &mut Vec<String>) {
    for eviction in state.evictions.iter() {
        let current = state.instances.get(&eviction.instance);
        let is_superseded = current.is_none_or(|instance| {
            let is_discarded = eviction.generation == crate::cluster::adoption::DISCARDED;
            let is_elsewhere = eviction.node != instance.node || !instance.keeps_place();
            (eviction.epoch < instance.epoch || is_discarded) && is_elsewhere
        });
        if !is_superseded || state.nodes.get(&eviction.node).is_none() {
            let id = eviction.instance;
            let node = eviction.node;
            violations.push(format!("C1: {id} is both on {node} and told to leave it"));
        }
    }
    for node in state.nodes.iter().filter(|node| node.fenced) {
        if node.reachable || node.fence_epoch == 0 {
            violations.push(format!("C1: {} is fenced and answers", node.facts.name));
        }
        for instance in state.instances_on(node.facts.id) {
            let is_off = !instance.keeps_disks() || recovery::is_lost(state, instance);
            if is_off && instance.is_metered(state) {
                violations.push(format!("C1: {} is billed on a lost host", instance.id));
            }
        }
    }
}

/// H: the desired and observed states are consistent, so that every instance can make progress.
fn life(state: &State, violations: &mut Vec<String>) {
    use InstanceState as S;
    for instance in state.instances.iter() {
        let matches_desired = match instance.desired {
            DesiredState::Running => {
                matches!(
                    instance.state,
                    S::Pending | S::Starting | S::Running | S::Stopping | S::Failed
                )
            }
            DesiredState::Stopped => matches!(instance.state, S::Stopping | S::Stopped | S::Failed),
            DesiredState::Deleted => matches!(instance.state, S::Deleting | S::Deleted),
        };
        let is_cleanup_valid = !instance.host_owes_cleanup || instance.state == S::Deleted;
        if !matches_desired
            || !is_cleanup_valid
            || instance.applied_generation > instance.generation
        {
            violations.push(format!("H: {} is {:?}", instance.id, instance.state));
        }
    }
}

/// C3: MACs, names of undeleted instances and image versions are unique, and a public image name
/// belongs to one project. Addresses are checked in `networks`.
fn uniqueness(state: &State, violations: &mut Vec<String>) {
    let mut macs = BTreeSet::new();
    let mut names = BTreeSet::new();
    for instance in state.instances.iter() {
        if !macs.insert(instance.mac) {
            violations.push(format!("C3: MAC of {} is used twice", instance.id));
        }
        let living = instance.state != InstanceState::Deleted;
        if living && !names.insert((instance.project, instance.name.clone())) {
            violations.push(format!("C3: name of {} is used twice", instance.id));
        }
    }
    let mut versions = BTreeSet::new();
    let mut editions = BTreeSet::new();
    let mut public = BTreeMap::new();
    for image in state.images.iter().filter(|image| !image.deleted) {
        let owner = image.spec.project;
        let name = &image.spec.name;
        let is_new = versions.insert((owner, name, &image.spec.version))
            && editions.insert((owner, name, image.edition));
        let is_published_twice = image.public && *public.entry(name).or_insert(owner) != owner;
        if !is_new || is_published_twice {
            violations.push(format!("C3: name or version of {} is used twice", image.id));
        }
    }
    let mut claims = BTreeSet::new();
    for facts in state.nodes.iter().map(|node| &node.facts) {
        if !overlay::claims(facts).all(|claim| claims.insert(claim)) {
            violations.push(format!(
                "C21: {} has another host's address or key",
                facts.id
            ));
        }
    }
}

/// D2: runs are disjoint and in order, and exactly what runs or is allocated is metered.
fn usage(state: &State, violations: &mut Vec<String>) {
    let mut previous: Option<&UsageInterval> = None;
    for interval in state.usage.iter() {
        if let Some(before) = previous.filter(|previous| previous.subject == interval.subject) {
            let ended = before.end.is_some_and(|end| end <= interval.start);
            if !ended || before.run + 1 != interval.run {
                violations.push(format!("D2: runs of {} overlap or skip", interval.subject));
            }
        }
        previous = Some(interval);
        if interval.is_open() && !is_billable(state, interval.subject) {
            let subject = interval.subject;
            violations.push(format!(
                "D2: {subject} is metered and not running, or not held"
            ));
        }
    }
    for instance in state.instances.iter() {
        let is_executing = instance.state == InstanceState::Running
            && !instance.is_paused()
            && !instance.is_asleep()
            && !instance.is_held_asleep();
        if is_executing && !instance.is_metered(state) {
            violations.push(format!("D2: {} runs and is not metered", instance.id));
        }
    }
    let images = state.images.iter();
    let images = images.filter(|image| image.is_billed());
    let images = images.map(|image| Subject::from(image.id));
    let snapshots = state.snapshots.iter().map(|snapshot| snapshot.id.into());
    let volumes = state
        .volumes
        .iter()
        .filter(|volume| !volume.has_lost_data())
        .map(|volume| volume.id.into());
    let backups = state.backups.iter().filter(|backup| !backup.is_damaged);
    let backups = backups.map(|backup| backup.id.into());
    for subject in images.chain(snapshots).chain(volumes).chain(backups) {
        if !crate::billing::usage::newest(state, subject).is_some_and(UsageInterval::is_open) {
            violations.push(format!("D2: {subject} is stored and not metered"));
        }
    }
}

/// D8: invoices form one chain. D9: nothing is metered while a hard limit is in force, or
/// outside the hours of its class.
fn money(state: &State, violations: &mut Vec<String>) {
    for invoice in invoice::broken_links(state) {
        violations.push(format!("D8: {} breaks the chain", invoice.document.number));
    }
    for account in state.accounts.iter() {
        let project = account.project;
        if account.credit.paid.0.min(account.credit.granted.0) < 0 {
            violations.push(format!("D8: the credit of {project} is negative"));
        }
        let mut instances = state.instances_of(project, None);
        if budget::is_halted(state, project) && instances.any(|instance| instance.is_metered(state))
        {
            violations.push(format!("D9: {project} is metered past its hard limit"));
        }
    }
    children::check(state, violations);
    for description in state.descriptions.iter() {
        if !ledger::is_needed(state, description.subject) {
            violations.push(format!(
                "D2: the description of {} is left",
                description.subject
            ));
        }
    }
}

/// Returns whether the subject may have an open run.
fn is_billable(state: &State, subject: Subject) -> bool {
    let instance = subject.instance().and_then(|id| state.instances.get(&id));
    match subject {
        Subject::Instance(_) => instance.is_some_and(|instance| {
            let should_run = instance.desired == DesiredState::Running;
            let is_executing = instance.state == InstanceState::Running
                && !instance.is_paused()
                && !instance.is_asleep();
            (should_run && is_executing) || state.overruns.get(&instance.id).is_some()
        }),
        Subject::Disk(_) => {
            instance.is_some_and(|instance| instance.desired != DesiredState::Deleted)
        }
        Subject::Asleep(_) | Subject::Memory(_) => {
            instance.is_some_and(crate::Instance::has_sleep_runs)
        }
        Subject::ExposedPort(id) => state.exposed_ports.get(&id).is_some(),
        Subject::Address(id) => state.addresses.get(&id).is_some(),
        Subject::Image(id) => state.images.get(&id).is_some_and(|image| !image.deleted),
        Subject::Kept(id) => state.projects.get(&id).is_some(),
        Subject::Snapshot(id) => state.snapshots.get(&id).is_some(),
        Subject::Volume(id) => state
            .volumes
            .get(&id)
            .is_some_and(|volume| !volume.has_lost_data()),
        Subject::Backup(id) => state
            .backups
            .get(&id)
            .is_some_and(|backup| !backup.is_damaged),
    }
}

/// A5: indexes equal what a restart would rebuild.
fn derived(state: &State, violations: &mut Vec<String>) {
    let rebuilt = Derived::rebuild(state);
    // A node whose reservations have all ended keeps an entry of zeros, which a rebuild lacks.
    let used = |derived: &Derived| {
        let used = derived
            .node_use
            .iter()
            .filter(|(_, used)| **used != crate::cluster::node::NodeUse::default());
        used.map(|(node, used)| (*node, *used)).collect::<Vec<_>>()
    };
    let equal = rebuilt.names == state.derived.names
        && rebuilt.addresses == state.derived.addresses
        && rebuilt.network == state.derived.network
        && rebuilt.overlay == state.derived.overlay
        && rebuilt.placed == state.derived.placed
        && rebuilt.owed == state.derived.owed
        && rebuilt.storage == state.derived.storage
        && rebuilt.billed == state.derived.billed
        && rebuilt.invoiced == state.derived.invoiced
        && rebuilt.totals == state.derived.totals
        && rebuilt.files == state.derived.files
        && rebuilt.pinned == state.derived.pinned
        && rebuilt.owned == state.derived.owned
        && rebuilt.project_names == state.derived.project_names
        && rebuilt.project_members == state.derived.project_members
        && rebuilt.attendances == state.derived.attendances
        && rebuilt.held_asleep == state.derived.held_asleep
        && rebuilt.transitional == state.derived.transitional
        && rebuilt.expiring == state.derived.expiring
        && rebuilt.deleted == state.derived.deleted
        && rebuilt.request_rings == state.derived.request_rings
        && rebuilt.event_rings == state.derived.event_rings
        && used(&rebuilt) == used(&state.derived);
    if !equal {
        violations.push("A5: derived indexes differ from a rebuild".to_owned());
    }
}

/// A5: decoding a snapshot gives the same state, which encodes to the same bytes.
fn reads_back(state: &State, violations: &mut Vec<String>) {
    let bytes = codec::encode_snapshot(state);
    match codec::decode_snapshot(&bytes) {
        Ok(copy) if codec::encode_snapshot(&copy) == bytes => {
            if codec::state_hash(&copy) != codec::state_hash(state) {
                violations.push("A5: a snapshot that was read back has another hash".to_owned());
            }
            let used = |state: &State, project: &Project| state.project_use(project.id);
            if state
                .projects
                .iter()
                .any(|project| used(&copy, project) != used(state, project))
            {
                violations.push("A5: a project's usage differs from a recount".to_owned());
            }
        }
        Ok(_) => violations.push("A5: a snapshot that was read back has other bytes".to_owned()),
        Err(error) => violations.push(format!("A5: a snapshot cannot be read back: {error}")),
    }
}
