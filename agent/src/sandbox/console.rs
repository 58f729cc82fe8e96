//! The serial port of a guest. Its output is always logged, and one client at a time
//! can type.
//!
//! ```text
//!                    ┌─► buffer (memfd, bounded) ─────┐
//!  guest ─► QEMU ────┤                                ├─► port ─► ring (1 MiB on disk)
//!                    └─► socket (while connected) ────┘            │ ▲
//!                          ▲                                       ▼ │ positions
//!                          └────── one console's keystrokes    followers, console
//! ```
//!
//! QEMU writes the guest's output to a memfd of fixed size (`buffer`), even while no agent runs.
//! `pump` copies the output into the ring file. The console and the log's followers read the ring
//! at their own speed. A slow reader skips a part and gets a notice; it delays neither the guest
//! nor the log.

pub mod buffer;
pub mod port;
pub mod pump;
pub mod ring;

use std::pin::Pin;

use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

/// Why a console session is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsoleEnd {
    /// Another client has it now.
    TakenOver,
    /// The QEMU process ended.
    Stopped,
    /// The guest was removed.
    Removed,
}

/// One client's connection to a guest's serial console.
pub struct Console {
    /// What the guest prints from now on. A reader that is too slow misses a part, and
    /// the stream says so.
    pub output: BoxStream<'static, Bytes>,
    /// Keystrokes for the guest. Sending waits while the guest does not read. Dropping
    /// this ends only the input.
    pub input: mpsc::Sender<Bytes>,
    /// Resolves when the connection ends. Dropping it frees the console for others.
    pub ended: Pin<Box<dyn Future<Output = ConsoleEnd> + Send>>,
}
