//! `image pull` from a mirror with the vendors' layouts, served by Python's web server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size, eventually, run};
use nube_proto::v1;
use nube_proto::v1::task_service_client::TaskServiceClient;

const SIZE: Size = Size {
    controllers: 1,
    nodes: 1,
};
const NOT_FOUND: i32 = 3;
const UBUNTU: &str = "releases/noble/release";
const UBUNTU_FILE: &str = "ubuntu-24.04-server-cloudimg-amd64.img";

struct Mirror(Child);

impl Drop for Mirror {
    fn drop(&mut self) {
        self.0
            .kill()
            .and_then(|()| self.0.wait())
            .expect("the mirror ends");
    }
}

/// Serves `root`, and writes a catalog that names this server as every vendor's mirror.
fn serve(root: &Path, catalog: &Path) -> Result<Mirror> {
    let mut python = Command::new("python3");
    python
        .args("-u -m http.server --bind 127.0.0.1 0".split(' '))
        .current_dir(root);
    let mut mirror = Mirror(
        python
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?,
    );
    let mut line = String::new();
    BufReader::new(mirror.0.stdout.as_mut().context("its output")?).read_line(&mut line)?;
    let url = line.split(['(', ')']).nth(1).context("its address")?;
    let vendors = "almalinux alpine debian fedora freebsd rocky ubuntu".split(' ');
    let lines = String::from_iter(vendors.map(|vendor| format!("{vendor} = \"{url}\"\n")));
    fs::write(catalog, format!("[mirrors]\n{lines}"))?;
    Ok(mirror)
}

/// Runs a script in a directory of the mirror. `disk FILE` makes a disk that differs from all others.
fn publish(root: &Path, directory: &str, script: &str) -> Result<()> {
    let disk = r#"disk() { { head -c 510 /dev/urandom | tr '\0\200' xx; printf '\125\252'; } >raw;
        truncate -s 1M raw; qemu-img convert -f raw -O qcow2 raw "$1"; rm raw; }"#;
    fs::create_dir_all(root.join(directory))?;
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("{disk}\n{script}"));
    run(shell.current_dir(root.join(directory)))?.ok().map(drop)
}

const VENDORS: [(&str, &str, &str, &str); 6] = [
    ("debian-13", "debian", "trixie/latest",
     "f=debian-13-genericcloud-amd64.qcow2; disk $f; disk other.qcow2; sha512sum * >SHA512SUMS"),
    ("almalinux-9", "almalinux", "9/cloud/x86_64/images",
     "disk AlmaLinux-9-GenericCloud-latest.x86_64.qcow2; sha256sum *.qcow2 >CHECKSUM"),
    ("rocky-9", "rocky", "9/images/x86_64",
     "f=Rocky-9-GenericCloud-Base.latest.x86_64.qcow2; disk $f
      { echo \"# $f: 1 bytes\"; sha256sum --tag $f; } >$f.CHECKSUM"),
    ("fedora-45", "fedora", "releases/45/Cloud/x86_64/images",
     "disk Fedora-Cloud-Base-Generic-45-1.4.x86_64.qcow2; disk Fedora-Cloud-Base-UEFI-UKI-45-1.4.x86_64.qcow2
      { printf -- '-----BEGIN PGP SIGNED MESSAGE-----\\nHash: SHA256\\n\\n'; sha256sum --tag *.qcow2
      } >Fedora-Cloud-45-1.4-x86_64-CHECKSUM"),
    ("alpine-3.23", "alpine", "v3.23/releases/cloud",
     "disk alpine-3.23.9-x86_64-bios-cloudinit-r0.qcow2; f=alpine-3.23.10-x86_64-bios-cloudinit-r0.qcow2
      disk $f; sha512sum <$f | cut -c -128 >$f.sha512"),
    ("freebsd-15.1", "freebsd", "VM-IMAGES/15.1-RELEASE/amd64/Latest",
     "f=FreeBSD-15.1-RELEASE-amd64-BASIC-CLOUDINIT-ufs.qcow2; disk $f; xz $f
      sha256sum --tag $f.xz >CHECKSUM.SHA256"),
];

#[test]
#[ignore = "CI"]
fn images_are_pulled_by_name_and_verified() -> Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let root = cloud.scratch().join("mirror");
    let catalog = cloud.scratch().join("catalog.toml");
    publish(&root, UBUNTU, &format!("disk {UBUNTU_FILE}"))?;
    let _mirror = serve(&root, &catalog)?;
    let catalog = catalog.to_str().context("a path")?;
    let pull = |name| {
        let mut pull =
            cloud.command(&["image", "pull", name, "--catalog", catalog, "-o", "json"])?;
        run(nube_harness::hide_own_cluster(&mut pull))
    };
    let pulled =
        |name| Ok::<serde_json::Value, anyhow::Error>(serde_json::from_str(&pull(name)?.ok()?)?);
    let count = || {
        Ok::<_, anyhow::Error>(
            cloud.json(&["image", "list"])?["images"]
                .as_array()
                .map_or(0, Vec::len),
        )
    };

    let said = cloud
        .try_ctl(&["launch", "ubuntu-24.04"])?
        .refused(NOT_FOUND)?;
    ensure!(
        said.contains("`cloudctl image pull ubuntu-24.04`"),
        "{said}"
    );
    let said = pull("ubuntu-18.04")?.refused(NOT_FOUND)?;
    ensure!(said.contains("it has ubuntu-22.04, ubuntu-24.04"), "{said}");
    let before = count()?;
    for (script, words) in [
        (":".to_owned(), "the mirror has no"),
        (
            "disk other.img; sha256sum -b other.img >SHA256SUMS".to_owned(),
            "has no checksum of",
        ),
        (
            format!("sha256sum -b *.img >SHA256SUMS; disk {UBUNTU_FILE}"),
            "does not match its published checksum",
        ),
    ] {
        publish(&root, UBUNTU, &script)?;
        let said = pull("ubuntu-24.04")?.refused(1)?;
        ensure!(said.contains(words) && count()? == before, "{said}");
    }

    publish(&root, UBUNTU, "sha256sum -b *.img >SHA256SUMS")?;
    let first = pulled("ubuntu-24.04")?;
    assert_eq!(
        (&first["name"], &first["user"]),
        (&"ubuntu-24.04".into(), &"ubuntu".into())
    );
    fs::remove_file(root.join(UBUNTU).join(UBUNTU_FILE))?;
    assert_eq!(
        pulled("Ubuntu 24.04")?["id"],
        first["id"],
        "nothing is downloaded"
    );
    publish(
        &root,
        UBUNTU,
        &format!("disk {UBUNTU_FILE}; sha256sum -b *.img >SHA256SUMS"),
    )?;
    let newer = pulled("ubuntu-24.04")?;
    assert_ne!(newer["version"], first["version"]);
    assert_eq!(
        cloud.json(&["image", "show", "ubuntu-24.04"])?["id"],
        newer["id"]
    );

    for (name, user, directory, script) in VENDORS {
        publish(&root, directory, script)?;
        let image = pulled(name)?;
        assert_eq!(image["user"], user);
        assert_eq!(
            image["datasource"] == "DATASOURCE_CONFIG_DRIVE",
            user == "freebsd"
        );
    }
    an_upload_has_its_labels(&cloud, &fs::read(root.join(UBUNTU).join(UBUNTU_FILE))?)
}

fn an_upload_has_its_labels(cloud: &Cloud, disk: &[u8]) -> Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let import = v1::ImportImageRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        source: UBUNTU_FILE.to_owned(),
        name: "sent".to_owned(),
        user: "ubuntu".to_owned(),
        labels: [("team".to_owned(), "shop".to_owned())].into(),
        ..Default::default()
    };
    let parts = [
        v1::UploadImageRequest {
            import: Some(import),
            size_bytes: disk.len() as u64,
            ..Default::default()
        },
        v1::UploadImageRequest {
            data: disk.to_vec().into(),
            ..Default::default()
        },
    ];
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = TaskServiceClient::new(api.connect(0).await?);
        client.upload_image(futures::stream::iter(parts)).await?;
        anyhow::Ok(())
    })?;
    let image = eventually("the image is registered", Duration::from_secs(60), || {
        cloud.json(&["image", "show", "sent"])
    })?;
    assert_eq!(image["labels"]["team"], "shop");
    Ok(())
}
