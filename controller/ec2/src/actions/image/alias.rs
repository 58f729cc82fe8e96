//! The operator's aliases of AMIs. Each is shown as an image of its own, which says what it is.
//!
//! An alias that is an id of AWS has that id. One that is a name, or a pattern of names, has an id
//! that derives from its text. All these ids differ in length from those of real images.

use std::collections::BTreeMap;

use nube_proto::v1;

use crate::actions::parameter;
use crate::call::Call;
use crate::fault::Result;
use crate::id::IMAGE;
use crate::listing::is_match;

/// The label that holds `ALIAS=IMAGE`, so that an instance shows the id that it was given.
const GIVEN: &str = "aws:image-alias";

pub struct Alias {
    pub id: String,
    /// This is `None` for an id of AWS, which is shown under the name of its image.
    pub name: Option<String>,
    /// The API's reference to the image.
    target: String,
}

impl Alias {
    fn new(text: String, target: String) -> Self {
        if IMAGE.is_of_aws(&text) {
            return Self {
                id: text,
                name: None,
                target,
            };
        }
        let id = format!(
            "ami-0{:.16}",
            blake3::hash(text.as_bytes()).to_hex().as_str()
        );
        Self {
            id,
            name: Some(text),
            target,
        }
    }

    fn pattern(&self) -> Option<&str> {
        self.name
            .as_deref()
            .filter(|name| name.contains(['*', '?']))
    }
}

/// Returns the aliases other than SSM's parameters.
fn all(settings: &v1::AwsSettings) -> impl Iterator<Item = Alias> {
    let aliases = settings
        .images
        .iter()
        .filter(|(text, _)| !text.starts_with('/'));
    aliases.map(|(text, target)| Alias::new(text.clone(), target.clone()))
}

/// Returns the values of the request's filters with one of these names.
fn filter_values<'a>(call: &Call<'a>, names: &[&str]) -> Vec<&'a str> {
    let filters = call.params.structures("Filter");
    let named = filters.iter().filter(|filter| {
        filter
            .text("Name")
            .is_some_and(|name| names.contains(&name))
    });
    named.flat_map(|filter| filter.list("Value")).collect()
}

/// Returns the alias with the longest pattern that covers a requested name. The result is renamed, so
/// that the request's filter matches it.
fn covering(patterns: &[Alias], requested: &str) -> Option<Alias> {
    let covering = patterns.iter().filter(|alias| {
        alias
            .pattern()
            .is_some_and(|pattern| is_match(pattern, requested))
    });
    let alias = covering.max_by_key(|alias| alias.pattern().map(str::len))?;
    let name = requested.replace('*', "").replace('?', "0");
    Some(Alias {
        id: alias.id.clone(),
        name: Some(name),
        target: alias.target.clone(),
    })
}

/// Returns the aliases that a `DescribeImages` may find. A plain list of images has none.
fn candidates(call: &Call<'_>, settings: &v1::AwsSettings, real_names: &[String]) -> Vec<Alias> {
    let ids = [
        call.params.list("ImageId"),
        filter_values(call, &["image-id"]),
    ]
    .concat();
    if !ids.is_empty() {
        return all(settings)
            .filter(|alias| ids.contains(&alias.id.as_str()))
            .collect();
    }
    let requested_names = filter_values(call, &["name"]);
    let owners = [
        call.params.list("Owner"),
        filter_values(call, &["owner-id", "owner-alias"]),
    ]
    .concat();
    if requested_names.is_empty() && owners.is_empty() {
        return Vec::new();
    }
    let named = all(settings).filter(|alias| alias.name.is_some());
    let (patterns, mut found): (Vec<_>, Vec<_>) =
        named.partition(|alias| alias.pattern().is_some());
    // A pattern is used only if no name matches, so that a lookup finds one image.
    for requested in requested_names {
        let mut names = found
            .iter()
            .filter_map(|alias| alias.name.as_ref())
            .chain(real_names);
        if !names.any(|name| is_match(requested, name))
            && let Some(alias) = covering(&patterns, requested)
            && found.iter().all(|other| other.id != alias.id)
        {
            found.push(alias);
        }
    }
    found
}

/// Returns the aliases for a `DescribeImages`, each with its image. `real_names` are those of the
/// images that the caller sees.
pub async fn lookup(
    call: &Call<'_>,
    settings: &v1::AwsSettings,
    real_names: &[String],
) -> Result<Vec<(Alias, v1::Image)>> {
    let mut images = BTreeMap::new();
    let mut found = Vec::new();
    for alias in candidates(call, settings, real_names) {
        if !images.contains_key(&alias.target) {
            images.insert(alias.target.clone(), target(call, &alias).await?);
        }
        let image = images.get(&alias.target).cloned().flatten();
        found.extend(image.map(|image| (alias, image)));
    }
    Ok(found)
}

/// Returns the alias's image, or `None` if that is gone or is not offered to the caller's project.
async fn target(call: &Call<'_>, alias: &Alias) -> Result<Option<v1::Image>> {
    match parameter::newest(call, alias.target.clone()).await {
        Err(fault) if fault.is("NOT_FOUND") => Ok(None),
        image => image.map(Some),
    }
}

/// Returns the API's id for an AMI's id, which may be that of an alias.
pub async fn resolve(call: &Call<'_>, id: &str) -> Result<String> {
    if !IMAGE.is_of_aws(id) {
        return IMAGE.parse(id);
    }
    let settings = call.read(v1::GetAwsSettingsRequest {}).await?;
    let alias = all(&settings)
        .find(|alias| alias.id == id)
        .ok_or_else(|| IMAGE.absent(id))?;
    Ok(target(call, &alias)
        .await?
        .ok_or_else(|| IMAGE.absent(id))?
        .id)
}

/// Sets a launch's image to the one with this id.
pub async fn choose(
    call: &Call<'_>,
    request: &mut v1::LaunchInstancesRequest,
    id: &str,
) -> Result<()> {
    request.image = resolve(call, id).await?;
    if IMAGE.is_of_aws(id) {
        request
            .labels
            .insert(GIVEN.to_owned(), format!("{id}={}", request.image));
    }
    Ok(())
}

/// Returns the id of an instance's image, which is the alias's if its launch named one.
pub fn given_id(instance: &v1::Instance) -> String {
    match instance
        .labels
        .get(GIVEN)
        .and_then(|label| label.split_once('='))
    {
        Some((alias, image)) if image == instance.image_id => alias.to_owned(),
        _ => IMAGE.ec2_id(&instance.image_id),
    }
}

/// Returns the description of an alias. It names the real image, so that no user takes it for AWS's.
pub fn description(image: &v1::Image) -> String {
    format!(
        "Not the image of AWS: an alias of this cloud's image {} {} ({}), whose user is {}",
        image.name,
        image.version,
        IMAGE.ec2_id(&image.id),
        image.user
    )
}
