//! The network task's reports to the leader: traffic totals, and the health of balancers' targets.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::agent::v1::agent_message::Message;

use super::Task;
use crate::network::guests::Present;
use crate::network::health;

impl Task {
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

    pub(super) async fn read_meters(&self) {
        let networks = &self.parts.networks;
        let numbers: BTreeSet<u32> = self.configured.keys().copied().collect();
        for number in numbers {
            let namespace = networks.namespace(number);
            if namespace.exists()
                && let Err(error) = networks.meter().read(&namespace, number).await
            {
                tracing::warn!(number, %error, "cannot read a network's traffic");
            }
        }
        if let Err(error) = networks.meter().keep() {
            tracing::error!(%error, "cannot keep traffic totals");
        }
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
