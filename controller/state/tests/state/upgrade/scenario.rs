//! A scenario of about two hundred entries that uses every command. Each release's golden history
//! is recorded from it, so add new commands here.

use nube_state::billing::{archive, closing};
use nube_state::cluster::hash_check;
use nube_state::command::PowerAction;
use nube_state::network::security_group::Protocol;
use nube_state::site::webhook;
use nube_state::{
    AccessRole, Blob, Command, Envelope, InstanceState, Isolation, JoinRole, Kind, Quota, Request,
    State, apply,
};
use nube_types::{
    AccessKeyId, AddressId, ImageId, InstanceId, Mib, NetworkId, NodeId, PrincipalId, ProjectId,
    SecurityGroupId, SshKeyId, SubnetId,
};

use crate::fixture::{
    self, ALICE, IMAGE, KEY, OTHER, PROJECT, at_ms, billing, groups, networks as net, settings,
    storage,
};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A state and the entries that led to it.
#[derive(Default)]
struct LogBuilder {
    state: State,
    index: u64,
    now_ms: u64,
    sequence: u64,
    requests: u8,
    entries: Vec<(u64, Envelope)>,
}

impl LogBuilder {
    fn append_as(&mut self, request: Option<Request>, command: Command) {
        // Raft uses some indexes for its own entries.
        self.index += 1 + u64::from(self.index.is_multiple_of(17));
        self.now_ms += 730;
        let envelope = Envelope {
            request,
            at: at_ms(self.now_ms),
            actor: if request.is_some() {
                "user/alice"
            } else {
                "controller/1"
            }
            .to_owned(),
            command,
            source: request.map(|_| "192.0.2.7".to_owned()),
        };
        apply(&mut self.state, self.index, &envelope);
        self.entries.push((self.index, envelope));
    }

    /// A user's mutation.
    fn ask(&mut self, command: Command) {
        self.requests = self.requests.wrapping_add(1);
        self.append_as(Some(fixture::request(self.requests, 1)), command);
    }

    /// A command of the control plane.
    fn append(&mut self, command: Command) {
        self.append_as(None, command);
    }

    fn wait(&mut self, seconds: u64) {
        self.now_ms += seconds * 1_000;
        self.append(fixture::tick());
    }

    fn report(&mut self, instance: InstanceId, state: InstanceState) {
        let Some(known) = self.state.instances.get(&instance) else {
            return;
        };
        let (node, generation) = (known.node, known.generation);
        let epoch = self
            .state
            .nodes
            .get(&node)
            .map_or(1, |n| n.facts.agent_epoch);
        self.sequence += 1;
        let mut seen = vec![fixture::observed(instance, state, generation)];
        seen[0].epoch = known.epoch;
        let report = fixture::report(node, epoch, self.sequence, seen);
        self.append(Command::ReportInstances(report));
    }

    fn launch(&mut self, id: u64, node: NodeId) {
        self.ask(fixture::launch_one(InstanceId(id), node));
        self.report(InstanceId(id), InstanceState::Starting);
        self.wait(3);
        self.report(InstanceId(id), InstanceState::Running);
    }
}

fn beginning(t: &mut LogBuilder) {
    t.append(fixture::init());
    t.append(fixture::init());
    t.append(fixture::members(&[1, 2, 3]));
    for (epoch, node) in NODES.into_iter().enumerate() {
        t.append(fixture::node(node, 1 + epoch as u64));
        t.append(fixture::tick_seen(node, at_ms(t.now_ms)));
    }
    t.ask(fixture::ssh_key(KEY, "alice", "AAAA"));
    t.ask(fixture::ssh_key(SshKeyId(2), "bob", "BBBB"));
    t.ask(fixture::ssh_key(SshKeyId(3), "carol", "AAAA"));
    t.ask(Command::RegisterImage(fixture::image(IMAGE, "debian")));
    t.ask(Command::RegisterImage(fixture::image(ImageId(2), "spare")));
    t.ask(fixture::labels(
        NODES[0],
        &[("rack", "r2"), ("row", "7")],
        &["none"],
    ));
}

fn tenants(t: &mut LogBuilder) {
    t.ask(fixture::project(OTHER, "other", Some(Quota::DEFAULT)));
    t.ask(fixture::project(ProjectId(3), "empty", None));
    t.ask(Command::SetProjectQuota(OTHER, Quota::UNLIMITED));
    t.ask(fixture::isolation(OTHER, Isolation::SharedKernel, false));
    t.ask(fixture::principal(ALICE, "alice"));
    t.ask(fixture::principal(PrincipalId(2), "robot"));
    t.ask(fixture::role(ALICE, Some(OTHER), Some(AccessRole::Admin)));
    t.ask(fixture::role(ALICE, None, Some(AccessRole::Viewer)));
    t.ask(fixture::role(
        PrincipalId(2),
        Some(PROJECT),
        Some(AccessRole::Member),
    ));
    for id in 1..=3 {
        let (id, ttl_ms) = (AccessKeyId(id), (id == 2).then_some(60_000));
        t.ask(fixture::access_key(
            id,
            ALICE,
            Some(OTHER),
            AccessRole::Member,
            ttl_ms,
        ));
    }
    t.ask(Command::ConfirmAccessKey(AccessKeyId(2)));
    let expires_at = at_ms(t.now_ms + 60_000);
    t.ask(fixture::end_session(AccessKeyId(3), 1, expires_at));
    t.ask(Command::DeleteAccessKey(AccessKeyId(1)));
    t.ask(Command::DeletePrincipal(PrincipalId(2)));
    t.ask(Command::DeleteProject(ProjectId(3)));
    // A missing project, then a repeated request id with the same and with other parameters.
    t.ask(Command::DeleteProject(ProjectId(3)));
    t.append_as(Some(fixture::request(3, 1)), fixture::tick());
    t.append_as(Some(fixture::request(3, 2)), fixture::tick());
}

fn guests(t: &mut LogBuilder) {
    t.launch(1, NODES[0]);
    t.launch(2, NODES[1]);
    t.launch(3, NODES[2]);
    let mut explained = fixture::new_instance(InstanceId(4), "explained", NODES[0]);
    explained.explanation = Some(fixture::explanation(NODES[0]));
    t.ask(Command::LaunchInstances(fixture::launch(vec![explained])));
    // Refused: the name is taken, and that many do not fit.
    t.ask(fixture::launch_one(InstanceId(1), NODES[0]));
    let many = (20..60).map(|n| fixture::new_instance(InstanceId(n), &format!("m{n}"), NODES[1]));
    t.ask(Command::LaunchInstances(fixture::launch(many.collect())));
    t.wait(7_200);
    snapshots(t);
    t.ask(fixture::resize(InstanceId(2), Some("n1.small"), None));
    t.ask(fixture::resize(InstanceId(1), None, Some(2_048)));
    t.ask(fixture::exec(InstanceId(1)));
    t.ask(fixture::action(InstanceId(2), PowerAction::Reboot, false));
    t.report(InstanceId(2), InstanceState::Running);
    t.ask(fixture::action(InstanceId(1), PowerAction::Stop, false));
    t.report(InstanceId(1), InstanceState::Stopping);
    t.report(InstanceId(1), InstanceState::Stopped);
    t.wait(86_400);
    t.ask(fixture::action(InstanceId(1), PowerAction::Start, false));
    t.report(InstanceId(1), InstanceState::Running);
    t.ask(fixture::action(InstanceId(3), PowerAction::Delete, true));
    t.report(InstanceId(3), InstanceState::Deleted);
    t.ask(Command::DeleteImage(PROJECT, IMAGE));
    t.ask(Command::DeleteImage(PROJECT, ImageId(2)));
    t.ask(Command::DeleteSshKey(PROJECT, SshKeyId(2)));
    t.ask(Command::SetNodeDrained(NODES[2], true));
}

/// One snapshot is restored and deleted, and its file stays with the instance. Another is kept.
fn snapshots(t: &mut LogBuilder) {
    t.ask(fixture::snapshot(70, "before", InstanceId(2)));
    t.ask(fixture::snapshot(71, "before", InstanceId(2)));
    t.ask(fixture::snapshot(71, "kept", InstanceId(1)));
    t.ask(fixture::restore(70));
    t.report(InstanceId(2), InstanceState::Running);
    t.ask(fixture::delete_snapshot(70));
    t.ask(fixture::restore(70));
}

/// A host becomes unreachable, and returns with a restarted agent that found a guest dead.
fn silence(t: &mut LogBuilder) {
    let last_seen = at_ms(t.now_ms);
    t.now_ms += 30_000;
    t.append(fixture::reachable(NODES[1], false, last_seen));
    t.ask(fixture::action(InstanceId(2), PowerAction::Stop, true));
    t.wait(600);
    t.append(fixture::node(NODES[1], 9));
    t.append(fixture::reachable(NODES[1], true, at_ms(t.now_ms)));
    let mut dead = fixture::observed(InstanceId(2), InstanceState::Stopped, 1);
    (dead.found_dead, dead.reason) = (true, "it was not there any more".to_owned());
    let mut report = fixture::report(NODES[1], 9, 1, vec![dead]);
    (report.full, report.unknown) = (true, vec!["process 4711".to_owned()]);
    t.append(Command::ReportInstances(report));
    t.report(InstanceId(2), InstanceState::Stopped);
    // A host reports on another host's instance.
    let lie = vec![fixture::observed(InstanceId(1), InstanceState::Deleted, 9)];
    t.append(Command::ReportInstances(fixture::report(
        NODES[2], 3, 99, lie,
    )));
}

fn newcomers(t: &mut LogBuilder) {
    t.ask(fixture::join_token(1, JoinRole::Controller, "spare"));
    t.ask(fixture::join_token(2, JoinRole::Agent, "n7"));
    t.append(fixture::redeem(1, 1, Some("10.0.0.4:7000")));
    t.append(fixture::redeem(2, 2, None));
    t.append(fixture::redeem(2, 3, None));
    t.ask(fixture::remove_member(1, &[1, 2, 3], &[]));
    t.ask(fixture::remove_member(2, &[2, 3, 4], &[3, 4]));
    t.ask(Command::SetNodeDrained(NODES[2], false));
}

/// A host is lost: one of its instances is replaced, and the eviction stays pending.
fn loss(t: &mut LogBuilder) {
    t.ask(fixture::launch_replaceable(InstanceId(8), NODES[2]));
    t.report(InstanceId(8), InstanceState::Running);
    let last_seen = at_ms(t.now_ms);
    t.wait(40);
    t.append(fixture::reachable(NODES[2], false, last_seen));
    t.append(fixture::fence(NODES[2], 1));
    t.append(fixture::fence(NODES[2], 1));
    t.append(fixture::replace(InstanceId(8), NODES[2], 1, NODES[0]));
    t.wait(5);
    t.report(InstanceId(8), InstanceState::Running);
    t.append(fixture::replace(InstanceId(8), NODES[2], 1, NODES[1]));
}

/// Networks and their resources. Some commands are refused, and some resources remain.
fn networks(t: &mut LogBuilder) {
    t.ask(net::network(20, "lab", net::range("10.9.0.0/24")));
    t.ask(net::network(21, "gone", net::range("192.168.0.0/16")));
    t.ask(net::gateway(20, false));
    t.ask(net::subnet(20, 30, "far", net::range("172.16.0.0/28")));
    t.ask(net::subnet(20, 31, "near", net::range("10.9.0.128/25")));
    t.ask(net::delete_subnet(31));
    t.ask(net::subnet(20, 32, "near", net::range("10.9.1.0/28")));
    t.ask(net::delete_subnet(32));
    t.ask(net::delete_network(21));
    t.ask(net::group(40, "web"));
    t.ask(net::group(41, "gone"));
    let ssh = net::rule(1, Protocol::Tcp, (22, 22), net::from_range("0.0.0.0/0"));
    t.ask(net::add_rule(40, ssh));
    t.ask(net::add_rule(
        PROJECT.0,
        net::rule(9, Protocol::Any, (0, 0), net::from_group(40)),
    ));
    t.ask(net::remove_rule(40, 4_001));
    t.ask(net::delete_group(41));
    t.ask(net::delete_group(40));
    let mut command = fixture::launch(vec![fixture::new_instance(InstanceId(9), "far", NODES[0])]);
    (command.network, command.subnet) = (Some(NetworkId(20)), Some(SubnetId(30)));
    (command.address, command.security_groups) = (Some(0xac10_0007), vec![SecurityGroupId(40)]);
    t.ask(Command::LaunchInstances(command));
    t.report(InstanceId(9), InstanceState::Running);
    t.ask(net::set_groups(InstanceId(9), &[PROJECT.0, 40]));
    t.ask(Command::AddAddressPool(net::range("198.18.7.0/29")));
    t.ask(Command::AddAddressPool(net::range("203.0.113.0/24")));
    t.ask(Command::RemoveAddressPool(net::range("203.0.113.0/24")));
    for id in 50..53 {
        t.ask(net::address(id, &format!("a{id}")));
    }
    t.ask(net::associate(50, InstanceId(9), false));
    t.ask(net::gateway(20, true));
    t.ask(net::associate(50, InstanceId(9), false));
    t.ask(net::associate(50, InstanceId(8), false));
    t.ask(net::associate(50, InstanceId(8), true));
    t.ask(net::disassociate(50));
    t.ask(net::release(52));
    let mut balancer = net::balancer(60, "front");
    balancer.elastic_address = Some(AddressId(51));
    t.ask(Command::CreateLoadBalancer(balancer));
    t.ask(Command::CreateLoadBalancer(net::balancer(61, "gone")));
    t.append(net::health(
        NODES[0],
        vec![net::verdict(60, InstanceId(8), 2, true)],
    ));
    t.ask(net::drain(60, InstanceId(8), true));
    t.ask(net::delete_balancer(61));
    t.append(net::traffic(
        NODES[0],
        vec![net::totals(InstanceId(8), 2, 5_000, 7_000)],
    ));
    t.wait(86_400);
    t.append(net::traffic(
        NODES[0],
        vec![net::totals(InstanceId(8), 2, 6_000, 7_000)],
    ));
}

/// Weeks of launches, stops and deletes.
fn weeks(t: &mut LogBuilder) {
    for round in 0..8 {
        let (id, node) = (100 + round, NODES[(round % 3) as usize]);
        t.launch(id, node);
        t.wait(3_600 * (1 + round * 7));
        let action = if round % 2 == 0 {
            PowerAction::Delete
        } else {
            PowerAction::Stop
        };
        t.ask(fixture::action(InstanceId(id), action, round % 3 == 0));
        if round != 4 {
            let state = [InstanceState::Deleted, InstanceState::Stopped][(round % 2) as usize];
            t.report(InstanceId(id), state);
        }
        t.wait(60 + round);
        if round == 3 {
            // Skip ahead to an index at which replicas compare hashes.
            t.index = 1_000 + round;
            t.wait(1);
            t.append(hash_check::due(&t.state).expect("a mark"));
        }
    }
    t.wait(90_000);
}

/// November is invoiced, corrected and archived.
fn money(t: &mut LogBuilder) {
    for command in billing::settings() {
        t.ask(command);
    }
    t.ask(Command::ConfirmMonth(billing::NOVEMBER));
    // The first round seals, and the second one invoices.
    for _ in 0..2 {
        for command in closing::plan(&t.state, 0) {
            t.append(command);
        }
    }
    for command in billing::corrections() {
        t.ask(command);
    }
    let due = webhook::due(&t.state)[0].key;
    t.append(billing::attempt(due, Some("timed out")));
    let batch = archive::plan(&t.state).expect("rows of November");
    t.append(batch.command(Some(Blob {
        sha256: [4; 32],
        size_bytes: 700,
    })));
}

/// Labels, names and keys change, and one instance is rebuilt and another expires.
fn edits(t: &mut LogBuilder) {
    let (vm, brief, dave) = (InstanceId(1), InstanceId(10), SshKeyId(4));
    t.ask(settings::relabel(Kind::Instance, vm.0, "db"));
    t.ask(settings::relabel(Kind::Address, 50, "edge"));
    t.ask(settings::relabel(Kind::Subnet, 20, "lab"));
    t.ask(fixture::ssh_key(dave, "dave", "DDDD"));
    t.ask(settings::update(vm, |update| {
        (update.name, update.add_keys) = (Some(fixture::name("db")), vec![dave]);
    }));
    t.ask(settings::rebuild(vm, IMAGE, Some(vec![8; 5])));
    t.report(vm, InstanceState::Running);
    t.ask(settings::update(vm, |update| update.protected = Some(true)));
    t.ask(fixture::action(vm, PowerAction::Delete, true));
    t.ask(settings::revoke(dave, "DDDD"));
    let changes = t
        .state
        .instances
        .get(&vm)
        .and_then(|instance| instance.key_changes.as_ref());
    let result = settings::key_result(vm, 2, changes.expect("revoked").version, "");
    t.append(settings::report_keys(NODES[0], vec![result]));
    let soon = at_ms(t.now_ms + 60_000);
    t.ask(settings::launch(brief, |options| {
        (options.disk, options.expires_at) = (Some(Mib(1_280)), Some(soon));
    }));
    t.wait(60);
    t.ask(settings::onboard(7, |_| ()));
    // Refused after its first step.
    t.ask(settings::onboard(8, |onboarding| {
        onboarding.user.name = fixture::name("u7")
    }));
}

/// A group grows, has a member that fails to start, shrinks and is deleted.
fn scaling(t: &mut LogBuilder) {
    let node = NodeId(78);
    let step = |id| groups::step(&groups::template(), &[(id, node.0)], false);
    t.append(fixture::node(node, 1));
    t.ask(groups::create(1, |_| ()));
    let created_at = t.state.time;
    t.append(step(200));
    t.report(InstanceId(200), InstanceState::Running);
    t.append(groups::autoscale(created_at, 2));
    t.append(step(201));
    t.report(InstanceId(201), InstanceState::Failed);
    t.append(step(202));
    t.wait(10);
    t.append(step(203));
    t.report(InstanceId(203), InstanceState::Running);
    t.ask(groups::scale(1));
    t.append(step(204));
    t.ask(groups::delete());
}

/// A volume is backed up, moves with its instance and is deleted. Then the old host is removed.
fn volumes(t: &mut LogBuilder) {
    for command in storage::scenario() {
        t.ask(command);
    }
    t.ask(fixture::remove_node(storage::SOURCE, true));
}

/// The entries with their log indexes.
pub fn entries() -> Vec<(u64, Envelope)> {
    let mut builder = LogBuilder::default();
    beginning(&mut builder);
    tenants(&mut builder);
    guests(&mut builder);
    silence(&mut builder);
    newcomers(&mut builder);
    loss(&mut builder);
    networks(&mut builder);
    weeks(&mut builder);
    let [older, newer] = fixture::recorded::by_version();
    for command in older {
        builder.ask(command);
    }
    money(&mut builder);
    edits(&mut builder);
    scaling(&mut builder);
    volumes(&mut builder);
    for command in fixture::routes::scenario() {
        builder.ask(command);
    }
    // Remove a separate host, so that the others' evictions stay in the history.
    let passing = NodeId(77);
    builder.append(fixture::node(passing, 1));
    builder.ask(fixture::remove_node(passing, true));
    newer.into_iter().for_each(|command| builder.ask(command));
    builder.entries
}
