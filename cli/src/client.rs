//! Builds the API client from the flags and the current context.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use nube_client::error::Result;
use nube_client::{Client, Options};
use nube_present::text::escape;

use crate::args::Global;
use crate::config::{Credentials, Locations, Profile, named};
use crate::files::read_text;

/// Builds the client without connecting.
pub fn open(global: &Global) -> Result<Client> {
    let locations = Locations::from_options(global)?;
    let profile = locations.read()?;
    with(
        global,
        locations.config_dir(),
        &profile,
        read_text(&profile.ca)?,
    )
}

/// Builds the client for a profile that is in `dir`.
pub fn with(global: &Global, dir: &Path, profile: &Profile, ca_pem: String) -> Result<Client> {
    let credentials = match profile.credentials()? {
        Credentials::Certificate { cert, key } => {
            let _lock = lock_certificate(&cert);
            nube_client::Credentials::Certificate {
                cert_pem: read_text(&cert)?,
                key_pem: read_text(&key)?,
            }
        }
        Credentials::AccessKey(token) => nube_client::Credentials::AccessKey(token.0),
    };
    let cluster = nube_tls::ca::first_subject(&ca_pem).unwrap_or_default();
    Client::open(Options {
        endpoints: &profile.endpoints,
        discovery: (profile.discover != Some(false)).then(|| (dir.join("controllers"), cluster)),
        ca_pem,
        credentials,
        project: named(&global.project).or(named(&profile.project)),
        deadline: global.timeout,
        request_id: global.request_id.clone(),
        notify: |text| eprintln!("{}", escape(text)),
    })
    .map(|client| client.on_warning(warn_once()).on_new_ca(note_cas))
}

/// The fingerprints of the CAs that the last response has announced. They are global, because a
/// command opens several clients.
static ANNOUNCED_CAS: Mutex<Vec<[u8; 32]>> = Mutex::new(Vec::new());

fn note_cas(header: &str) {
    let parse = |digits| hex::decode(digits).ok()?.try_into().ok();
    let mut announced = ANNOUNCED_CAS.lock().unwrap_or_else(PoisonError::into_inner);
    *announced = header.split(',').filter_map(parse).collect();
}

/// Returns the fingerprints of the CAs that the cluster wants its clients to trust. The list is empty
/// unless the cluster has replaced its CA.
pub fn announced_cas() -> Vec<[u8; 32]> {
    ANNOUNCED_CAS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

/// Keeps other commands away from a certificate and its key, which a renewal replaces one after the
/// other. Returns `None` if their directory cannot be locked, which must not fail a command.
pub fn lock_certificate(certificate: &Path) -> Option<File> {
    let directory = File::open(certificate.with_file_name(".")).ok()?;
    directory.lock().ok()?;
    Some(directory)
}

/// Returns a handler that prints each warning once, because a request repeats those of its preview.
fn warn_once() -> impl Fn(String) {
    let printed = Mutex::new(BTreeSet::new());
    move |text| {
        let mut printed = printed.lock().unwrap_or_else(PoisonError::into_inner);
        if printed.insert(text.clone()) {
            crate::output::progress::warn(&text);
        }
    }
}
