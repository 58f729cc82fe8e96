//! One-off charges, mailed invoices, reminders and suspensions.

use nube_billing::invoice::InvoiceNumber;
use nube_state::billing::account;
use nube_state::command::PowerAction;
use nube_state::site::mail::{ChangeMail, Topic};
use nube_state::{Command, DesiredState, InstanceState};
use nube_types::limits::DELIVERIES_PENDING_MAX;

use super::{VM, accounted_cloud};
use crate::fixture::billing::{NOVEMBER, cents, credit};
use crate::fixture::{self, BEGIN_MS, PROJECT, TestCluster, site};

const FIRST: InvoiceNumber = InvoiceNumber(1);

fn charge(description: &str, amount: i64) -> Command {
    Command::SetCharge(PROJECT, description.to_owned(), cents(amount))
}

fn invoiced() -> TestCluster {
    let mut cluster = accounted_cloud();
    cluster.done(site::configure());
    cluster.run(VM);
    for (description, amount) in [("Setup", 900), ("Setup", 500), ("Typo", 1), ("Typo", 0)] {
        cluster.done(charge(description, amount));
    }
    cluster.jump(217);
    cluster.done(charge("December", 700));
    cluster.close();
    cluster
}

#[test]
fn a_charge_is_on_the_invoice_of_its_month() {
    invoiced().assert_invoice(1, &[21_600, 500], [22_100, 0, 0, 22_100]);
}

#[test]
fn a_charge_without_usage_is_invoiced_and_uses_prepaid_credit() {
    let mut cluster = accounted_cloud();
    cluster.done(credit(cents(800), false));
    cluster.done(Command::SetPrepaid(PROJECT, true));
    cluster.done(charge("Setup", 500));
    cluster.invalid(charge("Refund", -1), "amount_nanos", "granted credit");
    assert_eq!(cluster.spent(NOVEMBER), cents(0));
    cluster.jump(217);
    cluster.close();
    cluster.assert_invoice(1, &[500], [500, 0, 500, 0]);
    assert_eq!(
        account::get_or_default(&cluster.state, PROJECT).credit.paid,
        cents(300)
    );
}

#[test]
fn a_full_mail_queue_drops_no_invoice() {
    let mut cluster = invoiced();
    cluster.done(site::invite(1, None));
    for number in 0..DELIVERIES_PENDING_MAX + 2 {
        cluster.done(Command::SuspendProject(PROJECT, Some(number.to_string())));
    }
    let mail = Vec::from_iter(cluster.state.mail.iter());
    assert_eq!(mail.len(), DELIVERIES_PENDING_MAX + 2);
    assert!(mail[0].is_invoice());
    assert_eq!(mail[1].topic, Topic::Invitation(1));
    assert_eq!(mail[2].topic, Topic::Suspension(Some("2".to_owned())));
}

#[test]
fn each_reminder_is_sent_once_until_the_invoice_is_paid() {
    let mut cluster = invoiced();
    let due = cluster.document(1).due_day().0 - BEGIN_MS / 86_400_000;
    for (late, sent) in [(2, 0), (3, 1), (9, 1), (10, 2), (24, 2)] {
        cluster.at((due + late) * 24);
        // Not every step is a gap.
        cluster.apply(None, Command::ConfirmClock());
        if late == 24 {
            cluster.done(Command::SetInvoicePaid(FIRST, true));
        }
        cluster.done(Command::ChangeMail(ChangeMail::Remind(FIRST)));
        let reminders = cluster
            .state
            .mail
            .iter()
            .filter(|mail| mail.topic == Topic::Reminder(FIRST));
        assert_eq!(reminders.count(), sent, "day {late}");
    }
}

#[test]
fn a_suspension_stops_instances_and_its_end_starts_none() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    cluster.done(Command::SuspendProject(PROJECT, Some("unpaid".to_owned())));
    assert!(cluster.instance(VM).reason.contains("suspended"));
    cluster.see(VM, InstanceState::Stopped);
    for command in [
        fixture::action(VM, PowerAction::Start, false),
        site::import(),
    ] {
        assert!(cluster.refused(command).to_string().contains("suspended"));
    }
    cluster.done(Command::SuspendProject(PROJECT, None));
    assert_eq!(cluster.instance(VM).desired, DesiredState::Stopped);
    cluster.power(VM, PowerAction::Start);
}
