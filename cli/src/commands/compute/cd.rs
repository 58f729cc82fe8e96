//! `cd`: a VM's CD drives.

use std::time::Duration;

use clap::{Args, Subcommand};
use nube_client::error::{Error, Result};
use nube_client::instance::with_boot_state;
use nube_client::{Client, wait};
use nube_present::text::escape;
use nube_proto::v1::{BootFromCdRequest, EjectCdRequest, InsertCdRequest, Instance, InstanceState};
use nube_types::limits::CD_DRIVES;

use super::rescue::Boot;
use crate::args::parse_seconds;
use crate::commands::App;
use crate::complete;
use crate::output::progress::Progress;

/// Insert, eject and boot from ISO images in a VM's two CD drives.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  cloudctl image import virtio-win.iso
  cloudctl cd insert desktop virtio-win
  cloudctl cd eject desktop")]
pub enum Cd {
    /// Put an imported ISO image into a drive of a running or stopped VM.
    Insert {
        #[command(flatten)]
        vm: Vm,
        /// Name or id.
        #[arg(value_name = "IMAGE", add = complete::names("image"))]
        image: String,
        /// 1 or 2. A disc that is there is replaced [default: the first empty drive].
        #[arg(long, value_name = "NUMBER", value_parser = drive_parser())]
        drive: Option<u32>,
    },
    /// Take discs out, even if the guest is using them.
    Eject {
        #[command(flatten)]
        vm: Vm,
        /// 1 or 2 [default: both].
        #[arg(long, value_name = "NUMBER", value_parser = drive_parser())]
        drive: Option<u32>,
    },
    /// Start or reboot a VM from an inserted disc, once.
    Boot {
        #[command(flatten)]
        boot: Boot,
        /// 1 or 2 [default: the first drive with a disc].
        #[arg(long, value_name = "NUMBER", value_parser = drive_parser())]
        drive: Option<u32>,
    },
}

#[derive(Debug, Args)]
pub struct Vm {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    instance: String,
    /// Stop waiting for a running VM's host after this long, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "900")]
    wait_timeout: Duration,
}

fn drive_parser() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=CD_DRIVES as i64)
}

pub async fn run(app: &App, command: Cd) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    let (instance, timeout) = match command {
        Cd::Insert { vm, image, drive } => {
            let request = InsertCdRequest {
                request_id,
                instance: vm.instance,
                image,
                drive: drive.unwrap_or(0),
            };
            (client.call("insert CD", request).await?, vm.wait_timeout)
        }
        Cd::Eject { vm, drive } => {
            let request = EjectCdRequest {
                request_id,
                instance: vm.instance,
                drive: drive.unwrap_or(0),
            };
            (client.call("eject CD", request).await?, vm.wait_timeout)
        }
        Cd::Boot { boot, drive } => {
            let request = BootFromCdRequest {
                request_id,
                instance: boot.instance.clone(),
                drive: drive.unwrap_or(0),
                force: boot.force,
            };
            let instance = client.call("boot from CD", request).await?;
            return app.output.row(&boot.follow(&client, instance).await?);
        }
    };
    let instance = wait::limited(
        timeout,
        instance.name.clone(),
        wait_for_drives(&client, instance),
    )
    .await?;
    let line = |drive| {
        let disc = instance.cd_drives.iter().find(|disc| disc.drive == drive);
        format!(
            "drive {drive}: {}\n",
            escape(disc.map_or("empty", |disc| &disc.image_name))
        )
    };
    app.output
        .message(&instance, |_| (1..=CD_DRIVES as u32).map(line).collect())
}

/// Waits until a running VM's host has changed the discs. It fails if the host reports a problem.
async fn wait_for_drives(client: &Client, mut instance: Instance) -> Result<Instance> {
    let progress = Progress::new();
    let mut waiter = wait::Waiter::endless();
    let track = progress.track(&instance.name);
    track.doing("its host fetches and changes the disc");
    while instance.state() == InstanceState::Running
        && !instance.cd_drives_ready
        && waiter.again().await
    {
        if !instance.cd_problem.is_empty() {
            return Err(Error::failed(&instance.cd_problem).hint(format!(
                "the host keeps trying; see `cloudctl why {}`",
                instance.name
            )));
        }
        instance = with_boot_state(client, &instance.id).await?;
    }
    Ok(instance)
}
