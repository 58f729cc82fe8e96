//! Subnets, which are listed with their networks.

use nube_proto::v1;
use nube_types::net::Ipv4Prefix;

use super::{option, vpc};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{SUBNET, VPC, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{EMPTY, Xml, done};
use crate::zones::{self, Zones};

pub const SUBNETS: Listing = Listing::new(
    "subnetSet",
    "subnetId",
    "subnet-id subnet-arn vpc-id state owner-id cidr=cidrBlock cidr-block cidrBlock availability-zone=_zones \
     availabilityZone=_zones availability-zone-id default-for-az defaultForAz map-public-ip-on-launch \
     available-ip-address-count",
)
.with_ids_and_tags("SubnetId", &SUBNET);

/// Returns the zone letter whose default subnet this is.
fn letter(subnet: &v1::Subnet) -> Option<&String> {
    subnet
        .labels
        .get(zones::GIVEN)
        .filter(|name| zones::is_letter(name))
}

/// Returns the default subnet of the zone with this name, if the project has one for each letter.
pub async fn default_of_zone(call: &Call<'_>, zones: &Zones, name: &str) -> Result<Option<String>> {
    if zones.settings.default_subnet_per_zone.is_none() {
        return Ok(None);
    }
    let mut subnets = vpc::get(call, "default".to_owned())
        .await?
        .subnets
        .into_iter();
    let subnet =
        subnets.find(|subnet| letter(subnet).is_some_and(|letter| zones.full_name(letter) == name));
    Ok(subnet.map(|subnet| subnet.id))
}

fn show(call: &Call<'_>, subnet: &v1::Subnet, zones: &Zones, is_default: bool) -> Xml {
    zones.show(&subnet.labels, &subnet.zone).and(xml! {
        subnetId: &subnet.id,
        subnetArn: call.arn("subnet", &subnet.id),
        vpcId: VPC.ec2_id(&subnet.network_id),
        ownerId: &call.account,
        state: "available",
        cidrBlock: &subnet.cidr,
        availableIpAddressCount: subnet.addresses_free,
        privateDnsNameOptionsOnLaunch: option::dns_names(),
        defaultForAz: is_default && (digits(&subnet.id) == digits(&subnet.network_id) || letter(subnet).is_some()),
        mapPublicIpOnLaunch: subnet.public_addresses,
        assignIpv6AddressOnCreation: subnet.public_ipv6,
        ipv6CidrBlockAssociationSet: EMPTY,
        ipv6Native: false,
        enableDns64: false,
        mapCustomerOwnedIpOnLaunch: false,
        tagSet: tags::show(&subnet.labels).unless_empty(),
    })
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let networks = vpc::networks(call).await?;
    let zones = Zones::load(call).await?;
    let subnets = networks.iter().flat_map(|network| {
        network
            .subnets
            .iter()
            .zip(std::iter::repeat(network.is_default))
    });
    Ok(subnets
        .map(|(subnet, is_default)| show(call, subnet, &zones, is_default))
        .collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    params.allow_only(&[("Ipv6Native", "false")])?;
    let network = params.id("VpcId", &VPC)?;
    let cidr = &vpc::range(call)?;
    let zones = Zones::load(call).await?;
    let zone = params
        .text("AvailabilityZone")
        .or(params.text("AvailabilityZoneId"));
    let mut result = call
        .change(v1::CreateSubnetRequest {
            network: network.clone(),
            name: call.name("subnet"),
            cidr: cidr.to_owned(),
            zone: zone
                .map(|name| zones.resolve("AvailabilityZone", name))
                .transpose()?
                .unwrap_or_default(),
            labels: tags::for_new(
                call,
                &SUBNET,
                &[(zones::GIVEN, params.text("AvailabilityZone"))],
            )?,
            ..Default::default()
        })
        .await;
    // The API has one error for a bad range, but EC2 distinguishes one that overlaps a subnet.
    if result.as_ref().is_err_and(|fault| fault.is("cidr")) {
        let range = |text: &str| text.parse::<Ipv4Prefix>().ok();
        let overlaps = |subnet: &v1::Subnet| {
            range(cidr)
                .zip(range(&subnet.cidr))
                .is_some_and(|(a, b)| a.overlaps(b))
        };
        result = match vpc::get(call, network).await?.subnets.iter().any(overlaps) {
            true => result.recode("cidr", "InvalidSubnet.Conflict"),
            false => result.recode("cidr", "InvalidSubnet.Range"),
        };
    }
    let subnet = result.recode("LIMIT_REACHED", "SubnetLimitExceeded")?;
    Ok(xml! { subnet: show(call, &subnet, &zones, false) })
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let subnet = params.id("SubnetId", &SUBNET)?;
    params.allow_only(&[
        ("EnableDns64.Value", "false"),
        ("PrivateDnsHostnameTypeOnLaunch", "ip-name"),
        ("EnableResourceNameDnsARecordOnLaunch.Value", "false"),
        ("EnableResourceNameDnsAAAARecordOnLaunch.Value", "false"),
    ])?;
    let ipv6 = params.flag("AssignIpv6AddressOnCreation.Value")?;
    let addresses = params.flag("MapPublicIpOnLaunch.Value")?;
    // As in EC2, a call changes one attribute.
    if addresses.is_some() {
        params.allow_only(&[("AssignIpv6AddressOnCreation.Value", "false")])?;
    }
    match addresses {
        None if let Some(public_ipv6) = ipv6 => {
            call.change(v1::SetSubnetPublicIpv6Request {
                subnet,
                public_ipv6,
                ..Default::default()
            })
            .await
        }
        Some(public_addresses) => {
            call.change(v1::SetSubnetPublicAddressesRequest {
                subnet,
                public_addresses,
                ..Default::default()
            })
            .await
        }
        None => {
            // Nothing changes, and the read only checks that the subnet exists.
            call.read(v1::GetSubnetRequest {
                subnet,
                ..Default::default()
            })
            .await
        }
    }?;
    Ok(done())
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let subnet = call.params.id("SubnetId", &SUBNET)?;
    call.change(v1::DeleteSubnetRequest {
        subnet,
        ..Default::default()
    })
    .await
    .recode("subnet", "OperationNotPermitted")
    .recode("CONFLICT", "DependencyViolation")?;
    Ok(done())
}
