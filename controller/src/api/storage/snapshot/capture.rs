//! Copies the disks of several instances, and the memory of the running VMs among them at one instant.
//!
//! No VM resumes before all have paused, so no saved VM has received a packet that another saved VM
//! has not sent yet. `MemoryTarget` in `memory.proto` has the protocol.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use nube_proto::agent::v1::{DiskCopied, MemoryTarget, open_stream};
use nube_state::command::RegisterImage;
use nube_state::storage::snapshot::memory::{self, Memory, Shape};
use nube_state::{Blob, Instance, Node, State};
use nube_types::limits::{REASON_BYTES_MAX, UPLOADS_PER_PROJECT_MAX};
use tonic::Status;

use crate::agents::desired;
use crate::agents::facts::cut;
use crate::api::compute::stream;
use crate::api::mutate::Change;
use crate::api::storage::image::create::{self, Source};
use crate::api::{resolve, warning};
use crate::auth::{Caller, Permit};
use crate::context::{Context, SharedContext};
use crate::sessions::attach::{Attached, Down, FromGuest, Up};
use crate::wire::status;

/// When the first VM has paused, the others get this long to finish their copy while they run.
const STRAGGLERS_MAX: Duration = Duration::from_secs(5);

/// What will become of the memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Snapshot,
    Clones,
}

/// An instance to copy.
pub struct Part {
    source: Source,
    with_memory: Option<Purpose>,
}

impl Part {
    pub fn check(
        state: &State,
        instance: Instance,
        with_memory: Option<Purpose>,
    ) -> Result<Self, Status> {
        let source = Source::check(state, instance, true)?;
        if let Some(purpose) = with_memory {
            let instance = &source.instance;
            memory::check_source(state, instance)
                .map_err(|refusal| status::from_refusal(&refusal))?;
            let card_problem = memory::card_problem(instance);
            if let Some(problem) = card_problem.filter(|_| purpose == Purpose::Clones) {
                let text = format!(
                    "`{}` cannot be given a new identity, because {problem}; clone it without --memory",
                    instance.name
                );
                return Err(status::precondition("CONFLICT", text));
            }
            if !source.is_layer {
                let text = "memory can be saved once no host's agent is older than 0.2.0";
                return Err(status::precondition("CONFLICT", text.to_owned()));
            }
        }
        Ok(Self {
            source,
            with_memory,
        })
    }
}

/// Tells the user what copies of a running guest have in common.
pub fn warn_of_shared_secrets() {
    warning::add(
        "each copy gets its own identity, but running programs keep the IDs and the random state that \
         they have read, and the memory holds its owner's secrets, among them the old SSH host key",
    );
}

/// Refuses more files than a project may upload before they become images.
pub fn check_file_count(parts: &[Part]) -> Result<(), Status> {
    let inherited = parts.iter().flat_map(|part| part.source.inherited_files());
    let inherited = BTreeSet::from_iter(inherited.map(|file| file.sha256));
    let memories = parts.iter().filter(|part| part.with_memory.is_some());
    let count = inherited.len() + parts.len() + memories.count();
    if count <= UPLOADS_PER_PROJECT_MAX {
        return Ok(());
    }
    let rule = format!(
        "its disks, memories and images are {count} files, and a snapshot has at most \
         {UPLOADS_PER_PROJECT_MAX}; stop some of its VMs"
    );
    Err(status::invalid("lab", rule))
}

/// Copies one VM's disk and memory, and describes them as an image.
pub async fn of_one<T: Sync>(
    context: &SharedContext,
    state: &State,
    (permit, change): (&Permit, &Change<T>),
    instance: Instance,
    purpose: Purpose,
) -> Result<RegisterImage, Status> {
    let part = Part::check(state, instance, Some(purpose))?;
    change.end_dry_run()?;
    let mut images = capture(context, permit.caller(), vec![part]).await?;
    images.pop().ok_or_else(create::lost)
}

/// Returns an image for each part, in their order.
pub async fn capture(
    context: &SharedContext,
    caller: Caller,
    parts: Vec<Part>,
) -> Result<Vec<RegisterImage>, Status> {
    let _share = create::take_upload_share(context, &caller)?;
    let copying = copy_all(Arc::clone(context), caller.clone(), parts);
    create::while_permitted(context, caller, copying).await
}

async fn copy_all(
    context: SharedContext,
    caller: Caller,
    parts: Vec<Part>,
) -> Result<Vec<RegisterImage>, Status> {
    for part in &parts {
        part.source.keep_files(&context, &caller).await?;
    }
    let mut savings = try_join_all(parts.iter().map(|part| Saving::open(&context, part))).await?;
    pause_together(Vec::from_iter(savings.iter_mut().flatten())).await?;

    let state = context.views.now();
    let store = async |(part, saving): (&Part, Option<Saving>)| {
        let source = &part.source;
        let Some(mut saving) = saving else {
            let instance = source.instance.clone();
            let copying = create::copy_disk(
                Arc::clone(&context),
                caller.clone(),
                instance,
                source.is_layer,
            );
            let (disk, copied) = copying.await?;
            return Ok(source.image(&state, disk, &copied));
        };
        let (file, report) = saving.receive(&context, &caller).await?;
        let (disk, copied) = saving.receive(&context, &caller).await?;
        Ok::<_, Status>(RegisterImage {
            memory: Some(Box::new(saving.memory(&state, file, report)?)),
            ..source.image(&state, disk, &copied)
        })
    };
    let mut storing = Vec::new();
    for (part, saving) in parts.iter().zip(savings) {
        storing.push(store((part, saving)));
    }
    try_join_all(storing).await
}

/// The stream to the host that saves one VM. Dropping it makes the host let the VM go on.
struct Saving {
    instance: Instance,
    key_id: u64,
    generation: Option<nube_state::cluster::secret::GenerationId>,
    up: Up,
    down: Down,
}

impl Saving {
    /// Returns when the host is ready, or `None` for a part without memory.
    async fn open(context: &Context, part: &Part) -> Result<Option<Self>, Status> {
        let Some(purpose) = part.with_memory else {
            return Ok(None);
        };
        let Instance { project, id, .. } = part.source.instance;
        let awake = stream::find_awake(context, project, &id.to_string()).await?;
        let saved = &part.source.instance;
        if (awake.image, awake.reboot_count) != (saved.image, saved.reboot_count) {
            return Err(Status::unavailable(
                "the instance has just been restarted; try again",
            ));
        }
        let key_id = rand::random();
        let secret = context.secret();
        let kind = open_stream::Kind::Memory(MemoryTarget {
            placement_epoch: awake.epoch.0,
            key: secret.memory_key(key_id).to_vec().into(),
            for_copies: purpose == Purpose::Clones,
            image_digests: desired::image_digests(&context.views.now(), &awake),
        });
        let Attached { up, down } = stream::open(context, &awake, kind, 0).await?;
        let mut saving = Self {
            instance: awake,
            key_id,
            generation: secret.id(),
            up,
            down,
        };
        saving.next_step().await?;
        Ok(Some(saving))
    }

    async fn next_step(&mut self) -> Result<(), Status> {
        await_step(&self.instance, &mut self.up).await
    }

    async fn receive(
        &mut self,
        context: &Context,
        caller: &Caller,
    ) -> Result<(Blob, DiskCopied), Status> {
        create::receive(context, caller, &self.instance, &mut self.up).await
    }

    fn memory(&self, state: &State, file: Blob, report: DiskCopied) -> Result<Memory, Status> {
        let instance = &self.instance;
        let report = report.memory.ok_or_else(create::lost)?;
        let host: &Node = resolve::by_id(state, instance.node)?;
        let bounded = |text: &str| cut(text, REASON_BYTES_MAX);
        let copy_problem = memory::card_problem(instance).unwrap_or(&report.copy_problem);
        Ok(Memory {
            file,
            key_id: self.key_id,
            generation: self.generation,
            shape: Shape::of(state, instance),
            instance_type: instance.instance_type.clone(),
            accelerator: host.facts.accelerator,
            hypervisor_version: bounded(&report.hypervisor_version),
            copy_problem: bounded(copy_problem),
            pause_ms: report.pause_ms,
        })
    }
}

async fn await_step(instance: &Instance, up: &mut Up) -> Result<(), Status> {
    match create::next_message(instance, up).await? {
        FromGuest::Done => Ok(()),
        _ => Err(create::lost()),
    }
}

/// Sends the three cues: begin the copy, pause, and resume. Sending does not report a lost host, but
/// the next read of its stream does.
async fn pause_together(savings: Vec<&mut Saving>) -> Result<(), Status> {
    let mut hosts = Vec::new();
    let mut pausing = FuturesUnordered::new();
    for saving in savings {
        hosts.push(&saving.down);
        pausing.push(await_step(&saving.instance, &mut saving.up));
    }

    cue(&hosts).await;
    pausing.next().await.transpose()?;
    let stragglers = tokio::time::timeout(STRAGGLERS_MAX, await_all(&mut pausing)).await;
    stragglers.unwrap_or(Ok(()))?;
    cue(&hosts).await;
    await_all(&mut pausing).await?;
    cue(&hosts).await;
    Ok(())
}

async fn cue(hosts: &[&Down]) {
    for host in hosts {
        host.send(Bytes::from_static(&[0])).await;
    }
}

async fn await_all(
    steps: &mut FuturesUnordered<impl Future<Output = Result<(), Status>>>,
) -> Result<(), Status> {
    while steps.next().await.transpose()?.is_some() {}
    Ok(())
}
