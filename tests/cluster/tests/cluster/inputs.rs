//! Input handling: the usual ways to write names, sizes, ports, labels and text files.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use nube_harness::Cloud;

/// A folder with an OVF descriptor that asks for 4096 MiB, and a disk of one boot sector.
fn appliance(cloud: &Cloud) -> anyhow::Result<String> {
    let folder = cloud.scratch().join("vm");
    fs::create_dir(&folder)?;
    let mut disk = vec![0; 1 << 20];
    disk[0] = 0xf4;
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    fs::write(folder.join("disk.raw"), disk)?;
    let descriptor = r#"<Envelope><File id="f" href="disk.raw"/><Disk diskId="d" fileRef="f"/>
        <Item><ResourceType>4</ResourceType><VirtualQuantity>4096</VirtualQuantity></Item>
        </Envelope>"#;
    fs::write(folder.join("vm.ovf"), descriptor)?;
    Ok(folder.display().to_string())
}

#[test]
#[ignore = "CI"]
fn an_image_keeps_its_name_and_its_memory() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let source = appliance(&cloud)?;
    let import = ["image", "import", &source, "--user", "ec2_user", "--name"];
    cloud.ctl(&[&import[..], &["ubuntu-24.04", "--version", "1.2"]].concat())?;
    let preview = |more: &[&str]| {
        let launch = ["launch", "ubuntu-24.04:1.2", "--dry-run", "-o", "json"];
        // Other tests may have used up the host's capacity.
        let answer = cloud.try_ctl(&[&launch, more].concat())?;
        anyhow::ensure!(matches!(answer.code, Some(0 | 6)), "{}", answer.err);
        Ok(serde_json::from_str::<serde_json::Value>(&answer.out)?)
    };
    let quota = preview(&[])?["quota"].take();
    let mut rows = quota.as_array().into_iter().flatten();
    let memory = rows.find(|row| row["resource"] == "memory_mib");
    // The smallest type with at least 4096 MiB.
    assert_eq!(memory.map(|row| &row["asked"]), Some(&"8192".into()));
    assert_eq!(
        preview(&["--type", "N1.Small"])?["instance_type"],
        "n1.small"
    );
    let refusal = cloud.try_ctl(&["launch", "ubuntu-24.04", "--name", "a.b", "--dry-run"])?;
    assert!(refusal.refused(1)?.contains("`a.b` is not a name"));
    Ok(())
}

#[test]
#[ignore = "CI"]
fn a_dry_run_refuses_what_the_import_would_before_any_upload() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let source = appliance(&cloud)?;
    let import = ["image", "import", &source];
    cloud.ctl(&[&import[..], &["--user", "root"]].concat())?;
    cloud.ctl(&[
        "project",
        "quota",
        cloud.project(),
        "--images",
        "1",
        "--image-mib",
        "1G",
    ])?;
    let cases: [(&[&str], i32, &str); 5] = [
        (&["--user", "root", "--name", "a/b"], 1, "--name: `a/b`"),
        (&["--user", "a b"], 1, "--user: `a b`"),
        (&["--user", "root", "--version", "é"], 1, "--version"),
        (&["--user", "other"], 5, "exists and is a different one"),
        (&["--user", "root", "--name", "second"], 6, "images"),
    ];
    for (options, code, expected) in cases {
        for dry_run in [&["--dry-run"][..], &[]] {
            let refusal = cloud.try_ctl(&[&import, options, dry_run].concat())?;
            let refusal = refusal.refused(code)?;
            assert!(refusal.contains(expected), "{refusal}");
            assert!(!refusal.contains("disk: "), "it was uploaded: {refusal}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn rules_take_port_lists_and_refuse_nobody() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    cloud.ctl(&["security-group", "create", "Web_v1.2"])?;
    let add = |ports: &str, from: &str| {
        let rule = ["--protocol", "TCP", "--port", ports, "--from", from];
        cloud.try_ctl(&[&["security-group", "add-rule", "Web_v1.2"][..], &rule].concat())
    };
    assert!(add("22", "0.0.0.0")?.refused(1)?.contains("0.0.0.0/0"));
    assert!(
        add("22,90-80", "0.0.0.0/0")?
            .refused(1)?
            .contains("reversed")
    );
    add("80,443", "Web_v1.2")?.ok()?;
    // A rule that exists does not keep the others from being added.
    add("443,8000:8100", "Web_v1.2")?.ok()?;
    let group = cloud.json(&["security-group", "show", "Web_v1.2"])?;
    let rules = group["rules"].as_array().into_iter().flatten();
    let ports = rules.filter(|rule| rule["protocol"] == "tcp");
    let mut ports: Vec<_> = ports
        .map(|rule| (rule["port_min"].as_u64(), rule["port_max"].as_u64()))
        .collect();
    ports.sort_unstable();
    let expected = [(80, 80), (443, 443), (8000, 8100)];
    assert_eq!(ports, expected.map(|(min, max)| (Some(min), Some(max))));
    Ok(())
}

#[test]
#[ignore = "CI"]
fn labels_sizes_and_snapshot_names_are_taken_as_typed() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&["micro-container"])?;
    let launch = ["launch", "micro-container", "--name", "box"];
    cloud.ctl(&[&launch[..], &["--label", "env=prod,team=web"]].concat())?;
    assert!(cloud.ctl(&["list", "--label", "env=prod"])?.contains("box"));
    let again = cloud.try_ctl(&[&launch[..], &["--dry-run"]].concat())?;
    assert!(again.refused(5)?.contains("`box`"));
    for size in ["2G", "2GB", "2048M", "2"] {
        let resized = cloud.json(&["resize", "box", "--disk", size])?;
        assert_eq!(resized["instance"]["disk_mib"], "2048");
    }
    let relative = cloud.try_ctl(&["resize", "box", "--disk", "+3"])?;
    assert!(relative.refused(2)?.contains("whole new size"));
    for name in ["before_upgrade", "2026-12-25"] {
        cloud.ctl(&["snapshot", "create", name, "--from", "box"])?;
        assert_eq!(cloud.json(&["snapshot", "show", name])?["name"], name);
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn a_client_s_files_work_as_windows_saves_them() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let home = cloud.scratch();
    let who = format!("Ann.{}", cloud.project());
    cloud.ctl(&["principal", "create", &who])?;
    cloud.ctl(&["principal", "role", &who, "viewer"])?;
    let token = home.join("token").display().to_string();
    cloud.ctl(&[
        "access-key",
        "create",
        "--principal",
        &who,
        "--role",
        "viewer",
        "--save",
        &token,
    ])?;
    let token = format!("# from the operator\n\n{}", fs::read_to_string(token)?);
    let mut config: toml::Table = fs::read_to_string(cloud.dir().join("client.toml"))?.parse()?;
    let ca = fs::read_to_string(cloud.dir().join(config["ca"].as_str().unwrap_or_default()))?;
    config.retain(|key, _| key == "endpoints");
    let config = format!("{config}ca = \"~/ca.pem\"\ntoken_file = \"~/token\"\n");
    fs::create_dir(home.join("etc"))?;
    for is_utf16 in [false, true] {
        for (name, text) in [
            ("token", &token),
            ("ca.pem", &ca),
            ("etc/client.toml", &config),
        ] {
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let bytes = match is_utf16 {
                true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                false => text.into_bytes(),
            };
            fs::write(home.join(name), bytes)?;
            fs::set_permissions(home.join(name), fs::Permissions::from_mode(0o600))?;
        }
        let config = home.join("etc/client.toml").display().to_string();
        let answer = cloud.ctl(&["--config", &config, "whoami"])?;
        assert!(answer.contains(&who), "{answer}");
    }
    Ok(())
}
