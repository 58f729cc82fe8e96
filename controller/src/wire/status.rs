//! Maps errors to gRPC statuses with a code, a reason and `google.rpc.Status` details. The causes
//! of internal faults are logged here and not returned.

use std::collections::HashMap;
use std::time::Duration;

use nube_state::Refusal;
use nube_types::limits::REQUESTS_PER_SECOND_MAX;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::images::blob::BlobError;

/// `ErrorInfo.domain` of every error.
pub const DOMAIN: &str = "nube";

pub fn with_reason(code: Code, reason: &str, text: String, mut details: ErrorDetails) -> Status {
    details.set_error_info(reason, DOMAIN, HashMap::new());
    Status::with_error_details(code, text, details)
}

/// The same error, with metadata beside its reason.
pub fn with_metadata(status: &Status, metadata: HashMap<String, String>) -> Status {
    let mut details = status.get_error_details();
    let reason = details.error_info().map(|info| info.reason.clone());
    details.set_error_info(reason.unwrap_or_default(), DOMAIN, metadata);
    Status::with_error_details(status.code(), status.message(), details)
}

/// The same error. If it is about a quota, its text ends with the advice.
pub fn with_quota_advice(status: Status, advice: &str) -> Status {
    let details = status.get_error_details();
    let reason = details.error_info().map(|info| info.reason.as_str());
    if reason != Some("QUOTA_EXCEEDED") {
        return status;
    }
    let text = format!("{}; {advice}", status.message());
    Status::with_error_details(status.code(), text, details)
}

fn plain(code: Code, reason: &str, text: String) -> Status {
    with_reason(code, reason, text, ErrorDetails::new())
}

/// A field that breaks a rule.
pub fn invalid(field: &str, rule: impl Into<String>) -> Status {
    let rule = rule.into();
    let text = format!("{field}: {rule}");
    let details = ErrorDetails::with_bad_request_violation(field, rule);
    with_reason(Code::InvalidArgument, "INVALID_FIELD", text, details)
}

/// A resource that does not exist or belongs to another project. Both look the same.
pub fn not_found(kind: impl std::fmt::Display, reference: &str) -> Status {
    let quoted: String = reference.chars().take(80).collect();
    let quoted = quoted.escape_debug();
    let text = format!("{kind} `{quoted}` not found");
    let mut details = ErrorDetails::new();
    details.set_resource_info(kind.to_string(), quoted.to_string(), "", "not found");
    with_reason(Code::NotFound, "NOT_FOUND", text, details)
}

/// Missing or invalid credentials.
pub fn unauthenticated(text: &str) -> Status {
    plain(Code::Unauthenticated, "UNAUTHENTICATED", text.to_owned())
}

/// Authenticated but not allowed. The text names the required permission.
pub fn forbidden(text: &str) -> Status {
    plain(Code::PermissionDenied, "PERMISSION_DENIED", text.to_owned())
}

/// Changes since that revision are no longer kept here.
pub fn compacted(text: String) -> Status {
    plain(Code::OutOfRange, "COMPACTED", text)
}

/// No host fits.
pub fn no_capacity(text: String) -> Status {
    plain(Code::ResourceExhausted, "NO_CAPACITY", text)
}

/// The caller has reached a per-caller limit.
pub fn too_many(what: &str) -> Status {
    let text = format!("you hold as many {what} here as one caller may; close some first");
    plain(Code::ResourceExhausted, "SHARE_USED_UP", text)
}

/// The caller has exceeded its rate limit. The details carry the retry delay.
pub fn too_fast(wait: Duration) -> Status {
    let text = format!(
        "more than {REQUESTS_PER_SECOND_MAX} requests per second; ask again in {} ms",
        wait.as_millis().max(1)
    );
    let details = ErrorDetails::with_retry_info(Some(wait));
    with_reason(Code::ResourceExhausted, "TOO_FAST", text, details)
}

/// The caller has made too many login attempts. The status carries no retry delay, so that clients
/// do not wait and guess again by themselves.
pub fn too_many_attempts(wait: Duration) -> Status {
    let text = format!("too many attempts; try again in {} s", wait.as_secs() + 1);
    plain(Code::ResourceExhausted, "TOO_MANY_ATTEMPTS", text)
}

/// Storage is full.
pub fn full(text: String) -> Status {
    plain(Code::ResourceExhausted, "STORAGE_FULL", text)
}

/// The resource's state does not allow the operation.
pub fn precondition(reason: &str, text: String) -> Status {
    plain(Code::FailedPrecondition, reason, text)
}

/// The resource has changed since the caller read it.
pub fn changed(text: &str) -> Status {
    plain(Code::Aborted, "RESOURCE_CHANGED", text.to_owned())
}

/// Another client has taken over the stream.
pub fn taken_over(text: &str) -> Status {
    plain(Code::Aborted, "TAKEN_OVER", text.to_owned())
}

const MEMBER_REMOVED: &str = "MEMBER_REMOVED";

/// The response to a controller that was removed.
pub fn member_removed(member: u64) -> Status {
    plain(
        Code::PermissionDenied,
        MEMBER_REMOVED,
        format!("member {member} was removed from this cluster"),
    )
}

/// Whether `status` is from [`member_removed`].
pub fn is_member_removed(status: &Status) -> bool {
    let info = status.get_details_error_info();
    status.code() == Code::PermissionDenied && info.is_some_and(|i| i.reason == MEMBER_REMOVED)
}

/// A temporary failure. Retrying is safe.
pub fn unavailable(cause: &dyn std::error::Error) -> Status {
    plain(Code::Unavailable, "UNAVAILABLE", cause.to_string())
}

/// The host could not open a stream to the guest, for the reason that it gave.
pub fn guest_unreachable(text: String) -> Status {
    plain(Code::Unavailable, "GUEST_UNREACHABLE", text)
}

/// An internal error. The cause is logged and not returned.
pub fn fault(step: &str, cause: &dyn std::fmt::Display) -> Status {
    tracing::error!("{step}: {cause}");
    let text = format!("{step} failed; the controller's log says why");
    plain(Code::Internal, "FAULT", text)
}

/// Why a committed command changed nothing. The metadata has the `kind` and the `name` of the
/// resource that the message is about.
pub fn from_refusal(refusal: &Refusal) -> Status {
    let status = with_code(refusal);
    let Some((kind, name)) = refusal.subject() else {
        return status;
    };
    let subject = [("kind", kind.to_string()), ("name", name.to_string())];
    with_metadata(
        &status,
        subject.map(|(key, value)| (key.to_owned(), value)).into(),
    )
}

fn with_code(refusal: &Refusal) -> Status {
    let text = refusal.to_string();
    let plain = |code, reason| plain(code, reason, text.clone());
    match refusal {
        Refusal::NotFound { kind, reference } => not_found(kind, reference),
        Refusal::Invalid { field, rule } => invalid(field, rule.clone()),
        Refusal::NameTaken { .. } => plain(Code::AlreadyExists, "NAME_TAKEN"),
        Refusal::DuplicateSshKey { .. } => plain(Code::AlreadyExists, "DUPLICATE_KEY"),
        Refusal::RequestIdReused => plain(Code::AlreadyExists, "REQUEST_ID_REUSED"),
        Refusal::LimitReached { what, limit } => {
            let mut details = ErrorDetails::new();
            details.add_quota_failure_violation(what.clone(), format!("at most {limit}"));
            with_reason(Code::ResourceExhausted, "LIMIT_REACHED", text, details)
        }
        Refusal::QuotaExceeded {
            resource,
            limit,
            used,
            asked,
        } => {
            let mut details = ErrorDetails::new();
            let description = format!("limit {limit}, used {used}, asked {asked}");
            details.add_quota_failure_violation(resource.clone(), description);
            with_reason(Code::ResourceExhausted, "QUOTA_EXCEEDED", text, details)
        }
        Refusal::RevisionChanged { .. } => plain(Code::Aborted, "REVISION_CHANGED"),
        Refusal::ResourceChanged { .. } => plain(Code::Aborted, "RESOURCE_CHANGED"),
        Refusal::Conflict { .. } | Refusal::Blocked { .. } => {
            plain(Code::FailedPrecondition, "CONFLICT")
        }
        Refusal::DuplicateRule(_) => plain(Code::AlreadyExists, "DUPLICATE_RULE"),
        Refusal::Protected(_) => plain(Code::FailedPrecondition, "PROTECTED"),
        Refusal::LastKey(_) => plain(Code::FailedPrecondition, "LAST_KEY"),
        Refusal::NotEmpty { .. } => plain(Code::FailedPrecondition, "NOT_EMPTY"),
        Refusal::RoleMissing { .. } => plain(Code::FailedPrecondition, "ROLE_MISSING"),
        Refusal::NoAddress => plain(Code::ResourceExhausted, "NO_ADDRESS"),
        Refusal::AddressInUse { .. } => plain(Code::FailedPrecondition, "ADDRESS_IN_USE"),
        Refusal::NoElasticAddress => plain(Code::ResourceExhausted, "NO_ELASTIC_ADDRESS"),
        Refusal::InUse { .. } => plain(Code::FailedPrecondition, "IN_USE"),
        Refusal::UsedElsewhere { .. } => plain(Code::FailedPrecondition, "USED_ELSEWHERE"),
        Refusal::SharesKernel { .. } => plain(Code::FailedPrecondition, "SHARES_KERNEL"),
        Refusal::SpendingLimit { .. } => plain(Code::ResourceExhausted, "SPENDING_LIMIT"),
        Refusal::NoRoom { .. } => no_capacity(text.clone()),
        Refusal::WrongState { .. } => plain(Code::FailedPrecondition, "WRONG_STATE"),
        // The controller retries these. A client sees one only after all attempts have failed.
        Refusal::StalePlacement { .. } | Refusal::StaleName { .. } | Refusal::IdTaken(_) => {
            plain(Code::Unavailable, "PLACEMENT_CONTENDED")
        }
        Refusal::LinkInvalid => plain(Code::FailedPrecondition, "LINK_INVALID"),
        Refusal::LoginRefused(_) => plain(Code::Unauthenticated, "LOGIN_REFUSED"),
        Refusal::TokenRefused => plain(Code::Unauthenticated, "TOKEN_REFUSED"),
        Refusal::QuorumAtRisk(_) => plain(Code::FailedPrecondition, "QUORUM_AT_RISK"),
        Refusal::RollRunning(_) => plain(Code::FailedPrecondition, "ROLL_RUNNING"),
        Refusal::Rotation(_) => plain(Code::FailedPrecondition, "ROTATION"),
        Refusal::Fence { .. } => plain(Code::FailedPrecondition, "HOST_NOT_LOST"),
        Refusal::Initialisation(_) => plain(Code::Unavailable, "NOT_INITIALISED"),
    }
}

pub(crate) fn blob_status(field: &str, error: &BlobError) -> Status {
    match error {
        BlobError::Absent(_) => precondition("BLOB_MISSING", format!("{field}: {error}")),
        BlobError::Mismatch(text) => invalid(field, text.clone()),
        BlobError::Full(_) => full(error.to_string()),
        BlobError::Store(_) => fault("the store of image files", error),
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_state::Kind;

    #[test]
    fn errors_carry_code_reason_and_field() {
        let status = invalid("name", "too long");
        assert_eq!(status.code(), Code::InvalidArgument);
        let violations = status.get_details_bad_request().expect("a violation");
        assert_eq!(violations.field_violations[0].field, "name");
        assert_eq!(
            status.get_details_error_info().expect("info").reason,
            "INVALID_FIELD"
        );
    }

    #[test]
    fn only_an_exceeded_quota_gets_advice_on_quotas() {
        let exceeded = from_refusal(&Refusal::QuotaExceeded {
            resource: "instances".to_owned(),
            limit: 2,
            used: 2,
            asked: 1,
        });
        let advised = with_quota_advice(exceeded, "raise it");
        assert_eq!(advised.code(), Code::ResourceExhausted);
        assert!(advised.message().ends_with("; raise it"), "{advised}");
        let other = with_quota_advice(invalid("name", "too long"), "raise it");
        assert!(!other.message().contains("raise it"), "{other}");
    }

    #[test]
    fn absent_things_answer_alike_and_without_control_characters() {
        let a = from_refusal(&Refusal::NotFound {
            kind: Kind::Instance,
            reference: "i-0000000000000001".to_owned(),
        });
        let b = not_found("instance", "i-0000000000000001");
        assert_eq!((a.code(), a.message()), (b.code(), b.message()));
        assert!(
            !not_found("image", "x\n\u{1b}[2J")
                .message()
                .contains(char::is_control)
        );
    }
}
