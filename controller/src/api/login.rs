//! The login service. No result is stored for a request with a password, because the log would keep
//! a fast hash of it.

mod accounts;
mod attempt;

use std::sync::Arc;

use nube_proto::v1;
use nube_proto::v1::login_service_server::LoginService;
use nube_state::person::change::{ChangePerson, NewCredentials};
use nube_state::person::login::Proof;
use nube_state::person::{Person, RECOVERY_CODES};
use nube_state::{Command, Refusal, State, account, invitation, mail, site};
use nube_types::PrincipalId;
use tonic::{Request, Response, Status};

use self::attempt::Attempt;
use super::mutate::{self, Change, mutate};
use crate::auth::token::Token;
use crate::auth::totp::Generator;
use crate::auth::{self, Permit, password};
use crate::context::SharedContext;
use crate::provider::{self, Provider};
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

/// Of the codes that are on, or that this login would turn on. It differs after each change, so a
/// secret that was shown once is never shown again.
fn seed(person: &Person, login: u64) -> u64 {
    person.totp.map_or(login ^ person.revision, |it| it.seed)
}

fn own(state: &State, id: PrincipalId) -> Result<&Person, Status> {
    state
        .people
        .get(&id)
        .ok_or_else(|| status::unauthenticated(auth::SESSION_ENDED))
}

/// Takes only whether this is a dry run from the message, so that no password is hashed for the log.
fn without_secrets(
    request: &Request<v1::ChangeLoginSettingsRequest>,
) -> Result<Change<()>, Status> {
    let message = v1::ChangeLoginSettingsRequest {
        request_id: request.get_ref().request_id.clone(),
        ..Default::default()
    };
    let bare = Request::from_parts(Default::default(), request.extensions().clone(), message);
    let (_, change) = mutate::ask(bare)?;
    Ok(change.aside())
}

impl Service {
    /// The token of an open link, and what it is for.
    async fn open_link(&self, text: &str) -> Result<(Token, v1::Link), Status> {
        let invalid = || status::from_refusal(&Refusal::LinkInvalid);
        let token = Token::verify(
            text.trim(),
            &self.context.secret,
            &self.context.config.cluster_id,
        )
        .ok_or_else(invalid)?;
        let state = self.context.read().await?;
        let (email, project) = match token {
            Token::Invitation(key) => (
                invitation::open(&state, key).map(|it| &it.spec.email),
                key.0,
            ),
            Token::Reset(id, link) => {
                let is_open = |it: &&Person| it.open_reset(&state).is_some_and(|it| it.id == link);
                (
                    state.people.get(&id).filter(is_open).map(|it| &it.email),
                    None,
                )
            }
            Token::Login(..) => (None, None),
        };
        let link = v1::Link {
            reset: matches!(token, Token::Reset(..)),
            email: email.ok_or_else(invalid)?.clone(),
            project_name: convert::id_or_empty(project.map(|it| account::project_name(&state, it))),
        };
        Ok((token, link))
    }

    fn settings(&self, state: &State, person: &Person, login: u64) -> v1::LoginSettings {
        let mut settings = v1::LoginSettings {
            email: person.email.clone(),
            issuer: convert::id_or_empty(person.identity.as_ref().map(|it| &it.issuer)),
            totp: person.totp.is_some(),
            recovery_codes_left: person
                .totp
                .map_or(0, |it| u32::from(RECOVERY_CODES) - it.spent.count_ones()),
            ..Default::default()
        };
        if !settings.totp && person.identity.is_none() {
            let escaped = |it: &str| {
                String::from_iter(form_urlencoded::byte_serialize(it.as_bytes()))
                    .replace('+', "%20")
            };
            let (site, email) = (escaped(site::of(state).title()), escaped(&person.email));
            settings.totp_secret =
                Generator::new(&self.context.secret, person.id, seed(person, login)).base32();
            settings.totp_uri = format!(
                "otpauth://totp/{site}:{email}?secret={}&issuer={site}",
                settings.totp_secret
            );
        }
        settings
    }

    async fn provider(&self, attempt: &Attempt<'_>) -> Result<Provider<'_>, Status> {
        if site::of(&*self.context.read().await?).provider.is_none() {
            return Err(status::precondition(
                "NO_PROVIDER",
                "this site has no identity provider".to_owned(),
            ));
        }
        attempt.count(None)?;
        Provider::discover(&self.context)
            .await
            .map_err(|it| refused_by(attempt, &it))
    }
}

fn refused_by(attempt: &Attempt<'_>, error: &provider::Error) -> Status {
    attempt.report(error.to_string());
    match error {
        provider::Error::Refused(why) => status::unauthenticated(why),
        // Its cause may describe the operator's network.
        provider::Error::Unusable(_) => status::precondition(
            "PROVIDER_FAILED",
            "the identity provider does not answer as it should; try again later".to_owned(),
        ),
    }
}

#[tonic::async_trait]
impl LoginService for Service {
    async fn log_in(&self, request: Request<v1::LogInRequest>) -> Reply<v1::Login> {
        let (attempt, asked) = Attempt::of(&self.context, request);
        let email = field::email("email", &asked.email)?;
        let id = self.context.secret.person("", &email);
        attempt.count(Some(id))?;
        let people = accounts::of(&self.context.secret, &*self.context.read().await?, &email);
        let person = attempt
            .require_password(people, &email, &asked.password)
            .await?;
        let person = person.ok_or_else(|| {
            status::unauthenticated("the e-mail address or the password is wrong")
        })?;
        let code = attempt.check_code(&person, None, &asked.code)?;
        attempt
            .finish(
                person.id,
                Proof::Password {
                    revision: person.revision,
                    code,
                },
                None,
            )
            .await
    }

    async fn get_link(&self, request: Request<v1::GetLinkRequest>) -> Reply<v1::Link> {
        Ok(Response::new(
            self.open_link(&request.get_ref().token).await?.1,
        ))
    }

    async fn accept_link(&self, request: Request<v1::AcceptLinkRequest>) -> Reply<v1::Login> {
        let (attempt, asked) = Attempt::of(&self.context, request);
        let (token, link) = self.open_link(&asked.token).await?;
        let email = field::email(
            "email",
            if link.email.is_empty() {
                &asked.email
            } else {
                &link.email
            },
        )?;
        password::check_new("password", &asked.password)?;
        let id = self.context.secret.person("", &email);
        let (state, invalid) = (self.context.views.now(), || {
            status::from_refusal(&Refusal::LinkInvalid)
        });
        // A reset must work while somebody guesses the old password.
        attempt.count((!link.reset).then_some(id))?;
        let key = match token {
            Token::Reset(id, link) => {
                let person = state.people.get(&id).ok_or_else(invalid)?;
                let code = attempt.check_code(person, None, &asked.code)?;
                let password_sealed = attempt.seal(&email, asked.password).await?;
                let proof = Proof::Reset {
                    link,
                    revision: person.revision,
                    code,
                    password_sealed,
                };
                return attempt.finish(id, proof, None).await;
            }
            Token::Invitation(key) => key,
            Token::Login(..) => return Err(invalid()),
        };
        let people = accounts::of(&self.context.secret, &state, &email);
        if let Some(person) = attempt
            .check_password(people, &email, &asked.password)
            .await?
        {
            let (revision, code) = (
                person.revision,
                attempt.check_code(&person, None, &asked.code)?,
            );
            return attempt
                .finish(person.id, Proof::Password { revision, code }, Some(key))
                .await;
        }
        let invite = &invitation::open(&state, key).ok_or_else(invalid)?.spec;
        let id = accounts::invited(&self.context.secret, &state, invite, &email);
        if state.people.get(&id).is_some() {
            attempt.report(format!("{email}: wrong password"));
            let rule = "enter the password that this address already has here, or reset it first";
            return Err(status::invalid("password", rule));
        }
        let password_sealed = attempt.seal(&email, asked.password).await?;
        let proof = Proof::New {
            email,
            password_sealed,
        };
        attempt.finish(id, proof, Some(key)).await
    }

    async fn request_reset(
        &self,
        request: Request<v1::RequestResetRequest>,
    ) -> Reply<v1::RequestResetResponse> {
        let (attempt, asked) = Attempt::of(&self.context, request);
        let email = field::email("email", &asked.email)?;
        attempt.count(None)?;
        let state = self.context.read().await?;
        if !mail::is_on(&state) {
            return Err(status::precondition(
                "NO_MAIL",
                "this site sends no mail; ask its operator for a reset link".to_owned(),
            ));
        }
        let (context, by) = (Arc::clone(&self.context), attempt.by());
        // In the background, so that the answer takes as long for an unknown address.
        tokio::spawn(async move {
            // Never a separate account, which somebody else may have made.
            let id = context.secret.person("", &email);
            let command = Command::ChangePerson(id, ChangePerson::MailReset(rand::random()));
            if let Err(error) = context.proposer.submit(by, None, command).await {
                tracing::warn!(
                    "a password reset was not queued: {}",
                    error.status().message()
                );
            }
        });
        Ok(Response::new(v1::RequestResetResponse {}))
    }

    async fn begin_provider_login(
        &self,
        request: Request<v1::BeginProviderLoginRequest>,
    ) -> Reply<v1::BeginProviderLoginResponse> {
        let ((attempt, _), secret) = (
            Attempt::of(&self.context, request),
            hex::encode(rand::random::<[u8; 32]>()),
        );
        let url = self
            .provider(&attempt)
            .await?
            .authorization_url(&secret)
            .map_err(|it| refused_by(&attempt, &it))?;
        Ok(Response::new(v1::BeginProviderLoginResponse {
            url: url.into(),
            attempt: secret,
        }))
    }

    async fn finish_provider_login(
        &self,
        request: Request<v1::FinishProviderLoginRequest>,
    ) -> Reply<v1::Login> {
        let (attempt, asked) = Attempt::of(&self.context, request);
        if !auth::is_same(
            &asked.state,
            &self.context.secret.digest("state", &asked.attempt),
        ) {
            return Err(status::invalid(
                "state",
                "this login began in another browser, or too long ago; start again",
            ));
        }
        let claims = self
            .provider(&attempt)
            .await?
            .redeem(&asked.attempt, &asked.code)
            .await;
        let claims = claims.map_err(|it| refused_by(&attempt, &it))?;
        if claims.refresh_sealed.is_none() {
            attempt.report(
                "the identity provider gives no refresh token, so logins end after 14 minutes"
                    .to_owned(),
            );
        }
        let id = self.context.secret.person(&claims.issuer, &claims.subject);
        attempt.finish(id, Proof::Provider(claims), None).await
    }

    async fn approve_terminal(
        &self,
        request: Request<v1::ApproveTerminalRequest>,
    ) -> Reply<v1::ApproveTerminalResponse> {
        let (caller, change) = mutate::ask(request)?;
        let (permit, id, login) = Permit::of_login(&caller)?;
        let mut bytes = [0; 8];
        hex::decode_to_slice(change.code.trim().replace(['-', ' '], ""), &mut bytes).map_err(
            |_| status::invalid("code", "the 16 digits and letters that your terminal shows"),
        )?;
        let command = Command::ChangePerson(
            id,
            ChangePerson::ApproveTerminal {
                login,
                code: u64::from_be_bytes(bytes),
            },
        );
        mutate(&self.context, &change, &permit, |_| Ok(command.clone())).await?;
        Ok(Response::new(v1::ApproveTerminalResponse {}))
    }

    async fn log_in_terminal(
        &self,
        request: Request<v1::LogInTerminalRequest>,
    ) -> Reply<v1::Login> {
        let (attempt, asked) = Attempt::of(&self.context, request);
        let hash = auth::hash(&asked.secret);
        let code = u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
        let person = self
            .context
            .views
            .now()
            .approvals
            .get(&code)
            .map(|it| it.person);
        let person = person.ok_or_else(|| {
            status::precondition(
                "NOT_APPROVED",
                "nobody has approved this terminal".to_owned(),
            )
        })?;
        attempt.count(None)?;
        attempt.finish(person, Proof::Terminal(code), None).await
    }

    async fn get_login_settings(
        &self,
        request: Request<v1::GetLoginSettingsRequest>,
    ) -> Reply<v1::LoginSettings> {
        let (_, id, login) = Permit::of_login(&auth::caller(&request)?)?;
        let state = self.context.read().await?;
        Ok(Response::new(self.settings(
            &state,
            own(&state, id)?,
            login,
        )))
    }

    async fn change_login_settings(
        &self,
        request: Request<v1::ChangeLoginSettingsRequest>,
    ) -> Reply<v1::LoginSettings> {
        let (permit, id, login) = Permit::of_login(&auth::caller(&request)?)?;
        let change = without_secrets(&request)?;
        let (attempt, asked) = Attempt::of(&self.context, request);
        // A dry run counts too, because it shows whether the password and the code are right.
        attempt.count(Some(id))?;
        let known = own(&*self.context.read().await?, id)?.clone();
        let person = attempt
            .require_password(vec![known.clone()], &known.email, &asked.password)
            .await?;
        let person = person
            .ok_or_else(|| status::invalid("password", "this is not your current password"))?;
        let mut password_sealed = None;
        if !asked.new_password.is_empty() {
            password::check_new("new_password", &asked.new_password)?;
            password_sealed = Some(attempt.seal(&person.email, asked.new_password).await?);
        }
        let seed = asked
            .totp
            .unwrap_or(person.totp.is_some())
            .then(|| seed(&person, login));
        let code = attempt.check_code(&person, seed, &asked.code)?;
        let new = NewCredentials {
            login,
            revision: person.revision,
            code,
            password_sealed,
            seed,
        };
        let command = Command::ChangePerson(id, ChangePerson::Credentials(new));
        mutate(&self.context, &change, &permit, |_| Ok(command.clone())).await?;
        let state = self.context.views.now();
        let mut settings = self.settings(&state, own(&state, id)?, login);
        if let (None, Some(seed)) = (person.totp, seed) {
            let generator = Generator::new(&self.context.secret, id, seed);
            settings.recovery_codes = (0..RECOVERY_CODES)
                .map(|it| generator.recovery_code(it))
                .collect();
        }
        Ok(Response::new(settings))
    }
}
