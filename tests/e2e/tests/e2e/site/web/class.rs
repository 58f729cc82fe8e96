//! A teacher without a cluster role takes a class of thirty from its roster to its end, in Chromium.

mod exam;
mod forms;
mod term;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::{Visitor, listener};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Leftovers, Size};

use super::crawl::Inspection;
use super::{ctl, wait_until_live};
use crate::site::site::mailbox::Mailbox;

const STUDENTS: usize = 30;
/// The numbers of the student at the browser, and of her classmate.
const ADA: usize = 0;
const BOB: usize = 1;
const TEACHER: &str = "teacher@example.edu";
const PASSWORD: &str = "seven herons cross the weir";
const MARKUP: &str = "<marquee>Ada</marquee>";
const FORMULA: &str = "=1+1";
const TERMINAL: &str = "#terminal .xterm-rows";
/// The wide variant is last, because a phone hides the menu.
const VARIANTS: [(&str, &str, u32); 2] = [("phone", "dark", 390), ("wide", "light", 1280)];
/// The tables that may grow with a class: its bill, its audit trail, and the answers for retries.
const LASTING_TABLES: [&str; 10] = [
    "accounts",
    "traffic_usage",
    "books",
    "children",
    "descriptions",
    "usage",
    "transitions",
    "events",
    "operations",
    "requests",
];
/// These tables remember any deleted instance for up to an hour.
const EXPIRING_TABLES: [&str; 4] = [
    "instances",
    "placements",
    "released_addresses",
    "traffic_counters",
];

fn email(student: usize) -> String {
    format!("student{student:02}@example.edu")
}

fn project(student: usize) -> String {
    format!("school.linux-student{student:02}")
}

/// Returns a roster as a spreadsheet saves Unicode text: in UTF-16, with tabs.
fn roster(students: usize) -> Vec<u8> {
    let mut roster = "\u{feff}Name\tE-Mail\r\n".to_owned();
    for student in 0..students {
        let name = [MARKUP, FORMULA].get(student).unwrap_or(&"Zoë Müller");
        roster += &format!("{name}\t{}\r\n", email(student));
    }
    roster.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn invitation_path(message: &str) -> Result<&str> {
    let start = message.find("/login/link").context("no link")?;
    message[start..]
        .split_whitespace()
        .next()
        .context("no path")
}

struct School {
    inspection: Inspection,
    cloud: Cloud,
}

impl School {
    /// Starts a cluster with the project `school`, and logs its teacher in.
    fn open() -> Result<Self> {
        let cloud = Cloud::empty(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.start_with(&[
            "--memory-mib-per-node=8192",
            "--vcpus-per-node=40",
            "--disk-mib-per-node=49152",
        ])?;
        cloud.import("micro-container")?;
        ctl(&cloud, "image publish micro-container")?;
        let invitation = cloud.json(&["invite", TEACHER, "--new-project", "school"])?;
        let screenshots = std::env::var_os("NUBE_SCREENSHOTS").map(PathBuf::from);
        let school = Self {
            inspection: Inspection::new(&cloud, screenshots)?,
            cloud,
        };
        school.accept(&text(&invitation, "url")?)?;
        ensure!(!school.browser().text("#menu")?.contains("Classes"));
        Ok(school)
    }

    fn browser(&self) -> &Browser {
        &self.inspection.browser
    }

    fn look(&mut self, name: &str) -> Result<()> {
        self.browser().script("scrollTo(0, 0)")?;
        self.inspection.look(&format!("/class-{name}"), &VARIANTS)
    }

    /// Clicks, and waits for the page that this loads.
    fn press(&self, selector: &str) -> Result<()> {
        self.browser().script("window.isEarlierPage = true")?;
        self.browser().click(selector)?;
        self.browser()
            .wait_until("!window.isEarlierPage && document.readyState == 'complete'")
    }

    fn follow(&self, path_part: &str) -> Result<()> {
        self.press(&format!("a[href*='{path_part}']"))
    }

    fn submit(&self, fields: &[(&str, &str)], expected: &str) -> Result<()> {
        self.browser()
            .script("document.querySelector('#form details')?.setAttribute('open', '')")?;
        for (name, typed) in fields {
            self.browser().fill(name, typed)?;
        }
        self.press("#submit")?;
        let shown = self.browser().text("main")?;
        ensure!(shown.contains(expected), "`{expected}` is not in: {shown}");
        Ok(())
    }

    fn accept(&self, invitation: &str) -> Result<()> {
        self.browser().open(invitation_path(invitation)?)?;
        self.browser().fill("_password", PASSWORD)?;
        self.press("form .primary")?;
        wait_until_live(self.browser())
    }

    /// Fills in the form of a new class, up to its plan.
    fn plan_class(&self, template: &str, roster: &[u8]) -> Result<()> {
        let browser = self.browser();
        let file = self.cloud.scratch().join("roster.txt");
        fs::write(&file, roster)?;
        browser.open("/")?;
        self.follow("/classes")?;
        self.follow("/new-class")?;
        browser.fill("name", "linux")?;
        browser.choose("image", template)?;
        browser.fill("spending_nanos", "5")?;
        browser.fill("ends_at_ms", "90d")?;
        browser.choose_file("[data-attachment]", &file)?;
        browser.wait_for("#form", "Spend at most")
    }

    fn wait_for_badges(&self, state: &str, count: usize) -> Result<()> {
        self.cloud.until(&format!("{count} rows are {state}"), || {
            let badges = self.browser().text("table .badge")?;
            ensure!(
                badges.to_lowercase().matches(state).count() == count,
                "{badges}"
            );
            Ok(())
        })
    }

    fn teacher_creates_the_class(&mut self) -> Result<()> {
        self.plan_class("micro-container", &roster(STUDENTS))?;
        self.browser().wait_for("#form", "For 30 servers")?;
        self.look("plan")?;
        self.browser().click("label:has([name=confirmed])")?;
        self.submit(&[], "The class has 30 students")?;
        self.wait_for_badges("running", STUDENTS)?;
        self.browser().wait_for(".tiles", "0 of 30")?;
        self.browser().wait_for("table", MARKUP)?;
        self.look("table")?;
        let sheet = String::from_utf8(self.browser().download("a[href$='table.csv']", "csv")?)?;
        assert_eq!(sheet.lines().count(), 1 + STUDENTS);
        ensure!(
            sheet.contains(&format!(",'{FORMULA},")) && sheet.contains("Zoë Müller"),
            "{sheet}"
        );
        Ok(())
    }

    /// Returns a field of a student's instance, as the operator sees it.
    fn instance_field(&self, student: usize, instance: &str, field: &str) -> Result<String> {
        text(
            &self
                .cloud
                .json(&["--project", &project(student), "show", instance])?,
            field,
        )
    }

    fn type_in_terminal(&self, line: &str, expected: &str) -> Result<()> {
        self.browser().wait_for(TERMINAL, "#")?;
        self.browser().click("#terminal")?;
        self.browser().enter(line)?;
        self.browser().wait_for(TERMINAL, expected)
    }

    fn ping(&self, address: &str, exit_code: u8) -> Result<()> {
        let line = format!("ping -c 2 -W 3 {address} >/dev/null; echo {address} gave $?");
        self.type_in_terminal(&line, &format!("{address} gave {exit_code}"))
    }

    /// The first servers of all students may have the same address, so Bob gets a second one.
    fn teacher_helps_bob(&mut self) -> Result<()> {
        self.browser()
            .click(&format!("[aria-label='Select {}']", email(BOB)))?;
        self.press("[formaction$='/limits']")?;
        self.look("limits")?;
        let quota = [
            ("instances", "2"),
            ("vcpus", "2"),
            ("memory_mib", "1024"),
            ("disk_mib", "4096"),
        ];
        self.submit(&quota, "All were accepted")?;
        ctl(
            &self.cloud,
            &format!(
                "--project {} launch micro-container --name second",
                project(BOB)
            ),
        )?;
        self.browser().open("/classes/linux")?;
        self.press(&format!("a[href*='{}'][href$='/terminal']", project(BOB)))?;
        self.ping(&self.instance_field(BOB, "second", "private_ip")?, 0)
    }

    fn ada_works_only_on_her_own_server(&mut self, mailbox: &Mailbox) -> Result<()> {
        self.press("[action='/logout'] button")?;
        self.accept(&mailbox.wait(&email(ADA), "invitation")?.body)?;
        self.browser()
            .wait_for("#parent-access", "The admins of school")?;
        self.browser().wait_for(".tiles", "Money left")?;
        self.look("student")?;
        let browser = self.browser();
        ensure!(!browser.text("main")?.contains("Launch"));
        self.press("table a[href$='/terminal']")?;
        self.type_in_terminal("echo $((6*7))-$(hostname)", "42-server")?;
        self.ping(&self.instance_field(ADA, "server", "private_ip")?, 0)?;
        self.ping(&self.instance_field(BOB, "second", "private_ip")?, 1)?;
        for path in [
            format!("/p/{}/instances/server/terminal", project(BOB)),
            format!(
                "/instances/{}/terminal",
                self.instance_field(BOB, "server", "id")?
            ),
            "/p/school/classes/linux/limits?all=1".to_owned(),
            "/classes/linux/limits?all=1".to_owned(),
        ] {
            browser.open(&path)?;
            let title = browser.text("h1")?;
            ensure!(
                ["Not found", "Not permitted"].contains(&title.as_str()),
                "{path}: {title}"
            );
        }
        Ok(())
    }

    fn ada_cannot_lift_her_limits(&self) -> Result<()> {
        let browser = self.browser();
        browser.open("/bill/budget/set")?;
        self.submit(&[("amount", "500")], "Set the budget")?;
        browser.wait_for("#problem", "admin")?;
        for path in ["/account", "/help", "/bill/budget"] {
            browser.open(path)?;
            let page = browser.text("body")?;
            ensure!(
                !page.contains("Close the account") && !page.contains("Payment"),
                "{page}"
            );
        }
        browser.wait_for(".facts", "5.00")?;
        browser.open("/instances/server/edit")?;
        browser.click("input[name*=protect]")?;
        self.press("#submit")?;
        let server = self
            .cloud
            .json(&["--project", &project(ADA), "show", "server"])?;
        assert_eq!(server["delete_protection"], true);
        Ok(())
    }

    fn the_others_join(&self, mailbox: &Mailbox) -> Result<()> {
        let visitor = Visitor::new(&self.cloud, &listener(&self.cloud, 1))?;
        for student in BOB..STUDENTS {
            let letter = mailbox.wait(&email(student), "invitation")?;
            let form = visitor.form(invitation_path(&letter.body)?)?;
            visitor
                .submit(&form.with("_password", PASSWORD))?
                .with_status(303)?;
        }
        Ok(())
    }

    fn change_whole_class(
        &self,
        action: &str,
        fields: &[(&str, &str)],
        expected: &str,
    ) -> Result<()> {
        self.browser().open("/classes/linux")?;
        self.follow(&format!("/{action}?all=1"))?;
        self.submit(fields, expected)
    }

    fn end_class_in(&self, duration: &str) -> Result<()> {
        self.change_whole_class("limits", &[("ends_at_ms", duration)], "earlier")?;
        self.browser().click("label:has([name=earlier])")?;
        self.submit(&[], "All were accepted")
    }

    fn the_class_ends(&mut self, mailbox: &Mailbox) -> Result<()> {
        self.press("[action='/logout'] button")?;
        self.browser().fill("_email", TEACHER)?;
        self.browser().fill("_password", PASSWORD)?;
        self.press("form .primary")?;
        self.end_class_in("20s")?;
        for address in (0..STUDENTS).map(email).chain([TEACHER.to_owned()]) {
            mailbox.wait(&address, "ends on")?;
            mailbox.wait(&address, "has ended")?;
        }
        self.browser().open("/classes/linux")?;
        self.browser().wait_for(".tiles", "30 of 30")?;
        self.wait_for_badges("ended", STUDENTS)?;
        // Bob's row lists its two servers without a badge.
        self.wait_for_badges("stopped", STUDENTS - 1)?;
        self.change_whole_class("start", &[], "30 of 30 failed")?;
        self.look("results")?;
        self.change_whole_class("limits", &[("grace_seconds", "5s")], "All were accepted")?;
        self.browser().open("/classes")?;
        self.browser().wait_for("#content", "No classes yet")?;
        self.browser().open("/bill")?;
        self.browser()
            .wait_for(".note", "child projects have spent")
    }

    /// Returns the number of records in each table that a class must leave as it was.
    fn record_counts(&self) -> Result<BTreeMap<String, String>> {
        let origin = format!("http://127.0.0.1:{}", self.cloud.base_port() + 101);
        let metrics = Visitor::new(&self.cloud, &origin)?.get("/metrics")?.body;
        let counts: BTreeMap<String, String> = metrics
            .lines()
            .filter_map(|line| {
                line.strip_prefix("nube_state_records{table=\"")?
                    .split_once("\"} ")
            })
            .filter(|(table, _)| {
                !LASTING_TABLES.contains(table) && !EXPIRING_TABLES.contains(table)
            })
            .map(|(table, count)| (table.to_owned(), count.to_owned()))
            .collect();
        ensure!(counts.contains_key("people"), "{metrics}");
        Ok(counts)
    }

    fn on_host(&self, id: &str) -> Leftovers {
        Leftovers::of(id.trim_start_matches("i-"), &[&self.cloud.dir()])
    }
}

#[test]
#[ignore = "suite identity"]
fn thirty_students_get_a_server_each_until_the_end() -> Result<()> {
    let mailbox = Mailbox::start()?;
    let mut school = School::open()?;
    ctl(
        &school.cloud,
        &format!("site set --url {}", listener(&school.cloud, 1)),
    )?;
    ctl(
        &school.cloud,
        &format!("site mail {} --from cloud@example.edu", mailbox.url()),
    )?;
    ctl(&school.cloud, "--project school child allow --children 30")?;
    let before = school.record_counts()?;

    school.teacher_creates_the_class()?;
    school.teacher_helps_bob()?;
    school.ada_works_only_on_her_own_server(&mailbox)?;
    school.ada_cannot_lift_her_limits()?;
    school.the_others_join(&mailbox)?;
    let mut servers = vec![school.instance_field(BOB, "second", "id")?];
    for student in 0..STUDENTS {
        servers.push(school.instance_field(student, "server", "id")?);
    }
    ensure!(
        !school.on_host(&servers[0]).0.is_empty(),
        "the search misses a running server"
    );
    school.the_class_ends(&mailbox)?;

    school.cloud.verify_bill()?;
    ctl(&school.cloud, "--project school bill verify")?;
    let events = ctl(&school.cloud, "--project school events --last 1000")?;
    assert_eq!(events.matches("child.end").count(), STUDENTS, "{events}");
    school.cloud.until("nothing else is left", || {
        servers
            .iter()
            .try_for_each(|id| school.on_host(id).none())?;
        let mut changed = school.record_counts()?;
        changed.retain(|table, count| before.get(table) != Some(count));
        ensure!(changed.is_empty(), "{changed:?}");
        Ok(())
    })?;
    school.inspection.end()
}
