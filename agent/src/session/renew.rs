//! Renews this node's certificate with a new key. A host that was switched off until its
//! certificate expired, or got one from a clock that was ahead, may still ask for the next one, and
//! for nothing else.

use std::sync::Arc;
use std::time::Duration;

use nube_os::problem::Effect;
use nube_proto::v1::RenewCertificateRequest;
use nube_proto::v1::join_service_client::JoinServiceClient;
use nube_tls::{Identity, KeyRequest};
use tonic::transport::Channel;

use crate::failure::{self, Work};
use crate::host::clock::unix_now_s;
use crate::log::chain;
use crate::session::blobs::Controllers;
use crate::session::tls::Tls;

/// An answer needs one read of the cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

const RENEWAL: Work = Work {
    check: "certificate renewal",
    effect: Effect::Degraded,
    advice: "check the host's clock and the agent's directory",
};

pub async fn run(tls: Tls, controllers: Controllers) {
    let jitter: f64 = rand::random();
    let mut failures = 0_u32;
    loop {
        let life = tls.identity().life();
        if !life.is_due(unix_now_s(), jitter) {
            // A session may have renewed an expired certificate.
            failure::track(RENEWAL, &Ok::<(), String>(()));
            failures = 0;
            tokio::time::sleep(life.look_again_after()).await;
            continue;
        }
        let renewed = ask_any(&tls, &controllers).await;
        failure::track(RENEWAL, &renewed);
        if renewed.is_err() {
            failures = failures.saturating_add(1);
            tokio::time::sleep(life.retry_after(failures)).await;
        } else {
            // By a wrong clock here, the new certificate is due too.
            tokio::time::sleep(life.look_again_after()).await;
        }
    }
}

/// Called before each session, because a certificate that is not valid now cannot open one.
pub async fn if_expired(tls: &Tls, controller: &str) -> Result<(), String> {
    let is_expired = || !tls.identity().life().is_valid(unix_now_s());
    if !is_expired() {
        return Ok(());
    }
    let channel = tls.connect(controller).await;
    let channel = channel.map_err(|error| chain(&error))?;
    let _turn = tls.renewal().await;
    match is_expired() {
        true => renew(tls.identity(), channel).await,
        // Another controller has answered meanwhile.
        false => Ok(()),
    }
}

/// Renews the certificate because the CA is being replaced. The connection is a new one, so that the
/// controller sees which certificate the host has by now.
pub async fn on_request(tls: Tls, controller: String) {
    // The controller asks again, so its requests need not queue behind a slow renewal.
    let Some(_turn) = tls.try_renewal() else {
        return;
    };
    let renewed = match tls.connect(&controller).await {
        Ok(channel) => renew(tls.identity(), channel).await,
        Err(error) => Err(chain(&error)),
    };
    failure::track(RENEWAL, &renewed);
}

/// Asks connected controllers in turn; any of them can answer.
async fn ask_any(tls: &Tls, controllers: &Controllers) -> Result<(), String> {
    let _turn = tls.renewal().await;
    let mut last = "no controller is connected".to_owned();
    for (link, channel) in controllers.connected_now() {
        match renew(tls.identity(), channel).await {
            Ok(()) => return Ok(()),
            Err(cause) => last = format!("controller {link}: {cause}"),
        }
    }
    Err(last)
}

async fn renew(identity: &Arc<Identity>, channel: Channel) -> Result<(), String> {
    let request = KeyRequest::generate().map_err(|error| error.to_string())?;
    let message = RenewCertificateRequest {
        certificate_signing_request: request.der.into(),
    };
    let mut client = JoinServiceClient::new(channel);
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, client.renew_certificate(message)).await;
    let answer = answer.map_err(|_| "no answer in time")?;
    let answer = answer.map_err(|status| status.message().escape_debug().to_string())?;
    let identity = Arc::clone(identity);
    let answer = answer.into_inner();
    // It calls fsync, so keep it off the async workers.
    let replace = move || {
        // The CA comes first, because the cluster takes the new certificate as proof of both.
        identity.replace_ca(&answer.ca)?;
        identity.replace(&answer.certificate, &request.key_pem)
    };
    let replaced = tokio::task::spawn_blocking(replace).await;
    replaced
        .map_err(|error| error.to_string())?
        .map_err(|error| chain(&error))?;
    tracing::info!("this node's certificate is renewed");
    Ok(())
}
