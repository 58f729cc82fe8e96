//! The uplink, for operators.

use nube_client::error::Result;
use nube_present::resource::network::uplink::settings;
use nube_proto::v1::GetUplinkRequest;

use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Page, Table};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![Route::page("/uplink", show).menu(Menu::Cluster, 30, "Uplink")]
}

async fn show(visit: Visit) -> Result<Page> {
    let request = GetUplinkRequest {};
    let uplink = visit.client.call("show uplink", request).await?;
    let card =
        |title, table: Table, next| Card::new(title).with(table.or_empty("None yet", next, None));
    let port_ranges = card(
        "Port ranges",
        Table::from_views("Port ranges", &uplink.port_ranges),
        "With a range, tenants can expose ports on a shared address.",
    );
    let domain = card(
        "Domain",
        Table::from_views("Domain", uplink.domain.as_slice()),
        "With a wildcard domain, tenants' servers get names with HTTPS. See `cloudctl uplink set-domain`.",
    );
    let ipv6_prefixes = card(
        "IPv6 prefixes",
        Table::from_views("IPv6 prefixes", &uplink.ipv6_prefixes),
        "With a /64, servers can have global addresses.",
    );
    let external_networks = card(
        "External networks",
        Table::from_views("External networks", &uplink.external_networks),
        "With one, servers have addresses in your LAN or VLAN.",
    );
    let summary = "How your networks reach guests. `cloudctl uplink suggest` prints the commands \
                   that fit your hosts.";
    Ok(Page::new("Uplink")
        .summary(summary)
        .card(Card::new("Settings").with(settings(&uplink)))
        .card(domain)
        .card(port_ranges)
        .card(ipv6_prefixes)
        .card(external_networks)
        .command(Command::new("uplink show"))
        .every(30))
}
