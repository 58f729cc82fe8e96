//! Times calls of one project after a long history, in alternation with one after a short history.

use std::time::Instant;

use nube_billing::UtcMonth;
use nube_proto::v1::billing_service_client::BillingServiceClient;
use nube_proto::v1::budget_service_client::BudgetServiceClient;
use nube_proto::v1::{ListUsageRequest, SetBudgetRequest};

use super::controller::Controller;
use super::history::History;
use super::ms;
use super::rows::Rows;
use crate::measurement::{Aim, Measurement};

const ROUNDS: i64 = 201;
const RATIO_MAX: f64 = 1.2;
const RUNS_PER_INSTANCE: u32 = 100;
const PAGE_ROWS: usize = 200;

/// The rows are not invoiced, because the silent host holds their month back.
async fn controller(month: UtcMonth, rows: u32) -> anyhow::Result<Controller> {
    let mut history = History::new(month, 1)?;
    history.add_hosts(1)?;
    history.launch(1)?;
    let own = Rows {
        month,
        projects: 1..2,
        instances: (rows / RUNS_PER_INSTANCE).into(),
        runs: RUNS_PER_INSTANCE,
    };
    own.fill(&mut history.state)?;
    history.pass(month)?;
    Controller::restore(&history.state).await
}

pub async fn run(month: UtcMonth) -> anyhow::Result<Vec<Measurement>> {
    let both = [
        controller(month, 100_000).await?,
        controller(month, 1_000).await?,
    ];
    let channels = [both[0].connect().await?, both[1].connect().await?];
    let mut budgets = [vec![], vec![]];
    let mut pages = [vec![], vec![]];
    let mut tokens = [String::new(), String::new()];
    for round in 1..=ROUNDS {
        for (place, channel) in channels.iter().enumerate() {
            let budget = SetBudgetRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                monthly_nanos: round * 1_000_000_000,
                ..SetBudgetRequest::default()
            };
            let begun = Instant::now();
            BudgetServiceClient::new(channel.clone())
                .set_budget(budget)
                .await?;
            budgets[place].push(ms(begun.elapsed()));

            let page = ListUsageRequest {
                page_token: std::mem::take(&mut tokens[place]),
                ..ListUsageRequest::default()
            };
            let begun = Instant::now();
            let page = BillingServiceClient::new(channel.clone())
                .list_usage(page)
                .await?;
            pages[place].push(ms(begun.elapsed()));
            let page = page.into_inner();
            anyhow::ensure!(page.intervals.len() == PAGE_ROWS, "a short page");
            // The short history has five whole pages.
            if place == 0 || round % 5 != 0 {
                tokens[place] = page.next_page_token;
            }
        }
    }
    anyhow::ensure!(
        both[0].usage_rows().await? > 100_000,
        "the rows were archived"
    );
    let compare = |(name, [long, short]): (&str, [Vec<f64>; 2])| {
        let name = format!("{name} after 100,000 ledger rows");
        Ok(
            Measurement::beside(&name, "ms", &long, "after 1,000", &short)?
                .aim(Aim::AtMost(RATIO_MAX)),
        )
    };
    [("setting a budget", budgets), ("a page of usage", pages)]
        .into_iter()
        .map(compare)
        .collect()
}
