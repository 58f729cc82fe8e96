//! The `snapshot` commands.

pub mod args;

use std::time::Duration;

use nube_client::error::Result;
use nube_client::instance::COPY_ATTEMPT_MAX;
use nube_client::{Client, wait};
use nube_present::text::escape;
use nube_proto::v1::{
    CreateSnapshotRequest, DeleteSnapshotRequest, DesiredState, GetInstanceRequest,
    GetSnapshotRequest, Instance, InstanceState, ListSnapshotsRequest, ListSnapshotsResponse,
    RestoreSnapshotRequest, Snapshot,
};

use self::args::Snapshot as Verb;
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let snapshot = match verb {
        Verb::Create {
            name,
            from,
            lab,
            memory,
        } => {
            let request = CreateSnapshotRequest {
                request_id: client.request_id(),
                name,
                instance: from.unwrap_or_default(),
                lab: lab.unwrap_or_default(),
                memory,
                incremental: true,
                ..Default::default()
            };
            let created = client
                .slow(COPY_ATTEMPT_MAX)
                .call("create snapshot", request)
                .await?;
            if !created.lab_snapshot.is_empty() {
                return show_lab(app, &client, &created.lab_snapshot).await;
            }
            created
        }
        Verb::Restore {
            snapshot,
            boot,
            wait,
            wait_timeout,
        } => {
            let request = RestoreSnapshotRequest {
                request_id: client.request_id(),
                snapshot,
                boot,
            };
            return restore(app, &client, request, wait.then_some(wait_timeout)).await;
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
            let shown = get(&client, &snapshot).await?;
            // The name may be that of a lab's snapshot, for which the server returns one part.
            if shown.lab_snapshot == snapshot {
                return show_lab(app, &client, &snapshot).await;
            }
            shown
        }
        Verb::Delete { snapshot } => return delete(app, &client, snapshot).await,
    };
    app.output.details(&snapshot)
}

async fn get(client: &Client, snapshot: &str) -> Result<Snapshot> {
    let request = GetSnapshotRequest {
        snapshot: snapshot.to_owned(),
    };
    client.call("show snapshot", request).await
}

/// Lists the snapshots that make up the lab's snapshot with this name.
async fn parts(client: &Client, name: &str) -> Result<ListSnapshotsResponse> {
    let mut response = client
        .all("list snapshots", ListSnapshotsRequest::default())
        .await?;
    response
        .snapshots
        .retain(|snapshot| snapshot.lab_snapshot == name);
    response.snapshots.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(response)
}

async fn show_lab(app: &App, client: &Client, name: &str) -> Result<()> {
    let response = parts(client, name).await?;
    app.output.list(&response, &response.snapshots)
}

/// Restores the snapshot and reports each instance's state; with `wait`, after it is running again.
async fn restore(
    app: &App,
    client: &Client,
    request: RestoreSnapshotRequest,
    wait: Option<Duration>,
) -> Result<()> {
    let first = client
        .slow(COPY_ATTEMPT_MAX)
        .call("restore snapshot", request.clone())
        .await?;
    let snapshot = get(client, &request.snapshot).await?;
    let mut restored = Vec::new();
    if snapshot.lab_snapshot == request.snapshot {
        for part in parts(client, &request.snapshot).await?.snapshots {
            let lookup = GetInstanceRequest {
                instance: part.instance_id,
                ..Default::default()
            };
            restored.push((client.call("show instance", lookup).await?, part.memory));
        }
    } else {
        restored.push((first.clone(), snapshot.memory));
    }
    let mut text = String::new();
    // JSON and YAML show only the instance that the restore has returned, in its latest state.
    let mut latest = first;
    for (mut instance, memory) in restored {
        if let Some(limit) = wait.filter(|_| instance.desired_state() == DesiredState::Running) {
            let running = wait::until(client, &instance, InstanceState::Running, |_| {});
            instance = wait::limited(limit, instance.name.clone(), running).await?;
        }
        text += &describe_restored(&instance, memory.is_some() && !request.boot);
        if instance.id == latest.id {
            latest = instance;
        }
    }
    app.output.message(&latest, |_| text)
}

fn describe_restored(instance: &Instance, with_memory: bool) -> String {
    let name = escape(&instance.name);
    let restored = if with_memory {
        "the restored disk and memory"
    } else {
        "the restored disk"
    };
    match (instance.state(), instance.desired_state()) {
        (InstanceState::Running, _) => format!("{name} runs with {restored}\n"),
        (_, DesiredState::Running) => format!("{name} starts with {restored}\n"),
        _ => format!("{name} uses {restored} at its next start\n"),
    }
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
