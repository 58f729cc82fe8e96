//! The forms and check digits of VAT IDs: those of the EU's member states, the United Kingdom,
//! Switzerland and Norway. A valid ID need not be registered; only the tax office knows that.

use crate::code;

/// The letters of an Irish ID, in the order of their values.
const IRISH: &str = "WABCDEFGHIJKLMNOPQRSTUV";
/// The characters of a French key, in the order of their values.
const FRENCH: &str = "0123456789ABCDEFGHJKLMNPQRSTUVWXYZ";

/// Checks a VAT ID. `territory` is [`crate::party::Party::territory`]. The error completes a
/// sentence about the ID.
pub fn check(id: &str, country: &str, territory: &str) -> Result<(), String> {
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let Some((prefix, number)) = id.split_at_checked(2).filter(|_| is_plain) else {
        return Err("is not a country prefix and a number".to_owned());
    };
    // Greece uses the prefix EL, and Monaco uses French IDs.
    let expected = match (country, territory) {
        ("GR", _) => "EL",
        (_, "FR") => "FR",
        _ => country,
    };
    let verdict = is_valid(prefix, number);
    // A business from elsewhere may be registered in a country whose IDs can be checked.
    if prefix != expected && (code::is_in_eu(territory) || verdict.is_none()) {
        return Err(format!(
            "must start with {expected} for the country {country}"
        ));
    }
    // Where the rules are not known, any number with a digit is accepted.
    let has_digit = || number.contains(|character: char| character.is_ascii_digit());
    match verdict.unwrap_or_else(has_digit) {
        true => Ok(()),
        false => Err(format!(
            "does not have the form and check digit of {prefix}"
        )),
    }
}

/// Returns whether the text has the form and check digits of ISO 13616, in capitals and without
/// spaces.
pub fn is_iban(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_uppercase();
    (15..=34).contains(&text.len())
        && text.bytes().all(is_plain)
        && text.bytes().take(2).all(|byte| byte.is_ascii_uppercase())
// The check is made with the country code and the check digits moved to the end.
        && modulo_97(&format!("{}{}", &text[4..], &text[..4])) == 1
}

/// Checks the number after the prefix. Returns `None` for a prefix whose rules are not known.
fn is_valid(prefix: &str, number: &str) -> Option<bool> {
    // Returns the digits between a required prefix and one of several optional suffixes.
    let between = |before: &str, after: &[&str]| {
        let rest = number.strip_prefix(before).unwrap_or_default();
        let stripped = after.iter().find_map(|suffix| rest.strip_suffix(suffix));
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

/// Checks an ID that consists of digits. Those of persons contain a date, which is not checked.
fn numeric(prefix: &str, digits: &[u64]) -> bool {
    let Some((&last, rest)) = digits.split_last().filter(|_| value(digits) > 0) else {
        return false;
    };
    let weigh = |weights: &[u64]| weighted(rest, weights);
    // Returns what must be added to the weighted sum to reach a multiple of 11.
    let to_eleven = |weights: &[u64]| (11 - weigh(weights) % 11) % 11;
    // Each arm is one country's rule, chosen by prefix, number of digits and first digit.
    match (prefix, digits.len(), digits[0]) {
        ("BE", 10, 0..=1) => (value(&digits[..8]) + value(&digits[8..])).is_multiple_of(97),
        ("BG", 9, _) | ("LT", 9 | 12, _) => {
            // The weights count up from 1 and wrap around after `length`. If they leave a
            // remainder of 10, a second pass with weights that start at 3 decides.
            let cycle = |from: u64, length: u64| {
                (from..from + 11).map(move |position| position % length + 1)
            };
            let length = if prefix == "LT" { 9 } else { 10 };
            let [first, second] =
                [0, 2].map(|from| weigh(&Vec::from_iter(cycle(from, length))) % 11);
            let is_payer = prefix == "BG" || rest.last() == Some(&1);
            is_payer && last == if first < 10 { first } else { second % 10 }
        }
        ("BG", 10, _) => {
            let citizen = weigh(&[2, 4, 8, 5, 10, 9, 7, 3, 6]) % 11 % 10;
            let foreigner = weigh(&[21, 19, 17, 13, 11, 9, 7, 3, 1]) % 10;
            [citizen, foreigner, to_eleven(&[4, 3, 2, 7, 6, 5, 4, 3, 2])].contains(&last)
        }
        ("CZ", 8, 0..=8) => last == (11 - weigh(&[8, 7, 6, 5, 4, 3, 2]) % 11) % 10,
        ("CZ", 9, 6) => last == (8 + weigh(&[0, 8, 7, 6, 5, 4, 3, 2]) % 11) % 10,
        ("CZ", 9, _) => {
            (1..=12).contains(&(value(&digits[2..4]) % 50 % 20)) && value(&digits[4..6]) <= 31
        }
        ("CZ" | "SK", 10, _) => last == value(rest) % 11 % 10,
        ("DE", 9, 1..) | ("HR", 11, _) => iso_7064(digits),
        ("DK", 8, 1..) => divides(digits, &[2, 7, 6, 5, 4, 3, 2, 1], 11),
        ("EE", 9, _) => divides(digits, &[3, 7, 1, 3, 7, 1, 3, 7, 1], 10),
        ("EL", 9, _) => last == weigh(&[256, 128, 64, 32, 16, 8, 4, 2]) % 11 % 10,
        ("FI", 8, _) => divides(digits, &[7, 9, 10, 5, 8, 4, 2, 1], 11),
        ("HU", 8, _) => divides(digits, &[9, 7, 3, 1, 9, 7, 3, 1], 10),
        ("IT", 11, _) => {
            let is_office = matches!(value(&digits[7..10]), 1..=100 | 120 | 121 | 888 | 999);
            is_office && luhn(digits) == 0
        }
        ("LU", 8, _) => value(&digits[..6]) % 89 == value(&digits[6..]),
        ("LV", 11, 4..) => weighted(digits, &[9, 1, 4, 8, 3, 10, 2, 5, 7, 6, 1]) % 11 == 3,
        ("LV", 11, _) => last == (1 + weigh(&[10, 5, 8, 4, 2, 1, 6, 3, 7, 9])) % 11 % 10,
        ("MT", 8, 1..) => divides(digits, &[3, 4, 6, 7, 8, 9, 10, 1], 37),
        ("PL", 10, _) => last == weigh(&[6, 5, 7, 2, 3, 4, 5, 6, 7]) % 11,
        ("PT", 9, 1..) => last == to_eleven(&[9, 8, 7, 6, 5, 4, 3, 2]) % 10,
        ("RO", length @ 2..=10, 1..) => {
            last == weigh(&[7, 5, 3, 2, 1, 7, 5, 3, 2][10 - length..]) * 10 % 11 % 10
        }
        ("RO", 13, 1..) => match weigh(&[2, 7, 9, 1, 4, 6, 3, 5, 8, 2, 7, 9]) % 11 {
            10 => last == 1,
            check => last == check,
        },
        ("SE", 12, _) => value(&digits[10..]) == 1 && luhn(&digits[..10]) == 0,
        ("SI", 8, 1..) => {
            matches!(to_eleven(&[8, 7, 6, 5, 4, 3, 2]), check @ 1.. if check % 10 == last)
        }
        _ => false,
    }
}

/// Checks eight digits and a check letter.
fn cyprus(number: &str) -> bool {
    // The value that a digit has in an even position, counted from zero.
    const EVEN: [u64; 10] = [1, 0, 5, 7, 9, 13, 15, 17, 19, 21];
    let Some((body, letter)) = number.split_at_checked(8) else {
        return false;
    };
    let body_digits = digits(body);
    let sum: u64 = body_digits
        .chunks(2)
        .map(|pair| EVEN[pair[0] as usize] + pair[1])
        .sum();
    !body_digits.is_empty() && letter == nth("ABCDEFGHIJKLMNOPQRSTUVWXYZ", sum % 26)
}

/// Checks a first character that gives the kind of holder, seven digits and a check character.
fn spain(number: &str) -> bool {
    if number.len() != 9 || digits(&number[1..8]).is_empty() {
        return false;
    }
    let kind = &number[..1];
    let body = digits(&number[1..8]);
    let last = &number[8..];
    // A person's first character stands for a leading digit. Other letters mark organizations.
    let leading_digit = match kind {
        "K" | "L" | "M" | "X" => Some(0),
        "Y" => Some(1),
        "Z" => Some(2),
        _ => digits(kind).pop(),
    };
    if let Some(first) = leading_digit {
        let value = first * 10_000_000 + value(&body);
        return last == nth("TRWAGMYFPDXBNJZSQVHLCKE", value % 23);
    }
    // An organization's Luhn check digit is written as a digit or as a letter.
    let check = (10 - luhn(&[&body[..], &[0]].concat())) % 10;
    "ABCDEFGHJNPQRSUVW".contains(kind)
        && [nth("0123456789", check), nth("JABCDEFGHI", check)].contains(&last)
}

/// Checks a key of two characters, followed by the company's nine-digit SIREN.
fn france(number: &str) -> bool {
    let (key, company) = number.split_at_checked(2).unwrap_or_default();
    let key: Vec<_> = key
        .chars()
        .filter_map(|character| FRENCH.find(character))
        .collect();
    let company_digits = digits(company);
    let &[first, second] = &key[..] else {
        return false;
    };
    // Monaco's numbers start with three zeros.
    let has_valid_luhn = || company.starts_with("000") || luhn(&company_digits) == 0;
    if company_digits.len() != 9 || !has_valid_luhn() {
        return false;
    }
    let [first, second] = [first, second].map(|position| position as u64);
    let company = value(&company_digits);
    // A key of two digits is checked modulo 97, and a key with a letter modulo 11.
    let key = match (first, second) {
        (0..=9, 0..=9) => return first * 10 + second == (company * 100 + 12) % 97,
        (0..=9, _) => first * 24 + second - 10,
        _ => first * 34 + second - 100,
    };
    (company + 1 + key / 11) % 11 == key % 11
}

/// Checks seven digits, a check letter and an optional second letter, which has the weight 9.
fn ireland(number: &str) -> bool {
    if !(8..=9).contains(&number.len()) {
        return false;
    }
    let mut body_digits = digits(&number[..7]);
    let letter = &number[7..8];
    let extra = &number[8..];
    // The old form has a letter in second place.
    if body_digits.is_empty() && extra.is_empty() {
        body_digits = digits(&format!("0{}{}", &number[2..7], &number[..1]));
    }
    let sum = |extra: usize| weighted(&body_digits, &[8, 7, 6, 5, 4, 3, 2]) + 9 * extra as u64;
    !body_digits.is_empty()
        && IRISH
            .find(extra)
            .is_some_and(|extra_value| letter == nth(IRISH, sum(extra_value) % 23))
}

/// Checks nine digits, `B` and a two-digit branch. Either of two checksums may hold.
fn netherlands(number: &str) -> bool {
    let (holder, branch) = number.split_once('B').unwrap_or_default();
    let body_digits = digits(holder);
    let branch = digits(branch);
    (body_digits.len(), branch.len()) == (9, 2)
        && value(&body_digits).min(value(&branch)) > 0
        && (divides(&body_digits, &[9, 8, 7, 6, 5, 4, 3, 2, 10], 11)
            || modulo_97(&format!("NL{number}")) == 1)
}

/// Checks nine digits, optionally followed by a three-digit branch, or a public body's number.
fn britain(number: &str) -> bool {
    let body_digits = digits(number);
    if [9, 12].contains(&body_digits.len()) {
        let sum = weighted(&body_digits, &[8, 7, 6, 5, 4, 3, 2, 10, 1]) % 97;
        // Newer numbers, which never start with zero, have an offset of 55 in the checksum.
        let is_newer_series = body_digits[0] > 0 && [42, 55].contains(&sum);
        return value(&body_digits) > 0 && (sum == 0 || is_newer_series);
    }
    // Government departments and health authorities have no check digit.
    let body = number.strip_prefix("GD").or(number.strip_prefix("HA"));
    body.is_some_and(|body| digits(body).len() == 3)
}

/// Returns the digits, or none unless the text consists of at most 18 digits, which fit a `u64`.
fn digits(text: &str) -> Vec<u64> {
    let parsed = text
        .chars()
        .map(|character| character.to_digit(10).map(u64::from));
    let parsed: Option<Vec<_>> = parsed.collect();
    parsed
        .filter(|digits| digits.len() <= 18)
        .unwrap_or_default()
}

/// Reads the digits as a decimal number.
fn value(digits: &[u64]) -> u64 {
    digits.iter().fold(0, |value, digit| value * 10 + digit)
}

/// Returns the letter at this position, counted from zero.
fn nth(letters: &str, at: u64) -> &str {
    &letters[at as usize..=at as usize]
}

fn weighted(digits: &[u64], weights: &[u64]) -> u64 {
    digits
        .iter()
        .zip(weights)
        .map(|(digit, weight)| digit * weight)
        .sum()
}

/// Returns whether each digit has a weight, and `modulus` divides the weighted sum.
fn divides(digits: &[u64], weights: &[u64], modulus: u64) -> bool {
    digits.len() == weights.len() && weighted(digits, weights).is_multiple_of(modulus)
}

/// Returns zero if the last digit is the Luhn check digit of the others.
fn luhn(digits: &[u64]) -> u64 {
    let factors = [1, 2].into_iter().cycle();
    let products = digits
        .iter()
        .rev()
        .zip(factors)
        .map(|(digit, factor)| digit * factor);
    products
        .map(|product| product / 10 + product % 10)
        .sum::<u64>()
        % 10
}

/// Checks the digits by the hybrid system MOD 11,10.
fn iso_7064(digits: &[u64]) -> bool {
    let step = |sum: u64, digit: &u64| (if sum == 0 { 10 } else { sum } * 2 % 11 + digit) % 10;
    digits.iter().fold(5, step) == 1
}

/// Returns the remainder of the text as a number, in which letters count as 10 to 35.
fn modulo_97(text: &str) -> u32 {
    let values = text.chars().filter_map(|character| character.to_digit(36));
    values.fold(0, |remainder, value| {
        (remainder * if value < 10 { 10 } else { 100 } + value) % 97
    })
}
