//! Auto Scaling groups, which are scaling groups. Labels record what a group's template was made
//! from, so that it can be made again after each change.

mod describe;
mod table;

use nube_proto::v1::{self, ScalingGroup};
use nube_types::{Labels, Name};

pub use self::describe::{activities, describe, page};
pub use self::table::ACTIONS;
use super::{launch, tag, template};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shown};
use crate::id::{SUBNET, digits, native_name};
use crate::params::Params;
use crate::tags;
use crate::xml::Xml;
use crate::zones::Zones;

const TEMPLATE: &str = "aws:launch-template";
const TEMPLATE_NAME: &str = "aws:launch-template-name";
const VERSION: &str = "aws:launch-template-version";
/// As they were named. Empty for a group that was given subnets.
const ZONES: &str = "aws:zones";
const GRACE: &str = "aws:grace-period";
/// Why the group's template is not the version that it should follow.
const STALE: &str = "aws:stale";
const NAME_BYTES_MAX: usize = 54;

const FIXED: &[(&str, &str)] = &[
    ("HealthCheckType", "EC2"),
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
    call.all(v1::ListScalingGroupsRequest::default()).await
}

pub fn name(it: &ScalingGroup) -> String {
    tags::attribute(&it.labels, tags::NAME, &it.name)
}

pub fn arn(call: &Call<'_>, kind: &str, group: &ScalingGroup) -> String {
    let owner = format!("arn:aws:autoscaling:{}:{}", call.region, call.account);
    let (id, name) = (digits(&group.id), name(group));
    format!("{owner}:{kind}:{id}:autoScalingGroupName/{name}")
}

pub fn not_found(kind: &str, name: &str) -> Fault {
    let text = format!("{kind} '{}' not found", shown(name));
    Fault::new("ValidationError", text)
}

async fn named(call: &Call<'_>, wanted: &str) -> Result<ScalingGroup> {
    let found = groups(call)
        .await?
        .into_iter()
        .find(|it| name(it) == wanted);
    found.ok_or_else(|| not_found("Group", wanted))
}

pub async fn chosen(call: &Call<'_>) -> Result<ScalingGroup> {
    named(call, call.params.required("AutoScalingGroupName")?).await
}

/// The label that keeps a tag from the members. A key may be too long for a prefix.
fn unpropagated(key: &str) -> String {
    format!(
        "aws:unpropagated:{:.16}",
        blake3::hash(key.as_bytes()).to_hex().as_str()
    )
}

fn set_tags(all: &[Params<'_>], group: &str, labels: &mut Labels) -> Result<()> {
    labels.extend(tags::pairs(all)?);
    for it in all {
        it.only(&[("ResourceType", "auto-scaling-group")])?;
        if it.text("ResourceId").is_some_and(|it| it != group) {
            return Err(Fault::unsupported("Nube tags one group in a request"));
        }
        let mark = unpropagated(it.required("Key")?);
        match it.flag("PropagateAtLaunch")? {
            Some(false) => labels.insert(mark, String::new()),
            _ => labels.remove(&mark),
        };
    }
    Ok(())
}

fn subnets(it: &ScalingGroup) -> Vec<String> {
    let all = it.template.iter().flat_map(|it| {
        it.places
            .iter()
            .map(|it| &it.subnet_id)
            .chain([&it.subnet_id])
    });
    all.filter(|it| !it.is_empty()).cloned().collect()
}

async fn members(call: &Call<'_>, group: &ScalingGroup) -> Result<v1::LaunchInstancesRequest> {
    let labels = &group.labels;
    let id = labels
        .get(TEMPLATE)
        .ok_or_else(|| Fault::unsupported("The group needs a LaunchTemplate for this"))?;
    let (mut values, own) = template::data(
        call,
        &template::get(call, id).await?,
        labels.get(VERSION).map(String::as_str),
    )
    .await?;
    // The group places its members, and must be able to delete them.
    values.retain(|name, _| {
        !["SubnetId", "AvailabilityZone", "DisableApiTermination"]
            .iter()
            .any(|it| name.ends_with(it))
    });
    let mut request = launch::request(call, values).await?;
    let tags = labels
        .clone()
        .into_iter()
        .filter(|(key, _)| tags::is_tag(key) && !labels.contains_key(&unpropagated(key)));
    request.labels.extend(
        tags.chain(own)
            .chain([("aws:autoscaling:groupName".to_owned(), name(group))]),
    );
    Ok(request)
}

/// What a creation and an update share. It has a template if that changes.
async fn read(call: &Call<'_>, group: &mut ScalingGroup) -> Result<v1::UpdateScalingGroupRequest> {
    let params = &call.params;
    params.only(FIXED)?;
    let grace = params.number::<u32>("HealthCheckGracePeriod")?;
    let mut labels = tags::attributes(&[(GRACE, grace.map(|it| it.to_string()).as_deref())]);
    let source = template::named(call, &params.below("LaunchTemplate")).await?;
    if let Some(it) = &source {
        let version = params.text("LaunchTemplate.Version").or(Some("$Default"));
        labels.extend(tags::attributes(&[
            (TEMPLATE, Some(&it.id)),
            (TEMPLATE_NAME, Some(&template::name(it))),
            (VERSION, version),
            (STALE, Some("")),
        ]));
    }
    let (zones, names) = (
        Zones::of(call).await?,
        params.list("AvailabilityZones.member"),
    );
    let (places, given): (Result<Vec<_>>, _) = match params.text("VPCZoneIdentifier") {
        Some(ids) => (
            ids.split(',').map(|it| SUBNET.parse(it.trim())).collect(),
            String::new(),
        ),
        None => (
            names
                .iter()
                .map(|it| zones.resolve("AvailabilityZones", it))
                .collect(),
            names.join(","),
        ),
    };
    let policy = v1::ScalingPolicy {
        min: params.number("MinSize")?,
        max: params.number("MaxSize")?,
        cooldown_seconds: params.number("DefaultCooldown")?,
        // Nube's also covers the boot.
        grace_seconds: grace.map(|it| it.saturating_add(300).min(7_200)),
        ..Default::default()
    };
    let (places, desired) = (places?, params.number("DesiredCapacity")?);
    call.check_all_read()?;
    labels.extend((!places.is_empty()).then(|| (ZONES.to_owned(), given)));
    group.labels.extend(labels.clone());
    let mut request = v1::UpdateScalingGroupRequest::default();
    if source.is_some() || !places.is_empty() {
        request = rebuilt(call, group).await?;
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

async fn rebuilt(call: &Call<'_>, group: &ScalingGroup) -> Result<v1::UpdateScalingGroupRequest> {
    let places = match group.labels.get(ZONES).is_some_and(|it| !it.is_empty()) {
        true => group
            .template
            .iter()
            .flat_map(|it| &it.places)
            .map(|it| it.zone.clone())
            .collect(),
        false => subnets(group),
    };
    Ok(v1::UpdateScalingGroupRequest {
        scaling_group: group.id.clone(),
        template: Some(members(call, group).await?),
        places,
        ..Default::default()
    })
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let text = params.required_line("AutoScalingGroupName")?;
    let mut group = ScalingGroup {
        name: text.to_owned(),
        ..Default::default()
    };
    if Name::new(text).is_err() || text.len() > NAME_BYTES_MAX || digits(text).len() == 16 {
        let general = native_name(text, "group").to_ascii_lowercase();
        let (stem, hash) = general.split_once('.').unwrap_or_default();
        group.name = format!("g-{stem:.40}-{hash}");
        group.labels.insert(tags::NAME.to_owned(), text.to_owned());
    }
    set_tags(&params.each("Tags.member"), text, &mut group.labels)?;
    let asked = read(call, &mut group).await?;
    let mut policy = asked.policy.unwrap_or_default();
    for (name, is_given) in [
        ("MinSize", policy.min.is_some()),
        ("MaxSize", policy.max.is_some()),
        ("LaunchTemplate", asked.template.is_some()),
        ("VPCZoneIdentifier", !asked.places.is_empty()),
    ] {
        if !is_given {
            return Err(params.missing(name));
        }
    }
    policy.cooldown_seconds.get_or_insert(300);
    (policy.drain_seconds, policy.warmup_seconds) = (Some(0), Some(0));
    let request = v1::CreateScalingGroupRequest {
        name: group.name,
        template: asked.template,
        desired: asked.desired.or(policy.min),
        policy: Some(policy),
        labels: group.labels,
        places: asked.places,
        ..Default::default()
    };
    call.change(request)
        .await
        .on("NAME_TAKEN", "AlreadyExists")
        .on("LIMIT_REACHED", "LimitExceeded")?;
    Ok(Xml::Absent)
}

pub async fn update(call: &Call<'_>) -> Result<Xml> {
    call.change(read(call, &mut chosen(call).await?).await?)
        .await?;
    Ok(Xml::Absent)
}

/// Updates the groups that use `$Latest` or `$Default`, and returns why some keep their version.
pub async fn follow(call: &Call<'_>, of: &v1::LaunchTemplate) -> Result<Vec<Fault>> {
    let mut faults = Vec::new();
    for group in groups(call).await? {
        if group.labels.get(TEMPLATE) != Some(&of.id)
            || tags::parsed::<u32>(&group.labels, VERSION).is_some()
        {
            continue;
        }
        let labels = tags::attributes(&[(STALE, Some(""))]);
        let update = async {
            call.change(v1::UpdateScalingGroupRequest {
                labels,
                ..rebuilt(call, &group).await?
            })
            .await
        };
        match update.await {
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

pub async fn tag(call: &Call<'_>) -> Result<Xml> {
    let asked = call.params.each("Tags.member");
    let text = asked
        .first()
        .ok_or_else(|| call.params.missing("Tags"))?
        .required("ResourceId")?;
    let mut group = named(call, text).await?;
    let before = group.labels.clone();
    set_tags(&asked, text, &mut group.labels)?;
    if call.action == "DeleteTags" {
        for key in tags::pairs(&asked)?.keys() {
            group
                .labels
                .retain(|it, _| it != key && *it != unpropagated(key));
        }
    }
    if group.labels.contains_key(TEMPLATE) {
        call.change(rebuilt(call, &group).await?).await?;
    }
    let remove = before
        .keys()
        .filter(|it| !group.labels.contains_key(*it))
        .cloned()
        .collect();
    group
        .labels
        .retain(|key, value| before.get(key) != Some(value));
    tag::set(call, ("scaling_group", &group.id), group.labels, remove).await?;
    Ok(Xml::Absent)
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let it = chosen(call).await?;
    if !call.params.is_true("ForceDelete")?
        && it.starting + it.healthy + it.unhealthy + it.leaving > 0
    {
        return Err(Fault::new(
            "ResourceInUse",
            "The group has instances; set its capacity to 0, or use ForceDelete",
        ));
    }
    call.change(v1::DeleteScalingGroupRequest {
        scaling_group: it.id,
        ..Default::default()
    })
    .await?;
    Ok(Xml::Absent)
}
