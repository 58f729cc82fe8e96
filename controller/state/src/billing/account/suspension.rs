//! What the members of a suspended project may still ask for. The API applies this to every
//! mutation, so a new command is refused until it is listed here.

use nube_types::ProjectId;

use crate::billing::budget;
use crate::command::Command;
use crate::compute::lab::change::LabEdit;
use crate::compute::launch_template;
use crate::identity::child;
use crate::network::segment;
use crate::network::{nat_gateway, prefix_list};
use crate::outcome::Refusal;
use crate::state::State;

/// Returns the operator's reason if the project or its parent is suspended.
pub fn reason(state: &State, project: ProjectId) -> Option<&str> {
    let account = state.accounts.get(&project)?;
    account
        .suspension
        .as_deref()
        .or_else(|| reason(state, account.parent?))
}

/// Refuses a command that a suspended project may not send.
pub fn check(state: &State, project: ProjectId, command: &Command) -> Result<(), Refusal> {
    // A parent's admin sends these commands from the parent, and the child may be suspended alone.
    let project = match command {
        Command::Invite(invite) => invite.key.0.unwrap_or(project),
        Command::SetRole(change) => change.project.unwrap_or(project),
        Command::RebuildInstance(rebuild) => rebuild.project,
        Command::ResetSeat(child, ..) => *child,
        Command::ChangeLab(change) => change.project,
        _ => project,
    };
    match reason(state, project).is_some() && !is_allowed(state, command) {
        true => budget::check_limit(state, project),
        false => Ok(()),
    }
}

/// Allows deleting, revoking and leaving, the changes that must precede them, and billing details.
/// The commands that could start or grow something check the project's limits themselves.
fn is_allowed(state: &State, command: &Command) -> bool {
    use Command::*;
    match command {
        DeleteAccessKey(..)
        | DeleteBackup(..)
        | DeleteGateway(..)
        | DeleteImage(..)
        | DeleteImageVersions(..)
        | DeleteLoadBalancer(..)
        | DeleteNetwork(..)
        | DeleteRouteTable(..)
        | DeleteScalingGroup(..)
        | DeleteSecurityGroup(..)
        | DeleteSnapshot(..)
        | DeleteSshKey(..)
        | DeleteSubnet(..)
        | DeleteVolume(..)
        | DeleteWebhook(..)
        | ReleaseAddress(..)
        | UnexposePort(..)
        | UnpublishName(..)
        | ChangeNatGateway(_, _, nat_gateway::Change::Delete)
        | ChangePrefixList(_, _, prefix_list::Change::Delete)
        | ChangeTemplate(_, _, launch_template::Change::Delete) => true,

        CancelInvitation(..)
        | CloseProject(..)
        | CancelOperation(..)
        | ChangePerson(..)
        | EndSession(..)
        | RemoveSeat(..)
        | RemoveSecurityRule(..)
        | RevokeSshKey(..)
        | RotateAccessKey(..) => true,

        AttachGateway(_, _, None)
        | SetDefaultRoute(_, _, None)
        | SetSubnetRouteTable(_, _, None)
        | SetInternetGateway(_, _, false)
        | ChangeInstance(..)
        | ChangeSecurityRules(..)
        | DetachVolume(..)
        | DisassociateAddress(..)
        | SetInstanceSecurityGroups(..)
        | SetLabels(..)
        | UpdateInstance(..)
        | UpdateScalingGroup(..)
        | UpdateVolume(..) => true,

        // A suspended parent may postpone the end of its children, so that they are not deleted.
        UpdateChild(..) => true,

        RequestBuyer(..) | SetBudget(..) | SetBuyer(..) => true,

        ChangeLab(command) => matches!(command.change, LabEdit::Stop | LabEdit::Delete),
        ChangeSegment(_, _, change) => *change == segment::Change::Delete,
        OfferImage(offer) => !offer.offered,
        ChangeClass(command) => command.change.only_removes(),
        SetTimetable(_, plan) => plan.is_none(),
        SetBackupSchedule(schedule) => schedule.plan.is_none(),
        SetSeatPeople(project, people) => {
            let seat = child::get(state, *project).and_then(|child| child.seat.as_ref());
            let seated = seat.map_or(&[][..], |seat| &seat.people);
            people
                .iter()
                .all(|person| seated.iter().any(|old| old.email == person.email))
        }
        // An admin may have to hand over to another member before leaving.
        SetRole(change) => {
            let principal = state.principals.get(&change.principal);
            principal.is_some_and(|principal| principal.role_at(change.project).is_some())
        }
        _ => false,
    }
}
