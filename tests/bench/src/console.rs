//! Measures the web console: the time of its instance list with a thousand and with ten thousand
//! instances, beside the API call for the same page, and the size of its script and style.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, eventually};
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::{Instance, ListInstancesRequest, ListInstancesResponse};
use tonic::transport::Channel;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::endpoints::Endpoints;
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};
use crate::simulated;
use crate::tenant::Tenant;

const HOSTS: u32 = 8;
/// Must equal the number of rows on a list page of the console.
const PAGE_SIZE: u32 = 50;
const PAGE_MS_MAX: f64 = 50.0;
const ASSETS_KB_MAX: f64 = 50.0;

/// A browser's connection to the first controller, logged in with an access key.
struct Session {
    agent: Agent,
    origin: String,
    cookie: String,
}

impl Session {
    fn open(cloud: &Cloud) -> Result<Self> {
        let file = cloud.scratch().join("viewer.token").display().to_string();
        cloud.ctl(&["principal", "create", "viewer"])?;
        cloud.ctl(&["principal", "role", "viewer", "viewer"])?;
        let create = ["access-key", "create", "--principal", "viewer"];
        cloud.ctl(&[&create[..], &["--role", "viewer", "--save", &file]].concat())?;
        let key = std::fs::read_to_string(file)?;
        let ca = Certificate::from_pem(&std::fs::read(cloud.dir().join("pki/ca.pem"))?)?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::from([ca]));
        let config = Agent::config_builder().tls_config(tls.build());
        let agent: Agent = config.proxy(None).max_redirects(0).build().into();
        let origin = format!("https://{}", cloud.console_address(1));
        let cookie = eventually("the login is accepted", LIMIT, || {
            let login = agent.post(format!("{origin}/login"));
            let login = login.header("origin", &origin);
            let reply = login.send_form([("_key", key.trim())])?;
            let cookie = reply.headers().get("set-cookie").context("no cookie")?;
            Ok(cookie.to_str()?.split(';').take(1).collect())
        })?;
        Ok(Self {
            agent,
            origin,
            cookie,
        })
    }

    /// The body as it was sent, which is compressed for scripts and styles.
    fn get(&self, path: &str) -> Result<Vec<u8>> {
        let request = self.agent.get(format!("{}{path}", self.origin));
        let request = request.header("cookie", &self.cookie);
        let mut reply = request.header("accept-encoding", "gzip").call()?;
        Ok(reply.body_mut().read_to_vec()?)
    }
}

pub async fn run(quick: bool) -> Result<Vec<Measurement>> {
    let cloud = simulated::up(HOSTS)?;
    let session = Session::open(&cloud)?;
    let first = format!("127.0.0.1:{}", cloud.base_port());
    let channel = Endpoints::read(&cloud)?.connect(&first).await?;
    let (large, rounds) = if quick { (4_000, 21) } else { (10_000, 41) };
    let mut made = 0;
    let mut measurements = vec![assets(&session)?];
    for size in [1_000, large] {
        Tenant::default_on(channel.clone())
            .fill(size - made, "", "")
            .await?;
        made = size;
        let last = last_instance(&channel).await?;
        for (what, search) in [
            ("first page", ""),
            ("search for the last", last.id.as_str()),
        ] {
            let name = format!("{what}, {size} instances");
            measurements.push(list_page(&session, &channel, &name, search, rounds).await?);
        }
    }
    Ok(measurements)
}

/// Everything that the list page loads, which leaves out the terminal.
fn assets(session: &Session) -> Result<Measurement> {
    let page = String::from_utf8(session.get("/instances")?)?;
    let is_code = |url: &&str| url.contains(".js?") || url.contains(".css?");
    let urls = page.split('"').filter(|it| it.starts_with("/assets/"));
    let sizes = urls.filter(is_code).map(|url| Ok(session.get(url)?.len()));
    let bytes = sizes.sum::<Result<usize>>()?;
    ensure!(bytes > 0, "the page has no script or style");
    let size = Measurement::alone("script and style, gzip", "kB", &[bytes as f64 / 1e3])?;
    Ok(size.aim(Aim::AtMost(ASSETS_KB_MAX)))
}

async fn list(channel: &Channel, search: &str, token: &str) -> Result<ListInstancesResponse> {
    let request = ListInstancesRequest {
        page_size: PAGE_SIZE,
        page_token: token.to_owned(),
        search: search.to_owned(),
        ..ListInstancesRequest::default()
    };
    let mut client = InstanceServiceClient::new(channel.clone());
    Ok(client.list_instances(request).await?.into_inner())
}

/// A search reaches it only after all others.
async fn last_instance(channel: &Channel) -> Result<Instance> {
    let mut token = String::new();
    let mut last = None;
    loop {
        let mut page = list(channel, "", &token).await?;
        (token, last) = (page.next_page_token, page.instances.pop().or(last));
        if token.is_empty() {
            return last.context("no instance");
        }
    }
}

async fn list_page(
    session: &Session,
    channel: &Channel,
    name: &str,
    search: &str,
    rounds: usize,
) -> Result<Measurement> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..rounds {
        let begun = Instant::now();
        let page = session.get(&format!("/instances?search={search}"))?;
        ours.push(begun.elapsed().as_secs_f64() * 1e3);
        let begun = Instant::now();
        let answer = list(channel, search, "").await?;
        theirs.push(begun.elapsed().as_secs_f64() * 1e3);
        let id = &answer.instances.first().context("an empty list")?.id;
        let is_shown = String::from_utf8(page)?.contains(&format!("/instances/{id}"));
        ensure!(is_shown, "the page does not link to {id}");
    }
    // The target is a time, so it is applied before there is a ratio.
    let alone = Measurement::alone(name, "ms", &ours)?.aim(Aim::AtMost(PAGE_MS_MAX));
    let measurement = Measurement {
        aim: alone.aim,
        met: alone.met,
        ..Measurement::beside(name, "ms", &ours, "ListInstances", &theirs)?
    };
    Ok(measurement.note("the target is in ms; timed by a client on loopback"))
}
