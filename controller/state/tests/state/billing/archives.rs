//! Archiving moves rows out of memory, and changes no answer.

use nube_billing::statement::Item;
use nube_billing::{RatedLine, Report, Subject, verify};
use nube_state::billing::archive::{self, Contents};
use nube_state::billing::ledger::Ledger;
use nube_state::billing::usage;
use nube_state::command::PowerAction;
use nube_state::{Blob, codec};
use nube_types::{InstanceId, TimestampMs};

use super::{NODE, VM, cloud, priced_cloud};
use crate::fixture::billing::{DECEMBER, NOVEMBER, cents};
use crate::fixture::{self, PROJECT, TestCluster, networks as net};

const PURGED: InstanceId = InstanceId(2);

/// Archives all that is due, and returns the files as they are read back.
pub fn archive_all(cluster: &mut TestCluster) -> Vec<Contents> {
    let mut files = Vec::new();
    while let Some(batch) = archive::plan(&cluster.state) {
        let bytes = codec::encode_archive(&batch.contents);
        let file = (!batch.is_empty()).then(|| Blob {
            sha256: blake3::hash(&bytes).into(),
            size_bytes: bytes.len() as u64,
        });
        if file.is_some() {
            files.push(codec::decode_archive(&bytes).expect("own bytes"));
        }
        let command = batch.command(file);
        cluster.done(command.clone());
        cluster.invalid(command, "month", "not the next one");
    }
    files
}

#[derive(PartialEq)]
struct Answers {
    lines: Vec<RatedLine>,
    items: Vec<Item>,
    report: Report,
    /// The name and the label `team` of [`PURGED`].
    described: Option<(String, Option<String>)>,
}

fn answers(cluster: &TestCluster, files: &[Contents]) -> Answers {
    let state = &cluster.state;
    let own = files.iter().filter_map(|file| file.usage.get(&PROJECT));
    let archived: Vec<_> = own.collect();
    let ledger = Ledger {
        state,
        project: PROJECT,
        archived: &archived,
    };
    let mut lines = ledger.lines(|_| true, TimestampMs(0)..TimestampMs(u64::MAX));
    lines.sort_by_key(RatedLine::id);
    let old = archived.iter().flat_map(|rows| &rows.transitions);
    let mut transitions: Vec<_> = old.chain(state.transitions.iter()).cloned().collect();
    transitions.sort_by_key(|transition| transition.index);
    let intervals: Vec<_> = ledger.intervals().into_iter().cloned().collect();
    let report = verify(&transitions, &intervals, &state.prices, state.time);
    assert!(report.is_clean(), "{:?}", report.findings.first());
    let described = ledger.describe(PURGED.into());
    Answers {
        lines,
        items: ledger.items(NOVEMBER),
        report,
        described: described.map(|(name, labels)| (name.to_string(), labels.get("team").cloned())),
    }
}

/// A closed November with more rows than one file takes.
fn busy_month() -> TestCluster {
    let mut cluster = priced_cloud();
    cluster.run(VM);
    cluster.run(PURGED);
    let sent = [VM, PURGED].map(|id| net::totals(id, 1, 1 << 28, 7));
    cluster.done(net::traffic(NODE, sent.to_vec()));
    for mib in 1..=2_100 {
        cluster.unchecked(fixture::resize(VM, None, Some(1_024 + mib)));
        cluster.now_ms += 60_000;
    }
    cluster.power(VM, PowerAction::Stop);
    // The larger type includes the whole disk, which ends the disk's last run.
    cluster.unchecked(fixture::resize(VM, Some("n1.small"), None));
    cluster.power(PURGED, PowerAction::Delete);
    cluster.at(217);
    cluster.close();
    cluster
}

#[test]
#[ignore = "CI"]
fn archived_usage_gives_the_same_answers() {
    let mut cluster = busy_month();
    // 2,100 × 2,101 ÷ 2 MiB-minutes are 35.906 GiB-hours; half a GiB; twice 35 hours.
    cluster.assert_invoice(1, &[3_591, 50, 7_000], [10_641, 0, 0, 10_641]);
    assert!(cluster.state.instances.get(&PURGED).is_none());
    let before = answers(&cluster, &[]);
    let described = ("web-2".to_owned(), Some("web".to_owned()));
    assert_eq!(before.described, Some(described));
    assert_eq!(before.items, cluster.document(1).items());

    let files = archive_all(&mut cluster);
    let state = &cluster.state;
    assert_eq!(archive::usage_since(state, NOVEMBER.start()).count(), 5);
    assert_eq!(archive::usage_since(state, DECEMBER.start()).count(), 0);
    // The last runs of the instance, its disk and the image stay.
    assert_eq!((state.usage.len(), state.transitions.len()), (3, 5));
    assert!(state.traffic_usage.is_empty() && state.descriptions.is_empty());
    assert!(answers(&cluster, &files) == before, "the answers differ");

    cluster.done(fixture::resize(VM, None, Some(11 * 1_024)));
    cluster.done(net::traffic(NODE, vec![net::totals(VM, 1, 1 << 29, 7)]));
    cluster.at(220);
    let run = usage::newest(&cluster.state, Subject::Disk(VM)).expect("a run");
    assert_eq!((run.run, run.size), (2_101, 1_024));
    assert_eq!(cluster.spent(DECEMBER), cents(300 + 25));
    assert_eq!(answers(&cluster, &files).items, before.items);
}

#[test]
fn a_run_across_the_end_of_a_month_stays_until_its_last_month_closes() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(220);
    cluster.power(VM, PowerAction::Delete);
    cluster.at(222);
    cluster.close();
    let files = archive_all(&mut cluster);
    assert!(files.iter().all(|file| file.usage.is_empty()));
    cluster.at(961);
    cluster.close();
    let files = archive_all(&mut cluster);
    cluster.assert_invoice(2, &[400], [400, 0, 0, 400]);
    assert_eq!(usage::newest(&cluster.state, VM.into()), None);
    assert_eq!(answers(&cluster, &files).items, cluster.document(1).items());
}

#[test]
fn the_events_of_a_closed_month_move_to_a_file() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(217);
    assert!(archive_all(&mut cluster).is_empty());
    let old: Vec<_> = cluster.state.events.iter().cloned().collect();
    cluster.close();
    let files = archive_all(&mut cluster);
    assert_eq!(files.len(), 1);
    assert_eq!(files[0].events, old);
    let left: Vec<_> = cluster
        .state
        .events
        .iter()
        .map(|event| &event.action)
        .collect();
    assert_eq!(left, ["invoice.close", "invoice.issue"]);
    let record = archive::events(&cluster.state).next().expect("a file");
    assert_eq!(record.first_event, Some((old[0].index, 0)));
    assert!(record.has(PROJECT));
}
