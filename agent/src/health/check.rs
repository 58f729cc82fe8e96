//! Checks that the host can start instances, by creating throwaway cgroups, devices and rules.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use nube_os::firewall::{self, Firewall};
use nube_os::problem::{Effect, Problem};
use rtnetlink::LinkVxlan;
use rustix::thread::UnshareFlags;

use crate::host::cgroup::{Cgroups, Limits};
use crate::host::link::{Links, fault};
use crate::host::{namespace, nft, tap};
use crate::network::firewall::{HostPolicy, OVERLAY_PORT, host_rules};
use crate::runtime::qemu::MACHINE_TYPE;

/// QEMU loads slowly on a host that is booting.
const QEMU_DEADLINE: Duration = Duration::from_secs(60);

/// Runs all checks except the firewall check. Needs root.
pub async fn host(qemu: &Path, has_kvm: bool) -> Vec<Problem> {
    let cgroups = cgroups().await.err();
    let cgroups = cgroups.map(|error| Problem::new("cgroups", Effect::NoGuests, error));
    let vhost = has_kvm
        .then(|| tap::open_vhost().err())
        .flatten()
        .map(|error| {
            let cause = format!("/dev/vhost-net: {error}; VMs have a slower network");
            module(
                Problem::new("vhost-net", Effect::Degraded, cause),
                "vhost_net",
            )
        });
    let problems = [cgroups, network().await, self::qemu(qemu).await, vhost];
    problems.into_iter().flatten().collect()
}

/// Whether another firewall in this namespace drops the guests' packets.
pub async fn forwarding() -> Option<Problem> {
    let read = namespace::run_in(None, || Firewall::read().map_err(io::Error::other));
    match read.await {
        Ok(firewall) => firewall.forwarding(firewall::UPLINK_PREFIX),
        Err(error) => Some(Problem::new(firewall::FORWARDING, Effect::Degraded, error)),
    }
}

fn module(problem: Problem, names: &str) -> Problem {
    problem.advise("load the kernel module", [format!("modprobe -a {names}")])
}

async fn cgroups() -> io::Result<()> {
    let cgroups = Cgroups::detect(format!("check-{:08x}", rand::random::<u32>()))?;
    let limits = Limits {
        memory_bytes: 64 << 20,
        vcpus: 1,
        tasks: 16,
    };
    let created = cgroups.ensure("guest", &limits);
    let removed = cgroups.remove("guest").await;
    created.and(removed).and(cgroups.remove_node())
}

async fn network() -> Option<Problem> {
    let in_new_namespace = namespace::run_in(None, || {
        // SAFETY: only the network namespace of this new thread changes.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
        namespace::block_on(devices())
    });
    in_new_namespace.await.unwrap_or_else(|error| {
        let cause = format!("cannot use a network namespace: {error}");
        Some(Problem::new("network", Effect::NoGuests, cause))
    })
}

/// Creates one of each kind of device and rule that guests need, and returns the first failure.
async fn devices() -> io::Result<Option<Problem>> {
    let links = Links::open()?;
    let this_namespace = std::fs::File::open("/proc/thread-self/ns/net")?;
    let veth = links.add_veth("near", "far", this_namespace.as_fd()).await;
    let rules = host_rules("check", &[], &HostPolicy::default());
    let rules = nft::replace(&nft::Standing::default(), &[rules]).map(drop);
    let vxlan = LinkVxlan::new("vxlan", 1)
        .local(Ipv4Addr::LOCALHOST)
        .port(OVERLAY_PORT);
    let vxlan = links.handle().link().add(vxlan.build()).execute().await;
    let filter = "nf_tables nft_ct nft_chain_nat nft_masq";
    let attempts = [
        (veth, "a veth pair", "veth", Effect::NoGuests),
        (rules, "nftables rules", filter, Effect::NoGuests),
        (
            tap::open("tap").map(drop),
            "a tap device",
            "tun",
            Effect::NoVms,
        ),
        (
            vxlan.map_err(fault),
            "a VXLAN device for other hosts",
            "vxlan",
            Effect::Degraded,
        ),
    ];
    Ok(attempts
        .into_iter()
        .find_map(|(result, object, modules, effect)| {
            let cause = format!("cannot create {object}: {}", result.err()?);
            Some(module(Problem::new("network", effect, cause), modules))
        }))
}

async fn qemu(qemu: &Path) -> Option<Problem> {
    let mut command = tokio::process::Command::new(qemu);
    command.args(["-machine", "help"]).kill_on_drop(true);
    let cause = match tokio::time::timeout(QEMU_DEADLINE, command.output()).await {
        Ok(Ok(output)) if String::from_utf8_lossy(&output.stdout).contains(MACHINE_TYPE) => {
            return None;
        }
        Ok(Ok(output)) if output.status.success() => format!("has no machine type {MACHINE_TYPE}"),
        Ok(Ok(output)) => format!("failed: {}", String::from_utf8_lossy(&output.stderr).trim()),
        Ok(Err(error)) => format!("does not start: {error}"),
        Err(_) => "does not answer".to_owned(),
    };
    let problem = Problem::new("QEMU", Effect::NoVms, format!("{} {cause}", qemu.display()));
    let install = "apt-get install qemu-system-x86".to_owned();
    Some(problem.advise("install QEMU 7.2 or later", [install]))
}

#[cfg(test)]
mod test {
    use super::*;

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_working_host_has_no_problem_and_a_missing_qemu_is_one() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        assert_eq!(host(Path::new("qemu-system-x86_64"), false).await, []);
        let problems = host(Path::new("/nonexistent/qemu"), false).await;
        let effects: Vec<Effect> = problems.iter().map(|problem| problem.effect).collect();
        assert_eq!(effects, [Effect::NoVms]);
    }
}
