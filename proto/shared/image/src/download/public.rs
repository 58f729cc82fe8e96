//! SSRF protection: a download from a public address must not be redirected to this machine or its
//! internal networks.

use std::net::SocketAddr;
use std::sync::OnceLock;

use nube_types::net::is_public;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// A resolver. The first name comes from the user; if it is public, redirects may only lead to
/// public addresses. The checked addresses are the ones connected to, which defeats DNS rebinding.
#[derive(Debug, Default)]
pub struct StaysPublic {
    began_public: OnceLock<bool>,
}

/// A redirect into an internal network.
#[derive(Debug, thiserror::Error)]
#[error("the server redirects to `{0}`, which is in an internal network")]
pub struct Internal(String);

impl Resolver for StaysPublic {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let addresses = DefaultResolver::default().resolve(uri, config, timeout)?;
        let is_public = |address: &&SocketAddr| is_public(address.ip());
        let began_public = self
            .began_public
            .get_or_init(|| addresses.iter().any(|address| is_public(&address)));
        if !began_public {
            return Ok(addresses);
        }
        let mut public = self.empty();
        for address in addresses.iter().filter(is_public) {
            public.push(*address);
        }
        match public.is_empty() {
            true => {
                let host = uri.host().unwrap_or_default().to_owned();
                Err(ureq::Error::Other(Box::new(Internal(host))))
            }
            false => Ok(public),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    /// IP literals need no DNS lookup.
    #[test]
    fn a_public_server_leads_to_no_internal_address() {
        let config = Config::default();
        let follow = |from: &str, to: &str| {
            let resolver = StaysPublic::default();
            let resolve = |uri: &str| {
                let uri = uri.parse().expect("an address");
                resolver.resolve(&uri, &config, NextTimeout::default())
            };
            resolve(from).expect("the user's URL is allowed");
            resolve(to).map(|found| found.len())
        };
        let inside = "http://169.254.169.254/latest/user-data";
        let refused = follow("https://8.8.8.8/debian.qcow2", inside);
        let message = refused.expect_err("it leads inside").to_string();
        assert!(message.contains("169.254.169.254"), "{message}");
        let elsewhere = follow("https://8.8.8.8/debian.qcow2", "https://8.8.4.4/");
        assert_eq!(elsewhere.expect("public as well"), 1);
        // An internal mirror may redirect anywhere.
        assert!(follow("http://127.0.0.1/", inside).is_ok());
    }
}
