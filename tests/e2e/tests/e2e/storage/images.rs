//! Imports and exports VirtualBox, VMware and Hyper-V disks. Each imports with one command, boots,
//! and gets its host name and keys.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use nube_e2e::disk;
use nube_harness::{Cloud, Size, micro_image, run};

const SMALL: Size = Size {
    controllers: 1,
    nodes: 1,
};

/// File extensions and their `qemu-img` arguments.
const FORMATS: [(&str, &[&str]); 3] = [
    ("vmdk", &["-O", "vmdk"]),
    ("vdi", &["-O", "vdi"]),
    ("vhd", &["-O", "vpc", "-o", "force_size=on"]),
];

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("a UTF-8 path")
}

fn import(cloud: &Cloud, file: &Path, name: &str) -> anyhow::Result<String> {
    let more = ["--name", name, "--user", "root"];
    let image = cloud.json(&[&["image", "import", text(file)?], &more[..]].concat())?;
    let digest = image["disk"]["sha256"].as_str().context("a digest")?;
    Ok(digest.to_owned())
}

/// Packs a disk as an OVA with `qemu-img` and `tar`, so that Nube has written none of it.
fn ova(cloud: &Cloud, raw: &Path) -> anyhow::Result<PathBuf> {
    let description = r#"<?xml version="1.0"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1"
          xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1">
  <References><File ovf:id="file1" ovf:href="packed.vmdk"/></References>
  <DiskSection><Disk ovf:diskId="disk1" ovf:fileRef="file1"/></DiskSection>
  <VirtualSystem ovf:id="packed"/>
</Envelope>"#;
    let scratch = cloud.scratch();
    std::fs::write(scratch.join("packed.ovf"), description)?;
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-f", "raw", "-O", "vmdk"]);
    convert.args(["-o", "subformat=streamOptimized"]);
    run(convert.arg(raw).arg(scratch.join("packed.vmdk")))?.ok()?;
    let mut tar = Command::new("tar");
    tar.current_dir(scratch).arg("--format=ustar");
    run(tar.args(["-cf", "packed.ova", "packed.ovf", "packed.vmdk"]))?.ok()?;
    Ok(scratch.join("packed.ova"))
}

/// Boots an image and checks the guest's host name.
fn boot(cloud: &Cloud, image: &str, name: &str) -> anyhow::Result<()> {
    cloud.ctl(&["launch", image, "--name", name])?;
    assert_eq!(cloud.ssh(name, &["hostname"])?, name);
    // `BOOT_IMAGE` shows that the disk's own boot loader ran, rather than a direct kernel boot.
    let line = cloud.ssh(name, &["cat", "/proc/cmdline"])?;
    assert!(line.contains("BOOT_IMAGE="), "{line}");
    cloud.ctl(&["delete", name, "--wait"]).map(drop)
}

#[test]
#[ignore = "suite storage"]
fn a_disk_from_elsewhere_comes_starts_and_leaves() -> anyhow::Result<()> {
    import_and_move(&["ova"], false)
}

#[test]
#[ignore = "suite storage"]
fn every_format_boots_before_and_after_its_export() -> anyhow::Result<()> {
    import_and_move(&["ova", "vmdk", "vdi", "vhd"], true)
}

/// Imports every format, then moves those in `endings` to another cluster and boots them.
fn import_and_move(endings: &[&str], boot_before: bool) -> anyhow::Result<()> {
    let cloud = Cloud::up(SMALL)?;
    let raw = disk::bootable(&micro_image()?, cloud.scratch())?;
    let mut digests = Vec::new();
    for (ending, arguments) in FORMATS {
        let file = raw.with_extension(ending);
        let mut convert = Command::new("qemu-img");
        convert.args(["convert", "-f", "raw"]).args(arguments);
        run(convert.arg(&raw).arg(&file))?.ok()?;
        digests.push(import(&cloud, &file, &format!("from-{ending}"))?);
    }
    digests.push(import(&cloud, &ova(&cloud, &raw)?, "from-ova")?);
    let first = digests[0].clone();
    let all_equal = |digests: &[String]| digests.iter().all(|digest| digest == &first);
    assert!(all_equal(&digests), "{digests:?}");
    exports_are_whole(&cloud, &raw)?;

    // Export each image and import it into a second cluster.
    let other = Cloud::up_bare(SMALL)?;
    other.ctl(&["ssh-key", "generate", "me"])?;
    for ending in endings {
        let image = &format!("from-{ending}");
        if boot_before {
            boot(&cloud, image, "here")?;
        }
        let file = cloud.scratch().join("moved").with_extension(ending);
        cloud.ctl(&["image", "export", image, text(&file)?])?;
        let name = format!("moved-{ending}");
        assert!(all_equal(&[import(&other, &file, &name)?]), "{ending}");
        boot(&other, &name, "there")?;
    }
    Ok(())
}

/// A raw export is byte for byte the imported disk.
fn exports_are_whole(cloud: &Cloud, raw: &Path) -> anyhow::Result<()> {
    let back: PathBuf = cloud.scratch().join("back.raw");
    cloud.ctl(&["image", "export", "from-vmdk", text(&back)?])?;
    let same = std::fs::read(raw)? == std::fs::read(&back)?;
    assert!(same, "the exported disk differs from the imported one");
    let again = cloud.try_ctl(&["image", "export", "from-vmdk", text(&back)?])?;
    again.refused(5).map(drop)
}

#[test]
#[ignore = "suite storage"]
fn the_second_disk_of_an_ova_becomes_a_volume() -> anyhow::Result<()> {
    let cloud = Cloud::up(SMALL)?;
    let scratch = cloud.scratch();
    let packed = ova(&cloud, &disk::bootable(&micro_image()?, scratch)?)?;
    let description = std::fs::read_to_string(scratch.join("packed.ovf"))?
        .replace(
            "</References>",
            r#"<File ovf:id="file2" ovf:href="data.vmdk"/></References>"#,
        )
        .replace(
            "</DiskSection>",
            r#"<Disk ovf:diskId="disk2" ovf:fileRef="file2"/></DiskSection>"#,
        );
    std::fs::write(scratch.join("packed.ovf"), description)?;
    let mut data = b"second\n".to_vec();
    data.resize(20 << 20, 0);
    std::fs::write(scratch.join("data.raw"), data)?;
    for (program, arguments) in [
        ("qemu-img", "convert -f raw -O vmdk data.raw data.vmdk"),
        ("tar", "-cf packed.ova packed.ovf packed.vmdk data.vmdk"),
    ] {
        let mut command = Command::new(program);
        run(command.current_dir(scratch).args(arguments.split(' ')))?.ok()?;
    }
    import(&cloud, &packed, "two")?;
    cloud.ctl(&["launch", "micro", "--name", "vm", "--volume", "two-disk2"])?;
    let device = nube_harness::storage::device(&cloud, "vm", "two-disk2")?;
    assert_eq!(cloud.ssh("vm", &["head -n 1", &device])?, "second");
    Ok(())
}
