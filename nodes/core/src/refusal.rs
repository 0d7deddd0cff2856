//! Maps every kind of rejection to a gRPC status with machine-readable details.
//!
//! ```text
//!   request field   ── invalid()  ──> INVALID_ARGUMENT + BadRequest{field, value, fix} + ErrorInfo
//!   replicated data ── refused()  ──> status of its ErrorCode + ErrorInfo{reason = code, domain = featureops}
//!   no reply        ── Failure    ──> UNAVAILABLE, UNKNOWN ...: the message says whether a retry is safe
//! ```

use std::time::Duration;

use featureops_proto::log::Refusal;
use featureops_proto::{ErrorCode, NameError};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::replication::unit_key::Standing;

/// The domain of every `ErrorInfo`.
pub const DOMAIN: &str = "featureops";
/// The key in an `ErrorInfo`'s metadata that says how to follow the message on the command line.
pub const HINT: &str = "hint";
/// Maximum characters of a caller's value echoed in an error.
const SHOWN_CHARACTERS: usize = 80;
/// Characters of a field's path, which may hold a caller's names too.
const FIELD_CHARACTERS: usize = 160;
/// Characters of a message. A status travels in headers, several times encoded, and clients refuse above 16 KiB of them.
const MESSAGE_CHARACTERS: usize = 600;
/// Maximum field violations per error.
const FAULTS_MAX: usize = 8;

/// The gRPC code of a state machine rejection. This is the only such mapping. Problems specific to one node
/// are UNAVAILABLE.
#[must_use]
pub fn status_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::InvalidArgument | ErrorCode::ContentMismatch => Code::InvalidArgument,
        ErrorCode::NotFound => Code::NotFound,
        ErrorCode::AlreadyExists => Code::AlreadyExists,
        ErrorCode::EtagMismatch | ErrorCode::Fenced | ErrorCode::StaleDecision => Code::Aborted,
        ErrorCode::WrongState
        | ErrorCode::DigestMismatch
        | ErrorCode::CoolDown
        | ErrorCode::Frozen
        | ErrorCode::OverCap
        | ErrorCode::BelowFloor
        | ErrorCode::Tripped
        | ErrorCode::FeatureLevelTooLow
        | ErrorCode::WrongUnitKey => Code::FailedPrecondition,
        ErrorCode::NotPermitted | ErrorCode::AutonomyTooLow => Code::PermissionDenied,
        ErrorCode::TooFrequent | ErrorCode::LimitReached | ErrorCode::TooManyProducers => {
            Code::ResourceExhausted
        }
        ErrorCode::SequenceTooOld | ErrorCode::SequenceTooFar => Code::OutOfRange,
        ErrorCode::NotInitialized => Code::Unavailable,
    }
}

/// Why a command got no reply from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Another node leads, or none; nothing was proposed.
    NotLeader(String),
    /// The request cannot be handled yet; nothing was proposed.
    NotReady(String),
    /// The cluster's feature level cannot store the command yet; nothing was proposed.
    Upgrading,
    /// The proposer's queue is full; nothing was proposed.
    Overloaded(String),
    /// The state machine halted or the node is draining; nothing was proposed.
    Halted(String),
    /// The command breaks a bound of the log; nothing was proposed.
    TooLarge(String),
    /// The log may hold the command, or not.
    Unknown(String),
    /// The command took effect at this position, but this node's evaluations do not show it yet.
    Unseen(String),
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let (code, reason, message) = match failure {
            Failure::NotLeader(detail) => (
                Code::Unavailable,
                "NOT_LEADER",
                format!("this node cannot write now: {detail}; try again, or try another node"),
            ),
            Failure::NotReady(detail) => (
                Code::Unavailable,
                "NOT_READY",
                format!("{detail}; nothing was written: try again"),
            ),
            Failure::Upgrading => (
                Code::Unavailable,
                "NOT_READY",
                "the cluster takes this write once every member runs the new version; nothing was written: \
                 try again, or see 'featureops upgrade plan'"
                    .to_owned(),
            ),
            Failure::Overloaded(detail) => (
                Code::ResourceExhausted,
                "OVERLOADED",
                format!("{detail}; nothing was written: try again later"),
            ),
            Failure::Halted(detail) => (
                Code::Unavailable,
                "HALTED",
                format!(
                    "{detail}; nothing was written, evaluation continues from the last good state: see \
                     /readyz?verbose or 'featureops doctor'"
                ),
            ),
            Failure::TooLarge(detail) => (
                Code::InvalidArgument,
                "TOO_LARGE",
                format!("{detail}; nothing was written: send less at once"),
            ),
            Failure::Unknown(detail) => (
                Code::Unknown,
                "UNKNOWN_OUTCOME",
                format!(
                    "{detail}; it is unknown whether it took effect: repeating it with the same request_id \
                     (events: the same producer and sequence) is safe"
                ),
            ),
            Failure::Unseen(position) => (
                Code::Unknown,
                "NOT_PUBLISHED",
                format!(
                    "it took effect at {position}, but evaluations of this node do not show it yet: repeating it with the \
                     same request_id is safe; see 'publication' in 'featureops doctor'"
                ),
            ),
        };

        with_reason(code, reason, message, &[])
    }
}

/// Adds how to follow a refusal on the command line. The message itself names no command or option, because the console shows it.
pub trait Hinted {
    #[must_use]
    fn hint(self, hint: impl ToString) -> Self;
}

impl Hinted for Status {
    fn hint(self, hint: impl ToString) -> Self {
        let hint = hint.to_string();
        if hint.is_empty() {
            return self;
        }

        let mut details = self.get_error_details();
        let info = details.error_info();
        let reason = info.map(|info| info.reason.clone()).unwrap_or_default();
        let mut metadata = info.map(|info| info.metadata.clone()).unwrap_or_default();

        let hint = shortened(&hint, MESSAGE_CHARACTERS / 2);
        metadata.insert(HINT.to_owned(), hint);
        details.set_error_info(reason, DOMAIN, metadata);
        Self::with_error_details(self.code(), self.message(), details)
    }
}

impl<T> Hinted for Result<T, Status> {
    fn hint(self, hint: impl ToString) -> Self {
        self.map_err(|status| status.hint(hint))
    }
}

/// The request is not allowed in the current state. `why` gives the reason and the fix.
pub fn not_now(why: impl Into<String>) -> Status {
    with_reason(
        Code::FailedPrecondition,
        "REFUSED_NOW",
        shortened(&why.into(), MESSAGE_CHARACTERS),
        &[],
    )
}

/// A field with an invalid value. `hint` describes what is accepted.
pub fn invalid(field: &str, value: impl ToString, hint: impl ToString) -> Status {
    let field = &shortened(field, FIELD_CHARACTERS);
    let value = clip(&value.to_string());
    let hint = shortened(&hint.to_string(), MESSAGE_CHARACTERS);

    // Most hints continue the sentence that the value starts, but "no such variant" does not.
    let colon = if hint.starts_with("no such ") {
        ":"
    } else {
        ""
    };

    let description = if value.is_empty() {
        hint
    } else {
        format!("'{value}'{colon} {hint}")
    };

    let mut details = ErrorDetails::with_bad_request_violation(field, description.clone());
    details.set_error_info(
        ErrorCode::InvalidArgument.as_str(),
        DOMAIN,
        [
            ("field".to_owned(), field.clone()),
            ("value".to_owned(), value),
        ],
    );

    Status::with_error_details(
        Code::InvalidArgument,
        format!("{field}: {description}"),
        details,
    )
}

/// Several invalid fields of one request.
pub fn invalid_fields(faults: impl IntoIterator<Item = (String, String)>) -> Status {
    let mut details = ErrorDetails::new();
    let mut first = String::new();
    for (field, description) in faults.into_iter().take(FAULTS_MAX) {
        let field = shortened(&field, FIELD_CHARACTERS);
        let description = shortened(&description, MESSAGE_CHARACTERS / 2);
        if first.is_empty() {
            first = format!("{field}: {description}");
        }
        details.add_bad_request_violation(field, description);
    }
    details.set_error_info(
        ErrorCode::InvalidArgument.as_str(),
        DOMAIN,
        std::collections::HashMap::new(),
    );
    Status::with_error_details(Code::InvalidArgument, first, details)
}

/// A malformed name.
pub fn bad_name(field: &str) -> impl Fn(NameError) -> Status + '_ {
    move |error| invalid(field, "", error)
}

/// A definition that does not compile. `field` is where the request has it.
pub fn uncompiled(field: &str) -> impl Fn(featureops_evaluation::CompileError) -> Status + '_ {
    move |error| {
        invalid(
            &format!("{field}.{}", error.path),
            &error.value,
            &error.message,
        )
    }
}

/// A resource that is not there.
pub fn not_found(field: &str, name: &str) -> Status {
    with_reason(
        status_code(ErrorCode::NotFound),
        ErrorCode::NotFound.as_str(),
        format!("{field}: '{}' does not exist", clip(name)),
        &[("field", field), ("value", &clip(name))],
    )
}

/// A refusal with one of the API's codes.
pub fn coded(code: ErrorCode, message: impl ToString) -> Status {
    with_reason(status_code(code), code.as_str(), message.to_string(), &[])
}

/// The node does not have the cluster's state yet, and is waiting for `what`. Clients keep their data and try
/// another node.
pub fn no_state(what: Option<&str>) -> Status {
    let why = what.unwrap_or("it is joining or catching up with its cluster");
    let message =
        format!("this node has no flags yet and cannot check tokens: {why}; try another node");
    with_reason(Code::Unavailable, "NO_STATE", message, &[])
}

/// This node evaluates no flags, because changes no longer reach it.
pub fn removed() -> Status {
    let message =
        "this node was removed from its cluster, so its flags are out of date; use another node";
    with_reason(Code::Unavailable, "NODE_REMOVED", message.to_owned(), &[])
}

/// The caller asked for a node that is current.
pub fn not_current() -> Status {
    let message = "this node may be missing recent changes; try another node";
    with_reason(Code::Unavailable, "NOT_CURRENT", message.to_owned(), &[])
}

/// A stream on a connection that has only a temporary slot.
pub fn no_place() -> Status {
    let message = "this node is at its connection limit and cannot open another stream; try another node, or raise \
     limits.connections";
    Failure::Overloaded(message.to_owned()).into()
}

/// A segment's list cannot be read on this node.
pub fn no_unit_key() -> Status {
    let message = "this node lacks the cluster's unit key and cannot read segment lists; try another node, or run \
     `featureops doctor`";
    with_reason(Code::Unavailable, "NO_UNIT_KEY", message.to_owned(), &[])
}

/// This node's unit key is missing or wrong. Another node can handle the request, so clients keep their
/// events and retry, unlike after a state machine rejection.
pub fn wrong_unit_key(standing: &Standing) -> Status {
    let message = format!(
        "{}; try another node, or {}",
        standing.fault(),
        Standing::REMEDY
    );
    with_reason(
        Code::Unavailable,
        ErrorCode::WrongUnitKey.as_str(),
        message,
        &[],
    )
}

/// What a stream ends with when the node drains.
pub fn draining() -> Status {
    let message = "this node is draining: reopen the stream on another node or later; unacknowledged events are safe \
     to resend with the same producer and sequence";
    with_reason(Code::Unavailable, "DRAINING", message.to_owned(), &[])
}

/// A caller that reached the node by a name that is not loopback.
pub fn foreign_host(authority: &str) -> Status {
    let message = format!(
        "host '{}' is not loopback, and no token was sent: use localhost, 127.0.0.1 or [::1], or send a \
         token",
        clip(authority)
    );
    with_reason(Code::PermissionDenied, "FOREIGN_HOST", message, &[])
}

/// The caller's token is missing, unknown or expired.
pub fn unauthenticated(reason: &str, message: String) -> Status {
    with_reason(Code::Unauthenticated, reason, message, &[])
}

/// The caller's token does not allow this.
pub fn permission_denied(reason: &str, message: String) -> Status {
    with_reason(Code::PermissionDenied, reason, message, &[])
}

/// A token in a URL, which proxies log.
pub fn token_in_query() -> Status {
    let message = "tokens in URLs are rejected; send authorization: Bearer fo_..., and revoke this token, because \
     URLs are often logged";
    with_reason(
        Code::InvalidArgument,
        "TOKEN_IN_URL",
        message.to_owned(),
        &[],
    )
}

/// A rate limit was exceeded; includes the time to wait.
pub fn too_many(what: String, wait: Duration) -> Status {
    let message = format!(
        "{what}; nothing was done: try again in {} ms",
        wait.as_millis()
    );
    retry_later(&message, wait)
}

/// As [`too_many`], with a message that names the wait itself.
pub fn retry_later(message: &str, wait: Duration) -> Status {
    let mut details = ErrorDetails::with_retry_info(Some(wait));
    details.set_error_info(
        "TOO_MANY_REQUESTS",
        DOMAIN,
        std::collections::HashMap::new(),
    );
    Status::with_error_details(Code::ResourceExhausted, message, details)
}

/// The request cannot work as things stand.
pub fn failed_precondition(reason: &str, message: &str) -> Status {
    with_reason(Code::FailedPrecondition, reason, message.to_owned(), &[])
}

/// Converts a state machine rejection.
pub fn refused(refusal: &Refusal) -> Status {
    let status = displayed(refusal);
    match featureops_text::stored::hint(&refusal.message) {
        Some(hint) => status.hint(hint),
        None => status,
    }
}

fn displayed(refusal: &Refusal) -> Status {
    let said = shortened(
        &featureops_text::stored::display(&refusal.message),
        MESSAGE_CHARACTERS,
    );

    let Some(code) = ErrorCode::parse(&refusal.code) else {
        return with_reason(Code::Internal, &clip(&refusal.code), said, &[]);
    };
    let field = shortened(&refusal.field, FIELD_CHARACTERS);
    let value = clip(&refusal.value);
    let message = match (said.is_empty(), field.is_empty()) {
        (true, _) => code.meaning().to_lowercase(),
        (false, true) => said.clone(),
        (false, false) => format!("{field}: {said}"),
    };

    if code == ErrorCode::InvalidArgument && !field.is_empty() {
        let mut details = ErrorDetails::with_bad_request_violation(field.as_str(), said);
        details.set_error_info(
            code.as_str(),
            DOMAIN,
            [("field".to_owned(), field), ("value".to_owned(), value)],
        );

        return Status::with_error_details(status_code(code), message, details);
    }

    with_reason(
        status_code(code),
        code.as_str(),
        message,
        &[("field", &field), ("value", &value)],
    )
}

/// Whether the state machine rejected a command because its compilation inputs changed.
#[must_use]
pub fn is_moved(status: &Status) -> bool {
    let info = status.get_details_error_info();
    info.is_some_and(|info| {
        info.reason == ErrorCode::Fenced.as_str()
            && info
                .metadata
                .get("field")
                .is_some_and(|field| field.starts_with("compiled_against."))
    })
}

/// A status whose `ErrorInfo` has this reason.
fn with_reason(code: Code, reason: &str, message: String, metadata: &[(&str, &str)]) -> Status {
    let metadata: std::collections::HashMap<String, String> = metadata
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    Status::with_error_details(
        code,
        message,
        ErrorDetails::with_error_info(reason, DOMAIN, metadata),
    )
}

/// Truncates a caller's text for echoing in an error.
pub fn clip(text: &str) -> String {
    shortened(text, SHOWN_CHARACTERS)
}

fn shortened(text: &str, characters: usize) -> String {
    let text = featureops_text::secret::redact(text);
    let mut shown: String = text.chars().take(characters).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_status_and_keeps_its_reason() {
        for code in ErrorCode::ALL {
            let status = refused(&Refusal::new(*code, "flag.rules", "x", "is not so"));
            assert_eq!(status.code(), status_code(*code));
            let info = status.get_details_error_info().unwrap();
            assert_eq!(
                (info.reason.as_str(), info.domain.as_str()),
                (code.as_str(), DOMAIN)
            );
            assert_eq!(
                info.metadata.get("field").map(String::as_str),
                Some("flag.rules")
            );
        }
    }

    #[test]
    fn an_invalid_field_error_has_the_name_value_and_fix() {
        let status = invalid("page_size", -1, "must be 0 to 1,000");
        assert_eq!(status.message(), "page_size: '-1' must be 0 to 1,000");
        let violations = status.get_details_bad_request().unwrap().field_violations;
        assert_eq!(violations[0].field, "page_size");
    }

    #[test]
    fn a_stored_refusal_has_its_command_beside_its_message() {
        let stored = "has no rollout in progress; start one with 'featureops rollout start cart'";
        let status = refused(&Refusal::new(ErrorCode::WrongState, "flag", "cart", stored));
        let info = status.get_details_error_info().unwrap();

        assert_eq!(
            status.message(),
            "flag: has no rollout in progress; start one first"
        );
        assert_eq!(info.reason, "WRONG_STATE");
        assert_eq!(info.metadata["value"], "cart");
        assert_eq!(
            info.metadata[HINT],
            "start one with 'featureops rollout start cart'"
        );
    }

    #[test]
    fn every_error_fits_into_headers() {
        for text in ["x".repeat(20_000), "é".repeat(20_000)] {
            let rejection = Refusal {
                code: "INVALID_ARGUMENT".into(),
                message: text.clone(),
                field: text.clone(),
                value: text.clone(),
            };

            let faults = (0..100).map(|_| (text.clone(), text.clone()));
            for status in [
                invalid(
                    &format!("flag.variants[{text}]"),
                    &text,
                    "numbers are finite",
                ),
                invalid("flag", "", &text).hint(&text),
                refused(&rejection),
                refused(&Refusal {
                    code: "WRONG_STATE".into(),
                    ..rejection.clone()
                }),
                invalid_fields(faults),
            ] {
                let mut headers = tonic::codegen::http::HeaderMap::new();
                status.add_header(&mut headers).unwrap();
                let bytes: usize = headers
                    .iter()
                    .map(|(name, value)| name.as_str().len() + value.len() + 32)
                    .sum();

                assert!(
                    bytes < 16 << 10,
                    "{bytes} bytes of headers: {}",
                    status.message()
                );
            }
        }
    }

    #[test]
    fn a_long_value_is_clipped_at_a_character() {
        assert_eq!(
            clip(&"é".repeat(100_000)).chars().count(),
            SHOWN_CHARACTERS + 1
        );
    }
}
