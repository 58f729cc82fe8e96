//! `identity`: shows an instance's ids, addresses and keys, and verifies them inside the guest.

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::text::escape;
use nube_proto::v1::{Datasource, Image, Instance, InstanceKind};

use super::{App, exec, image, instance};
use crate::commands::instance::args::Identity;
use crate::output::table::{Fields, lines};

/// Prints the guest's identity as `name=value` lines. Containers skip the SMBIOS UUID, because they
/// see the host's. Uses only shell builtins: each process is expensive in an emulated guest.
const WHO: &str = r#"show() {
    name=$1 all=; shift
    for file; do value=; read -r value <"$file"; all="$all $value"; done
    echo "$name=${all# }"
}
show machine-id /etc/machine-id
show 'host name' /proc/sys/kernel/hostname
show 'MAC address' /sys/class/net/*/address
[ -n "$container" ] || show 'SMBIOS UUID' /sys/class/dmi/id/product_uuid"#;

pub async fn run(app: &App, args: Identity) -> Result<()> {
    let client = app.client()?;
    let now = instance::get(&client, &args.instance).await?;
    // Access to the instance implies access to its image, unless the image was deleted.
    let image = image::get(&client, now.image_id.clone()).await.ok();
    app.output
        .message(&now, |_| details(&now, image.as_ref()))?;
    match args.check {
        true => verify(&now, &ask(&client, &now).await?),
        false => Ok(()),
    }
}

fn details(i: &Instance, image: Option<&Image>) -> String {
    let fields = Fields::new("instance id", &i.id)
        .with("host name", &i.name)
        .with("MAC address", &i.mac_address)
        .with("address", &i.private_ip)
        .with("IPv6 address", &i.ipv6)
        .with("SMBIOS UUID", &i.machine_uuid)
        .with("machine-id", i.machine_uuid.replace('-', ""))
        .with("  set by", who_sets(i, image))
        // The default of DHCP clients: hardware type 1 (Ethernet) and the MAC address.
        .with("DHCP client id", format!("01:{}", i.mac_address))
        .with("SSH host key", &i.ssh_host_key_fingerprint)
        .with("random seed", "new at each start");
    lines(fields)
}

/// The host sets the machine-id of containers and of VMs with direct kernel boot. A self-booting
/// disk already has one, which only software in the guest can change.
fn who_sets(i: &Instance, image: Option<&Image>) -> &'static str {
    let is_container = matches!(
        i.kind(),
        InstanceKind::Container | InstanceKind::Application
    );
    let is_given =
        is_container || image.is_some_and(|image| image.kernel.is_some() && image.initrd.is_some());
    match image.map(Image::datasource) {
        _ if is_given => "",
        None => "not known: its image is gone",
        Some(Datasource::Ec2) => "not set: the image uses only the EC2 datasource",
        Some(_) => "cloud-init, if it is installed",
    }
}

/// Reads the identity from inside the guest.
pub async fn ask(client: &Client, now: &Instance) -> Result<String> {
    exec::ask(client, &now.id, &["sh", "-c", WHO]).await
}

pub fn verify(now: &Instance, said: &str) -> Result<()> {
    match differences(now, said) {
        text if text.is_empty() => Ok(()),
        text => Err(
            Error::failed(format!("`{}` differs inside: {text}", now.name))
                .hint("`cloudctl ssh` it, write the ids shown here, and restart it"),
        ),
    }
}

fn differences(i: &Instance, said: &str) -> String {
    let expected = [
        ("machine-id", i.machine_uuid.replace('-', "")),
        ("host name", i.name.clone()),
        ("MAC address", i.mac_address.clone()),
        ("SMBIOS UUID", i.machine_uuid.clone()),
    ];
    let lines = said.lines().filter_map(|line| line.split_once('='));
    let differs = |(name, value): (&str, &str)| {
        let (_, own) = expected.iter().find(|(known, _)| *known == name)?;
        // The guest may have several interfaces, and its host name may include a domain.
        let is_there = value
            .split([' ', '.'])
            .any(|value| value.eq_ignore_ascii_case(own));
        (!is_there).then(|| format!("{name} {}", escape(value)))
    };
    lines.filter_map(differs).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod test {
    use nube_proto::v1::{Blob, InstanceState};

    use super::*;

    fn sample() -> Instance {
        let mut instance = instance::test::sample("web-1", InstanceState::Running);
        instance.machine_uuid = "5f0c1a52-8b1e-8d0a-9c3b-0123456789ab".to_owned();
        instance
    }

    #[test]
    fn an_identity_is_golden() {
        let by_itself = Image::default();
        let direct = Image {
            kernel: Some(Blob::default()),
            initrd: Some(Blob::default()),
            ..Image::default()
        };
        let of = |image| details(&sample(), image);
        let text = [of(Some(&direct)), of(Some(&by_itself)), of(None)];
        crate::golden::check_narrow("identity", &text.join("\n"));
    }

    #[test]
    fn what_a_guest_has_of_another_is_named() {
        let own = "machine-id=5f0c1a528b1e8d0a9c3b0123456789ab\nhost name=web-1.prod.internal\n\
                   SMBIOS UUID=5F0C1A52-8B1E-8D0A-9C3B-0123456789AB\nnonsense\nother=x\n";
        let mac = format!("MAC address=00:00:00:00:00:00 {}\n", sample().mac_address);
        assert_eq!(differences(&sample(), &(own.to_owned() + &mac)), "");
        let others = "machine-id=00\nhost name=web-2\n";
        let found = differences(&sample(), others);
        assert_eq!(found, "machine-id 00, host name web-2");
    }
}
