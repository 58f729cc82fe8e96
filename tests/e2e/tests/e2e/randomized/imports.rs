//! Imports that run in the background, which only the web console starts.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{run, shell};

use super::check::until;
use super::world::World;

/// Returns the name and the file of a new ISO, a format that is stored unchanged.
fn disc(world: &mut World) -> Result<(String, String)> {
    let name = world.fresh("disc-");
    fs::create_dir_all(world.file("discs"))?;
    let file = world.file(&format!("discs/{name}.iso"));
    shell(&format!("xorriso -outdev {file} -mkdir /{name} --"))?;
    Ok((name, file))
}

fn check_and_delete(world: &mut World, name: &str, file: &str) -> Result<()> {
    let show = format!("image show {name}");
    let image = world.json(&show)?;
    let sum = shell(&format!("sha256sum {file}"))?;
    let (sum, _) = sum.split_once(' ').context("a digest")?;
    ensure!(image["disk"]["sha256"] == sum, "not {sum}: {image}");
    world.bill(&show)?;
    world.ok(&format!("image delete {name}")).map(drop)
}

pub fn download(world: &mut World) -> Result<()> {
    let (name, file) = disc(world)?;
    let port = nube_e2e::mirror::on_loopback(world.file("discs").into())?;
    let url = format!("http://127.0.0.1:{port}/{name}.iso");
    // The list for webhooks also applies to imports.
    world.admin("webhook allow 127.0.0.1/32")?;
    let fields = [("source", url.as_str()), ("name", name.as_str())];
    world.in_console("images/import", &fields)?;
    world.admin("webhook allow --none")?;
    check_and_delete(world, &name, &file)
}

/// Sends the request that the page's script sends.
pub fn upload(world: &mut World) -> Result<()> {
    let (name, file) = disc(world)?;
    let person = super::people::person(world)?;
    let path = "/p/tenant/images/upload";
    let origin = &person.browser.origin;
    world.comment(&format!("# in the web console: {path} with {file}"));
    let query = until(path, || person.browser.form(path))?
        .with("name", &name)
        .with("source", "disc.iso")
        .with("size", &fs::metadata(&file)?.len().to_string())
        .encoded();
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "120"]);
    curl.arg("--cacert")
        .arg(world.cloud.dir().join("pki/ca.pem"));
    curl.args(["--fail-with-body", "-T", &file, "-b", &person.cookie]);
    curl.arg("-H").arg(format!("origin: {origin}"));
    let page = run(curl.arg(format!("{origin}{path}/file?{query}")))?.ok()?;
    let (_, id) = page.split_once("/operations/").context(page.clone())?;
    world.ok(&format!("operation wait {id} --wait-timeout 300"))?;
    check_and_delete(world, &name, &file)
}
