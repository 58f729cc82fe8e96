//! Copies files into and out of a VM through a temporary archive in the guest. `tar` creates or
//! unpacks it there, and the guest agent reads or writes it in pieces.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use nube_proto::files::split;
use nube_proto::v1::CopyFiles;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;

use super::GuestAgent;
use super::command::{ENVIRONMENT, Ended};
use crate::runtime::exec::{Failed, Running};

/// Each piece is a line for the guest agent.
const PIECE_BYTES: u64 = 512 << 10;
/// Prints the file type of `$0`, and creates a directory for the archive. Unless `$0` is a
/// directory, `$1` must be one.
const PREPARE: &str = "if [ -d \"$0\" ]; then echo d; \
    elif ! [ -d \"$1\" ]; then echo \"there is no directory $1\" >&2; exit 1; \
    elif [ -e \"$0\" ]; then echo f; else echo -; fi; \
    exec mktemp -d /var/tmp/nube-XXXXXXXX";
/// Unpacks the archive of the directory `$0` into `$1`, and waits until the files are on the disk.
/// Only `sync -f` reports write errors, but not every guest has it, and it covers one file system.
const UNPACK: &str = "tar -xf \"$0/archive\" -C \"$1\" && rm \"$0/archive\" && sync && \
    if sync -f /dev/null 2>/dev/null; then sync -f \"$1\"; fi";
/// Packs `$1`, which is in the directory `$0`, and prints the archive's directory. GNU tar exits
/// with 1 if a file changed meanwhile, as logs do.
const PACK: &str = "[ -e \"$0/$1\" ] || [ -L \"$0/$1\" ] || \
    { echo \"$0/$1: No such file or directory\" >&2; exit 1; }; \
    d=$(mktemp -d /var/tmp/nube-XXXXXXXX) && echo \"$d\" && \
    { tar -cf \"$d/archive\" -C \"$0\" \"./$1\" || [ $? = 1 ]; }";

type Result<T> = std::result::Result<T, io::Error>;

/// Copies through the pipes of what this returns.
pub fn copy(agent: Arc<GuestAgent>, request: &CopyFiles) -> Result<Running> {
    let (input, archive) = pipe::pipe()?;
    let (mut output_writer, output) = pipe::pipe()?;
    let (_, errors) = pipe::pipe()?;
    let path = request.path.clone();
    let into = request.into;
    let ended = async move {
        let copied = match into {
            true => upload(agent, &path, archive, &mut output_writer).await,
            false => download(agent, &path, &mut output_writer).await,
        };
        let reason = |error: io::Error| Failed {
            code: 1,
            reason: error.to_string(),
        };
        copied.map(|()| 0).map_err(reason)
    };
    Ok(Running {
        input,
        output,
        errors,
        terminal: None,
        ended: Box::pin(ended),
    })
}

/// Reports the file type of `path` on `output`, then uploads the archive and unpacks it: into
/// `path` if that is a directory, or else into its parent.
async fn upload(
    agent: Arc<GuestAgent>,
    path: &str,
    archive: pipe::Receiver,
    output: &mut pipe::Sender,
) -> Result<()> {
    let parent = split(path).0;
    let printed = script(&agent, PREPARE, [path, parent]).await?;
    let (file_type, directory) = printed.split_once('\n').unwrap_or_default();
    let mut scratch = Scratch::from_output(agent, directory)?;
    let to = if file_type == "d" { path } else { parent };
    output.write_all(&file_type.as_bytes()[..1]).await?;
    scratch.open("w").await?;
    let mut archive = archive.take(PIECE_BYTES);
    loop {
        let mut piece = Vec::new();
        archive.read_to_end(&mut piece).await?;
        if piece.is_empty() {
            break;
        }
        scratch.write(&piece).await?;
        archive.set_limit(PIECE_BYTES);
    }
    scratch.close().await?;
    script(&scratch.agent, UNPACK, [&scratch.path, to]).await?;
    Ok(())
}

/// Packs `path` in the guest, and streams the archive to `output`.
async fn download(agent: Arc<GuestAgent>, path: &str, output: &mut pipe::Sender) -> Result<()> {
    let (directory, name) = split(path);
    let scratch_path = script(&agent, PACK, [directory, name]).await?;
    let mut scratch = Scratch::from_output(agent, &scratch_path)?;
    scratch.open("r").await?;
    loop {
        let piece = scratch.read().await?;
        if piece.is_empty() {
            return Ok(());
        }
        output.write_all(&piece).await?;
    }
}

/// Runs a shell script in the guest and returns its output. An error has the last line of stderr.
async fn script(agent: &Arc<GuestAgent>, text: &str, arguments: [&str; 2]) -> Result<String> {
    let [first, second] = arguments;
    let command = ["sh", "-c", text, first, second].map(str::to_owned);
    let env = ENVIRONMENT.map(str::to_owned);
    let ended = agent.run(&command, &env, b"").await;
    let Ended {
        code,
        output,
        errors,
    } = ended.map_err(io::Error::other)?;
    if code == 0 {
        return Ok(String::from_utf8_lossy(&output).into_owned());
    }
    let stderr = String::from_utf8_lossy(&errors);
    let last_line = stderr.trim().lines().next_back().unwrap_or_default();
    Err(io::Error::other(match last_line {
        "" => format!("the guest's shell ended with {code}"),
        message => message.to_owned(),
    }))
}

/// A directory in the guest that holds an archive. It is removed on drop.
struct Scratch {
    agent: Arc<GuestAgent>,
    path: String,
    /// The guest agent's handle for the open archive.
    handle: Option<Value>,
}

impl Scratch {
    fn from_output(agent: Arc<GuestAgent>, output: &str) -> Result<Self> {
        let path = output.trim().to_owned();
        if !path.starts_with("/var/tmp/nube-") {
            return Err(io::Error::other(
                "the guest did not create a temporary directory",
            ));
        }
        let handle = None;
        Ok(Self {
            agent,
            path,
            handle,
        })
    }

    async fn ask(&self, command: &'static str, arguments: Value) -> Result<Value> {
        let answer = self.agent.ask(command, arguments).await;
        answer.map_err(io::Error::other)
    }

    async fn open(&mut self, mode: &str) -> Result<()> {
        let file = json!({ "path": format!("{}/archive", self.path), "mode": mode });
        self.handle = Some(self.ask("guest-file-open", file).await?);
        Ok(())
    }

    async fn write(&self, piece: &[u8]) -> Result<()> {
        let data = json!({ "handle": self.handle, "buf-b64": BASE64.encode(piece) });
        let written = self.ask("guest-file-write", data).await?;
        match written["count"] == piece.len() {
            true => Ok(()),
            false => Err(io::Error::other("the guest has no space for the files")),
        }
    }

    async fn read(&self) -> Result<Vec<u8>> {
        let data = json!({ "handle": self.handle, "count": PIECE_BYTES });
        let read = self.ask("guest-file-read", data).await?;
        let piece = read["buf-b64"].as_str().unwrap_or_default();
        BASE64.decode(piece).map_err(io::Error::other)
    }

    /// Also flushes the guest agent's buffer.
    async fn close(&mut self) -> Result<()> {
        let handle = json!({ "handle": self.handle.take() });
        self.ask("guest-file-close", handle).await.map(|_| ())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let agent = Arc::clone(&self.agent);
        let handle = self.handle.take();
        let remove = json!({ "path": "rm", "arg": ["-rf", self.path] });
        tokio::spawn(async move {
            if let Some(handle) = handle {
                let handle = json!({ "handle": handle });
                let _ = agent.ask("guest-file-close", handle).await;
            }
            // If the guest does not respond, the directory is left behind.
            let _ = agent.ask("guest-exec", remove).await;
        });
    }
}

#[cfg(test)]
mod test {
    use super::UNPACK;

    #[test]
    fn an_upload_fails_if_the_guest_cannot_write_it_back() {
        for (sync, succeeds) in [
            ("true", true),
            // This guest has no `sync -f`.
            ("[ $# = 0 ]", true),
            ("[ \"$2\" != target ]", false),
        ] {
            let script = format!("tar() {{ :; }}; rm() {{ :; }}; sync() {{ {sync}; }}; {UNPACK}");
            let status = std::process::Command::new("sh")
                .args(["-c", &script, "scratch", "target"])
                .status();
            assert_eq!(status.expect("ran").success(), succeeds, "{sync}");
        }
    }
}
