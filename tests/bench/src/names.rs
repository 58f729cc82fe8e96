//! Measures HTTPS requests through a published name against HAProxy set up by hand, and the time
//! from a request for a name until it answers, among many names against few.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, Process, Size, eventually, isolated, on_node, shell};
use nube_proto::v1::PublishNameRequest;
use nube_proto::v1::published_name_service_client::PublishedNameServiceClient;

use crate::endpoints::Endpoints;
use crate::measurement::{Aim, Measurement};

const DOMAIN: &str = "apps.nube.test";
const NAME: &str = "web0-default.apps.nube.test";
const GUEST_PORT: u32 = 7000;
const HAND_PORT: u16 = 8443;
const FEW: usize = 50;
const MANY: usize = 5_000;
/// A network may have 500 names, and the measured ones need room too.
const NETWORKS: usize = 11;
const TIMED_NAMES: usize = 20;

struct Bench {
    cloud: Cloud,
    /// The address of the only host, which runs both proxies.
    edge: String,
    runtime: tokio::runtime::Runtime,
}

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    isolated(|_| {
        let bench = Bench::start()?;
        let requests = bench.compare_requests(if quick { 2 } else { 7 })?;
        Ok(vec![requests, bench.compare_publishing()?])
    })
}

impl Bench {
    fn ctl(&self, line: &str) -> Result<String> {
        self.cloud.ctl(&Vec::from_iter(line.split(' ')))
    }

    fn file(&self, name: &str) -> String {
        self.cloud.scratch().join(name).display().to_string()
    }

    fn start() -> Result<Self> {
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.import("micro-container")?;
        let edge = text(
            &cloud.json(&["uplink", "show"])?["port_ranges"][0],
            "address",
        )?;
        let bench = Self {
            cloud,
            edge,
            runtime: tokio::runtime::Runtime::new()?,
        };
        let pem = bench.file("wildcard.pem");
        let hosts = bench.file("hosts");
        let source = nube_harness::workspace().join("tests/e2e/guest/site.rs");
        std::fs::write(
            &hosts,
            format!("127.0.0.1 localhost\n{} {NAME}\n", bench.edge),
        )?;
        shell(&format!(
            "mount --bind {hosts} /etc/hosts
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench \
                -addext 'subjectAltName=DNS:*.{DOMAIN}' -keyout - -out - >{pem}
            rustc --edition 2024 -O -C target-feature=+crt-static -C strip=symbols {} -o {}",
            source.display(),
            bench.file("site"),
        ))?;
        bench.ctl(&format!(
            "uplink set-domain {DOMAIN} --listen= --http-port 80 --certificate {pem}"
        ))?;
        bench.ctl(
            "project quota default --names unlimited --instances unlimited --vcpus unlimited",
        )?;
        bench.ctl(&format!(
            "security-group add-rule default --protocol tcp --port {GUEST_PORT} --from 0.0.0.0/0"
        ))?;
        bench.ctl(&format!(
            "launch micro-container --name web0 --publish {GUEST_PORT}"
        ))?;
        bench.ctl(&format!("scp {} web0:site", bench.file("site")))?;
        bench.cloud.ssh(
            "web0",
            &[&format!(
                "(./site {GUEST_PORT} </dev/null 2>/dev/null &) | head -n 1"
            )],
        )?;
        Ok(bench)
    }

    /// Starts HAProxy with nothing but TLS and one server, which is an exposed port of the guest.
    fn start_by_hand(&self) -> Result<Process> {
        let exposed = self
            .cloud
            .json(&["expose", "web0", &GUEST_PORT.to_string()])?;
        let config = format!(
            "defaults\n mode http\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
             listen web\n bind :{HAND_PORT} ssl crt {}\n option forwardfor\n server guest {}:{}\n",
            self.file("wildcard.pem"),
            self.edge,
            exposed["public_port"],
        );
        std::fs::write(self.file("hand.cfg"), config)?;
        on_node(
            &self.cloud,
            "node-1",
            &format!(
                "haproxy -D -f {} -p {}",
                self.file("hand.cfg"),
                self.file("hand.pid")
            ),
        )?;
        Process::find(
            std::fs::read_to_string(self.file("hand.pid"))?
                .trim()
                .parse()?,
        )
    }

    fn compare_requests(&self, rounds: usize) -> Result<Measurement> {
        let by_hand = self.start_by_hand()?;
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        let outcome = eventually("both answer", PATIENCE, || {
            requests_per_second(443, 1).and(requests_per_second(HAND_PORT, 1))
        })
        .and_then(|_| {
            (0..rounds).try_for_each(|_| {
                ours.push(requests_per_second(443, 5)?);
                theirs.push(requests_per_second(HAND_PORT, 5)?);
                Ok(())
            })
        });
        by_hand.kill()?;
        outcome?;
        let measurement = Measurement::beside(
            "HTTPS requests through a published name",
            "1/s",
            &ours,
            "HAProxy by hand",
            &theirs,
        )?;
        Ok(measurement.aim(Aim::AtLeast(0.9)).note(
            "wrk with 32 connections, one container; client, proxy and guest share the cores",
        ))
    }

    /// Publishes the labels in turn, and returns the milliseconds until each one answers.
    fn publish(
        &self,
        target: &str,
        labels: impl Iterator<Item = String>,
        waits: bool,
    ) -> Result<Vec<f64>> {
        self.runtime.block_on(async {
            let endpoints = Endpoints::read(&self.cloud)?;
            let leader = endpoints.addresses(&self.cloud, false)?;
            let mut client = PublishedNameServiceClient::new(endpoints.connect(&leader[0]).await?);
            // The proxy would refuse a new connection for each poll as a flood.
            let mut proxy = BufReader::new(TcpStream::connect((self.edge.as_str(), 80))?);
            let mut times = Vec::new();
            for name in labels {
                let request = PublishNameRequest {
                    request_id: uuid::Uuid::new_v4().to_string(),
                    target: target.to_owned(),
                    port: GUEST_PORT,
                    name,
                    ..Default::default()
                };
                let begun = Instant::now();
                let published = client.publish_name(request).await?.into_inner();
                while waits && !is_served(&mut proxy, &published.name)? {
                    ensure!(
                        begun.elapsed() < PATIENCE,
                        "{} is not served",
                        published.name
                    );
                    std::thread::sleep(Duration::from_millis(1));
                }
                times.push(begun.elapsed().as_secs_f64() * 1e3);
            }
            Ok(times)
        })
    }

    fn compare_publishing(&self) -> Result<Measurement> {
        let labels =
            |prefix: String, count| (0..count).map(move |number| format!("{prefix}-{number}"));
        self.ctl("node overcommit node-1 --cpu 2000")?;
        for number in 1..NETWORKS {
            self.ctl(&format!(
                "network create net{number} --cidr 10.{number}.0.0/16"
            ))?;
            self.ctl(&format!("network attach-gateway net{number}"))?;
            self.ctl(&format!(
                "launch micro-container --name web{number} --network net{number} --wait running"
            ))?;
        }
        let mut stream = Command::new("curl");
        stream.args([
            "--silent",
            "--noproxy",
            "*",
            "--cacert",
            &self.file("wildcard.pem"),
            &format!("https://{NAME}/stream"),
        ]);
        let stream = stream.stdout(std::process::Stdio::piped()).spawn()?;
        let per_network = MANY.div_ceil(NETWORKS);
        self.publish("web0", labels("first".to_owned(), FEW), true)?;
        let few = self.publish("web0", labels("few".to_owned(), TIMED_NAMES), true)?;
        self.publish(
            "web0",
            labels("more".to_owned(), per_network - FEW - TIMED_NAMES),
            false,
        )?;
        for number in 1..NETWORKS {
            self.publish(
                &format!("web{number}"),
                labels(format!("more{number}"), per_network),
                false,
            )?;
        }
        self.publish("web0", labels("settled".to_owned(), 1), true)?;
        let many = self.publish("web0", labels("many".to_owned(), TIMED_NAMES), true)?;
        self.cloud.ssh("web0", &["touch go"])?;
        ensure!(
            stream.wait_with_output()?.stdout == b"first\nsecond\n",
            "a connection was broken"
        );
        let measurement = Measurement::against(
            &format!("publishing a name among {MANY}"),
            "ms",
            &many,
            &format!("among {FEW}"),
            &few,
        )?;
        Ok(measurement.aim(Aim::AtMost(2.0)).note("until the proxy answers for it; a wildcard certificate; one stream stays open throughout"))
    }
}

fn requests_per_second(port: u16, seconds: u32) -> Result<f64> {
    let mut wrk = Command::new("wrk");
    wrk.args([
        "--threads=1",
        "--connections=32",
        &format!("--duration={seconds}s"),
        &format!("https://{NAME}:{port}/small"),
    ]);
    let report = nube_harness::run(&mut wrk)?.ok()?;
    ensure!(
        !report.contains("Socket errors") && !report.contains("Non-2xx"),
        "{report}"
    );
    let rate = report
        .lines()
        .find_map(|line| line.strip_prefix("Requests/sec:"));
    Ok(rate.with_context(|| report.clone())?.trim().parse()?)
}

/// Returns whether the proxy knows the name, which it then redirects to HTTPS.
fn is_served(proxy: &mut BufReader<TcpStream>, name: &str) -> Result<bool> {
    proxy
        .get_mut()
        .write_all(format!("HEAD / HTTP/1.1\r\nHost: {name}\r\n\r\n").as_bytes())?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(
            proxy.read_line(&mut head)? > 0,
            "the proxy has closed the connection"
        );
    }
    Ok(head.starts_with("HTTP/1.1 307 "))
}
