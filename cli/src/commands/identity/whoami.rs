//! `whoami`: shows the caller's identity and roles.

use nube_client::Client;
use nube_client::error::Result;
use nube_present::resource::identity::project::parent_access;
use nube_present::text::role;
use nube_proto::v1::{AccessRole, WhoAmIRequest, WhoAmIResponse};

use crate::commands::App;
use crate::output::table::{Fields, lines};

pub async fn run(app: &App) -> Result<()> {
    let me = get(&app.client()?).await?;
    let locations = app.locations()?;
    let context = locations.context.as_deref().unwrap_or(crate::config::LOCAL);
    app.output.message(&me, |_| details(&me, context))
}

pub async fn get(client: &Client) -> Result<WhoAmIResponse> {
    client.call("whoami", WhoAmIRequest {}).await
}

fn details(me: &WhoAmIResponse, context: &str) -> String {
    let project = match (me.project_name.as_str(), me.project_id.as_str()) {
        ("", "") => "none".to_owned(),
        ("", id) => id.to_owned(),
        (name, id) => format!("{name} ({id})"),
    };
    let fields = Fields::new("you are", &me.actor)
        .with(
            "e-mail",
            me.person.as_ref().map_or("", |person| &person.email),
        )
        .with("context", context)
        .with("access key", &me.access_key_id)
        .with("project", project)
        .with("parent", parent_access(&me.parent_name))
        .with("project role", describe_role(me.project_role(), false))
        .with("cluster role", describe_role(me.cell_role(), true));
    lines(fields)
}

fn describe_role(access_role: AccessRole, cluster: bool) -> String {
    let meaning = match (access_role, cluster) {
        (AccessRole::Unspecified, _) => return "no role".to_owned(),
        (AccessRole::Assistant, _) => "helps with some classes; see `cloudctl class list`",
        (AccessRole::Viewer, _) => "reads everything",
        (AccessRole::Member, _) => "reads, creates, changes and deletes",
        (AccessRole::Operator, _) => "hosts, controllers, events; reads every project",
        (AccessRole::Admin, false) => "everything, also roles and access keys",
        (AccessRole::Admin, true) => "everything",
    };
    format!("{}: {meaning}", role(access_role))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn whoami_is_golden() {
        let member = WhoAmIResponse {
            actor: "user/alice".into(),
            access_key_id: "ak-00c0ffee00c0ffee".into(),
            project_id: "p-0000000000000007".into(),
            project_name: "web".into(),
            project_role: AccessRole::Member as i32,
            cell_role: 0,
            ..WhoAmIResponse::default()
        };
        let operator = WhoAmIResponse {
            actor: "operator/admin".into(),
            cell_role: AccessRole::Admin as i32,
            ..WhoAmIResponse::default()
        };
        let text = details(&member, "work") + "\n" + &details(&operator, "local");
        crate::golden::check_narrow("whoami", &text);
    }
}
