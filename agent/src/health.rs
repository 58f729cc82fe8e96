//! Keeps the agent's `Hello` up to date: whether KVM works, and what is wrong with the host.
//! `cloudctl doctor` shows the problems, and the scheduler avoids such hosts.

pub mod check;
mod storage;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nube_os::problem::{Effect, Problem};
use nube_proto::agent::v1::{Hello, PciDevices};
use nube_proto::v1::HostProblem;
use tokio::sync::watch;

use crate::driver::starts::Starts;
use crate::failure;
use crate::host::accelerator::{Accelerator, Probe};
use crate::host::changes::Changes;
use crate::host::pci::Pci;
use crate::host::{blocking, conntrack_table, uid};
use crate::runtime::qemu::cpu::Prober;
use crate::session::data::task::DELETED_FILES;

/// Between two checks when nothing has happened; iptables-legacy sends no events.
const INTERVAL: Duration = Duration::from_secs(60);
/// The check of user IDs lists all accounts and processes, which rarely finds anything new.
const UID_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum pause between checks: events come in bursts, and each check starts programs.
const REST: Duration = Duration::from_secs(1);
/// The results of all checks go into the `Hello` this often.
const PUBLISH_EVERY: Duration = Duration::from_millis(500);

/// A start is retried for about half a minute. The controllers should learn within that time that
/// its device is unusable.
const PCI_INTERVAL: Duration = Duration::from_secs(5);

const PCI_DEVICES: failure::Work = failure::Work {
    check: "PCI devices",
    effect: Effect::Degraded,
    advice: "check that /sys/bus/pci can be read; VMs may not get their devices meanwhile",
};

pub struct Health {
    pub data_dir: PathBuf,
    pub qemu: PathBuf,
    pub cpu_model: Option<String>,
    pub accelerator: watch::Sender<Accelerator>,
    /// Absent if the configuration chooses emulation.
    pub probe: Option<Probe>,
    pub starts: Starts,
    pub pci: Arc<Pci>,
    pub uids: uid::Ranges,
}

impl Health {
    pub async fn run(self, hello: watch::Sender<Hello>) {
        let kvm = async {
            self.await_kvm(&hello).await;
            if self.has_kvm()
                && let Err(error) = self.describe_cpu(&hello).await
            {
                tracing::warn!(%error, "moves cannot prefer hosts with this CPU's features");
            }
        };
        let kernel_problems = watch::Sender::default();
        let storage_problems = watch::Sender::default();
        let uid_problems = watch::Sender::default();
        tokio::join!(
            kvm,
            self.watch(&kernel_problems),
            storage::watch(self.data_dir.clone(), &storage_problems),
            self.watch_uids(&uid_problems),
            self.watch_devices(&hello),
            self.publish(&hello, [&kernel_problems, &storage_problems, &uid_problems])
        );
    }

    fn prober(&self) -> Prober<'_> {
        Prober {
            qemu: &self.qemu,
            accelerator: *self.accelerator.borrow(),
        }
    }

    /// Puts the CPU features of the host, and those that its guests get, into the `Hello`.
    async fn describe_cpu(&self, hello: &watch::Sender<Hello>) -> Result<(), String> {
        let (host, _) = self.prober().probe("host").await?;
        let guest = match &self.cpu_model {
            Some(model) => self.prober().probe(model).await?.0,
            None => host.clone(),
        };
        let host = host.features();
        let guest = guest.features();
        tracing::info!(features = host.len(), "QEMU has described this host's CPU");
        hello.send_modify(|hello| {
            hello.guest_cpu_features = Vec::from_iter(&guest & &host).join(" ");
            hello.host_cpu_features = Vec::from_iter(host).join(" ");
        });
        Ok(())
    }

    async fn check_host(&self) -> Vec<Problem> {
        let mut problems = check::host(&self.qemu, self.has_kvm()).await;
        let Some(model) = &self.cpu_model else {
            return problems;
        };
        let cause = match self.prober().probe(model).await {
            Ok((_, missing)) if missing.is_empty() => return problems,
            Ok((_, missing)) => format!("this host lacks {}", missing.join(", ")),
            Err(error) => error,
        };
        let cause = format!("cpu_model `{model}`: {cause}");
        let advice = "change `cpu_model` in agent.toml, and restart the agent";
        let list = format!("{} -cpu help", self.qemu.display());
        problems.push(Problem::new("CPU model", Effect::NoVms, cause).advise(advice, [list]));
        problems
    }

    fn has_kvm(&self) -> bool {
        *self.accelerator.borrow() == Accelerator::Kvm
    }

    async fn await_kvm(&self, hello: &watch::Sender<Hello>) {
        let Some(probe) = self.probe.as_ref().filter(|_| !self.has_kvm()) else {
            return;
        };
        let answer = probe.until_kvm().await;
        tracing::info!("KVM works now; VMs use it from their next start");
        self.accelerator.send_replace(answer.accelerator);
        hello.send_modify(|hello| {
            hello.accelerator = answer.accelerator.name().to_owned();
            hello.isolation = answer.accelerator.isolation().to_owned();
            hello.accelerator_reason = answer.reason;
        });
    }

    /// Keeps the problems in the `Hello` current, and logs each new one.
    async fn publish(
        &self,
        hello: &watch::Sender<Hello>,
        checks: [&watch::Sender<Vec<Problem>>; 3],
    ) {
        loop {
            let checked = checks.iter().flat_map(|problems| problems.borrow().clone());
            let problems: Vec<HostProblem> = checked
                .chain(failure::lasting())
                .map(Into::into)
                .chain(self.starts.problems())
                .collect();
            let guests = failure::lasting_guests(DELETED_FILES);
            let on_deleted_files = Vec::from_iter(guests.iter().map(|id| id.0));
            hello.send_if_modified(|hello| {
                for new in problems.iter().filter(|new| !hello.problems.contains(new)) {
                    tracing::warn!(check = new.check, fix = ?new.commands, "{}", new.cause);
                }
                let before = std::mem::replace(&mut hello.problems, problems);
                let guests_before =
                    std::mem::replace(&mut hello.on_deleted_files, on_deleted_files);
                before != hello.problems || guests_before != hello.on_deleted_files
            });
            tokio::time::sleep(PUBLISH_EVERY).await;
        }
    }

    /// Keeps the PCI devices in the `Hello` current.
    async fn watch_devices(&self, hello: &watch::Sender<Hello>) {
        loop {
            let pci = Arc::clone(&self.pci);
            let listed = blocking(move || pci.list()).await;
            failure::track(PCI_DEVICES, &listed);
            if let Ok(devices) = listed {
                let pci = Some(PciDevices { devices });
                hello.send_if_modified(|hello| std::mem::replace(&mut hello.pci, pci) != hello.pci);
            }
            tokio::time::sleep(PCI_INTERVAL).await;
        }
    }

    async fn watch_uids(&self, problems: &watch::Sender<Vec<Problem>>) {
        let uids = self.uids;
        loop {
            match blocking(move || uids.collision()).await {
                Ok(collision) => drop(problems.send_replace(Vec::from_iter(collision))),
                Err(error) => {
                    tracing::warn!(%error, "cannot check who else has the guests' user IDs")
                }
            }
            tokio::time::sleep(UID_INTERVAL).await;
        }
    }

    /// Checks the kernel and QEMU whenever the result may have changed.
    async fn watch(&self, problems: &watch::Sender<Vec<Problem>>) {
        let mut changes = Changes::here();
        let mut starts = self.starts.subscribe();
        let mut host_problems = self.check_host().await;
        loop {
            let all = host_problems
                .iter()
                .cloned()
                .chain(check::forwarding().await)
                .chain(conntrack_table::problem());
            problems.send_replace(all.collect());
            let has_started_or_failed = tokio::select! {
                () = changes.next() => false,
                changed = starts.changed() => changed.is_ok(),
                () = tokio::time::sleep(INTERVAL) => false,
            };
            tokio::time::sleep(REST).await;
            // The full check starts programs, so it is repeated only if its result may have
            // changed.
            if has_started_or_failed || !host_problems.is_empty() {
                host_problems = self.check_host().await;
            }
        }
    }
}
