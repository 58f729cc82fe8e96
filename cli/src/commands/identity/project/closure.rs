//! `project delete --with-contents`.

use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_present::resource::cluster::operation::is_running;
use nube_present::resource::identity::project::holding;
use nube_present::text::escape;
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON};
use nube_proto::v1::{
    CloseProjectRequest, GetProjectContentsRequest, OperationState, OperationStep, WhoAmIRequest,
};

use super::args::Delete;
use crate::commands::App;
use crate::commands::cluster::operation::follow_all;
use crate::confirm;

pub async fn run(app: &App, client: &Client, args: Delete) -> Result<()> {
    let in_project = client.in_project(Some(&args.name))?;
    let name = in_project
        .call("delete project", WhoAmIRequest {})
        .await?
        .project_name;
    let contents = in_project
        .call("delete project", GetProjectContentsRequest {})
        .await?;
    let mut request = CloseProjectRequest {
        request_id: DRY_RUN_ID.to_owned(),
        name: name.clone(),
        protected_instances: args.protected,
    };
    // A dry run shows refusals and warnings before the user is asked to confirm.
    match in_project.call("delete project", request.clone()).await {
        Err(error) if error.reason() == "PROTECTED" => {
            let flags = contents.protected_instances.join(" --protected ");
            return Err(error.hint(format!("to delete it too, add --protected {flags}")));
        }
        Err(error) if error.reason() != DRY_RUN_REASON => return Err(error),
        _ => {}
    }
    let mut loss = vec![format!("project {name}")];
    loss.extend(contents.holdings.iter().map(holding));
    confirm::ask(args.confirm, &loss.join("; "), &name)?;

    request.request_id = client.request_id();
    let mut operation = in_project.call("delete project", request).await?;
    match follow_all(&in_project, std::slice::from_mut(&mut operation), args.wait).await {
        // The last step deletes the project that the polls go to, and perhaps the caller's credentials.
        Err(error) if error.is_unauthenticated() || error.exit() == Exit::NotFound => {
            operation.set_state(OperationState::Succeeded);
            operation.set_step(OperationStep::Unspecified);
            operation.done_resources = operation.total_resources;
        }
        other => other?,
    }
    let name = escape(&name);
    app.output
        .message(&operation, |_| match is_running(&operation) {
            true => format!("deleting project {name} as operation {}\n", operation.id),
            false => format!("deleted project {name}; its usage and its invoices stay\n"),
        })
}
