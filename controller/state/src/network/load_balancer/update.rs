//! Changes a load balancer in place. Its targets keep their health until their hosts report again.

use super::change::{check_elastic, check_values, select_targets, store};
use super::command::UpdateLoadBalancer;
use super::{LoadBalancer, health, is_target};
use crate::compute::scaling_group;
use crate::network::exposed_port::{self, Service};
use crate::network::{address, published_name};
use crate::{Kind, Outcome, Refusal, State, resource};

/// Returns the load balancer with the command's settings, which are not checked yet.
fn changed(before: &LoadBalancer, command: &UpdateLoadBalancer) -> LoadBalancer {
    let mut balancer = before.clone();
    let first_target_port =
        |balancer: &LoadBalancer| balancer.listeners.first().map(|first| first.target_port);
    if let Some(listeners) = &command.listeners {
        balancer.listeners.clone_from(listeners);
    }
    if let Some(labels) = &command.target_labels {
        balancer.target_labels.clone_from(labels);
    }
    // A health check on the first listener's target port follows that port.
    let checked_first_port = first_target_port(before) == Some(before.health_check.port);
    let followed_port = first_target_port(&balancer).filter(|_| checked_first_port);
    let check = &mut balancer.health_check;
    check.port = command.health_port.or(followed_port).unwrap_or(check.port);
    check.interval_ms = command.health_interval_ms.unwrap_or(check.interval_ms);
    check.threshold = command.health_threshold.unwrap_or(check.threshold);
    let options = &mut balancer.options;
    if let Some(path) = &command.health_path {
        options.health_path.clone_from(path);
    }
    options.keeps_client_address = command
        .keeps_client_address
        .unwrap_or(options.keeps_client_address);
    options.applies_security_groups = command
        .applies_security_groups
        .unwrap_or(options.applies_security_groups);
    if let Some(groups) = &command.security_groups {
        options.security_groups.clone_from(groups);
    }
    if let Some(statuses) = &command.health_statuses {
        options.health_statuses.clone_from(statuses);
    }
    options.health_timeout_s = command.health_timeout_s.or(options.health_timeout_s);
    options.unhealthy_threshold = command.unhealthy_threshold.or(options.unhealthy_threshold);
    balancer
}

/// Refuses to remove a listener that something leads to, or to deselect a scaling group's members.
fn check_users(state: &State, balancer: &LoadBalancer) -> Result<(), Refusal> {
    let refuse = |why| Err(Refusal::conflict(Kind::LoadBalancer, &balancer.name, why));
    let listens = |service: Service| {
        let mut listeners = balancer.listeners.iter();
        listeners.any(|listener| {
            (listener.protocol, listener.port) == (service.protocol(), service.port)
        })
    };
    let owner = (Kind::LoadBalancer, balancer.id.0);
    if let Some(exposed) =
        exposed_port::owned_by(state, owner).find(|exposed| !listens(exposed.service))
    {
        return refuse(format!(
            "has {} exposed; keep that listener, or unexpose it first",
            exposed.service
        ));
    }
    let mut names = published_name::owned_by(state, owner);
    if let Some(published) = names.find(|published| {
        !listens(Service {
            port: published.port,
            is_udp: false,
        })
    }) {
        return refuse(format!(
            "serves {} on port {}; keep that listener, or unpublish the name first",
            published.name, published.port
        ));
    }
    let mut groups = scaling_group::of_project(state, balancer.project);
    match groups.find(|group| {
        group.load_balancer == Some(balancer.id)
            && !nube_types::label::matches(&group.template.labels, &balancer.target_labels)
    }) {
        Some(group) => refuse(format!(
            "would lose the members of scaling group `{}`; choose labels that they have",
            group.name
        )),
        None => Ok(()),
    }
}

pub(crate) fn update(state: &mut State, command: &UpdateLoadBalancer) -> Result<Outcome, Refusal> {
    let before = resource::owned::<LoadBalancer>(state, command.project, &command.id)?.clone();
    resource::check_revision(Kind::LoadBalancer, before.revision, command.if_revision)?;
    let mut balancer = changed(&before, command);
    check_values(state, &balancer)?;
    check_users(state, &balancer)?;
    let current_address = address::of_load_balancer(state, balancer.id).map(|address| address.id);
    let new_address = command
        .elastic_address
        .filter(|id| Some(*id) != current_address);
    let new_address = new_address
        .map(|id| check_elastic(state, &balancer, id))
        .transpose()?;

    if new_address.is_some() || command.frees_address {
        address::forget_balancer(state, balancer.id);
    }
    if let Some(address) = new_address {
        address::listen(state, address, balancer.id);
    }
    let old_targets =
        super::selected(state, balancer.id).filter_map(|(.., id)| state.instances.get(&id));
    let former = old_targets.filter(|instance| !is_target(&balancer, instance));
    let former = Vec::from_iter(former.map(|instance| instance.id));
    balancer.draining.retain(|id| !former.contains(id));
    select_targets(state, &balancer);
    store(state, balancer);
    for instance in former {
        health::forget(state, (command.id, instance));
    }
    Ok(Outcome::LoadBalancer(command.id))
}
