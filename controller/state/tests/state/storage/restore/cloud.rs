//! A cluster of version 3, with the parts that hosts and the leader play in backups and restores.

use nube_billing::Subject;
use nube_state::billing::archive::Contents;
use nube_state::command::{
    AttachVolume, CreateVolume, LaunchInstances, LaunchWithVolumes, MarkFiles, Observed,
    ReportStorage, SetBackupSchedule, StartBackup,
};
use nube_state::storage::backup::job::{self, Files};
use nube_state::storage::backup::retention::Retention;
use nube_state::storage::backup::{self, Origin};
use nube_state::storage::restore;
use nube_state::storage::volume::attach::Wanted;
use nube_state::storage::volume::host::VolumeResult;
use nube_state::storage::volume::{self, Backend, Source};
use nube_state::{
    Backup, Blob, Command, DesiredState, DiskUse, HostFailurePolicy, Instance, InstanceState, Node,
    Operation, Outcome, State, Volume,
};
use nube_types::ability::word;

use nube_types::{BackupId, ImageId, InstanceId, Mib, NodeId, OperationId, VolumeId};

use super::{HOME, SPARE, THIRD};
use crate::fixture::{self, BEGIN_MS, PROJECT, TestCluster, at_ms};

/// This host's agent knows nothing of restores.
pub const OLD_HOST: NodeId = NodeId(1);
pub const EVERY_S: u64 = 300;

pub struct Cloud {
    pub cluster: TestCluster,
    /// The commands since the cluster had only [`OLD_HOST`].
    pub log: Vec<Command>,
    pub archives: Vec<Contents>,
    last_id: u64,
    sequence: u64,
}

fn blob(number: u64, mib: u64) -> Blob {
    Blob {
        sha256: blake3::hash(&number.to_le_bytes()).into(),
        size_bytes: mib << 20,
    }
}

fn applied(volume: VolumeId, generation: u64) -> VolumeResult {
    VolumeResult {
        volume,
        generation,
        problem: String::new(),
        awaits_start: false,
        uefi_variables: None,
        tpm_state: None,
    }
}

fn obeyed(instance: &Instance) -> Observed {
    let state = match instance.desired_on_host() {
        DesiredState::Running => InstanceState::Running,
        DesiredState::Stopped => InstanceState::Stopped,
        DesiredState::Deleted => InstanceState::Deleted,
    };
    Observed {
        epoch: instance.epoch,
        ..fixture::observed(instance.id, state, instance.generation)
    }
}

pub fn new_volume(id: VolumeId, backend: Backend, image: Option<ImageId>) -> Command {
    let Command::CreateVolume(blank) = fixture::storage::create(id, 1_024) else {
        unreachable!("the fixture creates a volume");
    };
    Command::CreateVolume(CreateVolume {
        backend,
        image,
        ..blank
    })
}

pub fn new_launch(id: InstanceId, node: NodeId, policy: HostFailurePolicy) -> LaunchInstances {
    let new = fixture::new_instance(id, &format!("web-{}", id.0), node);
    LaunchInstances {
        on_host_failure: policy,
        ..fixture::launch(vec![new])
    }
}

/// Entries and their checks.
impl Cloud {
    pub fn new() -> Self {
        Self::founded_by(vec![fixture::init()])
    }

    /// [`PROJECT`] is a student's project.
    pub fn in_class() -> Self {
        Self::founded_by(fixture::class::founding())
    }

    fn founded_by(founding: Vec<Command>) -> Self {
        let mut cloud = Self {
            cluster: TestCluster::founded_by(founding, &[OLD_HOST]),
            log: Vec::new(),
            archives: Vec::new(),
            last_id: 900,
            sequence: 0,
        };
        cloud.done(fixture::raise_version(3));
        for host in [HOME, SPARE, THIRD] {
            cloud.connect(host);
        }
        cloud
    }

    pub fn apply(&mut self, command: Command) -> Outcome {
        self.log.push(command.clone());
        let outcome = self.cluster.apply(None, command);
        self.verify_bill();
        outcome
    }

    #[track_caller]
    pub fn done(&mut self, command: Command) {
        let outcome = self.apply(command);
        let is_refused = matches!(outcome, Outcome::Refused(_));
        assert!(!is_refused, "{:?}: {outcome:?}", self.log.last());
    }

    #[track_caller]
    pub fn refuses(&mut self, command: Command, words: &str) {
        let refusal = self.cluster.refused(command).to_string();
        assert!(refusal.contains(words), "{refusal}");
    }

    pub fn verify_bill(&self) {
        let state = self.state();
        let mut transitions = Vec::from_iter(state.transitions.iter().cloned());
        let mut intervals = Vec::from_iter(state.usage.iter().cloned());
        for rows in self.archives.iter().flat_map(|file| file.usage.values()) {
            transitions.extend_from_slice(&rows.transitions);
            intervals.extend_from_slice(&rows.intervals);
        }
        transitions.sort_by_key(|transition| transition.index);
        let report = nube_billing::verify(&transitions, &intervals, &state.prices, state.time);
        let last = self.log.last();
        assert!(report.is_clean(), "after {last:?}: {:?}", report.findings);
    }

    /// The ids are ten apart, because a backup's parts take those after its own.
    pub fn new_id(&mut self) -> u64 {
        self.last_id += 10;
        self.last_id
    }

    /// Advances the clock, with a heartbeat of each reachable host.
    pub fn pass(&mut self, ms: u64) {
        self.cluster.now_ms += ms;
        let Command::Tick(mut tick) = fixture::tick() else {
            unreachable!("the fixture ticks");
        };
        let at = at_ms(self.cluster.now_ms);
        let reachable = self.state().hosts().filter(|host| host.reachable);
        tick.seen.extend(reachable.map(|host| {
            let node = host.facts.id;
            nube_state::command::NodeSeen { node, at }
        }));
        self.done(Command::Tick(tick));
    }
}

/// Reading the state.
impl Cloud {
    pub fn state(&self) -> &State {
        &self.cluster.state
    }

    pub fn instance(&self, id: InstanceId) -> &Instance {
        self.cluster.instance(id)
    }

    pub fn host(&self, id: NodeId) -> &Node {
        self.state().nodes.get(&id).expect("a host")
    }

    pub fn volume(&self, id: VolumeId) -> &Volume {
        self.state().volumes.get(&id).expect("a volume")
    }

    pub fn backup(&self, id: BackupId) -> &Backup {
        self.state().backups.get(&id).expect("a backup")
    }

    pub fn operation(&self, id: OperationId) -> &Operation {
        self.state().operations.get(&id).expect("an operation")
    }

    pub fn restore_of(&self, id: InstanceId) -> Option<OperationId> {
        restore::of_instance(self.state(), id).map(|operation| operation.id)
    }

    /// Returns a disk's backups, oldest first.
    pub fn backups_of(&self, disk: Origin) -> Vec<BackupId> {
        let backups = backup::of_origin(self.state(), PROJECT, disk);
        backups.iter().map(|backup| backup.id).collect()
    }

    /// Returns the backup that the volume's host has to fill it from.
    pub fn source_of(&self, id: VolumeId) -> Option<BackupId> {
        let Some(Source::Backup { index, .. }) = &self.volume(id).source else {
            return None;
        };
        let mut backups = self.state().backups.iter();
        Some(backups.find(|backup| backup.index == *index)?.id)
    }

    /// Returns the start and the end of each billed run, in seconds of the scenario.
    pub fn billed_s(&self, subject: impl Into<Subject>) -> Vec<(u64, Option<u64>)> {
        let second = |at: nube_types::TimestampMs| (at.0 - BEGIN_MS) / 1_000;
        let runs = self.cluster.runs(subject).into_iter();
        runs.map(|run| (second(run.start), run.end.map(second)))
            .collect()
    }

    /// Returns the details of the events with this action.
    pub fn events(&self, action: &str) -> Vec<String> {
        let events = self.state().events.iter();
        let matching = events.filter(|event| event.action == action);
        matching.map(|event| event.detail.clone()).collect()
    }
}

/// These methods play the hosts, by proposing what their agents would report.
impl Cloud {
    pub fn connect(&mut self, node: NodeId) {
        let mut facts = fixture::facts(node, 1);
        let backends = [word::LOCAL_VOLUMES, word::CEPH_VOLUMES];
        let drivers =
            backends
                .into_iter()
                .chain([word::HARDWARE_2, word::HARDWARE_3, word::RESTORE]);
        facts.drivers.extend(drivers.map(str::to_owned));
        self.done(Command::RegisterNode(facts));
    }

    /// The host has been silent since its last heartbeat.
    pub fn silence(&mut self, node: NodeId) {
        let last_seen = self.host(node).last_seen;
        self.done(fixture::reachable(node, false, last_seen));
    }

    pub fn fence(&mut self, node: NodeId) {
        self.silence(node);
        self.done(fixture::fence(node, self.host(node).fence_epoch + 1));
    }

    /// Each reachable host does all that it owes, and then the leader ticks.
    pub fn settle(&mut self) {
        let reachable = self.state().hosts().filter(|host| host.reachable);
        for node in Vec::from_iter(reachable.map(|host| host.facts.id)) {
            self.report_volumes(node);
            self.report_instances(node);
        }
        self.pass(0);
    }

    pub fn report_volumes(&mut self, node: NodeId) {
        let state = self.state();
        let volumes = volume::on_node(state, node).map(|disk| applied(disk.id, disk.generation));
        let remnants = volume::remnants_on(state, node)
            .map(|remnant| applied(remnant.volume, remnant.generation));
        let results = volumes.chain(remnants);
        let volumes = Vec::from_iter(results.filter(|result| result.changes_state(state, node)));
        if !volumes.is_empty() {
            self.report_storage(node, volumes);
        }
    }

    pub fn report_problem(&mut self, id: VolumeId, problem: &str) {
        let volume = self.volume(id);
        let result = VolumeResult {
            problem: problem.to_owned(),
            ..applied(id, volume.generation)
        };
        self.report_storage(volume.node.expect("a host"), vec![result]);
    }

    fn report_storage(&mut self, node: NodeId, volumes: Vec<VolumeResult>) {
        self.done(Command::ReportStorage(ReportStorage {
            node,
            volumes,
            moves: Vec::new(),
        }));
    }

    pub fn report_instances(&mut self, node: NodeId) {
        let state = self.state();
        let is_owed = |instance: &&Instance| {
            instance.applied_generation < instance.generation || instance.state.is_transitional()
        };
        let placed = state.instances_on(node).filter(is_owed).map(obeyed);
        let evicted = state.evictions_on(node).map(|eviction| Observed {
            epoch: eviction.epoch,
            ..fixture::observed(eviction.instance, InstanceState::Deleted, 0)
        });
        let observed = Vec::from_iter(placed.chain(evicted));
        if !observed.is_empty() {
            self.report(node, observed, false);
        }
    }

    pub fn report(&mut self, node: NodeId, observed: Vec<Observed>, is_full: bool) {
        self.sequence += 1;
        let mut report = fixture::report(node, 1, self.sequence, observed);
        report.full = is_full;
        self.done(Command::ReportInstances(report));
    }
}

/// Instances, volumes and backups.
impl Cloud {
    pub fn launch(&mut self, id: InstanceId, node: NodeId, policy: HostFailurePolicy) {
        self.done(Command::LaunchInstances(new_launch(id, node, policy)));
        self.settle();
    }

    /// Launches an instance on [`HOME`] that boots from a new volume.
    pub fn launch_from_volume(
        &mut self,
        id: InstanceId,
        (root, backend): (VolumeId, Backend),
        policy: HostFailurePolicy,
    ) {
        self.done(new_volume(root, backend, Some(fixture::IMAGE)));
        self.done(Command::LaunchWithVolumes(Box::new(LaunchWithVolumes {
            launch: new_launch(id, HOME, policy),
            root: Some(root),
            volumes: Vec::new(),
        })));
        self.settle();
    }

    pub fn attach_command(&mut self, volume: VolumeId, instance: InstanceId) -> Command {
        let path = String::new();
        Command::AttachVolume(AttachVolume {
            project: PROJECT,
            instance,
            wanted: Wanted { volume, path },
            operation: OperationId(self.new_id()),
        })
    }

    pub fn add_volume(&mut self, id: VolumeId, backend: Backend, instance: InstanceId) {
        self.done(new_volume(id, backend, None));
        let attach = self.attach_command(id, instance);
        self.done(attach);
        self.settle();
    }

    pub fn backup_command(&mut self, origin: Origin) -> (OperationId, Command) {
        let operation = OperationId(self.new_id());
        let command = Command::StartBackup(StartBackup {
            operation,
            project: PROJECT,
            origin,
            name: Some(fixture::name(&format!("copy-{}", operation.0))),
            all_disks: true,
            reads_all: false,
        });
        (operation, command)
    }

    /// Backs the disk up. A root disk's volumes get the following ids, in the order of their slots.
    pub fn back_up(&mut self, origin: Origin) -> BackupId {
        self.back_up_with(origin, |_| ())
    }

    pub fn back_up_with(&mut self, origin: Origin, change: impl Fn(&mut Files)) -> BackupId {
        let (operation, start) = self.backup_command(origin);
        self.done(start);
        self.store(operation, change)
    }

    /// Returns the commands that give each disk of a backup an index of 1 MiB and a pack of 2 MiB.
    pub fn store_commands(&self, id: OperationId, change: impl Fn(&mut Files)) -> Vec<Command> {
        let announce = |operation: &Operation| {
            let size = match operation.disk {
                Origin::Instance(id) => self.instance(id).disk,
                Origin::Volume(id) => self
                    .state()
                    .volumes
                    .get(&id)
                    .map_or(Mib(1), |disk| disk.size),
            };
            let mut files = Files {
                index: blob(operation.id.0, 1),
                new_packs: vec![blob(!operation.id.0, 2)],
                reused_packs: Vec::new(),
                size,
                disk_use: DiskUse::AtRest,
                image: None,
                boot: None,
                is_from_bitmap: false,
                contradicts_bitmap: false,
            };
            change(&mut files);
            Command::AnnounceBackup(operation.id, files)
        };
        let operations = job::together(self.state(), self.operation(id)).into_iter();
        let finish = Command::FinishBackup(id, blob(id.0, 1));
        operations.map(announce).chain([finish]).collect()
    }

    pub fn store(&mut self, id: OperationId, change: impl Fn(&mut Files)) -> BackupId {
        for command in self.store_commands(id, change) {
            self.done(command);
        }
        BackupId(id.0)
    }

    pub fn schedule(&mut self, origin: Origin, keep: u32, retention: Option<Retention>) {
        self.done(Command::SetBackupSchedule(SetBackupSchedule {
            project: PROJECT,
            origin,
            plan: Some((EVERY_S, keep)),
            all_disks: true,
            retention,
        }));
    }

    /// Lets `ms` pass, and takes the backup that is then due.
    pub fn run_schedule(&mut self, origin: Origin, ms: u64) -> BackupId {
        self.pass(ms);
        let operation = OperationId(self.new_id());
        self.done(Command::RunBackupSchedule(origin, operation));
        self.store(operation, |_| ())
    }

    /// Marks the backup's newest pack as damaged.
    pub fn damage(&mut self, id: BackupId) {
        let damaged = Vec::from_iter(self.backup(id).packs.last().cloned());
        let cleared = Vec::new();
        self.done(Command::MarkFiles(MarkFiles { damaged, cleared }));
    }

    pub fn repair(&mut self, id: BackupId) {
        let cleared = self.backup(id).packs.clone();
        let damaged = Vec::new();
        self.done(Command::MarkFiles(MarkFiles { damaged, cleared }));
    }
}
