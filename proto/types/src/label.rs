//! Labels: short key-value pairs on objects.

use std::collections::BTreeMap;

use crate::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX};

/// Labels, ordered by key.
pub type Labels = BTreeMap<String, String>;

/// Checks the number of labels, their keys and their values. The error names the label
/// and the rule.
pub fn check(labels: &Labels) -> Result<(), String> {
    if labels.len() > LABELS_MAX {
        return Err(format!(
            "{} labels are more than {LABELS_MAX}",
            labels.len()
        ));
    }
    for (key, value) in labels {
        if !is_key(key) {
            let shown: String = key.chars().take(40).collect();
            return Err(format!(
                "key `{}` is not 1 to {LABEL_KEY_BYTES_MAX} of A-Z, a-z, 0-9, '-', '_', '.', '/'",
                shown.escape_debug()
            ));
        }
        if value.len() > LABEL_VALUE_BYTES_MAX || value.chars().any(char::is_control) {
            return Err(format!(
                "value of `{key}` is longer than {LABEL_VALUE_BYTES_MAX} bytes or holds control characters"
            ));
        }
    }
    Ok(())
}

fn is_key(key: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_./".contains(&b);
    (1..=LABEL_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(allowed)
}

/// Reads `KEY=VALUE`, or several with commas. A comma belongs to the value unless a key and
/// `=` follow it; `\,` always does. The error is the rule.
pub fn parse(text: &str) -> Result<Labels, String> {
    let mut pairs: Vec<(&str, String)> = Vec::new();
    for piece in text.split(',') {
        let pair = piece
            .split_once('=')
            .map(|(key, value)| (key.trim(), value));
        match (pairs.last_mut(), pair) {
            (Some((_, value)), _) if value.ends_with('\\') => {
                value.pop();
                value.extend([",", piece]);
            }
            (Some((_, value)), _) if !pair.is_some_and(|(key, _)| is_key(key)) => {
                value.extend([",", piece]);
            }
            (_, Some((key, value))) if !key.is_empty() => pairs.push((key, value.to_owned())),
            _ => return Err("a label has the form KEY=VALUE".to_owned()),
        }
    }
    Ok(pairs
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn commas_separate_labels_only_before_a_key() {
        for (text, expected) in [
            ("a=b=c", &[("a", "b=c")][..]),
            ("env=prod, team=web", &[("env", "prod"), ("team", "web")]),
            ("ports=80,443,a=", &[("a", ""), ("ports", "80,443")]),
            (r"dn=cn=x\,ou=y", &[("dn", "cn=x,ou=y")]),
        ] {
            let found = parse(text).expect(text);
            let found: Vec<_> = found.iter().map(|(k, v)| (&**k, &**v)).collect();
            assert_eq!(found, expected);
        }
        assert!(parse("=b").is_err() && parse("a").is_err() && parse("a,b=c").is_err());
    }

    #[test]
    fn labels_are_bounded() {
        let one = |k: &str, v: &str| Labels::from([(k.to_owned(), v.to_owned())]);
        assert!(check(&one("team", "web")).is_ok());
        assert!(check(&one("", "web")).is_err());
        assert!(check(&one("a\n", "web")).is_err());
        assert!(check(&one("a", "x\u{1b}[31m")).is_err());
        let many = (0..=LABELS_MAX)
            .map(|n| (format!("k{n}"), String::new()))
            .collect();
        assert!(check(&many).is_err());
    }
}
