//! The connection settings in a `client.toml` or a context: endpoints, CA and credentials.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nube_client::discovery::{ENDPOINTS_MAX, check_endpoint};
use nube_client::error::{Context, Error, Result};
use serde::{Deserialize, Serialize};

use crate::args::Format;

const TOKEN_BYTES_MAX: usize = 512;

/// Paths are relative to the file that contains the profile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// `host:port` of each controller.
    pub endpoints: Vec<String>,
    /// PEM file of the cluster's certificate authority.
    pub ca: PathBuf,
    /// PEM file of this client's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// PEM file of its private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// An access key, instead of `cert` and `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
    /// A file, mode 0600, with an access key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Name or id of the default project.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Default output format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<Format>,
    /// Also use the controllers that the cluster reports. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discover: Option<bool>,
}

/// A string that is redacted from `Debug` output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[derive(Debug)]
pub enum Credentials {
    /// Mutual TLS.
    Certificate { cert: PathBuf, key: PathBuf },
    /// A bearer token, over TLS with only server authentication.
    AccessKey(Secret),
}

impl Profile {
    /// Validates the profile without opening other files, and makes its paths absolute. `what`
    /// identifies it in errors.
    pub fn validate(mut self, what: &str, dir: &Path) -> Result<Self> {
        let bad = |text: &str| Err(Error::failed(format!("{what}: {text}")));
        if self.endpoints.is_empty() {
            return bad("`endpoints` is empty");
        }
        if self.endpoints.len() > ENDPOINTS_MAX {
            return bad(&format!("`endpoints`: {ENDPOINTS_MAX} at most"));
        }
        for endpoint in &self.endpoints {
            if let Err(rule) = check_endpoint(endpoint) {
                return bad(&format!("`endpoints`: `{endpoint}`: {rule}"));
            }
        }
        let credential_kinds = [
            self.cert.is_some() || self.key.is_some(),
            self.token.is_some(),
            self.token_file.is_some(),
        ];
        match credential_kinds.iter().filter(|is_set| **is_set).count() {
            0 => return bad("`cert` and `key`, or `token_file`, or `token` is missing"),
            1 => {}
            _ => return bad("only one of `cert` with `key`, `token_file` and `token`"),
        }
        if self.cert.is_some() != self.key.is_some() {
            return bad("`cert` and `key` belong together");
        }
        let paths = [&mut self.cert, &mut self.key, &mut self.token_file];
        for path in paths.into_iter().flatten().chain([&mut self.ca]) {
            *path = dir.join(crate::files::expand_home(path));
        }
        Ok(self)
    }

    /// Reads `token_file` if necessary.
    pub fn credentials(&self) -> Result<Credentials> {
        if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            let cert = cert.clone();
            let key = key.clone();
            return Ok(Credentials::Certificate { cert, key });
        }
        let token = match (&self.token, &self.token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(file)) => read_token(file)?,
            (None, None) => return Err(Error::failed("no credentials are configured")),
        };
        Ok(Credentials::AccessKey(token))
    }

    /// Describes the credentials without revealing a secret.
    pub fn proof(&self) -> String {
        match (&self.cert, &self.token_file) {
            (Some(cert), _) => format!("certificate {}", cert.display()),
            (None, Some(file)) => format!("access key in {}", file.display()),
            (None, None) => "access key in config.toml".to_owned(),
        }
    }
}

/// Reads an access key from a file that only its owner may read.
pub fn read_token(file: &Path) -> Result<Secret> {
    refuse_readable_by_others(file)?;
    check_token(&crate::files::read_text(file)?)
        .map_err(|rule| Error::failed(format!("`{}`: {rule}", file.display())))
}

/// An access key as `access-key create` shows it.
pub fn check_token(text: &str) -> Result<Secret, &'static str> {
    let token = nube_types::text::only_line(text).unwrap_or_default();
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
    match !token.is_empty() && token.len() <= TOKEN_BYTES_MAX && token.chars().all(plain) {
        true => Ok(Secret(token.to_owned())),
        false => Err("not an access key: one line of the form nube1.ID.SECRET"),
    }
}

/// Fails if the file's group or other users have any access to it.
pub fn refuse_readable_by_others(file: &Path) -> Result<()> {
    let name = file.display();
    let metadata = std::fs::metadata(file).context(format!("`{name}`"))?;
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let text = format!("`{name}` holds an access key and has mode {mode:04o}, not 0600");
        return Err(Error::failed(text).hint(format!(
            "`chmod 600 {name}`; if others could read it, delete the key and make a new one"
        )));
    }
    Ok(())
}
