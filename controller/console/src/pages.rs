//! The pages and actions, with one module per resource.

mod billing;
mod choice;
mod cluster;
mod compute;
mod help;
mod identity;
mod label;
mod network;
mod overview;
mod search;
mod site;
mod storage;

use crate::route::Route;

pub fn routes() -> Vec<Route> {
    let modules = [
        identity::access_key::routes,
        identity::class::routes,
        identity::own_login::routes,
        identity::leaving::routes,
        billing::payment::routes,
        network::address::routes,
        network::exposed_port::routes,
        network::published_name::routes,
        network::uplink::routes,
        site::aws::routes,
        billing::customer::routes,
        storage::import::routes,
        compute::instance_type::routes,
        identity::project_member::routes,
        cluster::operation::routes,
        billing::party::routes,
        billing::sales::routes,
        site::site::routes,
        cluster::event::routes,
        billing::bill::routes,
        billing::budget::routes,
        cluster::controller::routes,
        network::security_group::routes,
        network::gateway::routes,
        compute::scaling_group::routes,
        cluster::health::routes,
        cluster::backup::routes,
        cluster::node::routes,
        storage::image::routes,
        compute::instance::routes,
        billing::invoice::routes,
        label::routes,
        compute::launch::routes,
        network::load_balancer::routes,
        network::network::routes,
        overview::routes,
        help::routes,
        search::routes,
        site::webhook::routes,
        billing::price::routes,
        identity::project::routes,
        network::route_table::routes,
        network::nat_gateway::routes,
        network::prefix_list::routes,
        network::segment::routes,
        compute::lab::routes,
        compute::launch_template::routes,
        storage::snapshot::routes,
        identity::ssh_key::routes,
        storage::volume::routes,
    ];
    modules.iter().flat_map(|routes| routes()).collect()
}
