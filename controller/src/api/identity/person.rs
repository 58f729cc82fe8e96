//! The service for invitations and for an admin's help with a login.

pub(super) mod find;
mod remove;

use nube_proto::v1;
use nube_proto::v1::person_service_server::PersonService;
use nube_state::billing::account;
use nube_state::identity::invitation::{self, Invitation, Invite};
use nube_state::identity::person::change::ChangePerson;
use nube_state::site::mail;
use nube_state::{Command, Outcome, Refusal, State};
use tonic::{Request, Response, Status};

use super::principal;
use crate::api::mutate::{self, mutate};
use crate::auth::token::Token;
use crate::auth::{self, Caller};
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

/// Returns the open invitations to the caller's project, and for a cluster admin to the cluster.
fn visible<'a>(state: &'a State, caller: &Caller) -> impl Iterator<Item = &'a Invitation> {
    let of_cluster = caller
        .is_cluster_admin()
        .then(|| invitation::of_scope(state, None));
    let invitations =
        invitation::of_scope(state, Some(caller.project)).chain(of_cluster.into_iter().flatten());
    invitations.filter(|invitation| invitation.is_open(state))
}

fn shown(state: &State, invitation: &Invitation) -> v1::Invitation {
    let Invite {
        key, email, role, ..
    } = &invitation.spec;
    let (scope, number) = *key;
    v1::Invitation {
        id: format!("inv-{number:016x}"),
        email: email.clone(),
        project_name: convert::id_or_empty(
            scope.map(|project| account::project_name(state, project)),
        ),
        role: convert::role(*role).into(),
        expires_at_ms: invitation.expires_at.0,
        url: String::new(),
    }
}

/// Refuses unless there is a console that a link can lead to.
pub(crate) fn check_console(
    context: &crate::context::Context,
    state: &State,
) -> Result<(), Status> {
    let text = "a link needs the console; the operator can set `console_listen`, and `cloudctl site set --url`";
    context
        .site_url(state)
        .map(drop)
        .ok_or_else(|| status::precondition("NO_ENDPOINT", text.to_owned()))
}

#[tonic::async_trait]
impl PersonService for Service {
    async fn invite(&self, request: Request<v1::InviteRequest>) -> Reply<v1::Invitation> {
        let (permit, change) = mutate::take(request)?;
        if (change.cluster || change.print) && !permit.is_cluster_admin() {
            return Err(status::forbidden(
                "`cluster` and `print` need role `admin` in the cluster",
            ));
        }
        let email = match change.email.as_str() {
            "" if change.print => String::new(),
            text => field::email("email", text)?,
        };
        let role = principal::role("role", change.role)?
            .ok_or_else(|| status::invalid("role", "required"))?;
        let scope = (!change.cluster).then_some(permit.project);
        let invite = |state: &State| {
            check_console(&self.context, state)?;
            let is_mailed = mail::is_on(state) && !change.print;
            Ok(Command::Invite(Invite {
                key: (scope, rand::random()),
                email: email.clone(),
                role,
                sender: permit.principal,
                made_with: permit.access_key,
                is_mailed,
            }))
        };
        // Whether the caller sees the link must not depend on a stale view.
        self.context.read().await?;
        let done = mutate(&self.context, &change, &permit, invite).await?;
        let state = &done.state;
        let key = (scope, done.digits()?);
        let invitation = state
            .invitations
            .get(&key)
            .ok_or_else(|| status::not_found("invitation", &email))?;
        let url =
            (!invitation.spec.is_mailed).then(|| self.context.link(state, Token::Invitation(key)));
        Ok(Response::new(v1::Invitation {
            url: url.unwrap_or_default(),
            ..shown(state, invitation)
        }))
    }

    async fn list_invitations(
        &self,
        request: Request<v1::ListInvitationsRequest>,
    ) -> Reply<v1::ListInvitationsResponse> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        let invitations = visible(&state, &caller)
            .map(|invitation| shown(&state, invitation))
            .collect();
        Ok(Response::new(v1::ListInvitationsResponse { invitations }))
    }

    async fn cancel_invitation(
        &self,
        request: Request<v1::CancelInvitationRequest>,
    ) -> Reply<v1::CancelInvitationResponse> {
        let (permit, change) = mutate::take(request)?;
        let cancel = |state: &State| {
            let invitation = visible(state, &permit)
                .find(|invitation| shown(state, invitation).id == change.invitation);
            invitation
                .map(|invitation| Command::CancelInvitation(invitation.spec.key))
                .ok_or_else(|| status::not_found("invitation", &change.invitation))
        };
        mutate(&self.context, &change, &permit, cancel).await?;
        Ok(Response::new(v1::CancelInvitationResponse {}))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> Reply<v1::RemoveUserResponse> {
        let (permit, change) = mutate::take(request)?;
        let mut notes = remove::notes(&*self.context.read().await?, &permit, &change.user);
        let remove = |state: &State| remove::command(state, &permit, &change.user);
        let done = mutate(&self.context, &change, &permit, remove).await?;
        let has_ssh_keys = nube_state::identity::ssh_key::of_project(&done.state, permit.project)
            .next()
            .is_some();
        if has_ssh_keys && matches!(done.outcome, Outcome::Principal(_)) {
            notes.push("SSH keys stay until you revoke them".to_owned());
        }
        Ok(Response::new(v1::RemoveUserResponse { notes }))
    }

    async fn reset_codes(&self, request: Request<v1::ResetCodesRequest>) -> Reply<v1::Principal> {
        let (permit, change) = mutate::take(request)?;
        let reset = |state: &State| {
            let id = find::password_user(state, &change.principal)?.id;
            Ok(Command::ChangePerson(id, ChangePerson::ResetCodes))
        };
        let done = mutate(&self.context, &change, &permit, reset).await?;
        principal::changed_principal(&permit, &done)
    }

    async fn create_reset_link(
        &self,
        request: Request<v1::CreateResetLinkRequest>,
    ) -> Reply<v1::ResetLink> {
        let (permit, change) = mutate::take(request)?;
        let reset = |state: &State| {
            let id = find::password_user(state, &change.principal)?.id;
            check_console(&self.context, state)?;
            let reset = match change.lock {
                true => ChangePerson::LockForReset(rand::random()),
                false => ChangePerson::PrintReset(rand::random()),
            };
            Ok(Command::ChangePerson(id, reset))
        };
        let done = mutate(&self.context, &change, &permit, reset).await?;
        let state = &done.state;
        let used = || status::from_refusal(&Refusal::LinkInvalid);
        let Outcome::Principal(id) = done.outcome else {
            return Err(used());
        };
        let person = state.people.get(&id).ok_or_else(used)?;
        let reset = person.open_reset(state).ok_or_else(used)?;
        if person.password_sealed.is_some() {
            crate::api::warning::add(
                "the present password and logins work until the link is used; if they were stolen, run \
                 `cloudctl user reset --lock`",
            );
        }
        Ok(Response::new(v1::ResetLink {
            url: self.context.link(
                state,
                Token::Reset {
                    person: id,
                    link: reset.id,
                },
            ),
            expires_at_ms: reset.expires_at.0,
        }))
    }

    async fn confirm_person(
        &self,
        request: Request<v1::ConfirmPersonRequest>,
    ) -> Reply<v1::Principal> {
        let (permit, change) = mutate::take(request)?;
        let confirm = |state: &State| {
            Ok(Command::ChangePerson(
                find::password_user(state, &change.principal)?.id,
                ChangePerson::Confirm,
            ))
        };
        let done = mutate(&self.context, &change, &permit, confirm).await?;
        principal::changed_principal(&permit, &done)
    }
}
