//! A running VM moves between hosts without losing a write or a connection, also if a process dies
//! during the move. A container is stopped for its move.

mod faults;
mod history;

use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, Process, Size, Workload, guest_of};
use serde_json::Value;

use self::history::History;

const SUCCEEDED: &str = "OPERATION_STATE_SUCCEEDED";
const PAUSE_S: f32 = 0.1;
const SOURCE_POINTS: [&str; 5] = [
    "move-offered",
    "move-mirroring",
    "move-mirrored",
    "move-paused",
    "move-sent",
];
const TARGET_POINTS: [&str; 5] = [
    "move-prepared",
    "move-listening",
    "move-received",
    "move-finishing",
    "move-resumed",
];

fn start(controllers: u32) -> anyhow::Result<(Cloud, Workload)> {
    let cloud = Cloud::up(Size {
        controllers,
        nodes: 2,
    })?;
    cloud.import("micro-container")?;
    let workload = Workload::start(&cloud, PAUSE_S)?;
    Ok((cloud, workload))
}

/// Waits until more records arrive, and only one host has a process for the VM.
fn goes_on(cloud: &Cloud, workload: &Workload) -> anyhow::Result<()> {
    Workload::goes_on(cloud).inspect_err(|_| {
        cloud.print_logs();
        let look = "wc -l records; ps; netstat -tn; dmesg | tail";
        for line in [&["why", "writer"][..], &["ssh", "writer", "--", look]] {
            eprintln!("{:?}", cloud.try_ctl(line));
        }
    })?;
    cloud.until("one copy runs", || guest_of(&workload.id).map(drop))
}

fn move_live(cloud: &Cloud, workload: &Workload) -> anyhow::Result<()> {
    let target = other_host(&host_of(cloud, "writer")?);
    cloud.ctl(&["move", "writer", "--to", &target])?;
    assert_eq!(host_of(cloud, "writer")?, target);
    goes_on(cloud, workload)
}

/// Restarts the agent that passes `point` with that failpoint, and begins a move. `mode` is the
/// failpoint's suffix. Returns the operation's id and the agent, once that has died or stopped.
fn move_until(cloud: &Cloud, point: &str, mode: &str) -> anyhow::Result<(String, Process)> {
    let source = host_of(cloud, "writer")?;
    let node = match SOURCE_POINTS.contains(&point) {
        true => source,
        false => other_host(&source),
    };
    println!("{node} is armed with {point}{mode}");
    cloud.process(&node)?.kill()?;
    cloud.start_to_crash(&format!("{point}@1{mode}"))?;
    let agent = cloud.process(&node)?;
    let id = cloud.until("the move is accepted", || Workload::begin_move(cloud))?;
    cloud.until(point, || {
        anyhow::ensure!(!agent.is_alive() || agent.is_paused(), "it is running");
        Ok(())
    })?;
    Ok((id, agent))
}

/// Holds a move at `point` while `fault` runs. Returns the operation when it has ended.
fn move_with_fault(
    cloud: &Cloud,
    point: &str,
    fault: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Value> {
    let (id, agent) = move_until(cloud, point, ":stop")?;
    fault()?;
    agent.resume()?;
    ended(cloud, &id)
}

/// Moves the VM while an agent dies at `point`. The move may succeed or fail.
fn move_with_crash(cloud: &Cloud, point: &str, with_leader: bool) -> anyhow::Result<Value> {
    let leader = leader(cloud)?;
    let (id, _) = move_until(cloud, point, "")?;
    if with_leader {
        leader.kill()?;
    }
    cloud.start()?;
    ended(cloud, &id)
}

fn leader(cloud: &Cloud) -> anyhow::Result<Process> {
    cloud.process(&format!("controller-{}", cloud.leader()?))
}

/// Waits for the end of a move, and checks that the VM is where its result says.
fn ended(cloud: &Cloud, id: &str) -> anyhow::Result<Value> {
    let operation = cloud.until("the move ends", || {
        let now = cloud.json(&["operation", "show", id])?;
        anyhow::ensure!(text(&now, "state")? != "OPERATION_STATE_RUNNING", "{now:#}");
        Ok(now)
    })?;
    println!("{} {}", operation["state"], operation["problem"]);
    let place = match operation["state"] == SUCCEEDED {
        true => "target_node_name",
        false => "source_node_name",
    };
    assert_eq!(operation[place], host_of(cloud, "writer")?, "{operation:#}");
    Ok(operation)
}

#[test]
#[ignore = "tests/run"]
fn a_vm_moves_live_despite_a_crash_and_a_container_is_evacuated() -> anyhow::Result<()> {
    let (cloud, workload) = &start(1)?;
    let writer_history = History::read(cloud, "writer")?;
    let peer_history = History::read(cloud, "peer")?;
    move_live(cloud, workload)?;
    writer_history.check_kept(cloud)?;
    // The source dies while the VM is paused. The suite `compute` tries every step.
    move_with_crash(cloud, "move-paused", false)?;
    goes_on(cloud, workload)?;
    move_live(cloud, workload)?;
    writer_history.check_kept(cloud)?;
    let records = workload.finish(cloud)?;

    cloud.ctl(&["delete", "writer", "--wait"])?;
    let host = host_of(cloud, "peer")?;
    cloud.ctl(&["node", "drain", &host, "--evacuate"])?;
    let peer = cloud.wait_state("peer", "INSTANCE_STATE_RUNNING")?;
    assert_eq!(peer["node_name"], other_host(&host));
    assert_eq!(cloud.ssh("peer", &["cat received"])?, records);
    cloud.ctl(&["stop", "peer", "--wait"])?;
    peer_history.check_kept(cloud)?;
    cloud.verify_bill()
}

/// The tap of the first boot has one queue, so the resize replaces it.
#[test]
#[ignore = "suite compute"]
fn a_vm_with_two_vcpus_has_fast_devices_and_keeps_them_when_it_moves() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    let ctl = |line: &str| cloud.ctl(&line.split(' ').collect::<Vec<_>>());
    ctl("type create m1.two --vcpus 2 --memory 256M --disk 1G --price 0.01")?;
    ctl("launch micro --name web --cold")?;
    ctl("resize web --type m1.two")?;
    ctl("reboot web --wait")?;
    ctl(&format!(
        "move web --to {}",
        other_host(&host_of(&cloud, "web")?)
    ))?;
    let id = cloud.json(&["show", "web"])?["id"].to_string();
    let qemu = cloud.until("one copy runs", || guest_of(id.trim_matches('"')))?;
    let ssh = cloud.command(&["ssh", "web", "--"])?;
    let mut check = nube_harness::clean_command(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../stock/fast-guest.sh"
    ));
    check
        .arg(qemu.pid.to_string())
        .arg(ssh.get_program())
        .args(ssh.get_args());
    check.envs(
        ssh.get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    nube_harness::run(&mut check)?.ok().map(drop)
}

#[test]
#[ignore = "suite compute"]
fn ten_moves_lose_nothing() -> anyhow::Result<()> {
    let (cloud, workload) = &start(1)?;
    for _ in 0..10 {
        move_live(cloud, workload)?;
    }
    workload.finish(cloud).map(drop)
}

fn crash_at_every_step(controllers: u32, with_leader: bool) -> anyhow::Result<()> {
    let (cloud, workload) = &start(controllers)?;
    for point in SOURCE_POINTS.into_iter().chain(TARGET_POINTS) {
        move_with_crash(cloud, point, with_leader)?;
        goes_on(cloud, workload)?;
    }
    move_live(cloud, workload)?;
    workload.finish(cloud).map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_crash_of_an_agent_at_any_step_loses_nothing() -> anyhow::Result<()> {
    crash_at_every_step(1, false)
}

#[test]
#[ignore = "suite compute"]
fn a_crash_of_the_leader_at_any_step_loses_nothing() -> anyhow::Result<()> {
    crash_at_every_step(3, true)
}

#[test]
#[ignore = "suite compute"]
fn a_new_leader_finishes_a_move_from_any_step() -> anyhow::Result<()> {
    let (cloud, workload) = &start(3)?;
    let steps = || {
        for point in SOURCE_POINTS.into_iter().chain(TARGET_POINTS) {
            let operation = move_with_fault(cloud, point, || leader(cloud)?.kill())?;
            assert_eq!(operation["state"], SUCCEEDED, "{operation:#}");
            cloud.start()?;
            goes_on(cloud, workload)?;
        }
        workload.finish(cloud).map(drop)
    };
    steps().inspect_err(|_| cloud.print_logs())
}

#[test]
#[ignore = "suite compute"]
fn a_vm_moves_with_the_cpu_and_the_qemu_that_it_was_started_with() -> anyhow::Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    // Under KVM, the default model and the available features depend on the machine.
    nube_e2e::use_tcg(cloud, "node-1")?;
    nube_e2e::use_tcg(cloud, "node-2")?;
    let file = cloud.dir().join("node-1/agent.toml");
    let original = std::fs::read_to_string(&file)?;
    let configure = |line: &str, shown: &str| {
        cloud.process("node-1")?.kill()?;
        std::fs::write(&file, format!("{line}\n{original}"))?;
        cloud.start_with(&[])?;
        cloud.until("the controller knows of the setting", || {
            let node = cloud.json(&["node", "show", "node-1"])?.to_string();
            anyhow::ensure!(node.contains(shown), "{node}");
            Ok(())
        })
    };
    let cpu = |id: &str| {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", guest_of(id)?.pid))?;
        let option = line
            .split('\0')
            .skip_while(|argument| *argument != "-cpu")
            .nth(1);
        anyhow::Ok(option.unwrap_or_default().to_owned())
    };
    configure("cpu_model = 'Nehalem,+avx512f'", "this host lacks avx512f")?;
    configure("cpu_model = 'Nehalem,+aes'", "\"problems\":[]")?;
    cloud.ctl(&["launch", "micro", "--name=vm", "--node=node-1", "--cold"])?;
    let id = text(&cloud.json(&["show", "vm"])?, "id")?;
    cloud.ssh("vm", &["grep -q Nehalem /proc/cpuinfo"])?;

    // The package is upgraded under the VM, to a release that the other host lacks.
    let qemu = cloud.scratch().join("qemu");
    let script = "#!/bin/sh\n[ \"$1\" != --version ] || exec echo QEMU emulator version 99.0.0\n\
                  exec qemu-system-x86_64 \"$@\"\n";
    std::fs::write(&qemu, script)?;
    std::fs::set_permissions(&qemu, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    configure(&format!("qemu = '{}'", qemu.display()), "QEMU 99.0.0")?;
    cloud.ctl(&["move", "vm", "--to", "node-2"])?;
    let moved_cpu = cloud.until("one copy runs", || cpu(&id))?;
    assert_eq!(moved_cpu, "Nehalem,aes=on,vmx=off,svm=off");
    cloud.ssh("vm", &["true"])?;

    cloud.ctl(&["stop", "vm", "--wait"])?;
    cloud.ctl(&["start", "vm", "--wait"])?;
    assert!(cpu(&id)?.starts_with("qemu64,"), "its new host's default");
    Ok(())
}
