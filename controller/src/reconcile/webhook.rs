//! Writes, signs and sends the messages of webhooks.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_billing::rfc3339;
use nube_state::billing::account;
use nube_state::cluster::problem::{Problem, Severity};
use nube_state::site::webhook::{self, Delivery, Notice, RecordDelivery, WebhookKey};
use nube_state::{Command, State};
use ring::hmac;
use serde_json::json;

use super::delivery::Queue;
use crate::context::{Context, SharedContext};
use crate::outbound::{self, Targets, cause, parse_url};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Discord refuses a longer text.
const SUMMARY_CHARS_MAX: usize = 2_000;

pub struct Webhooks;

impl Queue for Webhooks {
    type Item = Delivery;
    type Lane = WebhookKey;
    const IN_FLIGHT_MAX: usize = 128;

    fn due(state: &State) -> Vec<&Delivery> {
        webhook::due(state)
    }

    fn lane(delivery: &Delivery) -> WebhookKey {
        delivery.key.0
    }

    async fn attempt(context: &SharedContext, delivery: Delivery) -> Option<Command> {
        let message = message(context, &context.views.now(), &delivery);
        let sent = tokio::time::timeout(TIMEOUT, send(message)).await;
        let late = |_| Err(format!("no response within {} s", TIMEOUT.as_secs()));
        let key = delivery.key;
        let error = sent.unwrap_or_else(late).err();
        Some(Command::RecordDelivery(RecordDelivery { key, error }))
    }
}

struct Message {
    url: String,
    targets: Targets,
    key: [u8; 32],
    /// The ID is the same in every attempt.
    id: String,
    body: String,
}

fn message(context: &Context, state: &State, delivery: &Delivery) -> Message {
    let (webhook, notice_key) = delivery.key;
    let (_, webhook_id) = webhook;
    let (project, (index, position)) = notice_key;
    let (kind, mut data) = payload(state, &delivery.notice);
    if project != webhook::WHOLE_CLUSTER {
        data["project_id"] = project.to_string().into();
        data["project_name"] = account::project_name(state, project).into();
    }
    data["currency"] = state.prices.currency.as_str().into();
    let summary = summary(kind, &data);
    let body = json!({
        "type": kind,
        "timestamp": rfc3339(delivery.created_at),
        "data": data,
        // Slack and Mattermost show `text`, and read `<` and `&` as markup. Discord shows `content`.
        "text": summary.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
        "content": summary,
        "allowed_mentions": { "parse": [] },
    });
    let stored = state.webhooks.get(&webhook);
    let url = stored.map(|stored| stored.spec.url.clone());
    let secret = context
        .secret()
        .generation(stored.and_then(|stored| stored.generation));
    Message {
        url: url.unwrap_or_default(),
        targets: Targets::from_state(state),
        key: secret.webhook_key(webhook_id),
        id: format!("msg_{}_{index}_{position}", webhook_id.hex()),
        body: body.to_string(),
    }
}

/// Returns a message's data as lines for a chat.
fn summary(kind: &str, data: &serde_json::Value) -> String {
    let text = |value: &serde_json::Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let mut lines = vec![format!("Nube: {kind}")];
    let fields = data.as_object().into_iter().flatten();
    let plain = fields.filter(|(name, _)| !["problems", "project_id"].contains(&name.as_str()));
    lines.extend(plain.map(|(name, value)| format!("{name}: {}", text(value))));
    for problem in data["problems"].as_array().into_iter().flatten() {
        let (name, cause) = (text(&problem["name"]), text(&problem["cause"]));
        lines.push(match problem["ended"].is_null() {
            true => format!("{name}: {cause}; {}", text(&problem["next_step"])),
            false => format!("{name}: over"),
        });
    }
    // A zero-width space keeps a name in the text from calling everybody.
    let summary = lines.join("\n").replace('@', "@\u{200b}");
    summary.chars().take(SUMMARY_CHARS_MAX).collect()
}

/// Returns the message's type and its data. Amounts are decimal strings.
fn payload(state: &State, notice: &Notice) -> (&'static str, serde_json::Value) {
    match notice {
        Notice::Threshold {
            month,
            threshold,
            monthly,
            spent,
        } => {
            let data = json!({
                "month": month.to_string(),
                "percent": threshold.percent,
                "action": threshold.action.word(),
                "budget": monthly.text(2),
                "spent": spent.text(2),
            });
            ("budget.threshold", data)
        }
        Notice::ChildLimit { month, limit } => {
            let data = json!({ "month": month.to_string(), "limit": limit.text(2) });
            ("child.limit", data)
        }
        Notice::Invoice(number) => {
            let mut data = json!({ "number": number.to_string() });
            if let Some(document) = state
                .invoices
                .get(&number.0)
                .map(|invoice| &invoice.document)
            {
                data["month"] = document.month.to_string().into();
                data["credit_note"] = document.is_credit_note().into();
                data["gross"] = document.gross().text(2).into();
                data["due"] = document.due().text(2).into();
            }
            ("invoice.issued", data)
        }
        Notice::Problems(bulletin) => {
            let problems = Vec::from_iter(bulletin.problems.iter().map(problem_data));
            let data = json!({ "problems": problems, "omitted": bulletin.omitted });
            let is_of_project = bulletin
                .problems
                .iter()
                .any(|problem| problem.audience.is_some());
            (
                if is_of_project {
                    "project.problems"
                } else {
                    "cluster.problems"
                },
                data,
            )
        }
        Notice::CreditExhausted => ("credit.exhausted", json!({})),
        Notice::Test => ("webhook.test", json!({})),
    }
}

fn problem_data(problem: &Problem) -> serde_json::Value {
    let finding = &problem.finding;
    let severity = match finding.severity {
        Severity::Incident => "incident",
        Severity::Warning => "warning",
        Severity::Failure => "failure",
    };
    json!({
        "name": finding.name,
        "severity": severity,
        "cause": finding.cause,
        "affected": finding.affected,
        "next_step": finding.next_step,
        "since": rfc3339(problem.since),
        "ended": problem.ended_at.map(rfc3339),
    })
}

fn signature(key: &[u8], id: &str, timestamp: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let tag = hmac::sign(&key, format!("{id}.{timestamp}.{body}").as_bytes());
    format!("v1,{}", STANDARD.encode(tag))
}

async fn send(message: Message) -> Result<(), String> {
    let url = parse_url(&message.url)?;
    let client = outbound::client(&url, Some(message.targets)).await?;
    // Receivers compare it with their own wall clock.
    let timestamp = crate::time::wall().seconds();
    let signature = signature(&message.key, &message.id, timestamp, &message.body);
    let request = client
        .post(url)
        .header("content-type", "application/json")
        .header("webhook-id", message.id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", signature)
        .body(message.body);
    let status = request.send().await.map_err(cause)?.status();
    match status.is_success() {
        true => Ok(()),
        false => Err(format!("HTTP {status}")),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_summary_names_each_problem_and_fits_a_chat() {
        let problem = json!({ "name": "disk", "cause": "@here is full", "next_step": "free it" });
        let short = summary("cluster.problems", &json!({ "problems": [problem] }));
        assert_eq!(
            short,
            "Nube: cluster.problems\ndisk: @\u{200b}here is full; free it"
        );
        let long = summary(
            "cluster.problems",
            &json!({ "problems": vec![problem; 500] }),
        );
        assert_eq!(long.chars().count(), SUMMARY_CHARS_MAX);
    }
}
