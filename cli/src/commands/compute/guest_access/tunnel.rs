//! The byte stream to a guest's port, through a controller and the guest's
//! host. `tunnel` is what OpenSSH runs as its ProxyCommand.

pub mod waiting;

use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use nube_client::error::{Context, Error, Exit, Result, reason_of};
use nube_client::wait::Waiter;
use nube_client::{Client, Link};
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::{
    Instance, InstanceStage, TunnelOpen, TunnelRequest, TunnelResponse, tunnel_request,
    tunnel_response,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::waiting::Boot;
use crate::commands::App;
use crate::commands::compute::guest_access::ssh::args::Tunnel;
use crate::output::progress::Track;

/// Bytes per message: small enough for low latency, large enough for throughput. The API accepts
/// 256 KiB.
const CHUNK_BYTES: usize = 64 * 1024;
/// Messages in flight; the stream's flow control does the rest.
const QUEUE: usize = 8;
/// Time to reach the guest's host, in addition to the time that the guest may take. It exceeds the
/// controller's, so that a silent host is not taken for a silent controller.
const REACH_HOST_MAX: Duration = Duration::from_secs(15);
/// How long one attempt waits for the guest to accept. Each attempt looks up the guest's host
/// again.
const SSH_WAIT_MS: u32 = 10_000;
/// A busy emulated guest may delay its banner after accepting.
const BANNER_WAIT: Duration = Duration::from_secs(15);
/// Limit on the lines that a server may send before its banner (RFC 4253 4.2).
const BANNER_BYTES_MAX: usize = 8 * 1024;

/// A tunnel that the guest has accepted.
pub struct Open {
    to_guest: mpsc::Sender<TunnelRequest>,
    from_guest: Streaming<TunnelResponse>,
}

pub async fn run(app: &App, args: Tunnel) -> Result<()> {
    let wait = Duration::from_millis(args.wait_ms.into());
    let open = waiting::connect(&app.client()?, &args.instance, args.port, wait).await?;
    // The output is closed by replacing it with /dev/null.
    let close = |_| {
        // A person at a terminal does not expect to close the input too.
        if std::io::stdin().is_terminal() {
            return Ok(false);
        }
        rustix::stdio::dup2_stdout(std::fs::File::create("/dev/null")?)?;
        Ok(true)
    };
    splice(open, tokio::io::stdin(), tokio::io::stdout(), close).await
}

/// Opens a tunnel at any controller. Nothing has been sent to the guest until this succeeds, so
/// trying elsewhere is safe. The inner error is the host's: the guest did not accept in time.
pub async fn open(
    client: &Client,
    target: TunnelOpen,
) -> Result<std::result::Result<Open, String>> {
    let wait = Duration::from_millis(target.wait_ms.into());
    let first = TunnelRequest {
        message: Some(tunnel_request::Message::Open(target)),
    };
    let attempt = |channel| {
        let first = first.clone();
        async move {
            match open_once(InstanceServiceClient::new(channel), first).await {
                // Every controller would get the same answer.
                Err(status) if reason_of(&status) == "GUEST_UNREACHABLE" => {
                    Ok(tonic::Response::new(Err(status.message().to_owned())))
                }
                opened => Ok(opened?.map(Ok)),
            }
        }
    };
    client
        .slow(wait + REACH_HOST_MAX)
        .retry("tunnel", attempt)
        .await
}

async fn open_once(
    mut client: InstanceServiceClient<Link>,
    first: TunnelRequest,
) -> std::result::Result<tonic::Response<Open>, Status> {
    let (to_guest, queue) = mpsc::channel(QUEUE);
    let closed = || Status::unavailable("the tunnel was closed before it opened");
    to_guest.send(first).await.map_err(|_| closed())?;
    let response = client.open_tunnel(ReceiverStream::new(queue)).await?;
    let mut from_guest = response.into_inner();
    match from_guest
        .message()
        .await?
        .and_then(|response| response.message)
    {
        Some(tunnel_response::Message::Opened(_)) => Ok(tonic::Response::new(Open {
            to_guest,
            from_guest,
        })),
        Some(_) => Err(Status::internal("the tunnel sent data before it opened")),
        None => Err(closed()),
    }
}

/// Copies bytes in both directions, and passes the end of each on as a half-close. `close` ends the
/// output, and says whether to wait for the end of the input.
pub async fn splice<W: AsyncWrite + Unpin>(
    tunnel: Open,
    mut input: impl AsyncRead + Unpin + Send + 'static,
    mut output: W,
    close: impl FnOnce(W) -> std::io::Result<bool>,
) -> Result<()> {
    let Open {
        to_guest,
        mut from_guest,
    } = tunnel;
    let upload = tokio::spawn(async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(len @ 1..) = input.read(&mut buffer).await {
            let data = Bytes::copy_from_slice(&buffer[..len]);
            if to_guest.send(data_message(data)).await.is_err() {
                return;
            }
        }
    });
    let download = async {
        while let Some(message) = from_guest.message().await.map_err(stream_error)? {
            match message.message {
                Some(tunnel_response::Message::Data(data)) => {
                    output.write_all(&data).await.context("tunnel")?;
                    output.flush().await.context("tunnel")?;
                }
                Some(tunnel_response::Message::Closed(_)) => {
                    if close(output).context("tunnel")? {
                        while from_guest.message().await.map_err(stream_error)?.is_some() {}
                    }
                    break;
                }
                _ => {}
            }
        }
        Ok(())
    };
    let result = download.await;
    upload.abort();
    result
}

/// Returns when the guest's SSH server is ready for a login.
pub async fn wait_for_ssh(client: &Client, instance: &Instance, track: &Track<'_>) -> Result<()> {
    let mut boot = Boot::default();
    let mut waiter = Waiter::endless();
    loop {
        match ssh_answers(client, instance).await {
            Ok(true) => return Ok(()),
            Ok(false) => {
                if let Some(line) = boot.progress_line(client, instance).await {
                    track.done(&line);
                }
            }
            Err(error) if error.exit() == Exit::NotFound => return Err(error),
            // The connection broke. The caller's time limit ends
            // this loop, not a single failure.
            Err(_) => {}
        }
        waiter.again().await;
    }
}

async fn ssh_answers(client: &Client, instance: &Instance) -> Result<bool> {
    // A booting guest may listen long before it can respond, so wait for its banner. A guest
    // resumed from a boot snapshot already has its identity, and waiting would only delay the
    // login.
    let probe = instance.stage() == InstanceStage::Continued;
    let target = TunnelOpen {
        instance: instance.id.clone(),
        port: 22,
        wait_ms: SSH_WAIT_MS,
        knock: probe,
        half_close: false,
    };
    let Ok(mut tunnel) = open(client, target).await? else {
        return Ok(false);
    };
    if probe {
        return Ok(true);
    }
    let banner = async {
        let mut received = Vec::new();
        while let Ok(Some(message)) = tunnel.from_guest.message().await {
            if let Some(tunnel_response::Message::Data(data)) = message.message {
                received.extend_from_slice(&data);
            }
            if has_banner(&received) || received.len() > BANNER_BYTES_MAX {
                break;
            }
        }
        has_banner(&received)
    };
    Ok(tokio::time::timeout(BANNER_WAIT, banner)
        .await
        .unwrap_or(false))
}

fn has_banner(received: &[u8]) -> bool {
    received
        .split(|byte| *byte == b'\n')
        .any(|line| line.starts_with(b"SSH-2.0-"))
}

fn data_message(data: Bytes) -> TunnelRequest {
    TunnelRequest {
        message: Some(tunnel_request::Message::Data(data)),
    }
}

fn stream_error(status: Status) -> Error {
    Error::from_status("tunnel", &status)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_banner_may_follow_other_lines() {
        assert!(has_banner(b"SSH-2.0-dropbear\r\n"));
        assert!(has_banner(b"welcome\r\nSSH-2.0-x"));
        assert!(!has_banner(b"HTTP/1.1 400\r\n"));
        assert!(!has_banner(b"x SSH-2.0-\r\n"));
    }
}
