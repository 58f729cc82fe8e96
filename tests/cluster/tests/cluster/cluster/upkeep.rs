//! Problems, the heartbeat, maintenance, rolls and a controller's address, on simulated hosts.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::{host_of, text};
use nube_harness::{Cloud, Cloudctl, Scratch, Size, isolated, shell};

use crate::changes::{await_version, column, ctl, json, refused_for, up};
use crate::receiver::Receiver;

const HOSTS: [&str; 2] = ["node-1", "node-2"];

#[test]
#[ignore = "suite cluster"]
fn a_cluster_lists_its_problems_and_does_its_chores() -> Result<()> {
    let cloud = &up(&["a", "a"])?;
    await_version(cloud, 3)?;
    for host in HOSTS {
        ctl(
            cloud,
            &format!("launch micro --node {host} --name on-{host} --wait running"),
        )?;
    }
    the_leader_calls_the_heartbeat(cloud)?;
    a_roll_stops_at_a_failure_and_resumes(cloud)?;
    backups_expire_and_a_bad_target_is_a_problem(cloud)?;
    a_dead_host_is_a_problem(cloud)?;
    cloud.verify_bill()
}

fn the_leader_calls_the_heartbeat(cloud: &Cloud) -> Result<()> {
    let service = TcpListener::bind("127.0.0.1:0")?;
    service.set_nonblocking(true)?;
    let shown = ctl(
        cloud,
        &format!(
            "site set --heartbeat http://{}/ping/token",
            service.local_addr()?
        ),
    )?;
    ensure!(
        shown.contains("127.0.0.1") && !shown.contains("token"),
        "{shown}"
    );
    let (mut call, _) = cloud.until("the leader calls", || Ok(service.accept()?))?;
    let request = BufReader::new(&call)
        .lines()
        .next()
        .context("a request")??;
    assert_eq!(request, "GET /ping/token HTTP/1.1");
    call.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    cloud.ctl(&["site", "set", "--heartbeat", ""]).map(drop)
}

fn a_roll_stops_at_a_failure_and_resumes(cloud: &Cloud) -> Result<()> {
    let log = cloud.scratch().join("rolled");
    let permit = cloud.scratch().join("permit");
    let script = format!(
        "echo $1 >>{}; test $1 = node-1 -o -e {}",
        log.display(),
        permit.display()
    );
    let program = cloud.script("roll", &script)?;
    let roll = [
        "cluster", "roll", "--node", "node-1", "--node", "node-2", "--", &program, "{}",
    ];
    refused_for(cloud, "cluster roll -- true", 2, "has no `{}`")?;
    let said = cloud.try_ctl(&roll)?.refused(1)?;
    ensure!(said.contains("the command for node-2 failed"), "{said}");
    assert_eq!(host_of(cloud, "on-node-2")?, "node-1");
    ensure!(
        ctl(cloud, "node list")?.contains("maintenance"),
        "node-2 is open"
    );

    fs::write(permit, "")?;
    cloud.ctl(&roll)?;
    assert_eq!(fs::read_to_string(log)?, "node-1\nnode-2\nnode-2\n");
    for host in HOSTS {
        assert_eq!(host_of(cloud, &format!("on-{host}"))?, host);
    }
    Ok(())
}

fn await_problem(cloud: &Cloud, name: &str) -> Result<serde_json::Value> {
    cloud.until(&format!("`{name}` is listed"), || {
        let status = json(cloud, "status")?;
        let mut problems = status["problems"].as_array().into_iter().flatten();
        let problem = problems.find(|problem| problem["name"] == name);
        problem
            .cloned()
            .with_context(|| status["problems"].to_string())
    })
}

fn backups_expire_and_a_bad_target_is_a_problem(cloud: &Cloud) -> Result<()> {
    let set = "cluster backup-schedule set";
    let images = cloud.dir().join("images");
    refused_for(
        cloud,
        &format!("{set} {}", images.display()),
        1,
        "the cluster's own files",
    )?;
    refused_for(
        cloud,
        &format!("{set} /dev/null/backups"),
        1,
        "the backup failed",
    )?;
    await_problem(cloud, "cluster backups")?;

    let target = cloud.scratch().join("backups");
    fs::create_dir(&target)?;
    for _ in 0..3 {
        ctl(cloud, &format!("{set} {} --keep 2", target.display()))?;
    }
    let own = fs::read_dir(&target)?
        .next()
        .context("a directory")??
        .path();
    assert_eq!(fs::read_dir(own.join("backups"))?.count(), 2);
    // The image has three files, and each backup has one for its state.
    assert_eq!(fs::read_dir(own.join("sha256"))?.count(), 3 + 2);

    // An unmounted disk leaves its empty mount point behind.
    let unmounted = cloud.scratch().join("unmounted");
    fs::rename(&target, &unmounted)?;
    fs::create_dir(&target)?;
    refused_for(cloud, set, 1, "mount its disk")?;
    assert_eq!(fs::read_dir(&target)?.count(), 0);
    fs::rename(&unmounted, &target)?;
    ctl(cloud, set)?;
    Ok(())
}

fn a_dead_host_is_a_problem(cloud: &Cloud) -> Result<()> {
    cloud.process("node-2")?.kill()?;
    let problem = await_problem(cloud, "host node-2")?;
    assert_eq!(problem["affected"], "default/on-node-2");
    ensure!(
        text(&problem, "next_step")?.contains("node recover node-2"),
        "{problem}"
    );
    let doctor = cloud.try_ctl(&["doctor"])?;
    ensure!(
        doctor.code == Some(1) && doctor.out.contains("affects default/on-node-2"),
        "{doctor:?}"
    );
    refused_for(cloud, "cluster roll -- echo {}", 1, "node-2 is down")?;
    cloud.start()?;
    cloud.until("the host is no problem", || {
        let status = json(cloud, "status")?;
        let names = column(&status["problems"], "name");
        ensure!(
            !names.contains(&"host node-2") && !names.contains(&"cluster backups"),
            "{names:?}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn the_only_controller_moves_to_another_port() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.simulate("node-1")?;
    let old = format!(":{}", cloud.base_port());
    let new = format!(":{}", cloud.base_port() + 1);
    let member = json(cloud, "cluster members")?["members"][0].take();
    let address = text(&member, "address")?.replace(&old, &new);
    let agent_address = text(&member, "agent_address")?.replace(&old, &new);
    refused_for(cloud, "cluster set-address 1 no-port", 1, "address")?;
    ctl(
        cloud,
        &format!("cluster set-address 1 {address} --agent-address {agent_address}"),
    )?;
    let stored = cloud.dir().join("node-1/data/journal/controllers");
    cloud.until("the agent knows the address", || {
        ensure!(
            fs::read_to_string(&stored)? == agent_address,
            "it has the old one"
        );
        Ok(())
    })?;

    cloud.process("controller-1")?.terminate()?;
    for name in ["controller-1/controller.toml", "client.toml"] {
        let file = cloud.dir().join(name);
        fs::write(&file, fs::read_to_string(&file)?.replace(&old, &new))?;
    }
    cloud.start()?;
    ctl(cloud, "launch micro --wait running").map(drop)
}

/// Receives messages until one of this type mentions the problem, and returns that problem.
fn await_message(receiver: &Receiver, kind: &str, name: &str) -> Result<serde_json::Value> {
    loop {
        let mut request = receiver.receive().with_context(|| format!("no `{name}`"))?;
        request.respond("200 OK")?;
        let message: serde_json::Value = serde_json::from_slice(&request.body)?;
        let mut problems = message["data"]["problems"].as_array().into_iter().flatten();
        if let Some(problem) = problems.find(|problem| problem["name"] == name) {
            assert_eq!(message["type"], kind);
            return Ok(problem.clone());
        }
    }
}

#[test]
#[ignore = "suite cluster"]
fn webhooks_report_a_restart_a_lost_host_and_a_restore() -> Result<()> {
    isolated(|_| {
        let cloud = &up(&["a", "a"])?;
        await_version(cloud, 3)?;
        let receiver = &Receiver::new()?;
        ctl(cloud, "webhook allow 127.0.0.1/32")?;
        ctl(
            cloud,
            &format!("webhook create all {} --all-projects", receiver.url),
        )?;
        ctl(
            cloud,
            "launch micro --node node-1 --name web --wait running",
        )?;

        ctl(cloud, "node maintain node-1 --cold")?;
        let restart = await_message(receiver, "project.problems", "restart of web")?;
        assert_eq!(restart["severity"], "incident");
        ctl(cloud, "node maintain node-1 --done")?;

        cloud.process("node-1")?.kill()?;
        await_problem(cloud, "host node-1")?;
        let outage = await_message(receiver, "cluster.problems", "host node-1")?;
        assert_eq!(outage["affected"], "default/web");
        ensure!(outage["ended"].is_null(), "{outage}");

        ctl(cloud, "node recover node-1 --from-image --yes")?;
        let restore = await_message(receiver, "project.problems", "restore of web")?;
        ensure!(text(&restore, "cause")?.contains("its image"), "{restore}");
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn a_lack_of_room_stops_a_roll_and_a_backup_without_a_loss() -> Result<()> {
    let target = Scratch::make("100M")?;
    let cloud = &up(&["a"])?;
    await_version(cloud, 3)?;
    ctl(cloud, "launch micro --name web --wait running")?;
    let rolled = cloud.scratch().join("node-1");
    let roll = format!(
        "cluster roll --node node-1 -- touch {}/{{}}",
        cloud.scratch().display()
    );
    refused_for(cloud, &roll, 1, "cannot be emptied")?;
    ensure!(!rolled.exists(), "the command ran");
    assert_eq!(json(cloud, "show web")?["state"], "INSTANCE_STATE_RUNNING");
    ctl(cloud, "delete web --wait")?;
    ctl(cloud, &roll)?;
    ensure!(rolled.exists(), "the command did not run");

    let set = format!(
        "cluster backup-schedule set {} --keep 1",
        target.path().display()
    );
    ctl(cloud, &set)?;
    let list = format!(
        "find {} -path '*/backups/*' -type f",
        target.path().display()
    );
    let complete = shell(&list)?;
    let filler = target.fill(0)?;
    // Root may use the reserved blocks too.
    shell(&format!("cat /dev/zero >>{} || true", filler.display()))?;
    refused_for(cloud, &set, 1, "the backup failed")?;
    let problem = await_problem(cloud, "cluster backups")?;
    ensure!(text(&problem, "cause")?.contains("it is full"), "{problem}");
    assert_eq!(shell(&list)?, complete);
    fs::remove_file(filler)?;
    ctl(cloud, &set)?;
    assert_ne!(shell(&list)?, complete);
    Ok(())
}

#[test]
#[ignore = "suite cluster"]
fn a_roll_sees_a_reboot_that_its_command_waits_for() -> Result<()> {
    let cloud = &up(&["a"])?;
    await_version(cloud, 3)?;
    let finished = cloud.scratch().join("finished");
    let script = format!("until test -e {}; do sleep 0.1; done", finished.display());
    let program = cloud.script("reboot-and-wait", &script)?;
    // The controllers of a local cluster share one machine, which is named by its address.
    let status = json(cloud, "cluster status")?;
    let address = text(&status["members"][0], "address")?;
    let (machine, _port) = address.rsplit_once(':').context("a port")?;
    let line = format!(
        "--timeout 1 cluster roll --reboot --wait-timeout 30 --node {machine} -- {program} {{}}"
    );
    let mut command = cloud.command(&Vec::from_iter(line.split(' ')))?;
    let mut roll = command.stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(roll.stderr.take().context("its messages")?).lines();
    let mut read_lines = lines.by_ref().map_while(Result::ok);
    ensure!(read_lines.any(|line| line.contains("running")));

    cloud.process("controller-1")?.kill()?;
    // The outage must outlast a poll and its time limit.
    std::thread::sleep(Duration::from_secs(4));
    cloud.start()?;
    fs::write(finished, "")?;
    let rest = Vec::from_iter(lines.map_while(Result::ok));
    ensure!(roll.wait()?.success(), "{rest:?}");
    Ok(())
}
