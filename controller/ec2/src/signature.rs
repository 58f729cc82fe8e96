//! Verifies AWS Signature Version 4 in the `Authorization` header.

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ring::{digest, hmac};

use crate::fault::{Fault, Result};
use crate::params;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_SECONDS_MAX: u64 = 15 * 60;
const REGION_BYTES_MAX: usize = 63;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

pub struct Signature<'a> {
    pub key: &'a str,
    pub region: &'a str,
    pub service: &'a str,
    day: &'a str,
    time: &'a str,
    headers: &'a str,
    value: Vec<u8>,
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

fn mismatch(text: &str) -> Fault {
    Fault::new("SignatureDoesNotMatch", text)
}

impl<'a> Signature<'a> {
    /// Parses the signature, and checks everything that needs neither the key nor the body.
    pub fn read(request: &'a Parts, now: jiff::Timestamp) -> Result<Self> {
        let Some(header) = request.headers.get(AUTHORIZATION) else {
            let text = "Sign the request with Signature Version 4, in the Authorization header";
            return Err(Fault::new("MissingAuthenticationToken", text));
        };
        let parsed = header
            .to_str()
            .ok()
            .and_then(|text| Self::parse(text, request));
        let signature = parsed.ok_or_else(|| {
            let text = "The request needs X-Amz-Date, and an Authorization header of Signature \
                        Version 4 that signs the Host header";
            Fault::new("IncompleteSignature", text)
        })?;
        let local_time = jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", signature.time).ok();
        let is_on_credential_day = signature.time.split('T').next() == Some(signature.day);
        let signed_at = local_time
            .and_then(|time| jiff::tz::Offset::UTC.to_timestamp(time).ok())
            .filter(|_| is_on_credential_day)
            .ok_or_else(|| mismatch("X-Amz-Date is not a time on the credential's day"))?;
        if signed_at.as_second().abs_diff(now.as_second()) > SKEW_SECONDS_MAX {
            let text =
                format!("Request has expired: it is dated {signed_at}, and the time is {now:.0}");
            return Err(Fault::new("RequestExpired", text));
        }
        Ok(signature)
    }

    fn parse(header: &'a str, request: &'a Parts) -> Option<Self> {
        let fields = header.strip_prefix(ALGORITHM)?.split(',').map(str::trim);
        let field = |name| fields.clone().find_map(|field| field.strip_prefix(name));
        let scope: Vec<_> = field("Credential=")?.split('/').collect();
        let &[key, day, region, service, "aws4_request"] = scope.as_slice() else {
            return None;
        };
        // Names must be sorted and unique, so that a small header cannot inflate the signed text.
        let headers = field("SignedHeaders=")?;
        let is_valid = headers.split(';').is_sorted_by(|a, b| a < b)
            && headers.split(';').any(|name| name == "host")
            && !headers.contains(|letter: char| letter.is_ascii_uppercase())
            && region.len() <= REGION_BYTES_MAX;
        is_valid.then_some(Self {
            key,
            region,
            service,
            day,
            time: request.headers.get("x-amz-date")?.to_str().ok()?,
            headers,
            value: hex::decode(field("Signature=")?).ok()?,
        })
    }

    /// Returns the canonical request of Signature Version 4.
    fn canonical(&self, request: &Parts, body: &[u8]) -> String {
        let encode = |bytes: Vec<u8>| percent_encode(&bytes, RESERVED).to_string();
        let query = params::pairs(request.uri.query().unwrap_or_default().as_bytes());
        let mut query: Vec<_> = query
            .map(|(name, value)| (encode(name), encode(value)))
            .collect();
        query.sort();
        let query: Vec<_> = query
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let mut text = format!(
            "{}\n{}\n{}\n",
            request.method,
            request.uri.path(),
            query.join("&")
        );
        for name in self.headers.split(';') {
            let values = request.headers.get_all(name).iter().map(|value| {
                let value = String::from_utf8_lossy(value.as_bytes());
                value.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
            });
            let value = match request.uri.authority() {
                // HTTP/2 has no Host header.
                Some(host) if name == "host" => host.to_string(),
                _ => values.collect::<Vec<_>>().join(","),
            };
            text += &format!("{name}:{value}\n");
        }
        format!("{text}\n{}\n{}", self.headers, sha256(body))
    }

    pub fn verify(&self, secret: &str, request: &Parts, body: &[u8]) -> Result<()> {
        let scope = [self.day, self.region, self.service, "aws4_request"];
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        // The signing key is a chain of HMACs over the scope's parts, starting from the secret.
        let secret_key = key(format!("AWS4{secret}").as_bytes());
        let derive = |from, part: &&str| key(hmac::sign(&from, part.as_bytes()).as_ref());
        let signing_key = scope.iter().fold(secret_key, derive);
        let hash = sha256(self.canonical(request, body).as_bytes());
        let string_to_sign = format!("{ALGORITHM}\n{}\n{}\n{hash}", self.time, scope.join("/"));
        let verified = hmac::verify(&signing_key, string_to_sign.as_bytes(), &self.value);
        verified.map_err(|_| {
            mismatch("The signature does not match the request; check the secret access key")
        })
    }
}
