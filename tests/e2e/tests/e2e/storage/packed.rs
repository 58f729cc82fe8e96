//! Debian packed as distributions and hypervisors publish it: each form imports with one
//! command, starts, and lets its user log in.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use nube_e2e::user_data;
use nube_harness::{Cloud, Size, image, run};

const OVF: &str = r#"<?xml version="1.0"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData">
  <References><File ovf:id="f" ovf:href="disk.vmdk.gz" ovf:compression="gzip"/></References>
  <DiskSection><Info/><Disk ovf:diskId="d" ovf:fileRef="f"/></DiskSection>
  <VirtualSystem ovf:id="appliance"><Info/><VirtualHardwareSection><Info/>
    <Item>
      <rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits><rasd:InstanceID>1</rasd:InstanceID>
      <rasd:ResourceType>4</rasd:ResourceType><rasd:VirtualQuantity>512</rasd:VirtualQuantity>
    </Item>
    <Item>
      <rasd:HostResource>ovf:/disk/d</rasd:HostResource><rasd:InstanceID>2</rasd:InstanceID>
      <rasd:ResourceType>17</rasd:ResourceType>
    </Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>"#;

fn cloud() -> anyhow::Result<Cloud> {
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    Ok(cloud)
}

/// Runs a program in the test's directory.
fn tool(cloud: &Cloud, program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    run(command.args(arguments).current_dir(cloud.scratch()))?
        .ok()
        .map(drop)
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("a UTF-8 path")
}

/// Writes Debian's disk to `file` without compression.
fn disk(cloud: &Cloud, format: &str, file: &str) -> anyhow::Result<()> {
    let source = image("debian-12")?.join("disk.qcow2");
    tool(
        cloud,
        "qemu-img",
        &["convert", "-O", format, text(&source)?, file],
    )
}

fn import(cloud: &Cloud, file: &str, options: &[&str]) -> anyhow::Result<()> {
    let file = cloud.scratch().join(file);
    cloud
        .ctl(&[&["image", "import", text(&file)?], options].concat())
        .map(drop)
}

/// Launches `guest`, and checks the login, user-data, cloud-init's status, routes and resolver.
fn start(cloud: &Cloud, image: &[&str], user: &str) -> anyhow::Result<()> {
    let script = "#!/bin/sh\necho told >/var/told\n";
    assert_eq!(user_data::launch(cloud, image, "guest", script)?, "");
    user_data::ends(cloud, "guest", "SUCCEEDED", "cloud-init finished")?;
    let inside = |line: &str| cloud.ssh("guest", &[line]);
    let who = inside("echo $(id -un) $(hostname) $(cat /var/told)")?;
    assert_eq!(who, format!("{user} guest told"));
    assert_eq!(
        inside("cloud-init status --wait | tail -n 1")?,
        "status: done"
    );
    for family in ["-4", "-6"] {
        let routes = inside(&format!("ip {family} route"))?;
        assert!(routes.contains("default via"), "{family}: {routes}");
    }
    inside("grep 169.254.169.253 /etc/resolv.conf || resolvectl dns | grep 169.254.169.253")?;
    Ok(())
}

/// Checks that cloud-init logged no warning or error in the VM `guest`.
fn has_no_complaints(cloud: &Cloud) -> anyhow::Result<()> {
    let find =
        r"sudo grep -E '\[(WARNING|ERROR|DEPRECATED)\]' /var/log/cloud-init.log || test $? = 1";
    assert_eq!(cloud.ssh("guest", &[find])?, "");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn debian_starts_from_a_qcow2_in_xz() -> anyhow::Result<()> {
    let cloud = cloud()?;
    disk(&cloud, "qcow2", "cloud.qcow2")?;
    tool(&cloud, "xz", &["-0", "--threads=0", "cloud.qcow2"])?;
    import(&cloud, "cloud.qcow2.xz", &[])?;
    start(&cloud, &["cloud", "--type", "n1.small"], "debian")?;
    has_no_complaints(&cloud)
}

#[test]
#[ignore = "suite storage"]
fn debian_starts_from_an_ova_with_a_gzipped_disk() -> anyhow::Result<()> {
    let cloud = cloud()?;
    disk(&cloud, "vmdk", "disk.vmdk")?;
    tool(&cloud, "gzip", &["-1", "disk.vmdk"])?;
    std::fs::write(cloud.scratch().join("appliance.ovf"), OVF)?;
    tool(
        &cloud,
        "tar",
        &["-cf", "appliance.ova", "appliance.ovf", "disk.vmdk.gz"],
    )?;
    import(&cloud, "appliance.ova", &["--datasource", "nocloud-net"])?;
    // The instance type follows from the descriptor's memory.
    start(&cloud, &["appliance"], "debian")?;
    has_no_complaints(&cloud)?;
    let memory = cloud.ssh("guest", &["free --mebi | awk '/^Mem:/ { print $2 }'"])?;
    assert!(memory.parse::<u32>()? > 400, "{memory} MiB");
    let source = cloud.ssh("guest", &["cloud-init status --long"])?;
    assert!(source.contains("DataSourceNoCloudNet"), "{source}");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn debian_starts_from_a_root_file_system_in_xz() -> anyhow::Result<()> {
    let cloud = cloud()?;
    let root = image("debian-12")?.join("container/root.tar");
    std::fs::copy(root, cloud.scratch().join("rootfs.tar"))?;
    tool(&cloud, "xz", &["-0", "--threads=0", "rootfs.tar"])?;
    import(&cloud, "rootfs.tar.xz", &[])?;
    start(&cloud, &["rootfs"], "root")?;
    let record = cloud.json(&["show", "guest"])?;
    assert_eq!(record["kind"], "INSTANCE_KIND_CONTAINER");
    Ok(())
}
