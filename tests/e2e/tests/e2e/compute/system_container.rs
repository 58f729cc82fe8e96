//! `debian-12` as a system container: the same system as in VMs, with systemd and apt.

use std::time::Duration;

use anyhow::Context;
use nube_e2e::mirror;
use nube_harness::{Cloud, Internet, eventually};

/// A user's service with sandboxing options that a container cannot provide.
const SERVICE: &str = "\
[Service]
ExecStart=sleep infinity
PrivateTmp=yes
PrivateUsers=yes
PrivateNetwork=yes
ProtectSystem=full
[Install]
WantedBy=multi-user.target
";

#[test]
#[ignore = "suite compute"]
fn debian_runs_as_a_container_too() -> anyhow::Result<()> {
    let internet = Internet::create()?;
    let cloud = crate::compute::debian::cloud(3072, 30 * 1024)?;
    let script = cloud.scratch().join("user-data");
    std::fs::write(&script, "#!/bin/sh\necho told >/srv/told\n")?;
    let script = script.to_str().context("a UTF-8 path")?;
    let launch = ["launch", "debian-12", "--kind", "container"];
    cloud.ctl(&[&launch[..], &["--name", "box", "--user-data", script]].concat())?;
    let record = cloud.json(&["show", "box"])?;
    assert_eq!(record["kind"], "INSTANCE_KIND_CONTAINER");
    let inside = |line: &str| cloud.ssh("box", &[line]);

    is_whole(&cloud)?;
    assert_eq!(
        inside("cloud-init status --wait | tail -n 1")?,
        "status: done"
    );
    assert_eq!(
        inside("cat /srv/told; id -un; hostname")?,
        "told\nroot\nbox"
    );
    let uuid = record["machine_uuid"].as_str().context("a UUID")?;
    assert_eq!(inside("cat /etc/machine-id")?, uuid.replace('-', ""));
    mirror::serve(&cloud, &internet, "box", "nginx")?;
    let install = "sudo apt-get update && sudo apt-get install --yes nginx && dpkg --audit";
    inside(install)?;
    assert_eq!(
        cloud
            .ctl(&["exec", "box", "systemctl", "is-active", "ssh"])?
            .trim(),
        "active"
    );

    inside(&format!(
        "cat >/etc/systemd/system/mine.service <<'END'\n{SERVICE}END\nsystemctl enable --now mine"
    ))?;
    // The journal must record a new boot id for each start.
    let starts = |count: &str| {
        eventually("its services have begun", Duration::from_secs(60), || {
            let said =
                inside("systemctl is-active mine nginx; journalctl -q --list-boots | wc -l")?;
            anyhow::ensure!(said == format!("active\nactive\n{count}"), "{said}");
            Ok(())
        })
    };
    starts("1")?;
    let _ = cloud.try_ctl(&["ssh", "box", "--", "systemctl reboot"])?;
    starts("2")?;
    cloud.ctl(&["reboot", "box", "--wait"])?;
    starts("3")?;
    is_whole(&cloud)?;
    let _ = cloud.try_ctl(&["ssh", "box", "--", "systemctl poweroff"])?;
    cloud.wait_state("box", "INSTANCE_STATE_STOPPED")?;
    cloud.ctl(&["start", "box"])?;
    starts("4")?;

    // A clone has the same services and its own identity.
    cloud.ctl(&["clone", "box", "copy"])?;
    let of_copy = cloud.ssh(
        "copy",
        &["systemctl is-active mine; hostname; cat /etc/machine-id"],
    )?;
    assert!(of_copy.starts_with("active\ncopy\n"), "{of_copy}");
    assert_ne!(of_copy.lines().last(), Some(&*uuid.replace('-', "")));
    cloud.ctl(&["delete", "box", "--wait"])?;
    cloud.verify_bill()
}

/// Checks that no systemd unit has failed.
fn is_whole(cloud: &Cloud) -> anyhow::Result<()> {
    let said = cloud.ssh(
        "box",
        &["systemctl is-system-running --wait; systemctl --failed --no-legend"],
    )?;
    anyhow::ensure!(said == "running", "{said}");
    Ok(())
}
