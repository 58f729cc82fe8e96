//! A stock Debian cloud image is pulled by name from a mirror with Debian's layout.

use std::fs;

use nube_e2e::keys::{self, Key};
use nube_e2e::{foreign, mirror};
use nube_harness::foreign::{catalog, debian_mirror, mirror_with_vendor_traits};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, hide_own_cluster, run};

pub fn pull(cloud: &Cloud, port: u16) -> anyhow::Result<()> {
    let file = cloud.scratch().join("catalog.toml");
    fs::write(&file, catalog(port))?;
    let mut pull = cloud.command(&["image", "pull", "debian-12", "--catalog"])?;
    run(hide_own_cluster(pull.arg(file)))?.ok().map(drop)
}

#[test]
#[ignore = "suite compute"]
fn stock_debian_is_pulled_by_name_and_lets_its_user_log_in() -> anyhow::Result<()> {
    let port = mirror::on_loopback(debian_mirror()?)?;
    let cloud = foreign::cloud(1)?;
    let launch = ["launch", "debian-12", "--name=deb", "--wait-timeout=900"];
    let too_early = run(hide_own_cluster(&mut cloud.command(&launch)?))?;
    foreign::refused(&too_early, "image pull debian-12")?;

    pull(&cloud, port)?;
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

#[test]
#[ignore = "suite compute"]
fn an_image_with_other_vendors_traits_gets_its_network_and_loses_a_revoked_key()
-> anyhow::Result<()> {
    let port = mirror::on_loopback(mirror_with_vendor_traits()?)?;
    let cloud = foreign::cloud(1)?;
    pull(&cloud, port)?;
    let key = Key::registered(&cloud, "leaver")?;
    let both = ["--ssh-key", "me", "--ssh-key", &key.name];
    cloud.ctl(
        &[
            &["launch", "debian-12", "--name=deb", "--wait-timeout=900"][..],
            &both,
        ]
        .concat(),
    )?;

    let inside = |line: &str| cloud.ssh("deb", &[line]);
    assert_eq!(
        inside("cloud-init status --wait | tail -n 1")?,
        "status: done"
    );
    inside("test ! -e /sys/class/net/eth0 && test ! -e /sbin/resolvconf")?;
    let address = text(&cloud.json(&["show", "deb"])?, "private_ip")?;
    cloud.ctl(&["rename", "deb", "other"])?;
    cloud.until("the guest resolves its new name", || {
        let answer = cloud.ssh("other", &["getent ahostsv4 other"])?;
        anyhow::ensure!(answer.starts_with(&address), "{answer}");
        Ok(())
    })?;

    cloud.until("exec names the cause", || {
        foreign::refused(
            &cloud.try_ctl(&["exec", "other", "--", "true"])?,
            "guest-exec",
        )
    })?;
    key.logs_in("other")?;
    key.revoke()?;
    keys::state_becomes(&cloud, "other", "CURRENT")?;
    let kept = cloud.ssh("other", &["grep -c ^ssh- .ssh/authorized_keys"])?;
    assert_eq!(kept, "1");
    Ok(())
}
