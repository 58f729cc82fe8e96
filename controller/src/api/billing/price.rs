//! The price service.

use std::cmp::Reverse;
use std::time::Duration;

use nube_billing::UtcMonth;
use nube_billing::price::ENTRIES_MAX;
use nube_billing::terms::{Rules, Terms};
use nube_proto::v1;
use nube_proto::v1::price_service_server::PriceService;
use nube_state::billing::ledger::{self, Ledger};
use nube_state::billing::{account, price};
use nube_state::command::ApplyPrices;
use nube_state::{Command, State};
use nube_types::limits::TICK_MS;
use nube_types::{Nanos, ProjectId, TimestampMs};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::archive::{Reader, with_reader};
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::billing::price_book;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn terms(price: &v1::Price) -> Result<Terms, Status> {
    let amount = |nanos| field::price("prices", &price.resource, nanos);
    let tier = |tier: &v1::PriceTier| Ok((tier.from_units, amount(tier.price_nanos)?));
    Ok(Terms {
        monthly_cap: amount(price.monthly_cap_nanos)?,
        free: price.free_units,
        tiers: price
            .tiers
            .iter()
            .map(tier)
            .collect::<Result<_, Status>>()?,
    })
}

fn command(
    state: &State,
    currency: &str,
    version: Option<&v1::PriceVersion>,
) -> Result<ApplyPrices, Status> {
    let version = version.ok_or_else(|| status::invalid("version", "required"))?;
    field::at_most("prices", version.prices.len(), ENTRIES_MAX)?;
    const QUOTED_CHARS_MAX: usize = 70;
    let twice = |field, name: &str| {
        let name: String = name.chars().take(QUOTED_CHARS_MAX).collect();
        status::invalid(field, format!("`{}` is listed twice", name.escape_debug()))
    };
    let mut entries = std::collections::BTreeMap::new();
    let mut rules = Rules::default();
    for price in &version.prices {
        let resource = field::instance_type(&price.resource);
        let nanos = field::price("prices", &resource, price.price_nanos)?;
        if entries.insert(resource.clone(), nanos).is_some() {
            return Err(twice("prices", &resource));
        }
        let terms = Some(terms(price)?).filter(|terms| *terms != Terms::default());
        rules.terms.extend(terms.map(|terms| (resource, terms)));
    }
    for discount in &version.discounts {
        let project = resolve::project(state, &discount.project)?.id;
        if rules
            .discounts
            .insert(project, discount.basis_points)
            .is_some()
        {
            return Err(twice("discounts", &discount.project));
        }
    }
    let from = version.effective_from_ms;
    Ok(ApplyPrices {
        currency: Some(currency.trim().to_ascii_uppercase()).filter(|code| !code.is_empty()),
        effective_from: (from != 0).then_some(TimestampMs(from)),
        minimum_seconds: version.minimum_seconds,
        entries,
        rules: Some(rules).filter(|rules| *rules != Rules::default()),
    })
}

/// Compares each project's cost under the current and the new prices, largest change first.
fn preview(state: &State, command: &ApplyPrices) -> Result<v1::PricePreview, Status> {
    let book = price::changed(state, command).map_err(|refusal| status::from_refusal(&refusal))?;
    let change = |project| {
        let ledger = Ledger::live(state, project);
        v1::PriceChange {
            project_id: ToString::to_string(&project),
            project_name: account::project_name(state, project),
            before_nanos: ledger.repriced(&state.prices).0,
            after_nanos: ledger.repriced(&book).0,
        }
    };
    let projects = ledger::projects(state, ProjectId(0));
    let existing = projects.filter(|project| state.projects.get(project).is_some());
    let mut changes: Vec<_> = existing.map(change).collect();
    let before: Nanos = changes
        .iter()
        .map(|change| Nanos(change.before_nanos))
        .sum();
    let after: Nanos = changes.iter().map(|change| Nanos(change.after_nanos)).sum();
    changes.retain(|change| change.before_nanos != change.after_nanos);
    changes.sort_by_key(|change| Reverse(change.after_nanos.abs_diff(change.before_nanos)));
    Ok(v1::PricePreview {
        month: UtcMonth::containing(state.time).to_string(),
        effective_from_ms: book
            .versions
            .last()
            .map_or(0, |version| version.effective_from.0),
        currency: book.currency,
        changes,
        before_nanos: before.0,
        after_nanos: after.0,
    })
}

#[tonic::async_trait]
impl PriceService for Service {
    async fn get_prices(&self, request: Request<v1::GetPricesRequest>) -> Reply<v1::PriceBook> {
        let caller = auth::caller(&request)?;
        let only = (!caller.sees_all_projects()).then_some(caller.project);
        Ok(Response::new(price_book(
            &*self.context.read().await?,
            only,
        )))
    }

    async fn apply_prices(&self, request: Request<v1::ApplyPricesRequest>) -> Reply<v1::PriceBook> {
        let (permit, change) = mutate::take(request)?;
        // Checked here too, so that an oversized version does not reach the log.
        let state = self.context.read().await?;
        let command = command(&state, &change.currency, change.version.as_ref())?;
        if mutate::remembered(&self.context, &change, &permit)
            .await?
            .is_none()
        {
            price::changed(&state, &command).map_err(|refusal| status::from_refusal(&refusal))?;
        }
        let apply = |_: &State| Ok(Command::ApplyPrices(command.clone()));
        let done = mutate(&self.context, &change, &permit, apply).await?;
        // Prices for now start with the next second. Until then, a read would show the old ones,
        // and applying that result would undo this change.
        let mut views = self.context.views.clone();
        let newest = done.state.prices.versions.last();
        let from = newest.map_or(done.state.time, |version| version.effective_from);
        let started = async { while views.take().time < from && views.changed().await {} };
        let starts_at_once = from.since_ms(done.state.time) <= 2 * TICK_MS;
        if starts_at_once {
            // If ticks are late, the response shows the version as scheduled.
            let _ = tokio::time::timeout(Duration::from_millis(3 * TICK_MS), started).await;
        }
        Ok(Response::new(price_book(&self.context.views.now(), None)))
    }

    async fn preview_prices(
        &self,
        request: Request<v1::PreviewPricesRequest>,
    ) -> Reply<v1::PricePreview> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let command = command(&state, &message.currency, message.version.as_ref())?;
        let work = move |reader: &mut Reader<'_>| preview(reader.state, &command);
        with_reader(&self.context, &caller, state, work).await
    }

    async fn cancel_prices(
        &self,
        request: Request<v1::CancelPricesRequest>,
    ) -> Reply<v1::PriceBook> {
        let (permit, change) = mutate::take(request)?;
        let done = mutate(&self.context, &change, &permit, |_| {
            Ok(Command::CancelPrices())
        })
        .await?;
        Ok(Response::new(price_book(&done.state, None)))
    }
}
