//! The tags of all kinds of resources.

use nube_proto::v1;
use nube_types::Labels;

use super::volume::{self, Disk};
use super::{ACTIONS, Work};
use super::{prepared_interface, stored};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::INTERFACE;
use crate::id::{KINDS, Kind, VOLUME};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done};

pub const TAGS: Listing = Listing::new("tagSet", "_key", "key value resource-id resource-type");

/// A resource as the API's kind and id.
type Target<'a> = (&'static str, &'a String);

pub async fn get(call: &Call<'_>, (kind, id): Target<'_>) -> Result<Labels> {
    let request = v1::GetLabelsRequest {
        kind: kind.to_owned(),
        resource: id.clone(),
    };
    Ok(call.read(request).await?.labels)
}

pub async fn set(
    call: &Call<'_>,
    (kind, id): Target<'_>,
    labels: Labels,
    remove: Vec<String>,
) -> Result<()> {
    call.change(v1::SetLabelsRequest {
        kind: kind.to_owned(),
        resource: id.clone(),
        labels,
        remove,
        ..Default::default()
    })
    .await
    .recode("labels", "TagLimitExceeded")?;
    Ok(())
}

pub async fn set_attribute(
    call: &Call<'_>,
    target: Target<'_>,
    key: &str,
    value: Option<&str>,
) -> Result<()> {
    set(call, target, tags::attributes(&[(key, value)]), Vec::new()).await
}

/// Returns the API's kind and id for each `ResourceId`. A volume may be an instance's root disk.
async fn targets(call: &Call<'_>) -> Result<Vec<(&'static str, String)>> {
    let mut targets = Vec::new();
    for id in call.params.list("ResourceId") {
        let kind = KINDS.iter().find(|kind| id.starts_with(kind.prefix));
        let unknown = || {
            Fault::new(
                "InvalidID",
                format!("The ID '{}' is not valid", shortened(id)),
            )
        };
        let kind = kind.ok_or_else(unknown)?;
        let id = kind.parse(id)?;
        if *kind == VOLUME
            && let Disk::Root(instance) = volume::find(call, &id).await?
        {
            targets.push(("root_disk", instance.id));
        } else if *kind == INTERFACE
            && let Some(prepared) = prepared_interface::find(call, &id).await?
        {
            targets.push((stored::NATIVE, prepared.record.id));
        } else {
            targets.push((kind.native, id));
        }
    }
    match targets.is_empty() {
        true => Err(call.params.missing("ResourceId")),
        false => Ok(targets),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let labels = tags::read(&call.params)?;
    let targets = targets(call).await?;
    if labels.is_empty() {
        return Err(call.params.missing("Tag"));
    }
    call.change_each(&targets, |(kind, id)| {
        set(call, (kind, id), labels.clone(), Vec::new())
    })
    .await?;
    Ok(done())
}

/// A tag with a value is removed only if it has that value. Without any tags, all are removed.
pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let mut selectors = Vec::new();
    for tag in call.params.structures("Tag") {
        selectors.push((tag.required("Key")?, tag.raw("Value")));
    }
    let mut changes = Vec::new();
    for (kind, id) in targets(call).await? {
        let mut labels = get(call, (kind, &id)).await?;
        labels.retain(|key, value| {
            let selects = |(wanted_key, wanted_value): &(&str, Option<&str>)| {
                wanted_key == key && wanted_value.is_none_or(|wanted| wanted == value)
            };
            tags::is_tag(key) && (selectors.is_empty() || selectors.iter().any(selects))
        });
        changes.push((kind, id, labels.into_keys().collect::<Vec<_>>()));
    }
    call.change_each(&changes, |(kind, id, keys)| {
        set(call, (kind, id), Labels::new(), keys.clone())
    })
    .await?;
    Ok(done())
}

/// Returns whether the filters may select resources of this kind.
fn is_wanted(call: &Call<'_>, kind: &Kind) -> bool {
    call.params.structures("Filter").iter().all(|filter| {
        let mut values = filter.list("Value").into_iter();
        let is_pattern = |value: &str| value.contains(['*', '?', '\\']);
        match filter.text("Name") {
            Some("resource-id") => {
                values.any(|value| is_pattern(value) || value.starts_with(kind.prefix))
            }
            Some("resource-type") => values.any(|value| is_pattern(value) || value == kind.name),
            _ => true,
        }
    })
}

/// Collects the tags from the lists of all kinds that have any.
pub async fn describe_all<'a>(call: &'a Call<'a>) -> Result<Vec<Xml>> {
    // Unknown parameters are refused first, because one of those lists might read them as its own.
    call.check_all_read()?;
    let mut tags = Vec::new();
    for action in ACTIONS {
        let Work::List(
            listing @ Listing {
                ids: Some((_, kind)),
                has_tags: true,
                ..
            },
            list,
        ) = action.work
        else {
            continue;
        };
        if !is_wanted(call, kind) {
            continue;
        }
        for item in list(call).await? {
            let id = item.get(listing.key);
            tags.extend(item.get("tagSet").items().iter().map(|tag| {
                let key = format!("{} {}", id.text(), tag.get("key").text());
                let resource = xml! { resourceId: id.clone(), resourceType: kind.name, _key: key };
                resource.and(tag.clone())
            }));
        }
    }
    Ok(tags)
}
