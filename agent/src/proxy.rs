//! Runs HAProxy for the published names, on the one host that is their edge.
//!
//! ```text
//!  leader ─ settings ─┐               ┌─► a new process, from files that hold everything
//!  network ─ sites ───┼─► this task ──┤
//!  any controller ─ certificates ─┘   └─► changes to the running one, through its admin socket
//! ```
//!
//! Names and certificates change without a new process, so they disturb no connection. Anything
//! else starts a new process: other settings, a restart of the agent, an update of HAProxy, or a
//! change that has failed. The new one takes over the listening sockets, and the old one finishes
//! its connections.

mod admin;
mod certificates;
mod config;
mod maps;
mod process;
mod revoke;
#[cfg(test)]
mod test;
mod visits;

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nube_os::durable;
use nube_os::problem::Effect;
use nube_proto::agent::v1::ProxySettings;
use prost::Message;
use tokio::sync::watch;

use self::admin::Admin;
use self::certificates::Certificates;
use self::config::Settings;
pub use self::process::stop;
use self::process::{Listeners, Process};
use self::visits::Visits;
use crate::failure::{self, Work};
use crate::network::published::Sites;
use crate::session::blobs::Controllers;

const RETRY: Duration = Duration::from_secs(2);
/// A process that ends at once must not be started again in a tight loop.
const RESTART_PAUSE: Duration = Duration::from_millis(200);
const SETTINGS_FILE: &str = "settings";
/// A security update of HAProxy takes effect within this time.
const PROGRAM_CHECK: Duration = Duration::from_secs(60);

const PROXY: Work = Work {
    check: "proxy",
    effect: Effect::Degraded,
    advice: "the agent keeps trying; published names may be down or outdated meanwhile",
};
const CERTIFICATES: Work = Work {
    check: "proxy's certificates",
    effect: Effect::Degraded,
    advice: "the agent keeps trying; the earlier certificates stay in use",
};

const VISITS: Work = Work {
    check: "proxy's logins",
    effect: Effect::Degraded,
    advice: "the agent keeps trying; people who have lost their role may keep their access meanwhile",
};

pub struct Parts {
    pub directory: PathBuf,
    /// This is `None` until a leader has sent settings to this agent.
    pub settings: watch::Receiver<Option<ProxySettings>>,
    pub sites: watch::Receiver<Option<Sites>>,
    pub controllers: Controllers,
    /// The sites that the proxy serves, with all their certificates.
    pub served: watch::Sender<Sites>,
}

/// A process with what it has been given.
struct Running {
    process: Process,
    settings: Settings,
    sites: Sites,
    visits: Visits,
}

struct Task {
    parts: Parts,
    /// The settings on disk, with which the proxy starts while there is no leader.
    stored: ProxySettings,
    listeners: Listeners,
    certificates: Certificates,
    running: Option<Running>,
    /// A process of this or an earlier agent may exist.
    may_run: bool,
}

/// Returns the directory that has the proxy's settings, maps and certificates.
pub fn directory(data_dir: &Path) -> PathBuf {
    // Processes are found by this path, so it must not depend on how the agent was started.
    data_dir
        .canonicalize()
        .unwrap_or_else(|_| data_dir.to_owned())
        .join("proxy")
}

pub fn remove_files(directory: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Creates a directory that only root can read, unless it exists.
fn create_private(directory: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

fn read_settings(directory: &Path) -> io::Result<ProxySettings> {
    match std::fs::read(directory.join(SETTINGS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ProxySettings::default()),
        bytes => Ok(ProxySettings::decode(&bytes?[..])?),
    }
}

/// Keeps the proxy in step with its settings and sites, and starts it again if it ends.
pub async fn run(parts: Parts) {
    let stored = read_settings(&parts.directory).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the proxy's settings; waiting for the leader's");
        ProxySettings::default()
    });
    let mut task = Task {
        stored,
        listeners: Listeners::default(),
        certificates: Certificates::new(&parts.directory),
        running: None,
        may_run: parts.directory.exists(),
        parts,
    };
    loop {
        let served = task.serve().await;
        failure::track(PROXY, &served);
        let fetched = task.fetch_certificates().await;
        failure::track(CERTIFICATES, &fetched);
        task.announce();
        let checked = task.check_visits().await;
        failure::track(VISITS, &checked);
        let pause = match (served, fetched, &task.running) {
            (Ok(()), Ok(()), Some(_)) if task.certificates.has_pending() => Duration::ZERO,
            (Ok(()), Ok(()), Some(running)) if running.has_logins() => visits::CHECK_EVERY,
            (Ok(()), Ok(()), _) => PROGRAM_CHECK,
            _ => RETRY,
        };
        tokio::select! {
            Ok(()) = task.parts.settings.changed() => {}
            Ok(()) = task.parts.sites.changed() => {}
            () = ended(task.running.as_ref()) => {
                tracing::warn!("the proxy has ended; starting it again");
                task.running = None;
                tokio::time::sleep(RESTART_PAUSE).await;
            }
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn ended(running: Option<&Running>) {
    match running {
        Some(running) => running.process.ended().await,
        None => std::future::pending().await,
    }
}

impl Running {
    fn has_logins(&self) -> bool {
        self.sites.values().any(|site| site.options.login.is_some())
    }
}

impl Task {
    /// Makes the proxy serve the current sites with the current settings.
    async fn serve(&mut self) -> io::Result<()> {
        // A full disk must not hold back the changes of sites, which may revoke access.
        let stored = self.store_settings();
        self.serve_with_stored_settings().await.and(stored)
    }

    async fn serve_with_stored_settings(&mut self) -> io::Result<()> {
        let sites = self.parts.sites.borrow_and_update().clone();
        let Some(settings) = Settings::check(&self.stored).map_err(io::Error::other)? else {
            // This host is not the edge.
            return self.shut_down().await;
        };
        // Until the networks are known, the process of an earlier agent goes on as it is.
        let Some(sites) = sites else {
            return Ok(());
        };
        match self
            .running
            .take()
            .filter(|running| running.settings == settings && !running.process.is_outdated())
        {
            Some(running) => self.update(running, sites).await,
            // A cluster that publishes nothing needs neither the program nor its ports.
            None if sites.is_empty()
                && settings.console.is_none()
                && process::find(&self.parts.directory)?.is_empty() =>
            {
                Ok(())
            }
            None => self.start(settings, sites).await,
        }
    }

    /// Stores the leader's newest settings.
    fn store_settings(&mut self) -> io::Result<()> {
        let sent = self.parts.settings.borrow_and_update().clone();
        if let Some(sent) = sent.filter(|sent| *sent != self.stored) {
            create_private(&self.parts.directory)?;
            self.may_run = true;
            durable::replace(
                &self.parts.directory.join(SETTINGS_FILE),
                &sent.encode_to_vec(),
                durable::SECRET,
            )?;
            self.stored = sent;
        }
        Ok(())
    }

    async fn shut_down(&mut self) -> io::Result<()> {
        self.running = None;
        self.listeners = Listeners::default();
        self.certificates = Certificates::new(&self.parts.directory);
        if self.may_run {
            stop(&self.parts.directory).await?;
            remove_files(&self.parts.directory)?;
            self.may_run = false;
        }
        Ok(())
    }

    async fn start(&mut self, settings: Settings, sites: Sites) -> io::Result<()> {
        let directory = &self.parts.directory;
        self.certificates.load(&settings, &sites)?;
        maps::write(directory, &sites)?;
        let visits = Visits::load(directory, &self.stored.console_url)?;
        let process = Process::start(directory, &settings, &mut self.listeners).await?;
        tracing::info!(names = sites.len(), "the proxy has started");
        self.running = Some(Running {
            process,
            settings,
            sites,
            visits,
        });
        Ok(())
    }

    /// Gives the running process the changes of the sites. After an error its contents are unknown,
    /// so the next pass starts a new process.
    async fn update(&mut self, mut running: Running, sites: Sites) -> io::Result<()> {
        let admin = Admin::new(&self.parts.directory);
        admin
            .run_silent(&maps::changes(&running.sites, &sites))
            .await?;
        revoke::cut_connections(&admin, &running.process, &running.sites, &sites).await?;
        self.certificates
            .follow(&admin, &running.sites, &sites)
            .await?;
        let console_url = &self.stored.console_url;
        running.visits.set_console(&admin, console_url).await?;
        running.sites = sites;
        self.running = Some(running);
        Ok(())
    }

    /// Publishes which sites are served, for the streams that wait for a name.
    fn announce(&self) {
        if let Some(running) = &self.running {
            let mut sites = running.sites.clone();
            self.certificates
                .remove_pending(&running.settings, &mut sites);
            self.parts.served.send_replace(sites);
        }
    }

    async fn check_visits(&mut self) -> io::Result<()> {
        let Some(running) = self.running.as_mut().filter(|running| running.has_logins()) else {
            return Ok(());
        };
        let admin = Admin::new(&self.parts.directory);
        let controllers = &self.parts.controllers;
        let Running {
            process,
            sites,
            visits,
            ..
        } = running;
        visits.check(&admin, process, sites, controllers).await
    }

    async fn fetch_certificates(&mut self) -> io::Result<()> {
        if self.running.is_none() {
            return Ok(());
        }
        self.certificates
            .fetch_some(&Admin::new(&self.parts.directory), &self.parts.controllers)
            .await
    }
}
