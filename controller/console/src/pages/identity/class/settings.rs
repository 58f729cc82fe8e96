//! The fields for a child's limits and quota. An empty field keeps the current or default value.

use nube_client::error::Result;
use nube_present::budget::{doubt_about_amount, parse_positive_amount};
use nube_present::expiry::parse_span;
use nube_present::quota::{parse_count, parse_size};
use nube_present::resource::identity::child::parse_future;
use nube_present::sleep::{parse_after, span};
use nube_present::text::{money, time};
use nube_proto::v1::{Child, ChildLimits, ChildQuota};

use crate::pages::billing::budget;
use crate::view::{Choice, Field};
use crate::visit::{Visit, now_ms};

/// The name, label and flag of each part of the quota.
const QUOTA_FIELDS: [(&str, &str, &str); 11] = [
    ("instances", "Most servers", "--instances"),
    ("vcpus", "Most vCPUs", "--vcpus"),
    ("memory_mib", "Most memory (MiB)", "--memory-mib"),
    ("disk_mib", "Most disk space (MiB)", "--disk-mib"),
    ("ssh_keys", "Most SSH keys", "--ssh-keys"),
    ("images", "Most images", "--images"),
    ("image_mib", "Most space for images (MiB)", "--image-mib"),
    ("addresses", "Most public addresses", "--addresses"),
    ("exposed_ports", "Most exposed ports", "--exposed-ports"),
    ("names", "Most web addresses", "--names"),
    ("devices", "Most GPUs and other devices", "--devices"),
];

/// What the form is for, which decides the required fields and the meaning of an empty one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A class must have a spending limit and an end.
    Class,
    NewChild,
    Change,
}

pub async fn fields(visit: &Visit, purpose: Purpose) -> Result<Vec<Field>> {
    let currency = budget::get(visit).await?.currency;
    let mut spending = Field::text("spending_nanos", format!("Spending limit ({currency})"))
        .help("For each project, without VAT. It covers the whole time, unless you choose a month.")
        .flag("--limit");
    let mut end = Field::text("ends_at_ms", "End")
        .help("Servers stop then, and are deleted after the grace time, which is 14 days at first. Give a date such as `2030-07-31`, or a time from now such as `90d`.")
        .flag("--ends");
    match purpose {
        Purpose::Class => {
            spending = spending.required().example("5");
            end = end.required().example("90d");
        }
        Purpose::Change => {
            spending.help += " `none` removes the limit.";
            end.help += " `never` removes the end.";
        }
        Purpose::NewChild => {}
    }
    let quota = QUOTA_FIELDS.map(|(name, label, flag)| Field::text(name, label).flag(flag));
    let advanced = rare_limit_fields(purpose)
        .into_iter()
        .chain(quota)
        .map(Field::advanced);
    Ok([spending, end].into_iter().chain(advanced).collect())
}

fn rare_limit_fields(purpose: Purpose) -> [Field; 5] {
    let select = |name, label, usual: Choice, other: Choice| match purpose {
        Purpose::Change => Field::select(name, label, [Choice::new("", "Unchanged"), usual, other]),
        Purpose::Class | Purpose::NewChild => {
            Field::select(name, label, [Choice::new("", usual.label), other])
        }
    };
    [
        select(
            "monthly",
            "The limit covers",
            Choice::new("lifetime", "The whole time"),
            Choice::new("month", "Each month"),
        )
        .flag("--per"),
        select(
            "sleep_at_limit",
            "At the limit",
            Choice::new("sleep", "Servers sleep"),
            Choice::new("stop", "Servers stop"),
        )
        .flag("--at-limit"),
        Field::text("grace_seconds", "Time from the end until deletion")
            .help("You can extend the project until then. A new one has `14d`.")
            .flag("--grace"),
        Field::text("idle_sleep_seconds", "Idle servers sleep after")
            .help("A time such as `30m`. With `off`, the project's members decide.")
            .flag("--sleep-after"),
        Field::text("instance_types", "Allowed types")
            .help("Names with commas between them, or `all`. A new class allows only its own type.")
            .flag("--allowed-types"),
    ]
}

/// Fills a field of [`Purpose::Class`] with the value that an existing child has.
pub fn copy_from(child: &Child, field: Field) -> Field {
    let limits = child.limits.clone().unwrap_or_default();
    let quota = child.quota.unwrap_or_default();
    match field.name {
        "spending_nanos" if limits.spending_nanos() > 0 => {
            field.initially(money(limits.spending_nanos(), 2))
        }
        "ends_at_ms" if limits.ends_at_ms() > 0 => field.initially(time(limits.ends_at_ms())),
        "monthly" if limits.monthly() => field.initially("month"),
        "sleep_at_limit" if !limits.sleep_at_limit() => field.initially("stop"),
        "grace_seconds" => field.initially(span(limits.grace_seconds())),
        "idle_sleep_seconds" if limits.idle_sleep_seconds() > 0 => {
            field.initially(span(limits.idle_sleep_seconds()))
        }
        "instance_types" if limits.instance_types().is_empty() => field.initially("all"),
        "instance_types" => field.initially(limits.instance_types()),
        "instances" => field.initially(quota.instances),
        "vcpus" => field.initially(quota.vcpus),
        "memory_mib" => field.initially(quota.memory_mib),
        "disk_mib" => field.initially(quota.disk_mib),
        "images" if quota.images > 0 => field.initially(quota.images),
        "image_mib" if quota.image_mib > 0 => field.initially(quota.image_mib),
        "addresses" if quota.addresses > 0 => field.initially(quota.addresses),
        "exposed_ports" if quota.exposed_ports > 0 => field.initially(quota.exposed_ports),
        "names" if quota.names > 0 => field.initially(quota.names),
        "devices" if quota.devices > 0 => field.initially(quota.devices),
        _ => field,
    }
}

/// Parses the limits of the submitted form. An empty field stays unset.
pub fn limits(visit: &Visit) -> Result<ChildLimits> {
    let given = |name| Some(visit.get(name)).filter(|text| !text.is_empty());
    if let Some(doubt) = doubt_about_amount(&visit.get("spending_nanos")) {
        visit.warnings.add(doubt);
    }
    Ok(ChildLimits {
        // A typed 0 is refused, because the API takes it for no limit.
        spending_nanos: visit.parse("spending_nanos", |text| match text {
            "none" => Ok(0),
            _ => parse_positive_amount(text),
        })?,
        monthly: given("monthly").map(|period| period == "month"),
        sleep_at_limit: given("sleep_at_limit").map(|action| action == "sleep"),
        instance_types: given("instance_types")
            .map(|types| if types == "all" { String::new() } else { types }),
        idle_sleep_seconds: visit.parse("idle_sleep_seconds", parse_after)?,
        ends_at_ms: visit.parse("ends_at_ms", |text| match text {
            "never" => Ok(0),
            _ => parse_future(text, now_ms(), &visit.zone),
        })?,
        grace_seconds: visit.parse("grace_seconds", |text| {
            let seconds = parse_span(text).and_then(|seconds| u32::try_from(seconds).ok());
            seconds.ok_or("a duration such as 12h or 14d")
        })?,
    })
}

/// Parses the quota of the submitted form. An empty field stays unset.
pub fn quota(visit: &Visit) -> Result<ChildQuota> {
    Ok(ChildQuota {
        instances: visit.parse("instances", parse_count)?,
        vcpus: visit.parse("vcpus", parse_count)?,
        memory_mib: visit.parse("memory_mib", parse_size)?,
        disk_mib: visit.parse("disk_mib", parse_size)?,
        ssh_keys: visit.parse("ssh_keys", parse_count)?,
        images: visit.parse("images", parse_count)?,
        addresses: visit.parse("addresses", parse_count)?,
        image_mib: visit.parse("image_mib", parse_size)?,
        exposed_ports: visit.parse("exposed_ports", parse_count)?,
        names: visit.parse("names", parse_count)?,
        devices: visit.parse("devices", parse_count)?,
    })
}
