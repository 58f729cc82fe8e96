//! `doctor --prove` passes on a sound cluster, names the cause on a broken one, and leaves nothing.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use nube_e2e::{ctl, mirror};
use nube_harness::foreign::{catalog, debian_mirror};
use nube_harness::{
    Cloud, Cloudctl, Internet, Size, TestDir, bin, clean_command, isolated, on_node, run, shell,
    workspace,
};
use serde_json::Value;

/// Starts a server on the mock internet, and returns its address for `--probe`.
fn probe(internet: &Internet) -> Result<String> {
    let server = internet.run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
    let address = server.local_addr()?.to_string();
    std::thread::spawn(move || server.incoming().for_each(drop));
    Ok(address)
}

/// Returns each of the proof's checks as a line with its verdict, name, finding and advice.
fn lines(report: &str) -> Result<Vec<String>> {
    let report: Value = serde_json::from_str(report).with_context(|| report.to_owned())?;
    let checks = report["checks"].as_array().context("checks")?.iter();
    let line = |check: &Value| {
        let fields = ["verdict", "check", "found", "todo"];
        fields
            .map(|field| check[field].as_str().unwrap_or_default())
            .join(" | ")
    };
    Ok(checks
        .filter(|check| check["area"] == "proof")
        .map(line)
        .collect())
}

fn require(lines: &[String], start: &str, text: &str) -> Result<()> {
    let is_found = lines
        .iter()
        .any(|line| line.starts_with(start) && line.contains(text));
    ensure!(is_found, "no `{start} … {text}` in {lines:#?}");
    Ok(())
}

#[test]
#[ignore = "suite cluster"]
fn the_proof_passes_and_then_names_what_is_broken() -> Result<()> {
    isolated(|internet| {
        let cloud = &Cloud::up(Size {
            controllers: 1,
            nodes: 2,
        })?;
        nube_e2e::use_tcg(cloud, "node-1")?;
        cloud.import("micro-container")?;
        ctl(cloud, "launch micro-container --name tenant")?;
        let projects = cloud.json(&["project", "list"])?["projects"]
            .as_array()
            .map(Vec::len);
        let probe = probe(internet)?;
        let prove = || cloud.try_ctl(&["doctor", "--prove", "--probe", &probe, "-o", "json"]);

        let sound = lines(&prove()?.ok()?)?;
        println!("{sound:#?}");
        for guest in [
            "node-1: micro ",
            "node-2: micro ",
            "node-1: micro-container",
        ] {
            require(
                &sound,
                &format!("ok | {guest}"),
                "sleeps, moves, is restored",
            )?;
        }
        require(&sound, "warn | node-1: CPU speed", "VMs are emulated")?;
        require(&sound, "", "node-2: network speed")?;

        cloud.cut_nodes_apart(true)?;
        on_node(cloud, "node-2", "iptables-nft -P FORWARD DROP")?;
        cloud.until("the host reports its firewall", || {
            ensure!(ctl(cloud, "node show node-2")?.contains("forward"));
            Ok(())
        })?;
        let broken = prove()?;
        assert_eq!(broken.code, Some(1), "{}", broken.out);
        let broken = lines(&broken.out)?;
        println!("{broken:#?}");
        require(&broken, "fail | node-1: other hosts", "61789/udp")?;
        require(
            &broken,
            "fail | node-2: micro reaches the internet",
            "drops forwarded packets",
        )?;
        require(&broken, "ok | node-1: micro ", "reaches the internet")?;

        assert_eq!(
            cloud.json(&["project", "list"])?["projects"]
                .as_array()
                .map(Vec::len),
            projects
        );
        cloud.ssh("tenant", &["true"])?;
        cloud.verify_bill()
    })
}

#[test]
#[ignore = "suite compute"]
fn the_workflows_script_proves_a_cloud_image_from_the_local_mirror() -> Result<()> {
    let images = debian_mirror()?;
    isolated(|internet| {
        let directory = TestDir::create("proof")?;
        let [catalog_file, report] =
            ["catalog.toml", "report.txt"].map(|name| directory.path().join(name));
        std::fs::write(&catalog_file, catalog(mirror::on_loopback(images.clone())?))?;
        let mut script = clean_command(workspace().join("deploy/prove"));
        script.arg(bin("cloudctl")?.with_file_name("")).arg(&report);
        script.args(["debian-12", "--probe", &probe(internet)?]);
        script.env("NUBE_CATALOG", catalog_file);
        // The built-in images come from a copy of the tests' own, because no Debian mirror is in reach.
        let cache = directory.path().join("nube/images");
        let built = nube_harness::target_directory()?.join("images");
        let (cache, built) = (cache.display(), built.display());
        shell(&format!(
            "mkdir -p {cache} && cp -R {built}/micro {built}/micro-container {built}/cache {cache}"
        ))?;
        script.env("XDG_CACHE_HOME", directory.path());
        let printed = run(&mut script)?.ok()?;
        println!("{printed}");
        let is_whole = |line: &&str| {
            line.contains(": debian-12 ") && line.contains("sleeps, moves, is restored")
        };
        assert_eq!(printed.lines().filter(is_whole).count(), 2);
        assert!(std::fs::read_to_string(report)?.contains("debian-12"));
        Ok(())
    })
}
