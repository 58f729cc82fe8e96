//! `cloudctl init` when it is repeated, interrupted or cannot finish.

use anyhow::{Result, ensure};

use crate::cluster;
use crate::host::Host;

/// Configuration, keys and the services' processes. Guests' files are left out.
const FINGERPRINT: &str = r"
    find /var/lib/nube -name data -prune -o -type f \
        -regex '.*\.\(toml\|pem\|key\|secret\)' -print0 | sort -z | xargs -0 sha256sum
    systemctl show -p MainPID -p InvocationID cloud-controller cloud-agent";

pub fn second_run_changes_nothing(host: &Host) -> Result<()> {
    let before = host.run(FINGERPRINT)?;
    ensure!(before.contains("agent.toml"), "{before}");
    let printed = host.run("cloudctl init")?;
    ensure!(!printed.contains("Keep this link"), "a second link");
    let after = host.run(FINGERPRINT)?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");
    cluster::wait_for_nodes(host, 1, "kvm")
}

/// Runs `clock_adjtime` in a copy of the controller's unit: once to read, and once to write.
pub fn controller_only_reads_the_clock(host: &Host) -> Result<()> {
    let results = host.run(
        r#"echo 'for (0, 4) { $t = pack("i x204", $_); print syscall(305, 0, $t) < 0 ? "$!;" : "ok;" }' >/run/probe.pl
        chmod a+r /run/probe.pl
        sed 's|^ExecStart=.*|ExecStart=/usr/bin/perl /run/probe.pl|; s|^Restart=.*|Type=oneshot\nStandardOutput=file:/run/probe.out|' \
            /lib/systemd/system/cloud-controller.service >/run/systemd/system/probe.service
        systemctl start probe
        cat /run/probe.out"#,
    )?;
    ensure!(results == "ok;Operation not permitted;", "{results}");
    Ok(())
}

pub fn taken_port_is_reported(host: &Host, init: &str) -> Result<()> {
    host.run("systemd-run --unit listener --socket-property ListenStream=0.0.0.0:7101 true")?;
    let output = host.try_run(init);
    host.run("systemctl stop listener.socket")?;
    let message = output?.failure()?;
    println!("{message}");
    ensure!(message.contains("7101"), "the message omits the port");
    let left = host.run("find /var/lib/nube -type f")?;
    ensure!(left.is_empty(), "the failed run left:\n{left}");
    Ok(())
}

/// Kills `init` at three stages; each run continues from the one before. The stages are
/// seconds apart, so that a run cannot pass two of them before it is killed.
pub fn interrupt_three_times(host: &Host, init: &str) -> Result<()> {
    for stage in [
        "[ -n \"$(find /var/lib/nube -type f)\" ]",
        "[ -L /run/systemd/units/invocation:cloud-controller.service ]",
        "[ -e /var/lib/nube/agent/agent.toml ]",
    ] {
        let early = host.try_run(stage)?.code == Some(0);
        ensure!(!early, "an earlier run has already reached {stage}");
        // As a session leader, `init` is killed together with its children.
        let output = host.try_run(&format!(
            "setsid {init} & pid=$!
             until {stage} || ! kill -0 $pid; do sleep 0.05; done
             kill -KILL -- -$pid || true; wait $pid"
        ))?;
        ensure!(
            output.code == Some(137),
            "`init` exited with {:?} before the kill at {stage}\n{}",
            output.code,
            output.text()
        );
    }
    Ok(())
}
