//! SSRF protection: a download from a public address must not be redirected to this machine or its
//! internal networks.

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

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
        let all = DefaultResolver::default().resolve(uri, config, timeout)?;
        let is_public = |address: &&SocketAddr| is_public(address.ip());
        let began_public = self
            .began_public
            .get_or_init(|| all.iter().any(|address| is_public(&address)));
        if !began_public {
            return Ok(all);
        }
        let mut public = self.empty();
        for address in all.iter().filter(is_public) {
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

fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            let is_of_a_carrier = first == 100 && (64..128).contains(&second);
            !(first == 0
                || is_of_a_carrier
                || address.is_private()
                || address.is_loopback()
                || address.is_link_local()
                || address.is_multicast()
                || address.is_broadcast())
        }
        IpAddr::V6(address) => {
            !(address.is_unspecified()
                || address.is_loopback()
                || address.is_unique_local()
                || address.is_unicast_link_local()
                || address.is_multicast())
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn internal_addresses_are_known() {
        let inside = "127.0.0.1 10.1.2.3 172.16.0.1 192.168.1.1 169.254.169.254 100.64.0.1 0.0.0.0 \
                      255.255.255.255 ::1 :: fe80::1 fd00::1 ::ffff:127.0.0.1 ::ffff:169.254.169.254";
        for address in inside.split_whitespace() {
            assert!(!is_public(address.parse().expect(address)), "{address}");
        }
        for address in ["8.8.8.8", "172.32.0.1", "100.128.0.1", "2001:4860::1"] {
            assert!(is_public(address.parse().expect(address)), "{address}");
        }
    }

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
        let said = refused.expect_err("it leads inside").to_string();
        assert!(said.contains("169.254.169.254"), "{said}");
        let elsewhere = follow("https://8.8.8.8/debian.qcow2", "https://8.8.4.4/");
        assert_eq!(elsewhere.expect("public as well"), 1);
        // An internal mirror may redirect anywhere.
        assert!(follow("http://127.0.0.1/", inside).is_ok());
    }
}
