//! A host whose VM starts keep failing is reported by `doctor` and avoided by the scheduler.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::Context;
use nube_e2e::{configure_agent, doctor};
use nube_harness::{Cloud, Size, eventually, isolated};

/// Passes the host's checks, and starts no VM.
const QEMU: &str = r#"#!/bin/sh
case "$*" in *help*|*version*) exec qemu-system-x86_64 "$@";; esac
exit 1
"#;

fn launch(cloud: &Cloud, name: &str, more: &[&str]) -> anyhow::Result<String> {
    let launch = ["launch", "micro", "--name", name, "--wait", "none"];
    cloud.ctl(&[&launch, more].concat())?;
    let shown = cloud.json(&["show", name])?;
    Ok(shown["node_name"].as_str().context("a node")?.to_owned())
}

#[test]
#[ignore = "suite cluster"]
fn a_host_whose_starts_fail_is_reported_and_avoided() -> anyhow::Result<()> {
    isolated(|_| {
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 2,
        })?;
        let qemu = cloud.scratch().join("qemu");
        std::fs::write(&qemu, QEMU)?;
        std::fs::set_permissions(&qemu, std::fs::Permissions::from_mode(0o755))?;
        configure_agent(&cloud, "node-2", "qemu", &qemu)?;
        assert_eq!(launch(&cloud, "good", &["--node", "node-1"])?, "node-1");
        assert_eq!(launch(&cloud, "first", &[])?, "node-2", "it is emptier");
        assert_eq!(launch(&cloud, "second", &["--node", "node-2"])?, "node-2");

        let check = eventually("doctor fails", Duration::from_secs(120), || {
            doctor::failure(&cloud, &[], "node-2: VM starts")
        })?;
        let found = check["found"].as_str().context("a text")?;
        let cause = found.strip_prefix("starts keep failing: ");
        let cause = cause.with_context(|| found.to_owned())?;
        let failed = cloud.wait_state("second", "INSTANCE_STATE_FAILED")?;
        let reason = failed["reason"].as_str().context("a reason")?;
        assert!(reason.contains(cause), "{reason} | {cause}");

        cloud.ctl(&["rm", "first", "second", "--wait"])?;
        assert_eq!(launch(&cloud, "third", &[])?, "node-1", "although fuller");
        assert_eq!(launch(&cloud, "chosen", &["--node", "node-2"])?, "node-2");
        cloud.ctl(&["node", "drain", "node-1"])?;
        assert_eq!(launch(&cloud, "last", &[])?, "node-2", "nothing else fits");
        a_tenant_cannot_choose_a_host(&cloud)
    })
}

fn a_tenant_cannot_choose_a_host(cloud: &Cloud) -> anyhow::Result<()> {
    let project = ["--project", "default"];
    cloud.ctl(&["principal", "create", "ann"])?;
    cloud.ctl(&[&["principal", "role", "ann", "admin"], &project[..]].concat())?;
    let token = cloud.scratch().join("token");
    let create = [
        "access-key",
        "create",
        "--principal",
        "ann",
        "--role",
        "admin",
    ];
    let save = ["--save", token.to_str().context("a UTF-8 path")?];
    cloud.ctl(&[&create[..], &project, &save].concat())?;
    let config = cloud.config_with_token(&token)?;
    let launch = ["--config", &config, "launch", "micro", "--dry-run"];
    cloud.ctl(&launch)?;
    // The error does not reveal which hosts exist.
    for node in ["node-2", "nowhere"] {
        let refused = cloud.try_ctl(&[&launch[..], &["--node", node]].concat())?;
        assert!(refused.refused(7)?.contains("needs a role in the cluster"));
    }
    Ok(())
}
