//! What the cluster offers, and who is calling: types, regions, zones and the account.

use nube_proto::v1;

use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::id::VPC;
use crate::listing::Listing;
use crate::xml::{EMPTY, Xml, list};
use crate::zones::Zones;

pub const TYPES: Listing = Listing::new(
    "instanceTypeSet",
    "instanceType",
    "instance-type current-generation free-tier-eligible memory-info.size-in-mib=memoryInfo.sizeInMiB \
     vcpu-info.default-vcpus=vCpuInfo.defaultVCpus \
     processor-info.supported-architecture=processorInfo.supportedArchitectures",
)
.with_names("InstanceType", "instanceType", "InvalidInstanceType");
pub const OFFERINGS: Listing =
    Listing::new("instanceTypeOfferingSet", "_key", "instance-type location");
pub const REGIONS: Listing = Listing::new("regionInfo", "regionName", "region-name opt-in-status")
    .with_names("RegionName", "regionName", "InvalidParameterValue");
pub const ZONES: Listing = Listing::new(
    "availabilityZoneInfo",
    "zoneName",
    "zone-name zone-id zone-type region-name opt-in-status state=zoneState",
)
.with_names("ZoneName", "zoneName", "InvalidParameterValue");
pub const ACCOUNT: Listing = Listing::new("accountAttributeSet", "attributeName", "").with_names(
    "AttributeName",
    "attributeName",
    "InvalidParameterValue",
);

/// The label that holds `ALIAS=TYPE`, so that an instance shows the name that it was given.
pub const ALIAS: &str = "aws:instance-type";

pub async fn offered(call: &Call<'_>) -> Result<v1::ListInstanceTypesResponse> {
    call.read(v1::ListInstanceTypesRequest::default()).await
}

pub async fn who_am_i(call: &Call<'_>) -> Result<v1::WhoAmIResponse> {
    call.read(v1::WhoAmIRequest {}).await
}

/// Returns the value of [`ALIAS`] for a type or an alias.
pub async fn alias(call: &Call<'_>, name: &str) -> Result<String> {
    let types = offered(call).await?.instance_types;
    let size = types
        .iter()
        .find(|size| names(size).any(|candidate| candidate == name));
    let size = size.ok_or_else(|| {
        let rule = "DescribeInstanceTypes lists the types, and the operator can add an alias with \
                    `cloudctl type alias`";
        Fault::invalid("InstanceType", name, rule)
    })?;
    Ok(format!("{name}={}", size.name))
}

fn names(size: &v1::InstanceType) -> impl Iterator<Item = &String> {
    std::iter::once(&size.name).chain(&size.aliases)
}

fn is_burstable(type_name: &str) -> bool {
    ["t2.", "t3.", "t3a."]
        .iter()
        .any(|family| type_name.starts_with(family))
}

pub async fn types(call: &Call<'_>) -> Result<Vec<Xml>> {
    let show = |size: &v1::InstanceType, name: &String| {
        xml! {
            instanceType: name,
            currentGeneration: true,
            freeTierEligible: false,
            bareMetal: false,
            burstablePerformanceSupported: is_burstable(name),
            dedicatedHostsSupported: false,
            autoRecoverySupported: false,
            supportedBootModes: list(["legacy-bios", "uefi"]),
            hibernationSupported: true,
            hypervisor: "xen",
            instanceStorageSupported: false,
            supportedUsageClasses: list(["on-demand"]),
            supportedRootDeviceTypes: list(["ebs"]),
            supportedVirtualizationTypes: list(["hvm"]),
            processorInfo: xml! { supportedArchitectures: list(["x86_64"]) },
            vCpuInfo: xml! {
                defaultVCpus: size.vcpus, defaultCores: size.vcpus, defaultThreadsPerCore: 1,
            },
            memoryInfo: xml! { sizeInMiB: size.memory_mib },
            ebsInfo: xml! {
                ebsOptimizedSupport: "unsupported", encryptionSupport: "unsupported",
                nvmeSupport: "unsupported",
            },
            placementGroupInfo: xml! { supportedStrategies: EMPTY },
            networkInfo: xml! {
                maximumNetworkInterfaces: 1,
                maximumNetworkCards: 1,
                defaultNetworkCardIndex: 0,
                networkPerformance: "Moderate",
                networkCards: list([xml! { networkCardIndex: 0, maximumNetworkInterfaces: 1 }]),
                ipv4AddressesPerInterface: 1,
                ipv6AddressesPerInterface: 1,
                ipv6Supported: true,
                enaSupport: "unsupported",
                efaSupported: false,
            },
        }
    };
    let types = offered(call).await?.instance_types;
    Ok(types
        .iter()
        .flat_map(|size| names(size).map(|name| show(size, name)))
        .collect())
}

pub async fn offerings(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.allow_only(&[(
        "LocationType",
        "region|availability-zone|availability-zone-id",
    )])?;
    let kind = call.params.text("LocationType").unwrap_or("region");
    let offered = offered(call).await?;
    let places = if kind == "region" {
        vec![call.region.to_owned()]
    } else if kind == "availability-zone" {
        Zones::load(call).await?.listed().cloned().collect()
    } else {
        offered.zones
    };
    let show = |name: &String, place: &String| {
        let key = format!("{name} {place}");
        xml! { instanceType: name, locationType: kind.to_owned(), location: place, _key: key }
    };
    let names = offered.instance_types.iter().flat_map(names);
    Ok(names
        .flat_map(|name| places.iter().map(|place| show(name, place)))
        .collect())
}

pub async fn regions(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.flag("AllRegions")?;
    // The call only makes the API check the access key.
    who_am_i(call).await?;
    Ok(vec![xml! {
        regionName: call.region.to_owned(),
        regionEndpoint: call.host.to_owned(),
        optInStatus: "opt-in-not-required",
    }])
}

pub async fn zones(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.flag("AllAvailabilityZones")?;
    let region = call.region.to_owned();
    let ids = call.params.list("ZoneId");
    let zones = Zones::load(call).await?;
    let filters = call.params.structures("Filter");
    let by_name = !call.params.list("ZoneName").is_empty()
        || filters
            .iter()
            .any(|filter| filter.text("Name") == Some("zone-name"));
    let show = |(name, zone): (&String, &String)| {
        let has_wanted_id = ids.is_empty() || ids.contains(&zone.as_str());
        // A name that is not listed is still found by a request for it.
        let is_visible = by_name || zones.is_listed(name, zone);
        xml! {
            zoneName: name,
            messageSet: EMPTY,
            zoneId: zone,
            zoneState: "available",
            zoneType: "availability-zone",
            optInStatus: "opt-in-not-required",
            regionName: &region,
            groupName: &region,
            networkBorderGroup: &region,
            _omit: !has_wanted_id || !is_visible,
        }
    };
    Ok(zones.all().map(show).collect())
}

pub async fn account(call: &Call<'_>) -> Result<Vec<Xml>> {
    let default = VPC.ec2_id(&super::vpc::default(call).await?);
    let show = |(name, value): (&'static str, String)| {
        xml! { attributeName: name, attributeValueSet: list([xml! { attributeValue: value }]) }
    };
    Ok([
        ("supported-platforms", "VPC".to_owned()),
        ("default-vpc", default),
    ]
    .map(show)
    .into())
}

pub async fn identity(call: &Call<'_>) -> Result<Xml> {
    let caller = who_am_i(call).await?;
    let name = caller.actor.rsplit('/').next().unwrap_or_default();
    let arn = format!("arn:aws:iam::{}:user/{name}", call.account);
    Ok(xml! { Arn: arn, UserId: caller.access_key_id, Account: &call.account })
}
