//! Another program's server on loopback, which ends with the test.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use nube_harness::{PATIENCE, eventually};

pub struct Running(pub Child);

impl Running {
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::null()).spawn();
        Ok(Self(child.with_context(|| format!("{command:?}"))?))
    }

    pub fn listening(command: &mut Command, port: u16) -> Result<Self> {
        let running = Self::spawn(command)?;
        eventually(&format!("{command:?} listens"), PATIENCE, || {
            Ok(TcpStream::connect(("127.0.0.1", port))?)
        })?;
        Ok(running)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("process {} was not ended: {error}", self.0.id());
        }
    }
}

/// Returns a port below those of clusters and of outgoing connections, so that it stays free while
/// unused.
pub fn free_port() -> Result<u16> {
    std::iter::repeat_with(|| 10_000 + rand::random::<u16>() % 10_000)
        .take(100)
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .context("no free port")
}
