//! Guests reached from a client in a namespace of the host, which is also their router.

use anyhow::{Context, Result};

use crate::cluster::CONTAINER;
use crate::host::{ADDRESS, Host};

fn greets(host: &Host, address: &serde_json::Value, port: impl std::fmt::Display) -> Result<()> {
    let address = address.as_str().context("an address")?;
    let read = format!("ssh-keyscan -T 30 -t ed25519 -p {port} {address} 2>&1");
    host.wait_for(&format!("ip netns exec office {read} | grep dropbear"))
        .map(drop)
}

/// Runs the command that `init` has suggested.
pub fn add_suggested_ports(host: &mut Host) -> Result<()> {
    let suggested = format!("$(cloudctl uplink suggest | grep 'add-ports {ADDRESS}')");
    host.run(&suggested).map(drop)
}

pub fn client_reaches_guest_in_vlan(host: &mut Host) -> Result<()> {
    host.run(
        "ip netns add office
         ip link add trunk up type veth peer name wire netns office
         ip link add link trunk name trunk.30 up type vlan id 30
         ip -n office link set wire up
         ip -n office link add link wire name vlan up type vlan id 30
         ip -n office address add 192.168.30.1/24 dev vlan
         cloudctl uplink add-network office 192.168.30.64/26 --interface trunk.30 --router 192.168.30.1/24
         cloudctl uplink grant office default
         cloudctl security-group add-rule default --protocol tcp --port 22 --from 0.0.0.0/0
         cloudctl launch micro-container --name desk --network office",
    )?;
    greets(host, &host.json("show desk")?["private_ip"], 22)?;
    // Later checks need this instance's share of the host.
    host.run("cloudctl delete desk --wait").map(drop)
}

/// The client uses the untagged link.
pub fn client_reaches_port_and_ipv6(host: &Host) -> Result<()> {
    host.run(&format!(
        "ip address add 198.51.100.1/24 dev trunk
         ip address add 2001:db8::2/64 dev trunk nodad
         ip -n office address add 198.51.100.2/24 dev wire
         ip -n office address add 2001:db8::1/64 dev wire nodad
         ip -n office route add {ADDRESS} via 198.51.100.1
         cloudctl uplink add-ipv6 2001:db8::/64
         cloudctl subnet update default --public-ipv6
         cloudctl security-group add-rule default --protocol tcp --port 22 --from ::/0
         cloudctl launch micro-container --name shop --expose 22"
    ))?;
    let shown = host.json("show shop")?;
    greets(
        host,
        &ADDRESS.into(),
        &shown["exposed_ports"][0]["public_port"],
    )?;
    greets(host, &shown["ipv6"], 22)?;
    host.run("cloudctl delete shop --wait").map(drop)
}

/// A tenant's name with the operator's certificate, and the console, both on port 443.
pub fn name_and_console_share_port_443(host: &Host) -> Result<()> {
    host.run(r#"sed -i '/^console_listen/s/]/, "127.0.0.1:8101"]/' /var/lib/nube/controller/controller.toml
        systemctl restart cloud-controller"#)?;
    host.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=apps \
            -addext 'subjectAltName=DNS:*.apps.example.org' -keyout apps.key -out apps.pem
        cloudctl site set --url https://cloud.example.com
        cloudctl uplink set-domain apps.example.org --certificate apps.pem --key apps.key --share-console
        cloudctl security-group add-rule default --protocol tcp --port 8081 --from 0.0.0.0/0",
    )?;
    let serve = "mkdir /tmp/www; echo welcome >/tmp/www/index.html; httpd -p 8081 -h /tmp/www </dev/null >/dev/null 2>&1";
    host.run(&format!("cloudctl ssh {CONTAINER} -- '{serve}'; ip -n outside route replace {ADDRESS} via 198.19.0.1"))?;
    let url = host.run(&format!("cloudctl publish {CONTAINER} 8081"))?;
    let curl = format!("ip netns exec outside curl -fsS --connect-to ::{ADDRESS}:");
    let site_answers = || {
        host.wait_for(&format!(
            "{curl} --cacert apps.pem {} | grep welcome",
            url.trim()
        ))
    };
    site_answers()?;
    host.run(&format!(
        "{curl} --insecure https://cloud.example.com/login | grep -i 'log in'"
    ))?;
    // The proxy must outlive the agent's service.
    host.run("systemctl stop cloud-agent")?;
    let without_agent = host.run(&format!(
        "{curl} --cacert apps.pem {} | grep welcome",
        url.trim()
    ));
    host.run("systemctl start cloud-agent")?;
    without_agent.and(site_answers()).map(drop)
}
