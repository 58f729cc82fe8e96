//! Noisy neighbor test. One tenant exhausts each per-caller limit in turn. Meanwhile another tenant
//! authenticates, launches, backs up and reads its bill and logs, and an operator reads the cluster
//! status, each over a new connection. The first tenant pays for what it holds.
//!
//! Latencies are printed but not checked: a starved caller gets an error or no response at all.

use std::any::Any;
use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size, micro_image};
use nube_proto::v1;
use nube_proto::v1::access_key_service_client::AccessKeyServiceClient;
use nube_proto::v1::billing_service_client::BillingServiceClient;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::event_service_client::EventServiceClient;
use nube_proto::v1::image_service_client::ImageServiceClient;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::network_service_client::NetworkServiceClient;
use nube_proto::v1::watch_service_client::WatchServiceClient;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// Generous enough for a loaded host, since a starved caller would wait forever.
const SERVED: Duration = Duration::from_secs(60);
/// Concurrent calls of the greedy tenant.
const AT_ONCE: usize = 64;

/// A shared resource and the controller's per-caller limit on it.
struct Pool {
    what: &'static str,
    share: &'static str,
    /// How many times the greedy tenant tries to acquire it.
    tries: usize,
}

const POOLS: [Pool; 8] = [
    Pool {
        what: "connections",
        share: "1,024 of 16,384",
        tries: 1_200,
    },
    Pool {
        what: "watch streams",
        share: "a ninth of 10,000",
        tries: 1_300,
    },
    Pool {
        what: "uploads",
        share: "4 of 64",
        tries: 80,
    },
    Pool {
        what: "image bytes",
        share: "the project's quota",
        tries: 40,
    },
    Pool {
        what: "streams to guests",
        share: "a ninth of 1,000",
        tries: 300,
    },
    Pool {
        what: "bill verifications",
        share: "one replay for all",
        tries: 64,
    },
    Pool {
        what: "changes, events",
        share: "its own history",
        tries: 3_000,
    },
    Pool {
        what: REQUESTS,
        share: "1,000, then 100 a second",
        tries: 10_000,
    },
];

/// The one pool for which the greedy tenant ignores refusals and retry delays.
const REQUESTS: &str = "requests";

/// A handle that holds the resource, or a refusal.
type Taken = Result<Box<dyn Any + Send>, Status>;

fn held(thing: impl Any + Send) -> Taken {
    Ok(Box::new(thing))
}

/// Creates a project with one member and one instance, and returns the member's client.
fn tenant(cloud: &Cloud, name: &str) -> anyhow::Result<Api> {
    let place = ["--project", name];
    let image = micro_image()?;
    cloud.ctl(&["project", "create", name])?;
    cloud.ctl(&["principal", "create", name])?;
    cloud.ctl(&[&["principal", "role", name, "member"][..], &place].concat())?;
    let image = image.to_str().context("a UTF-8 path")?;
    cloud.ctl(&[&place[..], &["image", "import", image]].concat())?;
    cloud.ctl(&[&place[..], &["launch", "micro", "--name", "own"]].concat())?;
    let create = ["access-key", "create", "--role", "member", "--principal"];
    let key = cloud.json(&[&create[..], &[name], &place].concat())?;
    let token = key["token"].as_str().context("a token")?;
    Ok(Api::outsider(cloud)?.with_token(token))
}

/// Makes one attempt to acquire the resource.
async fn take(pool: &Pool, api: &Api, channel: Channel, number: usize) -> anyhow::Result<Taken> {
    let image_file = |size_bytes| {
        let sha256 = format!("{number:064x}");
        let blob = v1::Blob { sha256, size_bytes };
        let first = v1::upload_blob_request::Message::Blob(blob);
        futures::stream::iter([v1::UploadBlobRequest {
            message: Some(first),
        }])
    };
    Ok(match pool.what {
        "connections" => {
            // The first request attributes the connection to the caller.
            let own = api.connect(0).await?;
            let request = api.request(v1::WhoAmIRequest {})?;
            let mut client = AccessKeyServiceClient::new(own.clone());
            client.who_am_i(request).await.and_then(|_| held(own))
        }
        "watch streams" => {
            let request = api.request(v1::WatchRequest::default())?;
            let watch = WatchServiceClient::new(channel).watch(request).await;
            watch.and_then(|watch| held(watch.into_inner()))
        }
        "uploads" => {
            // Announced, and never sent.
            let parts = image_file(1 << 20).chain(futures::stream::pending());
            let request = api.request(parts)?;
            let upload = async move { ImageServiceClient::new(channel).upload_blob(request).await };
            let mut upload = tokio::spawn(upload);
            match tokio::time::timeout(Duration::from_secs(2), &mut upload).await {
                Ok(ended) => ended?.and_then(held),
                Err(_) => held(ends(upload)),
            }
        }
        "image bytes" => {
            // The quota stays reserved although the bytes never arrive.
            let request = api.request(image_file(1 << 30))?;
            let upload = ImageServiceClient::new(channel).upload_blob(request).await;
            match upload {
                Err(status) if status.code() == Code::ResourceExhausted => Err(status),
                _ => held(()),
            }
        }
        "streams to guests" => {
            let open = v1::TunnelOpen {
                instance: "own".to_owned(),
                // Nothing listens on this port.
                port: 9,
                wait_ms: 600_000,
                ..Default::default()
            };
            let open = v1::TunnelRequest {
                message: Some(v1::tunnel_request::Message::Open(open)),
            };
            let parts = futures::stream::iter([open]).chain(futures::stream::pending());
            let request = api.request(parts)?;
            let tunnel = async move {
                InstanceServiceClient::new(channel)
                    .open_tunnel(request)
                    .await
            };
            let mut tunnel = tokio::spawn(tunnel);
            match tokio::time::timeout(Duration::from_secs(2), &mut tunnel).await {
                Ok(ended) => ended?.and_then(held),
                Err(_) => held(ends(tunnel)),
            }
        }
        REQUESTS => {
            let request = api.request(v1::WhoAmIRequest {})?;
            let mut client = AccessKeyServiceClient::new(channel);
            client.who_am_i(request).await.and_then(held)
        }
        "bill verifications" => {
            let request = api.request(v1::VerifyBillRequest {})?;
            let mut client = BillingServiceClient::new(channel);
            client.verify_bill(request).await.and_then(held)
        }
        _ => {
            let change = v1::SetInternetGatewayRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                network: "default".to_owned(),
                attached: number.is_multiple_of(2),
            };
            let request = api.request(change)?;
            let mut client = NetworkServiceClient::new(channel);
            client.set_internet_gateway(request).await.and_then(held)
        }
    })
}

/// Retries a rate-limited call after the delay in its `RetryInfo`.
async fn take_slowly(
    pool: &Pool,
    api: &Api,
    channel: Channel,
    number: usize,
) -> anyhow::Result<Taken> {
    loop {
        let taken = take(pool, api, channel.clone(), number).await?;
        let refused = taken.as_ref().err();
        let info = refused.and_then(StatusExt::get_details_retry_info);
        match info.and_then(|info| info.retry_delay) {
            Some(wait) if pool.what != REQUESTS => tokio::time::sleep(wait).await,
            _ => return Ok(taken),
        }
    }
}

/// Returns a guard that aborts the task on drop.
fn ends<T: Send + 'static>(task: tokio::task::JoinHandle<T>) -> impl Any + Send {
    struct Ends(tokio::task::AbortHandle);
    impl Drop for Ends {
        fn drop(&mut self) {
            self.0.abort();
        }
    }
    Ends(task.abort_handle())
}

/// Acquires the resource until it is refused or `pool.tries` is reached.
async fn take_all(pool: &Pool, api: &Api) -> anyhow::Result<Vec<Box<dyn Any + Send>>> {
    // One connection has 1,024 streams.
    let channels = [api.connect(0).await?, api.connect(0).await?];
    let mut taken = Vec::new();
    let mut under_way = FuturesUnordered::new();
    let mut next = 0;
    let mut refused = 0;
    loop {
        let goes_on = refused < AT_ONCE || pool.what == REQUESTS;
        while next < pool.tries && under_way.len() < AT_ONCE && goes_on {
            let channel = channels[next % 2].clone();
            under_way.push(take_slowly(pool, api, channel, next));
            next += 1;
        }
        match under_way.next().await {
            None => return Ok(taken),
            Some(Ok(Ok(thing))) => taken.push(thing),
            // A refused connection appears as a transport error.
            Some(Ok(Err(_)) | Err(_)) => refused += 1,
        }
    }
}

async fn timed<T>(
    what: &str,
    call: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let answer = tokio::time::timeout(SERVED, call).await;
    let answer = answer.with_context(|| format!("{what}: not within {SERVED:?}"))?;
    answer.with_context(|| what.to_owned())?;
    Ok(begun.elapsed())
}

/// Column heads for the other callers' latencies.
const STEPS: [&str; 7] = [
    "LOG IN",
    "LAUNCH",
    "AUDIT",
    "GUEST'S LOG",
    "OPERATOR",
    "BACKUP",
    "BILL",
];

/// Runs `cloudctl` in a project, beside other futures.
async fn ctl(cloud: &Cloud, project: &str, line: &str) -> anyhow::Result<String> {
    let line = format!("--project {project} {line}");
    let mut command = cloud.command(&Vec::from_iter(line.split(' ')))?;
    tokio::task::spawn_blocking(move || nube_harness::run(&mut command)?.ok()).await?
}

async fn others(
    cloud: &Cloud,
    quiet: &Api,
    operator: &Api,
    round: usize,
) -> anyhow::Result<Vec<Duration>> {
    let name = format!("vm-{round}");
    let log_in = async {
        let request = quiet.request(v1::WhoAmIRequest {})?;
        let mut client = AccessKeyServiceClient::new(quiet.connect(0).await?);
        Ok(client.who_am_i(request).await?)
    };
    let launch = async {
        let request = quiet.request(v1::LaunchInstancesRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            name: name.clone(),
            image: "micro".to_owned(),
            ..v1::LaunchInstancesRequest::default()
        })?;
        let mut client = InstanceServiceClient::new(quiet.connect(0).await?);
        client.launch_instances(request).await?;
        let request = quiet.request(v1::ChangeInstanceRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            instance: name.clone(),
            ..v1::ChangeInstanceRequest::default()
        })?;
        Ok(client.delete_instance(request).await?)
    };
    let audit = async {
        let request = quiet.request(v1::ListEventsRequest::default())?;
        let mut client = EventServiceClient::new(quiet.connect(0).await?);
        let events = client.list_events(request).await?.into_inner().events;
        let first = events.iter().any(|event| event.action == "project.create");
        anyhow::ensure!(first, "the quiet tenant's first event was evicted");
        Ok(())
    };
    let log = async {
        let request = quiet.request(v1::ReadSerialLogRequest {
            instance: "own".to_owned(),
            ..v1::ReadSerialLogRequest::default()
        })?;
        let mut client = InstanceServiceClient::new(quiet.connect(0).await?);
        let mut log = client.read_serial_log(request).await?.into_inner();
        log.message().await?.context("the serial log is empty")
    };
    let look = async {
        let request = operator.request(v1::GetClusterRequest::default())?;
        let mut client = ClusterServiceClient::new(operator.connect(0).await?);
        Ok(client.get_cluster(request).await?)
    };
    Ok(vec![
        timed(STEPS[0], log_in).await?,
        timed(STEPS[1], launch).await?,
        timed(STEPS[2], audit).await?,
        timed(STEPS[3], log).await?,
        timed(STEPS[4], look).await?,
        timed(STEPS[5], ctl(cloud, "quiet", "backup create own")).await?,
        timed(STEPS[6], ctl(cloud, "quiet", "bill")).await?,
    ])
}

/// Fills the queues for starts, builds, copies and backups, and keeps a file of a deleted image.
async fn hoard(cloud: &Cloud) -> anyhow::Result<()> {
    let greedy = async |line: &str| ctl(cloud, "greedy", line).await;
    let image = nube_harness::image("micro-container")?;
    greedy(&format!("image import {}", image.display())).await?;
    greedy("launch micro-container --name box --count 16 --wait running").await?;
    let file = cloud.scratch().join("large.raw");
    std::fs::write(&file, vec![7; 32 << 20])?;
    greedy(&format!(
        "image import {} --user root --format raw --firmware bios",
        file.display()
    ))
    .await?;
    greedy("volume create hoard --image large --data-only").await?;
    greedy("image delete large").await?;
    for number in 1..=16 {
        greedy(&format!("backup create box-{number} --no-wait")).await?;
    }
    greedy("launch micro --name many --count 3").await.map(drop)
}

async fn everything_is_billed(cloud: &Cloud) -> anyhow::Result<()> {
    let count = |kind: &str, runs: &serde_json::Value| {
        let all = runs["intervals"].as_array().into_iter().flatten();
        let open = all.filter(|interval| interval["ended_at_ms"] == "0");
        open.filter(|interval| {
            interval["resource_id"]
                .as_str()
                .is_some_and(|id| id.starts_with(kind))
        })
        .count()
    };
    let billed = || {
        let runs = cloud.json(&["--project", "greedy", "bill", "usage"])?;
        let counts = ["i-", "vol-", "bak-", "kept-"].map(|kind| count(kind, &runs));
        anyhow::ensure!(counts == [20, 1, 16, 1], "{counts:?}: {runs:#}");
        Ok(())
    };
    tokio::task::block_in_place(|| nube_harness::eventually("all is billed", 5 * SERVED, billed))
}

fn millis(times: &[Duration]) -> Vec<String> {
    times
        .iter()
        .map(|time| format!("{} ms", time.as_millis()))
        .collect()
}

fn row(what: &str, share: &str, got: &str, waited: &[String]) {
    let waited: String = waited.iter().map(|text| format!("{text:>12}")).collect();
    println!("{what:<20}{share:<22}{got:>16}{waited}");
}

#[test]
#[ignore = "suite identity"]
fn a_greedy_tenant_does_not_starve_others() -> anyhow::Result<()> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&["--memory-mib-per-node", "6144", "--vcpus-per-node", "8"])?;
    cloud.ctl(&["node", "overcommit", "node-1", "--disk", "1000"])?;
    let greedy = tenant(&cloud, "greedy")?;
    let quiet = tenant(&cloud, "quiet")?;
    let operator = Api::operator(&cloud)?;
    row("POOL", "SHARE", "GREEDY ONE GOT", &STEPS.map(str::to_owned));
    tokio::runtime::Runtime::new()?.block_on(async {
        hoard(&cloud).await?;
        let waited = others(&cloud, &quiet, &operator, POOLS.len()).await?;
        row("starts, backups", "its turn", "", &millis(&waited));
        for (round, pool) in POOLS.iter().enumerate() {
            let taking = take_all(pool, &greedy);
            // These calls hold nothing after they return, so the other callers run concurrently.
            let lasts = !matches!(
                pool.what,
                "bill verifications" | "changes, events" | REQUESTS
            );
            let (taken, waited) = if lasts {
                let taken = taking.await?;
                let waited = others(&cloud, &quiet, &operator, round).await?;
                (taken, waited)
            } else {
                tokio::try_join!(taking, others(&cloud, &quiet, &operator, round))?
            };
            let got = format!("{} of {}", taken.len(), pool.tries);
            row(pool.what, pool.share, &got, &millis(&waited));
            let all = taken.len() == pool.tries && (lasts || pool.what == REQUESTS);
            anyhow::ensure!(!all, "{}: the limit was not enforced", pool.what);
        }
        everything_is_billed(&cloud).await?;
        cloud.verify_bill()
    })
}
