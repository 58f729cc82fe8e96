//! Images: list, show, share, publish and delete.

use std::collections::BTreeMap;

use nube_client::error::Result;
use nube_present::resource::storage::image::boot;
use nube_present::view::View;
use nube_proto::v1::{
    DeleteImageRequest, DiskFormat, GetImageRequest, Image, ListImagesRequest,
    SetImagePublicRequest, SetImageShareRequest,
};

use crate::action::Done;
use crate::pages::compute::launch;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::{segment, with_query};
use crate::view::{Card, Choice, Command, Field, Form, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

const FOREIGN: &str = "It belongs to another project";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/images", list).menu(Menu::Images, 10, "Images"),
        Route::page("/images/{id}", show).shows("image"),
        Route::action("/images/{id}/delete", delete_form, delete),
        Route::variant("/images/{id}/share", true, (share_form, share)),
        Route::variant("/images/{id}/unshare", false, (share_form, share)),
        Route::variant(
            "/images/{id}/share-with-children",
            true,
            (children_form, share_with_children),
        ),
        Route::variant(
            "/images/{id}/unshare-with-children",
            false,
            (children_form, share_with_children),
        ),
        Route::variant("/images/{id}/publish", true, (publish_form, publish)),
        Route::variant("/images/{id}/unpublish", false, (publish_form, publish)),
    ]
}

pub async fn get(visit: &Visit, image: &str) -> Result<Image> {
    let request = GetImageRequest {
        image: image.to_owned(),
    };
    visit.client.call("show image", request).await
}

/// Returns the images, without those that hold snapshots and clones.
pub async fn launchable(visit: &Visit) -> Result<Vec<Image>> {
    let request = ListImagesRequest::default();
    let mut list = visit.client.all("list images", request).await?;
    list.images.retain(|image| image.clones_of.is_empty());
    Ok(list.images)
}

/// Returns one choice for each name, because the API selects the version.
pub fn choices(images: &[Image]) -> Vec<Choice> {
    let mut kinds = BTreeMap::<&str, Vec<&str>>::new();
    for image in images {
        kinds.entry(&image.name).or_default().push(kind(image));
    }
    let choice = |(name, mut kinds): (&str, Vec<&str>)| {
        kinds.sort_unstable();
        kinds.dedup();
        Choice::plain(name)
            .detail(kinds.join(" or "))
            .with_system_mark()
    };
    kinds.into_iter().map(choice).collect()
}

/// Returns the first of the [`choices`] that can run as a VM.
pub fn first_for_vms(images: &[Image]) -> Option<&str> {
    let for_vms = images.iter().filter(|image| !is_for_containers(image));
    for_vms.map(|image| image.name.as_str()).min()
}

pub fn is_for_containers(image: &Image) -> bool {
    matches!(
        image.disk_format(),
        DiskFormat::Rootfs | DiskFormat::Application
    )
}

pub fn title(image: &Image) -> String {
    format!("{} {}", image.name, image.version)
        .trim_end()
        .to_owned()
}

pub fn none() -> Part {
    let next = "A server boots from an image. Add one from the catalog, a URL or a file.";
    Part::empty("No images yet", next, None)
}

fn kind(image: &Image) -> &'static str {
    match image.disk_format() {
        DiskFormat::Rootfs | DiskFormat::Application | DiskFormat::Cd => boot(image),
        _ => "VM",
    }
}

fn path(image: &Image, rest: &str) -> String {
    format!("/images/{}{rest}", segment(&image.id))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListImagesRequest::default();
    let mut list = visit.list("list images", request).await?;
    // Snapshots have their own list, and the image of clones ends with them.
    list.images.retain(|image| image.clones_of.is_empty());
    list.images.sort_by_cached_key(title);
    let currency = launch::prices(&visit).await?.currency;
    let launch = |image: &Image| [launch::button(&visit, "Launch", &image.id)];
    let table = Table::with_actions("Images", &list.images, launch)
        .paged_in_order(&visit, &list.next_page_token)
        .or(none());
    Ok(Page::new("Images")
        .summary(format!(
            "What servers boot from, including shared images. Prices are in {currency}."
        ))
        .card(Card::untitled().with(table))
        .card(super::import::card(&visit))
        .command(Command::new("image list"))
        .watch(&["image"]))
}

async fn show(visit: Visit) -> Result<Page> {
    let image = get(&visit, &visit.parameter("id")).await?;
    let is_foreign = !image.offered_by.is_empty();
    let labels = label::button(&visit, "image", &image.id).disabled_if(is_foreign, FOREIGN);
    let delete = visit.button(Role::Member, "Delete", path(&image, "/delete"));
    let page = Page::new(title(&image))
        .parent("Images", "/images")
        .button(launch::button(&visit, "Launch", &image.id).primary())
        .button(delete.danger().disabled_if(is_foreign, FOREIGN))
        .card(Card::new("Image").button(labels).with(image.details()))
        .command(Command::new("image show").argument(&image.id))
        .watch(&["image"]);
    Ok(if is_foreign {
        page
    } else {
        page.card(shares(&visit, &image))
    })
}

fn shares(visit: &Visit, image: &Image) -> Card {
    let row = |project: &String| {
        let path = with_query(&path(image, "/unshare"), [("project", project.as_str())]);
        vec![
            project.into(),
            Value::buttons([visit.button(Role::Admin, "Stop sharing", path)]),
        ]
    };
    let (label, subpath, unshared_text) = match image.public {
        true => ("Unpublish", "/unpublish", "Every project can launch it."),
        false => ("Publish", "/publish", "Only this project can launch it."),
    };
    let children_row = image.for_children.then(|| {
        let stop = visit.button(
            Role::Admin,
            "Stop sharing",
            path(image, "/unshare-with-children"),
        );
        vec!["All child projects".into(), Value::buttons([stop])]
    });
    let table = Table::new("Shares", &["Project", "Actions"])
        .rows(children_row)
        .rows(image.shared_with.iter().map(row))
        .or(Part::text(unshared_text));
    let mut card = Card::new("Sharing");
    if visit.who.may_have_children && !image.for_children {
        card = card.button(visit.button(
            Role::Admin,
            "Share with child projects",
            path(image, "/share-with-children"),
        ));
    }
    card.button(visit.button(Role::Admin, "Share", path(image, "/share")))
        .button(visit.button(Role::ClusterAdmin, label, path(image, subpath)))
        .with(table)
}

/// Returns a form about the URL's image. Its command has the id, because a name may stand for
/// several versions.
async fn form(visit: &Visit, label: &str, subcommand: &'static str) -> Result<Form> {
    let image = get(visit, &visit.parameter("id")).await?;
    let command = Command::new(subcommand).argument(&image.id);
    let form = Form::new(format!("{label} image {}", title(&image)), label, command);
    Ok(form.parent(title(&image), path(&image, "")))
}

/// Returns the note on what granting or withdrawing access to an image means.
fn access_note(is_given: bool) -> Part {
    match is_given {
        true => Part::note(
            Tone::Warning,
            "Anyone who launches the image can read its whole disk.",
        ),
        false => Part::text("Servers that were launched from it keep running."),
    }
}

async fn share_form(visit: Visit, shared: bool) -> Result<Form> {
    let form = match shared {
        true => form(&visit, "Share", "image share").await?,
        false => form(&visit, "Stop sharing", "image unshare").await?,
    };
    let project = Field::text("project", "Name of the other project").required();
    Ok(form.note(access_note(shared)).field(project.flag("--with")))
}

async fn share(visit: Visit, shared: bool) -> Result<Done> {
    let request = SetImageShareRequest {
        request_id: visit.request_id(),
        image: visit.parameter("id"),
        project: visit.get("project"),
        shared,
        children: false,
    };
    let image = visit.client.call("share image", request).await?;
    let verb = if shared { "Shared" } else { "No longer shared" };
    Ok(Done::go(
        path(&image, ""),
        format!("{verb} with `{}`.", visit.get("project")),
    ))
}

async fn children_form(visit: Visit, shared: bool) -> Result<Form> {
    let form = match shared {
        true => form(&visit, "Share", "image share --children").await?,
        false => form(&visit, "Stop sharing", "image unshare --children").await?,
    };
    Ok(form
        .summary("This applies to all child projects, including later ones.")
        .note(access_note(shared)))
}

async fn share_with_children(visit: Visit, shared: bool) -> Result<Done> {
    let request = SetImageShareRequest {
        request_id: visit.request_id(),
        image: visit.parameter("id"),
        project: String::new(),
        shared,
        children: true,
    };
    let image = visit.client.call("share image", request).await?;
    let verb = if shared { "Shared" } else { "No longer shared" };
    Ok(Done::go(
        path(&image, ""),
        format!("{verb} with the child projects."),
    ))
}

async fn publish_form(visit: Visit, public: bool) -> Result<Form> {
    let form = match public {
        true => form(&visit, "Publish", "image publish")
            .await?
            .summary("Every project can then launch it."),
        false => form(&visit, "Unpublish", "image unpublish").await?,
    };
    Ok(form.note(access_note(public)))
}

async fn publish(visit: Visit, public: bool) -> Result<Done> {
    let request = SetImagePublicRequest {
        request_id: visit.request_id(),
        image: visit.parameter("id"),
        public,
    };
    let image = visit.client.call("publish image", request).await?;
    let notice = if public {
        "The image is public."
    } else {
        "The image is no longer public."
    };
    Ok(Done::go(path(&image, ""), notice))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let warning = "This version's files are lost. An image that servers use cannot be deleted.";
    let form = form(&visit, "Delete", "image delete").await?;
    Ok(form.warning(warning).danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteImageRequest {
        request_id: visit.request_id(),
        image: visit.parameter("id"),
        all_versions: false,
    };
    visit.client.call("delete image", request).await?;
    Ok(Done::go("/images", "Deleted the image."))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_first_choice_for_vms_is_no_container_image() {
        let image = |name: &str, format: DiskFormat| Image {
            name: name.to_owned(),
            disk_format: format.into(),
            ..Default::default()
        };
        let images = [
            image("alpine", DiskFormat::Rootfs),
            image("ubuntu", DiskFormat::Qcow2),
            image("debian", DiskFormat::Qcow2),
        ];
        assert_eq!(first_for_vms(&images), Some("debian"));
        assert_eq!(
            first_for_vms(&[image("nginx", DiskFormat::Application)]),
            None
        );
    }
}
