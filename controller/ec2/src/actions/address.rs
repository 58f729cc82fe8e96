//! Elastic addresses. The addresses that launches allocate are not among them.

use nube_proto::v1;

use super::instance;
use super::prepared_interface::{self, Prepared};
use super::tag;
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

/// Returns the id of the address's association with an interface, an instance or a NAT gateway.
pub fn association_id(address: &v1::Address) -> Option<String> {
    let interface = address.labels.get(prepared_interface::LABEL).cloned();
    let holder = interface
        .or(non_empty(&address.instance_id))
        .or(non_empty(&address.nat_gateway_id))?;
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
    let prepared = address.labels.get(prepared_interface::LABEL).cloned();
    let interface = prepared.or(instance.as_ref().map(|id| INTERFACE.ec2_id(id)));
    xml! {
        allocationId: ADDRESS.ec2_id(&address.id),
        publicIp: &address.address,
        domain: "vpc",
        networkBorderGroup: call.region.to_owned(),
        publicIpv4Pool: "amazon",
        associationId: association_id(address),
        networkInterfaceId: interface.as_ref(),
        networkInterfaceOwnerId: interface.as_ref().map(|_| &call.account),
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

/// Associates an address with an instance. With `move`, it is taken from another instance.
pub async fn point_at(
    call: &Call<'_>,
    address: String,
    instance: String,
    r#move: bool,
) -> Result<v1::Address> {
    call.change(v1::AssociateAddressRequest {
        address,
        instance,
        r#move,
        ..Default::default()
    })
    .await
    .recode("ADDRESS_IN_USE", "Resource.AlreadyAssociated")
    .recode("WRONG_STATE", "Gateway.NotAttached")
}

/// Records the prepared interface of an address, or that it has none. The address then follows
/// that interface from one instance to the next.
async fn set_interface(
    call: &Call<'_>,
    address: &mut v1::Address,
    interface: Option<&String>,
) -> Result<()> {
    let label = prepared_interface::LABEL;
    if address.labels.get(label) != interface {
        let labels = tags::attributes(&[(label, interface.map(String::as_str))]);
        address.labels.remove(label);
        address.labels.extend(labels.clone());
        let remove = Vec::from_iter(interface.is_none().then(|| label.to_owned()));
        tag::set(call, (ADDRESS.native, &address.id), labels, remove).await?;
    }
    Ok(())
}

/// Gives an address to a prepared interface, and to the instance that has that interface now, if any.
async fn associate_with_prepared(
    call: &Call<'_>,
    id: String,
    prepared: &Prepared,
    may_move: bool,
) -> Result<v1::Address> {
    call.params.allow_only(&[(
        "PrivateIpAddress",
        prepared.private_ip().map_or("", String::as_str),
    )])?;
    let is_here =
        |address: &v1::Address| address.labels.get(prepared_interface::LABEL) == Some(&prepared.id);
    let all = addresses(call).await?;
    if all.iter().any(|other| other.id != id && is_here(other)) {
        return Err(Fault::new(
            "Resource.AlreadyAssociated",
            "The interface has an address already; disassociate that one first",
        ));
    }
    let mut address = ADDRESS.find(all, &id, |address| &address.id)?;
    let is_elsewhere = association_id(&address).is_some() && !is_here(&address);
    if is_elsewhere && !may_move {
        return Err(Fault::new(
            "Resource.AlreadyAssociated",
            "The address is associated already",
        ));
    }
    if let Some(instance) = prepared.instance(call).await? {
        // This moves the address in one step, so a refusal leaves it where it is.
        address = point_at(call, id, instance.id, true).await?;
        set_interface(call, &mut address, Some(&prepared.id)).await?;
        return Ok(address);
    }
    prepared.check_gateway(call).await?;
    if is_elsewhere {
        call.change(v1::DisassociateAddressRequest {
            address: id.clone(),
            ..Default::default()
        })
        .await?;
    }
    // The label is set first, so that a concurrent launch either sees it or is seen by the lookup
    // below.
    set_interface(call, &mut address, Some(&prepared.id)).await?;
    match prepared.instance(call).await? {
        Some(instance) => point_at(call, id, instance.id, true).await,
        None => Ok(address),
    }
}

pub async fn associate(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let address = requested(call).await?;
    let interface = params.optional_id("NetworkInterfaceId", &INTERFACE)?;
    let holder = params.optional_id("InstanceId", &INSTANCE)?.or(interface);
    let holder = holder.ok_or_else(|| params.missing("InstanceId"))?;
    let may_move = params.flag("AllowReassociation")? != Some(false);
    if let Some(prepared) = prepared_interface::find(call, &holder).await? {
        let address = associate_with_prepared(call, address, &prepared, may_move).await?;
        return Ok(done().and(xml! { associationId: association_id(&address) }));
    }
    let instance = instance::get(call, holder).await?;
    params.allow_only(&[("PrivateIpAddress", &instance.private_ip)])?;
    let mut address = point_at(call, address, instance.id.clone(), may_move).await?;
    set_interface(
        call,
        &mut address,
        instance.labels.get(prepared_interface::LABEL),
    )
    .await?;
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
    let mut address = call
        .change(v1::DisassociateAddressRequest {
            address,
            ..Default::default()
        })
        .await?;
    set_interface(call, &mut address, None).await?;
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
