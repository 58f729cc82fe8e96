//! NAT gateways.

use nube_proto::v1;

use super::address;
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{ADDRESS, NAT, SUBNET, VPC};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, list, time};

pub const NATS: Listing = Listing::new(
    "natGatewaySet",
    "natGatewayId",
    "nat-gateway-id state subnet-id vpc-id",
)
.with_ids_and_tags("NatGatewayId", &NAT);

fn show(gateway: &v1::NatGateway) -> Xml {
    xml! {
        natGatewayId: &gateway.id,
        subnetId: &gateway.subnet_id,
        vpcId: VPC.ec2_id(&gateway.network_id),
        state: "available",
        connectivityType: "public",
        availabilityMode: "zonal",
        createTime: time(gateway.created_at_ms),
        natGatewayAddressSet: list([xml! {
            allocationId: ADDRESS.ec2_id(&gateway.address_id),
            associationId: address::association(&gateway.address_id, &gateway.id),
            publicIp: &gateway.address,
            isPrimary: true,
            status: "succeeded",
        }]),
        tagSet: tags::show(&gateway.labels),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(call
        .read_all(v1::ListNatGatewaysRequest::default())
        .await?
        .iter()
        .map(show)
        .collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    params.allow_only(&[
        ("ConnectivityType", "public"),
        ("AvailabilityMode", "zonal"),
    ])?;
    let request = v1::CreateNatGatewayRequest {
        name: call.name("nat"),
        subnet: params.id("SubnetId", &SUBNET)?,
        address: params.id("AllocationId", &ADDRESS)?,
        labels: tags::for_new(call, &NAT, &[])?,
        ..Default::default()
    };
    let gateway = call
        .change(request)
        .await
        .recode("ADDRESS_IN_USE", "Resource.AlreadyAssociated")
        .recode("LIMIT_REACHED", "NatGatewayLimitExceeded")?;
    Ok(
        xml! { natGateway: show(&gateway), clientToken: params.text("ClientToken").map(str::to_owned) },
    )
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = call.params.id("NatGatewayId", &NAT)?;
    call.change(v1::DeleteNatGatewayRequest {
        nat_gateway: id.clone(),
        ..Default::default()
    })
    .await?;
    Ok(xml! { natGatewayId: id })
}
