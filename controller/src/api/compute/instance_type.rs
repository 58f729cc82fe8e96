//! The instance type service.

use std::collections::BTreeSet;

use nube_proto::v1;
use nube_proto::v1::instance_type_service_server::InstanceTypeService;
use nube_state::cluster::node::device;
use nube_state::cluster::version;
use nube_state::compute::instance_type;
use nube_state::compute::instance_type::{Devices, DiskLimits};
use nube_state::{Command, InstanceType, Kind, State};
use nube_types::limits::NAME_BYTES_MAX;
use nube_types::{Mib, ProjectId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::warning;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn name(text: &str) -> Result<String, Status> {
    let name = field::printable("name", text, nube_billing::price::RESOURCE_BYTES_MAX)?;
    Ok(field::instance_type(&name))
}

fn devices(requested: &v1::TypeDevices) -> Result<Devices, Status> {
    Ok(Devices {
        name: field::host_name("device", &requested.name)?,
        count: requested.count.max(1),
        turn_s: Some(requested.turn_seconds).filter(|seconds| *seconds > 0),
        idle_s: Some(requested.idle_stop_seconds).filter(|seconds| *seconds > 0),
    })
}

/// Warns of a type that no host has the devices for, as after a typing error.
fn warn_unless_offered(state: &State, size: &InstanceType) {
    let Some(need) = size.devices.as_deref() else {
        return;
    };
    if !state
        .hosts()
        .any(|host| device::named(host, need.name.as_str()).count() >= need.count as usize)
    {
        warning::add(format!(
            "no host offers {} `{}` yet; see `cloudctl node offer`",
            need.count, need.name
        ));
    }
}

fn show(state: &State, project: ProjectId, name: &String) -> Reply<v1::InstanceType> {
    let size = state.instance_types.get(name);
    let size = size.ok_or_else(|| status::not_found(Kind::InstanceType, name))?;
    Ok(Response::new(convert::instance_type(state, project, size)))
}

/// The zones that have hosts, in order.
pub(crate) fn zones(state: &State) -> Vec<String> {
    let zones: BTreeSet<_> = state.hosts().map(|host| &host.facts.zone).collect();
    zones
        .into_iter()
        .filter(|zone| !zone.is_empty())
        .cloned()
        .collect()
}

#[tonic::async_trait]
impl InstanceTypeService for Service {
    async fn list_instance_types(
        &self,
        request: Request<v1::ListInstanceTypesRequest>,
    ) -> Reply<v1::ListInstanceTypesResponse> {
        let project = crate::auth::caller(&request)?.project;
        let state = self.context.read().await?;
        let is_listed = |size: &&InstanceType| {
            let is_allowed =
                nube_state::identity::child::limits::check_type(&state, project, &size.name)
                    .is_ok();
            request.get_ref().include_retired
                || (is_allowed && !instance_type::is_retired(&state, &size.name))
        };
        let mut sizes: Vec<_> = state.instance_types.iter().filter(is_listed).collect();
        sizes.sort_by_key(|size| {
            let name = size.name.clone();
            (size.for_containers, size.memory, size.vcpus, name)
        });
        let instance_types = sizes
            .into_iter()
            .map(|size| convert::instance_type(&state, project, size))
            .collect();
        Ok(Response::new(v1::ListInstanceTypesResponse {
            instance_types,
            zones: zones(&state),
        }))
    }

    async fn create_instance_type(
        &self,
        request: Request<v1::CreateInstanceTypeRequest>,
    ) -> Reply<v1::InstanceType> {
        let (permit, change) = mutate::take(request)?;
        let limits = DiskLimits {
            iops: change.disk_iops,
            mib_per_s: change.disk_mib_per_second,
        };
        let size = InstanceType {
            disk_limits: Some(limits).filter(|limits| *limits != DiskLimits::default()),
            bandwidth_mbit: Some(change.bandwidth_mbit_per_second).filter(|mbit| *mbit > 0),
            without_nesting: false,
            releases_memory: change.releases_memory || change.devices.is_some(),
            devices: change
                .devices
                .as_ref()
                .map(devices)
                .transpose()?
                .map(Box::new),
            name: name(&change.name)?,
            vcpus: change.vcpus,
            memory: Mib(change.memory_mib),
            disk: Mib(change.disk_mib),
            for_containers: match v1::InstanceKind::try_from(change.kind) {
                Ok(v1::InstanceKind::Unspecified | v1::InstanceKind::Machine) => false,
                Ok(v1::InstanceKind::Container) => true,
                _ => return Err(status::invalid("kind", "machine or container")),
            },
        };
        let price = change.price_nanos_per_hour;
        let price = field::price("price_nanos_per_hour", &size.name, price)?;
        if size.for_containers && change.nested_virtualization {
            let rule = "only a type for VMs has it; leave it out";
            return Err(status::invalid("nested_virtualization", rule));
        }
        let create = |state: &State| {
            let can_choose = !size.for_containers && version::current(state) >= version::V3;
            let size = InstanceType {
                without_nesting: can_choose && !change.nested_virtualization,
                ..size.clone()
            };
            Ok(Command::CreateInstanceType(size, price))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        warn_unless_offered(&done.state, &size);
        show(&done.state, permit.project, &size.name)
    }

    async fn set_instance_type_alias(
        &self,
        request: Request<v1::SetInstanceTypeAliasRequest>,
    ) -> Reply<v1::SetInstanceTypeAliasResponse> {
        let (permit, change) = mutate::take(request)?;
        let alias =
            field::instance_type(&field::printable("alias", &change.alias, NAME_BYTES_MAX)?);
        let name = Some(name(&change.name)?).filter(|name| !name.is_empty());
        let set = |state: &State| {
            // An empty name removes the alias. A text that resolves to itself is no alias.
            if name.is_none()
                && nube_state::compute::instance_type::unalias(state, alias.clone()) == alias
            {
                return Err(status::not_found("alias", &alias));
            }
            Ok(Command::SetInstanceTypeAlias(alias.clone(), name.clone()))
        };
        mutate(&self.context, &change, &permit, set).await?;
        Ok(Response::new(v1::SetInstanceTypeAliasResponse {}))
    }

    async fn set_instance_type_retired(
        &self,
        request: Request<v1::SetInstanceTypeRetiredRequest>,
    ) -> Reply<v1::InstanceType> {
        let (permit, change) = mutate::take(request)?;
        let name = name(&change.name)?;
        let set = |_: &State| {
            Ok(Command::SetInstanceTypeRetired(
                name.clone(),
                change.retired,
            ))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        show(&done.state, permit.project, &name)
    }
}
