//! Starts real QEMU processes and tools for tests.

use std::path::Path;
use std::process::Command;

use tokio::process::Child;

use crate::sandbox::qmp::Qmp;

pub fn run(directory: &Path, program: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(program);
    let output = command.args(arguments).current_dir(directory).output();
    let output = output.expect(program);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub fn backports() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    run(&root, "bash", &["tests/qemu-backports"])
}

pub async fn launch(qemu: &str, directory: &Path, options: &str) -> (Qmp, Child) {
    crate::host::unless_absent(std::fs::remove_file(directory.join("qmp"))).expect("remove");
    let listener = tokio::net::UnixListener::bind(directory.join("qmp")).expect("socket");
    let mut process = tokio::process::Command::new(qemu)
        .args(["-nodefaults", "-display", "none", "-qmp", "unix:qmp"])
        .args(options.split(' '))
        .current_dir(directory)
        .kill_on_drop(true)
        .spawn()
        .expect("QEMU");
    let stream = tokio::select! {
        accepted = listener.accept() => accepted.expect("connection").0,
        status = process.wait() => panic!("QEMU ended: {status:?}"),
    };
    let (control, mut events) = Qmp::handshake(stream).await.expect("handshake");
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    (control, process)
}
