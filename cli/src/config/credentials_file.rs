//! The file that `project onboard` writes and `login` reads. The certificate's lines stand by
//! themselves, so other tools can use the whole file as their CA file.

use std::path::Path;

use nube_client::error::{Error, Result};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

use super::{Profile, check_token};

/// Unknown keys are ignored, because the file may come from a newer release.
#[derive(Serialize, Deserialize)]
pub struct CredentialsFile {
    pub endpoints: Vec<String>,
    pub project: String,
    pub token: String,
    /// In PEM.
    pub ca: String,
}

impl CredentialsFile {
    pub fn text(&self) -> std::result::Result<String, toml::ser::Error> {
        let head = "# Credentials for a Nube project. Keep them secret. Use: cloudctl login FILE\n";
        Ok(format!("{head}{}", toml::to_string(self)?))
    }

    pub fn read(path: &Path) -> Result<Self> {
        let text = crate::files::read_text(path)?;
        let name = path.display();
        let refuse = |why: &str| {
            Error::failed(format!("`{name}` is not a credentials file: {why}"))
                .hint("an operator creates one with `cloudctl project onboard` or `access-key create --credentials`")
        };
        // The parser's full error would quote a line, which may hold the token.
        let mut file: Self = toml::from_str(&text).map_err(|error| refuse(error.message()))?;
        file.ca = file
            .ca
            .lines()
            .map(|line| format!("{}\n", line.trim()))
            .collect();
        file.token = check_token(&file.token)
            .map_err(|rule| refuse(&format!("`token`: {rule}")))?
            .0;
        nube_types::Name::general(&file.project)
            .map_err(|rule| refuse(&format!("`project`: {rule}")))?;
        let certificate = CertificateDer::from_pem_slice(file.ca.as_bytes());
        if !certificate.is_ok_and(|der| x509_parser::parse_x509_certificate(&der).is_ok()) {
            return Err(refuse("`ca` holds no complete PEM certificate"));
        }
        Ok(file)
    }

    /// `ca` is the file that will hold the certificate.
    pub fn profile(&self, ca: &Path) -> Profile {
        Profile {
            endpoints: self.endpoints.clone(),
            ca: ca.to_owned(),
            token: Some(super::Secret(self.token.clone())),
            project: Some(self.project.clone()),
            ..Profile::default()
        }
    }
}
