//! Runs short-lived host tools in the calling thread's namespace. They never get user input.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The search path. The agent's own environment is ignored.
const PLACES: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs the tool that is usually at `path`, and returns what it printed. Blocks until it
/// ends.
pub fn run(path: &str, arguments: &[impl AsRef<OsStr>], input: &str) -> io::Result<String> {
    let name = path.rsplit('/').next().unwrap_or(path);
    let program = if Path::new(path).exists() { path } else { name };
    let explain = |what: String| io::Error::other(format!("{name} {what}"));
    let mut tool = Command::new(program)
        .args(arguments)
        .env_clear()
        .env("PATH", PLACES)
        .current_dir("/")
        // Keeps terminal signals for the agent away from the tool.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| explain(format!("does not start: {error}")))?;
    // The tool reads all input before it writes. If it exits early, its error message is more
    // useful than the broken pipe.
    let written = match tool.stdin.take() {
        Some(mut pipe) => pipe.write_all(input.as_bytes()),
        None => Ok(()),
    };
    let output = tool.wait_with_output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stderr = stderr.trim();
        return Err(explain(format!("ended with {}: {stderr}", output.status)));
    }
    written?;
    String::from_utf8(output.stdout).map_err(io::Error::other)
}
