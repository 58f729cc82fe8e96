//! Two classes of 0.4.0, one with VMs and one with containers. In each, one student's server runs
//! during the upgrade, and the other's is stopped.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{eventually, run};
use nube_release_tests::cluster::{Cluster, PATIENCE};

use super::{Before, ensure_same};

/// Each class and its template.
const CLASSES: [(&str, &str); 2] = [("linux", "micro"), ("shell", "micro-container")];
/// The students whose servers run.
pub const PRESENT: [Student; 2] = [Student::new("linux", "ada"), Student::new("shell", "cy")];
const ABSENT: [Student; 2] = [Student::new("linux", "bo"), Student::new("shell", "di")];
const WORK: &str = "/srv/work";

#[derive(Clone, Copy)]
pub struct Student {
    class: &'static str,
    pub name: &'static str,
}

impl Student {
    const fn new(class: &'static str, name: &'static str) -> Self {
        Self { class, name }
    }

    fn all() -> impl Iterator<Item = Self> {
        PRESENT.into_iter().chain(ABSENT)
    }

    fn of_class(class: &'static str) -> impl Iterator<Item = Self> {
        Self::all().filter(move |student| student.class == class)
    }

    fn email(self) -> String {
        format!("{}@example.org", self.name)
    }

    fn answer(self) -> String {
        format!("solved by {}\n", self.name)
    }

    /// Returns a command line that acts in the student's project.
    fn in_project(self, line: &str) -> String {
        format!("--project default.{}-{} {line}", self.class, self.name)
    }

    /// Waits until a program succeeds in the student's server, and returns its output.
    fn exec(self, cluster: &Cluster, command: &str) -> Result<String> {
        let line = self.in_project(&format!("exec server -- {command}"));
        let what = format!("`{command}` in the server of {}", self.name);
        eventually(&what, PATIENCE, || cluster.ctl(&line))
    }

    /// Returns the boot ID and the start of the first process, because a container has its host's
    /// boot ID.
    pub fn boot(self, cluster: &Cluster) -> Result<String> {
        let files = "/proc/sys/kernel/random/boot_id /proc/1/stat";
        self.exec(cluster, &format!("awk {{print$1,$22}} {files}"))
    }
}

pub fn begin_term(cluster: &Cluster) -> Result<()> {
    cluster.ctl("child allow --children 4")?;
    for (class, image) in CLASSES {
        let roster = Student::of_class(class).map(|student| student.email() + "\n");
        fs::write(cluster.home().join("roster.txt"), String::from_iter(roster))?;
        cluster.ctl(&format!(
            "class create {class} --roster roster.txt --image {image} --limit 5 --ends 90d --yes"
        ))?;
    }
    for student in Student::all() {
        fs::write(cluster.home().join("answer"), student.answer())?;
        student.exec(cluster, &format!("mkdir -p {WORK}"))?;
        cluster.ctl(&student.in_project(&format!("cp answer server:{WORK}/answer")))?;
        student.exec(cluster, "sync")?;
    }
    for student in ABSENT {
        cluster.ctl(&student.in_project("stop server --force --wait"))?;
    }
    Ok(())
}

pub fn handouts_arrive(cluster: &Cluster, _: &Before) -> Result<()> {
    let task = "solve it\n";
    fs::write(cluster.home().join("task"), task)?;
    for student in PRESENT {
        cluster.ctl(&format!("class hand-out {} task --to /srv", student.class))?;
        let received = student.exec(cluster, "cat /srv/task")?;
        ensure_same(&format!("the task of {}", student.name), &received, task)?;
    }
    Ok(())
}

/// The stopped servers have never run under this release.
pub fn old_work_is_collected(cluster: &Cluster, before: &Before) -> Result<()> {
    for (class, _) in CLASSES {
        cluster.ctl(&format!(
            "class collect {class} {WORK} --name first --to {class}.zip"
        ))?;
        let file = File::open(cluster.home().join(format!("{class}.zip")))?;
        let mut archive = zip::ZipArchive::new(file)?;
        let mut read = |path: &str| -> Result<String> {
            let entry = archive.by_name(&format!("{class}-first/{path}"))?;
            Ok(std::io::read_to_string(entry)?)
        };
        let results = read("RESULTS.txt")?;
        for student in Student::of_class(class) {
            let path = format!("{}/answer", student.email());
            let answer = read(&path).with_context(|| format!("{path}, with {results}"))?;
            ensure_same(&path, &answer, &student.answer())?;
        }
    }
    // A collection only pauses a server.
    for student in PRESENT {
        let what = format!("the boot of {}", student.name);
        ensure_same(&what, &student.boot(cluster)?, &before.boots[student.name])?;
    }
    Ok(())
}

pub fn resets_are_undone(cluster: &Cluster, _: &Before) -> Result<()> {
    for student in PRESENT {
        let class = student.class;
        cluster.ctl(&format!("class reset {class} --yes"))?;
        student.exec(cluster, &format!("test ! -e {WORK}"))?;
        cluster.ctl(&format!("class reset {class} --undo --yes"))?;
    }
    for student in ABSENT {
        let start = format!("class start {} {}", student.class, student.email());
        eventually("its restore allows a start", PATIENCE, || {
            cluster.ctl(&start)
        })?;
    }
    for student in Student::all() {
        let answer = student.exec(cluster, &format!("cat {WORK}/answer"))?;
        ensure_same("the restored answer", &answer, &student.answer())?;
    }
    Ok(())
}

pub fn servers_sleep_between_lessons(cluster: &Cluster, _: &Before) -> Result<()> {
    let mut date = Command::new("date");
    date.env("LC_ALL", "C").args(["-u", "-d", "3 days", "+%a"]);
    let distant_day = run(&mut date)?.ok()?;
    for student in PRESENT {
        let Student { class, name } = student;
        let boot = student.boot(cluster)?;
        cluster.ctl(&format!(
            "class hours {class} {} 10-12 --zone UTC --binding",
            distant_day.trim()
        ))?;
        eventually(&format!("the server of {name} sleeps"), PATIENCE, || {
            let shown = cluster.json(&student.in_project("show server"))?;
            ensure!(shown["sleep"]["asleep"] == true, "{shown}");
            Ok(())
        })?;
        let wake = cluster.try_ctl(&student.in_project("exec server -- true"))?;
        ensure!(
            wake.code != Some(0) && wake.err.contains("cloudctl class open"),
            "{wake:?}"
        );
        cluster.ctl(&format!("class open {class} --until 2h"))?;
        let what = format!("the boot of {name}");
        ensure_same(&what, &student.boot(cluster)?, &boot)?;
    }
    Ok(())
}
