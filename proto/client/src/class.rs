//! The calls that create and manage a class. Each takes a client in the parent project.

use std::time::Duration;

use nube_proto::v1::{
    ApplyClassRequest, Child, ClassChangeKind, ClassPlan, ClassSpec, CloseProjectRequest,
    GetProjectContentsRequest, ListChildrenRequest, Operation,
};

use crate::Client;
use crate::error::{Error, Result};
use crate::wait::Waiter;

/// One call launches several instances, so it may take longer than others.
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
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

/// Returns the names of the children that the plan deletes.
pub fn deletions(plan: &ClassPlan) -> Vec<String> {
    let deleted = plan
        .changes
        .iter()
        .filter(|change| change.kind() == ClassChangeKind::Delete);
    deleted.map(|change| change.project_name.clone()).collect()
}

/// Changes the class until it matches its roster, and calls `progress` with what is left after each
/// step. After an error, another call continues the work.
pub async fn apply(
    client: &Client,
    spec: &ClassSpec,
    confirmed_deletions: &[String],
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
            confirmed_deletions: confirmed_deletions.to_vec(),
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
