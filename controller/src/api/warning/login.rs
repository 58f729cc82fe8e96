//! Warnings about published names whose login would not protect them.

use nube_proto::v1;
use nube_state::cluster::secret::ChangeSecret;
use nube_state::identity::person::change::ChangePerson;
use nube_state::network::proxy;
use nube_state::network::published_name::{self, PublishedName};
use nube_state::{Command, State};
use nube_types::ProjectId;

use super::{add, path};

/// Warns if a port that requires a login can also be reached without one.
pub fn if_login_is_bypassed(state: &State, project: ProjectId, published: &v1::PublishedName) {
    let Ok(own) = crate::api::network::published_name::resolve(state, project, &published.id)
    else {
        return;
    };
    let siblings = published_name::owned_by(state, own.target.key());
    let same_port = Vec::from_iter(siblings.filter(|name| name.port == own.port));
    let (private, public): (Vec<&_>, Vec<&_>) = same_port
        .into_iter()
        .partition(|name| name.options().requires_login);
    let direct = v1::ExplainPathRequest {
        from: "internet".to_owned(),
        to: published.target_id.clone(),
        protocol: "tcp".to_owned(),
        port: published.port,
    };
    let by_name = public.iter().map(|name| v1::ExplainPathRequest {
        from: "internet".to_owned(),
        to: name.name.clone(),
        ..Default::default()
    });
    let mut paths = by_name
        .chain([direct])
        .flat_map(|request| path::explain(state, project, &request));
    if !private.is_empty()
        && let Some(open) = paths.find(|path| path.passes)
    {
        add(format!(
            "{} without a login; remove the security group's rule for port {}",
            open.summary, published.port
        ));
    }
}

/// Warns of a public name for a port that another name protects. Returns whether it has warned.
pub fn if_name_bypasses_login(state: &State, published: &PublishedName) -> bool {
    let mut of_target = published_name::owned_by(state, published.target.key());
    let protected =
        of_target.find(|other| other.port == published.port && other.options().requires_login);
    let Some(protected) = protected.filter(|_| !published.options().requires_login) else {
        return false;
    };
    add(format!(
        "`{}` requires a login for the same port, but this name does not; publish it with --login, \
         and open no firewall for it",
        protected.name
    ));
    true
}

/// Returns whether the command may end a role or credentials, on which a visit may depend.
fn may_revoke(command: &Command) -> bool {
    matches!(
        command,
        Command::SetRole(_)
            | Command::DeletePrincipal(..)
            | Command::DeleteAccessKey(..)
            | Command::RotateAccessKey(..)
            | Command::EndSession(..)
            | Command::RevokeOperatorCertificates(_)
            | Command::SetSeatPeople(..)
            | Command::RemoveSeat(..)
            | Command::Reseat(..)
            | Command::ChangePerson(
                _,
                ChangePerson::LogOut(_)
                    | ChangePerson::Credentials(_)
                    | ChangePerson::ResetCodes
                    | ChangePerson::LockForReset(_)
            )
            | Command::ChangeSecret(ChangeSecret::Rotate {
                is_after_leak: true,
                ..
            })
    )
}

/// Warns of a revocation that the proxy cannot learn of, because its host's agent does not answer.
pub fn if_revocation_waits(state: &State, command: &Command) {
    let edge = proxy::settings(state).and_then(|settings| state.nodes.get(&settings.edge));
    if may_revoke(command)
        && edge.is_some_and(|edge| !edge.reachable)
        && state
            .published_names
            .iter()
            .any(|name| name.options().requires_login)
    {
        add(
            "the proxy's host does not answer, so open visits to names with a login go on until it \
             does; to end them now, stop those instances",
        );
    }
}

#[cfg(test)]
mod test {
    use nube_types::PrincipalId;

    use super::*;

    #[test]
    fn the_end_of_a_seat_or_a_login_is_a_revocation_and_a_reset_link_is_not() {
        let of_person = |change| Command::ChangePerson(PrincipalId(1), change);
        for command in [
            Command::RemoveSeat(ProjectId(1)),
            Command::Reseat(ProjectId(1), String::new(), Vec::new()),
            of_person(ChangePerson::LockForReset(1)),
            of_person(ChangePerson::ResetCodes),
            of_person(ChangePerson::LogOut(1)),
        ] {
            assert!(may_revoke(&command), "{command:?}");
        }
        assert!(!may_revoke(&of_person(ChangePerson::PrintReset(1))));
    }
}
