//! Launches an instance, watches it start, deletes it and prints the bill.

#[allow(dead_code, clippy::all)]
mod v1 {
    tonic::include_proto!("nube.v1");
}

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig};
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt;
use uuid::Uuid;

use v1::billing_service_client::BillingServiceClient;
use v1::instance_service_client::InstanceServiceClient;

const TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPTS: u32 = 7;

#[derive(serde::Deserialize)]
struct Credentials {
    endpoints: Vec<String>,
    token: String,
    ca: String,
}

/// Adds the access key to every call.
#[derive(Clone)]
struct Bearer(AsciiMetadataValue);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert("authorization", self.0.clone());
        Ok(request)
    }
}

type Connection = InterceptedService<Channel, Bearer>;

/// One connection for each controller. Each is opened at its first use.
struct Client(Vec<Connection>);

impl Client {
    fn new(file: &Credentials) -> Result<Self> {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&file.ca));
        let bearer = Bearer(format!("Bearer {}", file.token).parse()?);
        let mut connections = Vec::new();
        for endpoint in &file.endpoints {
            let channel = Channel::from_shared(format!("https://{endpoint}"))?
                .tls_config(tls.clone())?
                .connect_timeout(TIMEOUT)
                .timeout(TIMEOUT)
                .connect_lazy();
            connections.push(InterceptedService::new(channel, bearer.clone()));
        }
        Ok(Self(connections))
    }

    /// Retries temporary failures on the next controller. Every attempt sends the same request,
    /// including its id, so a mutation happens only once.
    async fn call<Q: Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(Connection, Q) -> Result<Response<A>, Status>,
    ) -> Result<A> {
        let mut last = anyhow!("the credentials have no endpoints");
        for (attempt, connection) in (0..ATTEMPTS).zip(self.0.iter().cycle()) {
            let status = match send(connection.clone(), request.clone()).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let info = status.get_details_error_info();
            let reason = info.map_or_else(|| format!("{:?}", status.code()), |info| info.reason);
            last = anyhow!("{reason}: {}", status.message());
            let delay = match status.code() {
                // tonic reports its own timeout as `Cancelled`.
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
                    Some(Duration::from_millis(100 << attempt))
                }
                _ => status
                    .get_details_retry_info()
                    .and_then(|retry_info| retry_info.retry_delay),
            };
            let Some(delay) = delay else { break };
            tokio::time::sleep(delay).await;
        }
        Err(last)
    }
}

async fn launch(client: &Client, image: &str, name: &str) -> Result<String> {
    let request = v1::LaunchInstancesRequest {
        request_id: Uuid::new_v4().to_string(),
        image: image.to_owned(),
        name: name.to_owned(),
        ..Default::default()
    };
    let launched = client.call(request, async |to, request| {
        InstanceServiceClient::new(to)
            .launch_instances(request)
            .await
    });
    let instance = launched.await?.instances.pop();
    Ok(instance.context("the response has no instance")?.id)
}

async fn wait_until_running(client: &Client, id: &str) -> Result<()> {
    let request = v1::GetInstanceRequest {
        instance: id.to_owned(),
        ..Default::default()
    };
    let watch = client.call(request, async |to, request| {
        InstanceServiceClient::new(to).watch_instance(request).await
    });
    let mut changes = watch.await?;
    while let Some(instance) = changes.message().await? {
        println!("{} {}", instance.name, instance.state().as_str_name());
        match instance.state() {
            v1::InstanceState::Running => return Ok(()),
            v1::InstanceState::Failed => bail!("{}", instance.reason),
            _ => {}
        }
    }
    bail!("the instance was deleted")
}

async fn delete(client: &Client, id: &str) -> Result<()> {
    let request = v1::ChangeInstanceRequest {
        request_id: Uuid::new_v4().to_string(),
        instance: id.to_owned(),
        ..Default::default()
    };
    let deleted = client.call(request, async |to, request| {
        InstanceServiceClient::new(to)
            .delete_instance(request)
            .await
    });
    deleted.await.map(drop)
}

async fn print_bill(client: &Client) -> Result<()> {
    let bill = client.call(v1::GetBillRequest::default(), async |to, request| {
        BillingServiceClient::new(to).get_bill(request).await
    });
    let bill = bill.await?;
    let print = |what: &str, nanos: i64| {
        println!("{what}: {:.9} {}", nanos as f64 / 1e9, bill.currency);
    };
    for line in &bill.lines {
        print(&line.resource_name, line.amount_nanos);
    }
    print("total", bill.total_nanos);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [file, image, name] = args.as_slice() else {
        bail!("usage: nube-example CREDENTIALS IMAGE NAME");
    };
    let text = std::fs::read_to_string(file).with_context(|| format!("reading {file}"))?;
    // The parser's full error would quote a line, which may hold the token.
    let credentials: Credentials =
        toml::from_str(&text).map_err(|error| anyhow!("{file}: {}", error.message()))?;
    let client = Client::new(&credentials)?;

    let id = launch(&client, image, name).await?;
    let started = wait_until_running(&client, &id).await;
    delete(&client, &id).await?;
    started?;
    print_bill(&client).await
}
