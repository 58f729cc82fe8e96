//! A tenant's first steps in Chromium, at a controller's listener and through `cloudctl web`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::{Login, Loopback, listener};
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, eventually};

use super::{THREE_CONTROLLERS, log_in, new_public_key, wait_until_live};

const NO_ERRORS: [&str; 0] = [];
/// A typed line that has no result by then is typed again.
const RESULT_WAIT: Duration = Duration::from_secs(10);

struct Tenant<'a> {
    cloud: &'a Cloud,
    browser: &'a Browser,
    /// Whether controllers are killed along the way.
    has_faults: bool,
}

impl Tenant<'_> {
    /// The browser is logged in.
    fn first_steps(&self) -> Result<()> {
        self.add_key()?;
        self.lose_controller(1)?;
        self.launch()?;
        self.lose_controller(2)?;
        self.use_terminal()?;
        self.set_budget()?;
        self.lose_controller(3)?;
        self.download_invoice()?;
        self.delete()?;
        assert_eq!(self.browser.errors()?, NO_ERRORS);
        Ok(())
    }

    /// It stays down until the next one is lost.
    fn lose_controller(&self, number: u16) -> Result<()> {
        if self.has_faults {
            self.cloud.start()?;
            let name = format!("controller-{number}");
            self.cloud.process(&name)?.kill()?;
        }
        Ok(())
    }

    fn follow(&self, path_end: &str) -> Result<()> {
        self.browser.click(&format!("a[href$='{path_end}']"))
    }

    fn submit(&self, notice: &str) -> Result<()> {
        self.browser.click("#submit")?;
        self.browser.wait_for("#notice", notice)
    }

    fn add_key(&self) -> Result<()> {
        let public_key = new_public_key(self.cloud, "laptop")?;
        self.follow("/members")?;
        self.follow("/ssh-keys")?;
        self.follow("/ssh-keys/add")?;
        self.browser.fill("name", "laptop")?;
        self.browser.fill("public_key", &public_key)?;
        self.submit("laptop")?;
        let key = self.cloud.json(&["ssh-key", "show", "laptop"])?;
        self.browser.wait_for("table", &text(&key, "fingerprint")?)
    }

    /// As the form writes it, without trailing zeros.
    fn hourly_price(&self, name: &str) -> Result<String> {
        let list = self.cloud.json(&["type", "list"])?;
        let mut types = list["instance_types"].as_array().into_iter().flatten();
        let found = types
            .find(|instance_type| instance_type["name"] == name)
            .context("no such type")?;
        let nanos: f64 = text(found, "price_nanos_per_hour")?.parse()?;
        Ok((nanos / 1e9).to_string())
    }

    /// The list is open in another window before the launch, so only an event can change it.
    fn launch(&self) -> Result<()> {
        let browser = self.browser;
        self.follow("/instances")?;
        browser.wait_for("#content", "No servers yet")?;
        browser.script("window.isFirstLoad = true")?;
        let list = browser.new_window()?;
        browser.open("/instances/launch")?;
        browser.fill("name", "web")?;
        browser.choose("image", "micro")?;
        browser.choose("ssh_keys", "laptop")?;
        for size in ["n1.small", "n1.micro"] {
            browser.choose("instance_type", size)?;
            browser.wait_for(".command", &format!("--type {size}"))?;
            browser.wait_for(".facts", &self.hourly_price(size)?)?;
        }
        self.submit("web")?;
        browser.switch_to(list)?;
        browser.wait_for("table .badge", "running")?;
        assert_eq!(browser.script("return window.isFirstLoad")?, true);
        let instances = self.cloud.json(&["list"])?["instances"].take();
        assert_eq!(instances.as_array().map(Vec::len), Some(1), "{instances}");
        assert_eq!(instances[0]["instance_type"], "n1.micro");
        Ok(())
    }

    /// The result is not part of the typed line, so an echo does not pass for it.
    fn multiply_by_seven(&self, number: u16) -> Result<()> {
        let result = format!("{}-web", number * 7);
        eventually("the guest's shell answers", PATIENCE, || {
            let browser = self.browser;
            browser
                .wait_until("document.querySelector('#terminal-state[data-state=connected]')")?;
            browser.click("#terminal")?;
            browser.enter("")?;
            browser.enter(&format!("echo $(({number}*7))-$(hostname)"))?;
            eventually(&result, RESULT_WAIT, || {
                let screen = browser.text("#terminal .xterm-rows")?;
                ensure!(screen.contains(&result), "the screen shows: {screen}");
                Ok(())
            })
        })
    }

    fn use_terminal(&self) -> Result<()> {
        let browser = self.browser;
        let id = text(&self.cloud.json(&["show", "web"])?, "id")?;
        self.follow(&id)?;
        self.follow("/terminal")?;
        self.multiply_by_seven(6)?;
        if self.has_faults {
            // One of the two that run carries the terminal.
            browser.script("window.isFirstLoad = true")?;
            self.lose_controller(3)?;
            self.lose_controller(1)?;
            self.multiply_by_seven(7)?;
            assert_eq!(browser.script("return window.isFirstLoad")?, true);
            return Ok(());
        }
        let first = browser.new_window()?;
        browser.open(&format!("/instances/{id}/terminal"))?;
        self.multiply_by_seven(8)?;
        browser.switch_to(first)?;
        browser.wait_for("#terminal-state", "taken over")
    }

    fn set_budget(&self) -> Result<()> {
        self.follow("/bill")?;
        self.follow("/bill/budget")?;
        self.follow("/bill/budget/set")?;
        self.browser.fill("amount", "12.50")?;
        self.submit("budget")?;
        let budget = self.cloud.json(&["budget", "show"])?;
        assert_eq!(budget["monthly_nanos"], "12500000000");
        Ok(())
    }

    /// A new cluster has only the month's draft. Its quantities rise every few seconds, so the
    /// browser's copy is compared with one from before and one from after.
    fn download_invoice(&self) -> Result<()> {
        let file = self.cloud.scratch().join("draft.pdf").display().to_string();
        let by_cli = || {
            let download = ["invoice", "download", "draft", "--file", &file];
            self.cloud.ctl(&download)?;
            anyhow::Ok(std::fs::read(&file)?)
        };
        self.follow("/bill/invoices")?;
        self.follow("/bill/invoices/draft")?;
        self.browser.wait_for("table", "n1.micro")?;
        eventually("both give the same PDF", PATIENCE, || {
            let before = by_cli()?;
            let saved = self.browser.download("a[href$='/pdf']", "pdf")?;
            ensure!(saved == before || saved == by_cli()?, "they differ");
            Ok(())
        })
    }

    fn delete(&self) -> Result<()> {
        self.browser.open("/instances/web")?;
        self.follow("/delete")?;
        self.submit("web")?;
        self.follow("/instances")?;
        self.browser.wait_for("#content", "No servers yet")
    }
}

#[test]
#[ignore = "CI"]
fn first_steps_at_a_controller_until_the_key_is_revoked() -> Result<()> {
    let cloud = &Cloud::shared(&["micro"])?;
    let login = Login::create(cloud, cloud.project(), "admin", &[])?;
    let browser = &Browser::start(cloud, &listener(cloud, 1))?;
    browser.open("/")?;
    log_in(browser, &login)?;
    let tenant = Tenant {
        cloud,
        browser,
        has_faults: false,
    };
    tenant.first_steps()?;

    browser.open("/ssh-keys")?;
    wait_until_live(browser)?;
    browser.wait_for("#content", "laptop")?;
    cloud.ctl(&["access-key", "delete", &login.key_id])?;
    browser.wait_for("#expired:not([hidden])", "Your login has ended")?;
    assert!(!browser.text("main")?.contains("laptop"));
    assert_eq!(browser.errors()?, NO_ERRORS);

    // An empty log proves something only if a violation would be in it.
    browser.script("document.body.setAttribute('style', 'color: red')")?;
    eventually("the violation is logged", PATIENCE, || {
        let errors = browser.errors()?.concat();
        ensure!(errors.contains("Content Security Policy"), "{errors}");
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn first_steps_through_cloudctl_web_while_controllers_are_killed() -> Result<()> {
    let cloud = &Cloud::up(THREE_CONTROLLERS)?;
    let web = Loopback::start(cloud, &Login::create(cloud, "alice", "admin", &[])?)?;
    let browser = &Browser::start(cloud, &web.origin)?;
    browser.open(&web.entry)?;
    wait_until_live(browser)?;
    let tenant = Tenant {
        cloud,
        browser,
        has_faults: true,
    };
    tenant.first_steps()?;
    cloud.verify_bill()
}
