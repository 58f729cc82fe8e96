//! The steps that all ways to log in share.

use std::sync::Arc;

use minicbor::bytes::ByteVec;
use nube_proto::v1;
use nube_state::invitation::InvitationKey;
use nube_state::person::login::{LogIn, Proof};
use nube_state::person::{Code, Person};
use nube_state::{Command, Outcome, account};
use nube_types::PrincipalId;
use tonic::{Request, Response, Status};

use crate::api::join::redeem;
use crate::auth::token::{LOGIN_PREFIX, Token};
use crate::auth::totp::Generator;
use crate::auth::{Source, person};
use crate::context::SharedContext;
use crate::wire::{Reply, convert, status};

pub struct Attempt<'a> {
    context: &'a SharedContext,
    source: Option<String>,
}

impl<'a> Attempt<'a> {
    pub fn of<T>(context: &'a SharedContext, request: Request<T>) -> (Self, T) {
        let Source(source) = request.extensions().get().cloned().unwrap_or_default();
        (Self { context, source }, request.into_inner())
    }

    /// The actor and the source of its log entries.
    pub fn by(&self) -> (String, Option<String>) {
        ("anonymous".to_owned(), self.source.clone())
    }

    pub fn count(&self, person: Option<PrincipalId>) -> Result<(), Status> {
        self.context.attempts.count(self.source.as_deref(), person)
    }

    /// Shows the cause of a refusal to the operator, without delaying the answer.
    pub fn report(&self, cause: String) {
        let (context, source) = (Arc::clone(self.context), self.source.clone());
        tokio::spawn(async move { context.report_refused_login(source, cause).await });
    }

    /// The accounts of one address share it, so that the time of a login does not count them.
    fn salt(&self, email: &str) -> String {
        format!("{:.32}", self.context.secret.digest("salt", email))
    }

    pub async fn seal(&self, email: &str, password: String) -> Result<ByteVec, Status> {
        let hash = self
            .context
            .attempts
            .hash(self.source.as_deref(), password, self.salt(email))
            .await?;
        Ok(self.context.secret.seal_text(&hash))
    }

    /// The first of these accounts that has the password.
    pub async fn check_password(
        &self,
        mut people: Vec<Person>,
        email: &str,
        password: &str,
    ) -> Result<Option<Person>, Status> {
        people.retain(|it| it.password_sealed.is_some());
        let sealed = people.iter().flat_map(|it| &it.password_sealed);
        let stored = sealed
            .map(|it| self.context.secret.open_text(it))
            .collect::<Result<_, _>>();
        let stored = stored.map_err(|cause| status::fault("checking a password", &cause))?;
        let found = self.context.attempts.verify(
            self.source.as_deref(),
            password.to_owned(),
            self.salt(email),
            stored,
        );
        Ok(found.await?.map(|at| people.swap_remove(at)))
    }

    /// Like [`Self::check_password`], and tells the operator of a refusal.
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
        let found = self.check_password(people, email, password).await?;
        if found.is_none() {
            self.report(format!("{email}: {cause}"));
        }
        Ok(found)
    }

    /// `None` if the person has no one-time codes, and turns none on with `new_seed`.
    pub fn check_code(
        &self,
        person: &Person,
        new_seed: Option<u64>,
        typed: &str,
    ) -> Result<Option<Code>, Status> {
        let Some(seed) = person.totp.map(|it| it.seed).or(new_seed) else {
            return Ok(None);
        };
        if typed.trim().is_empty() {
            return Err(status::invalid(
                "code",
                "enter the six digits from your authenticator app",
            ));
        }
        self.context.attempts.count_code(person.id)?;
        let code = Generator::new(&self.context.secret, person.id, seed)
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
        let (context, login) = (self.context, rand::random());
        let name = match &proof {
            Proof::Provider(claims) => claims.subject.clone(),
            _ => context
                .views
                .now()
                .people
                .get(&person)
                .map_or(person.to_string(), |it| it.email.clone()),
        };
        let command = Command::LogIn(LogIn {
            person,
            login,
            proof,
            accepts,
        });
        let committed = context.proposer.submit(self.by(), None, command).await;
        if let Outcome::Refused(refusal) = committed.map_err(|it| it.status())?.outcome {
            self.report(format!("{name}: {refusal}"));
            return Err(status::from_refusal(&refusal));
        }
        let state = context.views.now();
        let made = state
            .people
            .get(&person)
            .and_then(|it| it.login(&state, login));
        let project = accepts
            .and_then(|it| it.0)
            .or(person::default_project(&state, person));
        Ok(Response::new(v1::Login {
            token: LOGIN_PREFIX.to_owned()
                + &Token::Login(person, login).sign(&context.secret, &context.config.cluster_id),
            ttl_seconds: made.map_or(0, |it| it.expires_at.since_ms(state.time) / 1000),
            project_name: convert::id_or_empty(project.map(|it| account::project_name(&state, it))),
            controllers: redeem::addresses(&state, v1::JoinRole::Controller),
            ca: context.issuer.ca_pem().to_owned(),
        }))
    }
}
