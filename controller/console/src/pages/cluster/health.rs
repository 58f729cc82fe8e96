//! The cluster checks of `cloudctl doctor`.

use std::cmp::Reverse;

use nube_client::error::Result;
use nube_present::health::{self, Check, Verdict, cluster, load};
use nube_present::text::capitalized;
use nube_report::survey;

use super::controller::require_operator;
use crate::Access;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![Route::page("/health", show).menu(Menu::Cluster, 50, "Health")]
}

pub fn tone(verdict: Verdict) -> Tone {
    match verdict {
        Verdict::Ok => Tone::Good,
        Verdict::Warn => Tone::Warning,
        Verdict::Fail => Tone::Bad,
    }
}

fn badge(verdict: Verdict) -> Value {
    let word = match verdict {
        Verdict::Ok => "ok",
        Verdict::Warn => "warning",
        Verdict::Fail => "failed",
    };
    Value::badge(word, tone(verdict))
}

/// Adds a card with the suggested fixes, worst first, if there are any.
pub fn with_advice(page: Page, checks: &[Check]) -> Page {
    let mut actionable: Vec<&Check> = checks
        .iter()
        .filter(|check| !check.todo.is_empty())
        .collect();
    if actionable.is_empty() {
        return page;
    }
    actionable.sort_by_key(|check| Reverse(check.verdict));
    let mut card = Card::new("What to do");
    for check in actionable {
        let text = format!("{}: {}", capitalized(&check.name), check.todo);
        card = card.note(tone(check.verdict), text);
        if !check.commands.is_empty() {
            card = card.with(Part::code(
                "Commands for the host",
                check.commands.join("\n"),
            ));
        }
    }
    page.card(card)
}

async fn show(visit: Visit) -> Result<Page> {
    require_operator(&visit).await?;
    let answers = survey::controllers(&visit.client).await;
    let (mut checks, summary) = match *visit.access {
        Access::Sessions => (
            cluster::check_inside(&answers),
            "As this controller sees it. `cloudctl doctor` also compares the controllers' state and clocks.",
        ),
        Access::Loopback(_) => (
            cluster::check(&answers),
            "Checks of the controllers, the hosts, this project's servers and the prices.",
        ),
    };
    match cluster::can_read(&answers) {
        true => checks.extend(survey::check_usage(&visit.client, |_| {}).await),
        false => checks.push(load::unchecked()),
    }
    checks.sort_by_key(|check| Reverse(check.verdict));
    let row = |check: &Check| {
        vec![
            Value::from(capitalized(&check.name)),
            badge(check.verdict),
            Value::sentence(&check.found),
        ]
    };
    let table = Table::new("Checks", &["Check", "Result", "Found"]).rows(checks.iter().map(row));
    let page = Page::new("Health")
        .summary(summary)
        .status(badge(health::worst(&checks)));
    Ok(with_advice(page, &checks)
        .card(Card::new("Checks").with(table))
        .command(Command::new("doctor"))
        .every(30))
}
