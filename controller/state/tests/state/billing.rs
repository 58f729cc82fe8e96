//! Prices, budgets, invoices, archives and webhooks. The type `t1.unit` costs 1.00 an hour, so that
//! every expected amount can be computed by hand. Invariants are checked after each entry.
//! The modules in `settings` use the same cluster for labels, instance settings, SSH keys and
//! scaling groups.

pub mod archives;
mod budgets;
mod catalog;
mod children;
mod clock;
mod closure;
mod collection;
mod credit_notes;
mod fairness;
mod files;
#[path = "settings/groups.rs"]
mod groups;
#[path = "settings/history.rs"]
mod history;
#[path = "settings/instances.rs"]
mod instances;
mod invoices;
#[path = "settings/keys.rs"]
mod keys;
#[path = "settings/labels.rs"]
mod labels;
mod memory;
#[path = "settings/onboarding.rs"]
mod onboarding;
mod runs;
mod sleep;
mod vat;
mod webhooks;

use crate::fixture;
use nube_billing::invoice::Document;
use nube_billing::{ADDRESS, DISK, INTERNET_OUT, UtcMonth};
use nube_state::billing::{budget, closing};
use nube_state::command::{ApplyPrices, LaunchInstances, PowerAction};
use nube_state::{Command, Envelope, InstanceState, Outcome, Refusal};
use nube_types::{InstanceId, Nanos, NodeId};

use crate::fixture::billing::{cents, size};
use crate::fixture::{PROJECT, TestCluster, at_ms, networks as net};

const NODE: NodeId = NodeId(1);
const VM: InstanceId = InstanceId(1);
const UNIT: &str = "t1.unit";
const EURO: u64 = 1_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// Only instances have prices.
fn cloud() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.done(fixture::raise_version(1));
    cluster.done(Command::CreateInstanceType(size(UNIT), EURO));
    cluster.done(Command::AddAddressPool(net::range("203.0.113.0/24")));
    cluster
}

/// With the rules of cluster version 2.
fn accounted_cloud() -> TestCluster {
    let mut cluster = cloud();
    cluster.done(fixture::raise_version(2));
    cluster
}

/// At hour 1. Addresses, disks and traffic also cost 1.00 a unit.
fn priced_cloud() -> TestCluster {
    let mut cluster = cloud();
    let prices = [(ADDRESS, EURO), (DISK, EURO), (INTERNET_OUT, EURO)];
    cluster.done(Command::ApplyPrices(cluster.prices(&prices, None)));
    cluster.at(1);
    cluster
}

fn launch(id: InstanceId) -> Command {
    let new = fixture::new_instance(id, &format!("web-{}", id.0), NODE);
    Command::LaunchInstances(LaunchInstances {
        instance_type: UNIT.to_owned(),
        ..fixture::launch(vec![new])
    })
}

impl TestCluster {
    /// Advances to this hour of the scenario, with a heartbeat of the host.
    fn at(&mut self, hour: u64) {
        self.now_ms = hour * HOUR_MS;
        self.done(fixture::tick_seen(NODE, at_ms(self.now_ms)));
    }

    /// Like [`Self::at`], and the operator confirms the gap in time.
    fn jump(&mut self, hour: u64) {
        self.at(hour);
        self.done(Command::ConfirmClock());
    }

    fn run(&mut self, id: InstanceId) {
        self.done(launch(id));
        self.see(id, InstanceState::Running);
    }

    /// The host reports that it has applied the newest generation.
    fn see(&mut self, id: InstanceId, state: InstanceState) {
        let seen = fixture::observed(id, state, self.instance(id).generation);
        self.report(NODE, vec![seen]);
    }

    fn power(&mut self, id: InstanceId, action: PowerAction) {
        self.done(fixture::action(id, action, false));
        let state = match action {
            PowerAction::Start | PowerAction::Reboot => InstanceState::Running,
            PowerAction::Stop => InstanceState::Stopped,
            PowerAction::Delete => InstanceState::Deleted,
        };
        self.see(id, state);
    }

    /// For long preparations. The next checked entry finds what these have broken.
    fn unchecked(&mut self, command: Command) {
        let envelope = Envelope {
            request: None,
            at: at_ms(self.now_ms),
            actor: String::new(),
            command,
            source: None,
        };
        let index = self.state.index + 1;
        let outcome = nube_state::apply(&mut self.state, index, &envelope);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        // As a replica does. Otherwise each preview would copy all earlier changes.
        self.state.take_changes();
    }

    #[track_caller]
    fn invalid(&mut self, command: Command, expected: &str, cause: &str) {
        match self.refused(command) {
            Refusal::Invalid { field, rule } if field == expected && rule.contains(cause) => {}
            other => panic!("expected `{cause}` for {expected}: {other:?}"),
        }
    }

    /// The newest prices with these changes, from this hour or from now.
    fn prices(&self, changes: &[(&str, u64)], hour: Option<u64>) -> ApplyPrices {
        let newest = self.state.prices.versions.last().expect("a version");
        let mut entries = newest.entries.clone();
        entries.extend(
            changes
                .iter()
                .map(|&(resource, price)| (resource.to_owned(), price)),
        );
        ApplyPrices {
            currency: None,
            effective_from: hour.map(|hour| at_ms(hour * HOUR_MS)),
            minimum_seconds: 60,
            entries,
            rules: None,
        }
    }

    /// Applies the leader's plan for budgets, and returns its length.
    fn enforce(&mut self) -> usize {
        let commands = budget::plan(&self.state);
        for command in &commands {
            self.done(command.clone());
        }
        commands.len()
    }

    /// Seals and invoices every month that a leader of two hours would.
    pub fn close(&mut self) {
        loop {
            let commands = closing::plan(&self.state, 2 * HOUR_MS);
            if commands.is_empty() {
                return;
            }
            for command in commands {
                self.done(command);
            }
        }
    }

    fn spent(&self, month: UtcMonth) -> Nanos {
        budget::spent(&self.state, PROJECT, month)
    }

    fn document(&self, number: u64) -> Document {
        let invoice = self.state.invoices.get(&number).expect("issued");
        invoice.document.clone()
    }

    /// `totals` are net, VAT, prepaid and due. All are in cents.
    #[track_caller]
    fn assert_invoice(&self, number: u64, lines: &[i64], totals: [i64; 4]) {
        let document = self.document(number);
        let amounts: Vec<_> = document.lines.iter().map(|line| line.amount).collect();
        let lines: Vec<_> = lines.iter().copied().map(cents).collect();
        assert_eq!(amounts, lines);
        assert_eq!(
            [
                document.net(),
                document.tax(),
                document.prepaid,
                document.due()
            ],
            totals.map(cents)
        );
    }

    fn events(&self, action: &str) -> usize {
        let all = self.state.events.iter();
        all.filter(|event| event.action == action).count()
    }
}
