//! The file from which an interrupted roll resumes. It is beside the client's configuration, because a
//! roll must also work on a cluster of an earlier release.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use nube_os::durable::{SECRET, replace};
use nube_proto::v1::Node;
use serde::{Deserialize, Serialize};

use crate::files::read_text_if_there;
use crate::output::now_ms;

/// After this long, the same command is a new roll, such as next week's updates.
const RESUMABLE_MS: u64 = 3 * 86_400_000;

/// The progress of the machine whose turn it is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Turn {
    pub machine: String,
    /// The host's boot ID before the command. It is empty for a machine without an agent.
    pub boot_id: String,
    /// The checks that had failed before the command, which the roll does not wait for.
    pub old_problems: Vec<String>,
    pub has_command_begun: bool,
    pub has_command_ended: bool,
    /// A machine without an agent was seen down while its command ran.
    pub has_been_down: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Content {
    command: Vec<String>,
    written_at_ms: u64,
    done: Vec<String>,
    turn: Option<Turn>,
}

pub struct Record {
    path: PathBuf,
    content: Content,
    /// The number under which this directory's rolls claim the cluster.
    pub roll: u64,
    /// The lock keeps out a second roll from this directory, which would share the claim.
    _lock: File,
}

impl Turn {
    pub fn new(machine: &str, host: Option<&Node>) -> Self {
        let problems = host.iter().flat_map(|host| &host.problems);
        Self {
            machine: machine.to_owned(),
            boot_id: host.map(|host| host.boot_id.clone()).unwrap_or_default(),
            old_problems: problems.map(|problem| problem.check.clone()).collect(),
            has_command_begun: false,
            has_command_ended: false,
            has_been_down: false,
        }
    }
}

/// Reads the number that an earlier roll has chosen, or chooses one.
fn own_number(path: &Path) -> Result<u64> {
    if let Some(number) = read_text_if_there(path)?.and_then(|text| text.trim().parse().ok()) {
        return Ok(number);
    }
    let number: u64 = rand::random();
    std::fs::write(path, number.to_string()).context(format!("`{}`", path.display()))?;
    Ok(number)
}

impl Record {
    /// Locks and reads the cluster's record. If it is too old or is of another command, no machine
    /// counts as done, but the one whose turn was interrupted still comes first.
    pub fn open(dir: &Path, cluster_id: &str, command: &[String]) -> Result<Self> {
        let id: String = cluster_id.chars().filter(char::is_ascii_hexdigit).collect();
        let path = dir.join(format!("roll-{id}.json"));
        let what = format!("`{}`", path.display());
        let lock = File::create(path.with_extension("lock")).context(&what)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Error::failed("another roll of this cluster is running")
                    .hint("wait for its end"));
            }
            Err(TryLockError::Error(error)) => return Err(error).context(&what),
        }
        let roll = own_number(&path.with_extension("number"))?;
        let stored = read_text_if_there(&path)?.map(|text| serde_json::from_str(&text));
        let stored = stored.transpose().context(&what);
        let mut content: Content = stored
            .map_err(|error| error.hint("delete the file to start over"))?
            .unwrap_or_default();
        if content.command != command
            || now_ms().saturating_sub(content.written_at_ms) > RESUMABLE_MS
        {
            content.command = command.to_vec();
            content.done.clear();
            if let Some(turn) = &mut content.turn {
                turn.has_command_begun = false;
                turn.has_command_ended = false;
            }
        }
        Ok(Self {
            path,
            content,
            roll,
            _lock: lock,
        })
    }

    pub fn done(&self) -> &[String] {
        &self.content.done
    }

    /// Returns the machine's turn if it has begun and is not complete.
    pub fn turn_of(&self, machine: &str) -> Option<&Turn> {
        self.content
            .turn
            .as_ref()
            .filter(|turn| turn.machine == machine)
    }

    pub fn store(&mut self, turn: &Turn) -> Result<()> {
        self.content.turn = Some(turn.clone());
        self.write()
    }

    pub fn complete(&mut self, machine: &str) -> Result<()> {
        self.content.turn = None;
        self.content.done.push(machine.to_owned());
        self.write()
    }

    fn write(&mut self) -> Result<()> {
        self.content.written_at_ms = now_ms();
        let json = serde_json::to_vec(&self.content).context("the roll's progress")?;
        replace(&self.path, &json, SECRET).context(format!("`{}`", self.path.display()))
    }

    /// Removes the file, and returns the machines of the whole roll.
    pub fn finish(self) -> Result<Vec<String>> {
        if self.path.exists() {
            std::fs::remove_file(&self.path).context(format!("`{}`", self.path.display()))?;
        }
        Ok(self.content.done)
    }
}
