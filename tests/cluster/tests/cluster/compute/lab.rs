//! Labs and segments in the control plane. No frame is sent here.

mod console;

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size};
use nube_proto::v1;
use nube_proto::v1::lab_service_client::LabServiceClient;
use serde_json::Value;

use crate::changes::{await_version, column, ctl, json, number, refused_for, text};

/// A lab of two servers and two segments.
pub const PAIR: &str = "\
image = 'micro'

[servers.pc]
interfaces = ['lan']

[servers.router]
type = 'n1.small'
interfaces = ['lan', 'wan']
start = 'echo first'
";

const ONE_HOST: Size = Size {
    controllers: 1,
    nodes: 1,
};

// The exit codes of cloudctl.
const FAILED: i32 = 1;
const NOT_FOUND: i32 = 3;
const EXHAUSTED: i32 = 6;

/// Writes a lab's file, and returns the command that brings the lab up. A simulated guest runs no
/// start script, so the command does not wait for one.
pub fn up_command(cloud: &Cloud, name: &str, content: &str) -> Result<String> {
    let file = cloud.scratch().join(format!("{name}.toml"));
    fs::write(&file, content)?;
    Ok(format!("lab up {} --no-wait", file.display()))
}

/// Returns the ids of the project's instances, labs, networks and segments.
fn inventory(cloud: &Cloud) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for (line, field) in [
        ("list", "instances"),
        ("lab list", "labs"),
        ("network list", "networks"),
        ("segment list", "segments"),
    ] {
        let list = json(cloud, line)?;
        ids.extend(column(&list[field], "id").into_iter().map(str::to_owned));
    }
    Ok(ids)
}

/// Waits until both servers of the lab `pair` run, and returns their instances.
fn await_pair(cloud: &Cloud) -> Result<[Value; 2]> {
    let running = |name| cloud.wait_state(name, "INSTANCE_STATE_RUNNING");
    Ok([running("pair-pc")?, running("pair-router")?])
}

fn assert_new(plan: &Value, expected: [bool; 2]) {
    let is_new = [0, 1].map(|index| &plan["servers"][index]["is_new"]);
    assert_eq!(is_new.map(Value::as_bool), expected.map(Some), "{plan}");
}

#[test]
#[ignore = "CI"]
fn a_lab_is_made_whole_or_not_at_all_and_stays_in_its_project() -> Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = &Cloud::up(ONE_HOST)?;
    cloud.simulate("node-1")?;
    await_version(cloud, 4)?;
    too_little_quota_makes_nothing(cloud)?;
    the_plan_changes_nothing_and_has_the_price(cloud)?;
    a_repetition_makes_only_what_is_missing(cloud)?;
    a_changed_file_is_a_difference_until_a_reset(cloud)?;
    another_project_sees_neither_lab_nor_segment(cloud)?;
    console::draws_and_plans(cloud)?;
    containers_need_the_permission(cloud)?;
    cloud.verify_bill()
}

/// Afterwards, the project has a quota that the lab fills exactly.
fn too_little_quota_makes_nothing(cloud: &Cloud) -> Result<()> {
    let up = up_command(cloud, "pair", PAIR)?;
    let before = inventory(cloud)?;
    ctl(cloud, "project quota default --instances 1")?;
    refused_for(cloud, &up, EXHAUSTED, "quota")?;

    // `cloudctl` stops at the refused plan, so this asks without one.
    let status = apply_without_plan(cloud)?.expect_err("too little quota");
    assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
    assert_eq!(inventory(cloud)?, before);
    ctl(cloud, "project quota default --instances 2").map(drop)
}

fn apply_without_plan(cloud: &Cloud) -> Result<Result<(), tonic::Status>> {
    let file = v1::LabFile {
        path: "pair.toml".to_owned(),
        content: PAIR.into(),
        executable: false,
    };
    let request = v1::ApplyLabRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        spec: Some(v1::LabSpec {
            name: "pair".to_owned(),
            files: vec![file],
            ..Default::default()
        }),
        only_if_new: false,
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = LabServiceClient::new(Api::operator(cloud)?.connect(0).await?);
        Ok(client.apply_lab(request).await.map(drop))
    })
}

/// Afterwards, the lab `pair` runs, which the later steps need.
fn the_plan_changes_nothing_and_has_the_price(cloud: &Cloud) -> Result<()> {
    let up = up_command(cloud, "pair", PAIR)?;
    let before = inventory(cloud)?;
    let plan = json(cloud, &format!("{up} --dry-run"))?;
    assert_eq!(inventory(cloud)?, before);
    assert_eq!(column(&plan["servers"], "name"), ["pc", "router"]);
    assert_eq!(plan["segments"], 2);
    assert_new(&plan, [true, true]);

    apply_without_plan(cloud)??;
    let [pc, router] = await_pair(cloud)?;
    let price = |instance: &Value| number(&instance["price_nanos_per_hour"]);
    ensure!(0 < price(&pc)? && price(&pc)? < price(&router)?);
    assert_eq!(
        number(&plan["running_nanos_per_hour"])?,
        price(&pc)? + price(&router)?
    );
    assert_eq!(column(&pc["interfaces"], "segment_name"), ["pair.lan"]);
    assert_eq!(
        column(&router["interfaces"], "segment_name"),
        ["pair.lan", "pair.wan"]
    );
    ctl(cloud, "project quota default --instances 10").map(drop)
}

fn a_repetition_makes_only_what_is_missing(cloud: &Cloud) -> Result<()> {
    let up = up_command(cloud, "pair", PAIR)?;
    let before = inventory(cloud)?;
    let [old_pc, old_router] = await_pair(cloud)?;
    assert_new(&json(cloud, &format!("{up} --dry-run"))?, [false, false]);
    let lab = json(cloud, &up)?;
    assert_eq!(column(&lab["servers"], "difference"), ["", ""]);
    assert_eq!(inventory(cloud)?, before);

    ctl(cloud, "delete pair-pc --wait")?;
    assert_new(&json(cloud, &format!("{up} --dry-run"))?, [true, false]);
    ctl(cloud, &up)?;
    let [pc, router] = await_pair(cloud)?;
    assert_ne!(pc["id"], old_pc["id"]);
    assert_eq!(
        column(&pc["interfaces"], "segment_id"),
        column(&old_pc["interfaces"], "segment_id")
    );
    for field in ["id", "placement_epoch", "interfaces"] {
        assert_eq!(router[field], old_router[field], "{field}");
    }
    Ok(())
}

fn a_changed_file_is_a_difference_until_a_reset(cloud: &Cloud) -> Result<()> {
    let [_, before] = await_pair(cloud)?;
    let up = up_command(cloud, "pair", &PAIR.replace("first", "second"))?;
    for line in [&format!("{up} --dry-run"), &up, "lab show pair"] {
        let shown = json(cloud, line)?;
        let differences = column(&shown["servers"], "difference");
        let is_reported = matches!(differences[..], ["", router] if router.contains("a reset"));
        ensure!(is_reported, "{line}: {shown}");
    }
    let [_, untouched] = await_pair(cloud)?;
    assert_eq!(untouched["placement_epoch"], before["placement_epoch"]);

    ctl(cloud, "segment unplug pair-router eth2")?;
    let lab = json(cloud, "lab reset pair --yes --no-wait")?;
    assert_eq!(column(&lab["servers"], "difference"), ["", ""]);
    let [_, after] = await_pair(cloud)?;
    assert_ne!(after["placement_epoch"], before["placement_epoch"]);
    for field in ["id", "interfaces"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    Ok(())
}

fn another_project_sees_neither_lab_nor_segment(cloud: &Cloud) -> Result<()> {
    ctl(cloud, "project create other")?;
    ctl(cloud, "image publish micro")?;
    ctl(cloud, "ssh-key generate theirs --project other")?;
    for (kind, count) in [("lab", 1), ("segment", 2)] {
        for (project, expected) in [("default", count), ("other", 0)] {
            let list = json(cloud, &format!("{kind} list --project {project}"))?;
            let ids = column(&list[format!("{kind}s")], "id");
            assert_eq!(ids.len(), expected, "{list}");
        }
    }

    let [pc, _] = await_pair(cloud)?;
    let (id, lab) = (text(&pc["id"])?, text(&pc["lab_id"])?);
    let segment = text(&pc["interfaces"][0]["segment_id"])?;
    for line in [
        format!("lab show {lab}"),
        format!("lab wake {lab}"),
        format!("segment plug {id} eth1"),
        format!("launch micro --name guest --segment {segment} --wait running"),
    ] {
        refused_for(cloud, &format!("{line} --project other"), NOT_FOUND, "")?;
        ctl(cloud, &line)?;
    }
    Ok(())
}

fn containers_need_the_permission(cloud: &Cloud) -> Result<()> {
    cloud.import("micro-container")?;
    let file = "[servers.pc]\nimage = 'micro-container'\ninterfaces = ['lan']";
    // The simulated host runs no containers.
    let up = up_command(cloud, "light", file)? + " --without-servers";
    let advice = "cloudctl lab allow --project default";
    let before = inventory(cloud)?;
    ctl(cloud, "lab allow --project other")?;
    refused_for(cloud, &up, FAILED, advice)?;
    assert_eq!(inventory(cloud)?, before);

    ctl(cloud, "lab allow")?;
    ctl(cloud, &up)?;
    ctl(cloud, "lab allow --revoke")?;
    refused_for(cloud, "lab reset light --yes --no-wait", FAILED, advice).map(drop)
}

/// A simulated host copies no disk, so this test uses a real host.
#[test]
#[ignore = "suite compute"]
fn a_clone_is_on_the_same_segments_with_new_macs() -> Result<()> {
    let cloud = &Cloud::up_bare(ONE_HOST)?;
    cloud.import("micro-container")?;
    ctl(cloud, "ssh-key generate me")?;
    await_version(cloud, 4)?;
    ctl(cloud, "segment create wan")?;
    ctl(cloud, "segment create lan")?;
    let cables = "--segment wan --segment lan --no-way-out";
    ctl(
        cloud,
        &format!("launch micro-container --name router {cables} --wait running"),
    )?;
    ctl(cloud, "clone router twin --wait running")?;

    let mut macs = BTreeSet::new();
    for name in ["router", "twin"] {
        let instance = json(cloud, &format!("show {name}"))?;
        let interfaces = &instance["interfaces"];
        assert_eq!(column(interfaces, "segment_name"), ["wan", "lan"]);
        assert_eq!(instance["without_way_out"], true);
        macs.insert(text(&instance["mac_address"])?.to_owned());
        let further = column(interfaces, "mac_address");
        macs.extend(further.into_iter().map(str::to_owned));
    }
    assert_eq!(macs.len(), 6, "{macs:?}");

    ctl(cloud, "delete router --wait")?;
    refused_for(cloud, "segment delete lan", FAILED, "twin")?;
    ctl(cloud, "delete twin --wait")?;
    ctl(cloud, "segment delete lan").map(drop)
}
