//! `doctor --prove`: does on every host what a tenant would, and compares the guests' speed with the
//! hosts'. One small guest per host, the *anchor*, stays for the whole proof, so that others can reach
//! that host.

mod journey;
mod project;
mod speed;

use std::time::Duration;

use futures::StreamExt;
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::health::Check;
use nube_present::health::speed::AREA;
use nube_proto::v1::{AccessRole, Instance, Node, NodeState};
use nube_types::ability::{Abilities, Ability};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use self::journey::Journey;
use self::project::{Image, Project};
use super::launch::first_line;
use crate::commands::App;
use crate::commands::cluster::node;
use crate::output::progress::Progress;

/// More hosts at once would load the controllers and the network of a cluster in use.
const HOSTS_AT_ONCE: usize = 4;
/// The deletion of an earlier proof's project may wait for a host that is down.
const LEFTOVER_WAIT: Duration = Duration::from_secs(120);

/// A host that takes part.
struct Host {
    node: Node,
    /// `None` if the anchor has not started.
    anchor: Option<Instance>,
}

struct Proof<'a> {
    project: &'a Project,
    progress: Progress,
    /// A TCP server outside the cluster.
    probe: &'a (String, u16),
}

fn can_run(node: &Node, image: &Image) -> bool {
    let ability = match image.is_container {
        true => Ability::RunsContainers,
        false => Ability::RunsVms,
    };
    ability.is_among(Abilities::default(), &node.drivers)
}

fn failure(name: impl Into<String>, error: &Error) -> Check {
    let todo = error
        .next_step()
        .unwrap_or("correct that, and run this again");
    Check::fail(AREA, name, first_line(error), todo)
}

/// Runs the proof, and deletes its project also after an error or a signal. It fails only if a second
/// signal interrupts the deletion.
pub async fn check(
    app: &App,
    client: &Client,
    images: &[String],
    probe: &(String, u16),
) -> Result<Vec<Check>> {
    let project = match create_project(app, client).await {
        Ok(project) => project,
        Err(error) => return Ok(vec![failure("project", &error)]),
    };
    let proof = Proof {
        project: &project,
        progress: Progress::new(),
        probe,
    };
    let (interrupt, interrupted) = oneshot::channel();
    let prove_and_clean_up = async {
        let mut checks = Vec::new();
        let proven = tokio::select! {
            proven = proof.run(client, images, &mut checks) => proven,
            _ = interrupted => Err(Error::failed("it was interrupted").hint("run this again")),
        };
        checks.extend(proven.err().map(|error| failure("proof", &error)));
        let track = proof.progress.track(&project.name);
        track.doing("deleting");
        if let Err(error) = project.delete().await {
            let todo = delete_command(&project.name);
            checks.push(Check::fail(AREA, "clean-up", first_line(&error), todo));
        }
        track.done("deleted");
        checks
    };
    tokio::select! {
        checks = prove_and_clean_up => Ok(checks),
        () = two_signals(interrupt) => {
            let error = Error::failed("the proof's clean-up was interrupted");
            Err(error.hint(format!("`{}` finishes it", delete_command(&project.name))))
        }
    }
}

fn delete_command(project: &str) -> String {
    format!("cloudctl project delete {project} --with-contents")
}

/// Deletes the projects of earlier proofs, and returns a warning for each that stays.
async fn delete_leftovers(
    names: &[String],
    delete: impl AsyncFn(&str) -> Result<()>,
) -> Vec<Check> {
    let mut checks = Vec::new();
    for name in names {
        let cause = match tokio::time::timeout(LEFTOVER_WAIT, delete(name.as_str())).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => first_line(&error),
            Err(_late) => "its deletion has not ended".to_owned(),
        };
        let found = format!("the project of an earlier proof is left: {cause}");
        checks.push(Check::warn(AREA, name, found, delete_command(name)));
    }
    checks
}

async fn create_project(app: &App, client: &Client) -> Result<Project> {
    let me = crate::commands::identity::whoami::get(client).await?;
    if me.cell_role() != AccessRole::Admin {
        return Err(Error::failed("the proof needs the cluster role `admin`")
            .hint("run it as root on the first host"));
    }
    Project::create(app, client).await
}

/// Reports the first signal to `interrupt`, and returns at the second.
async fn two_signals(interrupt: oneshot::Sender<()>) {
    tokio::select! {
        () = wait_for(SignalKind::interrupt()) => {}
        () = wait_for(SignalKind::terminate()) => {}
        () = wait_for(SignalKind::hangup()) => {}
    }
    // The proof may have ended already.
    interrupt.send(()).ok();
    // A closed terminal sends SIGHUP more than once, which must not end the clean-up.
    tokio::select! {
        () = wait_for(SignalKind::interrupt()) => {}
        () = wait_for(SignalKind::terminate()) => {}
    }
}

async fn wait_for(kind: SignalKind) {
    match signal(kind) {
        Ok(mut signals) => drop(signals.recv().await),
        // The signal then ends the process, and the guests expire.
        Err(_) => std::future::pending().await,
    }
}

impl Proof<'_> {
    async fn run(
        &self,
        client: &Client,
        named_images: &[String],
        checks: &mut Vec<Check>,
    ) -> Result<()> {
        let leftovers = self.project.leftovers().await?;
        let delete = async |name: &str| self.project.delete_project(name).await;
        checks.extend(delete_leftovers(&leftovers, delete).await);

        let mut images = Vec::new();
        for name in project::image_names(named_images) {
            let track = self.progress.track(name);
            track.doing("fetching");
            match self.project.provide(name).await {
                Ok(image) => images.push(image),
                Err(error) => checks.push(failure(format!("image {name}"), &error)),
            }
            track.done("fetched");
        }

        let mut nodes = node::list_all(client).await?.nodes;
        nodes.retain(|node| {
            let takes_guests =
                node.state() == NodeState::Ready && !node.drained && node.impairment.is_empty();
            if !takes_guests {
                let todo = "see `cloudctl node list`, and run this again when it is ready";
                checks.push(Check::warn(
                    AREA,
                    &node.name,
                    "not tried: it takes no new guests",
                    todo,
                ));
            }
            takes_guests
        });
        if nodes.is_empty() {
            return Err(Error::failed("no host takes guests").hint("see `cloudctl node list`"));
        }
        let starts = nodes
            .into_iter()
            .map(|node| self.start_anchor(node, &images));
        let started: Vec<_> = futures::stream::iter(starts)
            .buffered(HOSTS_AT_ONCE)
            .collect()
            .await;
        let (hosts, failures): (Vec<Host>, Vec<Option<Check>>) = started.into_iter().unzip();
        checks.extend(failures.into_iter().flatten());

        // The speed is measured first and alone, so that other guests do not distort it.
        checks.extend(speed::check(self, client, &hosts).await);
        let per_host = (0..hosts.len()).map(|index| self.try_images(&hosts, index, &images));
        let mut per_host = futures::stream::iter(per_host).buffered(HOSTS_AT_ONCE);
        while let Some(host_checks) = per_host.next().await {
            checks.extend(host_checks);
        }
        Ok(())
    }

    async fn start_anchor(&self, node: Node, images: &[Image]) -> (Host, Option<Check>) {
        let name = format!("{}: anchor", node.name);
        let track = self.progress.track(&name);
        track.doing("booting");
        let started = match images
            .iter()
            .find(|image| image.is_builtin && can_run(&node, image))
        {
            Some(image) => self.project.launch(image, &node).await,
            None => {
                Err(Error::failed("no built-in image runs on it").hint("see `cloudctl node show`"))
            }
        };
        track.done("tried");
        let check = started
            .as_ref()
            .err()
            .map(|error| journey::warning_or_failure(name, error));
        let anchor = started.ok();
        (Host { node, anchor }, check)
    }

    /// Tries one image after the other, so that a host needs room for only a few guests.
    async fn try_images(&self, hosts: &[Host], index: usize, images: &[Image]) -> Vec<Check> {
        let home = &hosts[index];
        let mut checks = Vec::new();
        for image in images.iter().filter(|image| can_run(&home.node, image)) {
            let mut others = hosts[index + 1..].iter().chain(&hosts[..index]);
            let journey = Journey {
                proof: self,
                image,
                home,
                next: others.find(|other| other.anchor.is_some() && can_run(&other.node, image)),
            };
            checks.extend(journey.check().await);
        }
        checks
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[tokio::test]
    async fn a_leftover_that_cannot_be_deleted_is_only_a_warning() {
        let names = ["first", "deletable", "last"].map(str::to_owned);
        let delete = async |name: &str| match name {
            "deletable" => Ok(()),
            _ => Err(Error::failed("it is protected")),
        };
        let checks = delete_leftovers(&names, delete).await;
        let left = Vec::from_iter(checks.iter().map(|check| check.name.as_str()));
        assert_eq!(left, ["first", "last"]);
        assert!(checks[0].verdict == nube_present::health::Verdict::Warn);
        assert!(checks[0].found.ends_with("it is protected"));
    }
}
