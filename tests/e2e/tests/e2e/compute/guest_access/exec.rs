//! `cloudctl exec` in containers: streams, exit codes, terminals and privileges, and killing the
//! command when its client goes away.

use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{Cloud, Finished, PATIENCE, Size, eventually};

/// The time within which a command must be killed after it loses its permission.
const END: Duration = Duration::from_secs(5);

fn cloud() -> anyhow::Result<Cloud> {
    let cloud = Cloud::shared(&["micro-container"])?;
    cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
    Ok(cloud)
}

/// Runs a script in the container. `options` are passed to `exec`.
fn exec(cloud: &Cloud, options: &[&str], script: &str) -> anyhow::Result<Finished> {
    let words = ["--", "ash", "-c", script];
    cloud.try_ctl(&[&["exec", "box"], options, &words].concat())
}

#[test]
#[ignore = "CI"]
fn a_command_has_streams_and_a_code_of_its_own() -> anyhow::Result<()> {
    let cloud = cloud()?;
    let said = exec(&cloud, &[], "echo out; echo err >&2; exit 7")?;
    assert_eq!(
        (said.code, said.out.as_str(), said.err.as_str()),
        (Some(7), "out\n", "err\n")
    );
    let options = ["--user", "1000:1001", "--cwd", "/srv", "--env", "A=b c"];
    let script = "echo $(id -u):$(id -g) in $(pwd), $A, $container, $(umask); \
                  echo to /dev/stderr > /dev/stderr";
    let said = exec(&cloud, &options, script)?;
    assert_eq!(
        said.out, "1000:1001 in /srv, b c, nube, 0022\n",
        "{}",
        said.err
    );
    assert_eq!(said.err, "to /dev/stderr\n");
    assert_eq!(exec(&cloud, &[], "kill -9 $$")?.code, Some(137));

    let missing = cloud
        .try_ctl(&["exec", "box", "no-such-program"])?
        .refused(127)?;
    assert!(missing.contains("no-such-program"), "{missing}");
    let nowhere = exec(&cloud, &["--cwd", "/no/such/place"], "true")?.refused(126)?;
    assert!(nowhere.contains("/no/such/place"), "{nowhere}");

    a_megabyte(&cloud)?;
    nobody_reads(&cloud)?;
    let audit = cloud.ctl(&["events", "box"])?;
    assert!(
        audit.contains("instance.exec") && audit.contains("ash"),
        "{audit}"
    );
    assert!(
        !audit.contains("exit 7"),
        "arguments may be secret: {audit}"
    );

    cloud.ctl(&["stop", "box", "--wait"])?;
    let refused = cloud.try_ctl(&["exec", "box", "ls"])?.refused(1)?;
    assert!(refused.contains("stopped"), "{refused}");
    Ok(())
}

/// Pipes a file through `cat` in the container.
fn a_megabyte(cloud: &Cloud) -> anyhow::Result<()> {
    let path = cloud.scratch().join("megabyte");
    let sent: Vec<u8> = (0..1_u32 << 20).map(|n| (n % 251) as u8).collect();
    std::fs::write(&path, &sent)?;
    let mut command = cloud.command(&["exec", "box", "cat"])?;
    let done = command.stdin(File::open(&path)?).output()?;
    anyhow::ensure!(
        done.status.success(),
        "{:?}",
        String::from_utf8_lossy(&done.stderr)
    );
    anyhow::ensure!(done.stdout == sent, "{} bytes came back", done.stdout.len());
    Ok(())
}

/// As in `cloudctl exec box yes | head -1`.
fn nobody_reads(cloud: &Cloud) -> anyhow::Result<()> {
    let mut running = Running::start(cloud.command(&["exec", "box", "yes", "again"])?)?;
    drop(running.0.stdout.take());
    let code = eventually("it ends with its reader", PATIENCE, || {
        running.0.try_wait()?.context("it still runs")
    })?;
    anyhow::ensure!(code.code() == Some(141), "{code}");
    gone(cloud, "yes again", Instant::now() + PATIENCE)
}

#[test]
#[ignore = "CI"]
fn a_command_has_no_more_rights_than_its_container() -> anyhow::Result<()> {
    let cloud = cloud()?;
    // Capabilities, cgroups and namespaces match those of PID 1.
    let script = "for p in 1 self; do grep -E '^(Cap|NoNew|Seccomp:)' /proc/$p/status; \
                  cat /proc/$p/cgroup; ls -l /proc/$p/ns | sed -n 's/.*-> //p'; echo; done";
    let said = exec(&cloud, &[], script)?.ok()?;
    let (first, own) = said.split_once("\n\n").context("two lists")?;
    assert_eq!(first, own.trim_end());
    for expected in ["Seccomp:\t2", "pid:[", "user:[", "mnt:["] {
        assert!(first.contains(expected), "no {expected:?} in {first}");
    }
    // Only the standard streams and the directory that `ls` lists are open.
    let open = exec(&cloud, &[], "exec ls /proc/self/fd")?.ok()?;
    assert_eq!(open, "0\n1\n2\n3\n");
    // The command counts against the container's 128 MiB memory limit.
    let eaten = exec(
        &cloud,
        &[],
        "tail -c 1000000000 /dev/zero; echo ended with $?",
    )?;
    assert!(eaten.out.contains("ended with 137"), "{eaten:?}");
    // No inherited descriptor leads to a host directory.
    for number in 3..40 {
        let cwd = format!("/proc/self/fd/{number}");
        exec(&cloud, &["--cwd", &cwd], "pwd; ls")?.refused(126)?;
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn a_terminal_has_the_size_of_its_window() -> anyhow::Result<()> {
    let cloud = cloud()?;
    let command = cloud.command(&["exec", "box", "ash", "-c"])?;
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<String> = words.map(|word| format!("'{}'", word.display())).collect();
    let asked = "'tty; stty size; for _ in $(seq 600); do \
                 [ \"$(stty size)\" = \"33 99\" ] || break; sleep 0.2; done; stty size; exit 9'";
    // The window changes after the first size is shown. The transcript begins with the command
    // line, which must not count.
    let transcript = cloud.scratch().join("transcript");
    let shown = format!("sed 1d '{}' | grep -q '33 99'", transcript.display());
    let line = format!(
        "stty rows 33 cols 99; (until {shown}; do sleep 0.2; done; stty cols 88 < /dev/tty) & \
         {} {asked}; echo code=$?",
        words.join(" ")
    );
    let mut terminal = nube_harness::clean_command("script");
    terminal.args(["-qefc", &line]).arg(&transcript);
    let said = nube_harness::run(&mut terminal)?.ok()?;
    for expected in ["/dev/pts/", "33 99", "33 88", "code=9"] {
        assert!(said.contains(expected), "no {expected:?} in {said:?}");
    }
    let missing = cloud.try_ctl(&["exec", "-t", "box", "no-such-program"])?;
    let missing = missing.refused(127)?;
    assert!(missing.contains("no-such-program"), "{missing}");
    // With `-t` and piped input, end of input still reaches the command.
    let mut command = cloud.command(&["exec", "-t", "box", "cat"])?;
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("its input")?
        .write_all(b"line\n")?;
    let done = child.wait_with_output()?;
    assert!(done.status.success());
    assert_eq!(String::from_utf8_lossy(&done.stdout), "line\r\nline\r\n");
    Ok(())
}

/// A long-running `cloudctl exec`, killed on drop.
struct Running(Child);

impl Running {
    /// Returns after the first six bytes of output, and reads no more.
    fn start(mut command: Command) -> anyhow::Result<Self> {
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut running = Self(child);
        let output = running.0.stdout.as_mut().context("its output")?;
        output.read_exact(&mut [0; 6])?;
        Ok(running)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It has usually exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until no process in the container has `mark` in its command line.
fn gone(cloud: &Cloud, mark: &str, deadline: Instant) -> anyhow::Result<()> {
    loop {
        // A list that was asked for before the deadline proves nothing, however late it arrives.
        let is_late = Instant::now() >= deadline;
        match cloud.ctl(&["exec", "box", "ps"]) {
            Ok(list) if !list.contains(mark) => return Ok(()),
            listed if is_late => anyhow::bail!("{mark} has not ended in time: {}", listed?),
            _ => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Creates an access key. Returns a client configuration that uses it, and its id.
fn key(cloud: &Cloud) -> anyhow::Result<(PathBuf, String)> {
    let token = cloud.scratch().join("bob.token");
    let place = ["--project", "default"];
    cloud.ctl(&["principal", "create", "bob"])?;
    cloud.ctl(&[&["principal", "role", "bob", "member"][..], &place].concat())?;
    let create = [
        "access-key",
        "create",
        "--principal",
        "bob",
        "--role",
        "member",
    ];
    let save = ["--save", token.to_str().context("a UTF-8 path")?];
    let key = cloud.json(&[&create[..], &place, &save].concat())?;
    let config = cloud.scratch().join("bob.toml");
    let text = format!(
        "endpoints = [\"127.0.0.1:{}\"]\nca = \"{}\"\ntoken_file = \"{}\"\n",
        cloud.base_port(),
        cloud.dir().join("pki/ca.pem").display(),
        token.display(),
    );
    std::fs::write(&config, text)?;
    Ok((config, key["id"].as_str().context("an id")?.to_owned()))
}

#[test]
#[ignore = "suite compute"]
fn a_command_ends_with_its_client_its_key_and_its_agent() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("micro-container")?;
    cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
    let (config, key) = key(&cloud)?;
    let config = config.to_str().context("a UTF-8 path")?;
    let start = |options: &[&str], script: &str| {
        let words = ["exec", "box", "ash", "-c", script];
        Running::start(cloud.command(&[options, &words].concat())?)
    };
    // One script has a child that ignores SIGHUP. The other blocks on output that is never read.
    let deaf = "trap '' HUP; sleep 111111 & echo begun; sleep 222222";
    let loud = "echo begun; yes 333333";

    let mut killed = start(&[], deaf)?;
    // The command is killed even if it starts a new session.
    let mut strayed = start(&[], "echo begun; exec setsid sleep 444444")?;
    killed.0.kill()?;
    strayed.0.kill()?;
    let deadline = Instant::now() + END;
    for mark in ["111111", "222222", "444444"] {
        gone(&cloud, mark, deadline)?;
    }

    let by_key = ["--config", config];
    let mut silent = start(&by_key, deaf)?;
    let _unread = start(&by_key, loud)?;
    cloud.ctl(&["access-key", "delete", &key])?;
    let deadline = Instant::now() + END;
    for mark in ["111111", "222222", "333333"] {
        gone(&cloud, mark, deadline)?;
    }
    let code = eventually("its client exits", END, || {
        silent.0.try_wait()?.context("it still runs")
    })?;
    assert_eq!(code.code(), Some(7));

    let _left = start(&[], deaf)?;
    cloud.process("node-1")?.kill()?;
    cloud.start()?;
    cloud.wait_state("box", "INSTANCE_STATE_RUNNING")?;
    gone(&cloud, "111111", Instant::now() + PATIENCE)?;
    gone(&cloud, "222222", Instant::now() + PATIENCE)?;

    // Stopping the container must also clean up a running command.
    let _last = start(&[], deaf)?;
    cloud.ctl(&["stop", "box", "--force", "--wait"])?;
    cloud.verify_bill()
}
