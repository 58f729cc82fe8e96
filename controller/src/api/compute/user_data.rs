//! How an instance's user-data ran, read from its console log. Nube's own images and cloud-init
//! report there, so this needs no guest agent and nothing in the Raft log.

use std::time::Duration;

use futures::TryStreamExt;
use nube_proto::v1::{ReadSerialLogRequest, UserDataState};
use nube_types::ProjectId;
use nube_types::limits::SERIAL_RING_BYTES;
use tonic::Status;

use super::serial;
use crate::context::Context;

const DEADLINE: Duration = Duration::from_secs(2);
/// The limit on an exit status or a module's name that is taken from the log.
const WORD_CHARS_MAX: usize = 40;

/// Returns the instance's log, or `None` if it cannot be read now.
pub async fn log(context: &Context, project: ProjectId, instance: &str) -> Option<Vec<u8>> {
    let request = ReadSerialLogRequest {
        instance: instance.to_owned(),
        bytes_max: SERIAL_RING_BYTES,
        follow: false,
    };
    let read = async {
        let mut chunks = serial::log(context, project, request).await?;
        let mut log = Vec::new();
        while let Some(chunk) = chunks.try_next().await?
            && (log.len() as u64) < SERIAL_RING_BYTES
        {
            log.extend_from_slice(&chunk.data);
        }
        Ok::<_, Status>(log)
    };
    tokio::time::timeout(DEADLINE, read).await.ok()?.ok()
}

/// Reads the instance's log, and returns the state of its user-data with a short explanation.
pub async fn state(
    context: &Context,
    project: ProjectId,
    instance: &str,
) -> (UserDataState, String) {
    let unknown = |reason: &str| (UserDataState::Unknown, reason.to_owned());
    match log(context, project, instance).await {
        // What remains may be of a later boot, in which user-data does not run.
        Some(log) if log.len() as u64 >= SERIAL_RING_BYTES => {
            unknown("the first boot is no longer in the log")
        }
        Some(log) => state_in_log(&String::from_utf8_lossy(&log)),
        None => unknown("its log cannot be read now"),
    }
}

/// Finds the first final result in the log. The guest controls the log, so only a number or a
/// module's name is taken from it.
fn state_in_log(log: &str) -> (UserDataState, String) {
    use UserDataState::{Failed, Ignored, Running, Succeeded, Unknown};
    let mut result = (Unknown, "the guest has reported nothing".to_owned());
    for line in log.lines() {
        let word_after = |marker: &str| {
            let (_, rest) = line.split_once(marker)?;
            let letters = rest.chars().take_while(|character| {
                character.is_ascii_alphanumeric() || "-_".contains(*character)
            });
            Some(letters.take(WORD_CHARS_MAX).collect::<String>())
        };
        if let Some(status) = word_after("nube: user-data ended with status ") {
            let state = if status == "0" { Succeeded } else { Failed };
            return (state, format!("exit status {status}"));
        } else if line.contains("nube: user-data ignored") {
            return (Ignored, "this image runs only scripts".to_owned());
        } else if line.contains("Unhandled non-multipart") && line.contains("userdata") {
            return (
                Ignored,
                "cloud-init does not know its first line".to_owned(),
            );
        } else if line.contains("Failed loading yaml blob") {
            return (Failed, "it is not valid YAML".to_owned());
        } else if let Some(module) = word_after("[WARNING]: Running module ") {
            return (Failed, format!("cloud-init's module {module} failed"));
        } else if line.contains("Cloud-init v. ") && line.contains(" finished at ") {
            return (Succeeded, "cloud-init finished".to_owned());
        } else if line.contains("nube: user-data started") || line.contains("Cloud-init v. ") {
            result = (Running, String::new());
        }
    }
    result
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_first_boot_decides() {
        use UserDataState::{Failed, Ignored, Running, Succeeded, Unknown};
        let running = "[ 9.1] cloud-init[400]: Cloud-init v. 22.4.2 running 'init' at Fri\r\n";
        let finished = "[ 30.1] cloud-init[500]: Cloud-init v. 22.4.2 finished at Fri\r\n";
        let script = "util.py[WARNING]: Running module scripts-user (<module 'x'>) failed\r\n";
        let unknown = "[WARNING]: Unhandled non-multipart (text/x-not-multipart) userdata: 'a'\n";
        for (log, state, detail) in [
            (vec!["login: "], Unknown, "the guest has reported nothing"),
            (vec![running], Running, ""),
            (
                vec![running, finished, script],
                Succeeded,
                "cloud-init finished",
            ),
            (
                vec![running, script, finished],
                Failed,
                "cloud-init's module scripts-user failed",
            ),
            (
                vec![unknown, finished],
                Ignored,
                "cloud-init does not know its first line",
            ),
            (
                vec!["nube: user-data ended with status 3\x1b[0m\r\n"],
                Failed,
                "exit status 3",
            ),
            (
                vec!["nube: user-data ended with status 0\r\n"],
                Succeeded,
                "exit status 0",
            ),
        ] {
            assert_eq!(state_in_log(&log.concat()), (state, detail.to_owned()));
        }
    }
}
