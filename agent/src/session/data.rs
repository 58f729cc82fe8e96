//! Builds the proof of this host's data, which each heartbeat carries: the marks of the data directory,
//! and the disks about which the leader is wrong. No I/O; `task` looks at the files.

pub mod task;

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::agent::v1::{DataProof, Desired, DiskPresence};
use nube_proto::v1::{DesiredState, InstanceState, VolumeBackend};
use nube_types::lineage::Lineage;
use nube_types::{InstanceId, PlacementEpoch, VolumeId};

use crate::reconciler::journal::Marks;
use crate::reconciler::report::View;
use crate::volume::DiskId;

/// A deleted file is noticed within this time. Each check costs up to two `stat` calls for each disk.
const CHECK_EVERY_MS: u64 = 5_000;

/// What the leader believes about a disk on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Belief {
    pub disk: DiskId,
    /// The instance's placement epoch, or the volume's writer number.
    version: u64,
    exists: bool,
    /// The guest that may have it open.
    user: Option<InstanceId>,
}

/// Work on the host's files. One request of each kind is under way at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Sync a further mark to this lineage.
    AddMark(Option<Lineage>),
    /// Look for these disks.
    Check(Vec<Belief>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The value is `None` if the mark could not be synced.
    Marked(Option<Marks>),
    /// The beliefs that are wrong.
    Checked(Vec<Belief>),
}

#[derive(Debug, Default)]
pub struct Data {
    marks: Option<Marks>,
    is_marking: bool,
    is_blank: bool,
    own_disks: BTreeMap<InstanceId, Belief>,
    volumes: BTreeMap<VolumeId, Belief>,
    /// When the next check is due. It is `None` until the first list has come, and during a check.
    check_at_ms: Option<u64>,
    /// The leader's first list has come.
    has_list: bool,
    /// The beliefs that the last check found wrong. It is `None` until the first check has ended.
    wrong: Option<Vec<Belief>>,
}

impl Data {
    /// `is_blank` means that the directory has no instance and no volume.
    pub fn new(marks: Option<Marks>, is_blank: bool) -> Self {
        Self {
            marks,
            is_blank,
            ..Self::default()
        }
    }

    /// Takes the leader's beliefs from a list that this host obeys.
    pub fn follow(&mut self, desired: &Desired) {
        self.is_blank = false;
        if !std::mem::replace(&mut self.has_list, true) {
            self.check_at_ms = Some(0);
        }
        if desired.since == 0 {
            self.own_disks.clear();
        }
        for id in &desired.unlisted {
            self.own_disks.remove(&InstanceId(*id));
        }
        for instance in &desired.instances {
            let Ok(id) = instance.instance_id.parse() else {
                continue;
            };
            let belief = Belief {
                disk: DiskId::Own(id, PlacementEpoch(instance.placement_epoch)),
                version: instance.placement_epoch.into(),
                exists: instance.has_disk,
                user: Some(id),
            };
            match instance.state() == DesiredState::Deleted {
                true => self.own_disks.remove(&id),
                false => self.own_disks.insert(id, belief),
            };
        }
        if !desired.same_storage {
            let volumes = desired.volumes.iter();
            let local =
                volumes.filter(|volume| volume.filled && volume.backend() == VolumeBackend::Local);
            let beliefs = local.filter_map(|volume| {
                let id = volume.volume_id.parse().ok()?;
                let belief = Belief {
                    disk: DiskId::Volume(id),
                    version: volume.writer,
                    exists: !volume.missing,
                    user: volume
                        .user
                        .as_ref()
                        .and_then(|user| user.instance_id.parse().ok()),
                };
                Some((id, belief))
            });
            self.volumes = beliefs.collect();
        }
    }

    /// Returns the check that is due. It has only what the leader believed before the check, so a disk
    /// that is made meanwhile is not taken for missing.
    pub fn due_check(&mut self, now_ms: u64) -> Option<Request> {
        self.check_at_ms.take_if(|at_ms| *at_ms <= now_ms)?;
        let beliefs = self.own_disks.values().chain(self.volumes.values());
        Some(Request::Check(beliefs.copied().collect()))
    }

    /// Returns the request for a new mark, if the leader has asked for one after the newest.
    pub fn renewal(&mut self, after_count: u64) -> Option<Request> {
        let lineage = self.marks.as_ref().map(|marks| &marks.lineage);
        if self.is_marking || lineage.map_or(0, |lineage| lineage.count) != after_count {
            return None;
        }
        self.is_marking = true;
        Some(Request::AddMark(lineage.cloned()))
    }

    pub fn take(&mut self, now_ms: u64, answer: Answer) {
        match answer {
            Answer::Marked(marks) => {
                self.is_marking = false;
                self.marks = marks.or(self.marks.take());
            }
            Answer::Checked(wrong) => {
                self.wrong = Some(wrong);
                self.check_at_ms = Some(now_ms.saturating_add(CHECK_EVERY_MS));
            }
        }
    }

    /// Returns the wrong beliefs that the leader still has.
    fn wrong_beliefs(&self) -> impl Iterator<Item = &Belief> {
        self.wrong.iter().flatten().filter(|wrong| {
            let current = match wrong.disk {
                DiskId::Own(id, _) => self.own_disks.get(&id),
                DiskId::Volume(id) => self.volumes.get(&id),
            };
            current == Some(wrong)
        })
    }

    /// Returns the guests that run on a file which has been deleted. Only they keep its data alive.
    pub fn on_deleted_files(&self, view: &View) -> Vec<InstanceId> {
        let open = self
            .wrong_beliefs()
            .filter(|wrong| is_deleted_but_open(wrong, view));
        let users = BTreeSet::from_iter(open.filter_map(|wrong| wrong.user));
        Vec::from_iter(users)
    }

    pub fn proof(&self, view: &View) -> DataProof {
        let reportable = self
            .wrong_beliefs()
            .filter(|wrong| !is_deleted_but_open(wrong, view));
        let corrections = reportable.map(|wrong| DiskPresence {
            id: match wrong.disk {
                DiskId::Own(id, _) => id.to_string(),
                DiskId::Volume(id) => id.to_string(),
            },
            version: wrong.version,
            exists: !wrong.exists,
        });
        let marks = self.marks.as_ref();
        DataProof {
            lineage: marks.map(|marks| marks.lineage.clone().into()),
            owner: marks.map_or(0, |marks| marks.owner.0),
            marked_at_ms: marks.map_or(0, |marks| marks.at_ms),
            blank: self.is_blank,
            disks_checked: self.wrong.is_some(),
            corrections: corrections.collect(),
        }
    }
}

impl Belief {
    pub fn is_wrong(&self, exists: bool) -> bool {
        self.exists != exists
    }
}

fn is_deleted_but_open(wrong: &Belief, view: &View) -> bool {
    let user = wrong.user.and_then(|id| view.instances.get(&id));
    let state = user.map(|observed| observed.state());
    wrong.exists
        && matches!(
            state,
            Some(InstanceState::Running | InstanceState::Stopping)
        )
}
