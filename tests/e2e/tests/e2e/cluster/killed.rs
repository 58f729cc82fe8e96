//! Crashes the agent, controller or host at each step of an import, clone, snapshot and resume. A
//! retry must succeed, and no partial result may remain or be billed.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use nube_e2e::boot_snapshot::{kept, stage};
use nube_harness::{Cloud, Size, eventually, guest_of, micro_image};
use serde_json::Value;

/// Far longer than a step takes on a loaded host.
const PATIENCE: Duration = Duration::from_secs(120);

/// A process that crashes at a failpoint during a command.
struct Death<'a> {
    member: &'a str,
    point: &'a str,
    command: &'a [&'a str],
    /// Also kill the guests, as in a power failure.
    with_guests: bool,
}

impl Death<'_> {
    /// Triggers the crash, restarts the process and retries the command.
    fn play(&self, cloud: &Cloud) -> anyhow::Result<()> {
        let member = self.member;
        let point = self.point;
        println!("{member} dies at {point}: {}", self.command.join(" "));
        cloud.process(member)?.kill()?;
        cloud.start_to_crash(point)?;
        all_run(cloud)?;
        let doomed = cloud.process(member)?;
        let mut command = cloud.command(self.command)?;
        let mut command = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        eventually(point, PATIENCE, || {
            anyhow::ensure!(!doomed.is_alive(), "it is alive");
            Ok(())
        })?;
        command.kill()?;
        command.wait()?;
        if self.with_guests {
            for instance in instances(cloud)? {
                let id = instance["id"].as_str().context("an id")?;
                guest_of(id)?.kill()?;
            }
        }
        cloud.start()?;
        all_run(cloud)?;
        // A committed launch completes without its client.
        let name = self.command.last().copied().unwrap_or_default();
        let is_there = self.command[0] == "launch" && cloud.json(&["show", name]).is_ok();
        if !is_there {
            cloud.ctl(self.command)?;
        }
        nothing_is_left(cloud)
    }
}

fn instances(cloud: &Cloud) -> anyhow::Result<Vec<Value>> {
    let list = cloud.json(&["list"])?;
    Ok(list["instances"].as_array().cloned().unwrap_or_default())
}

fn all_run(cloud: &Cloud) -> anyhow::Result<()> {
    eventually("all run", PATIENCE, || {
        let mut all = instances(cloud)?.into_iter();
        let late = all.find(|one| one["state"] != "INSTANCE_STATE_RUNNING");
        anyhow::ensure!(late.is_none(), "{late:?}");
        Ok(())
    })
}

/// The host reports no unknown instances, and the ledger has one open row for each image and
/// snapshot that a user created. Kept files have one while a clone exists.
fn nothing_is_left(cloud: &Cloud) -> anyhow::Result<()> {
    eventually("nothing is left", PATIENCE, || {
        let node = cloud.json(&["node", "show", "node-1"])?;
        let unknown = node["unknown"].as_array().map_or(0, Vec::len);
        anyhow::ensure!(unknown == 0, "{node:#}");
        Ok(())
    })?;
    let usage = cloud.json(&["bill", "usage"])?;
    let rows = usage["intervals"].as_array().context("intervals")?;
    let begins =
        |text: &Value, with: &str| text.as_str().is_some_and(|text| text.starts_with(with));
    let open = rows.iter().filter(|row| row["ended_at_ms"] == "0");
    let (kept_files, open): (Vec<_>, Vec<_>) =
        open.partition(|row| begins(&row["resource_id"], "kept-"));
    let has_clone = instances(cloud)?
        .iter()
        .any(|instance| begins(&instance["name"], "copy-"));
    assert_eq!(kept_files.len(), usize::from(has_clone), "{usage:#}");
    for (kind, list) in [("image", "images"), ("snapshot", "snapshots")] {
        let found = cloud.json(&[kind, "list"])?;
        let found = found[list].as_array().context("a list")?;
        // `clones_of` is set on images that only back an instance's clones or snapshots.
        let asked = found.iter().filter(|one| match one["clones_of"].as_str() {
            Some(instance) => instance.is_empty(),
            None => true,
        });
        let asked = asked.count();
        let billed = open.iter().filter(|row| row["resource"] == kind).count();
        assert_eq!(billed, asked, "{kind}: {usage:#}");
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn a_crash_at_any_step_leaves_no_partial_result() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?
    .without_prepared_snapshots()?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    let image = micro_image()?;
    let import = ["image", "import", image.to_str().context("a UTF-8 path")?];
    let play = |member, point, with_guests, command: &[&str]| {
        let death = Death {
            member,
            point,
            command,
            with_guests,
        };
        death.play(&cloud)
    };
    for point in ["upload-reserved@1", "upload-stored@3"] {
        play("controller-1", point, false, &import[..])?;
        cloud.ctl(&["image", "delete", "micro"])?;
    }
    cloud.ctl(&import)?;

    // The first VM boots, and its host creates the boot snapshot for later ones.
    let launch = |name| ["launch", "micro", "--name", name];
    play("node-1", "moment-made@1", false, &launch("web"))?;
    cloud.ctl(&["launch", "micro", "--name", "next"])?;
    kept(&cloud, PATIENCE)?;
    for (point, with_guests, name) in [
        ("moment-entering@1", false, "instant-1"),
        ("moment-entered@1", false, "instant-2"),
        ("moment-entering@1", true, "instant-3"),
        ("moment-entered@1", true, "instant-4"),
    ] {
        play("node-1", point, with_guests, &launch(name))?;
        assert_eq!(cloud.ssh(name, &["hostname"])?, name);
        cloud.ctl(&["delete", name, "--wait"])?;
    }
    cloud.ctl(&["launch", "micro", "--name", "last"])?;
    assert_eq!(stage(&cloud, "last")?, "INSTANCE_STAGE_CONTINUED");
    cloud.ctl(&["delete", "next", "last", "--wait"])?;

    cloud.ssh("web", &["echo written > kept; sync"])?;
    for (member, point, with_guests, command) in [
        (
            "controller-1",
            "upload-reserved@1",
            false,
            &["clone", "web", "copy-1"][..],
        ),
        (
            "controller-1",
            "clone-image@1",
            false,
            &["clone", "web", "copy-2"],
        ),
        (
            "node-1",
            "disk-copying@1",
            false,
            &["clone", "web", "copy-3"],
        ),
        ("node-1", "disk-copied@1", true, &["clone", "web", "copy-4"]),
        (
            "controller-1",
            "upload-stored@1",
            false,
            &["snapshot", "create", "--from", "web", "one"],
        ),
        (
            "node-1",
            "disk-copying@1",
            true,
            &["snapshot", "create", "--from", "web", "two"],
        ),
        (
            "node-1",
            "verb-end@2",
            false,
            &["snapshot", "restore", "one"],
        ),
    ] {
        play(member, point, with_guests, command)?;
        if command[0] == "clone" {
            assert_eq!(cloud.ssh(command[2], &["cat kept"])?, "written");
            cloud.ctl(&["delete", command[2], "--wait"])?;
        }
    }
    assert_eq!(cloud.ssh("web", &["cat kept"])?, "written");
    nothing_is_left(&cloud)
}
