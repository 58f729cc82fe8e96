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

/// One node drops forwarded packets. The other drops WireGuard's, and has lost its default route.
pub fn names_three_faults(host: &Host) -> Result<()> {
    let [first, second] = [0, 1].map(|index| {
        format!("ip netns exec $(ip netns list | grep -o '^nube-[0-9a-f]*-{index}\\b')")
    });
    host.run(&format!(
        "{first} iptables -P FORWARD DROP
         {second} nft add table inet cut
         {second} nft 'add chain inet cut in {{ type filter hook input priority -10; }}'
         {second} nft add rule inet cut in udp dport 61789 drop
         {second} ip route delete default"
    ))?;
    host.wait_for("cloudctl node show node-1 | grep forward")?;
    let report = prove(host)?;
    require(
        &report,
        "node-1: micro reaches the internet",
        "drops forwarded packets",
    )?;
    require(
        &report,
        "node-2: micro reaches the internet",
        "routes of node-2",
    )?;
    require(&report, "other hosts", "61789/udp")
}
