//! A project's hold on a DNS name. It lasts while the name is published, and for some time after
//! that. The certificate stays with it, so that publishing the name again needs no new order.

use imbl::OrdSet;
use minicbor::{Decode, Encode};
use nube_types::limits::{NAME_RESERVATION_MS, RESERVED_NAMES_PER_PROJECT_MAX};
use nube_types::{ProjectId, PublishedNameId, TimestampMs};

use super::{PublishedName, refusal};
use crate::identity::project;
use crate::network::proxy::{self, Certificate, Settings};
use crate::storage::volume::mark;
use crate::table::Record;
use crate::{Refusal, State};

const DAY_MS: u64 = 86_400_000;
/// Let's Encrypt counts the certificates of a domain over this time.
const RATE_WINDOW_MS: u64 = 7 * DAY_MS;
/// Publishing a name again repeats its check, but no sooner than this after a failed order.
const ORDER_GAP_MS: u64 = 15 * 60_000;
/// This many failures are retried without that gap, because new DNS records take time to spread.
const EARLY_RETRIES: u32 = 2;
/// In one rate window, a project may claim this many times its quota of names.
const NEW_NAMES_FACTOR: u64 = 2;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NameClaim {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub project: ProjectId,
    /// The domain is the tenant's own.
    #[n(2)]
    pub is_custom: bool,
    #[n(3)]
    pub claimed_at: TimestampMs,
    /// `None` while the name is only reserved.
    #[n(4)]
    pub published: Option<PublishedNameId>,
    /// The time of the leader's next check, or the end of the reservation.
    #[n(5)]
    pub due_at: Option<TimestampMs>,
    #[n(6)]
    pub certificate: Option<Certificate>,
    /// Why the last check has failed. It is empty after a success.
    #[n(7)]
    pub problem: String,
    /// The number of failed checks in a row.
    #[n(8)]
    pub failures: u32,
    /// When the authority has last refused an order for it.
    #[n(9)]
    pub refused_at: Option<TimestampMs>,
    /// Since when DNS has lacked the proof of a custom domain.
    #[n(10)]
    pub unproven_since: Option<TimestampMs>,
    /// The proof has been missing for too long, so the proxy does not serve the name.
    #[n(11)]
    pub is_suspended: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Index {
    owned: OrdSet<(ProjectId, String)>,
    /// The published names by the time of their next check.
    checks: OrdSet<(TimestampMs, String)>,
    /// The other names by the end of their reservation.
    reservations: OrdSet<(TimestampMs, String)>,
}

impl Record for NameClaim {
    type Key = String;

    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Index {
    pub(super) fn note(&mut self, claim: &NameClaim, is_present: bool) {
        let name = || claim.name.clone();
        mark(&mut self.owned, Some((claim.project, name())), is_present);
        let deadlines = match claim.published {
            Some(_) => &mut self.checks,
            None => &mut self.reservations,
        };
        mark(deadlines, claim.due_at.map(|at| (at, name())), is_present);
    }
}

impl NameClaim {
    /// Returns when it needs a new certificate, or `None` if it gets none of its own.
    pub fn order_at(&self, settings: &Settings) -> Option<TimestampMs> {
        let renew_at = self
            .certificate
            .as_ref()
            .map(|certificate| certificate.renew_at);
        let after_refusal = self.refused_at.map(|at| TimestampMs(at.0 + ORDER_GAP_MS));
        let after_refusal = after_refusal.filter(|_| self.failures > EARLY_RETRIES);
        settings
            .orders_for(self.is_custom)
            .then(|| renew_at.max(after_refusal).unwrap_or(TimestampMs(0)))
    }

    /// Returns the certificate with which the proxy serves it.
    pub fn served_certificate<'a>(&'a self, settings: &'a Settings) -> Option<&'a Certificate> {
        let wildcard = settings.wildcard.as_ref().filter(|_| !self.is_custom);
        wildcard.or(self.own_certificate(settings))
    }

    /// Returns the certificate that was ordered for this name, unless the settings no longer use it.
    pub fn own_certificate(&self, settings: &Settings) -> Option<&Certificate> {
        self.certificate
            .as_ref()
            .filter(|_| settings.orders_for(self.is_custom))
    }

    /// Sets the time of the next check. The proof of a custom domain is checked every day.
    pub(super) fn schedule(&mut self, state: &State) {
        let order_at = proxy::settings(state).and_then(|settings| self.order_at(settings));
        let proof_at = self.is_custom.then_some(TimestampMs(state.time.0 + DAY_MS));
        self.due_at = order_at
            .into_iter()
            .chain(proof_at)
            .min()
            .map(|at| at.max(state.time));
    }
}

pub fn find<'a>(state: &'a State, name: &str) -> Option<&'a NameClaim> {
    state.name_claims.get(&name.to_owned())
}

/// Returns the claims whose check is due, the most overdue first.
pub fn due(state: &State) -> impl Iterator<Item = &NameClaim> {
    let checks = state.derived.network.names.claims.checks.iter();
    let due = checks.take_while(|(at, _)| *at <= state.time);
    due.filter_map(|(_, name)| state.name_claims.get(name))
}

fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &NameClaim> {
    let later = state
        .derived
        .network
        .names
        .claims
        .owned
        .range((project, String::new())..);
    let owned = later.take_while(move |(owner, _)| *owner == project);
    owned.filter_map(|(_, name)| state.name_claims.get(name))
}

pub(super) fn store(state: &mut State, claim: NameClaim) {
    forget(state, &claim.name);
    state.derived.network.names.claims.note(&claim, true);
    state.name_claims.put(claim);
}

fn forget(state: &mut State, name: &str) {
    if let Some(claim) = find(state, name).cloned() {
        state.derived.network.names.claims.note(&claim, false);
        state.name_claims.remove(&claim.name);
    }
}

/// Refuses a name that the project cannot have. `displaced` has lost its proof of a custom domain.
pub(super) fn check(
    state: &State,
    project: ProjectId,
    name: &str,
    is_custom: bool,
    displaced: Option<ProjectId>,
) -> Result<(), Refusal> {
    match find(state, name) {
        Some(claim) if claim.project == project => Ok(()),
        Some(_) if !is_custom => Err(refusal(
            name,
            "is taken or reserved; choose another with --name",
        )),
        Some(claim) if claim.published.is_some() && displaced != Some(claim.project) => {
            let why = "is published by another project; remove that project's TXT record first";
            Err(refusal(name, why))
        }
        _ => check_rate(state, project, name, is_custom),
    }
}

/// Refuses a new name if the project has claimed too many lately. All projects share the
/// authority's rate limits, so one of them must not use those up.
fn check_rate(
    state: &State,
    project: ProjectId,
    name: &str,
    is_custom: bool,
) -> Result<(), Refusal> {
    if !super::require_proxy(state)?.orders_for(is_custom) {
        return Ok(());
    }
    let quota = project::find(state, project)?.quota.names_max();
    let limit = quota
        .saturating_mul(NEW_NAMES_FACTOR)
        .min(RESERVED_NAMES_PER_PROJECT_MAX as u64)
        .max(quota);
    let is_recent = |claim: &&NameClaim| state.time.since_ms(claim.claimed_at) < RATE_WINDOW_MS;
    // A quota of zero has a refusal of its own.
    if quota == 0
        || quota == u64::MAX
        || (of_project(state, project).filter(is_recent).count() as u64) < limit
    {
        return Ok(());
    }
    let why = format!(
        "would need a certificate, and the project has had {limit} new names in 7 days; use one of those again"
    );
    Err(refusal(name, why))
}

/// Gives the name to its new or changed record. The proposer has just checked a custom domain.
pub(super) fn take(state: &mut State, published: &PublishedName, is_custom: bool) {
    let own = find(state, &published.name).filter(|claim| claim.project == published.project);
    let mut claim = own.cloned().unwrap_or_else(|| NameClaim {
        name: published.name.clone(),
        project: published.project,
        is_custom,
        claimed_at: state.time,
        published: None,
        due_at: None,
        certificate: None,
        problem: String::new(),
        failures: 0,
        refused_at: None,
        unproven_since: None,
        is_suspended: false,
    });
    claim.published = Some(published.id);
    claim.is_custom = is_custom;
    claim.unproven_since = None;
    claim.is_suspended = false;
    if claim.refused_at.is_none() {
        claim.problem.clear();
    }
    claim.schedule(state);
    store(state, claim);
}

/// Turns the claim of a name that is given up into a reservation.
pub(super) fn release(state: &mut State, name: &str) {
    let Some(mut claim) = find(state, name).cloned() else {
        return;
    };
    let project = claim.project;
    claim.published = None;
    claim.due_at = Some(TimestampMs(
        state.time.0.saturating_add(NAME_RESERVATION_MS),
    ));
    store(state, claim);

    let reserved =
        Vec::from_iter(of_project(state, project).filter(|claim| claim.published.is_none()));
    if reserved.len() > RESERVED_NAMES_PER_PROJECT_MAX
        && let Some(oldest) = reserved.iter().min_by_key(|claim| claim.due_at)
    {
        forget(state, &oldest.name.clone());
    }
}

/// Ends the reservations whose time is over.
pub(crate) fn expire(state: &mut State) {
    let reservations = state.derived.network.names.claims.reservations.iter();
    let over = reservations.take_while(|(until, _)| *until <= state.time);
    for name in Vec::from_iter(over.map(|(_, name)| name.clone())) {
        forget(state, &name);
    }
}

/// Follows new settings. The certificates of a former authority serve until they are replaced.
pub(crate) fn reschedule_all(state: &mut State, has_new_authority: bool) {
    for mut claim in Vec::from_iter(state.name_claims.iter().cloned()) {
        if has_new_authority {
            claim.refused_at = None;
            claim.failures = 0;
            if let Some(certificate) = &mut claim.certificate {
                certificate.renew_at = state.time;
            }
        }
        if claim.published.is_some() {
            if claim.unproven_since.is_none() {
                claim.problem.clear();
            }
            claim.schedule(state);
        }
        store(state, claim);
    }
}
