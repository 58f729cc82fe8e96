//! Builds the OCI configuration, which defines all of a container's confinement.
//!
//! Root in a container is an unprivileged user on the host. It has `no_new_privs`, a few
//! capabilities over its own namespaces, no way to create new ones, and only the standard devices.
//! The shim's cgroup limits memory, CPU and tasks.

use std::{fs, io};

use nube_types::net::RESOLVER;
use serde_json::{Value, json};

use super::application::Program;
use super::namespaces::UIDS;
use super::root::{ROOT, TOP, VIEW};
use super::{Order, seccomp, view};

/// What a system needs to run its own users and services. `CAP_NET_ADMIN` and `CAP_SYS_ADMIN` are
/// left out, because most kernel exploits need them. `CAP_SYS_BOOT` affects only the container.
const CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_BOOT",
    "CAP_SYS_CHROOT",
];

/// What a container gets besides, if the operator lets it configure its network. FRR does not start
/// without `CAP_SYS_ADMIN`. The seccomp filter still refuses mounts, namespaces and BPF.
const NETWORK_CAPABILITIES: [&str; 3] = ["CAP_NET_ADMIN", "CAP_NET_BROADCAST", "CAP_SYS_ADMIN"];

/// Paths that reveal or affect the host.
const MASKED: [&str; 14] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/dmi",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
    "/sys/kernel",
];
const SYSCTLS: &str = "/proc/sys";
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    SYSCTLS,
    "/proc/sysrq-trigger",
];

/// Files that the shim writes below [`TOP`], and their paths in the container.
pub const FILES: [(&str, &str); 5] = [
    ("seed", "/run/nube/seed"),
    // The host's would be the same after each start, and in all of its containers.
    ("boot-id", "/proc/sys/kernel/random/boot_id"),
    ("hostname", "/etc/hostname"),
    ("hosts", "/etc/hosts"),
    ("resolv.conf", "/etc/resolv.conf"),
];

/// The text of one of [`FILES`].
pub fn text(order: &Order, name: &str) -> io::Result<String> {
    let hostname = &order.hostname;
    Ok(match (name, &order.domain) {
        // Each read gives a new one.
        ("boot-id", _) => fs::read_to_string("/proc/sys/kernel/random/uuid")?,
        ("hostname", _) => format!("{hostname}\n"),
        ("hosts", _) => format!("127.0.0.1 localhost\n::1 localhost\n127.0.1.1 {hostname}\n"),
        (_, Some(domain)) => format!("search {domain}\nnameserver {RESOLVER}\n"),
        (_, None) => String::new(),
    })
}

/// What the container's first process is.
#[derive(Debug, Clone, Copy)]
pub enum First<'a> {
    /// The program of an application image.
    Program(&'a Program),
    /// A system image's init.
    Init,
    /// systemd, which needs additional mounts.
    Systemd,
}

/// `config.json` of the runtime's bundle.
pub fn config(order: &Order, first: First<'_>) -> io::Result<Value> {
    let mut config = system_config(order);
    if order.is_network_admin {
        open_network(&mut config)?;
    }
    match first {
        First::Program(program) => {
            program.describe(&mut config["process"])?;
            // As under Docker, `/run` is the image's: databases expect their directory in it.
            if let Some(mounts) = config["mounts"].as_array_mut() {
                mounts.retain(|mount| !mount["destination"].as_str().is_some_and(is_below_run));
            }
        }
        First::Init => {}
        First::Systemd => {
            let mounts = config["mounts"].as_array_mut();
            if let Some(mounts) = mounts {
                mounts.extend(for_systemd());
            }
        }
    }
    Ok(config)
}

/// Adds the capabilities for the container's network, and makes only its network sysctls writable.
fn open_network(config: &mut Value) -> io::Result<()> {
    let capabilities = [&CAPABILITIES[..], &NETWORK_CAPABILITIES].concat();
    for set in ["bounding", "effective", "permitted"] {
        config["process"]["capabilities"][set] = json!(capabilities);
    }
    let others = READ_ONLY.into_iter().filter(|path| *path != SYSCTLS);
    let mut read_only = Vec::from_iter(others.map(std::path::PathBuf::from));
    for entry in fs::read_dir(SYSCTLS)? {
        let path = entry?.path();
        read_only.extend((!path.ends_with("net")).then_some(path));
    }
    config["linux"]["readonlyPaths"] = json!(read_only);
    Ok(())
}

fn is_below_run(path: &str) -> bool {
    std::path::Path::new(path).starts_with("/run")
}

/// Mounts that systemd requires but cannot create in a container.
fn for_systemd() -> [Value; 2] {
    [
        mount(
            "/run/lock",
            "tmpfs",
            "nosuid,noexec,nodev,mode=1777,size=5m",
        ),
        // The cgroup namespace shows the container only its own subtree (`subtree`).
        mount("/sys/fs/cgroup", "cgroup2", "nosuid,noexec,nodev"),
    ]
}

/// Returns the configuration for a system image. `config` adapts it to other first processes.
fn system_config(order: &Order) -> Value {
    let create = |kind: &str| json!({ "type": kind });
    let join = |kind: &str, number: i32| json!({ "type": kind, "path": format!("/proc/self/fd/{number}") });
    let id_map = json!([{ "containerID": 0, "hostID": order.first_uid, "size": UIDS }]);
    json!({
        "ociVersion": "1.0.0",
        "hostname": order.hostname,
        "root": { "path": ROOT },
        "mounts": mounts(),
        "process": {
            "terminal": true,
            "user": { "uid": 0, "gid": 0 },
            "args": ["/sbin/init"],
            "cwd": "/",
            "env": [
                "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "TERM=linux",
                "container=nube",
                format!("container_uuid={}", order.machine_uuid),
            ],
            "capabilities": {
                "bounding": CAPABILITIES,
                "effective": CAPABILITIES,
                "permitted": CAPABILITIES,
            },
            "noNewPrivileges": true,
        },
        "linux": {
            "namespaces": [
                create("pid"), create("ipc"), create("uts"), create("mount"), create("cgroup"),
                join("user", order.files.user), join("network", order.files.network),
            ],
            "uidMappings": id_map,
            "gidMappings": id_map,
            "seccomp": seccomp::filter(),
            "maskedPaths": MASKED,
            "readonlyPaths": READ_ONLY,
        },
    })
}

fn mount(to: &str, kind: &str, options: &str) -> Value {
    let options: Vec<&str> = options.split(',').collect();
    json!({ "destination": to, "type": kind, "source": kind, "options": options })
}

fn mounts() -> Vec<Value> {
    let mut mounts = vec![
        mount("/proc", "proc", "nosuid,noexec,nodev"),
        mount("/dev", "tmpfs", "nosuid,noexec,mode=755,size=64k"),
        mount(
            "/dev/pts",
            "devpts",
            "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5",
        ),
        mount("/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777"),
        mount("/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
        mount("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
        mount("/run", "tmpfs", "nosuid,nodev,mode=755"),
    ];
    let bind = |from: &str, name: &str, to: &str, access: &str| {
        json!({
            "destination": to, "type": "bind", "source": format!("{from}/{name}"),
            "options": ["bind", access, "nosuid", "noexec", "nodev"],
        })
    };
    mounts.extend(FILES.map(|(name, to)| bind(TOP, name, to, "rw")));
    mounts.extend(view::FILES.map(|(name, to)| bind(VIEW, name, to, "ro")));
    mounts
}

#[cfg(test)]
mod test {
    use super::super::Descriptors;
    use super::*;
    use crate::host::cgroup::Cgroups;

    #[test]
    fn a_container_s_confinement_is_whole() {
        let order = Order {
            volumes: Vec::new(),
            files: Descriptors {
                base: 10,
                disk: 11,
                user: 12,
                network: 13,
                is_connected: 17,
                control: 14,
                serial: 15,
                serial_log: 16,
            },
            first_uid: 300_000_000,
            hostname: "web".to_owned(),
            machine_uuid: "00000000-0000-8000-8000-000000000001".to_owned(),
            domain: Some("default.internal".to_owned()),
            seed: Vec::new(),
            share: view::Share {
                vcpus: 1,
                memory_mib: 128,
            },
            gauges: Cgroups::detect("test")
                .expect("read")
                .gauges("none")
                .expect("this host has cgroups"),
            cgroup: None,
            is_network_admin: false,
        };
        let config = config(&order, First::Systemd).expect("a system");
        // A runtime would ignore a misspelled key.
        let spec: oci_spec::runtime::Spec = serde_json::from_value(config.clone()).expect("valid");
        let mut known = json!(spec);
        for set in ["bounding", "effective", "permitted"] {
            let names = known["process"]["capabilities"][set].as_array_mut();
            names.expect("a list").sort_by_key(Value::to_string);
        }
        assert_eq!(known, config);
        assert_eq!(config["process"]["noNewPrivileges"], true);
        assert_eq!(config["linux"]["uidMappings"][0]["hostID"], 300_000_000);
        let kinds: Vec<&str> = config["linux"]["namespaces"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|space| space["type"].as_str())
            .collect();
        for kind in ["pid", "ipc", "uts", "mount", "cgroup", "user", "network"] {
            assert!(kinds.contains(&kind), "{kind} is the host's");
        }
        let is_open = |config: &Value| {
            config["process"]["capabilities"]
                .to_string()
                .contains("NET_ADMIN")
        };
        let order = Order {
            is_network_admin: true,
            ..order
        };
        let open = super::config(&order, First::Systemd).expect("a system");
        assert!(is_open(&open) && !is_open(&config));
        let read_only = open["linux"]["readonlyPaths"].to_string();
        assert!(read_only.contains("/proc/sys/kernel") && !read_only.contains("/proc/sys/net"));

        let text = text(&order, "resolv.conf").expect("a text");
        assert_eq!(
            text,
            "search default.internal\nnameserver 169.254.169.253\n"
        );
    }
}
