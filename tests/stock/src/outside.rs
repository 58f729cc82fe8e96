//! A server that stands in for the internet, in a network namespace of the host.
//!
//! Only systemd-resolved knows its name, from `/etc/hosts`, and it has no route to the
//! guests. A connection from a guest therefore needs DNS, forwarding and NAT.

use anyhow::Result;

use crate::cluster::CONTAINER;
use crate::host::Host;

pub const NAME: &str = "outside.example.org";
pub const PORT: u16 = 8080;

/// Lasts until the host shuts down.
pub fn start(host: &mut Host) -> Result<()> {
    // The server's address is not in the link's subnet: Nube closes a host's own subnets.
    host.run(&format!(
        "ip netns add outside
         ip link add outside type veth peer name eth0 netns outside
         ip address add 198.19.0.1/30 dev outside
         ip link set outside up
         ip -n outside address add 198.19.0.2/30 dev eth0
         ip -n outside address add 198.18.0.1/32 dev eth0
         ip -n outside link set eth0 up
         ip route add 198.18.0.1 via 198.19.0.2
         echo 198.18.0.1 {NAME} >> /etc/hosts
         systemd-run -p NetworkNamespacePath=/run/netns/outside \
             systemd-socket-activate --listen 0.0.0.0:{PORT} --accept --inetd echo hello"
    ))?;
    host.wait_for(&format!(
        "resolvectl query {NAME}; grep hello < /dev/tcp/{NAME}/{PORT}"
    ))?;
    Ok(())
}

/// A command for the host that succeeds if the container reaches the server.
pub fn probe() -> String {
    format!("cloudctl ssh {CONTAINER} -- nc -w 10 {NAME} {PORT} -e true")
}
