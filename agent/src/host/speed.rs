//! Measures this host for `doctor --prove`, and gathers what can explain why a guest is slower.

use std::path::Path;
use std::sync::Mutex;
use std::{fs, io};

use nube_os::speed::{SCRIPT, mib_per_s};
use nube_proto::v1::NodeSpeed;

use super::{lock, tool};

/// The magic numbers of Btrfs and ZFS.
const COPY_ON_WRITE: [i64; 2] = [0x9123_683e, 0x2fc1_2fc1];

/// Two measurements would share their files, and slow each other.
static MEASURING: Mutex<()> = Mutex::new(());

pub fn measure(data_dir: &Path) -> io::Result<NodeSpeed> {
    let _turn = lock(&MEASURING);
    let load_average = fs::read_to_string("/proc/loadavg")?;
    let load = load_average
        .split(' ')
        .next()
        .and_then(|text| text.parse().ok());
    let cores = std::thread::available_parallelism()?.get();

    // Its name is fixed, so the next measurement removes what a crash has left.
    let directory = data_dir.join("speed");
    fs::create_dir_all(&directory)?;
    let output = tool::run("/bin/sh", &["-s", &directory.to_string_lossy()], SCRIPT)?;
    fs::remove_dir(&directory)?;
    let speed = |name| {
        mib_per_s(&output, name).ok_or_else(|| io::Error::other(format!("no result for `{name}`")))
    };
    Ok(NodeSpeed {
        cpu_mib_per_s: speed("cpu")?,
        disk_mib_per_s: speed("disk")?,
        network_mib_per_s: 0.0,
        is_virtual: fs::read_to_string("/proc/cpuinfo")?.contains(" hypervisor"),
        load_per_core: load.unwrap_or(0.0) / cores as f64,
        copies_on_write: COPY_ON_WRITE.contains(&rustix::fs::statfs(data_dir)?.f_type),
        lacks_kernel_wireguard: !fs::exists("/sys/module/wireguard")?,
    })
}
