//! Describes networks and subnets.

use nube_proto::v1::{Network, Subnet};

/// The network's own range if it has one, and otherwise those of its subnets.
pub fn ranges(network: &Network) -> Vec<String> {
    match network.cidr.as_str() {
        "" => network.subnets.iter().map(|it| it.cidr.clone()).collect(),
        cidr => vec![cidr.to_owned()],
    }
}

/// A first subnet is created and deleted with its network.
pub fn has_first_subnet(network: &Network) -> bool {
    network.cidr.is_empty()
}

/// Whether it has no route to the internet. A controller without route tables does not report that.
pub fn is_private(subnet: &Subnet) -> bool {
    !subnet.route_table_id.is_empty() && !subnet.has_internet
}

pub fn internet(subnet: &Subnet) -> &'static str {
    match (subnet.has_internet, is_private(subnet)) {
        (true, _) => "yes",
        (_, true) => "no",
        _ => "-",
    }
}

/// A subnet in a map, which draws the gateway for the whole network.
pub(crate) fn subnet_line(network: &Network, subnet: &Subnet) -> String {
    let mark = match network.internet_gateway && is_private(subnet) {
        true => " (private)",
        false => "",
    };
    format!("subnet {} {}{mark}", subnet.name, subnet.cidr)
}
