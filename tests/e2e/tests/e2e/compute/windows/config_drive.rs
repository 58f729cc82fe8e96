//! cloudbase-init's own code reads the config drive of a running VM.

use std::fs;

use anyhow::{Context, Result};
use nube_e2e::foreign::{self, Guest};
use nube_e2e::web::{Login, Visitor, html};
use nube_e2e::{ctl, guest_tool, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, run, shell};
use serde_json::Value;

const USER_DATA: &str = "#ps1_sysnative\r\nWrite-Output 'Grüße'\r\n";
/// Windows reads Joliet's names, and not those of Rock Ridge.
const COPY: &str = "for drive in /dev/sr?; do
        label=$(dd if=$drive bs=8 skip=4101 count=1 2>/dev/null) || continue
        [ \"$label\" != config-2 ] || { mkdir /cd; mount -r -t iso9660 -o norock $drive /cd; }
    done
    cd /cd; tar -c openstack | base64";

fn read_by_cloudbase_init(cloud: &Cloud, guest: &Guest<'_>) -> Result<Value> {
    let dir = cloud.scratch();
    fs::write(dir.join("drive"), guest.run(COPY)?)?;
    shell(&format!("cd {dir:?}; base64 -d drive | tar -x"))?;
    let mut python = guest_tool("cloudbase", "python")?;
    python.args(["-c", include_str!("config_drive.py")]);
    Ok(serde_json::from_str(&run(python.arg(dir))?.ok()?)?)
}

fn only_members_read(cloud: &Cloud, id: &str, password: &str) -> Result<()> {
    let member = Login::create(cloud, "alice", "member", &[])?;
    let reader = Login::create(cloud, "reader", "viewer", &[])?;
    let line = |login: &Login| format!("--config {} password vm", login.config);
    assert!(ctl(cloud, &line(&member))?.contains(password));
    refuses(cloud, &line(&reader), "role `member`")?;
    for line in ["show vm -o json", "events -o json", "logs vm"] {
        assert!(!ctl(cloud, line)?.contains(password), "{line}");
    }
    for (login, status) in [(&member, 200), (&reader, 403)] {
        let page = Visitor::logged_in(cloud, login)?.get(&format!("/instances/{id}/password"))?;
        let page = html::unescape(&page.with_status(status)?.body);
        assert_eq!(page.contains(password), status == 200);
    }
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn cloudbase_init_reads_name_network_keys_user_data_and_password() -> Result<()> {
    let cloud = &super::cloud(1)?;
    let script = cloud.scratch().join("setup.ps1");
    fs::write(&script, USER_DATA)?;
    let options = format!("signed --os windows --user-data {}", script.display());
    foreign::launch(cloud, "vm", &options)?;
    let guest = Guest::booted(cloud, "vm")?;
    let found = read_by_cloudbase_init(cloud, &guest)?;
    println!("{found:#}");

    let instance = cloud.json(&["show", "vm"])?;
    let id = text(&instance, "id")?;
    assert!(text(&found, "id")?.starts_with(&id));
    assert_eq!(found["name"], "vm");
    assert_eq!(found["user_data"], USER_DATA);
    let key = text(&cloud.json(&["ssh-key", "show", "me"])?, "public_key")?;
    let key = key.split(' ').nth(1).context("no key")?;
    assert!(found["keys"].to_string().contains(key));

    let link = &found["links"][0];
    assert_eq!(link["mac_address"], text(&instance, "mac_address")?);
    // Windows takes everything else from DHCP, but ignores its MTU.
    assert_eq!(link["mtu"], 1370);
    assert_eq!(found["networks"], serde_json::json!([]));

    let login = cloud.json(&["password", "vm"])?;
    let password = text(&login, "password")?;
    assert!(password.len() >= 14, "{password}");
    assert_eq!(found["password"], password);
    assert_eq!(found["user"], text(&login, "user")?);
    only_members_read(cloud, &id, &password)
}
