//! The error of every operation on the host.

use std::io;

use nube_types::InstanceId;

/// Why an operation of a driver failed.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// Something on the host failed.
    #[error("{step}: {cause}")]
    Host {
        /// The step that failed, for example `create tap`.
        step: &'static str,
        /// The cause. Operators see it, and it becomes the `reason` of the instance.
        cause: String,
    },
    /// The instance is not on this host.
    #[error("instance {0} is not on this host")]
    Absent(InstanceId),
}

impl DriverError {
    /// Wraps any error with the step that failed.
    pub fn host(step: &'static str, cause: impl std::fmt::Display) -> Self {
        Self::Host {
            step,
            cause: cause.to_string(),
        }
    }
}

pub(crate) fn fault(step: &'static str) -> impl Fn(io::Error) -> DriverError {
    move |error| DriverError::host(step, error)
}
