//! Removes from a report what its reader must not get. Nube logs no secrets on purpose, but an error
//! can quote another server's answer, a tenant's URL or a guest's console.

/// Nube's keys and tokens have at least this length. Of its names and IDs, only a UUID is as long.
const SECRET_CHARS_MIN: usize = 32;
/// The name of a person's principal is the start of their e-mail address, `-`, and this many
/// hexadecimal digits.
const PERSON_DIGITS: usize = 10;
/// An agent's error has the guest's output after these words.
const CONSOLE_QUOTE: &str = "its console ends with";

pub fn redact(text: &str) -> String {
    let mut redacted = String::new();
    for line in text.lines() {
        let (line, ending) = match line.split_once(CONSOLE_QUOTE) {
            Some((before, _)) => (before, "[console]\n"),
            None => (line, "\n"),
        };
        let line = replace_runs(line, is_in_url, without_url_secrets);
        let line = replace_runs(&line, is_in_email, without_email);
        let line = replace_runs(&line, is_in_token, without_local_part);
        redacted += &replace_runs(&line, is_in_token, without_token);
        redacted += ending;
    }
    redacted
}

/// Applies `replace` to each longest run of characters that are `is_part`.
fn replace_runs(line: &str, is_part: fn(char) -> bool, replace: fn(&str) -> String) -> String {
    let mut replaced = String::new();
    for piece in line.split_inclusive(|c| !is_part(c)) {
        let run = piece.trim_end_matches(|c| !is_part(c));
        replaced += &replace(run);
        replaced += &piece[run.len()..];
    }
    replaced
}

fn is_in_url(c: char) -> bool {
    !c.is_whitespace() && !"\"`<>".contains(c)
}

fn is_in_email(c: char) -> bool {
    is_in_url(c) && !"=,;:()[]\\".contains(c)
}

fn is_in_token(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_+".contains(c)
}

/// Keeps only the scheme and the host, because a webhook's or a heartbeat's path is its secret.
fn without_url_secrets(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else {
        return word.to_owned();
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority
        .rsplit_once('@')
        .map_or(authority, |(_, host)| host);
    let path = if path.len() > 1 { "/[path]" } else { path };
    format!("{scheme}://{host}{path}")
}

fn without_email(word: &str) -> String {
    let is_address = word
        .split_once('@')
        .is_some_and(|(user, domain)| !user.is_empty() && !domain.is_empty());
    if is_address { "[e-mail]" } else { word }.to_owned()
}

/// Keeps only the digits of a person's name, which tell people apart.
fn without_local_part(word: &str) -> String {
    let is_suffix = |digits: &str| {
        digits.len() == PERSON_DIGITS && digits.chars().all(|c| c.is_ascii_hexdigit())
    };
    match word.split_once('-') {
        Some((local, digits)) if !local.is_empty() && is_suffix(digits) => {
            format!("[person]-{digits}")
        }
        _ => word.to_owned(),
    }
}

/// Replaces a long word that looks random. One without digits and in a single case stays, such as
/// the name of a field or a metric.
fn without_token(word: &str) -> String {
    let has = |kind: fn(&char) -> bool| word.chars().any(|c| kind(&c));
    let is_random = has(char::is_ascii_digit)
        || (has(char::is_ascii_uppercase) && has(char::is_ascii_lowercase));
    let is_uuid = word.contains('-') && uuid::Uuid::try_parse(word).is_ok();
    let is_token = word.len() >= SECRET_CHARS_MIN && is_random && !is_uuid;
    if is_token { "[token]" } else { word }.to_owned()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn secrets_go_and_what_explains_a_fault_stays() {
        let token = "Ab3_".repeat(10);
        for (line, redacted) in [
            (
                "550 <jörg.o'neil+x@example.org> unknown".to_owned(),
                "550 <[e-mail]> unknown",
            ),
            ("to=a@b.example, c@d".to_owned(), "to=[e-mail], [e-mail]"),
            (
                "url=https://me:pw@chat.example/T1/B2?key=3 failed".to_owned(),
                "url=https://chat.example/[path] failed",
            ),
            (
                "actor=\"user/annlee-0a1b2c3d4e\"".to_owned(),
                "actor=\"user/[person]-0a1b2c3d4e\"",
            ),
            (format!("nubejoin1.{token}."), "nubejoin1.[token]."),
            (format!("\"{}\"", "0f".repeat(36)), "\"[token]\""),
            (
                format!("no; {CONSOLE_QUOTE} \"login: root\""),
                "no; [console]",
            ),
        ] {
            assert_eq!(redact(&line), format!("{redacted}\n"));
        }
        let harmless = "i-54b42d1a220f0e35 https://192.0.2.1:7101/ OPERATION_STEP_WAITING_FOR_THE_TARGET \
            request=67e55044-10b1-426f-9247-bb680e5fe0c8 /var/lib/nube/agent/data/instances\n";
        assert_eq!(redact(harmless), harmless);
    }
}
