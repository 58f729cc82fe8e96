//! Takes the snapshot of a whole lab.

use nube_proto::v1;
use nube_state::compute::lab::{self, Lab, change};
use nube_state::storage::snapshot::lab::{CreateLabSnapshot, check_name};
use nube_state::{Command, Image, InstanceState, State};
use nube_types::{LabId, Name};
use tonic::Status;

use super::capture::{self, Part, Purpose};
use crate::api::compute::lab::lab_name;
use crate::api::mutate::{Change, Done, mutate};
use crate::api::{resolve, warning};
use crate::auth::Permit;
use crate::context::SharedContext;
use crate::wire::{field, status};

pub async fn create(
    context: &SharedContext,
    permit: &Permit,
    change: &Change<v1::CreateSnapshotRequest>,
) -> Result<Done, Status> {
    if !change.instance.is_empty() || !change.labels.is_empty() {
        let rule = "a lab's snapshot takes neither an instance nor labels; leave those out";
        return Err(status::invalid("lab", rule));
    }
    let name = lab_name(&change.name).map_err(|rule| status::invalid("name", rule))?;
    let state = context.read().await?;
    let project = permit.project;
    let source: &Lab = resolve::owned(&state, project, &change.lab)?;
    check_name(&state, project, &name).map_err(|refusal| status::from_refusal(&refusal))?;

    let mut parts = Vec::new();
    let mut servers = Vec::new();
    let members = lab::members(&state, source.id).into_iter();
    for (server, member) in members.filter(|(_, member)| !member.is_aside()) {
        let image: &Image = resolve::by_id(&state, member.image)?;
        let is_running_vm = !image.is_for_containers() && member.state == InstanceState::Running;
        if change.memory && !is_running_vm {
            warning::add(format!(
                "`{server}` is not a running VM, so it is saved without memory, and boots"
            ));
        }
        warning::if_volumes_are_left_out(&state, member.id, "snapshot");
        let with_memory = (change.memory && is_running_vm).then_some(Purpose::Snapshot);
        parts.push(Part::check(&state, member.clone(), with_memory)?);
        let wired = change::as_wired(&state, member)
            .ok_or_else(|| status::fault("saving a lab", &"a segment is missing"))?;
        let snapshot_name: Name = field::name("name", &format!("{name}.{server}"))?;
        super::check_name(&state, project, &snapshot_name)?;
        servers.push((wired, snapshot_name, member.clone()));
    }
    if servers.is_empty() {
        let text = format!("lab `{}` has no servers to save", source.name);
        return Err(status::precondition("CONFLICT", text));
    }
    capture::check_file_count(&parts)?;
    if change.memory {
        capture::warn_of_shared_secrets();
    }
    change.end_dry_run()?;

    let source = source.id;
    drop(state);
    let images = capture::capture(context, permit.caller(), parts).await?;
    let create = |_: &State| {
        let mut saved = Vec::new();
        for ((server, name, member), image) in servers.iter().zip(&images) {
            saved.push((server.clone(), super::command(name, member, image)?));
        }
        Ok(Command::CreateLabSnapshot(Box::new(CreateLabSnapshot {
            project,
            id: LabId(rand::random()),
            name: name.clone(),
            source,
            servers: saved,
        })))
    };
    mutate(context, change, permit, create).await
}
