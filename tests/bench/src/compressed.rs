//! Compares the import of a compressed image with the usual decompressor followed by `qemu-img
//! convert`, and checks whether memory grows with the image size. Needs no cluster.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::Context;

use crate::measurement::{Aim, Measurement};

/// The extension, the compressor, and the format inside.
const KINDS: [(&str, &str, &str); 2] = [("qcow2.xz", "xz", "qcow2"), ("raw.zst", "zstd", "raw")];
const PEER: &str = "decompress, qemu-img convert";

/// Resource usage of a process and the children that it has waited for.
#[derive(Clone, Copy)]
struct Cost {
    wall_seconds: f64,
    cpu_seconds: f64,
    /// Peak RSS of the largest process.
    peak_mib: f64,
}

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (rounds, small_mib) = if quick { (5, 16) } else { (9, 64) };
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let mut measurements = Vec::new();
    for (ending, tool, format) in KINDS {
        let [small, large] = ["small", "large"].map(|size| format!("{size}.{ending}"));
        publish(dir, &small, small_mib, (tool, format))?;
        publish(dir, &large, 10 * small_mib, (tool, format))?;
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        let mut smaller = Vec::new();
        for _ in 0..rounds {
            ours.push(import(dir, &large)?);
            theirs.push(by_hand(dir, &large, (tool, format))?);
            smaller.push(import(dir, &small)?);
        }
        let name = |what| format!("import of .{ending}, {} MiB in use, {what}", 10 * small_mib);
        let compare = |what, unit, (peer, costs): (&str, &[Cost]), of: fn(&Cost) -> f64| {
            let [ours, theirs] =
                [&ours[..], costs].map(|runs| runs.iter().map(of).collect::<Vec<_>>());
            Measurement::beside(&name(what), unit, &ours, peer, &theirs)
        };
        let tenth = ("a tenth of the size", &smaller[..]);
        measurements.extend([
            compare("time", "s", (PEER, &theirs), |cost| cost.wall_seconds)?.aim(Aim::AtMost(1.2)),
            compare("CPU", "s", (PEER, &theirs), |cost| cost.cpu_seconds)?,
            compare("memory", "MiB", tenth, |cost| cost.peak_mib)?.aim(Aim::AtMost(1.1)),
        ]);
    }
    Ok(measurements)
}

fn cloudctl() -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("cloudctl"))
}

/// Writes a half-full disk. Its data is machine code, which compresses like a real system.
fn write_disk(path: &Path, used_mib: u64) -> anyhow::Result<()> {
    let mut disk = File::create(path)?;
    let mut boot = [0; 512];
    boot[..2].copy_from_slice(b"\xeb\xfe");
    boot[510..].copy_from_slice(b"\x55\xaa");
    disk.write_all(&boot)?;
    let mut program = File::open(cloudctl()?)?;
    let program_mib = (program.metadata()?.len() >> 20).max(1);
    for number in 0..used_mib {
        program.seek(SeekFrom::Start((number % program_mib) << 20))?;
        disk.seek(SeekFrom::Start((2 * number + 1) << 20))?;
        std::io::copy(&mut (&mut program).take(1 << 20), &mut disk)?;
    }
    Ok(disk.set_len((2 * used_mib) << 20)?)
}

/// Both sizes get the same dictionary, which a decompressor's memory depends on.
fn publish(dir: &Path, name: &str, mib: u64, (tool, format): (&str, &str)) -> anyhow::Result<()> {
    write_disk(&dir.join("source"), mib)?;
    let convert = ["convert", "-f", "raw", "-O", format, "source", "plain"];
    measure(Command::new("qemu-img").args(convert).current_dir(dir))?;
    let mut compress = Command::new(tool);
    compress.args(["-1", "-c", "plain"]).current_dir(dir);
    measure(compress.stdout(File::create(dir.join(name))?))?;
    remove(dir, ["source", "plain"])
}

fn import(dir: &Path, name: &str) -> anyhow::Result<Cost> {
    let mut import = Command::new(cloudctl()?);
    import.args(["image", "import", name, "--dry-run", "--user", "root"]);
    // Keeps the user's clusters out of reach, and puts the cache on the same disk as the baseline.
    import.env_clear().env("HOME", dir).current_dir(dir);
    import.env("PATH", std::env::var_os("PATH").context("no PATH")?);
    measure(import.stdout(Stdio::null()))
}

fn by_hand(dir: &Path, name: &str, (tool, format): (&str, &str)) -> anyhow::Result<Cost> {
    let mut decompress = Command::new(tool);
    decompress.args(["-d", "-k", "-q", name]).current_dir(dir);
    let first = measure(&mut decompress)?;
    let (plain, _) = name.rsplit_once('.').context("an extension")?;
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-c", "-f", format, "-O", "qcow2"]);
    convert.args(["-o", "compression_type=zstd", plain, "result"]);
    let second = measure(convert.current_dir(dir))?;
    remove(dir, [plain, "result"])?;
    Ok(Cost {
        wall_seconds: first.wall_seconds + second.wall_seconds,
        cpu_seconds: first.cpu_seconds + second.cpu_seconds,
        peak_mib: first.peak_mib.max(second.peak_mib),
    })
}

fn remove(dir: &Path, names: [&str; 2]) -> anyhow::Result<()> {
    let remove = |name| std::fs::remove_file(dir.join(name));
    Ok(names.into_iter().try_for_each(remove)?)
}

fn measure(command: &mut Command) -> anyhow::Result<Cost> {
    let mut log = tempfile::tempfile()?;
    let begun = Instant::now();
    let child = command.stderr(log.try_clone()?).spawn();
    let pid = child.with_context(|| format!("{command:?}"))?.id();
    let mut status = 0;
    // SAFETY: `rusage` is plain integers, and both pointers are valid during the call.
    let (ended, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        let ended = libc::wait4(pid.cast_signed(), &mut status, 0, &mut usage);
        (ended, usage)
    };
    let wall_seconds = begun.elapsed().as_secs_f64();
    log.rewind()?;
    let said = std::io::read_to_string(log)?;
    anyhow::ensure!(ended > 0 && status == 0, "{command:?} failed: {said}");
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    Ok(Cost {
        wall_seconds,
        cpu_seconds: seconds(usage.ru_utime) + seconds(usage.ru_stime),
        peak_mib: usage.ru_maxrss as f64 / 1024.0,
    })
}
