//! The forms and check digits of VAT IDs: those of the EU's member states, the United Kingdom,
//! Switzerland and Norway. A valid ID need not be registered; only the tax office knows that.

use crate::code;

/// The letters of an Irish ID, in the order of their values.
const IRISH: &str = "WABCDEFGHIJKLMNOPQRSTUV";
/// The characters of a French key, in the order of their values.
const FRENCH: &str = "0123456789ABCDEFGHJKLMNPQRSTUVWXYZ";

/// `territory` is [`crate::party::Party::territory`]. The error completes a sentence about the ID.
pub fn check(id: &str, country: &str, territory: &str) -> Result<(), String> {
    let is_plain = id.bytes().all(|it| it.is_ascii_alphanumeric());
    let Some((prefix, number)) = id.split_at_checked(2).filter(|_| is_plain) else {
        return Err("is not a country prefix and a number".to_owned());
    };
    let own = match (country, territory) {
        ("GR", _) => "EL",
        (_, "FR") => "FR",
        _ => country,
    };
    let verdict = is_valid(prefix, number);
    // A business from elsewhere may be registered in a country whose IDs can be checked.
    if prefix != own && (code::is_in_eu(territory) || verdict.is_none()) {
        return Err(format!("must start with {own} for the country {country}"));
    }
    match verdict.unwrap_or_else(|| number.contains(|it: char| it.is_ascii_digit())) {
        true => Ok(()),
        false => Err(format!(
            "does not have the form and check digit of {prefix}"
        )),
    }
}

/// Whether it has the form and check digits of ISO 13616, in capitals and without spaces.
pub fn is_iban(text: &str) -> bool {
    let is_plain = |it: u8| it.is_ascii_digit() || it.is_ascii_uppercase();
    (15..=34).contains(&text.len())
        && text.bytes().all(is_plain)
        && text.bytes().take(2).all(|it| it.is_ascii_uppercase())
        && modulo_97(&format!("{}{}", &text[4..], &text[..4])) == 1
}

/// `None` for a prefix whose rules are not known.
fn is_valid(prefix: &str, number: &str) -> Option<bool> {
    let between = |before: &str, after: &[&str]| {
        let rest = number.strip_prefix(before).unwrap_or_default();
        let stripped = after.iter().find_map(|it| rest.strip_suffix(it));
        digits(stripped.unwrap_or(rest))
    };
    Some(match prefix {
        "AT" => matches!(&between("U", &[])[..], [rest @ .., last]
            if rest.len() == 7 && (luhn(rest) + last + 4).is_multiple_of(10)),
        "CH" => {
            let digits = between("E", &["MWST", "TVA", "IVA", "TPV"]);
            divides(&digits, &[5, 4, 3, 2, 7, 6, 5, 4, 1], 11)
        }
        "NO" => divides(&between("", &["MVA"]), &[3, 2, 7, 6, 5, 4, 3, 2, 1], 11),
        "CY" => cyprus(number),
        "ES" => spain(number),
        "FR" => france(number),
        "IE" => ireland(number),
        "NL" => netherlands(number),
        "GB" | "XI" => britain(number),
        "EL" => numeric(prefix, &digits(number)),
        _ if code::is_in_eu(prefix) => numeric(prefix, &digits(number)),
        _ => return None,
    })
}

/// The IDs that consist of digits. Those of persons contain a date, which is not checked.
fn numeric(prefix: &str, all: &[u64]) -> bool {
    let Some((&last, rest)) = all.split_last().filter(|_| value(all) > 0) else {
        return false;
    };
    let by = |weights: &[u64]| weighted(rest, weights);
    let to_eleven = |weights: &[u64]| (11 - by(weights) % 11) % 11;
    match (prefix, all.len(), all[0]) {
        ("BE", 10, 0..=1) => (value(&all[..8]) + value(&all[8..])).is_multiple_of(97),
        ("BG", 9, _) | ("LT", 9 | 12, _) => {
            let cycle = |from: u64, length: u64| (from..from + 11).map(move |it| it % length + 1);
            let length = if prefix == "LT" { 9 } else { 10 };
            let [first, second] = [0, 2].map(|from| by(&Vec::from_iter(cycle(from, length))) % 11);
            let is_payer = prefix == "BG" || rest.last() == Some(&1);
            is_payer && last == if first < 10 { first } else { second % 10 }
        }
        ("BG", 10, _) => {
            let citizen = by(&[2, 4, 8, 5, 10, 9, 7, 3, 6]) % 11 % 10;
            let foreigner = by(&[21, 19, 17, 13, 11, 9, 7, 3, 1]) % 10;
            [citizen, foreigner, to_eleven(&[4, 3, 2, 7, 6, 5, 4, 3, 2])].contains(&last)
        }
        ("CZ", 8, 0..=8) => last == (11 - by(&[8, 7, 6, 5, 4, 3, 2]) % 11) % 10,
        ("CZ", 9, 6) => last == (8 + by(&[0, 8, 7, 6, 5, 4, 3, 2]) % 11) % 10,
        ("CZ", 9, _) => {
            (1..=12).contains(&(value(&all[2..4]) % 50 % 20)) && value(&all[4..6]) <= 31
        }
        ("CZ" | "SK", 10, _) => last == value(rest) % 11 % 10,
        ("DE", 9, 1..) | ("HR", 11, _) => iso_7064(all),
        ("DK", 8, 1..) => divides(all, &[2, 7, 6, 5, 4, 3, 2, 1], 11),
        ("EE", 9, _) => divides(all, &[3, 7, 1, 3, 7, 1, 3, 7, 1], 10),
        ("EL", 9, _) => last == by(&[256, 128, 64, 32, 16, 8, 4, 2]) % 11 % 10,
        ("FI", 8, _) => divides(all, &[7, 9, 10, 5, 8, 4, 2, 1], 11),
        ("HU", 8, _) => divides(all, &[9, 7, 3, 1, 9, 7, 3, 1], 10),
        ("IT", 11, _) => {
            let is_office = matches!(value(&all[7..10]), 1..=100 | 120 | 121 | 888 | 999);
            is_office && luhn(all) == 0
        }
        ("LU", 8, _) => value(&all[..6]) % 89 == value(&all[6..]),
        ("LV", 11, 4..) => weighted(all, &[9, 1, 4, 8, 3, 10, 2, 5, 7, 6, 1]) % 11 == 3,
        ("LV", 11, _) => last == (1 + by(&[10, 5, 8, 4, 2, 1, 6, 3, 7, 9])) % 11 % 10,
        ("MT", 8, 1..) => divides(all, &[3, 4, 6, 7, 8, 9, 10, 1], 37),
        ("PL", 10, _) => last == by(&[6, 5, 7, 2, 3, 4, 5, 6, 7]) % 11,
        ("PT", 9, 1..) => last == to_eleven(&[9, 8, 7, 6, 5, 4, 3, 2]) % 10,
        ("RO", length @ 2..=10, 1..) => {
            last == by(&[7, 5, 3, 2, 1, 7, 5, 3, 2][10 - length..]) * 10 % 11 % 10
        }
        ("RO", 13, 1..) => match by(&[2, 7, 9, 1, 4, 6, 3, 5, 8, 2, 7, 9]) % 11 {
            10 => last == 1,
            check => last == check,
        },
        ("SE", 12, _) => value(&all[10..]) == 1 && luhn(&all[..10]) == 0,
        ("SI", 8, 1..) => matches!(to_eleven(&[8, 7, 6, 5, 4, 3, 2]), it @ 1.. if it % 10 == last),
        _ => false,
    }
}

fn cyprus(number: &str) -> bool {
    const EVEN: [u64; 10] = [1, 0, 5, 7, 9, 13, 15, 17, 19, 21];
    let Some((body, letter)) = number.split_at_checked(8) else {
        return false;
    };
    let all = digits(body);
    let sum: u64 = all.chunks(2).map(|it| EVEN[it[0] as usize] + it[1]).sum();
    !all.is_empty() && letter == nth("ABCDEFGHIJKLMNOPQRSTUVWXYZ", sum % 26)
}

fn spain(number: &str) -> bool {
    if number.len() != 9 || digits(&number[1..8]).is_empty() {
        return false;
    }
    let (kind, body, last) = (&number[..1], digits(&number[1..8]), &number[8..]);
    let person = match kind {
        "K" | "L" | "M" | "X" => Some(0),
        "Y" => Some(1),
        "Z" => Some(2),
        _ => digits(kind).pop(),
    };
    if let Some(first) = person {
        let value = first * 10_000_000 + value(&body);
        return last == nth("TRWAGMYFPDXBNJZSQVHLCKE", value % 23);
    }
    let check = (10 - luhn(&[&body[..], &[0]].concat())) % 10;
    "ABCDEFGHJNPQRSUVW".contains(kind)
        && [nth("0123456789", check), nth("JABCDEFGHI", check)].contains(&last)
}

fn france(number: &str) -> bool {
    let (key, company) = number.split_at_checked(2).unwrap_or_default();
    let key: Vec<_> = key.chars().filter_map(|it| FRENCH.find(it)).collect();
    let (&[first, second], all) = (&key[..], digits(company)) else {
        return false;
    };
    // Monaco's numbers start with three zeros.
    if all.len() != 9 || !company.starts_with("000") && luhn(&all) != 0 {
        return false;
    }
    let (first, second, company) = (first as u64, second as u64, value(&all));
    let key = match (first, second) {
        (0..=9, 0..=9) => return first * 10 + second == (company * 100 + 12) % 97,
        (0..=9, _) => first * 24 + second - 10,
        _ => first * 34 + second - 100,
    };
    (company + 1 + key / 11) % 11 == key % 11
}

fn ireland(number: &str) -> bool {
    if !(8..=9).contains(&number.len()) {
        return false;
    }
    let (mut all, letter, extra) = (digits(&number[..7]), &number[7..8], &number[8..]);
    // The old form has a letter in second place.
    if all.is_empty() && extra.is_empty() {
        all = digits(&format!("0{}{}", &number[2..7], &number[..1]));
    }
    let sum = |extra: usize| weighted(&all, &[8, 7, 6, 5, 4, 3, 2]) + 9 * extra as u64;
    !all.is_empty()
        && IRISH
            .find(extra)
            .is_some_and(|it| letter == nth(IRISH, sum(it) % 23))
}

fn netherlands(number: &str) -> bool {
    let (holder, branch) = number.split_once('B').unwrap_or_default();
    let (all, branch) = (digits(holder), digits(branch));
    (all.len(), branch.len()) == (9, 2)
        && value(&all).min(value(&branch)) > 0
        && (divides(&all, &[9, 8, 7, 6, 5, 4, 3, 2, 10], 11)
            || modulo_97(&format!("NL{number}")) == 1)
}

fn britain(number: &str) -> bool {
    let all = digits(number);
    if [9, 12].contains(&all.len()) {
        let sum = weighted(&all, &[8, 7, 6, 5, 4, 3, 2, 10, 1]) % 97;
        return value(&all) > 0 && (sum == 0 || all[0] > 0 && [42, 55].contains(&sum));
    }
    // Government departments and health authorities have no check digit.
    let body = number.strip_prefix("GD").or(number.strip_prefix("HA"));
    body.is_some_and(|it| digits(it).len() == 3)
}

/// Empty unless the text consists of at most 18 digits, which fit a number.
fn digits(text: &str) -> Vec<u64> {
    let all = text.chars().map(|it| it.to_digit(10).map(u64::from));
    let all: Option<Vec<_>> = all.collect();
    all.filter(|it| it.len() <= 18).unwrap_or_default()
}

fn value(digits: &[u64]) -> u64 {
    digits.iter().fold(0, |value, digit| value * 10 + digit)
}

fn nth(letters: &str, at: u64) -> &str {
    &letters[at as usize..=at as usize]
}

fn weighted(digits: &[u64], weights: &[u64]) -> u64 {
    digits.iter().zip(weights).map(|(a, b)| a * b).sum()
}

fn divides(digits: &[u64], weights: &[u64], modulus: u64) -> bool {
    digits.len() == weights.len() && weighted(digits, weights).is_multiple_of(modulus)
}

/// Zero if the last digit is the Luhn check digit of the others.
fn luhn(digits: &[u64]) -> u64 {
    let factors = [1, 2].into_iter().cycle();
    let products = digits.iter().rev().zip(factors).map(|(a, b)| a * b);
    products.map(|it| it / 10 + it % 10).sum::<u64>() % 10
}

/// The hybrid system MOD 11,10.
fn iso_7064(digits: &[u64]) -> bool {
    let step = |sum: u64, digit: &u64| (if sum == 0 { 10 } else { sum } * 2 % 11 + digit) % 10;
    digits.iter().fold(5, step) == 1
}

/// Letters count as 10 to 35.
fn modulo_97(text: &str) -> u32 {
    let values = text.chars().filter_map(|it| it.to_digit(36));
    values.fold(0, |rest, it| {
        (rest * if it < 10 { 10 } else { 100 } + it) % 97
    })
}
