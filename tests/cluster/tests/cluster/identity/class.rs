//! Classes and child projects, as a teacher and students use them with `cloudctl`.

mod lab;
mod school;
mod term;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result};
use nube_harness::{Cloud, Cloudctl};

use self::school::User;

const CREATE: &str = "class create os --roster roster.csv --image micro --limit 5 --ends 30d";
const SHOW: &str = "class show os";
const ANN: &str = "ann@example.edu";
const BO: &str = "bo@example.edu";
const CY: &str = "cy@example.edu";

// The exit codes of cloudctl.
const FAILED: i32 = 1;
const USAGE: i32 = 2;
const NOT_FOUND: i32 = 3;
const EXHAUSTED: i32 = 6;
const FORBIDDEN: i32 = 7;

fn write_roster(cloud: &Cloud, text: &str) -> Result<()> {
    Ok(fs::write(cloud.scratch().join("roster.csv"), text)?)
}

fn addresses(count: usize) -> String {
    (0..count)
        .map(|number| format!("s{number}@example.edu\n"))
        .collect()
}

#[test]
#[ignore = "CI"]
fn a_teacher_runs_a_class_whose_students_stay_in_their_own_projects() -> Result<()> {
    let cloud = school::up()?;
    let teacher = User::teacher(&cloud)?;
    write_roster(&cloud, &format!("Name;E-Mail\n=Ann;{ANN}\nBo;{BO}\n"))?;
    let plan = teacher.ok(CREATE)?;
    assert!(plan.contains("highest cost") && plan.contains("without VAT and collections"));
    teacher.await_output(SHOW, "running", 2)?;
    let links = fs::metadata(cloud.scratch().join("os-links.csv"))?;
    assert_eq!(links.permissions().mode() & 0o777, 0o600);

    let ann = User::student(&cloud, "ann")?;
    let table = teacher.ok("class show os -o csv")?;
    assert!(
        table.contains(",'=Ann,yes,") && table.contains(",Bo,no,"),
        "{table}"
    );
    assert!(ann.ok("whoami")?.contains("school, whose admins"));
    let own = teacher.child_field(ANN, "/project_name")?;
    let sibling = teacher.child_field(BO, "/project_name")?;
    assert!(
        ann.ok(&format!("list --project {own}"))?
            .contains("running")
    );
    for line in [
        format!("list --project {sibling}"),
        format!("child update {own} --limit 9 --project school"),
        format!("{SHOW} --project school"),
    ] {
        ann.run(&line)?.refused(NOT_FOUND)?;
        teacher.ok(&line)?;
    }
    ann.run(&format!("child update {own} --limit 99"))?
        .refused(FORBIDDEN)?;
    ann.run("project quota --instances 9")?.refused(FORBIDDEN)?;
    User::operator(&cloud).ok(&format!("project quota {own} --ssh-keys 3"))?;
    ann.refused("address allocate www", EXHAUSTED, "quota")?;
    assert_eq!(
        ann.json("project show")?["limits"]["spending_nanos"],
        "9000000000"
    );

    let server = teacher.child_field(ANN, "/instances/0/id")?;
    write_roster(&cloud, &format!("{CY}, {ANN}"))?;
    teacher.refused(CREATE, USAGE, &sibling)?;
    assert!(!teacher.ok(SHOW)?.contains(CY));
    teacher.ok(&format!("{CREATE} --yes"))?;
    teacher.await_output("child list", &sibling, 0)?;
    teacher.await_output(SHOW, "running", 2)?;
    assert_eq!(teacher.child_field(ANN, "/instances/0/id")?, server);

    // A script's unset variable must not stand for the teacher's own project.
    let mut unnamed = teacher.command("project delete --with-contents --yes")?;
    nube_harness::run(unnamed.arg(""))?.refused(USAGE)?;
    teacher.ok(&format!("project delete {own} --with-contents --yes"))?;
    assert!(!teacher.ok(SHOW)?.contains(ANN));
    ann.run("list")?.refused(FORBIDDEN)?;
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_class_gets_the_template_of_its_next_exercise() -> Result<()> {
    let cloud = school::up()?;
    crate::changes::await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    write_roster(&cloud, "Login;Gruppe\nann;Exam A\nbo;Exam A\n")?;
    teacher.ok(&format!(
        "{CREATE} --email-column login --team-column none --domain example.edu"
    ))?;
    teacher.await_output(SHOW, "running", 2)?;
    let ann = User::student(&cloud, "ann")?;
    let image = nube_harness::micro_image()?;
    teacher.ok(&format!("image import {} --name exam", image.display()))?;
    let id = uuid::Uuid::new_v4();
    let with_reset = format!("class template os --image exam --reset --yes --request-id {id}");
    teacher.refused(&with_reset, USAGE, "one mutation, not 3")?;
    assert!(!ann.ok("image list")?.contains("exam"));

    let exam = teacher.json("class template os --image exam")?["image_id"].clone();
    assert!(ann.ok("image list")?.contains("exam"));
    assert_ne!(exam, teacher.child_field(ANN, "/instances/0/image_id")?);
    teacher.refused("image delete micro", FAILED, "is used by the class os")?;
    ann.ok("update server --protect")?;
    // A simulated host makes no backups.
    teacher.ok("class reset os --discard --yes")?;
    assert_eq!(ann.json("show server")?["delete_protection"], true);
    assert_eq!(exam, teacher.child_field(ANN, "/instances/0/image_id")?);
    teacher.await_output(SHOW, "running", 2)?;
    teacher.ok("image delete micro")?;
    Ok(())
}

/// Kills `class create` and the controller once the first child exists, and restarts the controller.
fn interrupt_creation(cloud: &Cloud, teacher: &User) -> Result<()> {
    let mut creation = teacher.command(CREATE)?.spawn()?;
    let begun = cloud.until("the first child exists", || teacher.ok(SHOW));
    creation.kill()?;
    creation.wait()?;
    begun?;
    cloud.process("controller-1")?.kill()?;
    cloud.start()?;
    println!("after the interruption:\n{}", teacher.ok("class list")?);
    User::operator(cloud).await_output("node list -o json", "NODE_STATE_READY", 1)
}

#[test]
#[ignore = "suite identity"]
fn a_refused_class_makes_nothing_and_an_interrupted_one_continues() -> Result<()> {
    let cloud = school::up()?;
    let teacher = User::teacher(&cloud)?;
    let before = teacher.json("project show")?;
    for (roster, code, text) in [
        (addresses(3) + "bo.example.edu", FAILED, "row 4"),
        (addresses(1001), FAILED, "1000 rows"),
        (String::new(), FAILED, "roster"),
        (addresses(51), EXHAUSTED, "quota"),
    ] {
        write_roster(&cloud, &roster)?;
        teacher.refused(CREATE, code, text)?;
    }
    write_roster(&cloud, &addresses(50))?;
    teacher.ok(&format!("{CREATE} --dry-run"))?;
    teacher
        .run("child allow --children 99")?
        .refused(FORBIDDEN)?;
    assert_eq!(teacher.json("project show")?, before);
    let operator = User::operator(&cloud);
    for (allowance, text) in [("49", "child"), ("50 --invitations 49", "invitation")] {
        operator.ok(&format!(
            "child allow --project school --children {allowance}"
        ))?;
        teacher.refused(CREATE, EXHAUSTED, text)?;
    }
    teacher.refused(SHOW, NOT_FOUND, "no class")?;

    // With nothing to spare, a repeated run fails if it counts or makes anything twice.
    operator.ok("child allow --project school --children 50 --invitations 50")?;
    interrupt_creation(&cloud, &teacher)?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "running", 50)?;
    let links = teacher.ok("class links os")?;
    assert_eq!(links.matches("token=").count(), 50);
    assert!(teacher.ok(CREATE)?.contains("already matches"));
    assert_eq!(teacher.ok("class links os")?, links);
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_teacher_controls_the_teams_of_a_class_until_removed() -> Result<()> {
    let cloud = school::up()?;
    let teacher = User::teacher(&cloud)?;
    write_roster(
        &cloud,
        &format!("Email,Team\n{ANN},Red\n{BO},red\n{CY},Blue\n"),
    )?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "running", 2)?;
    assert_eq!(teacher.json("class list")?["classes"][0]["people"], 3);
    teacher.refused("class stop os blue green", NOT_FOUND, "`green`")?;
    teacher.ok(&format!("class stop os {BO}"))?;
    teacher.await_output("class show os red", "stopped", 1)?;
    assert!(teacher.ok("class show os blue")?.contains("running"));
    teacher.ok("class start os")?;
    teacher.await_output(SHOW, "running", 2)?;

    let bo = User::student(&cloud, "bo")?;
    let server = teacher.child_field("red", "/instances/0/id")?;
    bo.ok(&format!("delete {server}"))?;
    teacher.refused("class terminal os red", FAILED, "has no server")?;
    teacher.refused("class reset os", USAGE, "--yes")?;
    teacher.ok("class reset os --discard --yes")?;
    teacher.await_output(SHOW, "running", 2)?;

    teacher.ok("class update os red --ends 5s")?;
    teacher.await_output("class show os -o csv", "stopped,ended", 1)?;
    let partial = teacher.run("class start os")?;
    assert!(
        partial.err.contains("1 of 2 failed") && partial.out.contains("start requested"),
        "{partial:?}"
    );
    teacher.ok("class update os --ends 9d")?;
    teacher.ok("class start os")?;
    teacher.await_output(SHOW, "running", 2)?;

    let red = teacher.child_field("red", "/project_name")?;
    let list = format!("list --project {red}");
    bo.ok(&list)?;
    write_roster(
        &cloud,
        &format!("Email,Team\n{ANN},Red\n{BO},Blue\n{CY},Blue\n"),
    )?;
    teacher.ok(CREATE)?;
    assert!(bo.ok("whoami")?.contains("school.os-blue"));
    bo.run(&list)?.refused(NOT_FOUND)?;
    teacher.ok("class delete os blue --yes")?;
    teacher.await_output(SHOW, "Blue", 0)?;

    teacher.ok(&list)?;
    let operator = User::operator(&cloud);
    // A role elsewhere keeps the login alive, so only the lost role can explain the refusal.
    let identity = teacher.json("whoami")?;
    let id = identity["person"]["id"]
        .as_str()
        .context("the teacher's id")?;
    operator.ok(&format!("principal role {id} viewer --project default"))?;
    operator.ok("user remove teacher@example.edu --project school")?;
    teacher.run(&list)?.refused(NOT_FOUND)?;
    assert!(operator.ok(&list)?.contains("running"));
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn the_key_of_a_child_project_has_a_spending_cap() -> Result<()> {
    let cloud = school::up()?;
    let teacher = User::teacher(&cloud)?;
    User::operator(&cloud)
        .ok("type create m1.costly --vcpus 1 --memory 1G --disk 10G --price 36")?;
    teacher
        .ok("child create ci --limit 10 --per month --at-limit stop --allowed-types m1.costly")?;
    teacher.ok("access-key create --role member --project school.ci --ttl 90d --save ci.token")?;
    let runner = User::with_token_file(&cloud, "ci.token")?;
    let launch = "launch school/micro --name job --wait running --type";
    runner
        .run(&format!("{launch} m1.costly"))?
        .refused(NOT_FOUND)?;
    teacher.ok("image share micro --children")?;
    runner.refused(&format!("{launch} n1.small"), FAILED, "m1.costly")?;
    runner.ok(&format!("{launch} m1.costly"))?;

    teacher.ok("child update ci --limit 0.02")?;
    teacher.await_output("child list -o csv", "stopped,at limit", 1)?;
    runner.refused("start job", EXHAUSTED, "limit")?;
    runner
        .run("child update ci --limit 20")?
        .refused(FORBIDDEN)?;
    runner
        .run("child update ci --limit 20 --project school")?
        .refused(NOT_FOUND)?;
    teacher.await_output("budget show", "by child projects", 1)?;
    assert!(teacher.ok("bill")?.contains("child projects spent"));
    assert!(
        teacher
            .ok("bill export")?
            .contains("Usage of a child project")
    );
    teacher.ok("child update ci --limit 20")?;
    runner.ok("start job")?;

    assert_eq!(
        teacher.json("budget at-limit sleep")?["sleep_at_limit"],
        true
    );
    teacher.ok("image unshare micro --children")?;
    runner.run("image show school/micro")?.refused(NOT_FOUND)?;
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_full_or_suspended_child_is_left_alone_and_blocks_no_roster() -> Result<()> {
    let cloud = school::up()?;
    let teacher = User::teacher(&cloud)?;
    write_roster(&cloud, &format!("{ANN}, {BO}"))?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "running", 2)?;

    let ann = User::student(&cloud, "ann")?;
    ann.ok("delete server --wait")?;
    ann.ok("volume create filler --size 1GiB")?;
    let suspended = teacher.child_field(BO, "/project_name")?;
    let operator = User::operator(&cloud);
    operator.ok(&format!("customer suspend {suspended} --reason abuse"))?;
    write_roster(&cloud, &format!("{ANN}, {BO}, {CY}"))?;
    let updated = teacher.run(CREATE)?;
    assert!(updated.err.contains("gets no new server"), "{updated:?}");
    updated.ok()?;
    teacher.await_output(&format!("{SHOW} {CY}"), "running", 1)?;

    let reset = format!("class reset os {BO} --discard --yes");
    let refused = teacher.run(&reset)?;
    assert!(refused.out.contains("has suspended it"), "{refused:?}");
    operator.ok(&format!("customer resume {suspended}"))?;
    teacher.ok(&reset).map(drop)
}
