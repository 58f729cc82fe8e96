//! Actions that begin in an AWS tool.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;

use super::model::{Guest, KEYS};
use super::world::{Played, World, or_skip};
use super::{check, guests, options};

/// Adds a version to the template, and launches from any of its versions.
pub fn launch_template(world: &mut World) -> Result<Played> {
    let like = or_skip!(world.guest(|guest| !guest.disk.is_vm));
    or_skip!(world.has_room(false).then_some(()));
    let size = world.field(&format!("show {}", like.name), "instance_type")?;
    world.admin("aws alias image /images/box micro-container")?;
    let image = world
        .boto3("boto3.client('ssm').get_parameter(Name='/images/box')['Parameter']['Value']")?;
    let key = or_skip!(world.any(KEYS));
    let suffix = if world.model.launch_keys.is_empty() {
        ""
    } else {
        "_version"
    };
    world.boto3(&format!(
        "ec2.create_launch_template{suffix}(LaunchTemplateName='web', \
         LaunchTemplateData=dict(ImageId='{image}', InstanceType='{size}', KeyName='{key}'))"
    ))?;
    world.model.launch_keys.push(key);

    let (version, key) = or_skip!(world.any((1..).zip(world.model.launch_keys.clone())));
    let id = world.boto3(&format!(
        "ec2.run_instances(LaunchTemplate=dict(LaunchTemplateName='web', Version='{version}'), \
         MinCount=1, MaxCount=1)\
         ['Instances'][0]['InstanceId']"
    ))?;
    let name = world.fresh("guest-");
    world.ok(&format!("update {id} --name {name}"))?;
    world.arrived(Guest {
        name,
        keys: [key].into(),
        ..Guest::default()
    })
}

/// Adds a member to the group through Auto Scaling.
pub fn grow_group(world: &mut World) -> Result<()> {
    if !world.has_room(false) {
        guests::delete(world)?;
    }
    if !world.model.has_group {
        guests::scale(world)?.context("no room for a group")?;
    }
    let size = world
        .model
        .guests
        .iter()
        .filter(|guest| guest.is_member)
        .count()
        + 1;
    world.boto3(&format!(
        "boto3.client('autoscaling')\
         .set_desired_capacity(AutoScalingGroupName='pool', DesiredCapacity={size})"
    ))?;
    guests::follow_group(world, size, 0).map(drop)
}

/// Removes an entry from the ACL of a guest's network, and opens it again.
pub fn close_network(world: &mut World) -> Result<Played> {
    let guest =
        or_skip!(world.guest(|guest| guest.is_running && guest.subnet != super::model::LAN));
    let network = world.json(&format!("network show {}", guest.network()))?;
    let acl = text(&network, "id")?.replace("net-", "acl-");
    let entry = or_skip!(world.any(network["acl"].as_array().into_iter().flatten()));
    let number = &entry["number"];
    let egress = if entry["egress"] == true {
        "True"
    } else {
        "False"
    };
    world.boto3(&format!(
        "ec2.delete_network_acl_entry(NetworkAclId='{acl}', RuleNumber={number}, Egress={egress})"
    ))?;
    check::paths(world)?;
    world.ok(&format!("network open {}", guest.network()))?;
    check::paths(world).map(Some)
}

/// Puts a guest's SSH port behind a network load balancer, and lists that through the JSON API.
pub fn balance(world: &mut World) -> Result<()> {
    options::with_guest(world, options::CONTAINER, |world, id| {
        let shown = world.json(&format!("show {id}"))?;
        let vpc = text(&shown, "network_id")?.replace("net-", "vpc-");
        let subnet = text(&shown, "subnet_id")?;
        let mut elb = |call: String| world.boto3(&format!("boto3.client('elbv2').{call}"));
        let group = elb(format!(
            "create_target_group(Name='side', Protocol='TCP', Port=22, VpcId='{vpc}', \
             HealthCheckIntervalSeconds=5, HealthyThresholdCount=2)['TargetGroups'][0]['TargetGroupArn']"
        ))?;
        elb(format!(
            "register_targets(TargetGroupArn='{group}', Targets=[dict(Id='{id}')])"
        ))?;
        let balancer = elb(format!(
            "create_load_balancer(Name='side', Type='network', Scheme='internal', Subnets=['{subnet}'])\
             ['LoadBalancers'][0]['LoadBalancerArn']"
        ))?;
        elb(format!(
            "create_listener(LoadBalancerArn='{balancer}', Protocol='TCP', Port=22, \
             DefaultActions=[dict(Type='forward', TargetGroupArn='{group}')])"
        ))?;
        let to = options::expose(world, "elb-side", "22")?;
        options::answers(to, true)?;
        let listed = world.post_json("LoadBalancerService/ListLoadBalancers")?;
        ensure!(listed.contains(r#""name":"elb-side""#), "{listed}");
        world.boto3(&format!(
            "boto3.client('elbv2').delete_load_balancer(LoadBalancerArn='{balancer}')"
        ))?;
        world.boto3(&format!(
            "boto3.client('elbv2').delete_target_group(TargetGroupArn='{group}')"
        ))?;
        options::answers(to, false)
    })
}
