//! The CPU time of a cluster's processes.

use std::fs;

use anyhow::Context;
use nube_harness::Cloud;

/// Returns the CPU time in milliseconds of these members and of the programs that they have run.
pub fn used_ms(cloud: &Cloud, members: &[String]) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for member in members {
        let pid = cloud.process(member)?.pid;
        sum += own_ms(pid)? + children_ms(pid)?;
    }
    Ok(sum)
}

/// Reads the process's CPU clock, because `/proc` counts in ticks and an idle agent uses less than
/// one.
fn own_ms(pid: u32) -> anyhow::Result<f64> {
    let pid = pid.try_into()?;
    let mut clock = 0;
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: each call writes one value of its argument's type.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    anyhow::ensure!(is_read, "process {pid} has no CPU clock");
    Ok(time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6)
}

fn children_ms(pid: u32) -> anyhow::Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // `cutime` and `cstime` are fields 16 and 17, and the name is field 2.
    let fields = stat
        .rsplit_once(')')
        .context("no name")?
        .1
        .split_whitespace();
    let ticks: Result<f64, _> = fields.skip(13).take(2).map(str::parse::<f64>).sum();
    // Linux reports a hundred ticks a second.
    Ok(ticks? * 10.0)
}
