//! Instances that hold memory and devices only while they run. The invariants and the bill are
//! checked after each entry.

mod device;
mod grant;
mod lesson;
mod queue;
mod random;
mod release;
mod version;

use nube_state::cluster::operation::moves::Task;
use nube_state::command::{ChangeInstance, PowerAction};
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::compute::instance::sleep::{ReportSleep, Request};
use nube_state::compute::room;
use nube_state::{Command, InstanceState, Reason};
use nube_types::sleep::Entry;
use nube_types::{InstanceId, NodeId, OperationId, ProjectId};

use crate::fixture::room::{CONTAINER, GPU, HALF, ORDINARY, WHOLE, WHOLE_MIB};
use crate::fixture::{self, OTHER, PROJECT};
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{HOME, SPARE};

const FIRST: InstanceId = InstanceId(1);
const SECOND: InstanceId = InstanceId(2);
const THIRD: InstanceId = InstanceId(3);
/// The memory that a running VM of the type [`WHOLE`] takes, with QEMU's overhead.
const RUNNING_MIB: u64 = WHOLE_MIB + 96 + WHOLE_MIB / 64;

/// [`PROJECT`] and [`OTHER`] can launch each of the fixture's types on [`HOME`] and [`SPARE`].
fn furnished(mut cloud: Cloud) -> Cloud {
    cloud.done(fixture::raise_version(4));
    cloud.done(fixture::project(
        OTHER,
        "other",
        Some(fixture::room::quota(1)),
    ));
    for host in [HOME, SPARE] {
        cloud.done(fixture::room::host(host));
    }
    for size in [WHOLE, HALF, ORDINARY, CONTAINER, GPU] {
        cloud.done(fixture::room::create_type(fixture::room::size(size)));
    }
    for project in [PROJECT, OTHER] {
        cloud.done(fixture::room::image(project, false));
        cloud.done(fixture::room::image(project, true));
    }
    cloud
}

fn empty() -> Cloud {
    furnished(Cloud::new())
}

/// [`FIRST`] fills [`HOME`], where [`SECOND`] waits for its first start.
fn crowded() -> Cloud {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.launch_on_home(PROJECT, SECOND, WHOLE);
    cloud
}

/// [`FIRST`] fills [`HOME`], where [`SECOND`] sleeps, and waits because traffic has come for it.
fn crowded_with_sleeper() -> Cloud {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, SECOND, WHOLE);
    cloud.sleep_and_release(SECOND);
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.journal(SECOND, |entry| entry.wants_room = true);
    cloud
}

/// These methods play the owners and the leader.
impl Cloud {
    #[track_caller]
    fn launch_on_home(&mut self, project: ProjectId, id: InstanceId, size: &str) {
        self.done(Command::LaunchInstances(fixture::room::launch(
            project, id, size, HOME,
        )));
        self.settle();
    }

    #[track_caller]
    fn run_on_home(&mut self, project: ProjectId, id: InstanceId, size: &str) {
        self.launch_on_home(project, id, size);
        if self.instance(id).wait().is_some() {
            self.grant(id, HOME);
            self.settle();
        }
        assert_eq!(self.instance(id).state, InstanceState::Running);
    }

    fn power_command(&self, instance: InstanceId, action: PowerAction) -> Command {
        Command::ChangeInstance(ChangeInstance {
            project: self.instance(instance).project,
            instance,
            action,
            force: false,
            by_name: false,
        })
    }

    #[track_caller]
    fn power_and_settle(&mut self, id: InstanceId, action: PowerAction) {
        self.done(self.power_command(id, action));
        self.settle();
    }

    fn resize_command(&self, instance: InstanceId, size: &str) -> Command {
        Command::ResizeInstance(ResizeInstance {
            project: self.instance(instance).project,
            instance,
            instance_type: Some(size.to_owned()),
            disk: None,
            keeps_disk: false,
        })
    }

    fn sleep_command(&self, id: InstanceId, request: Request) -> Command {
        Command::RequestSleep(self.instance(id).project, id, request)
    }

    /// Returns the id of the move, if the grant needs one.
    #[track_caller]
    fn grant(&mut self, id: InstanceId, host: NodeId) -> OperationId {
        let operation = OperationId(self.new_id());
        self.done(fixture::room::grant(&[(id, host)], operation));
        operation
    }

    #[track_caller]
    fn refuses_grant(&mut self, places: &[(InstanceId, NodeId)], words: &str) {
        let operation = OperationId(self.new_id());
        self.refuses(fixture::room::grant(places, operation), words);
    }

    /// Carries out a queued move, and lets the hosts follow it.
    #[track_caller]
    fn complete_move(&mut self, operation: OperationId, to: NodeId) {
        self.done(Command::BeginMove(operation, to));
        self.settle();
        for task in [Task::Receive, Task::Finish] {
            self.done(fixture::room::finished(operation, to, task));
        }
        self.settle();
    }
}

/// These methods play the journal of a host.
impl Cloud {
    /// Reports the instance's last entry with this change.
    fn journal(&mut self, id: InstanceId, change: impl FnOnce(&mut Entry)) {
        let instance = self.instance(id);
        let last = instance.sleep.as_ref().map(|sleep| sleep.last.clone());
        let mut entry = Entry {
            sequence: self.state().index,
            at_ms: self.cluster.now_ms,
            ..last.unwrap_or_default()
        };
        change(&mut entry);
        self.done(Command::ReportSleep(ReportSleep {
            node: instance.node,
            sent_at_ms: self.cluster.now_ms,
            entries: [(id, (instance.epoch, entry))].into(),
        }));
    }

    /// Reports that the instance has fallen asleep or woken, which answers its open request.
    fn answer(&mut self, id: InstanceId, is_asleep: bool) {
        let instance = self.instance(id);
        let pending = instance.sleep.as_ref().and_then(|sleep| sleep.pending);
        let saves = is_asleep && instance.instance_type != CONTAINER;
        let saved_mib = if saves { instance.memory.0 } else { 0 };
        self.journal(id, |entry| {
            entry.request = pending.unwrap_or(entry.request);
            entry.is_asleep = is_asleep;
            entry.saved_mib = saved_mib;
            entry.wants_room = false;
        });
    }

    fn release(&mut self, id: InstanceId) {
        self.journal(id, |entry| entry.released = entry.sequence);
    }

    #[track_caller]
    fn fall_asleep(&mut self, id: InstanceId) {
        self.done(self.sleep_command(id, Request::Sleep));
        self.answer(id, true);
    }

    #[track_caller]
    fn sleep_and_release(&mut self, id: InstanceId) {
        self.fall_asleep(id);
        self.release(id);
    }
}

/// Reading the state.
impl Cloud {
    fn memory_used_mib(&self, host: NodeId) -> u64 {
        self.state().node_use(host).memory.0
    }

    fn waiting(&self) -> Vec<InstanceId> {
        room::queue::in_order(self.state())
            .map(|instance| instance.id)
            .collect()
    }

    /// Returns the request that the instance's host still has to carry out.
    fn open_request(&self, id: InstanceId) -> Option<Request> {
        let sleep = self.instance(id).sleep.as_ref()?;
        sleep.pending.map(|_| sleep.request)
    }

    #[track_caller]
    fn assert_stopped_for(&self, id: InstanceId, reason: Reason<'_>) {
        let instance = self.instance(id);
        assert_eq!(instance.state, InstanceState::Stopped);
        assert_eq!(instance.reason, reason.to_string());
        assert!(!instance.holds_room() && instance.wait().is_none());
    }

    /// Asserts that the instance's project was notified of something with these words.
    #[track_caller]
    fn assert_notified(&self, id: InstanceId, words: &str) {
        let project = Some(self.instance(id).project);
        let problems = self.state().problems.iter();
        let own = problems.filter(|problem| problem.audience == project);
        let causes = Vec::from_iter(own.map(|problem| &problem.finding.cause));
        assert!(
            causes.iter().any(|cause| cause.contains(words)),
            "{causes:?}"
        );
    }
}
