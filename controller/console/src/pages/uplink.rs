//! The uplink, for operators.

use nube_client::error::Result;
use nube_present::resource::uplink::settings;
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
    let it = visit.client.call("show uplink", request).await?;
    let card =
        |title, table: Table, next| Card::new(title).with(table.or_empty("None yet", next, None));
    Ok(Page::new("Uplink").summary("How your networks reach guests. `cloudctl uplink suggest` prints the commands that fit your hosts.")
        .card(Card::new("Settings").with(settings(&it)))
        .card(card("Port ranges", Table::of("Port ranges", &it.port_ranges), "With a range, tenants can expose ports on a shared address."))
        .card(card("IPv6 prefixes", Table::of("IPv6 prefixes", &it.ipv6_prefixes), "With a /64, instances can have global addresses."))
        .card(card("External networks", Table::of("External networks", &it.external_networks), "With one, instances have addresses in your LAN or VLAN."))
        .command(Command::new("uplink show")).every(30))
}
