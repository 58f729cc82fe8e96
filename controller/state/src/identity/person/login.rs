//! The ways to log in. Each adds one login to a person, and the first creates the person.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::limits::LOGINS_PER_PERSON_MAX;
use nube_types::{Name, PrincipalId};

use super::{Code, Identity, Login, Person, after, find, refused};
use crate::cluster::event::Note;
use crate::command::{CreatePrincipal, SetRole};
use crate::identity::invitation::{self, InvitationKey};
use crate::identity::{principal, session};
use crate::site::site;
use crate::{Outcome, Principal, PrincipalKind, Refusal, RoleBinding, State, resource};

const TERMINAL_MS: u64 = 30 * 86_400_000;
/// A principal's name takes this many characters from the address, and ten hex digits from the id.
const NAME_PREFIX_CHARS_MAX: usize = 32;
const NAME_SUFFIX_MASK: u64 = 0xff_ffff_ffff;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LogIn {
    #[n(0)]
    pub person: PrincipalId,
    /// The proposer generates the login's id.
    #[n(1)]
    pub login: u64,
    #[n(2)]
    pub proof: Proof,
    #[n(3)]
    pub accepts: Option<InvitationKey>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Proof {
    #[n(0)]
    Password {
        #[n(0)]
        revision: u64,
        #[n(1)]
        code: Option<Code>,
    },
    /// A new person, who needs an invitation.
    #[n(1)]
    New {
        #[n(0)]
        email: String,
        #[n(1)]
        password_sealed: ByteVec,
    },
    #[n(2)]
    Reset {
        #[n(0)]
        link: u64,
        #[n(1)]
        revision: u64,
        #[n(2)]
        code: Option<Code>,
        #[n(3)]
        password_sealed: ByteVec,
    },
    #[n(3)]
    Provider(#[n(0)] Claims),
    /// A terminal, with the code of its approval.
    #[n(4)]
    Terminal(#[n(0)] u64),
}

/// What the identity provider has confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Claims {
    #[n(0)]
    pub issuer: String,
    #[n(1)]
    pub subject: String,
    #[n(2)]
    pub email: String,
    /// The highest role of each scope counts.
    #[n(3)]
    pub roles: Vec<RoleBinding>,
    #[n(4)]
    pub refresh_sealed: Option<ByteVec>,
}

pub(crate) fn log_in(state: &mut State, command: &LogIn) -> Result<Outcome, Refusal> {
    state.atomically(|state| {
        let mut person = authenticate(state, command)?;
        if person.is_asleep(state) {
            let why = "the service was restored from a backup, and its operator has yet to \
                confirm your account";
            return Err(refused(why));
        }
        if let Some(key) = command.accepts {
            accept_invitation(state, &mut person, key)?;
        }
        if resource::get::<Principal>(state, &person.id)?
            .roles
            .is_empty()
        {
            return Err(refused(
                "you have no role in any project; ask one of its admins for access",
            ));
        }
        add_login(state, &mut person, command);
        // The event is about the site, so that logins cannot displace those of roles and keys.
        let name = resource::name_of::<Principal>(state, &person.id);
        let note = Note::new("site.login", crate::Kind::Site, person.id, name);
        state.notes.push(note.detail(login_method(&command.proof)));
        state.people.put(person);
        Ok(Outcome::Done)
    })
}

/// Adds the login. It drops the expired ones, and the oldest if the person has too many.
fn add_login(state: &State, person: &mut Person, command: &LogIn) {
    let is_terminal = matches!(command.proof, Proof::Terminal(_));
    let lifetime_ms = if is_terminal {
        TERMINAL_MS
    } else {
        session::TTL_MS
    };
    let expires_at = after(state, lifetime_ms);
    person.logins.retain(|login| state.time < login.expires_at);
    if person.logins.len() >= LOGINS_PER_PERSON_MAX {
        person.logins.remove(0);
    }
    person.logins.push(Login {
        id: command.login,
        expires_at,
        is_terminal,
    });
}

fn login_method(proof: &Proof) -> &'static str {
    match proof {
        Proof::Password {
            code: Some(Code::Recovery(_)),
            ..
        } => "recovery code",
        Proof::Password { .. } | Proof::New { .. } => "password",
        Proof::Reset { .. } => "password reset",
        Proof::Provider(_) => "identity provider",
        Proof::Terminal(_) => "terminal",
    }
}

/// Checks the command's proof and uses it up. Returns the person, who is created at a first login.
fn authenticate(state: &mut State, command: &LogIn) -> Result<Person, Refusal> {
    let existing = find(state, command.person);
    let mut person = match &command.proof {
        Proof::New { .. } if existing.is_ok() || command.accepts.is_none() => {
            return Err(Refusal::LinkInvalid);
        }
        Proof::New { email, .. } | Proof::Provider(Claims { email, .. }) if existing.is_err() => {
            create(state, command.person, email)?
        }
        _ => existing?,
    };
    match command.proof.clone() {
        Proof::Password { revision, code } => person.verify(revision, code)?,
        Proof::New {
            password_sealed, ..
        } => person.password_sealed = Some(password_sealed),
        Proof::Reset {
            link,
            revision,
            code,
            password_sealed,
        } => {
            if person
                .open_reset(state)
                .is_none_or(|reset| reset.id != link)
                || person.is_asleep(state)
            {
                return Err(Refusal::LinkInvalid);
            }
            person.verify(revision, code)?;
            person.password_sealed = Some(password_sealed);
            person.reset = None;
            super::change::end_password(state, &mut person);
        }
        Proof::Provider(claims) => confirm(state, &mut person, claims)?,
        Proof::Terminal(code) => {
            let approval = state.approvals.get(&code).filter(|approval| {
                approval.person == person.id && state.time < approval.expires_at
            });
            approval
                .and_then(|approval| person.login(state, approval.login))
                .ok_or(Refusal::LinkInvalid)?;
            state.approvals.remove(&code);
        }
    }
    Ok(person)
}

/// Creates a person and the principal. The name ends in digits of the id, so that it is free and
/// cannot be guessed from the address.
fn create(state: &mut State, id: PrincipalId, email: &str) -> Result<Person, Refusal> {
    let local = email.chars().take_while(|letter| *letter != '@');
    let local: String = local
        .filter(char::is_ascii_alphanumeric)
        .take(NAME_PREFIX_CHARS_MAX)
        .collect();
    let name = format!(
        "{}-{:010x}",
        if local.is_empty() { "user" } else { &local },
        id.0 & NAME_SUFFIX_MASK
    );
    let name =
        Name::general(&name).map_err(|error| Refusal::invalid("email", error.to_string()))?;
    let command = CreatePrincipal {
        id,
        name,
        kind: PrincipalKind::User,
    };
    principal::create(state, &command)?;
    state
        .notes
        .push(principal::note_create(state, &command).detail(email));
    Ok(Person {
        id,
        email: email.to_owned(),
        password_sealed: None,
        totp: None,
        identity: None,
        logins: Vec::new(),
        reset: None,
        home: None,
        revision: state.index,
    })
}

/// Closes the invitation and gives the person its role, unless the person has a higher one.
fn accept_invitation(
    state: &mut State,
    person: &mut Person,
    key: InvitationKey,
) -> Result<(), Refusal> {
    let (scope, _) = key;
    let invite = invitation::open(state, key).map(|invitation| &invitation.spec);
    let invite = invite.filter(|invite| invite.email.is_empty() || invite.email == person.email);
    let current_role = resource::get::<Principal>(state, &person.id)?.role_at(scope);
    let role = Some(invite.ok_or(Refusal::LinkInvalid)?.role).max(current_role);
    invitation::close(state, key)?;
    person.home = person.home.or(scope);
    bind(
        state,
        SetRole {
            principal: person.id,
            project: scope,
            role,
        },
    )
}

fn bind(state: &mut State, command: SetRole) -> Result<(), Refusal> {
    principal::bind(state, &command)?;
    state.notes.push(principal::note_role(state, &command));
    Ok(())
}

/// Gives the person exactly the roles of the claims, and those that classes give their address.
pub(super) fn confirm(
    state: &mut State,
    person: &mut Person,
    mut claims: Claims,
) -> Result<(), Refusal> {
    if site::current(state)
        .provider
        .as_ref()
        .is_none_or(|provider| provider.issuer != claims.issuer)
    {
        return Err(refused("the identity provider was just changed; try again"));
    }
    let old = resource::get::<Principal>(state, &person.id)?.roles.clone();
    // Any parent can put an address on a roster, so seats must never fill the limit of roles.
    let room = nube_types::limits::ROLES_PER_PRINCIPAL_MAX.saturating_sub(claims.roles.len());
    let seats = crate::identity::child::seat::of_address(state, &claims.email).take(room);
    claims.roles.extend(seats.map(|project| RoleBinding {
        project: Some(project),
        role: crate::AccessRole::Member,
    }));
    let room = nube_types::limits::ROLES_PER_PRINCIPAL_MAX.saturating_sub(claims.roles.len());
    let assisted = crate::identity::class::assistant::of_address(state, &claims.email).take(room);
    claims.roles.extend(assisted.map(|(parent, _)| RoleBinding {
        project: Some(parent),
        role: crate::AccessRole::Assistant,
    }));
    for &RoleBinding { project, .. } in old.iter().chain(&claims.roles) {
        let role = claims
            .roles
            .iter()
            .filter(|binding| binding.project == project)
            .map(|binding| binding.role)
            .max();
        let exists = project.is_none_or(|id| state.projects.get(&id).is_some());
        if exists && role != resource::get::<Principal>(state, &person.id)?.role_at(project) {
            bind(
                state,
                SetRole {
                    principal: person.id,
                    project,
                    role,
                },
            )?;
        }
    }
    person.email = claims.email;
    person.identity = Some(Identity {
        issuer: claims.issuer,
        subject: claims.subject,
        refresh_sealed: claims.refresh_sealed,
        confirmed_at: Some(state.time),
    });
    Ok(())
}
