//! The tags of all kinds of resources.

use nube_proto::v1;
use nube_types::Labels;

use super::volume::{self, Disk};
use super::{ACTIONS, Work};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shown};
use crate::id::{KINDS, Kind, VOLUME};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done};

pub const TAGS: Listing = Listing::new("tagSet", "_key", "key value resource-id resource-type");

/// A resource as the API's kind and id.
type Target<'a> = (&'static str, &'a String);

pub async fn get(call: &Call<'_>, (kind, id): Target<'_>) -> Result<Labels> {
    let (kind, resource) = (kind.to_owned(), id.clone());
    Ok(call
        .read(v1::GetLabelsRequest { kind, resource })
        .await?
        .labels)
}

pub async fn set(
    call: &Call<'_>,
    (kind, id): Target<'_>,
    labels: Labels,
    remove: Vec<String>,
) -> Result<()> {
    let (kind, resource) = (kind.to_owned(), id.clone());
    call.change(v1::SetLabelsRequest {
        kind,
        resource,
        labels,
        remove,
        ..Default::default()
    })
    .await
    .on("labels", "TagLimitExceeded")?;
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

async fn targets(call: &Call<'_>) -> Result<Vec<(&'static str, String)>> {
    let mut targets = Vec::new();
    for id in call.params.list("ResourceId") {
        let kind = KINDS.iter().find(|it| id.starts_with(it.prefix));
        let unknown = || Fault::new("InvalidID", format!("The ID '{}' is not valid", shown(id)));
        let kind = kind.ok_or_else(unknown)?;
        let id = kind.parse(id)?;
        targets.push(match *kind == VOLUME {
            true if let Disk::Root(instance) = volume::find(call, &id).await? => {
                ("root_disk", instance.id)
            }
            _ => (kind.native, id),
        });
    }
    match targets.is_empty() {
        true => Err(call.params.missing("ResourceId")),
        false => Ok(targets),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let (labels, targets) = (tags::read(&call.params)?, targets(call).await?);
    if labels.is_empty() {
        return Err(call.params.missing("Tag"));
    }
    call.for_all(&targets, |(kind, id)| {
        set(call, (kind, id), labels.clone(), Vec::new())
    })
    .await?;
    Ok(done())
}

/// A tag with a value is removed only if it has that value. Without any tags, all are removed.
pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let (mut asked, mut changes) = (Vec::new(), Vec::new());
    for tag in call.params.each("Tag") {
        asked.push((tag.required("Key")?, tag.raw("Value")));
    }
    for (kind, id) in targets(call).await? {
        let mut labels = get(call, (kind, &id)).await?;
        labels.retain(|key, value| {
            let is_meant = |(wanted, only): &(&str, Option<&str>)| {
                wanted == key && only.is_none_or(|it| it == value)
            };
            tags::is_tag(key) && (asked.is_empty() || asked.iter().any(is_meant))
        });
        changes.push((kind, id, labels.into_keys().collect::<Vec<_>>()));
    }
    call.for_all(&changes, |(kind, id, keys)| {
        set(call, (kind, id), Labels::new(), keys.clone())
    })
    .await?;
    Ok(done())
}

/// Whether the filters may select resources of this kind.
fn is_wanted(call: &Call<'_>, kind: &Kind) -> bool {
    call.params.each("Filter").iter().all(|filter| {
        let mut values = filter.list("Value").into_iter();
        let is_pattern = |it: &str| it.contains(['*', '?', '\\']);
        match filter.text("Name") {
            Some("resource-id") => values.any(|it| is_pattern(it) || it.starts_with(kind.prefix)),
            Some("resource-type") => values.any(|it| is_pattern(it) || it == kind.name),
            _ => true,
        }
    })
}

pub async fn all<'a>(call: &'a Call<'a>) -> Result<Vec<Xml>> {
    // The other lists must not see parameters that are meant for them.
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
                let own = xml! { resourceId: id.clone(), resourceType: kind.name, _key: key };
                own.and(tag.clone())
            }));
        }
    }
    Ok(tags)
}
