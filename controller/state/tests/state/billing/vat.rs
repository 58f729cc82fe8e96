//! The parties of an invoice, its VAT, and its number after a restore.

use nube_billing::invoice::InvoiceNumber;
use nube_billing::party::{Party, Vat};
use nube_state::Command;
use nube_state::billing::{account, closing};
use nube_state::site::{mail, webhook};
use nube_types::Nanos;

use super::{HOUR_MS, VM, accounted_cloud, cloud};
use crate::fixture::billing::{
    HOOK, NOVEMBER, cents, credit_note, hook, party, resident, seller_of,
};
use crate::fixture::{PROJECT, TestCluster, site};

fn german() -> Party {
    resident("DE", "10115", "DE136695976")
}

fn request(buyer: Party) -> Command {
    Command::RequestBuyer(PROJECT, Some(Box::new(buyer)))
}

/// An hour after a November of 216.00.
fn ended(seller: Command) -> TestCluster {
    let mut cluster = accounted_cloud();
    cluster.done(seller);
    cluster.run(VM);
    cluster.jump(217);
    cluster
}

impl TestCluster {
    fn vat(&self) -> Vat {
        account::get_or_default(&self.state, PROJECT).vat(&self.state)
    }

    #[track_caller]
    fn assert_held(&mut self, cause: &str) {
        let issued = self.state.invoices.len();
        let why = closing::blocked(&self.state, 2 * HOUR_MS).expect("held");
        assert!(why.contains(cause), "{why}");
        self.close();
        assert_eq!(self.state.invoices.len(), issued);
    }
}

#[test]
fn details_that_lower_vat_wait_for_the_operator() {
    let mut cluster = ended(seller_of(german(), 1_900));
    let (home, abroad) = (resident("DE", "80331", ""), resident("US", "10001", ""));
    cluster.done(request(home.clone()));
    cluster.done(request(abroad.clone()));
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 4_104, 0, 25_704]);
    assert_eq!(cluster.document(1).buyer.as_deref(), Some(&home));

    let pending =
        |cluster: &TestCluster| account::get_or_default(&cluster.state, PROJECT).pending_buyer;
    assert_eq!(pending(&cluster).as_deref(), Some(&abroad));
    cluster.done(Command::SetBuyer(PROJECT, Box::new(abroad.clone())));
    assert_eq!((cluster.vat(), pending(&cluster)), (Vat::NotSubject, None));
    cluster.done(request(home));
    assert_eq!(cluster.vat(), Vat::Standard(1_900));
    cluster.done(Command::SetVatRate(PROJECT, Some(700)));
    cluster.done(request(abroad));
    assert!(pending(&cluster).is_some());
}

#[test]
fn vat_follows_the_territory_from_version_2() {
    let (standard, outside) = (Vat::Standard(1_900), Vat::NotSubject);
    for (buyer, before, after) in [
        (resident("MC", "98000", ""), outside, standard),
        (
            resident("MC", "98000", "FR34000123456"),
            outside,
            Vat::ReverseCharge,
        ),
        (resident("ES", "35001", ""), standard, outside),
        (resident("ES", "28001", ""), standard, standard),
        (resident("DE", "27498", ""), standard, outside),
        (resident("FR", "97400", ""), standard, outside),
    ] {
        for (mut cluster, vat) in [(cloud(), before), (accounted_cloud(), after)] {
            cluster.done(seller_of(german(), 1_900));
            cluster.done(Command::SetBuyer(PROJECT, Box::new(buyer.clone())));
            assert_eq!(cluster.vat(), vat, "{buyer:?}");
        }
    }
}

#[test]
fn a_month_waits_for_a_complete_seller() {
    for (seller, cause) in [
        (seller_of(party("DE"), 1_900), "no street or city"),
        (seller_of(german(), 0), "no VAT rate"),
    ] {
        let mut cluster = ended(seller);
        cluster.assert_held(cause);
        cluster.done(seller_of(german(), 1_900));
        cluster.close();
        cluster.assert_invoice(1, &[21_600], [21_600, 4_104, 0, 25_704]);
    }
}

#[test]
fn a_buyer_without_an_address_holds_the_month_for_three_days_only() {
    let mut cluster = ended(seller_of(german(), 1_900));
    cluster.done(request(party("DE")));
    cluster.assert_held("a buyer has no street or city");
    cluster.jump(216 + 73);
    cluster.close();
    assert_eq!(cluster.state.invoices.len(), 1);
}

#[test]
fn a_polish_seller_states_the_vat_of_a_euro_invoice_in_zloty() {
    let mut cluster = ended(seller_of(resident("PL", "00-001", "PL8567346215"), 2_300));
    cluster.assert_held("in PLN");
    let rate = |nanos| Command::SetExchangeRate(NOVEMBER, Nanos(nanos));
    cluster.invalid(rate(0), "rate_nanos", "above 0");
    cluster.done(rate(4_251_200_000));
    cluster.close();
    // 49.68 × 4.2512 = 211.1996
    assert_eq!(cluster.document(1).national_tax(), Some(cents(21_120)));
    cluster.done(rate(5_000_000_000));
    cluster.done(credit_note(1, None, false));
    assert_eq!(cluster.document(2).national_tax(), Some(cents(21_120)));
    cluster.done(seller_of(german(), 1_900));
    cluster.invalid(rate(1), "rate_nanos", "national currency");
}

#[test]
fn the_national_vat_of_credit_notes_adds_up_to_the_invoice() {
    let mut cluster = ended(seller_of(resident("PL", "00-001", "PL8567346215"), 2_300));
    cluster.done(Command::SetExchangeRate(NOVEMBER, Nanos(4_251_200_000)));
    cluster.close();
    // 0.23 × 4.2512 = 0.9778, and the invoice has 211.20.
    let one = Some(cents(100));
    for (number, amount, national) in [(2, one, 98), (3, one, 98), (4, one, 97), (5, None, 20_827)]
    {
        cluster.done(credit_note(1, amount, false));
        assert_eq!(
            cluster.document(number).national_tax(),
            Some(cents(national))
        );
    }
}

/// As `cloud-controller restore` leaves the state.
fn restore(cluster: &mut TestCluster) {
    let known = cluster.state.cluster.as_mut().expect("initialized");
    (known.restored_at, known.awaits_invoice_number) = (Some(cluster.state.index), true);
}

#[test]
fn after_a_restore_no_number_is_issued_until_the_operator_gives_the_next() {
    let mut cluster = ended(seller_of(german(), 1_900));
    cluster.close();
    super::archives::archive_all(&mut cluster);
    restore(&mut cluster);
    cluster.jump(961);
    cluster.assert_held("invoice next-number");
    let refusal = cluster.refused(credit_note(1, None, false));
    assert!(
        refusal.to_string().contains("invoice next-number"),
        "{refusal}"
    );
    let next = |number| Command::SetNextInvoiceNumber(InvoiceNumber(number));
    cluster.invalid(next(1), "number", "from INV-000002");
    cluster.done(next(7));
    cluster.close();
    cluster.done(credit_note(7, None, false));
    let all = cluster
        .state
        .invoices
        .iter()
        .map(|invoice| &invoice.document);
    let numbers: Vec<_> = all
        .map(|document| {
            (
                document.number.0,
                document.follows.map(|previous| previous.0),
            )
        })
        .collect();
    assert_eq!(numbers, [(1, None), (7, Some(1)), (8, None)]);
}

#[test]
fn a_restore_within_the_first_month_needs_no_number() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    restore(&mut cluster);
    cluster.jump(1);
    cluster.jump(217);
    cluster.close();
    assert_eq!(cluster.state.invoices.len(), 1);
}

#[test]
fn after_a_restore_unrequested_mail_waits_for_the_number_and_webhooks_do_not() {
    let mut cluster = ended(seller_of(german(), 1_900));
    cluster.done(site::configure());
    cluster.done(hook(HOOK));
    cluster.close();
    let due = |cluster: &TestCluster| {
        (
            mail::due(&cluster.state).len(),
            webhook::due(&cluster.state).len(),
        )
    };
    assert_eq!(due(&cluster), (1, 1));
    restore(&mut cluster);
    assert_eq!(due(&cluster), (0, 1));
    cluster.done(site::invite(1, None));
    assert_eq!(due(&cluster), (1, 1));
    cluster.done(Command::SetNextInvoiceNumber(InvoiceNumber(2)));
    assert_eq!(due(&cluster), (2, 1));
}

#[test]
fn a_restore_with_a_mail_server_waits_in_the_first_month_too() {
    for (command, waits) in [(hook(HOOK), false), (site::configure(), true)] {
        let mut cluster = accounted_cloud();
        cluster.done(command);
        restore(&mut cluster);
        cluster.jump(1);
        assert_eq!(closing::blocked(&cluster.state, 0).is_some(), waits);
    }
}
