//! The `snapshot` commands.

pub mod args;

use std::time::Duration;

use nube_client::error::Result;
use nube_client::instance::COPY_ATTEMPT_MAX;
use nube_client::{Client, wait};
use nube_present::text::escape;
use nube_proto::v1::{
    CreateSnapshotRequest, DeleteSnapshotRequest, DesiredState, GetSnapshotRequest, Instance,
    InstanceState, ListSnapshotsRequest, RestoreSnapshotRequest, Snapshot,
};

use self::args::Snapshot as Verb;
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let snapshot = match verb {
        Verb::Create { name, from } => create(&client, name, from).await?,
        Verb::Restore {
            snapshot,
            wait,
            wait_timeout,
        } => {
            let restored = restore(&client, snapshot).await?;
            return report_restore(app, &client, restored, wait.then_some(wait_timeout)).await;
        }
        Verb::List(filter) => {
            let request = ListSnapshotsRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list snapshots", request).await?;
            return app.output.list(&response, &response.snapshots);
        }
        Verb::Show { snapshot } => {
            let request = GetSnapshotRequest { snapshot };
            client.call("show snapshot", request).await?
        }
        Verb::Delete { snapshot } => return delete(app, &client, snapshot).await,
    };
    app.output.details(&snapshot)
}

async fn create(client: &Client, name: String, instance: String) -> Result<Snapshot> {
    let request = CreateSnapshotRequest {
        request_id: client.request_id(),
        name,
        instance,
        incremental: true,
        ..Default::default()
    };
    client
        .slow(COPY_ATTEMPT_MAX)
        .call("create snapshot", request)
        .await
}

async fn restore(client: &Client, snapshot: String) -> Result<Instance> {
    let request = RestoreSnapshotRequest {
        request_id: client.request_id(),
        snapshot,
    };
    client
        .slow(COPY_ATTEMPT_MAX)
        .call("restore snapshot", request)
        .await
}

/// Reports the restored instance's state; with `wait`, after it is running again.
async fn report_restore(
    app: &App,
    client: &Client,
    instance: Instance,
    wait: Option<Duration>,
) -> Result<()> {
    let starts = instance.desired_state() == DesiredState::Running;
    let instance = match wait {
        Some(limit) if starts => {
            let running = wait::until(client, &instance, InstanceState::Running, |_| {});
            wait::limited(limit, instance.name.clone(), running).await?
        }
        _ => instance,
    };
    let name = escape(&instance.name);
    let text = match instance.state() {
        InstanceState::Running => format!("{name} runs with the restored disk\n"),
        _ if starts => format!("{name} starts with the restored disk\n"),
        _ => format!("{name} uses the restored disk at its next start\n"),
    };
    app.output.message(&instance, |_| text)
}

async fn delete(app: &App, client: &Client, snapshot: String) -> Result<()> {
    let text = format!("deleted {snapshot}");
    let request = DeleteSnapshotRequest {
        request_id: client.request_id(),
        snapshot,
    };
    let done = client.call("delete snapshot", request).await?;
    app.output.line(&done, &text)
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};
    use nube_proto::v1::{Blob, DiskUse};

    #[test]
    fn snapshots_are_golden() {
        let snapshot = Snapshot {
            id: "snap-00000000000000aa".into(),
            name: "before-upgrade".into(),
            instance_id: "i-0000000000000001".into(),
            instance_name: "web".into(),
            image_id: "img-00000000000000aa".into(),
            disk: Some(Blob {
                sha256: "ab".repeat(32),
                size_bytes: 180 << 20,
            }),
            virtual_size_bytes: 1 << 30,
            created_at_ms: 1_790_000_000_000,
            disk_use: DiskUse::AtRest.into(),
            ..Snapshot::default()
        };
        let mut orphan = snapshot.clone();
        orphan.instance_name.clear();
        orphan.disk_use = DiskUse::WrittenTo.into();
        let text = [
            list(Style::default(), &[snapshot.clone(), orphan.clone()]),
            details(&snapshot),
            details(&orphan),
        ];
        crate::golden::check_narrow("snapshot", &text.join("\n"));
    }
}
