//! What an idle cluster costs its disk, and what one tenant's costliest requests cost another.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Size};
use nube_types::limits::REQUEST_VALUES_MAX;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::measurement::{Aim, Measurement};
use crate::simulated;

const MINUTE: Duration = Duration::from_secs(60);
const FLOODING_CONNECTIONS: usize = 6;
const CALLS_PER_ROUND: usize = 500;
/// This keeps the measured tenant below its rate limit.
const CALL_PAUSE: Duration = Duration::from_millis(20);

/// Returns the flushes that the disk of the cluster's directory has completed, for any program.
fn flushes(cloud: &Cloud) -> Result<f64> {
    /// The position of the flush count in a block device's `stat` file.
    const FLUSHES_FIELD: usize = 15;
    let device = std::fs::metadata(cloud.dir())?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let folder = format!("/sys/dev/block/{major}:{minor}");
    let is_partition = std::fs::exists(format!("{folder}/partition"))?;
    let disk = if is_partition { ".." } else { "." };
    let counters = std::fs::read_to_string(format!("{folder}/{disk}/stat"))?;
    let count = counters.split_whitespace().nth(FLUSHES_FIELD);
    Ok(count.context("no count of flushes")?.parse()?)
}

fn idle_flushes(minutes: usize) -> Result<Measurement> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("micro-container")?;
    cloud.ctl(&[
        "launch",
        "micro-container",
        "--count",
        "3",
        "--wait",
        "running",
    ])?;
    rustix::fs::sync();
    let mut samples = Vec::new();
    for _ in 0..minutes {
        let before = flushes(&cloud)?;
        std::thread::sleep(MINUTE);
        samples.push(flushes(&cloud)? - before);
    }
    Ok(
        Measurement::alone("disk flushes of an idle cluster", "/min", &samples)?
            .aim(Aim::AtMost(70.0)),
    )
}

/// A member of a project of its own, who calls the first controller over JSON.
struct Member {
    agent: Agent,
    url: String,
    authorization: String,
}

impl Member {
    fn create(cloud: &Cloud, name: &str) -> Result<Self> {
        cloud.ctl(&["project", "create", name])?;
        cloud.ctl(&["principal", "create", name])?;
        cloud.ctl(&["principal", "role", name, "member", "--project", name])?;
        let key = cloud.json(&[
            "access-key",
            "create",
            "--principal",
            name,
            "--role",
            "member",
            "--project",
            name,
        ])?;
        let ca = Certificate::from_pem(&std::fs::read(cloud.dir().join("pki/ca.pem"))?)?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::from([ca]));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .max_idle_connections_per_host(FLOODING_CONNECTIONS)
            .http_status_as_error(false)
            .proxy(None);
        Ok(Self {
            agent: config.build().into(),
            url: format!("https://{}", cloud.console_address(1)),
            authorization: format!("Bearer {}", key["token"].as_str().context("a token")?),
        })
    }

    fn call(&self, method: &str, body: &str) -> Result<String> {
        let request = self.agent.post(format!("{}/nube.v1.{method}", self.url));
        let request = request.header("authorization", &self.authorization);
        let mut answer = request.content_type("application/json").send(body)?;
        Ok(answer.body_mut().read_to_string()?)
    }

    fn p99_ms(&self) -> Result<f64> {
        let mut times = Vec::new();
        for _ in 0..CALLS_PER_ROUND {
            let begun = Instant::now();
            let answer = self.call("InstanceService/ListInstances", "{}")?;
            times.push(begun.elapsed());
            ensure!(answer.contains("\"instances\""), "{answer}");
            std::thread::sleep(CALL_PAUSE);
        }
        times.sort();
        Ok(times[CALLS_PER_ROUND * 99 / 100].as_secs_f64() * 1e3)
    }

    /// Sends requests with as many list elements as are allowed, until `is_over` is set.
    fn flood(&self, is_over: &AtomicBool) -> Result<()> {
        let listeners = vec![r#"{"protocol":"tcp"}"#; REQUEST_VALUES_MAX / 2 - 10].join(",");
        let body = format!(
            r#"{{"request_id":"{:032x}","name":"wide","listeners":[{listeners}]}}"#,
            1
        );
        while !is_over.load(Ordering::Relaxed) {
            let answer = self.call("LoadBalancerService/CreateLoadBalancer", &body)?;
            ensure!(!answer.contains("send less"), "{answer}");
        }
        Ok(())
    }
}

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let rounds = if quick { 1 } else { 3 };
    let flushes = idle_flushes(rounds)?;
    let cloud = simulated::up(1)?;
    let (quiet, loud) = (
        Member::create(&cloud, "quiet")?,
        Member::create(&cloud, "loud")?,
    );
    let term = || anyhow::Ok(cloud.json(&["cluster", "status"])?["term"].take());
    let first_term = term()?;
    ensure!(!first_term.is_null(), "the status has no term");
    let (mut idle, mut flooded) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        idle.push(quiet.p99_ms()?);
        let is_over = AtomicBool::new(false);
        flooded.push(std::thread::scope(|scope| {
            let floods = [(); FLOODING_CONNECTIONS].map(|()| scope.spawn(|| loud.flood(&is_over)));
            let p99_ms = quiet.p99_ms();
            is_over.store(true, Ordering::Relaxed);
            for flood in floods {
                flood.join().ok().context("a flood has panicked")??;
            }
            p99_ms
        })?);
    }
    ensure!(term()? == first_term, "there was an election");
    let name = "p99 of a list beside another tenant's widest requests";
    let latency = Measurement::beside(name, "ms", &flooded, "idle", &idle)?;
    Ok(vec![flushes, latency.aim(Aim::AtMost(3.0))])
}
