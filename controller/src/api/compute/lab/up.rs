//! Builds the one command that brings a lab up or resets it. Each launch is scheduled on a preview of
//! the state that has the earlier ones.

use nube_proto::v1;
use nube_state::command::{LaunchInstances, RebuildInstance};
use nube_state::compute::lab::change::{ChangeLab, LabEdit, Up};
use nube_state::compute::lab::{self, Definition, Lab, Server, settings};
use nube_state::identity::project;
use nube_state::{Command, DesiredState, Image, InstanceType, State, apply};
use nube_types::{LabId, Name, NetworkId, ProjectId};
use tonic::Status;

use crate::api::compute::launch;
use crate::api::resolve;
use crate::auth::Caller;
use crate::context::Context;
use crate::wire::status;

/// What becomes of a lab's servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Servers {
    Untouched,
    Launched,
    LaunchedOrReset,
}

/// Builds the command that creates or updates a lab. Without a definition, the lab keeps its own or
/// gets that of its class.
pub fn command(
    context: &Context,
    state: &State,
    caller: &Caller,
    (name, definition): (&Name, Option<Definition>),
    servers: Servers,
) -> Result<Command, Status> {
    let project = caller.project;
    let existing = lab::by_name(state, project, name.as_str());
    let id = existing.map_or_else(|| LabId(rand::random()), |lab| lab.id);
    let as_command = |up: Up| {
        Command::ChangeLab(Box::new(ChangeLab {
            project,
            id,
            change: LabEdit::Up(up),
        }))
    };
    let preview = |state: &State, up: Up| {
        apply::previewed(state, &as_command(up)).map_err(|refusal| status::from_refusal(&refusal))
    };
    let empty = Up {
        name: name.clone(),
        definition: None,
        network: NetworkId(rand::random()),
        launches: Vec::new(),
        resets: Vec::new(),
    };
    let mut up = Up {
        definition,
        ..empty.clone()
    };

    let defined = preview(state, up.clone())?;
    let lab: &Lab = resolve::by_id(&defined, id)?;
    let (definition, owner) = lab
        .definition(&defined)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    check_permission(&defined, project, definition)?;
    if servers == Servers::Untouched {
        return Ok(as_command(up));
    }
    if servers == Servers::LaunchedOrReset {
        up.resets = resets(context, &defined, lab)?;
    }

    let missing = lab::missing(&defined, id, definition);
    // A reset to a smaller type makes room for the launches.
    let mut staged = preview(state, up.clone())?;
    check_quota(&staged, project, &missing)?;
    for server in missing {
        let mut request = request(server);
        request.name = lab.instance_name(&server.name);
        check_is_gone(state, project, &request.name)?;
        request.network = lab.network.to_string();
        request.user_data = user_data(context, owner, server)?.into();
        let launch = (
            server.name.clone(),
            schedule(context, &staged, caller, id, server, &request)?,
        );
        staged = preview(
            &staged,
            Up {
                launches: vec![launch.clone()],
                ..empty.clone()
            },
        )?;
        up.launches.push(launch);
    }
    Ok(as_command(up))
}

fn check_is_gone(state: &State, project: ProjectId, name: &str) -> Result<(), Status> {
    if resolve::instance(state, project, name).is_ok_and(|old| old.desired == DesiredState::Deleted)
    {
        let text =
            format!("the earlier `{name}` is still being deleted; try again when it is gone");
        return Err(status::precondition("BEING_DELETED", text));
    }
    Ok(())
}

/// Returns the part of a server's launch that decides its size and price.
pub fn request(server: &Server) -> v1::LaunchInstancesRequest {
    v1::LaunchInstancesRequest {
        image: server.image.to_string(),
        instance_type: server.instance_type.clone(),
        ..Default::default()
    }
}

fn schedule(
    context: &Context,
    staged: &State,
    caller: &Caller,
    lab: LabId,
    server: &Server,
    request: &v1::LaunchInstancesRequest,
) -> Result<LaunchInstances, Status> {
    let image = resolve::image(staged, caller.project, &request.image)?;
    let mut validated = launch::check(context, staged, caller, request, image)?;
    validated.saved_memory = image.spec.memory.clone().filter(|_| server.is_snapshot);
    // Frames between servers of one host need no tunnel.
    let near = lab::members(staged, lab)
        .first()
        .map(|(_, member)| member.node);
    let placed = launch::place_near(context, staged, &mut validated, near);
    match placed.refusal {
        Some(error) => {
            let text = format!("{}: {}", server.name, error.message());
            Err(Status::with_details(
                error.code(),
                text,
                error.details().to_vec().into(),
            ))
        }
        None => Ok(launch::propose(context, validated, placed.chosen)),
    }
}

/// Returns a server's user-data in the clear. `owner` is the project that has the definition.
pub fn user_data(context: &Context, owner: ProjectId, server: &Server) -> Result<Vec<u8>, Status> {
    let opened = context.secret().open(owner, &server.user_data_sealed);
    opened.ok_or_else(|| status::fault("reading a lab", &"its files cannot be decrypted"))
}

/// Returns a rebuild for each member that is still in the definition.
pub fn resets(context: &Context, state: &State, lab: &Lab) -> Result<Vec<RebuildInstance>, Status> {
    let (definition, owner) = lab
        .definition(state)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let mut resets = Vec::new();
    for (name, member) in lab::members(state, lab.id) {
        if let Some(server) = definition.server(name) {
            resets.push(RebuildInstance {
                project: lab.project,
                instance: member.id,
                image: server.image,
                user_data_sealed: Some(
                    context
                        .secret()
                        .seal(lab.project, &user_data(context, owner, server)?),
                ),
            });
        }
    }
    Ok(resets)
}

/// Refuses containers that could not give their interfaces an address.
pub fn check_permission(
    state: &State,
    project: ProjectId,
    definition: &Definition,
) -> Result<(), Status> {
    let is_container = |server: &&Server| {
        state
            .images
            .get(&server.image)
            .is_some_and(Image::is_for_containers)
    };
    match definition.servers.iter().find(is_container) {
        Some(server) if !settings::allows_network_admin(state, project) => {
            let text = format!(
                "`{}` is a container, and {}",
                server.name,
                super::why_not_allowed(state, project)
            );
            Err(status::precondition("NETWORK_ADMIN_NOT_ALLOWED", text))
        }
        _ => Ok(()),
    }
}

/// Returns a server's type, with the disk that its image needs.
pub fn size_of(state: &State, server: &Server) -> Result<InstanceType, Status> {
    server
        .size(state)
        .map_err(|refusal| status::from_refusal(&refusal))
}

/// Checks the quota for all servers at once, so that the error has the whole need.
fn check_quota(state: &State, project: ProjectId, servers: &[&Server]) -> Result<(), Status> {
    let mut total = Vec::<project::QuotaRow>::new();
    for server in servers {
        for row in project::quota_rows(state, project, &size_of(state, server)?, 1) {
            match total.iter_mut().find(|sum| sum.resource == row.resource) {
                Some(sum) => sum.asked = sum.asked.saturating_add(row.asked),
                None => total.push(row),
            }
        }
    }
    match total.iter().find(|row| !row.fits()) {
        Some(row) => Err(status::from_refusal(&project::exceeded(row))),
        None => Ok(()),
    }
}
