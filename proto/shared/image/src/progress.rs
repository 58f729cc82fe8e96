//! Progress reporting for long operations.

use std::io::{self, Read};

pub trait Progress: Sync {
    /// Reports a finding or a finished step.
    fn print(&self, text: &str);
    /// Starts a step over `total` bytes (0 if unknown). It ends when the meter is dropped.
    fn meter(&self, what: &str, total: u64) -> Box<dyn Meter + '_>;
}

pub trait Meter: Sync {
    fn set(&self, bytes: u64);
}

/// Reports how much has been read through it.
pub(crate) struct Counted<'a, R> {
    inner: R,
    bytes: u64,
    meter: &'a dyn Meter,
}

impl<'a, R> Counted<'a, R> {
    pub fn new(inner: R, meter: &'a dyn Meter) -> Self {
        Self {
            inner,
            bytes: 0,
            meter,
        }
    }
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes += count as u64;
        self.meter.set(self.bytes);
        Ok(count)
    }
}

pub struct Silent;

impl Progress for Silent {
    fn print(&self, _: &str) {}

    fn meter(&self, _: &str, _: u64) -> Box<dyn Meter + '_> {
        Box::new(Self)
    }
}

impl Meter for Silent {
    fn set(&self, _: u64) {}
}
