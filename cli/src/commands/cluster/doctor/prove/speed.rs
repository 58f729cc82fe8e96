//! Measures each host and its anchor, and tries the paths between the anchors.

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_os::speed::{SCRIPT, mib_per_s};
use nube_present::health::Check;
use nube_present::health::speed::{AREA, Part, compare};
use nube_proto::v1::{Instance, MeasureNodeRequest, NodeSpeed};

use super::journey::unreachable;
use super::{Host, Proof, failure};

const SINK_PORT: &str = "5001";
/// This is longer than the two minutes after which the controller gives up a measurement.
const MEASURING_MAX: std::time::Duration = std::time::Duration::from_secs(150);

struct Measured<'a> {
    host: &'a Host,
    anchor: &'a Instance,
    /// `None` if the host could not be measured.
    speed: Option<NodeSpeed>,
}

pub async fn check(proof: &Proof<'_>, client: &Client, hosts: &[Host]) -> Vec<Check> {
    let mut checks = Vec::new();
    let mut measured = Vec::new();
    for host in hosts {
        let Some(anchor) = &host.anchor else { continue };
        let name = format!("{}: speed", host.node.name);
        let track = proof.progress.track(&name);
        track.doing("measuring");
        let speed = match measure(proof, client, host, anchor).await {
            Ok((speed, compared)) => {
                checks.extend(compared);
                Some(speed)
            }
            Err(error) => {
                checks.push(failure(&name, &error));
                None
            }
        };
        track.done("measured");
        measured.push(Measured {
            host,
            anchor,
            speed,
        });
    }
    if measured.len() < 2 {
        let found = "not tried: moves and the network between hosts need a second host";
        checks.push(Check::ok(AREA, "other hosts", found));
        return checks;
    }
    for (index, from) in measured.iter().enumerate() {
        let name = format!("{}: other hosts", from.host.node.name);
        let track = proof.progress.track(&name);
        track.doing("connecting");
        let others = Vec::from_iter(measured[index + 1..].iter().chain(&measured[..index]));
        match try_network(proof, from, &others).await {
            Ok(compared) => {
                checks.push(Check::ok(
                    AREA,
                    &name,
                    "its guests reach those of all other hosts",
                ));
                checks.extend(compared);
            }
            Err(error) => checks.push(failure(&name, &error)),
        }
        track.done("tried");
    }
    checks
}

fn compare_output(part: Part, output: &str, host: &Host, speed: &NodeSpeed) -> Result<Check> {
    let guest_speed = mib_per_s(output, &part.word().to_lowercase());
    let guest_speed =
        guest_speed.ok_or_else(|| Error::failed("the guest has printed no result"))?;
    Ok(compare(part, guest_speed, &host.node, speed))
}

async fn measure(
    proof: &Proof<'_>,
    client: &Client,
    host: &Host,
    anchor: &Instance,
) -> Result<(NodeSpeed, [Check; 2])> {
    let request = MeasureNodeRequest {
        node: host.node.id.clone(),
    };
    let speed = client
        .slow(MEASURING_MAX)
        .call("measure the host", request)
        .await?;
    let output = proof.project.run_script(anchor, SCRIPT, &["."]).await?;
    let [cpu, disk] =
        [Part::Cpu, Part::Disk].map(|part| compare_output(part, &output, host, &speed));
    Ok((speed, [cpu?, disk?]))
}

/// Reaches every other host, and measures the way to the first of them.
async fn try_network(
    proof: &Proof<'_>,
    from: &Measured<'_>,
    others: &[&Measured<'_>],
) -> Result<Option<Check>> {
    let project = proof.project;
    for to in others {
        let address = &to.anchor.private_ip;
        if project
            .succeeds(from.anchor, &["passes_large_packets", address])
            .await
        {
            continue;
        }
        if !project
            .succeeds(from.anchor, &["connects", address, "22"])
            .await
        {
            return Err(unreachable(from.host, to.host));
        }
        let error = Error::failed(format!("only small packets reach {}", to.host.node.name));
        return Err(error.hint("the network between the hosts has a smaller MTU than their interfaces; give those the real one"));
    }
    let Some((to, (from_speed, to_speed))) = others
        .first()
        .and_then(|to| Some((to, from.speed.zip(to.speed)?)))
    else {
        return Ok(None);
    };
    project
        .in_guest(to.anchor, &["start_sink", SINK_PORT])
        .await?;
    let arguments = [".", &to.anchor.private_ip, SINK_PORT];
    let output = project.run_script(from.anchor, SCRIPT, &arguments).await?;
    // A host measures its network against the controller. That may run on one of the two hosts, so
    // only the slower result is certain to come from the real network.
    let slower = NodeSpeed {
        network_mib_per_s: from_speed.network_mib_per_s.min(to_speed.network_mib_per_s),
        lacks_kernel_wireguard: from_speed.lacks_kernel_wireguard
            || to_speed.lacks_kernel_wireguard,
        ..from_speed
    };
    compare_output(Part::Network, &output, from.host, &slower).map(Some)
}
