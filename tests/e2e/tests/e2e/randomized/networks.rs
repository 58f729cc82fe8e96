//! Actions on rules, addresses and the load balancer.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;

use super::check;
use super::guests::is_own;
use super::model::LAN;
use super::world::{HOSTS, Played, World, or_skip};

/// Offers a prefix on the hosts' link, and a part of their LAN.
pub fn connect(world: &World) -> Result<()> {
    for (host, number) in HOSTS.into_iter().zip(1..) {
        nube_harness::on_node(
            &world.cloud,
            host,
            &format!("ip address add 2001:db8::{number}/64 dev eth0 nodad"),
        )?;
    }
    let first = text(&world.json("uplink show")?["port_ranges"][0], "address")?;
    let lan = first.strip_suffix(".11").context("the first host")?;
    world.admin(&format!(
        "uplink add-network lan {lan}.128/25 --interface eth0 --router {lan}.1"
    ))?;
    world.admin("uplink grant lan tenant")?;
    world.admin("uplink add-ipv6 2001:db8::/64")?;
    world.ok("subnet update default --public-ipv6")?;
    world.ok("subnet update back --network lab --public-ipv6")?;
    for from in [&format!("{lan}.1"), "2001:db8::/64"] {
        world.ok(&format!(
            "security-group add-rule default --protocol tcp --port 22 --from {from}"
        ))?;
    }
    Ok(())
}

/// Undoes [`connect`], which is refused if a deleted guest or network still counts as a user.
pub fn disconnect(world: &World) -> Result<()> {
    world.admin("uplink remove-ipv6 2001:db8::/64")?;
    world.admin("uplink remove-network lan")?;
    let left = world.cloud.json(&["uplink", "show"])?;
    for list in ["ipv6_prefixes", "external_networks"] {
        ensure!(left[list] == serde_json::json!([]), "{left}");
    }
    Ok(())
}

pub fn change_uplink(world: &mut World) -> Result<Played> {
    let change = or_skip!(world.any(["set-mtu 1420", "set-mtu 1500", "export 100", "export 0"]));
    world.admin(&format!("uplink {change}"))?;
    check::paths(world).map(Some)
}

/// Exposes a guest's SSH port, or gives it up.
pub fn expose(world: &mut World) -> Result<Played> {
    let guest = or_skip!(world.guest(is_own));
    let line = format!("expose {} 22", guest.name);
    if guest.subnet == LAN {
        world.refused(&line, "no exposed ports")?;
    } else if world.model.exposed.remove(&guest.id).is_some() {
        world.ok(&format!("un{line}"))?;
    } else {
        world.ok(&line)?;
        world.bill(&line)?;
        let public = check::public(&world.json(&line)?)?;
        world.model.exposed.insert(guest.id, public);
    }
    check::paths(world).map(Some)
}

/// Opens or closes SSH in the group `strict`.
pub fn toggle_rule(world: &mut World) -> Result<Played> {
    if let Some(rule) = world.model.rule.take() {
        world.ok(&format!("security-group remove-rule strict {rule}"))?;
    } else {
        let from = or_skip!(world.any(["default", "10.1.0.0/24", "0.0.0.0/0", "list:near"]));
        world.ok(&format!(
            "security-group add-rule strict --protocol tcp --port 22 --from {from}"
        ))?;
        let group = world.json("security-group show strict")?;
        let mut rules = group["rules"].as_array().context("rules")?.iter();
        let rule = rules.find(|rule| rule["direction"] == "TRAFFIC_DIRECTION_INGRESS");
        world.model.rule = Some(text(rule.context("the new rule")?, "id")?);
    }
    check::paths(world).map(Some)
}

/// Takes an address one step further: allocated, associated, and released.
pub fn address(world: &mut World) -> Result<Played> {
    let known = world.any(world.model.addresses.clone());
    if let Some((name, user)) = known.filter(|_| world.chance(60)) {
        if let Some(user) = user {
            let user = world.model.guest(&user).name.clone();
            world.refused(&format!("address release {name}"), &user)?;
            world.ok(&format!("address disassociate {name}"))?;
        }
        world.ok(&format!("address release {name}"))?;
        world.model.addresses.remove(&name);
        return Ok(Some(()));
    }
    let taken: Vec<String> = world.model.addresses.values().flatten().cloned().collect();
    let guest = or_skip!(
        world.guest(|guest| is_own(guest) && guest.subnet != LAN && !taken.contains(&guest.id))
    );
    let name = world.fresh("address-");
    world.ok(&format!("address allocate {name}"))?;
    world.bill(&format!("address show {name}"))?;
    world.ok(&format!("address associate {name} {}", guest.name))?;
    world.model.addresses.insert(name, Some(guest.id));
    check::paths(world).map(Some)
}

pub fn change_list(world: &mut World) -> Result<Played> {
    world.model.has_wide_list ^= true;
    world.ok(match world.model.has_wide_list {
        true => "prefix-list update near --add 10.0.0.0/8",
        false => "prefix-list update near --remove 10.0.0.0/8",
    })?;
    check::paths(world).map(Some)
}

/// No subnet routes to the gateway, because that needs the mock internet. The gateway must disturb
/// no other path.
pub fn nat_gateway(world: &mut World) -> Result<Played> {
    if let Some(address) = world.model.nat_address.clone() {
        let release = format!("address release {address}");
        world.refused(&release, "way-out")?;
        world.ok("nat-gateway delete way-out")?;
        world.ok(&release)?;
        world.model.nat_address = None;
    } else {
        let address = world.fresh("address-");
        world.ok(&format!("address allocate {address}"))?;
        world.bill(&format!("address show {address}"))?;
        world.ok(&format!("nat-gateway create way-out --address {address}"))?;
        world.model.nat_address = Some(address);
    }
    check::paths(world).map(Some)
}

pub fn balancer(world: &mut World) -> Result<Played> {
    world.model.has_balancer ^= true;
    world.ok(match world.model.has_balancer {
        true => "load-balancer create front --listener tcp:22:22 --target-label app=web",
        false => "load-balancer delete front",
    })?;
    check::paths(world).map(Some)
}

/// The refusal must name a guest that uses the resource. It names five at most, and always the
/// first of them.
pub fn delete_in_use(world: &mut World) -> Result<Played> {
    let first = |wanted: fn(&super::model::Guest) -> bool| {
        let users = world.model.guests.iter().filter(|guest| wanted(guest));
        users.map(|guest| guest.name.clone()).min()
    };
    let cases = [
        (
            "network delete lab",
            first(|guest| guest.network() == "lab"),
        ),
        (
            "security-group delete strict",
            first(|guest| guest.is_strict),
        ),
        (
            "subnet delete back --network lab",
            first(|guest| guest.subnet == 2),
        ),
    ];
    let cases = cases
        .into_iter()
        .filter_map(|(line, user)| Some((line, user?)));
    let (line, user) = or_skip!(world.any(cases));
    world.refused(line, &user).map(Some)
}
