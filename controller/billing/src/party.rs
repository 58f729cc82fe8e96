//! The seller and the buyer of an invoice, and the VAT treatment that follows from them.

use minicbor::{Decode, Encode};

use crate::terms::BASIS_POINTS;
use crate::{code, vat_id};

/// Each invoice keeps a copy of every text.
pub const TEXT_BYTES_MAX: usize = 200;
const PAYMENT_DAYS_MAX: u32 = 365;
/// The length of a VAT ID, including its two-letter prefix.
const VAT_ID_BYTES: std::ops::RangeInclusive<usize> = 4..=20;
/// An error repeats this many characters of a refused IBAN.
const ECHOED_CHARS_MAX: usize = 40;
/// Parts of member states that Article 6 of Directive 2006/112/EC excludes from VAT, by the start
/// of their postal codes.
const EXCLUDED: [(&str, &[&str], &str); 9] = [
    ("DE", &["27498"], "Heligoland"),
    ("DE", &["78266"], "Büsingen"),
    ("ES", &["35", "38"], "the Canary Islands"),
    ("ES", &["51"], "Ceuta"),
    ("ES", &["52"], "Melilla"),
    ("FI", &["22"], "Åland"),
    ("FR", &["97", "984", "986", "987", "988"], "overseas France"),
    ("GR", &["63086", "63087"], "Mount Athos"),
    ("IT", &["22061", "23041"], "Campione and Livigno"),
];

/// A field and the rule that it breaks.
pub type Broken = (&'static str, String);

/// The seller or the buyer of an invoice. An empty text means that the value is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Party {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub street: String,
    #[n(2)]
    pub postal_code: String,
    #[n(3)]
    pub city: String,
    #[n(4)]
    pub country: String,
    #[n(5)]
    pub vat_id: String,
    #[n(6)]
    pub registration: String,
    #[n(7)]
    pub email: String,
    /// The Peppol participant, as `SCHEME:ID`.
    #[cbor(n(8), skip_if = "String::is_empty")]
    pub endpoint: String,
    #[cbor(n(9), skip_if = "String::is_empty")]
    pub phone: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Seller {
    #[n(0)]
    pub party: Party,
    #[n(1)]
    pub vat_basis_points: u32,
    #[n(2)]
    pub payment_days: u32,
    #[n(3)]
    pub payment_terms: String,
    #[cbor(n(4), skip_if = "String::is_empty")]
    pub iban: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Vat {
    /// In basis points, above zero.
    #[n(0)]
    Standard(#[n(0)] u32),
    #[n(1)]
    ReverseCharge,
    #[n(2)]
    NotSubject,
}

/// Rejects what XML cannot hold, and what would reorder the text around it.
pub fn check_text(field: &'static str, text: &str) -> Result<(), Broken> {
    let is_bad = |c: char| {
        c.is_control()
            || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}')
    };
    if text.len() > TEXT_BYTES_MAX || text.contains(is_bad) {
        let rule =
            format!("one line of at most {TEXT_BYTES_MAX} bytes, without control characters");
        return Err((field, rule));
    }
    Ok(())
}

impl Party {
    /// Checks the form of every field, and returns the first rule that is broken.
    pub fn check(&self) -> Result<(), Broken> {
        let texts = [
            ("name", &self.name),
            ("street", &self.street),
            ("postal_code", &self.postal_code),
            ("city", &self.city),
            ("country", &self.country),
            ("vat_id", &self.vat_id),
            ("registration", &self.registration),
            ("email", &self.email),
            ("endpoint", &self.endpoint),
            ("phone", &self.phone),
        ];
        for (field, text) in texts {
            check_text(field, text)?;
        }
        let country = &self.country;
        let id = &self.vat_id;
        if self.name.is_empty() {
            return Err(("name", "required: the legal name".to_owned()));
        }
        if !code::is_country(country) {
            let rule = format!("`{country}` is not an ISO 3166 code such as PL, GB or US");
            return Err(("country", rule));
        }
        // Greece and Northern Ireland have prefixes of their own.
        let has_prefix = |prefix| code::is_country(prefix) || ["EL", "XI"].contains(&prefix);
        let is_id = VAT_ID_BYTES.contains(&id.len())
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && has_prefix(&id[..2]);
        if !id.is_empty() && !is_id {
            let rule = format!("`{id}` must be a country prefix and digits, as in DE136695976");
            return Err(("vat_id", rule));
        }
        let is_endpoint = self.endpoint.split_once(':').is_some_and(|(scheme, id)| {
            let is_scheme = scheme.len() == 4 && scheme.bytes().all(|byte| byte.is_ascii_digit());
            is_scheme && !id.is_empty() && !id.contains(' ')
        });
        if !self.endpoint.is_empty() && !is_endpoint {
            let text = &self.endpoint;
            let rule = format!("`{text}` must be a Peppol scheme and id, as in 9930:DE136695976");
            return Err(("endpoint", rule));
        }
        Ok(())
    }

    /// Checks the VAT ID's prefix, form and check digit, which [`Self::check`] does not.
    pub fn check_vat_id(&self) -> Result<(), Broken> {
        let id = &self.vat_id;
        if id.is_empty() {
            return Ok(());
        }
        let rule = |why| format!("`{id}` {why}; correct it, or leave it empty if there is none");
        let checked = vat_id::check(id, &self.country, self.territory());
        checked.map_err(|why| ("vat_id", rule(why)))
    }

    /// The country whose VAT applies at its address, or the name of a territory that is excluded.
    pub fn territory(&self) -> &str {
        let digits: String = self.postal_code.matches(char::is_numeric).collect();
        let excluded = EXCLUDED.iter().find(|(country, starts, _)| {
            *country == self.country && starts.iter().any(|start| digits.starts_with(start))
        });
        match (self.country.as_str(), excluded) {
            (_, Some((.., name))) => name,
            // Monaco counts as France for VAT.
            ("MC", None) => "FR",
            (country, None) => country,
        }
    }

    /// Whether it has the full address that an invoice with VAT must show.
    pub fn has_address(&self) -> bool {
        !self.street.is_empty() && !self.city.is_empty()
    }
}

impl Seller {
    pub fn check(&self) -> Result<(), Broken> {
        self.party.check()?;
        check_text("payment_terms", &self.payment_terms)?;
        if self.payment_days > PAYMENT_DAYS_MAX {
            return Err(("payment_days", format!("0 to {PAYMENT_DAYS_MAX}")));
        }
        if self.vat_basis_points > BASIS_POINTS {
            return Err(("vat_basis_points", format!("0 to {BASIS_POINTS}")));
        }
        if self.vat_basis_points > 0 && self.party.vat_id.is_empty() {
            return Err(("vat_id", "required to charge VAT".to_owned()));
        }
        if !self.iban.is_empty() && !vat_id::is_iban(&self.iban) {
            let shown: String = self.iban.chars().take(ECHOED_CHARS_MAX).collect();
            let rule = format!("`{}` has a wrong form or check digit", shown.escape_debug());
            return Err(("iban", rule));
        }
        Ok(())
    }

    /// The currency in which its invoices must also state their VAT (Article 230 of the directive).
    pub fn tax_currency(&self, invoiced_in: &str) -> Option<&'static str> {
        let national = code::currency_in_eu(self.party.territory());
        national.filter(|currency| *currency != invoiced_in && !self.party.vat_id.is_empty())
    }
}

impl Vat {
    /// Returns the VAT treatment of a sale. `rate` is the operator's override for this buyer.
    pub fn between(seller: Option<&Seller>, buyer: Option<&Party>, rate: Option<u32>) -> Self {
        Self::by_place(seller, buyer, rate, Party::territory)
    }

    /// Does the same as [`Self::between`], with `place` giving the territory of a party.
    pub fn by_place(
        seller: Option<&Seller>,
        buyer: Option<&Party>,
        rate: Option<u32>,
        place: fn(&Party) -> &str,
    ) -> Self {
        let Some(seller) = seller.filter(|seller| !seller.party.vat_id.is_empty()) else {
            return Self::NotSubject;
        };
        let home = place(&seller.party);
        let foreign_buyer = buyer.filter(|buyer| place(buyer) != home);
        // Without an override, a sale across the EU's border or outside the EU has no VAT, and a
        // buyer with a VAT ID in another member state owes the VAT there.
        match (foreign_buyer, rate) {
            (Some(buyer), None) if !code::is_in_eu(home) || !code::is_in_eu(place(buyer)) => {
                Self::NotSubject
            }
            (Some(buyer), None) if !buyer.vat_id.is_empty() => Self::ReverseCharge,
            _ => match rate.unwrap_or(seller.vat_basis_points) {
                0 => Self::NotSubject,
                points => Self::Standard(points),
            },
        }
    }

    pub fn basis_points(self) -> u32 {
        match self {
            Self::Standard(points) => points,
            Self::ReverseCharge | Self::NotSubject => 0,
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn party(country: &str, vat_id: &str) -> Party {
        Party {
            name: "Łódź Example".to_owned(),
            country: country.to_owned(),
            vat_id: vat_id.to_owned(),
            ..Party::default()
        }
    }

    #[test]
    fn the_countries_decide_the_vat() {
        let seller = Seller {
            party: party("DE", "DE123456789"),
            vat_basis_points: 1_900,
            ..Seller::default()
        };
        for (buyer, rate, vat) in [
            (None, None, Vat::Standard(1_900)),
            (Some(party("DE", "DE99")), None, Vat::Standard(1_900)),
            (Some(party("PL", "PL99")), None, Vat::ReverseCharge),
            (Some(party("PL", "")), None, Vat::Standard(1_900)),
            (Some(party("PL", "")), Some(2_300), Vat::Standard(2_300)),
            (Some(party("CH", "CHE99")), None, Vat::NotSubject),
            (Some(party("DE", "")), Some(0), Vat::NotSubject),
        ] {
            assert_eq!(Vat::between(Some(&seller), buyer.as_ref(), rate), vat);
        }
        assert_eq!(Vat::between(None, None, Some(2_300)), Vat::NotSubject);
    }

    #[test]
    fn bad_details_name_their_field() {
        assert_eq!(party("GR", "EL123456789").check(), Ok(()));
        let two_lines = Party {
            city: "a\nb".to_owned(),
            ..party("PL", "")
        };
        for (party, field) in [
            (party("UK", ""), "country"),
            (party("PL", "1234567890"), "vat_id"),
            (party("PL", "ŁŁŁŁ"), "vat_id"),
            (two_lines, "city"),
            (Party::default(), "name"),
        ] {
            assert_eq!(party.check().map_err(|(field, _)| field), Err(field));
        }
    }
}
