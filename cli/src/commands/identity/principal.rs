//! The `principal` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_proto::v1::{
    AccessRole, CreatePrincipalRequest, DeletePrincipalRequest, GetPrincipalRequest,
    ListPrincipalsRequest, PrincipalKind, SetRoleRequest,
};

use self::args::{Principal as Verb, Role};
use crate::commands::App;
use crate::config::named;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let principal = match verb {
        Verb::Create { name, service } => {
            let kind = match service {
                true => PrincipalKind::Service,
                false => PrincipalKind::User,
            };
            let request = CreatePrincipalRequest {
                request_id: client.request_id(),
                name,
                kind: kind as i32,
            };
            client.call("create principal", request).await?
        }
        Verb::List => {
            let request = ListPrincipalsRequest::default();
            let response = client.all("list principals", request).await?;
            return app.output.list(&response, &response.principals);
        }
        Verb::Show { name } => {
            let request = GetPrincipalRequest { principal: name };
            client.call("show principal", request).await?
        }
        Verb::Role {
            name,
            role,
            cluster,
        } => {
            let request = SetRoleRequest {
                request_id: client.request_id(),
                principal: name,
                project: scope(app, &client, cluster).await?,
                role: access_role(role) as i32,
            };
            client.call("set role", request).await?
        }
        Verb::Delete { name } => {
            let request = DeletePrincipalRequest {
                request_id: client.request_id(),
                principal: name.clone(),
            };
            let done = client.call("delete principal", request).await?;
            let text = format!("deleted {name}; its access keys are refused from now on");
            return app.output.line(&done, &text);
        }
    };
    app.output.details(&principal)
}

/// The scope of a role or key: --project, else the context's project, else the caller's own. Empty
/// means the cluster, and only --cluster selects it.
pub async fn scope(app: &App, client: &Client, cluster: bool) -> Result<String> {
    if cluster {
        return Ok(String::new());
    }
    let configured = app.locations()?.read()?.project;
    if let Some(project) = named(&app.global.project).or(named(&configured)) {
        return Ok(project.to_owned());
    }
    let me = super::whoami::get(client).await?;
    match me.project_id.as_str() {
        "" => Err(Error::usage("you have no default project").hint("--project NAME, or --cluster")),
        project => Ok(project.to_owned()),
    }
}

fn access_role(role: Role) -> AccessRole {
    match role {
        Role::Viewer => AccessRole::Viewer,
        Role::Member => AccessRole::Member,
        Role::Operator => AccessRole::Operator,
        Role::Admin => AccessRole::Admin,
        Role::None => AccessRole::Unspecified,
    }
}

#[cfg(test)]
mod test {
    use nube_proto::v1::{Principal, RoleBinding};

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

    fn sample(name: &str, roles: &[(&str, &str, AccessRole)]) -> Principal {
        let binding = |(id, name, role): &(&str, &str, AccessRole)| RoleBinding {
            project_id: (*id).into(),
            project_name: (*name).into(),
            role: *role as i32,
        };
        Principal {
            id: "u-0000000000000003".into(),
            name: name.into(),
            kind: PrincipalKind::User as i32,
            roles: roles.iter().map(binding).collect(),
            created_at_ms: 1_790_000_000_000,
            revision: 42,
            ..Default::default()
        }
    }

    #[test]
    fn principals_are_golden() {
        let alice = [
            ("p-2", "web", AccessRole::Admin),
            ("p-1", "shop", AccessRole::Member),
            ("", "", AccessRole::Operator),
        ];
        let mut robot = sample("ci", &[("p-2", "web", AccessRole::Member)]);
        robot.kind = PrincipalKind::Service as i32;
        let all = [sample("alice", &alice), robot, sample("new", &[])];
        let text =
            list(Style::default(), &all) + "\n" + &details(&all[0]) + "\n" + &details(&all[2]);
        crate::golden::check_narrow("principal", &text);
    }
}
