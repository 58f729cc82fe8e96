//! Measures a block device with direct I/O.
//!
//! `blocks DEVICE read|write BYTES DEPTH` prints the requests per second, over 2 s, with `DEPTH`
//! requests at a time.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The flag's value on x86-64. This program is built without the `libc` crate.
const O_DIRECT: i32 = 0o40000;
const ALIGNMENT: usize = 4096;
/// The part of the device that is used.
const SPAN: u64 = 64 << 20;
const WINDOW: Duration = Duration::from_secs(2);

fn main() -> std::io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [device, mode, bytes, depth] = args.as_slice() else {
        panic!("usage: blocks DEVICE read|write BYTES DEPTH");
    };
    let bytes: usize = bytes.parse().expect("bytes");
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(O_DIRECT)
        .open(device)?;
    let begun = Instant::now();
    let count = AtomicU64::new(0);
    let work = || {
        let mut space = vec![0x5a_u8; bytes + ALIGNMENT];
        let start = space.as_ptr().align_offset(ALIGNMENT);
        let block = &mut space[start..start + bytes];
        while begun.elapsed() < WINDOW {
            // An odd stride visits every block, in an order that defeats read-ahead.
            let offset = count.fetch_add(1, Ordering::Relaxed) * 7919 * bytes as u64 % SPAN;
            let done = match mode.as_str() {
                "write" => file.write_all_at(block, offset),
                _ => file.read_exact_at(block, offset),
            };
            done.expect("a request");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..depth.parse().expect("depth") {
            scope.spawn(work);
        }
    });
    file.sync_data()?;
    let seconds = begun.elapsed().as_secs_f64();
    println!("{}", count.into_inner() as f64 / seconds);
    Ok(())
}
