//! Checks QEMU's sandbox: a process in it can reach no host file, process or port. Also checks that
//! other users cannot read the cluster's directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use nube_harness::{Cloud, Process, Size, guest_of, run};

/// The only host paths visible to QEMU.
const OWN: [&str; 10] = [
    "dev/null",
    "dev/urandom",
    "lib/x86_64-linux-gnu",
    "lib64",
    "proc",
    "usr/bin/qemu-system-x86_64",
    "usr/lib/x86_64-linux-gnu",
    "usr/lib64",
    "usr/share/qemu",
    "usr/share/seabios",
];

#[test]
#[ignore = "CI"]
fn a_broken_machine_process_finds_nothing_of_its_host() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let instance = cloud.launch("web")?;
    let machine = guest_of(instance["id"].as_str().context("an id")?)?;
    let agent = cloud.process("node-1")?;
    is_apart_from(machine, agent)?;
    sees_its_own_files(machine)?;
    finds_nobody(&cloud, machine, agent)?;
    is_closed_to_others(&cloud.dir())?;
    // The guest is unaffected.
    assert_eq!(cloud.ssh("web", &["hostname"])?, "web");
    Ok(())
}

pub fn is_apart_from(machine: Process, agent: Process) -> anyhow::Result<()> {
    let space = |process: Process, kind| fs::read_link(format!("/proc/{}/ns/{kind}", process.pid));
    for kind in ["cgroup", "ipc", "mnt", "net", "pid", "uts"] {
        assert_ne!(space(machine, kind)?, space(agent, kind)?, "{kind}");
    }
    Ok(())
}

fn sees_its_own_files(machine: Process) -> anyhow::Result<()> {
    let root = PathBuf::from(format!("/proc/{}/root", machine.pid));
    let mut ahead = vec![root.clone()];
    let mut files = 0;
    while let Some(directory) = ahead.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let inside = path.strip_prefix(&root)?;
            if OWN.iter().any(|own| inside.starts_with(own)) {
                files += 1;
                continue;
            }
            // Anything else must be a parent directory of an allowed path.
            assert!(
                OWN.iter().any(|own| Path::new(own).starts_with(inside)),
                "{path:?}"
            );
            ahead.push(path);
        }
    }
    assert!(files >= 5, "{files}");
    let mounts = fs::read_to_string(format!("/proc/{}/mountinfo", machine.pid))?;
    for line in mounts.lines() {
        let options = line.split(' ').nth(5).context("options")?;
        assert!(options.starts_with("ro,"), "{line}");
    }
    Ok(())
}

/// Runs `guest/look.rs` with QEMU's uid: inside the sandbox, and on the host as a control.
fn finds_nobody(cloud: &Cloud, machine: Process, agent: Process) -> anyhow::Result<()> {
    let program = build_look(cloud)?;
    let uid = fs::metadata(format!("/proc/{}", machine.pid))?
        .uid()
        .to_string();
    let look = |enter: &[&str]| -> anyhow::Result<Vec<String>> {
        let mut command = Command::new("nsenter");
        command
            .args(enter)
            .args(["--setuid", &uid, "--setgid", &uid]);
        // Execute through a descriptor, because the file has no path inside the sandbox.
        command.arg("/proc/self/fd/0").stdin(File::open(&program)?);
        command.arg(agent.pid.to_string());
        for offset in [0, 101] {
            command.arg(format!("127.0.0.1:{}", cloud.base_port() + offset));
        }
        let said = command.output()?;
        anyhow::ensure!(said.status.success(), "{command:?}: {said:?}");
        let said = String::from_utf8(said.stdout)?;
        Ok(said.lines().map(str::to_owned).collect())
    };
    let target = machine.pid.to_string();
    let found = look(&["--target", &target, "--all"])?;
    assert_eq!(found, ["process 1"], "QEMU is PID 1 and the only process");
    let outside = look(&[])?;
    for thing in [
        "process 1",
        "link lo",
        "signalled",
        "wrote /tmp",
        "reached 127.0.0.1",
    ] {
        let is_found = outside.iter().any(|line| line.starts_with(thing));
        assert!(
            is_found,
            "on the host itself it should find `{thing}`: {outside:?}"
        );
    }
    Ok(())
}

fn build_look(cloud: &Cloud) -> anyhow::Result<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/look.rs");
    let program = cloud.scratch().join("look");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition", "2024", "-C", "target-feature=+crt-static"]);
    run(rustc.arg(source).arg("-o").arg(&program))?.ok()?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    Ok(program)
}

/// The running cluster renames and removes files between their listing and their use.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Files must be private although `up` ran with a default umask, which lets others read.
fn is_closed_to_others(dir: &Path) -> anyhow::Result<()> {
    let mode = |path: &Path| fs::symlink_metadata(path).map(|metadata| metadata.mode());
    assert_eq!(mode(dir)? & 0o077, 0, "{dir:?}");
    let mut ahead = vec![dir.to_owned()];
    let mut files = 0;
    while let Some(directory) = ahead.pop() {
        let Some(entries) = unless_gone(fs::read_dir(&directory))? else {
            continue;
        };
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            let kind = entry.file_type()?;
            // Guest kernels must be readable by the guests' uids.
            if kind.is_dir() && !path.ends_with("node-1/data/images") {
                ahead.push(path);
            } else if kind.is_file()
                && let Some(mode) = unless_gone(mode(&path))?
            {
                assert_eq!(mode & 0o077, 0, "{path:?}");
                files += 1;
            }
        }
    }
    assert!(files > 10, "{files}");
    Ok(())
}
