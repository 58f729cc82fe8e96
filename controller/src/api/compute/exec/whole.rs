//! Runs a command for a client that cannot use streams.

use std::time::Duration;

use futures::TryStreamExt;
use nube_proto::v1::exec_request::Message as Sent;
use nube_proto::v1::exec_response::Message as Answer;
use nube_proto::v1::{ExecOpen, ExecRequest, RunCommandRequest, RunCommandResponse};
use tonic::{Code, Status};

use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::status;

/// The limit for each of the two outputs, so that both fit into one message, even in base64.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
const SECONDS_DEFAULT: u32 = 60;
const SECONDS_MAX: u32 = 600;

/// Adds as much as fits, and returns whether that was everything.
fn append(kept: &mut Vec<u8>, data: &[u8]) -> bool {
    let room = OUTPUT_BYTES_MAX - kept.len();
    kept.extend(data.iter().take(room));
    data.len() <= room
}

pub async fn run(
    context: &SharedContext,
    caller: Caller,
    request: RunCommandRequest,
) -> Result<RunCommandResponse, Status> {
    let seconds = match request.timeout_seconds {
        0 => SECONDS_DEFAULT,
        seconds @ ..=SECONDS_MAX => seconds,
        seconds => {
            let rule = format!("{seconds} is over {SECONDS_MAX}; use Exec for a longer command");
            return Err(status::invalid("timeout_seconds", rule));
        }
    };
    let command = request.command.unwrap_or_default();
    super::command::check(&command)?;
    let open = ExecOpen {
        instance: request.instance,
    };
    let sent = [
        Sent::Open(open),
        Sent::Command(command),
        Sent::Input(request.input),
    ];
    let sent = sent.map(|message| ExecRequest {
        message: Some(message),
    });
    let sent = Box::pin(futures::stream::iter(sent.map(Ok)));
    let mut answers = super::exec(context, caller, sent).await?;

    let (mut output, mut errors, mut is_whole) = (Vec::new(), Vec::new(), true);
    let until_exit = async {
        while let Some(answer) = answers.try_next().await? {
            match answer.message {
                Some(Answer::Output(data)) => is_whole &= append(&mut output, &data),
                Some(Answer::Errors(data)) => is_whole &= append(&mut errors, &data),
                Some(Answer::Exit(exit)) => return Ok(Some(exit)),
                _ => {}
            }
        }
        Ok::<_, Status>(None)
    };
    let exit = match tokio::time::timeout(Duration::from_secs(seconds.into()), until_exit).await {
        // Clients retry after `Unavailable`, which would run the command twice.
        Ok(Err(status)) if status.code() == Code::Unavailable => {
            return Err(Status::aborted(status.message()));
        }
        Ok(exit) => exit?,
        Err(_late) => None,
    };
    Ok(RunCommandResponse {
        exit,
        output: output.into(),
        errors: errors.into(),
        truncated: !is_whole,
    })
}
