//! The login service. No result is stored for a request with a password, because the log would keep
//! a fast hash of it.

mod accounts;
mod attempt;

use std::sync::Arc;

use nube_proto::v1;
use nube_proto::v1::login_service_server::LoginService;
use nube_state::billing::account;
use nube_state::identity::invitation;
use nube_state::identity::person::change::{ChangePerson, NewCredentials};
use nube_state::identity::person::login::Proof;
use nube_state::identity::person::{Person, RECOVERY_CODES};
use nube_state::site::{mail, site};
use nube_state::{Command, Refusal, State};
use nube_types::PrincipalId;
use tonic::{Request, Response, Status};

use self::attempt::Attempt;
use crate::api::mutate::{self, Change, mutate};
use crate::auth::token::Token;
use crate::auth::totp::Generator;
use crate::auth::{self, Permit, password};
use crate::context::SharedContext;
use crate::provider::{self, Provider};
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

/// Returns the seed of the person's TOTP secret. Before enrollment, it is the seed that this login
/// would enroll. That seed differs after each change, so no secret is shown a second time.
fn seed(person: &Person, login: u64) -> u64 {
    person
        .totp
        .map_or(login ^ person.revision, |totp| totp.seed)
}

/// Returns the caller's own record. Without one, the caller's session has ended.
fn logged_in_person(state: &State, id: PrincipalId) -> Result<&Person, Status> {
    state
        .people
        .get(&id)
        .ok_or_else(|| status::unauthenticated(auth::SESSION_ENDED))
}

/// Keeps only the request ID, which marks a dry run, so that no password is hashed for the log.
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
    /// Verifies the token of a link that is still open. Returns it with what the link is for.
    async fn open_link(&self, text: &str) -> Result<(Token, v1::Link), Status> {
        let invalid = || status::from_refusal(&Refusal::LinkInvalid);
        let token = Token::verify(
            text.trim(),
            &self.context.secret(),
            &self.context.config.cluster_id,
        )
        .ok_or_else(invalid)?;
        let state = self.context.read().await?;
        let (email, project) = match token {
            Token::Invitation(key) => {
                let (project, _) = key;
                let invitation = invitation::open(&state, key);
                (invitation.map(|invitation| &invitation.spec.email), project)
            }
            Token::Reset { person, link } => {
                let is_open = |person: &&Person| {
                    person
                        .open_reset(&state)
                        .is_some_and(|reset| reset.id == link)
                };
                let person = state.people.get(&person).filter(is_open);
                (person.map(|person| &person.email), None)
            }
            Token::Login { .. } => (None, None),
        };
        let link = v1::Link {
            reset: matches!(token, Token::Reset { .. }),
            email: email.ok_or_else(invalid)?.clone(),
            project_name: convert::id_or_empty(
                project.map(|project| account::project_name(&state, project)),
            ),
        };
        Ok((token, link))
    }

    fn settings(&self, state: &State, person: &Person, login: u64) -> v1::LoginSettings {
        let mut settings = v1::LoginSettings {
            email: person.email.clone(),
            issuer: convert::id_or_empty(person.identity.as_ref().map(|identity| &identity.issuer)),
            totp: person.totp.is_some(),
            recovery_codes_left: person.totp.map_or(0, |totp| {
                u32::from(RECOVERY_CODES) - totp.spent.count_ones()
            }),
            ..Default::default()
        };
        if !settings.totp && person.identity.is_none() {
            let escaped = |text: &str| {
                String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()))
                    .replace('+', "%20")
            };
            let site = escaped(site::current(state).title());
            let email = escaped(&person.email);
            settings.totp_secret =
                Generator::new(&self.context.secret(), person.id, seed(person, login)).base32();
            settings.totp_uri = format!(
                "otpauth://totp/{site}:{email}?secret={}&issuer={site}",
                settings.totp_secret
            );
        }
        settings
    }

    /// Counts the attempt, and fetches the identity provider's configuration.
    async fn provider(&self, attempt: &Attempt<'_>) -> Result<Provider, Status> {
        if site::current(&*self.context.read().await?)
            .provider
            .is_none()
        {
            return Err(status::precondition(
                "NO_PROVIDER",
                "this site has no identity provider".to_owned(),
            ));
        }
        attempt.count(None)?;
        Provider::discover(&self.context)
            .await
            .map_err(|error| refused_by(attempt, &error))
    }
}

/// Reports a provider's error to the operator, and returns what the user may see of it.
fn refused_by(attempt: &Attempt<'_>, error: &provider::Error) -> Status {
    attempt.report(error.to_string());
    match error {
        provider::Error::Refused(reason) => status::unauthenticated(reason),
        // The cause is left out, because it may describe the operator's network.
        provider::Error::Unusable(_) => status::precondition(
            "PROVIDER_FAILED",
            "the identity provider does not answer as it should; try again later".to_owned(),
        ),
    }
}

#[tonic::async_trait]
impl LoginService for Service {
    async fn log_in(&self, request: Request<v1::LogInRequest>) -> Reply<v1::Login> {
        let (attempt, message) = Attempt::begin(&self.context, request);
        let email = field::email("email", &message.email)?;
        let id = self.context.secret().person("", &email);
        attempt.count(Some(id))?;
        let people =
            accounts::with_email(&self.context.secret(), &*self.context.read().await?, &email);
        let person = attempt
            .require_password(people, &email, &message.password)
            .await?;
        let person = person.ok_or_else(|| {
            status::unauthenticated("the e-mail address or the password is wrong")
        })?;
        let code = attempt.check_code(&person, None, &message.code)?;
        let proof = Proof::Password {
            revision: person.revision,
            code,
        };
        attempt.finish(person.id, proof, None).await
    }

    async fn get_link(&self, request: Request<v1::GetLinkRequest>) -> Reply<v1::Link> {
        let (_, link) = self.open_link(&request.get_ref().token).await?;
        Ok(Response::new(link))
    }

    async fn accept_link(&self, request: Request<v1::AcceptLinkRequest>) -> Reply<v1::Login> {
        let (attempt, message) = Attempt::begin(&self.context, request);
        let (token, link) = self.open_link(&message.token).await?;
        let email = if link.email.is_empty() {
            &message.email
        } else {
            &link.email
        };
        let email = field::email("email", email)?;
        password::check_new("password", &message.password)?;
        let id = self.context.secret().person("", &email);
        let state = self.context.views.now();
        let invalid = || status::from_refusal(&Refusal::LinkInvalid);
        // A reset must work while somebody guesses the old password.
        attempt.count((!link.reset).then_some(id))?;
        // A reset ends here. Only an invitation continues below.
        let key = match token {
            Token::Reset { person: id, link } => {
                let person = state.people.get(&id).ok_or_else(invalid)?;
                let code = attempt.check_code(person, None, &message.code)?;
                let password_sealed = attempt.seal(&email, message.password).await?;
                let proof = Proof::Reset {
                    link,
                    revision: person.revision,
                    code,
                    password_sealed,
                };
                return attempt.finish(id, proof, None).await;
            }
            Token::Invitation(key) => key,
            Token::Login { .. } => return Err(invalid()),
        };
        // If the password opens an existing account, that account accepts the invitation.
        let people = accounts::with_email(&self.context.secret(), &state, &email);
        if let Some(person) = attempt
            .check_password(people, &email, &message.password)
            .await?
        {
            let revision = person.revision;
            let code = attempt.check_code(&person, None, &message.code)?;
            return attempt
                .finish(person.id, Proof::Password { revision, code }, Some(key))
                .await;
        }
        // Otherwise the invitation creates an account with this password.
        let invite = &invitation::open(&state, key).ok_or_else(invalid)?.spec;
        let id = accounts::invited(&self.context.secret(), &state, invite, &email);
        if state.people.get(&id).is_some() {
            attempt.report(format!("{email}: wrong password"));
            let rule = "enter the password that this address already has here, or reset it first";
            return Err(status::invalid("password", rule));
        }
        let password_sealed = attempt.seal(&email, message.password).await?;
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
        let (attempt, message) = Attempt::begin(&self.context, request);
        let email = field::email("email", &message.email)?;
        attempt.count(None)?;
        let state = self.context.read().await?;
        if !mail::is_on(&state) {
            return Err(status::precondition(
                "NO_MAIL",
                "this site sends no mail; ask its operator for a reset link".to_owned(),
            ));
        }
        let context = Arc::clone(&self.context);
        let by = attempt.by();
        // This runs in the background, so that the answer takes as long for an unknown address.
        tokio::spawn(async move {
            // The reset is never for a separate account, which somebody else may have made.
            let id = context.secret().person("", &email);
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
        let (attempt, _) = Attempt::begin(&self.context, request);
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let url = self
            .provider(&attempt)
            .await?
            .authorization_url(&secret)
            .map_err(|error| refused_by(&attempt, &error))?;
        Ok(Response::new(v1::BeginProviderLoginResponse {
            url: url.into(),
            attempt: secret,
        }))
    }

    async fn finish_provider_login(
        &self,
        request: Request<v1::FinishProviderLoginRequest>,
    ) -> Reply<v1::Login> {
        let (attempt, message) = Attempt::begin(&self.context, request);
        let expected_state = self.context.secret().digest("state", &message.attempt);
        if !auth::is_same(&message.state, &expected_state) {
            return Err(status::invalid(
                "state",
                "this login began in another browser, or too long ago; start again",
            ));
        }
        let claims = self
            .provider(&attempt)
            .await?
            .redeem(&message.attempt, &message.code)
            .await;
        let claims = claims.map_err(|error| refused_by(&attempt, &error))?;
        if claims.refresh_sealed.is_none() {
            attempt.report(
                "the identity provider gives no refresh token, so logins end after 14 minutes"
                    .to_owned(),
            );
        }
        let id = self
            .context
            .secret()
            .person(&claims.issuer, &claims.subject);
        attempt.finish(id, Proof::Provider(claims), None).await
    }

    async fn approve_terminal(
        &self,
        request: Request<v1::ApproveTerminalRequest>,
    ) -> Reply<v1::ApproveTerminalResponse> {
        let (caller, change) = mutate::ask(request)?;
        let (permit, id, login) = Permit::of_login(&caller)?;
        let mut bytes = [0; 8];
        let digits = change.code.trim().replace(['-', ' '], "");
        let rule = "the 16 digits and letters that your terminal shows";
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| status::invalid("code", rule))?;
        // The code is the start of the hash of the terminal's secret; see `log_in_terminal`.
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
        let (attempt, message) = Attempt::begin(&self.context, request);
        let hash = auth::hash(&message.secret);
        // The code that the person approved is the first eight bytes of the secret's hash.
        let code = u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
        let person = self
            .context
            .views
            .now()
            .approvals
            .get(&code)
            .map(|approval| approval.person);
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
        let person = logged_in_person(&state, id)?;
        Ok(Response::new(self.settings(&state, person, login)))
    }

    async fn change_login_settings(
        &self,
        request: Request<v1::ChangeLoginSettingsRequest>,
    ) -> Reply<v1::LoginSettings> {
        let (permit, id, login) = Permit::of_login(&auth::caller(&request)?)?;
        let change = without_secrets(&request)?;
        let (attempt, message) = Attempt::begin(&self.context, request);
        // A dry run counts too, because it shows whether the password and the code are right.
        attempt.count(Some(id))?;
        let stored = logged_in_person(&*self.context.read().await?, id)?.clone();
        let person = attempt
            .require_password(vec![stored.clone()], &stored.email, &message.password)
            .await?;
        let person = person
            .ok_or_else(|| status::invalid("password", "this is not your current password"))?;
        let mut password_sealed = None;
        if !message.new_password.is_empty() {
            password::check_new("new_password", &message.new_password)?;
            password_sealed = Some(attempt.seal(&person.email, message.new_password).await?);
        }
        let wants_totp = message.totp.unwrap_or(person.totp.is_some());
        let seed = wants_totp.then(|| seed(&person, login));
        let secret = self.context.secret();
        let generation = secret.id();
        let new_seed = seed.map(|seed| (seed, generation));
        let code = attempt.check_code(&person, new_seed, &message.code)?;
        let new = NewCredentials {
            login,
            revision: person.revision,
            code,
            password_sealed,
            seed,
            generation,
        };
        let command = Command::ChangePerson(id, ChangePerson::Credentials(new));
        mutate(&self.context, &change, &permit, |_| Ok(command.clone())).await?;
        let state = self.context.views.now();
        let mut settings = self.settings(&state, logged_in_person(&state, id)?, login);
        // Recovery codes are shown only once, when one-time codes are turned on.
        if let (None, Some(seed)) = (person.totp, seed) {
            let generator = Generator::new(&secret, id, seed);
            settings.recovery_codes = (0..RECOVERY_CODES)
                .map(|index| generator.recovery_code(index))
                .collect();
        }
        Ok(Response::new(settings))
    }
}
