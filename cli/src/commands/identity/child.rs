//! The `child` commands.

pub mod args;

use jiff::tz::TimeZone;
use nube_client::error::{Error, Result};
use nube_client::{Client, class};
use nube_present::resource::identity::child::spreadsheet;
use nube_present::view::{List, View};
use nube_proto::v1::{
    AllowChildrenRequest, Child, ChildLimits, ChildQuota, CreateChildRequest, ListChildrenResponse,
    UpdateChildRequest,
};

use self::args::{Child as Verb, Settings};
use crate::commands::App;
use crate::output::now_ms;
use crate::output::table::{self, Fields, Heading, Style};

pub async fn run(app: &App, client: &Client, verb: Verb) -> Result<()> {
    match verb {
        Verb::Allow {
            children,
            invitations,
        } => {
            let request = AllowChildrenRequest {
                request_id: client.request_id(),
                children_max: children,
                invitations_max: invitations,
            };
            app.output
                .details(&client.call("allow children", request).await?)
        }
        Verb::Create { name, settings } => {
            let request = CreateChildRequest {
                request_id: client.request_id(),
                name,
                quota: Some(settings.quota()),
                limits: Some(settings.limits(&TimeZone::UTC)?),
            };
            app.output
                .details(&client.call("create child", request).await?)
        }
        Verb::List => print(app, class::children(client, "").await?, by_project),
        Verb::Update { child, settings } => {
            require_change(&settings)?;
            let limits = settings.limits(&TimeZone::UTC)?;
            app.output
                .details(&update(client, &child, settings.quota(), limits).await?)
        }
    }
}

/// Leads each row with the project's name, which the other `child` commands take.
fn by_project(style: Style, children: &[Child]) -> String {
    let rows =
        children
            .iter()
            .zip(List::new(children, now_ms()).rows)
            .map(|(child, mut columns)| {
                let mut row = Fields::new("NAME", &child.project_name)
                    .with(Heading::new("CLASS").if_used(), &child.class_name);
                row.0.extend(
                    columns
                        .take(&["SERVER", "SPENT", "LIMIT", "STATE", "ENDS"])
                        .0,
                );
                row
            });
    table::render_rows(style, rows.collect(), Child::NONE)
}

/// Prints children in any format, including CSV.
pub fn print(app: &App, children: Vec<Child>, table: fn(Style, &[Child]) -> String) -> Result<()> {
    let response = ListChildrenResponse {
        children,
        ..ListChildrenResponse::default()
    };
    let children = &response.children;
    app.output.spreadsheet(
        &response,
        || spreadsheet(children),
        |style| table(style, children),
    )
}

/// Fails if the user has given no limit or quota to change.
pub fn require_change(settings: &Settings) -> Result<()> {
    if *settings == Settings::default() {
        return Err(
            Error::usage("nothing to change").hint("give an option such as --limit or --ends")
        );
    }
    Ok(())
}

pub async fn update(
    client: &Client,
    child: &str,
    quota: ChildQuota,
    limits: ChildLimits,
) -> Result<Child> {
    let request = UpdateChildRequest {
        request_id: client.request_id(),
        child: child.to_owned(),
        quota: Some(quota),
        limits: Some(limits),
    };
    client.call("update child", request).await
}
