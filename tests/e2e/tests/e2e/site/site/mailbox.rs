//! A real mail server, aiosmtpd, and what it has received.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use nube_harness::storage::text;
use nube_harness::{PATIENCE, eventually};
use serde_json::Value;

use super::server::{Running, free_port};

/// The password of the user `cloud`.
pub const PASSWORD: &str = "correct horse";

pub struct Letter {
    pub body: String,
    /// The attached PDF, which is empty if the letter has no attachment.
    pub pdf: Vec<u8>,
}

pub struct Mailbox {
    port: u16,
    /// The URL's scheme, and the certificate.
    tls: Option<(&'static str, PathBuf)>,
    received: Arc<Mutex<Vec<Value>>>,
    server: Option<Running>,
}

impl Mailbox {
    pub fn start() -> Result<Self> {
        Self::new(None)
    }

    /// Requires TLS and a login. The key is beside the certificate, with the extension `key`.
    pub fn with_tls(scheme: &'static str, certificate: PathBuf) -> Result<Self> {
        Self::new(Some((scheme, certificate)))
    }

    fn new(tls: Option<(&'static str, PathBuf)>) -> Result<Self> {
        let mut mailbox = Self {
            port: free_port()?,
            tls,
            received: Arc::default(),
            server: None,
        };
        mailbox.listen()?;
        Ok(mailbox)
    }

    pub fn listen(&mut self) -> Result<()> {
        // Another Python on the path lacks Debian's modules.
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-Ic", include_str!("mailbox.py"), &self.port.to_string()]);
        if let Some((scheme, certificate)) = &self.tls {
            python.arg(scheme).arg(certificate).arg(PASSWORD);
        }
        let server = Running::listening(python.stdout(Stdio::piped()), self.port)?;
        let out = self.server.insert(server).0.stdout.take();
        let lines = BufReader::new(out.context("no output")?).lines();
        let received = Arc::clone(&self.received);
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let mut all = received.lock().unwrap_or_else(PoisonError::into_inner);
                all.extend(serde_json::from_str::<Value>(&line).ok());
            }
        });
        Ok(())
    }

    pub fn stop(&mut self) {
        self.server = None;
    }

    pub fn url(&self) -> String {
        let scheme = self
            .tls
            .as_ref()
            .map_or("smtp+plain", |(scheme, _)| *scheme);
        format!("{scheme}://127.0.0.1:{}", self.port)
    }

    pub fn is_empty(&self) -> bool {
        let all = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        all.is_empty()
    }

    /// Returns the number of SMTP connections that have delivered a letter.
    pub fn connections(&self) -> usize {
        let all = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let ports = all.iter().map(|letter| letter["client_port"].as_u64());
        std::collections::BTreeSet::from_iter(ports).len()
    }

    /// Returns the subjects of all letters to this address, oldest first.
    pub fn subjects(&self, to: &str) -> Vec<String> {
        let all = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let letters = all.iter().filter(|letter| letter["to"] == to);
        letters
            .filter_map(|letter| letter["subject"].as_str().map(str::to_owned))
            .collect()
    }

    /// Waits for a matching letter and returns the newest, which stays in the mailbox.
    pub fn wait(&self, to: &str, subject_part: &str) -> Result<Letter> {
        let fits = |letter: &&Value| {
            let subject = letter["subject"].as_str().unwrap_or_default();
            letter["to"] == to && subject.contains(subject_part)
        };
        eventually(&format!("{to} gets `{subject_part}`"), PATIENCE, || {
            let all = self.received.lock().unwrap_or_else(PoisonError::into_inner);
            let found = all.iter().rfind(fits).with_context(|| {
                let heads = all
                    .iter()
                    .map(|letter| format!("{} {}", letter["to"], letter["subject"]));
                format!("received: {}", Vec::from_iter(heads).join(", "))
            })?;
            Ok(Letter {
                body: text(found, "body")?,
                pdf: serde_json::from_value(found["pdf"].clone())?,
            })
        })
    }
}
