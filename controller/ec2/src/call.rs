//! One authenticated request, and how its action calls the API.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use nube_client::Client;
use nube_proto::rpc::{DRY_RUN_ID, Mutation, Paged, Rpc};
use uuid::Uuid;

use crate::Signer;
use crate::fault::Result;
use crate::params::{Form, Params};

/// The time limit of one call with its retries. It is long enough to cover an election.
const CALL_MAX: Duration = Duration::from_secs(15);
/// No request makes this many mutations.
const LAST_STEPS: u32 = 1 << 31;

pub struct Call<'a> {
    form: &'a Form,
    pub params: Params<'a>,
    pub action: &'a str,
    pub client: Client,
    /// The project's twelve digits.
    pub account: String,
    pub region: &'a str,
    /// The host name under which the client reached this endpoint.
    pub host: &'a str,
    pub is_dry_run: bool,
    id: Uuid,
    /// While this is set, mutations are dry runs, even if the request is not one.
    is_rehearsal: AtomicBool,
    /// The number of mutations that have succeeded. It gives each its own request id.
    steps: AtomicU32,
}

/// Returns an id that depends only on the scope and the text.
pub fn derive_id(scope: &[u8], text: &[u8]) -> Uuid {
    let mut hasher = blake3::Hasher::new();
    hasher.update(scope).update(&[0]).update(text);
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    Uuid::from_bytes(bytes)
}

impl<'a> Call<'a> {
    pub fn new(form: &'a Form, signer: Signer, region: &'a str, id: Uuid) -> Result<Self> {
        let params = form.root();
        Ok(Self {
            form,
            action: params.required("Action")?,
            is_dry_run: params.is_true("DryRun")?,
            params,
            // The services carry the caller's identity, so the client needs no token.
            client: Client::in_process(signer.services, "signed", CALL_MAX)?,
            account: signer.project.account(),
            host: "",
            region,
            id,
            is_rehearsal: AtomicBool::new(false),
            steps: AtomicU32::new(0),
        })
    }

    pub fn check_all_read(&self) -> Result<()> {
        self.form.check_all_read()
    }

    /// Returns sixteen hexadecimal digits that are the same for each retry of this request.
    pub fn digits(&self) -> String {
        let (_, low_bits) = self.id.as_u64_pair();
        format!("{low_bits:016x}")
    }

    /// Returns a name for a resource that has none in EC2.
    pub fn name(&self, stem: &str) -> String {
        format!("{stem}-{:.10}", self.digits())
    }

    pub fn arn(&self, kind: &str, id: &str) -> String {
        format!("arn:aws:ec2:{}:{}:{kind}/{id}", self.region, self.account)
    }

    /// Sets whether the following mutations are dry runs.
    pub fn rehearse(&self, is_rehearsal: bool) {
        self.is_rehearsal.store(is_rehearsal, Ordering::Relaxed);
    }

    pub async fn read<R: Rpc>(&self, request: R) -> Result<R::Response> {
        Ok(self.client.call(self.action, request).await?)
    }

    /// Returns the items of all pages of a list.
    pub async fn read_all<R: Paged>(&self, request: R) -> Result<Vec<R::Item>> {
        let mut response = self.client.all(self.action, request).await?;
        Ok(std::mem::take(R::page(&mut response).0))
    }

    /// Sends one mutation. The action must have read all its parameters before the first one.
    pub async fn change<R: Rpc<Request: Mutation>>(&self, mut request: R) -> Result<R::Response> {
        *request.message().request_id() = self.request_id()?;
        self.finish(self.client.call(self.action, request).await)
    }

    /// Changes each item. Several get a dry run first, so that a bad one changes nothing.
    pub async fn change_each<'i, I, T, F>(
        &self,
        items: &'i [I],
        change: impl Fn(&'i I) -> F,
    ) -> Result<Vec<T>>
    where
        F: Future<Output = Result<T>>,
    {
        let mut results = Vec::new();
        let passes: &[bool] = if items.len() > 1 {
            &[true, false]
        } else {
            &[false]
        };
        for &is_rehearsal in passes {
            self.rehearse(is_rehearsal);
            for item in items {
                match change(item).await {
                    // A dry run reports its success as an error.
                    Err(fault) if is_rehearsal && fault.is_dry_run() => {}
                    result => results.push(result?),
                }
            }
        }
        Ok(results)
    }

    /// Returns the request id for the next mutation. A retry of the request gets the same sequence
    /// of ids. It fails if a parameter is unread, so that an unsupported request changes nothing.
    pub fn request_id(&self) -> Result<String> {
        self.check_all_read()?;
        if self.is_rehearsal.load(Ordering::Relaxed) {
            return Ok(DRY_RUN_ID.to_owned());
        }
        let id = match self.steps.load(Ordering::Relaxed) {
            0 => self.id,
            step => derive_id(self.id.as_bytes(), &step.to_be_bytes()),
        };
        Ok(match self.is_dry_run {
            true => format!("{DRY_RUN_ID}:{id}"),
            false => id.to_string(),
        })
    }

    /// Gives the remaining mutations request ids that do not depend on the number of earlier ones,
    /// which a retry may skip.
    pub fn begin_last_steps(&self) {
        self.steps.store(LAST_STEPS, Ordering::Relaxed);
    }

    /// Counts a mutation that succeeded, so that the next one gets another request id.
    pub fn finish<T>(&self, result: nube_client::error::Result<T>) -> Result<T> {
        self.steps
            .fetch_add(result.is_ok().into(), Ordering::Relaxed);
        Ok(result?)
    }
}
