//! Managed prefix lists.

use nube_proto::v1;
use nube_types::Labels;
use nube_types::limits::RULES_PER_SECURITY_GROUP_MAX;

use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{PREFIX_LIST, native_name};
use crate::listing::Listing;
use crate::params::Values;
use crate::tags;
use crate::xml::{Xml, non_empty};

pub const LISTS: Listing = Listing::new(
    "prefixListSet",
    "prefixListId",
    "owner-id prefix-list-id prefix-list-name",
)
.with_ids_and_tags("PrefixListId", &PREFIX_LIST)
.with_small_pages();
pub const ENTRIES: Listing = Listing::new("entrySet", "cidr", "").with_small_pages();

const MAX: &str = "aws:max-entries";
const STATE: &str = "aws:state";

pub async fn lists(call: &Call<'_>) -> Result<Vec<v1::PrefixList>> {
    call.read_all(v1::ListPrefixListsRequest::default()).await
}

async fn requested(call: &Call<'_>) -> Result<v1::PrefixList> {
    let id = call.params.id("PrefixListId", &PREFIX_LIST)?;
    PREFIX_LIST.find(lists(call).await?, &id, |list| &list.id)
}

fn max_entries(labels: &Labels) -> usize {
    tags::parsed(labels, MAX).unwrap_or(RULES_PER_SECURITY_GROUP_MAX)
}

fn show(call: &Call<'_>, list: &v1::PrefixList) -> Xml {
    xml! {
        prefixListId: &list.id,
        prefixListArn: call.arn("prefix-list", &list.id),
        prefixListName: tags::attribute(&list.labels, tags::NAME, &list.name),
        addressFamily: if list.ipv6 { "IPv6" } else { "IPv4" },
        state: tags::attribute(&list.labels, STATE, "create-complete"),
        maxEntries: max_entries(&list.labels).to_string(),
        version: list.version,
        ownerId: &call.account,
        tagSet: tags::show(&list.labels),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(lists(call)
        .await?
        .iter()
        .map(|list| show(call, list))
        .collect())
}

pub async fn entries(call: &Call<'_>) -> Result<Vec<Xml>> {
    let list = requested(call).await?;
    call.params
        .allow_only(&[("TargetVersion", &list.version.to_string())])?;
    Ok(list
        .entries
        .iter()
        .map(|(range, text)| xml! { cidr: range, description: non_empty(text) })
        .collect())
}

/// Reads a list of entries, and returns their descriptions by their ranges.
fn read_entries(call: &Call<'_>, name: &str) -> Result<Values> {
    let entries = call.params.structures(name).into_iter().map(|entry| {
        let range = entry.range("Cidr")?.ok_or_else(|| entry.missing("Cidr"))?;
        Ok((range, entry.line_or_empty("Description")?))
    });
    entries.collect()
}

/// Checks the number of entries against the request's `MaxEntries`, or else against `max`.
fn check_size(call: &Call<'_>, count: usize, max: usize) -> Result<()> {
    let new_max = call.params.number::<std::num::NonZeroU16>("MaxEntries")?;
    match new_max.map_or(max, |new_max| new_max.get().into()) {
        max if count > max => Err(Fault::new(
            "PrefixListMaxEntriesExceeded",
            format!("{count} entries are more than {max}; raise MaxEntries"),
        )),
        _ => Ok(()),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let entries = read_entries(call, "Entry")?;
    let name = params.required("PrefixListName")?;
    let max = params.required("MaxEntries")?;
    let ipv6 = params
        .either("AddressFamily", "IPv4", "IPv6")?
        .ok_or_else(|| params.missing("AddressFamily"))?;
    if entries.keys().any(|range| range.contains(':') != ipv6) {
        return Err(params.invalid("AddressFamily", "an entry has the other one"));
    }
    // `MaxEntries` is required here, so the fallback of 0 never applies.
    check_size(call, entries.len(), 0)?;
    let labels = tags::for_new(
        call,
        &PREFIX_LIST,
        &[
            (tags::NAME, params.line("PrefixListName")?),
            (MAX, Some(max)),
        ],
    )?;
    // EC2's names need not be unique.
    let name = native_name(name, &call.digits());
    let list = call
        .change(v1::CreatePrefixListRequest {
            name,
            ipv6,
            entries,
            labels,
            ..Default::default()
        })
        .await?;
    Ok(xml! { prefixList: show(call, &list) })
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let mut list = requested(call).await?;
    let add = read_entries(call, "AddEntry")?;
    let remove = read_entries(call, "RemoveEntry")?;
    // Only the entries that the request neither removes nor replaces count besides the added ones.
    list.entries
        .retain(|range, _| !remove.contains_key(range) && !add.contains_key(range));
    check_size(
        call,
        list.entries.len() + add.len(),
        max_entries(&list.labels),
    )?;
    let labels = tags::attributes(&[
        (tags::NAME, params.line("PrefixListName")?),
        (MAX, params.text("MaxEntries")),
        (STATE, Some("modify-complete")),
    ]);
    let request = v1::UpdatePrefixListRequest {
        prefix_list: list.id,
        add,
        remove: remove.into_keys().collect(),
        if_version: params.number("CurrentVersion")?.unwrap_or_default(),
        labels,
        ..Default::default()
    };
    let updated = call
        .change(request)
        .await
        .recode("RESOURCE_CHANGED", "PrefixListVersionMismatch")?;
    Ok(xml! { prefixList: show(call, &updated) })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let mut list = requested(call).await?;
    call.change(v1::DeletePrefixListRequest {
        prefix_list: list.id.clone(),
        ..Default::default()
    })
    .await?;
    list.labels
        .insert(STATE.to_owned(), "delete-complete".to_owned());
    Ok(xml! { prefixList: show(call, &list) })
}
