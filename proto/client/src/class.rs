//! The calls that create and manage a class. Each takes a client in the parent project.

use std::time::Duration;

use futures::FutureExt;
use nube_proto::v1::image_service_client::ImageServiceClient;
use nube_proto::v1::upload_blob_request::Message as Part;
use nube_proto::v1::{
    ApplyClassRequest, Blob, Child, Class, ClassChange, ClassChangeKind, ClassPlan, ClassSpec,
    CloseProjectRequest, GetClassRequest, GetProjectContentsRequest, HandOutRequest,
    ListChildrenRequest, Operation, UploadBlobRequest,
};
use nube_types::limits::{CHUNK_BYTES, HANDOUT_BYTES_MAX};
use prost::bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::Client;
use crate::error::{Error, Result};
use crate::wait::Waiter;

/// One call launches several instances, so it may take longer than others.
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
/// The largest handout arrives in this time at 1 Mbit/s.
const UPLOAD_MAX: Duration = Duration::from_secs(10 * 60);
/// A plan that gets no shorter for this long is given up. It exceeds the time for which the
/// controller waits until deleted children have made room.
const STALL_MAX: Duration = Duration::from_secs(6 * 60);

/// Returns the children of a class, ordered by name. An empty name selects all children.
pub async fn children(client: &Client, class_name: &str) -> Result<Vec<Child>> {
    let request = ListChildrenRequest {
        class_name: class_name.to_owned(),
        ..ListChildrenRequest::default()
    };
    let mut children = client.all("list children", request).await?.children;
    children.sort_by(|left, right| left.project_name.cmp(&right.project_name));
    Ok(children)
}

pub async fn get(client: &Client, class_name: &str) -> Result<Class> {
    let request = GetClassRequest {
        class_name: class_name.to_owned(),
    };
    client.call("show class", request).await
}

/// Like [`get`], but returns an empty class if the controller is of 0.4.0, which lacks the call.
pub async fn get_or_empty(client: &Client, class_name: &str) -> Result<Class> {
    match get(client, class_name).await {
        Err(error) if error.is_unimplemented() => Ok(Class {
            name: class_name.to_owned(),
            ..Class::default()
        }),
        class => class,
    }
}

/// Uploads a tar archive, and hands it out as the request says.
pub async fn hand_out(client: &Client, request: HandOutRequest, archive: Vec<u8>) -> Result<Class> {
    let archive = Bytes::from(archive);
    let blob = Blob {
        sha256: format!("{:x}", Sha256::digest(&archive)),
        size_bytes: archive.len() as u64,
    };
    let send = |link| {
        let data = archive
            .chunks(CHUNK_BYTES)
            .map(|chunk| Part::Data(archive.slice_ref(chunk)));
        let parts = std::iter::once(Part::Blob(blob.clone())).chain(data);
        let requests = Vec::from_iter(parts.map(|part| UploadBlobRequest {
            message: Some(part),
        }));
        async move {
            ImageServiceClient::new(link)
                .upload_blob(futures::stream::iter(requests))
                .await
        }
        .boxed()
    };
    client.slow(UPLOAD_MAX).retry("hand out", send).await?;
    client
        .call(
            "hand out",
            HandOutRequest {
                archive: Some(blob),
                ..request
            },
        )
        .await
}

/// Returns the error for files whose archive exceeds the limit of a handout.
pub fn too_large_to_hand_out() -> Error {
    let text = format!(
        "a handout has at most {} MiB, when it is unpacked",
        HANDOUT_BYTES_MAX >> 20
    );
    Error::usage(text).hint("split it, or put it into the template")
}

/// Returns the names of the children that the plan deletes, at once or after their grace time.
pub fn deletions(plan: &ClassPlan) -> Vec<String> {
    names_of_leaving(plan, |_| true)
}

fn names_of_leaving(plan: &ClassPlan, is_wanted: fn(&ClassChange) -> bool) -> Vec<String> {
    let changes = plan.changes.iter();
    let leaving =
        changes.filter(|change| change.kind() == ClassChangeKind::Delete && is_wanted(change));
    leaving.map(|change| change.project_name.clone()).collect()
}

/// Changes the class until it matches its roster, and calls `progress` with what is left after each
/// step. After an error, another call continues the work.
pub async fn apply(
    client: &Client,
    spec: &ClassSpec,
    confirmed: &ClassPlan,
    mut progress: impl FnMut(&ClassPlan),
) -> Result<ClassPlan> {
    let client = client.slow(ATTEMPT_MAX);
    let mut fewest_left = usize::MAX;
    let mut waiter = Waiter::new(STALL_MAX);
    loop {
        let request = ApplyClassRequest {
            // Each step is a mutation of its own, so the client's fixed id cannot serve.
            request_id: uuid::Uuid::new_v4().to_string(),
            spec: Some(spec.clone()),
            confirmed_deletions: names_of_leaving(confirmed, |change| change.kept_until_ms == 0),
            confirmed_removals: names_of_leaving(confirmed, |change| change.kept_until_ms > 0),
        };
        let plan = client.call("create class", request).await?;
        progress(&plan);
        let Some(next) = plan.changes.first() else {
            return Ok(plan);
        };
        if plan.changes.len() < fewest_left {
            fewest_left = plan.changes.len();
            waiter = Waiter::new(STALL_MAX);
        } else if !waiter.again().await {
            let message = format!(
                "create class: no progress at {}: {}",
                next.project_name, next.description
            );
            return Err(Error::failed(message).hint("submit the same roster again to continue"));
        }
    }
}

/// Starts to delete a child with its contents. A student's delete protection does not prevent that.
pub async fn delete(client: &Client, child: &Child) -> Result<Operation> {
    let in_child = client.in_project(Some(&child.project_id))?;
    let contents = in_child
        .call("delete", GetProjectContentsRequest {})
        .await?;
    let request = CloseProjectRequest {
        request_id: client.request_id(),
        name: child.project_name.clone(),
        protected_instances: contents.protected_instances,
    };
    in_child.call("delete", request).await
}
