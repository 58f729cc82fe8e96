//! The context that every API handler and background loop of a controller gets.

pub mod keys;
pub mod members;

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use nube_consensus::Handle;
use nube_state::site::site;
use nube_state::{Command, Outcome, State};
use nube_types::Shares;
use tonic::Status;

use crate::auth::Rates;
use crate::auth::password::Attempts;
use crate::auth::secret::{Keyring, Secret};
use crate::auth::tls::Tls;
use crate::auth::token::Token;
use crate::config::Config;
use crate::images::blob::Blobs;
use crate::metrics;
use crate::pace::Pace;
use crate::placement::fleet::Hosts;
use crate::replica::clock::Clock;
use crate::replica::peer::transport::Peers;
use crate::replica::propose::Proposer;
use crate::replica::replay::Proofs;
use crate::replica::view::{View, Views};
use crate::replica::watch::History;
use crate::sessions::Agents;
use crate::turns::Turns;
use crate::wire::status;

const REGISTRATION_WAIT: Duration = Duration::from_secs(5);

pub struct Context {
    pub config: Config,
    /// This controller's member of the Raft group.
    pub raft: Handle<Outcome>,
    /// The state as applied here. It may lag behind the leader's; [`Context::read`] does not.
    pub views: Views,
    /// The only way to change the replicated state.
    pub proposer: Proposer,
    /// Connections to the other controllers.
    pub peers: Arc<Peers>,
    /// The cluster clock, which timestamps log entries.
    pub clock: Arc<Clock>,
    /// Sessions of agents with this controller.
    pub agents: Agents,
    /// The local image blobs.
    pub blobs: Blobs,
    /// Blobs being fetched from other controllers.
    pub copying: Turns<[u8; 32]>,
    /// Each caller reads the ledger with one thread at a time.
    pub reading: Turns<String>,
    /// The generations of the cluster secret. [`Context::secret`] knows which is in use.
    pub keyring: Keyring,
    /// Recent changes, for watch streams.
    pub history: History,
    /// The scheduler's index of hosts.
    pub hosts: Hosts,
    /// The versions of the controllers.
    pub versions: crate::replica::peer::versions::Versions,
    /// Limits the watch streams of each caller.
    pub watchers: Shares<String>,
    /// Limits the backups whose files each project reads at once.
    pub backup_readers: Shares<nube_types::ProjectId>,
    /// Limits the requests per second of each caller.
    pub rates: Rates,
    /// Limits attempts to log in.
    pub attempts: Attempts,
    /// Slows launches down while the hosts are behind.
    pub pace: Pace,
    /// Log replays for bill verification.
    pub proofs: Proofs,
    /// This controller's certificate, and the cluster's CA.
    pub tls: Tls,
}

/// A shared [`Context`]. It is a trait object to save compile time: with `Arc<Context>`, the
/// compiler would prove `Send` and `Sync` for every record type in each of about a hundred
/// handlers.
pub type SharedContext = Arc<dyn Deref<Target = Context> + Send + Sync>;

impl Context {
    pub fn share(self) -> SharedContext {
        Arc::new(Box::new(self))
    }

    /// Returns the cluster secret. Take the view first, so that the secret knows the generation of
    /// each record in that view.
    pub fn secret(&self) -> Secret {
        self.keyring.in_state(&self.views.now())
    }

    /// Returns the certificates, in PEM, with which a client verifies the controllers.
    pub fn ca_for_clients(&self) -> String {
        self.tls.authorities().now().pem_for_clients()
    }

    /// The console's address. It never comes from a request, whose sender could redirect a link.
    pub fn site_url(&self, state: &State) -> Option<String> {
        Some(site::current(state).url.clone())
            .filter(|url| !url.is_empty())
            .or_else(|| self.config.console_url())
    }

    /// The page that accepts an invitation or a reset.
    pub fn link(&self, state: &State, token: Token) -> String {
        let token = token.sign(&self.secret(), &self.config.cluster_id);
        format!(
            "{}/login/link?token={token}",
            self.site_url(state).unwrap_or_default()
        )
    }

    /// Shows the cause to the operator, in the log and at a limited rate as an event.
    pub async fn report_refused_login(&self, source: Option<String>, cause: String) {
        tracing::warn!(source, "a login was refused: {}", cause.escape_debug());
        let by = ("anonymous".to_owned(), source);
        let command = Command::RefuseLogin(cause);
        if self.attempts.may_report()
            && let Err(error) = self.proposer.submit(by, None, command).await
        {
            tracing::debug!(
                "the refusal is only in this log: {}",
                error.status().message()
            );
        }
    }

    /// A new cluster answers calls just before its leader has recorded the controllers'
    /// addresses. A call that hands them out for a configuration file waits for that.
    pub async fn await_members(&self) -> Result<(), Status> {
        let mut views = self.views.clone();
        let recorded = async { while views.take().members.is_empty() && views.changed().await {} };
        let waited = tokio::time::timeout(REGISTRATION_WAIT, recorded).await;
        waited.map_err(|_| {
            status::unavailable(&std::io::Error::other("the cluster is still starting"))
        })
    }

    /// Returns a state with everything that any controller acknowledged before this call
    /// (a linearizable read by ReadIndex). Fails if no majority answers.
    pub fn read(&self) -> BoxFuture<'_, Result<View, Status>> {
        Box::pin(async {
            let begun = Instant::now();
            let events = metrics::events();
            self.raft.read_index().await.map_err(|error| {
                events.read_index_failures.inc();
                status::unavailable(&error)
            })?;
            events
                .read_index_seconds
                .observe(begun.elapsed().as_secs_f64());
            Ok(self.views.now())
        })
    }
}
