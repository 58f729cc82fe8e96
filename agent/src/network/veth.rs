//! Ports of containers. A veth pair takes the place and name of a VM's tap, so rules, routes and
//! services treat both alike.
//!
//! The pair is deleted with the container's network namespace, at the end of each run.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nube_types::InstanceId;
use nube_types::net::GATEWAY_V6;
use rtnetlink::RouteMessageBuilder;
use tokio::sync::oneshot;

use super::firewall::HostPolicy;
use super::port::Networks;
use super::tenant::{ensure_ports, has_taps, tap_name, unplug};
use crate::error::DriverError;
use crate::guest::PortSpec;
use crate::host::link::{Links, set_sysctl};
use crate::host::namespace::{block_on, run_in};

const INTERFACE: &str = "eth0";

/// A starting container that has no port yet.
#[derive(Debug)]
pub struct Unplugged {
    instance: InstanceId,
    port: PortSpec,
    /// The name of its interface.
    name: String,
    /// Its network namespace.
    inside: OwnedFd,
    answer: oneshot::Sender<Result<(), DriverError>>,
}

impl Networks {
    /// Creates the port of a starting container, and its interface in the network namespace
    /// `inside`, with addresses and default routes.
    ///
    /// Rule changes are serialized, and one change costs as much as ten ports. So the task that
    /// holds the lock creates the ports of all waiters in one batch.
    pub async fn plug(
        &self,
        instance: InstanceId,
        port: &PortSpec,
        name: Option<&str>,
        inside: OwnedFd,
    ) -> Result<(), DriverError> {
        let name = name.unwrap_or(INTERFACE).to_owned();
        let (answer, answered) = oneshot::channel();
        lock(&self.unplugged).push(Unplugged {
            instance,
            port: port.clone(),
            name: name.clone(),
            inside: inside.try_clone().map_err(fault)?,
            answer,
        });
        let policy = self.turn().await;
        let number = port.network_number;
        let is_same_network = |request: &mut Unplugged| request.port.network_number == number;
        let requests: Vec<_> = lock(&self.unplugged)
            .extract_if(.., is_same_network)
            .collect();
        // Skip starts that were cancelled.
        let requests: Vec<_> = requests
            .into_iter()
            .filter(|request| !request.answer.is_closed())
            .collect();
        if self.plug_all(&requests, &policy).await.is_ok() {
            requests
                .into_iter()
                .for_each(|request| drop(request.answer.send(Ok(()))));
        } else {
            // Retry one by one, so that one failure does not fail the others.
            for request in requests {
                let result = self.plug_all(std::slice::from_ref(&request), &policy).await;
                drop(request.answer.send(result));
            }
        }
        drop(policy);
        answered.await.map_err(fault)??;
        let port = port.clone();
        run_in(Some(inside), move || block_on(settle_in(port, name)))
            .await
            .map_err(fault)
    }

    /// The network's side of these ports, all of one network.
    async fn plug_all(
        &self,
        requests: &[Unplugged],
        policy: &Option<HostPolicy>,
    ) -> Result<(), DriverError> {
        let Some(first) = requests.first() else {
            return Ok(());
        };
        let namespace = self.namespace(first.port.network_number);
        let gateways = Vec::from_iter(requests.iter().map(|request| request.port.gateway));
        let check = move || is_ready_for(gateways);
        let is_ready = namespace.exists() && namespace.run_async(check).await.map_err(fault)?;
        if !is_ready {
            self.make_home(&first.port, policy).await?;
        }
        let peers = requests.iter().map(|request| {
            let peer = request.inside.try_clone()?;
            Ok((
                request.instance,
                request.port.clone(),
                request.name.clone(),
                peer,
            ))
        });
        let peers: Vec<_> = peers.collect::<io::Result<_>>().map_err(fault)?;
        let make = move || async move {
            let links = Links::open()?;
            let mut ports = Vec::new();
            for (instance, port, peer_name, peer) in peers {
                let name = tap_name(instance);
                unplug(&links, &name).await?;
                links.add_veth(&name, &peer_name, peer.as_fd()).await?;
                ports.push((instance, port));
            }
            ensure_ports(ports).await
        };
        namespace.run_async(make).await.map_err(fault)
    }
}

/// In the network's namespace: whether ports with these gateways need nothing more. A network is
/// complete before it gets its first port.
async fn is_ready_for(gateways: Vec<Ipv4Addr>) -> io::Result<bool> {
    let links = Links::open()?;
    let addresses = links.addresses().await?;
    let is_assigned = |gateway| addresses.iter().any(|(_, address, _)| address == gateway);
    Ok(gateways.iter().all(is_assigned) && has_taps(&links).await?)
}

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("create port", error)
}

fn lock(waiting: &Mutex<Vec<Unplugged>>) -> MutexGuard<'_, Vec<Unplugged>> {
    waiting.lock().unwrap_or_else(PoisonError::into_inner)
}

/// In the container's namespace: configures what a VM would get from DHCP.
async fn settle_in(port: PortSpec, name: String) -> io::Result<()> {
    let links = Links::open()?;
    links.up(links.require("lo").await?).await?;
    let index = links.require(&name).await?;
    links.shape(index, port.mac, port.mtu).await?;
    set_sysctl(&format!("ipv6/conf/{name}/accept_ra"), "0")?;
    // As under Docker: images that do not run as root listen on port 80.
    set_sysctl("ipv4/ip_unprivileged_port_start", "0")?;
    let prefix_length = if port.is_confined {
        32
    } else {
        port.prefix_length
    };
    links.address(index, port.address, prefix_length).await?;
    links.up(index).await?;
    links.route_to_link(port.gateway.into(), index).await?;
    if port.is_confined {
        return Ok(());
    }
    links.route_default(port.gateway).await?;
    if let Some(address) = port.address_v6 {
        links.address_v6(index, address, 128).await?;
        let route = RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(Ipv6Addr::UNSPECIFIED, 0)
            .gateway(GATEWAY_V6)
            .output_interface(index);
        links.route_message(route.build()).await?;
    }
    Ok(())
}
