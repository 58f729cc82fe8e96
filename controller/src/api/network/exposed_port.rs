//! The service for exposed ports.

use nube_proto::v1;
use nube_proto::v1::exposed_port_service_server::ExposedPortService;
use nube_state::network::exposed_port::{self, ExposePort};
use nube_state::{AddressTarget, Command, Kind, State, label};
use nube_types::limits::EXPOSED_PORTS_PER_LAUNCH_MAX;
use nube_types::{ExposedPortId, ProjectId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::uplink::exposed_port as show;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Parses a port with its protocol on either side, as Docker and `--listener` write it.
fn service(field: &str, text: &str) -> Result<exposed_port::Service, Status> {
    /// The limit is generous: the longest usual form is `65535/udp`.
    const TEXT_BYTES_MAX: usize = 20;
    let text = field::printable(field, text.trim(), TEXT_BYTES_MAX)?.to_lowercase();
    let (port, is_udp) = match text.split_once(['/', ':']) {
        Some(("udp", port) | (port, "udp")) => (port, true),
        Some(("tcp", port) | (port, "tcp")) => (port, false),
        _ => (text.as_str(), false),
    };
    let invalid = |rule| status::invalid(field, format!("`{text}`: {rule}; write 80 or 53/udp"));
    Ok(exposed_port::Service {
        port: nube_types::port::parse(port).map_err(invalid)?,
        is_udp,
    })
}

/// Parses the ports that a launch exposes. Returns `None` if it exposes none.
pub(crate) fn launch_services(
    ports: &[String],
) -> Result<Option<Vec<exposed_port::Service>>, Status> {
    match ports.len() {
        0 => Ok(None),
        1..=EXPOSED_PORTS_PER_LAUNCH_MAX => ports
            .iter()
            .map(|port| service("expose", port).map(Some))
            .collect(),
        _ => Err(status::invalid(
            "expose",
            format!("at most {EXPOSED_PORTS_PER_LAUNCH_MAX}; add others with `cloudctl expose`"),
        )),
    }
}

/// Resolves an instance or, if there is none of this name, a load balancer.
pub(super) fn target(
    state: &State,
    project: ProjectId,
    name: &str,
) -> Result<AddressTarget, Status> {
    match (
        resolve::instance(state, project, name),
        resolve::load_balancer(state, project, name),
    ) {
        (Ok(instance), _) => Ok(AddressTarget::Instance(instance.id)),
        (_, Ok(balancer)) => Ok(AddressTarget::LoadBalancer(balancer.id)),
        (Err(absent), _) => Err(absent),
    }
}

#[tonic::async_trait]
impl ExposedPortService for Service {
    async fn expose_port(&self, request: Request<v1::ExposePortRequest>) -> Reply<v1::ExposedPort> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_exposed_port);
        let project = permit.project;
        let service = service("port", &change.port)?;
        let public_port = (change.public_port > 0)
            .then(|| field::port("public_port", change.public_port))
            .transpose()?;
        let expose = |state: &State| {
            let id = ExposedPortId(rand::random());
            let target = target(state, project, &change.target)?;
            Ok(Command::ExposePort(ExposePort {
                project,
                id,
                target,
                service,
                public_port,
            }))
        };
        let done = mutate(&self.context, &change, &permit, expose).await?;
        done.show(ExposedPortId(done.digits()?), show)
    }

    async fn list_exposed_ports(
        &self,
        request: Request<v1::ListExposedPortsRequest>,
    ) -> Reply<v1::ListExposedPortsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let ports = exposed_port::owned_by(&state, (Kind::Project, caller.project.0));
        let ports = ports
            .filter(|port| label::selects(&state, Kind::ExposedPort, port.id.0, &message.labels));
        page::list(
            &message,
            &state,
            ports,
            |port| port.id,
            |port| show(&state, port),
        )
    }

    async fn unexpose_port(
        &self,
        request: Request<v1::UnexposePortRequest>,
    ) -> Reply<v1::UnexposePortResponse> {
        let (permit, change) = mutate::take(request)?;
        let service = service("port", &change.port)?;
        let unexpose = |state: &State| {
            let target = target(state, permit.project, &change.target)?;
            let port = exposed_port::find(state, target, service);
            let port =
                port.ok_or_else(|| status::not_found(Kind::ExposedPort, &service.to_string()))?;
            Ok(Command::UnexposePort(permit.project, port.id))
        };
        mutate(&self.context, &change, &permit, unexpose).await?;
        Ok(Response::new(v1::UnexposePortResponse {}))
    }
}
