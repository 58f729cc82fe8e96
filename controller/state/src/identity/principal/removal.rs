//! What ends with a principal's role in a project, from cluster version 3. None of it comes back
//! with a later role.

use std::collections::BTreeSet;

use nube_billing::party::Party;
use nube_types::{AccessKeyId, PrincipalId, ProjectId};

use crate::cluster::version;
use crate::compute::instance::keys;
use crate::identity::class::assistant;
use crate::identity::invitation::{self, InvitationKey};
use crate::identity::{access_key, child};
use crate::state::State;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// The keys of the project whose secrets the principal knows, and those made with them.
    pub access_keys: BTreeSet<AccessKeyId>,
    /// The open invitations to its address, which would let it back in.
    pub invitations: Vec<InvitationKey>,
    /// Its address, if the project's invoices go there.
    pub billing_address: Option<String>,
    /// The SSH keys that are revoked, each with the child project that has it.
    pub ssh_keys: BTreeSet<(ProjectId, String)>,
    /// Its address, if that leaves the assistants of the project's classes.
    assistant: Option<String>,
}

impl Removal {
    /// Returns what ends if the principal loses its role in the project.
    pub fn plan(state: &State, principal: PrincipalId, project: ProjectId) -> Self {
        if version::current(state) < version::V3 {
            return Self::default();
        }
        let is_in_family =
            |scope| scope == project || child::parent_of(state, scope) == Some(project);
        let known_keys = state
            .access_keys
            .iter()
            .filter(|key| key.project.is_some_and(is_in_family) && key.is_known_to(principal));
        let email = state.people.get(&principal).map(|person| &person.email);
        let email = email.filter(|email| !email.is_empty());
        let invitations = invitation::of_scope(state, Some(project)).filter(|invitation| {
            Some(&invitation.spec.email) == email && invitation.is_open(state)
        });
        let ends_billing = |email: &&String| {
            is_billing_address(state, project, email)
                && !has_other_member(state, project, principal, email)
        };
        Self {
            access_keys: access_key::with_dependents(state, known_keys.map(|key| key.id).collect()),
            invitations: invitations.map(|invitation| invitation.spec.key).collect(),
            billing_address: email.filter(ends_billing).cloned(),
            ssh_keys: ssh_keys(state, principal, project),
            assistant: email
                .filter(|email| !has_other_member(state, project, principal, email))
                .cloned(),
        }
    }

    pub(crate) fn carry_out(self, state: &mut State, project: ProjectId) {
        access_key::forget(state, |key| self.access_keys.contains(&key.id));
        for key in &self.invitations {
            state
                .invitations
                .update(key, |invitation| invitation.is_closed = true);
        }
        for (child, public_key) in &self.ssh_keys {
            keys::revoke_in(state, *child, public_key);
        }
        if let Some(email) = &self.assistant {
            assistant::forget_member(state, project, email);
        }
        let Some(email) = self.billing_address else {
            return;
        };
        state.accounts.update(&project, |account| {
            let buyers = account.buyer.iter_mut().chain(&mut account.pending_buyer);
            for buyer in buyers.filter(|buyer| has_address(buyer, &email)) {
                buyer.email.clear();
            }
        });
    }
}

/// Returns the SSH keys that the principal has added to this child, or to this parent's children.
/// A child that it leaves also loses the keys that only its instances still have, because nobody
/// knows whose they are.
fn ssh_keys(
    state: &State,
    principal: PrincipalId,
    project: ProjectId,
) -> BTreeSet<(ProjectId, String)> {
    if version::current(state) < version::V4 {
        return BTreeSet::new();
    }
    let added = state.ssh_keys.iter().filter(|key| {
        key.added_by == Some(principal)
            && (key.project == project || child::parent_of(state, key.project) == Some(project))
    });
    let mut keys = BTreeSet::from_iter(added.map(|key| (key.project, key.public_key.clone())));
    if child::parent_of(state, project).is_some() {
        let installed = state
            .instances_of(project, None)
            .flat_map(|instance| instance.ssh_keys.iter().zip(&instance.authorized_keys));
        let unregistered = installed.filter(|(id, _)| state.ssh_keys.get(id).is_none());
        keys.extend(unregistered.map(|(_, line)| (project, line.clone())));
    }
    keys
}

fn has_address(buyer: &Party, email: &str) -> bool {
    nube_types::email::parse(&buyer.email).is_ok_and(|address| address == email)
}

fn is_billing_address(state: &State, project: ProjectId, email: &str) -> bool {
    let account = state.accounts.get(&project);
    let mut buyers = account
        .into_iter()
        .flat_map(|account| account.buyer.iter().chain(&account.pending_buyer));
    buyers.any(|buyer| has_address(buyer, email))
}

/// Returns whether another member has the address. One address can have several accounts.
fn has_other_member(state: &State, project: ProjectId, leaving: PrincipalId, email: &str) -> bool {
    let namesakes = state
        .people
        .iter()
        .filter(|person| person.email == email && person.id != leaving);
    let mut principals = namesakes.filter_map(|person| state.principals.get(&person.id));
    principals.any(|principal| principal.role_at(Some(project)).is_some())
}
