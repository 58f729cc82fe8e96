//! Nube on a host that it does not own: a late address, a wrong clock, LXD, and an uninstall.

use anyhow::{Result, ensure};

use crate::cluster::{self, CONTAINER, VM};
use crate::guide;
use crate::host::Host;

/// Starts an LXD container whose root has the first user ID that release 0.4.0 gave to instances.
pub fn start_lxd(host: &mut Host) -> Result<()> {
    host.run(
        "apt-get -qq update
        DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends lxd lxd-client
        echo root:1000000:1000000000 | tee /etc/subuid >/etc/subgid
        systemctl restart lxd
        lxc storage create default dir; lxc profile device add default root disk path=/ pool=default
        mkdir -p other/rootfs; tar -xf /var/cache/nube/images/micro-container/root.tar -C other/rootfs
        rm -f other/rootfs/sbin/init
        printf '#!/bin/sh\\nexec sleep 99999\\n' >other/rootfs/sbin/init; chmod +x other/rootfs/sbin/init
        printf 'architecture: x86_64\\ncreation_date: 1\\n' >other/metadata.yaml
        tar -cf other.tar -C other metadata.yaml rootfs; lxc image import other.tar --alias other
        lxc launch other c1 -c boot.autostart=true -c boot.host_shutdown_timeout=1 </dev/null",
    )?;
    Ok(())
}

/// Runs `work`, and checks that the first process of LXD's container is the same afterwards.
pub fn lxd_survives(host: &mut Host, work: fn(&mut Host) -> Result<()>) -> Result<()> {
    let find = "pgrep --uid 1000000 --full 'sleep 99999'";
    let before = host.wait_for(find)?;
    work(host)?;
    ensure!(host.run(find)? == before, "LXD's container has restarted");
    Ok(())
}

pub fn install_and_use(host: &mut Host) -> Result<()> {
    guide::first_host(host)?;
    guide::first_instances(host)?;
    host.run(&format!(
        "cloudctl stop {CONTAINER}; cloudctl start {CONTAINER}; cloudctl delete {VM} --yes
        cloudctl launch micro --name {VM}"
    ))?;
    Ok(())
}

/// Boots with a clock that is years behind, and then ahead. Each time it is corrected, as NTP would.
pub fn cluster_starts_with_a_wrong_clock(host: &mut Host) -> Result<()> {
    const THREE_YEARS: i32 = 3 * 365;
    for days in [-THREE_YEARS, THREE_YEARS] {
        host.hardware.clock_days_ahead = days;
        host.reboot()?;
        host.wait_for("journalctl -b -u cloud-agent | grep 'agent starts'; sleep 20")?;
        let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
        host.run(&format!("date -s @{now}"))?;
        cluster::wait_for_login(host, CONTAINER)?;
    }
    host.hardware.clock_days_ahead = 0;
    Ok(())
}

pub fn controller_waits_for_its_address(host: &Host) -> Result<()> {
    // The script is a unit of its own, because it cuts this connection.
    host.run(
        r#"route=$(ip -4 route show default | cut -d ' ' -f 1-5)
        device=${route##* }
        address=$(ip -4 -o address show dev $device | awk '{ print $4 }')
        systemctl stop cloud-controller
        systemd-run --on-active=2 --timer-property=AccuracySec=1s sh -c "
            ip address del $address dev $device; systemctl start cloud-controller; sleep 30
            ip address add $address dev $device; ip route add $route; touch /run/address-is-back""#,
    )?;
    host.wait_for("test -e /run/address-is-back && cloudctl node list | grep ready")?;
    host.run("journalctl -u cloud-controller | grep 'Cannot assign requested address'")?;
    Ok(())
}

pub fn uninstall_leaves_only_other_programs(host: &mut Host) -> Result<()> {
    // These two processes have the user IDs of the first two instances, and must survive.
    host.run(
        "base=$(sed -n 's/^uid_base = //p' /var/lib/nube/agent/agent.toml)
        for offset in 0 1; do
            systemd-run --unit other-$offset setpriv --reuid $((base + offset)) sleep 9999
        done",
    )?;
    host.run(&format!("cloudctl delete {CONTAINER} --yes"))?;
    let left = || {
        host.run(
            "ip netns list; ip -o link | grep ' nl-' || true; nft list tables | grep nube || true
            ls -d /sys/fs/cgroup/nube /var/lib/nube /etc/needrestart/conf.d/nube.conf 2>/dev/null || true
            losetup; getent passwd nube || true; pgrep -l 'qemu-system|cloud-agent|cloud-contr' || true",
        )
    };
    ensure!(left()?.contains("qemu"), "no VM runs");
    host.run(&guide::commands("Uninstall")?)?;
    let left = left()?;
    ensure!(left.is_empty(), "this is left:\n{left}");
    host.run("systemctl is-active other-0 && systemctl is-active other-1")?;
    Ok(())
}
