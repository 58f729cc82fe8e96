//! Hosts that are down or cannot do their work: the list of problems, the mail, and new launches.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_e2e::{configure_agent, containers, ctl, launch_container};
use nube_harness::storage::{as_root, host_of, text};
use nube_harness::{Cloud, Cloudctl, Scratch, Size, eventually, on_node, shell, shim_of};
use serde_json::Value;

use crate::site::site::mailbox::Mailbox;

const OPERATOR: &str = "operator@example.com";
/// The promised time until a mail, which consists of the product's own delays.
const MAIL_WITHIN: Duration = Duration::from_secs(180);

fn problem(cloud: &Cloud, name: &str) -> Result<Option<Value>> {
    let status = cloud.json(&["status"])?;
    let mut problems = status["problems"].as_array().into_iter().flatten();
    Ok(problems.find(|problem| problem["name"] == name).cloned())
}

fn await_problem(cloud: &Cloud, name: &str, limit: Duration) -> Result<Value> {
    eventually(&format!("`{name}` is listed"), limit, || {
        let listed = problem(cloud, name)?;
        listed.with_context(|| cloud.ctl(&["status"]).unwrap_or_default())
    })
}

fn await_end(cloud: &Cloud, name: &str) -> Result<()> {
    cloud.until(&format!("`{name}` has ended"), || {
        ensure!(problem(cloud, name)?.is_none(), "it is listed");
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn the_operator_and_each_affected_tenant_get_one_mail_at_each_end_of_an_outage() -> Result<()> {
    let cloud = &Cloud::up_bare(Size {
        controllers: 3,
        nodes: 2,
    })?;
    cloud.import("micro-container")?;
    let mut guests = Vec::new();
    let mailbox = Mailbox::start()?;
    ctl(
        cloud,
        &format!("site mail {} --from {OPERATOR}", mailbox.url()),
    )?;
    for (project, hosts) in [
        ("shop", &["node-2", "node-2"][..]),
        ("lab", &["node-2"]),
        ("spared", &["node-1"]),
    ] {
        ctl(cloud, &format!("project create {project}"))?;
        ctl(
            cloud,
            &format!("image share micro-container --with {project}"),
        )?;
        ctl(cloud, &format!("--project {project} ssh-key generate me"))?;
        cloud.ctl(&[
            "--project",
            project,
            "invoice",
            "buyer",
            "--name",
            project,
            "--country",
            "PL",
            "--email",
            &format!("{project}@example.com"),
        ])?;
        for (number, host) in hosts.iter().enumerate() {
            let launch = format!(
                "--project {project} launch default/micro-container --node {host} --name web-{number}"
            );
            ctl(cloud, &launch)?;
            let shown = cloud.json(&["--project", project, "show", &format!("web-{number}")])?;
            if *host == "node-2" {
                guests.push(shim_of(&text(&shown, "id")?)?);
            }
        }
    }
    let await_mail = |count: usize| {
        let begun = Instant::now();
        let expected = [
            (OPERATOR, count),
            ("shop@example.com", count),
            ("lab@example.com", count),
            ("spared@example.com", 0),
        ];
        eventually("everybody has their mail", MAIL_WITHIN, || {
            for (to, count) in expected {
                ensure!(
                    mailbox.subjects(to).len() == count,
                    "{to}: {:?}",
                    mailbox.subjects(to)
                );
            }
            Ok(())
        })
        .inspect(|()| println!("mail {count} took {} s", begun.elapsed().as_secs()))
    };

    cloud.process("node-2")?.kill()?;
    guests.iter().try_for_each(|guest| guest.kill())?;
    await_mail(1)?;
    let letter = mailbox.wait(OPERATOR, "host node-2")?.body;
    ensure!(
        letter.contains("lab/web-0, shop/web-0, shop/web-1"),
        "{letter}"
    );
    let letter = mailbox
        .wait("shop@example.com", "is down, and 1 more")?
        .body;
    ensure!(
        !letter.contains("node-2"),
        "a tenant learns the host: {letter}"
    );
    assert_eq!(cloud.try_ctl(&["doctor"])?.code, Some(1));

    // The next leader knows what was said.
    cloud
        .process(&format!("controller-{}", cloud.leader()?))?
        .terminate()?;
    cloud.start()?;
    await_mail(2)?;
    mailbox.wait(OPERATOR, "has ended")?;
    mailbox.wait("lab@example.com", "no longer down").map(drop)
}

/// Launches a container where the scheduler likes, and returns its host. It must reach `anchor`.
fn launch_with_network(cloud: &Cloud) -> Result<String> {
    let launched = launch_container(cloud, "new", &[])?;
    let address = text(&cloud.json(&["show", "anchor"])?, "private_ip")?;
    cloud.until("it reaches the anchor", || {
        as_root(cloud, "new", &format!("ping -c 1 -W 2 {address}"))
    })?;
    ctl(cloud, "delete new --wait")?;
    text(&launched, "node_name")
}

/// Starts a cluster whose last host has its data on the scratch file system.
fn with_own_disk(scratch: &Scratch, nodes: u32) -> Result<Cloud> {
    let cloud = containers(nodes)?;
    let node = format!("node-{nodes}");
    let data = cloud.dir().join(&node).join("data");
    shell(&format!(
        "cp -a {} {}",
        data.display(),
        scratch.path().display()
    ))?;
    configure_agent(&cloud, &node, "data_dir", &scratch.path().join("data"))?;
    Ok(cloud)
}

#[test]
#[ignore = "suite cluster"]
fn a_host_that_is_broken_in_five_ways_spoils_no_launch() -> Result<()> {
    let scratch = Scratch::make("4G")?;
    let cloud = &with_own_disk(&scratch, 2)?;
    launch_container(cloud, "anchor", &["--node", "node-1"])?;
    assert_eq!(launch_with_network(cloud)?, "node-2", "it is emptier");

    let room = scratch.path().display().to_string();
    let firewall = "nft add table inet other; nft add chain inet other forward '{ type filter hook forward priority 0; policy drop; }'";
    for (check, fault, repair) in [
        (
            "disk space",
            format!(
                "fallocate -l $(($(df -B1 --output=avail {room} | tail -1) - 50000000)) {room}/filler"
            ),
            format!("rm {room}/filler"),
        ),
        (
            "journal",
            format!("chattr +i {room}/data/journal"),
            format!("chattr -i {room}/data/journal"),
        ),
        (
            "image cache",
            format!("chattr +i {room}/data/images"),
            format!("chattr -i {room}/data/images; rm -r {room}/data/images"),
        ),
        (
            "forwarding",
            firewall.to_owned(),
            "nft delete table inet other".to_owned(),
        ),
    ] {
        let name = format!("node-2: {check}");
        on_node(cloud, "node-2", &fault)?;
        let host =
            await_problem(cloud, &name, MAIL_WITHIN).and_then(|_| launch_with_network(cloud));
        on_node(cloud, "node-2", &repair)?;
        assert_eq!(host?, "node-1", "{check}");
        await_end(cloud, &name)?;
        assert_eq!(launch_with_network(cloud)?, "node-2", "after {check}");
    }
    guests_follow_a_new_address(cloud)?;
    cloud.verify_bill()
}

fn guests_follow_a_new_address(cloud: &Cloud) -> Result<()> {
    let resident = launch_container(cloud, "resident", &["--node", "node-2"])?;
    launch_container(cloud, "ballast", &["--node", "node-1"])?;
    let agent = cloud.process("node-2")?;
    let old = text(&cloud.json(&["node", "show", "node-2"])?, "overlay_address")?;
    let new = format!("{}.99", old.rsplit_once('.').context("an address")?.0);
    let change = format!(
        "set -- $(ip -o -4 address show to {old}); route=$(ip route show default)
         ip address del $4 dev $2; ip address add {new}/${{4#*/}} dev $2; ip route replace $route"
    );
    on_node(cloud, "node-2", &change)?;
    let listed = await_problem(cloud, "node-2: changed address", MAIL_WITHIN)?;
    ensure!(text(&listed, "cause")?.contains(&new), "{listed}");
    let ping = format!("ping -c 1 -W 2 {}", text(&resident, "private_ip")?);
    cloud.until("the old guest is reached", || {
        as_root(cloud, "anchor", &ping)
    })?;
    assert_eq!(launch_with_network(cloud)?, "node-2");
    assert_eq!(cloud.process("node-2")?, agent);
    Ok(())
}

#[test]
#[ignore = "suite cluster"]
fn hosts_that_reach_only_the_controllers_are_a_problem() -> Result<()> {
    let cloud = &containers(2)?;
    // Hosts are peers only while they share a network.
    for host in ["node-1", "node-2"] {
        launch_container(cloud, &format!("on-{host}"), &["--node", host])?;
    }
    cloud.cut_nodes_apart(true)?;
    // A WireGuard session lasts three minutes, and two checks must find it expired.
    let listed = await_problem(cloud, "node-2: overlay", 2 * MAIL_WITHIN)?;
    ensure!(text(&listed, "cause")?.contains("node-1"), "{listed}");
    cloud.cut_nodes_apart(false)?;
    await_end(cloud, "node-2: overlay")
}

#[test]
#[ignore = "suite storage"]
fn a_container_whose_disk_became_read_only_fails_with_advice() -> Result<()> {
    let scratch = Scratch::make("4G")?;
    let cloud = &with_own_disk(&scratch, 1)?;
    launch_container(cloud, "box", &[])?;
    as_root(cloud, "box", "echo kept >/srv/file; sync")?;
    let filler = scratch.fill(0)?;
    // A loop device writes as root, which may use the reserved blocks too.
    shell(&format!("cat /dev/zero >>{} || true", filler.display()))?;
    // The writes fail, which is the point.
    as_root(cloud, "box", "for n in $(seq 200); do mkdir /srv/$n; head -c 100000 /dev/urandom >/srv/$n/f; sync; done 2>/dev/null; true").ok();
    std::fs::remove_file(filler)?;
    let failed = cloud.wait_state("box", "INSTANCE_STATE_FAILED")?;
    let reason = text(&failed, "reason")?;
    ensure!(
        reason.contains("read-only") && reason.contains("cloudctl start"),
        "{reason}"
    );
    await_end(cloud, "node-1: disk space")?;
    ctl(cloud, "start box --wait")?;
    assert_eq!(
        as_root(cloud, "box", "touch /srv/new && cat /srv/file")?,
        "kept"
    );
    assert_eq!(host_of(cloud, "box")?, "node-1");
    Ok(())
}
