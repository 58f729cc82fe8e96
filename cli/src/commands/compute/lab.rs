//! The `lab` commands.

pub mod args;
mod source;

use std::collections::BTreeMap;
use std::time::Duration;

use nube_client::error::Result;
use nube_client::lab::StartResult;
use nube_client::{Client, wait};
use nube_present::lab::{plan_totals, settings};
use nube_proto::v1::{
    AllowNetworkAdminRequest, ApplyLabRequest, ControlLabRequest, DeleteLabRequest, GetLabRequest,
    GetLabSettingsRequest, Instance, InstanceState, Lab, LabAction, LabSettings, ListLabsRequest,
    MapLabImageRequest, PlanLabRequest,
};

use self::args::{Lab as Verb, Named, Up, Wait};
use crate::args::Confirm;
use crate::commands::App;
use crate::confirm;
use crate::output::progress::{Progress, warn};
use crate::output::table;

/// One attempt may take this long, because the controller paces the launches of the servers.
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
/// A command waits this long for a sleep, a wake, a stop or a deletion, which continues afterwards.
const CHANGE_WAIT: Duration = Duration::from_secs(120);

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = || client.request_id();
    match verb {
        Verb::Up(args) => up(app, &client, args).await,
        Verb::List => {
            let response = client.all("list labs", ListLabsRequest::default()).await?;
            app.output.list(&response, &response.labs)
        }
        Verb::Show(Named { lab }) => app.output.details(&get(&client, &lab).await?),
        Verb::Reset { lab, wait, confirm } => reset(app, &client, lab, &wait, confirm).await,
        Verb::Sleep(lab) => change(app, &client, lab, LabAction::Sleep).await,
        Verb::Wake(lab) => change(app, &client, lab, LabAction::Wake).await,
        Verb::Stop(lab) => change(app, &client, lab, LabAction::Stop).await,
        Verb::Delete { lab, confirm } => {
            let lab = get(&client, &lab.lab).await?;
            confirm::ask(
                confirm,
                &format!("lab {} with its servers and their disks", lab.name),
                &lab.name,
            )?;
            let request = DeleteLabRequest {
                request_id: request_id(),
                lab: lab.id.clone(),
            };
            let response = client.call("delete lab", request).await?;
            // The servers' names and quota are free only when the servers are gone.
            for (_, instance) in instances(&lab) {
                let deleted = wait::until(&client, instance, InstanceState::Deleted, |_| ());
                wait::limited(CHANGE_WAIT, instance.name.clone(), deleted).await?;
            }
            app.output
                .line(&response, &format!("deleted lab {}", lab.name))
        }
        Verb::Settings => print_settings(
            app,
            &client
                .call("show settings", GetLabSettingsRequest {})
                .await?,
        ),
        Verb::Allow { revoke } => {
            let request = AllowNetworkAdminRequest {
                request_id: request_id(),
                allowed: !revoke,
            };
            print_settings(app, &client.call("allow", request).await?)
        }
        Verb::MapImage { name, image } => {
            let request = MapLabImageRequest {
                request_id: request_id(),
                name,
                image: image.unwrap_or_default(),
            };
            print_settings(app, &client.call("map image", request).await?)
        }
    }
}

fn print_settings(app: &App, message: &LabSettings) -> Result<()> {
    app.output
        .message(message, |_| table::lines(settings(message)))
}

async fn get(client: &Client, lab: &str) -> Result<Lab> {
    let request = GetLabRequest {
        lab: lab.to_owned(),
    };
    client.call("show lab", request).await
}

async fn control(client: &Client, Named { lab }: Named, action: LabAction) -> Result<Lab> {
    let request = ControlLabRequest {
        request_id: client.request_id(),
        lab,
        action: action.into(),
    };
    client.slow(ATTEMPT_MAX).call("change lab", request).await
}

/// Returns the servers that have an instance, with their names in the lab.
fn instances(lab: &Lab) -> impl Iterator<Item = (&str, &Instance)> {
    lab.servers
        .iter()
        .filter_map(|server| Some((server.name.as_str(), server.instance.as_ref()?)))
}

async fn up(app: &App, client: &Client, args: Up) -> Result<()> {
    let mut spec = source::read(&args.path)?;
    spec.name = args.name.unwrap_or_default();
    spec.without_servers = args.without_servers;
    let request = PlanLabRequest {
        spec: Some(spec.clone()),
    };
    let plan = client.call("plan lab", request).await?;
    if args.dry_run || app.output.for_people() {
        app.output.message(&plan, |style| {
            format!(
                "{}\n\n{}",
                table::list(style, &plan.servers).trim_end(),
                table::lines(plan_totals(&plan))
            )
        })?;
    }
    if args.dry_run {
        return Ok(());
    }

    let request = ApplyLabRequest {
        request_id: client.request_id(),
        spec: Some(spec),
        only_if_new: false,
    };
    let lab = client
        .slow(ATTEMPT_MAX)
        .call("bring lab up", request)
        .await?;
    let new_servers = plan
        .servers
        .iter()
        .filter(|server| server.is_new)
        .map(|server| (server.name.as_str(), None));
    let lab = until_started(client, &lab, &new_servers.collect(), &args.wait).await?;
    let summary = nube_present::view::View::summary(&lab).text;
    app.output.line(
        &lab,
        &format!(
            "lab {0}: {summary}; `cloudctl lab show {0}` lists its servers",
            lab.name
        ),
    )
}

async fn reset(
    app: &App,
    client: &Client,
    named: Named,
    wait: &Wait,
    confirm: Confirm,
) -> Result<()> {
    let before = get(client, &named.lab).await?;
    confirm::ask(
        confirm,
        &format!("the disks of all servers of lab {}", before.name),
        &before.name,
    )?;
    let mut earlier_results = BTreeMap::new();
    for (name, instance) in instances(&before).filter(|_| !wait.no_wait) {
        // A log that cannot be read must not prevent the reset, which may be the repair.
        earlier_results.insert(
            name,
            StartResult::last(client, instance)
                .await
                .unwrap_or_default(),
        );
    }
    let lab = control(client, named, LabAction::Reset).await?;
    let starting = instances(&lab).map(|(name, _)| (name, earlier_results.remove(name).flatten()));
    app.output
        .details(&until_started(client, &lab, &starting.collect(), wait).await?)
}

/// Waits for the servers in `starting` and their start scripts, and returns the lab as it is then.
/// `starting` maps each name to the script's result on the earlier disk, which must not count.
async fn until_started(
    client: &Client,
    lab: &Lab,
    starting: &BTreeMap<&str, Option<StartResult>>,
    limits: &Wait,
) -> Result<Lab> {
    if limits.no_wait {
        return Ok(lab.clone());
    }
    let progress = Progress::new();
    let start = async |(name, instance): (&str, &Instance)| {
        let track = progress.track(name);
        track.doing("starting");
        let running = wait::until(client, instance, InstanceState::Running, |_| ());
        wait::limited(limits.wait_timeout, instance.name.clone(), running).await?;
        track.doing("running its start script");
        let status = match instance.has_user_data {
            true => StartResult::next(
                client,
                instance,
                starting[name].as_ref(),
                limits.wait_timeout,
            )
            .await?
            .map(|result| result.status),
            false => Some(0),
        };
        let log_hint = format!(
            "`cloudctl exec {} -- cat /var/log/startup.log` shows its output",
            instance.name
        );
        match status {
            Some(0) => track.done("ready"),
            Some(status) => warn(&format!(
                "the start script of {name} ended with status {status}; {log_hint}"
            )),
            None => warn(&format!(
                "the start script of {name} has not ended yet; {log_hint}"
            )),
        }
        Ok::<_, nube_client::error::Error>(())
    };
    let wanted = instances(lab).filter(|(name, instance)| {
        starting.contains_key(name)
            && instance.desired_state() == nube_proto::v1::DesiredState::Running
    });
    futures::future::try_join_all(wanted.map(start)).await?;
    get(client, &lab.id).await
}

/// Asks for a sleep, a wake or a stop, and waits until each server has followed.
async fn change(app: &App, client: &Client, named: Named, action: LabAction) -> Result<()> {
    let mut lab = control(client, named, action).await?;
    let has_followed = |instance: &Instance| match (action, instance.state()) {
        (_, InstanceState::Failed) => true,
        (LabAction::Stop, state) => state == InstanceState::Stopped,
        (LabAction::Sleep, state) => instance.is_asleep() || state != InstanceState::Running,
        // A server that the lab no longer has stays stopped.
        _ if instance.desired_state() != nube_proto::v1::DesiredState::Running => true,
        (_, state) => state == InstanceState::Running && !instance.is_asleep(),
    };
    let mut waiter = wait::Waiter::new(CHANGE_WAIT);
    loop {
        let Some((name, instance)) = instances(&lab).find(|(_, instance)| !has_followed(instance))
        else {
            return app.output.row(&lab);
        };
        if !waiter.again().await {
            let text = format!("{name} has not followed after {} s", CHANGE_WAIT.as_secs());
            return Err(nube_client::error::Error::failed(text)
                .hint(format!("`cloudctl show {}` says why", instance.name)));
        }
        lab = get(client, &lab.id).await?;
    }
}
