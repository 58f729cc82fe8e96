//! The client's error type. Maps gRPC statuses to messages, hints and exit codes.

use std::collections::HashMap;
use std::fmt::Display;

use nube_types::text::escape;
use tonic::{Code, Status};
use tonic_types::StatusExt;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Exit codes, as `--help` documents them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Any other failure.
    Failed = 1,
    /// Invalid command line (clap uses the same code).
    Usage = 2,
    /// The resource does not exist.
    NotFound = 3,
    /// No controller answered in time.
    Unavailable = 4,
    /// The name is taken, or there was a concurrent change.
    Conflict = 5,
    /// No host has capacity, or a quota is exhausted.
    NoCapacity = 6,
    /// The caller is not authenticated or not authorized.
    Forbidden = 7,
}

impl Exit {
    pub fn code(self) -> u8 {
        self as u8
    }
}

#[derive(Debug)]
pub struct Error {
    exit: Exit,
    message: String,
    details: Vec<String>,
    hint: Option<String>,
    /// Boxed: most errors have none, and every result would carry its size.
    refusal: Option<Box<Refusal>>,
    is_untrusted: bool,
}

/// Structured details of a controller's error.
#[derive(Debug)]
struct Refusal {
    /// The controller's own text. It is empty for an error that the client has found.
    cause: String,
    code: Code,
    field: String,
    reason: String,
    metadata: HashMap<String, String>,
    subject: Option<Subject>,
}

/// The resource that was not found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// For example `instance`.
    pub kind: String,
    /// The name or id in the request.
    pub name: String,
}

impl Error {
    pub fn new(exit: Exit, message: impl Display) -> Self {
        Self {
            exit,
            message: message.to_string(),
            details: Vec::new(),
            hint: None,
            refusal: None,
            is_untrusted: false,
        }
    }

    /// An error with exit code 1.
    pub fn failed(message: impl Display) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// An error with exit code 2.
    pub fn usage(message: impl Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// A connection has failed, because one side does not accept the other's certificate.
    pub fn untrusted(message: impl Display) -> Self {
        Self {
            is_untrusted: true,
            ..Self::new(Exit::Unavailable, message)
        }
    }

    /// An invalid field that the client found by itself.
    pub fn invalid(field: &str, message: impl Display) -> Self {
        let refusal = Refusal {
            cause: String::new(),
            code: Code::InvalidArgument,
            field: field.to_owned(),
            reason: String::new(),
            metadata: HashMap::new(),
            subject: None,
        };
        Self {
            refusal: Some(Box::new(refusal)),
            ..Self::usage(message)
        }
    }

    /// Returns the controller's own text, without the action that the message begins with.
    pub fn cause(&self) -> Option<&str> {
        let cause = self.refusal.as_ref().map(|refusal| refusal.cause.as_str());
        cause.filter(|cause| !cause.is_empty() && self.message.ends_with(cause))
    }

    /// Adds the next step.
    pub fn hint(mut self, hint: impl Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }

    /// Adds one indented line below the message.
    pub fn detail(mut self, line: impl Display) -> Self {
        self.details.push(line.to_string());
        self
    }

    /// Converts a controller's error. The message begins with `action`, such as `launch`.
    pub fn from_status(action: &str, status: &Status) -> Self {
        let exit = exit_of(status.code());
        let message = match status.message() {
            "" => format!("{action}: {}", status.code()),
            text => format!("{action}: {text}"),
        };
        let details = status.get_error_details();
        let mut lines = Vec::new();
        if let Some(bad_request) = details.bad_request() {
            let violations = bad_request.field_violations.iter();
            lines.extend(violations.map(|v| format!("{}: {}", v.field, v.description)));
        }
        if let Some(precondition) = details.precondition_failure() {
            let violations = precondition.violations.iter();
            lines.extend(violations.map(|v| format!("{}: {}", v.subject, v.description)));
        }
        // The first violation often repeats the message. A quota's violation only rewords it, and
        // is never listed.
        lines.retain(|line| !message.contains(line.as_str()));
        let violation = details
            .bad_request()
            .and_then(|request| request.field_violations.first());
        let field = violation
            .map(|violation| violation.field.clone())
            .unwrap_or_default();
        let reason = reason_of(status);
        let server_hint = details.help().and_then(|help| help.links.first());
        let hint = match server_hint {
            Some(link) => Some(format!("{} {}", link.description, link.url)),
            None => hint_of(status.code(), &reason)
                .map(str::to_owned)
                .or_else(|| crate::listing::hint(&details.resource_info()?.resource_type)),
        };
        let subject = details.resource_info().map(|info| Subject {
            kind: info.resource_type.clone(),
            name: info.resource_name.clone(),
        });
        Self {
            exit,
            message,
            details: lines,
            hint,
            refusal: Some(Box::new(Refusal {
                code: status.code(),
                cause: status.message().to_owned(),
                field,
                reason,
                metadata: details
                    .error_info()
                    .map(|info| info.metadata.clone())
                    .unwrap_or_default(),
                subject,
            })),
            is_untrusted: false,
        }
    }

    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// The controller's reason code, such as `COMPACTED`; empty if there is none.
    pub fn reason(&self) -> &str {
        self.refusal.as_ref().map_or("", |refusal| &refusal.reason)
    }

    /// A value that the controller has given with its reason.
    pub fn metadata(&self, key: &str) -> Option<&str> {
        self.refusal.as_ref()?.metadata.get(key).map(String::as_str)
    }

    /// Whether the controller does not accept the credentials at all.
    pub fn is_unauthenticated(&self) -> bool {
        let refusal = self.refusal.as_ref();
        refusal.is_some_and(|refusal| refusal.code == Code::Unauthenticated)
    }

    /// Whether the call has ended at a certificate that one side does not accept.
    pub fn is_untrusted(&self) -> bool {
        self.is_untrusted
    }

    /// Whether the controller is older than the call.
    pub fn is_unimplemented(&self) -> bool {
        let refusal = self.refusal.as_ref();
        refusal.is_some_and(|refusal| refusal.code == Code::Unimplemented)
    }

    /// The request's invalid field; empty if there is none.
    pub fn field(&self) -> &str {
        self.refusal.as_ref().map_or("", |refusal| &refusal.field)
    }

    /// The message and its details. The text is untrusted.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        let details = self.details.iter().map(String::as_str);
        self.message.trim_end().lines().chain(details)
    }

    pub fn next_step(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// The resource that was not found, if the controller reported it.
    pub fn subject(&self) -> Option<&Subject> {
        self.refusal.as_ref()?.subject.as_ref()
    }

    /// The text for standard error. Control characters are escaped, because names, reasons and
    /// messages are untrusted.
    pub fn render(&self) -> String {
        // Keep the server's line breaks: an error may have one line per host.
        let mut lines = self.message.trim_end().lines().map(escape);
        let mut text = format!("error: {}\n", lines.next().unwrap_or_default());
        for line in lines {
            text.push_str(&format!("  {line}\n"));
        }
        for line in &self.details {
            text.push_str(&format!("  {}\n", escape(line)));
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("hint: {}\n", escape(hint.trim_end())));
        }
        text
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::failed(format!("json: {error}"))
    }
}

/// Adds context to any displayable error.
pub trait Context<T> {
    /// Wraps the error as `<what>: <error>`, exit code 1.
    fn context(self, what: impl Display) -> Result<T>;
}

impl<T, E: Display> Context<T> for std::result::Result<T, E> {
    fn context(self, what: impl Display) -> Result<T> {
        self.map_err(|error| Error::failed(format!("{what}: {error}")))
    }
}

/// The reason code of a controller's error (`google.rpc.ErrorInfo`).
pub fn reason_of(status: &Status) -> String {
    let info = status.get_details_error_info();
    info.map(|info| info.reason).unwrap_or_default()
}

fn exit_of(code: Code) -> Exit {
    match code {
        Code::NotFound => Exit::NotFound,
        Code::Unavailable | Code::DeadlineExceeded => Exit::Unavailable,
        Code::AlreadyExists | Code::Aborted => Exit::Conflict,
        Code::ResourceExhausted => Exit::NoCapacity,
        Code::Unauthenticated | Code::PermissionDenied => Exit::Forbidden,
        _ => Exit::Failed,
    }
}

/// The next step, by reason where there is one, otherwise by code.
fn hint_of(code: Code, reason: &str) -> Option<&'static str> {
    let by_reason = match reason {
        "REQUEST_ID_REUSED" => "this --request-id was used for another request: generate a new one",
        "NO_CAPACITY" => {
            "see smaller types with `cloudctl type list`; an operator sees the capacity of each host \
             with `cloudctl node list`"
        }
        "QUOTA_EXCEEDED" => "`cloudctl project quota` shows what is used, and how much is left",
        "STORAGE_FULL" => {
            "`cloudctl image list` and `snapshot list` show what could be deleted; the operator \
             can give the controllers more disk space"
        }
        "SPENDING_LIMIT" => "`cloudctl budget show` shows the limit and what was spent",
        "TOO_FAST" => "lists and `cloudctl watch` return many resources in one request",
        "GUEST_UNREACHABLE" => "`cloudctl show NAME` and `cloudctl logs NAME` show its state",
        "REVISION_CHANGED" => {
            "the preview is out of date: run `launch --dry-run` again, or omit --if-revision"
        }
        "COMPACTED" => {
            "these changes are no longer retained: omit --after to start from the current state"
        }
        "SHARES_KERNEL" => {
            "use a VM image; `cloudctl project isolation` shows and sets the required isolation"
        }
        "NOT_EMPTY" => "with --project NAME, `cloudctl list`, `ssh-key list`, `image list` show it",
        "ROLE_MISSING" => {
            "`cloudctl principal role NAME ROLE`, with --project or --cluster, grants it"
        }
        "RESOURCE_CHANGED" => "read it again for its new revision, or omit --if-revision",
        "PROTECTED" => "`cloudctl update NAME --unprotect` removes the protection",
        "LAST_KEY" => "attach another key first, or use --force; `cloudctl exec` needs no key",
        "SSH_KEY_REVOKED" => "connect again with another key",
        "WRONG_STATE" => "`cloudctl why NAME` shows how it reached this state",
        "IN_USE" => "see what uses it with `cloudctl list -o wide`, and delete that first",
        "USED_ELSEWHERE" => "`cloudctl image unpublish` and `image unshare` prevent new launches",
        "SEVERAL_VERSIONS" => "`cloudctl image list` shows them; --all-versions deletes all",
        _ => return hint_of_code(code),
    };
    Some(by_reason)
}

fn hint_of_code(code: Code) -> Option<&'static str> {
    match code {
        Code::Unimplemented => Some("a controller runs an older release: see `cloudctl status`"),
        Code::AlreadyExists => Some("choose another name, or delete the old one first"),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => Some(
            "`cloudctl status` shows the controllers; repeating the command with the same \
             --request-id is safe",
        ),
        Code::Unauthenticated => Some(
            "the login, certificate or access key is not accepted (expired, deleted, or from another \
             cluster): `cloudctl context show` shows which one is used, and `cloudctl login URL` \
             logs in again",
        ),
        Code::PermissionDenied => Some(
            "`cloudctl whoami` shows your roles; an admin gives one with `cloudctl principal \
             role NAME ROLE --project PROJECT`",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use tonic_types::ErrorDetails;

    #[test]
    fn each_code_has_its_exit() {
        let table = [
            (Code::NotFound, 3),
            (Code::Unavailable, 4),
            (Code::DeadlineExceeded, 4),
            (Code::AlreadyExists, 5),
            (Code::Aborted, 5),
            (Code::ResourceExhausted, 6),
            (Code::InvalidArgument, 1),
            (Code::FailedPrecondition, 1),
            (Code::PermissionDenied, 7),
            (Code::Unauthenticated, 7),
            (Code::Internal, 1),
        ];
        for (code, exit) in table {
            assert_eq!(exit_of(code).code(), exit, "{code:?}");
        }
    }

    #[test]
    fn field_violations_are_listed_and_hints_follow() {
        let details = ErrorDetails::with_bad_request_violation("name", "at most 63 bytes");
        let status =
            Status::with_error_details(Code::InvalidArgument, "the request is not valid", details);
        let text = Error::from_status("launch", &status).render();
        assert_eq!(
            text,
            "error: launch: the request is not valid\n  name: at most 63 bytes\n"
        );
        let details = ErrorDetails::with_resource_info("image", "x", "", "not found");
        let status = Status::with_error_details(Code::NotFound, "image `x` not found", details);
        let text = Error::from_status("launch", &status).render();
        assert!(text.starts_with("error: launch: image `x` not found\nhint: "));
    }

    #[test]
    fn an_exceeded_quota_is_stated_once() {
        let details =
            ErrorDetails::with_quota_failure_violation("vcpus", "limit 2, used 2, asked 1");
        let text = "quota of vcpus exceeded: 1 asked for, 2 of 2 used";
        let status = Status::with_error_details(Code::ResourceExhausted, text, details);
        let error = Error::from_status("clone", &status);
        assert_eq!(Vec::from_iter(error.lines()), [format!("clone: {text}")]);
    }

    #[test]
    fn each_reason_suggests_the_next_step() {
        let table = [
            (
                Code::ResourceExhausted,
                "QUOTA_EXCEEDED",
                6,
                "project quota",
            ),
            (Code::ResourceExhausted, "NO_CAPACITY", 6, "node list"),
            (Code::ResourceExhausted, "TOO_FAST", 6, "cloudctl watch"),
            (Code::Aborted, "REVISION_CHANGED", 5, "--dry-run"),
            (Code::OutOfRange, "COMPACTED", 1, "--after"),
            (Code::PermissionDenied, "PERMISSION_DENIED", 7, "whoami"),
            (Code::Unauthenticated, "UNAUTHENTICATED", 7, "context show"),
            (Code::FailedPrecondition, "IN_USE", 1, "delete that first"),
            (Code::FailedPrecondition, "NOT_EMPTY", 1, "--project"),
            (Code::FailedPrecondition, "USED_ELSEWHERE", 1, "unshare"),
            (
                Code::FailedPrecondition,
                "SEVERAL_VERSIONS",
                1,
                "--all-versions",
            ),
            (
                Code::FailedPrecondition,
                "SHARES_KERNEL",
                1,
                "project isolation",
            ),
            (
                Code::FailedPrecondition,
                "ROLE_MISSING",
                1,
                "principal role",
            ),
            (Code::FailedPrecondition, "WRONG_STATE", 1, "cloudctl why"),
        ];
        for (code, reason, exit, step) in table {
            let info = ErrorDetails::with_error_info(reason, "nube", []);
            let status = Status::with_error_details(code, "no", info);
            let error = Error::from_status("do", &status);
            assert_eq!(error.exit().code(), exit, "{reason}");
            assert_eq!(error.reason(), reason);
            let text = error.render();
            let hint = text.lines().find(|line| line.starts_with("hint: "));
            assert!(hint.is_some_and(|hint| hint.contains(step)), "{text}");
        }
    }

    #[test]
    fn a_server_cannot_drive_the_terminal() {
        let status = Status::invalid_argument("bad \u{1b}]0;owned\u{7} \u{9b}31m\r");
        let text = Error::from_status("show", &status).render();
        assert!(
            !text.contains(['\u{1b}', '\u{7}', '\u{9b}', '\r']),
            "{text}"
        );
        assert!(text.contains("\\u{1b}]0;owned"));
    }

    #[test]
    fn a_missing_resource_is_followed_by_the_list_of_its_kind() {
        for (kind, command) in [
            ("volume", "volume list"),
            ("load balancer", "load-balancer list"),
        ] {
            let details = ErrorDetails::with_resource_info(kind, "nosuch", "", "not found");
            let status = Status::with_error_details(Code::NotFound, "not found", details);
            let hint = format!("names and ids: `cloudctl {command}`");
            assert_eq!(
                Error::from_status("show", &status).next_step(),
                Some(&*hint)
            );
        }
    }
}
