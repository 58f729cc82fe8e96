//! Validates the health check of a load balancer.

use nube_proto::v1;
use nube_state::network::load_balancer::{HealthCheck, Listener};
use tonic::Status;

use crate::wire::{field, status};

const INTERVAL_SECONDS_MAX: u32 = 300;
const THRESHOLD_MAX: u32 = 10;
const THRESHOLD_DEFAULT: u8 = 2;
const INTERVAL_SECONDS_DEFAULT: u32 = 1;
const PATH_BYTES_MAX: usize = 255;
const TIMEOUT_SECONDS_MAX: u32 = 120;
const TIMEOUT_SECONDS_DEFAULT: u32 = 5;

/// The fields of a health check that a request has set.
pub(super) struct HealthChange {
    pub port: Option<u16>,
    pub interval_ms: Option<u32>,
    pub threshold: Option<u8>,
    pub timeout_s: Option<u8>,
    pub unhealthy_threshold: Option<u8>,
}

/// Validates the fields of a health check. A zero counts as not set.
pub(super) fn health_change(message: Option<&v1::HealthCheck>) -> Result<HealthChange, Status> {
    let message = message.copied().unwrap_or_default();
    let bounded = |field: &str, value: u32, default: u32, max: u32| match value {
        0 => Ok(None),
        value if value <= max => Ok(Some(value)),
        _ => Err(status::invalid(
            field,
            format!("1 to {max}, or 0 for {default}"),
        )),
    };
    let port = (message.port != 0)
        .then(|| field::port("health_check.port", message.port))
        .transpose()?;
    let seconds = bounded(
        "health_check.interval_seconds",
        message.interval_seconds,
        INTERVAL_SECONDS_DEFAULT,
        INTERVAL_SECONDS_MAX,
    )?;
    let threshold = bounded(
        "health_check.threshold",
        message.threshold,
        THRESHOLD_DEFAULT.into(),
        THRESHOLD_MAX,
    )?;
    let timeout = bounded(
        "health_check.timeout_seconds",
        message.timeout_seconds,
        TIMEOUT_SECONDS_DEFAULT,
        TIMEOUT_SECONDS_MAX,
    )?;
    let unhealthy_threshold = bounded(
        "health_check.unhealthy_threshold",
        message.unhealthy_threshold,
        threshold.unwrap_or(THRESHOLD_DEFAULT.into()),
        THRESHOLD_MAX,
    )?;
    Ok(HealthChange {
        timeout_s: timeout.and_then(|seconds| seconds.try_into().ok()),
        unhealthy_threshold: unhealthy_threshold.and_then(|count| count.try_into().ok()),
        port,
        interval_ms: seconds.map(|seconds| seconds * 1_000),
        threshold: threshold.and_then(|count| count.try_into().ok()),
    })
}

/// Validates a health check, and fills in defaults. The default port is the first target port.
pub(super) fn health_check(
    message: Option<&v1::HealthCheck>,
    listeners: &[Listener],
) -> Result<HealthCheck, Status> {
    let change = health_change(message)?;
    let first_port = listeners.first().map_or(1, |first| first.target_port);
    Ok(HealthCheck {
        port: change.port.unwrap_or(first_port),
        interval_ms: change
            .interval_ms
            .unwrap_or(INTERVAL_SECONDS_DEFAULT * 1_000),
        threshold: change.threshold.unwrap_or(THRESHOLD_DEFAULT),
    })
}

/// Validates a path, and adds a missing leading slash. The path becomes part of a request line, so it
/// must have no spaces or control characters.
pub(super) fn health_path(text: &str) -> Result<String, Status> {
    let path = field::printable("health_path", text.trim(), PATH_BYTES_MAX)?;
    if path.contains("://") || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        let rule = format!(
            "`{path}` is not a path such as /health; leave out the host, and write a space as %20"
        );
        return Err(status::invalid("health_path", rule));
    }
    Ok(if path.is_empty() || path.starts_with('/') {
        path
    } else {
        format!("/{path}")
    })
}

/// Parses the HTTP statuses that count as healthy into inclusive ranges.
pub(super) fn health_statuses(text: &str) -> Result<Vec<(u16, u16)>, Status> {
    nube_types::http_status::parse(text).map_err(|rule| {
        let quoted = format!("{text:.40}");
        status::invalid(
            "health_statuses",
            format!("`{}` is not {rule}", quoted.escape_debug()),
        )
    })
}
