//! The logins that `docker login`, `podman login` and `skopeo login` have stored.

use std::env;
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use docker_credential::{CredentialRetrievalError as Missing, DockerCredential};

use super::reference::Reference;
use crate::error::{Context, Error, Result};
use crate::options::Login;

/// Returns the first stored login for the registry. Public images need none.
pub fn stored(reference: &Reference) -> Result<Option<Login>> {
    for path in login_files() {
        for name in reference.login_names() {
            if let Some(login) = look_up(&path, name)? {
                return Ok(Some(login));
            }
        }
    }
    Ok(None)
}

fn look_up(path: &Path, name: &str) -> Result<Option<Login>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => BufReader::new(file.context(path.display())?),
    };
    match docker_credential::get_credential_from_reader(file, name) {
        Ok(DockerCredential::UsernamePassword(user, password)) => {
            Ok(Some(Login::Password { user, password }))
        }
        Ok(DockerCredential::IdentityToken(token)) => Ok(Some(Login::Token(token))),
        Err(Missing::NoCredentialConfigured) => Ok(None),
        // How a credential helper reports a missing login.
        Err(Missing::HelperFailure { stdout, .. }) if stdout.contains("not found") => Ok(None),
        Err(error) => {
            let text = format!("the login to {name} in `{}`: {error}", path.display());
            Err(Error::failed(text).hint("log in again, or pass --login USER --password-file FILE"))
        }
    }
}

/// Returns the files that may hold logins: Podman's and skopeo's, then Docker's.
fn login_files() -> Vec<PathBuf> {
    let below_variable = |name: &str, rest: &str| {
        let directory = env::var_os(name).filter(|directory| !directory.is_empty())?;
        Some(Path::new(&directory).join(rest))
    };
    let podman = [
        env::var_os("REGISTRY_AUTH_FILE").map(PathBuf::from),
        below_variable("XDG_RUNTIME_DIR", "containers/auth.json"),
        below_variable("XDG_CONFIG_HOME", "containers/auth.json")
            .or_else(|| below_variable("HOME", ".config/containers/auth.json")),
    ];
    let docker = below_variable("DOCKER_CONFIG", "config.json")
        .or_else(|| below_variable("HOME", ".docker/config.json"));
    podman.into_iter().flatten().chain(docker).collect()
}
