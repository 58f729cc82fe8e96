//! `cluster ca`, `cluster rotate-ca` and `cluster rotate-secret`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_client::wait::Waiter;
use nube_os::durable;
use nube_present::text::{escape, plural, time};
use nube_proto::v1::{
    Ca, CaStage, DraftSecretRequest, FinishCaRotationRequest, GetCaRequest, RotateCaRequest,
    RotateSecretRequest,
};

use crate::args::Confirm;
use crate::commands::App;
use crate::files;
use crate::output::progress::{Progress, warn};
use crate::output::table::{Style, Table};

/// A host that answers follows within seconds, so the command ends after this long without progress.
const FOLLOW_MAX: Duration = Duration::from_secs(15);

/// Replace the cluster's CA, while guests run and the API answers.
///
/// Controllers, hosts and cloudctl follow by themselves. The old CA stays valid for 30 days, or until
/// --finish, so that you can update browsers and other tools. Safe to repeat: it then shows what is left.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl cluster rotate-ca
  cloudctl cluster rotate-ca --finish

If the key has leaked, follow docs/operations/rotation.md instead.")]
pub struct RotateCa {
    /// The old key is stolen: change to the CA that `cloud-controller accept-ca` has stored on every
    /// controller. Operator certificates end at once, and each host has to join again.
    #[arg(long, value_name = "FINGERPRINT", conflicts_with = "finish", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    leaked: Option<String>,
    /// Stop trusting the old CA now.
    #[arg(long)]
    finish: bool,
    /// Also cut off the hosts that still depend on it.
    #[arg(long, requires = "finish")]
    force: bool,
}

/// Replace the cluster secret, and save it in a file that restores need from then on.
///
/// What exists keeps working, and what is created later uses the new secret. The file also opens all
/// older backups. If the command is interrupted, repeat it with the same file.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl cluster rotate-secret /media/safe/cluster-2.secret")]
pub struct RotateSecret {
    /// File to create, readable only by its owner.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The old secret is stolen: revoke all access keys, logins, one-time codes and generated SSH keys,
    /// and tell every tenant what to renew.
    #[arg(long)]
    leaked: bool,
    #[command(flatten)]
    confirm: Confirm,
}

async fn get(client: &Client) -> Result<Ca> {
    client.call("get the CA", GetCaRequest {}).await
}

pub async fn show_ca(app: &App, as_pem: bool) -> Result<()> {
    let ca = get(&app.client()?).await?;
    app.output.message(&ca, |style| match as_pem {
        true => ca.certificates.clone(),
        false => view(style, &ca),
    })
}

fn view(style: Style, ca: &Ca) -> String {
    let mut text = format!(
        "The CA has the SHA-256 fingerprint {}.\n",
        escape(&ca.fingerprint)
    );
    text += &match ca.stage() {
        CaStage::Unspecified => String::new(),
        CaStage::Finished => "The one before it is no longer accepted.\n".to_owned(),
        CaStage::Controllers => "The controllers are changing to it.\n".to_owned(),
        CaStage::Hosts if ca.awaits_secret => {
            "The leaked CA is still accepted from hosts. First run \
            `cloudctl cluster rotate-secret --leaked FILE`.\n"
                .to_owned()
        }
        CaStage::Hosts if ca.after_leak => {
            "The leaked CA is still accepted from hosts, until the last \
            has joined again.\n"
                .to_owned()
        }
        CaStage::Hosts => format!(
            "The old CA is accepted until {}, or until `cloudctl cluster rotate-ca --finish`. Before that:\n\
             - run any cloudctl command on each machine that has an operator certificate\n\
             - give browsers, AWS tools and your own programs the output of `cloudctl cluster ca --pem`\n",
            time(ca.finishes_at_ms)
        ),
    };
    if !ca.dependents.is_empty() {
        let mut table = Table::new(style, &["STILL ON THE OLD CA", "NEXT STEP"]);
        for dependent in &ca.dependents {
            let name = format!("{} {}", dependent.kind, dependent.name);
            table.row([name.as_str().into(), dependent.next_step.as_str().into()]);
        }
        text += &format!("\n{}", table.render());
    }
    text
}

pub async fn rotate_ca(app: &App, args: RotateCa) -> Result<()> {
    let client = app.client()?;
    if let Some(fingerprint) = args.leaked {
        return rotate_leaked_ca(app, &client, fingerprint).await;
    }
    let ca = get(&client).await?;
    let ca = if args.finish {
        // This client may not have followed yet, and must not lock itself out.
        super::certificate::follow_ca(&app.global).await;
        let request = FinishCaRotationRequest {
            request_id: client.request_id(),
            force: args.force,
        };
        let client = app.client()?;
        client.call("finish the rotation", request).await?;
        get(&client).await?
    } else if matches!(ca.stage(), CaStage::Unspecified | CaStage::Finished) {
        let request = RotateCaRequest {
            request_id: client.request_id(),
            ..Default::default()
        };
        client.call("rotate the CA", request).await?;
        follow(&client).await?
    } else if ca.after_leak {
        ca
    } else {
        follow(&client).await?
    };
    app.output.message(&ca, |style| view(style, &ca))
}

/// Waits for as long as controllers and hosts keep changing to the new CA.
async fn follow(client: &Client) -> Result<Ca> {
    let progress = Progress::new();
    let track = progress.track("CA");
    let mut waiter = Waiter::new(FOLLOW_MAX);
    let mut fewest_left = usize::MAX;
    loop {
        let ca = get(client).await?;
        let left = ca.dependents.len();
        if left < fewest_left {
            fewest_left = left;
            waiter = Waiter::new(FOLLOW_MAX);
            track.doing(&format!("{} to go", plural(left, "machine")));
        }
        let has_ended = left == 0 && ca.stage() != CaStage::Controllers;
        if has_ended || !waiter.again().await {
            track.done(if has_ended { "replaced" } else { "waiting" });
            return Ok(ca);
        }
    }
}

/// Returns whether an answer shows that the controllers have left a leaked CA. They then refuse a
/// client that depends on it. Any other error, such as a timeout, shows nothing.
fn shows_change(answer: &Result<Ca>) -> bool {
    match answer {
        Ok(ca) => ca.stage() != CaStage::Controllers,
        Err(error) => error.is_untrusted() || error.is_unauthenticated(),
    }
}

async fn rotate_leaked_ca(app: &App, client: &Client, fingerprint: String) -> Result<()> {
    let request = RotateCaRequest {
        request_id: client.request_id(),
        accepted_fingerprint: fingerprint,
    };
    let begun = client.call("rotate the CA", request).await?;
    // An operator certificate that is issued before the controllers have changed would become
    // invalid too, so wait for the change.
    let mut waiter = Waiter::new(FOLLOW_MAX);
    while !shows_change(&get(client).await) {
        if !waiter.again().await {
            warn(
                "the controllers have not confirmed the change; a certificate that is issued before it \
                 ends too, so repeat `certify-operator` if the new one is refused",
            );
            break;
        }
    }
    app.output.message(&begun, |_| {
        "The controllers are changing to the new CA, and all operator certificates end. On a \
         controller's host, run:\n  cloud-controller certify-operator\n  cloudctl cluster rotate-secret \
         --leaked FILE\n  cloudctl cluster ca\n"
            .to_owned()
    })
}

/// Refuses a file in the backups' directory, where anyone who can read the backups would also find
/// the secret that decrypts them.
async fn refuse_backup_target(client: &Client, file: &Path) -> Result<()> {
    let target = super::backup_schedule::get(client).await?.target;
    let canonical = |directory: &Path| std::fs::canonicalize(directory).ok();
    let paths = canonical(&file.with_file_name(".")).zip(canonical(Path::new(&target)));
    match paths.is_some_and(|(directory, target)| directory.starts_with(target)) {
        true => Err(Error::usage(format!(
            "FILE `{}`: it is in the target of the backups, which it opens; name another place",
            file.display()
        ))),
        false => Ok(()),
    }
}

pub async fn rotate_secret(app: &App, args: RotateSecret) -> Result<()> {
    let client = app.client()?;
    let name = args.file.display();
    if args.file.as_os_str() == "-" {
        return Err(Error::usage(
            "FILE `-`: the secret has to be saved before it is used; name a file",
        ));
    }
    refuse_backup_target(&client, &args.file).await?;
    if args.leaked {
        let loss = "all access keys, logins, one-time codes and generated SSH keys";
        crate::confirm::ask(args.confirm, loss, "revoke")?;
    }
    let is_repeated = args.file.exists();
    if !is_repeated {
        let request = DraftSecretRequest {
            after_leak: args.leaked,
        };
        let draft = client.call("draft a secret", request).await?;
        let path = std::path::absolute(&args.file).context(format!("`{name}`"))?;
        durable::replace(&path, draft.text.as_bytes(), durable::SECRET)
            .context(format!("`{name}`"))?;
    }
    // The text comes from the file, so the secret in use is certain to be saved.
    let request = RotateSecretRequest {
        request_id: client.request_id(),
        draft: files::read_text(&args.file)?,
        after_leak: args.leaked,
    };
    let rotated = client.call("rotate the secret", request).await?;
    if is_repeated && rotated.was_in_use {
        warn(&format!(
            "nothing was replaced or revoked, because {name} was in use already; to replace the secret \
             once more, name a new file"
        ));
    }
    app.output.message(&rotated, |_| {
        let mut text = format!(
            "Generation {} of the cluster secret is in use since {}.\n\
             Keep {name} away from the controllers and the backups: a restore needs it, and it opens older backups too.\n",
            rotated.generation,
            time(rotated.since_ms)
        );
        if !rotated.next_steps.is_empty() {
            text += "\nWhat Nube cannot do for you:\n";
        }
        text.extend(rotated.next_steps.iter().map(|step| format!("- {}\n", escape(step))));
        text
    })
}

#[cfg(test)]
mod test {
    use tonic::Status;

    use super::*;

    #[test]
    fn of_all_errors_only_a_refused_certificate_shows_a_change_of_the_ca() {
        let after = |status: Status| shows_change(&Err(Error::from_status("get", &status)));
        assert!(after(Status::unauthenticated("revoked")));
        assert!(shows_change(&Err(Error::untrusted("unknown issuer"))));
        assert!(!after(Status::unavailable("no leader")));
        assert!(!after(Status::internal("a fault")));
    }
}
