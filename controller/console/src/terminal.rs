//! Bridges the WebSocket of `assets/link.js` to a VM's serial console or screen, or to a shell in a
//! container. Binary messages are keys and output. Text messages are:
//!
//! ```text
//! browser ─► size COLUMNS ROWS
//!            shown                one message of output is on the screen
//! server  ─► connected, beat
//!            accepted             one message of keys or size was passed on
//!            NAME [TEXT]          the last message: see `End`
//! ```
//!
//! A browser reads its socket without limit, so back pressure needs these acknowledgements.

use std::future::ready;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use nube_client::error::{Error, Exit, Result};
use nube_client::guest::{self, KEYS_BYTES_MAX};
use nube_proto::v1::{
    ConsoleRequest, ExecCommand, ExecRequest, TerminalSize, console_request, console_response,
    exec_request, exec_response,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::route::Route;
use crate::visit::Visit;

/// Unacknowledged messages in each direction. The script has the same number.
const WINDOW: usize = 8;
/// The interval of heartbeats. The script treats a longer silence as a lost connection.
const BEAT: Duration = Duration::from_secs(3);
/// A browser that answers no ping for this long is gone.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const LOGOUT_CHECK: Duration = Duration::from_secs(1);
const LAST_MESSAGE_WAIT: Duration = Duration::from_secs(2);
/// Starts `bash` if the container has it, because Debian's `sh` has no line editing.
const SHELL: [&str; 3] = [
    "sh",
    "-c",
    "command -v bash >/dev/null && exec bash; exec sh",
];

enum Input {
    Keys(Bytes),
    Size(TerminalSize),
}

struct Guest {
    /// Yields once for each input that it has passed on.
    accepted: BoxStream<'static, ()>,
    output: BoxStream<'static, Result<Bytes, End>>,
}

/// Why the connection ends. It is sent to the browser as the last message.
#[derive(Debug, PartialEq, Eq)]
enum End {
    TakenOver,
    Stopped,
    LoggedOut,
    /// The script connects again.
    Lost,
    /// The script shows the text, and waits for the user.
    Closed(String),
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        match error.reason() {
            "TAKEN_OVER" => Self::TakenOver,
            "NOT_RUNNING" => Self::Stopped,
            _ if error.is_unauthenticated() => Self::LoggedOut,
            _ if error.exit() == Exit::Unavailable => Self::Lost,
            _ => Self::Closed(error.lines().collect::<Vec<_>>().join(" ")),
        }
    }
}

impl From<Status> for End {
    fn from(status: Status) -> Self {
        match Self::from(Error::from_status("terminal", &status)) {
            // Connecting again would keep an idle terminal open for ever.
            _ if status.code() == Code::DeadlineExceeded => Self::Closed(status.message().into()),
            Self::Closed(_) if nube_client::is_lost(&status) => Self::Lost,
            end => end,
        }
    }
}

impl End {
    fn message(&self) -> Message {
        match self {
            Self::TakenOver => Message::text("taken-over"),
            Self::Stopped => Message::text("stopped"),
            Self::LoggedOut => Message::text("logged-out"),
            Self::Lost => Message::text("lost"),
            Self::Closed(text) => Message::text(format!("closed {text}")),
        }
    }
}

pub fn routes() -> Vec<Route> {
    vec![Route::raw("/instances/{id}/terminal/socket", upgrade)]
}

async fn upgrade(visit: Visit, mut request: Parts) -> Result<Response> {
    Ok(
        match WebSocketUpgrade::from_request_parts(&mut request, &()).await {
            Ok(upgrade) => upgrade
                .max_message_size(KEYS_BYTES_MAX)
                .max_frame_size(KEYS_BYTES_MAX)
                .on_upgrade(|socket| serve(visit, socket)),
            Err(refusal) => refusal.into_response(),
        },
    )
}

/// Bridges the socket until the connection ends, and then sends the reason to the browser.
async fn serve(visit: Visit, mut socket: WebSocket) {
    // Only a logout from `cloudctl web` needs polling. The API ends any other session's stream.
    let logout = async {
        while visit.access.is_open(&visit.session) {
            sleep(LOGOUT_CHECK).await;
        }
    };
    let end = tokio::select! {
        Err(end) = bridge(&visit, &mut socket) => end,
        () = logout => End::LoggedOut,
    };
    let close = async {
        socket.send(end.message()).await?;
        socket.send(Message::Close(None)).await?;
        // Closing with unread input would reset the connection, and could lose the message.
        while let Some(Ok(_)) = socket.recv().await {}
        Ok::<_, axum::Error>(())
    };
    // The browser may be gone.
    let _ = timeout(LAST_MESSAGE_WAIT, close).await;
}

/// Connects to the guest and relays messages in both directions. It returns only with an `End`.
async fn bridge(visit: &Visit, socket: &mut WebSocket) -> Result<std::convert::Infallible, End> {
    let (inputs, queue) = mpsc::channel(WINDOW);
    let mut guest = tokio::select! {
        guest = connect(visit, ReceiverStream::new(queue)) => guest?,
        // The browser has given up. A late success would take the console from its next attempt.
        _ = socket.recv() => return Err(End::Lost),
    };
    send(socket, Message::text("connected")).await?;
    let mut beats = tokio::time::interval(BEAT);
    let mut last_message_at = Instant::now();
    // Output pauses while `WINDOW` messages are not yet acknowledged with `shown`.
    let mut unshown = 0_usize;
    loop {
        tokio::select! {
            message = socket.recv() => {
                last_message_at = Instant::now();
                let input = match message.and_then(Result::ok).ok_or(End::Lost)? {
                    Message::Binary(keys) => Input::Keys(keys),
                    Message::Text(text) if text.as_str() == "shown" => {
                        unshown = unshown.saturating_sub(1);
                        continue;
                    }
                    Message::Text(text) => {
                        Input::Size(parse_size(&text).ok_or_else(invalid_message)?)
                    }
                    Message::Ping(_) | Message::Pong(_) => continue,
                    Message::Close(_) => return Err(End::Lost),
                };
                inputs.try_send(input).map_err(|_| invalid_message())?;
            }
            Some(()) = guest.accepted.next() => send(socket, Message::text("accepted")).await?,
            output = guest.output.next(), if unshown < WINDOW => {
                unshown = unshown.saturating_add(1);
                send(socket, Message::Binary(output.ok_or(End::Lost)??)).await?;
            }
            _ = beats.tick() => {
                if last_message_at.elapsed() > SILENCE_MAX {
                    return Err(End::Lost);
                }
                // The script cannot see pings, so it gets `beat`. The ping provokes a pong.
                send(socket, Message::text("beat")).await?;
                send(socket, Message::Ping(Bytes::new())).await?;
            }
        }
    }
}

async fn send(socket: &mut WebSocket, message: Message) -> Result<(), End> {
    let sent = timeout(SILENCE_MAX, socket.send(message)).await;
    sent.ok().and_then(Result::ok).ok_or(End::Lost)
}

fn invalid_message() -> End {
    End::Closed("the browser sent an invalid message".into())
}

fn parse_size(text: &str) -> Option<TerminalSize> {
    let (columns, rows) = text.strip_prefix("size ")?.split_once(' ')?;
    Some(TerminalSize {
        columns: columns.parse().ok()?,
        rows: rows.parse().ok()?,
    })
}

async fn connect(visit: &Visit, inputs: ReceiverStream<Input>) -> Result<Guest> {
    let instance = visit.parameter("id");
    match visit.get("mode").as_str() {
        "" | "console" => Ok(console(
            guest::console(&visit.client, &instance).await?,
            inputs,
        )),
        "screen" => Ok(console(
            guest::screen(&visit.client, &instance).await?,
            inputs,
        )),
        "shell" => shell(guest::exec(&visit.client, &instance).await?, inputs).await,
        _ => Err(Error::usage("the mode is `console`, `screen` or `shell`")),
    }
}

/// Sends the request to the guest, if there is one. A failure shows in the guest's output.
async fn forward<T>(to_guest: mpsc::Sender<T>, request: Option<T>) {
    if let Some(request) = request {
        let _ = to_guest.send(request).await;
    }
}

/// Adapts the stream of a serial console or a screen to the bridge.
fn console(stream: guest::Console, inputs: ReceiverStream<Input>) -> Guest {
    let request = |input| match input {
        Input::Keys(keys) => Some(ConsoleRequest {
            message: Some(console_request::Message::Data(keys)),
        }),
        // A serial line has no size.
        Input::Size(_) => None,
    };
    let accepted = inputs.then(move |input| forward(stream.to_guest.clone(), request(input)));
    let output = stream.from_guest.err_into().try_filter_map(|response| {
        ready(Ok(match response.message {
            Some(console_response::Message::Data(data)) => Some(data),
            _ => None,
        }))
    });
    Guest {
        accepted: accepted.boxed(),
        output: output.boxed(),
    }
}

/// Starts a shell in a container, and adapts its stream to the bridge.
async fn shell(stream: guest::Exec, inputs: ReceiverStream<Input>) -> Result<Guest> {
    use exec_request::Message as ToGuest;
    use exec_response::Message as FromGuest;

    if stream.is_machine {
        return Err(Error::usage("a virtual machine has only a serial console"));
    }
    let command = ExecCommand {
        arguments: SHELL.map(str::to_owned).into(),
        env: vec!["TERM=xterm-256color".to_owned()],
        // The script sends the real size first.
        terminal_size: Some(TerminalSize {
            columns: 80,
            rows: 24,
        }),
        ..ExecCommand::default()
    };
    let send_to_guest = move |message| {
        let message = Some(message);
        forward(stream.to_guest.clone(), Some(ExecRequest { message }))
    };
    send_to_guest(ToGuest::Command(command)).await;
    let accepted = inputs.then(move |input| match input {
        Input::Keys(keys) => send_to_guest(ToGuest::Input(keys)),
        Input::Size(size) => send_to_guest(ToGuest::TerminalSize(size)),
    });
    let output = stream.from_guest.err_into().try_filter_map(|response| {
        ready(match response.message {
            Some(FromGuest::Output(data) | FromGuest::Errors(data)) => Ok(Some(data)),
            Some(FromGuest::Exit(exit)) if exit.reason.is_empty() => Err(End::Closed(format!(
                "the shell exited with code {}",
                exit.code
            ))),
            Some(FromGuest::Exit(exit)) => Err(End::Closed(exit.reason)),
            Some(FromGuest::Opened(_)) | None => Ok(None),
        })
    });
    Ok(Guest {
        accepted: accepted.boxed(),
        output: output.boxed(),
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_a_lost_connection_is_opened_again() {
        assert_eq!(End::from(Status::unavailable("")), End::Lost);
        assert_eq!(End::from(Status::unauthenticated("")), End::LoggedOut);
        for status in [
            Status::deadline_exceeded("idle"),
            Status::permission_denied("no"),
        ] {
            assert!(matches!(End::from(status), End::Closed(_)));
        }
    }

    #[test]
    fn a_size_is_two_numbers() {
        assert_eq!(
            parse_size("size 120 40").map(|size| (size.columns, size.rows)),
            Some((120, 40))
        );
        for text in [
            "",
            "size",
            "size 1",
            "size -1 2",
            "size 1 2 3",
            "size 4294967296 1",
        ] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
