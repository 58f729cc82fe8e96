//! `cluster roll`: runs an operator's command for one machine after the other.
//!
//! ```text
//! check the quorum ─► hand over ─► empty ─► command ─► wait until healthy ─► bring back
//! ```
//!
//! A roll can be resumed: `record` remembers how far the operator's command got, and every other
//! step is safe to repeat.

mod claim;
mod machine;
mod record;

use std::time::Duration;

use clap::Args;
use nube_client::Client;
use nube_client::error::{Context, Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_present::text::{plural, shell_word};
use nube_proto::v1::{BeginMaintenanceRequest, Node};

use self::claim::Claim;
use self::machine::Machine;
use self::record::{Record, Turn};
use super::controllers::{Controllers, Quorum};
use super::operation::Wait;
use super::{cluster, maintenance, node};
use crate::args::parse_seconds;
use crate::commands::App;
use crate::complete;
use crate::output::progress::{Progress, warn};

/// In the operator's command, this stands for the machine's name.
const PLACEHOLDER: &str = "{}";
/// `ssh` exits with this code when its connection breaks.
const CONNECTION_BROKEN: i32 = 255;
const POLL: Duration = Duration::from_millis(500);
/// A controller that has just restarted needs a few seconds to catch up.
const QUORUM_WAIT: Duration = Duration::from_secs(20);
const RESUME_HINT: &str = "the roll has stopped; repeat the command to continue with this machine";

/// Run a command for each host in turn, with its servers out of the way.
///
/// For each host, this checks the quorum, does what `cloudctl node maintain` does, runs the command
/// on this machine, waits until the host is healthy, and brings its servers back. Machines with only a
/// controller get their turn too. It stops at the first failure. Repeat the command to resume.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl cluster roll --reboot -- ssh {} 'apt-get -y upgrade && reboot'
  cloudctl cluster roll --nube-only -- ssh {} systemctl try-restart cloud-controller cloud-agent")]
pub struct Roll {
    /// The command reboots the host: accept a broken connection, and wait for a new boot ID.
    #[arg(long)]
    pub reboot: bool,
    /// The command only restarts Nube's services, so the guests stay. This works on a cluster of 0.3.0.
    #[arg(long, conflicts_with_all = ["reboot", "cold", "stay"])]
    pub nube_only: bool,
    /// Stop running VMs for their moves.
    #[arg(long)]
    pub cold: bool,
    /// Let what cannot leave a host stay, and restart with it. A single host needs this.
    #[arg(long)]
    pub stay: bool,
    /// Roll only this host; repeat for several.
    #[arg(long = "node", value_name = "NAME", add = complete::names("node"))]
    pub nodes: Vec<String>,
    /// How long a host may take to be healthy after its command, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "900")]
    pub wait_timeout: Duration,
    /// A program and its arguments, which no shell reads. `{}` stands for the host's name.
    #[arg(value_name = "COMMAND", required = true, last = true)]
    pub command: Vec<String>,
}

struct Roller<'a> {
    client: &'a Client,
    args: &'a Roll,
    record: Record,
    claim: Claim<'a>,
    progress: Progress,
}

pub async fn run(app: &App, args: Roll) -> Result<()> {
    check_command(&args)?;
    let client = app.client()?;
    client.allow_mutations(usize::MAX)?;
    let cluster = cluster::get(&client, false).await?;
    let record = Record::open(app.locations()?.config_dir(), &cluster.id, &args.command)?;
    let claim = Claim::take(&client, &cluster, record.roll).await?;
    let mut roller = Roller {
        client: &client,
        args: &args,
        record,
        claim,
        progress: Progress::new(),
    };
    let result = tokio::select! {
        result = roller.roll_all() => result,
        never = claim.keep() => match never {},
    };
    // If the cluster does not answer, releasing the claim would only delay the error.
    let is_unavailable = result
        .as_ref()
        .is_err_and(|error| error.exit() == Exit::Unavailable);
    if !is_unavailable {
        claim.release().await;
    }
    result?;
    let rolled = roller.record.finish()?;
    let text = format!(
        "rolled {}: {}\n",
        plural(rolled.len(), "machine"),
        rolled.join(", ")
    );
    app.output
        .value(&serde_json::json!({ "machines": rolled }), |_| text)
}

fn check_command(args: &Roll) -> Result<()> {
    if !args.command.iter().any(|word| word.contains(PLACEHOLDER)) {
        let error = Error::usage("COMMAND has no `{}`, so it would be the same for every host");
        return Err(error.hint("write `{}` where the host's name belongs, as in `ssh {} reboot`"));
    }
    if let [line] = &args.command[..]
        && line.contains(' ')
    {
        let error = Error::usage(format!(
            "COMMAND `{line}` is one word, so it names no program"
        ));
        return Err(
            error.hint("leave out the outer quotes, as in `-- ssh {} 'apt-get -y upgrade'`")
        );
    }
    let mut words = args
        .command
        .iter()
        .flat_map(|word| word.split([' ', ';', '&']));
    if !args.reboot && words.any(|word| word == "reboot") {
        warn("without --reboot, a host can count as healthy just before it goes down");
    }
    Ok(())
}

impl Roller<'_> {
    async fn roll_all(&mut self) -> Result<()> {
        for machine in self.plan().await? {
            self.roll(&machine).await?;
        }
        Ok(())
    }

    /// Returns the machines that are still to do. One whose turn was interrupted comes first.
    async fn plan(&self) -> Result<Vec<Machine>> {
        let hosts = node::list_all(self.client).await?.nodes;
        let mut machines = machine::in_order(hosts, &Controllers::survey(self.client).await?);
        let is_known = |name: &&String| machines.iter().any(|machine| machine.name == **name);
        if let Some(unknown) = self.args.nodes.iter().find(|name| !is_known(name)) {
            let error = Error::usage(format!("--node {unknown}: the cluster has no such host"));
            return Err(error.hint("`cloudctl node list` shows the names"));
        }
        let is_interrupted = |machine: &Machine| self.record.turn_of(&machine.name).is_some();
        machines.retain(|machine| {
            let is_chosen = self.args.nodes.is_empty() || self.args.nodes.contains(&machine.name);
            is_interrupted(machine) || (is_chosen && !self.record.done().contains(&machine.name))
        });
        machines.sort_by_key(|machine| !is_interrupted(machine));
        let waiting = || machines.iter().filter(|machine| !is_interrupted(machine));
        // A host that is down is reported first, because it may be why another cannot be emptied.
        waiting().try_for_each(Machine::check_start)?;
        for machine in waiting() {
            if machine.host.is_some() && !self.args.nube_only && !self.args.stay {
                maintenance::check(self.client, &machine.name, self.args.cold).await?;
            }
        }
        if !self.record.done().is_empty() {
            self.progress
                .print(&format!("resuming after {}", self.record.done().join(", ")));
        }
        Ok(machines)
    }

    async fn roll(&mut self, machine: &Machine) -> Result<()> {
        let name = &machine.name;
        let host = self.host(machine).await?;
        let mut turn = self
            .record
            .turn_of(name)
            .cloned()
            .unwrap_or_else(|| Turn::new(name, host.as_ref()));
        // A roll that runs on the host itself ends with the host's reboot.
        let has_rebooted = host.is_some_and(|host| host.boot_id != turn.boot_id);
        let is_past_command =
            turn.has_command_ended || (turn.has_command_begun && self.args.reboot && has_rebooted);
        let must_empty = machine.host.is_some() && !self.args.nube_only;
        if !is_past_command {
            self.check_quorum(machine).await?;
            self.record.store(&turn)?;
            if must_empty {
                self.progress.print(&format!("{name}: emptying"));
                let request = BeginMaintenanceRequest {
                    node: name.clone(),
                    cold: self.args.cold,
                    stay: self.args.stay,
                    ..Default::default()
                };
                maintenance::begin(self.client, request, Wait::default()).await?;
            }
            // Emptying can take hours, so the quorum is checked again.
            let controllers = self.check_quorum(machine).await?;
            self.claim.renew().await?;
            if let Some(warning) = controllers
                .quorum_without(&machine.controllers)
                .warning(name)
            {
                warn(&warning);
            }
            controllers
                .hand_over(self.client, &machine.controllers, &self.progress)
                .await?;
            if let Some(host) = self.host(machine).await? {
                turn.boot_id = host.boot_id;
            }
            self.run_and_record(machine, &mut turn).await?;
        }
        self.await_health(machine, &turn).await?;
        if machine.host.is_some() && (must_empty || self.is_in_maintenance(machine).await?) {
            maintenance::end(self.client, name, Wait::default()).await?;
        }
        self.progress.print(&format!("{name}: done"));
        self.record.complete(name)
    }

    /// Fetches the current state of the machine's host, if it has one.
    async fn host(&self, machine: &Machine) -> Result<Option<Node>> {
        match &machine.host {
            Some(host) => node::get(self.client, host.id.clone()).await.map(Some),
            None => Ok(None),
        }
    }

    async fn is_in_maintenance(&self, machine: &Machine) -> Result<bool> {
        let host = self.host(machine).await?;
        Ok(host.is_some_and(|host| host.maintenance_since_ms != 0))
    }

    /// Fails if the other controllers would be a majority when healthy, but are not now.
    async fn check_quorum(&self, machine: &Machine) -> Result<Controllers> {
        let mut waiter = Waiter::new(QUORUM_WAIT).every(POLL);
        loop {
            let error = match Controllers::survey(self.client).await {
                Ok(controllers) => match controllers.quorum_without(&machine.controllers) {
                    Quorum::Kept | Quorum::Interrupted => return Ok(controllers),
                    danger => Error::failed(format!(
                        "the quorum is in danger: {}",
                        danger.warning(&machine.name).unwrap_or_default()
                    )),
                },
                Err(error) => error,
            };
            if !waiter.again().await {
                return Err(error.hint(
                    "repair the controllers, and repeat the command; see `cloudctl doctor`",
                ));
            }
        }
    }

    async fn run_and_record(&mut self, machine: &Machine, turn: &mut Turn) -> Result<()> {
        turn.has_command_begun = true;
        turn.has_been_down = false;
        self.record.store(turn)?;
        // A command may itself wait for the end of the reboot.
        let watching = async {
            turn.has_been_down = self.args.reboot && machine.goes_down(self.client).await;
            std::future::pending().await
        };
        let result = tokio::select! {
            result = self.run_command(&machine.name) => result,
            never = watching => never,
        };
        // A reboot during the repair of a failed command must not count as its success.
        turn.has_command_begun = result.is_ok();
        // After a broken connection, only a new boot ID proves that the command has worked.
        turn.has_command_ended = result.is_ok() && !self.args.reboot;
        self.record.store(turn)?;
        result
    }

    async fn run_command(&self, machine: &str) -> Result<()> {
        let words = self.args.command.iter();
        let words = Vec::from_iter(words.map(|word| word.replace(PLACEHOLDER, machine)));
        let shown = Vec::from_iter(words.iter().map(|word| shell_word(word))).join(" ");
        self.progress.print(&format!("{machine}: running {shown}"));
        let mut command = tokio::process::Command::new(&words[0]);
        // Standard output is for this program's result.
        command.args(&words[1..]).stdout(std::io::stderr());
        let status = command.status().await.context(format!("`{}`", words[0]))?;
        if status.success() || (self.args.reboot && status.code() == Some(CONNECTION_BROKEN)) {
            return Ok(());
        }
        Err(Error::failed(format!("the command for {machine} failed ({status})")).hint(RESUME_HINT))
    }

    async fn await_health(&self, machine: &Machine, turn: &Turn) -> Result<()> {
        let track = self.progress.track(&machine.name);
        let mut waiter = Waiter::new(self.args.wait_timeout).every(POLL);
        let mut watch = machine::Watch::new(machine, turn, self.args.reboot);
        let mut reported = String::new();
        loop {
            let obstacle = match watch.obstacle(self.client).await {
                Ok(None) => return Ok(()),
                Ok(Some(obstacle)) => obstacle,
                Err(error) if error.exit() == Exit::Unavailable => watch.cluster_is_away(),
                Err(error) => return Err(error),
            };
            if obstacle != reported {
                track.done(&format!("waiting: {obstacle}"));
                track.doing(&obstacle);
                reported = obstacle;
            }
            if !waiter.again().await {
                let seconds = self.args.wait_timeout.as_secs();
                let text = format!(
                    "{} is not healthy after {seconds} s: {reported}",
                    machine.name
                );
                return Err(Error::new(Exit::Unavailable, text).hint(RESUME_HINT));
            }
        }
    }
}
