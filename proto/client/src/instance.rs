//! Calls about one instance: its power and its serial log.

use std::time::Duration;

use nube_proto::rpc;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::{
    ChangeInstanceRequest, GetInstanceRequest, Instance, InstanceState, ReadSerialLogRequest,
};

use crate::Client;
use crate::error::Result;

/// A launch takes one log entry, but a new leader may have to be elected first.
pub const LAUNCH_ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// A clone, snapshot or restore responds only after the disk is copied.
pub const COPY_ATTEMPT_MAX: Duration = Duration::from_secs(3600);
/// The controller waits five seconds for the VM's host.
const BOOT_STATE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerAction {
    Start,
    Stop,
    Reboot,
    Delete,
}

impl PowerAction {
    pub fn verb(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Reboot => "reboot",
            Self::Delete => "delete",
        }
    }

    /// The state in which the action is complete.
    pub fn goal(self) -> InstanceState {
        match self {
            Self::Start | Self::Reboot => InstanceState::Running,
            Self::Stop => InstanceState::Stopped,
            Self::Delete => InstanceState::Deleted,
        }
    }
}

/// The instance, with how far it has booted if it is a running VM.
pub async fn with_boot_state(client: &Client, instance: &str) -> Result<Instance> {
    let request = GetInstanceRequest {
        instance: instance.to_owned(),
        with_boot_state: true,
        ..GetInstanceRequest::default()
    };
    client.slow(BOOT_STATE_MAX).call("show", request).await
}

/// Requests a power action. It does not wait until the action is complete.
pub async fn ask(
    client: &Client,
    action: PowerAction,
    request: ChangeInstanceRequest,
) -> Result<Instance> {
    let verb = action.verb();
    match action {
        PowerAction::Start => client.call(verb, rpc::StartInstance(request)).await,
        PowerAction::Stop => client.call(verb, rpc::StopInstance(request)).await,
        PowerAction::Reboot => client.call(verb, rpc::RebootInstance(request)).await,
        PowerAction::Delete => client.call(verb, rpc::DeleteInstance(request)).await,
    }
}

/// The newest bytes of the serial log.
pub async fn serial_log(client: &Client, instance: &str, bytes_max: u64) -> Result<Vec<u8>> {
    let request = ReadSerialLogRequest {
        instance: instance.to_owned(),
        bytes_max,
        follow: false,
    };
    // Buffer the whole log within one attempt, so that a retry does not print anything twice.
    let read = |channel| {
        let request = request.clone();
        async move {
            let mut client = InstanceServiceClient::new(channel);
            let mut stream = client.read_serial_log(request).await?.into_inner();
            let mut bytes = Vec::new();
            while let Some(chunk) = stream.message().await? {
                bytes.extend_from_slice(&chunk.data);
                if bytes.len() as u64 > 2 * nube_types::limits::SERIAL_RING_BYTES {
                    return Err(tonic::Status::out_of_range("the log does not end"));
                }
            }
            Ok(tonic::Response::new(bytes))
        }
    };
    client.retry("logs", read).await
}
