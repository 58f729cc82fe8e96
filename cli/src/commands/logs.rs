//! `logs`: prints the guest's serial log, with terminal escape sequences removed.

mod follow;
pub mod plain;

use nube_client::error::Result;
use nube_proto::v1::ReadSerialLogRequest;
use nube_proto::v1::instance_service_client::InstanceServiceClient;

use super::App;
use crate::commands::instance::args::Logs;
use crate::output;

pub async fn run(app: &App, args: Logs) -> Result<()> {
    let client = app.client()?;
    if args.follow {
        return follow::run(&client, args).await;
    }
    let bytes = read(&client, &args.instance, args.bytes).await?;
    if bytes.is_empty() {
        eprintln!("the serial log is empty so far");
        return Ok(());
    }
    if args.raw {
        return output::print_bytes(&bytes);
    }
    output::print(&plain::plain(&bytes))
}

/// The newest bytes of the serial log.
pub async fn read(client: &nube_client::Client, instance: &str, bytes_max: u64) -> Result<Vec<u8>> {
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
    client.call("logs", read).await
}
