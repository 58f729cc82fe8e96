//! The cluster under test, the model beside it, and the record of what was done to it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use nube_e2e::web::{Login, Visitor};
use nube_harness::storage::text;
use nube_harness::{Aws, Cloud, Finished, Size, run};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use super::flows::Flows;
use super::model::{Guest, KEYS, Model};
use super::people::Person;
use crate::site::site::mailbox::Mailbox;

/// The result of an action, which is `None` if the model has nothing that the action applies to.
pub type Played = Option<()>;

pub const HOSTS: [&str; 3] = ["node-1", "node-2", "node-3"];
pub const TENANT: &str = "tenant";
const GUESTS_MAX: usize = 7;
/// Any host has room for all guests, whatever this machine has free.
const HOST_SIZE: [&str; 3] = [
    "--memory-mib-per-node=16384",
    "--disk-mib-per-node=204800",
    "--vcpus-per-node=16",
];

/// Ends an action that does not apply.
macro_rules! or_skip {
    ($found:expr) => {
        match $found {
            Some(found) => found,
            None => return Ok(None),
        }
    };
}
pub(super) use or_skip;

pub struct World {
    pub cloud: Cloud,
    pub model: Model,
    pub random: StdRng,
    pub vms_max: usize,
    /// The project of the tenant's commands.
    pub project: &'static str,
    pub flows: Option<Flows>,
    /// The UTC day on which the history began.
    first_day: String,
    /// The names of the methods in the controllers' logs.
    pub methods: BTreeSet<String>,
    /// When the cluster was last back from a restore.
    pub restored_at: Option<SystemTime>,
    pub person: Option<Person>,
    pub mailbox: Option<Mailbox>,
    aws: Option<Aws>,
    names: u32,
    script: RefCell<Vec<String>>,
}

impl World {
    pub fn new(seed: u64, vms_max: usize) -> Result<Self> {
        let size = Size {
            controllers: 3,
            nodes: 3,
        };
        let today = run(Command::new("date").args(["-u", "+%F"]))?.ok()?;
        let world = Self {
            cloud: Cloud::empty(size)?,
            model: Model::default(),
            random: StdRng::seed_from_u64(seed),
            vms_max,
            project: TENANT,
            flows: None,
            first_day: today.trim().to_owned(),
            methods: BTreeSet::new(),
            restored_at: None,
            person: None,
            mailbox: None,
            aws: None,
            names: 0,
            script: RefCell::new(vec![format!(
                "cloudctl up --nodes 3 {}",
                HOST_SIZE.join(" ")
            )]),
        };
        world.cloud.start_with(&HOST_SIZE)?;
        world.admin("project create tenant")?;
        world.admin("project quota tenant --addresses 100")?;
        super::room::create_types(&world)?;
        for image in &["micro-container", "micro"][..if vms_max > 0 { 2 } else { 1 }] {
            let path = nube_harness::image(image)?;
            world.admin(&format!("image import {}", path.display()))?;
            world.admin(&format!("image share {image} --with tenant"))?;
        }
        for key in KEYS {
            let file = world.file(key);
            world.comment(&format!("ssh-keygen -q -t ed25519 -N '' -f {file}"));
            let options = ["-q", "-t", "ed25519", "-N", "", "-f", &file];
            run(Command::new("ssh-keygen").args(options))?.ok()?;
            world.ok(&format!("ssh-key import {key} {file}.pub"))?;
        }
        world.ok("network create lab --cidr 10.1.0.0/24")?;
        world.ok("subnet create back 10.1.1.0/24 --network lab")?;
        world.ok("security-group create strict")?;
        world.ok("prefix-list create near 10.1.1.0/24")?;
        super::networks::connect(&world)?;
        Ok(world)
    }

    /// A path in the test's own directory.
    pub fn file(&self, name: &str) -> String {
        self.cloud.scratch().join(name).display().to_string()
    }

    /// Adds a line that is no `cloudctl` command to the script.
    pub fn comment(&self, line: &str) {
        self.script.borrow_mut().push(line.to_owned());
    }

    pub fn script(&self) -> String {
        self.script.borrow().join("\n")
    }

    /// Runs a command of the tenant without adding it to the script. The line is quoted as in a shell.
    pub fn look(&self, line: &str) -> Result<Finished> {
        self.run(&format!("--project {} {line}", self.project))
    }

    fn run(&self, line: &str) -> Result<Finished> {
        let words = shlex::split(line).context("balanced quotes")?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.cloud.try_ctl(&words)
    }

    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.look(&format!("-o json {line}"))?.ok()?,
        )?)
    }

    /// Returns a field of what a command prints.
    pub fn field(&self, line: &str, field: &str) -> Result<String> {
        text(&self.json(line)?, field)
    }

    /// Runs a command of the operator, which must succeed.
    pub fn admin(&self, line: &str) -> Result<String> {
        self.comment(&format!("cloudctl {line}"));
        self.run(line)?.ok()
    }

    /// Runs a command of the tenant, which must succeed.
    pub fn ok(&self, line: &str) -> Result<String> {
        self.admin(&format!("--project {} {line}", self.project))
    }

    /// Runs a command of the tenant, which must fail, mention `cause`, and leave no event.
    pub fn refused(&self, line: &str, cause: &str) -> Result<()> {
        self.comment(&format!("! cloudctl --project tenant {line}"));
        let requested = || -> Result<Vec<Value>> {
            let events = self.json("events -n 1000")?["events"].take();
            let mut events: Vec<Value> = serde_json::from_value(events)?;
            events.retain(|event| {
                event["actor"]
                    .as_str()
                    .is_some_and(|actor| actor.starts_with("operator"))
            });
            Ok(events)
        };
        let before = requested()?;
        let exit_code = match cause {
            "exists" => 5,
            "suspended" => 6,
            _ => 1,
        };
        let said = self.look(line)?.refused(exit_code)?;
        ensure!(
            said.contains(cause),
            "`{line}` does not say `{cause}`: {said}"
        );
        ensure!(
            requested()?.last() == before.last(),
            "`{line}` has left an event"
        );
        super::check::lists(self)
    }

    /// Makes a call with the tenant's boto3, which must succeed.
    pub fn boto3(&mut self, expression: &str) -> Result<String> {
        self.comment(&format!("# with boto3: {expression}"));
        let aws = self
            .aws
            .take()
            .map_or_else(|| Aws::in_project(&self.cloud, "tenant"), Ok)?;
        self.aws.insert(aws).boto3(expression)
    }

    /// Calls a method without parameters through the JSON API, with a key that exists only meanwhile.
    pub fn post_json(&mut self, method: &str) -> Result<String> {
        let name = self.fresh("curl-");
        self.admin(&format!("principal create {name}"))?;
        self.ok(&format!("principal role {name} viewer"))?;
        let key = self.json(&format!(
            "access-key create --principal {name} --role viewer"
        ))?;
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "--json",
            "{}",
            "--oauth2-bearer",
            &text(&key, "token")?,
        ]);
        curl.arg("--cacert")
            .arg(self.cloud.dir().join("pki/ca.pem"));
        let answer = run(curl.arg(format!(
            "https://{}/nube.v1.{method}",
            self.cloud.console_address(1)
        )))?
        .ok()?;
        self.admin(&format!(
            "access-key delete {}",
            text(&key["access_key"], "id")?
        ))?;
        self.admin(&format!("principal delete {name}"))?;
        Ok(answer)
    }

    /// Submits a form of the tenant's web console, and waits for the operation that it starts.
    pub fn in_console(&mut self, path: &str, fields: &[(&str, &str)]) -> Result<()> {
        self.comment(&format!("# in the web console: {path} with {fields:?}"));
        let name = self.fresh("member-");
        let login = Login::create(&self.cloud, &name, "member", &["--project", "tenant"])?;
        let visitor = Visitor::logged_in(&self.cloud, &login)?;
        let mut form = visitor.form(&format!("/p/tenant/{path}"))?;
        for (field, value) in fields {
            form = form.with(field, value);
        }
        let reply = visitor.submit(&form)?.with_status(303)?;
        let page = reply.header("location");
        let (_, id) = page.split_once("/operations/").context(page.to_owned())?;
        self.ok(&format!("operation wait {id} --wait-timeout 300"))
            .map(drop)
    }

    /// Returns a name that was never used.
    pub fn fresh(&mut self, prefix: &str) -> String {
        format!("{prefix}{}", self.next_number())
    }

    /// Returns a number that is higher than all earlier ones.
    pub fn next_number(&mut self) -> u32 {
        self.names += 1;
        self.names
    }

    pub fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    pub fn any<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let all: Vec<T> = all.into_iter().collect();
        all.into_iter().choose(&mut self.random)
    }

    pub fn guest(&mut self, wanted: impl Fn(&Guest) -> bool) -> Option<Guest> {
        self.any(self.model.guests.clone().into_iter().filter(wanted))
    }

    pub fn has_room(&self, is_vm: bool) -> bool {
        let vms = self
            .model
            .guests
            .iter()
            .filter(|guest| guest.disk.is_vm)
            .count();
        self.model.guests.len() < GUESTS_MAX && (!is_vm || vms < self.vms_max)
    }

    pub fn bill_lines(&self) -> Result<Vec<Value>> {
        let mut bill = self.json(&format!("bill --by line --from {}", self.first_day))?;
        Ok(serde_json::from_value(bill["lines"].take())?)
    }

    /// Waits until a new resource is on the bill, which counts whole seconds. Returns its id.
    pub fn bill(&mut self, show: &str) -> Result<String> {
        let id = self.field(show, "id")?;
        super::check::until(&format!("{id} is billed"), || {
            let lines = self.bill_lines()?;
            ensure!(
                lines.iter().any(|line| line["resource_id"] == id),
                "{lines:?}"
            );
            Ok(())
        })?;
        self.model.billed.insert(id.clone());
        Ok(id)
    }

    /// Adds a guest that was just launched to the model, and checks it.
    pub fn arrived(&mut self, guest: Guest) -> Result<Played> {
        let id = self.bill(&format!("show {}", guest.name))?;
        self.model.guests.push(Guest {
            id: id.clone(),
            is_running: true,
            ..guest
        });
        self.changed(&id)
    }

    pub fn changed(&mut self, id: &str) -> Result<Played> {
        let guest = self.model.guest(id);
        if guest.is_running {
            guest.awaits_disk = false;
            guest.awaited_backup = None;
        }
        let guest = guest.clone();
        super::check::guest(self, &guest).map(Some)
    }

    /// This must be called before a restore moves the logs aside.
    pub fn note_methods(&mut self) -> Result<()> {
        for number in 1..=3 {
            let log = std::fs::read(self.cloud.dir().join(format!("controller-{number}/log")))?;
            for call in String::from_utf8_lossy(&log).split("Service/").skip(1) {
                let name = call.chars().take_while(char::is_ascii_alphanumeric);
                self.methods.insert(name.collect());
            }
        }
        Ok(())
    }
}
