//! Routing rules, and routes in any table. Both carry Nube's protocol number, by which the next
//! call finds them again.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use nube_types::net::IpPrefix;
use rtnetlink::IpVersion;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
    RouteType,
};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::link::{Links, fault};

/// RTPROT numbers from 64 up are free.
pub const OWNER: RouteProtocol = RouteProtocol::Other(78);
pub const MAIN: u32 = 254;
/// This priority puts the rules ahead of the main table's rule.
const PRIORITY: u32 = 7800;
/// The default route's destination in each family.
pub const ANY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

#[derive(Debug, Default)]
pub struct Routing {
    pub routes: BTreeSet<Route>,
    pub rules: BTreeSet<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub table: u32,
    pub to: IpPrefix,
    /// The device's index, or `None` for an unreachable route.
    pub device: Option<u32>,
    pub via: Option<IpAddr>,
    pub mtu: Option<u32>,
}

/// A rule for [`MAIN`] comes first, and takes only its routes to single addresses and to uplinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub from: IpPrefix,
    pub mark: Option<u32>,
    pub table: u32,
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    }
}

pub fn address_in(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

impl Route {
    pub fn unreachable(table: u32, to: IpPrefix) -> Self {
        Self {
            table,
            to,
            device: None,
            via: None,
            mtu: None,
        }
    }

    pub fn default_via(table: u32, via: impl Into<IpAddr>, device: u32) -> Self {
        let via = via.into();
        Self {
            device: Some(device),
            via: Some(via),
            ..Self::unreachable(table, IpPrefix::around(via, 0))
        }
    }

    /// Parses a route. `any` is the unspecified address of its family.
    fn read(message: &RouteMessage, any: IpAddr) -> Self {
        let header = &message.header;
        let mut route = Self::unreachable(0, IpPrefix::around(any, 0));
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Table(table) => route.table = *table,
                RouteAttribute::Destination(to) => {
                    route.to = IpPrefix::around(
                        address_in(to).unwrap_or(any),
                        header.destination_prefix_length,
                    )
                }
                RouteAttribute::Oif(index) if header.kind == RouteType::Unicast => {
                    route.device = Some(*index)
                }
                RouteAttribute::Gateway(via) => route.via = address_in(via),
                RouteAttribute::Metrics(metrics) if let [RouteMetric::Mtu(mtu)] = metrics[..] => {
                    route.mtu = Some(mtu)
                }
                _ => {}
            }
        }
        route
    }

    fn message(self) -> RouteMessage {
        let mut message = RouteMessage::default();
        let RouteMessage {
            header, attributes, ..
        } = &mut message;
        header.address_family = family(self.to.address());
        header.destination_prefix_length = self.to.length();
        header.protocol = OWNER;
        header.kind = RouteType::Unicast;
        match (self.device, self.via) {
            (None, _) => {
                header.kind = RouteType::Unreachable;
                // Any route of the operator's to the same prefix wins.
                attributes.push(RouteAttribute::Priority(65_535));
            }
            (_, None) => header.scope = RouteScope::Link,
            (_, Some(IpAddr::V4(_))) => header.flags = RouteFlags::Onlink,
            (_, Some(IpAddr::V6(_))) => {}
        }
        attributes.extend([
            RouteAttribute::Table(self.table),
            RouteAttribute::Destination(self.to.address().into()),
        ]);
        attributes.extend(self.device.map(RouteAttribute::Oif));
        attributes.extend(self.via.map(|via| RouteAttribute::Gateway(via.into())));
        attributes.extend(
            self.mtu
                .map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])),
        );
        message
    }
}

impl Rule {
    fn read(message: &RuleMessage, any: IpAddr) -> Self {
        let mut rule = Self {
            from: IpPrefix::around(any, 0),
            mark: None,
            table: 0,
        };
        for attribute in &message.attributes {
            match *attribute {
                RuleAttribute::Source(from) => {
                    rule.from = IpPrefix::around(from, message.header.src_len)
                }
                RuleAttribute::FwMark(mark) => rule.mark = Some(mark),
                RuleAttribute::Table(table) => rule.table = table,
                _ => {}
            }
        }
        rule
    }

    fn message(self) -> RuleMessage {
        let mut message = RuleMessage::default();
        let is_main = self.table == MAIN;
        let RuleMessage {
            header, attributes, ..
        } = &mut message;
        header.family = family(self.from.address());
        header.src_len = self.from.length();
        header.action = RuleAction::ToTable;
        attributes.extend([
            RuleAttribute::Protocol(OWNER),
            RuleAttribute::Table(self.table),
            RuleAttribute::Priority(PRIORITY + u32::from(!is_main)),
        ]);
        attributes
            .extend((self.from.length() > 0).then_some(RuleAttribute::Source(self.from.address())));
        attributes.extend(self.mark.map(RuleAttribute::FwMark));
        // The main table's routes count here only if their prefix is longer than 29 bits.
        attributes.extend(is_main.then_some(RuleAttribute::SuppressPrefixLen(29)));
        message
    }
}

impl Routing {
    /// Returns the installed routes and rules that carry Nube's protocol number.
    async fn read(links: &Links) -> Result<Self, rtnetlink::Error> {
        let mut installed = Self::default();
        for (any, version) in ANY.into_iter().zip([IpVersion::V4, IpVersion::V6]) {
            let mut request = RouteMessage::default();
            request.header.address_family = family(any);
            let mut routes = links.handle().route().get(request).execute();
            while let Some(message) = routes.try_next().await? {
                let is_own = (message.header.protocol, message.header.address_family)
                    == (OWNER, family(any));
                installed
                    .routes
                    .extend(is_own.then(|| Route::read(&message, any)));
            }
            let mut rules = links.handle().rule().get(version).execute();
            while let Some(message) = rules.try_next().await? {
                let is_own = message.attributes.contains(&RuleAttribute::Protocol(OWNER));
                installed
                    .rules
                    .extend(is_own.then(|| Rule::read(&message, any)));
            }
        }
        Ok(installed)
    }

    /// Makes these Nube's only routes and rules, and returns the number of changes.
    pub async fn apply(&self, links: &Links) -> io::Result<u64> {
        let installed = Self::read(links).await.map_err(fault)?;
        let handle = links.handle();
        // A change that fails must not hold up the others.
        let mut results = Vec::new();
        for rule in installed.rules.difference(&self.rules) {
            results.push(handle.rule().del(rule.message()).execute().await);
        }
        for route in installed.routes.difference(&self.routes) {
            results.push(handle.route().del(route.message()).execute().await);
        }
        for route in self.routes.difference(&installed.routes) {
            results.push(
                handle
                    .route()
                    .add(route.message())
                    .replace()
                    .execute()
                    .await,
            );
        }
        for rule in self.rules.difference(&installed.rules) {
            let mut add = handle.rule().add();
            *add.message_mut() = rule.message();
            results.push(add.execute().await);
        }
        results
            .into_iter()
            .try_fold(0, |count, result| result.map(|()| count + 1))
            .map_err(fault)
    }
}
