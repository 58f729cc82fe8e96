//! The load balancer service.

use nube_proto::v1;
use nube_proto::v1::load_balancer_service_server::LoadBalancerService;
use nube_state::command::UpdateLoadBalancer;
use nube_state::command::{CreateLoadBalancer, SetTargetDraining};
use nube_state::network::load_balancer;
use nube_state::network::load_balancer::Options;
use nube_state::network::load_balancer::{HealthCheck, Listener};
use nube_state::network::security_group::Protocol;
use nube_state::{Command, Kind, Outcome, State, label};
use nube_types::LoadBalancerId;
use nube_types::limits::LISTENERS_PER_LOAD_BALANCER_MAX;
use nube_types::{AddressId, ProjectId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

const INTERVAL_SECONDS_MAX: u32 = 300;
const THRESHOLD_MAX: u32 = 10;
const THRESHOLD_DEFAULT: u8 = 2;
const INTERVAL_SECONDS_DEFAULT: u32 = 1;
const PATH_BYTES_MAX: usize = 255;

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

/// The fields of a health check that a request has set.
struct HealthChange {
    port: Option<u16>,
    interval_ms: Option<u32>,
    threshold: Option<u8>,
}

fn health_change(message: Option<&v1::HealthCheck>) -> Result<HealthChange, Status> {
    let message = message.copied().unwrap_or_default();
    let bounded = |field: &str, value: u32, default: u32, max: u32| match value {
        0 => Ok(None),
        value if value <= max => Ok(Some(value)),
        _ => Err(status::invalid(
            field,
            format!("1 to {max}, or 0 for {default}"),
        )),
    };
    let port = (message.port != 0)
        .then(|| field::port("health_check.port", message.port))
        .transpose()?;
    let seconds = bounded(
        "health_check.interval_seconds",
        message.interval_seconds,
        INTERVAL_SECONDS_DEFAULT,
        INTERVAL_SECONDS_MAX,
    )?;
    let threshold = bounded(
        "health_check.threshold",
        message.threshold,
        THRESHOLD_DEFAULT.into(),
        THRESHOLD_MAX,
    )?;
    Ok(HealthChange {
        port,
        interval_ms: seconds.map(|seconds| seconds * 1_000),
        threshold: threshold.and_then(|count| count.try_into().ok()),
    })
}

/// Validates a health check, and fills in defaults. The default port is the first target port.
fn health_check(
    message: Option<&v1::HealthCheck>,
    listeners: &[Listener],
) -> Result<HealthCheck, Status> {
    let change = health_change(message)?;
    let first_port = listeners.first().map_or(1, |first| first.target_port);
    Ok(HealthCheck {
        port: change.port.unwrap_or(first_port),
        interval_ms: change
            .interval_ms
            .unwrap_or(INTERVAL_SECONDS_DEFAULT * 1_000),
        threshold: change.threshold.unwrap_or(THRESHOLD_DEFAULT),
    })
}

/// The path becomes part of a request line, so it has no spaces or control characters.
fn health_path(text: &str) -> Result<String, Status> {
    let path = field::printable("health_path", text.trim(), PATH_BYTES_MAX)?;
    if path.contains("://") || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        let rule = format!(
            "`{path}` is not a path such as /health; leave out the host, and write a space as %20"
        );
        return Err(status::invalid("health_path", rule));
    }
    Ok(if path.is_empty() || path.starts_with('/') {
        path
    } else {
        format!("/{path}")
    })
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

fn update(
    state: &State,
    project: ProjectId,
    request: &v1::UpdateLoadBalancerRequest,
) -> Result<Command, Status> {
    let health = health_change(request.health_check.as_ref())?;
    let target_labels = field::labels("target_labels", &request.target_labels)?;
    Ok(Command::UpdateLoadBalancer(Box::new(UpdateLoadBalancer {
        project,
        id: resolve::load_balancer(state, project, &request.load_balancer)?.id,
        listeners: (!request.listeners.is_empty())
            .then(|| listeners(&request.listeners))
            .transpose()?,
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
        let name = field::host_name("name", &change.name)?;
        let options = Options {
            health_path: health_path(&change.health_path)?,
            keeps_client_address: change.keep_client_address,
            applies_security_groups: change.apply_security_groups,
        };
        let listeners = listeners(&change.listeners)?;
        let health_check = health_check(change.health_check.as_ref(), &listeners)?;
        let target_labels = field::labels("target_labels", &change.target_labels)?;
        if target_labels.is_empty() {
            let rule = "at least one: instances that carry all of them are targets";
            return Err(status::invalid("target_labels", rule));
        }
        let project = permit.project;
        let create = |state: &State| {
            let elastic_address = elastic_address(state, project, &change.elastic_address)?;
            Ok(Command::CreateLoadBalancer(CreateLoadBalancer {
                project,
                id: LoadBalancerId(rand::random()),
                name: name.clone(),
                network: resolve::network(state, project, &change.network)?.id,
                listeners: listeners.clone(),
                target_labels: target_labels.clone(),
                health_check,
                elastic_address,
                options: options.clone(),
            }))
        };
        changed_balancer(&mutate(&self.context, &change, &permit, create).await?)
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
            };
            let error = health_check(Some(&message), &listening).expect_err(field);
            assert!(error.message().starts_with(field), "{error}");
        }
    }
}
