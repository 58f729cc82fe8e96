//! Validated object names. Those that appear in DNS or in certificates are host names; all others
//! are general names. Programs use ids: a name never becomes part of a shell command, an argument,
//! a path or a packet rule.

use std::fmt;

use minicbor::{Decode, Encode};

use crate::limits::NAME_BYTES_MAX;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{value}` is not a name: 1 to {NAME_BYTES_MAX} of {rule}")]
pub struct InvalidName {
    /// The refused text, escaped and cut to a printable length.
    pub value: String,
    rule: &'static str,
}

/// A checked name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Name(#[n(0)] String);

impl Name {
    /// A host name: an RFC 1123 label that starts with a letter.
    pub fn new(text: &str) -> Result<Self, InvalidName> {
        let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let valid = text.bytes().all(allowed)
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && !text.ends_with('-');
        let rule = "a-z, 0-9 and '-', starting with a letter, not ending with '-'";
        Self::checked(text, valid, rule)
    }

    /// A general name, which may also have capitals, dots and underscores, and start with a digit.
    pub fn general(text: &str) -> Result<Self, InvalidName> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        let valid = text.bytes().all(allowed)
            && text.starts_with(|first: char| first.is_ascii_alphanumeric());
        let rule = "A-Z, a-z, 0-9, '.', '_' and '-', starting with a letter or digit";
        Self::checked(text, valid, rule)
    }

    fn checked(text: &str, valid: bool, rule: &'static str) -> Result<Self, InvalidName> {
        if valid && text.len() <= NAME_BYTES_MAX {
            return Ok(Self(text.to_owned()));
        }
        let shown: String = text.chars().take(40).collect();
        let value = shown.escape_debug().to_string();
        Err(InvalidName { value, rule })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn host_names_are_names() {
        for good in ["a", "web-1", "n1", &"a".repeat(63)] {
            assert_eq!(Name::new(good).map(|n| n.to_string()), Ok(good.to_owned()));
        }
    }

    #[test]
    fn general_names_need_not_be_host_names() {
        for good in ["ubuntu-24.04", "before_upgrade", "2026-12-25", "Web"] {
            assert!(Name::general(good).is_ok() && Name::new(good).is_err());
        }
        for bad in [
            "",
            "..",
            ".a",
            "-a",
            "a/b",
            "a@1",
            "a:1",
            "a b",
            "é",
            &"a".repeat(64),
        ] {
            assert!(Name::general(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn injections_and_oddities_are_refused_with_the_rule() {
        let long = "a".repeat(64);
        let bad = [
            "",
            ",file=/etc/shadow",
            "../x",
            "-a",
            "a-",
            "A",
            "a b",
            "a\nb",
            "é",
            "$(x)",
            "1a",
            &long,
        ];
        for text in bad {
            let error = Name::new(text).expect_err(text).to_string();
            assert!(error.contains("a-z, 0-9 and '-'"), "{error}");
            assert!(!error.contains('\n'), "{error}");
        }
    }
}
