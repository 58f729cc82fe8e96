//! Auto Scaling groups, which are scaling groups. Labels record what a group's template was made
//! from, so that it can be made again after each change.

pub mod balancing;
mod configuration;
mod describe;
mod refresh;
mod table;

use nube_proto::v1::{self, ScalingGroup};
use nube_types::{Labels, Name};

pub use self::describe::{activities, describe, page};
pub use self::table::ACTIONS;
use super::{launch, tag, template, vpc};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::{SUBNET, digits, native_name};
use crate::params::Params;
use crate::tags;
use crate::xml::Xml;
use crate::zones::Zones;

const TEMPLATE: &str = "aws:launch-template";
const TEMPLATE_NAME: &str = "aws:launch-template-name";
const VERSION: &str = "aws:launch-template-version";
/// The label with the name of a group's launch configuration. It is empty for a group with a template.
const CONFIGURATION: &str = "aws:launch-configuration";
/// The label with the zones as the client named them. It is empty for a group with subnets.
const ZONES: &str = "aws:zones";
const GRACE: &str = "aws:grace-period";
/// The label that says why the group does not use the template version that it should follow.
const STALE: &str = "aws:stale";
const NAME_BYTES_MAX: usize = 54;
/// EC2's grace period starts after the boot and Nube's at the launch, so this time is added.
const BOOT_SECONDS: u32 = 300;
const GRACE_SECONDS_MAX: u32 = 7_200;
const DEFAULT_COOLDOWN_SECONDS: u32 = 300;

/// The values of AWS's options that describe every group here.
const FIXED: &[(&str, &str)] = &[
    ("NewInstancesProtectedFromScaleIn", "false"),
    ("CapacityRebalance", "false"),
    ("HonorCooldown", "false"),
    ("TerminationPolicies.member.1", "Default"),
    ("MaxInstanceLifetime", "0"),
    (
        "AvailabilityZoneDistribution.CapacityDistributionStrategy",
        "balanced-best-effort",
    ),
];

async fn groups(call: &Call<'_>) -> Result<Vec<ScalingGroup>> {
    call.read_all(v1::ListScalingGroupsRequest::default()).await
}

pub fn name(group: &ScalingGroup) -> String {
    tags::attribute(&group.labels, tags::NAME, &group.name)
}

pub fn arn(call: &Call<'_>, kind: &str, group: &ScalingGroup) -> String {
    let owner = format!("arn:aws:autoscaling:{}:{}", call.region, call.account);
    let id = digits(&group.id);
    let name = name(group);
    format!("{owner}:{kind}:{id}:autoScalingGroupName/{name}")
}

pub fn not_found(kind: &str, name: &str) -> Fault {
    let text = format!("{kind} '{}' not found", shortened(name));
    Fault::new("ValidationError", text)
}

async fn named(call: &Call<'_>, wanted: &str) -> Result<ScalingGroup> {
    let group = groups(call)
        .await?
        .into_iter()
        .find(|group| name(group) == wanted);
    group.ok_or_else(|| not_found("Group", wanted))
}

pub async fn requested(call: &Call<'_>) -> Result<ScalingGroup> {
    named(call, call.params.required("AutoScalingGroupName")?).await
}

/// Returns the label that keeps a tag from the members. It has a hash of the key, because the key
/// itself may be too long for a prefix.
fn unpropagated(key: &str) -> String {
    format!(
        "aws:unpropagated:{:.16}",
        blake3::hash(key.as_bytes()).to_hex().as_str()
    )
}

/// Adds the tags to a group's labels, and marks those that its members must not get.
fn set_tags(tags: &[Params<'_>], group: &str, labels: &mut Labels) -> Result<()> {
    labels.extend(tags::pairs(tags)?);
    for tag in tags {
        tag.allow_only(&[("ResourceType", "auto-scaling-group")])?;
        if tag.text("ResourceId").is_some_and(|id| id != group) {
            return Err(Fault::unsupported("Nube tags one group in a request"));
        }
        let mark = unpropagated(tag.required("Key")?);
        match tag.flag("PropagateAtLaunch")? {
            Some(false) => labels.insert(mark, String::new()),
            _ => labels.remove(&mark),
        };
    }
    Ok(())
}

fn subnets(group: &ScalingGroup) -> Vec<String> {
    let ids = group.template.iter().flat_map(|template| {
        template
            .places
            .iter()
            .map(|place| &place.subnet_id)
            .chain([&template.subnet_id])
    });
    ids.filter(|id| !id.is_empty()).cloned().collect()
}

fn launch_configuration(group: &ScalingGroup) -> Option<&String> {
    group
        .labels
        .get(CONFIGURATION)
        .filter(|name| !name.is_empty())
}

/// Returns the id of the group's launch template, unless a launch configuration has replaced it.
fn launch_template(group: &ScalingGroup) -> Option<&String> {
    group
        .labels
        .get(TEMPLATE)
        .filter(|_| launch_configuration(group).is_none())
}

/// Returns whether the group's members come from a launch template or a launch configuration. Those of
/// a group from `cloudctl` do not.
fn has_source(group: &ScalingGroup) -> bool {
    launch_configuration(group)
        .or(launch_template(group))
        .is_some()
}

/// Builds the launch request of the group's members from their source and the group's tags.
async fn member_launch(
    call: &Call<'_>,
    group: &ScalingGroup,
) -> Result<v1::LaunchInstancesRequest> {
    let labels = &group.labels;
    let (mut values, template_tags) = match (launch_configuration(group), launch_template(group)) {
        (Some(name), _) => (
            configuration::launch_values(call, name).await?,
            Labels::new(),
        ),
        (_, Some(id)) => {
            let version = labels.get(VERSION).map(String::as_str);
            template::data(call, &template::get(call, id).await?, version).await?
        }
        _ => {
            return Err(Fault::unsupported(
                "The group needs a LaunchTemplate for this",
            ));
        }
    };
    // The group places its members, and must be able to delete them.
    values.retain(|name, _| {
        !["SubnetId", "AvailabilityZone", "DisableApiTermination"]
            .iter()
            .any(|suffix| name.ends_with(suffix))
    });
    let mut request = launch::request(call, values).await?;
    let tags = labels
        .clone()
        .into_iter()
        .filter(|(key, _)| tags::is_tag(key) && !labels.contains_key(&unpropagated(key)));
    request.labels.extend(
        tags.chain(template_tags)
            .chain(balancing::member_labels(group))
            .chain([("aws:autoscaling:groupName".to_owned(), name(group))]),
    );
    Ok(request)
}

/// Returns the labels that record the request's launch template or launch configuration.
async fn read_source(call: &Call<'_>, group: &ScalingGroup) -> Result<Labels> {
    let params = &call.params;
    let source = template::named(call, &params.below("LaunchTemplate")).await?;
    Ok(match (source, params.text("LaunchConfigurationName")) {
        (None, None) => Labels::new(),
        (Some(_), Some(_)) => {
            return Err(Fault::combination(
                "A group has a launch template or a launch configuration",
            ));
        }
        (None, name) => tags::attributes(&[(CONFIGURATION, name), (STALE, Some(""))]),
        (Some(source), None) => tags::attributes(&[
            (TEMPLATE, Some(&source.id)),
            (TEMPLATE_NAME, Some(&template::name(&source))),
            (
                VERSION,
                params.text("LaunchTemplate.Version").or(Some("$Default")),
            ),
            (CONFIGURATION, launch_configuration(group).map(|_| "")),
            (STALE, Some("")),
        ]),
    })
}

/// Reads the settings that a creation and an update share, and adds their labels to `group`. The
/// result has a template only if its source or the places are given.
async fn read_settings(
    call: &Call<'_>,
    group: &mut ScalingGroup,
) -> Result<v1::UpdateScalingGroupRequest> {
    let params = &call.params;
    params.allow_only(FIXED)?;

    let grace = params.number::<u32>("HealthCheckGracePeriod")?;
    let mut labels = read_source(call, group).await?;
    let has_new_source = !labels.is_empty();
    labels.extend(tags::attributes(&[(
        GRACE,
        grace.map(|seconds| seconds.to_string()).as_deref(),
    )]));
    labels.extend(balancing::read_health_check(call)?);
    // The places are subnets if there are any, and otherwise zones.
    let zones = Zones::load(call).await?;
    let zone_names = params.list("AvailabilityZones.member");
    let subnet_ids = params.text("VPCZoneIdentifier");
    let places: Result<Vec<_>> = match subnet_ids {
        Some(ids) => ids.split(',').map(|id| SUBNET.parse(id.trim())).collect(),
        None => zone_names
            .iter()
            .map(|name| zones.resolve("AvailabilityZones", name))
            .collect(),
    };
    let given_zones = match subnet_ids {
        Some(_) => String::new(),
        None => zone_names.join(","),
    };
    let policy = v1::ScalingPolicy {
        min: params.number("MinSize")?,
        max: params.number("MaxSize")?,
        cooldown_seconds: params.number("DefaultCooldown")?,
        grace_seconds: grace
            .map(|seconds| seconds.saturating_add(BOOT_SECONDS).min(GRACE_SECONDS_MAX)),
        ..Default::default()
    };
    let mut places = places?;
    // A member takes the first place that fits its host. The first default subnet fits every host, so
    // it goes last.
    if subnet_ids.is_some() && zones.settings.default_subnet_per_zone.is_some() {
        let default = vpc::default(call).await?;
        places.sort_by_key(|subnet| digits(subnet) == digits(&default));
    }
    let desired = params.number("DesiredCapacity")?;
    call.check_all_read()?;

    // The members' template is built from the labels, so these are updated first.
    if !places.is_empty() {
        labels.insert(ZONES.to_owned(), given_zones);
    }
    group.labels.extend(labels.clone());
    let mut request = v1::UpdateScalingGroupRequest::default();
    if has_new_source || !places.is_empty() {
        request = template_update(call, group).await?;
    }
    if !places.is_empty() {
        request.places = places;
    }
    Ok(v1::UpdateScalingGroupRequest {
        scaling_group: group.id.clone(),
        desired,
        policy: Some(policy),
        labels,
        ..request
    })
}

/// Returns the update that builds the group's template again, and keeps its places.
async fn template_update(
    call: &Call<'_>,
    group: &ScalingGroup,
) -> Result<v1::UpdateScalingGroupRequest> {
    let has_zones = group
        .labels
        .get(ZONES)
        .is_some_and(|names| !names.is_empty());
    let places = match has_zones {
        true => group
            .template
            .iter()
            .flat_map(|template| &template.places)
            .map(|place| place.zone.clone())
            .collect(),
        false => subnets(group),
    };
    Ok(v1::UpdateScalingGroupRequest {
        scaling_group: group.id.clone(),
        template: Some(member_launch(call, group).await?),
        places,
        ..Default::default()
    })
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let given_name = params.required_line("AutoScalingGroupName")?;
    let mut group = ScalingGroup {
        name: given_name.to_owned(),
        ..Default::default()
    };
    // A name that the API would refuse or take for an id is replaced, and is kept in a label.
    let looks_like_id = digits(given_name).len() == crate::id::ID_DIGITS;
    if Name::new(given_name).is_err() || given_name.len() > NAME_BYTES_MAX || looks_like_id {
        let general = native_name(given_name, "group").to_ascii_lowercase();
        let (stem, hash) = general.split_once('.').unwrap_or_default();
        group.name = format!("g-{stem:.40}-{hash}");
        group
            .labels
            .insert(tags::NAME.to_owned(), given_name.to_owned());
    }
    set_tags(
        &params.structures("Tags.member"),
        given_name,
        &mut group.labels,
    )?;
    group
        .labels
        .extend(balancing::read_target_groups(call).await?);
    let settings = read_settings(call, &mut group).await?;
    let mut policy = settings.policy.unwrap_or_default();
    for (name, is_given) in [
        ("MinSize", policy.min.is_some()),
        ("MaxSize", policy.max.is_some()),
        ("LaunchTemplate", settings.template.is_some()),
        ("VPCZoneIdentifier", !settings.places.is_empty()),
    ] {
        if !is_given {
            return Err(params.missing(name));
        }
    }
    policy
        .cooldown_seconds
        .get_or_insert(DEFAULT_COOLDOWN_SECONDS);
    policy.drain_seconds = Some(0);
    policy.warmup_seconds = Some(0);
    let request = v1::CreateScalingGroupRequest {
        name: group.name,
        template: settings.template,
        desired: settings.desired.or(policy.min),
        policy: Some(policy),
        labels: group.labels,
        places: settings.places,
        ..Default::default()
    };
    call.change(request)
        .await
        .recode("NAME_TAKEN", "AlreadyExists")
        .recode("LIMIT_REACHED", "LimitExceeded")?;
    balancing::follow(call, None).await?;
    Ok(Xml::Absent)
}

pub async fn update(call: &Call<'_>) -> Result<Xml> {
    let mut group = requested(call).await?;
    let request = read_settings(call, &mut group).await?;
    call.change(request).await?;
    balancing::follow(call, None).await?;
    Ok(Xml::Absent)
}

/// Updates the groups that use `$Latest` or `$Default`, and returns why some keep their version.
pub async fn follow(call: &Call<'_>, template: &v1::LaunchTemplate) -> Result<Vec<Fault>> {
    let mut faults = Vec::new();
    for group in groups(call).await? {
        let uses_template = launch_template(&group) == Some(&template.id);
        let has_fixed_version = tags::parsed::<u32>(&group.labels, VERSION).is_some();
        if !uses_template || has_fixed_version {
            continue;
        }
        let labels = tags::attributes(&[(STALE, Some(""))]);
        let update = async {
            call.change(v1::UpdateScalingGroupRequest {
                labels,
                ..template_update(call, &group).await?
            })
            .await
        };
        match update.await {
            // A refusal is recorded in the group's label. A server error fails the whole request.
            Err(mut fault) if fault.status() < 500 => {
                fault.message = format!(
                    "Group {:.60} keeps its version: {:.160}",
                    name(&group),
                    fault.message.replace(char::is_control, " ")
                );
                let target = ("scaling_group", &group.id);
                tag::set_attribute(call, target, STALE, Some(&fault.message)).await?;
                faults.push(fault);
            }
            other => drop(other?),
        }
    }
    Ok(faults)
}

/// Changes nothing, because no member is protected from scale-in. A request to protect is refused.
pub async fn unprotect(call: &Call<'_>) -> Result<Xml> {
    let group_name = call.params.required("AutoScalingGroupName")?;
    call.params
        .allow_only(&[("ProtectedFromScaleIn", "false")])?;
    // A parameter that is never read would be refused as unknown.
    call.params.list("InstanceIds.member");
    named(call, group_name).await?;
    Ok(crate::xml::EMPTY)
}

/// Sets or deletes tags of one group, depending on the action.
pub async fn tag(call: &Call<'_>) -> Result<Xml> {
    let tags = call.params.structures("Tags.member");
    let group_name = tags
        .first()
        .ok_or_else(|| call.params.missing("Tags"))?
        .required("ResourceId")?;
    let mut group = named(call, group_name).await?;
    let before = group.labels.clone();
    set_tags(&tags, group_name, &mut group.labels)?;
    if call.action == "DeleteTags" {
        for key in tags::pairs(&tags)?.keys() {
            group
                .labels
                .retain(|label, _| label != key && *label != unpropagated(key));
        }
    }
    // Members get the tags through the template, so it is built again.
    if has_source(&group) {
        call.change(template_update(call, &group).await?).await?;
    }
    // Only the labels that were removed or changed are sent.
    let remove = before
        .keys()
        .filter(|label| !group.labels.contains_key(*label))
        .cloned()
        .collect();
    group
        .labels
        .retain(|key, value| before.get(key) != Some(value));
    tag::set(call, ("scaling_group", &group.id), group.labels, remove).await?;
    Ok(Xml::Absent)
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let group = requested(call).await?;
    let members = group.starting + group.healthy + group.unhealthy + group.leaving;
    if !call.params.is_true("ForceDelete")? && members > 0 {
        return Err(Fault::new(
            "ResourceInUse",
            "The group has instances; set its capacity to 0, or use ForceDelete",
        ));
    }
    call.change(v1::DeleteScalingGroupRequest {
        scaling_group: group.id,
        ..Default::default()
    })
    .await?;
    Ok(Xml::Absent)
}
