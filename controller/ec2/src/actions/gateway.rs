//! Internet gateways.

use nube_proto::v1;

use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{GATEWAY, VPC};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, list, non_empty};

pub const GATEWAYS: Listing = Listing::new(
    "internetGatewaySet",
    "internetGatewayId",
    "internet-gateway-id owner-id attachment.vpc-id=attachmentSet.vpcId attachment.state=attachmentSet.state",
)
.with_ids_and_tags("InternetGatewayId", &GATEWAY);

pub async fn gateways(call: &Call<'_>) -> Result<Vec<v1::Gateway>> {
    call.read_all(v1::ListGatewaysRequest::default()).await
}

fn show(call: &Call<'_>, gateway: &v1::Gateway) -> Xml {
    let attachment = non_empty(&gateway.network_id)
        .map(|id| xml! { vpcId: VPC.ec2_id(&id), state: "available" });
    xml! {
        internetGatewayId: &gateway.id,
        ownerId: &call.account,
        attachmentSet: list(attachment),
        tagSet: tags::show(&gateway.labels),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(gateways(call)
        .await?
        .iter()
        .map(|gateway| show(call, gateway))
        .collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let result = call
        .change(v1::CreateGatewayRequest {
            labels: tags::for_new(call, &GATEWAY, &[])?,
            ..Default::default()
        })
        .await;
    let gateway = result.recode("LIMIT_REACHED", "InternetGatewayLimitExceeded")?;
    Ok(xml! { internetGateway: show(call, &gateway) })
}

/// Attaches the gateway to a network, or detaches it if `network` is empty.
async fn set(call: &Call<'_>, gateway: String, network: String) -> Result<Xml> {
    call.change(v1::AttachGatewayRequest {
        gateway,
        network,
        ..Default::default()
    })
    .await
    .recode("CONFLICT", "Resource.AlreadyAssociated")?;
    Ok(done())
}

pub async fn attach(call: &Call<'_>) -> Result<Xml> {
    let gateway = call.params.id("InternetGatewayId", &GATEWAY)?;
    set(call, gateway, call.params.id("VpcId", &VPC)?).await
}

pub async fn detach(call: &Call<'_>) -> Result<Xml> {
    let gateway = call.params.id("InternetGatewayId", &GATEWAY)?;
    let network = call.params.id("VpcId", &VPC)?;
    let current = GATEWAY.find(gateways(call).await?, &gateway, |gateway| &gateway.id)?;
    if current.network_id != network {
        let text = format!("{gateway} is not attached to {}", VPC.ec2_id(&network));
        return Err(Fault::new("Gateway.NotAttached", text));
    }
    set(call, gateway, String::new()).await
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let gateway = call.params.id("InternetGatewayId", &GATEWAY)?;
    call.change(v1::DeleteGatewayRequest {
        gateway,
        ..Default::default()
    })
    .await
    .recode("CONFLICT", "DependencyViolation")?;
    Ok(done())
}
