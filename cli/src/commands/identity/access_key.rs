//! The `access-key` commands. A secret is printed or saved once and cannot be retrieved later.

use std::path::{Path, PathBuf};

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_present::text::{escape, shell_word};
use nube_present::view::View;
use nube_proto::v1::{
    AccessKey, AccessRole, ConfirmAccessKeyRequest, CreateAccessKeyRequest,
    CreateAccessKeyResponse, DeleteAccessKeyRequest, ListAccessKeysRequest, ListAccessKeysResponse,
    RotateAccessKeyRequest,
};

use super::principal;
use crate::commands::App;
use crate::commands::identity::principal::args::{AccessKey as Verb, CreateAccessKey, KeyRole};
use crate::config::Profile;
use crate::config::credentials_file::CredentialsFile;
use crate::files::Reserved;
use crate::output::progress::warn;
use crate::output::table::lines;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::Create(args) => create(app, &client, args).await,
        Verb::Rotate { access_key, save } => {
            let secret_file = save.map(Reserved::take).transpose()?;
            let request = RotateAccessKeyRequest {
                request_id: client.request_id(),
                access_key,
            };
            show(
                app,
                client.call("rotate access key", request).await?,
                secret_file,
            )
        }
        Verb::List => {
            let request = ListAccessKeysRequest::default();
            let response = client.all("list access keys", request).await?;
            app.output.list(&response, &response.access_keys)
        }
        Verb::Confirm { access_keys } => {
            let mut confirmed = ListAccessKeysResponse::default();
            for access_key in access_keys {
                let request = ConfirmAccessKeyRequest {
                    request_id: client.request_id(),
                    access_key,
                };
                confirmed
                    .access_keys
                    .push(client.call("confirm access key", request).await?);
            }
            app.output.list(&confirmed, &confirmed.access_keys)
        }
        Verb::Delete { access_key } => {
            let request = DeleteAccessKeyRequest {
                request_id: client.request_id(),
                access_key: access_key.clone(),
            };
            let done = client.call("delete access key", request).await?;
            done.warnings.iter().for_each(|warning| warn(warning));
            let text = format!(
                "deleted {access_key}: refused from now on, its open streams end within 5 s"
            );
            app.output.line(&done, &text)
        }
    }
}

async fn create(app: &App, client: &Client, args: CreateAccessKey) -> Result<()> {
    // Reserve the file first, because the secret cannot be requested twice.
    let secret_file = args.save.map(Reserved::take).transpose()?;
    let credentials_file = args.credentials.map(Reserved::take).transpose()?;
    let role = AccessRole::from(args.role);
    let request = CreateAccessKeyRequest {
        request_id: client.request_id(),
        principal: args.principal.unwrap_or_default(),
        project: principal::scope(app, client, args.cluster).await?,
        role: role as i32,
        ttl_seconds: args.ttl.as_secs(),
    };
    let response: CreateAccessKeyResponse = client.call("create access key", request).await?;
    match credentials_file {
        Some(file) => save_credentials(app, response, file),
        None => show(app, response, secret_file),
    }
}

fn save_credentials(app: &App, response: CreateAccessKeyResponse, file: Reserved) -> Result<()> {
    let key = new_key(&response)?;
    let profile = present_profile(app)?;
    let credentials = CredentialsFile {
        ca: crate::files::read_text(&profile.ca)?,
        endpoints: profile.endpoints,
        project: key.project_name.clone(),
        token: response.token,
    };
    let path = file.fill(credentials.text().context("the credentials")?.as_bytes())?;
    let path = shell_word(&path.display().to_string());
    let user = escape(&key.principal_name);
    app.output.message(&key, |_| {
        format!("send {path} to {user} privately, who then runs: cloudctl login {path}\n")
    })
}

/// Returns the profile without the controllers that were removed since it was written.
fn present_profile(app: &App) -> Result<Profile> {
    let mut profile = app.locations()?.read()?;
    let client = app.client()?;
    let present = Vec::from_iter(client.each().map(|(address, _)| address.to_owned()));
    if !present.is_empty() {
        profile.endpoints = present;
    }
    Ok(profile)
}

impl From<KeyRole> for AccessRole {
    fn from(role: KeyRole) -> Self {
        match role {
            KeyRole::Viewer => Self::Viewer,
            KeyRole::Member => Self::Member,
            KeyRole::Operator => Self::Operator,
            KeyRole::Admin => Self::Admin,
        }
    }
}

/// Prints the response's warnings, and fails if it lacks the secret.
fn new_key(response: &CreateAccessKeyResponse) -> Result<AccessKey> {
    response.warnings.iter().for_each(|warning| warn(warning));
    let key = response.access_key.clone().unwrap_or_default();
    if response.token.is_empty() {
        let text = "the answer with the secret was lost, and it is not stored";
        return Err(Error::failed(text).hint(format!(
            "`cloudctl access-key delete {}`, then create again",
            key.id
        )));
    }
    Ok(key)
}

/// Prints the new key. Its secret goes to `secret_file` if there is one, and else to the output.
fn show(app: &App, response: CreateAccessKeyResponse, secret_file: Option<Reserved>) -> Result<()> {
    let key = new_key(&response)?;
    let profile = present_profile(app)?;
    let Some(secret_file) = secret_file else {
        return app.output.message(&response, |_| {
            let token = escape(&response.token);
            let advice = "Shown once; only its hash is stored. Keep it in a file of mode 0600.";
            let next = usage(&profile, &key, Path::new("FILE"));
            format!("{}\n{token}\n\n{advice}\n{next}", lines(key.details()))
        });
    };
    let path: PathBuf = secret_file.fill(format!("{}\n", response.token).as_bytes())?;
    // Print only the metadata, so that the secret cannot end up in a log of this output.
    app.output.message(&key, |_| {
        let name = escape(&path.display().to_string());
        let next = usage(&profile, &key, &path);
        format!(
            "{}\nsecret in {name}, readable only by you\n{next}",
            lines(key.details())
        )
    })
}

/// The `context add` command line for this key.
fn usage(profile: &Profile, key: &AccessKey, file: &Path) -> String {
    let mut lines = vec!["Use it:".to_owned()];
    lines.push(format!("  cloudctl context add {} \\", key.principal_name));
    for endpoint in &profile.endpoints {
        lines.push(format!("      --endpoint {endpoint} \\"));
    }
    lines.push(format!("      --ca {} \\", profile.ca.display()));
    let project = match key.project_name.as_str() {
        "" => String::new(),
        name => format!(" --project {name}"),
    };
    lines.push(format!("      --token-file {}{project}", file.display()));
    lines.iter().map(|line| escape(line) + "\n").collect()
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::golden::{details, list_at};
    use crate::output::table::Style;

    fn sample(id: u8, project: &str, expires_at_ms: u64) -> AccessKey {
        AccessKey {
            id: format!("ak-00c0ffee00c0ff{id:02x}"),
            principal_name: "alice".into(),
            project_id: project.into(),
            project_name: project.into(),
            role: AccessRole::Member as i32,
            created_at_ms: 1_790_000_000_000,
            expires_at_ms,
            ..AccessKey::default()
        }
    }

    #[test]
    fn access_keys_are_golden() {
        let asleep = AccessKey {
            asleep: true,
            ..sample(3, "web", 0)
        };
        let keys = [
            sample(1, "web", 1_797_776_000_000),
            sample(2, "", 0),
            asleep,
        ];
        let profile = Profile {
            endpoints: vec!["127.0.0.1:7101".into(), "127.0.0.1:7102".into()],
            ca: "/var/lib/nube/pki/ca.pem".into(),
            ..Profile::default()
        };
        let text = list_at(Style::default(), &keys, 1_790_000_000_000)
            + "\n"
            + &details(&keys[0])
            + "\n"
            + &usage(&profile, &keys[0], Path::new("ci.token"));
        crate::golden::check_narrow("access_key", &text);
    }
}
