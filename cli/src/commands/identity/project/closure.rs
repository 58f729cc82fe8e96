//! `project delete --with-contents`.

use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_present::resource::cluster::operation::is_running;
use nube_present::resource::identity::project::holding;
use nube_present::text::{escape, shell_word};
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON};
use nube_proto::v1::{
    AccessRole, CloseProjectRequest, GetProjectContentsRequest, ListAccessKeysRequest, Operation,
    OperationState, OperationStep, WhoAmIRequest, WhoAmIResponse,
};

use super::args::Delete;
use crate::commands::App;
use crate::commands::cluster::operation::follow_all;
use crate::confirm;
use crate::output::now_ms;
use crate::output::progress::warn;

pub async fn run(app: &App, client: &Client, args: Delete) -> Result<()> {
    let in_project = client.in_project(Some(&args.name))?;
    let caller = in_project.call("delete project", WhoAmIRequest {}).await?;
    let name = caller.project_name.clone();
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

    let key_expiry_ms = key_expiry_ms(&in_project, &caller).await?;
    request.request_id = client.request_id();
    let mut operation = in_project.call("delete project", request).await?;
    match follow_all(&in_project, std::slice::from_mut(&mut operation), args.wait).await {
        // The last step deletes the project that the polls go to, and perhaps the caller's credentials.
        Err(error) if error.exit() == Exit::NotFound => mark_succeeded(&mut operation),
        Err(error) if error.is_unauthenticated() => {
            if !may_have_ended_with_project(&caller, key_expiry_ms, now_ms()) {
                return Err(error.hint(format!(
                    "the deletion continues; with valid credentials, run `cloudctl operation wait {} --project {}`",
                    operation.id,
                    shell_word(&name)
                )));
            }
            warn(
                "your credentials have ended, as they do with the project; if they ended for \
                 another reason, the deletion may still be running",
            );
            mark_succeeded(&mut operation);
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

fn mark_succeeded(operation: &mut Operation) {
    operation.set_state(OperationState::Succeeded);
    operation.set_step(OperationStep::Unspecified);
    operation.done_resources = operation.total_resources;
}

/// Returns when the caller's access key expires, if it has one that does.
async fn key_expiry_ms(client: &Client, caller: &WhoAmIResponse) -> Result<Option<u64>> {
    if caller.access_key_id.is_empty() {
        return Ok(None);
    }
    let request = ListAccessKeysRequest::default();
    let keys = client.all("delete project", request).await?.access_keys;
    let own = keys.iter().find(|key| key.id == caller.access_key_id);
    Ok(own.map(|key| key.expires_at_ms).filter(|at_ms| *at_ms > 0))
}

/// Returns whether the project's deletion can explain that the caller's credentials are refused now.
/// A controller does not reveal why it refuses them.
fn may_have_ended_with_project(
    caller: &WhoAmIResponse,
    key_expiry_ms: Option<u64>,
    now_ms: u64,
) -> bool {
    // A child is deleted with the credentials of its parent.
    let is_from_outside =
        caller.cell_role() != AccessRole::Unspecified || !caller.parent_name.is_empty();
    let person = caller.person.as_ref();
    let has_other_role = person.is_some_and(|person| person.roles.len() > 1);
    let has_expired = key_expiry_ms.is_some_and(|at_ms| at_ms <= now_ms);
    !(is_from_outside || has_other_role || has_expired)
}

#[cfg(test)]
mod test {
    use nube_proto::v1::{Principal, RoleBinding};

    use super::*;

    #[test]
    fn only_the_projects_own_unexpired_credentials_end_with_it() {
        let own = WhoAmIResponse::default();
        assert!(may_have_ended_with_project(&own, None, 5));
        assert!(may_have_ended_with_project(&own, Some(6), 5));
        assert!(!may_have_ended_with_project(&own, Some(5), 5));

        let edits: [fn(&mut WhoAmIResponse); 3] = [
            |caller| caller.set_cell_role(AccessRole::Admin),
            |caller| caller.parent_name = "school".to_owned(),
            |caller| {
                caller.person = Some(Principal {
                    roles: vec![RoleBinding::default(); 2],
                    ..Principal::default()
                });
            },
        ];
        for edit in edits {
            let mut caller = own.clone();
            edit(&mut caller);
            assert!(!may_have_ended_with_project(&caller, None, 5), "{caller:?}");
        }
    }
}
