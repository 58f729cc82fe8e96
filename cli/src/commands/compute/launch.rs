//! `launch`: sends one request, then reports each instance's stages until it reaches the `--wait`
//! goal.
//!
//! ```text
//! placed on NODE ─► image ─► prepare ─► boot ─► running ─► ssh answers
//! ```

pub mod user_data;

use std::time::Duration;

use nube_client::error::{Error, Result};
use nube_client::instance::LAUNCH_ATTEMPT_MAX;
use nube_client::relaunch;
use nube_client::{Client, wait};
use nube_present::hardware::runs_windows;
use nube_present::resource::network::exposed_port;
use nube_present::text::{money, plural};
use nube_proto::v1::{
    DiskFormat, HostFailurePolicy, Image, Instance, InstanceKind, InstanceStage, InstanceState,
    IsolationClass, LaunchInstancesRequest, LaunchInstancesResponse, PlacementStrategy,
};
use serde_json::json;

use super::guest_access::tunnel;
use super::hardware;
use crate::commands::App;
use crate::commands::compute::instance::args::{
    Isolation, Kind, Launch, Restart, Strategy, Template, Wait,
};
use crate::commands::storage::image;
use crate::output::progress::{Progress, Track};

pub async fn run(app: &App, args: Launch) -> Result<()> {
    let client = app.client()?;
    let goal = args.wait;
    let timeout = args.wait_timeout;
    let name = args.template.image.clone().unwrap_or_default();
    let suggest = |error| image::catalog::suggest(&name, error);
    let source = args.backup.clone();
    let mut request = checked_request(&client, args).await.map_err(suggest)?;
    let request_id = |_: &str| client.request_id();
    let restored = match source {
        Some(source) => relaunch::prepare(&client, source, &mut request, request_id).await?,
        None => Vec::new(),
    };
    let answer = match client
        .slow(LAUNCH_ATTEMPT_MAX)
        .call("launch", request.clone())
        .await
    {
        Ok(answer) => answer,
        Err(error) if restored.is_empty() => return Err(suggest(error)),
        Err(error) => {
            let replace = "--type, --network and --security-group replace those of the backup";
            return Err(relaunch::undo(&client, restored, error.detail(replace), request_id).await);
        }
    };
    follow_all(app, &client, answer, goal, timeout).await
}

/// Waits until each new instance reaches `goal`, then prints them.
pub async fn follow_all(
    app: &App,
    client: &Client,
    mut answer: LaunchInstancesResponse,
    goal: Wait,
    timeout: Duration,
) -> Result<()> {
    let progress = Progress::new();
    let follow = answer.instances.iter().map(|instance| {
        let follow = follow(client, &progress, instance, goal);
        async {
            match wait::limited(timeout, instance.name.clone(), follow).await {
                Err(error) => Err(hardware::explain(client, &instance.id, error).await),
                done => done,
            }
        }
    });
    // Wait for all instances, so that one failure does not hide another.
    let outcomes = futures::future::join_all(follow).await;
    let mut failure = None;
    for (instance, outcome) in answer.instances.iter_mut().zip(outcomes) {
        match outcome {
            Ok(current) => *instance = current,
            Err(error) if failure.is_none() => failure = Some(error),
            Err(error) => eprint!("{}", error.render()),
        }
    }
    if let Some(error) = failure {
        return Err(error);
    }
    let image = launched_image(client, &answer).await;
    app.output.message(&answer, |style| {
        let table = crate::output::table::list(style, &answer.instances);
        table + &epilogue(&answer, &image)
    })
}

/// The image of the new instances. It only improves the hints, so an error gives an empty one.
async fn launched_image(client: &Client, answer: &LaunchInstancesResponse) -> Image {
    let Some(first) = answer.instances.first() else {
        return Image::default();
    };
    let image = image::get(client, first.image_id.clone()).await;
    image.unwrap_or_default()
}

/// Builds the request from the flags.
pub async fn checked_request(client: &Client, args: Launch) -> Result<LaunchInstancesRequest> {
    let strategy = match args.strategy {
        Strategy::Spread => PlacementStrategy::Spread,
        Strategy::Pack => PlacementStrategy::Pack,
    };
    let on_host_failure = args
        .host_failure
        .policy()
        .unwrap_or(HostFailurePolicy::Keep);
    Ok(LaunchInstancesRequest {
        request_id: client.request_id(),
        name: args.name.unwrap_or_default(),
        count: args.count,
        node: args.node.unwrap_or_default(),
        strategy: strategy as i32,
        if_revision: args.if_revision,
        on_host_failure: on_host_failure.into(),
        restore_delay_seconds: args.host_failure.delay_seconds(),
        start_priority: args.host_failure.start_priority.unwrap_or_default(),
        ip: args.ip.map(|ip| ip.to_string()).unwrap_or_default(),
        delete_protection: args.protect,
        expires_at_ms: args.expires.unwrap_or_default().at_ms,
        expires_in_seconds: args.expires.unwrap_or_default().in_seconds,
        boot_volume: args.boot_volume.unwrap_or_default(),
        volumes: args.volumes,
        expose: args.expose,
        publish_port: args.publish.unwrap_or_default(),
        publish_with_login: args.publish_login,
        resume_memory: args.resume,
        hardware: args.devices.message(),
        public_address: (args.public_address || args.no_public_address)
            .then_some(args.public_address),
        ..checked_template(client, *args.template).await?
    })
}

/// The part that scaling groups share, with the check that only the client can make.
pub async fn checked_template(client: &Client, args: Template) -> Result<LaunchInstancesRequest> {
    let has_settings = !args.env.is_empty() || !args.command.is_empty() || args.restart.is_some();
    let request = template(args)?;
    // A launch from a boot volume names no image.
    if !has_settings || request.image.is_empty() {
        return Ok(request);
    }
    let image = image::get(client, request.image.clone()).await?;
    if image.disk_format() != DiskFormat::Application {
        let text = format!("`{}` is a whole system, not an application", image.name);
        return Err(Error::usage(text)
            .hint("--env, --command and --restart are for applications; see --user-data"));
    }

    Ok(request)
}

fn template(args: Template) -> Result<LaunchInstancesRequest> {
    let user_data = match &args.user_data {
        Some(file) => user_data::read(file)?,
        None => settings(&args),
    };
    let isolation = match args.isolation {
        Isolation::Any => IsolationClass::Unspecified,
        Isolation::None => IsolationClass::None,
        Isolation::SharedKernel => IsolationClass::SharedKernel,
        Isolation::Hardware => IsolationClass::Hardware,
    };
    let accelerator = args.accelerator.as_deref().unwrap_or_default();
    let kind = match args.kind {
        None => InstanceKind::Unspecified,
        Some(Kind::Machine) => InstanceKind::Machine,
        Some(Kind::Container) => InstanceKind::Container,
    };
    Ok(LaunchInstancesRequest {
        image: args.image.unwrap_or_default(),
        instance_type: args.instance_type.unwrap_or_default(),
        ssh_keys: args.ssh_keys,
        user_data: user_data.into(),
        labels: args.labels.into_iter().flatten().collect(),
        zone: args.zone.unwrap_or_default(),
        isolation: isolation as i32,
        accelerator: accelerator.to_owned(),
        network: args.network.unwrap_or_default(),
        subnet: args.subnet.unwrap_or_default(),
        security_groups: args.security_groups,
        segments: args.segments,
        without_way_out: args.no_way_out,
        cold: args.cold,
        behavior: args.behavior.message(),
        sleep_policy: args.sleep.message(),
        new_volumes: args
            .new_volumes
            .into_iter()
            .map(|size_mib| nube_proto::v1::NewVolume {
                size_mib,
                delete_with_instance: true,
                ..Default::default()
            })
            .collect(),
        kind: kind.into(),
        disk_mib: args.disk.unwrap_or_default(),
        ..LaunchInstancesRequest::default()
    })
}

/// An application's settings are sent as JSON in the user-data field.
fn settings(args: &Template) -> Vec<u8> {
    if args.env.is_empty() && args.command.is_empty() && args.restart.is_none() {
        return Vec::new();
    }
    let restart = match args.restart {
        None | Some(Restart::No) => "no",
        Some(Restart::OnFailure) => "on-failure",
        Some(Restart::Always) => "always",
    };
    let settings = json!({ "env": args.env, "command": args.command, "restart": restart });
    settings.to_string().into_bytes()
}

/// Reports one instance's stages until it reaches `goal`, and returns its newest state.
async fn follow(
    client: &Client,
    progress: &Progress,
    instance: &Instance,
    goal: Wait,
) -> Result<Instance> {
    let track = progress.track(&instance.name);
    let mut stages = Stages::new(&track);
    stages.observe(instance);
    if goal == Wait::None {
        return Ok(instance.clone());
    }
    let running = InstanceState::Running;
    let current = wait::until(client, instance, running, |now| stages.observe(now)).await?;
    if goal == Wait::Ssh && runs_windows(&current) {
        track.done("not waiting for ssh, which Windows lacks by default");
    } else if goal == Wait::Ssh && current.kind() != InstanceKind::Application {
        track.doing("waiting for ssh");
        tokio::select! {
            answer = tunnel::wait_for_ssh(client, &current, &track) => answer?,
            error = wait::while_running(client, &current) => return Err(error),
        }
        track.done("ssh answers");
    }
    Ok(current)
}

/// Reports each stage once, in order. Short stages may be skipped, because a watch delivers only
/// the newest state.
struct Stages<'a> {
    track: &'a Track<'a>,
    placed: bool,
    reached: InstanceStage,
}

impl<'a> Stages<'a> {
    fn new(track: &'a Track<'a>) -> Self {
        Self {
            track,
            placed: false,
            reached: InstanceStage::Unspecified,
        }
    }

    fn observe(&mut self, current: &Instance) {
        if !self.placed && !current.node_name.is_empty() {
            self.placed = true;
            self.track.done(&format!("placed on {}", current.node_name));
            self.track.doing("the host prepares it");
        }
        let stage = stage_of(current);
        if (stage as i32) <= (self.reached as i32) {
            return;
        }
        self.reached = stage;
        match stage {
            InstanceStage::Unspecified => {}
            InstanceStage::Image => self.track.done("image"),
            InstanceStage::Prepare => self.track.done("prepare"),
            InstanceStage::Boot => self.track.done("boot"),
            InstanceStage::Running => self.track.done("running"),
            InstanceStage::Paused => self.track.done("paused: its host's disk is full"),
            InstanceStage::Continued => self.track.done("running, instant start"),
        }
    }
}

fn stage_of(current: &Instance) -> InstanceStage {
    match current.state() {
        InstanceState::Running => InstanceStage::Running.max(current.stage()),
        InstanceState::Starting => current.stage(),
        _ => InstanceStage::Unspecified,
    }
}

/// The next command to run and the price.
fn epilogue(answer: &LaunchInstancesResponse, image: &Image) -> String {
    let Some(first) = answer.instances.first() else {
        return String::new();
    };
    let sum = |total: i64, instance: &Instance| total.saturating_add(instance.price_nanos_per_hour);
    let price = money(answer.instances.iter().fold(0, sum), 4);
    let count = plural(answer.instances.len(), "instance");
    let currency = &first.currency;
    let log_in = match first.kind() {
        InstanceKind::Application => format!("output: cloudctl logs {} -f\n", first.name),
        _ if runs_windows(first) => format!(
            "log in: cloudctl screen {0}, cloudctl password {0}\n",
            first.name
        ),
        _ if image.disk_format() == DiskFormat::Cd => {
            format!("screen: cloudctl screen {}\n", first.name)
        }
        _ => format!("log in: cloudctl ssh {}\n", first.name),
    };
    let ports = match &image.exposed_ports[..] {
        [] => String::new(),
        ports => format!(
            "ports:  {}; `cloudctl security-group add-rule` lets others reach them\n",
            ports.join(", ")
        ),
    };
    let mut text =
        format!("{log_in}{ports}price:  {price} {currency} per hour for {count}, while running\n");
    let stopped_nanos_per_hour = answer
        .instances
        .iter()
        .map(|instance| instance.always_nanos_per_hour)
        .fold(0, i64::saturating_add);
    if stopped_nanos_per_hour > 0 {
        text += &format!(
            "        {} {currency} of that also while stopped\n",
            money(stopped_nanos_per_hour, 4)
        );
    }
    for exposed in answer
        .instances
        .iter()
        .flat_map(|instance| &instance.exposed_ports)
    {
        let public = exposed_port::public(exposed);
        let port = exposed_port::port(exposed);
        let price = money(exposed.price_nanos_per_hour, 4);
        text += &format!(
            "public: {public} for {port} of {}, {price} {currency} per hour\n",
            exposed.target_name
        );
    }
    for published in answer
        .instances
        .iter()
        .flat_map(|instance| &instance.published_names)
    {
        text += &format!("web:    {}\n", published.url);
    }
    if let Some(runway) = &answer.runway {
        text += &format!("funds:  {}\n", nube_present::budget::runway(runway));
    }
    // Escape each line: names from the server must not control the terminal.
    let lines = text.lines().map(nube_present::text::escape);
    lines.fold(String::new(), |text, line| text + &line + "\n")
}

#[cfg(test)]
mod test {
    use super::super::instance::test::sample;
    use super::*;

    #[test]
    fn the_epilogue_shows_the_login_command_and_the_price() {
        let one = sample("web-1", InstanceState::Running);
        let answer = LaunchInstancesResponse {
            instances: vec![one.clone(), one],
            revision: 7,
            runway: None,
        };
        assert_eq!(
            epilogue(&answer, &Image::default()),
            "log in: cloudctl ssh web-1\n\
             price:  0.0040 USD per hour for 2 instances, while running\n"
        );
        let disc = Image {
            disk_format: DiskFormat::Cd.into(),
            ..Image::default()
        };
        assert!(epilogue(&answer, &disc).starts_with("screen: cloudctl screen web-1\n"));
        let exposed_ports = vec!["80/tcp".to_owned(), "53/udp".to_owned()];
        let told = epilogue(
            &answer,
            &Image {
                exposed_ports,
                ..Image::default()
            },
        );
        assert!(told.contains("\nports:  80/tcp, 53/udp; "), "{told}");
    }

    #[test]
    fn a_boot_volume_takes_the_place_of_the_image() {
        use clap::Parser;
        let parses = |line: &str| {
            let words = ["cloudctl", "launch"].into_iter().chain(line.split(' '));
            crate::args::Cli::try_parse_from(words).is_ok()
        };
        assert!(parses("--boot-volume root --volume a --volume b:/srv"));
        assert!(!parses("micro --boot-volume root"));
        assert!(!parses("--volume a"));
        assert!(!parses("micro --volume a:srv"));
        assert!(parses("--backup nightly --name web"));
        assert!(!parses("--backup nightly") && !parses("micro --backup nightly --name web"));
    }

    #[test]
    fn stages_never_go_back() {
        let progress = Progress::new();
        let track = progress.track("web");
        let mut stages = Stages::new(&track);
        let mut now = sample("web", InstanceState::Starting);
        now.stage = InstanceStage::Boot as i32;
        stages.observe(&now);
        now.stage = InstanceStage::Image as i32;
        stages.observe(&now);
        assert_eq!(stages.reached, InstanceStage::Boot);
        stages.observe(&sample("web", InstanceState::Running));
        assert_eq!(stages.reached, InstanceStage::Running);
    }
}
