//! How subnets are shown, in `cloudctl` and the console alike.

use nube_proto::v1::Subnet;

use super::network::is_private;
use crate::text::{or_dash, time};
use crate::view::{Fields, Value, View};

impl View for Subnet {
    const NONE: &str = "no subnets";

    fn columns(&self, _: u64) -> Fields {
        let internet = match (self.has_internet, is_private(self)) {
            (true, _) => "yes",
            _ if self.has_nat => "outbound",
            (_, true) => "no",
            _ => "-",
        };
        let public = if self.public_addresses { "yes" } else { "no" };
        Fields::new("SUBNET|Name", &self.name)
            .with("RANGE", Value::code(&self.cidr))
            .with("GATEWAY", Value::code(&self.gateway))
            .with(">FREE|Free addresses", self.addresses_free)
            .with("ZONE", or_dash(&self.zone))
            .with("INTERNET", internet)
            .with("-PUBLIC IP", public)
            .with("+ID", &self.id)
            .with("+ROUTE TABLE", or_dash(&self.route_table_id))
            .with("+NETWORK", &self.network_id)
            .with("+CREATED", time(self.created_at_ms))
            .with("?IPV6|IPv6", if self.public_ipv6 { "public" } else { "" })
    }

    fn summary(&self) -> Value {
        Value::from(&self.cidr)
    }
}
