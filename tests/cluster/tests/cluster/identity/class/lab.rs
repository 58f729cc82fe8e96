//! A class that gives each student a copy of a lab.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Cloudctl, Finished};
use nube_proto::v1;
use nube_proto::v1::lab_service_client::LabServiceClient;
use serde_json::Value;

use super::school::{self, User};
use super::{ANN, BO, EXHAUSTED, FAILED, NOT_FOUND, SHOW, write_roster};
use crate::changes::{await_version, column, number, text};
use crate::compute::lab::{PAIR, up_command};

const CREATE: &str = "class create os --roster roster.csv --lab pair --limit 5 --ends 30d";
const THIRD_SERVER: &str = "[servers.web]\ntype = 'n1.medium'\ninterfaces = ['wan']\n";

/// Checks that the student has these servers, and a quota that they fill exactly.
fn assert_lab_fills_quota(student: &User, servers: &[&str]) -> Result<()> {
    let lab = student.json("lab show lab")?;
    assert_eq!(lab["of_class"], true);
    assert_eq!(column(&lab["servers"], "name"), servers);

    let quota = student.json("project show")?["quota"].take();
    assert_eq!(number(&quota["instances"])?, servers.len() as i64);
    for resource in ["vcpus", "memory_mib", "disk_mib"] {
        let sizes = (0..servers.len()).map(|at| number(&lab["servers"][at]["instance"][resource]));
        let used = sizes.sum::<Result<i64>>()?;
        assert_eq!(number(&quota[resource])?, used, "{resource}");
    }
    Ok(())
}

fn router(student: &User) -> Result<Value> {
    student.json("show lab-router")
}

#[test]
#[ignore = "suite identity"]
fn each_student_gets_a_copy_of_the_lab_and_its_new_server_at_a_reset() -> Result<()> {
    let cloud = school::up()?;
    await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    let store =
        |file: &str| teacher.ok(&(up_command(&cloud, "pair", file)? + " --without-servers"));
    store(PAIR)?;
    write_roster(&cloud, &format!("{ANN}\n{BO}\n"))?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "2 running", 2)?;
    assert!(teacher.ok(CREATE)?.contains("already matches"));
    assert!(column(&teacher.json("list")?["instances"], "id").is_empty());
    teacher.refused("lab delete pair --yes", FAILED, "class `os`")?;

    let students = [User::student(&cloud, "ann")?, User::student(&cloud, "bo")?];
    let mut segments = BTreeSet::new();
    for student in &students {
        assert_lab_fills_quota(student, &["pc", "router"])?;
        let router = router(student)?;
        let own = column(&router["interfaces"], "segment_id");
        segments.extend(own.into_iter().map(str::to_owned));
    }
    assert_eq!(segments.len(), 4, "{segments:?}");
    let [ann, bo] = &students;
    let show_bos = format!("lab show {}", text(&router(bo)?["lab_id"])?);
    bo.ok(&show_bos)?;
    ann.run(&show_bos)?.refused(NOT_FOUND)?;

    store(&format!("{PAIR}{THIRD_SERVER}"))?;
    // The teacher's larger lab grants its quota to a student's own reset too.
    ann.ok("lab reset lab --yes --no-wait")?;
    teacher.await_output(SHOW, "3 running", 1)?;
    ann.ok("update lab-router --protect")?;
    let before = router(ann)?;
    // A simulated host makes no backups.
    teacher.ok("class reset os --discard --yes")?;
    teacher.await_output(SHOW, "3 running", 2)?;
    for student in &students {
        assert_lab_fills_quota(student, &["pc", "router", "web"])?;
    }
    let after = router(ann)?;
    assert_eq!(after["id"], before["id"]);
    assert_ne!(after["placement_epoch"], before["placement_epoch"]);
    assert_eq!(after["delete_protection"], true);
    ann.ok("update lab-router --unprotect")?;
    ann.ok("lab reset lab --yes --no-wait")?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite identity"]
fn a_student_who_swaps_a_server_gains_no_quota_and_holds_nobody_up() -> Result<()> {
    let cloud = school::up()?;
    await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    teacher.ok(&(up_command(&cloud, "pair", PAIR)? + " --without-servers"))?;
    write_roster(&cloud, ANN)?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "2 running", 1)?;
    let ann = User::student(&cloud, "ann")?;
    let quota = ann.json("project show")?["quota"].take();
    ann.refused("launch micro --name own", EXHAUSTED, "quota")?;
    ann.ok("delete lab-pc --wait")?;
    ann.ok("launch micro --name own --wait running")?;

    write_roster(&cloud, &format!("{ANN}\n{BO}\n"))?;
    teacher.ok(CREATE)?;
    teacher.await_output(&format!("{SHOW} {BO}"), "2 running", 1)?;
    assert_eq!(ann.json("project show")?["quota"], quota);

    // Nor does it help to name an instance `server`, as in a class without a lab.
    ann.ok("delete own --wait")?;
    ann.ok("lab delete lab --yes")?;
    ann.await_output("list", "lab-router", 0)?;
    ann.ok("launch micro --name server --wait running")?;
    let reset = format!("class reset os {ANN} --discard --yes");
    teacher.run(&reset)?.refused(EXHAUSTED)?;
    assert_eq!(ann.json("project show")?["quota"], quota);
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_student_who_grows_a_server_gains_no_quota_at_a_reset() -> Result<()> {
    let cloud = school::up()?;
    await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    teacher.ok(&(up_command(&cloud, "pair", PAIR)? + " --without-servers"))?;
    write_roster(&cloud, ANN)?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "2 running", 1)?;
    let ann = User::student(&cloud, "ann")?;
    let quota = ann.json("project show")?["quota"].take();

    ann.ok("delete lab-pc --wait")?;
    ann.ok(&format!(
        "resize lab-router --disk {}M",
        number(&quota["disk_mib"])?
    ))?;
    ann.refused("lab reset lab --yes --no-wait", EXHAUSTED, "quota")?;

    // A dry run goes on after the step that would raise the quota for a larger lab.
    let larger = format!("{PAIR}{THIRD_SERVER}");
    teacher.ok(&(up_command(&cloud, "pair", &larger)? + " --without-servers"))?;
    let api = Api::operator(&cloud)?.in_project("school.os-ann");
    let request = api.request(v1::ControlLabRequest {
        request_id: nube_proto::rpc::DRY_RUN_ID.to_owned(),
        lab: "lab".to_owned(),
        action: v1::LabAction::Reset.into(),
    })?;
    let answer = tokio::runtime::Runtime::new()?.block_on(async {
        let mut labs = LabServiceClient::new(api.connect(0).await?);
        anyhow::Ok(labs.control_lab(request).await)
    })?;
    let refusal = answer.expect_err("a dry run ends with a status");
    assert_eq!(refusal.code(), tonic::Code::ResourceExhausted, "{refusal}");
    assert_eq!(ann.json("project show")?["quota"], quota);
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn the_server_from_before_the_lab_keeps_its_quota_and_its_protection() -> Result<()> {
    let cloud = school::up()?;
    await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    write_roster(&cloud, ANN)?;
    teacher.ok(super::CREATE)?;
    teacher.await_output(SHOW, "running", 1)?;
    let ann = User::student(&cloud, "ann")?;
    ann.ok("update server --protect")?;

    teacher.ok(&(up_command(&cloud, "pair", PAIR)? + " --without-servers"))?;
    teacher.ok("class template os --lab pair")?;
    teacher.ok("class reset os --discard --yes")?;
    assert_eq!(ann.json("show server")?["delete_protection"], true);
    assert_eq!(number(&ann.json("project show")?["quota"]["instances"])?, 3);
    Ok(())
}

/// Crashes the controller after the command's first step, and sends the same request again.
fn retry_after_a_crash(cloud: &Cloud, teacher: &User, line: &str) -> Result<Finished> {
    let line = format!("{line} --request-id {}", uuid::Uuid::new_v4());
    let await_host =
        || User::operator(cloud).await_output("node list -o json", "NODE_STATE_READY", 1);
    cloud.process("controller-1")?.kill()?;
    // The first request is that of `up`, which adds the address pool.
    cloud.start_to_crash("request-committed@2")?;
    await_host()?;
    let armed = cloud.process("controller-1")?;

    let mut first = teacher.command(&line)?.spawn()?;
    let crashed = cloud.until("the controller has crashed", || {
        ensure!(!armed.is_alive(), "no step has reached it");
        Ok(())
    });
    first.kill()?;
    first.wait()?;
    crashed?;
    cloud.start()?;
    await_host()?;
    teacher.run(&line)
}

#[test]
#[ignore = "suite identity"]
fn the_retry_of_an_interrupted_reset_resets_each_server_once() -> Result<()> {
    let cloud = school::up()?;
    await_version(&cloud, 4)?;
    let teacher = User::teacher(&cloud)?;
    teacher.ok(&(up_command(&cloud, "pair", PAIR)? + " --without-servers"))?;
    write_roster(&cloud, ANN)?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "2 running", 1)?;
    let ann = User::student(&cloud, "ann")?;

    // A simulated host makes no backups, so this reset only begins one for each server.
    let retry = retry_after_a_crash(&cloud, &teacher, "class reset os --yes")?;
    assert!(retry.out.contains("could not be saved"), "{retry:?}");
    retry.refused(FAILED)?;
    assert_eq!(school::count_events(&cloud, "child.reset")?, 2);
    assert_eq!(school::count_events(&cloud, "lab.reset")?, 1);

    let epoch = number(&router(&ann)?["placement_epoch"])?;
    retry_after_a_crash(&cloud, &teacher, "class reset os --discard --yes")?.ok()?;
    assert_eq!(number(&router(&ann)?["placement_epoch"])?, epoch + 1);
    // The second reset adds two events: one replaces the disks, and one ends the reset.
    assert_eq!(school::count_events(&cloud, "lab.reset")?, 3);
    Ok(())
}
