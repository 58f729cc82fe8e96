//! Logins through `oidc-provider`, with curl as the browser.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl, hide_own_cluster, run, within};
use serde_json::{Value, json};

use super::server::{Running, free_port};
use super::{SIZE, curl};

const CHECK: Duration = Duration::from_secs(5);

fn site_url(cloud: &Cloud) -> String {
    format!("https://{}", cloud.console_address(1))
}

fn start_provider(cloud: &Cloud) -> Result<Running> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tools = package.join("../../target/browser-tools");
    ensure!(
        tools.join("node_modules/oidc-provider").exists(),
        "run `tests/browser-tools --provider`"
    );
    let port = free_port()?;
    let url = site_url(cloud);
    let secret = cloud.scratch().join("secret");
    fs::write(&secret, "needs: 100%+escaping")?;
    let mut node = Command::new(tools.join("node/bin/node"));
    node.arg(package.join("tests/e2e/site/site/provider.mjs"))
        .arg(tools);
    node.args([port.to_string(), format!("{url}/login/callback")]);
    let node = Running::listening(node.current_dir(cloud.scratch()), port)?;

    cloud.ctl(&["project", "create", "shop"])?;
    cloud.ctl(&["site", "set", "--url", &url])?;
    let mut set = cloud.command(&["site", "oidc", &format!("http://127.0.0.1:{port}")])?;
    set.args(["--role", "staff=shop:member", "--role", "owners=shop:admin"]);
    set.args(["--check-seconds", &CHECK.as_secs().to_string()]);
    run(set
        .args(["--client-id", "nube", "--secret-file"])
        .arg(secret))?
    .ok()?;
    Ok(node)
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Result<&'a str> {
    let found = text
        .split_once(start)
        .and_then(|(_, rest)| rest.split(end).next());
    found.with_context(|| format!("no `{start}` in {text}"))
}

fn is_member(mut cloudctl: Command) -> Result<()> {
    let me: Value = serde_json::from_str(&run(cloudctl.args(["whoami", "-o", "json"]))?.ok()?)?;
    ensure!(me["project_name"] == "shop", "{me}");
    ensure!(me["project_role"] == "ACCESS_ROLE_MEMBER", "{me}");
    Ok(())
}

struct Person<'a> {
    cloud: &'a Cloud,
    name: &'a str,
}

impl Person<'_> {
    fn file(&self, extension: &str) -> std::path::PathBuf {
        self.cloud
            .scratch()
            .join(self.name)
            .with_extension(extension)
    }

    /// Posts the fields if there are any, and follows redirects.
    fn open(&self, url: &str, fields: &[(&str, &str)]) -> Result<String> {
        let mut client = curl(&self.cloud.dir().join("pki/ca.pem"));
        let jar = self.file("cookies");
        client.args(["-L", url, "-b"]).arg(&jar).arg("-c").arg(&jar);
        let own = site_url(self.cloud);
        if url.starts_with(&own) && !fields.is_empty() {
            client.args(["--fail-with-body", "-H", &format!("Origin: {own}")]);
        }
        for (name, value) in fields {
            client.args(["--data-urlencode", &format!("{name}={value}")]);
        }
        run(&mut client)?.ok()
    }

    fn page(&self, path: &str) -> Result<String> {
        self.open(&(site_url(self.cloud) + path), &[])
    }

    fn sees_project(&self) -> Result<bool> {
        Ok(self.page("/p/shop")?.contains("action=\"/logout\""))
    }

    /// Returns the last page of the login.
    fn log_in(&self, is_verified: bool) -> Result<String> {
        let email = format!("{}@example.com", self.name);
        let claims = json!({ "email": email, "email_verified": is_verified, "groups": ["staff"] });
        fs::write(self.file("json"), claims.to_string())?;
        let mut page = self.page("/login/provider")?;
        for prompt in ["login", "consent"] {
            let fields = [("prompt", prompt), ("login", self.name)];
            page = self.open(between(&page, "action=\"", '"')?, &fields)?;
        }
        Ok(page)
    }

    /// A `cloudctl` that knows nothing of the operator's credentials.
    fn terminal(&self) -> Result<Command> {
        fs::create_dir_all(self.file("home"))?;
        let mut command = Command::new(self.cloud.command(&[])?.get_program());
        hide_own_cluster(command.env_clear().env("HOME", self.file("home")));
        Ok(command)
    }

    fn log_in_terminal(&self) -> Result<()> {
        let url = site_url(self.cloud);
        let log = self.file("log");
        let mut login = self.terminal()?;
        login.args(["login", &url, "--no-open", "--ca"]);
        login.arg(self.cloud.dir().join("pki/ca.pem"));
        let mut login = Running::spawn(login.stderr(File::create(&log)?))?;
        let code = self.cloud.until("a code is shown", || {
            let shown = fs::read_to_string(&log)?;
            let mut words =
                shown.split(|character: char| !character.is_ascii_hexdigit() && character != '-');
            let code = words.find(|word| word.split('-').map(str::len).eq([4; 4]));
            code.map(str::to_owned).with_context(|| shown.clone())
        })?;
        let page = self.page("/account/terminal")?;
        let (_, form) = page
            .split_once("<form id=\"form\"")
            .with_context(|| page.clone())?;
        let mut fields = vec![("code", code.as_str())];
        for name in ["_request", "_token"] {
            fields.push((name, between(form, &format!("\"{name}\" value=\""), '"')?));
        }
        self.open(&(url + between(form, "action=\"", '"')?), &fields)?;
        let status = self
            .cloud
            .until("the login ends", || login.0.try_wait()?.context("it runs"))?;
        ensure!(status.success(), "{}", fs::read_to_string(&log)?);
        Ok(())
    }
}

#[test]
#[ignore = "suite identity"]
fn a_person_has_the_mapped_role_until_the_provider_removes_the_account() -> Result<()> {
    let cloud = &Cloud::up_bare(SIZE)?;
    let _provider = start_provider(cloud)?;
    let ada = Person { cloud, name: "ada" };
    let page = ada.log_in(true)?;
    ensure!(ada.sees_project()?, "{page}");
    let cookies = fs::read_to_string(ada.file("cookies"))?;
    fs::write(
        ada.file("token"),
        between(&cookies, "__Host-nube-session\t", '\n')?,
    )?;
    fs::set_permissions(ada.file("token"), fs::Permissions::from_mode(0o600))?;
    let mut session = ada.terminal()?;
    session.args(["--config", &cloud.config_with_token(&ada.file("token"))?]);
    is_member(session)?;
    ada.log_in_terminal()?;

    // Without this wait, a check that refuses everybody would pass below.
    std::thread::sleep(CHECK * 3);
    is_member(ada.terminal()?)?;
    ensure!(ada.sees_project()?, "a check has ended the session");

    fs::remove_file(ada.file("json"))?;
    within("access ends", CHECK * 6, || {
        ensure!(!ada.sees_project()?, "the console still opens");
        run(ada.terminal()?.arg("whoami"))?.refused(7).map(drop)
    })
}

#[test]
#[ignore = "suite identity"]
fn a_person_with_an_unverified_address_logs_in_without_it() -> Result<()> {
    let cloud = &Cloud::up_bare(SIZE)?;
    let _provider = start_provider(cloud)?;
    for (name, is_verified) in [("bob", false), ("eve", true)] {
        let person = Person { cloud, name };
        let page = person.log_in(is_verified)?;
        ensure!(person.sees_project()?, "{page}");
        let members = cloud.ctl(&["user", "list", "--project", "shop"])?;
        ensure!(
            members.contains(&format!("{name}@example.com")) == is_verified,
            "{members}"
        );
    }
    Ok(())
}
