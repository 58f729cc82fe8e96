//! Keeps the namespace of a network whose edge this host is, also without a guest in it, and
//! routes a network's outbound traffic to its edges.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nube_types::net::{GATEWAY_V6, IpPrefix, transit_address};

use super::plan::transit_v6;
use super::port::Networks;
use super::rules::{OVERLAY, UPLINK};
use super::spec::outside::Ways;
use super::tenant::has_taps;
use crate::host::link::Links;
use crate::host::nft::{self, Rules, Standing};
use crate::host::routing::{MAIN, Route, Routing, Rule};

/// A network's end of its uplink. The host's is [`GATEWAY_V6`].
pub const INNER_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 2);
/// An empty table that marks the namespace, so that a restarted agent keeps it too.
const MARK: &str = "nube_edge";

/// Returns whether the current namespace is kept for an edge.
pub fn is_held() -> io::Result<bool> {
    Ok(Standing::read()?.has("inet", MARK))
}

/// Routes outbound traffic to the edges, and returns the number of changes. It runs in a network's
/// namespace. An edge's address is both a packet mark and the number of a routing table.
pub async fn route(number: u32, ways: Ways, own: Option<Ipv4Addr>) -> io::Result<u64> {
    let links = Links::open()?;
    let mut routing = Routing::default();
    for edge in ways.remote_edges(own) {
        let table = edge.to_bits();
        let device = links.require(OVERLAY).await?;
        for via in [IpAddr::from(transit_address(edge)), transit_v6(edge).into()] {
            routing
                .routes
                .insert(Route::default_via(table, via, device));
            routing.rules.insert(Rule {
                from: IpPrefix::around(via, 0),
                mark: Some(table),
                table,
            });
        }
    }
    if !ways.prefixes.is_empty() {
        let device = links.require(UPLINK).await?;
        links.address_v6(device, INNER_V6, 64).await?;
        routing
            .routes
            .insert(Route::default_via(MAIN, GATEWAY_V6, device));
        routing.routes.extend(
            ways.prefixes
                .keys()
                .map(|prefix| Route::unreachable(MAIN, prefix.network(number))),
        );
    }
    routing.apply(&links).await
}

impl Networks {
    /// Keeps the namespaces of exactly these networks, besides those with guests. `before` is the
    /// last call's set, or `None` to look at all namespaces.
    pub async fn hold(
        &self,
        wanted: &BTreeSet<u32>,
        before: Option<BTreeSet<u32>>,
        has_guests: impl Fn(u32) -> bool,
    ) -> io::Result<()> {
        let host_policy = self.turn().await;
        let is_new = |number: &&u32| before.as_ref().is_none_or(|held| !held.contains(*number));
        // Create and mark the namespaces that are newly wanted.
        for number in wanted.iter().filter(is_new) {
            self.host_rules(host_policy.clone()).await?;
            self.ensure_network(*number, None).await?;
            let mark = || {
                nft::replace(
                    &Standing::read()?,
                    &[Rules::replacing("inet", MARK).finish()],
                )
            };
            self.namespace(*number).run(mark).await?;
        }
        // Release the others: one with guests only loses its mark, and an empty one is removed.
        let candidates = before.map_or_else(|| self.numbers(), Ok)?;
        for number in candidates.difference(wanted) {
            let namespace = self.namespace(*number);
            if !namespace.exists() || !namespace.run(is_held).await? {
                continue;
            }
            let taps = namespace.run_async(|| async { has_taps(&Links::open()?).await });
            match taps.await? || has_guests(*number) {
                true => {
                    namespace
                        .run(|| nft::apply(&nft::no_table("inet", MARK)))
                        .await?
                }
                false => self.remove_network(*number).await?,
            }
        }
        Ok(())
    }
}
