//! One project's calls, for the benchmarks that fill a cluster.

use std::time::{Duration, Instant};

use anyhow::Context;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::network_service_client::NetworkServiceClient;
use nube_proto::v1::{
    CreateNetworkRequest, GetInstanceRequest, Instance, InstanceState, LaunchInstancesRequest,
    ListInstancesRequest, ListInstancesResponse,
};
use nube_types::limits::{INSTANCES_PER_LAUNCH_MAX, PAGE_SIZE_MAX};
use tonic::Request;
use tonic::transport::Channel;

use crate::launch::LIMIT;

#[derive(Clone)]
pub struct Tenant {
    pub channel: Channel,
    pub project: String,
}

/// A launch of `count` micro VMs. An empty `network` is the project's default one.
pub fn launch_of(count: u32, network: &str, zone: &str) -> LaunchInstancesRequest {
    LaunchInstancesRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        name: format!("b{:016x}", rand::random::<u64>()),
        image: "micro".to_owned(),
        count,
        network: network.to_owned(),
        zone: zone.to_owned(),
        ..LaunchInstancesRequest::default()
    }
}

impl Tenant {
    pub fn default_on(channel: Channel) -> Self {
        Self {
            channel,
            project: "default".to_owned(),
        }
    }

    fn request<T>(&self, message: T) -> anyhow::Result<Request<T>> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("x-nube-project", self.project.parse()?);
        Ok(request)
    }

    fn instances(&self) -> InstanceServiceClient<Channel> {
        InstanceServiceClient::new(self.channel.clone())
    }

    pub async fn create_network(&self, name: &str) -> anyhow::Result<()> {
        let request = self.request(CreateNetworkRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            name: name.to_owned(),
            cidr: "10.9.0.0/16".to_owned(),
            ..CreateNetworkRequest::default()
        })?;
        NetworkServiceClient::new(self.channel.clone())
            .create_network(request)
            .await?;
        Ok(())
    }

    pub async fn launch(&self, launch: LaunchInstancesRequest) -> anyhow::Result<Vec<Instance>> {
        let launched = self
            .instances()
            .launch_instances(self.request(launch)?)
            .await;
        Ok(launched.context("launch")?.into_inner().instances)
    }

    /// Launches one instance, and returns when it is running.
    pub async fn run(&self, launch: LaunchInstancesRequest) -> anyhow::Result<()> {
        let instance = self.launch(launch).await?.pop().context("no instance")?.id;
        let request = self.request(GetInstanceRequest {
            instance,
            ..GetInstanceRequest::default()
        })?;
        let mut changes = self.instances().watch_instance(request).await?.into_inner();
        while let Some(instance) = tokio::time::timeout(LIMIT, changes.message()).await?? {
            if instance.state() == InstanceState::Running {
                return Ok(());
            }
        }
        anyhow::bail!("the watch ended before the instance ran")
    }

    /// Launches `count` instances, a hundred at a time, and waits until all are running.
    pub async fn fill(&self, count: u32, network: &str, zone: &str) -> anyhow::Result<()> {
        for made in (0..count).step_by(INSTANCES_PER_LAUNCH_MAX as usize) {
            self.launch(launch_of(
                INSTANCES_PER_LAUNCH_MAX.min(count - made),
                network,
                zone,
            ))
            .await?;
        }
        self.settle().await.map(drop)
    }

    /// A `page_size` of 0 is the default one.
    pub async fn page(&self, token: &str, page_size: u32) -> anyhow::Result<ListInstancesResponse> {
        let request = self.request(ListInstancesRequest {
            page_token: token.to_owned(),
            page_size,
            ..ListInstancesRequest::default()
        })?;
        Ok(self
            .instances()
            .list_instances(request)
            .await
            .context("list")?
            .into_inner())
    }

    /// Waits until all instances are running, and returns the token of a page in the middle.
    pub async fn settle(&self) -> anyhow::Result<String> {
        let begun = Instant::now();
        let mut tokens = vec![String::new()];
        loop {
            let page = self
                .page(&tokens[tokens.len() - 1], PAGE_SIZE_MAX / 2)
                .await?;
            if let Some(late) = page
                .instances
                .iter()
                .find(|instance| instance.state() != InstanceState::Running)
            {
                anyhow::ensure!(begun.elapsed() < LIMIT, "not running: {late:?}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            } else if page.next_page_token.is_empty() {
                return Ok(tokens.swap_remove(tokens.len() / 2));
            } else {
                tokens.push(page.next_page_token);
            }
        }
    }
}
