//! A running `probe listen`. It has no time window: a test waits until it hears a control that was
//! sent last, and then knows that it has not missed what was sent before.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};

use anyhow::{Context, Result, ensure};
use nube_harness::PATIENCE;

pub struct Listener {
    child: Child,
    lines: Receiver<String>,
    heard: Vec<String>,
}

impl Listener {
    /// Starts the probe with `command`, and returns when it is listening on `eth0` for the `texts`.
    pub fn start(mut command: Command, texts: &[&str]) -> Result<Self> {
        command.args(["listen", "eth0"]).args(texts);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().context("its output")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        let first = lines.recv_timeout(PATIENCE).context("the probe starts")?;
        ensure!(first == "listening", "{first}");
        Ok(Self {
            child,
            lines,
            heard: Vec::new(),
        })
    }

    /// Waits for the `control`, and returns the other texts that have arrived.
    pub fn others_than(mut self, control: &str) -> Result<Vec<String>> {
        while !self.heard.iter().any(|line| line == control) {
            let line = self.lines.recv_timeout(PATIENCE);
            self.heard
                .push(line.with_context(|| format!("the control `{control}` arrives"))?);
        }
        drop(self.child.stdin.take());
        ensure!(self.child.wait()?.success(), "the probe has failed");
        self.heard.extend(self.lines.iter());
        self.heard.retain(|line| line != control);
        Ok(self.heard)
    }
}
