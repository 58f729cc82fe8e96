//! Elastic addresses. The addresses that launches allocate are not among them.

use nube_proto::v1;

use super::instance;
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::{ADDRESS, INSTANCE, INTERFACE, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, non_empty};

pub const ADDRESSES: Listing = Listing::new(
    "addressesSet",
    "allocationId",
    "allocation-id association-id domain instance-id network-interface-id private-ip-address public-ip",
)
.with_ids_and_tags("AllocationId", &ADDRESS)
.with_names("PublicIp", "publicIp", "InvalidAddress.NotFound");
pub const ATTRIBUTES: Listing =
    Listing::new("addressSet", "allocationId", "").with_ids("AllocationId", &ADDRESS);

pub async fn addresses(call: &Call<'_>) -> Result<Vec<v1::Address>> {
    let mut addresses = call.read_all(v1::ListAddressesRequest::default()).await?;
    addresses.retain(|address| !address.ephemeral);
    Ok(addresses)
}

/// Returns the id of the address's association with an instance or a NAT gateway.
pub fn association_id(address: &v1::Address) -> Option<String> {
    let holder = non_empty(&address.instance_id).or(non_empty(&address.nat_gateway_id))?;
    association(&address.id, &holder)
}

/// Derives an association's id from those of the address and of its holder, which is an instance
/// or a NAT gateway. So an old id cannot end an association with another holder.
pub fn association(address: &str, holder: &str) -> Option<String> {
    let number = |id| u64::from_str_radix(digits(id), 16).ok();
    Some(format!(
        "eipassoc-{:016x}",
        number(address)? ^ number(holder)?
    ))
}

fn show(call: &Call<'_>, address: &v1::Address) -> Xml {
    let instance = non_empty(&address.instance_id);
    xml! {
        allocationId: ADDRESS.ec2_id(&address.id),
        publicIp: &address.address,
        domain: "vpc",
        networkBorderGroup: call.region.to_owned(),
        publicIpv4Pool: "amazon",
        associationId: association_id(address),
        networkInterfaceId: instance.as_ref().map(|id| INTERFACE.ec2_id(id)),
        networkInterfaceOwnerId: instance.as_ref().map(|_| &call.account),
        instanceId: instance,
        tagSet: tags::show(&address.labels).unless_empty(),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let addresses = addresses(call).await?;
    let ids: Vec<_> = addresses
        .iter()
        .filter_map(|address| non_empty(&address.instance_id))
        .collect();
    let instances = if ids.is_empty() {
        Vec::new()
    } else {
        instance::including(call, ids).await?
    };
    let show = |address: &v1::Address| {
        let instance = instances
            .iter()
            .find(|instance| instance.id == address.instance_id);
        let private_ip = instance.map(|instance| &instance.private_ip);
        show(call, address).and(xml! { privateIpAddress: private_ip })
    };
    Ok(addresses.iter().map(show).collect())
}

pub async fn attributes(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.allow_only(&[("Attribute", "domain-name")])?;
    let show = |address: v1::Address| xml! { allocationId: ADDRESS.ec2_id(&address.id), publicIp: address.address };
    Ok(addresses(call).await?.into_iter().map(show).collect())
}

pub async fn allocate(call: &Call<'_>) -> Result<Xml> {
    call.params.allow_only(&[
        ("Domain", "vpc|standard"),
        ("PublicIpv4Pool", "amazon"),
        ("NetworkBorderGroup", call.region),
    ])?;
    let request = v1::AllocateAddressRequest {
        labels: tags::for_new(call, &ADDRESS, &[])?,
        ..Default::default()
    };
    let address = call
        .change(request)
        .await
        .recode("QUOTA_EXCEEDED", "AddressLimitExceeded")?;
    Ok(show(call, &address))
}

/// Returns the API's id of the address that the request names by `AllocationId` or `PublicIp`.
async fn requested(call: &Call<'_>) -> Result<String> {
    let ip = call.params.text("PublicIp");
    if let Some(id) = call.params.optional_id("AllocationId", &ADDRESS)? {
        return Ok(id);
    }
    let ip = ip.ok_or_else(|| call.params.missing("AllocationId"))?;
    let address = addresses(call)
        .await?
        .into_iter()
        .find(|address| address.address == ip);
    let absent = || {
        Fault::new(
            "InvalidAddress.NotFound",
            format!("Address '{}' not found.", shortened(ip)),
        )
    };
    Ok(address.ok_or_else(absent)?.id)
}

pub async fn associate(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let address = requested(call).await?;
    let interface = params.optional_id("NetworkInterfaceId", &INTERFACE)?;
    let instance = params.optional_id("InstanceId", &INSTANCE)?.or(interface);
    let instance = instance.ok_or_else(|| params.missing("InstanceId"))?;
    if params.text("PrivateIpAddress").is_some() {
        let private_ip = instance::get(call, instance.clone()).await?.private_ip;
        params.allow_only(&[("PrivateIpAddress", &private_ip)])?;
    }
    let r#move = params.flag("AllowReassociation")? != Some(false);
    let result = call
        .change(v1::AssociateAddressRequest {
            address,
            instance,
            r#move,
            ..Default::default()
        })
        .await;
    let address = result
        .recode("ADDRESS_IN_USE", "Resource.AlreadyAssociated")
        .recode("WRONG_STATE", "Gateway.NotAttached")?;
    Ok(done().and(xml! { associationId: association_id(&address) }))
}

pub async fn disassociate(call: &Call<'_>) -> Result<Xml> {
    let address = match call.params.text("AssociationId") {
        None => requested(call).await?,
        Some(id) => {
            let mut addresses = addresses(call).await?.into_iter();
            let address = addresses.find(|address| association_id(address).as_deref() == Some(id));
            let text = format!("The association ID '{}' does not exist", shortened(id));
            address
                .ok_or_else(|| Fault::new("InvalidAssociationID.NotFound", text))?
                .id
        }
    };
    call.change(v1::DisassociateAddressRequest {
        address,
        ..Default::default()
    })
    .await?;
    Ok(done())
}

pub async fn release(call: &Call<'_>) -> Result<Xml> {
    call.params
        .allow_only(&[("NetworkBorderGroup", call.region)])?;
    let address = requested(call).await?;
    call.change(v1::ReleaseAddressRequest {
        address,
        ..Default::default()
    })
    .await?;
    Ok(done())
}
