//! What the operator has to do after a leak of the cluster secret.

use nube_state::cluster::{backup_schedule, ca};
use nube_state::identity::principal;
use nube_state::site::site;
use nube_state::{AccessRole, Project, State};

const NAMES_MAX: usize = 50;

/// Returns the operator's steps for the stolen secrets that Nube cannot replace by itself.
pub fn steps(state: &State) -> Vec<String> {
    let site = site::current(state);
    let has_bucket =
        backup_schedule::current(state).is_some_and(|schedule| schedule.plan.s3.is_some());
    let proxy = nube_state::network::proxy::settings(state);
    let has_certificates =
        !site.acme.is_empty() || proxy.is_some_and(|proxy| !proxy.acme.is_empty());
    let has_new_ca = ca::last(state).is_some_and(|rotation| rotation.is_after_leak);
    let steps = [
        (
            !has_new_ca,
            "if a controller's disk was stolen too, the thief has the CA's key and can get this secret; follow \"After a leak\" in docs/operations/rotation.md from its start, unless you have restored the cluster since",
        ),
        (
            ca::unfinished(state).is_some_and(|rotation| rotation.is_after_leak),
            "join each host again, as `cloudctl cluster ca` says",
        ),
        (
            true,
            "check `cloudctl principal list` and `cloudctl events --all-projects` for roles and changes that you did not make",
        ),
        (
            site.mail.is_none(),
            "tell your tenants, because there is no mail server; docs/operations/rotation.md lists what they must renew",
        ),
        (
            site.mail
                .as_ref()
                .is_some_and(|server| !server.user.is_empty()),
            "change the mail server's password, and set it with `cloudctl site mail`",
        ),
        (
            site.provider.is_some(),
            "get a new client secret from the identity provider, and end its sessions for this site",
        ),
        (
            has_bucket,
            "replace the key of the backups' bucket, and pass it to `cloudctl cluster backup-schedule set`",
        ),
        (site.heartbeat.is_some(), "replace the heartbeat URL"),
        (
            has_certificates,
            "have the certificates of the site and of published names revoked, because their keys were stored",
        ),
        (
            nube_state::site::webhook::of_owner(state, None)
                .next()
                .is_some(),
            "delete and create the cluster's webhooks, and give their receivers the new keys",
        ),
    ];
    let needed = steps.into_iter().filter(|(is_needed, _)| *is_needed);
    let needed = needed.map(|(_, step)| step.to_owned());
    needed
        .chain(passwords(state))
        .chain(new_keys(state))
        .collect()
}

fn passwords(state: &State) -> Option<String> {
    let people = list(principal::addresses(state, None, AccessRole::Viewer))?;
    Some(format!(
        "the thief has the hashes of all passwords, and one-time codes are off; run `cloudctl user reset \
         --lock EMAIL` for everyone with a role in the cluster: {people}"
    ))
}

/// Names the projects whose users had only access keys, and so cannot get back in by themselves.
fn new_keys(state: &State) -> Option<String> {
    let is_locked_out = |project: &&Project| {
        let people = principal::addresses(state, Some(project.id), AccessRole::Viewer);
        people.is_empty() && principal::of_project(state, project.id).next().is_some()
    };
    let locked_out = state.projects.iter().filter(is_locked_out);
    let projects = list(locked_out.map(|project| project.name.to_string()).collect())?;
    Some(format!(
        "give the projects without a login a file from `cloudctl access-key create --project PROJECT \
         --principal NAME --role admin --credentials FILE`: {projects}"
    ))
}

/// Joins at most [`NAMES_MAX`] names, or returns `None` if there are none.
fn list(mut names: Vec<String>) -> Option<String> {
    if names.len() > NAMES_MAX {
        let more = names.split_off(NAMES_MAX).len();
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}
