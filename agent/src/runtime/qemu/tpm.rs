//! A VM's TPM: one `swtpm` per run, with the VM's uid and cgroup, in a jail of its own. It encrypts
//! its state itself, so that no copy of the file is in the clear.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt, lchown};
use std::os::unix::net::UnixStream;

use nube_os::durable;
use nube_types::limits::TPM_STATE_BYTES_MAX;

use crate::guest::Tpm;
use crate::host::{self, process, unless_absent};
use crate::sandbox::Host;
use crate::sandbox::inherited::{self, Inherited};
use crate::sandbox::jail::{SOCKETS, View};
use crate::sandbox::process::{Lock, Process};
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::spawn::{self, Launch};
use crate::sandbox::watch::Live;

const PROGRAM: &str = "/usr/bin/swtpm";
/// `swtpm` replaces this file by a rename, so it is complete at any time.
const STATE: &str = "tpm2-00.permall";

/// Returns QEMU's end of the control channel.
pub async fn start(host: &Host, record: &Record, tpm: &Tpm, lock: Lock) -> io::Result<OwnedFd> {
    if !fs::exists(PROGRAM)? {
        return Err(io::Error::other(
            "this host has no swtpm; next: apt-get install swtpm",
        ));
    }
    let instance = record.spec.instance;
    let uid = Some(record.uid);
    let directory = host.directory(instance);
    stop(host, record).await?;
    if read(&directory)?.is_empty() {
        write(&directory, &tpm.state)?;
    }
    unless_absent(lchown(directory.tpm().join(STATE), uid, uid))?;
    lchown(directory.tpm(), uid, uid)?;
    let (ours, theirs) = UnixStream::pair()?;
    let mut inherited = Inherited::default();
    let control = inherited.add(theirs);
    let key = inherited.add(inherited::in_memory(&tpm.key)?);
    let arguments = format!(
        "socket --tpm2 --terminate --tpmstate dir={SOCKETS},mode=0600 \
         --ctrl type=unixio,clientfd={control} --key fd={key},format=binary,mode=aes-256-cbc"
    );
    let launch = Launch {
        program: PROGRAM.into(),
        arguments: arguments.split(' ').map(Into::into).collect(),
        inherited: inherited.0,
        open_files: spawn::OPEN_FILES,
        cgroup: host.cgroups.open_entrance(&instance.hex())?,
        uid: record.uid,
        group: None,
        view: View::ProgramAndState,
        sockets: Some(directory.tpm()),
        fencer: None,
        passthrough: None,
    };
    host::blocking(move || spawn::launch(launch, spawn::exec).map(|_| drop(lock))).await?;
    Ok(ours.into())
}

pub fn is_swtpm(pid: u32) -> bool {
    // The link of a process whose package was upgraded ends in ` (deleted)`.
    fs::read_link(format!("/proc/{pid}/exe"))
        .is_ok_and(|path| path.to_string_lossy().starts_with(PROGRAM))
}

fn processes(host: &Host, record: &Record) -> io::Result<Vec<u32>> {
    if record.spec.tpm.is_none() {
        return Ok(Vec::new());
    }
    let mut pids = host.cgroups.processes(&record.spec.instance.hex())?;
    pids.retain(|pid| is_swtpm(*pid));
    Ok(pids)
}

/// Returns whether a running VM has lost its `swtpm`. QEMU cannot connect to another one, so only a
/// new run helps.
pub fn has_failed(host: &Host, record: &Record) -> io::Result<bool> {
    Ok(record.spec.tpm.is_some() && processes(host, record)?.is_empty())
}

pub async fn stop(host: &Host, record: &Record) -> io::Result<()> {
    process::kill_all(&processes(host, record)?, &host.boot_id).await
}

/// Ends `swtpm` with this run. It exits by itself, unless it hangs or the guest has compromised it.
pub fn bind(host: &Host, record: &Record, live: &Live) {
    // A process that is missed here ends at the VM's next stop or start.
    for pid in processes(host, record).unwrap_or_default() {
        let live = live.clone();
        let process = Process::open(pid, &host.boot_id);
        tokio::spawn(async move {
            live.noticed().await;
            if let Ok(Some(process)) = process
                && !live.is_running()
                && let Err(error) = process.kill().await
            {
                tracing::warn!(pid, %error, "swtpm outlives its VM");
            }
        });
    }
}

/// Returns the encrypted state, which is empty if there is none.
pub fn read(directory: &Directory) -> io::Result<Vec<u8>> {
    let mut options = File::options();
    options
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let mut state = Vec::new();
    let file = options.open(directory.tpm().join(STATE));
    unless_absent(file.and_then(|file| {
        file.take(TPM_STATE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut state)
            .map(drop)
    }))?;
    match state.len() <= TPM_STATE_BYTES_MAX {
        true => Ok(state),
        false => Err(io::Error::other("the TPM's state is too large")),
    }
}

/// Replaces the state. `swtpm` must not be running.
pub fn write(directory: &Directory, state: &[u8]) -> io::Result<()> {
    unless_absent(fs::remove_dir_all(directory.tpm()))?;
    fs::create_dir(directory.tpm())?;
    if !state.is_empty() {
        durable::replace(&directory.tpm().join(STATE), state, 0o600)?;
    }
    durable::sync_directory(directory.path())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_link_in_place_of_the_state_is_neither_read_nor_written_through() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let directory = Directory::for_instance(top.path(), nube_types::InstanceId(1));
        let other = top.path().join("other");
        assert_eq!(read(&directory)?, b"");
        fs::create_dir_all(directory.tpm())?;
        fs::write(&other, "the host's")?;
        std::os::unix::fs::symlink(&other, directory.tpm().join(STATE))?;
        let error = read(&directory).expect_err("a link");
        assert_eq!(error.raw_os_error(), Some(libc::ELOOP));
        write(&directory, b"state")?;
        assert_eq!(read(&directory)?, b"state");
        assert_eq!(fs::read(&other)?, b"the host's");
        directory.remove()
    }
}
