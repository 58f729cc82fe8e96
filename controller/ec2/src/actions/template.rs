//! Launch templates. A version keeps its parameters as they were sent, so all of them read back.

use std::collections::BTreeMap;

use nube_proto::v1::{self, LaunchTemplate};
use nube_types::Labels;

use super::{launch, scaling};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shown};
use crate::id::{TEMPLATE, native_name};
use crate::listing::Listing;
use crate::params::{Form, Params, Values};
use crate::tags;
use crate::xml::{EMPTY, Xml, list, some, time};

const NO_NAME: &str = "InvalidLaunchTemplateName.NotFoundException";
pub const TEMPLATES: Listing = Listing::new(
    "launchTemplates",
    "launchTemplateId",
    "create-time launch-template-name",
)
.of("LaunchTemplateId", &TEMPLATE)
.with_small_pages()
.with_names("LaunchTemplateName", "launchTemplateName", NO_NAME);
pub const VERSIONS: Listing = Listing::new(
    "launchTemplateVersionSet",
    "_key",
    "create-time is-default-version=defaultVersion image-id=_image instance-type=_type",
)
.with_small_pages();

/// No parameter has more parts. The API stores any names.
const DEPTH_MAX: usize = 8;

async fn templates(call: &Call<'_>) -> Result<Vec<LaunchTemplate>> {
    call.all(v1::ListLaunchTemplatesRequest::default()).await
}

pub fn name(it: &LaunchTemplate) -> String {
    tags::attribute(&it.labels, tags::NAME, &it.name)
}

pub async fn get(call: &Call<'_>, id: &str) -> Result<LaunchTemplate> {
    TEMPLATE.find(templates(call).await?, id, |it| &it.id)
}

pub async fn named(call: &Call<'_>, params: &Params<'_>) -> Result<Option<LaunchTemplate>> {
    match (
        params.optional_id("LaunchTemplateId", &TEMPLATE)?,
        params.text("LaunchTemplateName"),
    ) {
        (Some(id), _) => get(call, &id).await.map(Some),
        (None, None) => Ok(None),
        (None, Some(wanted)) => {
            let found = templates(call)
                .await?
                .into_iter()
                .find(|it| name(it) == wanted);
            found.map(Some).ok_or_else(|| {
                Fault::new(
                    NO_NAME,
                    format!("The launch template '{}' does not exist", shown(wanted)),
                )
            })
        }
    }
}

async fn chosen(call: &Call<'_>) -> Result<LaunchTemplate> {
    named(call, &call.params)
        .await?
        .ok_or_else(|| call.params.missing("LaunchTemplateId"))
}

fn no_version(text: &str) -> Fault {
    Fault::new(
        "InvalidLaunchTemplateId.VersionNotFound",
        format!("The template has no version '{}'", shown(text)),
    )
}

fn number(it: &LaunchTemplate, text: &str) -> Result<u32> {
    match text {
        "$Default" => Ok(it.default_version),
        "$Latest" => Ok(it.latest_version),
        _ => text
            .parse()
            .ok()
            .filter(|it| *it > 0)
            .ok_or_else(|| no_version(text)),
    }
}

async fn stored(
    call: &Call<'_>,
    it: &LaunchTemplate,
    number: u32,
) -> Result<Vec<v1::LaunchTemplateVersion>> {
    call.all(v1::ListLaunchTemplateVersionsRequest {
        launch_template: it.id.clone(),
        number,
        ..Default::default()
    })
    .await
}

async fn version(
    call: &Call<'_>,
    it: &LaunchTemplate,
    text: Option<&str>,
) -> Result<v1::LaunchTemplateVersion> {
    let text = text.unwrap_or("$Default");
    stored(call, it, number(it, text)?)
        .await?
        .pop()
        .ok_or_else(|| no_version(text))
}

/// A version's parameters, and the tags by which instances name it.
pub async fn data(
    call: &Call<'_>,
    it: &LaunchTemplate,
    text: Option<&str>,
) -> Result<(Values, Labels)> {
    let found = version(call, it, text).await?;
    let labels = tags::attributes(&[
        ("aws:ec2launchtemplate:id", Some(&it.id)),
        (
            "aws:ec2launchtemplate:version",
            Some(&found.number.to_string()),
        ),
    ]);
    Ok((found.parameters, labels))
}

/// A list of `over` replaces the whole one of `base`, or follows it if it is one of `joined`.
pub fn merged(mut base: Values, over: Values, joined: &[&str]) -> Values {
    if base.is_empty() {
        return over;
    }
    let mut new = Values::new();
    // An item for a device that `base` maps changes that mapping's fields.
    let same_device = |base: &Values, head: &str, index: u16| {
        let device = over.get(&format!("{head}.{index}.DeviceName"))?;
        base.iter()
            .filter(|it| it.1 == device)
            .find_map(|it| it.0.strip_suffix(".DeviceName"))
            .map(str::to_owned)
    };
    for (name, value) in over.clone() {
        let mut parts = name.splitn(3, '.');
        let (head, index) = (
            parts.next().unwrap_or_default(),
            parts.next().and_then(|it| it.parse::<u16>().ok()),
        );
        match index {
            Some(index) if joined.contains(&head) => {
                let item = same_device(&base, head, index)
                    .unwrap_or_else(|| format!("{head}.1{index:05}"));
                new.insert(
                    format!("{item}.{}", parts.next().unwrap_or_default()),
                    value,
                );
                continue;
            }
            Some(_) => base.retain(|it, _| it.split('.').next() != Some(head)),
            None if value.is_empty() => continue,
            None => {}
        }
        new.insert(name, value);
    }
    base.append(&mut new);
    base
}

/// The response's form of these parameters.
fn tree(values: Vec<(&str, &String)>, depth: usize) -> Xml {
    let (mut children, mut own) = (BTreeMap::<_, Vec<_>>::new(), Xml::Absent);
    for (name, value) in values {
        let (head, rest) = name.split_once('.').unwrap_or((name, ""));
        if name.is_empty() {
            own = value.into();
        } else if depth < DEPTH_MAX {
            children
                .entry((head.parse::<u32>().ok(), head))
                .or_default()
                .push((rest, value));
        }
    }
    if children.is_empty() {
        return own;
    }
    if children.keys().all(|it| it.0.is_some()) {
        return list(children.into_values().map(|it| tree(it, depth + 1)));
    }
    let field = |((_, name), below): ((_, &str), _)| {
        let (first, rest) = name.split_at_checked(1)?;
        let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric())
            && first.bytes().all(|it| it.is_ascii_uppercase());
        let own = first.to_ascii_lowercase() + rest;
        is_plain.then(|| match tree(below, depth + 1) {
            Xml::List(ids) if depth > 0 && name == "SecurityGroupId" => (
                "groupSet".to_owned(),
                Xml::Fields(ids.into_iter().map(|it| ("groupId", it)).collect()),
            ),
            items @ Xml::List(_) => (own + "Set", items),
            other => (own, other),
        })
    };
    Xml::Named(children.into_iter().filter_map(field).collect())
}

fn common(call: &Call<'_>, it: &LaunchTemplate, created_at_ms: u64) -> Xml {
    xml! {
        launchTemplateId: &it.id,
        launchTemplateName: name(it),
        createTime: time(created_at_ms),
        createdBy: format!("arn:aws:iam::{}:root", call.account),
    }
}

fn show(call: &Call<'_>, it: &LaunchTemplate) -> Xml {
    common(call, it, it.created_at_ms).and(xml! {
        defaultVersionNumber: it.default_version,
        latestVersionNumber: it.latest_version,
        tagSet: tags::show(&it.labels).unless_empty(),
    })
}

fn show_version(call: &Call<'_>, of: &LaunchTemplate, it: &v1::LaunchTemplateVersion) -> Xml {
    let data = tree(
        it.parameters
            .iter()
            .map(|(name, value)| (name.as_str(), value))
            .collect(),
        0,
    );
    common(call, of, it.created_at_ms).and(xml! {
        versionNumber: it.number,
        versionDescription: some(&it.description),
        defaultVersion: it.number == of.default_version,
        launchTemplateData: if data == Xml::Absent { EMPTY } else { data },
        // Newest first.
        _key: format!("{:08x}", !it.number),
        _image: it.parameters.get("ImageId"),
        _type: it.parameters.get("InstanceType"),
    })
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    Ok(templates(call)
        .await?
        .iter()
        .map(|it| show(call, it))
        .collect())
}

/// The versions that the request lists, or else all.
async fn listed(call: &Call<'_>, it: &LaunchTemplate) -> Result<Vec<v1::LaunchTemplateVersion>> {
    let wanted = call
        .params
        .list("LaunchTemplateVersion")
        .into_iter()
        .map(|text| number(it, text))
        .collect::<Result<Vec<_>>>()?;
    let mut all = stored(
        call,
        it,
        if let &[only] = wanted.as_slice() {
            only
        } else {
            0
        },
    )
    .await?;
    all.retain(|it| wanted.is_empty() || wanted.contains(&it.number));
    match wanted
        .iter()
        .find(|number| all.iter().all(|it| it.number != **number))
    {
        Some(absent) => Err(no_version(&absent.to_string())),
        None => Ok(all),
    }
}

pub async fn versions(call: &Call<'_>) -> Result<Vec<Xml>> {
    if call
        .params
        .text("LaunchTemplateId")
        .or(call.params.text("LaunchTemplateName"))
        .is_none()
    {
        return Err(Fault::unsupported(
            "Nube lists the versions of one template; give its id or name",
        ));
    }
    let (params, template) = (&call.params, chosen(call).await?);
    params.only(&[("ResolveAlias", "false")])?;
    let range = params.number("MinVersion")?.unwrap_or(0)
        ..=params.number("MaxVersion")?.unwrap_or(u32::MAX);
    Ok(listed(call, &template)
        .await?
        .iter()
        .filter(|it| range.contains(&it.number))
        .map(|it| show_version(call, &template, it))
        .collect())
}

fn new_version(call: &Call<'_>, base: Values) -> Result<Option<v1::LaunchTemplateVersion>> {
    let parameters = merged(base, call.params.below("LaunchTemplateData").rest(), &[]);
    launch::read(&Form::of(parameters.clone()))?;
    Ok(Some(v1::LaunchTemplateVersion {
        description: call.params.line_or_empty("VersionDescription")?,
        parameters,
        ..Default::default()
    }))
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let text = call.params.required_line("LaunchTemplateName")?;
    let name = native_name(text, "");
    let labels = tags::of_new(call, &TEMPLATE, &[tags::given_name(text, &name)])?;
    let request = v1::CreateLaunchTemplateRequest {
        name,
        version: new_version(call, Values::new())?,
        labels,
        ..Default::default()
    };
    let made = call.change(request).await.on(
        "NAME_TAKEN",
        "InvalidLaunchTemplateName.AlreadyExistsException",
    )?;
    Ok(xml! { launchTemplate: show(call, &made) })
}

/// Also returns a warning for each group that cannot follow.
async fn update(
    call: &Call<'_>,
    request: v1::UpdateLaunchTemplateRequest,
) -> Result<(LaunchTemplate, Xml)> {
    let now = call.change(request).await?;
    let faults = scaling::follow(call, &now).await?;
    let errors = list(
        faults
            .iter()
            .map(|it| xml! { code: it.code, message: &it.message }),
    );
    Ok((
        now,
        (!faults.is_empty())
            .then(|| xml! { errorSet: errors })
            .into(),
    ))
}

pub async fn create_version(call: &Call<'_>) -> Result<Xml> {
    let it = chosen(call).await?;
    call.params.only(&[("ResolveAlias", "false")])?;
    let base = match call.params.text("SourceVersion") {
        Some(text) => version(call, &it, Some(text)).await?.parameters,
        None => Values::new(),
    };
    let request = v1::UpdateLaunchTemplateRequest {
        launch_template: it.id,
        add: new_version(call, base)?,
        ..Default::default()
    };
    let (now, warning) = update(call, request).await?;
    let made = show_version(call, &now, &version(call, &now, Some("$Latest")).await?);
    Ok(xml! { launchTemplateVersion: made, warning: warning })
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let it = chosen(call).await?;
    let wanted = call.params.text("SetDefaultVersion");
    let default_version = version(call, &it, wanted).await?.number;
    let request = v1::UpdateLaunchTemplateRequest {
        launch_template: it.id,
        default_version,
        ..Default::default()
    };
    let (now, _) = update(call, request).await?;
    Ok(xml! { launchTemplate: show(call, &now) })
}

pub async fn delete_versions(call: &Call<'_>) -> Result<Xml> {
    let it = chosen(call).await?;
    if call.params.list("LaunchTemplateVersion").is_empty() {
        return Err(call.params.missing("LaunchTemplateVersion"));
    }
    let remove = Vec::from_iter(listed(call, &it).await?.iter().map(|it| it.number));
    let own = xml! { launchTemplateId: &it.id, launchTemplateName: name(&it) };
    let gone = list(
        remove
            .iter()
            .map(|number| own.clone().and(xml! { versionNumber: *number })),
    );
    let request = v1::UpdateLaunchTemplateRequest {
        launch_template: it.id,
        remove,
        ..Default::default()
    };
    update(call, request).await?;
    Ok(xml! {
        successfullyDeletedLaunchTemplateVersionSet: gone,
        unsuccessfullyDeletedLaunchTemplateVersionSet: EMPTY,
    })
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let it = chosen(call).await?;
    call.change(v1::DeleteLaunchTemplateRequest {
        launch_template: it.id.clone(),
        ..Default::default()
    })
    .await?;
    Ok(xml! { launchTemplate: show(call, &it) })
}
