//! Nothing is free by accident, and nobody pays more by accident, from cluster version 3.

use nube_state::billing::account;
use nube_state::command::InitCluster;
use nube_state::compute::instance_type;
use nube_state::site::mail::Topic;
use nube_state::{Command, State, apply};
use nube_types::{InstanceId, Mib, NodeId};

use crate::fixture::billing::{party, resident, seller_of};
use crate::fixture::{self, IMAGE, OTHER, PROJECT, TestCluster};

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[NodeId(1)]);
    cluster.done(fixture::raise_version(3));
    cluster
}

fn like(state: &State, model: &str, name: &str) -> nube_state::InstanceType {
    let model = state.instance_types.get(&model.to_owned()).expect("a type");
    nube_state::InstanceType {
        name: name.to_owned(),
        ..model.clone()
    }
}

#[test]
fn the_default_type_is_the_cheapest_of_its_size() {
    let mut cluster = cluster();
    for (name, price, default) in [
        ("a1.dear", 9_000_000, "n1.micro"),
        ("z1.cheap", 1_000, "z1.cheap"),
    ] {
        cluster.done(Command::CreateInstanceType(
            like(&cluster.state, "n1.micro", name),
            price,
        ));
        let image = cluster.state.images.get(&IMAGE).expect("an image");
        let chosen = instance_type::default_for(&cluster.state, image).expect("a type");
        assert_eq!(chosen.name, default);
    }
}

#[test]
fn only_a_new_cluster_prices_sleeping_containers_also_of_later_types() {
    for (defaults_of_0_4, prices) in [
        (false, [None, None]),
        (true, [Some(6_000_000), Some(12_000_000)]),
    ] {
        let Command::InitCluster(first) = fixture::init() else {
            unreachable!("the fixture is the first entry");
        };
        let init = Command::InitCluster(InitCluster {
            defaults_of_0_4,
            ..first
        });
        let state = apply::previewed(&State::default(), &init).expect("initialized");
        let state = apply::previewed(&state, &fixture::raise_version(3)).expect("raised");
        let mut double = like(&state, "c1.medium", "c2.double");
        double.memory = Mib(4096);
        let state = apply::previewed(&state, &Command::CreateInstanceType(double, 30_000_000))
            .expect("created");
        let price = |resource| {
            state
                .prices
                .price_at(resource, state.time)
                .map(|(_, price)| price)
        };
        assert_eq!(["asleep.c1.medium", "asleep.c2.double"].map(price), prices);
        assert_eq!(
            like(&state, "n1.micro", "").without_nesting,
            defaults_of_0_4
        );
    }
}

#[test]
fn a_tenants_details_need_approval_when_they_first_lower_vat() {
    let mut cluster = cluster();
    cluster.done(fixture::project(OTHER, "other", None));
    let abroad = Box::new(party("US"));
    cluster.done(Command::RequestBuyer(PROJECT, Some(abroad.clone())));
    cluster.done(Command::SetBuyer(OTHER, abroad.clone()));
    let seller = seller_of(resident("DE", "10115", "DE136695976"), 1900);
    cluster.done(seller.clone());

    let entered = account::get_or_default(&cluster.state, PROJECT);
    assert_eq!(entered.vat(&cluster.state).basis_points(), 1900);
    assert_eq!(entered.pending_buyer, Some(abroad.clone()));
    let rate = |cluster: &TestCluster, project| {
        account::get_or_default(&cluster.state, project)
            .vat(&cluster.state)
            .basis_points()
    };
    assert_eq!(rate(&cluster, OTHER), 0);

    // An approval outlasts the tenant's corrections and the next change of the seller.
    cluster.done(Command::SetBuyer(PROJECT, abroad.clone()));
    cluster.done(Command::RequestBuyer(PROJECT, Some(abroad)));
    cluster.done(seller);
    assert_eq!(rate(&cluster, PROJECT), 0);
}

#[test]
fn the_users_of_a_deleted_image_are_notified() {
    let mut cluster = cluster();
    let mut launch = fixture::launch(vec![fixture::new_instance(InstanceId(1), "web", NodeId(1))]);
    launch.project = OTHER;
    launch.ssh_keys.clear();
    for command in [
        fixture::site::configure(),
        fixture::project(OTHER, "other", None),
        fixture::offer(IMAGE, None, true),
        Command::LaunchInstances(launch),
        Command::DeleteImage(PROJECT, IMAGE),
    ] {
        cluster.done(command);
    }
    let told = cluster
        .state
        .mail
        .iter()
        .filter(|mail| matches!(mail.topic, Topic::ImageWithdrawn(_)));
    assert_eq!(
        told.map(|mail| mail.id.0).collect::<Vec<_>>(),
        [Some(OTHER)]
    );
}
