//! Counts the network commands that took effect, and checks that launches get the public addresses
//! and labels that they ask for. The state's own invariants C3, C9, C13 and D2 check the rest.

use nube_state::network::address;
use nube_state::{Command, Outcome, State, label};

use super::hold;
use crate::marks::Marks;

/// Returns the command without the labels for its result.
pub fn unlabeled(command: &Command) -> &Command {
    match command {
        Command::Labeled(labeled) => &labeled.command,
        command => command,
    }
}

/// Call after every entry that is not a repeated request.
pub fn applied(state: &State, command: &Command, outcome: &Outcome, marks: &mut Marks) {
    if matches!(outcome, Outcome::Refused(_)) {
        return;
    }
    if let Command::Labeled(_) = command {
        marks.hit("a resource was created with labels");
    }
    marks.hit(match unlabeled(command) {
        Command::LaunchInstances(_) => return check_launch(state, command, marks),
        Command::SetSubnetPublicAddresses(..) => "a subnet's public addresses were switched",
        Command::ChangeSecurityRules(_) => "rules were changed in one step",
        Command::ExposePort(_) => "a port was exposed",
        Command::PublishName(_) => "a name was published",
        Command::UpdateLoadBalancer(_) => "a load balancer was changed",
        Command::ConfirmMember(..) => "a member answered on its ready port",
        Command::ChangeUplink(_) => "the uplink was changed",
        Command::ChangeNatGateway(..) => "a NAT gateway was changed",
        Command::ChangePrefixList(..) => "a prefix list was changed",
        Command::CreateGateway(..) => "a gateway was created",
        Command::AttachGateway(_, _, Some(_)) => "a gateway was attached",
        Command::DeleteGateway(..) => "a gateway was deleted",
        Command::SetDefaultRoute(_, _, Some(_)) => "a default route was set",
        Command::SetSubnetRouteTable(_, _, Some(_)) => "a subnet got a route table",
        Command::DeleteRouteTable(..) => "a route table was deleted",
        Command::SetInstanceTypeAlias(..) => "a type alias was changed",
        _ => return,
    });
}

fn check_launch(state: &State, command: &Command, marks: &mut Marks) {
    let Command::LaunchInstances(launch) = unlabeled(command) else {
        return;
    };
    let network = launch.network.and_then(|id| state.networks.get(&id));
    if network.is_some_and(|network| network.without_subnet) {
        marks.hit("an instance was launched in a network without a first subnet");
    }
    let requested = launch.options.and_then(|options| options.public_address);
    for id in launch.instances.iter().map(|instance| instance.id) {
        let has_address = address::of_instance(state, id).is_some();
        hold(
            "C3",
            requested.is_none_or(|requested| requested == has_address),
            || format!("{id} asked for a public address: {requested:?}; it has one: {has_address}"),
        );
        if has_address {
            marks.hit("an instance got a public address at launch");
        }
        if let Command::Labeled(labeled) = command {
            let mut labels_by_kind = labeled.labels.iter();
            let has_all =
                labels_by_kind.all(|(kind, labels)| label::selects(state, *kind, id.0, labels));
            hold("C13", has_all, || {
                format!("{id} lacks labels of its launch")
            });
        }
    }
}
