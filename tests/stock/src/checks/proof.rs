//! `doctor --prove` under KVM, on the two nodes of a trial cluster, and then with three faults.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::Host;
use crate::outside;

/// All guests share one emulated core.
const PROOF_LIMIT: Duration = Duration::from_secs(3 * 3600);

/// Returns the report. The proof's progress goes to the journal, and so to the serial log.
fn prove(host: &Host) -> Result<String> {
    let probe = format!("{}:{}", outside::NAME, outside::PORT);
    let command = format!(
        "cloudctl doctor --prove --probe {probe} 2> >(logger -t proof) || echo the proof has failed"
    );
    let report = host.try_run_for(&command, PROOF_LIMIT)?.success()?;
    println!("{report}");
    Ok(report)
}

fn require(report: &str, name: &str, text: &str) -> Result<()> {
    let is_found = report
        .lines()
        .any(|line| line.contains(name) && line.contains(text));
    ensure!(is_found, "no line has `{name}` and `{text}`");
    Ok(())
}

pub fn passes(host: &Host) -> Result<()> {
    let report = prove(host)?;
    ensure!(
        !report.contains("the proof has failed"),
        "a check has failed"
    );
    for guest in [
        "node-1: micro ",
        "node-2: micro ",
        "node-1: micro-container",
    ] {
        require(&report, guest, "sleeps, moves, is restored")?;
    }
    Ok(())
}

/// One node drops forwarded packets, the other drops WireGuard's, and the machine is overloaded.
pub fn names_three_faults(host: &Host) -> Result<()> {
    let namespace =
        |index| format!("ip netns exec $(ip netns list | grep -o '^nube-[0-9a-f]*-{index}\\b')");
    host.run(&format!(
        "{} iptables -P FORWARD DROP
         {} nft 'add table inet cut; add chain inet cut in {{ type filter hook input priority -10; }}; add rule inet cut in udp dport 61789 drop'
         for number in 1 2 3; do systemd-run --unit busy-$number sha256sum /dev/zero; done",
        namespace(0),
        namespace(1)
    ))?;
    let report = prove(host);
    host.run("systemctl stop busy-1 busy-2 busy-3")?;
    let report = report?;
    require(
        &report,
        "node-1: micro reaches the internet",
        "drops forwarded packets",
    )?;
    require(&report, "other hosts", "61789/udp")?;
    require(&report, "speed", "overloaded")
}
