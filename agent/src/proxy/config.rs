//! Validates the proxy's settings, and writes its configuration. No tenant's text is part of that.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::RawFd;

use nube_proto::agent::v1::ProxySettings;
use nube_types::hostname;
use nube_types::limits::{PROXY_CONNECTIONS_PER_CLIENT_MAX, PROXY_REQUESTS_PER_NAME_MAX};
use nube_types::net::{PROXY_QUIET, PROXY_WAKING};

use super::certificates;

pub const FILE: &str = "haproxy.cfg";
const TEMPLATE: &str = include_str!("haproxy.cfg");

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    listen: Option<IpAddr>,
    http_port: u16,
    https_port: Option<u16>,
    acme_thumbprint: String,
    /// The name and the version of the operator's certificate.
    pub wildcard: Option<(String, u64)>,
    /// The console's name, and its port on loopback.
    pub console: Option<(String, u16)>,
}

/// What a new process inherits, and how many connections its limit on descriptors allows.
pub struct Resources {
    pub listeners: Vec<(SocketAddr, RawFd)>,
    pub admin: RawFd,
    pub connections_max: u64,
}

impl Settings {
    /// Validates the leader's settings. Returns `None` for a host that runs no proxy.
    pub fn check(wire: &ProxySettings) -> Result<Option<Self>, String> {
        let port = |number: u32| u16::try_from(number).ok().filter(|port| *port != 0);
        let Some(http_port) = port(wire.http_port) else {
            return Ok(None);
        };
        let is_name = |name: &str| hostname::is_canonical(name.strip_prefix("*.").unwrap_or(name));
        let wildcard = wire
            .wildcard
            .as_ref()
            .map(|wildcard| (wildcard.name.clone(), wildcard.version));
        let console = port(wire.console_port).map(|port| (wire.console_name.clone(), port));
        let is_plain = wire
            .acme_thumbprint
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && wildcard.iter().all(|(name, _)| is_name(name))
            && console.iter().all(|(name, _)| is_name(name));
        let listen = (!wire.listen.is_empty())
            .then(|| wire.listen.parse())
            .transpose();
        let (true, Ok(listen)) = (is_plain, listen) else {
            return Err("the leader's settings for the proxy are invalid".to_owned());
        };
        Ok(Some(Self {
            listen,
            http_port,
            https_port: port(wire.https_port),
            acme_thumbprint: wire.acme_thumbprint.clone(),
            wildcard,
            console,
        }))
    }

    /// Returns the addresses on which the proxy listens.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let all = || vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let hosts: Vec<IpAddr> = self.listen.map_or_else(all, |address| vec![address]);
        let ports = [self.http_port].into_iter().chain(self.https_port);
        ports
            .flat_map(|port| hosts.iter().map(move |host| SocketAddr::new(*host, port)))
            .collect()
    }

    /// Returns the lines that bind the frontend `web`, and the sections that share a port with the console.
    fn listeners(&self, resources: &Resources) -> (String, String) {
        let tls = format!(
            " ssl crt-list {} strict-sni alpn h2,http/1.1",
            certificates::LIST
        );
        let binds = |port: Option<u16>, options: &str| {
            let sockets = resources
                .listeners
                .iter()
                .filter(|(address, _)| Some(address.port()) == port);
            String::from_iter(sockets.map(|(_, number)| format!("    bind fd@{number}{options}\n")))
        };
        let plain = binds(Some(self.http_port), "");
        let Some((console_name, console_port)) = &self.console else {
            return (plain + &binds(self.https_port, &tls), String::new());
        };
        // The name is random, because the process before this one still has its own socket.
        let inner = format!("abns@nube-{:032x}", rand::random::<u128>());
        let shared = format!(
            "frontend shared
    mode tcp
    no option idle-close-on-response
{}    tcp-request connection track-sc0 src,ipmask(32,64) table per_client
    tcp-request connection reject if {{ sc0_conn_cur gt {PROXY_CONNECTIONS_PER_CLIENT_MAX} }}
    tcp-request inspect-delay 10s
    tcp-request content reject unless {{ req.ssl_hello_type 1 }}
    use_backend console if {{ req.ssl_sni -i {console_name} }}
    default_backend names

backend console
    mode tcp
    server console 127.0.0.1:{console_port} send-proxy-v2

backend names
    mode tcp
    server names {inner} send-proxy-v2
",
            binds(self.https_port, "")
        );
        (
            format!("{plain}    bind {inner} accept-proxy{tls}\n"),
            shared,
        )
    }

    /// Returns the text of HAProxy's configuration.
    pub fn render(&self, resources: &Resources) -> String {
        let (binds, shared) = self.listeners(resources);
        let https_suffix = self
            .https_port
            .filter(|port| *port != 443)
            .map(|port| format!(":{port}"));
        let values = [
            ("@ADMIN@", resources.admin.to_string()),
            ("@CONNECTIONS@", resources.connections_max.to_string()),
            ("@PER_CLIENT@", PROXY_CONNECTIONS_PER_CLIENT_MAX.to_string()),
            ("@PER_NAME@", PROXY_REQUESTS_PER_NAME_MAX.to_string()),
            ("@THUMBPRINT@", self.acme_thumbprint.clone()),
            ("@HTTPS_SUFFIX@", https_suffix.unwrap_or_default()),
            ("@WAKING@", PROXY_WAKING.to_string()),
            ("@QUIET@", PROXY_QUIET.to_string()),
            ("@BINDS@\n", binds),
        ];
        values
            .iter()
            .fold(TEMPLATE.to_owned(), |text, (mark, value)| {
                text.replace(mark, value)
            })
            + "\n"
            + &shared
    }
}
