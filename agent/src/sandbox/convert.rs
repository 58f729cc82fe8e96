//! Converts a tenant's file into an image. `cloudctl` does it, jailed like QEMU and without a
//! network. Whatever it leaves in its directory is untrusted.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, lchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::ConvertTarget;
use nube_proto::host::conversion::{DISK, ERROR, IMAGE, REQUEST, SOURCE, WORD};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::Host;
use super::child::Child;
use super::jail::{CONVERTERS, SOCKETS, View};
use super::spawn::{self, Launch};
use crate::host::cgroup::Limits;
use crate::host::{self, unless_absent};

/// Conversions run one at a time.
pub const CGROUP: &str = "conversion";
const LIMITS: Limits = Limits {
    memory_bytes: 1 << 30,
    vcpus: 2,
    tasks: 256,
};
/// Guests come first.
const NICE: i32 = 10;
const TIME_MAX: Duration = Duration::from_secs(3600);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// An import leaves guests at least this much of the disk, and half of what was free before it.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// The limit on the image's description, which may hold UEFI variables.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// One import. Its files are removed on drop.
pub struct Conversion {
    host: Arc<Host>,
    directory: PathBuf,
    source: tokio::fs::File,
    free_bytes_min: u64,
}

pub(super) fn program() -> io::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("cloudctl"))
}

pub fn is_possible() -> bool {
    program().is_ok_and(|path| path.exists()) && Path::new(CONVERTERS[0]).exists()
}

fn imports_directory(host: &Host) -> PathBuf {
    host.config.instances_dir.with_file_name("imports")
}

/// Removes what an agent left that was killed.
pub async fn sweep(host: &Host) -> io::Result<()> {
    host.cgroups.remove(CGROUP).await?;
    super::reader::sweep(host).await?;
    unless_absent(fs::remove_dir_all(imports_directory(host)))
}

fn free_bytes(directory: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(directory)?;
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

impl Conversion {
    pub fn new(host: Arc<Host>) -> io::Result<Self> {
        let directory = imports_directory(&host).join(format!("{:016x}", rand::random::<u64>()));
        fs::create_dir_all(&directory)?;
        Ok(Self {
            source: File::create(directory.join(SOURCE))?.into(),
            free_bytes_min: FREE_BYTES_MIN.max(free_bytes(&directory)? / 2),
            host,
            directory,
        })
    }

    fn check_space(&self) -> io::Result<()> {
        match free_bytes(&self.directory)? >= self.free_bytes_min {
            true => Ok(()),
            false => Err(io::Error::other(
                "the host has too little free disk space for this file",
            )),
        }
    }

    pub async fn append(&mut self, data: &[u8]) -> io::Result<()> {
        self.check_space()?;
        self.source.write_all(data).await
    }

    /// Returns the encoded image, and its disk.
    pub async fn run(&mut self, request: &ConvertTarget) -> io::Result<(Vec<u8>, File)> {
        self.source.flush().await?;
        fs::write(self.directory.join(REQUEST), request.encode_to_vec())?;
        let uid = self.host.config.uids.of_snapshot_builder();
        for name in [SOURCE, REQUEST, "."] {
            lchown(self.directory.join(name), Some(uid), Some(uid))?;
        }
        self.host.cgroups.ensure(CGROUP, &LIMITS)?;
        let ended = self.execute(uid).await;
        self.host.cgroups.remove(CGROUP).await?;
        ended?;
        // The converter leaves either an error or an image in its directory.
        match (self.read(IMAGE), self.read(ERROR)) {
            (_, Ok(why)) => Err(io::Error::other(String::from_utf8_lossy(&why))),
            (Ok(image), _) => Ok((image, self.open(DISK)?)),
            _ => Err(io::Error::other(
                "the conversion ran out of memory or was killed",
            )),
        }
    }

    /// Runs the converter until it exits, the disk gets too full, or the time is up.
    async fn execute(&self, uid: u32) -> io::Result<()> {
        // Only the jail's processes hold the other end, so it closes when they are gone.
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut ours = tokio::net::UnixStream::from_std(ours)?;
        let launch = Launch {
            program: program()?,
            arguments: vec![WORD.into(), SOCKETS.into()],
            inherited: vec![theirs.into()],
            open_files: spawn::OPEN_FILES,
            cgroup: self.host.cgroups.open_entrance(CGROUP)?,
            uid,
            group: None,
            view: View::Converters,
            sockets: Some(self.directory.clone()),
            fencer: None,
            passthrough: None,
        };
        let _child = host::blocking(move || Child::start(launch, NICE, CGROUP)).await?;
        let begun = Instant::now();
        while timeout(LOOK_EVERY, ours.read_u8()).await.is_err() {
            self.check_space()?;
            if begun.elapsed() > TIME_MAX {
                return Err(io::Error::other("the conversion took longer than an hour"));
            }
        }
        Ok(())
    }

    /// Opens a result, which must be a regular file: the converter could leave a link or a pipe.
    fn open(&self, name: &str) -> io::Result<File> {
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(self.directory.join(name))?;
        match file.metadata()?.is_file() {
            true => Ok(file),
            false => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Read::take(self.open(name)?, ANSWER_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for Conversion {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        std::thread::spawn(move || {
            // A process that is being killed may still create a file.
            let retry = |_| {
                std::thread::sleep(Duration::from_secs(5));
                fs::remove_dir_all(&directory)
            };
            if let Err(error) = fs::remove_dir_all(&directory).or_else(retry) {
                tracing::warn!(%error, "the files of an import stay until the agent restarts");
            }
        });
    }
}
