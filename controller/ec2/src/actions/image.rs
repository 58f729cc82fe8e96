//! AMIs, which are the images that the project may launch.

pub mod alias;

use std::time::Duration;

use nube_proto::v1;
use nube_types::ProjectId;

use self::alias::Alias;
use super::{tag, volume};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{IMAGE, INSTANCE, native_name};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, list, non_empty, time};

pub const IMAGES: Listing = Listing::new(
    "imagesSet",
    "imageId",
    "image-id name description architecture image-type is-public creation-date root-device-type \
     root-device-name virtualization-type platform owner-alias=_owners owner-id=_owners hypervisor ena-support \
     state=imageState block-device-mapping.volume-type=blockDeviceMapping.ebs.volumeType",
)
.with_ids_and_tags("ImageId", &IMAGE);

const SOURCE: &str = "aws:source-instance";
/// The time limit for copying a disk.
const COPY_MAX: Duration = Duration::from_secs(6 * 3600);

fn description(image: &v1::Image) -> Option<String> {
    non_empty(&tags::attribute(
        &image.labels,
        tags::DESCRIPTION,
        &image.version,
    ))
}

fn name(image: &v1::Image) -> String {
    tags::attribute(&image.labels, tags::NAME, &image.name)
}

fn show(image: &v1::Image, alias: Option<&Alias>, owner: &String) -> Xml {
    /// An alias looks this much older than its image, so that a search for the newest finds the image.
    const ALIAS_AGE_MS: u64 = 1_000;
    let name = alias
        .and_then(|alias| alias.name.clone())
        .unwrap_or_else(|| name(image));
    let (id, description, created_at_ms, tags) = match alias {
        None => (
            IMAGE.ec2_id(&image.id),
            description(image),
            image.created_at_ms,
            tags::show(&image.labels).unless_empty(),
        ),
        Some(alias) => (
            alias.id.clone(),
            Some(alias::description(image)),
            image.created_at_ms.saturating_sub(ALIAS_AGE_MS),
            Xml::Absent,
        ),
    };
    let ebs = xml! {
        volumeSize: image.disk_mib_min.div_ceil(1024),
        volumeType: "gp3",
        deleteOnTermination: true,
        encrypted: false,
    };
    xml! {
    imageId: id, imageLocation: format!("{owner}/{name}"),
    name: name,
    description: description, imageState: "available",
    imageOwnerId: owner,
    creationDate: time(created_at_ms),
    isPublic: image.public,
    architecture: &image.architecture,
    imageType: "machine",
    sourceInstanceId: image.labels.get(SOURCE),
    bootMode: if image.firmware() == v1::Firmware::Uefi { "uefi" } else { "legacy-bios" },
    rootDeviceName: volume::ROOT_DEVICE,
    blockDeviceMapping: list([xml! { deviceName: volume::ROOT_DEVICE, ebs: ebs }]),
    tagSet: tags }
    .and(platform(image.hardware))
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    call.params.flag("IncludeDeprecated")?;
    call.params.flag("IncludeDisabled")?;
    let owners = call.params.list("Owner");
    let users = call.params.list("ExecutableBy");
    let is_caller = |account: &str| account == "self" || account == call.account;
    let settings = call.read(v1::GetAwsSettingsRequest {}).await?;
    let images = call.read_all(v1::ListImagesRequest::default()).await?;
    let aliases = alias::lookup(call, &settings, &Vec::from_iter(images.iter().map(name))).await?;
    let show = |image: &v1::Image, alias: Option<&Alias>| {
        let owner = image
            .project_id
            .parse()
            .map(ProjectId::account)
            .unwrap_or_default();
        let is_own = image.offered_by.is_empty();
        // The owner's names are its account number and, for a public image, its aliases.
        let names = settings
            .owners
            .iter()
            .filter(|(_, project)| image.public && **project == image.project_id)
            .map(|(alias, _)| alias)
            .chain([&owner]);
        let owner_alias = names.clone().find(|name| name.parse::<u64>().is_err());
        let is_owner = |wanted: &&str| match is_caller(wanted) {
            true => is_own && alias.is_none(),
            false => names.clone().any(|name| name == wanted),
        };
        // `ExecutableBy` selects public images with `all`, and others' images with the caller.
        let is_user = |user: &&str| {
            if *user == "all" {
                image.public
            } else {
                !is_own && is_caller(user)
            }
        };
        let matches_owner = owners.is_empty() || owners.iter().any(is_owner);
        let matches_user = users.is_empty() || users.iter().any(is_user);
        let is_wanted = matches_owner && matches_user;
        // The image of a clone or a snapshot is shown only to those who ask for it by id.
        let is_internal = !image.clones_of.is_empty() && call.params.list("ImageId").is_empty();
        show(image, alias, &owner).and(xml! { imageOwnerAlias: owner_alias, _owners: list(names), _omit: !is_wanted || is_internal },
        )
    };
    let aliased = aliases
        .iter()
        .map(|(alias, image)| show(image, Some(alias)));
    Ok(images
        .iter()
        .map(|image| show(image, None))
        .chain(aliased)
        .collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let instance = params.id("InstanceId", &INSTANCE)?;
    params.flag("NoReboot")?;
    let given_name = params.required_line("Name")?;
    let name = native_name(given_name, "");
    let attributes = [
        tags::given_name(given_name, &name),
        (tags::DESCRIPTION, params.line("Description")?),
        (SOURCE, Some(instance.as_str())),
    ];
    let request = v1::CreateImageRequest {
        labels: tags::for_new(call, &IMAGE, &attributes)?,
        request_id: call.request_id()?,
        name,
        instance,
        ..Default::default()
    };
    let client = call.client.without_deadline();
    // The copy goes on if the client gives up waiting, so that its retry can find the result.
    let copy =
        tokio::spawn(async move { client.slow(COPY_MAX).call("CreateImage", request).await });
    let result = copy.await.map_err(nube_client::error::Error::failed)?;
    let image = call
        .finish(result)
        .recode("NAME_TAKEN", "InvalidAMIName.Duplicate")?;
    Ok(xml! { imageId: IMAGE.ec2_id(&image.id) })
}

pub async fn deregister(call: &Call<'_>) -> Result<Xml> {
    call.params.flag("DeleteAssociatedSnapshots")?;
    let image = call.params.id("ImageId", &IMAGE)?;
    call.change(v1::DeleteImageRequest {
        image,
        ..Default::default()
    })
    .await?;
    Ok(done())
}

pub async fn attribute(call: &Call<'_>) -> Result<Xml> {
    let id = call.params.required("ImageId")?;
    let image = alias::resolve(call, id).await?;
    call.params
        .allow_only(&[("Attribute", "description|launchPermission")])?;
    let image = call.read(v1::GetImageRequest { image }).await?;
    let attribute = match call.params.required("Attribute")? {
        "description" if IMAGE.is_of_aws(id) => {
            xml! { description: xml! { value: alias::description(&image) } }
        }
        "description" => xml! { description: xml! { value: description(&image) } },
        _ => xml! { launchPermission: list(image.public.then(|| xml! { group: "all" })) },
    };
    Ok(xml! { imageId: id.to_owned() }.and(attribute))
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let image = params.id("ImageId", &IMAGE)?;
    params.allow_only(&[("Attribute", "description")])?;
    let given = params.line("Description.Value")?.or(params.line("Value")?);
    let text = given.or(Some(""));
    tag::set_attribute(call, (IMAGE.native, &image), tags::DESCRIPTION, text).await?;
    Ok(done())
}

/// Returns the fields that an image shares with its instances.
pub fn platform(hardware: Option<v1::Hardware>) -> Xml {
    let is_windows = hardware.unwrap_or_default().os() == v1::GuestOs::Windows;
    xml! {
        platform: is_windows.then_some("windows"),
        platformDetails: if is_windows { "Windows" } else { "Linux/UNIX" },
        usageOperation: if is_windows { "RunInstances:0002" } else { "RunInstances" },
        virtualizationType: "hvm",
        // EC2 reports Xen on its KVM hosts too.
        hypervisor: "xen",
        enaSupport: false,
        rootDeviceType: "ebs",
    }
}
