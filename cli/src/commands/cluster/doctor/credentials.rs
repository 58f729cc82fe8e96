//! Checks that the client's certificates and keys exist, are valid and are private.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nube_present::health::Check;
use nube_present::text::time;
use x509_parser::pem::Pem;

use crate::config::Locations;

const AREA: &str = "client";
const CA: &str = "CA certificate";
const DAY: i64 = 86_400;
/// Leaves enough time to notice and renew.
const SOON_DAYS: i64 = 30;

/// Returns no checks if `client.toml` is unreadable, which is reported elsewhere.
pub fn check(locations: &Locations, now: u64) -> Vec<Check> {
    let Ok(file) = locations.read() else {
        return Vec::new();
    };
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let mut checks = vec![certificate(CA, &file.ca, now)];
    // There is no certificate with an access key, whose expiry only the controllers know.
    checks.extend(
        file.cert
            .map(|path| certificate("client certificate", &path, now)),
    );
    checks.extend(file.key.map(|path| key("private key", &path)));
    checks.extend(file.token_file.map(|path| key("access key", &path)));
    checks
}

fn certificate(name: &str, path: &Path, now: i64) -> Check {
    let shown = path.display();
    let unreadable = |why: String| {
        let todo = format!("put the cluster's PEM file at `{shown}`");
        Check::fail(AREA, name, why, todo)
    };
    let text = std::fs::read(path).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
    let bytes = match text {
        Ok(text) => text.into_bytes(),
        Err(error) => return unreadable(format!("`{shown}`: {error}")),
    };
    match validity(&bytes) {
        Some((from, to)) => expiry(name, from, to, now),
        None => unreadable(format!("`{shown}` holds no certificate")),
    }
}

/// Validity period of the first certificate in a PEM file, in Unix seconds.
fn validity(pem: &[u8]) -> Option<(i64, i64)> {
    let pem = Pem::iter_from_buffer(pem).next()?.ok()?;
    let certificate = pem.parse_x509().ok()?;
    let validity = certificate.validity();
    Some((
        validity.not_before.timestamp(),
        validity.not_after.timestamp(),
    ))
}

/// Checks a validity period against the current time. All three times are Unix seconds.
pub fn expiry(name: &str, from: i64, to: i64, now: i64) -> Check {
    let at = |seconds: i64| time(u64::try_from(seconds).unwrap_or_default() * 1_000);
    let days = (to - now) / DAY;
    let renew = match name {
        CA => "ask the cluster's operator for the new CA certificate",
        _ => {
            "`cloudctl cluster renew-certificate`; once it has expired, `cloud-controller \
             certify-operator` on a controller's host"
        }
    };
    if now < from {
        let finding = format!("not valid before {}", at(from));
        return Check::fail(AREA, name, finding, "set this host's clock");
    }
    if now >= to {
        return Check::fail(AREA, name, format!("expired at {}", at(to)), renew);
    }
    let finding = format!("valid for {days} days, until {}", at(to));
    match days < SOON_DAYS {
        true => Check::warn(AREA, name, finding, renew),
        false => Check::ok(AREA, name, finding),
    }
}

fn key(name: &str, path: &Path) -> Check {
    let shown = path.display();
    match std::fs::metadata(path) {
        Err(error) => {
            let todo = format!("put the key at `{shown}`");
            Check::fail(AREA, name, format!("`{shown}`: {error}"), todo)
        }
        Ok(file) if file.mode() & 0o077 != 0 => {
            let finding = format!("mode {:o}: others may read it", file.mode() & 0o777);
            Check::warn(AREA, name, finding, format!("chmod 600 {shown}"))
        }
        Ok(_) => Check::ok(AREA, name, "readable by its owner alone"),
    }
}
