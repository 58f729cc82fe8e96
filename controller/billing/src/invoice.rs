//! The invoice as a document, and its rounding and totals (docs/reference/invoice-rules.md).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use nube_types::{Nanos, ProjectId};

use crate::code;
use crate::day::UtcDay;
use crate::month::UtcMonth;
use crate::party::{Party, Seller, Vat};
use crate::statement::{Charge, Item};
use crate::terms::BASIS_POINTS;

/// From 1, without gaps unless the operator skips numbers; 0 for a draft. Prints as `INV-000042`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct InvoiceNumber(#[n(0)] pub u64);

impl fmt::Display for InvoiceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "INV-{:06}", self.0)
    }
}

impl FromStr for InvoiceNumber {
    type Err = std::num::ParseIntError;

    /// The prefix and leading zeros are optional.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().to_ascii_uppercase();
        text.strip_prefix("INV-").unwrap_or(&text).parse().map(Self)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Line {
    #[n(0)]
    pub item: Item,
    /// A multiple of the minor unit.
    #[n(1)]
    pub amount: Nanos,
}

/// Credit that no invoice has used yet, in multiples of the minor unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Credit {
    /// Deducted after VAT.
    #[n(0)]
    pub paid: Nanos,
    /// Deducted before VAT.
    #[n(1)]
    pub granted: Nanos,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Correction {
    #[n(0)]
    pub of: InvoiceNumber,
    #[n(1)]
    pub reason: String,
    /// Otherwise the document replaces that invoice.
    #[n(2)]
    pub is_credit_note: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExchangeRate {
    #[n(0)]
    pub currency: String,
    /// What one unit of the invoice's currency is worth in it.
    #[n(1)]
    pub rate: Nanos,
}

/// What the credit notes of one invoice add up to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Credited {
    pub net: Nanos,
    pub tax: Nanos,
    pub prepaid: Nanos,
}

impl Credited {
    /// Returns these totals with one more credit note added.
    pub fn with(self, note: &Document) -> Self {
        Self {
            net: self.net.saturating_add(note.net()),
            tax: self.tax.saturating_add(note.tax()),
            prepaid: self.prepaid.saturating_add(note.prepaid),
        }
    }

    /// What they take off the amount due.
    pub fn due(self) -> Nanos {
        self.net
            .saturating_add(self.tax)
            .saturating_sub(self.prepaid)
    }
}

/// Never changes once it has a number.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Document {
    #[n(0)]
    pub number: InvoiceNumber,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub project_name: String,
    #[n(3)]
    pub month: UtcMonth,
    #[n(4)]
    pub issued: UtcDay,
    #[n(5)]
    pub currency: String,
    #[n(6)]
    pub seller: Option<Box<Seller>>,
    #[n(7)]
    pub buyer: Option<Box<Party>>,
    #[n(8)]
    pub vat: Vat,
    #[n(9)]
    pub lines: Vec<Line>,
    #[n(10)]
    pub prepaid: Nanos,
    #[n(11)]
    pub corrects: Option<Correction>,
    #[cbor(n(12), with = "minicbor::bytes")]
    pub previous_hash: [u8; 32],
    /// The VAT of a credit note, if it is not that of its own net amount.
    #[n(13)]
    pub tax: Option<Nanos>,
    /// For the VAT amount in the seller's national currency.
    #[n(14)]
    pub exchange_rate: Option<ExchangeRate>,
    /// The previous document, if the numbers in between were issued before a restore.
    #[n(15)]
    pub follows: Option<InvoiceNumber>,
    /// The description of each instance type in its lines. `None` before cluster version 2, whose
    /// documents keep their wording.
    #[n(16)]
    pub types: Option<BTreeMap<String, String>>,
    /// The national VAT of a credit note, if it is not that of its own VAT.
    #[n(17)]
    pub national_tax: Option<Nanos>,
}

impl Document {
    /// Sets the lines, and uses as much of `credit` as they allow.
    pub fn fill(&mut self, items: &[Item], credit: Credit) {
        self.lines = rounded(items, &self.currency);
        let granted = credit.granted.min(self.net());
        if granted.0 > 0 {
            let charge = Charge::GrantedCredit;
            let exact = Nanos(-granted.0);
            self.lines.push(Line {
                item: Item { charge, exact },
                amount: exact,
            });
        }
        self.prepaid = credit.paid.min(self.gross());
    }

    /// The items that [`Document::fill`] got.
    pub fn items(&self) -> Vec<Item> {
        let items = self.lines.iter().map(|line| line.item.clone());
        items
            .filter(|item| item.charge != Charge::GrantedCredit)
            .collect()
    }

    /// The items that follow from the ledger.
    pub fn usage(&self) -> Vec<Item> {
        let mut items = self.items();
        items.retain(|item| !matches!(item.charge, Charge::OneOff(_) | Charge::Child { .. }));
        items
    }

    /// Returns each child project on the document, with its exact amount.
    pub fn children(&self) -> impl Iterator<Item = (ProjectId, Nanos)> {
        self.lines.iter().filter_map(|line| match line.item.charge {
            Charge::Child { project, .. } => Some((project, line.item.exact)),
            _ => None,
        })
    }

    /// Returns the credit that this document uses. Granted credit is always its last line.
    pub fn credit_used(&self) -> Credit {
        let last = self.lines.last();
        let granted = last.filter(|line| line.item.charge == Charge::GrantedCredit);
        Credit {
            paid: self.prepaid,
            granted: Nanos(granted.map_or(0, |line| -line.amount.0)),
        }
    }

    pub fn is_credit_note(&self) -> bool {
        self.corrects
            .as_ref()
            .is_some_and(|correction| correction.is_credit_note)
    }

    pub fn net(&self) -> Nanos {
        self.lines.iter().map(|line| line.amount).sum()
    }

    pub fn tax(&self) -> Nanos {
        self.tax.unwrap_or_else(|| self.tax_on(self.net()))
    }

    fn tax_on(&self, net: Nanos) -> Nanos {
        let tax = scale(net, self.vat.basis_points(), BASIS_POINTS);
        round(tax, code::minor_unit(&self.currency))
    }

    /// In the currency of the exchange rate.
    pub fn national_tax(&self) -> Option<Nanos> {
        self.national_tax.or_else(|| self.converted(self.tax()))
    }

    /// Converts VAT into the currency of the exchange rate; `None` if there is no rate.
    fn converted(&self, tax: Nanos) -> Option<Nanos> {
        let ExchangeRate { currency, rate } = self.exchange_rate.as_ref()?;
        let exact = i128::from(tax.0) * i128::from(rate.0) / i128::from(Nanos::PER_UNIT);
        let exact = Nanos(i64::try_from(exact).unwrap_or(i64::MAX));
        Some(round(exact, code::minor_unit(currency)))
    }

    /// The amounts of a credit note for a part of this invoice's net amount. Each is what all notes
    /// together owe, less what the earlier ones gave, so that their rounding does not add up.
    pub fn part(&self, earlier: Credited, amount: Nanos) -> Self {
        // `net` and `gross` are totals of all notes including this one; `tax` is this note's share.
        let net = earlier.net.saturating_add(amount);
        let tax = self.tax_on(net).saturating_sub(earlier.tax).max(Nanos(0));
        let gross = net.saturating_add(earlier.tax).saturating_add(tax);
        // The notes first cancel the amount due. Only the rest refunds prepaid credit.
        let prepaid = gross.saturating_sub(self.due()).min(self.prepaid);
        // Granted credit is given back only by the note that completes the cancellation.
        let granted = match net == self.net() {
            true => self.credit_used().granted,
            false => Nanos(0),
        };
        let line = |charge, exact| Line {
            item: Item { charge, exact },
            amount: exact,
        };
        let mut lines = vec![line(Charge::Correction, amount.saturating_add(granted))];
        lines.extend((granted.0 > 0).then(|| line(Charge::GrantedCredit, Nanos(-granted.0))));
        let prepaid = prepaid.saturating_sub(earlier.prepaid);
        // The VAT in the national currency is also a difference of totals.
        let national_earlier = self.converted(earlier.tax).unwrap_or_default();
        let national_total = self.converted(earlier.tax.saturating_add(tax));
        let national = national_total.map(|total| total.saturating_sub(national_earlier));
        Self {
            lines,
            // These two are stored only if they differ from what the note would compute itself.
            national_tax: national.filter(|_| national != self.converted(tax)),
            tax: (tax != self.tax_on(amount)).then_some(tax),
            prepaid: prepaid.clamp(Nanos(0), amount.saturating_add(tax)),
            ..self.clone()
        }
    }

    pub fn gross(&self) -> Nanos {
        self.net().saturating_add(self.tax())
    }

    pub fn due(&self) -> Nanos {
        self.gross().saturating_sub(self.prepaid)
    }

    pub fn due_day(&self) -> UtcDay {
        let days = self.seller.as_ref().map_or(0, |seller| seller.payment_days);
        UtcDay(self.issued.0.saturating_add(days.into()))
    }
}

impl Credit {
    /// The most net usage that it pays for, in whole minor units.
    pub fn covers(self, vat: Vat, currency: &str) -> Nanos {
        // Paid credit is a gross amount, so the VAT is taken out of it.
        let Nanos(paid) = scale(self.paid, BASIS_POINTS, BASIS_POINTS + vat.basis_points());
        let paid = Nanos(paid - paid % code::minor_unit(currency).0);
        self.granted.saturating_add(paid)
    }

    /// What is left after this net usage.
    pub fn balance(self, vat: Vat, net: Nanos) -> Nanos {
        // Granted credit is used first. What it leaves unpaid is taken from paid credit, with VAT.
        let left = self.granted.saturating_sub(net);
        let left = match left.0 {
            0.. => left,
            _ => scale(left, BASIS_POINTS + vat.basis_points(), BASIS_POINTS),
        };
        self.paid.saturating_add(left)
    }
}

/// Returns whether any item rounds to a positive amount, so that an invoice is needed.
pub fn is_billable(items: &[Item], currency: &str) -> bool {
    let unit = code::minor_unit(currency);
    items.iter().any(|item| round(item.exact, unit).0 > 0)
}

/// Rounds each item to the currency's minor unit. A charge is rounded by itself. A reduction takes
/// the amount that makes the lines so far add up to their rounded exact sum, but is never positive.
fn rounded(items: &[Item], currency: &str) -> Vec<Line> {
    let unit = code::minor_unit(currency);
    let mut exact_sum = Nanos(0);
    let mut rounded_sum = Nanos(0);
    let line = |item: &Item| {
        exact_sum = exact_sum.saturating_add(item.exact);
        let amount = match item.exact.0 {
            0.. => round(item.exact, unit),
            _ => round(exact_sum, unit)
                .saturating_sub(rounded_sum)
                .min(Nanos(0)),
        };
        rounded_sum = rounded_sum.saturating_add(amount);
        let item = item.clone();
        Line { item, amount }
    };
    items.iter().map(line).collect()
}

/// Rounds to a multiple of `unit`, half up, and never below zero.
fn round(Nanos(amount): Nanos, Nanos(unit): Nanos) -> Nanos {
    Nanos(amount.max(0).saturating_add(unit / 2) / unit * unit)
}

/// `amount × numerator ÷ denominator`, rounded towards zero.
pub fn scale(amount: Nanos, numerator: u32, denominator: u32) -> Nanos {
    let scaled = i128::from(amount.0) * i128::from(numerator) / i128::from(denominator);
    Nanos(scaled.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}
