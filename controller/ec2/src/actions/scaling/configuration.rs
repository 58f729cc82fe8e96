//! Launch configurations: launch templates of one version, with other names for their parameters.

use std::collections::BTreeMap;

use nube_proto::v1::LaunchTemplate;
use nube_types::Labels;

use super::{CONFIGURATION, groups, not_found};
use crate::actions::{launch, stored, template};
use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{GROUP, digits};
use crate::params::Values;
use crate::xml::{Xml, members, time};

/// The parameters whose names start differently in `RunInstances`.
const RENAMED: [(&str, &str); 4] = [
    ("InstanceMonitoring.", "Monitoring."),
    ("BlockDeviceMappings.member.", "BlockDeviceMapping."),
    (
        "AssociatePublicIpAddress",
        "NetworkInterface.1.AssociatePublicIpAddress",
    ),
    ("PlacementTenancy", "Placement.Tenancy"),
];

/// Converts the parameters to those of `RunInstances`, which refuses any that it does not know.
fn to_launch(values: Values) -> Values {
    let rename = |(name, value): (String, String)| {
        let groups = if value.starts_with(GROUP.prefix) {
            "SecurityGroupId."
        } else {
            "SecurityGroup."
        };
        let mut prefixes = RENAMED
            .into_iter()
            .chain([("SecurityGroups.member.", groups)]);
        let renamed =
            prefixes.find_map(|(own, other)| Some([other, name.strip_prefix(own)?].concat()));
        (renamed.unwrap_or(name), value)
    };
    // In a launch, `NoDevice` counts whatever its value is.
    let given = values
        .into_iter()
        .filter(|(name, value)| !(name.ends_with(".NoDevice") && value == "false"));
    given.map(rename).collect()
}

pub async fn named(call: &Call<'_>, name: &str) -> Result<LaunchTemplate> {
    let records = stored::LAUNCH_CONFIGURATION.list(call).await?;
    let record = records
        .into_iter()
        .find(|record| template::name(record) == name);
    record.ok_or_else(|| not_found("Launch configuration name", name))
}

/// Returns the parameters of `RunInstances` for the configuration with this name.
pub async fn launch_values(call: &Call<'_>, name: &str) -> Result<Values> {
    let (values, _) = template::data(call, &named(call, name).await?, None).await?;
    Ok(to_launch(values))
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let name = call.params.required_line("LaunchConfigurationName")?;
    let values = call.params.rest();
    launch::request(call, to_launch(values.clone())).await?;
    stored::LAUNCH_CONFIGURATION
        .create(call, name, Labels::new(), values)
        .await
        .recode("NAME_TAKEN", "AlreadyExists")
        .recode("LIMIT_REACHED", "LimitExceeded")?;
    Ok(Xml::Absent)
}

/// Nests parameters by the parts of their names, as the response has them.
fn tree(values: Vec<(&str, &String)>, depth: usize) -> Xml {
    let mut children = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in values {
        if name.is_empty() {
            return value.into();
        }
        // The name of a list's item is `member.INDEX`.
        let name = name.strip_prefix("member.").unwrap_or(name);
        let (head, rest) = name.split_once('.').unwrap_or((name, ""));
        // Element names are not escaped.
        if depth < template::DEPTH_MAX && head.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            children
                .entry((head.parse::<u32>().ok(), head))
                .or_default()
                .push((rest, value));
        }
    }
    let element = |((index, name), below): ((Option<u32>, &str), _)| {
        (
            index.map_or(name, |_| "member").to_owned(),
            tree(below, depth + 1),
        )
    };
    Xml::Named(children.into_iter().map(element).collect())
}

async fn show(call: &Call<'_>, record: &LaunchTemplate) -> Result<Xml> {
    let (mut values, _) = template::data(call, record, None).await?;
    let name = template::name(record);
    let owner = format!("arn:aws:autoscaling:{}:{}", call.region, call.account);
    let arn = format!(
        "{owner}:launchConfiguration:{}:launchConfigurationName/{name}",
        digits(&record.id)
    );
    let created = time(record.created_at_ms).text().to_owned();
    values.extend(
        [
            ("LaunchConfigurationName", name),
            ("LaunchConfigurationARN", arn),
            ("CreatedTime", created),
        ]
        .map(|(key, value)| (key.to_owned(), value)),
    );
    Ok(tree(
        values
            .iter()
            .map(|(name, value)| (name.as_str(), value))
            .collect(),
        0,
    ))
}

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let names = params.list("LaunchConfigurationNames.member");
    let from = params.text("NextToken").unwrap_or_default();
    let size = params
        .number("MaxRecords")?
        .map_or(usize::MAX, std::num::NonZeroUsize::get);
    let mut records = stored::LAUNCH_CONFIGURATION.list(call).await?;
    records.retain(|record| {
        record.id.as_str() >= from
            && (names.is_empty() || names.contains(&template::name(record).as_str()))
    });
    let mut descriptions = Vec::new();
    for record in records.iter().take(size) {
        descriptions.push(show(call, record).await?);
    }
    Ok(
        xml! { LaunchConfigurations: members(descriptions), NextToken: records.get(size).map(|record| &record.id) },
    )
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let name = call.params.required("LaunchConfigurationName")?;
    let record = named(call, name).await?;
    let groups = groups(call).await?;
    if let Some(group) = groups.iter().find(|group| {
        group
            .labels
            .get(CONFIGURATION)
            .is_some_and(|used| used == name)
    }) {
        let text = format!(
            "The group '{}' uses this launch configuration",
            super::name(group)
        );
        return Err(Fault::new("ResourceInUse", text));
    }
    stored::delete(call, &record.id).await?;
    Ok(Xml::Absent)
}
