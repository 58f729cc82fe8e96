//! Runs commands in guests. The stream to the host is opened before the client sends the command,
//! so a client can try each controller in turn without running the command twice.
//!
//! One task owns both directions of the stream, and the command ends with that task: when the
//! client disconnects, the instance is deleted or the caller loses permission. A stalled client
//! cannot delay this.

mod command;
pub mod whole;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::{ExecTarget, StreamDown};
use nube_proto::v1;
use nube_proto::v1::exec_request::Message as ClientMessage;
use nube_proto::v1::exec_response::Message as Answer;
use nube_state::compute::exec::NoteExec;
use nube_state::compute::instance::admission::{self, Action};
use nube_state::{Command, Instance, InstanceState};
use nube_types::InstanceId;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::serial::deleted;
use super::stream::{check_no_exam, find_awake, open};
use crate::api::mutate;
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::sessions::attach::{Attached, Down, FromGuest, Up};
use crate::wire::stream::BoxStream;
use crate::wire::{convert, status};

/// Responses buffered for a slow client. The command blocks when the buffer is full.
const ANSWERS_UNDER_WAY: usize = 4;
/// An open stream without a command uses a slot that other clients may need.
const COMMAND_WITHIN: Duration = Duration::from_secs(30);
/// How often the caller's permission is checked. Including the grace period for exiting, a command
/// ends within 5 seconds of a revocation.
const POLL_EVERY: Duration = Duration::from_secs(2);
/// Limit on the program name in the audit log.
const PROGRAM_CHARS_MAX: usize = 200;
/// Audit text for copies. File names, like arguments, may be secret and are left out.
const COPY_IN: &str = "copy files in";
const COPY_OUT: &str = "copy files out";

type Answers = mpsc::Sender<Result<v1::ExecResponse, Status>>;

pub async fn exec(
    context: &SharedContext,
    caller: Caller,
    mut client: BoxStream<v1::ExecRequest>,
) -> Result<BoxStream<v1::ExecResponse>, Status> {
    let first = client.try_next().await?.and_then(|request| request.message);
    let Some(ClientMessage::Open(wanted)) = first else {
        return Err(status::invalid("open", "required in the first message"));
    };
    let instance = find_awake(context, caller.project, &wanted.instance).await?;
    require_running(&instance)?;
    let kind = convert::kind(&context.views.now(), &instance);
    let opened = v1::ExecOpened {
        is_machine: kind == v1::InstanceKind::Machine,
    };
    let attached = open(context, &instance, Kind::Exec(ExecTarget {}), 0).await?;
    let (answers, answer) = mpsc::channel(ANSWERS_UNDER_WAY);
    let session = Session {
        context: Arc::clone(context),
        caller,
        instance: instance.id,
    };
    tokio::spawn(async move {
        // `run` detects a disconnected client.
        let _ = send_response(&answers, Answer::Opened(opened)).await;
        session.run(client, attached, answers).await;
    });
    Ok(Box::pin(ReceiverStream::new(answer)))
}

/// Refuses an instance that does not run, without contacting its host.
pub(super) fn require_running(instance: &Instance) -> Result<(), Status> {
    if instance.state != InstanceState::Running {
        let name = &instance.name;
        let word = instance.state.word();
        let text = format!("`{name}` is {word}, and takes commands while it runs");
        return Err(status::precondition("NOT_RUNNING", text));
    }
    Ok(())
}

struct Session {
    context: SharedContext,
    caller: Caller,
    instance: InstanceId,
}

impl Session {
    async fn run(self, client: BoxStream<v1::ExecRequest>, attached: Attached, answers: Answers) {
        let ended = tokio::select! {
            ended = self.serve(client, attached, &answers) => ended,
            () = self.permission_ended() => Err(status::unauthenticated("permission was revoked")),
            () = deleted(self.context.views.clone(), self.instance) => {
                Err(status::precondition("NOT_RUNNING", "the instance is gone".to_owned()))
            }
            () = answers.closed() => return,
        };
        // The stream to the host is closed by now, so a client that does not read holds only its
        // own connection.
        if let Err(status) = ended {
            let _ = answers.send(Err(status)).await;
        }
    }

    async fn permission_ended(&self) {
        while self.caller.is_still_valid(&self.context.views.now()) {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Returns the error that ends the session when an exam begins or the instance is held asleep.
    /// The client of a held instance would otherwise wait without an explanation.
    async fn interruption(&self) -> Status {
        loop {
            tokio::time::sleep(POLL_EVERY).await;
            let state = self.context.views.now();
            let held = state
                .instances
                .get(&self.instance)
                .filter(|instance| instance.is_held_asleep());
            if let Some(Err(refusal)) =
                held.map(|instance| admission::check(&state, instance, Action::Connect))
            {
                return status::from_refusal(&refusal);
            }
            if let Err(refused) = check_no_exam(&state, &self.caller) {
                return refused;
            }
        }
    }

    /// Waits for the client's command or copy, audits it, and relays both directions until it ends.
    async fn serve(
        &self,
        mut client: BoxStream<v1::ExecRequest>,
        attached: Attached,
        answers: &Answers,
    ) -> Result<(), Status> {
        let second = timeout(COMMAND_WITHIN, client.try_next()).await;
        let second =
            second.map_err(|_| Status::deadline_exceeded("no command was received in time"))??;
        let second = second.and_then(|request| request.message);
        let has_terminal = matches!(&second, Some(ClientMessage::Command(command)) if command.terminal_size.is_some());
        if !has_terminal {
            check_no_exam(&self.context.views.now(), &self.caller)?;
        }
        let mut message = StreamDown::default();
        match second {
            Some(ClientMessage::Command(requested)) => {
                command::check(&requested)?;
                let program = requested.arguments.first().map_or("", String::as_str);
                self.audit(program).await?;
                message.command = Some(requested);
            }
            Some(ClientMessage::Copy(copy)) => {
                command::check_copy(&copy)?;
                self.audit(if copy.into { COPY_IN } else { COPY_OUT })
                    .await?;
                message.copy = Some(copy);
            }
            _ => return Err(status::invalid("command", "required in the second message")),
        }
        let Attached { up, down } = attached;
        // If the host is gone, `forward_output` reports it.
        down.send_message(message).await;
        tokio::select! {
            broken = forward_input(client, down) => Err(broken),
            ended = forward_output(up, answers) => ended,
            // A terminal outlasts a hold, so that its editor is still open afterwards.
            cause = self.interruption(), if !has_terminal => Err(cause),
        }
    }

    /// Commits the audit event. The command runs only after that.
    async fn audit(&self, program: &str) -> Result<(), Status> {
        let note = Command::NoteExec(NoteExec {
            project: self.caller.project,
            instance: self.instance,
            program: program.chars().take(PROGRAM_CHARS_MAX).collect(),
        });
        mutate::submit(&self.context, &self.caller, note, true).await
    }
}

async fn send_response(answers: &Answers, message: Answer) -> Result<(), Status> {
    let message = Some(message);
    let sent = answers.send(Ok(v1::ExecResponse { message })).await;
    sent.map_err(|_| Status::cancelled("the client has gone"))
}

/// Forwards the client's input. A clean end of the stream closes only the command's input. Returns
/// when the client's stream fails or has an invalid message.
async fn forward_input(mut client: BoxStream<v1::ExecRequest>, down: Down) -> Status {
    loop {
        let message = match client.try_next().await {
            Ok(Some(request)) => request.message,
            Ok(None) => break,
            Err(broken) => return broken,
        };
        let is_connected = match message {
            Some(ClientMessage::Input(data)) => down.send_in_chunks(data).await,
            Some(ClientMessage::TerminalSize(size)) => {
                if let Err(refused) = command::check_size(&size) {
                    return refused;
                }
                let message = StreamDown {
                    terminal_size: Some(size),
                    ..StreamDown::default()
                };
                down.send_message(message).await
            }
            _ => {
                let rule = "after the command only `input` and `terminal_size`";
                return status::invalid("message", rule);
            }
        };
        if !is_connected {
            break;
        }
    }
    // End the command's input, but never return: that would stop the relay of its output.
    drop(down);
    std::future::pending().await
}

/// Forwards the command's output until it exits.
async fn forward_output(mut up: Up, answers: &Answers) -> Result<(), Status> {
    while let Some(Ok(message)) = up.next().await {
        let message = match message {
            FromGuest::Data(data) => Answer::Output(data),
            FromGuest::Errors(data) => Answer::Errors(data),
            FromGuest::Exit(exit) => return send_response(answers, Answer::Exit(exit)).await,
            _ => continue,
        };
        send_response(answers, message).await?;
    }
    let text = "the instance's host was lost before the command ended";
    Err(Status::unavailable(text))
}

#[cfg(test)]
mod test {
    use tonic::Code;

    use super::*;

    fn up(messages: Vec<Result<FromGuest, Status>>) -> Up {
        Box::pin(futures::stream::iter(messages))
    }

    async fn relayed(messages: Vec<Result<FromGuest, Status>>) -> (Vec<Answer>, Option<Code>) {
        let (answers, mut answer) = mpsc::channel(10);
        let ended = forward_output(up(messages), &answers).await;
        drop(answers);
        let mut received = Vec::new();
        while let Some(Ok(answer)) = answer.recv().await {
            received.extend(answer.message);
        }
        (received, ended.err().map(|status| status.code()))
    }

    #[tokio::test]
    async fn both_outputs_come_apart_and_nothing_follows_the_exit() {
        let exit = v1::ExecExit {
            code: 3,
            reason: String::new(),
        };
        let (received, code) = relayed(vec![
            Ok(FromGuest::Data("out".into())),
            Ok(FromGuest::Errors("err".into())),
            Ok(FromGuest::Exit(exit.clone())),
            Ok(FromGuest::Data("late".into())),
        ])
        .await;
        let expected = [
            Answer::Output("out".into()),
            Answer::Errors("err".into()),
            Answer::Exit(exit),
        ];
        assert_eq!((received.as_slice(), code), (&expected[..], None));
    }

    #[tokio::test]
    async fn an_end_without_an_exit_is_an_error() {
        for messages in [vec![], vec![Err(Status::unavailable("lost"))]] {
            let (received, code) = relayed(messages).await;
            assert_eq!((received.len(), code), (0, Some(Code::Unavailable)));
        }
    }
}
