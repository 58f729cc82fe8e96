//! The owner and a customer in Chromium, from the first link to a paid invoice.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::foreign::WITH_TABLETS;
use nube_e2e::mirror;
use nube_harness::foreign::{Loader, small_disk};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Size, run};
use serde_json::Value;

use super::crawl::{Inspection, VARIANTS, pattern_of};
use super::{ctl, wait_until_live};
use crate::site::site::mailbox::Mailbox;

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const OWNER: &str = "owner@example.com";
const CUSTOMER: &str = "ada@example.com";
const COLLEAGUE: &str = "bob@example.com";
const PASSWORD: &str = "seven herons cross the weir";
const DISK: &str = "mirror/small.img";

fn up_with_a_catalog() -> Result<Cloud> {
    ensure!(fs::exists(FAKETIME)?, "needs the package libfaketime");
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let served = cloud.scratch().join("mirror");
    let catalog = cloud.scratch().join("catalog.toml");
    fs::create_dir(&served)?;
    fs::copy(
        small_disk(Loader::Menu, WITH_TABLETS)?,
        cloud.scratch().join(DISK),
    )?;
    let sums = run(Command::new("sha256sum")
        .arg("small.img")
        .current_dir(&served))?
    .ok()?;
    fs::write(served.join("SHA256SUMS"), sums)?;
    let port = mirror::on_loopback(served)?;
    let entry = "mirror = 'own'\nfile = 'small.img'\nchecksums = 'SHA256SUMS'\nuser = 'root'";
    fs::write(
        &catalog,
        format!("mirrors.own = 'http://127.0.0.1:{port}'\n[images.small]\n{entry}\n"),
    )?;

    let mut up = cloud.command(&["up", "--controllers", "1", "--nodes", "1"])?;
    up.args(["--memory-mib-per-node", "3072"]);
    up.args(["--base-port", &cloud.base_port().to_string()]);
    run(up.env("NUBE_CATALOG", catalog))?.ok()?;
    Ok(cloud)
}

/// The processes that `up` starts inherit the clock.
fn a_month_ahead(cloud: &Cloud, args: &[&str]) -> Result<String> {
    let mut command = cloud.command(args)?;
    command.env("LD_PRELOAD", FAKETIME).env("FAKETIME", "+40d");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    run(&mut command)?.ok()
}

struct Tour<'a> {
    cloud: &'a Cloud,
    mailbox: Mailbox,
    inspection: Inspection,
    pages_seen: usize,
}

impl Tour<'_> {
    fn browser(&self) -> &Browser {
        &self.inspection.browser
    }

    fn look(&mut self) -> Result<()> {
        self.browser()
            .wait_until("document.readyState == 'complete'")?;
        let path = self.browser().script("return location.pathname")?;
        let pattern = pattern_of(path.as_str().context("no path")?);
        self.pages_seen += 1;
        let name = format!("/tour-{:02}{pattern}", self.pages_seen);
        // The wide variant is last, because a phone hides the menu.
        self.inspection.look(&name, &[VARIANTS[1], VARIANTS[0]])
    }

    /// Clicks, and inspects the page that this loads.
    fn press(&mut self, selector: &str) -> Result<()> {
        self.browser().script("window.isEarlierPage = true")?;
        self.browser().click(selector)?;
        self.browser().wait_until("!window.isEarlierPage")?;
        let problem = self.browser().text("#problem")?;
        ensure!(problem.is_empty(), "after `{selector}`: {problem}");
        self.look()
    }

    fn follow(&mut self, path_ends: &[&str]) -> Result<()> {
        path_ends
            .iter()
            .try_for_each(|path_end| self.press(&format!("a[href$='{path_end}']")))
    }

    fn submit(&mut self, fields: &[(&str, &str)]) -> Result<()> {
        for (name, typed) in fields {
            self.browser().fill(name, typed)?;
        }
        self.press("#submit, .alone form .primary")
    }

    fn open_link_in(&mut self, message: &str) -> Result<()> {
        let (_, rest) = message.split_once("/login/link").context("no link")?;
        let query = rest.split_whitespace().next().context("no token")?;
        self.browser().open(&format!("/login/link{query}"))?;
        self.look()
    }

    fn accept_as(&mut self, email: &str) -> Result<()> {
        self.press("[action='/logout'] button")?;
        let letter = self.mailbox.wait(email, "invitation to Wolke")?;
        self.open_link_in(&letter.body)?;
        self.submit(&[("_password", PASSWORD)])?;
        self.browser().wait_for(".top .project", "acme")
    }

    fn checklist_step(&mut self, path_end: &str) -> Result<()> {
        self.press(".brand")?;
        self.press(&format!("table a[href$='{path_end}']"))
    }

    fn enter_address(&mut self, name: &str) -> Result<()> {
        self.browser().choose("country", "DE")?;
        self.submit(&[
            ("name", name),
            ("street", "Ring 1"),
            ("postal_code", "50667"),
            ("city", "Köln"),
        ])?;
        self.browser().wait_for("#content", name)
    }

    fn import(&mut self, name: &str) -> Result<()> {
        self.submit(&[("name", name)])?;
        self.browser().wait_for("#content", "It has finished")?;
        self.follow(&["/images"])?;
        self.browser().wait_for("table", name)
    }

    fn pull(&mut self, name: &str) -> Result<()> {
        self.follow(&["/images/pull"])?;
        self.browser().choose("source", "small")?;
        self.import(name)
    }

    fn owner_completes_the_checklist(&mut self) -> Result<()> {
        let invite = ["invite", "--cluster", "--role", "admin", "--print"];
        let link = text(&self.cloud.json(&invite)?, "url")?;
        self.open_link_in(&link)?;
        self.submit(&[("_email", OWNER), ("_password", PASSWORD)])?;
        self.browser().wait_for("h2", "Set up renting")?;
        let site = nube_e2e::web::listener(self.cloud, 1);
        let server = self.mailbox.url();
        self.checklist_step("/site/profile")?;
        self.submit(&[("name", "Wolke"), ("support", OWNER), ("url", &site)])?;
        self.checklist_step("/site/mail")?;
        self.submit(&[("from", OWNER), ("url", &server)])?;
        self.checklist_step("/site/seller")?;
        self.browser().fill("vat_id", "DE136695976")?;
        self.browser().fill("vat_basis_points", "19")?;
        self.enter_address("Wolke GmbH")?;
        self.checklist_step("/images")?;
        self.pull("offered")?;
        self.press("table a[href*='/images/']")?;
        self.follow(&["/publish"])?;
        self.submit(&[])?;
        self.checklist_step("/customers/invite")?;
        self.submit(&[("email", CUSTOMER), ("name", "acme")])?;
        self.press(".brand")?;
        ensure!(!self.browser().text("h2")?.contains("Set up renting"));

        // A minute of usage rounds to nothing to pay.
        self.browser().open("/p/acme/customer")?;
        self.follow(&["/customer/charge"])?;
        self.submit(&[("amount_nanos", "100"), ("description", "Setup")])
    }

    fn customer_sets_up(&mut self) -> Result<()> {
        self.accept_as(CUSTOMER)?;
        self.follow(&["/account", "/account/totp"])?;
        let secret = self.browser().text("pre[aria-label=Secret]")?;
        let mut oathtool = Command::new("oathtool");
        let code = run(oathtool.args(["--totp", "--base32", secret.trim()]))?.ok()?;
        self.submit(&[("password", PASSWORD), ("code", code.trim())])?;
        self.browser().wait_for("h1", "Recovery codes")?;
        self.follow(&["/bill", "/bill/prices", "/bill/payment", "/bill/details"])?;
        self.enter_address("Acme AG")?;

        self.follow(&["/images"])?;
        self.pull("pulled")?;
        self.follow(&["/images/upload"])?;
        self.browser()
            .choose_file("[data-upload]", &self.cloud.scratch().join(DISK))?;
        self.import("uploaded")
    }

    fn customer_launches_and_is_warned(&mut self) -> Result<()> {
        self.follow(&["/instances", "/instances/launch"])?;
        self.browser().choose("image", "pulled")?;
        self.submit(&[("name", "web")])?;
        self.browser().wait_for(".badge", "running")?;
        self.follow(&["/bill", "/bill/budget", "/bill/budget/set"])?;
        self.submit(&[("amount", "0.0001"), ("warn", "1")])?;
        self.mailbox.wait(CUSTOMER, "of its budget")?;

        self.customer_copies_the_disk()?;
        // A month waits for a silent host that has instances.
        self.browser().open("/p/acme/instances/web/delete")?;
        self.submit(&[])?;
        self.follow(&["/instances"])?;
        self.browser().wait_for("#content", "No servers yet")
    }

    fn customer_copies_the_disk(&mut self) -> Result<()> {
        self.browser().open("/p/acme/instances/web/snapshot")?;
        self.submit(&[("name", "before")])?;
        self.browser().wait_for(".badge", "succeeded")?;
        self.follow(&["/snapshots", "/restore"])?;
        self.submit(&[])?;
        self.browser().wait_for(".badge", "succeeded")?;
        self.follow(&[
            "/volumes/backups",
            "/volumes/schedules",
            "/volumes/schedules/set",
        ])?;
        self.submit(&[])?;
        self.browser().wait_for(".facts", "Backups kept")
    }

    fn customer_invites_a_colleague(&mut self) -> Result<()> {
        self.follow(&["/members", "/members/invite"])?;
        self.submit(&[("email", COLLEAGUE)])?;
        self.accept_as(COLLEAGUE)
    }

    fn the_invoice_arrives_and_is_paid(&mut self) -> Result<()> {
        self.press("[action='/logout'] button")?;
        ctl(self.cloud, "down")?;
        a_month_ahead(self.cloud, &["up"])?;
        a_month_ahead(self.cloud, &["cluster", "confirm-clock", "--yes"])?;
        // A second month may have ended too, and the owner's project is invoiced as well.
        let subject = self.cloud.until("the first invoice is issued", || {
            let list = ["invoice", "list", "--project", "acme", "-o", "json"];
            let list: Value = serde_json::from_str(&a_month_ahead(self.cloud, &list)?)?;
            Ok(format!(
                "{} from Wolke",
                text(&list["invoices"][0], "number")?
            ))
        })?;
        let letter = self.mailbox.wait(CUSTOMER, &subject)?;
        ensure!(letter.pdf.starts_with(b"%PDF"), "no PDF is attached");
        ensure!(letter.body.contains("Please pay 119."), "{}", letter.body);

        // Chromium refuses a certificate that is not valid yet.
        a_month_ahead(self.cloud, &["down"])?;
        self.cloud.start()?;
        self.browser().open("/login")?;
        self.submit(&[("_email", OWNER), ("_password", PASSWORD)])?;
        wait_until_live(self.browser())?;
        self.follow(&["/customers", "/invoices"])?;
        self.browser().open(&format!("/search?q={CUSTOMER}"))?;
        self.press("table a[href$='/p/acme/customer']")?;
        self.browser().wait_for("table", COLLEAGUE)?;
        self.follow(&["/paid"])?;
        self.submit(&[])?;
        self.browser().wait_for("#notice", "is paid")
    }

    fn owner_corrects_a_payment(&mut self) -> Result<()> {
        self.browser().open("/p/acme/customer/credit")?;
        self.submit(&[("amount_nanos", "2000")])?;
        self.mailbox.wait(CUSTOMER, "was added to the credit")?;
        self.follow(&["/payments/1/remove"])?;
        self.submit(&[])?;
        self.browser().wait_for("table .badge", "removed")?;
        self.mailbox.wait(CUSTOMER, "was taken back").map(drop)
    }

    fn owner_removes_the_customer(&mut self) -> Result<()> {
        self.follow(&["/close"])?;
        self.submit(&[("name", "acme")])?;
        self.browser().wait_for(".badge", "succeeded")?;
        self.mailbox.wait(CUSTOMER, "acme is closed")?;
        self.follow(&["/customers", "/invoices"])?;
        self.browser().wait_for("table", "acme")
    }
}

#[test]
#[ignore = "suite site"]
fn the_owner_and_a_customer_need_only_a_browser() -> Result<()> {
    let cloud = &up_with_a_catalog()?;
    let screenshots = std::env::var_os("NUBE_SCREENSHOTS").map(PathBuf::from);
    let mut tour = Tour {
        cloud,
        mailbox: Mailbox::start()?,
        inspection: Inspection::new(cloud, screenshots)?,
        pages_seen: 0,
    };
    tour.owner_completes_the_checklist()?;
    tour.customer_sets_up()?;
    tour.customer_launches_and_is_warned()?;
    tour.customer_invites_a_colleague()?;
    tour.the_invoice_arrives_and_is_paid()?;
    tour.owner_corrects_a_payment()?;
    tour.owner_removes_the_customer()?;
    tour.inspection.end()
}
