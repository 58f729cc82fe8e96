//! A person in two projects: the switch, a new key's examples, the history, and the rarer forms.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::{Login, Visitor, listener};
use nube_e2e::{containers, ctl};
use nube_harness::storage::{as_root, text};
use nube_harness::{Aws, Cloud, Cloudctl, PATIENCE, bin, run};

use super::wait_until_live;

const EMAIL: &str = "maria@example.com";
const PASSWORD: &str = "seven herons cross the weir";

struct Person<'a> {
    cloud: &'a Cloud,
    browser: Browser,
}

impl Person<'_> {
    fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("/p/default{path}"))
    }

    fn follow(&self, path_end: &str) -> Result<()> {
        self.browser.click(&format!("main a[href$='{path_end}']"))
    }

    fn submit(&self, expected: &str) -> Result<()> {
        self.browser.click("#submit")?;
        self.browser.wait_for("main", expected)
    }

    /// Returns a shell on the person's own machine, which knows nothing of the cluster.
    fn shell(&self, script: &str) -> Result<Command> {
        let home = self.cloud.scratch().join("laptop");
        fs::create_dir_all(&home)?;
        let programs = [
            bin("cloudctl")?.with_file_name(""),
            Aws::tools("awscli")?.join("bin"),
            "/usr/bin".into(),
        ];
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(&home).env_clear();
        shell
            .env("HOME", home)
            .env("PATH", std::env::join_paths(programs)?);
        shell.env("AWS_EC2_METADATA_DISABLED", "true");
        Ok(shell)
    }

    fn accept_invitation(&self, project: &str) -> Result<()> {
        let invite = [
            "--project",
            project,
            "invite",
            EMAIL,
            "--role=admin",
            "--print",
        ];
        self.browser
            .open_url(&text(&self.cloud.json(&invite)?, "url")?)?;
        self.browser.fill("_password", PASSWORD)?;
        self.browser.click("form .primary")?;
        wait_until_live(&self.browser)
    }

    fn switch_projects(&self) -> Result<()> {
        for (project, shown) in [("default", "storefront"), ("staging", "First steps")] {
            self.browser.click("[popovertarget=projects]")?;
            let offered = self.browser.text("#projects")?;
            ensure!(!offered.contains("zebra"), "{offered}");
            self.browser
                .click(&format!("#projects a[href='/p/{project}']"))?;
            self.browser.wait_for(".top .project", project)?;
            self.browser.wait_for("main", shown)?;
        }
        Ok(())
    }

    fn list_projects_in_a_terminal(&self) -> Result<()> {
        let script = format!(
            "timeout 120 cloudctl login {} --no-open --ca {:?} >&2; cloudctl project list -o json",
            listener(self.cloud, 1),
            self.cloud.dir().join("pki/ca.pem")
        );
        let prompt = self.cloud.scratch().join("prompt");
        let list = self.cloud.scratch().join("projects.json");
        let mut terminal = self
            .shell(&script)?
            .stdout(File::create(&list)?)
            .stderr(File::create(&prompt)?)
            .spawn()?;
        let code = self.cloud.until("the terminal shows its code", || {
            let printed = fs::read_to_string(&prompt)?;
            let (_, code) = printed.split_once("this code:").context(printed.clone())?;
            Ok(code
                .split_whitespace()
                .next()
                .context("no code")?
                .to_owned())
        })?;
        self.open("/account/terminal")?;
        self.browser.fill("code", &code)?;
        self.submit("logs in now")?;
        ensure!(
            terminal.wait()?.success(),
            "{}",
            fs::read_to_string(prompt)?
        );

        let list: serde_json::Value = serde_json::from_slice(&fs::read(list)?)?;
        let projects = list["projects"].as_array().context("projects")?;
        let mut names = Vec::from_iter(
            projects
                .iter()
                .filter_map(|project| project["name"].as_str()),
        );
        names.sort_unstable();
        assert_eq!(names, ["default", "staging"]);
        Ok(())
    }

    fn paste_the_examples_of_a_new_key(&self) -> Result<()> {
        self.open("/access-keys/create")?;
        self.submit("New access key")?;
        assert_eq!(self.browser.violations()?, Vec::<String>::new());
        let address = text(&self.cloud.json(&["show", "storefront"])?, "private_ip")?;
        let [cloudctl, aws] = ["cloudctl", "AWS tools"].map(|client| {
            self.browser
                .text(&format!("pre[aria-label='Example for {client}']"))
        });
        let aws = aws?;
        let endpoint = format!("AWS_ENDPOINT_URL={}\n", listener(self.cloud, 1));
        ensure!(aws.contains(&endpoint), "{aws}");
        for example in [cloudctl?, aws] {
            let printed = run(&mut self.shell(&example)?)?.ok()?;
            ensure!(printed.contains(&address), "{printed}");
        }
        Ok(())
    }

    fn create_test_and_delete_a_webhook(&self) -> Result<()> {
        let receiver = TcpListener::bind("127.0.0.1:0")?;
        receiver.set_nonblocking(true)?;
        ctl(self.cloud, "webhook allow 127.0.0.1/32")?;
        self.open("/webhooks/create")?;
        self.browser.fill("name", "alerts")?;
        self.browser
            .fill("url", &format!("http://{}/hook", receiver.local_addr()?))?;
        self.submit("whsec_")?;
        self.follow("/webhooks")?;
        self.follow("/test")?;
        self.submit("on its way")?;

        let (mut stream, _) = self
            .cloud
            .until("a message arrives", || Ok(receiver.accept()?))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let request_line = BufReader::new(&stream)
            .lines()
            .next()
            .context("no request")??;
        assert_eq!(request_line, "POST /hook HTTP/1.1");
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        self.browser.wait_for("table", "delivered")?;
        self.follow("/delete")?;
        self.submit("No webhooks yet")
    }

    fn launch_from_a_volume(&self) -> Result<()> {
        as_root(self.cloud, "storefront", "echo rye >/bread")?;
        ctl(self.cloud, "backup create storefront --name good")?;
        ctl(self.cloud, "backup restore good system")?;
        self.open("/volumes/system")?;
        self.follow("/launch")?;
        self.browser.fill("name", "copy")?;
        self.submit("Launched")?;
        self.browser.wait_for(".heading .badge", "running")?;
        assert_eq!(as_root(self.cloud, "copy", "cat /bread")?, "rye");
        Ok(())
    }

    fn read_the_history_of_restores(&self) -> Result<()> {
        ctl(self.cloud, "snapshot create before --from storefront")?;
        self.open("/volumes/backups")?;
        self.browser
            .click("table a[href*='/instances/'][href$='/restore']")?;
        self.submit("It has finished")?;
        ctl(self.cloud, "snapshot restore before --wait")?;
        self.open("/instances/storefront")?;
        self.browser.wait_for(".marked", "snapshot before")?;
        self.follow("/timeline")?;
        for line in [
            &format!("{EMAIL} asked to restore it"),
            "root disk from backup good",
            "root disk from snapshot before",
        ] {
            self.browser.wait_for("main", line)?;
        }
        let history = self.browser.text("main")?;
        ensure!(!history.contains("→ pending"), "{history}");

        self.open(&format!("/audit?actor={EMAIL}"))?;
        self.browser.wait_for("table", EMAIL)
    }

    fn see_the_end_of_a_suspension(&self) -> Result<()> {
        ctl(self.cloud, "customer suspend default --reason unpaid")?;
        self.cloud
            .wait_state("storefront", "INSTANCE_STATE_STOPPED")?;
        self.open("/instances")?;
        self.browser.wait_for("table", "suspended")?;
        ctl(self.cloud, "customer resume default")?;
        self.open("/instances")?;
        self.browser.wait_for("table", "may run servers again")?;
        ensure!(!self.browser.text("main")?.contains("suspended"));
        Ok(())
    }
}

fn only_members_are_shown_by_address(cloud: &Cloud) -> Result<()> {
    let colleague = Visitor::logged_in(cloud, &Login::create(cloud, "bob", "admin", &[])?)?;
    let audit = || {
        anyhow::Ok(
            colleague
                .get("/audit?resource=storefront")?
                .with_status(200)?
                .body,
        )
    };
    ensure!(audit()?.contains(EMAIL));
    let actor = text(
        &cloud.json(&["events", "--actor", EMAIL])?["events"][0],
        "actor",
    )?;
    let name = actor
        .strip_prefix("user/")
        .context("JSON has lost the actor's kind")?;
    cloud.ctl(&["principal", "role", name, "none"])?;
    let page = audit()?;
    ensure!(page.contains(name) && !page.contains(EMAIL), "{page}");
    Ok(())
}

fn the_owner_sets_keeps_and_removes_a_cap(cloud: &Cloud) -> Result<()> {
    let login = Login::create(cloud, "chief", "admin", &["--cluster"])?;
    let owner = Visitor::logged_in(cloud, &login)?;
    for (field, typed, status, has_cap) in [
        ("monthly_cap", "much", 422, false),
        ("monthly_cap", "3.75", 303, true),
        ("price", "0.02", 303, true),
        ("monthly_cap", "", 303, false),
    ] {
        let form = owner.form("/prices/n1.small/change")?.with(field, typed);
        owner.submit(&form)?.with_status(status)?;
        let book = ctl(cloud, "price show")?;
        assert_eq!(book.contains("monthly_cap = \"3.75\""), has_cap, "{book}");
    }
    Ok(())
}

fn an_admin_locks_a_stolen_password(cloud: &Cloud) -> Result<()> {
    let login = Login::create(cloud, "warden", "admin", &["--cluster"])?;
    let admin = Visitor::logged_in(cloud, &login)?;
    let events = cloud.json(&["events", "--actor", EMAIL])?;
    let actor = text(&events["events"][0], "actor")?;
    let name = actor.strip_prefix("user/").context("a user")?;
    let form = admin.form(&format!("/members/{name}/reset"))?;
    ensure!(form.fields.contains_key("lock"), "the form cannot lock");
    admin.submit(&form.with("lock", "on"))?.with_status(200)?;
    let events = ctl(cloud, "events --all-projects --actor user/warden")?;
    ensure!(events.contains("principal.lock"), "{events}");
    Ok(())
}

#[test]
#[ignore = "suite site"]
fn a_person_works_in_two_projects() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "launch micro-container --name storefront")?;
    ctl(cloud, "project create staging")?;
    ctl(cloud, "project create zebra")?;
    let browser = Browser::start(cloud, &listener(cloud, 1))?;
    let person = Person { cloud, browser };
    person.accept_invitation("default")?;
    person.accept_invitation("staging")?;
    person.switch_projects()?;
    person.paste_the_examples_of_a_new_key()?;
    person.list_projects_in_a_terminal()?;
    person.create_test_and_delete_a_webhook()?;
    person.launch_from_a_volume()?;
    person.read_the_history_of_restores()?;
    person.see_the_end_of_a_suspension()?;
    an_admin_locks_a_stolen_password(cloud)?;
    only_members_are_shown_by_address(cloud)?;
    the_owner_sets_keeps_and_removes_a_cap(cloud)
}
