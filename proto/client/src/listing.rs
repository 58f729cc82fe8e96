//! Which command lists the things of a kind, for the hint after "not found".

use nube_types::Kind;

fn command_for(kind: Kind) -> &'static str {
    match kind {
        Kind::Instance | Kind::RootDisk | Kind::Port => "list",
        Kind::Image => "image list",
        Kind::InstanceType => "type list",
        Kind::SshKey => "ssh-key list",
        Kind::Node => "node list",
        Kind::Project => "project list",
        Kind::Principal => "principal list",
        Kind::AccessKey => "access-key list",
        Kind::Network | Kind::NetworkAcl => "network list",
        Kind::Subnet => "subnet list",
        Kind::SecurityGroup => "security-group list",
        Kind::SecurityRule => "security-group show GROUP",
        Kind::Address => "address list",
        Kind::AddressPool => "address pool list",
        Kind::LoadBalancer => "load-balancer list",
        Kind::Event => "events",
        Kind::Member => "cluster members",
        Kind::Snapshot => "snapshot list",
        Kind::Price => "price show",
        Kind::Invoice => "invoice list",
        Kind::Webhook => "webhook list",
        Kind::ScalingGroup => "scaling-group list",
        Kind::Volume => "volume list",
        Kind::Backup => "backup list",
        Kind::Operation => "operation list",
        Kind::Gateway => "gateway list",
        Kind::RouteTable => "route-table list",
        Kind::Site => "site show",
        Kind::Mail => "mail list",
        Kind::ExposedPort => "expose",
        Kind::PublishedName => "publish",
        Kind::Uplink => "uplink show",
        Kind::NatGateway => "nat-gateway list",
        Kind::Lab => "lab list",
        Kind::Segment => "segment list",
        Kind::PrefixList => "prefix-list list",
        Kind::LaunchTemplate => "launch-template list",
    }
}

/// What the controllers report as missing, besides the resources with a [`Kind`].
const OTHERS: [(&str, &str); 5] = [
    ("alias", "type list"),
    ("backup schedule", "backup schedules"),
    ("bill line", "bill"),
    ("invitation", "user invitations"),
    ("zone", "status"),
];

/// Returns the resource types of a controller's errors, with the `cloudctl` arguments to list each.
pub fn commands() -> impl Iterator<Item = (String, &'static str)> {
    let kinds = Kind::ALL
        .iter()
        .map(|kind| (kind.to_string(), command_for(*kind)));
    kinds.chain(OTHERS.map(|(word, command)| (word.to_owned(), command)))
}

pub(crate) fn hint(resource_type: &str) -> Option<String> {
    let (_, command) = commands().find(|(word, _)| word == resource_type)?;
    Some(format!("names and ids: `cloudctl {command}`"))
}
