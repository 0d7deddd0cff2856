//! Identifies the caller. While no token exists, a request names its own unverified principal; afterwards the
//! token determines it.

use featureops_proto::log;
use featureops_proto::v1::Principal;
use featureops_proto::v1::principal::Kind;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::refusal;

/// The metadata entry by which a caller names itself.
pub const HEADER: &str = "featureops-principal";
/// The default principal of a webhook alarm: a monitor, never a person.
pub const WEBHOOK: &str = "agent:webhook";
/// Longest id of a principal, in bytes.
pub const ID_BYTES_MAX: usize = 128;

/// A request's principal: `human:ID` or `agent:ID`, by default `human:local`.
///
/// `system` is reserved for the node.
///
/// # Errors
/// The metadata entry is malformed.
pub fn principal(metadata: &MetadataMap) -> Result<Principal, Status> {
    let mut named_as = metadata.get_all(HEADER).iter();
    let Some(value) = named_as.next() else {
        return Ok(Principal {
            kind: Kind::Human.into(),
            id: "local".to_owned(),
            verified: false,
        });
    };

    if named_as.next().is_some() {
        return Err(refusal::invalid(
            HEADER,
            "",
            "must not be sent more than once",
        ));
    }

    let text = value.to_str().map_err(|_| {
        refusal::invalid(HEADER, "", "must be ASCII of the form human:ID or agent:ID")
    })?;
    named(text)
}

/// Parses a principal.
///
/// # Errors
/// The text is malformed.
pub fn named(text: &str) -> Result<Principal, Status> {
    let kind = match text.split_once(':') {
        Some(("human", _)) => Kind::Human,
        Some(("agent", _)) => Kind::Agent,
        _ => {
            return Err(refusal::invalid(
                HEADER,
                text,
                "must have the form human:ID or agent:ID",
            ));
        }
    };

    let id = text.split_once(':').map(|(_, id)| id).unwrap_or_default();
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(refusal::invalid(
            HEADER,
            text,
            format!(
                "must have an id of 1 to {ID_BYTES_MAX} printable ASCII characters after the colon"
            ),
        ));
    }

    Ok(Principal {
        kind: kind.into(),
        id: id.to_owned(),
        verified: false,
    })
}

/// The node itself.
#[must_use]
pub fn system(id: &str) -> Principal {
    Principal {
        kind: Kind::System.into(),
        id: id.to_owned(),
        verified: true,
    }
}

/// An entry that holds nothing but a command and its principal.
#[must_use]
pub fn entry(principal: Principal, command: log::entry::Command) -> log::Entry {
    log::Entry {
        principal: Some(principal),
        command: Some(command),
        ..log::Entry::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_names_itself_or_is_the_local_human() {
        let mut metadata = MetadataMap::new();
        assert_eq!(principal(&metadata).unwrap().id, "local");
        metadata.insert(HEADER, "agent:tuner@1".parse().unwrap());
        let named = principal(&metadata).unwrap();
        assert_eq!(
            (named.kind(), named.id.as_str(), named.verified),
            (Kind::Agent, "tuner@1", false)
        );
    }

    #[test]
    fn a_request_has_only_one_caller() {
        let mut metadata = MetadataMap::new();
        for text in ["agent:a", "human:b"] {
            metadata.append(HEADER, text.parse().unwrap());
        }
        assert!(
            principal(&metadata)
                .unwrap_err()
                .message()
                .contains("more than once")
        );
    }

    #[test]
    fn other_forms_are_refused() {
        for text in [
            "",
            "human",
            "human:",
            "system:featureops",
            "robot:x",
            "human:a b",
            &format!("human:{}", "x".repeat(129)),
        ] {
            assert_eq!(
                named(text).unwrap_err().code(),
                tonic::Code::InvalidArgument,
                "{text}"
            );
        }
    }
}
