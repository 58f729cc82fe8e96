//! Serves a container's terminal, control socket and serial socket from one thread with `poll`.
//!
//! Output goes to the log first and then to the connected client. A slow client blocks the
//! container's output, as on a serial line. Without a client, the log takes what fits.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::Descriptors;
use super::control::{self, LINE_BYTES_MAX, Order};
use super::view::View;

const CHUNK_BYTES: usize = 4096;

/// A socket with one client at a time, as QEMU's are.
struct Endpoint {
    listener: UnixListener,
    client: Option<UnixStream>,
}

impl Endpoint {
    /// # Safety
    /// The number must be that of an open socket that nothing else owns.
    unsafe fn from_raw_fd(number: RawFd) -> io::Result<Self> {
        // SAFETY: as the caller promises.
        let listener = unsafe { UnixListener::from_raw_fd(number) };
        listener.set_nonblocking(true)?;
        let client = None;
        Ok(Self { listener, client })
    }

    /// The descriptor to poll.
    fn file(&self) -> BorrowedFd<'_> {
        match &self.client {
            Some(client) => client.as_fd(),
            None => self.listener.as_fd(),
        }
    }

    /// Accepts a client, or reads from the connected one.
    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let Some(client) = &mut self.client else {
            if let Ok((client, _)) = self.listener.accept()
                && client.set_nonblocking(true).is_ok()
            {
                self.client = Some(client);
            }
            return 0;
        };
        match client.read(buffer) {
            Ok(count @ 1..) => count,
            Err(error) if is_transient(&error) => 0,
            Ok(_) | Err(_) => {
                self.client = None;
                0
            }
        }
    }

    /// Returns how many bytes were written. Without a client, all are discarded.
    fn write(&mut self, bytes: &[u8]) -> usize {
        let Some(client) = &mut self.client else {
            return bytes.len();
        };
        match client.write(bytes) {
            Ok(count) => count,
            Err(error) if is_transient(&error) => 0,
            Err(_) => {
                self.client = None;
                bytes.len()
            }
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// The master side of the container's terminal.
struct Terminal {
    master: File,
    /// Keeps the terminal from hanging up while no process in the container has it open.
    _slave: OwnedFd,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The watched process has exited.
    Ended,
    /// The agent sent a command.
    Command(Order),
}

pub struct Console {
    control: Endpoint,
    /// Bytes from the control socket that have not been handled as commands yet.
    control_input: Vec<u8>,
    serial: Endpoint,
    log: File,
    terminal: Option<Terminal>,
    /// Output that the client has not read yet.
    pending_output: Vec<u8>,
    /// Input that the container has not read yet.
    pending_input: Vec<u8>,
}

impl Console {
    /// # Safety
    /// The three descriptors must be open and owned by nothing else.
    pub unsafe fn from_descriptors(files: &Descriptors) -> io::Result<Self> {
        // SAFETY: as the caller promises.
        let (control, serial, log) = unsafe {
            let log = File::from_raw_fd(files.serial_log);
            (
                Endpoint::from_raw_fd(files.control)?,
                Endpoint::from_raw_fd(files.serial)?,
                log,
            )
        };
        Ok(Self {
            control,
            control_input: Vec::new(),
            serial,
            log,
            terminal: None,
            pending_output: Vec::new(),
            pending_input: Vec::new(),
        })
    }

    /// Attaches the terminal of a newly started container.
    pub fn attach(&mut self, master: OwnedFd) -> io::Result<()> {
        let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
        // SAFETY: takes flags and gives a descriptor, or fails.
        let slave = unsafe {
            match libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) {
                -1 => return Err(io::Error::last_os_error()),
                number => OwnedFd::from_raw_fd(number),
            }
        };
        rustix::fs::fcntl_setfl(&master, rustix::fs::OFlags::NONBLOCK)?;
        self.terminal = Some(Terminal {
            master: master.into(),
            _slave: slave,
        });
        Ok(())
    }

    /// Sends a QMP event to the agent, if it is connected.
    pub fn send_event(&mut self, text: &str) {
        self.control.write(text.as_bytes());
    }

    /// Serves the terminal, the sockets and the `/proc` view until an event occurs.
    pub fn wait(&mut self, process: &OwnedFd, view: &mut View) -> io::Result<Event> {
        loop {
            if let Some(order) = self.next_order() {
                return Ok(Event::Command(order));
            }
            let ready = self.ready(process, view)?;
            if ready.process {
                // Log the final output, even if the client is not reading.
                self.pending_output.clear();
                while self.forward_output() > 0 {
                    self.pending_output.clear();
                }
                return Ok(Event::Ended);
            }
            if ready.view {
                view.answer()?;
            }
            if ready.terminal {
                self.forward_output();
                self.write_input();
            }
            if ready.serial {
                self.flush();
                self.read_input();
            }
            if ready.control {
                self.read_control();
            }
        }
    }

    /// Blocks until a descriptor is ready, and returns which ones are.
    fn ready(&self, process: &OwnedFd, view: &View) -> io::Result<Ready> {
        let when = |wanted, flag| if wanted { flag } else { PollFlags::empty() };
        // The terminal is not read while the client has output pending, which slows the container.
        let client_writable = when(!self.pending_output.is_empty(), PollFlags::OUT);
        let terminal_readable = when(self.pending_output.is_empty(), PollFlags::IN);
        let terminal_writable = when(!self.pending_input.is_empty(), PollFlags::OUT);
        let mut files = vec![
            PollFd::new(process, PollFlags::IN),
            PollFd::from_borrowed_fd(self.control.file(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.serial.file(), PollFlags::IN | client_writable),
            PollFd::new(view, PollFlags::IN),
        ];
        if let Some(terminal) = &self.terminal {
            files.push(PollFd::new(
                &terminal.master,
                terminal_readable | terminal_writable,
            ));
        }
        loop {
            match poll(&mut files, None) {
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
                Ok(_) => break,
            }
        }
        let is_ready = |at: usize| files.get(at).is_some_and(|file| !file.revents().is_empty());
        Ok(Ready {
            process: is_ready(0),
            control: is_ready(1),
            serial: is_ready(2),
            view: is_ready(3),
            terminal: is_ready(4),
        })
    }

    /// Copies output to the log and the client. Returns the number of bytes.
    fn forward_output(&mut self) -> usize {
        let Some(terminal) = &mut self.terminal else {
            return 0;
        };
        if !self.pending_output.is_empty() {
            return 0;
        }
        let mut chunk = [0; CHUNK_BYTES];
        let count = terminal.master.read(&mut chunk).unwrap_or(0);
        // A full log drops the newest output, and its reader marks the gap.
        let _ = self.log.write(&chunk[..count]);
        let taken = self.serial.write(&chunk[..count]);
        self.pending_output.extend_from_slice(&chunk[taken..count]);
        count
    }

    /// Sends the client as much of the pending output as it accepts.
    fn flush(&mut self) {
        let taken = self.serial.write(&self.pending_output);
        self.pending_output.drain(..taken);
    }

    /// Reads the client's input, and passes it on to the terminal.
    fn read_input(&mut self) {
        let mut chunk = [0; CHUNK_BYTES];
        let count = self.serial.read(&mut chunk);
        self.pending_input.extend_from_slice(&chunk[..count]);
        // As on any terminal, excess input is lost if the program does not read.
        self.pending_input.truncate(CHUNK_BYTES);
        self.write_input();
    }

    fn write_input(&mut self) {
        if let Some(terminal) = &mut self.terminal
            && !self.pending_input.is_empty()
        {
            let taken = terminal.master.write(&self.pending_input).unwrap_or(0);
            self.pending_input.drain(..taken);
        }
    }

    fn read_control(&mut self) {
        let mut chunk = [0; CHUNK_BYTES];
        let count = self.control.read(&mut chunk);
        self.control_input.extend_from_slice(&chunk[..count]);
        if self.control.client.is_none() || self.control_input.len() > LINE_BYTES_MAX {
            self.control_input.clear();
        }
    }

    /// Answers QMP commands up to the first that requires an action.
    fn next_order(&mut self) -> Option<Order> {
        while let Some(end) = self.control_input.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.control_input.drain(..=end).collect();
            let (answer, order) = control::answer(&line);
            self.control.write(answer.as_bytes());
            if order.is_some() {
                return order;
            }
        }
        None
    }
}

struct Ready {
    process: bool,
    control: bool,
    serial: bool,
    view: bool,
    terminal: bool,
}
