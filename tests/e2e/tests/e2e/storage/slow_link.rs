//! Images cross a slow link in both directions without breaking the agent's session.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, isolated, shell};

/// An HTTP/2 window of 4 MiB takes longer at this rate than a session waits for a ping.
const BYTES_PER_SECOND: u32 = 256 << 10;
const IMAGE_BYTES: usize = 6 << 20;

/// One direction of the link, shared by all connections. Counts the bytes that have crossed.
type Direction = Arc<Mutex<usize>>;

/// Reads at once and writes slowly, like a router with a large buffer.
fn relay(mut from: TcpStream, mut to: TcpStream, direction: Direction) {
    let (queue, queued) = mpsc::channel::<Vec<u8>>();
    std::thread::spawn(move || {
        let mut buffer = [0; 8_192];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if queue.send(buffer[..length].to_vec()).is_err() {
                break;
            }
        }
    });
    std::thread::spawn(move || {
        for chunk in queued {
            let mut crossed = direction.lock().expect("no panic");
            std::thread::sleep(Duration::from_secs(chunk.len() as u64) / BYTES_PER_SECOND);
            *crossed += chunk.len();
            drop(crossed);
            to.write_all(&chunk)?;
            // Lets another connection take the link.
            std::thread::sleep(Duration::from_millis(1));
        }
        to.shutdown(Shutdown::Write)
    });
}

/// Sends the agent's next connections through a slow proxy. Returns up and down.
fn throttle(cloud: &Cloud) -> anyhow::Result<[Direction; 2]> {
    let proxy = TcpListener::bind("0.0.0.0:0")?;
    let port = cloud.base_port();
    shell(&format!(
        "nft 'add table ip slow
              add chain ip slow arriving {{ type nat hook prerouting priority -100; }}
              add rule ip slow arriving tcp dport {port} dnat to :{}'",
        proxy.local_addr()?.port()
    ))?;
    let directions = [Direction::default(), Direction::default()];
    let [up, down] = directions.clone();
    std::thread::spawn(move || -> std::io::Result<()> {
        loop {
            let (agent, _) = proxy.accept()?;
            let controller = TcpStream::connect(("127.0.0.1", port))?;
            relay(agent.try_clone()?, controller.try_clone()?, up.clone());
            relay(controller, agent, down.clone());
        }
    });
    Ok(directions)
}

#[test]
#[ignore = "suite storage"]
fn an_image_and_its_copy_cross_a_slow_link_in_one_session() -> anyhow::Result<()> {
    isolated(|_| {
        let cloud = Cloud::up_bare(Size {
            controllers: 1,
            nodes: 1,
        })?;
        let file = cloud.scratch().join("noise.raw");
        let file = file.to_str().context("a UTF-8 path")?;
        // An empty first sector keeps the firmware from running the noise.
        shell(&format!(
            "(head -c 512 /dev/zero; head -c {IMAGE_BYTES} /dev/urandom) > {file}"
        ))?;
        let import = ["image", "import", file, "--name", "noise", "--user", "root"];
        cloud.ctl(&[&import[..], &["--format", "raw", "--firmware", "bios"]].concat())?;
        cloud.ctl(&["ssh-key", "generate", "me"])?;
        let [up, down] = throttle(&cloud)?;
        cloud.process("node-1")?.kill()?;
        cloud.start()?;

        cloud.ctl(&["launch", "noise", "--name", "far", "--wait", "running"])?;
        assert!(*down.lock().expect("no panic") >= IMAGE_BYTES);
        let log = || std::fs::read_to_string(cloud.dir().join("node-1/log"));
        // A snapshot would send only what the guest has changed.
        let copy = cloud.ctl(&["image", "create", "copy", "--from", "far"]);
        copy.with_context(|| log().unwrap_or_default())?;
        assert!(*up.lock().expect("no panic") >= IMAGE_BYTES);
        let log = log()?;
        let (_, since) = log.rsplit_once("agent starts").context("a start")?;
        assert!(!since.contains("no session"), "{since}");
        Ok(())
    })
}
