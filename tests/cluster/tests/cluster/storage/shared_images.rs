//! Sharing and publishing images across projects.

use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, micro_image};
use serde_json::Value;

/// Prepends `--project bee`.
fn bee<'a>(args: &[&'a str]) -> Vec<&'a str> {
    [&["--project", "bee"], args].concat()
}

/// The error that `bee` gets for an inaccessible image, with the image name masked.
fn refusal(cloud: &Cloud, verb: &[&str], image: &str) -> anyhow::Result<String> {
    let text = cloud
        .try_ctl(&bee(&[verb, &[image]].concat()))?
        .refused(3)?;
    Ok(text.replace(image, "IMAGE"))
}

/// Errors must not reveal whether an image or project exists.
fn nothing_is_learned(cloud: &Cloud, id: &str) -> anyhow::Result<()> {
    for verb in [&["launch"][..], &["image", "show"], &["image", "delete"]] {
        let never = refusal(cloud, verb, "nobody/nothing")?;
        for there in ["default/micro", "default/nothing", "micro", id] {
            assert_eq!(refusal(cloud, verb, there)?, never, "{verb:?} {there}");
        }
    }
    Ok(())
}

fn listed(cloud: &Cloud) -> anyhow::Result<Vec<Value>> {
    let list = cloud.json(&bee(&["image", "list"]))?;
    Ok(list["images"].as_array().cloned().unwrap_or_default())
}

/// Waits until the instance of `bee` is in `state` on a host other than `not_on`.
fn wait_for(cloud: &Cloud, state: &str, not_on: &str) -> anyhow::Result<Value> {
    eventually(&format!("web is {state}"), Duration::from_secs(120), || {
        let now = cloud.json(&bee(&["show", "web"]))?;
        let is_so = now["state"] == state && now["node_name"] != not_on;
        anyhow::ensure!(is_so, "{} on {}", now["state"], now["node_name"]);
        Ok(now)
    })
}

#[test]
#[ignore = "suite storage"]
fn another_project_launches_what_is_offered_and_gets_nothing_else() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    cloud.ctl(&["project", "create", "bee"])?;
    let id = cloud.json(&["image", "show", "micro"])?["id"].clone();
    let id = id.as_str().context("an id")?;
    nothing_is_learned(&cloud, id)?;

    // The response does not reveal whether the project exists.
    for project in ["bee", "nobody"] {
        let said = cloud.ctl(&["image", "share", "micro", "--with", project])?;
        assert!(said.contains(&format!("shared with {project}")), "{said}");
    }
    let seen = listed(&cloud)?;
    assert_eq!(seen.len(), 1, "{seen:?}");
    assert_eq!(seen[0]["name"], "default/micro");
    assert_eq!(seen[0]["offered_by"], "default");
    let own = cloud.json(&["image", "show", "micro"])?;
    for hidden in [
        &own["disk"]["sha256"],
        &own["kernel"]["sha256"],
        &own["cmdline"],
    ] {
        let hidden = hidden.as_str().context("a text")?;
        assert!(!seen[0].to_string().contains(hidden), "{hidden}");
    }
    refusal(&cloud, &["launch"], "micro")?;
    let file = cloud.scratch().join("copy.qcow2");
    let file = file.to_str().context("UTF-8")?;
    for verb in [
        vec!["image", "export", "default/micro", file],
        vec!["image", "delete", "default/micro"],
        vec!["image", "share", "default/micro", "--with", "cow"],
    ] {
        let said = cloud.try_ctl(&bee(&verb))?.refused(1)?;
        assert!(said.contains("another project's"), "{verb:?}: {said}");
    }
    let launch = [
        "launch",
        "default/micro",
        "--name",
        "web",
        "--wait",
        "running",
    ];
    cloud.ctl(&bee(
        &[&launch[..], &["--on-host-failure", "replace"]].concat()
    ))?;

    // After unsharing, an existing instance can still be restarted and cloned.
    let said = cloud.try_ctl(&["image", "unshare", "micro", "--with", "bea"])?;
    assert!(said.refused(1)?.contains("not shared"));
    cloud.ctl(&["image", "unshare", "micro", "--with", "bee"])?;
    nothing_is_learned(&cloud, id)?;
    cloud.ctl(&bee(&["stop", "web"]))?;
    wait_for(&cloud, "INSTANCE_STATE_STOPPED", "")?;
    cloud.ctl(&bee(&["start", "web"]))?;
    let web = wait_for(&cloud, "INSTANCE_STATE_RUNNING", "")?;
    cloud.ctl(&bee(&["clone", "web", "copy", "--wait", "running"]))?;
    // From the owner's delete on, the remaining user pays.
    let billed = |args: &[&str]| -> anyhow::Result<Vec<String>> {
        let runs = cloud.json(args)?["intervals"].take();
        let runs = runs.as_array().context("intervals")?.iter();
        let open = runs
            .filter(|interval| interval["resource"] == "image" && interval["ended_at_ms"] == "0");
        Ok(open
            .map(|interval| interval["size_mib"].to_string())
            .collect())
    };
    let owners = ["bill", "usage"];
    let users = bee(&["bill", "usage"]);
    let before = [billed(&owners)?, billed(&users)?];
    cloud.ctl(&["image", "delete", "micro"])?;
    let after = [billed(&owners)?, billed(&users)?];
    assert!(
        before[0].len() == 1 && after[0].is_empty(),
        "{before:?} {after:?}"
    );
    assert!(
        after[1].len() == 1 && after[1] != before[1],
        "{before:?} {after:?}"
    );

    // The replacement host has not cached the image, and must be allowed to download it.
    let host = web["node_name"].as_str().context("a host")?;
    let agent = cloud.process(host)?;
    agent.pause()?;
    wait_for(&cloud, "INSTANCE_STATE_RUNNING", host)?;
    agent.resume()?;
    cloud.verify_bill()
}

#[test]
#[ignore = "CI"]
fn a_public_name_is_everybodys_and_means_the_newest_version_that_is_public() -> anyhow::Result<()> {
    // Three controllers, so that calls may reach one that lags.
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 1,
    })?;
    cloud.ctl(&["project", "create", "bee"])?;
    let dir = micro_image()?;
    let dir = dir.to_str().context("UTF-8")?;
    let import = |args: &[&str]| cloud.json(&[&["image", "import", dir], args].concat());
    let old = cloud.json(&["image", "show", "micro"])?;
    cloud.ctl(&["image", "publish", "micro"])?;
    let new = import(&["--version", "next"])?;
    assert_ne!(old["id"], new["id"]);
    assert_eq!(import(&["--version", "next"])?["id"], new["id"]);
    let image_of = |args: &[&str]| -> anyhow::Result<Value> {
        let launched = cloud.json(&[args, &["--wait", "none"]].concat())?;
        Ok(launched["instances"][0]["image_id"].clone())
    };
    assert_eq!(image_of(&["launch", "micro", "--name", "a"])?, new["id"]);
    assert_eq!(
        image_of(&bee(&["launch", "micro", "--name", "a"]))?,
        old["id"]
    );
    cloud.ctl(&["image", "publish", "micro"])?;
    assert_eq!(
        image_of(&bee(&["launch", "micro", "--name", "b"]))?,
        new["id"]
    );

    let own = cloud.json(&bee(&["image", "import", dir]))?;
    assert_eq!(
        image_of(&bee(&["launch", "micro", "--name", "c"]))?,
        own["id"]
    );
    let full = ["launch", "default/micro@next", "--name", "d"];
    assert_eq!(image_of(&bee(&full))?, new["id"]);

    cloud.ctl(&["image", "unpublish", "micro"])?;
    assert_eq!(listed(&cloud)?.len(), 1);
    let said = cloud.try_ctl(&["image", "delete", "micro"])?.refused(1)?;
    assert!(said.contains("micro@next"), "{said}");
    import(&["--version", "unused"])?;
    cloud.ctl(&["image", "delete", "micro@unused"])?;
    cloud
        .try_ctl(&["image", "delete", "micro", "--all-versions"])?
        .refused(1)?;
    let left = cloud.json(&["image", "list"])?;
    assert_eq!(left["images"].as_array().map(Vec::len), Some(2));
    cloud.verify_bill()
}
