//! The parts of a price version that apply per calendar month: caps, allowances, tiers and
//! discounts. `statement` applies them.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::ProjectId;

use crate::price::PRICE_NANOS_PER_HOUR_MAX;
use crate::round::Unit;

/// Each tier can be a line of an invoice.
pub const TIERS_MAX: usize = 10;
/// 100%.
pub const BASIS_POINTS: u32 = 10_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Rules {
    /// Keyed by resource name. A resource without an entry has only its plain price.
    #[n(0)]
    pub terms: BTreeMap<String, Terms>,
    /// In basis points.
    #[n(1)]
    pub discounts: BTreeMap<ProjectId, u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Terms {
    /// Nano-units per instance or address; 0 for no cap.
    #[n(0)]
    pub monthly_cap: u64,
    /// Units per project that cost nothing.
    #[n(1)]
    pub free: u64,
    /// The unit from which a price applies, and that price.
    #[n(2)]
    pub tiers: Vec<(u64, u64)>,
}

impl Terms {
    /// Checks the terms for a resource with this unit. The error states the broken rule.
    pub(crate) fn check(&self, unit: Unit) -> Result<(), &'static str> {
        let starts = self.tiers.iter().map(|(from, _)| *from);
        let is_too_high = |(_, price): &(u64, u64)| *price > PRICE_NANOS_PER_HOUR_MAX;
        if self.monthly_cap > 0 && unit != Unit::Second {
            Err("only instance types and `address` can have a monthly cap")
        } else if self.monthly_cap > 0 && (self.free > 0 || !self.tiers.is_empty()) {
            Err("a monthly cap cannot be combined with a free allowance or tiers; remove one")
        } else if self.tiers.len() > TIERS_MAX {
            Err("at most 10 tiers")
        } else if ![self.free]
            .into_iter()
            .chain(starts)
            .is_sorted_by(|a, b| a < b)
        {
            Err("each tier must start above the free allowance and the tier before it")
        } else if self.tiers.iter().any(is_too_high) {
            Err("the price of a tier is at most 10000")
        } else {
            Ok(())
        }
    }

    /// Splits `quantity`, which follows `before` in the month, into prices and their quantities.
    pub(crate) fn split(
        &self,
        price: u64,
        unit: Unit,
        before: u64,
        quantity: u64,
    ) -> impl Iterator<Item = (u64, u64)> {
        // The free allowance is a first tier with the price 0, and the plain price is the second.
        let steps = [(0, 0), (self.free, price)].into_iter();
        let steps = steps.chain(self.tiers.iter().copied());
        let mut end = before.saturating_add(quantity);
        // From the highest tier down, each takes what lies above its start.
        steps.rev().filter_map(move |(from, price)| {
            let start = from.saturating_mul(unit.per_price()).clamp(before, end);
            let quantity = end - start;
            end = start;
            (quantity > 0).then_some((price, quantity))
        })
    }
}
