//! The `launch-template` commands.

use clap::Subcommand;
use nube_client::error::Result;
use nube_proto::v1::{
    DeleteLaunchTemplateRequest, ListLaunchTemplateVersionsRequest, ListLaunchTemplatesRequest,
};

use crate::commands::App;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the project's launch templates.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// List a template's versions. `-o json` has all their parameters.
    Show {
        /// Name or id.
        #[arg(add = complete::names("launch_template"))]
        launch_template: String,
    },
    /// Delete a template. Instances and scaling groups keep what they took from it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("launch_template"))]
        launch_template: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::List(filter) => {
            let request = ListLaunchTemplatesRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list launch templates", request).await?;
            app.output.list(&response, &response.launch_templates)
        }
        Verb::Show { launch_template } => {
            let request = ListLaunchTemplateVersionsRequest {
                launch_template,
                ..Default::default()
            };
            let response = client.all("show launch template", request).await?;
            app.output.list(&response, &response.versions)
        }
        Verb::Delete { launch_template } => {
            let text = format!("deleted launch template {launch_template}");
            let request = DeleteLaunchTemplateRequest {
                request_id: client.request_id(),
                launch_template,
            };
            let response = client.call("delete launch template", request).await?;
            app.output.line(&response, &text)
        }
    }
}
