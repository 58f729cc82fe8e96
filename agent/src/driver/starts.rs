//! Detects a host whose starts keep failing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nube_os::problem::{Effect, Problem};
use nube_proto::v1::HostProblem;
use nube_types::InstanceId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::DriverError;
use crate::runtime::StartCheck;

/// Instances that must fail in a row. A single one may have a broken image.
const INSTANCES_MIN: usize = 2;
/// How long after the last failure the scheduler avoids the host. Then it gets instances
/// again, which either clear the problem or renew it.
const AVOIDED: Duration = Duration::from_secs(600);

/// The failures since the last successful start, by the name of their health check.
#[derive(Debug, Clone, Default)]
pub struct Starts(watch::Sender<BTreeMap<&'static str, Failures>>);

#[derive(Debug)]
pub struct Failures {
    instances: BTreeSet<InstanceId>,
    last: Instant,
    cause: String,
    effect: Effect,
}

impl Starts {
    /// Records a failed start. It keeps only as many instances as it takes to report a problem.
    pub fn failed(&self, (check, effect): StartCheck, instance: InstanceId, error: &DriverError) {
        self.0.send_modify(|by_check| {
            let before = by_check.remove(check);
            let mut instances = before.map(|before| before.instances).unwrap_or_default();
            if instances.len() < INSTANCES_MIN {
                instances.insert(instance);
            }
            let failures = Failures {
                instances,
                last: Instant::now(),
                cause: error.to_string(),
                effect,
            };
            by_check.insert(check, failures);
        });
    }

    pub fn succeeded(&self, (check, _): StartCheck) {
        self.0
            .send_if_modified(|failures| failures.remove(check).is_some());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, Failures>> {
        self.0.subscribe()
    }

    pub fn problems(&self) -> Vec<HostProblem> {
        let problem = |(check, failures): (&&str, &Failures)| {
            let cause = format!("starts keep failing: {}", failures.cause);
            let advice = "fix the cause; the next successful start clears this";
            let commands = ["cloudctl doctor --launch".to_owned()];
            HostProblem {
                avoided: failures.last.elapsed() < AVOIDED,
                ..Problem::new(check, failures.effect, cause)
                    .advise(advice, commands)
                    .into()
            }
        };
        let failures = self.0.borrow();
        let repeated = failures
            .iter()
            .filter(|(_, failures)| failures.instances.len() >= INSTANCES_MIN);
        repeated.map(problem).collect()
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const VMS: StartCheck = ("VM starts", Effect::NoVms);

    #[tokio::test(start_paused = true)]
    async fn two_instances_must_fail_and_a_success_clears_it() {
        let starts = Starts::default();
        let error = DriverError::host("create cgroup", "denied");
        for _ in 0..5 {
            starts.failed(VMS, InstanceId(1), &error);
        }
        assert_eq!(starts.problems(), []);
        starts.failed(VMS, InstanceId(2), &error);
        let [problem] = &starts.problems()[..] else {
            panic!("one problem");
        };
        assert!(problem.avoided && problem.harms(false) && !problem.harms(true));
        assert!(problem.cause.ends_with("create cgroup: denied"));
        tokio::time::advance(AVOIDED).await;
        assert!(!starts.problems()[0].avoided);
        starts.succeeded(VMS);
        assert_eq!(starts.problems(), []);
    }
}
