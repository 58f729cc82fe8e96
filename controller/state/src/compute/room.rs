//! *Room* is the vCPUs, memory and devices that a guest needs on its host. Most instances keep theirs
//! from the launch to the deletion. One with a [`Room`] record holds it only while its guest may run.
//!
//! ```text
//!  held ── stopped, or asleep with its memory saved ──► released
//!    ▲                                                     │ start or wake
//!    └── a grant on its host, or the end of a move ◄── waiting ── deadline ──► released
//! ```
//!
//! While a start waits, the host is sent a stop, so it needs no rule of its own for waiting. The
//! host of a sleeping VM records a *release* in its journal: a promise not to wake the VM. The
//! promise holds until a grant names that release, and so *undoes* it.

pub mod grant;
pub mod queue;
pub mod turn;

use minicbor::{Decode, Encode};
use nube_types::{InstanceId, Mib, ProjectId, TimestampMs};

use self::queue::Wait;
use crate::cluster::node::device;
use crate::cluster::operation::moves;
use crate::compute::instance::{self, sleep::Request};
use crate::compute::instance_type::Devices;
use crate::identity::class;
use crate::{
    DesiredState, Instance, InstanceStage, InstanceState, InstanceType, Kind, Node, Reason,
    Refusal, State,
};

/// QEMU's own memory beside that of its guest: code, device state and buffers.
const OVERHEAD_MIB: u64 = 96;
/// Page tables and disk caches add one part in this many of the guest's memory.
const OVERHEAD_DIVISOR: u64 = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Room {
    #[n(0)]
    pub is_held: bool,
    #[n(1)]
    pub is_vm: bool,
    /// It neither sleeps nor stops for a lesson, so it may hold only room that no lesson needs.
    #[n(2)]
    pub is_firm: bool,
    /// The devices that its type asks for.
    #[n(3)]
    pub need: Option<Devices>,
    /// The numbers of its host's devices that it holds.
    #[n(4)]
    pub devices: Vec<u32>,
    #[n(5)]
    pub wait: Option<Wait>,
    #[n(6)]
    pub granted_at: TimestampMs,
    /// The last release in its host's journal that a grant has undone.
    #[n(7)]
    pub granted_for: u64,
    /// It was put to sleep for a lesson, and asks for room again once it has released its own.
    #[n(8)]
    pub resumes: bool,
    /// It was warned that it is stopped at this time; see [`turn`].
    #[n(9)]
    pub stops_at: Option<TimestampMs>,
    /// It has lost its grant during a start, so its guest may run. Nobody else gets its room until its
    /// host has confirmed the stop.
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub is_vacating: bool,
}

impl Room {
    pub(crate) fn lose_with_host(&mut self) {
        self.is_held = false;
        self.is_vacating = false;
        self.devices.clear();
        self.stops_at = None;
    }
}

/// The vCPUs, the memory and the disk space that something takes on a host.
pub type Size = (u32, Mib, Mib);

/// Returns what a running instance of this size takes on its host, if it releases its room. A VM that
/// can sleep always has the disk space to save its memory.
pub fn size_of(size: &InstanceType, is_vm: bool) -> Size {
    let Mib(memory) = size.memory;
    let overhead = if is_vm {
        OVERHEAD_MIB + memory / OVERHEAD_DIVISOR
    } else {
        0
    };
    let saved_memory = if is_vm && size.devices.is_none() {
        memory
    } else {
        0
    };
    (
        size.vcpus,
        Mib(memory + overhead),
        Mib(size.disk.0.saturating_add(saved_memory)),
    )
}

impl Instance {
    /// Returns what it takes on its host while it runs.
    pub fn running_size(&self) -> Size {
        let reserved = self.reserved();
        match &self.room {
            Some(room) => size_of(&reserved, room.is_vm),
            None => (reserved.vcpus, reserved.memory, reserved.disk),
        }
    }

    /// Returns what it takes on its host now.
    pub fn size_on_host(&self) -> Size {
        let (vcpus, memory, disk) = self.running_size();
        if self.holds_room() || self.is_vacating() {
            (vcpus, memory, disk)
        } else {
            (0, Mib(0), disk)
        }
    }

    pub fn holds_room(&self) -> bool {
        self.room.as_ref().is_none_or(|room| room.is_held)
    }

    pub(crate) fn is_vacating(&self) -> bool {
        self.room.as_ref().is_some_and(|room| room.is_vacating)
    }

    pub fn device_need(&self) -> Option<&Devices> {
        self.room.as_ref()?.need.as_ref()
    }

    pub fn wait(&self) -> Option<&Wait> {
        self.room.as_ref()?.wait.as_ref()
    }

    /// Returns whether it should run, and has neither room nor a guest.
    pub fn awaits_start(&self) -> bool {
        self.wait().is_some() && self.state == InstanceState::Pending
    }

    /// Returns whether it sleeps without room, so that its host does not wake it.
    pub fn sleeps_without_room(&self) -> bool {
        self.is_billed_asleep() && !self.holds_room()
    }

    /// Returns whether its host has ended its sleep without a wake, as at the end of a lease.
    pub(crate) fn is_off_without_room(&self) -> bool {
        let is_off = self
            .sleep
            .as_ref()
            .is_some_and(|sleep| !sleep.last.is_asleep && sleep.last.wants_room);
        is_off && !self.holds_room()
    }

    /// Returns the desired state that its host gets.
    pub fn desired_on_host(&self) -> DesiredState {
        if self.awaits_start() {
            DesiredState::Stopped
        } else {
            self.desired
        }
    }

    fn last_release(&self) -> u64 {
        self.sleep.as_ref().map_or(0, |sleep| sleep.last.released)
    }

    /// Returns the last release that no longer binds its host.
    pub fn undone_release(&self) -> u64 {
        self.room
            .as_ref()
            .map_or(self.last_release(), |room| room.granted_for)
    }

    fn is_starting(&self) -> bool {
        use InstanceState::{Pending, Starting, Stopping};
        self.desired == DesiredState::Running && matches!(self.state, Pending | Starting | Stopping)
    }

    /// Returns whether it sleeps, and its owner or its host wants it awake.
    pub fn wants_to_wake(&self) -> bool {
        let is_wanted = self
            .sleep
            .as_ref()
            .is_some_and(|sleep| match sleep.pending {
                Some(_) => sleep.request == Request::Wake,
                None => sleep.last.wants_room,
            });
        is_wanted && self.has_sleep_runs() && self.desired != DesiredState::Deleted
    }
}

/// Returns whether the project's instances of this type release their room.
pub fn is_released(state: &State, project: ProjectId, size: &InstanceType) -> bool {
    size.releases_memory || has_hours(state, project)
}

fn has_hours(state: &State, project: ProjectId) -> bool {
    class::of_child(state, project).is_some_and(|class| class.hours.is_some())
}

/// Returns whether a lesson of the instance's class has reserved its room now.
pub fn is_in_lesson(state: &State, instance: &Instance) -> bool {
    let hours = class::of_child(state, instance.project).and_then(|class| class.hours.as_ref());
    hours.is_some_and(|hours| hours.period.is_open) && instance.device_need().is_none()
}

/// Returns whether the host would have room for this size if nothing else ran there.
pub fn could_fit(host: &Node, (vcpus, memory, _): Size, need: Option<&Devices>) -> bool {
    u64::from(vcpus) <= host.vcpus_promised_max()
        && memory <= host.facts.memory
        && need.is_none_or(|need| {
            device::named(host, need.name.as_str()).count() >= need.count as usize
        })
}

/// Refuses a start that would wait in vain, or would keep a device after the end of its turn.
pub(crate) fn check_possible(state: &State, instance: &Instance) -> Result<(), Refusal> {
    if instance.state == InstanceState::Stopping
        && Reason::parse(&instance.reason) == Reason::TurnOver
    {
        let why = "is shutting down, because its turn at its device is over; start it when it has stopped";
        return Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    }
    let fits = |host| could_fit(host, instance.running_size(), instance.device_need());
    let own_host = state.nodes.get(&instance.node);
    if instance.holds_room() || own_host.into_iter().chain(state.hosts()).any(fits) {
        return Ok(());
    }
    let why = format!(
        "needs {}, which no host offers; resize it, or ask the operator",
        queue::describe_need(instance)
    );
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

/// Stores an instance again, after a change elsewhere that [`follow`] depends on.
pub(crate) fn review(state: &mut State, id: InstanceId) {
    let Some(before) = state.instances.get(&id) else {
        return;
    };
    let mut after = before.clone();
    follow(state, Some(before), &mut after);
    instance::store(state, after);
}

/// Updates the room before each change of an instance is stored.
pub(crate) fn follow(state: &State, before: Option<&Instance>, after: &mut Instance) {
    let Some(size) = state.instance_types.get(&after.instance_type) else {
        return;
    };
    // A pending type counts at once, so that a resize can check what it will take.
    let releases = is_released(
        state,
        after.project,
        after.next_type.as_ref().unwrap_or(size),
    );
    if after.room.is_none() && (!releases || after.desired == DesiredState::Deleted) {
        return;
    }
    // Without a record, its host has counted each release as undone.
    let granted_for = after.undone_release();
    let room = after.room.get_or_insert_with(|| {
        Box::new(Room {
            is_held: before.is_some(),
            granted_for,
            ..Room::default()
        })
    });
    room.is_vm = !size.for_containers;
    room.need = size.devices.as_deref().cloned();
    room.is_firm = !releases
        || room.need.is_some()
        || (size.for_containers && !has_hours(state, after.project));

    match before {
        Some(_) if after.holds_room() && !releases => {}
        Some(before) if after.holds_room() => follow_held(state, before, after),
        Some(before) => follow_released(state, before, after),
        None => {}
    }
    follow_wait(state, before, after);
    if !releases && after.holds_room() {
        after.room = None;
    }
}

/// Releases the room of an instance that has stopped, has saved its memory, or lacks its devices.
fn follow_held(state: &State, before: &Instance, after: &mut Instance) {
    let begun_move = moves::begun(state, after.id).and_then(|operation| operation.as_move());
    // A move that began while the VM slept without room has reserved none on its target.
    let restarts_after_move = begun_move.is_some_and(|work| work.restart && work.memory > Mib(0))
        && after.device_need().is_none();
    let is_stopped = after.state == InstanceState::Stopped && !restarts_after_move;

    // A host that has not applied the newest generation may boot the guest in spite of its promise.
    let is_at_rest = after.is_billed_asleep()
        && !after.wants_to_wake()
        && !instance::sleep::ends_with_placement(state, before, after);
    let is_saved = is_at_rest
        && after.last_release() > after.undone_release()
        && after.applied_generation >= after.generation
        && begun_move.is_none()
        && !instance::sleep::hold::is_brief(state, after);
    let has_left_devices = before.holds_room() && before.node != after.node;
    let lacks_devices = after.device_need().is_some()
        && (has_left_devices || (after.is_starting() && !device::are_usable(state, after)));

    let last_release = after.last_release();
    let is_awake_for_good = !after.is_asleep()
        && after
            .sleep
            .as_ref()
            .is_none_or(|sleep| sleep.pending.is_none());
    let room = after.room.get_or_insert_default();
    if is_stopped || is_saved || lacks_devices {
        room.is_held = false;
        room.is_vacating = lacks_devices && !has_left_devices;
        if !room.is_vacating {
            room.devices.clear();
        }
        room.stops_at = None;
        if std::mem::take(&mut room.resumes) && is_saved {
            resume(state, after);
        }
    } else if !is_at_rest {
        room.granted_for = last_release;
        room.resumes &= !is_awake_for_good;
    }
}

/// Asks to wake a VM that has given its room to a lesson, unless a limit holds it asleep by now.
fn resume(state: &State, instance: &mut Instance) {
    if !instance.is_held_asleep() {
        instance
            .sleep
            .get_or_insert_default()
            .ask(Request::Wake, state.time);
    }
}

/// Updates an instance without room. If it must boot again, it becomes pending. If its guest runs
/// without a grant, it takes the room.
fn follow_released(state: &State, before: &Instance, after: &mut Instance) {
    let has_no_guest = after.applied_generation >= after.generation
        || after.state == InstanceState::Stopped
        || before.node != after.node;
    if let Some(room) = after
        .room
        .as_mut()
        .filter(|room| room.is_vacating && has_no_guest)
    {
        room.is_vacating = false;
        room.devices.clear();
    }
    if !after.is_up() {
        return;
    }
    if before.reboot_count != after.reboot_count || after.is_off_without_room() {
        after.state = InstanceState::Pending;
    } else if !after.is_asleep() || instance::sleep::ends_with_placement(state, before, after) {
        grant::seize(state, after);
    }
}

/// Puts an instance that needs room into the queue, and takes any other out.
fn follow_wait(state: &State, before: Option<&Instance>, after: &mut Instance) {
    let waits = !after.holds_room() && (after.is_starting() || after.wants_to_wake());
    if waits && after.is_starting() {
        after.state = InstanceState::Pending;
        after.stage = InstanceStage::None;
        // Its host must take the stop as a new desired state.
        if before
            .is_some_and(|before| !before.awaits_start() && before.generation == after.generation)
        {
            after.generation += 1;
        }
    }
    let wait = waits.then(|| queue::place_of(state, after));
    after.room.get_or_insert_default().wait = wait;
}
