//! Commands that choose their instances by label.

use anyhow::{Result, ensure};

use crate::changes::{column, ctl, json, refused_for, up};

#[test]
#[ignore = "CI"]
fn a_label_selects_instances_and_one_failure_spares_the_others() -> Result<()> {
    let cloud = &up(&["a"])?;
    ctl(
        cloud,
        "launch micro --name web --count 3 --label app=web --wait running",
    )?;
    ctl(cloud, "launch micro --name db --wait running")?;
    let names = |line: &str| {
        Ok::<_, anyhow::Error>(column(&json(cloud, line)?["instances"], "name").join(" "))
    };

    assert_eq!(names("stop --label app=web --wait")?, "web-1 web-2 web-3");
    assert_eq!(names("list --state running")?, "db");
    ctl(cloud, "start --label app=web --wait")?;
    ctl(cloud, "label instance --label app=web class=a app-")?;
    assert_eq!(names("list --label class=a")?, "web-1 web-2 web-3");
    refused_for(cloud, "stop --label app=web", 3, "no instance has")?;
    for two_values in ["class=b --label class=a", "class=b,class=a"] {
        let line = format!("delete --yes --label {two_values}");
        refused_for(cloud, &line, 3, "no instance has")?;
    }
    refused_for(cloud, "stop db --label class=a", 2, "cannot be used with")?;
    refused_for(
        cloud,
        "label instance db x=y --label class=a",
        2,
        "takes the place of NAME",
    )?;

    ctl(cloud, "update web-2 --protect")?;
    refused_for(cloud, "delete --label class=a", 2, "web-1, web-2, web-3")?;
    let error = refused_for(
        cloud,
        "delete --label class=a --yes --wait",
        1,
        "did not change: web-2",
    )?;
    ensure!(error.contains("delete protection"), "{error}");
    assert_eq!(names("list")?, "db web-2");
    Ok(())
}
