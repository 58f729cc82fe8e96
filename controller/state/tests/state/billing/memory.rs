//! What a project leaves in memory has a limit, and old invoices move to files.

use nube_billing::UtcMonth;
use nube_billing::invoice::InvoiceNumber;
use nube_state::billing::invoice::Chain;
use nube_state::billing::{archive, budget};
use nube_state::command::{PowerAction, SetLabels};
use nube_state::{Command, Kind, Quota, apply};
use nube_types::limits::{HISTORY_BYTES_MIN, HISTORY_BYTES_PER_INSTANCE, INVOICE_OPEN_MONTHS};
use nube_types::{Labels, VolumeId};

use super::archives::archive_all;
use super::{HOUR_MS, VM, accounted_cloud};
use crate::fixture::billing::{NOVEMBER, cents, credit_note};
use crate::fixture::{self, BEGIN_MS, OTHER, PROJECT, settings, storage};

#[test]
#[ignore = "suite billing"]
fn deleted_resources_fill_a_limit_of_their_own_project_until_they_are_archived() {
    let mut cluster = accounted_cloud();
    let quota = Quota {
        instances: 1,
        ..Quota::UNLIMITED
    };
    cluster.done(Command::SetProjectQuota(PROJECT, quota));
    cluster.done(fixture::project(OTHER, "bee", None));
    cluster.done(storage::host(storage::SOURCE));
    cluster.run(VM);
    let label = |number| (format!("{number:0>120}"), "v".repeat(250));
    let labels: Labels = (0..48).map(label).collect();
    let create = |id| storage::create(VolumeId(id), 16);
    let mut cycles = 1;
    while apply::preview(&cluster.state, &create(cycles)).is_ok() {
        cluster.unchecked(create(cycles));
        cluster.unchecked(Command::SetLabels(SetLabels {
            set: labels.clone(),
            ..settings::edit(Kind::Volume, cycles, &[], &[])
        }));
        cluster.unchecked(Command::DeleteVolume(PROJECT, VolumeId(cycles)));
        cycles += 1;
    }
    let refusal = cluster.refused(create(cycles));
    assert!(
        refusal.to_string().contains("deleted resources"),
        "{refusal}"
    );
    let labels_kept = cycles * 48 * 370;
    let limit = HISTORY_BYTES_MIN + HISTORY_BYTES_PER_INSTANCE;
    assert!((limit * 3 / 4..limit).contains(&labels_kept), "{cycles}");
    assert_eq!(budget::admit(&cluster.state, OTHER), Ok(()));
    cluster.power(VM, PowerAction::Delete);

    cluster.jump(217);
    cluster.close();
    while let Some(batch) = archive::plan(&cluster.state) {
        let file = (!batch.is_empty()).then_some(nube_state::Blob {
            sha256: [9; 32],
            size_bytes: 1,
        });
        cluster.unchecked(batch.command(file));
    }
    cluster.done(create(cycles));
}

#[test]
fn invoices_leave_memory_after_two_years_and_stay_one_chain() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    let (mut archived, months) = (Vec::new(), INVOICE_OPEN_MONTHS + 4);
    for month in (0..months).map(|offset| UtcMonth(NOVEMBER.0 + offset)) {
        cluster.jump((month.end().0 - BEGIN_MS) / HOUR_MS + 1);
        cluster.close();
        if month == NOVEMBER {
            cluster.done(credit_note(1, Some(cents(1_600)), false));
        }
        let files = archive_all(&mut cluster).into_iter();
        let rows = files.flat_map(|file| file.usage.into_values());
        archived.extend(rows.flat_map(|rows| rows.invoices));
    }
    assert_eq!((archived.len(), cluster.state.invoices.len()), (4, 25));
    assert_eq!(archived[0].archived_credit, Some(cents(1_600)));
    let mut chain = Chain::default();
    archived.extend(cluster.state.invoices.iter().cloned());
    assert!(archived.iter().all(|invoice| chain.link(invoice)));
    let refusal = cluster.refused(Command::SetInvoicePaid(InvoiceNumber(1), true));
    assert!(
        refusal.to_string().contains("can only be read"),
        "{refusal}"
    );
    cluster.done(Command::SetInvoicePaid(InvoiceNumber(5), true));
}
