//! `sleep` and `wake`, and the options for sleep that `launch` and `update` share.

use std::time::Duration;

use clap::Args;
use nube_client::Watch;
use nube_client::error::{Error, Result};
use nube_client::{Client, wait};
use nube_present::sleep::{parse_after, parse_hours};
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, Instance, InstanceState, SleepInstanceRequest, SleepPolicy,
};

use super::selection::Selection;
use crate::args::{parse_percent, parse_seconds};
use crate::commands::App;

// A doc comment here would replace the command's help in clap.
#[derive(Debug, Args)]
#[group(id = "sleep_policy")]
pub struct Policy {
    /// Sleep after this long without use, such as 15m, or `never`. A connection wakes it.
    #[arg(long, value_name = "DURATION", value_parser = parse_after)]
    sleep_after: Option<u32>,

    /// CPU use above this share of one vCPU keeps it awake. Default: 10.
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    sleep_cpu: Option<u32>,

    /// Only traffic to these ports wakes it or keeps it awake, as 22,8000-8100. Default: any.
    #[arg(long, value_name = "PORTS", alias = "wake-port")]
    wake_ports: Vec<String>,

    /// Only traffic from these addresses or ranges does, with commas. Default: any.
    #[arg(long, value_name = "RANGES")]
    wake_from: Vec<String>,

    /// Traffic does so only until it has been awake for this many hours in a UTC day. Default: 24.
    #[arg(long, value_name = "HOURS", value_parser = parse_hours)]
    wake_hours: Option<u32>,
}

impl Policy {
    /// Returns the options as the API takes them, or `None` if none is given.
    pub fn message(&self) -> Option<SleepPolicy> {
        let joined = |values: &[String]| (!values.is_empty()).then(|| values.join(","));
        let policy = SleepPolicy {
            after_seconds: self.sleep_after,
            cpu_percent: self.sleep_cpu,
            wake_ports: joined(&self.wake_ports),
            wake_sources: joined(&self.wake_from),
            wake_seconds_per_day: self.wake_hours,
        };
        (policy != SleepPolicy::default()).then_some(policy)
    }
}

#[derive(Debug, Args)]
pub struct Names {
    #[command(flatten)]
    selection: Selection,

    /// Stop waiting for the host after this long, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
    wait_timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// Put instances to sleep, until a connection wakes them.
    ///
    /// A VM's memory is saved and freed, and a container is frozen. Their processes continue when
    /// they wake. You pay for the seconds awake and for the saved memory.
    #[command(
        after_help = "Examples:\n  cloudctl sleep web\n  cloudctl update web --sleep-after 15m"
    )]
    Sleep {
        #[command(flatten)]
        names: Names,

        /// Traffic does not wake it; `wake`, `ssh`, `exec` and `console` do.
        #[arg(long)]
        until_woken: bool,
    },
    /// Wake sleeping instances.
    Wake(Names),
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let (names, sleep_until_woken) = match verb {
        Verb::Sleep { names, until_woken } => (names, Some(until_woken)),
        Verb::Wake(names) => (names, None),
    };
    let client = app.client()?;
    let change = |instance| send(&client, instance, sleep_until_woken);
    let targets = names.selection.targets(&client).await?;
    let mut changed = names.selection.change(&client, targets, change).await?;
    let client = &client;
    let wait = |instance: Instance| async move {
        let settled = outcome(client, &instance, sleep_until_woken.is_some());
        wait::limited(names.wait_timeout, instance.name.clone(), settled).await
    };
    changed.follow(wait).await?;
    super::instance::print_changed(app, changed)
}

/// Asks for sleep or, with `None`, to wake.
async fn send(
    client: &Client,
    instance: String,
    sleep_until_woken: Option<bool>,
) -> Result<Instance> {
    let request_id = client.request_id();
    match sleep_until_woken {
        Some(until_woken) => {
            let request = SleepInstanceRequest {
                request_id,
                instance,
                until_woken,
            };
            client.call("sleep", request).await
        }
        None => {
            let request = ChangeInstanceRequest {
                request_id,
                instance,
                force: false,
            };
            client.call("wake", rpc::WakeInstance(request)).await
        }
    }
}

/// Waits until the host has put the instance to sleep if `sleeps`, or else has woken it.
async fn outcome(client: &Client, requested: &Instance, sleeps: bool) -> Result<Instance> {
    let mut watch = Watch::new(client, &requested.id);
    loop {
        let current = watch.next().await?;
        let sleep = current.sleep.clone().unwrap_or_default();
        let problem = match current.state() {
            _ if current.revision < requested.revision => continue,
            _ if sleep.pending && !current.node_reachable => {
                "its host is unreachable, and gets the request when it is back"
            }
            _ if sleep.pending => continue,
            InstanceState::Running if sleep.problem.is_empty() || sleep.asleep == sleeps => {
                return Ok(current);
            }
            InstanceState::Running => &sleep.problem,
            _ => "it has stopped meanwhile",
        };
        return Err(Error::failed(format!("`{}`: {problem}", current.name))
            .hint(format!("`cloudctl why {}`", current.name)));
    }
}
