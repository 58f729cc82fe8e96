//! Gets the credentials with which AWS clients use the EC2 endpoint.

use std::time::Duration;

use nube_proto::v1::access_key_service_client::AccessKeyServiceClient as Keys;
use nube_proto::v1::{
    AccessKey, AccessRole, AwsCredentials, CreateAccessKeyRequest, CreatePrincipalRequest,
    GetAwsCredentialsRequest, GetPrincipalRequest, ListAccessKeysRequest, Principal, PrincipalKind,
    SetRoleRequest, WhoAmIRequest, WhoAmIResponse,
};
use nube_types::limits::NAME_BYTES_MAX;

use crate::Client;
use crate::error::{Error, Exit, Result};

/// The time to wait for one controller's answer, before the next is asked.
const PATIENCE: Duration = Duration::from_secs(3);

/// Returns the key that AWS clients act as, or `None` for the caller's own. AWS clients cannot name
/// a project, so a cluster admin gets a key of the current project's service principal.
pub async fn key(
    client: &Client,
    role: Option<AccessRole>,
    now_ms: u64,
) -> Result<Option<AccessKey>> {
    let caller = client.call("whoami", WhoAmIRequest {}).await?;
    match caller.cell_role() {
        AccessRole::Admin => {
            let role = role.unwrap_or(AccessRole::Member);
            service_key(client, &caller, role, now_ms).await.map(Some)
        }
        AccessRole::Unspecified if role.is_none_or(|role| role == caller.project_role()) => {
            Ok(None)
        }
        AccessRole::Unspecified => {
            let text = "AWS clients act as your access key, which has another role";
            Err(Error::failed(text).hint("leave out --role, or use a key with that role"))
        }
        _ => {
            let text = "AWS clients need an access key of a project, and yours is the cluster's";
            Err(Error::failed(text).hint("use a project's key, or ask a cluster admin"))
        }
    }
}

/// Returns the oldest valid key with this role, and creates one if there is none.
async fn service_key(
    client: &Client,
    caller: &WhoAmIResponse,
    role: AccessRole,
    now_ms: u64,
) -> Result<AccessKey> {
    // It may create the principal, set its role and create the key.
    client.allow_mutations(3)?;
    let principal = service_principal(client, caller).await?;
    // Never lower the role, because that would restrict the principal's other keys.
    let mut roles = principal.roles.iter();
    if !roles.any(|binding| binding.project_id == caller.project_id && binding.role() >= role) {
        let request = SetRoleRequest {
            request_id: client.request_id(),
            principal: principal.id.clone(),
            project: caller.project_id.clone(),
            role: role.into(),
        };
        client.call("set role", request).await?;
    }
    let request = ListAccessKeysRequest::default();
    let listed = client.all("list access keys", request).await?;
    let fits = |key: &AccessKey| {
        let is_valid = !key.asleep && (key.expires_at_ms == 0 || key.expires_at_ms > now_ms);
        is_valid
            && key.principal_id == principal.id
            && key.project_id == caller.project_id
            && key.role() == role
    };
    let fitting = listed.access_keys.into_iter().filter(fits);
    if let Some(key) = fitting.min_by_key(|key| key.created_at_ms) {
        return Ok(key);
    }
    let request = CreateAccessKeyRequest {
        request_id: client.request_id(),
        principal: principal.id,
        project: caller.project_id.clone(),
        role: role.into(),
        ttl_seconds: 0,
    };
    let created = client.call("create access key", request).await?;
    created
        .access_key
        .ok_or_else(|| Error::failed("create access key: the answer has no key"))
}

/// Returns the project's service principal for AWS clients, and creates it if it is missing.
async fn service_principal(client: &Client, caller: &WhoAmIResponse) -> Result<Principal> {
    let name =
        Some(format!("aws-{}", caller.project_name)).filter(|name| name.len() <= NAME_BYTES_MAX);
    let name = name.unwrap_or_else(|| format!("aws-{}", caller.project_id));
    let request = GetPrincipalRequest {
        principal: name.clone(),
    };
    match client.call("show principal", request).await {
        Ok(principal) if principal.kind() == PrincipalKind::Service => Ok(principal),
        Ok(_) => Err(
            Error::failed(format!("principal `{name}` is a user, not a service"))
                .hint("run this command with an access key of the project"),
        ),
        Err(error) if error.exit() == Exit::NotFound => {
            let request = CreatePrincipalRequest {
                request_id: client.request_id(),
                name,
                kind: PrincipalKind::Service.into(),
            };
            client.call("create principal", request).await
        }
        Err(error) => Err(error),
    }
}

/// Returns the AWS credentials of an access key, or of the caller's if `access_key` is empty. Each
/// controller answers with its own endpoint, so they are asked in a fixed order.
pub async fn credentials(client: &Client, access_key: String) -> Result<AwsCredentials> {
    let request = GetAwsCredentialsRequest { access_key };
    let mut controllers: Vec<_> = client.each().collect();
    controllers.sort_by_key(|(address, _)| *address);
    for (_, link) in controllers {
        let mut keys = Keys::new(link);
        let answer =
            tokio::time::timeout(PATIENCE, keys.get_aws_credentials(request.clone())).await;
        if let Ok(Ok(answer)) = answer {
            return Ok(answer.into_inner());
        }
    }
    client.call("get AWS credentials", request).await
}
