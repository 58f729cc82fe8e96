//! The cluster version, and the log entries that version 1 enables.

use crate::fixture;
use std::collections::BTreeSet;

use nube_billing::invoice::InvoiceNumber;
use nube_billing::party::{Party, Seller};
use nube_state::billing::closing;
use nube_state::cluster::{operator, version};
use nube_state::command::{Observed, PowerAction};
use nube_state::compute::instance_type::DiskLimits;
use nube_state::{AccessRole, Command, InstanceStage, InstanceState, InstanceType, codec};
use nube_types::{AccessKeyId, InstanceId, NodeId, PrincipalId};

use crate::fixture::recorded::record;
use crate::fixture::{TestCluster, billing, launch_one, observed, raise_version, revoke_operators};

const NODE: NodeId = NodeId(1);
const VM: InstanceId = InstanceId(1);

fn running(stage: InstanceStage) -> Command {
    let mut seen = observed(VM, InstanceState::Running, 1);
    seen.stage = stage;
    Command::ReportInstances(fixture::report(NODE, 1, 1_000, vec![seen]))
}

fn given_up(generation: u64) -> Observed {
    Observed {
        failed_generation: Some(generation),
        ..observed(VM, InstanceState::Failed, 0)
    }
}

#[test]
fn the_commands_of_version_1_are_recorded() {
    let kept = Some(operator::number(1_700_000_000, 7));
    let commands = [
        raise_version(1),
        revoke_operators(kept),
        revoke_operators(None),
    ];
    record("version_1", &commands);
}

#[test]
fn the_commands_of_version_2_are_recorded() {
    let (principal, key) = (PrincipalId(77), AccessKeyId(77));
    let seller = Seller {
        party: Party {
            endpoint: "9945:PL8567346215".to_owned(),
            phone: "+48 22 000 00 00".to_owned(),
            ..billing::resident("PL", "00-001", "PL8567346215")
        },
        vat_basis_points: 2_300,
        iban: "PL61109010140000071219812874".to_owned(),
        ..Seller::default()
    };
    let limited = InstanceType {
        without_nesting: false,
        disk_limits: Some(DiskLimits {
            iops: 500,
            mib_per_s: 50,
        }),
        ..billing::size("t1.slow")
    };
    let abroad = billing::resident("US", "10001", "");
    let commands = [
        raise_version(2),
        fixture::principal(principal, "auditor"),
        fixture::role(principal, None, Some(AccessRole::Operator)),
        fixture::access_key(key, principal, None, AccessRole::Operator, None),
        Command::RevealAwsSecret(key),
        Command::SetSeller(Box::new(seller)),
        Command::CreateInstanceType(limited, 1_000_000),
        Command::RequestBuyer(fixture::PROJECT, Some(Box::new(abroad))),
        Command::SetExchangeRate(billing::NOVEMBER, billing::cents(425)),
        Command::SetNextInvoiceNumber(InvoiceNumber(500)),
    ];
    record("version_2", &commands);
    for command in &commands[4..] {
        assert_eq!(version::needed(command), version::ACCOUNTING);
    }
}

#[test]
fn the_paused_stage_has_its_bytes() {
    let bytes = minicbor::to_vec(InstanceStage::Paused).expect("encodes");
    assert_eq!(bytes, [0x06]);
}

#[test]
fn only_new_entries_need_version_1() {
    assert_eq!(version::needed(&revoke_operators(None)), 1);
    assert_eq!(version::needed(&running(InstanceStage::Paused)), 1);
    assert_eq!(version::needed(&running(InstanceStage::Running)), 0);
    assert_eq!(version::needed(&raise_version(1)), 0);
}

#[test]
fn every_billing_command_needs_the_billing_version() {
    let commands = billing::all();
    let numbers: BTreeSet<_> = commands.iter().map(Command::number).collect();
    assert_eq!(numbers, (62..=84).collect());
    for command in &commands {
        assert_eq!(version::needed(command), version::BILLING, "{command:?}");
    }
}

#[test]
fn edits_and_launch_options_need_version_1() {
    let commands = fixture::settings::all();
    let numbers: BTreeSet<_> = commands.iter().map(Command::number).collect();
    assert_eq!(numbers, [9, 79].into_iter().chain(85..=90).collect());
    for command in &commands {
        assert_eq!(version::needed(command), 1, "{command:?}");
    }
    assert_eq!(version::needed(&launch_one(VM, NODE)), 0);
}

#[test]
fn scaling_groups_need_version_1() {
    let commands = fixture::groups::all();
    assert!(commands.iter().map(Command::number).eq(91..=95));
    for command in &commands {
        assert_eq!(version::needed(command), 1, "{command:?}");
    }
}

#[test]
fn volumes_moves_backups_and_layers_need_version_1() {
    let numbers: BTreeSet<_> = fixture::storage::all()
        .map(|command| command.number())
        .collect();
    assert_eq!(numbers, (96..=114).collect());
    let layered = Command::RegisterImage(fixture::storage::layered());
    for command in fixture::storage::all().chain([layered]) {
        assert_eq!(version::needed(&command), 1, "{command:?}");
    }
}

#[test]
fn routes_and_the_new_fields_of_older_commands_need_version_1() {
    let commands = fixture::routes::scenario();
    let numbers: BTreeSet<_> = commands.iter().map(Command::number).collect();
    assert!(numbers.range(116..).copied().eq(116..=126));
    let launch = Command::LaunchInstances(fixture::routes::launch(&[1], Some(false)));
    for command in commands.iter().chain([&launch]) {
        let is_old = matches!(
            command,
            Command::RegisterNode(_)
                | Command::AddAddressPool(_)
                | Command::ChangeInstance(_)
                | Command::ReportInstances(_)
                | Command::DeleteSshKey(..)
                | Command::DeleteSecurityGroup(..)
                | Command::DeleteSubnet(..)
                | Command::DeleteNetwork(..)
        );
        assert_eq!(version::needed(command), u32::from(!is_old), "{command:?}");
    }
}

#[test]
fn a_load_balancer_needs_version_1_only_for_labels_that_version_0_refuses() {
    for (key, needed) in [("team", 0), ("cost center", 1)] {
        let mut balancer = fixture::networks::balancer(60, "front");
        balancer.target_labels = fixture::settings::labels(&[(key, "web")]);
        let command = Command::CreateLoadBalancer(balancer);
        assert_eq!(version::needed(&command), needed, "{key}");
    }
}

#[test]
fn older_versions_write_no_billing_rows_and_close_no_month() {
    for (number, rows) in [(version::BILLING - 1, 0), (version::BILLING, 1)] {
        let mut cluster = TestCluster::with_nodes(&[NODE]);
        cluster.done(raise_version(number));
        cluster.done(Command::DeleteImage(fixture::PROJECT, fixture::IMAGE));
        cluster.pass(10 * 86_400_000);
        assert_eq!(cluster.state.descriptions.len(), rows);
        assert_eq!(closing::plan(&cluster.state, 0).len(), rows);
    }
}

#[test]
fn a_snapshot_keeps_the_version_the_revocation_and_the_pause() {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.done(launch_one(VM, NODE));
    cluster.done(raise_version(1));
    cluster.done(revoke_operators(Some(9)));
    cluster.done(running(InstanceStage::Paused));
    let read = codec::decode_snapshot(&codec::encode_snapshot(&cluster.state)).expect("own bytes");
    assert_eq!(version::current(&read), 1);
    assert!(operator::is_valid(&read, 9) && !operator::is_valid(&read, 8));
    assert!(read.instances.get(&VM).expect("launched").is_paused());
}

#[test]
fn a_revocation_covers_every_earlier_renewal_within_the_same_second() {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    for random in [0, 7, u32::MAX] {
        let issued = operator::next_number(&cluster.state, random);
        assert!(operator::is_valid(&cluster.state, issued));
        cluster.done(revoke_operators(None));
        assert!(!operator::is_valid(&cluster.state, issued));
    }
}

/// A host that was cut off never reported that it had begun.
#[test]
fn a_start_that_was_given_up_fails_without_an_earlier_report() {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.done(raise_version(2));
    cluster.done(launch_one(VM, NODE));
    cluster.report(NODE, vec![given_up(1)]);
    cluster.done(fixture::action(VM, PowerAction::Start, false));
    for (generation, state) in [(1, InstanceState::Pending), (2, InstanceState::Failed)] {
        cluster.report(NODE, vec![given_up(generation)]);
        assert_eq!(cluster.instance(VM).state, state);
    }
    assert_eq!(cluster.instance(VM).applied_generation, 0);
    let report = Command::ReportInstances(fixture::report(NODE, 1, 9, vec![given_up(2)]));
    assert_eq!(version::needed(&report), 2);
}

#[test]
fn only_a_network_that_restricts_dns_needs_version_3() {
    let range = crate::fixture::networks::range("10.1.0.0/24");
    let mut command = crate::fixture::networks::network(7, "lab", range);
    assert_eq!(version::needed(&command), 0);
    if let Command::CreateNetwork(network) = &mut command {
        network.restrict_dns = true;
    }
    assert_eq!(version::needed(&command), version::V3);
}
