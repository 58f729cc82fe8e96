//! Forms that create, scale, change and delete a scaling group.

use nube_client::error::Result;
use nube_present::resource::compute::scaling_group::member_count;
use nube_present::text::plural;
use nube_proto::v1::{
    CreateScalingGroupRequest, DeleteScalingGroupRequest, LaunchInstancesRequest, ScalingGroup,
    ScalingPolicy, UpdateScalingGroupRequest,
};

use super::{get, path, range, setting};
use crate::action::Done;
use crate::pages::{choice, label};
use crate::route::Route;
use crate::view::{Command, Control, Field, Form};
use crate::visit::Visit;

/// Nearly every system answers on this port once it has booted.
const SSH_PORT: u32 = 22;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/groups/create", create_form, create),
        Route::action("/groups/{id}/scale", scale_form, update),
        Route::action("/groups/{id}/change", change_form, update),
        Route::action("/groups/{id}/delete", delete_form, delete),
    ]
}

fn form(group: &ScalingGroup, verb: &str, command: Command) -> Form {
    Form::new(
        format!("{verb} group {}", group.name),
        format!("{verb} group"),
        command.argument(&group.name),
    )
    .parent(&group.name, path(group))
}

fn size_field() -> Field {
    Field::new(Control::Number, "desired", "Number of members")
}

/// Returns a field's number, or `None` if the field is empty or invalid.
fn valid_number(visit: &Visit, name: &str) -> Option<u32> {
    visit.number(name).ok().flatten()
}

fn user_data(visit: &Visit) -> Option<Vec<u8>> {
    visit
        .is_checked("user_data")
        .then(|| visit.values.raw("user_data").into())
}

fn with_user_data(command: Command, visit: &Visit) -> Command {
    command.switch("--user-data FILE", visit.is_checked("user_data"))
}

/// Returns what a member's price depends on, as the form has it.
fn new_member_template(visit: &Visit) -> LaunchInstancesRequest {
    LaunchInstancesRequest {
        image: visit.get("image"),
        instance_type: visit.get("instance_type"),
        ssh_keys: visit.all("ssh_keys"),
        ..Default::default()
    }
}

/// Returns what a member's price depends on, with the group's values for the form's empty fields.
fn changed_member_template(visit: &Visit, group: &ScalingGroup) -> LaunchInstancesRequest {
    let current = group.template.clone().unwrap_or_default();
    let given = |name| visit.is_checked(name).then(|| visit.get(name));
    LaunchInstancesRequest {
        image: given("image").unwrap_or(current.image_id),
        instance_type: given("instance_type").unwrap_or(current.instance_type),
        ssh_keys: current.ssh_key_ids,
        disk_mib: current.disk_mib,
        ..Default::default()
    }
}

async fn create_form(visit: Visit) -> Result<Form> {
    let command = with_user_data(Command::new("scaling-group create"), &visit);
    let default_size = valid_number(&visit, "min").unwrap_or(0).max(1);
    let size = valid_number(&visit, "desired").unwrap_or(default_size);
    let form = Form::new("Create a scaling group", "Create group", command)
        .summary("Unhealthy members are replaced, and lose their disks. Keep data elsewhere.")
        .parent("Scaling groups", "/groups")
        .field(Field::new_name("web"))
        .field(
            choice::image(&visit, "Choose an image")
                .await?
                .required()
                .argument(),
        )
        .field(setting::instance_type(&visit, "The smallest that fits").await?)
        .field(setting::ssh_keys(&visit).await?)
        .field(setting::load_balancer(&visit).await?)
        .field(size_field().initially(1).flag("--size"))
        .field(setting::user_data("Each member gets it at its first boot."))
        .field(
            choice::network(&visit, "That of the load balancer, or the default")
                .await?
                .advanced(),
        )
        .field(
            Field::text("places", "Spread over")
                .example("zone-1,zone-2")
                .help("Zones or subnets, separated by commas.")
                .flag("--across")
                .advanced(),
        )
        .field(setting::security_groups(&visit).await?)
        .field(label::field())
        .preview(setting::price(&visit, new_member_template(&visit), size).await);
    Ok(setting::with_policy(
        form,
        ScalingPolicy {
            ready_port: Some(SSH_PORT),
            ..Default::default()
        },
    ))
}

async fn create(visit: Visit) -> Result<Done> {
    let template = LaunchInstancesRequest {
        user_data: user_data(&visit).unwrap_or_default().into(),
        labels: label::parse(&visit)?,
        network: visit.get("network"),
        security_groups: visit.all("security_groups"),
        ..new_member_template(&visit)
    };
    let request = CreateScalingGroupRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        template: Some(template),
        desired: visit.number("desired")?,
        policy: Some(setting::policy(&visit)?),
        load_balancer: visit.get("load_balancer"),
        places: visit
            .get("places")
            .replace(',', " ")
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
        ..Default::default()
    };
    let group = visit.client.call("create scaling group", request).await?;
    Ok(Done::created(path(&group), &group.name))
}

async fn scale_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let help = format!(
        "From {}. Members that leave are deleted with their disks.",
        range(&group)
    );
    let size = valid_number(&visit, "desired").unwrap_or(group.desired);
    Ok(form(&group, "Scale", Command::new("scale"))
        .summary("A group with a CPU target changes its size again after the cooldown.")
        .field(
            size_field()
                .required()
                .initially(group.desired)
                .help(help)
                .argument(),
        )
        .preview(setting::price(&visit, changed_member_template(&visit, &group), size).await))
}

async fn change_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let current = group.template.clone().unwrap_or_default();
    let command = with_user_data(Command::new("scaling-group update"), &visit);
    let warning =
        "A new image, type or user-data gradually replaces all members, and their disks are lost.";
    let image = choice::image(&visit, &format!("Keep {}", current.image_name)).await?;
    let form = form(&group, "Change", command)
        .warning(warning)
        .field(
            image
                .help("A name stands for its newest version.")
                .flag("--image"),
        )
        .field(setting::instance_type(&visit, &format!("Keep {}", current.instance_type)).await?)
        .field(setting::user_data(
            "Leave it empty to keep the current user-data.",
        ))
        .field(
            Field::checkbox(
                "replace_members",
                "Replace all members in turn, even if nothing changes",
            )
            .flag("--replace-members"),
        )
        .preview(
            setting::price(
                &visit,
                changed_member_template(&visit, &group),
                group.desired,
            )
            .await,
        );
    Ok(setting::with_policy(form, group.policy.unwrap_or_default()))
}

/// Submits the forms that scale and change a group. An empty or absent field changes nothing.
async fn update(visit: Visit) -> Result<Done> {
    let request = UpdateScalingGroupRequest {
        request_id: visit.request_id(),
        scaling_group: visit.parameter("id"),
        desired: visit.number("desired")?,
        policy: Some(setting::policy(&visit)?),
        image: visit.get("image"),
        instance_type: visit.get("instance_type"),
        user_data: user_data(&visit).map(Into::into),
        replace_members: visit.is_checked("replace_members"),
        ..Default::default()
    };
    let group = visit.client.call("change scaling group", request).await?;
    let members = plural(group.desired as usize, "member");
    Ok(Done::go(
        path(&group),
        format!("Changed `{}`. It keeps {members}.", group.name),
    ))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let warning = match member_count(&group) {
        0 => "The group is deleted at once. It has no members.".to_owned(),
        count => format!(
            "The group and its {} are deleted at once, with all data on their disks.",
            plural(count, "member")
        ),
    };
    Ok(form(&group, "Delete", Command::new("scaling-group delete"))
        .warning(warning)
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteScalingGroupRequest {
        request_id: visit.request_id(),
        scaling_group: visit.parameter("id"),
    };
    visit.client.call("delete scaling group", request).await?;
    Ok(Done::go("/groups", "Deleted the group and its members."))
}
