//! What a resource will cost a project, by the rules that `statement` applies to its invoice.

use nube_types::{Nanos, ProjectId};

use crate::invoice::scale;
use crate::price::{HOURS_PER_MONTH, PriceVersion};
use crate::round::{Unit, price_of};
use crate::terms::BASIS_POINTS;

const SECONDS_PER_HOUR: u64 = 3_600;

/// The prices of one project under one version.
#[derive(Debug, Clone, Copy)]
pub struct Quote<'a> {
    pub version: Option<&'a PriceVersion>,
    pub project: ProjectId,
}

impl Quote<'_> {
    fn price(self, resource: &str) -> u64 {
        let price = self
            .version
            .and_then(|version| version.entries.get(resource));
        price.copied().unwrap_or_default()
    }

    fn discounted(self, amount: Nanos) -> Nanos {
        let discount = self
            .version
            .map_or(0, |version| version.discount(self.project));
        scale(amount, BASIS_POINTS - discount, BASIS_POINTS)
    }

    /// Returns the cost of an hour. `size` is MiB of storage, or counts instances or addresses.
    pub fn hourly(self, resource: &str, size: u64) -> Nanos {
        let quantity = size.saturating_mul(SECONDS_PER_HOUR);
        self.discounted(
            price_of(quantity, self.price(resource), Unit::for_resource(resource)).amount,
        )
    }

    /// Returns the cost of [`HOURS_PER_MONTH`] hours. Allowances and tiers belong to the whole
    /// project, so they count only for something new, on top of the size that is `held` already.
    pub fn monthly(self, resource: &str, size: u64, held: Option<u64>) -> Nanos {
        let Some(terms) = self.version.map(|version| version.terms(resource)) else {
            return Nanos(0);
        };
        let price = self.price(resource);
        let unit = Unit::for_resource(resource);
        let quantity = |size: u64| size.saturating_mul(HOURS_PER_MONTH * SECONDS_PER_HOUR);
        let cost = |(price, quantity)| price_of(quantity, price, unit).amount;
        let listed = match held {
            Some(held) => terms
                .split(price, unit, quantity(held), quantity(size))
                .map(cost)
                .sum(),
            None => cost((price, quantity(size))),
        };
        let capped = match i64::try_from(terms.monthly_cap.saturating_mul(size)) {
            Ok(cap @ 1..) => listed.min(Nanos(cap)),
            _ => listed,
        };
        self.discounted(capped)
    }
}
