//! `cp`: copies files to and from an instance as a tar archive over the exec stream.
//!
//! ```text
//!  in:   pack ─► archive ─► host ─► instance     (`pack`)
//!  out:  instance ─► host ─► archive ─► unpack   (`unpack`)
//! ```

pub mod args;
pub mod pack;
mod unpack;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nube_client::error::{Context, Error, Result};
use nube_client::guest::{self, Exec as Open, QUEUE};
use nube_present::text::escape;
use nube_proto::files::split;
use nube_proto::v1::exec_request::Message as Asked;
use nube_proto::v1::exec_response::Message as Answer;
use nube_proto::v1::{CopyFiles, ExecExit, ExecResponse};
use tokio::sync::mpsc;
use tonic::Streaming;

use self::args::Cp;
use super::exec::request;
use crate::commands::App;

/// Limit on the error output kept from the instance.
const STDERR_BYTES_MAX: usize = 4096;

pub async fn run(app: &App, args: Cp) -> Result<()> {
    match (remote(&args.source)?, remote(&args.target)?) {
        (None, Some(to)) => send(app, Path::new(&args.source), to).await,
        (Some(from), None) => fetch(app, from, PathBuf::from(&args.target)).await,
        _ => Err(
            Error::usage("one side must be NAME:/PATH, and the other a local path")
                .hint("cloudctl cp ./file web:/tmp/, or cloudctl cp web:/etc/motd ."),
        ),
    }
}

/// A path in an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Remote<'a> {
    instance: &'a str,
    path: &'a str,
}

/// Parses `NAME:/PATH`. As in `scp`, the colon must precede any slash.
fn remote(text: &str) -> Result<Option<Remote<'_>>> {
    match text.split_once(':') {
        Some((name, path)) if !name.contains('/') => {
            if name.is_empty() || !path.starts_with('/') {
                let text = format!("`{text}`: an instance's name and an absolute path are needed");
                return Err(Error::usage(text).hint("as web:/srv/data"));
            }
            Ok(Some(Remote {
                instance: name,
                path,
            }))
        }
        _ => Ok(None),
    }
}

/// Starts the copy in the instance. `into` is true if the files go into the instance.
async fn open(app: &App, remote: Remote<'_>, into: bool) -> Result<Open> {
    let open = guest::exec(&app.client()?, remote.instance).await?;
    let path = remote.path.to_owned();
    // If the send fails, the response stream reports the reason.
    let copy = request(Asked::Copy(CopyFiles { path, into }));
    let _ = open.to_guest.send(copy).await;
    Ok(open)
}

async fn send(app: &App, source: &Path, to: Remote<'_>) -> Result<()> {
    let name = || format!("`{}`", source.display());
    // Fail on a missing source before contacting the cluster.
    let metadata = std::fs::metadata(source).context(name())?;
    let Open {
        to_guest,
        mut from_guest,
        ..
    } = open(app, to, true).await?;
    let mut stderr = Vec::new();
    // The first byte of output is the type of what exists at the target path.
    let target_type = loop {
        match next(&mut from_guest).await? {
            Answer::Output(data) if !data.is_empty() => break data[0],
            Answer::Errors(data) => append_bounded(&mut stderr, &data),
            Answer::Exit(exit) => return Err(failed(&exit, &stderr)),
            _ => {}
        }
    };
    let top = pack::name(source, metadata.is_dir(), to.path, target_type)?;
    let source = source.to_owned();
    let packing = tokio::task::spawn_blocking(move || {
        let to_guest = pack::Sender(to_guest);
        pack::write(&source, &top, to_guest)
    });
    let ended = wait_for_exit(&mut from_guest).await;
    // Closing the stream stops the packing task if the instance has exited.
    drop(from_guest);
    match packing.await.context("pack")? {
        // A broken pipe means that the instance exited first; `ended` has the reason.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context(name()),
        _ => ended,
    }
}

async fn fetch(app: &App, from: Remote<'_>, target: PathBuf) -> Result<()> {
    let (_, name) = split(from.path);
    let name = name.to_owned();
    let scratch = unpack::scratch(&target, &name)?;
    let Open {
        // Keep the input open: closing it ends the command.
        to_guest,
        mut from_guest,
        ..
    } = open(app, from, false).await?;
    let (sender, receiver) = mpsc::channel::<Bytes>(QUEUE);
    let unpacking = tokio::task::spawn_blocking(move || {
        let done = unpack::unpack(unpack::Receiver::new(receiver), scratch.path());
        (scratch, done)
    });
    let mut stderr = Vec::new();
    let exit = loop {
        match next(&mut from_guest).await? {
            Answer::Output(data) => {
                if sender.send(data).await.is_err() {
                    // Unpacking failed; the error is reported below.
                    break None;
                }
            }
            Answer::Errors(data) => append_bounded(&mut stderr, &data),
            Answer::Exit(exit) => break Some(exit),
            Answer::Opened(_) => {}
        }
    };
    drop((sender, to_guest));
    let (scratch, unpacked) = unpacking.await.context("unpack")?;
    if let Some(exit) = exit.filter(|exit| exit.code != 0) {
        return Err(failed(&exit, &stderr));
    }
    unpacked.context(format!("what came from `{}`", from.instance))?;
    unpack::place(scratch.path(), &name, &target)
}

async fn next(from_guest: &mut Streaming<ExecResponse>) -> Result<Answer> {
    let message = from_guest.message().await;
    let message = message.map_err(|status| Error::from_status("cp", &status))?;
    let message = message.and_then(|message| message.message);
    message.ok_or_else(|| Error::failed("cp: the stream ended without an exit status"))
}

/// Waits until the instance has unpacked the archive.
async fn wait_for_exit(from_guest: &mut Streaming<ExecResponse>) -> Result<()> {
    let mut stderr = Vec::new();
    loop {
        match next(from_guest).await? {
            Answer::Errors(data) => append_bounded(&mut stderr, &data),
            Answer::Exit(exit) if exit.code == 0 => return Ok(()),
            Answer::Exit(exit) => return Err(failed(&exit, &stderr)),
            Answer::Output(_) | Answer::Opened(_) => {}
        }
    }
}

fn append_bounded(stderr: &mut Vec<u8>, data: &[u8]) {
    let capacity = STDERR_BYTES_MAX - stderr.len();
    stderr.extend_from_slice(&data[..data.len().min(capacity)]);
}

/// Returns the error for a failed copy: the exit's reason, or else the last line of `stderr`.
fn failed(exit: &ExecExit, stderr: &[u8]) -> Error {
    let stderr = String::from_utf8_lossy(stderr);
    let last_line = stderr.trim().lines().next_back().unwrap_or_default();
    match (exit.reason.as_str(), last_line) {
        ("", "") => Error::failed(format!("cp: it ended with code {}", exit.code)),
        ("", cause) | (cause, _) => Error::failed(format!("cp: {}", escape(cause))),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_side_is_here_or_in_an_instance() {
        let expected = Remote {
            instance: "web",
            path: "/srv",
        };
        assert_eq!(remote("web:/srv").expect("a path"), Some(expected));
        for here in ["srv", "./a:b", "/a:/b"] {
            assert_eq!(remote(here).expect("a path"), None, "{here}");
        }
        for bad in ["web:", "web:srv", ":/srv"] {
            let error = remote(bad).expect_err(bad);
            assert!(error.render().contains("an absolute path"), "{error:?}");
        }
    }
}
