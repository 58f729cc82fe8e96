//! `ssh`: runs the system's OpenSSH through a tunnel, with strict host key checking.
//!
//! The control plane generates the host key before the guest boots, so there is no trust on first
//! use: OpenSSH gets a private known_hosts file with only that key. `-F none` prevents the user's
//! configuration (connection sharing, DNS host keys) from weakening this.
//!
//! A shell runs ProxyCommand, so it contains only this program's quoted path and a validated
//! instance id. The choice of cluster is passed in the environment.

pub mod args;
pub mod config;
pub mod inventory;

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;
use nube_proto::v1::Instance;
use nube_types::{InstanceId, SshKeyId};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use self::args::{Login, Ssh};
use super::tunnel::waiting::check_state;
use crate::commands::App;
use crate::commands::compute::instance;
use crate::files;

/// OpenSSH's exit code for its own errors.
const SSH_FAILED: u8 = 255;

/// Accept only the key in the given known_hosts file.
const HOST_KEY_OPTIONS: [&str; 6] = [
    "StrictHostKeyChecking=yes",
    "GlobalKnownHostsFile=/dev/null",
    "HostKeyAlgorithms=ssh-ed25519",
    "VerifyHostKeyDNS=no",
    "UpdateHostKeys=no",
    "CheckHostIP=no",
];

/// Returns the exit code of the remote command.
pub async fn run(app: &App, args: Ssh) -> Result<u8> {
    let instance = instance::get(&app.client()?, &args.instance).await?;
    let session = Session::prepare(app, &instance, &args.login)?;
    let mut command = session.command("ssh", &args.login)?;
    if args.tty {
        command.arg("-t");
    }
    command.arg(&session.id);
    if !args.command.is_empty() {
        // `--` prevents ssh from parsing a command that starts with a dash as an option.
        command.arg("--").args(&args.command);
    }
    let code = session.run(command, "ssh").await?;
    if code == SSH_FAILED
        && let Some(hint) = failure_hint(&instance, args.login.user.is_none())
    {
        eprintln!("hint: {}", escape(&hint));
    }
    Ok(code)
}

/// Names what may have kept OpenSSH from logging in. Its exit code does not give the cause.
fn failure_hint(instance: &Instance, is_default_user: bool) -> Option<String> {
    let Instance { name, user, .. } = instance;
    if instance.ssh_key_ids.is_empty() {
        return Some(format!(
            "`{name}` has no SSH key; `cloudctl ssh-key attach --help` shows how to add one"
        ));
    }
    (is_default_user && instance.has_user_data).then(|| {
        format!(
            "if permission was denied: your key may have been revoked, and `cloudctl show {name}` \
             lists the valid ones; or user-data with `users` but without `default` has removed the \
             user `{user}`, so try `cloudctl ssh -l USER {name}`"
        )
    })
}

/// The options and temporary known_hosts file of one connection.
pub struct Session {
    /// Host alias for OpenSSH: the instance id.
    pub id: String,
    options: Vec<String>,
    identities: Vec<PathBuf>,
    known_hosts: KnownHosts,
    environment: Vec<(&'static str, Option<OsString>)>,
}

impl Session {
    /// Validates all data from the server before it is passed to ssh.
    pub fn prepare(app: &App, instance: &Instance, login: &Login) -> Result<Self> {
        check_state(instance)?;
        let locations = app.locations()?;
        let id: InstanceId = instance.id.parse().context("the instance")?;
        let known_hosts = KnownHosts::write(&known_hosts_line(id, instance)?)?;
        let program = std::env::current_exe().context("this program's path")?;
        let proxy = proxy_command(&program, id, login.boot_wait)?;
        let user = match &login.user {
            Some(user) => user.clone(),
            None => login_user(instance)?.to_owned(),
        };
        let identities = match &login.identity {
            Some(file) => vec![file.clone()],
            None => saved_keys(&locations.keys(), &instance.ssh_key_ids),
        };
        let mut environment = locations.environment();
        if let Some(project) = &app.global.project {
            environment.push(("NUBE_PROJECT", Some(project.into())));
        }
        // ssh runs ProxyCommand with $SHELL, and the quoting assumes a POSIX shell.
        environment.push(("SHELL", Some(OsString::from("/bin/sh"))));
        let options = options(
            id,
            &user,
            &proxy,
            known_hosts.path(),
            !identities.is_empty(),
        );
        Ok(Self {
            id: id.to_string(),
            options,
            identities,
            known_hosts,
            environment,
        })
    }

    /// `ssh` or `scp` with all options, before its own arguments.
    pub fn command(&self, program: &str, login: &Login) -> Result<Command> {
        let mut command = Command::new(program);
        command.args(["-F", "none"]);
        for option in &self.options {
            command.args(["-o", option]);
        }
        for identity in &self.identities {
            let file = std::path::absolute(identity).context("the identity file")?;
            command.arg("-i").arg(file);
        }
        // OpenSSH uses the first value of an option, so these cannot override ours.
        command.args(&login.ssh_args);
        for (name, value) in &self.environment {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Ok(command)
    }

    /// Runs the command and removes the temporary file, even after a signal.
    pub async fn run(self, mut command: Command, program: &str) -> Result<u8> {
        command.kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            Error::failed(format!("cannot run `{program}`: {error}"))
                .hint("install it: apt-get install openssh-client")
        })?;
        // The terminal sends SIGINT and SIGQUIT to ssh too, and this process must outlive it to
        // clean up. SIGTERM and SIGHUP kill ssh.
        let mut interrupt = signal(SignalKind::interrupt()).context("signals")?;
        let mut quit = signal(SignalKind::quit()).context("signals")?;
        let mut terminate = signal(SignalKind::terminate()).context("signals")?;
        let mut hangup = signal(SignalKind::hangup()).context("signals")?;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.context(program)?,
                _ = interrupt.recv() => {}
                _ = quit.recv() => {}
                _ = terminate.recv() => child.start_kill().context(program)?,
                _ = hangup.recv() => child.start_kill().context(program)?,
            }
        };
        drop(self.known_hosts);
        Ok(exit_code(status))
    }
}

/// Builds `<instance-id> <algorithm> <base64>`, validated so that the server cannot inject lines.
fn known_hosts_line(id: InstanceId, instance: &Instance) -> Result<String> {
    let refuse = || Error::failed(format!("the cluster has no usable host key for `{id}`"));
    let mut fields = instance.ssh_host_public_key.split(' ');
    let (Some("ssh-ed25519"), Some(key)) = (fields.next(), fields.next()) else {
        return Err(refuse());
    };
    let base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    if key.is_empty() || !key.bytes().all(base64) {
        return Err(refuse());
    }
    Ok(format!("{id} ssh-ed25519 {key}\n"))
}

fn login_user(instance: &Instance) -> Result<&str> {
    let user = instance.user.as_str();
    if nube_proto::image::check_user(user).is_ok() {
        return Ok(user);
    }
    Err(Error::failed(format!(
        "the image's login user `{user}` is not a user name"
    ))
    .hint("give one with -l"))
}

/// The private keys saved by `ssh-key generate` that this guest accepts.
fn saved_keys(dir: &Path, key_ids: &[String]) -> Vec<PathBuf> {
    // Parsing the id prevents path traversal.
    let ids = key_ids.iter().filter_map(|id| id.parse::<SshKeyId>().ok());
    ids.map(|id| dir.join(id.to_string()))
        .filter(|path| path.is_file())
        .collect()
}

fn options(
    id: InstanceId,
    user: &str,
    proxy: &str,
    known_hosts: &Path,
    identities_only: bool,
) -> Vec<String> {
    let session_options = [
        "ControlMaster=no",
        "ControlPath=none",
        "ForwardAgent=no",
        "LogLevel=ERROR",
    ];
    let options = HOST_KEY_OPTIONS.into_iter().chain(session_options);
    let mut options: Vec<String> = options.map(str::to_owned).collect();
    options.push(format!("UserKnownHostsFile={}", known_hosts.display()));
    options.push(format!("HostKeyAlias={id}"));
    options.push(format!("ProxyCommand={proxy}"));
    options.push(format!("User={user}"));
    if identities_only {
        // An agent full of keys would use up the guest's attempts first.
        options.push("IdentitiesOnly=yes".to_owned());
    }
    options
}

/// The shell line for ProxyCommand.
fn proxy_command(program: &Path, id: InstanceId, boot_wait_s: u32) -> Result<String> {
    let program = program
        .to_str()
        .filter(|path| !path.contains(char::is_control));
    let program = program.ok_or_else(|| Error::failed("this program's path is not plain text"))?;
    let wait_ms = u64::from(boot_wait_s) * 1000;
    // ssh expands %x in this text before the shell sees it.
    let quoted = quote(program).replace('%', "%%");
    Ok(format!(
        "{quoted} tunnel {id} --port 22 --wait-ms {wait_ms}"
    ))
}

/// Quotes one word for a POSIX shell.
pub fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Returns the exit code, or 128 plus the signal number, as a shell does.
fn exit_code(status: ExitStatus) -> u8 {
    let by_signal = status.signal().map(|signal| 128 + signal);
    let code = status.code().or(by_signal);
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(SSH_FAILED)
}

/// A private file with one host key, removed when dropped.
#[derive(Debug)]
struct KnownHosts {
    path: PathBuf,
}

impl KnownHosts {
    fn write(line: &str) -> Result<Self> {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let mut dirs = runtime
            .into_iter()
            .chain([std::env::temp_dir(), PathBuf::from("/tmp")]);
        let dir = dirs.find(|dir| is_plain(dir) && dir.is_dir());
        let dir = dir.ok_or_else(|| Error::failed("no directory for temporary files"))?;
        let name = format!("nube-known-hosts-{}", uuid::Uuid::new_v4().simple());
        let path = dir.join(name);
        files::write_private(&path, line.as_bytes())?;
        Ok(Self { path })
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for KnownHosts {
    fn drop(&mut self) {
        // Nothing secret is in it; a leftover does no harm.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns whether ssh takes the path literally. It splits at spaces, and expands %, ~ and ${…}.
fn is_plain(path: &Path) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    path.is_absolute()
        && path
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .all(|byte| plain(*byte))
}

#[cfg(test)]
mod test;
