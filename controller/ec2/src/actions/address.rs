//! Elastic addresses. The addresses that launches allocate are not among them.

use nube_proto::v1;

use super::instance;
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shown};
use crate::id::{ADDRESS, INSTANCE, INTERFACE, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, some};

pub const ADDRESSES: Listing = Listing::new(
    "addressesSet",
    "allocationId",
    "allocation-id association-id domain instance-id network-interface-id private-ip-address public-ip",
)
.of("AllocationId", &ADDRESS)
.with_names("PublicIp", "publicIp", "InvalidAddress.NotFound");
pub const ATTRIBUTES: Listing =
    Listing::new("addressSet", "allocationId", "").with_ids("AllocationId", &ADDRESS);

pub async fn addresses(call: &Call<'_>) -> Result<Vec<v1::Address>> {
    let mut all = call.all(v1::ListAddressesRequest::default()).await?;
    all.retain(|it| !it.ephemeral);
    Ok(all)
}

/// It depends on the instance, so that an old id cannot end a later association.
pub fn association_id(address: &v1::Address) -> Option<String> {
    association(
        &address.id,
        &some(&address.instance_id).or(some(&address.nat_gateway_id))?,
    )
}

pub fn association(address: &str, user: &str) -> Option<String> {
    let number = |id| u64::from_str_radix(digits(id), 16).ok();
    Some(format!(
        "eipassoc-{:016x}",
        number(address)? ^ number(user)?
    ))
}

fn show(call: &Call<'_>, address: &v1::Address) -> Xml {
    let instance = some(&address.instance_id);
    xml! {
        allocationId: ADDRESS.of(&address.id),
        publicIp: &address.address,
        domain: "vpc",
        networkBorderGroup: call.region.to_owned(),
        publicIpv4Pool: "amazon",
        associationId: association_id(address),
        networkInterfaceId: instance.as_ref().map(|it| INTERFACE.of(it)),
        networkInterfaceOwnerId: instance.as_ref().map(|_| &call.account),
        instanceId: instance,
        tagSet: tags::show(&address.labels).unless_empty(),
    }
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let addresses = addresses(call).await?;
    let ids: Vec<_> = addresses
        .iter()
        .filter_map(|it| some(&it.instance_id))
        .collect();
    let instances = if ids.is_empty() {
        Vec::new()
    } else {
        instance::including(call, ids).await?
    };
    let show = |address: &v1::Address| {
        let instance = instances.iter().find(|it| it.id == address.instance_id);
        show(call, address).and(xml! { privateIpAddress: instance.map(|it| &it.private_ip) })
    };
    Ok(addresses.iter().map(show).collect())
}

pub async fn attributes(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.only(&[("Attribute", "domain-name")])?;
    let show = |it: v1::Address| xml! { allocationId: ADDRESS.of(&it.id), publicIp: it.address };
    Ok(addresses(call).await?.into_iter().map(show).collect())
}

pub async fn allocate(call: &Call<'_>) -> Result<Xml> {
    call.params.only(&[
        ("Domain", "vpc|standard"),
        ("PublicIpv4Pool", "amazon"),
        ("NetworkBorderGroup", call.region),
    ])?;
    let made = call
        .change(v1::AllocateAddressRequest {
            labels: tags::of_new(call, &ADDRESS, &[])?,
            ..Default::default()
        })
        .await;
    Ok(show(
        call,
        &made.on("QUOTA_EXCEEDED", "AddressLimitExceeded")?,
    ))
}

/// The API's id of the address that the request names by `AllocationId` or `PublicIp`.
async fn chosen(call: &Call<'_>) -> Result<String> {
    let ip = call.params.text("PublicIp");
    if let Some(id) = call.params.optional_id("AllocationId", &ADDRESS)? {
        return Ok(id);
    }
    let ip = ip.ok_or_else(|| call.params.missing("AllocationId"))?;
    let found = addresses(call)
        .await?
        .into_iter()
        .find(|it| it.address == ip);
    let absent = || {
        Fault::new(
            "InvalidAddress.NotFound",
            format!("Address '{}' not found.", shown(ip)),
        )
    };
    Ok(found.ok_or_else(absent)?.id)
}

pub async fn associate(call: &Call<'_>) -> Result<Xml> {
    let (params, address) = (&call.params, chosen(call).await?);
    let interface = params.optional_id("NetworkInterfaceId", &INTERFACE)?;
    let instance = params.optional_id("InstanceId", &INSTANCE)?.or(interface);
    let instance = instance.ok_or_else(|| params.missing("InstanceId"))?;
    if params.text("PrivateIpAddress").is_some() {
        params.only(&[(
            "PrivateIpAddress",
            &instance::get(call, instance.clone()).await?.private_ip,
        )])?;
    }
    let r#move = params.flag("AllowReassociation")? != Some(false);
    let made = call
        .change(v1::AssociateAddressRequest {
            address,
            instance,
            r#move,
            ..Default::default()
        })
        .await;
    let made = made
        .on("ADDRESS_IN_USE", "Resource.AlreadyAssociated")
        .on("WRONG_STATE", "Gateway.NotAttached")?;
    Ok(done().and(xml! { associationId: association_id(&made) }))
}

pub async fn disassociate(call: &Call<'_>) -> Result<Xml> {
    let address = match call.params.text("AssociationId") {
        None => chosen(call).await?,
        Some(id) => {
            let mut all = addresses(call).await?.into_iter();
            let found = all.find(|it| association_id(it).as_deref() == Some(id));
            let text = format!("The association ID '{}' does not exist", shown(id));
            found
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
    call.params.only(&[("NetworkBorderGroup", call.region)])?;
    let address = chosen(call).await?;
    call.change(v1::ReleaseAddressRequest {
        address,
        ..Default::default()
    })
    .await?;
    Ok(done())
}
