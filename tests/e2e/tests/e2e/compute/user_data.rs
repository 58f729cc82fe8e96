//! User-data never fails silently: `launch` warns of what will not run, and `show` reports how
//! it ended. `debian.rs` covers a byte order mark, and success in VMs.

use nube_e2e::user_data::{ends, launch};
use nube_harness::Cloud;

const CRLF: &str = "#!/bin/sh\r\ntouch /var/tmp/mark\r\n";
const PLAIN: &str = "#cloud-config\nruncmd:\n  - touch /var/tmp/mark\n";
const EXIT_3: &str = "#!/bin/sh\nexit 3\n";
const FAILING_RUNCMD: &str = "#cloud-config\nruncmd:\n  - [ls, /missing]\n";
const BROKEN_YAML: &str = "#cloud-config\nruncmd:\n\t- touch /var/tmp/mark\n";
const NO_HEADER: &str = "runcmd:\n  - touch /var/tmp/mark\n";

const CONTAINER: &[&str] = &["debian-12", "--kind", "container"];
const VM: &[&str] = &["debian-12", "--type", "n1.small"];

struct Case {
    name: &'static str,
    text: &'static str,
    /// Part of the warning at launch; empty if there must be none.
    warning: &'static str,
    state: &'static str,
    detail: &'static str,
}

const fn case(
    (name, text): (&'static str, &'static str),
    warning: &'static str,
    (state, detail): (&'static str, &'static str),
) -> Case {
    Case {
        name,
        text,
        warning,
        state,
        detail,
    }
}

const FOR_SCRIPTS: [Case; 3] = [
    case(("crlf", CRLF), "", ("SUCCEEDED", "exit status 0")),
    case(("exit", EXIT_3), "", ("FAILED", "exit status 3")),
    case(
        ("plain", PLAIN),
        "runs only scripts",
        ("IGNORED", "only scripts"),
    ),
];
const FOR_CLOUD_INIT: [Case; 5] = [
    case(("runcmd", FAILING_RUNCMD), "", ("FAILED", "scripts-user")),
    case(
        ("headless", NO_HEADER),
        "will ignore it",
        ("IGNORED", "first line"),
    ),
    case(
        ("broken", BROKEN_YAML),
        "not valid YAML",
        ("FAILED", "not valid YAML"),
    ),
    case(("exit", EXIT_3), "", ("FAILED", "scripts-user")),
    case(("crlf", CRLF), "", ("SUCCEEDED", "cloud-init finished")),
];

fn check(cloud: &Cloud, image: &[&str], cases: &[Case]) -> anyhow::Result<()> {
    for case in cases {
        let name = case.name;
        let warning = launch(cloud, image, name, case.text)?;
        assert!(warning.contains(case.warning), "{name}: {warning}");
        assert_eq!(
            warning.is_empty(),
            case.warning.is_empty(),
            "{name}: {warning}"
        );
        ends(cloud, name, case.state, case.detail)?;
        let has_run = cloud.ssh(name, &["ls /var/tmp/"])?.contains("mark");
        assert_eq!(has_run, case.state == "SUCCEEDED", "{name}");
        cloud.ctl(&["delete", name, "--wait"])?;
    }
    Ok(())
}

fn with_debian() -> anyhow::Result<Cloud> {
    crate::compute::debian::cloud(3072, 30 * 1024)
}

#[test]
#[ignore = "CI"]
fn a_small_image_runs_scripts_and_reports_the_rest() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&["micro-container"])?;
    check(&cloud, &["micro-container"], &FOR_SCRIPTS)
}

#[test]
#[ignore = "suite compute"]
fn cloud_init_reports_from_a_container() -> anyhow::Result<()> {
    check(&with_debian()?, CONTAINER, &FOR_CLOUD_INIT)
}

#[test]
#[ignore = "suite compute"]
fn cloud_init_reports_from_a_vm() -> anyhow::Result<()> {
    check(&with_debian()?, VM, &FOR_CLOUD_INIT[..2])
}

#[test]
#[ignore = "suite compute"]
fn ssh_hints_at_users_without_the_default_one() -> anyhow::Result<()> {
    let cloud = with_debian()?;
    let key = cloud.json(&["ssh-key", "show", "me"])?["public_key"].clone();
    let users = format!("#cloud-config\nusers:\n  - name: ann\n    ssh_authorized_keys: [{key}]\n");
    let warning = launch(&cloud, &[VM, &["--cold"]].concat(), "own", &users)?;
    assert!(warning.contains("lacks `default`"), "{warning}");
    ends(&cloud, "own", "SUCCEEDED", "cloud-init finished")?;
    let refused = cloud.try_ctl(&["ssh", "own", "--", "true"])?.refused(255)?;
    assert!(refused.contains("cloudctl ssh -l USER own"), "{refused}");
    let who = cloud.ctl(&["ssh", "-l", "ann", "own", "--", "id -un"])?;
    assert_eq!(who.trim(), "ann");
    Ok(())
}
