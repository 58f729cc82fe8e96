//! Asks the identity provider whether its people still exist, and which groups they are in.

use std::collections::BTreeSet;

use nube_state::person::Person;
use nube_state::person::change::ChangePerson;
use nube_state::{Command, State, site};
use nube_types::PrincipalId;

use super::delivery::Queue;
use crate::context::SharedContext;
use crate::provider::{Error, Provider};

pub struct Checks;

impl Queue for Checks {
    type Item = Person;
    type Lane = PrincipalId;
    const IN_FLIGHT_MAX: usize = 16;

    /// Those who have something to lose: a login, an access key or an invitation that they sent.
    fn due(state: &State) -> Vec<&Person> {
        let Some(provider) = &site::of(state).provider else {
            return Vec::new();
        };
        let senders = state
            .invitations
            .iter()
            .filter(|it| it.is_open(state))
            .filter_map(|it| it.spec.sender);
        let holders = BTreeSet::from_iter(
            state
                .access_keys
                .iter()
                .map(|it| it.principal)
                .chain(senders),
        );
        let is_due = |person: &&Person| {
            let identity = person
                .identity
                .as_ref()
                .filter(|it| it.issuer == provider.issuer && it.refresh_sealed.is_some());
            identity
                .and_then(|it| it.confirmed_at)
                .is_some_and(|at| state.time.since_ms(at) >= provider.check_ms)
                && (holders.contains(&person.id)
                    || person.logins.iter().any(|it| state.time < it.expires_at))
        };
        let mut due = Vec::from_iter(state.people.iter().filter(is_due));
        // Those whose checks keep failing must not keep the others waiting.
        due.sort_by_key(|it| it.is_unconfirmed(state));
        due
    }

    fn lane(person: &Person) -> PrincipalId {
        person.id
    }

    async fn attempt(context: &SharedContext, person: Person) -> Option<Command> {
        let mut identity = person.identity?;
        let (since, before) = (identity.confirmed_at?, identity.refresh_sealed.clone());
        let asking = async {
            Provider::discover(context)
                .await?
                .refresh(&mut identity)
                .await
        };
        let answer = match asking.await {
            Ok(claims) => Ok(claims),
            Err(Error::Refused(why)) => Err(why),
            Err(error) => {
                context.report_refused_login(None, error.to_string()).await;
                if identity.refresh_sealed != before {
                    // Not returned, because the next attempt must wait.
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
