//! A1 and A3 on real processes: leaders are killed during a series of writes. Acknowledged writes
//! survive, and each request takes effect once.

use nube_harness::{Cloud, Cloudctl, Size};

const KEYS: usize = 24;
/// The leader is killed before each of these writes.
const KILLS: [usize; 2] = [6, 18];
/// The leader dies between the commit of this write and its response.
const CRASH: usize = 9;

fn public_key(cloud: &Cloud, number: usize) -> anyhow::Result<String> {
    let path = cloud.scratch().join(format!("key-{number}"));
    let mut keygen = std::process::Command::new("ssh-keygen");
    keygen
        .args(["-q", "-t", "ed25519", "-N", "", "-C", "test", "-f"])
        .arg(&path);
    nube_harness::run(&mut keygen)?.ok()?;
    Ok(format!("{}.pub", path.display()))
}

/// Only the controller that the client calls passes the failpoint, so the client must start there.
fn import_with_a_crash(cloud: &Cloud, name: &str, file: &str) -> anyhow::Result<()> {
    cloud.process("controller-1")?.kill()?;
    cloud.start_to_crash("request-committed@1")?;
    let armed = cloud.process("controller-1")?;
    let first = cloud.config_for(1, true)?;
    cloud.until("it leads", || {
        cloud.ctl(&["cluster", "transfer-leader", "1"])?;
        anyhow::ensure!(cloud.leader()? == 1, "another does");
        Ok(())
    })?;
    cloud.ctl(&["whoami", "--config", &first])?;
    assert!(armed.is_alive());
    cloud.ctl(&["ssh-key", "import", name, file, "--config", &first])?;
    cloud.until("it has crashed", || {
        anyhow::ensure!(!armed.is_alive(), "the write has not reached it");
        Ok(())
    })
}

#[test]
#[ignore = "tests/run"]
fn acknowledged_writes_outlive_their_leaders() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(Size {
        controllers: 3,
        nodes: 1,
    })?;
    for number in 0..KEYS {
        if KILLS.contains(&number) {
            // Two of three remain. The killed one is restarted after the write.
            cloud
                .process(&format!("controller-{}", cloud.leader()?))?
                .kill()?;
        }
        let name = format!("key-{number}");
        let file = public_key(&cloud, number)?;
        if number == CRASH {
            import_with_a_crash(&cloud, &name, &file)?;
        } else {
            cloud.ctl(&["ssh-key", "import", &name, &file])?;
        }
        if KILLS.contains(&number) || number == CRASH {
            cloud.start()?;
        }
    }
    let list = cloud.json(&["ssh-key", "list"])?;
    let names: std::collections::BTreeSet<_> = list["ssh_keys"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|key| key["name"].as_str().map(str::to_owned))
        .collect();
    let wanted: std::collections::BTreeSet<_> = (0..KEYS).map(|n| format!("key-{n}")).collect();
    assert_eq!(names, wanted);
    cloud.verify_bill()
}

#[test]
#[ignore = "CI"]
fn a_repeated_request_has_one_effect_and_a_reused_id_is_refused() -> anyhow::Result<()> {
    const ID: &str = "5a5a5a5a-0000-4000-8000-000000000001";
    let cloud = Cloud::up_bare(Size {
        controllers: 3,
        nodes: 1,
    })?;
    let one = public_key(&cloud, 1)?;
    let two = public_key(&cloud, 2)?;
    let import = |name: &str, file: &str| {
        cloud.try_ctl(&[
            "ssh-key",
            "import",
            name,
            file,
            "--request-id",
            ID,
            "-o",
            "json",
        ])
    };
    let first = import("once", &one)?.ok()?;
    // Simulate a lost response: the leader dies and the client retries.
    cloud
        .process(&format!("controller-{}", cloud.leader()?))?
        .kill()?;
    assert_eq!(import("once", &one)?.ok()?, first);
    let text = import("other", &two)?.refused(5)?;
    assert!(text.contains("request id"), "{text}");
    cloud.start()?;
    assert_eq!(
        import("once", &one)?.ok()?,
        first,
        "also after everybody is back"
    );
    let list = cloud.json(&["ssh-key", "list"])?;
    assert_eq!(
        list["ssh_keys"].as_array().map(Vec::len),
        Some(1),
        "{list:#}"
    );
    Ok(())
}
