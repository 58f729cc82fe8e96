//! Asks the identity provider whether its people still exist, and which groups they are in.

use std::collections::BTreeSet;

use nube_state::identity::person::Person;
use nube_state::identity::person::change::ChangePerson;
use nube_state::site::site;
use nube_state::{Command, State};
use nube_types::PrincipalId;

use super::delivery::Queue;
use crate::context::SharedContext;
use crate::provider::{Error, Provider};

pub struct Checks;

impl Queue for Checks {
    type Item = Person;
    type Lane = PrincipalId;
    const IN_FLIGHT_MAX: usize = 16;

    /// Selects people with something to lose: a login, an access key or an invitation they sent.
    fn due(state: &State) -> Vec<&Person> {
        let Some(provider) = &site::current(state).provider else {
            return Vec::new();
        };
        let senders = state
            .invitations
            .iter()
            .filter(|invitation| invitation.is_open(state))
            .filter_map(|invitation| invitation.spec.sender);
        let key_owners = state.access_keys.iter().map(|key| key.principal);
        let holders = BTreeSet::from_iter(key_owners.chain(senders));
        let is_due = |person: &&Person| {
            let identity = person.identity.as_ref().filter(|identity| {
                identity.issuer == provider.issuer && identity.refresh_sealed.is_some()
            });
            let is_stale = identity
                .and_then(|identity| identity.confirmed_at)
                .is_some_and(|at| state.time.since_ms(at) >= provider.check_ms);
            let is_logged_in = || {
                person
                    .logins
                    .iter()
                    .any(|login| state.time < login.expires_at)
            };
            is_stale && (holders.contains(&person.id) || is_logged_in())
        };
        let mut due = Vec::from_iter(state.people.iter().filter(is_due));
        // Those whose checks keep failing must not keep the others waiting.
        due.sort_by_key(|person| person.is_unconfirmed(state));
        due
    }

    fn lane(person: &Person) -> PrincipalId {
        person.id
    }

    async fn attempt(context: &SharedContext, person: Person) -> Option<Command> {
        let mut identity = person.identity?;
        let since = identity.confirmed_at?;
        let old_refresh_token = identity.refresh_sealed.clone();
        let asking = async {
            Provider::discover(context)
                .await?
                .refresh(&mut identity)
                .await
        };
        let answer = match asking.await {
            Ok(claims) => Ok(claims),
            Err(Error::Refused(reason)) => Err(reason),
            Err(error) => {
                context.report_refused_login(None, error.to_string()).await;
                if identity.refresh_sealed != old_refresh_token {
                    // The check failed after the provider had replaced the refresh token, so store
                    // the new one. The command is not returned, because the next attempt must wait.
                    let change = ChangePerson::Rotated {
                        since,
                        refresh_sealed: identity.refresh_sealed,
                    };
                    let command = Command::ChangePerson(person.id, change);
                    super::propose(context, super::leading_term(context)?, command)
                        .await
                        .ok()?;
                }
                return None;
            }
        };

        Some(Command::ChangePerson(
            person.id,
            ChangePerson::Checked { since, answer },
        ))
    }
}
