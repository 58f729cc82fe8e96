//! Converts squashfs, the root file system of split Incus and LXD images, to tar. `sqfs2tar` runs
//! in the sandbox, with owners and extended attributes and without root privileges.

use std::io::Read;
use std::process::Stdio;

use nube_disk::format;

use crate::error::{COPY_AGAIN, Context, Error, Result};
use crate::part::Part;
use crate::progress::Counted;
use crate::sandbox;
use crate::workspace::{DATA_RATIO_MAX, Workspace};

const STDERR_BYTES_MAX: u64 = 4096;

pub fn to_tar(work: &Workspace<'_>, image: &Part) -> Result<Part> {
    image.inspect(format::check_squashfs)?;
    let image = work.whole(image)?;
    let bytes_max = image.len().saturating_mul(DATA_RATIO_MAX);
    let mut command = sandbox::command(sandbox::SQFS2TAR, bytes_max, &[sandbox::INPUT])?;
    let log = work.new_path();
    command.stdin(image.file().0.try_clone().context(&image)?);
    command.stdout(Stdio::piped());
    command.stderr(std::fs::File::create(&log).context(log.display())?);
    let mut child = command.spawn().context("start sqfs2tar")?;
    let output = child.stdout.take().expect("piped");
    let meter = work.progress.meter("unpacking squashfs", 0);
    let archive = work.store(&image, Counted::new(output, &*meter));
    if archive.is_err() {
        child.kill().context("stop sqfs2tar")?;
    }
    let status = child.wait().context("wait for sqfs2tar")?;
    let archive = archive?;
    if status.success() {
        return Ok(archive);
    }
    // The tool failed. The last line that is read of its log becomes the error's detail.
    let mut stderr = Vec::new();
    let log = Part::temporary(&log, "the output of sqfs2tar")?;
    let read = log.reader().take(STDERR_BYTES_MAX).read_to_end(&mut stderr);
    read.context(&log)?;
    let stderr = String::from_utf8_lossy(&stderr);
    let text = format!("{image}: reading the squashfs failed ({status})");
    let last_line = stderr.lines().last().unwrap_or_default();
    Err(Error::failed(text).detail(last_line).hint(COPY_AGAIN))
}
