//! Route tables, their default routes and their associations. An association has the digits of its
//! subnet, and the main one has a 0 before those of its network.

use nube_proto::v1;
use nube_types::Labels;

use super::tag;
use super::vpc;
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::{GATEWAY, NAT, ROUTE_TABLE, SUBNET, VPC, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{EMPTY, Xml, done, list, non_empty};

pub const ROUTE_TABLES: Listing = Listing::new(
    "routeTableSet",
    "routeTableId",
    "route-table-id vpc-id owner-id association.main=associationSet.main \
     association.route-table-association-id=associationSet.routeTableAssociationId \
     association.route-table-id=associationSet.routeTableId association.subnet-id=associationSet.subnetId \
     association.gateway-id=associationSet.gatewayId \
     route.destination-cidr-block=routeSet.destinationCidrBlock route.gateway-id=routeSet.gatewayId \
     route.state=routeSet.state route.origin=routeSet.origin route.nat-gateway-id \
     route.destination-ipv6-cidr-block",
)
.with_ids_and_tags("RouteTableId", &ROUTE_TABLE);

const EVERYWHERE: &str = "0.0.0.0/0";
const EVERYWHERE_V6: &str = "::/0";
/// The label with the gateway of the route for IPv6, which has no effect of its own.
const IPV6_GATEWAY: &str = "aws:ipv6-gateway";

async fn tables(call: &Call<'_>) -> Result<Vec<v1::RouteTable>> {
    call.read_all(v1::ListRouteTablesRequest::default()).await
}

fn association_id(subnet: &str) -> String {
    format!("rtbassoc-{}", digits(subnet))
}

fn main_association_id(table: &v1::RouteTable) -> Option<String> {
    table
        .is_main
        .then(|| format!("rtbassoc-0{}", digits(&table.id)))
}

fn has_route(table: &v1::RouteTable) -> bool {
    !table.gateway_id.is_empty() || !table.nat_gateway_id.is_empty()
}

fn target(call: &Call<'_>) -> Result<Option<String>> {
    let params = &call.params;
    match (
        params.optional_id("GatewayId", &GATEWAY)?,
        params.optional_id("NatGatewayId", &NAT)?,
    ) {
        (Some(_), Some(_)) => Err(Fault::combination("A route has one target")),
        (gateway, nat) => Ok(gateway.or(nat)),
    }
}

fn associated() -> Xml {
    xml! { associationState: xml! { state: "associated" } }
}

fn show(call: &Call<'_>, table: &v1::RouteTable, network: &v1::Network) -> Xml {
    let local = vpc::ranges(network).into_iter().map(|range| {
        xml! { destinationCidrBlock: range, gatewayId: "local", state: "active", origin: "CreateRouteTable" }
    });
    let default = has_route(table).then(|| {
        xml! {
            destinationCidrBlock: EVERYWHERE,
            gatewayId: non_empty(&table.gateway_id),
            natGatewayId: non_empty(&table.nat_gateway_id),
            state: if table.has_internet || table.has_nat { "active" } else { "blackhole" },
            origin: "CreateRoute",
        }
    });
    let default_v6 = table.labels.get(IPV6_GATEWAY).map(|gateway| {
        xml! { destinationIpv6CidrBlock: EVERYWHERE_V6, gatewayId: gateway, state: "active", origin: "CreateRoute" }
    });
    let main = main_association_id(table).map(|id| (id, None));
    let subnets = table
        .subnet_ids
        .iter()
        .map(|subnet| (association_id(subnet), Some(subnet)));
    let association = |(id, subnet): (String, Option<&String>)| {
        let fields = xml! {
            routeTableAssociationId: id, routeTableId: &table.id, subnetId: subnet,
            main: subnet.is_none(),
        };
        fields.and(associated())
    };
    xml! {
        routeTableId: &table.id,
        vpcId: VPC.ec2_id(&table.network_id),
        ownerId: &call.account,
        routeSet: list(local.chain(default).chain(default_v6)),
        associationSet: list(main.into_iter().chain(subnets).map(association)),
        propagatingVgwSet: EMPTY,
        tagSet: tags::show(&table.labels),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let tables = tables(call).await?;
    let networks = vpc::networks(call).await?;
    let show = |table: &v1::RouteTable| {
        let network = networks
            .iter()
            .find(|network| network.id == table.network_id)?;
        Some(show(call, table, network))
    };
    Ok(tables.iter().filter_map(show).collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let network = call.params.id("VpcId", &VPC)?;
    let result = call
        .change(v1::CreateRouteTableRequest {
            network,
            labels: tags::for_new(call, &ROUTE_TABLE, &[])?,
            ..Default::default()
        })
        .await;
    let table = result.recode("LIMIT_REACHED", "RouteTableLimitExceeded")?;
    let network = vpc::get(call, table.network_id.clone()).await?;
    let token = call.params.text("ClientToken").map(str::to_owned);
    Ok(xml! { routeTable: show(call, &table, &network), clientToken: token })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let route_table = call.params.id("RouteTableId", &ROUTE_TABLE)?;
    call.change(v1::DeleteRouteTableRequest {
        route_table,
        ..Default::default()
    })
    .await
    .recode("CONFLICT", "DependencyViolation")?;
    Ok(done())
}

/// Sets a table's default route, or removes it if the gateway is empty. `expects_route` is whether
/// the action needs the table to have that route already, or not to have it.
async fn set_route(call: &Call<'_>, gateway: Option<String>, expects_route: bool) -> Result<Xml> {
    let params = &call.params;
    let route_table = params.id("RouteTableId", &ROUTE_TABLE)?;
    params.allow_only(&[
        ("DestinationCidrBlock", EVERYWHERE),
        ("DestinationIpv6CidrBlock", EVERYWHERE_V6),
    ])?;
    // Other kinds of destinations and targets are unsupported, not missing.
    call.check_all_read()?;
    let is_ipv6 = match (
        params.text("DestinationCidrBlock"),
        params.text("DestinationIpv6CidrBlock"),
    ) {
        (None, None) => return Err(params.missing("DestinationCidrBlock")),
        (Some(_), Some(_)) => return Err(Fault::combination("A route has one destination")),
        (_, ipv6) => ipv6.is_some(),
    };
    let gateway = gateway.ok_or_else(|| params.missing("GatewayId"))?;
    let table = ROUTE_TABLE.find(tables(call).await?, &route_table, |table| &table.id)?;
    let (destination, exists) = match is_ipv6 {
        true => (EVERYWHERE_V6, table.labels.contains_key(IPV6_GATEWAY)),
        false => (EVERYWHERE, has_route(&table)),
    };
    if expects_route && !exists {
        let text = format!("{route_table} has no route to {destination}");
        return Err(Fault::new("InvalidRoute.NotFound", text));
    }
    if !expects_route && exists {
        let text = format!("{route_table} has a route to {destination}");
        return Err(Fault::new("RouteAlreadyExists", text));
    }
    if is_ipv6 {
        return set_ipv6_route(call, &table, &gateway).await;
    }
    call.change(v1::SetDefaultRouteRequest {
        route_table,
        gateway,
        ..Default::default()
    })
    .await?;
    Ok(done())
}

/// Records the gateway of the route for `::/0`. An empty gateway removes the route.
async fn set_ipv6_route(call: &Call<'_>, table: &v1::RouteTable, gateway: &str) -> Result<Xml> {
    let target = (ROUTE_TABLE.native, &table.id);
    if gateway.is_empty() {
        tag::set(call, target, Labels::new(), vec![IPV6_GATEWAY.to_owned()]).await?;
        return Ok(done());
    }
    if !gateway.starts_with(GATEWAY.prefix) {
        return Err(Fault::unsupported(
            "Nube routes ::/0 only to an internet gateway",
        ));
    }
    let gateways = super::gateway::gateways(call).await?;
    let internet_gateway = GATEWAY.find(gateways, gateway, |gateway| &gateway.id)?;
    if internet_gateway.network_id != table.network_id {
        return Err(call
            .params
            .invalid("GatewayId", "attach it to the route table's VPC first"));
    }
    tag::set_attribute(call, target, IPV6_GATEWAY, Some(gateway)).await?;
    Ok(done())
}

pub async fn create_route(call: &Call<'_>) -> Result<Xml> {
    set_route(call, target(call)?, false).await
}

pub async fn replace_route(call: &Call<'_>) -> Result<Xml> {
    set_route(call, target(call)?, true).await
}

pub async fn delete_route(call: &Call<'_>) -> Result<Xml> {
    set_route(call, Some(String::new()), true).await
}

async fn set_table(call: &Call<'_>, subnet: &str, route_table: String) -> Result<String> {
    call.change(v1::SetSubnetRouteTableRequest {
        subnet: subnet.to_owned(),
        route_table,
        ..Default::default()
    })
    .await?;
    Ok(association_id(subnet))
}

pub async fn associate(call: &Call<'_>) -> Result<Xml> {
    let table = call.params.id("RouteTableId", &ROUTE_TABLE)?;
    let subnet = call.params.optional_id("SubnetId", &SUBNET)?;
    call.check_all_read()?;
    let subnet = subnet.ok_or_else(|| call.params.missing("SubnetId"))?;
    let tables = tables(call).await?;
    if let Some(other) = tables
        .iter()
        .find(|other| other.id != table && other.subnet_ids.contains(&subnet))
    {
        let text = format!("{subnet} is associated with {}", other.id);
        return Err(Fault::new("Resource.AlreadyAssociated", text));
    }
    Ok(xml! { associationId: set_table(call, &subnet, table).await? }.and(associated()))
}

/// Returns the subnet of the request's association.
async fn subnet(call: &Call<'_>) -> Result<String> {
    let id = call.params.required("AssociationId")?;
    let tables = tables(call).await?;
    let mut main_ids = tables.iter().filter_map(main_association_id);
    if main_ids.any(|main_id| main_id == id) {
        let text = "A VPC keeps its main route table; change that table's routes instead";
        return Err(Fault::unsupported(text));
    }
    let mut subnets = tables.into_iter().flat_map(|table| table.subnet_ids);
    let absent = || format!("The association ID '{}' does not exist", shortened(id));
    let subnet = subnets.find(|subnet| association_id(subnet) == id);
    subnet.ok_or_else(|| Fault::new("InvalidAssociationID.NotFound", absent()))
}

pub async fn replace_association(call: &Call<'_>) -> Result<Xml> {
    let table = call.params.id("RouteTableId", &ROUTE_TABLE)?;
    let id = set_table(call, &subnet(call).await?, table).await?;
    Ok(xml! { newAssociationId: id }.and(associated()))
}

pub async fn disassociate(call: &Call<'_>) -> Result<Xml> {
    set_table(call, &subnet(call).await?, String::new()).await?;
    Ok(done())
}
