//! `rescue` and `unrescue`: boot a VM into a rescue system, and back.

use std::time::Duration;

use clap::Args;
use nube_client::Client;
use nube_client::error::Result;
use nube_client::instance::PowerAction;
use nube_present::hardware;
use nube_present::text::escape;
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, DesiredState, Instance, InstanceState, LaunchInstancesResponse,
    RescueInstanceRequest,
};

use super::instance::args::Wait;
use super::{instance, launch};
use crate::args::parse_seconds;
use crate::commands::App;
use crate::complete;
use crate::output::progress::Progress;

/// Boot a VM into a small system, to repair its disks.
///
/// You log in as root, with the VM's SSH keys and at its address. Its own disk is /dev/vdb, and its
/// volumes follow. It is billed as usual, and stays in rescue until `cloudctl unrescue`.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl rescue web --force")]
pub struct Rescue {
    #[command(flatten)]
    pub boot: Boot,
    /// The rescue system [default: `rescue`, or else `micro`].
    #[arg(long, value_name = "IMAGE", add = complete::names("image"))]
    pub image: Option<String>,
}

/// End a rescue. A running VM reboots into its own system.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl unrescue web")]
pub struct Unrescue {
    #[command(flatten)]
    pub boot: Boot,
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct Boot {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,
    /// Cut the power of a running VM, instead of giving it 30 seconds to shut down.
    #[arg(long)]
    pub force: bool,
    /// Stop waiting after this long, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
    pub wait_timeout: Duration,
}

impl Boot {
    /// Waits until the VM runs, unless it is meant to stay stopped or has failed.
    pub async fn follow(&self, client: &Client, mut instance: Instance) -> Result<Instance> {
        if instance.desired_state() == DesiredState::Running
            && instance.state() != InstanceState::Failed
        {
            let progress = Progress::new();
            let track = progress.track(&instance.name);
            track.doing("booting");
            instance::settle(
                client,
                PowerAction::Start,
                std::slice::from_mut(&mut instance),
                self.wait_timeout,
            )
            .await?;
        }
        Ok(instance)
    }
}

pub async fn begin(app: &App, Rescue { boot, image }: Rescue) -> Result<()> {
    let client = app.client()?;
    let request = RescueInstanceRequest {
        request_id: client.request_id(),
        instance: boot.instance.clone(),
        image: image.unwrap_or_default(),
        force: boot.force,
    };
    let instance = client.call("rescue", request).await?;
    let instance = boot.follow(&client, instance).await?;
    hardware::notes(&instance).for_each(|note| eprintln!("{}", escape(&note)));
    let response = LaunchInstancesResponse {
        revision: instance.revision,
        instances: vec![instance],
        runway: None,
    };
    launch::follow_all(app, &client, response, Wait::Ssh, boot.wait_timeout).await
}

pub async fn end(app: &App, Unrescue { boot }: Unrescue) -> Result<()> {
    let client = app.client()?;
    let request = ChangeInstanceRequest {
        request_id: client.request_id(),
        instance: boot.instance.clone(),
        force: boot.force,
    };
    let instance = client
        .call("unrescue", rpc::UnrescueInstance(request))
        .await?;
    app.output.row(&boot.follow(&client, instance).await?)
}
