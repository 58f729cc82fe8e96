//! Arguments of `uplink set-domain`.

use std::path::PathBuf;

use clap::Args;
use nube_client::error::{Error, Result};
use nube_proto::v1::SetDomain;

use crate::args::parse_port;
use crate::{complete, files};

/// Offer names below a domain for `cloudctl publish`, or change their proxy.
///
/// Point the wildcard record *.DOMAIN at the proxy's host first. Use another registered domain
/// than the console's, because tenants' pages can set cookies for it. Settings that you omit stay.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl uplink set-domain apps.example.org --acme letsencrypt")]
pub struct Settings {
    /// Such as apps.example.org.
    domain: String,
    /// The host that runs the proxy. Default: the only one.
    #[arg(long, add = complete::names("node"))]
    node: Option<String>,
    /// One address of that host; '' for all, which is the default.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// TCP port for plain HTTP. Initially 80, where an ACME authority checks each name.
    #[arg(long, value_name = "PORT", value_parser = parse_port)]
    http_port: Option<u32>,
    /// TCP port for HTTPS. Initially 443; any other becomes part of each URL.
    #[arg(long, value_name = "PORT", value_parser = parse_port)]
    https_port: Option<u32>,
    /// Order certificates from `letsencrypt` or an ACME directory's URL, and accept its terms; ''
    /// orders none. Initially that of `cloudctl site`.
    #[arg(long, value_name = "DIRECTORY")]
    acme: Option<String>,
    /// Your certificate for *.DOMAIN with its chain, in PEM. Then only tenants' own domains use ACME.
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Its unencrypted key, unless the certificate's file holds it.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Remove your certificate.
    #[arg(long, conflicts_with = "certificate")]
    no_certificate: bool,
    /// Pass the console's name on the HTTPS port to the controller of the same host.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    share_console: Option<bool>,
    /// The DNS server that is asked about names; '' for that of the controller's host.
    #[arg(long, value_name = "ADDRESS")]
    resolver: Option<String>,
}

impl Settings {
    pub fn request(self) -> Result<SetDomain> {
        let read = |file: Option<PathBuf>| file.as_deref().map(files::read_text).transpose();
        Ok(SetDomain {
            name: self.domain,
            node: self.node,
            listen: self.listen,
            http_port: self.http_port,
            https_port: self.https_port,
            acme: self.acme,
            certificate: match read(self.certificate)? {
                // The API takes an empty text for a removal.
                Some(text) if text.trim().is_empty() => {
                    return Err(Error::usage("the file of --certificate is empty"));
                }
                text => text.or(self.no_certificate.then(String::new)),
            },
            certificate_key: read(self.key)?.unwrap_or_default(),
            share_console: self.share_console,
            resolver: self.resolver,
        })
    }
}
