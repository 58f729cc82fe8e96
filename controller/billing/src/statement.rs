//! A project's exact charges for one month, as docs/reference/invoice-rules.md defines them.
//! Invoices, budgets and forecasts all use it. It does not split usage into days, so it is much
//! faster than `rate`, and differs from the sum of the bill's lines only by their rounding.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::interval::UsageInterval;
use crate::month::UtcMonth;
use crate::price::{PriceBook, PriceVersion};
use crate::round::{Unit, divide, price_of};
use crate::subject::{ADDRESS, EXPOSED_PORT, INTERNET_OUT, Subject};
use crate::terms::{BASIS_POINTS, Terms};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Charge {
    #[n(0)]
    Usage {
        #[n(0)]
        resource: String,
        #[n(1)]
        price: u64,
        /// In the resource's [`Unit`].
        #[n(2)]
        quantity: u64,
    },
    /// For a resource.
    #[n(1)]
    MonthlyCap(#[n(0)] String),
    /// In basis points.
    #[n(2)]
    Discount(#[n(0)] u32),
    #[n(3)]
    SpendingLimit,
    #[n(4)]
    GrantedCredit,
    /// The amount of a partial credit note.
    #[n(5)]
    Correction,
    /// With its description. It is on the invoice, and not part of a month's usage.
    #[n(6)]
    OneOff(#[n(0)] String),
    /// The net usage of a child project, on its parent's invoice.
    #[n(7)]
    Child {
        #[n(0)]
        project: ProjectId,
        #[n(1)]
        name: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Item {
    #[n(0)]
    pub charge: Charge,
    /// Negative for reductions.
    #[n(1)]
    pub exact: Nanos,
}

pub fn net(items: &[Item]) -> Nanos {
    items.iter().map(|item| item.exact).sum()
}

/// Returns the part of [`net`] that instances cause: their time and caps, and the reduction for a
/// spending limit. It is never negative and never more than the net amount.
pub fn compute(items: &[Item]) -> Nanos {
    let is_compute = |item: &&Item| match &item.charge {
        Charge::Usage { resource, .. } | Charge::MonthlyCap(resource) => {
            Unit::for_resource(resource) == Unit::Second
                && resource != ADDRESS
                && resource != EXPOSED_PORT
        }
        charge => *charge == Charge::SpendingLimit,
    };
    let sum: Nanos = items.iter().filter(is_compute).map(|item| item.exact).sum();
    sum.min(net(items)).max(Nanos(0))
}

/// The seconds of the month that one price version covers.
struct Window<'a> {
    version: &'a PriceVersion,
    from: u64,
    to: u64,
}

/// A month, divided by its price versions.
pub struct Windows<'a>(Vec<Window<'a>>);

impl<'a> Windows<'a> {
    pub fn for_month(book: &'a PriceBook, month: UtcMonth) -> Self {
        let from = month.start().seconds();
        let mut to = month.end().seconds();
        let mut windows = Vec::new();
        // The newest version comes first, because each window ends where the next one begins.
        for version in book.during(month).iter().rev() {
            let from = version.effective_from.0.div_ceil(1000).clamp(from, to);
            windows.insert(0, Window { version, from, to });
            to = from;
        }
        Self(windows)
    }

    /// The number of each window's price version.
    pub fn versions(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|window| window.version.version)
    }

    /// What an interval is charged for in each window.
    pub fn quantities(
        &self,
        interval: &UsageInterval,
        as_of: TimestampMs,
    ) -> impl Iterator<Item = u64> {
        let start = interval.start_second();
        let end = interval.end_second(as_of);
        self.0.iter().map(move |window| {
            let mut seconds = end.min(window.to).saturating_sub(start.max(window.from));
            // The minimum charge belongs to the window in which the run starts.
            if (window.from..window.to).contains(&start) {
                seconds += interval.short_of(window.version.minimum_seconds, as_of);
            }
            seconds.saturating_mul(interval.size)
        })
    }

    /// The nano-units above the monthly cap in each window, for one subject's seconds in each.
    pub fn excess(
        &self,
        resource: &str,
        seconds: impl Iterator<Item = u64>,
    ) -> impl Iterator<Item = i64> {
        let mut charged = 0_i64;
        self.0.iter().zip(seconds).map(move |(window, seconds)| {
            let price = window.version.entries.get(resource).copied().unwrap_or(0);
            let cost = price_of(seconds, price, Unit::Second).amount.0;
            let allowed = match i64::try_from(window.version.terms(resource).monthly_cap) {
                Ok(cap @ 1..) => cost.min((cap - charged).max(0)),
                _ => cost,
            };
            charged = charged.saturating_add(allowed);
            cost - allowed
        })
    }
}

/// One resource in one window.
#[derive(Clone, Copy, Default)]
struct Sum {
    /// The current subject's share of `quantity`. It is kept only for resources with a cap.
    subject_quantity: u64,
    quantity: u64,
    /// The nano-units that monthly caps take off.
    excess: i64,
}

struct Resource<'a> {
    name: &'a str,
    has_cap: bool,
    /// One per window.
    sums: Vec<Sum>,
}

/// Adds up one project's usage in one month.
pub struct Meter<'a> {
    project: ProjectId,
    as_of: TimestampMs,
    windows: Windows<'a>,
    resources: Vec<Resource<'a>>,
    subject: Option<Subject>,
    has_free_units: bool,
}

impl<'a> Meter<'a> {
    /// Open intervals count up to `as_of`, which may lie in the future for a forecast.
    pub fn new(
        book: &'a PriceBook,
        project: ProjectId,
        month: UtcMonth,
        as_of: TimestampMs,
    ) -> Self {
        Self {
            project,
            as_of,
            windows: Windows::for_month(book, month),
            resources: Vec::new(),
            subject: None,
            has_free_units: true,
        }
    }

    pub fn without_free_units(self) -> Self {
        Self {
            has_free_units: false,
            ..self
        }
    }

    /// The intervals of a subject must be added one after the other.
    pub fn add(&mut self, interval: &'a UsageInterval) {
        if self.subject.replace(interval.subject) != Some(interval.subject) {
            self.apply_caps();
        }
        let resource = self.resource_index(&interval.resource);
        let Resource { has_cap, sums, .. } = &mut self.resources[resource];
        for (quantity, sum) in self.windows.quantities(interval, self.as_of).zip(sums) {
            sum.quantity = sum.quantity.saturating_add(quantity);
            if *has_cap {
                sum.subject_quantity = sum.subject_quantity.saturating_add(quantity);
            }
        }
    }

    /// Adds a subject's last interval, when [`Self::add_sum`] has added the others. `earlier` gives
    /// their seconds of the same resource under a price version.
    pub fn add_last(&mut self, interval: &'a UsageInterval, earlier: impl Fn(u32) -> u64) {
        self.add(interval);
        let resource = self.resource_index(&interval.resource);
        let Resource { has_cap, sums, .. } = &mut self.resources[resource];
        if *has_cap {
            // `apply_caps` will compute the excess of all the subject's seconds, so the excess of
            // the earlier ones, which `add_sum` has counted already, is taken out.
            let seconds: Vec<_> = self.windows.versions().map(earlier).collect();
            let counted = self
                .windows
                .excess(&interval.resource, seconds.iter().copied());
            for ((sum, seconds), counted) in sums.iter_mut().zip(&seconds).zip(counted) {
                sum.subject_quantity = sum.subject_quantity.saturating_add(*seconds);
                sum.excess = sum.excess.saturating_sub(counted);
            }
        }
    }

    /// Adds a quantity of this month, and the nano-units that caps take off it.
    pub fn add_sum(&mut self, resource: &'a str, price_version: u32, quantity: u64, excess: i64) {
        let resource = self.resource_index(resource);
        let sums = &mut self.resources[resource].sums;
        for (version, sum) in self.windows.versions().zip(sums) {
            if version == price_version {
                sum.quantity = sum.quantity.saturating_add(quantity);
                sum.excess = sum.excess.saturating_add(excess);
            }
        }
    }

    /// Adds traffic of this month.
    pub fn add_traffic(&mut self, price_version: u32, bytes_out: u64) {
        self.add_sum(INTERNET_OUT, price_version, bytes_out, 0);
    }

    /// Returns the position of a resource in `resources`, and adds the resource if it is new.
    fn resource_index(&mut self, name: &'a str) -> usize {
        let position = self
            .resources
            .iter()
            .position(|resource| resource.name == name);
        position.unwrap_or_else(|| {
            let has_cap = |window: &Window<'_>| window.version.terms(name).monthly_cap > 0;
            self.resources.push(Resource {
                name,
                has_cap: self.windows.0.iter().any(has_cap),
                sums: vec![Sum::default(); self.windows.0.len()],
            });
            self.resources.len() - 1
        })
    }

    /// Adds what the current subject costs above its monthly caps, and resets its quantities.
    fn apply_caps(&mut self) {
        for resource in self
            .resources
            .iter_mut()
            .filter(|resource| resource.has_cap)
        {
            let subject_seconds = resource
                .sums
                .iter_mut()
                .map(|sum| std::mem::take(&mut sum.subject_quantity));
            let excess: Vec<_> = self
                .windows
                .excess(resource.name, subject_seconds)
                .collect();
            for (sum, excess) in resource.sums.iter_mut().zip(excess) {
                sum.excess = sum.excess.saturating_add(excess);
            }
        }
    }

    /// Returns the month's items in this order: usage, caps, discounts.
    pub fn finish(mut self) -> Vec<Item> {
        self.apply_caps();
        self.resources.sort_by_key(|resource| resource.name);
        let mut items = Vec::new();
        let mut reductions = Vec::new();
        let mut discount_bases = BTreeMap::new();
        for resource in &self.resources {
            items.extend(self.usage(resource, &mut discount_bases));
            let excess: Nanos = resource.sums.iter().map(|sum| Nanos(sum.excess)).sum();
            reductions.push((Charge::MonthlyCap(resource.name.to_owned()), excess));
        }
        for (points, Nanos(base)) in discount_bases {
            let product = u128::from(base.max(0).unsigned_abs()) * u128::from(points);
            let discount = divide(product, BASIS_POINTS.into()).amount;
            reductions.push((Charge::Discount(points), discount));
        }
        reductions.retain(|(_, amount)| amount.0 > 0);
        items.extend(reductions.into_iter().map(|(charge, amount)| Item {
            charge,
            exact: Nanos(-amount.0),
        }));
        items
    }

    /// Returns one item for each price of a resource. It also adds the capped cost to
    /// `discount_bases`, which maps a discount in basis points to the amount that it applies to.
    fn usage(
        &self,
        resource: &Resource<'_>,
        discount_bases: &mut BTreeMap<u32, Nanos>,
    ) -> Vec<Item> {
        let unit = Unit::for_resource(resource.name);
        let mut by_price: BTreeMap<u64, u64> = BTreeMap::new();
        let mut earlier_quantity = 0;
        for (Window { version, .. }, sum) in self.windows.0.iter().zip(&resource.sums) {
            let Some(price) = version.entries.get(resource.name) else {
                continue;
            };
            let base = discount_bases
                .entry(version.discount(self.project))
                .or_default();
            let mut terms: Terms = version.terms(resource.name).clone();
            if !self.has_free_units {
                terms.free = 0;
            }
            for (price, quantity) in terms.split(*price, unit, earlier_quantity, sum.quantity) {
                let total = by_price.entry(price).or_default();
                *total = total.saturating_add(quantity);
                *base = base.saturating_add(price_of(quantity, price, unit).amount);
            }
            *base = base.saturating_sub(Nanos(sum.excess));
            earlier_quantity = earlier_quantity.saturating_add(sum.quantity);
        }
        let item = |(price, quantity)| Item {
            charge: Charge::Usage {
                resource: resource.name.to_owned(),
                price,
                quantity,
            },
            exact: price_of(quantity, price, unit).amount,
        };
        by_price.into_iter().map(item).collect()
    }
}
