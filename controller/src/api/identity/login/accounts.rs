//! The accounts of an e-mail address.
//!
//! A link that a project's admin has seen does not prove its address. It therefore never creates
//! the address's own account, but a separate one for that project: its holder cannot take somebody
//! else's address, or learn whether it is in use. The password selects the account at a login.

use nube_state::identity::invitation::Invite;
use nube_state::identity::person::Person;
use nube_state::{AccessRole, State};
use nube_types::PrincipalId;

use crate::auth::secret::Secret;

/// The bits in which the ids of one address differ.
const SEPARATE: u64 = 0xff_ffff;

/// Returns the password accounts of an address. The address's own account comes first.
pub fn with_email(secret: &Secret, state: &State, email: &str) -> Vec<Person> {
    let own_id = secret.person("", email);
    // All accounts of an address have ids in one range, which may also contain other addresses.
    let in_range = state
        .people
        .range_from(PrincipalId(own_id.0 & !SEPARATE))
        .take_while(|person| person.id.0 <= own_id.0 | SEPARATE);
    let mut accounts = Vec::from_iter(
        in_range
            .filter(|person| person.email == email && person.identity.is_none())
            .cloned(),
    );
    accounts.sort_by_key(|person| person.id != own_id);
    accounts
}

/// Returns the ID of the account that accepting the invitation would create.
pub fn invited(secret: &Secret, state: &State, invite: &Invite, email: &str) -> PrincipalId {
    let own_id = secret.person("", email);
    let role = |id| state.principals.get(&id)?.permissions_at(state, None);
    let is_proven = invite.is_mailed
        || invite
            .sender
            .is_none_or(|id| role(id) == Some(AccessRole::Admin));
    let (scope, _) = invite.key;
    match scope.filter(|_| !is_proven) {
        Some(project) => {
            // At least one bit differs, so the result is never the address's own account.
            let difference = secret.person(&project.to_string(), email).0 & SEPARATE;
            PrincipalId(own_id.0 ^ difference.max(1))
        }
        None => own_id,
    }
}
