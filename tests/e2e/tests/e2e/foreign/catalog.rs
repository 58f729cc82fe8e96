//! A stock Debian cloud image is pulled by name from a mirror with Debian's layout.

use std::fs;

use nube_e2e::{foreign, mirror};
use nube_harness::foreign::{catalog, debian_mirror};
use nube_harness::storage::text;
use nube_harness::{hide_own_cluster, run};

#[test]
#[ignore = "suite compute"]
fn stock_debian_is_pulled_by_name_and_lets_its_user_log_in() -> anyhow::Result<()> {
    let port = mirror::on_loopback(debian_mirror()?)?;
    let cloud = foreign::cloud(1)?;
    let launch = ["launch", "debian-12", "--name=deb", "--wait-timeout=900"];
    let too_early = run(hide_own_cluster(&mut cloud.command(&launch)?))?;
    foreign::refused(&too_early, "image pull debian-12")?;

    let file = cloud.scratch().join("catalog.toml");
    fs::write(&file, catalog(port))?;
    let mut pull = cloud.command(&["image", "pull", "debian-12", "--catalog"])?;
    run(hide_own_cluster(pull.arg(file)))?.ok()?;
    cloud.ctl(&launch)?;

    let inside = |line: &str| cloud.ssh("deb", &[line]);
    assert_eq!(inside("echo $(id -un) $(hostname)")?, "debian deb");
    // `cloudctl ssh` accepts only this key.
    let key = text(&cloud.json(&["show", "deb"])?, "ssh_host_public_key")?;
    let own = inside("cut -d ' ' -f 1,2 /etc/ssh/ssh_host_ed25519_key.pub")?;
    assert!(key.starts_with(&own) && !own.is_empty(), "{own}, not {key}");
    inside("test ! -e /usr/lib/nube && dpkg --status grub-cloud-amd64")?;
    assert_eq!(
        inside("cloud-init status --wait | tail -n 1")?,
        "status: done"
    );
    Ok(())
}
