//! Tests of the serial port with real VMs. Their boot sectors either echo input or print endlessly.

use futures::StreamExt;
use nube_types::limits::SERIAL_RING_BYTES;

use super::*;
use crate::sandbox::console::ConsoleEnd;

/// Waits for a byte on COM1 and sends it back, for ever.
const ECHO: &[u8] = &[
    0xba, 0xfd, 0x03, 0xec, 0xa8, 0x01, 0x74, 0xf8, 0xba, 0xf8, 0x03, 0xec, 0xee, 0xeb, 0xf1,
];
/// Sends 0 to 255 on COM1, for ever, as fast as it can.
const FLOOD: &[u8] = &[0xba, 0xf8, 0x03, 0xee, 0xfe, 0xc0, 0xeb, 0xfb];
/// The same, but waits for the port before each byte, as a driver does.
const COUNT: &[u8] = &[
    0xba, 0xfd, 0x03, 0xec, 0xa8, 0x20, 0x74, 0xf8, 0xba, 0xf8, 0x03, 0x88, 0xd8, 0xee, 0x43, 0xeb,
    0xef,
];

fn boot_sector(directory: &Path, program: &[u8]) -> (ImageSpec, ImageFiles) {
    let (image, files) = empty_image(directory);
    let mut disk = vec![0; 1 << 20];
    disk[..program.len()].copy_from_slice(program);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    std::fs::write(&files.disk, disk).expect("disk");
    (image, files)
}

/// Types repeatedly until the output contains a text, because a booting guest drops input.
async fn type_until(console: &mut Console, keys: &str, expected: &str) -> String {
    let mut heard = String::new();
    let talking = async {
        loop {
            console
                .input
                .send(Bytes::copy_from_slice(keys.as_bytes()))
                .await
                .expect("typed");
            let pause = tokio::time::sleep(Duration::from_secs(1));
            tokio::pin!(pause);
            loop {
                tokio::select! {
                    bytes = console.output.next() => {
                        let bytes = bytes.expect("the console is open");
                        heard += &String::from_utf8_lossy(&bytes);
                    }
                    () = &mut pause => break,
                }
                if heard.contains(expected) {
                    return;
                }
            }
        }
    };
    let conversed = tokio::time::timeout(LIMIT, talking).await;
    conversed.unwrap_or_else(|_| panic!("no {expected:?} in {heard:?}"));
    heard
}

/// Follows until the log ends with a text.
async fn wait_for(log: &mut BoxStream<'static, Bytes>, expected: &str) -> Vec<u8> {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(expected.as_bytes()) {
            read.extend(log.next().await.expect("the log goes on"));
        }
    };
    let done = tokio::time::timeout(LIMIT, reading).await.is_ok();
    assert!(
        done,
        "no {expected:?}: {:?}",
        String::from_utf8_lossy(&read)
    );
    read
}

/// Makes the guest print while no agent is there to log it.
async fn echo_without_an_agent(directory: &Directory, text: &[u8]) {
    use tokio::io::AsyncWriteExt;
    let stream = socket::connect(directory.path(), socket::SERIAL).await;
    let mut stream = stream.expect("connected");
    stream.write_all(text).await.expect("typed");
    let mut echo = vec![0; text.len()];
    stream.read_exact(&mut echo).await.expect("echoed");
    assert_eq!(echo, text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn the_console_and_the_log_outlive_the_agent_without_a_gap() {
    let bench = Bench::new(6);
    let (image, files) = boot_sector(bench.directory.path(), ECHO);
    let spec = spec(1, image);
    let id = spec.instance;
    let driver = bench.driver();
    driver.prepare(&spec, &files).await.expect("prepared");
    let refused = driver.console(id).await.err().expect("it does not run");
    assert!(refused.to_string().contains("does not run"), "{refused}");
    let run = driver.start(id).await.expect("started");

    let mut first = driver.console(id).await.expect("console");
    type_until(&mut first, "ping\n", "ping\n").await;
    let mut second = driver.console(id).await.expect("console");
    assert_eq!(first.ended.await, ConsoleEnd::TakenOver);
    let mut log = driver.follow_log(id, 0).await.expect("log");
    type_until(&mut second, "<taken over>", "<taken over>").await;
    wait_for(&mut log, "<taken over>").await;

    // Output printed without an agent appears in the next agent's log.
    let before = driver.serial_log(id, 1 << 20).await.expect("log");
    drop((driver, second, log));
    let directory = Directory::for_instance(&bench.config.instances_dir, id);
    echo_without_an_agent(&directory, b"<nobody is there>").await;
    let driver = bench.driver();
    let (found, _) = driver.recover().await.expect("recovered");
    assert_eq!(found, vec![Recovered::Running(Box::new(spec), run)]);
    let mut log = driver.follow_log(id, 1 << 20).await.expect("log");
    let mut console = driver.console(id).await.expect("console");
    type_until(&mut console, "<back>", "<back>").await;
    let after = wait_for(&mut log, "<back>").await;
    let between = after.strip_prefix(before.as_slice()).expect("all is kept");
    let between = String::from_utf8_lossy(between);
    assert!(between.ends_with("<nobody is there><back>"), "{between:?}");
    assert!(!between.contains("cloud-agent"), "{between:?}");

    driver.power_cut(id).await.expect("cut");
    assert_eq!(console.ended.await, ConsoleEnd::Stopped);
    driver.start(id).await.expect("started again");
    let mut console = driver.console(id).await.expect("console");
    type_until(&mut console, "<again>", "<again>").await;
    // A follower from the previous run sees the new one.
    wait_for(&mut log, "<again>").await;
    driver.remove(id).await.expect("removed");
    assert!(matches!(
        console.ended.await,
        ConsoleEnd::Stopped | ConsoleEnd::Removed
    ));
    assert_eq!(log.next().await, None);
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "tests/run"]
async fn a_stalled_agent_logs_each_byte_once() {
    let bench = Bench::new(16);
    let (image, files) = boot_sector(bench.directory.path(), COUNT);
    let spec = spec(1, image);
    let driver = bench.driver();
    driver.prepare(&spec, &files).await.expect("prepared");
    driver.start(spec.instance).await.expect("started");
    let mut log = driver.follow_log(spec.instance, 0).await.expect("log");
    let mut read = Vec::new();
    let reading = async {
        // Past a rewind of the buffer.
        while read.len() < 80_000 {
            read.extend(log.next().await.expect("it goes on"));
            // Blocks the runtime's only thread, so that the socket fills.
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    tokio::time::timeout(LIMIT, reading).await.expect("read");
    driver.remove(spec.instance).await.expect("removed");
    let after_firmware = read.windows(2).skip_while(|pair| pair[0] != 0xff);
    let steps: Vec<_> = after_firmware
        .map(|pair| pair[1].wrapping_sub(pair[0]))
        .collect();
    assert!(steps.len() > 70_000, "{}", steps.len());
    assert_eq!(steps.iter().filter(|step| **step != 1).count(), 0);
}

/// Memory allocated to the VM's serial buffer.
fn kept_bytes(run: &Run) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(format!("/proc/{}/fd", run.pid)).expect("descriptors");
    let paths = entries.map(|entry| entry.expect("entry").path());
    let is_log = |path: &PathBuf| {
        std::fs::read_link(path).is_ok_and(|to| to.to_string_lossy().contains("nube-serial"))
    };
    let path = paths.into_iter().find(is_log).expect("a log");
    std::fs::metadata(path).expect("metadata").blocks() * 512
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "CI"]
async fn a_flood_stays_small_with_and_without_an_agent() {
    let bench = Bench::new(7);
    let (image, files) = boot_sector(bench.directory.path(), FLOOD);
    let spec = spec(1, image);
    let id = spec.instance;
    let driver = bench.driver();
    driver.prepare(&spec, &files).await.expect("prepared");
    let run = driver.start(id).await.expect("started");
    // Two clients that do not read must block neither the log nor other clients.
    let _slow_console = driver.console(id).await.expect("console");
    let _slow_log = driver.follow_log(id, 0).await.expect("log");
    let mut log = driver.follow_log(id, 0).await.expect("log");
    let mut read = 0;
    let reading = async {
        while read < SERIAL_RING_BYTES + SERIAL_RING_BYTES / 4 {
            read += log.next().await.expect("it goes on").len() as u64;
            assert!(kept_bytes(&run) <= SERIAL_RING_BYTES + 8192);
        }
    };
    let began = Instant::now();
    tokio::time::timeout(LIMIT, reading).await.expect("read");
    println!("flood: {read} bytes in {:?}", began.elapsed());
    assert!(driver.serial_log(id, u64::MAX).await.expect("log").len() as u64 <= SERIAL_RING_BYTES);

    drop((driver, log));
    let full = async {
        while kept_bytes(&run) < SERIAL_RING_BYTES {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LIMIT, full).await.expect("full");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(kept_bytes(&run) <= SERIAL_RING_BYTES + 8192);
    let driver = bench.driver();
    driver.recover().await.expect("recovered");
    let mut log = driver.follow_log(id, SERIAL_RING_BYTES).await.expect("log");
    let said = async {
        let mut seen = Vec::new();
        let note = b"cloud-agent was away for too long";
        while !seen.windows(note.len()).any(|part| part == note) {
            seen.extend(log.next().await.expect("it goes on"));
        }
    };
    tokio::time::timeout(LIMIT, said)
        .await
        .expect("the log marks the gap");
    driver.remove(id).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

/// In the micro image, pressing Enter opens a root shell.
pub async fn a_root_shell_answers(driver: &LocalDriver, instance: InstanceId) {
    let mut console = driver.console(instance).await.expect("console");
    let heard = type_until(&mut console, "\necho $((6*7))-$(id -u)\n", "42-0").await;
    println!("on the console: {heard:?}");
    type_until(&mut console, "exit\n", "press Enter").await;
}
