//! Times a client's calls to a real controller on loopback: one project's bill, in alternation with
//! a controller that has only this project, and small writes while the leader closes the month.
//!
//! A silent host with a running instance holds the month back until `CloseMonth`, on any date.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nube_billing::UtcMonth;
use nube_proto::v1::billing_service_client::BillingServiceClient;
use nube_proto::v1::invoice_service_client::InvoiceServiceClient;
use nube_proto::v1::node_service_client::NodeServiceClient;
use nube_proto::v1::{CloseMonthRequest, GetBillRequest};
use nube_state::State;
use tokio::time::sleep;

use super::controller::Controller;
use super::history::History;
use super::rows::Rows;
use super::{DELAY_MS_MAX, PROJECTS, ms};
use crate::measurement::{Aim, Measurement};
use crate::write::Writer;

const BILL_MS_MAX: f64 = 10.0;
const ROUNDS: usize = 101;
/// Between writes, so that they cause no snapshot. It can hide as much of a delay.
const PAUSE: Duration = Duration::from_millis(2);
const BASELINE: Duration = Duration::from_secs(5);
const CLOSED: Duration = Duration::from_secs(120);
/// The runs of the running instance and of its image.
const OPEN_ROWS: usize = 2;

pub async fn run(month: UtcMonth, quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (instances, runs) = if quick { (1, 5) } else { (2, 10) };
    let others = Rows {
        month,
        projects: 2..PROJECTS + 1,
        instances,
        runs,
    };
    let crowded = Controller::restore(&unclosed(month, Some(&others))?).await?;
    let alone = Controller::restore(&unclosed(month, None)?).await?;
    let rows = crowded.usage_rows().await?;
    let is_held = !crowded.details().await?.closing_blocked.is_empty();
    anyhow::ensure!(is_held, "{month} is not held back");

    let name = format!("one project's bill among {PROJECTS}");
    let open = bills(&name, [&crowded, &alone], month).await?;
    let idle = async {
        sleep(BASELINE).await;
        anyhow::Ok(())
    };
    let before = longest_write(&crowded, idle).await?;
    let begun = Instant::now();
    let during = longest_write(&crowded, close(&crowded, month)).await?;
    let note = format!(
        "closing and archiving took {:.1?}; the baseline is {BASELINE:?} before",
        begun.elapsed()
    );
    let name = format!("{name}, archived");
    let archived = bills(&name, [&crowded, &alone], month).await?;

    let name = format!("longest write while closing, {rows} rows, one controller");
    let writes = absolute(&name, &[during], "not closing", &[before], DELAY_MS_MAX)?;
    Ok(vec![writes.note(note), open, archived])
}

/// The default project has one running instance, and 5 deleted ones with 100 runs each.
fn unclosed(month: UtcMonth, others: Option<&Rows>) -> anyhow::Result<State> {
    let mut history = History::new(month, 1)?;
    history.add_hosts(1)?;
    history.launch(1)?;
    let own = Rows {
        month,
        projects: 1..2,
        instances: 5,
        runs: 100,
    };
    own.fill(&mut history.state)?;
    if let Some(others) = others {
        history.add_projects(others.projects.clone())?;
        others.fill(&mut history.state)?;
    }
    history.pass(month)?;
    Ok(history.state)
}

/// The target is in milliseconds. The ratio shows the distance from the baseline.
fn absolute(
    name: &str,
    ours: &[f64],
    peer: &str,
    theirs: &[f64],
    ms_max: f64,
) -> anyhow::Result<Measurement> {
    let compared = Measurement::beside(name, "ms", ours, peer, theirs)?;
    Ok(Measurement {
        peer: compared.peer,
        ratio: compared.ratio,
        ..Measurement::alone(name, "ms", ours)?.aim(Aim::AtMost(ms_max))
    })
}

/// The bill must be the same at both controllers.
async fn bills(
    name: &str,
    [crowded, alone]: [&Controller; 2],
    month: UtcMonth,
) -> anyhow::Result<Measurement> {
    let request = GetBillRequest {
        from_day: month.first_day().to_string(),
        to_day: month.last_day().to_string(),
        instance: String::new(),
    };
    let channels = [crowded.connect().await?, alone.connect().await?];
    let mut clients = channels.map(BillingServiceClient::new);
    let mut times = [Vec::new(), Vec::new()];
    let mut seen = [(0, 0); 2];
    for _ in 0..ROUNDS {
        for (place, client) in clients.iter_mut().enumerate() {
            let begun = Instant::now();
            let bill = client.get_bill(request.clone()).await?.into_inner();
            times[place].push(ms(begun.elapsed()));
            seen[place] = (bill.lines.len(), bill.total_nanos);
        }
    }
    let lines = seen[0].0;
    anyhow::ensure!(lines > 0 && seen[0] == seen[1], "the bills are {seen:?}");
    let measurement = absolute(name, &times[0], "alone", &times[1], BILL_MS_MAX)?;
    let note = format!("{lines} lines; timed at the client");
    Ok(measurement.note(note))
}

/// Returns when all of the month's rows have left the controller's memory.
async fn close(controller: &Controller, month: UtcMonth) -> anyhow::Result<()> {
    let request = CloseMonthRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        month: month.to_string(),
    };
    let mut client = InvoiceServiceClient::new(controller.connect().await?);
    client.close_month(request).await?;
    let begun = Instant::now();
    loop {
        let rows = controller.usage_rows().await?;
        if rows <= OPEN_ROWS {
            return Ok(());
        }
        anyhow::ensure!(begun.elapsed() < CLOSED, "{rows} rows are not archived");
        sleep(Duration::from_millis(250)).await;
    }
}

/// The longest latency in milliseconds of one client's writes while `work` runs.
async fn longest_write(
    controller: &Controller,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<f64> {
    let mut writer = Writer::Nube {
        client: NodeServiceClient::new(controller.connect().await?),
        node: "node-1".to_owned(),
        drain: true,
    };
    // The first call also sets up the connection.
    writer.write().await?;
    let is_done = AtomicBool::new(false);
    let writes = async {
        let mut longest = Duration::ZERO;
        while !is_done.load(Ordering::Relaxed) {
            let begun = Instant::now();
            writer.write().await?;
            longest = longest.max(begun.elapsed());
            sleep(PAUSE).await;
        }
        anyhow::Ok(longest)
    };
    let work = async {
        work.await?;
        is_done.store(true, Ordering::Relaxed);
        anyhow::Ok(())
    };
    let (longest, ()) = tokio::try_join!(writes, work)?;
    Ok(ms(longest))
}
