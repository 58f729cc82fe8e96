//! `ssh-config`: lets unmodified OpenSSH reach `NAME.nube`.
//!
//! The login user and the host key differ per instance, and instances come and go. So the
//! configuration first runs `ssh-config --host` through `Match exec`, which writes that instance's
//! settings to a file, and then includes such files. If that fails, the connection fails.
//!
//! ```text
//! ssh/DOMAIN/config            the user's ~/.ssh/config includes this
//!           /hosts/NAME.conf   settings of one instance; ID.keys is its known_hosts
//!           /inventory         a script for `ansible -i`
//! ```

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nube_client::error::{Context, Error, Result};
use nube_types::{InstanceId, Name};

use super::{check_state, known_hosts_line, login_user, quote, saved_keys};
use crate::commands::App;
use crate::commands::compute::instance;
use crate::commands::identity::whoami;
use crate::config::Locations;
use crate::files;

/// The default of `cloudctl ssh --boot-wait`.
const BOOT_WAIT_MS: u32 = 30_000;
/// OpenSSH reads every instance's file for each connection.
const UNUSED_MAX: Duration = Duration::from_secs(3600);

/// Let ssh, rsync, sftp, git and Ansible reach instances as NAME.nube.
///
/// Writes an OpenSSH configuration for the current cluster and project, and prints the `Include`
/// line for the top of ~/.ssh/config. It also covers instances that are launched later. Host keys
/// are verified with the cluster, so there is no prompt.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl ssh-config --install
  cloudctl ssh-config --install --project shop --domain shop.nube")]
pub struct SshConfig {
    /// Add the line to ~/.ssh/config, unless it is there.
    #[arg(long)]
    pub install: bool,
    /// Suffix of the host names. Use one for each cluster and project.
    #[arg(long, value_name = "SUFFIX", default_value = "nube", value_parser = parse_domain)]
    pub domain: String,
    /// Use the suffix for this project, even if it leads to another one so far.
    #[arg(long)]
    pub replace: bool,
    /// Write the settings of one instance. OpenSSH runs this.
    #[arg(long, hide = true, conflicts_with = "install")]
    pub host: Option<String>,
}

pub fn parse_domain(text: &str) -> std::result::Result<String, &'static str> {
    let domain = text.trim().trim_start_matches('.').to_ascii_lowercase();
    match domain.len() <= 100 && domain.split('.').all(|label| Name::new(label).is_ok()) {
        true => Ok(domain),
        false => Err("DNS labels of a-z, 0-9 and '-', such as nube or shop.nube"),
    }
}

/// Refuses what OpenSSH would expand or split even within double quotes.
fn plain(text: &std::ffi::OsStr) -> Result<&str> {
    let is_special = |c: char| c.is_control() || "\"'\\%$*?[".contains(c);
    text.to_str()
        .filter(|text| !text.contains(is_special))
        .ok_or_else(|| {
            Error::failed(format!(
                "OpenSSH's configuration cannot hold `{}`",
                text.display()
            ))
            .hint("use a path without quotes and without \\ % $ * ? [")
        })
}

/// The shell words that run this program for the same cluster and project.
fn program(locations: &Locations, project: &str) -> Result<String> {
    let program = std::env::current_exe().context("this program's path")?;
    let [flag, value] = locations.flags();
    let mut arguments = Vec::new();
    // OpenSSH may run without this shell's variables, for example from cron.
    if let Some(base) = locations
        .config_dir()
        .parent()
        .filter(|_| flag == "--context")
    {
        let mut variable = std::ffi::OsString::from("XDG_CONFIG_HOME=");
        variable.push(base);
        arguments.extend(["env".into(), variable]);
    }
    arguments.extend([
        program.into(),
        flag,
        value,
        "--project".into(),
        project.into(),
    ]);
    let arguments = arguments.iter().map(|word| plain(word).map(quote));
    Ok(arguments.collect::<Result<Vec<_>>>()?.join(" "))
}

/// Replaces a file atomically, because many connections may start at once.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let written =
        tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path)).and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.as_file()
                .set_permissions(std::fs::Permissions::from_mode(mode))?;
            Ok(file.persist(path)?)
        });
    written.map(drop).context(format!("`{}`", path.display()))
}

pub async fn run(app: &App, args: SshConfig) -> Result<()> {
    let locations = app.locations()?;
    let domain = &args.domain;
    let dir = locations.config_dir().join("ssh").join(domain);
    let hosts = dir.join("hosts");
    files::private_dir(&hosts)?;
    if let Some(host) = &args.host {
        return write_host_settings(app, &locations, &hosts, host, domain).await;
    }
    let client = app.client()?;
    let me = whoami::get(&client).await?;
    let program = program(&locations, &me.project_id)?;
    let hosts = plain(hosts.as_os_str())?;
    // `%n` is the name as typed, and may come from a URL. It cannot leave its quotes without an
    // apostrophe. A name with another dot may belong to a longer domain.
    let text = format!(
        "# Written by `cloudctl ssh-config`.\n\
         Match originalhost \"*.{domain},!*.*.{domain},!*'*\" \
         exec \"{program} ssh-config --domain {domain} --host='%n'\"\n\
         \x20   Include \"{hosts}/*.conf\"\n\
         Match originalhost \"*.{domain},!*.*.{domain}\"\n\
         \x20   ProxyCommand false\n\
         Match all\n"
    );
    let config = dir.join("config");
    let inventory = dir.join("inventory");
    let before = match std::fs::read_to_string(&config) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(read.context(format!("`{}`", config.display()))?),
    };
    if before.is_some_and(|text| !text.contains(&me.project_id)) && !args.replace {
        let text = format!("NAME.{domain} leads to another project or cluster");
        let hint =
            format!("choose another suffix, such as --domain other.{domain}, or use --replace");
        return Err(Error::failed(text).hint(hint));
    }
    write(&config, &text, 0o600)?;
    let script = format!("#!/bin/sh\nexec {program} inventory --domain {domain} -o json \"$@\"\n");
    write(&inventory, &script, 0o700)?;
    let line = format!("Include \"{}\"", config.display());
    let next = match args.install {
        true => format!("it is in {}", install(&line)?.display()),
        false => "put this line at the top of ~/.ssh/config, or use --install".to_owned(),
    };
    let answer = serde_json::json!({ "include": line, "config": config, "inventory": inventory });
    app.output.value(&answer, |_| line.clone())?;
    if app.output.for_people() {
        let inventory = nube_present::text::shell_word(&inventory.display().to_string());
        eprintln!(
            "{next}\nlog in:  ssh NAME.{domain}\nAnsible: ansible -i {inventory} all -m ping"
        );
    }
    Ok(())
}

/// Adds the line to the top of `~/.ssh/config`: after a `Host` line it would cover only that host.
fn install(line: &str) -> Result<PathBuf> {
    let home = std::env::home_dir().ok_or_else(|| Error::usage("HOME is not set"))?;
    files::private_dir(&home.join(".ssh"))?;
    let path = home.join(".ssh/config");
    let name = format!("`{}`", path.display());
    // It may be a link into a repository of settings.
    let (target, before) = match path.canonicalize() {
        Ok(target) => (target, std::fs::read(&path).context(&name)?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => (path.clone(), Vec::new()),
        Err(error) => return Err(error).context(&name),
    };
    if !String::from_utf8_lossy(&before)
        .lines()
        .any(|existing| existing.trim() == line)
    {
        let text = [line.as_bytes(), b"\n", &before].concat();
        nube_os::durable::replace(&target, &text, nube_os::durable::SECRET).context(&name)?;
    }
    Ok(path)
}

/// Writes the OpenSSH settings and the known_hosts file of the instance that `host` names.
async fn write_host_settings(
    app: &App,
    locations: &Locations,
    hosts: &Path,
    host: &str,
    domain: &str,
) -> Result<()> {
    let host = host.to_ascii_lowercase();
    let name = host.strip_suffix(&format!(".{domain}")).unwrap_or(&host);
    if name.parse::<InstanceId>().is_err() {
        Name::new(name).map_err(|rule| Error::usage(format!("`{host}` is no instance: {rule}")))?;
    }
    let current = instance::get(&app.client()?, name).await?;
    check_state(&current)?;
    let id: InstanceId = current.id.parse().context("the instance")?;
    let keys = hosts.join(format!("{id}.keys"));
    write(&keys, &known_hosts_line(id, &current)?, 0o600)?;
    let program = program(locations, &current.project_id)?;
    let user = login_user(&current)?;
    let mut text = format!(
        "Match originalhost {name}.{domain}\n\
         User {user}\n\
         ProxyCommand {program} tunnel {id} --port %p --wait-ms {BOOT_WAIT_MS}\n\
         HostKeyAlias {id}\n\
         UserKnownHostsFile \"{}\"\n",
        plain(keys.as_os_str())?
    );
    for option in super::HOST_KEY_OPTIONS {
        text += &format!("{option}\n");
    }
    for identity in saved_keys(&locations.keys(), &current.ssh_key_ids) {
        text += &format!("IdentityFile \"{}\"\n", plain(identity.as_os_str())?);
    }
    write(&hosts.join(format!("{name}.conf")), &text, 0o600)?;
    remove_unused(hosts).context(format!("`{}`", hosts.display()))
}

/// Deletes the files of instances that were not written within `UNUSED_MAX`.
fn remove_unused(hosts: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(hosts)? {
        let entry = entry?;
        let removed = entry
            .metadata()
            .and_then(|metadata| match metadata.modified()?.elapsed() {
                Ok(age) if age > UNUSED_MAX => std::fs::remove_file(entry.path()),
                _ => Ok(()),
            });
        match removed {
            // Another connection was faster.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}
