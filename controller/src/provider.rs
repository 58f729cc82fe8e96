//! The client of the OpenID Connect provider: the code flow with PKCE, and refreshes.

mod id_token;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nube_state::identity::person::Identity;
use nube_state::identity::person::login::Claims;
use nube_state::site::site;
use reqwest::{RequestBuilder, Url};
use serde_json::Value;

use crate::auth::secret::Secret;
use crate::context::Context;
use crate::outbound;
use crate::wire::convert;

const TIMEOUT: Duration = Duration::from_secs(5);
/// These scopes are requested only if the provider lists them, because some refuse others.
const SCOPES: [&str; 4] = ["email", "profile", "groups", "offline_access"];
/// The limit of OpenID Connect on the `sub` claim.
const SUBJECT_BYTES_MAX: usize = 255;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The provider has failed, which says nothing about the person.
    #[error("the identity provider cannot be used: {0}")]
    Unusable(String),
    #[error("{0}")]
    Refused(String),
}

pub struct Provider {
    secret: Secret,
    settings: site::Provider,
    redirect_uri: String,
    client: reqwest::Client,
    metadata: Value,
}

/// Sends a request and returns its JSON object. Only a rejected grant or token is a refusal.
async fn json(request: RequestBuilder) -> Result<Value, Error> {
    let sent = request
        .header("accept", "application/json")
        .timeout(TIMEOUT)
        .send()
        .await;
    let response = sent.map_err(outbound::cause).map_err(Error::Unusable)?;
    let status = response.status();
    let path = response.url().path().to_owned();
    let body = outbound::body(response).await.map_err(Error::Unusable)?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    match body["error"].as_str() {
        None if status.is_success() && body.is_object() => Ok(body),
        Some("invalid_grant" | "invalid_token") => Err(Error::Refused(
            "the identity provider no longer accepts this login".to_owned(),
        )),
        error => Err(Error::Unusable(format!(
            "{path} answers {status} {:.80}",
            error.unwrap_or("without JSON")
        ))),
    }
}

/// Returns whether a JSON value is `item`, or an array that contains it.
fn has(list: &Value, item: &str) -> bool {
    list == item
        || list
            .as_array()
            .is_some_and(|elements| elements.iter().any(|element| element == item))
}

/// The parameters with which this provider issues a refresh token.
fn offline_parameters(metadata: &Value) -> Vec<(&'static str, &'static str)> {
    let mut parameters = Vec::new();
    // The standard requires the prompt. Entra ID, whose metadata has this key, does not, and would
    // ask every user for an admin's approval.
    if metadata["cloud_instance_name"].is_null() {
        parameters.push(("prompt", "consent"));
    }
    // Google has this parameter in place of the scope. Other providers ignore it.
    if !has(&metadata["scopes_supported"], "offline_access") {
        parameters.push(("access_type", "offline"));
    }
    parameters
}

fn encoded(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

impl Provider {
    /// Fetches the metadata of the site's provider, and checks that it names the configured issuer.
    pub async fn discover(context: &Context) -> Result<Self, Error> {
        let state = context.views.now();
        let settings = site::current(&state)
            .provider
            .clone()
            .ok_or_else(|| Error::Unusable("none is set".to_owned()))?;
        let url = format!(
            "{}/.well-known/openid-configuration",
            settings.issuer.trim_end_matches('/')
        );
        let url = outbound::parse_url(&url).map_err(Error::Unusable)?;
        let client = outbound::client(&url, None)
            .await
            .map_err(Error::Unusable)?;
        let metadata = json(client.get(url)).await?;
        // People differ in whether they type the last slash.
        let named_issuer = metadata["issuer"]
            .as_str()
            .map(|issuer| issuer.trim_end_matches('/'));
        if named_issuer != Some(&settings.issuer) {
            return Err(Error::Unusable(format!(
                "it names the issuer {:.200}",
                metadata["issuer"].to_string()
            )));
        }
        Ok(Self {
            secret: context.secret(),
            settings,
            redirect_uri: convert::site::redirect_uri(&state),
            client,
            metadata,
        })
    }

    fn endpoint(&self, name: &str) -> Result<Url, Error> {
        let url = self.metadata[name]
            .as_str()
            .and_then(|text| outbound::parse_url(text).ok());
        url.filter(outbound::is_private)
            .ok_or_else(|| Error::Unusable(format!("its `{name}` is not an https URL")))
    }

    /// The state, the nonce and the PKCE verifier are all derived from `attempt`.
    pub fn authorization_url(&self, attempt: &str) -> Result<Url, Error> {
        let supported = SCOPES
            .into_iter()
            .filter(|scope| has(&self.metadata["scopes_supported"], scope));
        let scope = supported.fold("openid".to_owned(), |scopes, scope| {
            format!("{scopes} {scope}")
        });
        let challenge =
            URL_SAFE_NO_PAD.encode(crate::auth::hash(&self.secret.digest("pkce", attempt)));
        let mut url = self.endpoint("authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &self.redirect_uri),
            ("scope", &scope),
            ("state", &self.secret.digest("state", attempt)),
            ("nonce", &self.secret.digest("nonce", attempt)),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        url.query_pairs_mut()
            .extend_pairs(offline_parameters(&self.metadata));
        Ok(url)
    }

    /// Exchanges an authorization code for the person's verified claims.
    pub async fn redeem(&self, attempt: &str, code: &str) -> Result<Claims, Error> {
        let verifier = self.secret.digest("pkce", attempt);
        let tokens = self
            .tokens(&[
                ("grant_type", "authorization_code"),
                ("code", code),
                ("redirect_uri", &self.redirect_uri),
                ("code_verifier", &verifier),
            ])
            .await?;
        let claims = self
            .verified(&tokens, Some(&self.secret.digest("nonce", attempt)))
            .await?;
        self.complete(&tokens, claims).await
    }

    /// Fetches current claims. `identity` gets the new refresh token, even if a later step fails.
    pub async fn refresh(&self, identity: &mut Identity) -> Result<Claims, Error> {
        let token = self
            .secret
            .open_text(
                identity
                    .refresh_sealed
                    .as_ref()
                    .map_or(&[], |sealed| sealed),
            )
            .map_err(Error::Unusable)?;
        let tokens = self
            .tokens(&[("grant_type", "refresh_token"), ("refresh_token", &token)])
            .await?;
        if let Some(new) = tokens["refresh_token"].as_str().filter(|new| *new != token) {
            identity.refresh_sealed = Some(self.secret.seal_text(new));
        }
        let claims = match tokens["id_token"].is_null() {
            true => serde_json::json!({ "sub": identity.subject }),
            false => self.verified(&tokens, None).await?,
        };
        let mut claims = self.complete(&tokens, claims).await?;
        if claims.subject != identity.subject {
            return Err(Error::Refused(
                "the refreshed token is for another subject".to_owned(),
            ));
        }
        claims.refresh_sealed = claims.refresh_sealed.or(identity.refresh_sealed.clone());
        Ok(claims)
    }

    /// Calls the token endpoint with this grant, authenticated as the provider expects.
    async fn tokens(&self, grant: &[(&str, &str)]) -> Result<Value, Error> {
        let id = self.settings.client_id.as_str();
        let secret = self
            .secret
            .open_text(&self.settings.secret_sealed)
            .map_err(Error::Unusable)?;
        let mut request = self.client.post(self.endpoint("token_endpoint")?);
        let mut form = grant.to_vec();
        let methods = &self.metadata["token_endpoint_auth_methods_supported"];
        if secret.is_empty() {
            form.push(("client_id", id));
        } else if methods.is_null() || has(methods, "client_secret_basic") {
            let escaped =
                |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            request = request.basic_auth(escaped(id), Some(escaped(&secret)));
        } else {
            form.extend([("client_id", id), ("client_secret", &secret)]);
        }
        json(
            request
                .header("content-type", "application/x-www-form-urlencoded")
                .body(encoded(&form)),
        )
        .await
    }

    /// Returns the claims of the response's ID token, verified with the provider's current keys.
    async fn verified(&self, tokens: &Value, nonce: Option<&str>) -> Result<Value, Error> {
        let keys = json(self.client.get(self.endpoint("jwks_uri")?)).await?;
        let expected = id_token::Expected {
            issuer: &self.metadata["issuer"],
            audience: &self.settings.client_id,
            nonce,
            now_s: crate::time::wall().seconds(),
        };
        let verified = id_token::verify(
            tokens["id_token"].as_str().unwrap_or_default(),
            &keys,
            &expected,
        );
        verified.map_err(|reason| Error::Refused(format!("the ID token {reason}")))
    }

    /// Adds what only the UserInfo endpoint has, and maps the groups.
    async fn complete(&self, tokens: &Value, claims: Value) -> Result<Claims, Error> {
        let mut user_info = Value::Null;
        if !self.metadata["userinfo_endpoint"].is_null() {
            let token = tokens["access_token"].as_str().unwrap_or_default();
            user_info = json(
                self.client
                    .get(self.endpoint("userinfo_endpoint")?)
                    .bearer_auth(token),
            )
            .await?;
        }
        let subject = claims["sub"].as_str().filter(|subject| {
            (1..=SUBJECT_BYTES_MAX).contains(&subject.len())
                && (user_info.is_null() || user_info["sub"] == *subject)
        });
        let subject = subject
            .ok_or_else(|| Error::Refused("the provider names no single subject".to_owned()))?;
        // A claim comes from the ID token if that has it, and otherwise from UserInfo.
        let source_of = |name: &str| {
            if claims[name].is_null() {
                &user_info
            } else {
                &claims
            }
        };
        let groups = &source_of(&self.settings.groups_claim)[&self.settings.groups_claim];
        let roles = self
            .settings
            .roles
            .iter()
            .filter(|(group, _)| has(groups, group));
        Ok(Claims {
            issuer: self.settings.issuer.clone(),
            subject: subject.to_owned(),
            email: id_token::email(&claims, &user_info),
            roles: roles.map(|(_, binding)| *binding).collect(),
            refresh_sealed: tokens["refresh_token"]
                .as_str()
                .map(|token| self.secret.seal_text(token)),
        })
    }
}

#[cfg(test)]
mod test {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_provider_is_asked_for_a_refresh_token_in_its_own_way() {
        let standard = json!({ "scopes_supported": ["openid", "offline_access"] });
        assert_eq!(offline_parameters(&standard), [("prompt", "consent")]);
        let google = json!({ "scopes_supported": ["openid", "email", "profile"] });
        assert_eq!(
            offline_parameters(&google),
            [("prompt", "consent"), ("access_type", "offline")]
        );
        let mut entra = standard;
        entra["cloud_instance_name"] = json!("microsoftonline.com");
        assert_eq!(offline_parameters(&entra), []);
    }
}
