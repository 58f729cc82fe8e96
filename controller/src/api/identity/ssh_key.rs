//! The SSH key service. Keys are parsed with the `ssh-key` crate and stored in canonical form.

use ::ssh_key::public::KeyData;
use ::ssh_key::{HashAlg, PublicKey};
use nube_proto::v1::ssh_key_service_server::SshKeyService;
use nube_proto::v1::{
    DeleteSshKeyRequest, DeleteSshKeyResponse, GenerateSshKeyRequest, GenerateSshKeyResponse,
    GetSshKeyRequest, ImportSshKeyRequest, ListSshKeysRequest, ListSshKeysResponse,
    RevokeSshKeyRequest, RevokeSshKeyResponse, SshKey,
};
use nube_state::cluster::version;
use nube_state::command::{ImportSshKey, RevokeSshKey};
use nube_state::compute::scaling_group;
use nube_state::identity::child;
use nube_state::identity::ssh_key;
use nube_state::{Command, Instance, Kind, Outcome, ScalingGroup, State, label};
use nube_types::limits::{SSH_KEY_COMMENT_BYTES_MAX, SSH_PUBLIC_KEY_BYTES_MAX, SSH_RSA_BITS_MIN};
use nube_types::ssh::marker;
use nube_types::{Name, ProjectId, SshKeyId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::auth::Caller;
use crate::auth::secret;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

const FIELD: &str = "public_key";

/// Parses and validates one public key, as an OpenSSH line or in any form that a file may have.
pub fn parse(text: &str) -> Result<PublicKey, Status> {
    let invalid = |rule: String| status::invalid(FIELD, rule);
    if text.len() > SSH_PUBLIC_KEY_BYTES_MAX {
        return Err(invalid(format!("at most {SSH_PUBLIC_KEY_BYTES_MAX} bytes")));
    }
    if text.contains("PRIVATE KEY") || text.contains("PuTTY-User-Key-File") {
        return Err(invalid(
            "this is a private key: keep it, and send the .pub file".to_owned(),
        ));
    }
    let line = text.trim();
    if line.contains('\n') {
        return match nube_tls::ssh_key::read(line.as_bytes()).as_deref() {
            Ok([converted]) => parse(converted),
            _ => Err(invalid(
                "one key: as one line, or in RFC 4716 or PEM form".to_owned(),
            )),
        };
    }
    if line.chars().any(char::is_control) {
        return Err(invalid("one line without control characters".to_owned()));
    }
    let first = line.split(' ').next().unwrap_or_default();
    let algorithms = ["ssh-", "ecdsa-sha2-", "sk-ssh-", "sk-ecdsa-"];
    if !algorithms.iter().any(|prefix| first.starts_with(prefix)) {
        let rule = "starts with the algorithm, as `ssh-ed25519 AAAA…`; options are not allowed";
        return Err(invalid(rule.to_owned()));
    }
    let key = PublicKey::from_openssh(line)
        .map_err(|error| invalid(format!("not an OpenSSH public key: {error}")))?;
    check_strength(&key)?;
    if key.comment().len() > SSH_KEY_COMMENT_BYTES_MAX {
        return Err(invalid(format!(
            "a comment of at most {SSH_KEY_COMMENT_BYTES_MAX} bytes"
        )));
    }
    Ok(key)
}

fn check_strength(key: &PublicKey) -> Result<(), Status> {
    match key.key_data() {
        KeyData::Ed25519(_)
        | KeyData::Ecdsa(_)
        | KeyData::SkEd25519(_)
        | KeyData::SkEcdsaSha2NistP256(_) => Ok(()),
        KeyData::Rsa(rsa) => {
            let modulus = rsa.n.as_positive_bytes().unwrap_or_default();
            let leading_zero_bits = modulus.first().map_or(0, |byte| byte.leading_zeros());
            let bits = u32::try_from(modulus.len() * 8).unwrap_or(u32::MAX) - leading_zero_bits;
            if bits < SSH_RSA_BITS_MIN {
                let rule = format!("RSA keys of at least {SSH_RSA_BITS_MIN} bits; this has {bits}");
                return Err(status::invalid(FIELD, rule));
            }
            Ok(())
        }
        _ => Err(status::invalid(
            FIELD,
            "ed25519, ecdsa, rsa (2048 bits or more), or their sk- forms",
        )),
    }
}

fn import(
    state: &State,
    caller: &Caller,
    id: SshKeyId,
    name: &Name,
    key: &PublicKey,
    allow_duplicate: bool,
) -> Result<Command, Status> {
    let public_key = key.to_openssh();
    let is_tracked =
        version::current(state) >= version::V4 && child::parent_of(state, caller.project).is_some();
    Ok(Command::ImportSshKey(ImportSshKey {
        project: caller.project,
        added_by: caller.principal.filter(|_| is_tracked),
        id,
        name: name.clone(),
        public_key: public_key.map_err(|error| status::fault("encoding a key", &error))?,
        fingerprint: key.fingerprint(HashAlg::Sha256).to_string(),
        algorithm: key.algorithm().to_string(),
        allow_duplicate,
    }))
}

fn registered_id(done: &Done) -> Result<SshKeyId, Status> {
    match done.outcome {
        Outcome::SshKey(id) => Ok(id),
        _ => Err(done.unexpected("registering a key")),
    }
}

/// A registered key by name, id or fingerprint.
pub fn registered<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Option<&'a nube_state::SshKey> {
    let id = reference.parse::<SshKeyId>().ok();
    ssh_key::of_project(state, project).find(|key| {
        Some(key.id) == id || key.name.as_str() == reference || key.fingerprint == reference
    })
}

/// An instance's key by id or fingerprint, with its OpenSSH line. It may have been deleted.
pub fn of_instance<'a>(instance: &'a Instance, reference: &str) -> Option<(SshKeyId, &'a str)> {
    let wanted = reference.parse::<SshKeyId>().ok();
    let keys = instance.ssh_keys.iter().zip(&instance.authorized_keys);
    let mut keys = keys.map(|(id, line)| (*id, line.as_str()));
    keys.find(|(id, line)| {
        let matches_fingerprint =
            || reference.starts_with("SHA256:") && convert::fingerprint(line) == reference;
        Some(*id) == wanted || matches_fingerprint()
    })
}

/// Builds the revocation of a key that is registered, or that only an instance still has.
fn revoke(state: &State, project: ProjectId, reference: &str) -> Result<Command, Status> {
    if reference.is_empty() {
        return Err(status::invalid(
            "ssh_key",
            "required: a name, an id or a fingerprint",
        ));
    }
    let key = registered(state, project, reference).map(|key| (key.id, key.public_key.as_str()));
    let mut instances = state.instances_of(project, None);
    let key = key.or_else(|| instances.find_map(|instance| of_instance(instance, reference)));
    let (id, line) = key.ok_or_else(|| status::not_found(Kind::SshKey, reference))?;
    Ok(Command::RevokeSshKey(RevokeSshKey {
        project,
        id,
        public_key: line.to_owned(),
        fingerprint: convert::fingerprint(line),
    }))
}

/// A warning for each scaling group that has lost all of its keys.
fn groups_without_keys(state: &State, project: ProjectId) -> Vec<String> {
    let has_lost_all = |group: &&ScalingGroup| {
        let keys = &group.template.ssh_keys;
        !keys.is_empty() && keys.iter().all(|id| state.ssh_keys.get(id).is_none())
    };
    let warning = |group: &ScalingGroup| {
        let name = &group.name;
        format!(
            "new members of scaling group `{name}` get no SSH key; \
             `cloudctl scaling-group update {name} --ssh-key KEY` gives them one"
        )
    };
    scaling_group::of_project(state, project)
        .filter(has_lost_all)
        .map(warning)
        .collect()
}

#[tonic::async_trait]
impl SshKeyService for Service {
    async fn import_ssh_key(&self, request: Request<ImportSshKeyRequest>) -> Reply<SshKey> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let key = parse(&change.public_key)?;
        let import = |state: &State| {
            import(
                state,
                &permit,
                SshKeyId(rand::random()),
                &name,
                &key,
                change.allow_duplicate,
            )
        };
        let done = mutate(&self.context, &change, &permit, import).await?;
        done.show(registered_id(&done)?, convert::ssh_key)
    }

    async fn generate_ssh_key(
        &self,
        request: Request<GenerateSshKeyRequest>,
    ) -> Reply<GenerateSshKeyResponse> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let pair = |secret: &secret::Secret, id| {
            let mut pair = secret.generated_ssh_key(&permit, id, change.id());
            pair.set_comment(name.as_str());
            pair
        };
        let generate = |state: &State| {
            let id = SshKeyId(rand::random());
            import(
                state,
                &permit,
                id,
                &name,
                pair(&self.context.secret(), id).public_key(),
                false,
            )
        };
        let done = mutate(&self.context, &change, &permit, generate).await?;
        // On a retry, this is the id that the first attempt registered.
        let id = registered_id(&done)?;
        let key = done.show(id, convert::ssh_key)?.into_inner();
        // The secret may have been replaced since the first attempt.
        let secret = self.context.secret();
        let mut pairs = secret.all().map(|generation| pair(&generation, id));
        let pair = pairs.find(|pair| marker(&secret::public_text(pair)) == marker(&key.public_key));
        let pair = pair.ok_or_else(|| done.unexpected("deriving a key"))?;
        Ok(Response::new(GenerateSshKeyResponse {
            ssh_key: Some(key),
            private_key: secret::private_text(&pair),
        }))
    }

    async fn get_ssh_key(&self, request: Request<GetSshKeyRequest>) -> Reply<SshKey> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let key = resolve::ssh_key(&state, caller.project, &message.ssh_key)?;
        Ok(Response::new(convert::ssh_key(&state, key)))
    }

    async fn list_ssh_keys(
        &self,
        request: Request<ListSshKeysRequest>,
    ) -> Reply<ListSshKeysResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let keys = ssh_key::of_project(&state, caller.project);
        let keys =
            keys.filter(|key| label::selects(&state, Kind::SshKey, key.id.0, &message.labels));
        let show = |key: &_| convert::ssh_key(&state, key);
        page::list(&message, &state, keys, |key| key.id, show)
    }

    async fn revoke_ssh_key(
        &self,
        request: Request<RevokeSshKeyRequest>,
    ) -> Reply<RevokeSshKeyResponse> {
        let (permit, change) = mutate::take(request)?;
        // On a stale view the name could still refer to an earlier key.
        self.context.read().await?;
        let revoke = |state: &State| revoke(state, permit.project, &change.ssh_key);
        mutate(&self.context, &change, &permit, revoke).await?;
        let warnings = groups_without_keys(&self.context.views.now(), permit.project);
        Ok(Response::new(RevokeSshKeyResponse { warnings }))
    }

    async fn delete_ssh_key(
        &self,
        request: Request<DeleteSshKeyRequest>,
    ) -> Reply<DeleteSshKeyResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = resolve::ssh_key(state, permit.project, &change.ssh_key)?.id;
            Ok(Command::DeleteSshKey(permit.project, id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        let warnings = groups_without_keys(&self.context.views.now(), permit.project);
        Ok(Response::new(DeleteSshKeyResponse { warnings }))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const ED25519: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ me@host";

    const OTHER: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHvLkBSaksvLzndE1e/6Hj7AzKK/VC2p2gE5EhUsQGX0";

    #[test]
    fn good_keys_are_taken_with_or_without_a_final_newline() {
        assert!(parse(ED25519).is_ok());
        assert!(parse(&format!("{ED25519}\n")).is_ok());
    }

    #[test]
    fn options_lines_private_keys_and_noise_are_refused() {
        let bad = [
            String::new(),
            format!("command=\"/bin/sh\" {ED25519}"),
            format!("no-pty,from=\"*\" {ED25519}"),
            format!("{ED25519}\n{OTHER}"),
            format!("{ED25519}\rssh-ed25519"),
            "ssh-ed25519 AAAA".to_owned(),
            "-----BEGIN OPENSSH PRIVATE KEY-----".to_owned(),
            "ssh-dss AAAAB3NzaC1kc3MAAACBAA==".to_owned(),
            "x".repeat(1024 * 1024),
        ];
        for text in bad {
            let shown: String = text.chars().take(50).collect();
            let error = parse(&text).expect_err(&shown);
            assert!(
                error.message().starts_with("public_key: "),
                "{shown}: {error}"
            );
        }
    }

    /// An OpenSSH line from its wire parts (RFC 4253, section 6.6).
    fn line(parts: &[&[u8]]) -> String {
        use base64::Engine;
        let mut blob = Vec::new();
        for part in parts {
            blob.extend_from_slice(&u32::try_from(part.len()).expect("short").to_be_bytes());
            blob.extend_from_slice(part);
        }
        let name = String::from_utf8_lossy(parts[0]);
        let text = base64::engine::general_purpose::STANDARD.encode(blob);
        format!("{name} {text} test")
    }

    #[test]
    fn security_keys_are_taken() {
        let key = line(&[b"sk-ssh-ed25519@openssh.com", &[7; 32], b"ssh:"]);
        let parsed = parse(&key).expect("a FIDO ed25519 key");
        assert_eq!(parsed.algorithm().to_string(), "sk-ssh-ed25519@openssh.com");
    }

    #[test]
    fn short_rsa_keys_are_refused_with_their_size() {
        // A 1024-bit modulus, as an attacker or an old device would send it.
        let modulus = [vec![0, 0x80], vec![1; 127]].concat();
        let error = parse(&line(&[b"ssh-rsa", &[1, 0, 1], &modulus])).expect_err("too short");
        assert!(error.message().contains("1024"), "{error}");
    }

    #[test]
    fn a_key_is_taken_as_putty_saves_it_and_as_mail_wraps_it() {
        let key = PublicKey::from(KeyData::Ed25519(::ssh_key::public::Ed25519PublicKey(
            [7; 32],
        )));
        let line = key.to_openssh().expect("a line");
        let (kind, data) = line.split_once(' ').expect("two words");
        let (head, tail) = data.split_at(40);
        for text in [
            format!(
                "---- BEGIN SSH2 PUBLIC KEY ----\r\nComment: \"bo\"\r\n{head}\r\n{tail}\r\n---- END SSH2 PUBLIC KEY ----\r\n"
            ),
            format!("{kind} {head}\n{tail} bo\n"),
            format!(" {kind}\r\n{head}\r\n{tail} bo"),
        ] {
            let parsed = parse(&text).expect(&text);
            assert_eq!(
                (parsed.key_data(), parsed.comment()),
                (key.key_data(), "bo")
            );
        }
        let refused = parse(&format!("{line}\ncommand=\"true\" {line}")).expect_err("options");
        assert!(refused.message().contains("one key: "), "{refused}");
        let refused = parse(&format!("{kind} {head}\n")).expect_err("cut");
        assert!(
            refused.message().contains("not an OpenSSH public key"),
            "{refused}"
        );
    }
}
