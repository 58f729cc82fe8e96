//! A folder of Kathará: `lab.conf`, and for each device a `.startup` file and a folder of files.

mod conf;

use std::collections::BTreeMap;

use nube_state::network::segment::wiring::Naming;

use self::conf::Device;
use super::files::Folder;
use super::script::shell_word;
use super::{Description, File, ImageChoice, Machine, Place, Size, add_machine, decode};

pub(super) const CONF: &str = "lab.conf";
/// The start script and the folder of this name are for all devices.
const SHARED: &str = "shared";

/// Kathará makes each device a router that answers every probe.
const SYSCTLS: [&str; 5] = [
    "net.ipv4.ip_forward=1",
    "net.ipv4.icmp_ratelimit=0",
    "net.ipv4.conf.all.rp_filter=0",
    "net.ipv4.conf.default.rp_filter=0",
    "net.ipv4.conf.lo.rp_filter=0",
];
const SYSCTLS_WITH_IPV6: [&str; 3] = [
    "net.ipv6.conf.all.forwarding=1",
    "net.ipv6.conf.all.accept_ra=0",
    "net.ipv6.icmp.ratelimit=0",
];
const SYSCTLS_WITHOUT_IPV6: [&str; 2] = [
    "net.ipv6.conf.default.disable_ipv6=1",
    "net.ipv6.conf.all.disable_ipv6=1",
];

/// These commands make the copied files readable for the daemons, which run as their own users.
const OWNERS: &str = "\
for daemon in frr quagga; do
    [ ! -d /etc/$daemon ] || ! id $daemon >/dev/null 2>&1 || { chown -R $daemon: /etc/$daemon; find /etc/$daemon -type f -exec chmod 640 {} +; }
done
[ ! -d /var/www ] || chmod -R a+rwX /var/www
";

pub(super) fn parse(folder: &Folder) -> Result<Description, String> {
    let devices = conf::parse(&decode(CONF, &folder[CONF])?)?;
    let mut description = Description::default();
    for (path, file) in folder.iter().filter(|(path, _)| !path.contains('/')) {
        let has_lines = || {
            nube_types::text::content_lines(&String::from_utf8_lossy(&file.content))
                .next()
                .is_some()
        };
        if let Some(advice) = why_refused(path).filter(|_| has_lines()) {
            return Err(Place::of(path).has(format!("Nube cannot honor this file: {advice}")));
        }
        let is_unknown = |name: &str| {
            name != SHARED && devices.iter().all(|device| device.name.as_str() != name)
        };
        if path.strip_suffix(".startup").is_some_and(is_unknown) {
            description.warnings.push(
                Place::of(path).has(format!("it is left out, because {CONF} has no such device")),
            );
        }
    }
    if !files_below(folder, SHARED, "").is_empty() {
        description.warnings.push(
            "each device gets its own copy of /shared, and does not see the others' changes"
                .to_owned(),
        );
    }

    for device in devices {
        add_machine(&mut description.machines, machine(folder, device)?)?;
    }
    Ok(description)
}

fn why_refused(path: &str) -> Option<&'static str> {
    match path {
        "lab.ext" => Some("a segment never reaches an interface of a host; remove it"),
        "lab.dep" => Some(
            "all devices start at once; remove it, and let a start script wait for what it needs",
        ),
        _ if path.ends_with(".shutdown") => Some("no script runs at a stop; remove it"),
        _ => None,
    }
}

fn machine(folder: &Folder, device: Device) -> Result<Machine, String> {
    let mut files = files_below(folder, device.name.as_str(), "");
    files.extend(files_below(folder, SHARED, "/shared"));
    let mut start = preparation(&device);
    for name in [SHARED, device.name.as_str()] {
        let path = format!("{name}.startup");
        if let Some(file) = folder.get(&path) {
            let content = decode(&path, file)?.into_bytes();
            files.insert(
                format!("/hostlab/{path}"),
                File {
                    content,
                    is_executable: true,
                },
            );
            start += &format!("bash /hostlab/{path}\n");
        }
    }
    start.extend(device.commands.iter().map(|command| format!("{command}\n")));

    let (image, image_place) = device.image;
    let size = match device.size_place {
        Some(place) => (
            Size::AtLeast {
                vcpus: device.vcpus,
                memory: device.memory,
            },
            place,
        ),
        None => (Size::Type(String::new()), device.place.clone()),
    };
    Ok(Machine {
        name: device.name,
        place: device.place,
        image: (ImageChoice::OfKathara(image), image_place),
        size,
        links: device.interfaces.into_values().collect(),
        is_confined: !device.is_bridged,
        naming: Naming::SegmentsFirst,
        files,
        start,
    })
}

/// Returns the beginning of a device's start script, which does what Kathará does before a `.startup`.
fn preparation(device: &Device) -> String {
    let for_ipv6 = match device.has_ipv6 {
        true => &SYSCTLS_WITH_IPV6[..],
        false => &SYSCTLS_WITHOUT_IPV6,
    };
    let mut sysctls = Vec::from_iter(SYSCTLS.iter().chain(for_ipv6).map(ToString::to_string));
    sysctls.extend(
        device
            .interfaces
            .keys()
            .map(|number| format!("net.ipv4.conf.eth{number}.rp_filter=0")),
    );
    for sysctl in &device.sysctls {
        // Kathará sets a default before the interfaces exist, and here they exist already.
        let for_interfaces = device
            .interfaces
            .keys()
            .map(|number| sysctl.replacen(".conf.default.", &format!(".conf.eth{number}."), 1));
        sysctls.extend(for_interfaces.filter(|own| own != sysctl));
        sysctls.push(sysctl.clone());
    }

    let words = Vec::from_iter(sysctls.iter().map(|sysctl| shell_word(sysctl)));
    let mut script = format!(
        "#!/bin/bash\nsysctl -qw {}\nmkdir -p /shared\n{OWNERS}",
        words.join(" ")
    );
    let exports = String::from_iter(
        device
            .variables
            .iter()
            .map(|variable| format!("export {}\n", shell_word(variable))),
    );
    if !exports.is_empty() {
        script += &format!(
            "{exports}printf %s {} >/etc/profile.d/lab.sh\n",
            shell_word(&exports)
        );
    }
    script
}

/// Returns the files of one of the lab's folders, by their paths below `target` in a device.
fn files_below(folder: &Folder, top: &str, target: &str) -> BTreeMap<String, File> {
    let below = folder.iter().filter_map(|(path, file)| {
        let inside = path.strip_prefix(top)?.strip_prefix('/')?;
        // Kathará also gives text files the line ends of Unix.
        let content = decode(path, file).map_or_else(|_| file.content.clone(), String::into_bytes);
        Some((
            format!("{target}/{inside}"),
            File {
                content,
                is_executable: file.is_executable,
            },
        ))
    });
    below.collect()
}
