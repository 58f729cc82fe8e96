//! The public gRPC API, with one module per resource. Reads use a linearizable view. Changes go
//! through `mutate`: a handler validates fields, builds the command for a given state and converts
//! the result. `apply` checks every decision of a handler again.

pub mod billing;
pub mod cluster;
pub mod compute;
pub mod identity;
mod label;
pub mod mutate;
pub mod network;
pub mod resolve;
pub mod site;
pub mod storage;
pub mod warning;
pub mod watch;

use std::sync::Arc;

use nube_proto::v1;
use nube_types::limits::MESSAGE_BYTES_MAX;
use tonic::service::Routes;

use crate::context::SharedContext;

/// Registers services with the default message size limit.
macro_rules! services {
    ($context:ident, $($($module:ident)::+: $generated:ident::$server:ident,)*) => {
        Routes::default()$(.add_service(
            v1::$generated::$server::new($($module)::+::Service { context: Arc::clone($context) })
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        ))*
    };
}

pub fn routes(context: &SharedContext) -> Routes {
    let routes = services! {
        context,
        compute::instance: instance_service_server::InstanceServiceServer,
        compute::vm: vm_service_server::VmServiceServer,
        compute::instance_type: instance_type_service_server::InstanceTypeServiceServer,
        storage::image: image_service_server::ImageServiceServer,
        storage::snapshot: snapshot_service_server::SnapshotServiceServer,
        storage::volume: volume_service_server::VolumeServiceServer,
        storage::backup: backup_service_server::BackupServiceServer,
        storage::restore: restore_service_server::RestoreServiceServer,
        cluster::operation: operation_service_server::OperationServiceServer,
        identity::ssh_key: ssh_key_service_server::SshKeyServiceServer,
        label: label_service_server::LabelServiceServer,
        compute::metrics: metrics_service_server::MetricsServiceServer,
        identity::project: project_service_server::ProjectServiceServer,
        identity::child: child_service_server::ChildServiceServer,
        identity::class: class_service_server::ClassServiceServer,
        network::network: network_service_server::NetworkServiceServer,
        network::subnet: subnet_service_server::SubnetServiceServer,
        network::route: route_service_server::RouteServiceServer,
        compute::lab: lab_service_server::LabServiceServer,
        network::segment: segment_service_server::SegmentServiceServer,
        network::nat_gateway: nat_gateway_service_server::NatGatewayServiceServer,
        network::prefix_list: prefix_list_service_server::PrefixListServiceServer,
        compute::launch_template: launch_template_service_server::LaunchTemplateServiceServer,
        site::aws: aws_service_server::AwsServiceServer,
        network::security_group: security_group_service_server::SecurityGroupServiceServer,
        network::address: address_service_server::AddressServiceServer,
        network::exposed_port: exposed_port_service_server::ExposedPortServiceServer,
        network::published_name: published_name_service_server::PublishedNameServiceServer,
        network::uplink: uplink_service_server::UplinkServiceServer,
        network::load_balancer: load_balancer_service_server::LoadBalancerServiceServer,
        compute::scaling_group: scaling_group_service_server::ScalingGroupServiceServer,
        identity::principal: principal_service_server::PrincipalServiceServer,
        identity::access_key: access_key_service_server::AccessKeyServiceServer,
        identity::login: login_service_server::LoginServiceServer,
        identity::person: person_service_server::PersonServiceServer,
        site::site: site_service_server::SiteServiceServer,
        storage::task: task_service_server::TaskServiceServer,
        cluster::event: event_service_server::EventServiceServer,
        cluster::node: node_service_server::NodeServiceServer,
        billing::bill: billing_service_server::BillingServiceServer,
        billing::price: price_service_server::PriceServiceServer,
        billing::invoice: invoice_service_server::InvoiceServiceServer,
        billing::budget: budget_service_server::BudgetServiceServer,
        site::webhook: webhook_service_server::WebhookServiceServer,
        cluster::cluster: cluster_service_server::ClusterServiceServer,
        cluster::problem: problem_service_server::ProblemServiceServer,
        cluster::rotation: rotation_service_server::RotationServiceServer,
        cluster::maintenance: maintenance_service_server::MaintenanceServiceServer,
        cluster::backup_schedule: cluster_backup_service_server::ClusterBackupServiceServer,
    };
    let join = v1::join_service_server::JoinServiceServer::new(cluster::join::Service {
        context: Arc::clone(context),
    });
    routes
        .add_service(watch::Service {
            context: Arc::clone(context),
        })
        .add_service(join.max_decoding_message_size(cluster::join::MESSAGE_BYTES_MAX))
}
