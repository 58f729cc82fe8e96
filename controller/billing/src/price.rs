//! The price book: what each resource costs, and since when. Versions can only be appended, with a
//! start in the future, so past prices and past bills never change.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::month::UtcMonth;
use crate::round::Unit;
use crate::subject::{ADDRESS, DISK, IMAGE, INTERNET_OUT, SNAPSHOT};
use crate::terms::{BASIS_POINTS, Rules, Terms};

pub use nube_types::time::HOURS_PER_MONTH;
/// Ten thousand currency units an hour. Sums over a hundred years at this price still fit into
/// `Nanos`. With a larger limit a total could overflow; a smaller one could refuse a realistic
/// price.
pub const PRICE_NANOS_PER_HOUR_MAX: u64 = 10_000_000_000_000;
/// One hour, the minimum charge of early clouds.
pub const MINIMUM_SECONDS_MAX: u32 = 3_600;
/// EC2 charges at least a minute for each run.
pub const MINIMUM_SECONDS_DEFAULT: u32 = 60;
/// Limit for the resources of one version, because a version travels in one log entry.
pub const ENTRIES_MAX: usize = 1_000;
/// Limit for the versions of a book, because the book stays in memory and is searched
/// for each piece of usage.
pub const VERSIONS_MAX: usize = 1_000;
/// A resource name becomes a column of a table and a part of a line id.
pub const RESOURCE_BYTES_MAX: usize = 63;
/// An error repeats this many characters of a refused resource name.
const ECHOED_CHARS_MAX: usize = 40;

/// The prices from one instant until the next version takes over.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PriceVersion {
    /// Number of this version, from 1. Lines name it; a line without a price has the
    /// number 0.
    #[n(0)]
    pub version: u32,
    /// The first instant at which this version holds.
    #[n(1)]
    pub effective_from: TimestampMs,
    /// The minimum charge in seconds: a shorter run is charged as if it had lasted this
    /// long.
    #[n(2)]
    pub minimum_seconds: u32,
    /// Resource (instance type name, `address`) → nano-units of the currency per
    /// hour; `image`, `snapshot`, `disk` → per GiB and hour; `internet-out` → per GiB.
    #[n(3)]
    pub entries: BTreeMap<String, u64>,
    #[n(4)]
    pub rules: Option<Rules>,
}

impl PriceVersion {
    /// Returns the monthly terms of a resource, which are empty if it has only a plain price.
    pub fn terms(&self, resource: &str) -> &Terms {
        static NONE: Terms = Terms {
            monthly_cap: 0,
            free: 0,
            tiers: Vec::new(),
        };
        let terms = self
            .rules
            .as_ref()
            .and_then(|rules| rules.terms.get(resource));
        terms.unwrap_or(&NONE)
    }

    /// Returns the project's discount in basis points.
    pub fn discount(&self, project: ProjectId) -> u32 {
        let points = self
            .rules
            .as_ref()
            .and_then(|rules| rules.discounts.get(&project));
        points.copied().unwrap_or_default()
    }
}

/// Why a new price version is refused. Users see these texts, and every replica must reach the same
/// result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PriceError {
    /// The version would change prices of usage that is already rated.
    #[error(
        "prices cannot start in the past: {} is not after {}; choose a later time, or now",
        instant(*effective_from),
        instant(*now)
    )]
    InThePast {
        /// The start that was asked for, in milliseconds since the epoch.
        effective_from: u64,
        /// Replicated time, in milliseconds since the epoch.
        now: u64,
    },
    /// The version does not start after the newest one in the book.
    #[error(
        "version {last} is scheduled for {}; start after it, or run `cloudctl price cancel`",
        instant(*last_from)
    )]
    NotLater {
        /// Number of the newest version.
        last: u32,
        /// Start of the newest version, in milliseconds since the epoch.
        last_from: u64,
    },
    /// A resource that has a price today has none in the new version: running instances
    /// would become free of charge.
    #[error("`{resource}` has a price, and the new version leaves it out; 0 makes it free")]
    ResourceDropped { resource: String },
    /// The name is not 1 to 63 characters out of a-z, 0-9, '.' and '-'.
    #[error("`{resource}` is not a resource: 1 to {RESOURCE_BYTES_MAX} of a-z, 0-9, '.' and '-'")]
    BadResource {
        /// The refused name, escaped and cut to a printable length.
        resource: String,
    },
    /// At such a price totals could overflow.
    #[error(
        "the price {} of `{resource}` is above the limit of 10000",
        price / Nanos::PER_UNIT.unsigned_abs()
    )]
    PriceTooHigh {
        resource: String,
        /// Nano-units per hour.
        price: u64,
    },
    #[error("`{resource}`: {rule}")]
    BadTerms {
        resource: String,
        rule: &'static str,
    },
    #[error("a discount is 0.01% to 100%")]
    BadDiscount,
    /// The minimum charge exceeds `MINIMUM_SECONDS_MAX`.
    #[error("a minimum charge of {minimum_seconds} s is above {MINIMUM_SECONDS_MAX} s")]
    MinimumTooLong { minimum_seconds: u32 },
    /// The version has no prices or more than `ENTRIES_MAX`, or the book has
    /// `VERSIONS_MAX` versions already.
    #[error("a version has 1 to {ENTRIES_MAX} prices and a book at most {VERSIONS_MAX} versions")]
    Size,
}

fn instant(ms: u64) -> String {
    crate::rfc3339(TimestampMs(ms)).replace('T', " ")
}

/// All past, current and announced prices, in one currency.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct PriceBook {
    /// ISO 4217 code. It never changes once something was metered.
    #[n(0)]
    pub currency: String,
    /// Ordered by number and by start.
    #[n(1)]
    pub versions: Vec<PriceVersion>,
}

impl PriceBook {
    /// The prices of the instance types in EUR. A container needs no kernel or emulator of its own,
    /// so it costs about a quarter less than a VM of the same size.
    pub fn default_book(effective_from: TimestampMs) -> Self {
        let prices = [
            ("n1.micro", 2_000_000),
            ("n1.small", 5_000_000),
            ("n1.medium", 20_000_000),
            ("n1.large", 80_000_000),
            ("c1.micro", 1_500_000),
            ("c1.small", 4_000_000),
            ("c1.medium", 15_000_000),
            ("c1.large", 60_000_000),
        ];
        let entries = prices.map(|(name, price)| (name.to_owned(), price));
        Self {
            currency: "EUR".to_owned(),
            versions: vec![PriceVersion {
                version: 1,
                effective_from,
                minimum_seconds: MINIMUM_SECONDS_DEFAULT,
                entries: BTreeMap::from(entries),
                rules: None,
            }],
        }
    }

    /// The book of a new cluster, which also prices addresses, traffic and storage.
    pub fn complete(effective_from: TimestampMs) -> Self {
        let mut book = Self::default_book(effective_from);
        for version in &mut book.versions {
            for (resource, price) in [
                (ADDRESS, 5_000_000),
                (INTERNET_OUT, 20_000_000),
                (IMAGE, 70_000),
                (SNAPSHOT, 70_000),
                (DISK, 110_000),
            ] {
                version.entries.insert(resource.to_owned(), price);
            }
        }
        book
    }

    /// A sleeping container keeps its memory on the host, which costs 0.003 EUR per GiB and hour.
    pub fn price_sleeping_containers(&mut self) {
        let prices = [
            ("c1.micro", 375_000),
            ("c1.small", 1_500_000),
            ("c1.medium", 6_000_000),
            ("c1.large", 24_000_000),
        ];
        let entries = prices.map(|(name, price)| {
            (
                format!("{}{name}", nube_types::sleep::RESOURCE_PREFIX),
                price,
            )
        });
        for version in &mut self.versions {
            version.entries.extend(entries.clone());
        }
    }

    /// Appends a version that holds from `effective_from` and returns its number. `now`
    /// is replicated time; `effective_from` must lie after it, so that nothing already
    /// rated changes.
    pub fn add_version(
        &mut self,
        now: TimestampMs,
        effective_from: TimestampMs,
        minimum_seconds: u32,
        entries: BTreeMap<String, u64>,
        rules: Option<Rules>,
    ) -> Result<u32, PriceError> {
        if effective_from <= now {
            return Err(PriceError::InThePast {
                effective_from: effective_from.0,
                now: now.0,
            });
        }
        if minimum_seconds > MINIMUM_SECONDS_MAX {
            return Err(PriceError::MinimumTooLong { minimum_seconds });
        }
        check_entries(&entries)?;
        rules.as_ref().map_or(Ok(()), check_rules)?;
        let version = self.check_successor(effective_from, &entries)?;
        self.versions.push(PriceVersion {
            version,
            effective_from,
            minimum_seconds,
            entries,
            rules,
        });
        Ok(version)
    }

    /// Checks that a version may follow the newest one, and returns the number that it gets.
    fn check_successor(
        &self,
        effective_from: TimestampMs,
        entries: &BTreeMap<String, u64>,
    ) -> Result<u32, PriceError> {
        if self.versions.len() >= VERSIONS_MAX {
            return Err(PriceError::Size);
        }
        let Some(last) = self.versions.last() else {
            return Ok(1);
        };
        if effective_from <= last.effective_from {
            return Err(PriceError::NotLater {
                last: last.version,
                last_from: last.effective_from.0,
            });
        }
        if let Some(resource) = last
            .entries
            .keys()
            .find(|name| !entries.contains_key(*name))
        {
            return Err(PriceError::ResourceDropped {
                resource: resource.clone(),
            });
        }
        Ok(last.version.saturating_add(1))
    }

    /// The version in force at an instant; `None` before the first one.
    pub fn version_at(&self, instant: TimestampMs) -> Option<&PriceVersion> {
        let later = self
            .versions
            .partition_point(|version| version.effective_from <= instant);
        later
            .checked_sub(1)
            .and_then(|last| self.versions.get(last))
    }

    /// The versions that are in force at some time in a month.
    pub fn during(&self, month: UtcMonth) -> &[PriceVersion] {
        let versions = &self.versions;
        let started = versions.partition_point(|version| version.effective_from <= month.start());
        let end = versions.partition_point(|version| version.effective_from < month.end());
        // The last version that started by the beginning of the month is still in force then.
        &versions[started.saturating_sub(1).min(end)..end]
    }

    /// Number of the price version, and nano-units per hour of the resource, at an
    /// instant.
    pub fn price_at(&self, resource: &str, instant: TimestampMs) -> Option<(u32, u64)> {
        let version = self.version_at(instant)?;
        let price = version.entries.get(resource)?;
        Some((version.version, *price))
    }

    pub fn version(&self, number: u32) -> Option<&PriceVersion> {
        self.versions
            .iter()
            .find(|version| version.version == number)
    }

    /// The first whole second after `second` whose price may differ from that of
    /// `second`. The version that is in force at the start of a second prices all of
    /// it.
    pub(crate) fn next_change_second(&self, second: u64) -> Option<u64> {
        let starts = self
            .versions
            .iter()
            .map(|version| version.effective_from.0.div_ceil(1000));
        starts.filter(|start| *start > second).min()
    }
}

fn check_rules(rules: &Rules) -> Result<(), PriceError> {
    for (resource, terms) in &rules.terms {
        let checked = terms.check(Unit::for_resource(resource));
        checked.map_err(|rule| PriceError::BadTerms {
            resource: resource.clone(),
            rule,
        })?;
    }
    let mut discounts = rules.discounts.values();
    match discounts.all(|points| (1..=BASIS_POINTS).contains(points)) {
        true => Ok(()),
        false => Err(PriceError::BadDiscount),
    }
}

pub fn check_entries(entries: &BTreeMap<String, u64>) -> Result<(), PriceError> {
    if entries.is_empty() || entries.len() > ENTRIES_MAX {
        return Err(PriceError::Size);
    }
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b".-".contains(&b);
    for (resource, price) in entries {
        if !(1..=RESOURCE_BYTES_MAX).contains(&resource.len()) || !resource.bytes().all(allowed) {
            let shown: String = resource.chars().take(ECHOED_CHARS_MAX).collect();
            return Err(PriceError::BadResource {
                resource: shown.escape_debug().to_string(),
            });
        }
        if *price > PRICE_NANOS_PER_HOUR_MAX {
            return Err(PriceError::PriceTooHigh {
                resource: resource.clone(),
                price: *price,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    fn entries(prices: &[(&str, u64)]) -> BTreeMap<String, u64> {
        prices
            .iter()
            .map(|(name, price)| ((*name).to_owned(), *price))
            .collect()
    }

    fn book() -> PriceBook {
        PriceBook {
            currency: "EUR".to_owned(),
            versions: vec![PriceVersion {
                version: 1,
                effective_from: TimestampMs(10_000),
                minimum_seconds: 60,
                entries: entries(&[("a", 7)]),
                rules: None,
            }],
        }
    }

    #[test]
    fn the_default_book_prices_vms_and_containers() {
        let book = PriceBook::default_book(TimestampMs(5));
        assert_eq!(
            book.price_at("n1.micro", TimestampMs(5)),
            Some((1, 2_000_000))
        );
        assert_eq!(
            book.price_at("c1.micro", TimestampMs(5)),
            Some((1, 1_500_000))
        );
        assert_eq!(book.price_at("n1.micro", TimestampMs(4)), None);
        assert_eq!(book.price_at("n9.none", TimestampMs(5)), None);
    }

    #[test]
    fn networks_and_storage_have_prices_beside_the_types() {
        let book = PriceBook::complete(TimestampMs(5));
        let price = |resource| book.price_at(resource, TimestampMs(5));
        assert_eq!(price("n1.micro"), Some((1, 2_000_000)));
        assert_eq!(price("address"), Some((1, 5_000_000)));
        assert_eq!(price("internet-out"), Some((1, 20_000_000)));
        assert_eq!(price("snapshot"), Some((1, 70_000)));
        assert!(check_entries(&book.versions[0].entries).is_ok());
    }

    #[test]
    fn a_new_version_leaves_every_past_price_alone() {
        let mut book = book();
        let added = book.add_version(
            TimestampMs(11_000),
            TimestampMs(20_500),
            0,
            entries(&[("a", 9)]),
            None,
        );
        assert_eq!(added, Ok(2));
        assert_eq!(book.price_at("a", TimestampMs(20_499)), Some((1, 7)));
        assert_eq!(book.price_at("a", TimestampMs(20_500)), Some((2, 9)));
        // Second 20 started before the change, so 21 is the first one with the new price.
        assert_eq!(book.next_change_second(19), Some(21));
        assert_eq!(book.next_change_second(21), None);
    }

    #[test]
    fn each_bad_version_is_refused_with_its_reason() {
        let at = TimestampMs;
        let add = |now, from, minimum, prices: &[(&str, u64)]| {
            book()
                .add_version(at(now), at(from), minimum, entries(prices), None)
                .expect_err("refused")
        };
        assert!(matches!(
            add(30_000, 30_000, 60, &[("a", 1)]),
            PriceError::InThePast { .. }
        ));
        assert!(matches!(
            add(0, 10_000, 60, &[("a", 1)]),
            PriceError::NotLater { last: 1, .. }
        ));
        assert!(matches!(
            add(0, 20_000, 60, &[("b", 1)]),
            PriceError::ResourceDropped { .. }
        ));
        assert!(matches!(
            add(0, 20_000, 3_601, &[("a", 1)]),
            PriceError::MinimumTooLong { .. }
        ));
        assert!(matches!(add(0, 20_000, 60, &[]), PriceError::Size));
        assert!(matches!(
            add(0, 20_000, 60, &[("a/b", 1)]),
            PriceError::BadResource { .. }
        ));
        let high = PRICE_NANOS_PER_HOUR_MAX + 1;
        assert!(matches!(
            add(0, 20_000, 60, &[("a", high)]),
            PriceError::PriceTooHigh { .. }
        ));
    }

    #[test]
    fn the_book_reads_back_as_written() {
        let book = PriceBook::default_book(TimestampMs(1_800_000_000_000));
        let bytes = minicbor::to_vec(&book).expect("a Vec takes every write");
        assert_eq!(minicbor::decode::<PriceBook>(&bytes).ok(), Some(book));
    }
}
