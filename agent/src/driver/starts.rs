//! Detects a host whose starts keep failing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nube_os::problem::{Effect, Problem};
use nube_proto::v1::HostProblem;
use nube_types::InstanceId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::DriverError;
use crate::guest::{GuestSpec, Kind};

/// Instances that must fail in a row. A single one may have a broken image.
const INSTANCES_MIN: usize = 2;
/// How long after the last failure the scheduler avoids the host. Then it gets instances
/// again, which either clear the problem or renew it.
const AVOIDED: Duration = Duration::from_secs(600);

/// The failures since the last successful start, for each kind of instance.
#[derive(Debug, Clone, Default)]
pub struct Starts(watch::Sender<BTreeMap<Kind, Failures>>);

#[derive(Debug)]
pub struct Failures {
    instances: BTreeSet<InstanceId>,
    last: Instant,
    cause: String,
}

impl Starts {
    pub fn failed(&self, spec: &GuestSpec, error: &DriverError) {
        self.0.send_modify(|all| {
            let before = all.remove(&spec.kind());
            let mut instances = before.map(|before| before.instances).unwrap_or_default();
            if instances.len() < INSTANCES_MIN {
                instances.insert(spec.instance);
            }
            let failures = Failures {
                instances,
                last: Instant::now(),
                cause: error.to_string(),
            };
            all.insert(spec.kind(), failures);
        });
    }

    pub fn succeeded(&self, spec: &GuestSpec) {
        self.0
            .send_if_modified(|all| all.remove(&spec.kind()).is_some());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<Kind, Failures>> {
        self.0.subscribe()
    }

    #[must_use]
    pub fn problems(&self) -> Vec<HostProblem> {
        let problem = |(kind, failures): (&Kind, &Failures)| {
            let (check, effect) = match kind {
                Kind::Container => ("container starts", Effect::NoContainers),
                Kind::Vm => ("VM starts", Effect::NoVms),
            };
            let cause = format!("starts keep failing: {}", failures.cause);
            let advice = "fix the cause; the next successful start clears this";
            let commands = ["cloudctl doctor --launch".to_owned()];
            HostProblem {
                avoided: failures.last.elapsed() < AVOIDED,
                ..Problem::new(check, effect, cause)
                    .advise(advice, commands)
                    .into()
            }
        };
        let all = self.0.borrow();
        let repeated = all
            .iter()
            .filter(|(_, failures)| failures.instances.len() >= INSTANCES_MIN);
        repeated.map(problem).collect()
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::reconciler::plan::test::spec;

    #[tokio::test(start_paused = true)]
    async fn two_instances_must_fail_and_a_success_clears_it() {
        let (starts, error) = (
            Starts::default(),
            DriverError::host("create cgroup", "denied"),
        );
        for _ in 0..5 {
            starts.failed(&spec(InstanceId(1), 0), &error);
        }
        assert_eq!(starts.problems(), []);
        starts.failed(&spec(InstanceId(2), 0), &error);
        let [problem] = &starts.problems()[..] else {
            panic!("one problem");
        };
        assert!(problem.avoided && problem.stops(false) && !problem.stops(true));
        assert!(problem.cause.ends_with("create cgroup: denied"));
        tokio::time::advance(AVOIDED).await;
        assert!(!starts.problems()[0].avoided);
        starts.succeeded(&spec(InstanceId(3), 0));
        assert_eq!(starts.problems(), []);
    }
}
