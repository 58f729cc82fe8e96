//! Tests the hidden `fencer` subcommand as the agent starts it, with the deadline as standard input
//! and the guest's pid as argument.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use nube_agent::sandbox::fencer::{Deadline, SUBCOMMAND};

#[test]
#[ignore = "tests/run"]
fn the_program_ends_a_guest_whose_deadline_is_over() {
    let dir = tempfile::tempdir().expect("dir");
    let deadline = Deadline::open(dir.path(), "test").expect("open");
    let mut guest = Command::new("/bin/sleep")
        .arg("600")
        .spawn()
        .expect("guest");
    let fencer = Command::new(env!("CARGO_BIN_EXE_cloud-agent"))
        .args([SUBCOMMAND, &guest.id().to_string()])
        .stdin(File::open(deadline.path()).expect("open"))
        .stdout(Stdio::null())
        .status();
    let ended = guest.wait().expect("gone");
    assert_eq!(ended.signal(), Some(9), "{ended:?}");
    // The fencer cannot reap the guest, which is the test's child here.
    assert!(!fencer.expect("it ran").success());
}
