//! Instance types as choices, with their prices and with the reason if one does not fit.

use nube_client::error::Result;
use nube_present::quota::UNLIMITED;
use nube_present::text::{amount, amount_mib, mib};
use nube_proto::v1::{
    Image, Instance, InstanceKind, InstanceType, ListInstanceTypesRequest, QuotaLeft,
};

use crate::pages::compute::instance;
use crate::pages::storage::image;
use crate::view::{Choice, Control, Field, Meter};
use crate::visit::Visit;

/// Returns the types for a launch of `count` instances from one of the `versions` of an image.
pub async fn field_for_launch(
    visit: &Visit,
    versions: &[Image],
    quota: &[QuotaLeft],
    count: u32,
) -> Result<Field> {
    let chosen = visit.get("instance_type");
    // Each type is checked against the newest version of its kind, which is container or VM.
    let offer = |size: &InstanceType| {
        let suits = |version: &&Image| image::is_for_containers(version) == is_for_containers(size);
        let image = versions
            .iter()
            .filter(suits)
            .max_by_key(|version| version.created_at_ms);
        let obstacle = match image {
            // A choice that was made for another image stays visible, so that it can be changed.
            None if size.name == chosen => Some("Not for this image".to_owned()),
            None => return None,
            Some(image) if image.memory_mib_min > size.memory_mib => Some(format!(
                "The image needs {} of memory",
                mib(image.memory_mib_min)
            )),
            Some(image) => exceeded_quota(quota, size, image.disk_mib_min, count),
        };
        Some(Choice {
            obstacle,
            ..choice(size)
        })
    };
    let automatic = Choice::new("", "Automatic").detail("The smallest that suits the system");
    let offered = all(visit).await?;
    let offered = offered
        .iter()
        .filter(|size| !size.retired)
        .filter_map(offer);
    Ok(field([automatic].into_iter().chain(offered)))
}

/// Returns the instance's own type, and the types of its kind that are not retired.
pub async fn field_for_instance(visit: &Visit, instance: &Instance) -> Result<Field> {
    let mut sizes = all(visit).await?;
    sizes.retain(|size| {
        let is_alike = is_for_containers(size) == instance::is_container(instance);
        size.name == instance.instance_type || (is_alike && !size.retired)
    });
    Ok(field(sizes.iter().map(choice)))
}

pub async fn all(visit: &Visit) -> Result<Vec<InstanceType>> {
    let request = ListInstanceTypesRequest {
        include_retired: true,
    };
    let list = visit.client.call("list types", request).await?;
    Ok(list.instance_types)
}

fn is_for_containers(size: &InstanceType) -> bool {
    size.kind() == InstanceKind::Container
}

fn field(choices: impl Iterator<Item = Choice>) -> Field {
    Field::new(Control::Radios, "instance_type", "Size")
        .choices(choices)
        .flag("--type")
}

fn choice(size: &InstanceType) -> Choice {
    let kind = if is_for_containers(size) {
        "Container"
    } else {
        "VM"
    };
    let sharing = match &size.devices {
        Some(devices) => format!("\n{}", nube_present::room::devices(devices)),
        None if size.releases_memory => "\nA start may wait for memory".to_owned(),
        None => String::new(),
    };
    Choice::plain(&size.name).detail(format!(
        "{} {} per month\n{kind} · {} vCPU\n{} memory\n{} disk{sharing}",
        amount(size.price_nanos_per_month),
        size.currency,
        size.vcpus,
        mib(size.memory_mib),
        mib(size.disk_mib)
    ))
}

/// Names the first quota that `count` instances of this type would exceed.
fn exceeded_quota(
    quota: &[QuotaLeft],
    size: &InstanceType,
    disk_mib_min: u64,
    count: u32,
) -> Option<String> {
    quota.iter().find_map(|row| {
        let per_instance = match row.resource.as_str() {
            "vcpus" => size.vcpus.into(),
            "memory_mib" => size.memory_mib,
            "disk_mib" => size.disk_mib.max(disk_mib_min),
            _ => 1,
        };
        let free = row.limit.saturating_sub(row.used);
        (per_instance.saturating_mul(count.into()) > free)
            .then(|| format!("{} quota: {} left", name(row), quantity(row, free)))
    })
}

/// Returns the quota as it would be after the launch, or `None` without a limit.
pub fn meter(row: &QuotaLeft) -> Option<Meter> {
    let used = row.used.saturating_add(row.asked);
    let limit = Some(row.limit).filter(|limit| *limit != UNLIMITED)?;
    let text = format!("{} of {}", quantity(row, used), quantity(row, limit));
    let label = format!("{} quota", name(row));
    Some(Meter::new(label, used, Some(limit), text))
}

fn name(row: &QuotaLeft) -> &str {
    match row.resource.as_str() {
        "instances" => "Server",
        "vcpus" => "vCPU",
        "memory_mib" => "Memory",
        "disk_mib" => "Disk",
        "addresses" => "Address",
        "exposed_ports" => "Exposed port",
        "names" => "Web address",
        other => other,
    }
}

fn quantity(row: &QuotaLeft, number: u64) -> String {
    match row.resource.ends_with("_mib") {
        true => amount_mib(number),
        false => number.to_string(),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_type_beyond_the_quota_names_what_is_left() {
        let quota = [QuotaLeft {
            resource: "memory_mib".into(),
            limit: 4096,
            used: 2048,
            ..QuotaLeft::default()
        }];
        let size = InstanceType {
            memory_mib: 1024,
            ..InstanceType::default()
        };
        assert_eq!(exceeded_quota(&quota, &size, 0, 2), None);
        for count in [3, u32::MAX] {
            let reason = exceeded_quota(&quota, &size, 0, count);
            assert_eq!(reason.as_deref(), Some("Memory quota: 2 GiB left"));
        }
    }
}
