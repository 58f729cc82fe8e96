//! Validates the proxy's settings, and writes its configuration. No tenant's text is part of that.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::RawFd;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nube_proto::agent::v1::ProxySettings;
use nube_types::hostname;
use nube_types::limits::PROXY_REQUESTS_PER_NAME_MAX;
use nube_types::net::{PROXY_QUIET, PROXY_WAKING};

use super::certificates;

pub const FILE: &str = "haproxy.cfg";
const TEMPLATE: &str = include_str!("haproxy.cfg");
const LOGIN: &str = include_str!("login.cfg");
/// The end of each backend that leads to the inner frontend. A request that is too large to be sent
/// again ends with the first target's refusal.
const INNER_SERVERS: &str = "    balance first
    retries 1
    option redispatch 1
    http-request set-header x-nube-route %[var(txn.route)]
    http-response set-status 503 if { res.hdr(x-nube-refused) -m found }
    server first @INNER@-first
    server spare @INNER@-spare
";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    listen: Option<IpAddr>,
    http_port: u16,
    https_port: Option<u16>,
    acme_thumbprint: String,
    /// The proxy verifies visits to names with a login with this key, which is in base64.
    visit_key: String,
    /// The domain that tenants share.
    domain: Option<String>,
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

/// Returns the address of a socket within the process. It is random, because the process before this
/// one still has its own.
fn inner_socket() -> String {
    format!("abns@nube-{:032x}", rand::random::<u128>())
}

/// Returns the lines that let one client take half of the connections that the others leave. A fixed
/// number would lock out a school behind one address.
fn share_connections(resources: &Resources) -> String {
    // A request can pass three frontends, and needs a connection in each.
    let shared = resources.connections_max / 3;
    // An IPv6 client usually has a whole /64.
    format!(
        "    tcp-request connection track-sc0 src,ipmask(32,64) table per_client
    tcp-request connection set-var(sess.load) fe_conn
    tcp-request connection reject if {{ sc0_conn_cur,add(sess.load) gt {shared} }}
"
    )
}

/// Returns the end of each backend that leads to guests. It follows the variable `txn.route`, which is
/// `ALIAS+SPARE+PORT+SOURCE_PROTOCOL+SOURCE_SLEEP`.
fn guest_servers() -> String {
    let mut lines = "    http-request set-dst var(txn.alias)
    http-request set-dst-port var(txn.route),field(3,+)
    # A sleeping container's kernel accepts the request, but nothing answers it.
    http-request set-timeout server 20s if { var(txn.route),field(5,+) -m str quiet_unknown }
    use-server %[var(txn.route),field(4,+)] if TRUE
"
    .to_owned();
    let tls = " ssl verify none sni req.hdr(x-forwarded-host),field(1,:) alpn h2,http/1.1";
    for (source, address) in [("waking", PROXY_WAKING), ("quiet", PROXY_QUIET)] {
        for (protocol, options) in [("http", ""), ("https", tls), ("http2", " proto h2")] {
            // The address 0.0.0.0 stands for the destination that is set above.
            lines +=
                &format!("    server {source}_{protocol} 0.0.0.0:0 source {address}{options}\n");
        }
    }
    lines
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
        let domain = Some(wire.domain.clone()).filter(|domain| !domain.is_empty());
        let is_plain = wire
            .acme_thumbprint
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && domain
                .iter()
                .all(|name| hostname::is_canonical(name) || name == "localhost")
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
            visit_key: BASE64_STANDARD.encode(&wire.visit_key),
            domain,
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
        let inner = inner_socket();
        let share = share_connections(resources);
        let shared = format!(
            "frontend shared
    mode tcp
    no option idle-close-on-response
{}{share}    tcp-request inspect-delay 10s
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

    /// Returns the line that accepts a request for one name of the wildcard on a connection to another.
    fn wildcard_rule(&self) -> String {
        let Some((name, _)) = &self.wildcard else {
            return String::new();
        };
        let name = name.replace('.', "[.]").replace('*', "[^.]+");
        format!(
            "    http-request set-var-fmt(txn.names) \"%[ssl_fc_sni,lower]/%[var(txn.name)]\"
    acl has_certificate var(txn.names) -m reg ^{name}/{name}$
"
        )
    }

    /// Returns the lines that confine a cookie to its site, if the domain is shared with other tenants.
    fn cookie_rule(&self) -> String {
        let Some(domain) = &self.domain else {
            return String::new();
        };
        // The first rule removes the attribute, and the second cuts off a cookie that has it twice.
        // Neither makes a header longer, which HAProxy 2.6 garbles in a large response.
        let rule = "    http-response replace-header Set-Cookie";
        let attribute = r"(?i)^(.*?);\s*domain\s*=";
        let condition = format!("if {{ var(txn.name) -m end .{domain} }}");
        format!(
            r"{rule} '{attribute}[^;]*(.*)$' '\1\2' {condition}
{rule} '{attribute}.*$' '\1' {condition}
"
        )
    }

    /// Returns the text of HAProxy's configuration.
    pub fn render(&self, resources: &Resources) -> String {
        let (binds, shared) = self.listeners(resources);
        let https_suffix = self
            .https_port
            .filter(|port| *port != 443)
            .map(|port| format!(":{port}"));
        // An older leader sends no key. Anybody could sign with an empty one, so it is random then.
        let visit_key = match self.visit_key.as_str() {
            "" => BASE64_STANDARD.encode(rand::random::<[u8; 32]>()),
            key => key.to_owned(),
        };
        let values = [
            ("@ADMIN@", resources.admin.to_string()),
            ("@CONNECTIONS@", resources.connections_max.to_string()),
            ("@SHARE_CONNECTIONS@\n", share_connections(resources)),
            ("@WILDCARD@\n", self.wildcard_rule()),
            ("@COOKIES@\n", self.cookie_rule()),
            ("@LOGIN@\n", LOGIN.to_owned()),
            ("@VISIT_KEY@", visit_key),
            ("@INNER_SERVERS@\n", INNER_SERVERS.to_owned()),
            ("@INNER@", inner_socket()),
            ("@GUEST_SERVERS@\n", guest_servers()),
            ("@PER_NAME@", PROXY_REQUESTS_PER_NAME_MAX.to_string()),
            ("@THUMBPRINT@", self.acme_thumbprint.clone()),
            ("@HTTPS_SUFFIX@", https_suffix.unwrap_or_default()),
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
