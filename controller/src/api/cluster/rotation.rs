//! Replaces the CA and the cluster secret. Every controller stores the new key before the log names
//! it, so an interrupted call leaves only an unused key behind.

mod after_leak;

use std::time::Duration;

use nube_proto::peer::v1::StageKeysRequest;
use nube_proto::v1;
use nube_proto::v1::rotation_service_server::RotationService;
use nube_state::cluster::ca::{self, Fingerprint, Rotation, Stage};
use nube_state::cluster::{secret, version};
use nube_state::{Command, State};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::auth;
use crate::auth::pki::Issuer;
use crate::auth::secret::{Line, SecretFile};
use crate::context::{SharedContext, keys};
use crate::replica::view::View;
use crate::wire::{Reply, status};

/// For this long after a rotation with `--leaked`, a call with the same file counts as a retry.
/// Later, it is refused as a mistake.
const REPEAT_MAX_MS: u64 = 3_600_000;
/// The leader confirms within this time that all controllers have changed their CA.
const CONFIRMATION_MAX: Duration = Duration::from_secs(8);

pub struct Service {
    pub context: SharedContext,
}

fn require_certificate<T>(request: &Request<T>) -> Result<(), Status> {
    let text = "an access key cannot replace the CA or the cluster secret; use an operator \
                certificate, which `cloud-controller certify-operator` issues on a controller's host";
    match auth::caller(request)?.certificate {
        Some(_) => Ok(()),
        None => Err(status::forbidden(text)),
    }
}

fn refuse(text: String) -> Status {
    status::precondition("ROTATION", text)
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, Status> {
    let mut bytes = [0; 32];
    let rule = "the 64 hexadecimal digits that `cloud-controller accept-ca` has printed";
    hex::decode_to_slice(text.trim(), &mut bytes)
        .map_err(|_| status::invalid("accepted_fingerprint", rule))?;
    Ok(bytes.into())
}

/// Returns the next step for a host that still depends on the old CA.
fn host_step(rotation: Rotation, host: &nube_state::Node) -> String {
    let name = &host.facts.name;
    let join_again =
        format!("run `cloudctl node add {name}`, and its line with --again on the host");
    match rotation.stage {
        _ if !rotation.is_after_leak && rotation.has_cut_off(host) => {
            format!("it is cut off; {join_again}")
        }
        Stage::Controllers => "it follows the controllers".to_owned(),
        Stage::Finished => format!("it is cut off; {join_again}"),
        Stage::Hosts if rotation.is_after_leak && host.reachable => join_again,
        Stage::Hosts if rotation.is_after_leak => {
            format!("it does not answer; remove it, or {join_again}")
        }
        Stage::Hosts if host.reachable => {
            "it follows within seconds, or with an agent before 0.5.0 within two days".to_owned()
        }
        Stage::Hosts => "it does not answer, and follows when it is back".to_owned(),
    }
}

/// Refuses the file of an earlier leak, with which the operator would wrongly think that the thief is
/// locked out.
fn check_repeat(state: &State) -> Result<(), Status> {
    let Some(leak) = secret::last_leak(state) else {
        return Ok(());
    };
    if ca::awaits_new_secret(state) || state.time.since_ms(leak.since) > REPEAT_MAX_MS {
        return Err(refuse(format!(
            "this file has been in use since {}, so nothing was replaced or revoked; name a file that \
             does not exist yet",
            nube_billing::rfc3339(leak.since)
        )));
    }
    Ok(())
}

impl Service {
    /// Waits for the controllers to change their CA, because the secret is often rotated right
    /// after the CA.
    async fn await_controllers(&self) {
        let is_changing = || {
            let rotation = ca::unfinished(&self.context.views.now());
            rotation.is_some_and(|rotation| rotation.stage == Stage::Controllers)
        };
        let deadline = tokio::time::Instant::now() + CONFIRMATION_MAX;
        while is_changing() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Reads the state, and refuses while a controller could not take part.
    async fn read_upgraded(&self) -> Result<View, Status> {
        self.context.await_members().await?;
        let state = self.context.read().await?;
        if version::current(&state) < version::V4 {
            let text = "keys can be replaced once every controller runs 0.5.0".to_owned();
            return Err(status::precondition("UPGRADE_PENDING", text));
        }
        Ok(state)
    }

    async fn dependents(&self, state: &State, rotation: Rotation) -> Vec<v1::CaDependent> {
        let dependent = |kind: &str, name: String, next_step: String| v1::CaDependent {
            kind: kind.to_owned(),
            name,
            next_step,
        };
        let mut dependents = Vec::new();
        if rotation.stage == Stage::Controllers {
            let members = keys::member_ids(state);
            for (member, answer) in keys::check(&self.context, &members, rotation.new_ca).await {
                let next_step = match answer {
                    Some(answer) if answer.is_in_use => continue,
                    Some(answer) if answer.has_key => {
                        "it follows within seconds; if not, read its log"
                    }
                    Some(_) => "it has lost the new key; remove it",
                    None => "it does not answer; start or remove it",
                };
                dependents.push(dependent(
                    "controller",
                    member.to_string(),
                    next_step.to_owned(),
                ));
            }
        }
        let hosts = ca::dependent_hosts(state);
        dependents.extend(hosts.map(|host| {
            dependent(
                "host",
                host.facts.name.to_string(),
                host_step(rotation, host),
            )
        }));
        dependents
    }

    /// Refuses unless the operator has brought the CA to each of these controllers.
    async fn check_accepted(&self, members: &[u64], new_ca: Fingerprint) -> Result<(), Status> {
        for (member, answer) in keys::check(&self.context, members, new_ca).await {
            let cause = match answer {
                Some(answer) if answer.has_key => continue,
                Some(_) => {
                    "lacks this CA; copy its file there, and run `cloud-controller accept-ca FILE`"
                }
                None => "does not answer; start it, or remove it with `cloudctl cluster remove`",
            };
            return Err(refuse(format!("controller {member} {cause}")));
        }
        Ok(())
    }

    /// Returns the generation that a draft adds, and the one before it.
    fn read_draft(
        &self,
        draft: &SecretFile,
        is_after_leak: bool,
    ) -> Result<(Line, Option<Line>), Status> {
        let invalid = |rule: &str| {
            status::invalid(
                "draft",
                format!("{rule}; name a file that does not exist yet"),
            )
        };
        if !self.context.keyring.file().is_of_same_cluster(draft) {
            return Err(invalid("the file has another cluster's secret"));
        }
        let (new, earlier) = draft
            .later
            .split_last()
            .ok_or_else(|| invalid("the file has only the first generation of the secret"))?;
        match (new.is_after_leak, is_after_leak) {
            (true, false) => Err(invalid("the file was made with --leaked")),
            (false, true) => Err(invalid("the file was made without --leaked")),
            _ => Ok((*new, earlier.last().copied())),
        }
    }
}

#[tonic::async_trait]
impl RotationService for Service {
    async fn get_ca(&self, request: Request<v1::GetCaRequest>) -> Reply<v1::Ca> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        let authority = self.context.tls.authorities().now();
        let mut answer = v1::Ca {
            certificates: authority.pem_for_clients(),
            fingerprint: authority.current.fingerprint(),
            awaits_secret: ca::awaits_new_secret(&state),
            ..Default::default()
        };
        if let Some(rotation) = ca::last(&state) {
            answer.set_stage(match rotation.stage {
                Stage::Controllers => v1::CaStage::Controllers,
                Stage::Hosts => v1::CaStage::Hosts,
                Stage::Finished => v1::CaStage::Finished,
            });
            answer.after_leak = rotation.is_after_leak;
            if !rotation.is_after_leak && rotation.stage != Stage::Finished {
                answer.finishes_at_ms = rotation.deadline().0;
            }
            if caller.sees_hosts() {
                answer.dependents = self.dependents(&state, rotation).await;
            }
        }
        Ok(Response::new(answer))
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> Reply<v1::RotateCaResponse> {
        require_certificate(&request)?;
        let (permit, change) = mutate::take(request)?;
        let is_after_leak = !change.accepted_fingerprint.is_empty();
        let state = self.read_upgraded().await?;
        let members = keys::member_ids(&state);
        let new_ca = if is_after_leak {
            let new_ca = parse_fingerprint(&change.accepted_fingerprint)?;
            let is_repeated = ca::unfinished(&state)
                .is_some_and(|rotation| rotation.new_ca == new_ca && rotation.is_after_leak);
            if self.context.tls.authorities().now().current.id() == new_ca && !is_repeated {
                let rule = "this is the CA in use, so nothing was replaced; make a new one with `cloud-controller accept-ca --generate FILE`";
                return Err(status::invalid("accepted_fingerprint", rule));
            }
            self.check_accepted(&members, new_ca).await?;
            new_ca
        } else {
            let new = Issuer::generate(&self.context.config.cluster_id);
            let new = new.map_err(|error| status::fault("generating a CA", &error))?;
            // During a rotation, the request is a retry or is refused. Neither needs a key.
            if !change.is_dry_run() && ca::unfinished(&state).is_none() {
                let staged = StageKeysRequest {
                    ca: new.bundle(),
                    ..Default::default()
                };
                keys::stage(&self.context, &members, &staged).await?;
            }
            new.id()
        };
        let begin = |_: &State| {
            // `mutate` answers a retry from its stored outcome, so this is a second rotation.
            if !is_after_leak && ca::unfinished(&state).is_some() {
                return Err(status::from_refusal(&ca::already_begun()));
            }
            Ok(Command::ChangeCa(ca::ChangeCa::Begin {
                new_ca,
                is_after_leak,
                members: members.clone(),
            }))
        };
        mutate(&self.context, &change, &permit, begin).await?;
        Ok(Response::new(v1::RotateCaResponse {}))
    }

    async fn finish_ca_rotation(
        &self,
        request: Request<v1::FinishCaRotationRequest>,
    ) -> Reply<v1::FinishCaRotationResponse> {
        require_certificate(&request)?;
        let signer = auth::identity::of(&request)?.signer;
        let (permit, change) = mutate::take(request)?;
        let finish = |state: &State| {
            if ca::unfinished(state).is_some_and(|rotation| {
                rotation.stage == Stage::Hosts && signer != Some(rotation.new_ca)
            }) {
                let text = "your own certificate is from the old CA; run `cloudctl cluster renew-certificate` first";
                return Err(refuse(text.to_owned()));
            }
            Ok(Command::ChangeCa(ca::ChangeCa::Finish {
                force: change.force,
            }))
        };
        mutate(&self.context, &change, &permit, finish).await?;
        Ok(Response::new(v1::FinishCaRotationResponse {}))
    }

    async fn draft_secret(
        &self,
        request: Request<v1::DraftSecretRequest>,
    ) -> Reply<v1::SecretDraft> {
        require_certificate(&request)?;
        let state = self.read_upgraded().await?;
        let draft = self
            .context
            .keyring
            .draft(&state, request.get_ref().after_leak);
        tracing::info!(
            source = auth::caller(&request)?.source,
            "the cluster secret was read for a draft"
        );
        Ok(Response::new(v1::SecretDraft {
            text: format!("{draft}\n"),
        }))
    }

    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> Reply<v1::RotateSecretResponse> {
        require_certificate(&request)?;
        let (permit, change) = mutate::take(request)?;
        let invalid = |error: anyhow::Error| status::invalid("draft", format!("{error:#}"));
        let draft: SecretFile = change.draft.parse().map_err(invalid)?;
        let (new, previous) = self.read_draft(&draft, change.after_leak)?;
        let previous = previous.map(|line| line.id);
        self.await_controllers().await;
        let state = self.read_upgraded().await?;
        let members = keys::member_ids(&state);
        let was_in_use = secret::current(&state) == Some(new.id);
        if was_in_use && new.is_after_leak {
            check_repeat(&state)?;
        }
        if !was_in_use {
            secret::check_rotation(&state, new.id, previous)
                .map_err(|refusal| status::from_refusal(&refusal))?;
            draft.check(&state).map_err(invalid)?;
            change.end_dry_run()?;
            let staged = StageKeysRequest {
                cluster_secret: draft.to_string(),
                ..Default::default()
            };
            keys::stage(&self.context, &members, &staged).await?;
        }
        let rotate = Command::ChangeSecret(secret::ChangeSecret::Rotate {
            id: new.id,
            is_after_leak: new.is_after_leak,
            previous,
            members,
        });
        let done = mutate(&self.context, &change, &permit, |_| Ok(rotate.clone())).await?;
        let mut generations = done.state.secret_generations.iter();
        let generation = generations.find(|generation| generation.id == new.id);
        let generation = generation.ok_or_else(|| done.unexpected("replacing the secret"))?;
        Ok(Response::new(v1::RotateSecretResponse {
            generation: generation.number,
            since_ms: generation.since.0,
            was_in_use,
            next_steps: if new.is_after_leak {
                after_leak::steps(&done.state)
            } else {
                Vec::new()
            },
        }))
    }
}
