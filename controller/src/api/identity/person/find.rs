//! Finds the account that an admin means by a name, an id or an e-mail address.

use nube_state::{Kind, Principal, State};
use tonic::Status;

use crate::api::resolve;
use crate::wire::status;

/// Finds an `eligible` principal. An address that several such accounts share is refused.
pub fn user<'a>(
    state: &'a State,
    typed: &str,
    eligible: impl Fn(&Principal) -> bool,
) -> Result<&'a Principal, Status> {
    let absent = || status::not_found(Kind::Principal, typed);
    let Ok(email) = nube_types::email::parse(typed) else {
        let named = resolve::principal(state, typed)?;
        return Some(named)
            .filter(|named| eligible(named))
            .ok_or_else(absent);
    };
    let people = state.people.iter().filter(|person| person.email == email);
    let accounts = people.filter_map(|person| state.principals.get(&person.id));
    let accounts: Vec<&Principal> = accounts.filter(|account| eligible(account)).collect();
    match accounts[..] {
        [] => Err(absent()),
        [account] => Ok(account),
        _ => {
            let names: Vec<&str> = accounts
                .iter()
                .map(|account| account.name.as_str())
                .collect();
            let text = format!(
                "{email} has {} accounts: {}; name the one that you mean",
                names.len(),
                names.join(", ")
            );
            Err(status::precondition("SEVERAL_ACCOUNTS", text))
        }
    }
}

/// Finds a user, but never by the address of an identity provider's account, which has no password.
pub fn password_user<'a>(state: &'a State, typed: &str) -> Result<&'a Principal, Status> {
    let is_address = nube_types::email::parse(typed).is_ok();
    user(state, typed, |principal| {
        let person = state.people.get(&principal.id);
        !is_address || person.is_some_and(|person| person.identity.is_none())
    })
}
