//! Verifies an ID token, as section 3.1.3.7 of OpenID Connect Core requires. The libraries for this
//! bring a second cryptography backend.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// The provider's clock may be behind by this much.
const SKEW_S: u64 = 60;
/// The first byte of an elliptic curve point that has both coordinates (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

pub struct Expected<'a> {
    pub issuer: &'a Value,
    pub audience: &'a str,
    /// `None` after a refresh.
    pub nonce: Option<&'a str>,
    pub now_s: u64,
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Returns the claims, if one of the provider's keys has signed them.
fn signed(token: &str, keys: &Value) -> Option<Value> {
    let (message, encoded_signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let header: Value = serde_json::from_slice(&decoded(header)?).ok()?;
    let tag = decoded(encoded_signature)?;
    let verify_with = |key: &Value| {
        let component = |name: &str| decoded(key[name].as_str()?);
        match header["alg"].as_str()? {
            "RS256" => {
                let mut key = RsaPublicKeyComponents {
                    n: component("n")?,
                    e: component("e")?,
                };
                // Some providers encode a sign byte.
                key.n.drain(..usize::from(key.n.first() == Some(&0)));
                key.verify(
                    &signature::RSA_PKCS1_2048_8192_SHA256,
                    message.as_bytes(),
                    &tag,
                )
                .ok()
            }
            "ES256" => {
                let point = [vec![UNCOMPRESSED_POINT], component("x")?, component("y")?].concat();
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point)
                    .verify(message.as_bytes(), &tag)
                    .ok()
            }
            _ => None,
        }
    };
    keys["keys"].as_array()?.iter().find_map(verify_with)?;
    serde_json::from_slice(&decoded(claims)?).ok()
}

/// Returns the claims. The error continues "the ID token".
pub fn verify(token: &str, keys: &Value, expected: &Expected<'_>) -> Result<Value, &'static str> {
    let claims = signed(token, keys).ok_or("has no RS256 or ES256 signature of the provider")?;
    let needs_authorized_party = claims["aud"]
        .as_array()
        .is_some_and(|audiences| audiences.len() > 1)
        || !claims["azp"].is_null();
    let is_for_audience = super::has(&claims["aud"], expected.audience)
        && (!needs_authorized_party || claims["azp"] == expected.audience);
    if claims["iss"] != *expected.issuer {
        Err("is from another issuer")
    } else if !is_for_audience {
        Err("is for another audience")
    } else if expected.nonce.is_some_and(|nonce| claims["nonce"] != nonce) {
        Err("has another nonce")
    } else if claims["exp"]
        .as_u64()
        .is_none_or(|expiry_s| expiry_s.saturating_add(SKEW_S) < expected.now_s)
    {
        Err("has expired")
    } else {
        Ok(claims)
    }
}

/// The address that mail may be sent to; empty unless the provider says that it is verified. Okta
/// says so only in the UserInfo answer, and authentik never does by default.
pub fn email(token: &Value, user_info: &Value) -> String {
    let verified = |claims: &Value| {
        let flag = &claims["email_verified"];
        let address = claims["email"]
            .as_str()
            .filter(|_| *flag == true || flag == "true")?;
        nube_types::email::parse(address).ok()
    };
    verified(token)
        .or_else(|| verified(user_info))
        .unwrap_or_default()
}

#[cfg(test)]
mod test {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn key() -> EcdsaKeyPair {
        let random = SystemRandom::new();
        let der = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("a key");
        EcdsaKeyPair::from_pkcs8(&ES256, der.as_ref(), &random).expect("a key")
    }

    fn token(key: &EcdsaKeyPair, algorithm: &str, (name, value): (&str, Value)) -> String {
        let mut claims = json!({"iss": "https://id", "aud": "nube", "nonce": "n", "exp": 1000});
        claims[name] = value;
        let message = [json!({ "alg": algorithm }), claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let tag = key
            .sign(&SystemRandom::new(), message.as_bytes())
            .expect("a signature");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(tag))
    }

    #[test]
    fn only_the_providers_token_for_this_client_and_attempt_passes() {
        let (own, issuer) = (key(), json!("https://id"));
        let [x, y] =
            [1..33, 33..65].map(|at| URL_SAFE_NO_PAD.encode(&own.public_key().as_ref()[at]));
        let expected = Expected {
            issuer: &issuer,
            audience: "nube",
            nonce: Some("n"),
            now_s: 900,
        };
        let check =
            |token: String| verify(&token, &json!({"keys": [{"x": x, "y": y}]}), &expected).err();
        assert_eq!(check(token(&own, "ES256", ("aud", json!(["nube"])))), None);
        for (name, value, why) in [
            ("iss", json!("https://other"), "is from another issuer"),
            ("aud", json!("other"), "is for another audience"),
            ("aud", json!(["nube", "other"]), "is for another audience"),
            ("azp", json!("other"), "is for another audience"),
            ("nonce", json!("m"), "has another nonce"),
            ("nonce", Value::Null, "has another nonce"),
            ("exp", json!(800), "has expired"),
        ] {
            assert_eq!(check(token(&own, "ES256", (name, value))), Some(why));
        }
        for (key, algorithm) in [(&key(), "ES256"), (&own, "none"), (&own, "HS256")] {
            assert!(
                check(token(key, algorithm, ("sub", json!("a"))))
                    .is_some_and(|error| error.contains("signature"))
            );
        }
    }

    #[test]
    fn an_address_counts_only_if_it_is_verified() {
        let with = |is_verified| json!({"email": "A@b.example", "email_verified": is_verified});
        assert_eq!(email(&with(json!(true)), &Value::Null), "a@b.example");
        assert_eq!(email(&with(Value::Null), &with(json!(true))), "a@b.example");
        assert_eq!(email(&with(Value::Null), &Value::Null), "");
        assert_eq!(email(&with(json!(false)), &with(json!(false))), "");
        assert_eq!(
            email(&with(Value::Null), &json!({"email_verified": true})),
            ""
        );
    }
}
