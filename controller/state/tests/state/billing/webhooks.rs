//! The queue of webhook messages.

use nube_billing::invoice::InvoiceNumber;
use nube_state::billing::budget::{Action, Threshold};
use nube_state::site::webhook::{self, Notice};
use nube_state::{Command, Refusal};
use nube_types::WebhookId;

use super::{VM, cloud};
use crate::fixture::billing::{CLUSTER_HOOK, HOOK, NOVEMBER, attempt, budget, cents, hook};
use crate::fixture::{self, OTHER, PROJECT};

#[test]
fn messages_reach_the_webhooks_of_their_project_and_of_the_cluster() {
    let (mut cluster, foreign) = (cloud(), (Some(OTHER), WebhookId(3)));
    cluster.done(fixture::project(OTHER, "other", None));
    for key in [HOOK, CLUSTER_HOOK, foreign] {
        cluster.done(hook(key));
    }
    cluster.done(budget(
        cents(1_000),
        &[(50, Action::Warn), (80, Action::Warn)],
    ));
    cluster.run(VM);
    cluster.at(9);
    cluster.enforce();
    cluster.at(217);
    cluster.close();
    let reached = |percent| Notice::Threshold {
        month: NOVEMBER,
        threshold: Threshold {
            percent,
            action: Action::Warn,
        },
        monthly: cents(1_000),
        spent: cents(900),
    };
    for key in [HOOK, CLUSTER_HOOK] {
        let pending = webhook::pending(&cluster.state, key);
        let notices: Vec<_> = pending.map(|delivery| delivery.notice.clone()).collect();
        let invoice = Notice::Invoice(InvoiceNumber(1));
        assert_eq!(notices, [reached(50), reached(80), invoice]);
    }
    assert_eq!(webhook::pending(&cluster.state, foreign).count(), 0);
    assert_eq!(webhook::due(&cluster.state).len(), 2);
    // A second leader records the same delivery.
    let key = webhook::due(&cluster.state)[0].key;
    for _ in 0..2 {
        cluster.done(attempt(key, None));
        assert_eq!(cluster.state.deliveries.len(), 5);
    }
    cluster.done(Command::TestWebhook(foreign, OTHER));
    cluster.done(Command::DeleteProject(OTHER));
    cluster.done(Command::DeleteWebhook(CLUSTER_HOOK));
    let state = &cluster.state;
    assert_eq!((state.webhooks.len(), state.deliveries.len()), (1, 3));
}

#[test]
fn a_failing_message_is_retried_ten_times() {
    let mut cluster = cloud();
    cluster.done(hook(HOOK));
    cluster.done(Command::TestWebhook(HOOK, PROJECT));
    let failed = attempt(webhook::due(&cluster.state)[0].key, Some("timed out"));
    for seconds in [
        5, 30, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400,
    ] {
        cluster.done(failed.clone());
        cluster.pass(seconds * 1_000 - 1);
        assert!(webhook::due(&cluster.state).is_empty(), "{seconds}");
        cluster.pass(1);
        assert_eq!(webhook::due(&cluster.state).len(), 1, "{seconds}");
    }
    cluster.done(failed);
    assert!(cluster.state.deliveries.is_empty());
    assert_eq!(cluster.events("webhook.failed"), 1);
    let record = cluster.state.webhooks.get(&HOOK).expect("created");
    assert_eq!(record.last_error.as_deref(), Some("timed out"));
}

#[test]
fn webhooks_networks_and_queues_are_bounded() {
    let mut cluster = cloud();
    let own = |id| hook((Some(PROJECT), WebhookId(id)));
    for id in 1..=5 {
        cluster.done(own(id));
    }
    let (taken, full) = (cluster.refused(own(1)), cluster.refused(own(6)));
    assert!(matches!(taken, Refusal::NameTaken { .. }), "{taken}");
    assert!(matches!(full, Refusal::LimitReached { limit: 5, .. }));
    let networks = (0..33).map(|n| format!("10.{n}.0.0/16").parse().expect("a range"));
    let allow = Command::AllowWebhookNetworks(networks.collect());
    cluster.invalid(allow, "networks", "at most 32");
    let before = cluster.state.index;
    for _ in 0..23 {
        cluster.done(Command::TestWebhook(HOOK, PROJECT));
    }
    let kept = webhook::pending(&cluster.state, HOOK).map(|delivery| {
        let (_, (_, (index, _))) = delivery.key;
        index - before
    });
    assert_eq!(kept.collect::<Vec<_>>(), (4..=23).collect::<Vec<u64>>());
}
