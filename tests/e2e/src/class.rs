//! The class `linux` of the default project, with real guests.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use anyhow::{Result, ensure};
use nube_harness::{Cloud, Cloudctl};

use crate::ctl;

pub fn project(student: &str) -> String {
    format!("default.linux-{student}")
}

/// Creates the class for `STUDENT@example.com`, and waits until each server runs a command.
pub fn create(cloud: &Cloud, students: &[&str], options: &str) -> Result<()> {
    let roster = cloud.scratch().join("roster.csv");
    let addresses = students
        .iter()
        .map(|student| format!("{student}@example.com\n"));
    std::fs::write(&roster, String::from_iter(addresses))?;
    let roster = roster.display();
    cloud.until("the cluster's version has classes", || {
        ctl(cloud, &format!("child allow --children {}", students.len()))
    })?;
    let create = format!(
        "class create linux --roster {roster} --links {roster}.links --limit 5 --ends 30d --yes {options}"
    );
    ctl(cloud, &create)?;
    for student in students {
        await_output(cloud, student, "echo up", "up")?;
    }
    Ok(())
}

/// Runs a script in root's home in a student's server.
pub fn run(cloud: &Cloud, student: &str, script: &str) -> Result<String> {
    run_in(cloud, &project(student), script)
}

pub fn run_in(cloud: &Cloud, project: &str, script: &str) -> Result<String> {
    let script = format!("cd && {script}");
    cloud.ctl(&[
        "--project",
        project,
        "exec",
        "server",
        "--",
        "sh",
        "-c",
        &script,
    ])
}

pub fn await_output(cloud: &Cloud, student: &str, script: &str, expected: &str) -> Result<()> {
    cloud.until(&format!("`{script}` gives {student} `{expected}`"), || {
        let output = run(cloud, student, script)?;
        ensure!(output.trim() == expected, "{output}");
        Ok(())
    })
}

/// Returns the texts of a ZIP archive's files, by their paths below its only folder.
pub fn texts(archive: Vec<u8>) -> Result<BTreeMap<String, String>> {
    let mut archive = zip::ZipArchive::new(Cursor::new(archive))?;
    let mut texts = BTreeMap::new();
    for index in 0..archive.len() {
        let mut file = archive.by_index(index)?;
        let name = file.name()?.into_owned();
        ensure!(
            file.enclosed_name().is_some() && !file.is_symlink(),
            "{name} may lead outside"
        );
        if let Some((_, path)) = name.split_once('/').filter(|_| file.is_file()) {
            let mut text = String::new();
            file.read_to_string(&mut text)?;
            texts.insert(path.to_owned(), text);
        }
    }
    Ok(texts)
}
