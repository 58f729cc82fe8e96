//! The `ssh-key` commands.

pub mod args;
pub mod installed;
mod public;

use std::path::{Path, PathBuf};

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;
use nube_present::view::View;
use nube_proto::v1::{
    DeleteSshKeyRequest, DeleteSshKeyResponse, GenerateSshKeyRequest, GenerateSshKeyResponse,
    GetSshKeyRequest, ImportSshKeyRequest, ListSshKeysRequest, ListSshKeysResponse, SshKey,
};
use nube_types::{Labels, SshKeyId};

use self::args::SshKey as Verb;
use crate::commands::App;
use crate::files;
use crate::output::print;
use crate::output::progress::warn;
use crate::output::table::{lines, list};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    match verb {
        Verb::Import {
            name,
            file,
            allow_duplicate,
        } => import_file(app, &name, &file, allow_duplicate).await,
        Verb::Generate { name, out } => generate(app, name, out).await,
        Verb::Attach(change) => installed::change(app, change, None).await,
        Verb::Detach { change, force } => installed::change(app, change, Some(force)).await,
        Verb::Revoke { key, wait } => installed::revoke(app, key, wait).await,
        Verb::Status(filter) => installed::status(app, filter.labels()).await,
        Verb::List(filter) => {
            let response = list_all(&app.client()?, filter.labels()).await?;
            app.output.list(&response, &response.ssh_keys)
        }
        Verb::Show { key } => {
            let key = get(&app.client()?, key).await?;
            app.output.details(&key)
        }
        Verb::Delete { key } => delete(app, key).await,
    }
}

/// Registers all keys of a file, as NAME, NAME-2 and so on, or none of them.
async fn import_file(app: &App, name: &str, file: &Path, allow_duplicate: bool) -> Result<()> {
    let keys = nube_tls::ssh_key::read(&files::read_argument(file)?);
    let keys = keys.map_err(|refused| public::refusal(&refused, file))?;
    let client = app.client()?;
    client.allow_mutations(keys.len())?;
    let mut imported = ListSshKeysResponse::default();
    for (number, key) in (1..).zip(keys) {
        let name = match number {
            1 => name.to_owned(),
            _ => format!("{name}-{number}"),
        };
        match import(&client, name, key, allow_duplicate).await {
            Ok(key) => imported.ssh_keys.push(key),
            Err(error) => {
                for key in imported.ssh_keys {
                    remove(&client, key.id).await?;
                }
                return Err(error);
            }
        }
    }
    if let [key] = &imported.ssh_keys[..] {
        return app.output.details(key);
    }
    let next = "with several keys, `launch` needs --ssh-key for each that may log in\n";
    app.output
        .message(&imported, |style| list(style, &imported.ssh_keys) + next)
}

async fn import(
    client: &Client,
    name: String,
    public_key: String,
    allow_duplicate: bool,
) -> Result<SshKey> {
    let request = ImportSshKeyRequest {
        request_id: client.request_id(),
        name,
        public_key,
        allow_duplicate,
        ..Default::default()
    };
    client.call("import ssh key", request).await
}

async fn generate(app: &App, name: String, out: Option<PathBuf>) -> Result<()> {
    let client = app.client()?;
    // Reserve the destination first, because the private key cannot be requested twice.
    let destination = KeyDestination::take(app, out)?;
    let request = GenerateSshKeyRequest {
        request_id: client.request_id(),
        name,
        ..Default::default()
    };
    let generated: GenerateSshKeyResponse = client.call("generate ssh key", request).await?;
    let key = generated.ssh_key.clone().unwrap_or_default();
    if generated.private_key.is_empty() {
        let text = "the answer with the private key was lost, and it is not stored";
        return Err(Error::failed(text).hint(format!(
            "`cloudctl ssh-key delete {}`, then generate again",
            key.name
        )));
    }
    let saved = destination.save(&key.id, generated.private_key.as_bytes())?;
    let Some(saved) = saved else {
        // `--out -`: print only the private key, so that it can be piped.
        return print(&generated.private_key);
    };
    // Print only the metadata, so that the private key cannot end up in a log of this output.
    app.output.message(&key, |_| {
        let path = escape(&saved.display().to_string());
        format!("{}private key in {path}\n", lines(key.details()))
    })
}

/// Where a generated private key is saved.
enum KeyDestination {
    Stdout,
    File(files::Reserved),
    /// `keys/<key-id>`. The id is not known until the key is generated.
    Keys(PathBuf),
}

impl KeyDestination {
    fn take(app: &App, out: Option<PathBuf>) -> Result<Self> {
        match out {
            Some(path) if path == Path::new("-") => Ok(Self::Stdout),
            Some(path) => Ok(Self::File(files::Reserved::take(path)?)),
            None => {
                let keys = app.locations()?.keys();
                files::private_dir(&keys)?;
                Ok(Self::Keys(keys))
            }
        }
    }

    fn save(self, key_id: &str, private_key: &[u8]) -> Result<Option<PathBuf>> {
        match self {
            Self::Stdout => Ok(None),
            Self::File(file) => file.fill(private_key).map(Some),
            Self::Keys(dir) => {
                let id: SshKeyId = key_id.parse().context("the key")?;
                let path = dir.join(id.to_string());
                files::write_private(&path, private_key)?;
                Ok(Some(path))
            }
        }
    }
}

async fn list_all(client: &Client, labels: Labels) -> Result<ListSshKeysResponse> {
    let request = ListSshKeysRequest {
        labels,
        ..Default::default()
    };
    client.all("list ssh keys", request).await
}

async fn get(client: &Client, ssh_key: String) -> Result<SshKey> {
    let request = GetSshKeyRequest { ssh_key };
    client.call("show ssh key", request).await
}

async fn remove(client: &Client, ssh_key: String) -> Result<DeleteSshKeyResponse> {
    let request = DeleteSshKeyRequest {
        request_id: client.request_id(),
        ssh_key,
    };
    client.call("delete ssh key", request).await
}

async fn delete(app: &App, ssh_key: String) -> Result<()> {
    let done = remove(&app.client()?, ssh_key.clone()).await?;
    done.warnings.iter().for_each(|warning| warn(warning));
    let text = format!("deleted {ssh_key}; guests that have it keep it");
    app.output.line(&done, &text)
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

    #[test]
    fn keys_are_golden() {
        let key = SshKey {
            id: "key-0000000000000007".into(),
            name: "me".into(),
            fingerprint: format!("SHA256:{}", "A".repeat(43)),
            algorithm: "ssh-ed25519".into(),
            public_key: "ssh-ed25519 AAAA me@home".into(),
            created_at_ms: 1_790_000_000_000,
            ..SshKey::default()
        };
        let text = list(Style::default(), std::slice::from_ref(&key)) + "\n" + &details(&key);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        crate::golden::check("ssh_key", &text);
    }
}
