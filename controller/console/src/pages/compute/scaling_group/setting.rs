//! The fields of a scaling group's policy and template, and the price of its members.

use nube_client::error::Result;
use nube_present::resource::compute::scaling_group::parse_ready_port;
use nube_present::resource::compute::scaling_group::{parse_target, parse_time};
use nube_present::text::mib;
use nube_proto::rpc;
use nube_proto::v1::{
    InstanceType, LaunchInstancesRequest, ListInstanceTypesRequest, ListLoadBalancersRequest,
    ListSshKeysRequest, ScalingPolicy,
};

use crate::pages::billing::bill;
use crate::pages::choice::{self, CHOICES_MAX};
use crate::pages::network::security_group;
use crate::view::{Choice, Control, Field, Form, Part, Tone};
use crate::visit::Visit;

pub fn policy(visit: &Visit) -> Result<ScalingPolicy> {
    Ok(ScalingPolicy {
        min: visit.number("min")?,
        max: visit.number("max")?,
        cpu_target_percent: visit.parse("cpu_target_percent", parse_target)?,
        cooldown_seconds: visit.parse("cooldown_seconds", parse_time)?,
        warmup_seconds: visit.parse("warmup_seconds", parse_time)?,
        grace_seconds: visit.parse("grace_seconds", parse_time)?,
        drain_seconds: visit.parse("drain_seconds", parse_time)?,
        ready_port: visit.parse("ready_port", parse_ready_port)?,
    })
}

/// Adds the policy's fields, which start with the values of `current`.
pub fn with_policy(form: Form, current: ScalingPolicy) -> Form {
    let count = |name, label, flag| Field::new(Control::Number, name, label).flag(flag);
    let time = |name, label, flag, help| Field::text(name, label).help(help).flag(flag).advanced();
    let seconds = |value: Option<u32>| value.map(|seconds| format!("{seconds}s"));
    let target = Field::text("cpu_target_percent", "CPU target")
        .help("The average CPU use to maintain, such as `60%`, or `off` for a fixed size.")
        .flag("--cpu-target");
    let ready_port = Field::text("ready_port", "Ready port").help("A new member counts only after it answers on this TCP port, such as `80`, `22` for SSH, or `off`.").flag("--ready-port");
    let fields = [
        (
            count("min", "Minimum number of members", "--min"),
            current.min.map(|min| min.to_string()),
        ),
        (
            count("max", "Maximum number of members", "--max"),
            current.max.map(|max| max.to_string()),
        ),
        (target, current.cpu_target_percent.map(number_or_off)),
        (ready_port, current.ready_port.map(number_or_off)),
        (
            time(
                "cooldown_seconds",
                "Cooldown",
                "--cooldown",
                "Time until the size may change again automatically, such as `90s` or `5m`.",
            ),
            seconds(current.cooldown_seconds),
        ),
        (
            time(
                "warmup_seconds",
                "Warm-up",
                "--warmup",
                "A new member counts once it has been healthy this long.",
            ),
            seconds(current.warmup_seconds),
        ),
        (
            time(
                "grace_seconds",
                "Grace time",
                "--grace",
                "A new member has failed if it is not healthy this long after its launch.",
            ),
            seconds(current.grace_seconds),
        ),
        (
            time(
                "drain_seconds",
                "Drain time",
                "--drain",
                "How long a leaving member keeps its load balancer connections.",
            ),
            seconds(current.drain_seconds),
        ),
    ];
    fields.into_iter().fold(form, |form, (field, value)| {
        form.field(field.initially(value.unwrap_or_default()))
    })
}

pub fn user_data(help: &str) -> Field {
    Field::new(Control::FileArea, "user_data", "User-data")
        .example("#!/bin/sh")
        .help(help)
        .advanced()
}

pub async fn instance_type(visit: &Visit, none: &str) -> Result<Field> {
    let request = ListInstanceTypesRequest::default();
    let list = visit.client.call("list types", request).await?;
    let choice = |size: &InstanceType| {
        Choice::plain(&size.name).detail(format!("{} vCPU, {}", size.vcpus, mib(size.memory_mib)))
    };
    Ok(
        Field::select("instance_type", "Type", [Choice::new("", none)])
            .choices(list.instance_types.iter().map(choice))
            .flag("--type"),
    )
}

pub async fn ssh_keys(visit: &Visit) -> Result<Field> {
    let request = ListSshKeysRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list keys", request).await?;
    Ok(Field::new(Control::Checkboxes, "ssh_keys", "SSH keys")
        .choices(list.ssh_keys.iter().map(|key| Choice::plain(&key.name)))
        .help("If the project has exactly one key, it is the default.")
        .flag("--ssh-key"))
}

pub async fn security_groups(visit: &Visit) -> Result<Field> {
    Ok(
        security_group::field(&security_group::first_groups(visit).await?)
            .help("Without any, the members get the group `default`.")
            .advanced(),
    )
}

pub async fn load_balancer(visit: &Visit) -> Result<Field> {
    let request = ListLoadBalancersRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list load balancers", request).await?;
    let names = list
        .load_balancers
        .into_iter()
        .map(|balancer| balancer.name);
    Ok(choice::field(
        "load_balancer",
        "Load balancer",
        "None",
        names,
        &list.next_page_token,
    )
    .help("The members become its targets, and its health check decides their health.")
    .flag("--load-balancer"))
}

/// Returns the price of `size` members, or why none could be launched.
pub async fn price(visit: &Visit, member: LaunchInstancesRequest, size: u32) -> Part {
    if member.image.is_empty() {
        return Part::text("Choose an image to see the price.");
    }
    let request = LaunchInstancesRequest {
        request_id: visit.client.request_id(),
        ..member
    };
    let preview = match visit
        .client
        .call("price a member", rpc::PreviewLaunch(request))
        .await
    {
        Ok(preview) => preview,
        Err(error) => return Part::note(Tone::Warning, error.lines().next().unwrap_or_default()),
    };
    let total =
        |nanos: i64| bill::cost(nanos.saturating_mul(size.into()), &preview.currency).into();
    Part::facts([
        (
            "Members",
            format!("{size} × {}", preview.instance_type).into(),
        ),
        ("Per hour", total(preview.price_nanos_per_hour)),
        ("Per month", total(preview.price_nanos_per_month)),
    ])
}

fn number_or_off(number: u32) -> String {
    match number {
        0 => "off".to_owned(),
        _ => number.to_string(),
    }
}
