//! The webhook service.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_proto::v1;
use nube_proto::v1::webhook_service_server::WebhookService;
use nube_state::billing::books;
use nube_state::site::webhook::{self, CreateWebhook, Webhook, WebhookKey};
use nube_state::{Command, Kind, Outcome, State};
use nube_types::WebhookId;
use nube_types::limits::WEBHOOK_NETWORKS_MAX;
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::auth::{self, Caller};
use crate::context::SharedContext;
use crate::outbound::{Targets, literal, parse_url};
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

fn visible<'a>(state: &'a State, caller: &Caller) -> impl Iterator<Item = &'a Webhook> {
    let shared = caller
        .is_cluster_admin()
        .then(|| webhook::of_owner(state, None));
    webhook::of_owner(state, Some(caller.project)).chain(shared.into_iter().flatten())
}

fn find(state: &State, caller: &Caller, reference: &str) -> Result<WebhookKey, Status> {
    let is_named = |spec: &&CreateWebhook| {
        let (_, id) = spec.key;
        spec.name.as_str() == reference || reference.parse() == Ok(id)
    };
    let spec = visible(state, caller)
        .map(|webhook| &webhook.spec)
        .find(is_named);
    let key = spec.map(|spec| spec.key);
    key.ok_or_else(|| status::not_found(Kind::Webhook, reference))
}

fn convert(state: &State, webhook: &Webhook) -> v1::Webhook {
    let CreateWebhook { key, name, url } = &webhook.spec;
    let (owner, id) = *key;
    v1::Webhook {
        id: id.to_string(),
        name: name.to_string(),
        project_id: owner.map(|project| project.to_string()).unwrap_or_default(),
        url: url.clone(),
        secret: String::new(),
        pending: u32::try_from(webhook::pending(state, *key).count()).unwrap_or(u32::MAX),
        last_attempt_ms: webhook.last_attempt.map_or(0, |time| time.0),
        last_error: webhook.last_error.clone().unwrap_or_default(),
    }
}

fn list(state: &State, caller: &Caller) -> Response<v1::ListWebhooksResponse> {
    let networks = books::current(state).webhook_networks.iter();
    let networks = networks.filter(|_| caller.is_cluster_admin());
    Response::new(v1::ListWebhooksResponse {
        webhooks: visible(state, caller)
            .map(|webhook| convert(state, webhook))
            .collect(),
        allowed_networks: networks.map(ToString::to_string).collect(),
    })
}

#[tonic::async_trait]
impl WebhookService for Service {
    async fn create_webhook(
        &self,
        request: Request<v1::CreateWebhookRequest>,
    ) -> Reply<v1::Webhook> {
        let (permit, change) = mutate::take(request)?;
        if change.all_projects && !permit.is_cluster_admin() {
            let text = "all_projects needs role `admin` in the cluster";
            return Err(status::forbidden(text));
        }
        let owner = permit.scope(change.all_projects)?;
        let name = field::name("name", &change.name)?;
        let url = parse_url(change.url.trim()).map_err(|rule| status::invalid("url", rule))?;
        let create = |state: &State| {
            // Names are checked when a message is sent, because their addresses can change.
            if let Some(address) = literal(&url) {
                let checked = Targets::from_state(state).check(address);
                checked.map_err(|rule| {
                    status::precondition("INTERNAL_ADDRESS", format!("url: {rule}"))
                })?;
            }
            Ok(Command::CreateWebhook(CreateWebhook {
                key: (owner, WebhookId(rand::random())),
                name: name.clone(),
                url: url.to_string(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        let webhook = match done.outcome {
            Outcome::Made(id) => done.state.webhooks.get(&(owner, WebhookId(id))),
            _ => None,
        };
        let webhook = webhook.ok_or_else(|| status::not_found(Kind::Webhook, &change.name))?;
        let (_, id) = webhook.spec.key;
        let key = STANDARD.encode(
            self.context
                .secret()
                .generation(webhook.generation)
                .webhook_key(id),
        );
        Ok(Response::new(v1::Webhook {
            secret: format!("whsec_{key}"),
            ..convert(&done.state, webhook)
        }))
    }

    async fn list_webhooks(
        &self,
        request: Request<v1::ListWebhooksRequest>,
    ) -> Reply<v1::ListWebhooksResponse> {
        let caller = auth::caller(&request)?;
        Ok(list(&*self.context.read().await?, &caller))
    }

    async fn delete_webhook(
        &self,
        request: Request<v1::DeleteWebhookRequest>,
    ) -> Reply<v1::DeleteWebhookResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete =
            |state: &State| find(state, &permit, &change.webhook).map(Command::DeleteWebhook);
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteWebhookResponse {}))
    }

    async fn test_webhook(
        &self,
        request: Request<v1::TestWebhookRequest>,
    ) -> Reply<v1::TestWebhookResponse> {
        let (permit, change) = mutate::take(request)?;
        let test = |state: &State| {
            let key = find(state, &permit, &change.webhook)?;
            Ok(Command::TestWebhook(key, permit.project))
        };
        mutate(&self.context, &change, &permit, test).await?;
        Ok(Response::new(v1::TestWebhookResponse {}))
    }

    async fn allow_webhook_networks(
        &self,
        request: Request<v1::AllowWebhookNetworksRequest>,
    ) -> Reply<v1::ListWebhooksResponse> {
        let (permit, change) = mutate::take(request)?;
        // One more than the limit is enough for `apply` to refuse.
        let given = change.networks.iter().take(WEBHOOK_NETWORKS_MAX + 1);
        let networks = given.map(|text| field::prefix("networks", text));
        let networks = networks.collect::<Result<Vec<_>, _>>()?;
        let allow = |_: &State| Ok(Command::AllowWebhookNetworks(networks.clone()));
        let done = mutate(&self.context, &change, &permit, allow).await?;
        Ok(list(&done.state, &permit))
    }
}
