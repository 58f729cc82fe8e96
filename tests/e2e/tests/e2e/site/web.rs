//! The web console: in Chromium, by following every link, and with bad requests.

mod bad_input;
mod class;
mod crawl;
mod customer;
mod lists;
mod person;
mod scenario;
mod screen;
mod server;

use std::process::Command;

use anyhow::Result;
use nube_e2e::browser::Browser;
use nube_e2e::ctl;
use nube_e2e::web::Login;
use nube_harness::{Cloud, Size, run};

const THREE_CONTROLLERS: Size = Size {
    controllers: 3,
    nodes: 1,
};

fn new_public_key(cloud: &Cloud, name: &str) -> Result<String> {
    let file = cloud.scratch().join(name);
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]);
    run(keygen.arg(&file))?.ok()?;
    let text = std::fs::read_to_string(file.with_extension("pub"))?;
    Ok(text.trim().to_owned())
}

/// The browser is at the login page.
fn log_in(browser: &Browser, login: &Login) -> Result<()> {
    browser.click("#with-key")?;
    browser.fill("_key", &login.token)?;
    browser.click("form .primary")?;
    wait_until_live(browser)
}

fn wait_until_live(browser: &Browser) -> Result<()> {
    browser.wait_until("document.querySelector('#live[data-state=live]')")
}
