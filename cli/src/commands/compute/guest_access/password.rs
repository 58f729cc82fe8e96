//! `password`: the first login to Windows.

use clap::Args;
use nube_client::error::Result;
use nube_present::view::Fields;
use nube_proto::v1::GetPasswordRequest;

use crate::commands::App;
use crate::complete;
use crate::output::table::lines;

/// Show the generated password of a Windows VM.
///
/// cloudbase-init sets it at the first boot. A later change in the guest does not show here.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl password desktop")]
pub struct Password {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,
}

pub async fn run(app: &App, Password { instance }: Password) -> Result<()> {
    let login = app
        .client()?
        .call("password", GetPasswordRequest { instance })
        .await?;
    let fields = Fields::new("user", &login.user).with("password", &login.password);
    app.output.message(&login, |_| lines(fields))
}
