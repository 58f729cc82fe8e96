//! The task that carries out the leader's volumes and moves: the I/O shell around [`core::Core`].
//! Nothing is stored here. After a restart every job runs again, and the driver finds what it did.

pub mod convert;
pub mod core;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::{MoveStep, StorageReport, agent_message};
use nube_types::InstanceId;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use self::core::{Core, Input, Job, Key, Output, TICK_MS};
use crate::driver::storage::{MoveSpec, Storage};
use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::host::clock::Clock;
use crate::reconciler::Event;
use crate::transfer::Progress;
use crate::volume::{Sources, VolumeSpec};

/// This node's volumes, and its parts in moves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Desired {
    pub volumes: Vec<Arc<VolumeSpec>>,
    pub moves: Vec<Arc<MoveSpec>>,
}

impl Desired {
    /// Returns the instances that move here, for the reconciler's `Input::Incoming`.
    pub fn incoming(&self) -> BTreeMap<InstanceId, Option<Arc<GuestSpec>>> {
        let incoming = self
            .moves
            .iter()
            .filter(|move_spec| matches!(move_spec.step, MoveStep::Receive | MoveStep::Finish));
        incoming
            .filter_map(|move_spec| Some((move_spec.instance?, move_spec.guest.clone())))
            .collect()
    }

    /// Returns the instances that move away, for the reconciler's `Input::Departing`.
    pub fn departing(&self) -> BTreeSet<InstanceId> {
        let sent = self
            .moves
            .iter()
            .filter(|move_spec| move_spec.step == MoveStep::Send);
        sent.filter_map(|move_spec| move_spec.instance).collect()
    }
}

/// What the jobs work with.
#[derive(Clone)]
pub struct Parts {
    pub driver: Arc<dyn Storage>,
    pub sources: Arc<dyn Sources>,
    pub reconciler: mpsc::Sender<Event>,
    pub leader: mpsc::Sender<agent_message::Message>,
}

impl Parts {
    fn add_facts(&self, report: &mut StorageReport) {
        for result in &mut report.volumes {
            if let Ok(id) = result.volume_id.parse() {
                let facts = self.driver.facts(id);
                result.awaits_start = facts.awaits_start;
                result.uefi_variables = facts.uefi_variables;
                result.tpm_state = facts.tpm_state;
            }
        }
    }

    async fn perform(&self, job: &Job, progress: &Arc<Progress>) -> Result<(), DriverError> {
        let move_spec = match job {
            Job::Volume(volume) => return self.driver.sync_volume(volume, &*self.sources).await,
            Job::Move(move_spec) => move_spec,
        };
        match move_spec.step {
            MoveStep::Send => self.driver.send(move_spec, progress).await,
            MoveStep::Receive => self.driver.receive(move_spec, &*self.sources).await,
            MoveStep::Resume => self.driver.resume(move_spec).await,
            MoveStep::Discard => self.driver.discard(move_spec).await,
            MoveStep::Finish => {
                if let Some(found) = self.driver.finish(move_spec).await? {
                    let arrived = Event::Arrived {
                        found,
                        was_live: move_spec.is_live,
                    };
                    let sent = self.reconciler.send(arrived).await;
                    sent.map_err(|_| DriverError::host("move", "the agent is exiting"))?;
                }
                Ok(())
            }
            MoveStep::Unspecified => Err(DriverError::host(
                "move",
                "this agent does not know the step",
            )),
        }
    }
}

/// Splits a report into parts of limited size. Guests decide how large their UEFI variables and
/// TPMs are, and a message that is too long would end the host's session.
fn split(mut report: StorageReport) -> Vec<StorageReport> {
    let mut parts = Vec::new();
    let mut bytes = 0;
    for result in std::mem::take(&mut report.volumes) {
        if bytes > nube_types::limits::CHUNK_BYTES {
            parts.push(std::mem::take(&mut report));
            bytes = 0;
        }
        bytes += prost::Message::encoded_len(&result);
        report.volumes.push(result);
    }
    parts.push(report);
    parts
}

type Running = BTreeMap<Key, (JoinHandle<()>, Arc<Progress>)>;

pub async fn run(parts: Parts, mut desired: watch::Receiver<Arc<Desired>>, clock: Clock) {
    let mut core = Core::default();
    let mut running = Running::new();
    let (finish, mut finished) = mpsc::unbounded_channel();
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let input = tokio::select! {
            changed = desired.changed() => match changed {
                Ok(()) => Input::Desired(Arc::clone(&desired.borrow_and_update())),
                Err(_) => return,
            },
            Some(input) = finished.recv() => input,
            _ = ticks.tick() => {
                running.retain(|_, (task, _)| !task.is_finished());
                let broken = core.synced().filter(|volume| parts.driver.is_broken(volume));
                let progress = running.iter().map(|(key, (_, progress))| (*key, progress.get()));
                Input::Tick {
                    broken: broken.map(|volume| volume.id).collect(),
                    progress: progress.collect(),
                }
            }
        };
        for output in core.handle(clock.now_ms(), input) {
            match output {
                Output::Begin { token, job } => {
                    begin(&parts, &mut running, (token, job), finish.clone())
                }
                Output::Abort(key) => running.get(&key).iter().for_each(|(task, _)| task.abort()),
                Output::Report(mut report) => {
                    parts.add_facts(&mut report);
                    for part in split(report) {
                        let message = agent_message::Message::Storage(part);
                        if parts.leader.send(message).await.is_err() {
                            return;
                        }
                    }
                }
            }
        }
    }
}

/// Starts a job's task, which first waits for the earlier task with the same key.
fn begin(
    parts: &Parts,
    running: &mut Running,
    (token, job): (u64, Job),
    finish: mpsc::UnboundedSender<Input>,
) {
    let key = job.key();
    let parts = parts.clone();
    let progress = Arc::<Progress>::default();
    let earlier = running.remove(&key);
    let shared = Arc::clone(&progress);
    let task = tokio::spawn(async move {
        if let Some((earlier, _)) = earlier {
            // It has finished or was aborted, and its connections must be closed first.
            drop(earlier.await);
        }
        let result = parts
            .perform(&job, &shared)
            .await
            .map_err(|error| error.to_string());
        match &result {
            Ok(()) => tracing::info!(?key, step = job.step(), "storage step done"),
            Err(cause) => {
                tracing::warn!(?key, step = job.step(), cause = %cause.escape_debug(), "storage step failed")
            }
        }
        // The receiver is gone if the agent is exiting.
        drop(finish.send(Input::Finished { key, token, result }));
    });
    running.insert(key, (task, progress));
}

#[cfg(test)]
mod test {
    use nube_proto::agent::v1::VolumeResult;
    use nube_types::limits::{MESSAGE_BYTES_MAX, TPM_STATE_BYTES_MAX};
    use prost::Message;

    use super::*;

    #[test]
    fn full_tpms_are_reported_in_messages_that_fit() {
        let full = VolumeResult {
            tpm_state: vec![1; TPM_STATE_BYTES_MAX].into(),
            ..VolumeResult::default()
        };
        let parts = split(StorageReport {
            volumes: vec![full; 100],
            ..StorageReport::default()
        });
        assert!(
            parts
                .iter()
                .all(|part| part.encoded_len() < MESSAGE_BYTES_MAX / 4)
        );
        assert_eq!(parts.iter().flat_map(|part| &part.volumes).count(), 100);
    }
}
