//! A load balancer spreads connections over healthy targets, skips a killed one, and drains one
//! without breaking its open connections.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Context;
use nube_e2e::{Probe, ask, containers, launch_container};
use nube_harness::{Cloud, Internet, PATIENCE, eventually, shim_of};

fn begin_request(internet: &Internet, address: &str, port: u16) -> anyhow::Result<TcpStream> {
    let to: SocketAddr = format!("{address}:{port}").parse()?;
    let mut stream = internet.run(|| Ok(TcpStream::connect_timeout(&to, PATIENCE)?))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    Ok(stream)
}

/// Drains `b` while slow responses are in progress. The chance that none of the 24 clients
/// reaches `b` is below one in ten thousand.
fn a_drain_keeps_connections(
    cloud: &Cloud,
    internet: &Internet,
    address: &str,
) -> anyhow::Result<()> {
    let slow = (0..24).map(|_| begin_request(internet, address, 81));
    let slow = slow.collect::<anyhow::Result<Vec<_>>>()?;
    cloud.ctl(&["load-balancer", "drain", "web", "b"])?;
    let mut finished: BTreeMap<String, u32> = BTreeMap::new();
    for stream in slow {
        let answer = std::io::read_to_string(stream)?;
        let name = answer.lines().last().context("an empty answer")?;
        *finished.entry(name.to_owned()).or_default() += 1;
    }
    println!("responses completed while `b` was draining: {finished:?}");
    assert!(
        finished.contains_key("b") && finished.len() == 3,
        "{finished:?}"
    );
    Ok(())
}

#[test]
#[ignore = "CI"]
fn connections_are_spread_over_what_is_healthy_and_not_draining() -> anyhow::Result<()> {
    let internet = Internet::create()?;
    let cloud = containers(2)?;
    let probe = Probe::build(&cloud)?;
    let mut ids = BTreeMap::new();
    for name in ["a", "b", "c"] {
        let shown = launch_container(&cloud, name, &["--label", "app=web"])?;
        ids.insert(name, shown["id"].as_str().context("id")?.to_owned());
        probe.put(&cloud, name)?;
        probe.leave(&cloud, name, &["serve", "8080"])?;
        probe.leave(&cloud, name, &["serve", "8081", "3000"])?;
    }
    let address = cloud.json(&["address", "allocate", "front"])?;
    let address = address["address"].as_str().context("address")?.to_owned();
    let create = "load-balancer create web --listener tcp:80:8080 --listener tcp:81:8081 \
                  --target-label app=web --address front";
    cloud.ctl(&create.split(' ').collect::<Vec<_>>())?;
    let healthy = |count: usize| {
        eventually("health checks complete", Duration::from_secs(60), || {
            let shown = cloud.json(&["load-balancer", "show", "web"])?;
            let targets = shown["targets"].as_array().context("targets")?;
            let good = targets.iter().filter(|t| t["state"] == "healthy").count();
            anyhow::ensure!(good == count, "{targets:?}");
            Ok(())
        })
    };
    healthy(3)?;
    let ask = |port: u16| ask(&internet, &address, port);
    let spread = |count: usize| {
        let mut answers: BTreeMap<String, u32> = BTreeMap::new();
        for _ in 0..count {
            *answers.entry(ask(80)?).or_default() += 1;
        }
        anyhow::Ok(answers)
    };
    eventually("all three answer", PATIENCE, || {
        let answers = spread(30)?;
        anyhow::ensure!(answers.len() == 3, "{answers:?}");
        Ok(())
    })?;
    let answers = spread(120)?;
    println!("spread: {answers:?}");
    assert!(answers.values().all(|count| *count >= 20), "{answers:?}");
    // Guests in the network, including targets, reach it at its private address.
    let shown = cloud.json(&["load-balancer", "show", "web"])?;
    let private = shown["private_ip"].as_str().context("private_ip")?;
    assert_eq!(probe.ask(&cloud, "a", &["connect", private, "80"])?, "open");

    a_drain_keeps_connections(&cloud, &internet, &address)?;
    let without = |gone: &str| {
        eventually("it gets nothing new", Duration::from_secs(60), || {
            let answers = spread(30)?;
            anyhow::ensure!(!answers.contains_key(gone), "{answers:?}");
            Ok(())
        })
    };
    without("b")?;
    cloud.ctl(&["load-balancer", "undrain", "web", "b"])?;
    healthy(3)?;

    shim_of(&ids["c"])?.kill()?;
    without("c")?;
    Ok(())
}
