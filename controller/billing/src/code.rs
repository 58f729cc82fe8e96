//! Currency and country codes.

use nube_types::Nanos;

/// ISO 4217 currencies whose amounts have no decimals.
const WHOLE: &str = "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX VND VUV XAF XOF XPF";
/// The other ISO 4217 currencies. EN 16931 allows two decimals even for those that have three.
const DECIMAL: &str = "\
    AED AFN ALL AMD AOA ARS AUD AWG AZN BAM BBD BDT BHD BMD BND BOB BRL BSD BTN BWP BYN BZD CAD \
    CDF CHF CNY COP CRC CUP CVE CZK DKK DOP DZD EGP ERN ETB EUR FJD FKP GBP GEL GHS GIP GMD GTQ \
    GYD HKD HNL HTG HUF IDR ILS INR IQD IRR JMD JOD KES KGS KHR KPW KWD KYD KZT LAK LBP LKR LRD \
    LSL LYD MAD MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MXN MYR MZN NAD NGN NIO NOK NPR NZD OMR \
    PAB PEN PGK PHP PKR PLN QAR RON RSD RUB SAR SBD SCR SDG SEK SGD SHP SLE SOS SRD SSP STN SVC \
    SYP SZL THB TJS TMT TND TOP TRY TTD TWD TZS UAH USD UYU UZS VES WST XCD XCG YER ZAR ZMW ZWG";
const EUROPEAN_UNION: &str =
    "AT BE BG CY CZ DE DK EE ES FI FR GR HR HU IE IT LT LU LV MT NL PL PT RO SE SI SK";
/// The other ISO 3166-1 countries.
const ELSEWHERE: &str = "\
    AD AE AF AG AI AL AM AO AQ AR AS AU AW AX AZ BA BB BD BF BH BI BJ BL BM BN BO BQ BR BS BT BV \
    BW BY BZ CA CC CD CF CG CH CI CK CL CM CN CO CR CU CV CW CX DJ DM DO DZ EC EG EH ER ET FJ FK \
    FM FO GA GB GD GE GF GG GH GI GL GM GN GP GQ GS GT GU GW GY HK HM HN HT ID IL IM IN IO IQ IR \
    IS JE JM JO JP KE KG KH KI KM KN KP KR KW KY KZ LA LB LC LI LK LR LS LY MA MC MD ME MF MG MH \
    MK ML MM MN MO MP MQ MR MS MU MV MW MX MY MZ NA NC NE NF NG NI NO NP NR NU NZ OM PA PE PF PG \
    PH PK PM PN PR PS PW PY QA RE RS RU RW SA SB SC SD SG SH SJ SL SM SN SO SR SS ST SV SX SY SZ \
    TC TD TF TG TH TJ TK TL TM TN TO TR TT TV TW TZ UA UG UM US UY UZ VA VC VE VG VI VN VU WF WS \
    YE YT ZA ZM ZW";

fn is_in(list: &str, code: &str) -> bool {
    list.split(' ').any(|listed| listed == code)
}

pub fn is_currency(code: &str) -> bool {
    is_in(DECIMAL, code) || is_in(WHOLE, code)
}

/// The decimals of an invoice's amounts.
pub fn decimals(currency: &str) -> u32 {
    if is_in(WHOLE, currency) { 0 } else { 2 }
}

pub fn minor_unit(currency: &str) -> Nanos {
    Nanos(Nanos::PER_UNIT / 10_i64.pow(decimals(currency)))
}

pub fn is_country(code: &str) -> bool {
    is_in_eu(code) || is_in(ELSEWHERE, code)
}

pub fn is_in_eu(country: &str) -> bool {
    is_in(EUROPEAN_UNION, country)
}

/// The national currency of a member state.
pub fn currency_in_eu(country: &str) -> Option<&'static str> {
    Some(match country {
        "CZ" => "CZK",
        "DK" => "DKK",
        "HU" => "HUF",
        "PL" => "PLN",
        "RO" => "RON",
        "SE" => "SEK",
        _ if is_in_eu(country) => "EUR",
        _ => return None,
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_lists_are_complete() {
        assert_eq!(EUROPEAN_UNION.split(' ').count(), 27);
        assert_eq!(ELSEWHERE.split(' ').count(), 249 - 27);
        assert_eq!(minor_unit("EUR"), Nanos(10_000_000));
        assert_eq!(minor_unit("JPY"), Nanos(1_000_000_000));
        assert!(!is_currency("") && !is_currency("EURO") && !is_country("UK"));
    }
}
