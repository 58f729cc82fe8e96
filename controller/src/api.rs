//! The public gRPC API, with one module per resource. Reads use a linearizable view. Changes go
//! through `mutate`: a handler validates fields, builds the command for a given state and converts
//! the result. `apply` checks every decision of a handler again.

pub mod access_key;
pub mod address;
mod adoption;
mod aws;
pub mod backup;
pub mod billing;
pub mod boot;
mod budget;
pub mod clone;
pub mod cluster;
mod disk_backup;
pub mod event;
pub mod exec;
mod exposed_port;
pub mod image;
pub mod instance;
pub mod instance_type;
pub mod invoice;
pub mod join;
mod label;
pub mod launch;
mod launch_template;
pub mod load_balancer;
mod login;
mod metrics;
pub mod mutate;
mod nat_gateway;
pub mod network;
pub mod node;
mod operation;
mod operator;
pub mod path;
mod person;
mod prefix_list;
pub mod preview;
pub mod price;
pub mod principal;
pub mod project;
mod quote;
pub mod resize;
pub mod resolve;
mod route;
mod scaling_group;
pub mod security_group;
pub mod serial;
mod site;
pub mod snapshot;
pub mod ssh_key;
pub mod stream;
pub mod subnet;
mod task;
mod update;
mod uplink;
mod upload;
mod user_data;
mod vm;
mod volume;
pub mod watch;
pub mod webhook;

use std::sync::Arc;

use nube_proto::v1;
use nube_types::limits::MESSAGE_BYTES_MAX;
use tonic::service::Routes;

use crate::context::SharedContext;

/// Registers services with the default message size limit.
macro_rules! services {
    ($context:ident, $($module:ident: $generated:ident::$server:ident,)*) => {
        Routes::default()$(.add_service(
            v1::$generated::$server::new($module::Service { context: Arc::clone($context) })
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        ))*
    };
}

pub fn routes(context: &SharedContext) -> Routes {
    services! {
        context,
        instance: instance_service_server::InstanceServiceServer,
        vm: vm_service_server::VmServiceServer,
        instance_type: instance_type_service_server::InstanceTypeServiceServer,
        image: image_service_server::ImageServiceServer,
        snapshot: snapshot_service_server::SnapshotServiceServer,
        volume: volume_service_server::VolumeServiceServer,
        disk_backup: backup_service_server::BackupServiceServer,
        operation: operation_service_server::OperationServiceServer,
        ssh_key: ssh_key_service_server::SshKeyServiceServer,
        label: label_service_server::LabelServiceServer,
        metrics: metrics_service_server::MetricsServiceServer,
        project: project_service_server::ProjectServiceServer,
        network: network_service_server::NetworkServiceServer,
        subnet: subnet_service_server::SubnetServiceServer,
        route: route_service_server::RouteServiceServer,
        nat_gateway: nat_gateway_service_server::NatGatewayServiceServer,
        prefix_list: prefix_list_service_server::PrefixListServiceServer,
        launch_template: launch_template_service_server::LaunchTemplateServiceServer,
        aws: aws_service_server::AwsServiceServer,
        security_group: security_group_service_server::SecurityGroupServiceServer,
        address: address_service_server::AddressServiceServer,
        exposed_port: exposed_port_service_server::ExposedPortServiceServer,
        uplink: uplink_service_server::UplinkServiceServer,
        load_balancer: load_balancer_service_server::LoadBalancerServiceServer,
        scaling_group: scaling_group_service_server::ScalingGroupServiceServer,
        principal: principal_service_server::PrincipalServiceServer,
        access_key: access_key_service_server::AccessKeyServiceServer,
        login: login_service_server::LoginServiceServer,
        person: person_service_server::PersonServiceServer,
        site: site_service_server::SiteServiceServer,
        task: task_service_server::TaskServiceServer,
        event: event_service_server::EventServiceServer,
        node: node_service_server::NodeServiceServer,
        billing: billing_service_server::BillingServiceServer,
        price: price_service_server::PriceServiceServer,
        invoice: invoice_service_server::InvoiceServiceServer,
        budget: budget_service_server::BudgetServiceServer,
        webhook: webhook_service_server::WebhookServiceServer,
        cluster: cluster_service_server::ClusterServiceServer,
    }
}
