//! Certificates from Pebble, the test authority of Let's Encrypt.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, run};
use serde_json::json;

use super::server::{Running, free_port};
use super::{SIZE, curl, kill_leader};

const NAME: &str = "cloud.nube.test";
/// The lifetime of a certificate. A renewal is due after two thirds of it.
const VALID_SECONDS: u32 = 60;
/// The key of the external account binding, in base64url.
const HMAC_KEY: &str = "bnViZS10ZXN0LWtleS1mb3ItZXh0ZXJuYWwtYWNjb3VudHM";

/// Writes a self-signed certificate for loopback as `NAME.pem`, and its key as `NAME.key`.
pub fn self_signed(cloud: &Cloud, name: &str) -> Result<PathBuf> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let path = cloud.scratch().join(format!("{name}.pem"));
    fs::write(&path, own.cert.pem())?;
    fs::write(path.with_extension("key"), own.signing_key.serialize_pem())?;
    Ok(path)
}

/// Starts a cluster that trusts `trusted.pem` in its scratch directory.
pub fn trusting_cloud() -> Result<Cloud> {
    let cloud = Cloud::empty(SIZE)?;
    let trusted = self_signed(&cloud, "trusted")?;
    let mut up = cloud.command(&["up", "--controllers", "3", "--nodes", "1"])?;
    up.args(["--base-port", &cloud.base_port().to_string()]);
    run(up
        .env("SSL_CERT_FILE", trusted)
        .env("NO_PROXY", "127.0.0.1"))?
    .ok()?;
    Ok(cloud)
}

/// Starts Pebble and its name server, and saves its root as `root.pem`.
fn authority(cloud: &Cloud, port: u16, challenged: u16) -> Result<[Running; 2]> {
    let at = |port: u16| format!("127.0.0.1:{port}");
    let dir = cloud.scratch();
    let dns = at(free_port()?);
    let control = free_port()?;
    let mut names = Command::new("pebble-challtestsrv");
    names.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
    names.args(["-dns01", &dns, "-management", &at(control)]);
    let names = Running::listening(&mut names, control)?;

    let management = at(free_port()?);
    let config = json!({ "pebble": {
        "listenAddress": at(port),
        "managementListenAddress": management,
        "certificate": "trusted.pem",
        "privateKey": "trusted.key",
        "tlsPort": challenged,
        "certificateValidityPeriod": VALID_SECONDS,
        "externalAccountBindingRequired": true,
        "externalAccountMACKeys": { "school": HMAC_KEY },
    }});
    fs::write(dir.join("pebble.json"), config.to_string())?;
    let mut pebble = Command::new("pebble");
    pebble.args(["-config", "pebble.json", "-dnsserver", &dns]);
    // A renewal must answer a challenge too.
    pebble.envs([("PEBBLE_AUTHZREUSE", "0"), ("PEBBLE_VA_NOSLEEP", "1")]);
    let pebble = Running::listening(pebble.current_dir(dir), port)?;
    let url = format!("https://{management}/roots/0");
    let root = cloud.until("Pebble has a root", || {
        run(curl(&dir.join("trusted.pem")).args(["--fail", &url]))?.ok()
    })?;
    fs::write(dir.join("root.pem"), root)?;
    Ok([pebble, names])
}

/// The valid certificate that all of these controllers present.
fn presented(cloud: &Cloud, controllers: &[u16]) -> Result<String> {
    let mut leaves = BTreeSet::new();
    for number in controllers {
        let address = cloud.console_address(*number).to_string();
        let mut client = Command::new("openssl");
        client.args(["s_client", "-connect", &address, "-servername", NAME]);
        client.args(["-verify_return_error", "-verify_hostname", NAME, "-CAfile"]);
        let out = run(client.arg(cloud.scratch().join("root.pem")))?.ok()?;
        let leaf = out.split("CERTIFICATE-----").nth(1);
        leaves.insert(leaf.context("no certificate")?.to_owned());
    }
    ensure!(leaves.len() == 1, "the certificates differ");
    leaves.pop_first().context("no controllers")
}

#[test]
#[ignore = "suite site"]
fn every_controller_presents_it_and_a_new_leader_renews_it() -> Result<()> {
    let cloud = trusting_cloud()?;
    let port = free_port()?;
    let follower = u16::try_from(cloud.leader()? % 3 + 1)?;
    let challenged = cloud.console_address(follower).port();
    let url = format!("https://{NAME}:{challenged}");
    let directory = format!("https://127.0.0.1:{port}/dir");
    let shown = || cloud.ctl(&["site", "show"]).unwrap_or_default();

    cloud.ctl(&["site", "set", "--url", &url, "--acme", &directory])?;
    cloud.until("the cause is shown", || {
        let cause = text(&cloud.json(&["site", "show"])?, "certificate_problem")?;
        ensure!(
            cause.contains(&directory) && shown().contains("refused"),
            "{cause}"
        );
        Ok(())
    })?;

    let _servers = authority(&cloud, port, challenged)?;
    // Setting the directory again ends the pause after a failure.
    cloud.ctl(&["site", "set", "--acme", &directory])?;
    cloud.until("the authority asks for a binding", || {
        ensure!(shown().contains("externalAccountRequired"), "{}", shown());
        Ok(())
    })?;
    let key = cloud.scratch().join("hmac").display().to_string();
    fs::write(&key, HMAC_KEY)?;
    let binding = ["--acme-key-id", "school", "--acme-hmac-file", &key];
    cloud.ctl(&[&["site", "set", "--acme", &directory][..], &binding].concat())?;
    cloud
        .until("it is issued", || presented(&cloud, &[1, 2, 3]))
        .with_context(shown)?;
    ensure!(!shown().contains("refused"), "{}", shown());

    let killed = kill_leader(&cloud)?;
    let others = Vec::from_iter((1..=3).filter(|number| *number != killed));
    let first = cloud.until("it is still presented", || presented(&cloud, &others))?;
    let renewed = cloud.until("it is renewed", || {
        ensure!(presented(&cloud, &others)? != first, "it is the first one");
        Ok(())
    });
    renewed.with_context(shown)
}
