//! Runs `qemu-img` to convert any disk to raw, and raw to the qcow2 that is uploaded.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nube_disk::Format;
use serde_json::json;

use crate::error::{Context, Error, Result};
use crate::part::Part;
use crate::progress::{Meter, Progress};
use crate::workspace::{DATA_RATIO_MAX, Workspace};
use crate::{cache, sandbox};

/// Any input may grow to this size, whatever the ratio.
const GROWTH_FREE_BYTES: u64 = 1 << 30;
/// The unit of disk sizes in QEMU, and of a file's allocated blocks.
pub const SECTOR_BYTES: u64 = 512;
/// Base timeout of a run, which gets ten more minutes per GiB of input. Files crafted to make
/// `qemu-img` loop are small, so they fail within half a minute.
const TIMEOUT: Duration = Duration::from_secs(25);
const TIMEOUT_PER_GIB_MS: u64 = 600_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How much of the standard error of `qemu-img` is read.
const STDERR_BYTES_MAX: u64 = 4096;

/// The disk as a sparse raw file.
pub fn to_raw(work: &Workspace<'_>, disk: &Part, format: Format, disk_bytes: u64) -> Result<Part> {
    let growth = work.input_bytes().saturating_mul(DATA_RATIO_MAX);
    let job = Job {
        what: "reading",
        input: (disk, format),
        base: None,
        output: &["-O", "raw"],
        disk_bytes,
        space_bytes: growth.max(GROWTH_FREE_BYTES),
    };
    let raw = work.new_path();
    job.run(&raw, work.progress)?;
    Part::temporary(&raw, disk)
}

/// Packs a raw disk as compressed qcow2. Writes are in order, so the output is reproducible and an
/// existing image is not uploaded again.
pub fn to_qcow2(work: &Workspace<'_>, raw: &Part, disk_bytes: u64) -> Result<Part> {
    let job = Job {
        what: "packing",
        input: (raw, Format::Raw),
        base: None,
        output: &["-c", "-O", "qcow2", "-o", "compression_type=zstd"],
        disk_bytes,
        space_bytes: u64::MAX,
    };
    let qcow2 = work.new_path();
    job.run(&qcow2, work.progress)?;
    Part::temporary(&qcow2, raw)
}

/// One `qemu-img convert`.
pub struct Job<'a> {
    pub what: &'static str,
    pub input: (&'a Part, Format),
    /// The backing file of a qcow2 input. This program must have chosen its name.
    pub base: Option<(&'a Path, Format)>,
    /// Options for the output.
    pub output: &'a [&'a str],
    pub disk_bytes: u64,
    /// The most that the output may allocate.
    pub space_bytes: u64,
}

impl Job<'_> {
    /// The input as a block device graph, so that QEMU probes nothing.
    fn source(&self) -> String {
        let (part, format) = self.input;
        let mut file = json!({"driver": "file", "filename": sandbox::INPUT});
        if part.path().is_none() {
            // The input is a member of an archive, so QEMU gets a window into the file.
            // QEMU counts in sectors, and tar pads its members to them.
            let (_, offset) = part.file();
            let size = part.len().next_multiple_of(SECTOR_BYTES);
            file = json!({"driver": "raw", "offset": offset, "size": size, "file": file});
        }
        let mut node = json!({"driver": format.qemu_driver(), "file": file});
        match format {
            // Whatever the header claims, no other file is opened.
            Format::Qcow2 | Format::Vmdk => node["backing"] = serde_json::Value::Null,
            // A size computed from the CHS geometry would cut off the end of the disk.
            Format::Vhd => node["force_size_calc"] = "current_size".into(),
            Format::Raw | Format::Vdi | Format::Vhdx => {}
        }
        if let Some((path, format)) = self.base {
            let file = json!({"driver": "file", "filename": path.to_string_lossy()});
            node["backing"] = json!({"driver": format.qemu_driver(), "file": file});
            if format == Format::Qcow2 {
                node["backing"]["backing"] = serde_json::Value::Null;
            }
        }
        format!("json:{node}")
    }

    /// Runs `qemu-img` in the sandbox, writes the result to `to`, and reports the progress.
    pub fn run(&self, to: &Path, progress: &dyn Progress) -> Result<()> {
        let source = self.source();
        let arguments = [&["convert", "-p"], self.output, &[&source]].concat();
        // The file size limit leaves room for the output format's metadata.
        let file_bytes = self.disk_bytes + self.disk_bytes / 8 + (64 << 20);
        let mut command = sandbox::command(sandbox::QEMU_IMG, file_bytes, &arguments)?;
        let (input, _) = self.input;
        let (input_file, _) = input.file();
        command
            .arg(to)
            .stdin(input_file.try_clone().context(input)?);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("start qemu-img")?;
        let meter = progress.meter(self.what, self.disk_bytes);
        let stdout = child.stdout.take().expect("piped");
        let stderr = child.stderr.take().expect("piped");
        let (ended, text) = std::thread::scope(|scope| {
            scope.spawn(|| report_progress(stdout, self.disk_bytes, &*meter));
            // Beyond the limit it may block, and is then killed at its deadline.
            let text = scope.spawn(|| std::io::read_to_string(stderr.take(STDERR_BYTES_MAX)));
            let ended = self.watch(&mut child, to);
            // The exit status is reported even without a text.
            (
                ended,
                text.join().ok().and_then(Result::ok).unwrap_or_default(),
            )
        });
        match ended? {
            status if status.success() => Ok(()),
            status => {
                let last = text.lines().last().unwrap_or_default();
                let last = last.trim_start_matches("qemu-img: ");
                Err(Error::failed(format!("{} the disk failed ({status})", self.what)).detail(last))
            }
        }
    }

    fn timeout(&self) -> Result<Duration> {
        let mut bytes = self.input.0.allocated()?;
        if let Some((base, _)) = self.base {
            bytes += Part::open(base)?.allocated()?;
        }
        Ok(TIMEOUT + Duration::from_millis(bytes.saturating_mul(TIMEOUT_PER_GIB_MS) >> 30))
    }

    /// Waits for the process, and kills it if it fills the disk or times out.
    fn watch(&self, child: &mut Child, to: &Path) -> Result<std::process::ExitStatus> {
        let begun = Instant::now();
        let timeout = self.timeout()?;
        loop {
            if let Some(status) = child.try_wait().context("wait for qemu-img")? {
                return Ok(status);
            }
            let used = std::fs::metadata(to).map_or(0, |file| file.blocks() * SECTOR_BYTES);
            let refusal = if used > self.space_bytes {
                let text =
                    format!("its disk is more than {DATA_RATIO_MAX} times as large as the file");
                Some(Error::failed(format!("{}: {text}", self.input.0)))
            } else if begun.elapsed() > timeout {
                let what = self.what;
                let seconds = timeout.as_secs();
                Some(Error::failed(format!(
                    "{what} the disk took more than {seconds} s"
                )))
            } else {
                cache::check_space(to, 0).err()
            };
            if let Some(refusal) = refusal {
                child.kill().context("end qemu-img")?;
                child.wait().context("end qemu-img")?;
                return Err(refusal);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Updates the meter from the progress lines of `qemu-img`, such as `    (12.34/100%)`.
fn report_progress(mut out: impl Read, total: u64, meter: &dyn Meter) {
    let mut buffer = [0; 256];
    while let Ok(len @ 1..) = out.read(&mut buffer) {
        let text = String::from_utf8_lossy(&buffer[..len]);
        let last = text.rsplit('(').next().unwrap_or_default();
        let percent = last.split('.').next().map(str::parse::<u64>);
        if let Some(Ok(percent)) = percent {
            meter.set(total / 100 * percent.min(100));
        }
    }
}
