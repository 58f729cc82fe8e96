//! What a killed test has left is removed, and what a running test uses is not.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, thread};

use anyhow::{Result, ensure};
use nube_harness::lab::{self, Plan};
use nube_harness::{
    Cloud, Leftovers, PATIENCE, Scratch, Size, eventually, remove_abandoned, storage,
};

/// Names the file in which the child lists what identifies its resources on the host.
const MARKS_FILE: &str = "NUBE_MARKS_FILE";
const SIZE: Size = Size {
    controllers: 1,
    nodes: 1,
};

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().display().to_string()
}

#[test]
#[ignore = "helper: the next test starts it as a child process"]
fn child_runs_clusters_until_it_is_killed() -> Result<()> {
    let marks_file = PathBuf::from(env::var(MARKS_FILE)?);
    let scratch = Scratch::make("16G")?;
    let cloud = Cloud::empty_in(scratch.path(), SIZE)?;
    cloud.start()?;
    cloud.import("micro-container")?;
    cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
    // The first two marks are the cluster's directory and its id.
    let mut marks = cloud.marks()?[..2].to_vec();
    let instance = storage::text(&cloud.json(&["show", "box"])?, "id")?;
    marks.push(instance.trim_start_matches("i-").to_owned());
    marks.extend(scratch.path().parent().map(name_of));
    let plan = Plan {
        controllers: 1,
        hosts: 1,
        simulated: 0,
        controller_settings: "",
    };
    lab::within(plan, |lab| {
        marks.push(lab.mark());
        let unfinished = marks_file.with_extension("new");
        fs::write(&unfinished, marks.join("\n"))?;
        fs::rename(unfinished, marks_file)?;
        thread::sleep(PATIENCE);
        anyhow::bail!("nobody has killed this process")
    })
}

#[test]
#[ignore = "CI"]
fn the_clusters_of_a_killed_test_are_removed_and_those_of_a_running_one_stay() -> Result<()> {
    let own = Cloud::up_bare(SIZE)?;
    let marks_file = own.scratch().join("marks");
    let mut command = Command::new(env::current_exe()?);
    command.args(["--ignored", "child_runs_clusters"]);
    command.env(MARKS_FILE, &marks_file).stdout(Stdio::null());
    let mut child = command.spawn()?;
    let marks = eventually("the child's clusters run", PATIENCE, || {
        Ok(fs::read_to_string(&marks_file)?)
    })?;
    let leftovers = |mark| Leftovers::of(mark, &[Path::new("/run/nube"), &env::temp_dir()]);

    remove_abandoned()?;
    for mark in marks.lines() {
        ensure!(leftovers(mark).none().is_err(), "{mark} is gone too early");
    }

    child.kill()?;
    child.wait()?;
    // The runner may be removing them too, after another test's failure.
    eventually("nothing is left", PATIENCE, || {
        remove_abandoned()?;
        marks.lines().try_for_each(|mark| leftovers(mark).none())
    })?;
    own.verify_bill()
}
