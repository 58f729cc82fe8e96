//! State transitions of an instance: a step starts or finishes, a run ends, a report is
//! acknowledged. The decisions are made in `plan`.

use super::{
    Busy, DesiredInstance, Done, Ending, Failure, Goal, LocalInstance, Phase, START_ATTEMPTS_MAX,
    Verb, retry_ms,
};
use crate::host::process::Run;
use crate::reconciler::plan::Action;
use crate::sandbox::watch::GuestExit;

impl LocalInstance {
    /// Notes that an action is being taken. The caller writes the record before it does anything on
    /// the host.
    pub fn begin(&mut self, action: &Action, desired: &DesiredInstance, token: u64, now_ms: u64) {
        // A stop may serve a newer placement while the old one still runs: the
        // epoch moves on only when something is made for the new one.
        match action {
            Action::Fulfil => return self.fulfil(desired),
            Action::Refuse(reason) => {
                self.epoch = desired.version.epoch;
                self.phase = self.given_up(None, reason.clone(), desired);
                return;
            }
            Action::Forget => return,
            Action::Fence => {
                self.busy = Some(Busy {
                    verb: Verb::PowerCut,
                    token,
                });
                // Fencing cancels a reboot in progress; the instance is reported as stopped.
                self.rebooting = false;
                self.phase = Phase::Fencing {
                    retry_at_ms: now_ms,
                };
                return;
            }
            Action::Do(verb) => self.busy = Some(Busy { verb: *verb, token }),
        }
        match self.busy.map(|busy| busy.verb) {
            Some(Verb::Fetch) => {
                self.epoch = desired.version.epoch;
                self.phase = Phase::Fetching;
            }
            Some(Verb::Prepare) => {
                self.touched = true;
                self.phase = Phase::Preparing;
            }
            Some(Verb::Start) => {
                self.early_end = None;
                let reboot_count = desired.reboot_count.max(self.reboots.unwrap_or(0));
                self.phase = Phase::Starting(Goal {
                    version: desired.version,
                    reboot_count,
                });
            }
            Some(Verb::PowerButton) => {
                self.stop_for(desired);
                self.phase = Phase::Stopping {
                    cut_at_ms: now_ms.saturating_add(desired.stop_grace_ms),
                };
            }
            Some(Verb::PowerCut) => {
                self.stop_for(desired);
                self.phase = Phase::Stopping { cut_at_ms: now_ms };
            }
            Some(Verb::Remove) => {
                self.rebooting = false;
                self.epoch = self.epoch.max(desired.version.epoch);
                self.phase = Phase::Removing {
                    retry_at_ms: now_ms,
                };
            }
            None => {}
        }
    }

    /// Notes whether the stop that begins now is the first half of a reboot.
    fn stop_for(&mut self, desired: &DesiredInstance) {
        if matches!(self.phase, Phase::Running) {
            let same_placement = desired.version.epoch == self.epoch;
            let running = matches!(desired.desire, super::Desire::Running(_));
            self.rebooting = running && same_placement && self.owes_reboot(desired);
        }
    }

    /// Marks a desired state that is already reached as applied.
    fn fulfil(&mut self, desired: &DesiredInstance) {
        self.applied = desired.version;
        self.epoch = desired.version.epoch;
        self.failures = 0;
        self.trouble.clear();
        let stopped = matches!(desired.desire, super::Desire::Stopped);
        if stopped {
            // A stop overtakes a reboot that was not done yet: the next boot
            // must not be followed by another.
            self.reboots = Some(self.reboots.unwrap_or(0).max(desired.reboot_count));
            if !matches!(self.phase, Phase::Stopped(_)) {
                self.phase = Phase::Stopped(Ending::Asked);
            }
        }
    }

    /// Cancels a start that was noted but has not run.
    pub fn put_off_start(&mut self, token: u64) {
        self.busy.take_if(|busy| busy.token == token);
        self.phase = Phase::Prepared { fresh: true };
    }

    /// Applies a verb's result. A late result of a superseded attempt is ignored.
    pub fn finished(
        &mut self,
        token: u64,
        done: Done,
        desired: Option<&DesiredInstance>,
        now_ms: u64,
    ) {
        let Some(busy) = self.busy.filter(|busy| busy.token == token) else {
            return;
        };
        self.busy = None;
        match done {
            Done::Failed(reason) => self.verb_failed(busy.verb, reason, desired, now_ms),
            Done::Started(run) => self.started(run),
            Done::Ok => self.verb_worked(busy.verb),
        }
    }

    fn verb_worked(&mut self, verb: Verb) {
        match (verb, &self.phase) {
            (Verb::Fetch, Phase::Fetching) => self.phase = Phase::Fetched,
            (Verb::Prepare, Phase::Preparing) => {
                self.prepared = true;
                self.phase = Phase::Prepared { fresh: true };
            }
            (Verb::PowerCut, Phase::Stopping { .. }) => self.went_down(),
            (Verb::PowerCut, Phase::Fencing { .. }) => self.was_fenced(),
            (Verb::Remove, Phase::Removing { .. }) => {
                self.touched = false;
                self.prepared = false;
                self.run = None;
                self.clear_failures();
                self.phase = Phase::Removed;
            }
            // The guest shut down before the power button's result arrived.
            _ => {}
        }
    }

    fn started(&mut self, run: Run) {
        let Phase::Starting(goal) = self.phase else {
            return;
        };
        self.applied = goal.version;
        self.reboots = Some(goal.reboot_count);
        self.run = Some(run.clone());
        self.rebooting = false;
        self.clear_failures();
        self.phase = Phase::Running;
        if let Some((_, exit)) = self.early_end.take().filter(|(ended, _)| *ended == run) {
            self.ended(&run, exit);
        }
    }

    fn verb_failed(
        &mut self,
        verb: Verb,
        reason: String,
        desired: Option<&DesiredInstance>,
        now_ms: u64,
    ) {
        self.failures = self.failures.saturating_add(1);
        self.trouble.clone_from(&reason);
        let retry_at_ms = now_ms.saturating_add(retry_ms(self.failures));
        match (verb, &self.phase) {
            // Deletes and power cuts must finish: they are tried for ever.
            (Verb::Remove, Phase::Removing { .. }) => self.phase = Phase::Removing { retry_at_ms },
            (Verb::PowerCut, Phase::Stopping { .. }) => {
                self.phase = Phase::Stopping {
                    cut_at_ms: retry_at_ms,
                };
            }
            (Verb::PowerCut, Phase::Fencing { .. }) => {
                self.phase = Phase::Fencing { retry_at_ms };
            }
            // The power button failed, so kill the guest without waiting.
            (Verb::PowerButton, Phase::Stopping { .. }) => {
                self.phase = Phase::Stopping { cut_at_ms: now_ms };
            }
            (Verb::Fetch, Phase::Fetching)
            | (Verb::Prepare, Phase::Preparing)
            | (Verb::Start, Phase::Starting(_)) => {
                let version = desired.map_or(self.accepted, |desired| desired.version);
                let is_last_attempt = self.failures >= START_ATTEMPTS_MAX;
                let retry_at_ms = (!is_last_attempt).then_some(retry_at_ms);
                let reason = if is_last_attempt {
                    self.rebooting = false;
                    format!(
                        "{reason}; gave up after {START_ATTEMPTS_MAX} tries, `cloudctl start` tries again"
                    )
                } else {
                    format!("{reason}; try {} of {START_ATTEMPTS_MAX}", self.failures)
                };
                self.phase = Phase::Failed(Failure {
                    verb: Some(verb),
                    reason,
                    retry_at_ms,
                    version,
                });
            }
            _ => {}
        }
    }

    /// Handles the exit of a run. Exits of earlier runs are ignored.
    pub fn ended(&mut self, run: &Run, exit: GuestExit) {
        if let Phase::Starting(_) = self.phase {
            // The start has not returned yet, so the run's id is unknown.
            self.early_end = Some((run.clone(), exit));
            return;
        }
        if self.run.as_ref() != Some(run) {
            return;
        }
        match (&self.phase, exit) {
            (Phase::Stopping { .. }, _) => self.went_down(),
            (Phase::Fencing { .. }, _) => self.was_fenced(),
            (Phase::Running, GuestExit::PoweredOff) => {
                self.phase = Phase::Stopped(Ending::PoweredOff);
            }
            (Phase::Running, GuestExit::Rebooted) => {
                self.rebooting = true;
                self.went_down();
            }
            (Phase::Running, GuestExit::Crashed(how)) => {
                self.phase = Phase::Failed(Failure {
                    verb: None,
                    reason: format!(
                        "the guest exited unexpectedly: {how}; `cloudctl start` boots it again"
                    ),
                    retry_at_ms: None,
                    // The version that it ran for, so that a newer one still starts it.
                    version: self.applied,
                });
            }
            _ => {}
        }
    }

    /// Handles an exit after the host's lease expired. It looks like a crash, but is attributed to
    /// the fencer.
    pub fn ended_by_fencer(&mut self, run: &Run) {
        let was_meant_to_run = match self.phase {
            Phase::Running => true,
            Phase::Stopping { .. } => self.rebooting,
            _ => false,
        };
        if was_meant_to_run && self.run.as_ref() == Some(run) {
            self.rebooting = false;
            return self.was_fenced();
        }
        self.ended(
            run,
            GuestExit::Crashed("the host's lease ran out".to_owned()),
        );
    }

    /// Notes that the leader has committed an exit that it could not observe.
    pub fn acknowledge_exit(&mut self) {
        if let Phase::Stopped(Ending::FoundDead { told } | Ending::Fenced { told }) =
            &mut self.phase
        {
            *told = true;
        }
    }

    fn was_fenced(&mut self) {
        self.clear_failures();
        self.phase = Phase::Stopped(Ending::Fenced { told: false });
    }

    fn went_down(&mut self) {
        self.clear_failures();
        self.phase = Phase::Stopped(Ending::Asked);
    }

    fn clear_failures(&mut self) {
        self.failures = 0;
        self.trouble.clear();
    }

    fn given_up(&self, verb: Option<Verb>, reason: String, desired: &DesiredInstance) -> Phase {
        Phase::Failed(Failure {
            verb,
            reason,
            retry_at_ms: None,
            version: desired.version,
        })
    }
}
