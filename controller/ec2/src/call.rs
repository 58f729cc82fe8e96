//! One authenticated request, and how its action calls the API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use nube_client::{Client, InProcess};
use nube_types::Labels;
use uuid::Uuid;

use crate::fault::Result;
use crate::params::{Form, Params};
use crate::{Extras, Signer};

/// Limit on one call with its retries. It covers an election.
const CALL_MAX: Duration = Duration::from_secs(15);

/// Builds a request of the API. Fields that are not named have their defaults.
macro_rules! message {
    ($type:ident { $($field:ident $(: $value:expr)?),* }) => {{
        #[allow(clippy::needless_update)]
        let message = nube_proto::v1::$type { $($field $(: $value)?,)* ..Default::default() };
        message
    }};
}

/// One read of the API.
macro_rules! read {
    ($call:expr, $service:ident . $method:ident ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? })) => {{
        let request = message!($type { $($field $(: $value)?),* });
        nube_client::call!($call.client, $call.action, $service.$method(request))
            .map_err($crate::fault::Fault::from)
    }};
}

/// All items of a list of the API.
macro_rules! all {
    ($call:expr, $service:ident . $method:ident ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) . $list:ident) => {{
        let request = message!($type { $($field $(: $value)?),* });
        nube_client::pages!($call.client, $call.action, $service.$method(request) -> $list).$list
    }};
}

/// One mutation, optionally with labels for its result. Read all parameters before the first one.
macro_rules! change {
    ($call:expr, $service:ident . $method:ident ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? })
        $(, $labels:expr)? $(,)?) => {{
        let (client, request_id) = $call.prepare(vec![$($labels)?])?;
        let request = message!($type { request_id $(, $field $(: $value)?)* });
        $call.finish(nube_client::call!(client, $call.action, $service.$method(request)))
    }};
}

/// A mutation for each item, after a dry run of them all, so that a bad one changes nothing.
macro_rules! for_all {
    ($call:expr, $items:expr, |$item:pat_param| $change:expr) => {{
        let mut results = Vec::new();
        for is_rehearsal in [true, false]
            .into_iter()
            .skip(usize::from($items.len() < 2))
        {
            $call.rehearse(is_rehearsal);
            for $item in $items {
                match $change {
                    Err(fault) if is_rehearsal && $crate::fault::Fault::is_dry_run(&fault) => {}
                    result => results.push(result?),
                }
            }
        }
        results
    }};
}

pub struct Call<'a> {
    form: &'a Form,
    pub params: Params<'a>,
    pub action: &'a str,
    /// For reads. Each mutation gets a client from [`Self::prepare`].
    pub client: Client,
    /// The project's twelve digits.
    pub account: String,
    pub region: &'a str,
    pub is_dry_run: bool,
    id: Uuid,
    services: InProcess,
    is_rehearsal: AtomicBool,
    /// The mutations that have succeeded.
    steps: AtomicU32,
}

pub fn derive_id(scope: &[u8], text: &[u8]) -> Uuid {
    let mut hasher = blake3::Hasher::new();
    hasher.update(scope).update(&[0]).update(text);
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    Uuid::from_bytes(bytes)
}

/// The services carry the caller's identity, so the client needs no token.
fn client(services: InProcess) -> Result<Client> {
    Ok(Client::in_process(services, "signed", CALL_MAX)?)
}

impl<'a> Call<'a> {
    pub fn new(form: &'a Form, signer: Signer, region: &'a str, id: Uuid) -> Result<Self> {
        let params = form.root();
        Ok(Self {
            form,
            action: params.required("Action")?,
            is_dry_run: params.flag("DryRun")? == Some(true),
            params,
            client: client(Arc::clone(&signer.services))?,
            account: signer.project.account(),
            region,
            id,
            services: signer.services,
            is_rehearsal: AtomicBool::new(false),
            steps: AtomicU32::new(0),
        })
    }

    pub fn check_all_read(&self) -> Result<()> {
        self.form.check_all_read()
    }

    /// Sixteen digits that a retry of this request gets too.
    pub fn digits(&self) -> String {
        format!("{:016x}", self.id.as_u64_pair().1)
    }

    /// A name for a resource that has none in EC2.
    pub fn name(&self, stem: &str) -> String {
        format!("{stem}-{:.10}", self.digits())
    }

    pub fn arn(&self, kind: &str, id: &str) -> String {
        format!("arn:aws:ec2:{}:{}:{kind}/{id}", self.region, self.account)
    }

    pub fn rehearse(&self, is_rehearsal: bool) {
        self.is_rehearsal.store(is_rehearsal, Ordering::Relaxed);
    }

    /// The client and the request id for the next mutation.
    pub fn prepare(&self, mut labels: Vec<(&'static str, Labels)>) -> Result<(Client, String)> {
        self.check_all_read()?;
        labels.retain(|(_, labels)| !labels.is_empty());
        let is_rehearsal = self.is_rehearsal.load(Ordering::Relaxed);
        let dry_run = self.is_dry_run || is_rehearsal;
        let (services, extras) = (Arc::clone(&self.services), Extras { dry_run, labels });
        let client = client(Arc::new(move |mut request| {
            request.extensions_mut().insert(extras.clone());
            services(request)
        }))?;
        let id = match self.steps.load(Ordering::Relaxed) {
            _ if is_rehearsal => Uuid::new_v4(),
            0 => self.id,
            step => derive_id(self.id.as_bytes(), &step.to_be_bytes()),
        };
        Ok((client, id.to_string()))
    }

    pub fn finish<T>(&self, result: nube_client::error::Result<T>) -> Result<T> {
        self.steps
            .fetch_add(result.is_ok().into(), Ordering::Relaxed);
        Ok(result?)
    }
}
