//! Renews and revokes operator certificates.

use nube_proto::v1;
use nube_state::cluster::operator::{self, RevokeOperatorCertificates};
use nube_state::{Command, State};
use tonic::{Request, Status};

use crate::api::mutate::{self, mutate};
use crate::auth;
use crate::auth::identity;
use crate::auth::identity::Role;
use crate::context::Context;
use crate::wire::status;

pub async fn renew(
    context: &Context,
    request: Request<v1::RenewOperatorCertificateRequest>,
) -> Result<v1::RenewOperatorCertificateResponse, Status> {
    let old_certificate = identity::of(&request);
    let (caller, request) = auth::take(request)?;
    let Ok(old_certificate) = old_certificate else {
        // The certificate would outlive the deletion of the key.
        return Err(status::forbidden(
            "an access key cannot get a certificate; run `cloud-controller certify-operator` on \
             a controller's host",
        ));
    };
    // Linearizable: this controller may not know of a revocation yet.
    let state = context.read().await?;
    if !caller.is_still_valid(&state) {
        return Err(status::unauthenticated(auth::REVOKED));
    }
    let name = identity::operator_name(operator::next_number(&state, rand::random()));
    let csr = &request.certificate_signing_request;
    let authority = context.tls.authorities().now();
    let issuer = super::join::renewer(&authority, &state, &old_certificate)?;
    let certificate = super::join::issue(context, issuer, Role::Operator, &name, csr)?;
    tracing::info!(name, source = caller.source, "operator certificate issued");
    Ok(v1::RenewOperatorCertificateResponse { certificate })
}

pub async fn revoke(
    context: &Context,
    request: Request<v1::RevokeOperatorCertificatesRequest>,
) -> Result<v1::RevokeOperatorCertificatesResponse, Status> {
    // All certificates of the first releases have number zero, so none can be the exception.
    let except = auth::caller(&request)?.certificate;
    if except == Some(0) {
        let text = "renew this certificate first: it has no number of its own".to_owned();
        return Err(status::precondition("RENEW_FIRST", text));
    }
    let (permit, change) = mutate::take(request)?;
    let revoke = |_: &State| {
        Ok(Command::RevokeOperatorCertificates(
            RevokeOperatorCertificates { except },
        ))
    };
    mutate(context, &change, &permit, revoke).await?;
    Ok(v1::RevokeOperatorCertificatesResponse {})
}
