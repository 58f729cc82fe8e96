//! Keeps the networks whose edge this host is, also without a guest in them.

use std::collections::{BTreeMap, BTreeSet};

use super::Task;
use crate::network::guests::Present;
use crate::network::kernel::Changes;

impl Task {
    /// Adds the networks whose edge this host is to `by_number`, and keeps their namespaces.
    pub(super) async fn hold_edges(&mut self, by_number: &mut BTreeMap<u32, Present>) -> bool {
        let own = self.parts.hosts.own();
        let specs = self.desired.specs().values();
        let held =
            specs.filter(|spec| own.is_some_and(|own| spec.outside.ways.edges.contains(&own)));
        let held = BTreeSet::from_iter(held.map(|spec| spec.number));
        for number in &held {
            by_number.entry(*number).or_default();
        }
        if self.held.as_ref() == Some(&held) {
            return true;
        }
        let guests = &self.parts.guests;
        let has_guests = |number| {
            guests
                .borrow()
                .values()
                .any(|guest| guest.port.network_number == number)
        };
        let result = self
            .parts
            .networks
            .hold(&held, self.held.take(), has_guests)
            .await;
        self.held = result.is_ok().then_some(held);
        self.host = None;
        self.done(
            "keep networks without guests",
            result.map(|()| Changes::new()),
        )
    }
}
