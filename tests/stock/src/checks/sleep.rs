//! A VM under KVM continues from saved memory: as a copy, and on a request from [`crate::outside`].

use anyhow::{Result, ensure};

use crate::cluster::{self, VM};
use crate::host::{ADDRESS, Host};

/// The guest's `/tmp` is in its memory.
const COUNTER: &str = r##"mkdir /tmp/cgi-bin && cd /tmp/cgi-bin &&
    printf "#!/bin/sh\necho Content-Type: text/plain; echo; echo >>/tmp/n; wc -l </tmp/n\n" >count &&
    chmod +x count && httpd -p 8080 -h /tmp </dev/null >/dev/null 2>&1"##;

pub fn vm_wakes_on_a_request(host: &Host) -> Result<()> {
    host.run(&format!(
        "ip -n outside route replace {ADDRESS} via 198.19.0.1
         cloudctl security-group add-rule default --protocol tcp --port 8080 --from 0.0.0.0/0
         cloudctl ssh {VM} -- '{COUNTER}'"
    ))?;
    let port = host.json(&format!("expose {VM} 8080"))?["public_port"].take();
    let curl = format!("ip netns exec outside curl -fsS http://{ADDRESS}:{port}/cgi-bin/count");
    let before: u64 = host.wait_for(&curl)?.trim().parse()?;
    // The brackets keep the pattern from matching its own shell.
    let id = cluster::field(host, VM, "id")?.replacen('i', "[i]", 1);
    let after = host.run(&format!(
        "pgrep -f guest={id} >&2
         cloudctl sleep {VM} >&2
         while pgrep -f guest={id} >/dev/null; do sleep 1; done
         {curl}"
    ))?;
    ensure!(
        after.trim().parse() == Ok(before + 1),
        "it counts {after} after {before}"
    );
    Ok(())
}

/// The copy's login needs its own address and host key, and its `/tmp` is the source's memory.
pub fn running_copy_has_its_own_identity(host: &Host) -> Result<()> {
    let seen = host.run(&format!(
        "cloudctl ssh {VM} -- 'echo in-memory >/tmp/mark'
        cloudctl clone {VM} running-copy --memory >&2
        cloudctl ssh running-copy -- 'hostname; cat /tmp/mark'"
    ))?;
    ensure!(
        seen.trim() == "running-copy\nin-memory",
        "the copy prints {seen}"
    );
    cluster::expect_kvm_guest(host, "running-copy")?;
    host.run("cloudctl delete running-copy --wait").map(drop)
}
