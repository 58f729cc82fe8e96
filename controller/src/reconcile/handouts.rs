//! Copies the handouts of classes to the students' servers, as `cloudctl cp` would.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use nube_proto::agent::v1::{ExecTarget, StreamDown, open_stream};
use nube_proto::files::split;
use nube_proto::v1::CopyFiles;
use nube_state::identity::child::Child;
use nube_state::identity::class;
use nube_state::identity::class::handout::{self, CopyAttempt, Handout, RecordHandout};
use nube_state::{Command, Instance, Outcome, State};
use nube_types::ProjectId;
use tonic::Status;

use super::delivery::Queue;
use super::{leading_term, propose};
use crate::context::{Context, SharedContext};
use crate::replication;
use crate::sessions::attach::{Attached, FromGuest, Up};
use crate::wire::status;
use crate::wire::stream::BoxStream;

/// The time limit of a copy is this plus the time for its data. A guest that stalls holds one of the
/// few slots for that long.
const COPY_BASE: Duration = Duration::from_secs(30);
/// An emulated VM's guest agent takes about this much in a second.
const SLOWEST_BYTES_PER_S: u64 = 256 << 10;
const ERRORS_BYTES_MAX: usize = 1024;
/// The first byte of a copy's output gives the kind of its target path.
const IS_FOLDER: u8 = b'd';
const IS_MISSING: u8 = b'-';

pub struct Deliveries;

impl Queue for Deliveries {
    type Item = Child;
    type Lane = ProjectId;
    const IN_FLIGHT_MAX: usize = 16;

    fn due(state: &State) -> Vec<&Child> {
        let classes = state
            .classes
            .iter()
            .filter(|class| !class.handouts.is_empty());
        classes
            .flat_map(|class| class::seats(state, class.parent, &class.name))
            .filter(|child| handout::next(state, child.project).is_some())
            .collect()
    }

    fn lane(child: &Child) -> ProjectId {
        child.project
    }

    async fn attempt(context: &SharedContext, child: Child) -> Option<Command> {
        let (server, handout, may_overwrite) = {
            let state = context.views.now();
            let (server, handout) = handout::next(&state, child.project)?;
            let may_overwrite = handout::may_overwrite(&state, server, handout);
            (server.clone(), handout.clone(), may_overwrite)
        };
        let limit =
            COPY_BASE + Duration::from_secs(handout.archive.size_bytes / SLOWEST_BYTES_PER_S);
        let delivering = deliver(context, &server, &handout, may_overwrite);
        let attempt = match tokio::time::timeout(limit, delivering).await {
            Ok(Ok(attempt)) => attempt,
            Ok(Err(error)) => CopyAttempt::Failed(error.message().to_owned()),
            Err(_late) => {
                CopyAttempt::Failed("the server has not taken the files in time".to_owned())
            }
        };
        Some(record(&server, &handout, attempt))
    }
}

fn record(server: &Instance, handout: &Handout, attempt: CopyAttempt) -> Command {
    Command::RecordHandout(RecordHandout {
        server: server.id,
        epoch: server.epoch,
        handout: handout.id,
        attempt,
    })
}

/// Commits that files are about to be overwritten, because the result may be lost with this leader.
async fn begin(context: &Context, server: &Instance, handout: &Handout) -> Result<(), Status> {
    let interrupted = || Status::unavailable("the copy was interrupted before it began");
    let term = leading_term(context).ok_or_else(interrupted)?;
    match propose(context, term, record(server, handout, CopyAttempt::Begun)).await {
        Ok(Outcome::Done) => Ok(()),
        _ => Err(interrupted()),
    }
}

/// Returns whether the server has anything at the handout's path.
async fn has_path(context: &Context, server: &Instance, handout: &Handout) -> Result<bool, Status> {
    let own_path = handout.path();
    // The folder comes first, because a path without a parent cannot be opened.
    for path in [handout.folder.as_str(), own_path.trim_end_matches('/')] {
        let (_unused_link, kind) = open(context, server, path).await?;
        if kind == IS_MISSING {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn deliver(
    context: &Context,
    server: &Instance,
    handout: &Handout,
    may_overwrite: bool,
) -> Result<CopyAttempt, Status> {
    if !may_overwrite && has_path(context, server, handout).await? {
        return Ok(CopyAttempt::Skipped);
    }
    let folder = &handout.folder;
    let (mut link, mut kind) = open(context, server, folder).await?;
    if kind == IS_MISSING {
        let archive = archive_of_folder(split(folder).1)
            .map_err(|error| status::fault("packing a folder", &error))?;
        send(link, futures::stream::iter([Ok(archive.into())]).boxed()).await?;
        (link, kind) = open(context, server, folder).await?;
    }
    if kind != IS_FOLDER {
        return Err(Status::aborted(format!("{folder} is not a folder")));
    }
    let archive = replication::read(context, &handout.archive.sha256, 0).await;
    let archive = archive.map_err(|error| status::blob_status("handout", &error))?;
    if may_overwrite {
        begin(context, server, handout).await?;
    }
    send(link, archive).await?;
    Ok(CopyAttempt::Copied)
}

fn archive_of_folder(name: &str) -> std::io::Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(crate::time::wall().0 / 1000);
    header.set_size(0);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, name, std::io::empty())?;
    builder.into_inner()
}

/// Begins a copy into the server. It also returns the kind of the path, such as [`IS_FOLDER`].
async fn open(context: &Context, server: &Instance, path: &str) -> Result<(Attached, u8), Status> {
    let kind = open_stream::Kind::Exec(ExecTarget {});
    let mut link = context
        .agents
        .open_stream(server, kind, Duration::ZERO)
        .await?;
    let copy = StreamDown {
        copy: Some(CopyFiles {
            path: path.to_owned(),
            into: true,
        }),
        ..StreamDown::default()
    };
    // If the host has left, the next receive says so.
    link.down.send_message(copy).await;
    let first_byte = receive(&mut link.up).await?;
    Ok((
        link,
        first_byte.ok_or_else(|| Status::aborted("the copy has ended early"))?,
    ))
}

async fn send(link: Attached, mut archive: BoxStream<bytes::Bytes>) -> Result<(), Status> {
    let Attached { mut up, down } = link;
    let sending = async move {
        while let Some(part) = archive.try_next().await? {
            if !down.send_in_chunks(part).await {
                break;
            }
        }
        // Dropping `down` ends the copy's input.
        Ok(())
    };
    let until_exit = async {
        while receive(&mut up).await?.is_some() {}
        Ok(())
    };
    tokio::try_join!(sending, until_exit).map(drop)
}

/// Returns the first byte of the copy's next output, or `None` once it has succeeded.
async fn receive(up: &mut Up) -> Result<Option<u8>, Status> {
    let mut errors = Vec::new();
    while let Some(message) = up.try_next().await? {
        match message {
            FromGuest::Data(data) if !data.is_empty() => return Ok(data.first().copied()),
            FromGuest::Errors(data) => {
                errors.extend(data.iter().take(ERRORS_BYTES_MAX - errors.len()))
            }
            FromGuest::Exit(exit) if exit.code == 0 => return Ok(None),
            FromGuest::Exit(exit) => {
                let cause = format!("{} {}", exit.reason, String::from_utf8_lossy(&errors));
                let cause = cause.trim().replace(char::is_control, " ");
                return Err(Status::aborted(format!("the copy has failed: {cause}")));
            }
            _ => {}
        }
    }
    Err(Status::unavailable("the connection to its host was lost"))
}
