//! Images and clones of running VMs keep the disk's contents and get a new identity.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use anyhow::Context;
use nube_harness::{Cloud, Size, guest_of};

/// Prints the guest's identity as `name=value` lines.
const WHO: &str = "echo machine-id=$(cat /etc/machine-id); \
    echo smbios-uuid=$(cat /sys/class/dmi/id/product_uuid); \
    echo instance-id=$(cat /var/lib/nube/instance-id); \
    echo hostname=$(hostname); \
    echo mac=$(cat /sys/class/net/eth0/address); \
    echo addresses=$(ip address show dev eth0 scope global | grep -o 'inet6* [^ ]*'); \
    echo host-key=$(dropbearkey -y -f /run/nube/host-key | grep ^ssh-); \
    echo random=$(head -c 16 /dev/urandom | sha256sum); \
    echo boot=$(cat /proc/sys/kernel/random/boot_id)";

fn who(cloud: &Cloud, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let text = cloud.ssh(name, &[WHO])?;
    let fields = text.lines().filter_map(|line| line.split_once('='));
    let fields: BTreeMap<_, _> = fields
        .map(|(field, value)| (field.to_owned(), value.trim().to_owned()))
        .collect();
    let empty: Vec<_> = fields
        .iter()
        .filter(|(_, value)| value.is_empty())
        .collect();
    anyhow::ensure!(fields.len() == 9 && empty.is_empty(), "{name}: {text}");
    Ok(fields)
}

/// Asserts that no two guests share any identity value.
fn all_differ(guests: &[BTreeMap<String, String>]) {
    for field in guests[0].keys() {
        let values: BTreeSet<_> = guests.iter().map(|guest| &guest[field]).collect();
        assert_eq!(values.len(), guests.len(), "{field}: {values:?}");
    }
}

/// Checks that `cloudctl identity` matches what the guest sees.
fn identity_matches(cloud: &Cloud, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let inside = who(cloud, name)?;
    let told = cloud.json(&["identity", name])?;
    for (field, told_as) in [
        ("instance-id", "id"),
        ("hostname", "name"),
        ("mac", "mac_address"),
        ("smbios-uuid", "machine_uuid"),
    ] {
        assert_eq!(told[told_as], inside[field].as_str(), "{name}: {field}");
    }
    assert_eq!(inside["machine-id"], inside["smbios-uuid"].replace('-', ""));
    for address in ["private_ip", "ipv6"] {
        let address = told[address].as_str().context("an address")?;
        assert!(inside["addresses"].contains(address), "{inside:?}");
    }
    let key = told["ssh_host_public_key"].as_str().context("a key")?;
    let key = key.split(' ').nth(1).context("a key's text")?;
    assert!(inside["host-key"].contains(key), "{inside:?}");
    Ok(inside)
}

#[test]
#[ignore = "suite compute"]
fn clones_of_a_running_vm_have_their_own_identity() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    cloud.launch("web")?;
    cloud.ssh("web", &["echo written before > kept; sync"])?;
    let source = identity_matches(&cloud, "web")?;
    // Clone the same source concurrently.
    let clone = |args: &[&str]| -> anyhow::Result<_> {
        let mut command = cloud.command(&[&["clone", "web"], args].concat())?;
        Ok(command.stdout(Stdio::null()).spawn()?)
    };
    let mut under_way = [clone(&["copy", "--count", "2"])?, clone(&["other"])?];
    for child in &mut under_way {
        assert!(child.wait()?.success());
    }
    let names = ["copy-1", "copy-2", "other"];
    let mut guests = vec![source.clone()];
    for name in names {
        assert_eq!(cloud.ssh(name, &["cat kept"])?, "written before");
        guests.push(identity_matches(&cloud, name)?);
    }
    all_differ(&guests);
    assert_eq!(
        who(&cloud, "web")?["boot"],
        source["boot"],
        "it was not restarted"
    );

    cloud.ctl(&["reboot", "other", "--wait"])?;
    let after = identity_matches(&cloud, "other")?;
    for (field, before) in &guests[3] {
        let stays = !["boot", "random"].contains(&field.as_str());
        assert_eq!(&after[field] == before, stays, "{field}");
    }
    let taken = cloud.try_ctl(&["clone", "web", "other"])?.refused(5)?;
    assert!(taken.contains("other"), "{taken}");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_template_is_made_of_a_guest_that_runs_or_not() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    let id = cloud.launch("web")?["id"]
        .as_str()
        .context("an id")?
        .to_owned();
    let guest = guest_of(&id)?;
    let first = who(&cloud, "web")?;
    cloud.ssh("web", &["echo written before > kept; sync"])?;
    let image = cloud.json(&["image", "create", "golden", "--from", "web"])?;
    assert_eq!(image["name"], "golden");
    assert_eq!(guest_of(&id)?, guest, "the guest did not notice");
    cloud.ssh("web", &["echo written later > kept; sync"])?;

    cloud.ctl(&["launch", "golden", "--name", "second"])?;
    assert_eq!(cloud.ssh("second", &["cat kept"])?, "written before");
    let taken = cloud.try_ctl(&["image", "create", "golden", "--from", "web"])?;
    let taken = taken.refused(5)?;
    assert!(taken.contains("golden"), "{taken}");

    let quota = |mib| cloud.ctl(&["project", "quota", "default", "--image-mib", mib]);
    quota("1")?;
    for copy in [
        &["image", "create", "cold", "--from", "web"][..],
        &["clone", "web", "more"],
    ] {
        let refused = cloud.try_ctl(copy)?.refused(6)?;
        assert!(refused.contains("image_mib"), "{refused}");
    }
    quota("unlimited")?;

    cloud.ctl(&["stop", "web"])?;
    cloud.wait_state("web", "INSTANCE_STATE_STOPPED")?;
    cloud.ctl(&["image", "create", "cold", "--from", "web"])?;
    cloud.ctl(&["launch", "cold", "--name", "third"])?;
    assert_eq!(cloud.ssh("third", &["cat kept"])?, "written later");
    all_differ(&[first, who(&cloud, "second")?, who(&cloud, "third")?]);
    cloud.ctl(&["start", "web"])?;
    cloud.wait_state("web", "INSTANCE_STATE_RUNNING")?;
    Ok(())
}
