//! Fields that choose an existing resource by name. Their size does not grow with the project.

use std::collections::BTreeSet;

use nube_client::error::Result;
use nube_proto::v1::{
    ListImagesRequest, ListInstancesRequest, ListInstancesResponse, ListNetworksRequest,
};

use crate::view::{Choice, Field};
use crate::visit::Visit;

pub const CHOICES_MAX: u32 = 200;

/// Returns a field that selects one of `names`, or a text field if they are only the first page of
/// a longer list. `none` labels the empty choice.
pub fn field(
    name: &'static str,
    label: &str,
    none: &str,
    names: impl Iterator<Item = String>,
    next_page_token: &str,
) -> Field {
    if !next_page_token.is_empty() {
        return Field::text(name, label).example("Name or id");
    }
    let names: BTreeSet<String> = names.collect();
    Field::select(name, label, [Choice::new("", none)])
        .choices(names.into_iter().map(Choice::plain))
}

pub async fn first_instances(visit: &Visit) -> Result<ListInstancesResponse> {
    let request = ListInstancesRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    visit.client.call("list servers", request).await
}

/// Returns the choice of an instance, as a required argument of the form's command.
pub async fn instance(visit: &Visit) -> Result<Field> {
    let list = first_instances(visit).await?;
    let none = match list.instances.is_empty() {
        true => "Launch a server first",
        false => "Choose a server",
    };
    let names = list.instances.into_iter().map(|instance| instance.name);
    Ok(
        field("instance", "Server", none, names, &list.next_page_token)
            .required()
            .argument(),
    )
}

pub async fn image(visit: &Visit, none: &str) -> Result<Field> {
    let request = ListImagesRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list images", request).await?;
    let offered = list
        .images
        .into_iter()
        .filter(|image| image.clones_of.is_empty());
    Ok(field(
        "image",
        "Image",
        none,
        offered.map(|image| image.name),
        &list.next_page_token,
    ))
}

pub async fn network(visit: &Visit, none: &str) -> Result<Field> {
    let request = ListNetworksRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list networks", request).await?;
    let names = list.networks.into_iter().map(|network| network.name);
    Ok(field("network", "Network", none, names, &list.next_page_token).flag("--network"))
}
