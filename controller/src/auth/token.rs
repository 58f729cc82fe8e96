//! The tokens of logins and links. Each names a record and is signed with the cluster secret, so
//! the state holds no credential. None is valid in a restored cluster, which has another id.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nube_state::invitation::InvitationKey;
use nube_types::{PrincipalId, ProjectId};

use super::secret::Secret;

/// Precedes the token of a login.
pub const LOGIN_PREFIX: &str = "nube1.login.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token {
    Login { person: PrincipalId, login: u64 },
    Reset { person: PrincipalId, link: u64 },
    Invitation(InvitationKey),
}

impl Token {
    pub fn sign(self, secret: &Secret, cluster: &str) -> String {
        let (kind, owner, id) = match self {
            Self::Login { person, login } => (0, person.0, login),
            Self::Reset { person, link } => (1, person.0, link),
            Self::Invitation((Some(project), id)) => (2, project.0, id),
            Self::Invitation((None, id)) => (3, 0, id),
        };
        let body = [&[kind][..], &owner.to_be_bytes(), &id.to_be_bytes()].concat();
        let tag = secret.derive("token", &[&body, cluster.as_bytes()].concat());
        // 37 bytes end in a letter, which no mail reader cuts off a link.
        URL_SAFE_NO_PAD.encode([&body, &tag[..20]].concat())
    }

    /// Parses a token. Returns `None` unless this cluster has signed it.
    pub fn verify(text: &str, secret: &Secret, cluster: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let number = |at: usize| Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let owner = number(1)?;
        let id = number(9)?;
        let token = match bytes[0] {
            0 => Self::Login {
                person: PrincipalId(owner),
                login: id,
            },
            1 => Self::Reset {
                person: PrincipalId(owner),
                link: id,
            },
            kind => Self::Invitation(((kind == 2).then_some(ProjectId(owner)), id)),
        };
        super::is_same(&token.sign(secret, cluster), text).then_some(token)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_token_is_valid_only_unchanged_and_in_its_cluster() {
        let secret = Secret::new([1; 32]);
        for token in [
            Token::Login {
                person: PrincipalId(1),
                login: 2,
            },
            Token::Reset {
                person: PrincipalId(1),
                link: 2,
            },
            Token::Invitation((None, 2)),
            Token::Invitation((Some(ProjectId(0)), 2)),
        ] {
            let text = token.sign(&secret, "one");
            assert_eq!(Token::verify(&text, &secret, "one"), Some(token));
            assert_eq!(Token::verify(&text, &secret, "restored"), None);
            for at in 0..text.len() {
                let other = if &text[at..=at] == "A" { "Q" } else { "A" };
                let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                assert_eq!(Token::verify(&changed, &secret, "one"), None);
            }
        }
    }
}
