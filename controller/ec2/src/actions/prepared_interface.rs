//! Network interfaces that are created before their instance. Such an interface only stores a
//! subnet, an address and groups for a launch. The instance's own port then shows the interface's id.

use nube_proto::v1::{self, LaunchTemplate};
use nube_types::Labels;
use nube_types::net::Ipv4Prefix;

use super::{address, group, instance, interface, reservation, stored, tag, vpc};
use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::id::{GROUP, INTERFACE, SUBNET, VPC, digits};
use crate::params::Values;
use crate::tags;
use crate::xml::{EMPTY, Xml, done, list};
use crate::zones::Zones;

/// The label in which an instance or an elastic address records the id of its prepared interface.
pub const LABEL: &str = "aws:interface";
const SUBNET_ID: &str = "aws:subnet";
const ADDRESS: &str = "aws:private-ip";
const GROUPS: &str = "aws:groups";

pub struct Prepared {
    /// The id in EC2.
    pub id: String,
    pub record: LaunchTemplate,
}

impl Prepared {
    fn new(record: LaunchTemplate) -> Self {
        Self {
            id: INTERFACE.ec2_id(&record.id),
            record,
        }
    }

    pub fn private_ip(&self) -> Option<&String> {
        self.record.labels.get(ADDRESS)
    }

    fn groups(&self) -> impl Iterator<Item = &str> {
        self.record
            .labels
            .get(GROUPS)
            .into_iter()
            .flat_map(|ids| ids.split_terminator(','))
    }

    /// Returns the instance that has this interface now.
    pub async fn instance(&self, call: &Call<'_>) -> Result<Option<v1::Instance>> {
        let labels = tags::attributes(&[(LABEL, Some(&self.id))]);
        let instances = call
            .read_all(v1::ListInstancesRequest {
                labels,
                ..Default::default()
            })
            .await?;
        Ok(instances
            .into_iter()
            .find(|instance| !instance::is_terminated(instance)))
    }

    /// Refuses an elastic address that the interface's next instance could not take.
    pub async fn check_gateway(&self, call: &Call<'_>) -> Result<()> {
        let request = v1::GetSubnetRequest {
            subnet: tags::attribute(&self.record.labels, SUBNET_ID, ""),
            ..Default::default()
        };
        let network_id = call.read(request).await?.network_id;
        let text = format!("{} has no internet gateway", VPC.ec2_id(&network_id));
        match vpc::get(call, network_id).await?.internet_gateway {
            true => Ok(()),
            false => Err(Fault::new("Gateway.NotAttached", text)),
        }
    }

    pub async fn set_groups(&self, call: &Call<'_>, groups: &[String]) -> Result<()> {
        tag::set_attribute(
            call,
            (stored::NATIVE, &self.record.id),
            GROUPS,
            Some(&groups.join(",")),
        )
        .await
    }

    fn in_use(&self, instance: &v1::Instance) -> Fault {
        Fault::new(
            "InvalidNetworkInterface.InUse",
            format!("{} is in use by {}", self.id, instance.id),
        )
    }
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Prepared>> {
    Ok(stored::INTERFACE
        .list(call)
        .await?
        .into_iter()
        .map(Prepared::new)
        .collect())
}

/// Returns the prepared interface whose id has the digits of `id`.
pub async fn find(call: &Call<'_>, id: &str) -> Result<Option<Prepared>> {
    Ok(all(call)
        .await?
        .into_iter()
        .find(|prepared| digits(&prepared.id) == digits(id)))
}

/// Describes an interface that no instance has.
pub async fn show_available(
    call: &Call<'_>,
    prepared: &Prepared,
    addresses: &[v1::Address],
) -> Result<Xml> {
    let labels = &prepared.record.labels;
    let subnet_id = tags::attribute(labels, SUBNET_ID, "");
    let subnet = match call
        .read(v1::GetSubnetRequest {
            subnet: subnet_id.clone(),
            ..Default::default()
        })
        .await
    {
        // A prepared interface does not keep its subnet from being deleted.
        Err(fault) if fault.is("NOT_FOUND") => v1::Subnet::default(),
        subnet => subnet?,
    };
    let mut groups = group::groups(call).await?;
    groups.retain(|group| prepared.groups().any(|id| id == group.id));
    let elastic = addresses
        .iter()
        .find(|address| address.labels.get(LABEL) == Some(&prepared.id));
    let address = xml! {
        privateIpAddress: prepared.private_ip(),
        association: elastic.map(|elastic| interface::association(call, &elastic.address, Some(elastic))),
    };
    let fields = xml! {
        networkInterfaceId: &prepared.id, subnetId: subnet_id, vpcId: VPC.ec2_id(&subnet.network_id),
        description: tags::attribute(labels, tags::DESCRIPTION, ""), ownerId: &call.account,
        status: "available", interfaceType: "interface", sourceDestCheck: true, requesterManaged: false,
        ipv6AddressesSet: EMPTY, tagSet: tags::show(labels),
        groupSet: list(groups.iter().map(|group| xml! { groupId: &group.id, groupName: group::name(group) })),
        privateIpAddressesSet: list(prepared.private_ip().map(|_| address.clone().and(xml! { primary: true }))),
    };
    Ok(fields
        .and(address)
        .and(Zones::load(call).await?.show(&subnet.labels, &subnet.zone)))
}

/// Reads the one private address that the request may name.
fn requested_address<'a>(call: &Call<'a>) -> Result<Option<&'a str>> {
    let params = &call.params;
    params.allow_only(&[
        ("SecondaryPrivateIpAddressCount", "0"),
        ("Ipv6AddressCount", "0"),
        ("EnablePrimaryIpv6", "false"),
    ])?;
    let mut addresses = Vec::from_iter(params.text("PrivateIpAddress"));
    for listed in params.structures("PrivateIpAddresses") {
        listed.allow_only(&[("Primary", "true")])?;
        addresses.push(listed.required("PrivateIpAddress")?);
    }
    addresses.dedup();
    match addresses.len() {
        0 | 1 => Ok(addresses.pop()),
        _ => Err(Fault::unsupported(
            "An interface has one private IPv4 address in Nube",
        )),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let subnet = params.id("SubnetId", &SUBNET)?;
    let private_ip = requested_address(call)?;
    let mut groups = params.ids("SecurityGroupId", &GROUP)?;
    let description = params.line("Description")?;
    let mut labels = tags::for_new(
        call,
        &INTERFACE,
        &[(tags::DESCRIPTION, description), (ADDRESS, private_ip)],
    )?;
    call.check_all_read()?;
    let subnet = call
        .read(v1::GetSubnetRequest {
            subnet,
            ..Default::default()
        })
        .await?;
    let range = subnet.cidr.parse::<Ipv4Prefix>().ok();
    if let Some(text) = private_ip
        && !text
            .parse()
            .ok()
            .zip(range)
            .is_some_and(|(address, range)| range.has(address))
    {
        return Err(Fault::invalid(
            "PrivateIpAddress",
            text,
            &format!("choose one in {}", subnet.cidr),
        ));
    }
    groups = group::in_network(call, &subnet.network_id, groups).await?;
    labels.extend(tags::attributes(&[
        (SUBNET_ID, Some(&subnet.id)),
        (GROUPS, Some(&groups.join(","))),
    ]));
    let record = stored::INTERFACE
        .create(call, &call.digits(), labels, Values::new())
        .await?;
    let description = show_available(call, &Prepared::new(record), &[]).await?;
    Ok(
        xml! { networkInterface: description, clientToken: params.text("ClientToken").map(str::to_owned) },
    )
}

/// Replaces a launch's `NetworkInterfaceId` with that interface's settings, and returns its id.
pub async fn expand(call: &Call<'_>, values: &mut Values, count: u32) -> Result<Option<String>> {
    let named = values.iter().find_map(|(name, id)| {
        let prefix = name
            .strip_suffix("NetworkInterfaceId")
            .filter(|prefix| prefix.starts_with("NetworkInterface."))?;
        (!id.is_empty()).then(|| (prefix.to_owned(), id.clone()))
    });
    let Some((prefix, id)) = named else {
        return Ok(None);
    };
    let mut take = |name: &str| values.remove(&format!("{prefix}{name}"));
    take("NetworkInterfaceId");
    if take("DeleteOnTermination").is_some_and(|value| value != "false") {
        return Err(Fault::unsupported(
            "An interface from CreateNetworkInterface outlives its instance in Nube",
        ));
    }
    let prepared = find(call, &INTERFACE.parse(&id)?)
        .await?
        .ok_or_else(|| INTERFACE.absent(&id))?;
    if count > 1 {
        return Err(Fault::combination(
            "Only one instance can be launched with an existing interface",
        ));
    }
    // The instance of an earlier attempt of this request is no conflict.
    let is_another =
        |instance: &v1::Instance| instance.labels.get(reservation::LABEL) != Some(&call.digits());
    if let Some(instance) = prepared.instance(call).await?.filter(is_another) {
        return Err(prepared.in_use(&instance));
    }
    let mut set =
        |name: &str, value: &str| values.insert(format!("{prefix}{name}"), value.to_owned());
    for (name, label) in [
        ("SubnetId", SUBNET_ID),
        ("PrivateIpAddress", ADDRESS),
        ("Description", tags::DESCRIPTION),
    ] {
        set(name, &tags::attribute(&prepared.record.labels, label, ""));
    }
    for (group, index) in prepared.groups().zip(1..) {
        set(&format!("SecurityGroupId.{index}"), group);
    }
    set("AssociatePublicIpAddress", "false");
    Ok(Some(prepared.id))
}

/// Gives a new instance the elastic address that was associated with its interface.
pub async fn take_address(call: &Call<'_>, instance: &mut v1::Instance) -> Result<()> {
    let Some(interface) = instance.labels.get(LABEL) else {
        return Ok(());
    };
    let addresses = address::addresses(call).await?;
    if let Some(address) = addresses
        .into_iter()
        .find(|address| address.labels.get(LABEL) == Some(interface))
    {
        instance.elastic_address = address::point_at(call, address.id, instance.id.clone(), true)
            .await?
            .address;
    }
    Ok(())
}

pub async fn detach(call: &Call<'_>) -> Result<Xml> {
    let attachment = call.params.required("AttachmentId")?;
    call.params.flag("Force")?;
    call.check_all_read()?;
    let instances = instance::including(call, Vec::new()).await?;
    let is_attached = |instance: &v1::Instance| {
        interface::attachment_id(instance) == attachment && !instance::is_terminated(instance)
    };
    match instances.iter().any(is_attached) {
        true => Err(Fault::new(
            "OperationNotPermitted",
            "An instance keeps its one interface; terminate the instance",
        )),
        false => Err(Fault::new(
            "InvalidAttachmentID.NotFound",
            "The attachment does not exist",
        )),
    }
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = call.params.id("NetworkInterfaceId", &INTERFACE)?;
    let Some(prepared) = find(call, &id).await? else {
        let mut owners = instance::including(call, vec![id.clone()])
            .await?
            .into_iter();
        return Err(
            match owners.find(|instance| !instance::is_terminated(instance)) {
                Some(_) => Fault::new(
                    "InvalidNetworkInterface.InUse",
                    format!("It is deleted with {id}"),
                ),
                None => INTERFACE.absent(&INTERFACE.ec2_id(&id)),
            },
        );
    };
    if let Some(instance) = prepared.instance(call).await? {
        return Err(prepared.in_use(&instance));
    }
    for address in address::addresses(call).await? {
        if address.labels.get(LABEL) == Some(&prepared.id) {
            tag::set(
                call,
                (crate::id::ADDRESS.native, &address.id),
                Labels::new(),
                vec![LABEL.to_owned()],
            )
            .await?;
        }
    }
    stored::delete(call, &prepared.record.id).await?;
    Ok(done())
}
