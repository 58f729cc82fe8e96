//! JupyterLab, code-server and WordPress behind published names, in Chromium. The first two have no
//! password of their own, and rely on the name's login.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::Login;
use nube_e2e::{containers, ctl};
use nube_harness::{Cloud, PATIENCE, eventually, isolated, run, shell, workspace};

use super::super::site_on;
use super::authority::{self, Authority, DOMAIN, trusting_cloud};
use crate::site::site::server::Running;

const PASSWORD: &str = "a-long-phrase-of-7-words";
/// Opens a terminal of Jupyter, and keeps its WebSocket and its output.
const OPEN_TERMINAL: &str = r#"
    const headers = { 'X-XSRFToken': document.cookie.match(/_xsrf=([^;]*)/)[1] };
    return fetch('/api/terminals', { method: 'POST', headers }).then(it => it.json()).then(({ name }) => {
        window.printed = '';
        window.socket = new WebSocket(`${location.origin.replace('http', 'ws')}/terminals/websocket/${name}`);
        socket.onopen = () => socket.send(JSON.stringify(['stdin', 'echo $((6 * 7))nd\r']));
        socket.onmessage = event => window.printed += event.data;
    });"#;

/// Installs the applications, and returns their directory. This needs the package registries, so
/// it runs before the test enters its own network namespace.
fn tools() -> Result<String> {
    let mut script = Command::new(workspace().join("tests/app-tools"));
    Ok(run(script.arg("apps"))?.ok()?.trim().to_owned())
}

/// Starts the applications in the network of the container `dev`. Dropping the result ends them.
fn start(cloud: &Cloud, tools: &str, blog: &str) -> Result<Running> {
    let network = cloud.ssh("dev", &["readlink /proc/self/ns/net"])?;
    let network = network.trim().replace('[', "\\[");
    let namespace_file = shell(&format!(
        "find /proc/[0-9]*/ns/net -lname '{network}' 2>/dev/null | head -n 1"
    ))?;
    let home = cloud.scratch().join("applications");
    fs::create_dir(&home)?;
    let log = File::create(cloud.scratch().join("applications.log"))?;
    let script = include_str!("applications.sh");
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace_file.trim()));
    command.args(["unshare", "--pid", "--kill-child", "--mount-proc"]);
    command.args(["bash", "-c", script, "applications", tools, blog]);
    Running::spawn(
        command
            .current_dir(home)
            .stdout(log.try_clone()?)
            .stderr(log),
    )
}

/// Opens the URL until the application has started.
fn open(browser: &Browser, url: &str, selector: &str) -> Result<()> {
    eventually(&format!("{url} has started"), PATIENCE, || {
        browser.open_url(url)?;
        let page = browser.text("body")?;
        ensure!(!page.contains("The server of this site"), "{page}");
        Ok(())
    })?;
    browser.wait_until(&format!("document.querySelector('{selector}')"))
}

fn write_a_blog(browser: &Browser, blog: &str) -> Result<()> {
    open(
        browser,
        &format!("{blog}/wp-admin/install.php?step=1"),
        "#weblog_title",
    )?;
    browser.script(&format!(
        "const form = document.querySelector('#setup');
         form.weblog_title.value = 'Clouds';
         form.user_name.value = 'ann';
         form.admin_password.value = form.admin_password2.value = '{PASSWORD}';
         form.admin_password2.disabled = false;
         form.admin_email.value = 'ann@example.com';
         HTMLFormElement.prototype.submit.call(form);"
    ))?;
    browser.wait_for("h1", "Success")?;
    browser.open_url(&format!("{blog}/wp-login.php"))?;
    browser.script(&format!(
        "loginform.log.value = 'ann'; loginform.pwd.value = '{PASSWORD}'; loginform.submit();"
    ))?;
    browser.wait_for("h1", "Dashboard")?;
    browser.open_url(blog)?;
    browser.wait_for("body", "Hello world")
}

fn use_all(cloud: &Cloud, tools: &str, browser: &Browser) -> Result<()> {
    ctl(cloud, "launch micro-container --name dev")?;
    for range in ["0.0.0.0/0", "::/0"] {
        let rule = format!("--protocol tcp --port 8000 --from {range}");
        ctl(cloud, &format!("security-group add-rule default {rule}"))?;
    }
    let publish = |options: &str| {
        anyhow::Ok(
            ctl(cloud, &format!("publish dev {options}"))?
                .trim()
                .to_owned(),
        )
    };
    let blog = publish("8000 --name blog")?;
    let notebook = publish("8888 --name notebook --login")?;
    let editor = publish("8080 --name editor --login")?;
    let _applications = start(cloud, tools, &blog)?;
    write_a_blog(browser, &blog)?;

    // Nothing wakes before the login.
    let ann = Login::create(cloud, "ann", "member", &["--project", "default"])?;
    let is_asleep = || anyhow::Ok(cloud.json(&["show", "dev"])?["sleep"]["asleep"] == true);
    browser.open_url("about:blank")?;
    ctl(cloud, "sleep dev")?;
    browser.open_url(&format!("{notebook}/lab"))?;
    browser.click("#with-key")?;
    browser.fill("_key", &ann.token)?;
    ensure!(is_asleep()?);
    browser.click("form .primary")?;
    browser.wait_until(&format!("location.origin === '{notebook}'"))?;
    open(browser, &format!("{notebook}/lab"), ".jp-Launcher")?;
    browser.script(OPEN_TERMINAL)?;
    browser.wait_until("window.printed.includes('42nd')")?;

    let first_window = browser.new_window()?;
    open(browser, &editor, ".monaco-workbench")?;
    browser.wait_for(".explorer-folders-view", "blog")?;
    // A sibling's page gets no connection, although the browser has the cookie.
    browser.open_url(&blog)?;
    let socket = format!(
        "{}/api/events/subscribe",
        notebook.replacen("http", "ws", 1)
    );
    browser.script(&format!(
        "new WebSocket('{socket}').onerror = () => window.refused = true"
    ))?;
    browser.wait_until("window.refused")?;

    browser.switch_to(first_window)?;
    ensure!(browser.script("return socket.readyState")? == 1);
    ctl(cloud, &format!("access-key delete {}", ann.key_id))?;
    browser.wait_until("socket.readyState === WebSocket.CLOSED")?;
    ensure!(browser.script("return fetch('/api').then(it => it.status)")? == 401);
    Ok(())
}

#[test]
#[ignore = "suite network"]
fn three_applications_work_on_a_trial_cluster() -> Result<()> {
    let tools = tools()?;
    isolated(|_| {
        let cloud = containers(1)?;
        use_all(&cloud, &tools, &Browser::start(&cloud, "")?)
    })
}

#[test]
#[ignore = "suite network"]
fn three_applications_work_on_port_443() -> Result<()> {
    let tools = tools()?;
    site_on(trusting_cloud, |site| {
        let _authority = Authority::start(site, authority::DAY_SECONDS)?;
        let names = ["blog", "notebook", "editor"].map(|name| format!("{name}-default.{DOMAIN}"));
        authority::set_domain(site, &names.each_ref().map(String::as_str))?;
        let scratch = site.cloud.scratch();
        let roots = [
            scratch.join("root.pem"),
            site.cloud.dir().join("pki/ca.pem"),
        ];
        let bundle = scratch.join("roots.pem");
        fs::write(
            &bundle,
            fs::read_to_string(&roots[0])? + &fs::read_to_string(&roots[1])?,
        )?;
        use_all(
            &site.cloud,
            &tools,
            &Browser::start_in(scratch, &bundle, "")?,
        )
    })
}
