//! The credit notes of an invoice add up to it, and no sequence of them makes or loses money.

use std::collections::BTreeMap;

use nube_billing::UtcMonth;
use nube_billing::invoice::{Credit, InvoiceNumber};
use nube_billing::statement::{Charge, Item};
use nube_state::billing::closing::IssueInvoices;
use nube_state::billing::{account, books, invoice};
use nube_state::command::AddCredit;
use nube_state::{Command, Outcome};
use nube_types::Nanos;
use proptest::prelude::*;

use super::archives::archive_all;
use super::{HOUR_MS, accounted_cloud};
use crate::fixture::billing::{cents, credit, credit_note, resident, seller_of};
use crate::fixture::{self, BEGIN_MS, OTHER, PROJECT, TestCluster};

fn cloud_with_vat(basis_points: u32) -> TestCluster {
    let mut cluster = accounted_cloud();
    cluster.done(seller_of(
        resident("DE", "10115", "DE136695976"),
        basis_points,
    ));
    cluster
}

impl TestCluster {
    /// Closes the next month with this net amount.
    fn bill(&mut self, net: i64) {
        let month: UtcMonth = books::first_open(&self.state);
        self.at((month.end().0 - BEGIN_MS) / HOUR_MS + 1);
        self.done(Command::SealMonth(month));
        let charge = Charge::Usage {
            resource: super::UNIT.to_owned(),
            price: 1,
            quantity: 1,
        };
        let exact = cents(net);
        self.done(Command::IssueInvoices(IssueInvoices {
            month,
            after: None,
            statements: BTreeMap::from([(PROJECT, vec![Item { charge, exact }])]),
            is_last: true,
        }));
        archive_all(self);
    }

    fn open_amount(&self, number: u64) -> Nanos {
        let issued = self.state.invoices.get(&number).expect("issued");
        let credited = invoice::credit::credited_due(&self.state, issued);
        issued.document.due().saturating_sub(credited)
    }
}

#[test]
fn the_rounding_of_partial_credit_notes_does_not_add_up() {
    let mut cluster = cloud_with_vat(1_900);
    cluster.bill(2_099);
    cluster.assert_invoice(1, &[2_099], [2_099, 399, 0, 2_498]);
    for (number, tax) in [(2, 39), (3, 38), (4, 39)] {
        cluster.done(credit_note(1, Some(cents(203)), false));
        cluster.assert_invoice(number, &[203], [203, tax, 0, 203 + tax]);
    }
    assert_eq!(cluster.open_amount(1), cents(1_773));
    cluster.done(credit_note(1, None, false));
    cluster.assert_invoice(5, &[1_490], [1_490, 283, 0, 1_773]);
    assert_eq!(cluster.open_amount(1), cents(0));
}

#[test]
fn a_credited_month_can_be_billed_again_once() {
    let mut cluster = cloud_with_vat(1_900);
    cluster.bill(1_000);
    cluster.done(credit_note(1, None, false));
    assert_eq!(cluster.done(credit_note(1, None, true)), Outcome::Made(3));
    cluster.assert_invoice(3, &[1_000], [1_000, 190, 0, 1_190]);
    assert!(!cluster.document(3).is_credit_note());
    cluster.invalid(credit_note(1, None, true), "number", "INV-000003 replaces");
    let paid = Command::SetInvoicePaid(InvoiceNumber(2), true);
    cluster.invalid(paid, "number", "asks for no payment");
}

#[test]
fn the_credit_of_a_deleted_project_stays_and_can_be_paid_back() {
    let mut cluster = accounted_cloud();
    let add = |amount| {
        Command::AddCredit(AddCredit {
            project: OTHER,
            amount: cents(amount),
            is_granted: false,
            note: String::new(),
        })
    };
    cluster.done(fixture::project(OTHER, "bee", None));
    cluster.done(add(500));
    cluster.done(Command::DeleteProject(OTHER));
    assert_eq!(
        account::get_or_default(&cluster.state, OTHER).credit.paid,
        cents(500)
    );
    cluster.refused(add(1));
    cluster.refused(add(-501));
    cluster.done(add(-500));
    assert_eq!(
        account::get_or_default(&cluster.state, OTHER).credit.paid,
        cents(0)
    );
}

#[derive(Debug, Clone)]
enum Step {
    TopUp(i64, bool),
    Bill(i64),
    Credit(prop::sample::Index, Option<i64>, bool),
    Pay(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    let invoice = any::<prop::sample::Index>;
    prop_oneof![
        2 => (1..3_000_i64, any::<bool>()).prop_map(|(amount, granted)| Step::TopUp(amount, granted)),
        2 => (1..3_000_i64).prop_map(Step::Bill),
        6 => (invoice(), 1..400_i64).prop_map(|(index, part)| Step::Credit(index, Some(part), false)),
        3 => (invoice(), any::<bool>()).prop_map(|(index, again)| Step::Credit(index, None, again)),
        1 => invoice().prop_map(Step::Pay),
    ]
}

/// The net amount, VAT, paid credit and granted credit of a document.
fn amounts(document: &nube_billing::invoice::Document) -> [i64; 4] {
    let Credit { paid, granted } = document.credit_used();
    [document.net().0, document.tax().0, paid.0, granted.0]
}

fn conserved(cluster: &TestCluster, added: [i64; 2]) -> Result<(), TestCaseError> {
    let documents = || {
        cluster
            .state
            .invoices
            .iter()
            .map(|invoice| &invoice.document)
    };
    let Credit { paid, granted } = account::get_or_default(&cluster.state, PROJECT).credit;
    let mut found = [paid.0, granted.0];
    for invoice in documents().filter(|document| !document.is_credit_note()) {
        let corrects = |document: &&nube_billing::invoice::Document| {
            document.is_credit_note()
                && document
                    .corrects
                    .as_ref()
                    .is_some_and(|correction| correction.of == invoice.number)
        };
        let (mut left, mut is_credited) = (amounts(invoice), false);
        for note in documents().filter(corrects).map(amounts) {
            prop_assert!(
                note.iter()
                    .all(|amount| *amount >= 0 && amount % cents(1).0 == 0),
                "{note:?}"
            );
            (left, is_credited) = (std::array::from_fn(|at| left[at] - note[at]), true);
        }
        prop_assert!(left.iter().all(|amount| *amount >= 0), "{left:?}");
        prop_assert!(!is_credited || left[0] > 0 || left == [0; 4], "{left:?}");
        let open = cluster.open_amount(invoice.number.0);
        prop_assert_eq!(open.0, left[0] + left[1] - left[2]);
        prop_assert!(open.0 >= 0);
        found = [found[0] + left[2], found[1] + left[3]];
    }
    prop_assert_eq!(found, added);
    Ok(())
}

proptest! {
    #[test]
    #[ignore = "CI"]
    fn top_ups_invoices_credit_notes_and_reissues_conserve_money(
        rate in prop::sample::select(vec![550, 1_900, 2_300, 2_550]),
        steps in prop::collection::vec(step(), 1..30),
    ) {
        let (mut cluster, mut added) = (cloud_with_vat(rate), [0; 2]);
        cluster.bill(2_099);
        for step in steps {
            let documents = cluster.state.invoices.iter().map(|invoice| &invoice.document);
            let invoices = documents.filter(|document| !document.is_credit_note());
            let invoices: Vec<_> = invoices.map(|invoice| invoice.number).collect();
            match step {
                Step::TopUp(amount, is_granted) => {
                    cluster.done(credit(cents(amount), is_granted));
                    added[usize::from(is_granted)] += cents(amount).0;
                }
                Step::Bill(net) => cluster.bill(net),
                Step::Credit(which, part, again) => {
                    cluster.apply(None, credit_note(which.get(&invoices).0, part.map(cents), again));
                }
                Step::Pay(which) => {
                    cluster.done(Command::SetInvoicePaid(*which.get(&invoices), true));
                }
            }
            conserved(&cluster, added)?;
        }
    }
}
