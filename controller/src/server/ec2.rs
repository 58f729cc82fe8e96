//! Connects the EC2 endpoint to this controller's access keys and services.

use std::sync::Arc;

use futures::future::BoxFuture;
use nube_client::InProcess;
use nube_ec2::{Keys, Refused, Signer};
use nube_state::{AccessKey, State};
use nube_types::AccessKeyId;

use crate::auth::Credentials;
use crate::context::SharedContext;

/// The keys and services as one connection uses them.
pub struct Connected {
    pub context: SharedContext,
    pub services: InProcess,
    /// The client's IP address.
    pub source: String,
}

impl Connected {
    fn signer(&self, state: &State, key: &AccessKey) -> Option<Signer> {
        let credentials = Credentials::Token(key.id, key.secret_hash);
        let services = Arc::clone(&self.services);
        Some(Signer {
            secret: self.context.secret().signing_secret(key),
            project: key
                .project
                .or(state.cluster.map(|cluster| cluster.default_project))?,
            services: Arc::new(move |mut request| {
                request.extensions_mut().insert(credentials.clone());
                services(request)
            }),
        })
    }
}

impl Keys for Connected {
    fn find(&self, id: AccessKeyId) -> BoxFuture<'_, Result<Signer, Refused>> {
        let find_signer = move |state: &State| self.signer(state, state.access_keys.get(&id)?);
        Box::pin(async move {
            if let Some(signer) = find_signer(&self.context.views.now()) {
                return Ok(signer);
            }
            // Another controller may just have created the key.
            let counted = self.context.rates.of_address(Some(&self.source));
            counted.map_err(|_| Refused::TooFast)?;
            let state = self
                .context
                .read()
                .await
                .map_err(|_| Refused::Unavailable)?;
            find_signer(&state).ok_or(Refused::Unknown)
        })
    }
}
