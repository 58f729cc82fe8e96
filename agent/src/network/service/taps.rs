//! Runs the DHCP and router advertisement tasks of each tap. They restart when a tap is recreated
//! under the same name, because sockets are bound to the device index.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use nube_types::InstanceId;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Context, dhcp, dhcp6, ra};
use crate::host::link::Links;

/// Devices are rescanned this often even without an update.
const POLL: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tap {
    pub(crate) instance: InstanceId,
    pub(crate) name: String,
    pub(crate) index: u32,
}

/// Follows the ports of a network.
pub(crate) async fn supervise(context: Context) -> io::Result<()> {
    let mut served: BTreeMap<InstanceId, (Tap, DropGuard)> = BTreeMap::new();
    let mut changes = context.current.clone();
    loop {
        changes.borrow_and_update();
        let present = devices(&context).await?;
        served.retain(|instance, (tap, _)| present.get(instance) == Some(tap));
        for (instance, tap) in present {
            served
                .entry(instance)
                .or_insert_with(|| (tap.clone(), begin(&context, &tap)));
        }
        // Dropping the sender also cancels these tasks.
        let _ = tokio::time::timeout(POLL, changes.changed()).await;
    }
}

/// Starts a tap's three services. They stop when the guard is dropped.
fn begin(context: &Context, tap: &Tap) -> DropGuard {
    let child = context.child();
    let stop: CancellationToken = child.stop.clone();
    let dhcp_tap = tap.clone();
    child.keep("dhcp", move |context| {
        dhcp::serve(context, dhcp_tap.clone())
    });
    let advertised_tap = tap.clone();
    child.keep("router advertisement", move |context| {
        ra::serve(context, advertised_tap.clone())
    });
    let dhcp6_tap = tap.clone();
    child.keep("dhcp for ipv6", move |context| {
        dhcp6::serve(context, dhcp6_tap.clone())
    });
    stop.drop_guard()
}

/// Taps of known ports that exist now.
async fn devices(context: &Context) -> io::Result<BTreeMap<InstanceId, Tap>> {
    let current = context.now();
    let wanted: BTreeMap<String, InstanceId> = current
        .site
        .ports
        .iter()
        .map(|(instance, local)| (local.tap.clone(), *instance))
        .collect();
    let list_taps = move || async move {
        let mut taps = BTreeMap::new();
        for (index, name) in Links::open()?.names().await? {
            if let Some(instance) = wanted.get(&name).copied() {
                let tap = Tap {
                    instance,
                    name,
                    index,
                };
                taps.insert(instance, tap);
            }
        }
        Ok(taps)
    };
    current.site.namespace.run_async(list_taps).await
}
