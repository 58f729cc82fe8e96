//! A guest's serial log and console.
//!
//! The controller closes both streams when the instance is deleted, because a lost host cannot
//! notify its clients.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use nube_client::error::reason_of;
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::stream_closed::Cause;
use nube_proto::agent::v1::{ConsoleTarget, SerialLogTarget};
use nube_proto::v1;
use nube_state::{Instance, InstanceState};
use nube_types::limits::{SCREEN_VIEWERS_MAX, SERIAL_RING_BYTES};
use nube_types::{InstanceId, ProjectId};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use super::stream::{find, open};
use crate::context::{Context, SharedContext};
use crate::replica::view::Views;
use crate::sessions::attach::{Attached, Down, FromGuest, Up};
use crate::wire::status;
use crate::wire::stream::BoxStream;

const LOG_DEFAULT_BYTES: u64 = 64 * 1024;
/// Limit on the input in one message. A serial console is too slow for bulk data.
const KEYS_BYTES_MAX: usize = 4 * 1024;

/// Streams the tail of the log and, with `follow`, new output.
pub async fn log(
    context: &Context,
    project: ProjectId,
    request: v1::ReadSerialLogRequest,
) -> Result<BoxStream<v1::SerialLogChunk>, Status> {
    let bytes_max = match request.bytes_max {
        0 => LOG_DEFAULT_BYTES,
        wanted => wanted.min(SERIAL_RING_BYTES),
    };
    let instance = find(context, project, &request.instance).await?;
    let kind = Kind::SerialLog(SerialLogTarget {
        bytes_max,
        follow: request.follow,
    });
    let is_starting = matches!(
        instance.state,
        InstanceState::Pending | InstanceState::Starting
    );
    let Attached { up, down } = match open(context, &instance, kind, 0).await {
        // The host answers, but has not created the guest yet, so nothing was printed.
        Err(error)
            if is_starting && !request.follow && reason_of(&error) == "GUEST_UNREACHABLE" =>
        {
            return Ok(Box::pin(futures::stream::empty()));
        }
        opened => opened?,
    };
    let bytes = match request.follow {
        false => data_only(up),
        true => {
            let deleted = deleted(context.views.clone(), instance.id);
            until_end(StreamKind::Log, up, deleted, std::future::pending())
        }
    };
    // Keep `down` until the end: the agent stops sending when it closes.
    Ok(Box::pin(bytes.map(move |data| {
        let _held = &down;
        data.map(|data| v1::SerialLogChunk { data })
    })))
}

pub async fn whole_log(
    context: &Context,
    project: ProjectId,
    request: v1::GetSerialLogRequest,
) -> Result<v1::SerialLogChunk, Status> {
    let request = v1::ReadSerialLogRequest {
        instance: request.instance,
        bytes_max: request.bytes_max,
        follow: false,
    };
    let mut chunks = log(context, project, request).await?;
    let mut data = Vec::new();
    // The limit also holds for a host that sends more than it was asked for.
    while data.len() < SERIAL_RING_BYTES as usize
        && let Some(chunk) = chunks.try_next().await?
    {
        data.extend_from_slice(&chunk.data);
    }
    Ok(v1::SerialLogChunk { data: data.into() })
}

/// Streams the data of a log that is not followed, and ignores all other messages.
pub(crate) fn data_only(up: Up) -> BoxStream<Bytes> {
    Box::pin(up.try_filter_map(|message| async {
        Ok(match message {
            FromGuest::Data(data) => Some(data),
            _ => None,
        })
    }))
}

pub async fn console(
    context: &SharedContext,
    project: ProjectId,
    mut client: Streaming<v1::ConsoleRequest>,
) -> Result<BoxStream<v1::ConsoleResponse>, Status> {
    let instance = requested_instance(context, project, &mut client).await?;
    must_have_power(&instance, "console")?;
    let attached = open(context, &instance, Kind::Console(ConsoleTarget {}), 0).await?;
    Ok(relay(context, &instance, client, attached))
}

/// The instance that a client's first message names.
pub(crate) async fn requested_instance(
    context: &Context,
    project: ProjectId,
    client: &mut Streaming<v1::ConsoleRequest>,
) -> Result<Instance, Status> {
    match client.message().await?.and_then(|request| request.message) {
        Some(v1::console_request::Message::Open(open)) => {
            super::stream::find_awake(context, project, &open.instance).await
        }
        _ => Err(status::invalid("open", "required in the first message")),
    }
}

/// Connects a client to a guest's console or screen, and returns the stream of responses.
pub(crate) fn relay(
    context: &Context,
    instance: &Instance,
    client: Streaming<v1::ConsoleRequest>,
    Attached { up, down }: Attached,
) -> BoxStream<v1::ConsoleResponse> {
    use v1::console_response;
    let (refuse, refused) = oneshot::channel();
    let client_half = AbortOnDropHandle::new(tokio::spawn(send_keys(client, down, refuse)));
    let refused = async {
        match refused.await {
            Ok(status) => status,
            // The client has closed its input.
            Err(_) => std::future::pending().await,
        }
    };
    let deleted = deleted(context.views.clone(), instance.id);
    let bytes = until_end(StreamKind::Console, up, deleted, refused);
    let opened = console_response::Message::Opened(v1::ConsoleOpened {});
    let opened = futures::stream::once(async { Ok(opened) });
    let data = bytes.map_ok(console_response::Message::Data);
    Box::pin(opened.chain(data).map_ok(move |message| {
        let _ends_with_the_answer = &client_half;
        v1::ConsoleResponse {
            message: Some(message),
        }
    }))
}

/// Refuses an instance that is powered off. Its host would only report a missing process.
pub(crate) fn must_have_power(instance: &Instance, device: &str) -> Result<(), Status> {
    match instance.state {
        InstanceState::Starting | InstanceState::Running | InstanceState::Stopping => Ok(()),
        _ => {
            let text = format!(
                "instance `{}` does not run: it has no {device}",
                instance.name
            );
            Err(status::precondition("NOT_RUNNING", text))
        }
    }
}

/// Forwards input until the client closes it or either side disconnects. Dropping `down` notifies
/// the agent.
async fn send_keys(
    mut client: Streaming<v1::ConsoleRequest>,
    down: Down,
    refuse: oneshot::Sender<Status>,
) {
    use v1::console_request::Message;
    while let Ok(Some(request)) = client.message().await {
        let Some(Message::Data(keys)) = request.message else {
            let _ = refuse.send(status::invalid("open", "only in the first message"));
            return;
        };
        if keys.len() > KEYS_BYTES_MAX {
            let rule = format!("at most {KEYS_BYTES_MAX} bytes in one message");
            let _ = refuse.send(status::invalid("data", rule));
            return;
        }
        if !down.send(keys).await {
            return;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamKind {
    Log,
    Console,
}

/// Streams bytes until the stream closes. The log of a deleted instance ends cleanly. Every other
/// end is an error.
fn until_end(
    kind: StreamKind,
    mut up: Up,
    deleted: impl Future<Output = ()> + Send + 'static,
    refused: impl Future<Output = Status> + Send + 'static,
) -> BoxStream<Bytes> {
    Box::pin(async_stream::try_stream! {
        tokio::pin!(deleted, refused);
        let cause = loop {
            let message = tokio::select! {
                biased;
                status = &mut refused => Err(status),
                message = up.next() => message.transpose(),
                () = &mut deleted => Ok(Some(FromGuest::Closed(Cause::Removed))),
            };
            match message? {
                Some(FromGuest::Data(data)) => yield data,
                Some(FromGuest::Closed(cause)) => break cause,
                _ => break Cause::Unspecified,
            }
        };
        if kind == StreamKind::Console || cause != Cause::Removed {
            Err(closed_error(cause))?;
        }
    })
}

fn closed_error(cause: Cause) -> Status {
    match cause {
        Cause::TakenOver => status::taken_over("another client has the console now"),
        Cause::Stopped => {
            status::precondition("NOT_RUNNING", "the instance was powered off".to_owned())
        }
        Cause::Removed => status::precondition("NOT_RUNNING", "the instance is gone".to_owned()),
        Cause::Full => {
            let text = format!("the screen has {SCREEN_VIEWERS_MAX} viewers already; close one");
            status::precondition("TOO_MANY_VIEWERS", text)
        }
        Cause::Idle => Status::deadline_exceeded("the stream was idle for too long"),
        Cause::Unspecified => {
            Status::unavailable("the instance's host ended the stream; try again")
        }
    }
}

/// Returns when the local view shows the instance as deleted.
pub(crate) async fn deleted(mut views: Views, id: InstanceId) {
    loop {
        let state = views.take();
        let is_there = |instance: &Instance| instance.state != InstanceState::Deleted;
        if !state.instances.get(&id).is_some_and(is_there) {
            return;
        }
        drop(state);
        if !views.changed().await {
            return;
        }
    }
}

#[cfg(test)]
mod test {
    use std::future::{pending, ready};

    use tonic::Code;

    use super::*;

    fn up(messages: Vec<Result<FromGuest, Status>>, goes_on: bool) -> Up {
        let messages = futures::stream::iter(messages);
        match goes_on {
            true => Box::pin(messages.chain(futures::stream::pending())),
            false => Box::pin(messages),
        }
    }

    fn data() -> Result<FromGuest, Status> {
        Ok(FromGuest::Data("x".into()))
    }

    /// Returns the number of bytes read and the final status code.
    async fn read(mut stream: BoxStream<Bytes>) -> (usize, Option<Code>) {
        let mut bytes = 0;
        loop {
            match stream.next().await {
                Some(Ok(data)) => bytes += data.len(),
                Some(Err(status)) => return (bytes, Some(status.code())),
                None => return (bytes, None),
            }
        }
    }

    #[tokio::test]
    async fn each_end_has_its_status() {
        let closed = |cause| Ok(FromGuest::Closed(cause));
        let lost = || Err(Status::unavailable("lost"));
        let table = [
            (closed(Cause::Removed), None, Some(Code::FailedPrecondition)),
            (
                closed(Cause::Stopped),
                Some(Code::FailedPrecondition),
                Some(Code::FailedPrecondition),
            ),
            (
                closed(Cause::TakenOver),
                Some(Code::Aborted),
                Some(Code::Aborted),
            ),
            (lost(), Some(Code::Unavailable), Some(Code::Unavailable)),
        ];
        for (last, log, console) in table {
            for (kind, expected) in [(StreamKind::Log, log), (StreamKind::Console, console)] {
                let up = up(vec![data(), last.clone()], true);
                let ended = read(until_end(kind, up, pending(), pending())).await;
                assert_eq!(ended, (1, expected), "{last:?}");
            }
        }
        let silent = || up(vec![data()], false);
        let ended = read(until_end(StreamKind::Log, silent(), pending(), pending())).await;
        assert_eq!(ended, (1, Some(Code::Unavailable)), "no reason given");
    }

    #[tokio::test]
    async fn a_deleted_instance_and_a_refused_client_end_it_at_once() {
        let goes_on = || up(vec![data()], true);
        let ended = read(until_end(StreamKind::Log, goes_on(), ready(()), pending())).await;
        assert_eq!(ended, (1, None), "what came before is still sent");
        let refused = ready(status::invalid("data", "too long"));
        let ended = read(until_end(
            StreamKind::Console,
            goes_on(),
            pending(),
            refused,
        ))
        .await;
        assert_eq!(ended, (0, Some(Code::InvalidArgument)));
    }
}
