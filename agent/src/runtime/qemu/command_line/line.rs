//! Collects QEMU's arguments.

use std::ffi::OsString;
use std::os::fd::RawFd;

use serde_json::Value;

/// QEMU's arguments, in the order in which they were added.
#[derive(Default)]
pub(super) struct Line(pub(super) Vec<OsString>);

impl Line {
    /// Adds an option without a value.
    pub(super) fn one(&mut self, option: &str) {
        self.0.push(option.into());
    }

    /// Adds an option and its value.
    pub(super) fn pair(&mut self, option: &str, value: impl Into<OsString>) {
        self.0.extend([option.into(), value.into()]);
    }

    /// Puts an inherited descriptor into a descriptor set.
    pub(super) fn fdset(&mut self, set: u32, number: RawFd) {
        self.pair("-add-fd", format!("set={set},fd={number}"));
    }

    pub(super) fn device(&mut self, device: &Value) {
        self.pair("-device", device.to_string());
    }

    pub(super) fn blockdev(&mut self, node: &Value) {
        self.pair("-blockdev", node.to_string());
    }
}
