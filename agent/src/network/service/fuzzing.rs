//! Entry points that feed guest input to the services. For `tests/fuzz` and unit tests.

use std::collections::BTreeMap;

use nube_types::Name;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::metadata::token::Tokens;
use super::metadata::{About, answer, converse};
use super::{dhcp, dhcp6, dns};
use crate::guest::GuestSpec;
use crate::network::spec::{NetworkPortSpec, NetworkSpec, Ports, SubnetSpec};

/// The network that this guest is alone in.
pub fn network(guest: &GuestSpec, internet_gateway: bool) -> NetworkSpec {
    let port = &guest.port;
    let of_port = NetworkPortSpec {
        cables: Vec::new(),
        wake_sources: Vec::new(),
        name: Name::new(&guest.hostname).expect("a checked host name"),
        address: port.address,
        address_v6: port.address_v6,
        mac: port.mac,
        host: None,
        epoch: guest.epoch,
        local: true,
        groups: Vec::new(),
        image: None,
        bandwidth_mbit: 0,
        metadata_hop_limit: 0,
        metadata_without_token: false,
    };
    NetworkSpec {
        restrict_dns: false,
        is_cut_off: false,
        id: port.network,
        number: port.network_number,
        name: Name::new("net").expect("a name"),
        internet_gateway,
        mtu: port.mtu,
        subnets: vec![SubnetSpec {
            range: super::subnet_of(port),
            gateway: port.gateway,
            id: None,
            private: false,
        }],
        ports: Ports::unit(guest.instance, of_port),
        groups: BTreeMap::new(),
        elastic: BTreeMap::new(),
        load_balancers: BTreeMap::new(),
        project: None,
        outside: Default::default(),
    }
}

/// Sends `bytes` over one connection to the metadata service, and returns the response.
pub fn metadata(bytes: &[u8], guest: &GuestSpec) -> Vec<u8> {
    let network = network(guest, false);
    let about = About {
        guest,
        network: &network,
        zone: Some("default"),
        run_age_ms: Some(0),
    };
    let tokens = Tokens::new(&[7; 32]);
    let conversation = async {
        let (mut near, far) = tokio::io::duplex(256 * 1024);
        let answering = |request| answer::answer(&request, &about, &tokens, 1_000);
        let asking = async {
            let _ = near.write_all(bytes).await;
            let _ = near.shutdown().await;
            let mut answer = Vec::new();
            let _ = near.read_to_end(&mut answer).await;
            answer
        };
        let (_, answer) = tokio::join!(converse(far, answering), asking);
        answer
    };
    crate::host::namespace::block_on(async { Ok(conversation.await) }).unwrap_or_default()
}

/// Sends one datagram to both DHCP servers.
pub fn addresses(bytes: &[u8], guest: &GuestSpec) -> [Option<Vec<u8>>; 2] {
    [
        dhcp::reply(bytes, guest, "net").map(|reply| reply.bytes),
        dhcp6::reply(bytes, guest, "net"),
    ]
}

/// Sends one DNS query. A query that would be forwarded gets SERVFAIL.
pub fn names(bytes: &[u8], guest: &GuestSpec, internet_gateway: bool) -> Option<Vec<u8>> {
    let zone = dns::Zone::for_network(&network(guest, internet_gateway));
    match dns::answer(bytes, &zone) {
        dns::Verdict::Answer(bytes) => Some(bytes),
        dns::Verdict::Forward(question) => Some(question.failed()),
        dns::Verdict::Silent => None,
    }
}
