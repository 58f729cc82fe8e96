//! Removes a member or an invited person from a project, in one log entry.

use nube_present::text::plural;
use nube_state::command::SetRole;
use nube_state::identity::child;
use nube_state::identity::invitation::Invitation;
use nube_state::identity::principal::removal::Removal;
use nube_state::{Command, State};
use tonic::{Code, Status};

use super::{find, shown, visible};
use crate::api::identity::principal;
use crate::auth::Caller;

/// Builds the command that ends a membership or, if there is none, cancels an invitation.
pub fn command(state: &State, caller: &Caller, typed: &str) -> Result<Command, Status> {
    let project = Some(caller.project);
    match find::user(state, typed, |principal| {
        principal.role_at(project).is_some()
    }) {
        Ok(member) => {
            principal::check_not_last_admin(state, caller, member, project, None)?;
            Ok(Command::SetRole(SetRole {
                principal: member.id,
                project,
                role: None,
            }))
        }
        Err(absent) if absent.code() == Code::NotFound => {
            let email = nube_types::email::parse(typed).ok();
            let is_meant = |invitation: &&Invitation| {
                Some(&invitation.spec.email) == email.as_ref()
                    || shown(state, invitation).id == typed
            };
            let invitation = visible(state, caller).find(is_meant).ok_or(absent)?;
            Ok(Command::CancelInvitation(invitation.spec.key))
        }
        Err(refused) => Err(refused),
    }
}

/// Returns notes on what else ends with the membership.
pub fn notes(state: &State, caller: &Caller, typed: &str) -> Vec<String> {
    let Ok(Command::SetRole(change)) = command(state, caller, typed) else {
        return Vec::new();
    };
    let removal = Removal::plan(state, change.principal, caller.project);
    let keys = removal
        .access_keys
        .iter()
        .filter_map(|id| state.access_keys.get(id));
    let of_others = keys.filter(|key| key.principal != change.principal);
    let mut notes: Vec<String> = of_others
        .filter_map(|key| Some((key.id, &state.principals.get(&key.principal)?.name)))
        .map(|(key, owner)| {
            format!("the key {key} of {owner} has ended, because this member knew it")
        })
        .collect();
    if !removal.ssh_keys.is_empty() {
        notes.push("the SSH keys that they added to child projects are revoked".to_owned());
    }
    let sent = state.invitations.iter().filter(|invitation| {
        let (scope, _) = invitation.spec.key;
        invitation.spec.sender == Some(change.principal)
            && scope.is_some_and(|scope| child::payer(state, scope) == caller.project)
            && invitation.is_open(state)
    });
    if let count @ 1.. = sent.count() {
        notes.push(format!(
            "the links of {} that they sent no longer work; invite again, or upload the class's roster again",
            plural(count, "invitation")
        ));
    }
    notes.extend(removal.billing_address.map(|email| {
        format!("invoices go to the admins instead of {email}; `cloudctl invoice buyer` sets another address")
    }));
    notes
}
