//! Keeps the agent's `Hello` up to date: whether KVM works, and what is wrong with the host.
//! `cloudctl doctor` shows the problems, and the scheduler avoids such hosts.

pub mod check;

use std::path::PathBuf;
use std::time::Duration;

use nube_proto::agent::v1::Hello;
use nube_proto::v1::HostProblem;
use tokio::sync::watch;

use crate::driver::starts::Starts;
use crate::host::accelerator::{Accelerator, Probe};
use crate::host::changes::Changes;

/// Between two checks when nothing has happened; iptables-legacy sends no events.
const INTERVAL: Duration = Duration::from_secs(60);
/// Minimum pause between checks: events come in bursts, and each check starts programs.
const REST: Duration = Duration::from_secs(1);

pub struct Health {
    pub qemu: PathBuf,
    pub accelerator: watch::Sender<Accelerator>,
    /// Absent if the configuration chooses emulation.
    pub probe: Option<Probe>,
    pub starts: Starts,
}

impl Health {
    pub async fn run(self, hello: watch::Sender<Hello>) {
        tokio::join!(self.await_kvm(&hello), self.watch(&hello));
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

    async fn watch(&self, hello: &watch::Sender<Hello>) {
        let (mut changes, mut starts) = (Changes::here(), self.starts.subscribe());
        let mut of_host = check::host(&self.qemu, self.has_kvm()).await;
        loop {
            let found = of_host.iter().cloned().chain(check::forwarding().await);
            let problems: Vec<HostProblem> = found
                .map(Into::into)
                .chain(self.starts.problems())
                .collect();
            hello.send_if_modified(|hello| {
                for new in problems.iter().filter(|new| !hello.problems.contains(new)) {
                    tracing::warn!(check = new.check, fix = ?new.commands, "{}", new.cause);
                }
                let before = std::mem::replace(&mut hello.problems, problems);
                before != hello.problems
            });
            let has_started_or_failed = tokio::select! {
                () = changes.next() => false,
                changed = starts.changed() => changed.is_ok(),
                () = tokio::time::sleep(INTERVAL) => false,
            };
            tokio::time::sleep(REST).await;
            if has_started_or_failed || !of_host.is_empty() {
                of_host = check::host(&self.qemu, self.has_kvm()).await;
            }
        }
    }
}
