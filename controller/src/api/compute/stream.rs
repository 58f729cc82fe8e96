//! Relays opaque byte streams between a client and a guest's host. Both the client and the agent
//! connect to this controller. Tunnels are here, and the serial port is in `serial`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::{StreamTraffic, TunnelTarget};
use nube_proto::v1;
use nube_state::cluster::operation::moves;
use nube_state::cluster::version;
use nube_state::compute::instance::admission::{self, Action};
use nube_state::compute::instance::sleep;
use nube_state::compute::room::queue;
use nube_state::{Command, Instance, InstanceState, Outcome, State};
use nube_types::ProjectId;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use crate::api::resolve;
use crate::auth::Caller;
use crate::context::{Context, SharedContext};
use crate::sessions::attach::{Attached, Down, FromGuest};
use crate::wire::convert;
use crate::wire::status;
use crate::wire::stream::BoxStream;

const WAIT_MS_MAX: u32 = 10 * 60 * 1000;
const SSH_PORT: u32 = 22;
/// A connection waits this long for its VM's turn in the queue, as while another VM is being saved.
const QUEUE_PATIENCE: Duration = Duration::from_secs(5);
/// A connection waits this long for a VM that has its room, and is moving or waking.
const WAKE_PATIENCE: Duration = Duration::from_secs(300);

/// Finds an instance on a linearizable view. One that is being deleted counts as not found.
pub(crate) async fn find(
    context: &Context,
    project: ProjectId,
    reference: &str,
) -> Result<Instance, Status> {
    let state = context.read().await?;
    let instance = resolve::instance(&state, project, reference)?;
    if matches!(
        instance.state,
        InstanceState::Deleting | InstanceState::Deleted
    ) {
        return Err(status::not_found("instance", reference));
    }
    Ok(instance.clone())
}

/// Like [`find`], for a connection that wakes the instance. A VM that has released its room may wake on
/// another host, so this wakes it first.
pub(crate) async fn find_awake(
    context: &Context,
    project: ProjectId,
    reference: &str,
) -> Result<Instance, Status> {
    let instance = find(context, project, reference).await?;
    if !instance.sleeps_without_room() {
        return Ok(instance);
    }
    admission::check(&context.views.now(), &instance, Action::Connect)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let id = instance.id;
    let by = (format!("controller/{}", context.config.id), None);
    let wake = Command::RequestSleep(project, id, sleep::Request::Wake);
    let committed = context
        .proposer
        .submit(by, None, wake)
        .await
        .map_err(|error| error.status())?;
    if let Outcome::Refused(refusal) = committed.outcome {
        return Err(status::from_refusal(&refusal));
    }

    let begun = Instant::now();
    let mut views = context.views.clone();
    loop {
        let state = views.take();
        let instance = state
            .instances
            .get(&id)
            .ok_or_else(|| status::not_found("instance", reference))?;
        let is_moving = moves::of_instance(&state, id).is_some();
        if !instance.wants_to_wake() && !is_moving {
            return Ok(instance.clone());
        }
        let is_queued = instance.wait().is_some() && !is_moving;
        let patience = match is_queued {
            true => QUEUE_PATIENCE,
            false => WAKE_PATIENCE,
        };
        if begun.elapsed() > patience {
            let why =
                convert::room::why_waiting(&state, instance, queue::ahead_of(&state, instance));
            let text = format!(
                "`{}` is asleep, and {why}; connect again when it is awake",
                instance.name
            );
            return Err(status::precondition("WAITS_FOR_ROOM", text));
        }
        drop(state);
        // Each tick changes the view, so the wait ends in time unless this controller is cut off.
        drop(tokio::time::timeout(QUEUE_PATIENCE, views.changed()).await);
    }
}

/// Opens a stream to the instance's host, which is metered if `kind` calls for it.
pub(crate) async fn open(
    context: &Context,
    instance: &Instance,
    kind: Kind,
    wait_ms: u32,
) -> Result<Attached, Status> {
    let wait = Duration::from_millis(wait_ms.into());
    let state = context.views.now();
    if !matches!(kind, Kind::SerialLog(_)) {
        admission::check(&state, instance, Action::Connect)
            .map_err(|refusal| status::from_refusal(&refusal))?;
    }
    let traffic = traffic(&state, instance, &kind);
    drop(state);
    let place = (instance.node, instance.project, instance.id);
    context
        .agents
        .open_metered_stream(place, kind, traffic, wait)
        .await
}

/// How a stream is billed and limited, if it can carry any amount of a tenant's data.
fn traffic(state: &State, instance: &Instance, kind: &Kind) -> Option<StreamTraffic> {
    let is_unbounded = match kind {
        Kind::Tunnel(_) | Kind::Exec(_) | Kind::Console(_) | Kind::Screen(_) | Kind::Capture(_) => {
            true
        }
        Kind::SerialLog(log) => log.follow,
        _ => false,
    };
    let size = state.instance_types.get(&instance.instance_type);
    (is_unbounded && version::current(state) >= version::V3).then(|| StreamTraffic {
        bandwidth_mbit_per_second: size
            .and_then(|size| size.bandwidth_mbit)
            .unwrap_or_default(),
    })
}

/// Refuses a stream that can carry files to a student who sits an exam.
pub(crate) fn check_no_exam(state: &State, caller: &Caller) -> Result<(), Status> {
    let text = "during an exam, only the terminal and the screen are open";
    match caller.sits_exam(state) {
        true => Err(status::precondition("EXAM", text.to_owned())),
        false => Ok(()),
    }
}

/// Opens a tunnel between the client and a TCP port of the guest.
pub async fn tunnel(
    context: &SharedContext,
    caller: Caller,
    mut client: Streaming<v1::TunnelRequest>,
) -> Result<BoxStream<v1::TunnelResponse>, Status> {
    use v1::tunnel_request::Message;
    let first = client.message().await?.and_then(|request| request.message);
    let Some(Message::Open(open_request)) = first else {
        return Err(status::invalid("open", "required in the first message"));
    };
    let port = tunnel_port(open_request.port)?;
    if open_request.wait_ms > WAIT_MS_MAX {
        return Err(status::invalid("wait_ms", format!("at most {WAIT_MS_MAX}")));
    }
    check_no_exam(&context.views.now(), &caller)?;
    let probe = open_request.knock;
    let instance = match probe {
        true => find(context, caller.project, &open_request.instance).await?,
        false => find_awake(context, caller.project, &open_request.instance).await?,
    };
    let wait_ms = open_request.wait_ms;
    let half_close = open_request.half_close;
    let kind = Kind::Tunnel(TunnelTarget {
        port,
        wait_ms,
        knock: probe,
    });
    let Attached { up, down } = open(context, &instance, kind, wait_ms).await?;
    // A task carries the client's bytes to the guest. The response carries the guest's bytes.
    let client_half = AbortOnDropHandle::new(tokio::spawn(send_down(client, down)));
    let opened = v1::tunnel_response::Message::Opened(v1::TunnelOpened {});
    let first = futures::stream::once(async move { Ok(opened) });
    let data = up.filter_map(|message| async {
        match message {
            Ok(FromGuest::Data(data)) => Some(Ok(v1::tunnel_response::Message::Data(data))),
            Ok(_) => None,
            Err(status) => Some(Err(status)),
        }
    });
    let rest = async_stream::stream! {
        // Dropping the task stops the client's bytes.
        let client_half = client_half;
        if half_close {
            yield Ok(v1::tunnel_response::Message::Closed(v1::TunnelClosed {}));
            // The task fails only when it is aborted.
            drop(client_half.await);
        }
    };
    let data = data.chain(rest);
    // A move or a revoked SSH key ends the response with an error.
    let revoked = interruption(Arc::clone(context), caller, instance, port);
    let data = Box::pin(data);
    let mut revoked = Box::pin(revoked);
    let data = async_stream::try_stream! {
        let mut data = data;
        loop {
            let next = tokio::select! {
                next = data.next() => next,
                status = &mut revoked => Some(Err(status)),
            };
            let Some(message) = next else { break };
            yield message?;
        }
    };
    let response = |message: Result<_, Status>| {
        message.map(|message| v1::TunnelResponse {
            message: Some(message),
        })
    };
    Ok(Box::pin(first.chain(data).map(response)))
}

/// Returns when a tunnel must end: an exam begins, its host no longer has the instance, or an SSH
/// key was revoked. Which key a session has used is not visible from outside.
async fn interruption(
    context: SharedContext,
    caller: Caller,
    instance: Instance,
    port: u32,
) -> Status {
    let revocations = |instance: &Instance| {
        instance
            .key_changes
            .as_ref()
            .map_or(0, |changes| changes.revocations)
    };
    let id = instance.id;
    let node = instance.node;
    let revocations_at_start = revocations(&instance);
    drop(instance);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Err(refused) = check_no_exam(&context.views.now(), &caller) {
            return refused;
        }
        let (reason, text) = match context.views.now().instances.get(&id) {
            Some(now) if now.node != node => (
                "INSTANCE_MOVED",
                "the instance has moved to another host, which ends its tunnels; connect again",
            ),
            Some(now) if port == SSH_PORT && revocations(now) > revocations_at_start => (
                "SSH_KEY_REVOKED",
                "an SSH key of this instance was revoked, which ends its SSH connections",
            ),
            _ => continue,
        };
        return status::precondition(reason, text.to_owned());
    }
}

/// Forwards input until the client closes it or either side disconnects. Dropping `down` makes the
/// agent close this direction.
async fn send_down(mut client: Streaming<v1::TunnelRequest>, down: Down) {
    use v1::tunnel_request::Message;
    while let Ok(Some(request)) = client.message().await {
        let Some(Message::Data(data)) = request.message else {
            return;
        };
        if !down.send_in_chunks(data).await {
            return;
        }
    }
}

/// Ends `stream` within two seconds after the caller loses its permission. For calls that work long
/// before they respond. `server::revocation` covers request and response bodies.
pub fn guarded<T: Send + 'static>(
    context: crate::context::SharedContext,
    caller: Caller,
    mut stream: futures::stream::BoxStream<'static, Result<T, Status>>,
) -> futures::stream::BoxStream<'static, Result<T, Status>> {
    const EVERY: std::time::Duration = std::time::Duration::from_secs(2);
    Box::pin(async_stream::try_stream! {
        let mut ticks = tokio::time::interval(EVERY);
        loop {
            let item = tokio::select! {
                item = stream.next() => Some(item),
                _ = ticks.tick() => None,
            };
            match item {
                Some(Some(item)) => yield item?,
                Some(None) => break,
                None if caller.is_still_valid(&context.views.now()) => {}
                None => Err(status::unauthenticated(crate::auth::BAD_KEY))?,
            }
        }
    })
}

fn tunnel_port(requested: u32) -> Result<u32, Status> {
    match requested {
        0 => Ok(SSH_PORT),
        1..=65535 => Ok(requested),
        _ => Err(status::invalid("port", "1 to 65535")),
    }
}
