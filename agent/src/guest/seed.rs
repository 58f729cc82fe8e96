//! Builds the seed data that a guest reads at boot: hostname, address, keys and user-data. On the
//! host, user-supplied text is only here and in the root-only record (`sandbox::record`).
//!
//! Seed files are memfds passed to QEMU as descriptors, so they never reach a disk and need no
//! cleanup. The guest reads them through fw_cfg or, with cloud-init, from a small volume.

use std::io::{self, Cursor, Write};

use nube_types::hardware::{DiskBus, VERSION_SEED_CD};
use nube_types::net::{GATEWAY_V6, RESOLVER};
use serde_json::{Value, json};

use crate::guest::{GuestSpec, PortSpec, config_drive, domain_of, iso, keys};

/// Fresh random bytes per start: a clone must not share its parent's.
const ENTROPY_BYTES: usize = 64;
/// Holds the largest user-data and keys several times over.
const VOLUME_BYTES: usize = 2 << 20;
/// A FAT label has this fixed length, and is padded with spaces.
const FAT_LABEL_BYTES: usize = 11;
/// Sets the machine-id to the VM's UUID on images without direct boot. A copied disk has its
/// source's id until then, and services that have already started keep it until the next boot. Only
/// journald is restarted, because it would otherwise write to the source's journal.
const MACHINE_ID: &str = "#!/bin/sh
read -r uuid </sys/class/dmi/id/product_uuid || exit 0
own=$(echo \"$uuid\" | tr -d - | tr A-F a-f)
read -r known </etc/machine-id
[ \"$known\" != \"$own\" ] || exit 0
echo \"$own\" >/etc/machine-id
[ ! -f /var/lib/dbus/machine-id ] || [ -L /var/lib/dbus/machine-id ] ||
	echo \"$own\" >/var/lib/dbus/machine-id
systemctl --no-block try-restart systemd-journald.service
exit 0
";

/// Files for fw_cfg, by name.
pub type SeedFiles = Vec<(&'static str, Vec<u8>)>;
/// The only file with a fixed length, which is therefore not passed to a resuming guest.
pub const ENTROPY: &str = "entropy";

/// Returns the files for fw_cfg. Their order is fixed, because a resuming guest gets the lengths in
/// this order (`seed.c` in the micro image). A guest that uses the metadata service gets no files,
/// so that its processes cannot read them without a token.
pub fn files(spec: &GuestSpec) -> SeedFiles {
    if spec.metadata_only || spec.without_token {
        return Vec::new();
    }
    vec![
        ("meta-data", meta_data(spec).into_bytes()),
        ("network", network(&spec.port).into_bytes()),
        ("authorized-keys", authorized_keys(spec).into_bytes()),
        (
            "ssh-host-ed25519-key",
            spec.ssh_host_private_key.clone().into_bytes(),
        ),
        ("user-data", spec.user_data.clone()),
        (ENTROPY, rand::random::<[u8; ENTROPY_BYTES]>().to_vec()),
    ]
}

fn meta_data(spec: &GuestSpec) -> String {
    let mut text = format!(
        "instance-id: {}\nlocal-hostname: {}\n",
        spec.instance, spec.hostname
    );
    if spec.login.version > 0 {
        text += &format!("keys-version: {}\n", spec.login.version);
    }
    text
}

fn network(port: &PortSpec) -> String {
    let mut text = format!(
        "address: {}/{}\ngateway: {}\nmac: {}\nmtu: {}\n",
        port.address,
        port.prefix_length,
        port.gateway,
        mac_text(port.mac),
        port.mtu
    );
    if let Some(domain) = domain(port) {
        text.push_str(&format!("dns: {RESOLVER}\nsearch: {domain}\n"));
    }
    if let Some(address) = port.address_v6 {
        text.push_str(&format!(
            "address6: {address}/128\ngateway6: {GATEWAY_V6}\n"
        ));
    }
    text
}

/// The DNS search domain. A confined guest has no resolver, and neither has one whose older
/// record has no network name.
pub(super) fn domain(port: &PortSpec) -> Option<String> {
    (!port.network_name.is_empty() && !port.is_confined).then(|| domain_of(&port.network_name))
}

/// One key per line. Only the first line of each is used, so that a key cannot inject another.
fn authorized_keys(spec: &GuestSpec) -> String {
    let lines = key_lines(spec).into_iter();
    lines.map(|line| format!("{line}\n")).collect()
}

pub(crate) fn key_lines(spec: &GuestSpec) -> Vec<String> {
    let lines = spec.authorized_keys.iter().filter_map(|key| {
        let line = key.lines().next()?.trim();
        (!line.is_empty()).then(|| line.to_owned())
    });
    lines.collect()
}

pub(crate) fn mac_text(mac: [u8; 6]) -> String {
    let [a, b, c, d, e, f] = mac;
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

/// Whether the VM gets its seed as a disk too. It is the same at every start of a disk.
pub fn has_volume(spec: &GuestSpec) -> bool {
    let is_wanted = spec.image.boot.is_none() || spec.image.seed_volume;
    is_wanted && !spec.metadata_only && !spec.without_token
}

/// Whether the seed volume is a CD, which cannot take the name of one of the guest's disks. Windows
/// always has one, because cloudbase-init needs further programs to read FAT. A directly booted
/// kernel on virtio keeps its disk: it may have no CD driver, and its root is always the first
/// disk.
pub fn is_cd(spec: &GuestSpec) -> bool {
    let is_direct_on_virtio =
        spec.image.boot.is_some() && spec.hardware.devices.disk_bus == DiskBus::Virtio;
    spec.windows.is_some() || (spec.hardware.version >= VERSION_SEED_CD && !is_direct_on_virtio)
}

/// cloud-init's NoCloud source, or a config drive.
pub fn volume(spec: &GuestSpec) -> io::Result<Vec<u8>> {
    let (label, directory, files): (_, &[&str], _) = match spec.config_drive {
        true => (
            "config-2",
            &["openstack", "latest"],
            config_drive::files(spec),
        ),
        false => ("CIDATA", &[], nocloud_files(spec)),
    };
    match is_cd(spec) {
        true => Ok(iso::write(label, directory, &files)),
        false => fat(label, directory, files),
    }
}

fn nocloud_files(spec: &GuestSpec) -> SeedFiles {
    let names = ["meta-data", "network-config", "vendor-data"];
    let texts = cloud_texts(spec).map(String::into_bytes);
    let user_data = ("user-data", spec.user_data.clone());
    names.into_iter().zip(texts).chain([user_data]).collect()
}

/// Returns a FAT file system that has `files` in the directory `path`.
fn fat(label: &str, path: &[&str], files: SeedFiles) -> io::Result<Vec<u8>> {
    let mut padded_label = [b' '; FAT_LABEL_BYTES];
    padded_label[..label.len()].copy_from_slice(label.as_bytes());
    let mut volume = Cursor::new(vec![0; VOLUME_BYTES]);
    let options = fatfs::FormatVolumeOptions::new().volume_label(padded_label);
    fatfs::format_volume(&mut volume, options)?;
    volume.set_position(0);
    {
        let system = fatfs::FileSystem::new(&mut volume, fatfs::FsOptions::new())?;
        let mut directory = system.root_dir();
        for name in path {
            directory = directory.create_dir(name)?;
        }
        for (name, bytes) in files {
            directory.create_file(name)?.write_all(&bytes)?;
        }
    }
    Ok(volume.into_inner())
}

/// Returns cloud-init's meta-data, network configuration and vendor data, in this order.
pub(crate) fn cloud_texts(spec: &GuestSpec) -> [String; 3] {
    [
        cloud_meta_data(spec),
        cloud_network(&spec.port),
        cloud_vendor_data(spec, Some(&spec.ssh_host_private_key)),
    ]
}

pub(crate) fn cloud_meta_data(spec: &GuestSpec) -> String {
    let mut text = meta_data(spec);
    if let Some(domain) = domain(&spec.port) {
        // Talos takes its search domain from here. cloud-init reads only `local-hostname`.
        text += &format!("hostname: {}.{domain}\n", spec.hostname);
    }
    text.push_str("public-keys:\n");
    for key in authorized_keys(spec).lines() {
        // JSON strings are YAML strings: no key's text can leave its quotes.
        text.push_str(&format!("  - {}\n", serde_json::Value::from(key)));
    }
    text
}

/// Returns cloud-init's network configuration. Format 1 works in every cloud-init without a
/// warning, but has to name the interface.
pub(crate) fn cloud_network(port: &PortSpec) -> String {
    if !port.is_eth0 {
        return cloud_network_unnamed(port);
    }
    let address = format!("{}/{}", port.address, port.prefix_length);
    let mut subnets =
        vec![json!({ "type": "static", "address": address, "gateway": port.gateway })];
    if let Some(domain) = domain(port) {
        subnets[0]["dns_nameservers"] = json!([RESOLVER]);
        subnets[0]["dns_search"] = json!([domain]);
    }
    if let Some(address) = port.address_v6 {
        let address = format!("{address}/128");
        subnets.push(json!({ "type": "static6", "address": address, "gateway": GATEWAY_V6 }));
    }
    let interface = json!({
        "type": "physical", "name": "eth0", "mac_address": mac_text(port.mac),
        "mtu": port.mtu, "subnets": subnets,
    });
    // Talos reads name servers only from an entry of their own. cloud-init 23.4 lets that entry
    // replace the subnet's search domain.
    let resolver = domain(port)
        .map(|domain| json!({ "type": "nameserver", "address": [RESOLVER], "search": [domain] }));
    let config = Value::from_iter([interface].into_iter().chain(resolver));
    // JSON is YAML.
    format!("version: 1\nconfig: {config}\n")
}

/// Returns the configuration in format 2, which finds the interface by its MAC.
///
/// `gateway4` and `gateway6` are deprecated, but `routes` does not work in cloud-init 22.4: it
/// turns `::/0` into `::/64`, and with ifupdown it sets no route unless net-tools is installed.
fn cloud_network_unnamed(port: &PortSpec) -> String {
    let mut addresses = format!("\"{}/{}\"", port.address, port.prefix_length);
    let mut gateways = format!("    gateway4: \"{}\"\n", port.gateway);
    if let Some(address) = port.address_v6 {
        addresses.push_str(&format!(", \"{address}/128\""));
        gateways.push_str(&format!("    gateway6: \"{GATEWAY_V6}\"\n"));
    }
    let mut text = format!(
        "version: 2\nethernets:\n  port0:\n    match:\n      macaddress: \"{}\"\n    \
         addresses: [{addresses}]\n{gateways}    mtu: {}\n",
        mac_text(port.mac),
        port.mtu
    );
    if let Some(domain) = domain(port) {
        text.push_str(&format!(
            "    nameservers:\n      addresses: [\"{RESOLVER}\"]\n      search: [\"{domain}\"]\n"
        ));
    }
    text
}

/// Writes `resolv.conf` where nothing else does: ifupdown without resolvconf, as on Alpine, ignores
/// the name servers of a static address. A file that names a server is left alone, unless this
/// script wrote it.
fn resolver_script(domain: &str) -> String {
    format!(
        "#!/bin/sh
file=/etc/resolv.conf
mark='# Written by Nube. Remove this line to keep your changes.'
[ ! -L $file ] || exit 0
grep -qsxF \"$mark\" $file || ! grep -qs '^nameserver' $file || exit 0
printf '%s\\n' \"$mark\" 'nameserver {RESOLVER}' 'search {domain}' >$file
chmod 644 $file
"
    )
}

/// Vendor data for cloud-init, because user-data belongs to the tenant: the host key that the
/// control plane published, and boothooks that run at each boot, before the SSH server.
pub(crate) fn cloud_vendor_data(spec: &GuestSpec, ssh_host_private_key: Option<&str>) -> String {
    let hook = |script: &str| json!({ "type": "text/cloud-boothook", "content": script });
    let mut parts = vec![
        hook(MACHINE_ID),
        hook(&keys::script(spec, keys::When::Boot)),
    ];
    if let Some(key) = ssh_host_private_key {
        let mut text = "#cloud-config\nssh_deletekeys: true\nssh_keys:\n".to_owned();
        text.push_str("  ed25519_private: |\n");
        for line in key.lines() {
            text.push_str(&format!("    {line}\n"));
        }
        parts.push(json!({ "type": "text/cloud-config", "content": text }));
    }
    parts.extend(domain(&spec.port).map(|domain| hook(&resolver_script(&domain))));
    // JSON is YAML.
    format!("#cloud-config-archive\n{}\n", Value::from(parts))
}

#[cfg(test)]
pub(super) mod test {
    use std::io::Read;
    use std::net::Ipv4Addr;

    use nube_types::{InstanceId, NetworkId, PlacementEpoch};

    use super::*;
    use crate::guest::{DiskFormat, ImageSpec};

    pub fn spec() -> GuestSpec {
        GuestSpec {
            root_volume: None,
            instance: InstanceId(0xaa),
            epoch: PlacementEpoch(1),
            hostname: "web".to_owned(),
            vcpus: 1,
            memory_mib: 128,
            disk_mib: 64,
            image: ImageSpec {
                layer: None,
                disk_sha256: String::new(),
                disk_size_bytes: 0,
                disk_format: DiskFormat::Raw,
                boot: None,
                seed_volume: false,
                uefi: false,
            },
            port: PortSpec {
                is_eth0: false,
                network: NetworkId(1),
                network_number: 1,
                address: Ipv4Addr::new(10, 0, 0, 5),
                prefix_length: 16,
                gateway: Ipv4Addr::new(10, 0, 0, 1),
                mac: [2, 0, 0, 0, 0, 5],
                mtu: 1450,
                address_v6: None,
                network_name: String::new(),
                is_confined: false,
            },
            authorized_keys: vec!["ssh-ed25519 AAAA a\"b\nssh-rsa injected".to_owned()],
            user_data: b"#!/bin/sh\necho '\0'\n".to_vec(),
            ssh_host_private_key: "-----BEGIN\nabc\n-----END\n".to_owned(),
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

    fn file(name: &str) -> String {
        let files = files(&spec());
        let (_, bytes) = files.iter().find(|(of, _)| *of == name).expect("file");
        String::from_utf8(bytes.clone()).expect("utf-8")
    }

    #[test]
    fn an_interface_that_may_be_named_gets_format_1() {
        let mut port = spec().port;
        port.is_eth0 = true;
        port.address_v6 = "fd00::5".parse().ok();
        port.network_name = "lab".to_owned();
        let text = cloud_network(&port);
        let config = text.strip_prefix("version: 1\nconfig: ").expect("format 1");
        let config: Value = serde_json::from_str(config).expect("JSON");
        assert_eq!(config[0]["mac_address"], "02:00:00:00:00:05");
        let expected = json!([
            {
                "type": "static", "address": "10.0.0.5/16", "gateway": "10.0.0.1",
                "dns_nameservers": ["169.254.169.253"], "dns_search": ["lab.internal"],
            },
            { "type": "static6", "address": "fd00::5/128", "gateway": "fe80::1" },
        ]);
        assert_eq!(config[0]["subnets"], expected);
        let resolver = json!({ "type": "nameserver", "address": ["169.254.169.253"], "search": ["lab.internal"] });
        assert_eq!(config[1], resolver);
    }

    #[test]
    fn files_have_the_lines_that_images_read() {
        assert_eq!(
            file("meta-data"),
            "instance-id: i-00000000000000aa\nlocal-hostname: web\n"
        );
        assert_eq!(
            file("network"),
            "address: 10.0.0.5/16\ngateway: 10.0.0.1\nmac: 02:00:00:00:00:05\nmtu: 1450\n"
        );
    }

    #[test]
    fn the_network_file_includes_dns_and_ipv6() {
        let mut spec = spec();
        spec.port.network_name = "prod".to_owned();
        spec.port.address_v6 = Some("fd00:1::5".parse().expect("address"));
        let text = network(&spec.port);
        let more = "dns: 169.254.169.253\nsearch: prod.internal\n\
                    address6: fd00:1::5/128\ngateway6: fe80::1\n";
        assert!(text.ends_with(more), "{text}");
        let cloud = cloud_network(&spec.port);
        let lines = [
            "addresses: [\"10.0.0.5/16\", \"fd00:1::5/128\"]\n",
            "    gateway4: \"10.0.0.1\"\n    gateway6: \"fe80::1\"\n    mtu: 1450\n",
            "      addresses: [\"169.254.169.253\"]\n      search: [\"prod.internal\"]\n",
        ];
        for line in lines {
            assert!(cloud.contains(line), "{cloud}");
        }
    }

    #[test]
    fn a_guest_of_the_metadata_service_gets_no_file() {
        let mut spec = spec();
        spec.metadata_only = true;
        assert_eq!(files(&spec), Vec::new());
    }

    #[test]
    fn a_key_cannot_add_a_line() {
        assert_eq!(file("authorized-keys"), "ssh-ed25519 AAAA a\"b\n");
    }

    #[test]
    fn entropy_is_fresh_each_time() {
        let entropy = || files(&spec()).pop().expect("entropy").1;
        assert_ne!(entropy(), entropy());
    }

    #[test]
    fn the_volume_holds_what_cloud_init_reads() {
        let mut volume = Cursor::new(volume(&spec()).expect("volume"));
        let system =
            fatfs::FileSystem::new(&mut volume, fatfs::FsOptions::new()).expect("readable");
        assert_eq!(system.volume_label(), "CIDATA");
        let read = |name: &str| {
            let mut bytes = Vec::new();
            let mut file = system.root_dir().open_file(name).expect("file");
            file.read_to_end(&mut bytes).expect("read");
            bytes
        };
        assert_eq!(read("user-data"), spec().user_data);
        let meta_data = String::from_utf8(read("meta-data")).expect("utf-8");
        assert!(meta_data.ends_with("public-keys:\n  - \"ssh-ed25519 AAAA a\\\"b\"\n"));
        let vendor_data = String::from_utf8(read("vendor-data")).expect("utf-8");
        let parts = vendor_data.strip_prefix("#cloud-config-archive\n");
        let parts: Value = serde_json::from_str(parts.expect("an archive")).expect("JSON");
        assert_eq!(parts[1]["type"], "text/cloud-boothook");
        assert_eq!(parts[1]["content"], keys::script(&spec(), keys::When::Boot));
        let config = parts[2]["content"].as_str().expect("a text");
        assert!(config.contains("  ed25519_private: |\n    -----BEGIN\n    abc\n"));
    }
}
