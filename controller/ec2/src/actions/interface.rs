//! The primary network interface, which is an instance's port. It has the instance's digits, unless
//! it was created beforehand.

use nube_proto::v1;

use super::instance::{self, Related};
use super::prepared_interface::{self, Prepared};
use super::{address, group};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{ADDRESS, GROUP, INTERFACE, VPC, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, list, non_empty, time};

pub const INTERFACES: Listing = Listing::new(
    "networkInterfaceSet",
    "networkInterfaceId",
    "network-interface-id subnet-id vpc-id availability-zone=_zones description status owner-id mac-address \
     interface-type requester-id private-ip-address private-dns-name group-id=groupSet.groupId \
     group-name=groupSet.groupName addresses.private-ip-address=privateIpAddress association.public-ip \
     association.allocation-id association.association-id attachment.attachment-id attachment.instance-id \
     attachment.instance-owner-id attachment.device-index attachment.status",
)
.with_ids_and_tags("NetworkInterfaceId", &INTERFACE);

pub fn dns_name(instance: &v1::Instance) -> String {
    format!("{}.{}.internal", instance.name, instance.network_name)
}

/// Returns the id of the instance's interface: that of a prepared one, or else one with its own digits.
pub fn id(instance: &v1::Instance) -> String {
    tags::attribute(
        &instance.labels,
        prepared_interface::LABEL,
        &INTERFACE.ec2_id(&instance.id),
    )
}

pub fn attachment_id(instance: &v1::Instance) -> String {
    format!("eni-attach-{}", digits(&instance.id))
}

pub fn association(call: &Call<'_>, ip: &String, elastic: Option<&v1::Address>) -> Xml {
    xml! {
        publicIp: ip, ipOwnerId: &call.account,
        allocationId: elastic.map(|address| ADDRESS.ec2_id(&address.id)),
        associationId: elastic.and_then(address::association_id),
    }
}

/// Returns the fields of an interface that its instance's description has too.
pub fn show(
    call: &Call<'_>,
    instance: &v1::Instance,
    related: &Related,
    elastic: Option<&v1::Address>,
) -> Xml {
    let association = non_empty(&instance.elastic_address).map(|ip| {
        association(call, &ip, elastic).and(xml! { publicDnsName: related.zones.public_name(&ip) })
    });
    let address = xml! {
        privateIpAddress: &instance.private_ip,
        privateDnsName: dns_name(instance),
        association: association,
    };
    let interface = xml! {
        networkInterfaceId: id(instance),
        subnetId: &instance.subnet_id,
        vpcId: VPC.ec2_id(&instance.network_id),
        description: tags::attribute(&instance.port_labels, tags::DESCRIPTION, ""),
        ownerId: &call.account,
        status: "in-use",
        interfaceType: "interface",
        macAddress: &instance.mac_address,
        sourceDestCheck: true,
        ipv6AddressesSet: list(instance.public_ipv6.then(|| xml! { ipv6Address: &instance.ipv6 })),
        groupSet: related.groups_of(instance),
        attachment: xml! {
            attachmentId: attachment_id(instance), instanceId: &instance.id,
            instanceOwnerId: &call.account,
            deviceIndex: "0",
            networkCardIndex: "0",
            status: "attached",
            attachTime: time(instance.created_at_ms),
            deleteOnTermination: !instance.labels.contains_key(prepared_interface::LABEL),
        },
        privateIpAddressesSet: list([address.clone().and(xml! { primary: true })]),
    };
    interface.and(address)
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let prepared = prepared_interface::all(call).await?;
    // The id of a prepared interface is unrelated to its instance's, so all instances are read then.
    let ids = call.params.ids("NetworkInterfaceId", &INTERFACE)?;
    let mut instances =
        instance::including(call, if prepared.is_empty() { ids } else { Vec::new() }).await?;
    instances.retain(|instance| !instance::is_terminated(instance));
    let related = Related::load(call, &instances).await?;
    let addresses = address::addresses(call).await?;
    let show = |instance: &v1::Instance| {
        let elastic = addresses
            .iter()
            .find(|address| address.instance_id == instance.id);
        let own = prepared.iter().find(|prepared| prepared.id == id(instance));
        let labels = own.map_or(&instance.port_labels, |prepared| &prepared.record.labels);
        show(call, instance, &related, elastic)
            .and(related.zones.show(&instance.labels, &instance.zone))
            .and(xml! { requesterManaged: false, tagSet: tags::show(labels) })
    };
    let mut descriptions = Vec::from_iter(instances.iter().map(show));
    for prepared in prepared
        .iter()
        .filter(|prepared| instances.iter().all(|instance| id(instance) != prepared.id))
    {
        descriptions.push(prepared_interface::show_available(call, prepared, &addresses).await?);
    }
    Ok(descriptions)
}

async fn modify_prepared(call: &Call<'_>, prepared: &Prepared, groups: Vec<String>) -> Result<Xml> {
    if !groups.is_empty() {
        if let Some(instance) = prepared.instance(call).await? {
            group::assign(call, instance.id, groups.clone()).await?;
        }
        prepared.set_groups(call, &groups).await?;
    }
    Ok(done())
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let instance = params.id("NetworkInterfaceId", &INTERFACE)?;
    params.allow_only(&[("SourceDestCheck.Value", "true")])?;
    let groups = params.ids("SecurityGroupId", &GROUP)?;
    if let Some(prepared) = prepared_interface::find(call, &instance).await? {
        return modify_prepared(call, &prepared, groups).await;
    }
    let changed = match groups.is_empty() {
        true => instance::get(call, instance.clone()).await.map(drop),
        false => group::assign(call, instance.clone(), groups).await,
    };
    changed
        .recode("security_groups", "InvalidGroup.NotFound")
        .map_err(|fault| match fault.code {
            "InvalidInstanceID.NotFound" => INTERFACE.absent(&INTERFACE.ec2_id(&instance)),
            _ => fault,
        })?;
    Ok(done())
}
