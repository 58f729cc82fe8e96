//! VPCs, which are networks.

use nube_proto::v1;

use super::{gateway, tag};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{VPC, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, list};

pub const VPCS: Listing = Listing::new(
    "vpcSet",
    "vpcId",
    "vpc-id state owner-id is-default isDefault cidr=cidrBlock cidr-block cidrBlock dhcp-options-id \
     cidr-block-association.cidr-block=cidrBlockAssociationSet.cidrBlock",
)
.with_ids_and_tags("VpcId", &VPC);

pub const ENDPOINTS: Listing = Listing {
    has_tags: true,
    ..Listing::new(
        "vpcEndpointSet",
        "vpcEndpointId",
        "vpc-id vpc-endpoint-id vpc-endpoint-state vpc-endpoint-type service-name service-region \
         ip-address-type",
    )
};

const HOSTNAMES: &str = "aws:dns-hostnames";

/// Returns no endpoints. Terraform lists them before it waits for a subnet or a VPC that is in use.
pub async fn endpoints(call: &Call<'_>) -> Result<Vec<Xml>> {
    // The API checks the caller's role.
    networks(call).await.map(|_| Vec::new())
}

pub async fn get(call: &Call<'_>, network: String) -> Result<v1::Network> {
    call.read(v1::GetNetworkRequest { network }).await
}

pub async fn networks(call: &Call<'_>) -> Result<Vec<v1::Network>> {
    call.read_all(v1::ListNetworksRequest::default()).await
}

/// Returns the API's id of the default network.
pub async fn default(call: &Call<'_>) -> Result<String> {
    Ok(get(call, "default".to_owned()).await?.id)
}

/// Returns the network's range, or those of its subnets if it has no range of its own.
pub fn ranges(network: &v1::Network) -> Vec<&String> {
    match network.cidr.as_str() {
        "" => network.subnets.iter().map(|subnet| &subnet.cidr).collect(),
        _ => vec![&network.cidr],
    }
}

fn show(call: &Call<'_>, network: &v1::Network) -> Xml {
    let ranges = ranges(network);
    let association = |(at, range): (usize, &&String)| {
        xml! {
            associationId: format!("vpc-cidr-assoc-{at:x}{}", digits(&network.id)),
            cidrBlock: *range,
            cidrBlockState: xml! { state: "associated" },
        }
    };
    xml! {
        vpcId: VPC.ec2_id(&network.id),
        ownerId: &call.account,
        state: "available",
        cidrBlock: ranges.first().copied(),
        cidrBlockAssociationSet: list(ranges.iter().enumerate().map(association)),
        dhcpOptionsId: "default",
        instanceTenancy: "default",
        isDefault: network.is_default,
        tagSet: tags::show(&network.labels).unless_empty(),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(networks(call)
        .await?
        .iter()
        .map(|network| show(call, network))
        .collect())
}

/// Returns the request's IPv4 range.
pub fn range(call: &Call<'_>) -> Result<String> {
    let params = &call.params;
    match params.range("CidrBlock")? {
        Some(range) if range.contains(':') => Err(params.invalid("CidrBlock", "an IPv4 range")),
        Some(range) => Ok(range),
        None if params.text("Ipv4IpamPoolId").is_some() => {
            Err(Fault::unsupported("Nube has no IPAM; give a CidrBlock"))
        }
        None => Err(params.missing("CidrBlock")),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    call.params.allow_only(&[
        ("InstanceTenancy", "default"),
        ("AmazonProvidedIpv6CidrBlock", "false"),
    ])?;
    let name = call.name("vpc");
    let cidr = range(call)?;
    // The API refuses a length outside /16 to /28 itself, which gives `InvalidVpc.Range`.
    if cidr
        .parse::<nube_types::net::Ipv4Prefix>()
        .is_ok_and(|range| !range.address().is_private() && (16..=28).contains(&range.length()))
    {
        return Err(Fault::unsupported(format!(
            "{cidr} is not private; use a part of 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16"
        )));
    }
    let result = call
        .change(v1::CreateNetworkRequest {
            name,
            cidr,
            isolated: true,
            without_subnet: true,
            labels: tags::for_new(call, &VPC, &[])?,
            ..Default::default()
        })
        .await;
    let network = result
        .recode("cidr", "InvalidVpc.Range")
        .recode("LIMIT_REACHED", "VpcLimitExceeded")?;
    Ok(xml! { vpc: show(call, &network) })
}

pub async fn attribute(call: &Call<'_>) -> Result<Xml> {
    let network = get(call, call.params.id("VpcId", &VPC)?).await?;
    // Without the label, it is true only for a network without a range, which EC2 did not create.
    let hostnames = tags::attribute(
        &network.labels,
        HOSTNAMES,
        &network.cidr.is_empty().to_string(),
    );
    let value = match call.params.required("Attribute")? {
        "enableDnsSupport" => xml! { enableDnsSupport: xml! { value: true } },
        "enableDnsHostnames" => xml! { enableDnsHostnames: xml! { value: hostnames == "true" } },
        "enableNetworkAddressUsageMetrics" => {
            xml! { enableNetworkAddressUsageMetrics: xml! { value: false } }
        }
        _ => {
            return Err(call
                .params
                .invalid("Attribute", "not an attribute of a VPC"));
        }
    };
    Ok(xml! { vpcId: VPC.ec2_id(&network.id) }.and(value))
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let network = params.id("VpcId", &VPC)?;
    params.allow_only(&[
        ("EnableDnsSupport.Value", "true"),
        ("EnableNetworkAddressUsageMetrics.Value", "false"),
    ])?;
    let hostnames = params
        .flag("EnableDnsHostnames.Value")?
        .map(|is_on| is_on.to_string());
    tag::set_attribute(
        call,
        (VPC.native, &network),
        HOSTNAMES,
        hostnames.as_deref(),
    )
    .await?;
    Ok(done())
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let network = call.params.id("VpcId", &VPC)?;
    let gateways = gateway::gateways(call).await?;
    // A network's own gateway is deleted with it.
    let is_attached = |gateway: &&v1::Gateway| {
        gateway.network_id == network && digits(&gateway.id) != digits(&network)
    };
    if let Some(gateway) = gateways.iter().find(is_attached) {
        let text = format!("The VPC has the gateway {}; detach it first", gateway.id);
        return Err(Fault::new("DependencyViolation", text));
    }
    call.change(v1::DeleteNetworkRequest {
        network,
        ..Default::default()
    })
    .await
    .recode("network", "OperationNotPermitted")
    .recode("CONFLICT", "DependencyViolation")?;
    Ok(done())
}
