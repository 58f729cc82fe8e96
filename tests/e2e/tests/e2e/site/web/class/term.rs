//! A whole term of two students, from its first template to its end.

use anyhow::{Result, ensure};
use nube_harness::Cloudctl;

use super::{ADA, School, ctl, project, roster};

impl School {
    /// The template is the server `draft` with one more file, which has the template's name.
    fn teacher_makes_a_template(&self, name: &str) -> Result<()> {
        ctl(
            &self.cloud,
            &format!("--project school exec draft -- cp /etc/hostname /{name}"),
        )?;
        self.browser().open("/instances/draft")?;
        self.follow("/template")?;
        self.submit(&[("name", name)], "Started")?;
        self.browser().wait_for("main", "succeeded")
    }

    fn teacher_changes_the_template(&mut self) -> Result<()> {
        self.teacher_makes_a_template("second")?;
        self.browser().open("/classes/linux")?;
        self.follow("/template")?;
        self.browser().choose("image", "second")?;
        self.browser().click("label:has([name=reset])")?;
        self.look("template")?;
        self.submit(&[], "Reset: all of linux")?;
        self.submit(&[("confirmed", "linux")], "All were accepted")?;
        let read = format!(
            "--project {} exec server -- cat /first /second",
            project(ADA)
        );
        self.cloud.until("the student has the exercise", || {
            ctl(&self.cloud, &read).map(drop)
        })
    }

    fn teacher_downloads_a_file_of_a_backup(&mut self) -> Result<()> {
        ctl(&self.cloud, "--project school exec draft -- mkdir /essay")?;
        ctl(
            &self.cloud,
            "--project school exec draft -- cp /etc/hostname /essay/<b>name.txt",
        )?;
        ctl(&self.cloud, "--project school backup create draft")?;
        self.browser().open("/volumes/backups")?;
        self.follow("/files")?;
        self.press("td a[href*='/files?'][href$='essay']")?;
        self.browser().wait_for("table", "<b>name.txt")?;
        self.look("files")?;
        let file = self.browser().download("td a[href*='/download?']", "txt")?;
        assert_eq!(String::from_utf8(file)?.trim(), "draft");
        Ok(())
    }

    fn times_are_in_the_readers_zone(&self) -> Result<()> {
        let mut date = std::process::Command::new("date");
        let printed = nube_harness::run(date.args(["--utc", "--date=2 days", "+%F"]))?.ok()?;
        let end = printed.trim();
        ctl(
            &self.cloud,
            &format!("--project school class update linux --ends {end}T10:00:00Z"),
        )?;
        self.browser().move_to_zone("Asia/Kolkata")?;
        self.browser().open("/classes/linux")?;
        let tiles = self.browser().text(".tiles")?;
        ensure!(tiles.contains(&format!("{end} 15:30")), "{tiles}");
        Ok(())
    }
}

#[test]
#[ignore = "suite identity"]
fn a_teacher_takes_a_class_through_a_term() -> Result<()> {
    let mut school = School::open()?;
    ctl(&school.cloud, "--project school child allow --children 2")?;
    ctl(
        &school.cloud,
        "--project school launch micro-container --name draft --wait running",
    )?;
    school.teacher_makes_a_template("first")?;
    school.plan_class("first", &roster(2))?;
    school.browser().click("label:has([name=confirmed])")?;
    school.submit(&[], "The class has 2 students")?;
    school.wait_for_badges("running", 2)?;

    school.teacher_hands_out_an_exercise()?;
    school.teacher_holds_an_exam()?;
    school.teacher_collects_at_the_deadline()?;
    school.an_assistant_helps_and_sees_no_money()?;
    school.teacher_changes_the_template()?;
    school.teacher_downloads_a_file_of_a_backup()?;
    school.times_are_in_the_readers_zone()?;
    school.end_class_in("3s")?;
    school.browser().open("/classes/linux")?;
    school.wait_for_badges("ended", 2)?;
    school.cloud.verify_bill()?;
    school.inspection.end()
}
