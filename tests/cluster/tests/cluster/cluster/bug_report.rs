//! `doctor --report` has what explains a fault and no secrets, also while the cluster is down.

use std::fs;
use std::io::Write;

use anyhow::{Result, ensure};
use nube_harness::{Cloud, Cloudctl, Size};

use crate::changes::{await_version, ctl};

#[test]
#[ignore = "suite cluster"]
fn a_report_has_the_logs_and_nothing_that_was_planted() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    await_version(cloud, 4)?;
    let user_data = cloud.scratch().join("user-data");
    fs::write(
        &user_data,
        "#!/bin/sh\necho planted-console >/dev/console # planted-user-data\n",
    )?;
    ctl(
        cloud,
        &format!(
            "launch micro --name web --user-data {}",
            user_data.display()
        ),
    )?;
    cloud.until("the guest has written to its console", || {
        ensure!(ctl(cloud, "logs web")?.contains("planted-console"));
        Ok(())
    })?;
    ctl(
        cloud,
        "site set --heartbeat http://127.0.0.1:1/planted-heartbeat",
    )?;
    ctl(
        cloud,
        "invite planted-person@example.com --new-project acme",
    )?;
    ctl(cloud, "backup create web --name nightly")?;
    let controller = cloud.dir().join("controller-1");
    let secret = fs::read_to_string(controller.join("cluster.secret"))?;
    let ca_key = fs::read_to_string(controller.join("ca.key"))?;
    let mut log = fs::OpenOptions::new()
        .append(true)
        .open(controller.join("log"))?;
    writeln!(
        log,
        "a server has refused planted-reader@example.com and {secret}"
    )?;

    let path = cloud.scratch().join("report.txt");
    let report_has = |expected: &[&str]| {
        cloud.try_ctl(&["doctor", "--report", &path.to_string_lossy()])?;
        let report = fs::read_to_string(&path)?;
        for text in expected.iter().chain(&[
            "QEMU emulator version",
            "log of node-1",
            "a server has refused",
        ]) {
            ensure!(report.contains(text), "no `{text}` in {report}");
        }
        for text in ca_key.lines().chain([secret.trim(), "planted"]) {
            ensure!(!report.contains(text), "`{text}` is in {report}");
        }
        Ok(())
    };
    report_has(&["OPERATION_KIND_BACKUP", "NODE_STATE_READY"])?;
    cloud.process("controller-1")?.kill()?;
    report_has(&["==== operations\nnot gathered"])
}
