//! `doctor --launch --image`: boots one image, and reports which of Nube's features it supports.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nube_client::error::{Context, Error, Result};
use nube_client::instance::{PowerAction, ask};
use nube_client::wait::Waiter;
use nube_client::{Client, wait};
use nube_present::health::Check;
use nube_present::text::mib;
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, DeleteSshKeyRequest, GenerateSshKeyRequest, Image, Instance,
    InstanceState, LaunchInstancesRequest, UpdateInstanceRequest,
};
use nube_types::limits::STOP_GRACE_MS;

use super::launch::{self, START, first_line};
use crate::commands::App;
use crate::commands::compute::guest_access::exec;
use crate::commands::compute::guest_access::ssh::args::Login;
use crate::commands::compute::guest_access::ssh::{Session, quote};
use crate::commands::storage::image;
use crate::files;
use crate::output::progress::Progress;

const AREA: &str = "image";
const SCRIPT: &str = include_str!("image.sh");
const USER_DATA: &str = "#!/bin/sh\nmkdir -p /var/tmp\ntouch /var/tmp/nube-doctor\n";
/// An SSH server may start before the keys are installed, and a guest agent after both.
const SETTLING: Duration = Duration::from_secs(45);
const GUIDE: &str = "docs/reference/guest-interface.md says what an image needs";

fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Launches a guest from the image, tests it and deletes it. An error becomes a failed check.
pub async fn check(app: &App, client: &Client, image: &str) -> Vec<Check> {
    try_image(app, client, image).await.unwrap_or_else(|error| {
        let todo = error
            .next_step()
            .unwrap_or("correct that, and run this again")
            .to_owned();
        vec![Check::fail(AREA, "launch", first_line(&error), todo)]
    })
}

async fn try_image(app: &App, client: &Client, image: &str) -> Result<Vec<Check>> {
    let image = image::get(client, image.to_owned()).await?;
    launch::delete_leftovers(client).await?;
    let name = format!("doctor-{:08x}", rand::random::<u32>());
    let request = GenerateSshKeyRequest {
        request_id: request_id(),
        name: name.clone(),
        labels: launch::labels(),
    };
    let key = client.call("generate ssh key", request).await?;
    let launched = launch_guest(client, &image, &name).await;
    // The guest has its copy, and an interrupted run must not leave a key for later launches.
    let request = DeleteSshKeyRequest {
        request_id: request_id(),
        ssh_key: name,
    };
    client.call("delete ssh key", request).await?;
    let guest = launched?;

    let tested = async {
        let directory = tempfile::tempdir().context("a temporary directory")?;
        let identity = directory.path().join("key");
        files::write_private(&identity, key.private_key.as_bytes())?;
        test(app, client, &guest, &image, &identity).await
    };
    let tested = tested.await;
    launch::delete(client, &guest).await?;
    tested
}

/// Launches the guest with a disk at least twice as large as the image, so that growth shows.
async fn launch_guest(client: &Client, image: &Image, name: &str) -> Result<Instance> {
    let mut request = LaunchInstancesRequest {
        request_id: request_id(),
        name: name.to_owned(),
        image: image.id.clone(),
        ssh_keys: vec![name.to_owned()],
        user_data: USER_DATA.into(),
        labels: launch::labels(),
        ..LaunchInstancesRequest::default()
    };
    let preview = client
        .call("launch", rpc::PreviewLaunch(request.clone()))
        .await?;
    let disk = preview.quota.iter().find(|row| row.resource == "disk_mib");
    request.disk_mib = disk.map_or(0, |row| row.asked).max(2 * image_mib(image));
    let launched = client.call("launch", request).await?.instances.pop();
    launched.ok_or_else(|| Error::failed("launch: no instance in the answer"))
}

fn image_mib(image: &Image) -> u64 {
    image.virtual_size_bytes.div_ceil(1 << 20)
}

async fn test(
    app: &App,
    client: &Client,
    guest: &Instance,
    image: &Image,
    identity: &Path,
) -> Result<Vec<Check>> {
    let progress = Progress::new();
    let track = progress.track(&image.name);
    track.doing("booting");
    let running = wait::until(client, guest, InstanceState::Running, |_| {});
    let guest = wait::limited(START, guest.name.clone(), running).await?;
    let login = Login {
        user: None,
        identity: Some(identity.to_owned()),
        ssh_args: vec![
            "-oBatchMode=yes".to_owned(),
            "-oConnectTimeout=60".to_owned(),
        ],
        boot_wait: 30,
    };
    let session = Session::prepare(app, &guest, &login)?;
    let logged_in = log_in(&session, &login).await;
    let has_agent = has_guest_agent(client, &guest).await;

    track.doing("testing");
    let mut checks = login_checks(&logged_in);
    let command = inside_command(client, &guest).await?;
    let output = match (&logged_in, &has_agent) {
        (Ok(()), _) => Some(ssh(&session, &login, &command).await?),
        (_, Ok(())) => {
            let (_, output) = exec::capture(client, &guest.id, &["sh", "-c", &command]).await?;
            Some(output)
        }
        _ => None,
    };
    let not_tried = "not tried: neither SSH nor the guest agent runs a command";
    checks.extend(match output {
        Some(output) => inside_checks(&output, image_mib(image)),
        None => vec![Check::warn(AREA, "inside", not_tried, GUIDE)],
    });
    checks.push(match has_agent {
        Ok(()) => Check::ok(AREA, "guest agent", "runs commands"),
        Err(error) => Check::warn(
            AREA,
            "guest agent",
            first_line(&error),
            "`exec` and `cp` need qemu-guest-agent with guest-exec allowed",
        ),
    });
    track.doing("shutting down");
    checks.push(shut_down(client, &guest).await?);
    track.done("tried");
    Ok(checks)
}

/// Runs a command over SSH and returns its output. An error has what OpenSSH has printed.
async fn ssh(session: &Session, login: &Login, command: &str) -> Result<String> {
    let mut ssh = session.command("ssh", login)?;
    ssh.args([&session.id, "--", command])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(START, ssh.output())
        .await
        .context("ssh")?
        .context("ssh")?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(Error::failed(
            String::from_utf8_lossy(&output.stderr).trim(),
        )),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum LoginFailure {
    NoServer(String),
    WrongHostKey,
    KeyRefused,
}

impl LoginFailure {
    fn from_error(error: &Error) -> Self {
        let contains = |text| error.lines().any(|line| line.contains(text));
        if contains("Host key verification failed") || contains("no matching host key type") {
            Self::WrongHostKey
        } else if contains("Permission denied") {
            Self::KeyRefused
        } else {
            Self::NoServer(first_line(error))
        }
    }
}

/// Retries SSH until it works, for `START` without a server and for `SETTLING` with one.
async fn log_in(session: &Session, login: &Login) -> Result<(), LoginFailure> {
    let mut booting = Waiter::new(START);
    let mut settling = None;
    while let Err(error) = ssh(session, login, "true").await {
        let failure = LoginFailure::from_error(&error);
        let waiter = match failure {
            LoginFailure::NoServer(_) => &mut booting,
            _ => settling.get_or_insert_with(|| Waiter::new(SETTLING)),
        };
        if !waiter.again().await {
            return Err(failure);
        }
    }
    Ok(())
}

fn login_checks(logged_in: &Result<(), LoginFailure>) -> Vec<Check> {
    let host_key = Check::ok(AREA, "host key", "the one that the cluster has generated");
    let todo = "check that the image reads Nube's seed, and `image import --user`";
    match logged_in {
        Ok(()) => vec![
            host_key,
            Check::ok(AREA, "keys", "the launch's key logs in"),
        ],
        Err(LoginFailure::KeyRefused) => vec![
            host_key,
            Check::fail(AREA, "keys", "the launch's key is refused", todo),
        ],
        Err(LoginFailure::WrongHostKey) => vec![Check::fail(
            AREA,
            "host key",
            "not the one that the cluster has generated",
            GUIDE,
        )],
        Err(LoginFailure::NoServer(cause)) => vec![Check::fail(AREA, "SSH", cause, GUIDE)],
    }
}

async fn has_guest_agent(client: &Client, guest: &Instance) -> Result<()> {
    let mut waiter = Waiter::new(SETTLING);
    while let Err(error) = exec::capture(client, &guest.id, &["true"]).await {
        if !waiter.again().await {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns the command that runs [`SCRIPT`] in the guest. It first renames the guest, because the
/// guest's own `/etc/hosts` may have the name of its launch.
async fn inside_command(client: &Client, guest: &Instance) -> Result<String> {
    let name = format!("{}-dns", guest.name);
    let request = UpdateInstanceRequest {
        request_id: request_id(),
        instance: guest.id.clone(),
        name: name.clone(),
        ..UpdateInstanceRequest::default()
    };
    client.call("rename", request).await?;
    let dns_name = format!("{name}.{}.internal", guest.network_name);
    let arguments = [
        "sh",
        "-c",
        SCRIPT,
        "doctor",
        &guest.private_ip,
        &guest.ipv6,
        &dns_name,
    ];
    Ok(arguments.map(quote).join(" "))
}

/// Reads the output of [`SCRIPT`].
fn inside_checks(output: &str, image_mib: u64) -> Vec<Check> {
    let features = [
        (
            "lease",
            "it has its IPv4 address",
            "it lacks its IPv4 address",
        ),
        (
            "DNS",
            "it resolves its network's names",
            "it does not resolve its network's names",
        ),
        (
            "IPv6",
            "it has its IPv6 address",
            "it lacks its IPv6 address",
        ),
        ("user-data", "a script has run", "a script has not run"),
    ];
    let mut checks =
        Vec::from(features.map(
            |(name, works, fails)| match output.lines().any(|line| line == name) {
                true => Check::ok(AREA, name, works),
                false => Check::fail(AREA, name, fails, GUIDE),
            },
        ));
    let root_kib = output
        .lines()
        .find_map(|line| line.strip_prefix("root-kib ")?.parse::<u64>().ok());
    let root_mib = root_kib.unwrap_or_default() / 1024;
    let finding = format!(
        "the root file system has {}, and the image {}",
        mib(root_mib),
        mib(image_mib)
    );
    checks.push(match root_mib > image_mib {
        true => Check::ok(AREA, "disk growth", finding),
        false => Check::fail(AREA, "disk growth", finding, GUIDE),
    });
    checks
}

async fn shut_down(client: &Client, guest: &Instance) -> Result<Check> {
    let request = ChangeInstanceRequest {
        request_id: request_id(),
        instance: guest.id.clone(),
        force: false,
    };
    let begun = Instant::now();
    let stopping = ask(client, PowerAction::Stop, request).await?;
    let stopped = wait::until(client, &stopping, InstanceState::Stopped, |_| {});
    wait::limited(START, guest.name.clone(), stopped).await?;
    let took = begun.elapsed();
    let grace = Duration::from_millis(STOP_GRACE_MS);
    if took < grace {
        return Ok(Check::ok(
            AREA,
            "shutdown",
            format!("took {} s", took.as_secs()),
        ));
    }
    let finding = format!("the power was cut after {} s", grace.as_secs());
    let todo = "make the image power off when its ACPI power button is pressed";
    Ok(Check::fail(AREA, "shutdown", finding, todo))
}

#[cfg(test)]
mod test {
    use nube_present::health::Verdict;

    use super::*;

    fn failed(checks: Vec<Check>) -> Vec<String> {
        checks
            .into_iter()
            .filter(|check| check.verdict == Verdict::Fail)
            .map(|check| check.name)
            .collect()
    }

    #[test]
    fn what_the_script_does_not_print_has_failed() {
        let whole = "user-data\nlease\nIPv6\nDNS\nroot-kib 2000000\n";
        assert_eq!(failed(inside_checks(whole, 1_024)), [""; 0]);
        assert_eq!(
            failed(inside_checks("lease\nDNS\nroot-kib 1000000\n", 1_024)),
            ["IPv6", "user-data", "disk growth"]
        );
    }

    #[test]
    fn the_errors_of_openssh_name_the_defect() {
        for (printed, defect) in [
            ("@@@@\nHost key verification failed.", "host key"),
            ("nube@i-1: Permission denied (publickey).", "keys"),
            ("Connection closed by UNKNOWN port 65535", "SSH"),
        ] {
            let failure = LoginFailure::from_error(&Error::failed(printed));
            assert_eq!(failed(login_checks(&Err(failure))), [defect]);
        }
    }
}
