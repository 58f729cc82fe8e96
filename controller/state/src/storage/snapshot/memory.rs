//! A VM's memory as part of a snapshot, and which instances and hosts can resume it.
//!
//! The memory belongs to the snapshot's image, so it is stored, billed and kept like the disk. An
//! instance resumes it only once, at the first start of a disk that was made from that image.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::hardware::{Hardware, NetworkCard, Os};
use nube_types::{InstanceId, Mib};

use crate::change_log::notify_node;
use crate::compute::instance::{self, Instance, InstanceState};
use crate::outcome::{Kind, Refusal};
use crate::state::State;
use crate::storage::image::{Blob, DiskFormat, Image};
use crate::storage::volume::{self, Volume};
use crate::{Accelerator, Node, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Memory {
    /// The encrypted memory and device state.
    #[n(0)]
    pub file: Blob,
    /// The file's key is derived from this random number and the cluster secret.
    #[n(1)]
    pub key_id: u64,
    #[n(2)]
    pub shape: Shape,
    /// The source's type, which a launch gets by default.
    #[n(3)]
    pub instance_type: String,
    #[n(4)]
    pub accelerator: Accelerator,
    #[n(5)]
    pub hypervisor_version: String,
    /// Why the guest cannot be given another identity. It is empty if it can.
    #[n(6)]
    pub copy_problem: String,
    /// How long the source was paused.
    #[n(7)]
    pub pause_ms: u32,
    /// The generation of the cluster secret from which the key is derived.
    #[n(8)]
    pub generation: Option<crate::cluster::secret::GenerationId>,
}

/// What a running guest has seen of its VM, and must find again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Shape {
    #[n(0)]
    pub vcpus: u32,
    #[n(1)]
    pub memory: Mib,
    #[n(2)]
    pub without_nesting: bool,
    #[n(3)]
    pub hardware: Hardware,
    /// The number of its further interfaces.
    #[n(4)]
    pub interfaces: u32,
}

impl Shape {
    pub fn of(state: &State, instance: &Instance) -> Self {
        let size = state.instance_types.get(&instance.instance_type);
        Self {
            vcpus: instance.vcpus,
            memory: instance.memory,
            without_nesting: size.is_some_and(|size| size.without_nesting),
            hardware: instance.hardware(),
            interfaces: u32::try_from(instance.interfaces().len()).unwrap_or(u32::MAX),
        }
    }

    /// Returns the shape that the instance has at its next start.
    fn at_next_start(state: &State, instance: &Instance) -> Self {
        let mut started = instance.clone();
        started.take_next_type();
        Self::of(state, &started)
    }
}

impl Memory {
    /// Returns why the instance cannot resume this memory, as the rest of a sentence about it.
    fn why_unfit(&self, state: &State, instance: &Instance) -> Option<String> {
        let saved = self.shape;
        let shape = Shape::at_next_start(state, instance);
        let size = |shape: Shape| (shape.vcpus, shape.memory, shape.without_nesting);
        if let Some(attachment) = attachment(state, instance) {
            Some(format!("has {attachment}"))
        } else if size(shape) != size(saved) {
            Some(format!(
                "has another size than {}, with which the memory was saved",
                self.instance_type
            ))
        } else if shape.hardware != saved.hardware {
            Some("has other hardware than the saved VM".to_owned())
        } else if shape.interfaces != saved.interfaces {
            Some(format!(
                "has {} interfaces on segments, and the saved VM had {}",
                shape.interfaces, saved.interfaces
            ))
        } else {
            None
        }
    }

    /// Returns why a host cannot resume it. Only the host itself knows whether its processor fits.
    pub fn why_host_unfit(&self, host: &Node) -> Option<&'static str> {
        if !host.can(Ability::ResumesMemory) {
            Some("its host's agent is older than 0.5.0")
        } else if host.facts.accelerator != self.accelerator {
            Some("KVM works on only one of its host and the host that saved the memory")
        } else {
            None
        }
    }

    /// Refuses to resume it under another identity if its guest cannot take one.
    pub fn check_copyable(&self) -> Result<(), Refusal> {
        match self.copy_problem.as_str() {
            "" => Ok(()),
            problem => Err(Refusal::invalid(
                "memory",
                format!(
                    "the saved guest cannot be given a new identity, because {problem}; a plain \
                     clone or a snapshot without memory boots with one"
                ),
            )),
        }
    }
}

/// Names something of the instance that has a state of its own, which no snapshot holds.
fn attachment(state: &State, instance: &Instance) -> Option<String> {
    if let Some(volume) = volume::of_instance(state, instance.id).next() {
        Some(format!(
            "the volume `{}`, which no snapshot holds",
            volume.name
        ))
    } else if instance.device_need().is_some() {
        Some("a device of its host, whose state cannot be saved".to_owned())
    } else if instance.hardware().devices.tpm.is_on() {
        Some("a TPM, whose secrets no snapshot holds".to_owned())
    } else if instance.rescue().is_some() {
        Some("a rescue system".to_owned())
    } else if instance.discs().iter().any(Option::is_some) || instance.boot_drive().is_some() {
        Some("a disc in a CD drive".to_owned())
    } else {
        None
    }
}

/// Refuses an instance whose memory cannot be saved.
pub fn check_source(state: &State, instance: &Instance) -> Result<(), Refusal> {
    let image: &Image = resource::get(state, &instance.image)?;
    let why = if image.is_for_containers() {
        "is a container, whose memory cannot be saved".to_owned()
    } else if instance.state != InstanceState::Running {
        format!("is {}, so it has no memory to save", instance.state.word())
    } else if let Some(attachment) = attachment(state, instance) {
        format!("has {attachment}")
    } else if image.spec.disk_format == DiskFormat::Cd {
        "still has the CD drive of its installer, which an instance that is launched from a \
         snapshot of its disk does not"
            .to_owned()
    } else if instance.hardware().devices.os == Os::Windows {
        "runs Windows, and only Linux can be resumed".to_owned()
    } else if !state.host_can(instance.node, Ability::ResumesMemory) {
        "is on a host whose agent is older than 0.5.0".to_owned()
    } else {
        return Ok(());
    };
    let why = format!("{why}; without --memory, its disk is copied alone");
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

/// Returns why no copy of this VM could get another MAC address for good, if that is so.
pub fn card_problem(instance: &Instance) -> Option<&'static str> {
    let card = instance.hardware().devices.network_card;
    (card != NetworkCard::Virtio).then_some("its emulated network card stores its MAC address")
}

fn of_instance<'a>(state: &'a State, instance: &Instance) -> Option<&'a Memory> {
    state.images.get(&instance.image)?.spec.memory.as_deref()
}

/// Returns the memory that the instance's next start resumes. An instance that has been given
/// something else meanwhile, such as a volume, boots.
pub fn pending<'a>(state: &'a State, instance: &Instance) -> Option<&'a Memory> {
    let memory = of_instance(state, instance).filter(|_| instance.resumes_memory)?;
    memory
        .why_unfit(state, instance)
        .is_none()
        .then_some(memory)
}

/// Notifies the host of an instance that gains or loses a volume before it has resumed its memory,
/// because that changes [`pending`].
pub(crate) fn follow_attachment(state: &mut State, before: Option<&Volume>, after: &Volume) {
    let user = |volume: &Volume| {
        volume
            .attachment
            .as_ref()
            .map(|attachment| attachment.instance)
    };
    let (old_user, new_user) = (before.and_then(user), user(after));
    if old_user == new_user {
        return;
    }
    for id in old_user.into_iter().chain(new_user) {
        let resuming = state
            .instances
            .get(&id)
            .filter(|instance| instance.resumes_memory);
        if let Some(node) = resuming.map(|instance| instance.node) {
            notify_node(state, node, Some(id));
        }
    }
}

/// Lets an instance that has just got a new disk resume the memory of its image, if that has any.
pub(crate) fn arm(state: &mut State, id: InstanceId) -> Result<(), Refusal> {
    let mut instance = resource::get::<Instance>(state, &id)?.clone();
    let Some(memory) = of_instance(state, &instance) else {
        return Ok(());
    };
    if let Some(why) = memory.why_host_unfit(resource::get(state, &instance.node)?) {
        let why = format!("cannot resume the saved memory, because {why}; move it first");
        return Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    }
    // No saved VM has a TPM, and one that the owner has asked for must not vanish unnoticed.
    if !instance.hardware().devices.tpm.is_on() {
        instance.set_hardware(memory.shape.hardware);
    }
    instance.resumes_memory = true;
    instance::store(state, instance);
    Ok(())
}

/// Like [`arm`], but refuses an instance that would boot. `way_out` is the user's next step then.
pub(crate) fn require(state: &mut State, id: InstanceId, way_out: &str) -> Result<(), Refusal> {
    let with_way_out = |refusal| match refusal {
        Refusal::Conflict { kind, name, why } => {
            let why = format!("{why}, or {way_out}");
            Refusal::Conflict { kind, name, why }
        }
        other => other,
    };
    arm(state, id).map_err(with_way_out)?;
    let instance: &Instance = resource::get(state, &id)?;
    match of_instance(state, instance).and_then(|memory| memory.why_unfit(state, instance)) {
        Some(why) => {
            let why = format!("cannot resume the saved memory, because it {why}; change that");
            let refusal = Refusal::conflict(Kind::Instance, &instance.name, why);
            Err(with_way_out(refusal))
        }
        None => Ok(()),
    }
}

/// Returns the memory that a launch from the image may resume. Offering an image does not offer its
/// memory, which holds more secrets than the disk.
pub fn for_launch(image: &Image, project: nube_types::ProjectId) -> Result<&Memory, Refusal> {
    let own = image.spec.memory.as_deref();
    let memory = own.filter(|_| image.spec.project == project);
    let memory = memory.ok_or_else(|| {
        let rule = format!(
            "`{}` is not the image of one of this project's snapshots with memory; `cloudctl \
             snapshot show` names that",
            image.name()
        );
        Refusal::invalid("resume_memory", rule)
    })?;
    memory.check_copyable()?;
    Ok(memory)
}
