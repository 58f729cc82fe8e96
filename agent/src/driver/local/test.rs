//! Tests with real VMs, which need root and QEMU. Each test creates its own emulated host, and
//! checks for leftovers at the end.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nube_os::user_ids::VM_IDS;
use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use tokio::io::AsyncReadExt;

use super::*;
use crate::driver::clean;
use crate::guest::{DirectBoot, DiskFormat, ImageSpec, PortSpec};
use crate::host::accelerator::Accelerator;
use crate::host::{namespace, uid};
use crate::network::scratch::Scratch;
use crate::network::tenant;
use crate::runtime::qemu::boot_snapshot::CGROUP as BUILDER;
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::watch::GuestExit;
use crate::sandbox::{Fence, socket};

mod arrival;
mod boot_snapshot;
mod console;
mod copy;
mod lease;
mod refusal;

const QEMU: &str = "/usr/bin/qemu-system-x86_64";
/// Driver settings for an emulated host, which is cleaned up on drop.
struct Bench {
    directory: tempfile::TempDir,
    config: Settings,
    _scratch: Scratch,
}

impl Bench {
    fn new(ordinal: u8) -> Self {
        assert!(Path::new(QEMU).exists(), "needs {QEMU}");
        let scratch = Scratch::new(ordinal);
        let directory = tempfile::tempdir().expect("directory");
        let config = Settings {
            emulated_devices: true,
            cpu_model: None,
            ceph: None,
            node: scratch.node,
            instances_dir: directory.path().join("instances"),
            qemu: PathBuf::from(QEMU),
            qemu_version: String::new(),
            accelerator: tokio::sync::watch::channel(Accelerator::Tcg).1,
            uids: uid::Ranges {
                base: scratch.uid_base,
                container_base: None,
            },
            host_namespace: Some(scratch.host.namespace.clone()),
            closed: Vec::new(),
            fence: None,
        };
        Self {
            directory,
            config,
            _scratch: scratch,
        }
    }

    fn driver(&self) -> LocalDriver {
        LocalDriver::open(self.config.clone()).expect("driver")
    }

    fn target(&self) -> clean::Target {
        clean::Target {
            node: self.config.node,
            instances_dir: self.config.instances_dir.clone(),
            host_namespace: self.config.host_namespace.clone(),
        }
    }

    /// Lists the resources that instances have left on the host.
    async fn leftovers(&self) -> Vec<String> {
        let cgroups = Cgroups::detect(self.config.node.hex()).expect("cgroups");
        // The snapshot builder outlives the guest that started it.
        let is_building = || cgroups.list().iter().any(|name| name == BUILDER);
        let began = Instant::now();
        while is_building() && began.elapsed() < LIMIT {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let mut found = Vec::new();
        let uids = self.config.uids.base..self.config.uids.base + VM_IDS;
        let processes = process::by_uid(&uids).expect("processes");
        found.extend(processes.into_iter().map(|entry| format!("{entry:?}")));
        let prefix = tenant::namespace_prefix(self.config.node);
        found.extend(namespace::list(&prefix).expect("namespaces"));
        found.extend(cgroups.list());
        let entries = std::fs::read_dir(&self.config.instances_dir).expect("directory");
        found.extend(entries.map(|entry| format!("{:?}", entry.expect("entry").path())));
        let host = namespace::Namespace::named_or_own(self.config.host_namespace.as_deref());
        let links = host
            .run_async(|| async { crate::host::link::Links::open()?.names().await })
            .await
            .expect("links");
        found.extend(links.into_values().filter(|name| name.starts_with("nl-")));
        found
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        let target = self.target();
        let cleaning = std::thread::spawn(move || {
            namespace::block_on(async { clean::clean(&target).await.map(|_| ()) })
        });
        if let Ok(Err(error)) = cleaning.join() {
            println!("clean: {error}");
        }
    }
}

fn spec(number: u8, image: ImageSpec) -> GuestSpec {
    GuestSpec {
        root_volume: None,
        instance: InstanceId(0x1000 + u64::from(number)),
        epoch: PlacementEpoch(1),
        hostname: format!("guest-{number}"),
        vcpus: 1,
        memory_mib: 128,
        disk_mib: 128,
        image,
        port: PortSpec {
            is_eth0: false,
            network: NetworkId(9),
            network_number: 9,
            address: Ipv4Addr::new(10, 0, 0, 10 + number),
            prefix_length: 16,
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            mac: [0x02, 0, 0, 0, 0, 10 + number],
            mtu: 1400,
            address_v6: None,
            network_name: String::new(),
            is_confined: false,
        },
        authorized_keys: vec!["ssh-ed25519 AAAA,file=/etc/shadow".to_owned()],
        user_data: Vec::new(),
        ssh_host_private_key: "-----BEGIN OPENSSH PRIVATE KEY-----\n".to_owned(),
        leased: false,
        lease_extension_ms: 0,
        backup_index: None,
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
        project: None,
        disk_limits: None,
        without_nesting: false,
        login: crate::guest::keys::Login::default(),
        config_drive: false,
        hardware: nube_types::hardware::Hardware::default(),
        uefi_variables: Vec::new(),
        media: None,
        tpm: None,
        windows: None,
        wiring: crate::guest::Wiring::default(),
        pci_devices: Vec::new(),
        saved_memory: None,
    }
}

/// A disk that is not bootable, so the firmware waits.
fn empty_image(directory: &Path) -> (ImageSpec, ImageFiles) {
    let disk = directory.join("empty.raw");
    std::fs::write(&disk, vec![0; 1 << 20]).expect("disk");
    let image = ImageSpec {
        layer: None,
        disk_sha256: "00".repeat(32),
        disk_size_bytes: 1 << 20,
        disk_format: DiskFormat::Raw,
        boot: None,
        seed_volume: false,
        uefi: false,
    };
    (
        image,
        ImageFiles {
            layer: None,
            disk,
            boot: None,
        },
    )
}

fn micro_image() -> (ImageSpec, ImageFiles) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/images/micro");
    let text = std::fs::read(directory.join("image.json"));
    let text = text.expect("needs the image from `cargo xtask image micro`");
    let directory = directory.canonicalize().expect("directory");
    let json: serde_json::Value = serde_json::from_slice(&text).expect("json");
    let digest = |part: &str| json[part]["sha256"].as_str().expect("digest").to_owned();
    let bytes = |part: &str| json[part]["size_bytes"].as_u64().expect("size");
    let file = |part: &str| directory.join(json[part]["file"].as_str().expect("file"));
    let image = ImageSpec {
        layer: None,
        disk_sha256: digest("disk"),
        disk_size_bytes: bytes("disk"),
        disk_format: DiskFormat::Qcow2,
        boot: Some(DirectBoot {
            kernel_sha256: digest("kernel"),
            kernel_size_bytes: bytes("kernel"),
            initrd_sha256: digest("initrd"),
            initrd_size_bytes: bytes("initrd"),
            cmdline: json["cmdline"].as_str().expect("cmdline").to_owned(),
        }),
        seed_volume: false,
        uefi: false,
    };
    let files = ImageFiles {
        layer: None,
        disk: file("disk"),
        boot: Some((file("kernel"), file("initrd"))),
    };
    (image, files)
}

/// Only ends a test that hangs. On a slow, busy host, an emulated boot takes more than a minute.
const LIMIT: Duration = Duration::from_secs(300);

async fn next_end(ends: &mut mpsc::Receiver<GuestEnded>) -> GuestEnded {
    tokio::time::timeout(LIMIT, ends.recv())
        .await
        .expect("in time")
        .expect("an end")
}

async fn banner(driver: &LocalDriver, instance: InstanceId) -> String {
    let began = Instant::now();
    loop {
        if let Ok(mut stream) = driver.connect(instance, 22).await {
            let mut bytes = [0; 64];
            let reading = tokio::time::timeout(Duration::from_secs(10), stream.read(&mut bytes));
            if let Ok(Ok(count @ 1..)) = reading.await {
                return String::from_utf8_lossy(&bytes[..count]).into_owned();
            }
        }
        if began.elapsed() > LIMIT {
            let log = driver.serial_log(instance, 4000).await.expect("log");
            panic!("no banner; serial log: {}", String::from_utf8_lossy(&log));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_vm_outlives_its_agent_and_leaves_nothing() {
    let bench = Bench::new(1);
    let (image, files) = empty_image(bench.directory.path());
    let spec = spec(1, image);
    let driver = bench.driver();
    let mut ends = driver.ended();
    assert_eq!(driver.recover().await.expect("recovered"), (vec![], vec![]));
    assert!(matches!(
        driver.start(spec.instance).await,
        Err(DriverError::Absent(_))
    ));
    for _ in 0..2 {
        let began = Instant::now();
        driver.prepare(&spec, &files).await.expect("prepared");
        println!("prepare: {:?}", began.elapsed());
    }
    let began = Instant::now();
    let run = driver.start(spec.instance).await.expect("started");
    println!("start to QMP: {:?}", began.elapsed());
    assert_eq!(driver.start(spec.instance).await.expect("again"), run);
    check_confinement(&run);
    check_jail(&run);

    // The VM survives the agent, and the next agent adopts it.
    drop(driver);
    drop(ends);
    let driver = bench.driver();
    ends = driver.ended();
    let (found, unexplained) = driver.recover().await.expect("recovered");
    assert_eq!(unexplained, Vec::<String>::new());
    let expected = Recovered::Running(Box::new(spec.clone()), run.clone());
    assert_eq!(found, vec![expected]);

    driver.power_cut(spec.instance).await.expect("cut");
    let end = next_end(&mut ends).await;
    assert_eq!(end.run, run);
    assert_eq!(end.exit, GuestExit::Crashed("its power was cut".to_owned()));
    // Its port and disk still exist, so it starts again as a new run.
    let second = driver.start(spec.instance).await.expect("started again");
    assert_ne!(second, run);

    // An external kill is reported as such.
    let pid = rustix::process::Pid::from_raw(second.pid as i32).expect("pid");
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("killed");
    let end = next_end(&mut ends).await;
    let killed = GuestExit::Crashed("the instance's process was killed".to_owned());
    assert_eq!((end.run, end.exit), (second, killed));

    for _ in 0..2 {
        let began = Instant::now();
        driver.remove(spec.instance).await.expect("removed");
        println!("remove: {:?}", began.elapsed());
    }
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

/// QEMU has its own uid and cgroup, no privileges, and is not a child of the agent.
fn check_confinement(run: &Run) {
    let process = PathBuf::from(format!("/proc/{}", run.pid));
    let status = std::fs::read_to_string(process.join("status")).expect("status");
    let field = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name));
        line.unwrap_or_else(|| panic!("no {name}")).to_owned()
    };
    assert!(field("CapEff").ends_with("0000000000000000"));
    assert!(field("CapPrm").ends_with("0000000000000000"));
    assert_eq!(field("NoNewPrivs"), "NoNewPrivs:\t1");
    assert_eq!(field("Seccomp:"), "Seccomp:\t2");
    assert_eq!(field("Groups:").trim_end(), "Groups:");
    assert!(!field("Uid:").contains("\t0"));
    assert_ne!(field("PPid:"), format!("PPid:\t{}", std::process::id()));
    let cgroup = std::fs::read_to_string(process.join("cgroup")).expect("cgroup");
    assert!(cgroup.contains("/nube/"), "{cgroup}");
    let line = std::fs::read(process.join("cmdline")).expect("cmdline");
    let line = String::from_utf8_lossy(&line);
    assert!(
        !line.contains("shadow") && !line.contains("guest-1"),
        "{line}"
    );
}

/// QEMU has its own namespaces. `tests/e2e` checks them from inside.
fn check_jail(run: &Run) {
    let process = PathBuf::from(format!("/proc/{}", run.pid));
    for kind in ["cgroup", "ipc", "mnt", "net", "pid", "uts"] {
        let of = |process: &Path| std::fs::read_link(process.join("ns").join(kind)).expect("one");
        assert_ne!(of(&process), of("/proc/self".as_ref()), "{kind}");
    }
    let root = std::fs::read_dir(process.join("root")).expect("its root");
    let mut seen: Vec<_> = root
        .map(|entry| entry.expect("entry").file_name())
        .collect();
    seen.sort();
    assert_eq!(seen, ["dev", "lib", "lib64", "proc", "usr"]);
    // The kernel may create tunnel devices in every namespace. None may carry traffic.
    let links = std::fs::read_to_string(process.join("net/dev")).expect("links");
    let carried = links
        .lines()
        .skip(2)
        .flat_map(|line| line.split_whitespace().skip(1));
    assert!(
        carried.clone().count() > 0 && carried.clone().all(|count| count == "0"),
        "{links}"
    );
}

#[test]
fn a_version_1_disk_serves_both_releases_until_the_placement_changes() {
    let home = tempfile::tempdir().expect("a directory");
    let (image, files) = empty_image(home.path());
    let mut spec = spec(1, image);
    let directory = Directory::for_instance(home.path(), spec.instance);
    let record = Record::new(7, &spec, &files);
    let (path, old_disk) = (
        directory.path().join("record.json"),
        directory.path().join("root.qcow2"),
    );
    let text = serde_json::to_string(&record).expect("JSON");
    std::fs::create_dir(directory.path()).expect("directory");
    std::fs::write(&path, text.replace(r#""version":2"#, r#""version":1"#)).expect("record");
    std::fs::write(&old_disk, "tenant data").expect("disk");
    let prepare = |spec: &GuestSpec| {
        directory
            .write(&Record::new(7, spec, &files))
            .expect("written");
        directory.remove_disks_before(spec.epoch).expect("removed");
        let text = std::fs::read_to_string(&path).expect("record");
        (text.starts_with(r#"{"version":1"#), old_disk.exists())
    };

    assert_eq!(directory.read().expect("read"), Some(record));
    assert_eq!(prepare(&spec), (true, true));
    let disk = std::fs::read_to_string(directory.overlay(spec.epoch));
    assert_eq!(disk.expect("linked"), "tenant data");

    spec.epoch.0 += 1;
    assert_eq!(prepare(&spec), (false, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_crash_at_any_step_leaves_what_recovery_finds() {
    let bench = Bench::new(2);
    let (image, files) = empty_image(bench.directory.path());
    let spec = spec(1, image);
    let directory = Directory::for_instance(&bench.config.instances_dir, spec.instance);

    // After the directory, before the record: nothing else can exist.
    let driver = bench.driver();
    std::fs::create_dir(directory.path()).expect("directory");
    assert_eq!(driver.recover().await.expect("recovered"), (vec![], vec![]));
    assert!(!directory.path().exists());

    // After the record, before all else.
    let record = Record::new(bench.config.uids.base, &spec, &files);
    directory.write(&record).expect("record");
    let driver = bench.driver();
    let prepared = Recovered::Prepared(Box::new(spec.clone()));
    let (found, unexplained) = driver.recover().await.expect("recovered");
    assert_eq!((found, unexplained), (vec![prepared], vec![]));
    driver.remove(spec.instance).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());

    // After the process started, before that was reported: `start` adopts it.
    driver.prepare(&spec, &files).await.expect("prepared");
    let run = driver.start(spec.instance).await.expect("started");
    drop(driver);
    let driver = bench.driver();
    assert_eq!(driver.start(spec.instance).await.expect("found"), run);

    // During the removal: recovery finishes it.
    drop(driver);
    directory.mark_removing().expect("marked");
    let driver = bench.driver();
    assert_eq!(driver.recover().await.expect("recovered"), (vec![], vec![]));
    assert_eq!(bench.leftovers().await, Vec::<String>::new());

    // A record that cannot be read is reported, and can be removed.
    driver.prepare(&spec, &files).await.expect("prepared");
    driver.start(spec.instance).await.expect("started");
    drop(driver);
    std::fs::write(directory.path().join("record.json"), b"{").expect("spoilt");
    let driver = bench.driver();
    let (found, unexplained) = driver.recover().await.expect("recovered");
    assert!(
        found.is_empty() && unexplained.len() == 2,
        "{unexplained:?}"
    );
    driver.remove(spec.instance).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());

    // Resources without a record are reported and left alone.
    let foreign = namespace::Namespace::named(tenant::namespace_name(bench.config.node, 77));
    foreign.create().expect("created");
    foreign
        .run(|| crate::host::tap::open("tforeign").map(|_| ()))
        .await
        .expect("tap");
    let (_, unexplained) = driver.recover().await.expect("recovered");
    assert_eq!(unexplained.len(), 1, "{unexplained:?}");
    assert!(foreign.exists());
    clean::retire_id(&bench.target()).await.expect("retired");
    assert!(!foreign.exists() && bench.config.instances_dir.exists());
    let removed = clean::clean(&bench.target()).await.expect("cleaned");
    assert_eq!(removed.len(), 1, "{removed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn another_program_with_a_guests_uid_is_neither_adopted_nor_killed() {
    use std::os::unix::process::CommandExt;

    let bench = Bench::new(27);
    let (image, files) = empty_image(bench.directory.path());
    let spec = spec(1, image);
    let mut sleep = tokio::process::Command::new("sleep");
    sleep.as_std_mut().arg("600").uid(bench.config.uids.base);
    let mut other_program = sleep.kill_on_drop(true).spawn().expect("spawned");
    let problem = bench.config.uids.collision().expect("checked");
    assert!(problem.is_some_and(|problem| problem.cause.contains("(sleep)")));

    bench
        .driver()
        .prepare(&spec, &files)
        .await
        .expect("prepared");
    let driver = bench.driver();
    let prepared = Recovered::Prepared(Box::new(spec.clone()));
    let found = driver.recover().await.expect("recovered");
    assert_eq!(found, (vec![prepared], vec![]));
    let guest = driver.start(spec.instance).await.expect("started");
    driver.remove(spec.instance).await.expect("removed");
    clean::clean(&bench.target()).await.expect("cleaned");
    assert!(!process::is_alive(&guest, &guest.host_boot_id));
    assert_eq!(other_program.try_wait().expect("asked"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn concurrent_starts_survive_a_cancelled_one() {
    let bench = Bench::new(5);
    let (image, files) = empty_image(bench.directory.path());
    let specs: Vec<GuestSpec> = (1..5)
        .map(|number| {
            let mut spec = spec(number, image.clone());
            spec.port.network_number = u32::from(number % 2);
            spec
        })
        .collect();
    let driver = bench.driver();
    let lives = specs.iter().map(|spec| async {
        driver.prepare(spec, &files).await.expect("prepared");
        if spec.instance == specs[0].instance {
            // Cancel the start at an arbitrary point.
            let brief = Duration::from_millis(25);
            let _ = tokio::time::timeout(brief, driver.start(spec.instance)).await;
        }
        driver.start(spec.instance).await.expect("started")
    });
    let runs = futures::future::join_all(lives).await;
    drop(driver);
    let driver = bench.driver();
    let (found, unexplained) = driver.recover().await.expect("recovered");
    assert_eq!(unexplained, Vec::<String>::new());
    let expected = specs.iter().zip(&runs);
    let expected: Vec<Recovered> = expected
        .map(|(spec, run)| Recovered::Running(Box::new(spec.clone()), run.clone()))
        .collect();
    assert_eq!(found, expected);
    let uids = bench.config.uids.base..bench.config.uids.base + VM_IDS;
    let processes = process::by_uid(&uids).expect("processes");
    assert_eq!(processes.len(), specs.len(), "{processes:?}");
    assert!(
        processes.values().all(|pids| pids.len() == 1),
        "{processes:?}"
    );
    let removals = specs.iter().map(|spec| driver.remove(spec.instance));
    for removed in futures::future::join_all(removals).await {
        removed.expect("removed");
    }
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_failed_start_reports_the_cause_and_leaves_nothing() {
    let bench = Bench::new(3);
    let (image, files) = empty_image(bench.directory.path());
    let mut spec = spec(1, image);
    // More than the machine type supports.
    spec.vcpus = 10_000;
    let driver = bench.driver();
    let mut ends = driver.ended();
    driver.prepare(&spec, &files).await.expect("prepared");
    let error = driver.start(spec.instance).await.expect_err("too many");
    assert!(error.to_string().starts_with("start instance: "), "{error}");
    assert!(error.to_string().contains("CPU"), "{error}");
    assert!(ends.try_recv().is_err(), "a failed start reports no exit");
    driver.remove(spec.instance).await.expect("removed");
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}

/// A fresh key pair: the private file, and the public line without a comment.
fn key_pair(directory: &Path, name: &str) -> (PathBuf, String) {
    let private = directory.join(name);
    let made = Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"])
        .arg(&private)
        .status()
        .expect("ssh-keygen runs");
    assert!(made.success());
    let public = std::fs::read_to_string(private.with_extension("pub")).expect("public key");
    (private, public.trim().to_owned())
}

/// Runs a command in the guest, trusting only the key that was put there.
async fn ssh(bench: &Bench, spec: &GuestSpec, user: &Path, host: &str, command: &str) -> String {
    let known = bench.directory.path().join("known_hosts");
    let address = spec.port.address;
    std::fs::write(&known, format!("{address} {host}\n")).expect("known hosts");
    let name = tenant::namespace_name(bench.config.node, spec.port.network_number);
    let (user, command) = (user.to_owned(), command.to_owned());
    let output = namespace::Namespace::named(name)
        .run(move || {
            Command::new("ssh")
                .args(["-F", "none", "-o", "BatchMode=yes"])
                .args([
                    "-o",
                    "StrictHostKeyChecking=yes",
                    "-o",
                    "IdentitiesOnly=yes",
                ])
                .arg("-o")
                .arg(format!("UserKnownHostsFile={}", known.display()))
                .arg("-i")
                .arg(&user)
                .arg(format!("root@{address}"))
                .arg(command)
                .output()
        })
        .await
        .expect("ssh runs");
    let complaints = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{complaints}");
    String::from_utf8(output.stdout).expect("utf-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "tests/run"]
async fn a_real_guest_boots_answers_and_powers_off() {
    let (image, files) = micro_image();
    let bench = Bench::new(4);
    let (user, user_public) = key_pair(bench.directory.path(), "user");
    let (host, host_public) = key_pair(bench.directory.path(), "host");
    let mut first = spec(1, image);
    first.authorized_keys = vec![user_public];
    first.ssh_host_private_key = std::fs::read_to_string(host).expect("host key");
    let driver = bench.driver();
    let mut ends = driver.ended();
    let began = Instant::now();
    driver.prepare(&first, &files).await.expect("prepared");
    println!("prepare: {:?}", began.elapsed());
    let began = Instant::now();
    let run = driver.start(first.instance).await.expect("started");
    println!("start to QMP: {:?}", began.elapsed());
    let handshake = banner(&driver, first.instance).await;
    println!("start to banner {handshake:?}: {:?}", began.elapsed());
    assert!(handshake.starts_with("SSH-2.0-"));
    let log = driver
        .serial_log(first.instance, 1 << 20)
        .await
        .expect("log");
    println!("serial log: {} bytes", log.len());
    let text = ssh(
        &bench,
        &first,
        &user,
        &host_public,
        "hostname; df -m / | tail -1",
    )
    .await;
    println!("in the guest: {text}");
    assert!(text.starts_with("guest-1\n"), "{text}");

    drop(driver);
    drop(ends);
    let driver = bench.driver();
    ends = driver.ended();
    let began = Instant::now();
    let (found, unexplained) = driver.recover().await.expect("recovered");
    println!("adopt: {:?}", began.elapsed());
    assert_eq!(unexplained, Vec::<String>::new());
    let expected = Recovered::Running(Box::new(first.clone()), run.clone());
    assert_eq!(found, vec![expected]);
    banner(&driver, first.instance).await;
    console::a_root_shell_answers(&driver, first.instance).await;

    let began = Instant::now();
    driver.power_button(first.instance).await.expect("pressed");
    let end = next_end(&mut ends).await;
    println!("power button to end: {:?}", began.elapsed());
    assert_eq!((end.run, end.exit), (run, GuestExit::PoweredOff));
    let began = Instant::now();
    driver.remove(first.instance).await.expect("removed");
    println!("remove: {:?}", began.elapsed());
    assert_eq!(bench.leftovers().await, Vec::<String>::new());
}
