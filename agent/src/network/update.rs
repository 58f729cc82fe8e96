//! Applies a change to a network that `apply` has installed. The work depends on the change and on
//! this host's guests, and not on the number of other ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use nube_types::{InstanceId, SecurityGroupId};
use serde_json::{Value, json};

use super::apply::counted;
use super::flows::Translations;
use super::kernel::{self, Changes};
use super::plan::{self, Plan};
use super::port::Networks;
use super::rules::limit::Limits;
use super::rules::{self, Policy, groups, overlay};
use super::spec::{self, NetworkPortSpec, NetworkSpec, PortChange};
use super::tenant::tap_name;
use crate::guest::PortSpec;
use crate::host::namespace::Namespace;
use crate::host::nft::{self, Element, Filled, Standing, Table};

/// What the kernel has of a network.
#[derive(Debug)]
pub struct Installed {
    rules: Filled,
    /// The generation with which `rules` were rendered. The kernel has another if it had the same
    /// rules already.
    generation: u32,
    /// This host's overlay address, and the table of the sources that the overlay accepts.
    sources: Option<(Ipv4Addr, Filled)>,
    /// The number of ports on each other host, and one more for an edge.
    hosts: BTreeMap<Ipv4Addr, u32>,
    uplink: Ipv4Addr,
}

/// A network with this host's guests in it.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    pub spec: &'a NetworkSpec,
    pub guests: &'a BTreeMap<InstanceId, PortSpec>,
}

/// The other hosts that have lost their last port, and those that have got their first.
struct HostChanges {
    gone: Vec<Ipv4Addr>,
    new: Vec<Ipv4Addr>,
}

/// The commands that bring a network's rules and sets up to date.
struct Transaction {
    commands: Vec<Value>,
    /// These remove outdated marks, and run last. After a deletion, the kernel blocks all changes of
    /// the network's rules for an RCU grace period, which would hold up a new container's port.
    cleanup: Vec<Value>,
    replaces_rules: bool,
}

impl Installed {
    /// Also returns the whole tables to install: the rules, and the overlay's sources.
    pub fn new(policy: &Policy<'_>, uplink: Ipv4Addr) -> (Self, Table, Option<Table>) {
        let ports = || policy.spec.ports.values();
        let named = groups::named(policy.spec);
        let members: Vec<_> = ports()
            .flat_map(|port| rule_elements(&named, port))
            .collect();
        let generation = rand::random();
        let (rules, whole) = Filled::new(rules::table(policy, generation), &members);
        let mut hosts = BTreeMap::new();
        let sources = policy.overlay.map(|own| {
            let edges = || policy.spec.outside.ways.remote_edges(Some(own));
            for host in ports()
                .filter_map(|port| port.remote_host(own))
                .chain(edges())
            {
                *hosts.entry(host).or_default() += 1;
            }
            let port_elements = ports().flat_map(|port| overlay::port_sources(own, port));
            let elements: Vec<_> = port_elements
                .chain(hosts.keys().copied().map(overlay::host_source))
                .collect();
            let (filled, whole) = Filled::new(overlay::table(edges()), &elements);
            ((own, filled), whole)
        });
        let (sources, whole_sources) = sources.unzip();
        let installed = Self {
            rules,
            generation,
            sources,
            hosts,
            uplink,
        };
        (installed, whole, whole_sources)
    }

    fn own(&self) -> Option<Ipv4Addr> {
        self.sources.as_ref().map(|(own, _)| *own)
    }

    /// Returns the host's address on the network's uplink.
    pub fn uplink(&self) -> Ipv4Addr {
        self.uplink
    }

    /// Whether the kernel still has the tables that were installed.
    fn is_in(&self, standing: &Standing) -> bool {
        self.rules.is_in(standing) && self.sources.iter().all(|(_, table)| table.is_in(standing))
    }

    /// Updates the number of ports on each other host, and returns the hosts that came or went.
    fn count_hosts(&mut self, ports: &[PortChange<'_>]) -> HostChanges {
        let own = self.own();
        let host = |port: Option<&NetworkPortSpec>| port?.remote_host(own?);
        let mut differences = BTreeMap::<Ipv4Addr, i32>::new();
        for (_, old, new) in ports {
            if let Some(old_host) = host(*old) {
                *differences.entry(old_host).or_default() -= 1;
            }
            if let Some(new_host) = host(*new) {
                *differences.entry(new_host).or_default() += 1;
            }
        }
        let mut gone = Vec::new();
        let mut new = Vec::new();
        for (host, difference) in differences {
            let before = self.hosts.remove(&host).unwrap_or_default();
            let after = before.saturating_add_signed(difference);
            self.hosts.extend((after > 0).then_some((host, after)));
            gone.extend((after == 0).then_some(host));
            new.extend((before == 0).then_some(host));
        }
        HostChanges { gone, new }
    }

    /// Returns `None` if the rules need sets for other groups than before.
    fn transaction(
        &mut self,
        [before, after]: [Version<'_>; 2],
        ports: &[PortChange<'_>],
        HostChanges { gone, new }: &HostChanges,
    ) -> Option<Transaction> {
        let named = groups::named(after.spec);
        let (removed, added) = elements(ports, |port| rule_elements(&named, port));
        let settings = |spec: &NetworkSpec| NetworkSpec {
            ports: spec::Ports::new(),
            ..spec.clone()
        };
        let only_adds_ports = before.guests.keys().all(|id| after.guests.contains_key(id))
            && settings(before.spec) == settings(after.spec)
            && ports.iter().all(|(_, old, _)| old.is_none());
        let adds_local_port = before.guests.len() != after.guests.len()
            || ports
                .iter()
                .any(|(_, _, new)| new.is_some_and(|port| port.local));
        let policy = Policy {
            spec: after.spec,
            overlay: self.own(),
            guests: &after.guests.keys().copied().collect(),
        };
        let additions = match (only_adds_ports, adds_local_port) {
            (true, false) => Some(Vec::new()),
            (true, true) => self.extend_rules(&policy),
            (false, _) => None,
        };
        let extends_rules = additions
            .as_ref()
            .is_some_and(|commands| !commands.is_empty());
        let (mut commands, replaces_rules) = match additions {
            Some(additions) => (additions, false),
            None => {
                // A former member's flows must be evaluated again.
                let has_outdated_flows = !removed.is_empty() || ports.iter().any(outdates_flows);
                let commands = self.replace_rules(&policy, has_outdated_flows)?;
                let replaces_rules = !commands.is_empty();
                (commands, replaces_rules)
            }
        };
        commands.extend(self.rules.edit(&removed, &added));
        if let Some((own, sources)) = &mut self.sources {
            let (mut removed, mut added) =
                elements(ports, |port| overlay::port_sources(*own, port));
            removed.extend(gone.iter().copied().map(overlay::host_source));
            added.extend(new.iter().copied().map(overlay::host_source));
            commands.extend(sources.edit(&removed, &added));
        }
        // When the rules are only extended, all that is flushed or deleted is an outdated mark.
        let is_cleanup = |command: &Value| extends_rules && command["add"].is_null();
        let (cleanup, commands) = commands.into_iter().partition(is_cleanup);
        Some(Transaction {
            commands,
            cleanup,
            replaces_rules,
        })
    }

    /// Returns the commands that add new local ports, or `None` if they need rules of their own. No
    /// flow leads to a new port, so the generation stays.
    fn extend_rules(&mut self, policy: &Policy<'_>) -> Option<Vec<Value>> {
        let rules = rules::table(policy, self.generation);
        match self.rules.has(&rules) {
            true => Some(Vec::new()),
            false => self.rules.extend_rules(&rules, rules::filter::GUEST_FLOWS),
        }
    }

    /// Returns the commands that install a new generation, if the rules differ or flows must be
    /// evaluated again. Returns `None` if the rules need sets for other groups than before.
    fn replace_rules(
        &mut self,
        policy: &Policy<'_>,
        has_outdated_flows: bool,
    ) -> Option<Vec<Value>> {
        let generation = rand::random();
        let rules = rules::table(policy, generation);
        if !self.rules.fits(&rules) {
            return None;
        }
        if self.rules.has(&rules) && !has_outdated_flows {
            return Some(Vec::new());
        }
        self.generation = generation;
        Some(self.rules.replace_rules(rules))
    }

    /// Returns the routes to the remote ports that are gone, or have another address now.
    fn routes_to_former_ports(&self, ports: &[PortChange<'_>]) -> Plan {
        let mut plan = Plan::default();
        for (_, old, new) in ports {
            if let Some((own, old)) = self.own().zip(*old)
                && new.is_none_or(|new| new.address != old.address)
            {
                plan.add_port(own, old, None);
            }
        }
        plan
    }

    /// Returns the plan for only these instances and hosts.
    fn plan(&self, version: Version<'_>, ids: &BTreeSet<InstanceId>, hosts: &[Ipv4Addr]) -> Plan {
        let guests = ids
            .iter()
            .filter_map(|id| Some((*id, version.guests.get(id)?.clone())));
        let guests: BTreeMap<_, _> = guests.collect();
        let mut plan = plan::local(Some(version.spec), self.own(), &guests, self.uplink);
        for id in ids {
            if let Some((own, port)) = self.own().zip(version.spec.ports.get(id)) {
                plan.add_port(own, port, guests.get_key_value(id));
            }
        }
        hosts.iter().for_each(|host| plan.add_host(*host));
        plan
    }
}

/// Returns a port's elements in the table of rules. No rule names a remote port, so its address counts
/// in the table's hash. Otherwise [`Networks::apply`] would start no generation when the port is gone,
/// and its flows would reach the next local port with that address.
fn rule_elements(named: &BTreeSet<SecurityGroupId>, port: &NetworkPortSpec) -> Vec<Element> {
    let mut elements = groups::members(named, port);
    if !port.local {
        elements.push(Element::only_in_sum(nft::word::text(port.address)));
    }
    elements
}

/// Returns whether accepted flows could now lead to a local guest whose groups they have not passed.
fn outdates_flows((_, old, new): &PortChange<'_>) -> bool {
    match (old, new) {
        (None, _) => false,
        // A later port may get its address.
        (Some(_), None) => true,
        (Some(old), Some(new)) => new.address != old.address || (new.local && !old.local),
    }
}

/// Returns the elements that the ports have lost, and those that they have gained.
fn elements(
    ports: &[PortChange<'_>],
    elements_of_port: impl Fn(&NetworkPortSpec) -> Vec<Element>,
) -> (Vec<Element>, Vec<Element>) {
    let mut removed = Vec::new();
    let mut added = Vec::new();
    for (_, old, new) in ports {
        let [old, new] = [old, new].map(|port| port.map(&elements_of_port).unwrap_or_default());
        removed.extend(old.iter().filter(|element| !new.contains(element)).cloned());
        added.extend(new.into_iter().filter(|element| !old.contains(element)));
    }
    (removed, added)
}

impl Networks {
    /// Applies only the difference between two versions of a network. `restarted` are guests whose
    /// devices may be new. After `None` or an error, `installed` is invalid, and the network needs
    /// [`Networks::apply`].
    pub async fn update(
        &self,
        installed: &mut Installed,
        [before, after]: [Version<'_>; 2],
        restarted: BTreeSet<InstanceId>,
    ) -> io::Result<Option<Changes>> {
        let namespace = self.namespace(after.spec.number);
        if before.spec.mtu != after.spec.mtu
            || before.spec.outside.ways != after.spec.outside.ways
            || !namespace.exists()
        {
            return Ok(None);
        }
        // The namespace may have been removed with its last guest, and created again.
        let standing = namespace.run(Standing::read).await?;
        if !installed.is_in(&standing) {
            return Ok(None);
        }
        let policy = Policy {
            spec: after.spec,
            overlay: installed.own(),
            guests: &after.guests.keys().copied().collect(),
        };
        if let Some(table) = Limits::for_network(&policy).table(&standing) {
            namespace
                .run(move || nft::replace(&standing, &[table]))
                .await?;
        }
        // Update the rules and their sets in one transaction.
        let ports: Vec<_> = spec::changed_ports(&before.spec.ports, &after.spec.ports).collect();
        let hosts = installed.count_hosts(&ports);
        let Some(Transaction {
            commands,
            cleanup,
            replaces_rules,
        }) = installed.transaction([before, after], &ports, &hosts)
        else {
            return Ok(None);
        };
        let only_edits_rules = !replaces_rules && !commands.is_empty();
        let mut changes = counted("rules", replaces_rules.into());
        changes.extend(counted("elements", only_edits_rules.into()));
        // While the route to a former port exists, a packet could give its flow the new generation.
        remove_routes(&namespace, installed.routes_to_former_ports(&ports)).await?;
        apply(&namespace, commands).await?;
        if replaces_rules {
            let translations = Translations::for_network(after.spec, installed.own());
            // Finding the flows walks the whole host's table.
            if translations != Translations::for_network(before.spec, installed.own()) {
                translations.forget_stale_flows(&namespace).await?;
            }
        }
        // Update the routes and neighbours of the changed instances and hosts.
        let mut ids = restarted;
        ids.extend(ports.iter().map(|(id, _, _)| *id));
        let turn = self.turn().await;
        let mut plugged = after.guests.clone();
        if ids.iter().any(|id| plugged.contains_key(id)) {
            let devices = namespace.run_async(kernel::devices).await?;
            plugged.retain(|id, _| devices.contains(&tap_name(*id)));
        }
        let guests = &plugged;
        let old = installed.plan(before, &ids, &hosts.gone);
        let new = installed.plan(Version { guests, ..after }, &ids, &hosts.new);
        // The driver writes routes too, so those of these instances are written in any case.
        let added = new
            .clone()
            .without(&installed.plan(before, &BTreeSet::new(), &[]));
        let change = move || async move { kernel::change(&old, &new, &added).await };
        changes.extend(namespace.run_async(change).await?);
        drop(turn);
        apply(&namespace, cleanup).await?;
        Ok(Some(changes))
    }
}

/// These removals are not counted, because the later change of all routes repeats them.
async fn remove_routes(namespace: &Namespace, plan: Plan) -> io::Result<()> {
    if plan.routes.is_empty() {
        return Ok(());
    }
    let remove = move || async move {
        let nothing = Plan::default();
        kernel::change(&plan, &nothing, &nothing).await
    };
    namespace.run_async(remove).await.map(drop)
}

async fn apply(namespace: &Namespace, commands: Vec<Value>) -> io::Result<()> {
    if commands.is_empty() {
        return Ok(());
    }
    let transaction = json!({ "nftables": commands });
    namespace.run(move || nft::apply(&transaction)).await
}
