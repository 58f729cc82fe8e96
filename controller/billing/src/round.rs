//! Computes the amount of a bill's line: quantity × price ÷ the quantity that one price covers,
//! rounded once. All rating goes through here. Only `verify` has its own division, to check this
//! one.
//!
//! Amounts are rounded to the nearest nano-unit, with ties to even. The error of a line is then at
//! most half a nano-unit, and ties go up as often as down, so a large bill does not drift from the
//! exact sum. A line is rounded only once, so that a total is the plain sum of the printed amounts.

use nube_types::Nanos;

use crate::subject::{DISK, IMAGE, INTERNET_OUT, SNAPSHOT};

/// What a quantity counts, and how much of it one price covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Time of an instance or an address, priced per hour.
    Second,
    /// Time of storage: seconds × MiB, priced per GiB and hour.
    MibSecond,
    /// Traffic, priced per GiB.
    Byte,
}

impl Unit {
    pub fn for_resource(resource: &str) -> Self {
        match resource {
            INTERNET_OUT => Self::Byte,
            DISK | IMAGE | SNAPSHOT => Self::MibSecond,
            _ => Self::Second,
        }
    }

    /// The quantity that one price covers.
    pub fn per_price(self) -> u64 {
        match self {
            Self::Second => 3_600,
            Self::MibSecond => 3_600 * 1_024,
            Self::Byte => 1 << 30,
        }
    }

    /// The same in words, as in "per hour".
    pub fn priced_per(self) -> &'static str {
        match self {
            Self::Second => "hour",
            Self::MibSecond => "GiB and hour",
            Self::Byte => "GiB out",
        }
    }
}

/// What happened to the remainder of the division.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounding {
    /// There was no remainder.
    Exact,
    /// The remainder was below one half.
    Down,
    /// The remainder was above one half.
    Up,
    /// The remainder was exactly one half, and the quotient was even: it stays.
    TieDownToEven,
    /// The remainder was exactly one half, and the quotient was odd: it grows by one.
    TieUpToEven,
    /// The amount exceeds what `Nanos` can hold and became the largest value. The
    /// limits on prices keep real usage far below that.
    Pinned,
}

/// A rounding with everything needed to check it by hand:
/// `numerator = quotient × denominator + remainder`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rounded {
    /// Quantity × price, in nano-units.
    pub numerator: u128,
    /// See [`Unit::per_price`].
    pub denominator: u64,
    /// Whole nano-units, before rounding.
    pub quotient: u128,
    /// In 1/`denominator` of a nano-unit.
    pub remainder: u64,
    pub rounding: Rounding,
    pub amount: Nanos,
}

impl std::fmt::Display for Rounded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "amount: {} / {} nano-units, remainder {}, rounded once, half to even: {}",
            self.numerator, self.denominator, self.remainder, self.amount
        )
    }
}

/// Computes the price of a quantity. More of it, or a higher price, never gives a lower
/// amount. What is too large for `Nanos` becomes its largest value.
pub fn price_of(quantity: u64, price: u64, unit: Unit) -> Rounded {
    divide(u128::from(quantity) * u128::from(price), unit.per_price())
}

/// Divides nano-units by `per`, and rounds half to even.
pub(crate) fn divide(numerator: u128, per: u64) -> Rounded {
    let denominator = u128::from(per);
    let quotient = numerator / denominator;
    let remainder = numerator % denominator;
    let rounding = match (remainder * 2).cmp(&denominator) {
        _ if remainder == 0 => Rounding::Exact,
        std::cmp::Ordering::Less => Rounding::Down,
        std::cmp::Ordering::Greater => Rounding::Up,
        std::cmp::Ordering::Equal if quotient.is_multiple_of(2) => Rounding::TieDownToEven,
        std::cmp::Ordering::Equal => Rounding::TieUpToEven,
    };
    let rounds_up = matches!(rounding, Rounding::Up | Rounding::TieUpToEven);
    let (amount, rounding) = match i64::try_from(quotient + u128::from(rounds_up)) {
        Ok(nanos) => (Nanos(nanos), rounding),
        Err(_) => (Nanos(i64::MAX), Rounding::Pinned),
    };
    Rounded {
        numerator,
        denominator: per,
        quotient,
        // A remainder is smaller than the denominator, which fits into 64 bits.
        remainder: remainder as u64,
        rounding,
        amount,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn each_way_of_rounding() {
        let table = [
            (3_600, 7, 7, Rounding::Exact),
            (0, 7, 0, Rounding::Exact),
            (1, 1_799, 0, Rounding::Down),
            (1, 1_801, 1, Rounding::Up),
            (1, 1_800, 0, Rounding::TieDownToEven),
            (3, 1_800, 2, Rounding::TieUpToEven),
            (5, 1_800, 2, Rounding::TieDownToEven),
            (u64::MAX, u64::MAX, i64::MAX, Rounding::Pinned),
        ];
        for (seconds, price, amount, rounding) in table {
            let rounded = price_of(seconds, price, Unit::Second);
            assert_eq!(
                (rounded.amount, rounded.rounding),
                (Nanos(amount), rounding)
            );
            let back = rounded.quotient * u128::from(rounded.denominator);
            assert_eq!(back + u128::from(rounded.remainder), rounded.numerator);
        }
    }

    #[test]
    fn each_unit_has_its_price() {
        let (hour, gib) = (3_600, 1_024);
        for (quantity, unit) in [
            (2 * hour, Unit::Second),
            (2 * gib * hour, Unit::MibSecond),
            (2 << 30, Unit::Byte),
        ] {
            assert_eq!(price_of(quantity, 7, unit).amount, Nanos(14), "{unit:?}");
        }
    }

    #[test]
    fn a_hundred_years_at_the_highest_price_fit() {
        let seconds = 100 * 366 * 86_400;
        let rounded = price_of(
            seconds,
            crate::price::PRICE_NANOS_PER_HOUR_MAX,
            Unit::Second,
        );
        assert_eq!(rounded.rounding, Rounding::Exact);
    }
}
