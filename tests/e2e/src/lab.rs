//! Commands in the servers of labs, and the frames on their cables.

use std::io::Read;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl};

const PCAP_HEADER_BYTES: usize = 24;
const RECORD_HEADER_BYTES: usize = 16;

/// A server of a project.
#[derive(Clone, Copy)]
pub struct Server<'a> {
    pub cloud: &'a Cloud,
    pub project: &'a str,
    pub name: &'a str,
}

impl Server<'_> {
    /// Runs a script that stops at its first failure, and returns its trimmed output.
    pub fn run(self, script: &str) -> Result<String> {
        let words = [
            "--project",
            self.project,
            "exec",
            self.name,
            "--",
            "sh",
            "-ec",
            script,
        ];
        Ok(self.cloud.ctl(&words)?.trim().to_owned())
    }

    pub fn await_output(self, script: &str, expected: &str) -> Result<()> {
        self.cloud.until(
            &format!("`{script}` prints `{expected}` in {}", self.name),
            || {
                let output = self.run(script)?;
                ensure!(output.contains(expected), "{output}");
                Ok(())
            },
        )
    }

    pub fn await_answer(self, address: &str) -> Result<()> {
        self.await_output(&format!("ping -c 1 -W 1 {address}"), " 0% packet loss")
    }

    pub fn await_silence(self, address: &str) -> Result<()> {
        self.await_output(
            &format!("ping -c 1 -W 1 {address} || echo silence"),
            "silence",
        )
    }

    /// Starts a packet capture, and returns once the host is recording the interface.
    pub fn capture(self, interface: &str, seconds: u32) -> Result<Capture> {
        let line = format!(
            "--project {} segment capture {} {interface} --seconds {seconds} --out -",
            self.project, self.name
        );
        let mut command = self.cloud.command(&Vec::from_iter(line.split(' ')))?;
        let mut capture = Capture(command.stdout(Stdio::piped()).spawn()?);
        let mut header = [0; PCAP_HEADER_BYTES];
        capture
            .0
            .stdout
            .as_mut()
            .context("a pipe")?
            .read_exact(&mut header)?;
        ensure!(
            header.starts_with(&[0xd4, 0xc3, 0xb2, 0xa1]),
            "no pcap file: {header:x?}"
        );
        Ok(capture)
    }
}

pub struct Capture(Child);

impl Capture {
    /// Waits until the capture ends, and returns its frames.
    pub fn frames(self) -> Result<Vec<Vec<u8>>> {
        let output = self.0.wait_with_output()?;
        ensure!(
            output.status.success(),
            "the capture ended with {}",
            output.status
        );
        let mut frames = Vec::new();
        let mut rest = &output.stdout[..];
        while let Some((header, after)) = rest.split_at_checked(RECORD_HEADER_BYTES) {
            let length = u32::from_le_bytes(header[8..12].try_into()?);
            let (frame, after) = after
                .split_at_checked(length as usize)
                .context("a cut frame")?;
            frames.push(frame.to_vec());
            rest = after;
        }
        Ok(frames)
    }

    /// Waits until the capture ends, and counts the frames that contain this text.
    pub fn count(self, text: &str) -> Result<usize> {
        let has_text = |frame: &&Vec<u8>| {
            frame
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        };
        Ok(self.frames()?.iter().filter(has_text).count())
    }
}

/// Starts a cluster with these images, whose default project may have labs of containers.
pub fn cloud(nodes: u32, images: &[&str]) -> Result<Cloud> {
    let cloud = Cloud::up_bare(nube_harness::Size {
        controllers: 1,
        nodes,
    })?;
    images.iter().try_for_each(|image| cloud.import(image))?;
    cloud.until("the cluster's version has labs", || {
        crate::ctl(&cloud, "lab allow")
    })?;
    Ok(cloud)
}
