//! A cluster comes back from its own scheduled backup in an S3 server.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use nube_harness::{Cloud, Cloudctl, Size, shell};
use tokio::runtime::Runtime;

use crate::changes::{await_version, ctl, json, refused_for};
use crate::storage::image_bucket::serve;

const SIZE: Size = Size {
    controllers: 3,
    nodes: 1,
};
const TARGET: &str = "s3://safe/nube";

/// Looks for the backup's name, which is in the state, and for files that are named by their digest.
fn has_readable_files(server: &Path) -> Result<bool> {
    let files = format!("find {}/safe -type f", server.display());
    let with_name = shell(&format!("{files} -exec grep -lF nightly {{}} ';'"))?;
    let digests = shell(&format!("{files} -exec sha256sum {{}} +"))?;
    let is_named_by_digest = digests.lines().any(|line| line.ends_with(&line[..64]));
    ensure!(
        with_name.is_empty() != is_named_by_digest,
        "only a part is encrypted: {digests}"
    );
    Ok(is_named_by_digest)
}

#[test]
#[ignore = "suite cluster"]
fn one_command_restores_the_cluster_from_its_bucket_and_a_disk_backup_boots() -> Result<()> {
    let runtime = Runtime::new()?;
    let old = &Cloud::up(SIZE)?;
    let new = &Cloud::empty(SIZE)?;
    await_version(old, 4)?;
    let server = new.scratch().join("s3");
    fs::create_dir_all(server.join("safe"))?;
    let key = new.scratch().join("key.toml");
    let write_key = |secret: &str| {
        fs::write(
            &key,
            format!("access_key_id = 'nube'\nsecret_access_key = '{secret}'\n"),
        )?;
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600))
    };
    let bucket = format!(
        "--s3-endpoint {} --s3-credentials {}",
        serve(&runtime, &server)?,
        key.display()
    );
    old.launch("web")?;
    old.ssh("web", &["echo saved > file; sync"])?;
    ctl(old, "backup create web --name nightly")?;

    let set = format!("cluster backup-schedule set {TARGET} {bucket}");
    write_key("another secret")?;
    refused_for(old, &set, 1, "the backup failed")?;
    write_key("a secret")?;
    ctl(old, &set)?;
    assert!(has_readable_files(&server)?);
    ctl(old, "cluster backup-schedule set --encrypt --keep 1")?;
    assert!(!has_readable_files(&server)?);
    let secret = new.scratch().join("cluster.secret");
    fs::copy(old.dir().join("controller-1/cluster.secret"), &secret)?;
    old.purge()?;

    let restore = format!(
        "cluster restore {TARGET} {bucket} --secret {} --base-port {}",
        secret.display(),
        new.base_port()
    );
    refused_for(
        new,
        &format!("{restore} --before 1d"),
        1,
        "its oldest backup",
    )?;
    assert_eq!(json(new, &restore)?["lost_files"], 0);
    new.start()?;
    new.until("the empty host gets its disks back", || {
        ctl(new, "node recover node-1 --yes")
    })?;
    assert_eq!(json(new, "cluster backup-schedule")?["paused"], true);
    ctl(new, "ssh-key generate again")?;
    ctl(new, "backup restore nightly disk")?;
    ctl(new, "launch --boot-volume disk --name copy --ssh-key again")?;
    assert_eq!(new.ssh("copy", &["cat file"])?, "saved");

    let resumed = json(new, "cluster backup-schedule resume")?;
    ensure!(
        resumed["paused"] == false && resumed["problem"] == "",
        "{resumed}"
    );
    new.verify_bill()
}
