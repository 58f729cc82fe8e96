//! The steps of a term that concern an exercise: its handout, an exam and the collection.

use anyhow::{Result, ensure};
use nube_e2e::class;
use nube_harness::Cloudctl;

use super::{ADA, BOB, PASSWORD, School, TEACHER, ctl, email, project};

const ASSISTANT: &str = "assistant@example.edu";

impl School {
    fn in_server(&self, student: usize, script: &str) -> Result<String> {
        class::run_in(&self.cloud, &project(student), script)
    }

    fn open_tab(&self, tab: &str) -> Result<()> {
        self.browser().open("/classes/linux")?;
        self.press(&format!("a[href$='/classes/linux/{tab}']"))
    }

    pub(super) fn teacher_hands_out_an_exercise(&mut self) -> Result<()> {
        let file = self.cloud.scratch().join("exercise.txt");
        std::fs::write(&file, "6 x 7")?;
        self.open_tab("handouts")?;
        self.follow("/hand-out")?;
        self.browser().choose_file("[data-upload]", &file)?;
        self.look("hand-out")?;
        self.submit(&[], "exercise.txt")?;
        self.browser().wait_for("table", "2 of 2")?;
        assert_eq!(self.in_server(BOB, "cat exercise.txt")?, "6 x 7");
        Ok(())
    }

    pub(super) fn teacher_holds_an_exam(&mut self) -> Result<()> {
        self.open_tab("exam")?;
        self.follow("/exam/set")?;
        self.submit(&[("ends_at_ms", "90m")], "Set the exam")?;
        self.look("exam")?;
        self.browser().open("/classes/linux")?;
        self.browser().wait_for("main", "An exam is running")?;
        self.press(&format!("a[href*='{}'][href$='/terminal']", project(ADA)))?;
        self.type_in_terminal("echo $((6*7)) | tee ~/exercise.txt", "42")?;
        self.open_tab("exam")?;
        self.follow("/exam/end")?;
        self.submit(&[], "No exam is planned")
    }

    pub(super) fn teacher_collects_at_the_deadline(&mut self) -> Result<()> {
        self.open_tab("collections")?;
        self.press("a[href$='/collect']")?;
        let fields = [("folder", "exercise.txt"), ("deadline_ms", "5s")];
        self.submit(&fields, "Planned the collection")?;
        self.cloud.until("the deadline has passed", || {
            let status = self
                .cloud
                .json(&["--project=school", "class", "status", "linux"])?;
            ensure!(status["collections"][0]["begun"] == true, "{status}");
            Ok(())
        })?;
        self.cloud.until("Ada changes her answer", || {
            self.in_server(ADA, "echo late >exercise.txt")
        })?;
        self.browser().wait_for("table", "2 of 2")?;
        self.look("collections")?;
        let files = class::texts(self.browser().download("td a[href$='/download']", "zip")?)?;
        for (student, expected) in [(ADA, "42\n"), (BOB, "6 x 7")] {
            let path = format!("{}/exercise.txt", email(student));
            ensure!(
                files.get(&path).is_some_and(|text| text == expected),
                "{files:#?}"
            );
        }
        Ok(())
    }

    pub(super) fn an_assistant_helps_and_sees_no_money(&mut self) -> Result<()> {
        self.open_tab("assistants")?;
        self.follow("/assistants/add")?;
        self.submit(&[("email", ASSISTANT)], ASSISTANT)?;
        let invitation = self.browser().text("main")?;
        self.press("[action='/logout'] button")?;
        self.accept(&invitation)?;
        self.browser().open("/classes/linux")?;
        self.look("assistant")?;
        let page = self.browser().text("body")?;
        ensure!(!page.contains("5.00") && !page.contains("Limits"), "{page}");
        self.press(&format!("a[href*='{}'][href$='/terminal']", project(BOB)))?;
        self.type_in_terminal("echo $((6*7))-$(hostname)", "42-server")?;

        ctl(
            &self.cloud,
            &format!("--project school class assistant linux {ASSISTANT} --remove"),
        )?;
        self.browser().open("/classes/linux")?;
        self.browser().fill("_email", TEACHER)?;
        self.browser().fill("_password", PASSWORD)?;
        self.press("form .primary")
    }
}
