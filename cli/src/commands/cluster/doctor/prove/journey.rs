//! Takes one guest through a server's life. Only a failed boot or login ends that early, because
//! all later steps need them.

use nube_client::error::{Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_os::firewall::{FORWARDING, WIREGUARD_PORT};
use nube_present::health::Check;
use nube_present::health::speed::AREA;
use nube_proto::v1::Instance;

use super::project::Image;
use super::{Host, Proof, failure, first_line};

/// A vendor's SSH server may answer before cloud-init has installed the key.
const LOGIN_MAX: std::time::Duration = std::time::Duration::from_secs(180);

pub struct Journey<'a> {
    pub proof: &'a Proof<'a>,
    pub image: &'a Image,
    pub home: &'a Host,
    /// The host that the guest connects to and then moves to, if there is a suitable one.
    pub next: Option<&'a Host>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Login,
    Internet,
    Reach(&'a Host),
    Sleep,
    Move(&'a Host),
    Restore,
}

impl Step<'_> {
    fn words(self) -> String {
        match self {
            Self::Login => "logs in".to_owned(),
            Self::Internet => "reaches the internet".to_owned(),
            Self::Reach(host) => format!("reaches {}", host.node.name),
            Self::Sleep => "sleeps".to_owned(),
            Self::Move(_) => "moves".to_owned(),
            Self::Restore => "is restored".to_owned(),
        }
    }
}

/// Turns an error into a check. A full host is only a warning, since a cluster in use may have one.
pub fn warning_or_failure(name: String, error: &Error) -> Check {
    match error.exit() {
        Exit::NoCapacity => {
            let found = format!("not tried: {}", first_line(error));
            Check::warn(AREA, name, found, "run this again when the host has room")
        }
        _ => failure(name, error),
    }
}

/// Explains why the guests of two hosts that both reach the controllers cannot talk.
pub fn unreachable(from: &Host, to: &Host) -> Error {
    let (from, to) = (&from.node, &to.node);
    Error::failed(format!("guests on {} do not reach those on {}", from.name, to.name)).hint(format!(
        "allow {WIREGUARD_PORT}/udp between {} and {}, in the hosts' firewalls and in the provider's",
        from.overlay_address, to.overlay_address
    ))
}

impl Journey<'_> {
    pub async fn check(&self) -> Vec<Check> {
        let name = format!("{}: {}", self.home.node.name, self.image.name);
        let project = self.proof.project;
        let track = self.proof.progress.track(&name);
        track.doing("boots");
        let guest = match project.launch(self.image, &self.home.node).await {
            Ok(guest) => guest,
            Err(error) => {
                track.done("failed");
                return vec![warning_or_failure(name, &error)];
            }
        };
        let steps = [
            Some(Step::Login),
            Some(Step::Internet),
            self.next.map(Step::Reach),
            Some(Step::Sleep),
            self.next.map(Step::Move),
            Some(Step::Restore),
        ];
        let mut passed = vec!["boots".to_owned()];
        let mut checks = Vec::new();
        for step in steps.into_iter().flatten() {
            track.doing(&step.words());
            match self.take(step, &guest).await {
                Ok(()) => passed.push(step.words()),
                Err(error) => checks.push(warning_or_failure(
                    format!("{name} {}", step.words()),
                    &error,
                )),
            }
            if matches!(step, Step::Login) && !checks.is_empty() {
                break;
            }
        }
        checks.insert(0, Check::ok(AREA, &name, passed.join(", ")));
        let deleted = project
            .wait_for(&["delete", &guest.id, "--yes", "--wait"])
            .await;
        checks.extend(
            deleted
                .err()
                .map(|error| failure(format!("{name} is deleted"), &error)),
        );
        track.done("tried");
        checks
    }

    async fn take(&self, step: Step<'_>, guest: &Instance) -> Result<()> {
        let project = self.proof.project;
        match step {
            Step::Login => self.log_in(guest).await,
            Step::Internet => self.reach_internet(guest).await,
            Step::Reach(host) => self.reach(guest, host).await,
            Step::Sleep => {
                project.in_guest(guest, &["start_witness"]).await?;
                project.wait_for(&["sleep", &guest.id]).await?;
                self.require_memory(guest).await
            }
            Step::Move(host) => self.move_to(guest, host).await,
            Step::Restore => {
                project.in_guest(guest, &["write", "saved"]).await?;
                project.wait_for(&["backup", "create", &guest.id]).await?;
                project.in_guest(guest, &["write", "later"]).await?;
                project.wait_for(&["restore", &guest.id, "--yes"]).await?;
                self.log_in(guest).await?;
                self.require_data(guest, "saved").await
            }
        }
    }

    async fn log_in(&self, guest: &Instance) -> Result<()> {
        let mut waiter = Waiter::new(LOGIN_MAX);
        while let Err(error) = self.proof.project.in_guest(guest, &["true"]).await {
            if !waiter.again().await {
                let image = &self.image.name;
                return Err(error.hint(format!(
                    "`cloudctl doctor --launch --image {image}` tests the image"
                )));
            }
        }
        Ok(())
    }

    async fn reach_internet(&self, guest: &Instance) -> Result<()> {
        let (server, port) = self.proof.probe;
        let (project, host) = (self.proof.project, &self.home.node.name);
        let probe_hint = "or name a server that it should reach with --probe";
        let is_name = server.parse::<std::net::IpAddr>().is_err();
        if is_name && !project.succeeds(guest, &["resolves", server]).await {
            let error = Error::failed(format!("DNS does not resolve {server}"));
            return Err(error.hint(format!("check /etc/resolv.conf on {host}, {probe_hint}")));
        }
        if project
            .succeeds(guest, &["connects", server, &port.to_string()])
            .await
        {
            return Ok(());
        }
        let problems = &self.home.node.problems;
        let error = Error::failed(format!("no connection to {server}:{port}"));
        Err(match problems.iter().any(|problem| problem.check == FORWARDING) {
            true => error.hint(format!("a firewall on {host} drops forwarded packets; run the commands of the check `{FORWARDING}`")),
            false => error.hint(format!("check the firewall and the routes of {host}, {probe_hint}")),
        })
    }

    async fn reach(&self, guest: &Instance, host: &Host) -> Result<()> {
        let address = host.anchor.as_ref().map_or("", |anchor| &anchor.private_ip);
        match self
            .proof
            .project
            .succeeds(guest, &["connects", address, "22"])
            .await
        {
            true => Ok(()),
            false => Err(unreachable(self.home, host)),
        }
    }

    async fn move_to(&self, guest: &Instance, host: &Host) -> Result<()> {
        let project = self.proof.project;
        project.in_guest(guest, &["start_witness"]).await?;
        project.in_guest(guest, &["write", "moved"]).await?;
        project
            .wait_for(&["move", &guest.id, "--to", &host.node.id])
            .await?;
        if project.instance(&guest.id).await?.node_id != host.node.id {
            return Err(Error::failed("it has stayed on its host"));
        }
        self.require_data(guest, "moved").await?;
        // A container starts again after a move.
        match self.image.is_container {
            true => Ok(()),
            false => self.require_memory(guest).await,
        }
    }

    /// Calls a test of `guest.sh`, and reports `loss` if the test fails.
    async fn require(&self, guest: &Instance, call: &[&str], loss: &str) -> Result<()> {
        // A failed login must not be reported as lost memory or data.
        self.proof.project.in_guest(guest, &["true"]).await?;
        let result = self.proof.project.in_guest(guest, call).await;
        result.map_err(|_| {
            Error::failed(loss)
                .hint("report this, with the file of `cloudctl doctor --report FILE`")
        })
    }

    async fn require_memory(&self, guest: &Instance) -> Result<()> {
        self.require(guest, &["has_witness"], "its programs have ended")
            .await
    }

    async fn require_data(&self, guest: &Instance, text: &str) -> Result<()> {
        self.require(guest, &["has_written", text], "its file has other contents")
            .await
    }
}
