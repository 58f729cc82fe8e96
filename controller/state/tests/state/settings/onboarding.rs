//! Onboarding creates a project, its admin and an access key, or none of them.

use nube_state::identity::access_key;
use nube_state::{AccessRole, Outcome, Refusal};
use nube_types::{AccessKeyId, PrincipalId, ProjectId};

use super::cloud;
use crate::fixture::settings::onboard;
use crate::fixture::{at_ms, name, request};

#[test]
fn the_new_key_administers_only_the_new_project() {
    let mut cluster = cloud();
    for _ in 0..2 {
        let outcome = cluster.apply(Some(request(1, 1)), onboard(7, |_| ()));
        assert_eq!(outcome, Outcome::AccessKey(AccessKeyId(7)));
    }
    let (state, project) = (&cluster.state, Some(ProjectId(7)));
    let user = state.principals.get(&PrincipalId(7)).expect("created");
    assert_eq!(user.role_at(project), Some(AccessRole::Admin));
    assert_eq!(user.roles.len(), 1);
    let key = state.access_keys.get(&AccessKeyId(7)).expect("created");
    assert_eq!(
        (key.project, key.expires_at),
        (project, Some(at_ms(60_000)))
    );
    assert_eq!(access_key::permissions(state, key), Some(AccessRole::Admin));
    // Each of the four steps is audited once.
    let audited = state.events.iter().filter(|event| event.request.is_some());
    assert_eq!(audited.count(), 4);
}

#[test]
fn a_refusal_at_any_step_leaves_nothing() {
    let mut cluster = cloud();
    cluster.done(onboard(7, |_| ()));
    let refusals = [
        onboard(8, |onboarding| onboarding.project.name = name("p7")),
        onboard(8, |onboarding| onboarding.user.name = name("u7")),
        onboard(8, |onboarding| onboarding.key = AccessKeyId(7)),
        onboard(8, |onboarding| onboarding.made_with = Some(AccessKeyId(9))),
    ]
    .map(|command| cluster.refused(command));
    let is_expected = matches!(
        refusals,
        [
            Refusal::NameTaken { .. },
            Refusal::NameTaken { .. },
            Refusal::IdTaken(_),
            Refusal::NotFound { .. }
        ]
    );
    assert!(is_expected, "{refusals:?}");
    let events = cluster.state.events.len();
    cluster.pass(1);
    assert_eq!(cluster.state.events.len(), events);
    cluster.done(onboard(8, |_| ()));
}
