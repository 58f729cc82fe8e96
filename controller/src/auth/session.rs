//! Session tokens, which act as an access key until they expire or are ended. A token is sealed
//! with the cluster secret, so every controller can open it and none has to store it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nube_state::AccessKey;
use nube_state::identity::session::Session;
use nube_types::{AccessKeyId, TimestampMs};

use super::Credentials;
use super::secret::Secret;
use super::token::{LOGIN_PREFIX, Token};

const PREFIX: &str = "nube1.session.";

/// The token, in characters that are valid in a cookie. It is bound to the cluster's id, because a
/// restored cluster has the same secret and lacks the logouts since its backup.
pub fn token(secret: &Secret, cluster: &str, key: &AccessKey, session: Session) -> String {
    let numbers = [key.id.0, session.id, session.issued, session.expires_at.0];
    let clear = [
        &key.secret_hash,
        numbers.map(u64::to_be_bytes).as_flattened(),
    ]
    .concat();
    let sealed = secret.seal_session(cluster, &clear);
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed))
}

/// Reads `Bearer TOKEN`. `None` unless this cluster has issued the token.
pub fn from_header(secret: &Secret, cluster: &str, value: &str) -> Option<Credentials> {
    let text = value.strip_prefix("Bearer ")?.trim();
    if let Some(Token::Login { person, login }) = text
        .strip_prefix(LOGIN_PREFIX)
        .and_then(|token| Token::verify(token, secret, cluster))
    {
        return Some(Credentials::Login(person, login));
    }
    let text = text.strip_prefix(PREFIX)?;
    let clear = secret.open_session(cluster, &URL_SAFE_NO_PAD.decode(text).ok()?)?;
    // The layout is that of `token`: the hash of the key's secret, then four big-endian numbers.
    let (secret_hash, numbers) = clear.split_first_chunk()?;
    let (&[key, id, issued, expires_at], []) = numbers.as_chunks::<8>() else {
        return None;
    };
    let [key, id, issued, expires_at] = [key, id, issued, expires_at].map(u64::from_be_bytes);
    let session = Session {
        id,
        issued,
        expires_at: TimestampMs(expires_at),
    };
    Some(Credentials::Session(
        AccessKeyId(key),
        *secret_hash,
        session,
    ))
}
