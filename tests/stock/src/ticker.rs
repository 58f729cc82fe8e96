//! Keeps an emulated host from sleeping through a lost timer interrupt.
//!
//! While a KVM guest runs in it, a host under QEMU 7.2's emulator occasionally gets no
//! timer interrupt, and stands still for minutes until another interrupt arrives.
//! A steady trickle of network packets bounds that stall.

use std::net::UdpSocket;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::Result;

const INTERVAL: Duration = Duration::from_millis(250);

/// Sends datagrams to a loopback port until it is dropped.
pub struct Ticker {
    _stop: mpsc::Sender<()>,
}

impl Ticker {
    pub fn start(port: u16) -> Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        let (stop, stopped) = mpsc::channel();
        thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The next datagram replaces a lost one.
                let _ = socket.send_to(&[0], ("127.0.0.1", port));
            }
        });
        Ok(Self { _stop: stop })
    }
}
