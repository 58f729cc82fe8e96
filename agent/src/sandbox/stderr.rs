//! Collects QEMU's standard error, truncated and sanitized, as the reason for a crash.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

/// Only the end is kept, because it has the cause.
const BYTES_MAX: usize = 2048;
/// Limit for the text in a reason.
const CHARS_MAX: usize = 300;
/// The process has exited, so its pipe only has to be drained.
const DEADLINE: Duration = Duration::from_millis(500);

/// The latest standard error output of one process.
#[derive(Debug, Clone, Default)]
pub struct StderrTail(Arc<Mutex<Vec<u8>>>);

impl StderrTail {
    /// Reads until the process ends.
    pub async fn listen(self, stderr: OwnedFd) {
        let nonblocking = rustix::fs::OFlags::NONBLOCK;
        if rustix::fs::fcntl_setfl(&stderr, nonblocking).is_err() {
            return;
        }
        let Ok(mut pipe) = pipe::Receiver::from_owned_fd(stderr) else {
            return;
        };
        let mut chunk = [0; 512];
        while let Ok(count @ 1..) = pipe.read(&mut chunk).await {
            let mut buffer = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            buffer.extend_from_slice(&chunk[..count]);
            let surplus = buffer.len().saturating_sub(BYTES_MAX);
            buffer.drain(..surplus);
        }
    }

    /// Returns the output as one printable line, which is empty if there was none.
    pub fn text(&self) -> String {
        printable(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Reads the standard error of a process that has exited.
pub async fn last(stderr: OwnedFd) -> String {
    let stderr_tail = StderrTail::default();
    // Output that arrives later is dropped.
    let _ = tokio::time::timeout(DEADLINE, stderr_tail.clone().listen(stderr)).await;
    stderr_tail.text()
}

/// QEMU's messages may contain text from the guest, so reduce them to one line of ASCII.
fn printable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let words: Vec<&str> = text.split_whitespace().collect();
    let plain = |c: char| match c {
        ' '..='~' => c,
        _ => '?',
    };
    words.join(" ").chars().map(plain).take(CHARS_MAX).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn messages_become_one_printable_line() {
        let text = printable("qemu: \x1b[31mbad\x07\n \u{202e}thing\n".as_bytes());
        assert_eq!(text, "qemu: ?[31mbad? ?thing");
        assert_eq!(printable(&[b'x'; 1000]).len(), CHARS_MAX);
    }
}
