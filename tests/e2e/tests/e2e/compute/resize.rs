//! A guest gets a larger disk while it runs, and another type when it boots again.

use anyhow::Context;
use nube_harness::{Cloud, PATIENCE, eventually, guest_of};

const DISK_MIB: &str = "echo $(($(cat /sys/class/block/vda/size) / 2048))";
const ROOT_MIB: &str = "df -m / | tail -1 | awk '{ print $2 }'";
const MEMORY_MIB: &str = "awk '/MemTotal/ { print int($2 / 1024) }' /proc/meminfo";

fn number(cloud: &Cloud, command: &str) -> anyhow::Result<u64> {
    let text = cloud.ssh("web", &[command])?;
    text.parse().with_context(|| format!("{command}: {text}"))
}

#[test]
#[ignore = "suite compute"]
fn a_guest_grows_without_losing_anything() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&["micro"])?;
    let id = cloud.launch("web")?["id"]
        .as_str()
        .context("an id")?
        .to_owned();
    cloud.ssh("web", &["echo written before > kept; sync"])?;
    let guest = guest_of(&id)?;
    assert_eq!(number(&cloud, DISK_MIB)?, 1024);
    let root = number(&cloud, ROOT_MIB)?;

    let said = cloud.ctl(&["resize", "web", "--disk", "3"])?;
    assert!(said.contains("disk of 3 GiB\n"), "{said}");
    eventually("the guest sees it", PATIENCE, || {
        let disk = number(&cloud, DISK_MIB)?;
        anyhow::ensure!(disk == 3 * 1024, "{disk} MiB");
        Ok(())
    })?;
    assert_eq!(guest_of(&id)?, guest, "it was not restarted");
    let smaller = cloud.try_ctl(&["resize", "web", "--disk", "2"])?;
    assert!(smaller.refused(1)?.contains("cannot shrink"));
    let full = cloud.try_ctl(&["resize", "web", "--type", "n1.large"])?;
    let full = full.refused(6)?;
    assert!(full.contains("memory MiB: needs"), "{full}");

    cloud.ctl(&["resize", "web", "--type", "n1.small"])?;
    let memory = number(&cloud, MEMORY_MIB)?;
    assert!(memory < 130, "{memory}");
    cloud.ctl(&["reboot", "web", "--wait"])?;
    let memory = number(&cloud, MEMORY_MIB)?;
    assert!((400..513).contains(&memory), "{memory}");
    assert_eq!(number(&cloud, DISK_MIB)?, 10 * 1024, "the type's own disk");
    // The guest grows it only after its SSH server has started.
    eventually("the root file system grows", PATIENCE, || {
        let now = number(&cloud, ROOT_MIB)?;
        anyhow::ensure!(now > root + 8 * 1024, "{now} MiB, from {root}");
        Ok(())
    })?;
    assert_eq!(cloud.ssh("web", &["cat kept"])?, "written before");
    let bill = cloud.ctl(&["bill"])?;
    assert!(bill.contains("GiB h"), "the grown disk: {bill}");
    assert!(
        bill.contains("n1.micro") && bill.contains("n1.small"),
        "{bill}"
    );

    // A stopped VM's disk grows at its next start.
    cloud.ctl(&["stop", "web", "--wait"])?;
    cloud.ctl(&["resize", "web", "--disk", "12"])?;
    cloud.ctl(&["start", "web", "--wait"])?;
    assert_eq!(number(&cloud, DISK_MIB)?, 12 * 1024);
    assert_eq!(cloud.ssh("web", &["cat kept"])?, "written before");
    cloud.verify_bill()
}
