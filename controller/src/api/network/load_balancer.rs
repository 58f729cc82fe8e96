//! The load balancer service.

mod health;

use nube_proto::v1;
use nube_proto::v1::load_balancer_service_server::LoadBalancerService;
use nube_state::command::UpdateLoadBalancer;
use nube_state::command::{CreateLoadBalancer, SetTargetDraining};
use nube_state::network::load_balancer;
use nube_state::network::load_balancer::Listener;
use nube_state::network::load_balancer::Options;
use nube_state::network::security_group::Protocol;
use nube_state::{Command, Kind, Outcome, State, label};
use nube_types::LoadBalancerId;
use nube_types::limits::LISTENERS_PER_LOAD_BALANCER_MAX;
use nube_types::{AddressId, ProjectId};
use tonic::{Request, Response, Status};

use self::health::{health_change, health_check, health_path, health_statuses};
use crate::api::mutate::{self, Done, mutate};
use crate::api::network::security_group;
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

fn listener(message: &v1::Listener) -> Result<Listener, Status> {
    let protocol = match message.protocol.as_str() {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return Err(status::invalid("listeners.protocol", "tcp or udp")),
    };
    let port = field::port("listeners.port", message.port)?;
    let target_port = match message.target_port {
        0 => port,
        other => field::port("listeners.target_port", other)?,
    };
    Ok(Listener {
        protocol,
        port,
        target_port,
    })
}

fn listeners(messages: &[v1::Listener]) -> Result<Vec<Listener>, Status> {
    if messages.is_empty() || messages.len() > LISTENERS_PER_LOAD_BALANCER_MAX {
        let rule = format!("1 to {LISTENERS_PER_LOAD_BALANCER_MAX}");
        return Err(status::invalid("listeners", rule));
    }
    let listeners: Vec<Listener> = messages.iter().map(listener).collect::<Result<_, _>>()?;
    for (position, listener) in listeners.iter().enumerate() {
        let same =
            |other: &Listener| (other.protocol, other.port) == (listener.protocol, listener.port);
        if listeners[..position].iter().any(same) {
            let word = convert::protocol_word(listener.protocol);
            let rule = format!("two listen on {word} {}", listener.port);
            return Err(status::invalid("listeners.port", rule));
        }
    }
    Ok(listeners)
}

fn elastic_address(
    state: &State,
    project: ProjectId,
    reference: &str,
) -> Result<Option<AddressId>, Status> {
    field::optional(reference, |reference| {
        Ok(resolve::address(state, project, "elastic_address", reference)?.id)
    })
}

fn create(
    state: &State,
    project: ProjectId,
    request: &v1::CreateLoadBalancerRequest,
) -> Result<Command, Status> {
    let name = field::host_name("name", &request.name)?;
    let listeners = match request.without_listeners && request.listeners.is_empty() {
        true => Vec::new(),
        false => listeners(&request.listeners)?,
    };
    let health = health_change(request.health_check.as_ref())?;
    let target_labels = field::labels("target_labels", &request.target_labels)?;
    if target_labels.is_empty() {
        let rule = "at least one: instances that carry all of them are targets";
        return Err(status::invalid("target_labels", rule));
    }
    if request.public_address && !request.elastic_address.is_empty() {
        let rule = "a load balancer has one public address; leave out `elastic_address`";
        return Err(status::invalid("public_address", rule));
    }
    let subnet = field::optional(&request.subnet, |subnet| {
        resolve::subnet(state, project, &request.network, subnet)
    })?;
    let network = match &subnet {
        Some((network, _)) => *network,
        None => resolve::network(state, project, &request.network)?.id,
    };
    Ok(Command::CreateLoadBalancer(CreateLoadBalancer {
        project,
        id: LoadBalancerId(rand::random()),
        name,
        network,
        health_check: health_check(request.health_check.as_ref(), &listeners)?,
        listeners,
        target_labels,
        elastic_address: elastic_address(state, project, &request.elastic_address)?,
        options: Options {
            health_path: health_path(&request.health_path)?,
            keeps_client_address: request.keep_client_address,
            applies_security_groups: request.apply_security_groups,
            security_groups: security_group::groups(state, project, &request.security_groups)?,
            health_statuses: health_statuses(&request.health_statuses)?,
            health_timeout_s: health.timeout_s,
            unhealthy_threshold: health.unhealthy_threshold,
        },
        subnet: subnet.map(|(_, subnet)| subnet.id),
        allocates_address: request.public_address,
    }))
}

fn update(
    state: &State,
    project: ProjectId,
    request: &v1::UpdateLoadBalancerRequest,
) -> Result<Command, Status> {
    let health = health_change(request.health_check.as_ref())?;
    let target_labels = field::labels("target_labels", &request.target_labels)?;
    let listeners = match request.listeners.as_slice() {
        [] => request.remove_listeners.then(Vec::new),
        messages => Some(listeners(messages)?),
    };
    let security_groups = match request.security_groups.as_slice() {
        [] => request.remove_security_groups.then(Vec::new),
        references => Some(security_group::groups(state, project, references)?),
    };
    Ok(Command::UpdateLoadBalancer(Box::new(UpdateLoadBalancer {
        project,
        id: resolve::load_balancer(state, project, &request.load_balancer)?.id,
        listeners,
        target_labels: Some(target_labels).filter(|labels| !labels.is_empty()),
        health_port: health.port,
        health_interval_ms: health.interval_ms,
        health_threshold: health.threshold,
        health_path: request
            .health_path
            .as_deref()
            .map(health_path)
            .transpose()?,
        keeps_client_address: request.keep_client_address,
        applies_security_groups: request.apply_security_groups,
        elastic_address: elastic_address(state, project, request.elastic_address())?,
        frees_address: request.elastic_address.as_deref() == Some(""),
        security_groups,
        health_statuses: request
            .health_statuses
            .as_deref()
            .map(health_statuses)
            .transpose()?,
        health_timeout_s: health.timeout_s,
        unhealthy_threshold: health.unhealthy_threshold,
        if_revision: (request.if_revision != 0).then_some(request.if_revision),
    })))
}

fn changed_balancer(done: &Done) -> Reply<v1::LoadBalancer> {
    match done.outcome {
        Outcome::LoadBalancer(id) => done.show(id, convert::load_balancer),
        _ => Err(done.unexpected("changing a load balancer")),
    }
}

#[tonic::async_trait]
impl LoadBalancerService for Service {
    async fn create_load_balancer(
        &self,
        request: Request<v1::CreateLoadBalancerRequest>,
    ) -> Reply<v1::LoadBalancer> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|_, applied| warning::review_load_balancer(applied));
        let command = |state: &State| create(state, permit.project, &change);
        changed_balancer(&mutate(&self.context, &change, &permit, command).await?)
    }

    async fn update_load_balancer(
        &self,
        request: Request<v1::UpdateLoadBalancerRequest>,
    ) -> Reply<v1::LoadBalancer> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|_, applied| warning::review_load_balancer(applied));
        let command = |state: &State| update(state, permit.project, &change);
        changed_balancer(&mutate(&self.context, &change, &permit, command).await?)
    }

    async fn get_load_balancer(
        &self,
        request: Request<v1::GetLoadBalancerRequest>,
    ) -> Reply<v1::LoadBalancer> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let balancer = resolve::load_balancer(&state, caller.project, &message.load_balancer)?;
        Ok(Response::new(convert::load_balancer(&state, balancer)))
    }

    async fn list_load_balancers(
        &self,
        request: Request<v1::ListLoadBalancersRequest>,
    ) -> Reply<v1::ListLoadBalancersResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let balancers = load_balancer::of_project(&state, caller.project);
        let balancers = balancers.filter(|balancer| {
            label::selects(&state, Kind::LoadBalancer, balancer.id.0, &message.labels)
        });
        let show = |balancer: &_| convert::load_balancer(&state, balancer);
        page::list(&message, &state, balancers, |balancer| balancer.id, show)
    }

    async fn set_target_draining(
        &self,
        request: Request<v1::SetTargetDrainingRequest>,
    ) -> Reply<v1::LoadBalancer> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let drain = |state: &State| {
            let balancer = resolve::load_balancer(state, project, &change.load_balancer)?;
            Ok(Command::SetTargetDraining(SetTargetDraining {
                project,
                load_balancer: balancer.id,
                instance: resolve::instance(state, project, &change.instance)?.id,
                draining: change.draining,
            }))
        };
        changed_balancer(&mutate(&self.context, &change, &permit, drain).await?)
    }

    async fn delete_load_balancer(
        &self,
        request: Request<v1::DeleteLoadBalancerRequest>,
    ) -> Reply<v1::DeleteLoadBalancerResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = resolve::load_balancer(state, permit.project, &change.load_balancer)?.id;
            Ok(Command::DeleteLoadBalancer(permit.project, id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteLoadBalancerResponse {}))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn listener_message(protocol: &str, port: u32, target_port: u32) -> v1::Listener {
        v1::Listener {
            protocol: protocol.to_owned(),
            port,
            target_port,
        }
    }

    fn validate(messages: &[v1::Listener]) -> String {
        match listeners(messages) {
            Ok(good) => format!("{} good", good.len()),
            Err(status) => status.message().to_owned(),
        }
    }

    #[test]
    fn listeners_are_refused_by_field_and_rule() {
        assert_eq!(
            validate(&[
                listener_message("tcp", 80, 0),
                listener_message("udp", 80, 8080)
            ]),
            "2 good"
        );
        assert_eq!(validate(&[]), "listeners: 1 to 10");
        assert_eq!(
            validate(&vec![listener_message("tcp", 80, 0); 11]),
            "listeners: 1 to 10"
        );
        assert_eq!(
            validate(&[listener_message("icmp", 80, 0)]),
            "listeners.protocol: tcp or udp"
        );
        assert!(
            validate(&[listener_message("tcp", 0, 80)])
                .starts_with("listeners.port: 0 is not a port")
        );
        assert!(
            validate(&[listener_message("tcp", 1, 65_536)])
                .starts_with("listeners.target_port: 65536")
        );
        assert_eq!(
            validate(&[
                listener_message("tcp", 80, 1),
                listener_message("tcp", 80, 2)
            ]),
            "listeners.port: two listen on tcp 80"
        );
    }

    #[test]
    fn health_checks_have_defaults_and_bounds() {
        let listening = listeners(&[listener_message("tcp", 80, 8080)]).expect("good");
        let check = health_check(None, &listening).expect("defaults");
        assert_eq!(
            (check.port, check.interval_ms, check.threshold),
            (8080, 1_000, 2)
        );
        for (port, interval_seconds, threshold, field) in [
            (65_536, 1, 1, "health_check.port"),
            (1, 301, 1, "health_check.interval_seconds"),
            (1, u32::MAX, 1, "health_check.interval_seconds"),
            (1, 1, 11, "health_check.threshold"),
        ] {
            let message = v1::HealthCheck {
                port,
                interval_seconds,
                threshold,
                ..Default::default()
            };
            let error = health_check(Some(&message), &listening).expect_err(field);
            assert!(error.message().starts_with(field), "{error}");
        }
    }
}
