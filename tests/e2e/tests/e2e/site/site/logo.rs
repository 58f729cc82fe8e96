//! The logo is replicated, and shown before a login.

use std::fs;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl, run};

use super::{SIZE, curl};

/// One black pixel.
const PNG: &[u8] = b"\x89PNG\x0d\x0a\x1a\x0a\
    \0\0\0\x0dIHDR\0\0\0\x01\0\0\0\x01\x08\0\0\0\0\x3a\x7e\x9bU\
    \0\0\0\x0aIDAT\x78\x9c\x63\x60\0\0\0\x02\0\x01H\xaf\xa4\x71\
    \0\0\0\0IEND\xaeB\x60\x82";

/// Returns the content type and the body.
fn get(cloud: &Cloud, controller: u16, path: &str) -> Result<(String, Vec<u8>)> {
    let body = cloud.scratch().join("body");
    let url = format!("https://{}{path}", cloud.console_address(controller));
    let mut request = curl(&cloud.dir().join("pki/ca.pem"));
    request.args(["--fail", "--write-out", "%{content_type}", &url]);
    let kind = run(request.arg("--output").arg(&body))?.ok()?;
    Ok((kind, fs::read(body)?))
}

/// The logo's path on the login page.
fn linked(cloud: &Cloud, controller: u16) -> Result<Option<String>> {
    let page = String::from_utf8(get(cloud, controller, "/login")?.1)?;
    let path = page.split('"').find(|it| it.starts_with("/logo?"));
    Ok(path.map(str::to_owned))
}

#[test]
#[ignore = "suite site"]
fn every_controller_serves_it_until_it_is_removed() -> Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let file = cloud.scratch().join("logo.png");
    fs::write(&file, PNG)?;
    run(cloud.command(&["site", "set", "--logo"])?.arg(file))?.ok()?;
    for controller in 1..=3 {
        let path = cloud.until("the login page has it", || {
            linked(&cloud, controller)?.context("no logo")
        })?;
        let (kind, body) = get(&cloud, controller, &path)?;
        ensure!(kind == "image/png" && body == PNG, "{kind}: {body:?}");
    }
    cloud.ctl(&["site", "set", "--no-logo"])?;
    cloud.until("it is removed", || {
        ensure!(linked(&cloud, 1)?.is_none(), "the login page has it");
        Ok(())
    })
}
