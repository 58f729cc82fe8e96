//! Runs a test's process, collects its output, and ends it and its children when it takes too long.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time between SIGTERM and SIGKILL, in which a test's scripts remove their own clusters.
const GRACE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
pub struct Limits {
    pub total: Duration,
    /// How long a test may go on after libtest has called it slow.
    pub overtime: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    Exited(ExitStatus),
    /// The command was ended at one of its [`Limits`].
    TimedOut,
    /// The command was ended because the run is over.
    Stopped,
}

/// Returns the output of the command, and how it ended.
pub fn supervise(
    mut command: Command,
    echoes: bool,
    limits: Limits,
    must_stop: impl Fn() -> bool,
) -> io::Result<(String, Ending)> {
    // A pipe would stay open while a process that the test has left is alive.
    let file = tempfile::NamedTempFile::new()?;
    let mut writer = File::options().append(true).open(&file)?;
    let mut reader = file.reopen()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?);
    command.stderr(writer.try_clone()?).process_group(0);
    let mut child = command.spawn()?;
    let started = Instant::now();
    let mut output = Vec::new();
    let mut slow = BTreeMap::<String, Instant>::new();
    loop {
        let is_hung = slow.values().any(|since| since.elapsed() > limits.overtime);
        let ending = if let Some(status) = child.try_wait()? {
            Some(Ending::Exited(status))
        } else if must_stop() {
            end_group(&mut child)?;
            Some(Ending::Stopped)
        } else if is_hung || started.elapsed() > limits.total {
            let took = started.elapsed().min(limits.total);
            end_group(&mut child)?;
            writeln!(writer, "\nTIMEOUT: killed after {took:.0?}")?;
            for test in slow.keys() {
                writeln!(writer, "still running: {test}")?;
            }
            Some(Ending::TimedOut)
        } else {
            None
        };
        let new_bytes = reader.read_to_end(&mut output)?;
        if new_bytes > 0 {
            note_slow_tests(&String::from_utf8_lossy(&output), &mut slow);
        }
        if echoes {
            io::stdout().write_all(&output[output.len() - new_bytes..])?;
        }
        if let Some(ending) = ending {
            return Ok((String::from_utf8_lossy(&output).into_owned(), ending));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Ends the child, and the processes that it has started in its process group.
fn end_group(child: &mut Child) -> io::Result<()> {
    let group = Pid::from_child(child);
    let signal = |signal| match kill_process_group(group, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error),
    };
    signal(Signal::TERM)?;
    // A process that the test has paused could not act on SIGTERM.
    signal(Signal::CONT)?;
    let deadline = Instant::now() + GRACE;
    while Instant::now() < deadline {
        if child.try_wait()?.is_some() && test_kill_process_group(group).is_err() {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
    signal(Signal::KILL)?;
    child.wait().map(drop)
}

/// Keeps the tests that libtest has called slow and that have no result yet, each with the time
/// of that warning.
fn note_slow_tests(output: &str, slow: &mut BTreeMap<String, Instant>) {
    for (offset, _) in output.match_indices(" has been running for over ") {
        let (before, after) = output.split_at(offset);
        let test = before.rsplit(' ').next().unwrap_or_default();
        if after.contains(&format!("test {test} ")) {
            slow.remove(test);
        } else {
            slow.entry(test.to_owned()).or_insert_with(Instant::now);
        }
    }
}

#[cfg(test)]
mod test {
    use std::{env, fs};

    use nube_harness::Process;
    use tempfile::NamedTempFile;

    use super::*;

    const PID_FILE: &str = "NUBE_PID_FILE";
    const UNLIMITED: Limits = Limits {
        total: Duration::MAX,
        overtime: Duration::MAX,
    };

    /// Prints the file, and never exits.
    fn follow(file: &NamedTempFile) -> Command {
        let mut tail = Command::new("tail");
        tail.arg("-f").arg(file.path());
        tail
    }

    #[test]
    fn a_test_that_hangs_is_killed_and_its_output_is_kept() -> io::Result<()> {
        let mut file = NamedTempFile::new()?;
        writeln!(file, "so far")?;
        let mut cat = Command::new("cat");
        cat.arg(file.path());
        let (output, ending) = supervise(cat, false, UNLIMITED, || false)?;
        assert_eq!(ending, Ending::Exited(ExitStatus::default()));
        assert_eq!(output, "so far\n");
        let limits = Limits {
            total: Duration::from_secs(3),
            overtime: Duration::ZERO,
        };
        let (output, ending) = supervise(follow(&file), false, limits, || false)?;
        assert_eq!(ending, Ending::TimedOut);
        assert_eq!(output, "so far\n\nTIMEOUT: killed after 3s\n");
        Ok(())
    }

    #[test]
    fn a_slow_test_ends_its_program_and_is_named_unless_it_has_finished() -> io::Result<()> {
        let printed = "test a::b has been running for over 60 seconds\n\
            so fartest a::b_c has been running for over 60 seconds\n\
            test a::b_c ... ok\n";
        let mut file = NamedTempFile::new()?;
        write!(file, "{printed}")?;
        let mut limits = Limits {
            total: Duration::MAX,
            overtime: Duration::ZERO,
        };
        let (output, ending) = supervise(follow(&file), false, limits, || false)?;
        assert_eq!(ending, Ending::TimedOut);
        assert!(output.starts_with(printed), "{output}");
        assert!(output.ends_with("s\nstill running: a::b\n"), "{output}");
        writeln!(file, "test a::b ... ok")?;
        limits.total = Duration::from_secs(2);
        let (output, _) = supervise(follow(&file), false, limits, || false)?;
        assert!(output.ends_with("killed after 2s\n"), "{output}");
        Ok(())
    }

    #[test]
    #[ignore = "helper: the next test starts it as a child process"]
    fn child_writes_its_pid_and_sleeps() -> anyhow::Result<()> {
        fs::write(env::var(PID_FILE)?, std::process::id().to_string())?;
        thread::sleep(Duration::from_secs(600));
        Ok(())
    }

    #[test]
    fn the_children_of_a_stopped_test_end_with_it() -> anyhow::Result<()> {
        let pid_file = NamedTempFile::new()?;
        // `flock` runs its command as a child, here one that writes its pid and sleeps.
        let mut parent = Command::new("flock");
        parent.arg(pid_file.path()).arg(env::current_exe()?);
        parent.args(["--ignored", "child_writes_its_pid"]);
        parent.env(PID_FILE, pid_file.path());
        let read_pid = || {
            fs::read_to_string(&pid_file)
                .ok()?
                .trim()
                .parse::<u32>()
                .ok()
        };
        let (_, ending) = supervise(parent, false, UNLIMITED, || read_pid().is_some())?;
        assert_eq!(ending, Ending::Stopped);
        let child = Process::find(read_pid().expect("the child has written it"));
        assert!(!child.is_ok_and(|child| child.is_alive()));
        Ok(())
    }
}
