//! The fields of a query string or a submitted form, and how to write them into a URL.

use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::view::plain;

/// Percent-encoding triples the largest user-data.
const BODY_BYTES_MAX: usize = 512 << 10;
/// An attached file has up to 1 MiB, and is sent in hexadecimal.
const ATTACHMENT_DIGITS_MAX: usize = 2 << 20;
const FIELDS_MAX: usize = 1_000;
const BODY_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub struct Values(Vec<(String, String)>);

impl Values {
    /// Decodes URL-encoded fields, and turns the CRLF that browsers send into LF.
    pub fn parse(encoded: &[u8]) -> Self {
        // One field more than the limit lets `read` notice that the limit was exceeded.
        let pairs = form_urlencoded::parse(encoded).take(FIELDS_MAX + 1);
        let pairs = pairs.map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n")));
        Self(pairs.collect())
    }

    /// Reads a submitted form. The error is the page that refuses a form that is too large or slow.
    pub async fn read(body: Body) -> Result<Self, Box<Response>> {
        Self::read_form(body, false).await
    }

    /// Like [`Self::read`], with optional room for an attached file.
    pub async fn read_form(body: Body, takes_attachment: bool) -> Result<Self, Box<Response>> {
        let bytes_max = match takes_attachment {
            true => BODY_BYTES_MAX + ATTACHMENT_DIGITS_MAX,
            false => BODY_BYTES_MAX,
        };
        let reading = tokio::time::timeout(BODY_WAIT, axum::body::to_bytes(body, bytes_max));
        let read = reading.await.ok().and_then(Result::ok);
        let values = read.map(|bytes| Self::parse(&bytes));
        values.filter(Self::is_within_limits).ok_or_else(|| {
            let text = format!(
                "A form has at most {} KiB and {FIELDS_MAX} fields, and must arrive within {} s. \
                 Nothing was changed. Go back and shorten it.",
                BODY_BYTES_MAX >> 10,
                BODY_WAIT.as_secs()
            );
            Box::new(plain(
                StatusCode::PAYLOAD_TOO_LARGE,
                "Form too large",
                &text,
            ))
        })
    }

    /// Only hexadecimal values may use an attachment's room, because escaping enlarges other text.
    fn is_within_limits(&self) -> bool {
        let texts = self
            .pairs()
            .flat_map(|(name, value)| [name, value])
            .filter(|text| !text.bytes().all(|byte| byte.is_ascii_hexdigit()));
        self.0.len() <= FIELDS_MAX && texts.map(str::len).sum::<usize>() <= BODY_BYTES_MAX
    }

    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.pairs();
        pairs.filter_map(move |(key, value)| (key == name).then_some(value))
    }

    /// Returns a field as it was typed, or an empty text if it is absent.
    pub fn raw(&self, name: &str) -> &str {
        let mut pairs = self.pairs();
        pairs
            .find(|(key, _)| *key == name)
            .map_or("", |(_, value)| value)
    }

    /// Returns a field without the spaces and byte order mark that pasting adds.
    pub fn get(&self, name: &str) -> &str {
        let text = self.raw(name);
        text.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}')
    }
}

/// Encodes text as one path segment or query value.
pub fn segment(text: &str) -> impl Display {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, RESERVED)
}

/// Appends a query to the path. Empty values are left out.
pub fn with_query<'a>(path: &str, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(pairs.into_iter().filter(|(_, value)| !value.is_empty()));
    match query.finish() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}
