//! `login`: turns a credentials file, or a login in the browser, into the current context.

mod browser;

use std::path::PathBuf;

use clap::Args;
use nube_client::error::{Context, Error, Exit, Result};
use nube_os::durable;
use nube_present::text::escape;

use super::whoami;
use crate::args::Global;
use crate::commands::App;
use crate::config::credentials_file::CredentialsFile;
use crate::config::{Contexts, LOCAL, check_context_name};
use crate::files;
use crate::output::progress::warn;

/// Log in through the browser, or with a file from `cloudctl project onboard`.
///
/// Checks the credentials with the cluster, and saves them as the current context. The file is not
/// needed afterwards. A login through the browser lasts 30 days.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl login https://cloud.example.com
  cloudctl login acme.toml")]
pub struct Login {
    /// The console's https URL, or the credentials file; `-` is standard input.
    pub file: PathBuf,
    /// Name of the context. Default: the project's name.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Replace a context of this name that is for another cluster or project.
    #[arg(long)]
    pub replace: bool,

    /// For a URL: trust this certificate authority instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,

    /// For a URL: do not open a browser.
    #[arg(long)]
    pub no_open: bool,
}

/// Derives a context's name from a project's, and avoids the reserved name `local`.
fn context_name(project: &str) -> String {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    match project
        .chars()
        .map(plain)
        .collect::<String>()
        .trim_matches('-')
    {
        LOCAL => "local-project".to_owned(),
        name => name.to_owned(),
    }
}

pub async fn run(app: &App, args: Login) -> Result<()> {
    let file = match args
        .file
        .to_str()
        .and_then(|text| text.strip_prefix("https://"))
    {
        Some(address) => browser::credentials(address, args.ca.as_deref(), !args.no_open).await?,
        None => CredentialsFile::read(&args.file)?,
    };
    let name = args.name.unwrap_or_else(|| context_name(&file.project));
    check_context_name(&name).map_err(|rule| Error::usage(format!("--name `{name}`: {rule}")))?;
    let path = Contexts::path(&|name| std::env::var_os(name))?;
    let dir = path.parent().unwrap_or(&path);
    let ca = dir.join(format!("{name}.ca.pem"));
    let profile = file
        .profile(&ca)
        .validate(&format!("`{}`", args.file.display()), dir)?;
    let mut contexts = Contexts::read(&path)?;
    let is_other = contexts.contexts.get(&name).is_some_and(|existing| {
        existing.project != profile.project
            || !files::read_text(&existing.ca)
                .is_ok_and(|ca| nube_tls::ca::is_same_cluster(&ca, &file.ca))
    });
    if is_other && !args.replace {
        let text = format!("context `{name}` is for another cluster or project");
        return Err(Error::new(Exit::Conflict, text).hint("--name NAME, or --replace"));
    }
    files::private_dir(dir)?;
    let global = Global {
        project: None,
        ..app.global.clone()
    };
    let client = crate::client::with(&global, dir, &profile, file.ca.clone())?;
    let me = whoami::get(&client).await?;
    durable::replace(&ca, file.ca.as_bytes(), durable::PUBLIC)
        .context(format!("`{}`", ca.display()))?;
    contexts.contexts.insert(name.clone(), profile);
    contexts.current = Some(name.clone());
    contexts.write(&path)?;
    if app.locations()?.context.as_ref() != Some(&name) {
        warn("a flag or environment variable selects another cluster than this context");
    }
    let actor = escape(&me.actor);
    let project = escape(&me.project_name);
    app.output.message(&me, |_| {
        format!("logged in to project {project} as {actor}; the current context is {name}\n")
    })
}

pub async fn log_out(app: &App, client: &nube_client::Client) -> Result<()> {
    let request = nube_proto::v1::EndSessionRequest {
        request_id: client.request_id(),
    };
    let done = client.call("log out", request).await?;
    app.output.message(&done, |_| "logged out".to_owned())
}
