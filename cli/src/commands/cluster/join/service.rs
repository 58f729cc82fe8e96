//! `join` without `--dir`: sets up the packaged agent or controller under systemd.

use nube_client::error::{Context, Error, Result};
use sha2::{Digest, Sha256};

use super::again::enroll_again;
use super::{Token, describe_member, enroll, json};
use crate::commands::App;
use crate::commands::cluster::join::args::Join;
use crate::commands::cluster::system::{self, Service};

pub async fn run(app: &App, mut args: Join, token: &Token) -> Result<()> {
    let service = match args.address {
        Some(_) => Service::Controller,
        None => Service::Agent,
    };
    let _lock = system::check_and_lock()?;
    refuse_another_cluster(Service::Controller, token)?;
    // A restored cluster has a new CA.
    if !args.again {
        refuse_another_cluster(Service::Agent, token).map_err(|error| {
            error.detail("if that cluster was restored from a backup or has a new CA, add --again")
        })?;
    }
    let unit = service.unit();
    if service.is_configured() && !args.again {
        service.start()?;
        let value = serde_json::json!({ "config": service.config(), "start": "" });
        return app.output.value(&value, |_| {
            format!("This host has joined already; {unit} runs. If it was removed, add --again.\n")
        });
    }
    // Check the host before the one-time token is used.
    let listen = match args.listen.is_empty() {
        true => args.address.iter().cloned().collect(),
        false => args.listen.clone(),
    };
    let warnings = system::check(service == Service::Agent, &listen)?;
    if service == Service::Controller {
        args.image_dir.get_or_insert("../images".to_owned());
    }
    let (answer, config) = match args.again {
        true => enroll_again(app, &service.dir(), &args, token, system::stop_agent).await?,
        false => enroll(app, &service.dir(), &args, token).await?,
    };
    service.start()?;
    warnings.iter().for_each(system::warn);
    let text = format!("Joined as {}; {unit} runs.\n", describe_member(&answer));
    app.output.value(&json(&answer, &config, ""), |_| text)
}

fn refuse_another_cluster(service: Service, token: &Token) -> Result<()> {
    if !service.is_configured() {
        return Ok(());
    }
    let path = service.dir().join("ca.pem");
    let what = format!("`{}`", path.display());
    let text = std::fs::read(&path).context(&what)?;
    let (_, ca) = x509_parser::pem::parse_x509_pem(&text).context(&what)?;
    if Sha256::digest(&ca.contents)[..] == token.fingerprint {
        return Ok(());
    }
    let text = format!("this host belongs to another cluster: {what} is not the token's CA");
    Err(Error::failed(text).hint(format!(
        "remove it there, stop {}, and move `{}` away",
        service.unit(),
        service.dir().display()
    )))
}
