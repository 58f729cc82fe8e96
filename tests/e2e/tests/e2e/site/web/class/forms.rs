//! The forms for classes and child projects, on a site without a mail server.

use anyhow::{Result, ensure};
use nube_e2e::web::{Login, Visitor};
use nube_harness::Cloudctl;

use super::{ADA, BOB, School, ctl, email, project};

const ROSTER_BYTES_MAX: usize = 1 << 20;

impl School {
    fn operator_allows_children_and_shares_an_image(&self) -> Result<()> {
        let login = Login::create(&self.cloud, "chief", "admin", &["--cluster"])?;
        let operator = Visitor::logged_in(&self.cloud, &login)?;
        for path in ["/p/school/customer/children", "/customer/children"] {
            let form = operator.form(path)?.with("children_max", "5");
            operator.submit(&form)?.with_status(303)?;
        }
        for (verb, is_shared) in [("share", true), ("unshare", false)] {
            let form = operator.form(&format!("/images/micro-container/{verb}-with-children"))?;
            operator.submit(&form)?.with_status(303)?;
            let page = operator.get("/images/micro-container")?.body;
            assert_eq!(page.contains("All child projects"), is_shared);
        }
        Ok(())
    }

    fn the_largest_file_outlasts_a_refusal(&mut self) -> Result<()> {
        let mut roster = format!("email\n{}\n{}", email(ADA), email(BOB)).into_bytes();
        roster.resize(ROSTER_BYTES_MAX, b'\n');
        self.plan_class("micro-container", &roster)?;
        self.submit(&[], "Nothing was changed yet")?;
        ensure!(!ctl(&self.cloud, "project list")?.contains("linux"));
        self.browser().click("label:has([name=confirmed])")?;
        self.submit(&[], "The class has 2 students")?;
        let links = String::from_utf8(self.browser().download("a[href$='links.csv']", "csv")?)?;
        assert_eq!(links.matches("/login/link?").count(), 2, "{links}");
        self.wait_for_badges("running", 2)?;
        self.look("links")
    }

    fn a_new_roster_deletes_only_after_a_confirmation(&mut self) -> Result<()> {
        self.follow("/roster")?;
        self.browser()
            .fill("roster", &format!("{}\n{}", email(ADA), email(2)))?;
        self.submit(&[], "Delete 1 project with all data")?;
        self.browser().click("label:has([name=confirmed])")?;
        self.submit(&[], "Nothing was changed yet")?;
        self.look("roster")?;
        assert_eq!(
            self.instance_field(BOB, "server", "state")?,
            "INSTANCE_STATE_RUNNING"
        );
        self.browser()
            .click("label:has([name=confirmed]:not(:checked))")?;
        self.submit(&[], &email(2))?;
        self.browser().wait_for("main", "Kept until")?;
        ensure!(
            !self
                .browser()
                .text("[aria-label=Students]")?
                .contains(&email(BOB))
        );
        self.wait_for_badges("running", 2)
    }

    fn the_whole_class_is_stopped_reset_and_deleted(&self) -> Result<()> {
        let in_guest = |line| {
            ctl(
                &self.cloud,
                &format!("--project {} exec server -- {line}", project(ADA)),
            )
        };
        in_guest("touch /homework")?;
        self.change_whole_class("reset", &[("confirmed", "other")], "not the name")?;
        ensure!(in_guest("ls /")?.contains("homework"));
        self.submit(&[("confirmed", "linux")], "All were accepted")?;
        self.cloud.until("the disk is replaced", || {
            ensure!(!in_guest("ls /")?.contains("homework"));
            Ok(())
        })?;
        for (action, state) in [("stop", "stopped"), ("start", "running")] {
            self.change_whole_class(action, &[], "All were accepted")?;
            self.press(".heading .primary")?;
            self.wait_for_badges(state, 2)?;
        }
        self.press("[formaction$='/delete']")?;
        self.submit(&[], "Nothing is selected")?;
        self.change_whole_class("delete", &[("confirmed", "linux")], "All were accepted")?;
        self.press(".heading .primary")?;
        self.browser().wait_for("#content", "No classes yet")
    }

    fn a_plain_child_is_created_changed_and_deleted(&mut self) -> Result<()> {
        self.follow("/children")?;
        self.follow("/children/create")?;
        self.submit(&[("name", "ci"), ("spending_nanos", "20")], "20.00")?;
        self.look("child")?;
        self.follow("/children/limits")?;
        self.submit(&[("spending_nanos", "30")], "All were accepted")?;
        self.press(".heading .primary")?;
        self.browser().wait_for("table", "30.00")?;
        self.look("children")?;
        self.press("td a")?;
        self.follow("/children/delete")?;
        self.submit(&[], "All were accepted")?;
        self.press(".heading .primary")?;
        self.browser().wait_for("#content", "No child projects")
    }
}

#[test]
#[ignore = "suite identity"]
fn a_teacher_manages_a_class_and_a_child_without_mail() -> Result<()> {
    let mut school = School::open()?;
    school.operator_allows_children_and_shares_an_image()?;
    school.the_largest_file_outlasts_a_refusal()?;
    school.a_new_roster_deletes_only_after_a_confirmation()?;
    school.the_whole_class_is_stopped_reset_and_deleted()?;
    school.a_plain_child_is_created_changed_and_deleted()?;
    school.browser().open("/bill/budget/at-limit")?;
    school.browser().choose("action", "sleep")?;
    school.submit(&[], "Servers sleep. They keep")?;
    school.look("budget")?;
    school.inspection.end()
}
