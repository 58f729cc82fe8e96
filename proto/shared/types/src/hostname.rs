//! DNS names of hosts, such as `shop.example.com`.

use crate::text::escape;

/// The limits of RFC 1035.
pub const LABEL_BYTES_MAX: usize = 63;
const BYTES_MAX: usize = 253;
/// An error quotes this much of its input.
const QUOTED_CHARS_MAX: usize = 80;

/// Returns the name in lower case, without what people paste around it: a scheme, a slash, the
/// root's dot. The error is the rule that the text breaks.
pub fn parse(text: &str) -> Result<String, String> {
    let lower = text.trim().to_ascii_lowercase();
    let mut name = lower.as_str();
    for scheme in ["https://", "http://"] {
        name = name.strip_prefix(scheme).unwrap_or(name);
    }
    let name = name.strip_suffix('/').unwrap_or(name);
    let name = name.strip_suffix('.').unwrap_or(name);
    let Some(rule) = broken_rule(name) else {
        return Ok(name.to_owned());
    };
    let quoted = String::from_iter(text.chars().take(QUOTED_CHARS_MAX));
    Err(format!("`{}` {rule}", escape(&quoted)))
}

/// Returns whether the text is a name as [`parse`] returns it.
pub fn is_canonical(text: &str) -> bool {
    broken_rule(text).is_none()
}

/// Returns whether `name` is `domain`, or lies below it.
pub fn is_within(name: &str, domain: &str) -> bool {
    let start = name.strip_suffix(domain);
    start.is_some_and(|start| start.is_empty() || start.ends_with('.'))
}

fn broken_rule(name: &str) -> Option<&'static str> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let last_label = name.rsplit('.').next().unwrap_or_default();
    if name.len() > BYTES_MAX {
        Some("has more than 253 characters; choose a shorter name")
    } else if !name.is_ascii() {
        Some("has letters outside ASCII; give its Punycode form, which starts with xn--")
    } else if !name.split('.').all(is_label) {
        Some("is not a DNS name; write one such as shop.example.com, without a port or a path")
    } else if name.split('.').any(|label| label.len() > LABEL_BYTES_MAX) {
        Some("has more than 63 characters between two dots; choose a shorter name")
    } else if last_label.bytes().all(|byte| byte.is_ascii_digit()) {
        Some("is an IP address; give a DNS name such as shop.example.com")
    } else {
        None
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_pasted_name_is_read() {
        for text in [
            "shop.example.com",
            " Shop.Example.COM. ",
            "https://shop.example.com/",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("shop.example.com"), "{text}");
        }
    }

    #[test]
    fn text_that_is_no_name_is_refused_with_its_rule() {
        let long_label = format!("{}.com", "a".repeat(64));
        for (text, rule) in [
            ("", "not a DNS name"),
            ("a..b", "not a DNS name"),
            ("*.example.com", "not a DNS name"),
            ("a.com\nbind :22", "not a DNS name"),
            ("a.com;del map", "not a DNS name"),
            ("a.com:443", "not a DNS name"),
            ("bücher.de", "Punycode"),
            ("192.0.2.1", "an IP address"),
            (&long_label, "63 characters"),
            (&"a.".repeat(200), "253 characters"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(rule) && !error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn only_whole_labels_lie_within_a_domain() {
        assert!(is_within("a.apps.org", "apps.org") && is_within("apps.org", "apps.org"));
        assert!(!is_within("webapps.org", "apps.org"));
    }
}
