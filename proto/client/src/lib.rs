//! Client for the controllers' gRPC API. Any controller can serve any call, so a failed attempt is
//! retried at the next one, with the same request id, until the deadline. Connections use TLS, and
//! the client authenticates with a certificate or an access key. A controller is identified by a
//! fixed name in its certificate, not by its address.

pub mod added;
pub mod aws;
pub mod backup;
pub mod bill;
mod call;
mod changes;
pub mod class;
pub mod discovery;
pub mod error;
pub mod event;
pub mod guest;
pub mod instance;
pub mod lab;
mod link;
pub mod listing;
pub mod package;
pub mod relaunch;
mod retry;
pub mod security_group;
pub mod wait;
pub mod warning;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Response, Status};

use self::error::{Context, Error, Exit, Result};
use discovery::Discovery;
use link::{Stamp, Transport};
use retry::Verdict;

pub use changes::{Changes, News};
pub use link::{InProcess, Link};
pub use watch::Watch;

/// This name is in the certificate of every controller: clients trust the role, not the
/// address.
const SERVER_NAME: &str = "controller.nube.internal";

/// Message of the status that the client itself makes when no answer came in time.
const SILENT: &str = "no answer in time";
/// An attempt gets at least this long, even just before the deadline.
const ATTEMPT_MIN: Duration = Duration::from_millis(100);

pub struct Options<'a> {
    /// `host:port` of each controller.
    pub endpoints: &'a [String],
    /// The directory in which to remember the cluster's controllers, and a text that names the cluster
    /// whichever CA it has. `None` uses only `endpoints`.
    pub discovery: Option<(std::path::PathBuf, String)>,
    pub ca_pem: String,
    pub credentials: Credentials,
    /// Name or id of the project that calls go to.
    pub project: Option<&'a str>,
    /// Time limit for a call with all its attempts, instead of the default.
    pub deadline: Option<Duration>,
    /// The id of the client's only mutation, instead of a random one.
    pub request_id: Option<String>,
    /// Called once per slow call, with a message that may quote a server.
    pub notify: fn(&str),
}

pub enum Credentials {
    Certificate { cert_pem: String, key_pem: String },
    AccessKey(String),
}

#[derive(Debug, Clone)]
struct Target {
    address: String,
    transport: Transport,
}

/// Clones share the connections.
#[derive(Debug, Clone)]
pub struct Client {
    targets: Arc<[Target]>,
    stamp: Stamp,
    discovery: Option<Arc<Discovery>>,
    /// Index of the controller that answered last.
    current: Arc<AtomicUsize>,
    /// Whether any attempt has succeeded, which shows that there is a cluster worth waiting for.
    reached: Arc<AtomicBool>,
    deadline: Option<Duration>,
    attempt_max: Duration,
    request_id: Option<String>,
    notify: fn(&str),
    warnings: warning::Handler,
    /// It gets the value of [`nube_proto::CA_METADATA`] from each response that has one.
    ca_handler: fn(&str),
}

impl Client {
    /// Builds the client without connecting.
    pub fn open(options: Options<'_>) -> Result<Self> {
        let place = options.discovery.as_ref();
        let discovery =
            place.map(|(dir, cluster)| Discovery::open(dir, options.endpoints, cluster));
        let (addresses, preferred) = match &discovery {
            Some(discovery) => discovery.addresses(),
            None => (options.endpoints.to_vec(), options.endpoints.len()),
        };
        let targets = targets(&options, &addresses)?;
        let token = match &options.credentials {
            Credentials::Certificate { .. } => None,
            Credentials::AccessKey(token) => Some(token.as_str()),
        };
        Ok(Self {
            stamp: Stamp::new(token, options.project)?,
            notify: options.notify,
            discovery: discovery.map(Arc::new),
            // Start with a random controller to spread the load; the leader is not known.
            current: Arc::new(rand::random_range(0..preferred.max(1)).into()),
            ..Self::new(targets, options.deadline, options.request_id)
        })
    }

    /// A client inside a controller.
    pub fn in_process(services: InProcess, token: &str, deadline: Duration) -> Result<Self> {
        let target = Target {
            address: "this controller".to_owned(),
            transport: Transport::InProcess(services),
        };
        Ok(Self {
            stamp: Stamp::new(Some(token), None)?,
            ..Self::new(vec![target], Some(deadline), None)
        })
    }

    /// The same caller in another project. `None` keeps the project.
    pub fn in_project(&self, project: Option<&str>) -> Result<Self> {
        // A controller would take an empty name for the caller's own project.
        if project == Some("") {
            return Err(Error::usage("the project's name is empty")
                .hint("`cloudctl project list` shows the names"));
        }
        Ok(Self {
            stamp: self.stamp.clone().with_project(project)?,
            ..self.clone()
        })
    }

    /// The same client, which calls `handler` with each warning. The text is untrusted.
    pub fn on_warning(self, handler: impl Fn(String) + Send + Sync + 'static) -> Self {
        Self {
            warnings: warning::Handler(Arc::new(handler)),
            ..self
        }
    }

    /// The same client, which calls `handler` with the fingerprints of the CAs that it should
    /// trust, once the cluster's CA has been replaced.
    pub fn on_new_ca(self, handler: fn(&str)) -> Self {
        Self {
            ca_handler: handler,
            ..self
        }
    }

    /// Reports a warning of the client's own, in the same way as a controller's.
    pub fn warn(&self, text: String) {
        self.warnings.0(text);
    }

    /// For a slow call that the client's own deadline would cut short.
    pub fn without_deadline(&self) -> Self {
        Self {
            deadline: None,
            ..self.clone()
        }
    }

    /// For calls whose answer may take up to `attempt_max`.
    pub fn slow(&self, attempt_max: Duration) -> Self {
        Self {
            attempt_max,
            ..self.clone()
        }
    }

    fn is_remote(&self) -> bool {
        self.targets
            .iter()
            .any(|target| matches!(target.transport, Transport::Remote(_)))
    }

    fn link(&self, target: &Target) -> Link {
        Link::new(target.transport.clone(), self.stamp.clone())
    }

    fn new(targets: Vec<Target>, deadline: Option<Duration>, request_id: Option<String>) -> Self {
        Self {
            targets: targets.into(),
            stamp: Stamp::default(),
            discovery: None,
            current: Arc::default(),
            reached: Arc::default(),
            deadline,
            attempt_max: retry::ATTEMPT_MAX,
            request_id,
            notify: |_| {},
            warnings: warning::Handler::default(),
            ca_handler: |_| {},
        }
    }

    /// The id of one mutation: the value of `--request-id`, or a random one. Get it
    /// once, before the first attempt, so that all attempts have the same.
    pub fn request_id(&self) -> String {
        match &self.request_id {
            Some(id) => id.clone(),
            None => uuid::Uuid::new_v4().to_string(),
        }
    }

    /// The time limit that the user has set for each call.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Refuses to use one `--request-id` for several mutations, because the second
    /// would be answered with the outcome of the first.
    pub fn allow_mutations(&self, count: usize) -> Result<()> {
        if self.request_id.is_some() && count > 1 {
            return Err(Error::usage(format!(
                "--request-id names one mutation, not {count}"
            )));
        }
        Ok(())
    }

    /// The address and link of each current controller, for commands that query all of them.
    pub fn each(&self) -> impl Iterator<Item = (&str, Link)> {
        let discovery = self.discovery.as_ref();
        self.targets
            .iter()
            .filter(move |target| {
                discovery.is_none_or(|discovery| discovery.is_expected(&target.address))
            })
            .map(move |target| (target.address.as_str(), self.link(target)))
    }

    /// Repeats an attempt until it is answered or the deadline has passed. For streams, which
    /// [`Self::call`] does not cover.
    pub async fn retry<T, F>(&self, action: &str, mut attempt: impl FnMut(Link) -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let mut tries = Tries::new(self);
        loop {
            let target = self.target()?;
            let answer = attempt(self.link(&target));
            let status = match tokio::time::timeout(tries.attempt_max(), answer).await {
                Ok(Ok(response)) => {
                    self.reached.store(true, Ordering::Relaxed);
                    if let Some(discovery) = &self.discovery {
                        discovery.learn(response.metadata());
                    }
                    self.warnings.receive(response.metadata());
                    let cas = response.metadata().get(nube_proto::CA_METADATA);
                    if let Some(fingerprints) = cas.and_then(|value| value.to_str().ok()) {
                        (self.ca_handler)(fingerprints);
                    }
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => Status::new(Code::DeadlineExceeded, SILENT),
            };
            if error::reason_of(&status) == nube_proto::rpc::DRY_RUN_REASON {
                self.warnings.receive(status.metadata());
            }
            tries.failed(action, &target.address, &status)?;
            let wait = retry::asked_to_wait(&status);
            if wait.is_none() {
                self.skip(&target.address);
            }
            tokio::time::sleep(tries.pause().max(wait.unwrap_or_default())).await;
        }
    }

    /// Switches to the next controller, because the current one is reachable but sends
    /// nothing.
    pub fn leave(&self) {
        if let Ok(target) = self.target() {
            self.skip(&target.address);
        }
    }

    /// Switches to the controller after `address`, unless another task has done so
    /// already.
    fn skip(&self, address: &str) {
        let index = self.current.load(Ordering::Relaxed);
        let len = self.targets.len().max(1);
        if self
            .targets
            .get(index % len)
            .is_some_and(|t| t.address == address)
        {
            self.current.store((index + 1) % len, Ordering::Relaxed);
        }
    }

    fn target(&self) -> Result<Target> {
        let index = self.current.load(Ordering::Relaxed) % self.targets.len().max(1);
        let target = self.targets.get(index).cloned();
        target.ok_or_else(|| Error::failed("`endpoints` is empty"))
    }
}

/// The attempts of one call.
struct Tries<'a> {
    client: &'a Client,
    started: Instant,
    failures: u32,
    /// Whether every attempt so far ended with a refused connection.
    all_refused: bool,
    /// Whether the user was notified that the call is slow.
    noticed: bool,
    /// The number of failures since a controller last answered.
    unanswered: u32,
    /// The first failure of a certificate since the last answer. It ends the call once every
    /// controller has been tried without an answer.
    rejection: Option<Error>,
}

impl<'a> Tries<'a> {
    fn new(client: &'a Client) -> Self {
        Self {
            client,
            started: Instant::now(),
            failures: 0,
            all_refused: true,
            noticed: false,
            unanswered: 0,
            rejection: None,
        }
    }

    /// The time limit for the whole call: `--timeout` if given, a short time if no cluster seems to
    /// be running, otherwise the default, which is at least that of one attempt.
    fn deadline(&self) -> Duration {
        let default = retry::DEADLINE.max(self.client.attempt_max);
        let is_cluster_absent = self.all_refused && self.failures > 0;
        match self.client.deadline {
            Some(deadline) => deadline,
            None if is_cluster_absent && !self.client.reached.load(Ordering::Relaxed) => {
                retry::REFUSED_MAX
            }
            None => default,
        }
    }

    /// Returns the time limit for the next attempt, which ends with the call's deadline.
    fn attempt_max(&self) -> Duration {
        let left = self.deadline().saturating_sub(self.started.elapsed());
        self.client.attempt_max.min(left.max(ATTEMPT_MIN))
    }

    fn pause(&self) -> Duration {
        let endpoints = self.client.targets.len();
        retry::pause(self.failures, endpoints, rand::random::<f64>())
    }

    /// Decides what follows a failed attempt. An error ends the call.
    fn failed(&mut self, action: &str, address: &str, status: &Status) -> Result<()> {
        let verdict = retry::verdict(status);
        self.failures = self.failures.saturating_add(1);
        self.all_refused &= verdict == Verdict::RetryRefused;
        if by_controller(status) {
            self.unanswered = 0;
            self.rejection = None;
        } else {
            self.unanswered = self.unanswered.saturating_add(1);
        }
        let reason = retry::reason(status);
        if verdict == Verdict::Final {
            if by_controller(status) {
                return Err(Error::from_status(action, status));
            }
            // A removed controller may still answer at its address, with a CA that has been replaced.
            self.rejection.get_or_insert_with(|| {
                Error::untrusted(format!("{action}: {address}: {reason}")).hint(
                    "check `ca`, `cert` and `key`: `cloudctl context show` names the files. If the \
                     cluster's CA was replaced, as by a restore, an old credentials file no longer \
                     works: a tenant copies the new `ca.pem` over `ca`, or runs `cloudctl login \
                     --replace` with a new file or the console's URL. An operator runs \
                     `cloud-controller certify-operator` on a controller's host",
                )
            });
        }
        let is_late = self.started.elapsed() >= self.deadline();
        let answers_nowhere = self.unanswered as usize >= self.client.targets.len()
            || (is_late && self.unanswered == self.failures);
        if let Some(rejection) = self.rejection.take_if(|_| answers_nowhere) {
            return Err(rejection);
        }
        if is_late {
            return Err(self.gave_up(action, address, status, &reason));
        }
        if !self.noticed && self.started.elapsed() >= retry::NOTICE_AFTER {
            self.noticed = true;
            (self.client.notify)(&match by_controller(status) {
                true => format!("{action}: {reason}; still trying"),
                false => format!("{action}: no answer from {address} yet ({reason}); still trying"),
            });
        }
        Ok(())
    }

    /// Returns the error for a call whose deadline has passed.
    fn gave_up(&self, action: &str, address: &str, status: &Status, reason: &str) -> Error {
        // If a controller answered with a reason, that reason is better than ours.
        if by_controller(status) {
            return Error::from_status(action, status);
        }
        let seconds = self.started.elapsed().as_secs();
        let endpoints = self.client.targets.iter().map(|t| t.address.as_str());
        let endpoints = endpoints.collect::<Vec<_>>().join(", ");
        let message = format!("{action}: no controller answered in {seconds} s");
        let error = Error::new(Exit::Unavailable, message)
            .detail(format!("asked: {endpoints}"))
            .detail(format!("last answer, from {address}: {reason}"));
        if self.all_refused {
            let start = package::start_hint().unwrap_or("`cloudctl up` starts this host's cluster");
            return error.hint(format!("nothing listens there: {start}"));
        }
        error.hint(
            "`cloudctl cluster status --stale` asks one controller; repeating with the same \
             --request-id is safe",
        )
    }
}

/// Whether a stream that ended with this status may be opened again, here or on another
/// controller.
pub fn is_lost(status: &Status) -> bool {
    retry::verdict(status) != Verdict::Final
}

/// Whether a controller sent this status. A failure of the connection has a cause
/// attached.
fn by_controller(status: &Status) -> bool {
    std::error::Error::source(status).is_none() && status.message() != SILENT
}

/// Prepares a TLS channel to each address. A channel connects when it is first used.
fn targets(options: &Options<'_>, addresses: &[String]) -> Result<Vec<Target>> {
    let tls = ClientTlsConfig::new()
        .domain_name(SERVER_NAME)
        .ca_certificate(Certificate::from_pem(&options.ca_pem))
        .timeout(Duration::from_secs(5));
    let tls = match &options.credentials {
        Credentials::Certificate { cert_pem, key_pem } => {
            tls.identity(Identity::from_pem(cert_pem, key_pem))
        }
        Credentials::AccessKey(_) => tls,
    };
    let target = |address: &String| {
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| tuned(endpoint).tls_config(tls.clone()))
            .context(format!("endpoint `{address}`"))?;
        Ok(Target {
            address: address.clone(),
            transport: Transport::Remote(endpoint.connect_lazy()),
        })
    };
    addresses.iter().map(target).collect()
}

/// Sets the timeouts of a connection. Its HTTP/2 pings detect a paused or partitioned controller,
/// for which a watch or a tunnel would otherwise wait forever.
fn tuned(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(Duration::from_secs(3))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(10))
        .keep_alive_while_idle(true)
}

#[cfg(test)]
pub mod test;
