//! The pages and actions, with one module per resource.

mod access_key;
mod address;
mod audit;
mod bill;
mod budget;
mod choice;
mod controller;
mod firewall;
mod gateway;
mod group;
mod health;
mod host;
mod image;
mod instance;
mod invoice;
mod label;
mod launch;
mod load_balancer;
mod network;
mod overview;
mod price;
mod project;
mod route_table;
mod snapshot;
mod ssh_key;
mod volume;

use crate::route::Route;

pub fn routes() -> Vec<Route> {
    let modules = [
        access_key::routes,
        address::routes,
        audit::routes,
        bill::routes,
        budget::routes,
        controller::routes,
        firewall::routes,
        gateway::routes,
        group::routes,
        health::routes,
        host::routes,
        image::routes,
        instance::routes,
        invoice::routes,
        label::routes,
        launch::routes,
        load_balancer::routes,
        network::routes,
        overview::routes,
        price::routes,
        project::routes,
        route_table::routes,
        snapshot::routes,
        ssh_key::routes,
        volume::routes,
    ];
    modules.iter().flat_map(|routes| routes()).collect()
}
