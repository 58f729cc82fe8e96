//! The load of a round: clients that concurrently read and write registers, create and delete SSH
//! keys, and launch and delete instances.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nube_harness::lab::ZONE_SIMULATED;
use nube_history::Observation;
use nube_history::model::{register, set};
use nube_proto::v1;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::node_service_client::NodeServiceClient;
use nube_proto::v1::ssh_key_service_client::SshKeyServiceClient;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tonic::Code;
use uuid::Uuid;

use super::client::Controllers;
use super::history::{KeyList, Recorder};

/// Enough for calls to overlap, and few enough for the linearizability check.
const REGISTER_CLIENTS: u64 = 6;
const REGISTERS: u32 = 3;
const KEY_CLIENTS: u64 = 3;
/// A client deletes a key once it has more than this many.
const KEYS_KEPT: usize = 5;
const INSTANCES_KEPT: usize = 3;
pub const PAGE: u32 = 1_000;

#[derive(Clone)]
struct Client {
    controllers: Controllers,
    recorder: Recorder,
    /// The round's seed, which keeps names unique across rounds.
    seed: u64,
    number: u64,
    /// The host whose labels are the registers.
    node: String,
    stop: Arc<AtomicBool>,
}

pub struct Load {
    stop: Arc<AtomicBool>,
    tasks: tokio::task::JoinSet<()>,
}

impl Load {
    /// Starts all clients. Call within a runtime.
    pub fn start(controllers: &Controllers, recorder: &Recorder, node: &str, seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = tokio::task::JoinSet::new();
        let client = |number| Client {
            controllers: controllers.clone(),
            recorder: recorder.clone(),
            seed,
            number,
            node: node.to_owned(),
            stop: Arc::clone(&stop),
        };
        for number in 0..REGISTER_CLIENTS {
            tasks.spawn(registers(client(number)));
        }
        for number in REGISTER_CLIENTS..REGISTER_CLIENTS + KEY_CLIENTS {
            tasks.spawn(keys(client(number)));
        }
        tasks.spawn(instances(client(REGISTER_CLIENTS + KEY_CLIENTS)));
        Self { stop, tasks }
    }

    /// Waits for every client to finish its current call.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        Ok(())
    }
}

impl Client {
    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn random(&self) -> StdRng {
        StdRng::seed_from_u64(self.seed.wrapping_mul(1_000).wrapping_add(self.number))
    }

    async fn pause(&self, random: &mut StdRng) {
        let ms = random.random_range(5..30);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

async fn registers(client: Client) {
    let mut random = client.random();
    let mut count = 0;
    while client.goes_on() {
        count += 1;
        let key = format!("r{}", random.random_range(0..REGISTERS));
        if random.random_bool(0.4) {
            let value = format!("{}-{}-{count}", client.seed, client.number);
            client.write(&key, value).await;
        } else {
            client.read(&key).await;
        }
        client.pause(&mut random).await;
    }
}

impl Client {
    async fn write(&self, key: &str, value: String) {
        let request = Uuid::new_v4();
        let message = v1::SetNodeLabelsRequest {
            request_id: request.to_string(),
            node: self.node.clone(),
            labels: [(key.to_owned(), value.clone())].into(),
            remove: Vec::new(),
        };
        let op = register::Op::Write(key.to_owned(), Some(value));
        let ticket = self.recorder.touch(self.number, op);
        match label(&self.controllers, message).await {
            Ok(_) => {
                self.recorder.touched(ticket, register::Outcome::Done);
                self.recorder.acknowledged(request);
            }
            Err(status) => self.recorder.failed("writing a register", &status),
        }
    }

    async fn read(&self, key: &str) {
        let op = register::Op::Read(key.to_owned());
        let ticket = self.recorder.touch(self.number, op);
        let node = self.node.clone();
        let call = self.controllers.call(|channel| {
            let message = v1::GetNodeRequest { node: node.clone() };
            async move { NodeServiceClient::new(channel).get_node(message).await }
        });
        match call.await {
            Ok(node) => {
                let value = node.labels.get(key).cloned();
                self.recorder
                    .touched(ticket, register::Outcome::Value(value));
            }
            Err(status) => self.recorder.failed("reading a register", &status),
        }
    }
}

pub async fn label(
    controllers: &Controllers,
    message: v1::SetNodeLabelsRequest,
) -> Result<v1::Node, tonic::Status> {
    let call = controllers.call(|channel| {
        let message = message.clone();
        async move {
            NodeServiceClient::new(channel)
                .set_node_labels(message)
                .await
        }
    });
    call.await
}

async fn keys(client: Client) {
    let mut random = client.random();
    let mut kept: Vec<(String, String)> = Vec::new();
    let mut count = 0;
    while client.goes_on() {
        count += 1;
        match random.random_range(0..3) {
            0 => list_keys(&client.controllers, &client.recorder, client.number).await,
            _ if kept.len() > KEYS_KEPT || kept.len() > 1 && random.random_bool(0.4) => {
                let (name, id) = kept.swap_remove(random.random_range(0..kept.len()));
                client.delete_key(name, id).await;
            }
            _ => {
                let name = format!("k{}-{}-{count}", client.seed, client.number);
                kept.extend(client.make_key(name).await);
            }
        }
        client.pause(&mut random).await;
    }
    // Keep at most one key, or they would accumulate over hundreds of rounds.
    for (name, id) in kept.drain(1.min(kept.len())..) {
        client.delete_key(name, id).await;
    }
}

/// Lists all keys through any controller and records the result.
pub async fn list_keys(controllers: &Controllers, recorder: &Recorder, client: u64) {
    let called_at = recorder.now();
    let call = controllers.call(|channel| async move {
        let request = v1::ListSshKeysRequest {
            page_size: PAGE,
            ..v1::ListSshKeysRequest::default()
        };
        SshKeyServiceClient::new(channel)
            .list_ssh_keys(request)
            .await
    });
    match call.await {
        Ok(list) => {
            let names = list.ssh_keys.into_iter().map(|key| key.name).collect();
            let list_of = KeyList {
                client,
                called_at,
                returned_at: recorder.now(),
                names,
            };
            recorder.listed(list_of, list.revision);
        }
        Err(status) => recorder.failed("listing keys", &status),
    }
}

impl Client {
    async fn make_key(&self, name: String) -> Option<(String, String)> {
        let request = Uuid::new_v4();
        let called_at = self.recorder.now();
        let ticket = self
            .recorder
            .change(self.number, set::Op::Add(name.clone()));
        let key = match self.generate(request, &name).await {
            Ok(key) => key,
            Err(status) => {
                self.recorder.failed("making a key", &status);
                return None;
            }
        };
        self.recorder.changed(ticket);
        let observation = Observation {
            client: self.number,
            called_at,
            returned_at: self.recorder.now(),
            revision: key.revision,
            wrote: true,
        };
        self.recorder.made(observation, request, &key.id);
        // Repeat the request as if the response was lost (A3).
        match self.generate(request, &name).await {
            Ok(again) => self.recorder.made_again(request, again.revision, &again.id),
            Err(status) => self.recorder.failed("repeating a request", &status),
        }
        Some((name, key.id))
    }

    async fn generate(&self, request: Uuid, name: &str) -> Result<v1::SshKey, tonic::Status> {
        let call = self.controllers.call(|channel| {
            let message = v1::GenerateSshKeyRequest {
                request_id: request.to_string(),
                name: name.to_owned(),
                ..Default::default()
            };
            async move {
                SshKeyServiceClient::new(channel)
                    .generate_ssh_key(message)
                    .await
            }
        });
        let key = call.await?.ssh_key;
        key.ok_or_else(|| tonic::Status::data_loss("an answer without a key"))
    }

    async fn delete_key(&self, name: String, id: String) {
        let request = Uuid::new_v4();
        let ticket = self.recorder.change(self.number, set::Op::Remove(name));
        let call = self.controllers.call(|channel| {
            let message = v1::DeleteSshKeyRequest {
                request_id: request.to_string(),
                ssh_key: id.clone(),
            };
            async move {
                SshKeyServiceClient::new(channel)
                    .delete_ssh_key(message)
                    .await
            }
        });
        match call.await {
            Ok(_) => {
                self.recorder.changed(ticket);
                self.recorder.acknowledged(request);
            }
            Err(status) => self.recorder.failed("deleting a key", &status),
        }
    }
}

async fn instances(client: Client) {
    let mut random = client.random();
    let mut kept = Vec::new();
    let mut count = 0;
    while client.goes_on() {
        count += 1;
        if kept.len() >= INSTANCES_KEPT || !kept.is_empty() && random.random_bool(0.4) {
            let id = kept.swap_remove(random.random_range(0..kept.len()));
            client.give_back(id).await;
        } else {
            let name = format!("i{}-{count}", client.seed);
            kept.extend(client.rent(name).await);
        }
        let ms = random.random_range(100..600);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    for id in kept {
        client.give_back(id).await;
    }
}

impl Client {
    async fn rent(&self, name: String) -> Option<String> {
        let request = Uuid::new_v4();
        let call = self.controllers.call(|channel| {
            let message = v1::LaunchInstancesRequest {
                request_id: request.to_string(),
                name: name.clone(),
                image: "micro".to_owned(),
                zone: ZONE_SIMULATED.to_owned(),
                ..v1::LaunchInstancesRequest::default()
            };
            async move {
                InstanceServiceClient::new(channel)
                    .launch_instances(message)
                    .await
            }
        });
        match call.await {
            Ok(launched) => {
                self.recorder.acknowledged(request);
                Some(launched.instances.first()?.id.clone())
            }
            // The zone's only host is unreachable, so nothing was launched.
            Err(status) if status.code() == Code::ResourceExhausted => None,
            Err(status) => {
                self.recorder.failed("launching", &status);
                None
            }
        }
    }

    async fn give_back(&self, id: String) {
        let request = Uuid::new_v4();
        let call = self.controllers.call(|channel| {
            let message = v1::ChangeInstanceRequest {
                request_id: request.to_string(),
                instance: id.clone(),
                force: false,
            };
            async move {
                InstanceServiceClient::new(channel)
                    .delete_instance(message)
                    .await
            }
        });
        match call.await {
            Ok(_) => self.recorder.acknowledged(request),
            Err(status) => self.recorder.failed("deleting an instance", &status),
        }
    }
}
