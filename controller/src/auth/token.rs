//! The tokens of logins and links. Each names a record and is signed with the cluster secret, so
//! the state holds no credential. None is valid in a restored cluster, which has another id.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nube_state::identity::invitation::InvitationKey;
use nube_types::{PrincipalId, ProjectId};

use super::secret::Secret;

/// Precedes the token of a login.
pub const LOGIN_PREFIX: &str = "nube1.login.";
// A token is one byte for its kind, the owner and the ID as big-endian numbers, and a tag.
const KIND_LOGIN: u8 = 0;
const KIND_RESET: u8 = 1;
const KIND_PROJECT_INVITATION: u8 = 2;
const KIND_CLUSTER_INVITATION: u8 = 3;
const OWNER_OFFSET: usize = 1;
const ID_OFFSET: usize = OWNER_OFFSET + size_of::<u64>();
/// With this length a token has 37 bytes, whose Base64 ends in a letter. Mail readers would cut
/// other characters off a link.
const TAG_BYTES: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token {
    Login { person: PrincipalId, login: u64 },
    Reset { person: PrincipalId, link: u64 },
    Invitation(InvitationKey),
}

impl Token {
    pub fn sign(self, secret: &Secret, cluster: &str) -> String {
        let (kind, owner, id) = match self {
            Self::Login { person, login } => (KIND_LOGIN, person.0, login),
            Self::Reset { person, link } => (KIND_RESET, person.0, link),
            Self::Invitation((Some(project), id)) => (KIND_PROJECT_INVITATION, project.0, id),
            Self::Invitation((None, id)) => (KIND_CLUSTER_INVITATION, 0, id),
        };
        let body = [&[kind][..], &owner.to_be_bytes(), &id.to_be_bytes()].concat();
        let tag = secret.derive("token", &[&body, cluster.as_bytes()].concat());
        URL_SAFE_NO_PAD.encode([&body, &tag[..TAG_BYTES]].concat())
    }

    /// Parses a token. Returns `None` unless this cluster has signed it.
    pub fn verify(text: &str, secret: &Secret, cluster: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let number = |at: usize| Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let owner = number(OWNER_OFFSET)?;
        let id = number(ID_OFFSET)?;
        let token = match bytes[0] {
            KIND_LOGIN => Self::Login {
                person: PrincipalId(owner),
                login: id,
            },
            KIND_RESET => Self::Reset {
                person: PrincipalId(owner),
                link: id,
            },
            KIND_PROJECT_INVITATION => Self::Invitation((Some(ProjectId(owner)), id)),
            _ => Self::Invitation((None, id)),
        };
        // Signing again checks the tag, and also rejects an unknown kind or trailing bytes.
        let mut signers = secret.for_tokens();
        signers
            .any(|signer| super::is_same(&token.sign(&signer, cluster), text))
            .then_some(token)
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
