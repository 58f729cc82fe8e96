//! The fingerprint of a run: a hash of all events. Equal seeds must give equal hashes, even in
//! another process (A4). Optionally prints the events.

use std::collections::VecDeque;

/// Number of faults and notable events kept for a failure report.
const NEWEST_MAX: usize = 6;

pub struct Trace {
    hasher: blake3::Hasher,
    events: u64,
    tell: bool,
    newest: VecDeque<(u64, &'static str, u64)>,
}

impl Trace {
    /// With `tell`, every event is printed.
    pub fn new(tell: bool) -> Self {
        Self {
            hasher: blake3::Hasher::new(),
            events: 0,
            tell,
            newest: VecDeque::new(),
        }
    }

    pub fn remember(&mut self, now_ms: u64, what: &'static str, a: u64) {
        if self.newest.len() == NEWEST_MAX {
            self.newest.pop_front();
        }
        self.newest.push_back((now_ms, what, a));
    }

    /// The last remembered events in order: time, name and subject.
    pub fn newest(&self) -> impl Iterator<Item = (u64, &'static str, u64)> + '_ {
        self.newest.iter().copied()
    }

    /// Adds an event to the hash.
    pub fn note(&mut self, now_ms: u64, what: &str, a: u64, b: u64) {
        self.events += 1;
        self.hasher.update(what.as_bytes());
        for number in [now_ms, a, b] {
            self.hasher.update(&number.to_le_bytes());
        }
        if self.tell {
            eprintln!("{now_ms:>8} {what} {a} {b}");
        }
    }

    /// Prints details of an event. They are not part of the hash.
    pub fn print_detail(&self, text: impl FnOnce() -> String) {
        if self.tell {
            eprintln!("         | {}", text());
        }
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    pub fn hash(&self) -> String {
        self.hasher.finalize().to_hex().to_string()
    }
}
