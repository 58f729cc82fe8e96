//! The network task's reports to the leader: its failures, traffic totals, and the health of
//! balancers' targets.

use std::collections::{BTreeMap, BTreeSet};

use nube_os::problem::Effect;
use nube_proto::agent::v1::NetworkChanges;
use nube_proto::agent::v1::agent_message::Message;

use super::Task;
use crate::failure::{self, Work};
use crate::metrics;
use crate::network::guests::Present;
use crate::network::health;
use crate::network::kernel::Changes;

const RULES: Work = Work {
    check: "guest networks",
    effect: Effect::NoNetwork,
    advice: "the agent keeps trying; run `cloudctl doctor --host` there",
};
const STORE: Work = Work {
    check: "stored networks",
    effect: Effect::Degraded,
    advice: "check the agent's data directory; without a leader, a restart would use older networks",
};
const METERS: Work = Work {
    check: "traffic meters",
    effect: Effect::Degraded,
    advice: "read the agent's log; the traffic is not billed meanwhile",
};

impl Task {
    /// Runs one pass, and returns whether all of it succeeded.
    pub async fn settle(&mut self) -> bool {
        let is_complete = self.apply_differences().await;
        failure::track(RULES, &self.failure.take().map_or(Ok(()), Err));
        self.confirm_cuts(is_complete);
        is_complete
    }

    /// Reports which networks are cut off. An incomplete pass confirms no further network.
    fn confirm_cuts(&self, is_complete: bool) {
        let cut_off = self.desired.specs().values().filter(|spec| spec.is_cut_off);
        let mut ids = Vec::from_iter(cut_off.map(|spec| spec.id.0));
        self.parts.hello.send_if_modified(|hello| {
            ids.retain(|id| is_complete || hello.cut_off_networks.contains(id));
            let before = std::mem::replace(&mut hello.cut_off_networks, ids);
            before != hello.cut_off_networks
        });
    }

    /// Counts a step's changes or notes its error. Returns whether it succeeded.
    pub(super) fn done(&mut self, step: &'static str, result: std::io::Result<Changes>) -> bool {
        match result {
            Ok(changes) => {
                for (kind, count) in changes {
                    metrics::events().network_changes(kind, count);
                    *self.changed.entry(kind).or_default() += count;
                }
                true
            }
            Err(error) => {
                self.failure
                    .get_or_insert(format!("cannot {step}: {error}"));
                false
            }
        }
    }

    /// Stores the changes for the next start. Those that cannot be stored are applied anyway.
    pub(super) fn store(&mut self, changes: &[NetworkChanges]) {
        let stored = self.parts.store.keep(changes, || self.desired.snapshot());
        self.is_stored = stored.is_ok();
        failure::track(STORE, &stored);
    }

    pub(super) fn check_targets(&mut self, by_number: &BTreeMap<u32, Present>) {
        let mut wanted = BTreeMap::new();
        for (number, guests) in by_number {
            if let Some(spec) = self.desired.specs().get(number) {
                let namespace = self.parts.networks.namespace(*number);
                wanted.extend(health::checks(&namespace, spec, guests));
            }
        }
        self.health.set(wanted);
    }

    /// Passes the sites on to the proxy, once their routes and rules exist.
    pub(super) fn report_sites(&mut self) {
        let specs = self.desired.specs();
        let own = self.parts.hosts.own();
        // A stopped instance keeps its network's spec on this host, and nothing updates its sites.
        self.proxied.retain(|number| {
            let spec = specs.get(&number);
            spec.is_some_and(|spec| spec.outside.ways.proxy == own)
        });
        let sites = &self.proxied.sites;
        self.parts.sites.send_if_modified(|reported| {
            let before = reported.replace(sites.clone());
            before.is_none_or(|before| !before.ptr_eq(sites))
        });
    }

    pub(super) async fn read_meters(&self) {
        let networks = &self.parts.networks;
        let numbers: BTreeSet<u32> = self.configured.keys().copied().collect();
        let mut result = Ok(());
        for number in numbers {
            let namespace = networks.namespace(number);
            if namespace.exists() {
                let read = networks.meter().read(&namespace, number).await;
                result = result.and(read.map(drop));
            }
        }
        failure::track(METERS, &result.and(networks.meter().keep()));
    }

    /// A report may be dropped, because totals are cumulative and sent again.
    pub(super) fn report_traffic(&self) {
        let report = self.parts.networks.meter().report();
        if !report.instances.is_empty() {
            let _ = self.parts.tell.try_send(Message::Traffic(report));
        }
    }

    pub(super) fn report_health(&mut self) {
        if let Some(report) = self.health.report() {
            let _ = self.parts.tell.try_send(Message::Health(report));
        }
    }
}
