//! Bad input to the commands for types with devices, and for the devices of hosts.

use anyhow::{Context, Result};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Cloudctl, Size};
use nube_proto::v1::instance_type_service_client::InstanceTypeServiceClient;
use nube_proto::v1::{CreateInstanceTypeRequest, InstanceKind, TypeDevices};

use super::{EXHAUSTED, FAILED, NOT_FOUND, SMALL_HOST, USAGE, as_member, entries, up};
use crate::changes::{await_version, ctl, json, refused_for};

const CREATE: &str = "type create g1.small --vcpus 1 --memory 256M --disk 1G --price 1";
const FORBIDDEN: i32 = 7;

/// Runs a command that must succeed with this warning.
fn assert_warns(cloud: &Cloud, line: &str, warning: &str) -> Result<()> {
    let finished = cloud.try_ctl(&Vec::from_iter(line.split(' ')))?;
    assert!(finished.err.contains(warning), "{finished:?}");
    finished.ok().map(drop)
}

fn create_by_api(
    cloud: &Cloud,
    count: u32,
    kind: InstanceKind,
) -> Result<Result<(), tonic::Status>> {
    let request = CreateInstanceTypeRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        name: "g1.raw".to_owned(),
        vcpus: 1,
        memory_mib: 256,
        disk_mib: 1_024,
        kind: kind.into(),
        devices: Some(TypeDevices {
            name: "gpu".to_owned(),
            count,
            ..TypeDevices::default()
        }),
        ..CreateInstanceTypeRequest::default()
    };
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = InstanceTypeServiceClient::new(api.connect(0).await?);
        Ok(client.create_instance_type(request).await.map(drop))
    })
}

#[test]
#[ignore = "suite compute"]
fn a_bad_type_with_devices_is_refused_with_its_cause() -> Result<()> {
    let cloud = &up(1, &[SMALL_HOST])?;
    let types = entries(cloud, "type list", "instance_types")?;
    for (options, code, cause) in [
        ("--device gpu --containers", USAGE, "--containers"),
        ("--device-count 2", USAGE, "--device <NAME>"),
        ("--turn 4h", USAGE, "--device <NAME>"),
        ("--stop-when-idle 30m", USAGE, "--device <NAME>"),
        ("--device gpu --device-count 0", USAGE, "1..=8"),
        ("--device gpu --device-count 9", USAGE, "1..=8"),
        ("--device gpu --turn soon", USAGE, "a duration such as"),
        ("--device gpu --turn 9s", FAILED, "9 is not 10 to"),
        ("--device gpu --stop-when-idle 31d", FAILED, "to 2592000"),
        ("--device=", FAILED, "device"),
        ("--device RTX_4090", FAILED, "device"),
    ] {
        refused_for(cloud, &format!("{CREATE} {options}"), code, cause)?;
    }
    // `cloudctl` does not send these.
    for (count, kind, cause) in [
        (9, InstanceKind::Machine, "9 is not 1 to 8"),
        (u32::MAX, InstanceKind::Machine, "is not 1 to 8"),
        (1, InstanceKind::Container, "only a type for VMs"),
    ] {
        let status = create_by_api(cloud, count, kind)?.err();
        let status = status.with_context(|| format!("no `{cause}`"))?;
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
        assert!(status.message().contains(cause), "{status}");
    }
    assert_eq!(entries(cloud, "type list", "instance_types")?, types);

    create_by_api(cloud, 8, InstanceKind::Machine)??;
    let line = format!("{CREATE} --device gpu --device-count 2 --turn 4h --stop-when-idle 30m");
    assert_warns(cloud, &line, "no host offers 2 `gpu` yet")?;
    let listed = ctl(cloud, "type list")?;
    assert!(
        listed.contains("2 gpu, turns of 4h, stops after 30m idle"),
        "{listed}"
    );

    // A launch does not wait for a device that no host has.
    let launch = "launch micro --type g1.small";
    refused_for(cloud, launch, EXHAUSTED, "offers 2 `gpu`")?;
    let quote = cloud.try_ctl(&["launch", "micro", "--type=g1.small", "--dry-run"])?;
    assert!(
        quote.out.contains("offers 2 `gpu`") && !quote.out.contains("wait"),
        "{quote:?}"
    );
    ctl(cloud, "project create lab")?;
    refused_for(
        cloud,
        &format!("--project lab {launch}"),
        EXHAUSTED,
        "quota",
    )?;
    ctl(cloud, "project quota lab --devices 2")?;
    refused_for(
        cloud,
        &format!("--project lab {launch}"),
        EXHAUSTED,
        "offers 2 `gpu`",
    )
    .map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_launch_without_a_type_keeps_its_memory_and_gets_no_device() -> Result<()> {
    let cloud = &up(1, &[SMALL_HOST])?;
    let size = "--vcpus 1 --memory 128M --disk 1G --price 0";
    ctl(
        cloud,
        &format!("type create a1.shared {size} --release-memory"),
    )?;
    ctl(cloud, &format!("type create a1.gpu {size} --device gpu"))?;
    ctl(cloud, "launch micro --name web --wait running")?;
    assert_eq!(json(cloud, "show web")?["instance_type"], "n1.micro");

    // The same size is taken if it is an ordinary type.
    ctl(cloud, &format!("type create a1.plain {size}"))?;
    assert_eq!(
        json(cloud, "launch micro --dry-run")?["instance_type"],
        "a1.plain"
    );
    Ok(())
}

/// The host `node-1` is real, so that it lists its devices. None of them is offered.
#[test]
#[ignore = "suite compute"]
fn a_bad_offer_of_a_device_is_refused_with_its_cause() -> Result<()> {
    let cloud = &Cloud::up_bare(Size {
        controllers: 1,
        nodes: 2,
    })?;
    cloud.simulate("node-2")?;
    await_version(cloud, 4)?;
    let absent = "node offer node-1 ffff:ff:1f.7 --as gpu";
    cloud.until("the host has listed its devices", || {
        refused_for(
            cloud,
            absent,
            FAILED,
            "no device of `node-1` begins at ffff:ff:1f.7",
        )
    })?;
    for (arguments, code, cause) in [
        ("node-1 ffff:ff:1f.7", USAGE, "--as <NAME>"),
        ("node-1 ffff:ff:1f.7 --as=", USAGE, "--as <NAME>"),
        ("node-1 ffff:ff:1f.7 --as RTX_4090", FAILED, "RTX_4090"),
        ("node-1 gpu --as gpu", FAILED, "`gpu` is no PCI address"),
        ("node-1 10de:2684 --as gpu", FAILED, "is no PCI address"),
        ("node-1 0:0:0:0:0 --as gpu", FAILED, "is no PCI address"),
        (
            "node-2 ffff:ff:1f.7 --as gpu",
            FAILED,
            "has not listed its devices",
        ),
        ("node-9 ffff:ff:1f.7 --as gpu", NOT_FOUND, "node-9"),
    ] {
        refused_for(cloud, &format!("node offer {arguments}"), code, cause)?;
    }
    refused_for(
        cloud,
        "node withdraw node-1 gpu",
        FAILED,
        "is no PCI address",
    )?;
    let withdraw = "node withdraw node-1 ffff:ff:1f.7";
    let by_member = format!("{} {withdraw}", as_member(cloud)?);
    refused_for(cloud, &by_member, FORBIDDEN, "admin")?;
    assert_warns(cloud, withdraw, "did not offer ffff:ff:1f.7")?;
    for device in entries(cloud, "node devices node-1", "devices")? {
        assert_eq!(device["offered_as"], "", "{device}");
    }
    Ok(())
}
