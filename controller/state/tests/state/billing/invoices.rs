//! Closing months, and the documents that result.

use nube_billing::invoice::InvoiceNumber;
use nube_billing::party::Vat;
use nube_state::billing::ledger::Ledger;
use nube_state::billing::{account, closing, invoice, usage};
use nube_state::command::AllocateAddress;
use nube_state::{Command, InstanceState, Outcome, Quota};
use nube_types::{AddressId, ProjectId};

use super::{HOUR_MS, NODE, VM, cloud, priced_cloud};
use crate::fixture::billing::{DECEMBER, NOVEMBER, cents, credit, credit_note, party, seller};
use crate::fixture::{self, OTHER, PROJECT, TestCluster};

const STALE: &str = "not the next one";

/// A project that holds one address with the same digits.
fn tenant(cluster: &mut TestCluster, project: ProjectId) {
    let text = format!("p{}", project.0);
    cluster.unchecked(fixture::project(project, &text, Some(Quota::UNLIMITED)));
    cluster.unchecked(Command::AllocateAddress(AllocateAddress {
        project,
        id: AddressId(project.0),
        name: fixture::name("www"),
    }));
}

#[test]
fn a_month_closes_an_hour_after_its_end_and_matches_its_draft() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(216);
    cluster.pass(HOUR_MS - 1);
    assert!(closing::plan(&cluster.state, 0).is_empty());
    cluster.invalid(Command::SealMonth(NOVEMBER), "month", STALE);
    cluster.invalid(Command::ConfirmMonth(NOVEMBER), "month", "one hour after");
    cluster.pass(1);
    let seal = Command::SealMonth(NOVEMBER);
    assert_eq!(closing::plan(&cluster.state, 0), [seal]);
    let mut draft = invoice::draft(&cluster.state, PROJECT, NOVEMBER).expect("open");
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 0, 0, 21_600]);
    draft.number = InvoiceNumber(1);
    assert_eq!(cluster.document(1), draft);
    assert_eq!(invoice::draft(&cluster.state, PROJECT, NOVEMBER), None);
}

/// The host's last heartbeat is at hour 200.
fn silent_until(hour: u64) -> TestCluster {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(200);
    cluster.pass((hour - 200) * HOUR_MS);
    cluster
}

fn report_loss(cluster: &mut TestCluster) {
    cluster.done(fixture::node(NODE, 2));
    let mut dead = fixture::observed(VM, InstanceState::Stopped, 1);
    dead.found_dead = true;
    let report = fixture::report(NODE, 2, 1, vec![dead]);
    cluster.done(Command::ReportInstances(report));
}

#[test]
fn a_month_waits_for_a_silent_host_and_bills_only_proven_time() {
    let mut cluster = silent_until(216 + 72);
    let why = closing::blocked(&cluster.state, 2 * HOUR_MS).expect("blocked");
    assert!(why.contains("has not reported"), "{why}");
    cluster.close();
    assert!(cluster.state.invoices.is_empty());
    report_loss(&mut cluster);
    cluster.close();
    cluster.assert_invoice(1, &[20_000], [20_000, 0, 0, 20_000]);
}

#[test]
fn a_loss_that_is_reported_after_sealing_changes_no_invoice() {
    let mut cluster = silent_until(216 + 73);
    assert!(closing::plan(&cluster.state, HOUR_MS).is_empty());
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 0, 0, 21_600]);
    let issued = cluster.document(1);
    report_loss(&mut cluster);
    let run = usage::newest(&cluster.state, VM.into()).expect("a run");
    assert_eq!(run.end, Some(NOVEMBER.end()));
    assert_eq!(cluster.document(1), issued);
    let items = Ledger::live(&cluster.state, PROJECT).items(NOVEMBER);
    assert_eq!(items, issued.items());
    assert_eq!(cluster.spent(DECEMBER), cents(0));
}

#[test]
fn with_a_clock_a_year_ahead_only_confirmed_months_close() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(365 * 24);
    cluster.close();
    assert!(cluster.state.invoices.is_empty());
    cluster.invalid(Command::SealMonth(DECEMBER), "month", STALE);
    cluster.done(Command::ConfirmMonth(DECEMBER));
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 0, 0, 21_600]);
    cluster.assert_invoice(2, &[74_400], [74_400, 0, 0, 74_400]);
    assert_eq!(cluster.state.invoices.len(), 2);
    let why = closing::blocked(&cluster.state, 2 * HOUR_MS).expect("blocked");
    assert!(why.contains("62 days"), "{why}");
}

#[test]
fn months_before_the_upgrade_wait_for_the_operator() {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.at(217);
    cluster.done(fixture::raise_version(1));
    let why = closing::blocked(&cluster.state, 2 * HOUR_MS).expect("blocked");
    assert!(why.contains("before the upgrade"), "{why}");
    cluster.done(Command::ConfirmMonth(NOVEMBER));
    cluster.close();
    cluster.at(961);
    let seal = Command::SealMonth(DECEMBER);
    assert_eq!(closing::plan(&cluster.state, 0), [seal]);
}

#[test]
fn the_forecast_of_a_steady_project_is_its_invoice() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(10);
    let forecast = Ledger::live(&cluster.state, PROJECT).forecast();
    cluster.at(217);
    cluster.close();
    assert_eq!([forecast, cluster.document(1).net()], [cents(21_600); 2]);
}

#[test]
fn two_leaders_invoice_many_projects_once_each_in_one_chain() {
    let mut cluster = priced_cloud();
    for id in 2..172 {
        tenant(&mut cluster, ProjectId(id));
    }
    cluster.at(217);
    cluster.done(Command::SealMonth(NOVEMBER));
    let old = closing::plan(&cluster.state, 0);
    assert_eq!(old.len(), 2);
    cluster.invalid(old[1].clone(), "month", STALE);
    cluster.done(old[0].clone());
    assert_eq!(cluster.state.invoices.len(), 167);
    cluster.invalid(old[0].clone(), "month", STALE);
    // The next leader continues where the first one stopped.
    assert_eq!(closing::plan(&cluster.state, 0), old[1..]);
    cluster.close();
    cluster.invalid(old[1].clone(), "month", STALE);
    cluster.invalid(Command::SealMonth(NOVEMBER), "month", STALE);
    // The default project has no priced usage, and gets no invoice.
    assert_eq!(cluster.state.invoices.len(), 170);
    let mut previous = [0; 32];
    for number in 1..=170 {
        cluster.assert_invoice(number, &[21_500], [21_500, 0, 0, 21_500]);
        let document = cluster.document(number);
        assert_eq!(document.project, ProjectId(number + 1));
        assert_eq!(document.previous_hash, previous);
        previous = invoice::hash(&document);
    }
    let invoices = &mut cluster.state.invoices;
    invoices.update(&7, |invoice| invoice.document.prepaid = cents(1));
    let broken = invoice::broken_links(&cluster.state).map(|invoice| invoice.document.number);
    assert_eq!(broken.collect::<Vec<_>>(), [InvoiceNumber(7)]);
}

/// 216.00 and 23% VAT, of which 10.00 were prepaid.
fn invoiced() -> TestCluster {
    let mut cluster = cloud();
    cluster.done(seller());
    cluster.done(credit(cents(1_000), false));
    cluster.run(VM);
    cluster.at(217);
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 4_968, 1_000, 25_568]);
    cluster
}

#[test]
fn credit_notes_never_exceed_their_invoice() {
    let mut cluster = invoiced();
    let issued = cluster.document(1);
    let part = |amount| credit_note(1, Some(cents(amount)), false);
    assert_eq!(cluster.done(part(1_600)), Outcome::Made(2));
    cluster.assert_invoice(2, &[1_600], [1_600, 368, 0, 1_968]);
    cluster.invalid(part(20_001), "amount_nanos", "200.00");
    cluster.invalid(part(-1), "amount_nanos", "not within");
    cluster.invalid(credit_note(1, None, true), "reissue", "a whole invoice");
    cluster.invalid(credit_note(2, None, false), "number", "is a credit note");
    cluster.done(credit_note(1, None, false));
    cluster.assert_invoice(3, &[20_000], [20_000, 4_600, 0, 24_600]);
    cluster.invalid(part(1), "number", "credited in full");
    cluster.done(Command::SetInvoicePaid(InvoiceNumber(1), true));
    let invoice = cluster.state.invoices.get(&1).expect("issued");
    assert_eq!(invoice.paid_at, Some(cluster.state.time));
    assert_eq!(invoice.document, issued);
}

#[test]
fn a_reissue_stays_paid_only_if_the_same_amount_is_due() {
    let mut cluster = invoiced();
    cluster.done(Command::SetInvoicePaid(InvoiceNumber(1), true));
    cluster.done(credit_note(1, None, true));
    cluster.done(Command::SetBuyer(PROJECT, Box::new(party("DE"))));
    cluster.done(credit_note(3, None, true));
    let all = cluster.state.invoices.iter();
    let paid: Vec<_> = all.map(|invoice| invoice.paid_at.is_some()).collect();
    assert_eq!(paid, [true, false, true, false, false]);
}

#[test]
fn reissuing_a_paid_invoice_leaves_newer_credit_alone() {
    let mut cluster = invoiced();
    cluster.done(Command::SetInvoicePaid(InvoiceNumber(1), true));
    cluster.done(credit(cents(5_000), false));
    cluster.done(credit_note(1, None, true));
    cluster.assert_invoice(3, &[21_600], [21_600, 4_968, 1_000, 25_568]);
    let left = account::get_or_default(&cluster.state, PROJECT).credit.paid;
    assert_eq!(left, cents(5_000));
    let again = cluster.state.invoices.get(&3).expect("issued");
    assert!(again.paid_at.is_some());
}

#[test]
fn a_reissue_has_the_new_details_and_uses_the_same_credit_once() {
    let mut cluster = invoiced();
    cluster.done(Command::SetBuyer(PROJECT, Box::new(party("DE"))));
    assert_eq!(cluster.done(credit_note(1, None, true)), Outcome::Made(2));
    cluster.assert_invoice(2, &[21_600], [21_600, 4_968, 1_000, 25_568]);
    cluster.assert_invoice(3, &[21_600], [21_600, 0, 1_000, 20_600]);
    let (note, new) = (cluster.document(2), cluster.document(3));
    assert!(note.is_credit_note() && !new.is_credit_note());
    assert_eq!((new.vat, new.month), (Vat::ReverseCharge, NOVEMBER));
    assert_eq!(
        new.corrects.map(|correction| correction.of),
        Some(InvoiceNumber(1))
    );
    assert_eq!(
        account::get_or_default(&cluster.state, PROJECT).credit.paid,
        cents(0)
    );
    cluster.invalid(credit_note(1, None, true), "number", "credited in full");
}

#[test]
fn a_deleted_project_gets_its_last_invoice_under_its_name() {
    let mut cluster = priced_cloud();
    tenant(&mut cluster, OTHER);
    cluster.done(Command::SetBuyer(OTHER, Box::new(party("DE"))));
    cluster.at(8);
    cluster.done(Command::ReleaseAddress(OTHER, AddressId(OTHER.0)));
    cluster.done(Command::DeleteProject(OTHER));
    cluster.at(961);
    cluster.close();
    cluster.assert_invoice(1, &[700], [700, 0, 0, 700]);
    let document = cluster.document(1);
    assert_eq!(document.project_name, "p2");
    assert_eq!(document.buyer, Some(Box::new(party("DE"))));
    assert_eq!(cluster.state.invoices.len(), 1);
}
