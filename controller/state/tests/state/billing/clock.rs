//! Cluster time that skips ahead, as after a start with a wrong clock.

use nube_state::billing::budget::{self, Action};
use nube_state::billing::closing;
use nube_state::cluster::clock;
use nube_state::{Command, DesiredState};

use super::{VM, cloud};
use crate::fixture::billing::{budget, cents};
use crate::fixture::{self, TestCluster, at_ms, settings};

/// An instance with a hard limit and an expiry time, after 40 days in steps of this many hours.
fn later(version: u32, hours: usize) -> TestCluster {
    let mut cluster = cloud();
    cluster.done(fixture::raise_version(version));
    cluster.done(budget(cents(1_000), &[(100, Action::Stop)]));
    cluster.run(VM);
    cluster.done(settings::update(VM, |update| {
        update.expires_at = Some(at_ms(30 * 86_400_000))
    }));
    (0..=40 * 24)
        .step_by(hours)
        .for_each(|hour| cluster.at(hour));
    cluster
}

/// Whether a month closes, a limit acts, and the instance has expired.
fn effects(cluster: &TestCluster) -> [bool; 3] {
    let closes = |command: &Command| matches!(command, Command::SealMonth(_));
    [
        closing::plan(&cluster.state, 0).iter().any(closes),
        !budget::plan(&cluster.state).is_empty(),
        cluster.instance(VM).desired == DesiredState::Deleted,
    ]
}

#[test]
fn nothing_irreversible_follows_a_gap_until_it_is_confirmed() {
    let mut cluster = later(2, 40 * 24);
    assert_eq!(clock::unconfirmed_since(&cluster.state), Some(at_ms(0)));
    assert_eq!(effects(&cluster), [false; 3]);
    cluster.done(Command::ConfirmClock());
    cluster.at(40 * 24);
    assert_eq!(effects(&cluster), [true; 3]);
}

#[test]
fn gaps_of_a_day_and_older_versions_need_no_confirmation() {
    assert_eq!(effects(&later(2, 24)), [true; 3]);
    assert_eq!(effects(&later(1, 40 * 24)), [true; 3]);
}
