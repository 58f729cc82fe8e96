//! Measures EC2's `DescribeInstances` with a thousand instances, beside moto's server.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, ensure};
use nube_harness::{Aws, eventually};
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::endpoints::Endpoints;
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};
use crate::simulated;
use crate::tenant::{Tenant, launch_of};

const HOSTS: u32 = 8;
const LAUNCHES: usize = 10;
const PER_LAUNCH: u32 = 100;
const DESCRIBE: &str = "Action=DescribeInstances&Version=2016-11-15";

/// Stopped on drop.
struct Moto {
    server: Child,
    url: String,
}

impl Moto {
    fn start(aws: &Aws) -> Result<Self> {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let url = format!("http://127.0.0.1:{port}");
        let mut command = aws.command("moto", "moto_server")?;
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        command.env("AWS_ENDPOINT_URL", &url);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let server = command.spawn()?;
        Ok(Self { server, url })
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Sends both servers the same headers, which are signed for Nube. moto checks no signature.
struct Client {
    agent: Agent,
    headers: BTreeMap<String, String>,
}

impl Client {
    fn new(aws: &Aws) -> Result<Self> {
        let ca = Certificate::from_pem(&std::fs::read(&aws.settings["AWS_CA_BUNDLE"])?)?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::from([ca]));
        let config = Agent::config_builder().tls_config(tls.build());
        let mut sign = aws.command("moto", "python")?;
        let headers = nube_harness::run(sign.args(["signature.py", DESCRIBE]))?.ok()?;
        Ok(Self {
            agent: config
                .proxy(None)
                .http_status_as_error(false)
                .build()
                .into(),
            headers: serde_json::from_str(&headers)?,
        })
    }

    fn post(&self, url: &str, body: &str) -> Result<Vec<u8>> {
        let mut request = self.agent.post(url).header("accept-encoding", "identity");
        for (name, value) in self.headers.iter().filter(|(name, _)| *name != "host") {
            request = request.header(name.as_str(), value.as_str());
        }
        let mut reply = request.send(body)?;
        let bytes = reply
            .body_mut()
            .with_config()
            .limit(1 << 28)
            .read_to_vec()?;
        let is_ok = reply.status().is_success();
        ensure!(is_ok, "{url}: {}", String::from_utf8_lossy(&bytes));
        Ok(bytes)
    }

    /// Returns the time in ms, and the size of the answer in kB.
    fn describe(&self, url: &str) -> Result<(f64, usize)> {
        let begun = Instant::now();
        let answer = self.post(url, DESCRIBE)?;
        let ms = begun.elapsed().as_secs_f64() * 1e3;
        let count = str::from_utf8(&answer)?.matches("<instanceState>").count();
        ensure!(
            count == LAUNCHES * PER_LAUNCH as usize,
            "{url} lists {count} instances"
        );
        Ok((ms, answer.len() / 1000))
    }
}

pub async fn run(quick: bool) -> Result<Vec<Measurement>> {
    let install = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ec2-tools");
    nube_harness::run(Command::new(install).arg("--moto"))?.ok()?;
    let cloud = simulated::up(HOSTS)?;
    let aws = Aws::new(&cloud)?;
    let moto = Moto::start(&aws)?;
    let client = Client::new(&aws)?;
    eventually("moto answers", LIMIT, || client.post(&moto.url, DESCRIBE))?;
    let first = format!("127.0.0.1:{}", cloud.base_port());
    let channel = Endpoints::read(&cloud)?.connect(&first).await?;
    let launch = format!(
        "Action=RunInstances&Version=2016-11-15&ImageId=ami-12c6146b&InstanceType=t3.micro\
         &MinCount={PER_LAUNCH}&MaxCount={PER_LAUNCH}"
    );
    let tenant = Tenant::default_on(channel);
    for _ in 0..LAUNCHES {
        tenant.launch(launch_of(PER_LAUNCH, "", "")).await?;
        client.post(&moto.url, &launch)?;
    }
    tenant.settle().await?;

    // The first round warms both servers up.
    let nube = &aws.settings["AWS_ENDPOINT_URL"];
    let our_kb = client.describe(nube)?.1;
    let their_kb = client.describe(&moto.url)?.1;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..if quick { 5 } else { 21 } {
        ours.push(client.describe(nube)?.0);
        theirs.push(client.describe(&moto.url)?.0);
    }
    let name = "DescribeInstances, 1000 instances";
    let measurement = Measurement::beside(name, "ms", &ours, "moto", &theirs)?;
    let note = format!("{our_kb} kB over TLS from Nube, {their_kb} kB without TLS from moto");
    Ok(vec![measurement.aim(Aim::AtMost(0.1)).note(note)])
}
