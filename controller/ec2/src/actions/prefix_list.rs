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
use crate::xml::{Xml, some};

pub const LISTS: Listing = Listing::new(
    "prefixListSet",
    "prefixListId",
    "owner-id prefix-list-id prefix-list-name",
)
.of("PrefixListId", &PREFIX_LIST)
.with_small_pages();
pub const ENTRIES: Listing = Listing::new("entrySet", "cidr", "").with_small_pages();

const MAX: &str = "aws:max-entries";
const STATE: &str = "aws:state";

pub async fn lists(call: &Call<'_>) -> Result<Vec<v1::PrefixList>> {
    call.all(v1::ListPrefixListsRequest::default()).await
}

async fn chosen(call: &Call<'_>) -> Result<v1::PrefixList> {
    let id = call.params.id("PrefixListId", &PREFIX_LIST)?;
    PREFIX_LIST.find(lists(call).await?, &id, |it| &it.id)
}

fn max(labels: &Labels) -> usize {
    tags::parsed(labels, MAX).unwrap_or(RULES_PER_SECURITY_GROUP_MAX)
}

fn show(call: &Call<'_>, it: &v1::PrefixList) -> Xml {
    xml! {
        prefixListId: &it.id,
        prefixListArn: call.arn("prefix-list", &it.id),
        prefixListName: tags::attribute(&it.labels, tags::NAME, &it.name),
        addressFamily: if it.ipv6 { "IPv6" } else { "IPv4" },
        state: tags::attribute(&it.labels, STATE, "create-complete"),
        maxEntries: max(&it.labels).to_string(),
        version: it.version,
        ownerId: &call.account,
        tagSet: tags::show(&it.labels),
    }
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(lists(call).await?.iter().map(|it| show(call, it)).collect())
}

pub async fn entries(call: &Call<'_>) -> Result<Vec<Xml>> {
    let list = chosen(call).await?;
    call.params
        .only(&[("TargetVersion", &list.version.to_string())])?;
    Ok(list
        .entries
        .iter()
        .map(|(range, text)| xml! { cidr: range, description: some(text) })
        .collect())
}

fn asked(call: &Call<'_>, name: &str) -> Result<Values> {
    let each = call.params.each(name).into_iter().map(|it| {
        Ok((
            it.range("Cidr")?.ok_or_else(|| it.missing("Cidr"))?,
            it.line_or_empty("Description")?,
        ))
    });
    each.collect()
}

fn check_size(call: &Call<'_>, count: usize, max: usize) -> Result<()> {
    match call
        .params
        .number::<std::num::NonZeroU16>("MaxEntries")?
        .map_or(max, |it| it.get().into())
    {
        max if count > max => Err(Fault::new(
            "PrefixListMaxEntriesExceeded",
            format!("{count} entries are more than {max}; raise MaxEntries"),
        )),
        _ => Ok(()),
    }
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let (params, entries) = (&call.params, asked(call, "Entry")?);
    let (name, max) = (
        params.required("PrefixListName")?,
        params.required("MaxEntries")?,
    );
    let ipv6 = params
        .either("AddressFamily", "IPv4", "IPv6")?
        .ok_or_else(|| params.missing("AddressFamily"))?;
    if entries.keys().any(|it| it.contains(':') != ipv6) {
        return Err(params.invalid("AddressFamily", "an entry has the other one"));
    }
    check_size(call, entries.len(), 0)?;
    let labels = tags::of_new(
        call,
        &PREFIX_LIST,
        &[
            (tags::NAME, params.line("PrefixListName")?),
            (MAX, Some(max)),
        ],
    )?;
    // EC2's names need not be unique.
    let name = native_name(name, &call.digits());
    let made = call
        .change(v1::CreatePrefixListRequest {
            name,
            ipv6,
            entries,
            labels,
            ..Default::default()
        })
        .await?;
    Ok(xml! { prefixList: show(call, &made) })
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let (params, mut list) = (&call.params, chosen(call).await?);
    let (add, remove) = (asked(call, "AddEntry")?, asked(call, "RemoveEntry")?);
    list.entries
        .retain(|range, _| !remove.contains_key(range) && !add.contains_key(range));
    check_size(call, list.entries.len() + add.len(), max(&list.labels))?;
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
    let now = call
        .change(request)
        .await
        .on("RESOURCE_CHANGED", "PrefixListVersionMismatch")?;
    Ok(xml! { prefixList: show(call, &now) })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let mut list = chosen(call).await?;
    call.change(v1::DeletePrefixListRequest {
        prefix_list: list.id.clone(),
        ..Default::default()
    })
    .await?;
    list.labels
        .insert(STATE.to_owned(), "delete-complete".to_owned());
    Ok(xml! { prefixList: show(call, &list) })
}
