//! The steps that all ways to log in share.

use std::sync::Arc;

use minicbor::bytes::ByteVec;
use nube_proto::v1;
use nube_state::billing::account;
use nube_state::cluster::secret::GenerationId;
use nube_state::identity::invitation::InvitationKey;
use nube_state::identity::person::login::{LogIn, Proof};
use nube_state::identity::person::{Code, Person};
use nube_state::{Command, Outcome};
use nube_types::PrincipalId;
use tonic::{Request, Response, Status};

use crate::api::cluster::join::redeem;
use crate::auth::token::{LOGIN_PREFIX, Token};
use crate::auth::totp::Generator;
use crate::auth::{Source, person};
use crate::context::SharedContext;
use crate::wire::{Reply, convert, status};

/// A request of a caller who has not logged in. `source` is the caller's network address.
pub struct Attempt<'a> {
    context: &'a SharedContext,
    source: Option<String>,
}

impl<'a> Attempt<'a> {
    pub fn begin<T>(context: &'a SharedContext, request: Request<T>) -> (Self, T) {
        let Source(source) = request.extensions().get().cloned().unwrap_or_default();
        (Self { context, source }, request.into_inner())
    }

    /// Returns the actor and the source that the attempt's log entries record.
    pub fn by(&self) -> (String, Option<String>) {
        ("anonymous".to_owned(), self.source.clone())
    }

    /// Counts the attempt against the limits of its source and, if one is given, of the person.
    pub fn count(&self, person: Option<PrincipalId>) -> Result<(), Status> {
        self.context.attempts.count(self.source.as_deref(), person)
    }

    /// Shows the cause of a refusal to the operator, without delaying the answer.
    pub fn report(&self, cause: String) {
        let context = Arc::clone(self.context);
        let source = self.source.clone();
        tokio::spawn(async move { context.report_refused_login(source, cause).await });
    }

    /// Derives the password salt of an address. Its accounts share the salt, so that a login's
    /// duration does not reveal how many there are.
    fn salt(&self, email: &str) -> String {
        format!(
            "{:.32}",
            self.context.secret().first().digest("salt", email)
        )
    }

    /// Hashes a new password, and encrypts the hash for storage.
    pub async fn seal(&self, email: &str, password: String) -> Result<ByteVec, Status> {
        let hash = self
            .context
            .attempts
            .hash(self.source.as_deref(), password, self.salt(email))
            .await?;
        Ok(self.context.secret().seal_text(&hash))
    }

    /// Returns the first of these accounts that has the password.
    pub async fn check_password(
        &self,
        mut people: Vec<Person>,
        email: &str,
        password: &str,
    ) -> Result<Option<Person>, Status> {
        people.retain(|person| person.password_sealed.is_some());
        let sealed = people.iter().flat_map(|person| &person.password_sealed);
        let stored = sealed
            .map(|hash| self.context.secret().open_text(hash))
            .collect::<Result<_, _>>();
        let stored = stored.map_err(|cause| status::fault("checking a password", &cause))?;
        let position = self.context.attempts.verify(
            self.source.as_deref(),
            password.to_owned(),
            self.salt(email),
            stored,
        );
        Ok(position.await?.map(|at| people.swap_remove(at)))
    }

    /// Works like [`Self::check_password`], and reports a refusal to the operator.
    pub async fn require_password(
        &self,
        people: Vec<Person>,
        email: &str,
        password: &str,
    ) -> Result<Option<Person>, Status> {
        let cause = if people.is_empty() {
            "no such account"
        } else {
            "wrong password"
        };
        let person = self.check_password(people, email, password).await?;
        if person.is_none() {
            self.report(format!("{email}: {cause}"));
        }
        Ok(person)
    }

    /// Checks a typed one-time code. Returns `None` if the person has no one-time codes and turns
    /// none on with `new_seed`.
    pub fn check_code(
        &self,
        person: &Person,
        new_seed: Option<(u64, Option<GenerationId>)>,
        typed: &str,
    ) -> Result<Option<Code>, Status> {
        let stored_seed = person.totp.map(|totp| (totp.seed, totp.generation));
        let Some((seed, generation)) = stored_seed.or(new_seed) else {
            return Ok(None);
        };
        if typed.trim().is_empty() {
            return Err(status::invalid(
                "code",
                "enter the six digits from your authenticator app",
            ));
        }
        self.context.attempts.count_code(person.id)?;
        let code = Generator::new(
            &self.context.secret().generation(generation),
            person.id,
            seed,
        )
        .verify(typed, crate::time::wall().seconds());
        code.map(Some).ok_or_else(|| {
            self.report(format!("{}: wrong one-time code", person.email));
            status::invalid(
                "code",
                "it is wrong; check that your device shows the right time",
            )
        })
    }

    /// Commits the login, and returns its token.
    pub async fn finish(
        &self,
        person: PrincipalId,
        proof: Proof,
        accepts: Option<InvitationKey>,
    ) -> Reply<v1::Login> {
        let context = self.context;
        let login = rand::random();
        let name = match &proof {
            Proof::Provider(claims) => claims.subject.clone(),
            _ => context
                .views
                .now()
                .people
                .get(&person)
                .map_or(person.to_string(), |person| person.email.clone()),
        };
        let command = Command::LogIn(LogIn {
            person,
            login,
            proof,
            accepts,
        });
        let committed = context.proposer.submit(self.by(), None, command).await;
        if let Outcome::Refused(refusal) = committed.map_err(|error| error.status())?.outcome {
            self.report(format!("{name}: {refusal}"));
            return Err(status::from_refusal(&refusal));
        }
        let state = context.views.now();
        let stored_login = state
            .people
            .get(&person)
            .and_then(|person| person.login(&state, login));
        let project = accepts
            .and_then(|(project, _)| project)
            .or(person::default_project(&state, person));
        let token =
            Token::Login { person, login }.sign(&context.secret(), &context.config.cluster_id);
        Ok(Response::new(v1::Login {
            token: LOGIN_PREFIX.to_owned() + &token,
            ttl_seconds: stored_login
                .map_or(0, |login| login.expires_at.since_ms(state.time) / 1000),
            project_name: convert::id_or_empty(
                project.map(|project| account::project_name(&state, project)),
            ),
            controllers: redeem::addresses(&state, v1::JoinRole::Controller),
            ca: context.ca_for_clients(),
        }))
    }
}
