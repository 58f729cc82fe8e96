//! A client for HAProxy's Runtime API.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::sandbox::socket;

pub const SOCKET: &str = "admin.sock";
/// HAProxy reads a line of commands into one buffer of 16 KiB.
const LINE_BYTES_MAX: usize = 8 << 10;
/// A process with thousands of certificates needs some seconds before its first answer.
pub const ANSWER_WAIT: Duration = Duration::from_secs(60);

pub struct Admin {
    directory: PathBuf,
}

/// Describes a refusal. Only the command's first line is quoted, because a private key may follow.
fn refused(command: &str, answer: &str) -> io::Error {
    let quoted = String::from_iter(command.lines().next().unwrap_or_default().chars().take(100));
    io::Error::other(format!(
        "HAProxy refuses `{quoted}`: {}",
        answer.trim().replace('\n', " ")
    ))
}

impl Admin {
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    /// Sends a command, and returns the stream of its answer.
    pub async fn open(&self, command: &str) -> io::Result<BufReader<UnixStream>> {
        let mut stream = socket::connect(&self.directory, SOCKET).await?;
        stream.write_all(format!("{command}\n").as_bytes()).await?;
        Ok(BufReader::new(stream))
    }

    /// Sends a command, and returns its whole answer.
    pub async fn ask(&self, command: &str) -> io::Result<String> {
        let exchange = async {
            let mut answer = Vec::new();
            self.open(command).await?.read_to_end(&mut answer).await?;
            Ok(String::from_utf8_lossy(&answer).into_owned())
        };
        tokio::time::timeout(ANSWER_WAIT, exchange).await?
    }

    /// Runs a command whose answer must contain one of these words. There are no status codes.
    pub async fn run(&self, command: &str, words_of_success: &[&str]) -> io::Result<()> {
        let answer = self.ask(command).await?;
        match words_of_success.iter().any(|word| answer.contains(word)) {
            true => Ok(()),
            false => Err(refused(command, &answer)),
        }
    }

    /// Runs commands in order, each of which prints nothing if it succeeds.
    pub async fn run_silent(&self, commands: &[String]) -> io::Result<()> {
        let longest = commands.iter().map(String::len).max().unwrap_or_default();
        for batch in commands.chunks((LINE_BYTES_MAX / (longest + 1)).max(1)) {
            let line = batch.join(";");
            let answer = self.ask(&line).await?;
            if !answer.trim().is_empty() {
                return Err(refused(&line, &answer));
            }
        }
        Ok(())
    }
}
