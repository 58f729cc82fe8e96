//! The machines of a roll, their order, and when one is healthy again.

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_present::health::cluster::runs_on;
use nube_proto::v1::{Member, Node, NodeState};

use super::record::Turn;
use crate::commands::cluster::controllers::Controllers;
use crate::commands::cluster::{cluster, node};

#[derive(Debug, Clone)]
pub struct Machine {
    /// The host's name, or else the address of its controllers.
    pub name: String,
    pub host: Option<Node>,
    /// The member ids of the controllers on it.
    pub controllers: Vec<u64>,
}

fn address_without_port(member: &Member) -> String {
    let host = member
        .address
        .rsplit_once(':')
        .map_or(&*member.address, |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

/// The machines with controllers come first, so that an upgrade reaches them before the other hosts.
/// The leader's is the last of those, so that leadership moves only once.
pub fn in_order(mut hosts: Vec<Node>, controllers: &Controllers) -> Vec<Machine> {
    // A host that has only got a join token has no agent yet.
    hosts.retain(|host| !host.agent_version.is_empty());
    let to_machine = |host: Node| Machine {
        name: host.name.clone(),
        host: Some(host),
        controllers: Vec::new(),
    };
    let mut machines = Vec::from_iter(hosts.into_iter().map(to_machine));
    for member in controllers.all.iter().map(|controller| &controller.member) {
        let address = address_without_port(member);
        let is_home = |machine: &&mut Machine| match &machine.host {
            Some(host) => runs_on(member, host),
            None => machine.name == address,
        };
        match machines.iter_mut().find(is_home) {
            Some(machine) => machine.controllers.push(member.id),
            None => machines.push(Machine {
                name: address,
                host: None,
                controllers: vec![member.id],
            }),
        }
    }
    machines.sort_by_key(|machine| {
        let leads = machine.controllers.contains(&controllers.leader);
        (machine.controllers.is_empty(), leads, machine.name.clone())
    });
    machines
}

impl Machine {
    /// Waits until one of its controllers is down, and returns `true`. Returns `false` at once for a
    /// host, whose boot ID shows a reboot.
    pub async fn goes_down(&self, client: &Client) -> bool {
        while self.host.is_none() {
            let is_down = match Controllers::survey(client).await {
                Ok(controllers) => controllers.all.iter().any(|controller| {
                    self.controllers.contains(&controller.member.id) && !controller.is_good
                }),
                Err(error) => error.exit() == Exit::Unavailable,
            };
            if is_down {
                return true;
            }
            tokio::time::sleep(super::POLL).await;
        }
        false
    }

    /// Refuses a host that somebody else is working on, or that the roll would stop at.
    pub fn check_start(&self) -> Result<()> {
        let name = &self.name;
        let (state, remedy) = match &self.host {
            Some(host) if host.state() != NodeState::Ready => {
                ("is down", "bring it back".to_owned())
            }
            Some(host) if host.maintenance_since_ms != 0 => (
                "is in maintenance",
                format!("run `cloudctl node maintain {name} --done`"),
            ),
            Some(_) | None => return Ok(()),
        };
        Err(
            Error::failed(format!("{name} {state}, so the roll does not begin"))
                .hint(format!("{remedy}, or name the other hosts with --node")),
        )
    }
}

/// Follows a machine from the end of its command.
pub struct Watch<'a> {
    machine: &'a Machine,
    turn: &'a Turn,
    expects_reboot: bool,
    /// The cluster time of the first check. Only a later heartbeat shows that the agent runs.
    since_ms: Option<u64>,
    /// A machine without an agent reports no boot ID, so its controllers' absence shows the reboot.
    has_been_down: bool,
}

impl<'a> Watch<'a> {
    pub fn new(machine: &'a Machine, turn: &'a Turn, expects_reboot: bool) -> Self {
        Self {
            machine,
            turn,
            expects_reboot,
            since_ms: None,
            has_been_down: turn.has_been_down,
        }
    }

    /// Notes that no controller leads, and returns that as the obstacle.
    pub fn cluster_is_away(&mut self) -> String {
        self.has_been_down = true;
        "the cluster does not answer".to_owned()
    }

    /// Returns why the machine is not healthy yet, or `None` once it is.
    pub async fn obstacle(&mut self, client: &Client) -> Result<Option<String>> {
        let controllers = Controllers::survey(client).await?;
        let mut own = controllers
            .all
            .iter()
            .filter(|controller| self.machine.controllers.contains(&controller.member.id));
        if let Some(bad) = own.find(|controller| !controller.is_good) {
            self.has_been_down = true;
            return Ok(Some(format!(
                "controller {} is down or behind",
                bad.member.id
            )));
        }
        let Some(host) = &self.machine.host else {
            let awaits_reboot = self.expects_reboot && !self.has_been_down;
            return Ok(awaits_reboot.then(|| "it has not rebooted".to_owned()));
        };
        let now_ms = cluster::get(client, false).await?.time_ms;
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        let host = node::get(client, host.id.clone()).await?;
        if self.expects_reboot && host.boot_id == self.turn.boot_id {
            return Ok(Some("it has reported no new boot ID".to_owned()));
        }
        if host.state() != NodeState::Ready || host.last_seen_at_ms <= since_ms {
            return Ok(Some("its agent has not reported".to_owned()));
        }
        let mut problems = host.problems.iter();
        let new_problem = problems
            .find(|problem| problem.avoided && !self.turn.old_problems.contains(&problem.check));
        let impairment = Some(host.impairment.clone()).filter(|cause| !cause.is_empty());
        let cause = new_problem.map(|problem| problem.cause.clone());
        Ok(cause.or(impairment))
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::commands::cluster::controllers::Controller;

    #[test]
    fn controllers_come_first_and_the_leader_last_of_them() {
        let host = |name: &str, address: &str| Node {
            overlay_address: address.to_owned(),
            ..node::test::sample(name, NodeState::Ready)
        };
        let hosts = vec![
            host("a", "192.0.2.1"),
            host("b", "192.0.2.2"),
            host("c", "192.0.2.3"),
        ];
        let controller = |(id, address): (u64, &str)| Controller {
            member: Member {
                id,
                address: address.to_owned(),
                ..Member::default()
            },
            is_good: true,
        };
        let addresses = ["192.0.2.2:7101", "c:7101", "[2001:db8::1]:7101"];
        let controllers = Controllers {
            all: (1..).zip(addresses).map(controller).collect(),
            leader: 1,
        };
        let machines = in_order(hosts, &controllers);
        let order = Vec::from_iter(
            machines
                .iter()
                .map(|machine| (machine.name.as_str(), machine.controllers.clone())),
        );
        assert_eq!(
            order,
            [
                ("2001:db8::1", vec![3]),
                ("c", vec![2]),
                ("b", vec![1]),
                ("a", vec![])
            ]
        );
    }
}
