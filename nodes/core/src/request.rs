//! Checks and formats the fields that many requests share.

use std::fmt::Display;

use featureops_proto::internal::names;
use featureops_proto::v1::Decision;
use featureops_proto::{Collection, Name, environment_of};
use featureops_state::State;
use featureops_values::{ID_BYTES_MAX, UnitId};
use tonic::Status;

use crate::limits::{REQUEST_ID_BYTES_MAX, TEXT_BYTES_MAX};
use crate::refusal;

/// What a handler of an RPC returns.
pub type Reply<T> = Result<tonic::Response<T>, Status>;

/// An environment named by its id or as `environments/{id}`.
///
/// # Errors
/// It is neither.
pub fn environment<'a>(text: &'a str, field: &str) -> Result<&'a str, Status> {
    if text.is_empty() {
        return Err(refusal::invalid(
            field,
            "",
            "is required; name an environment, e.g. production",
        ));
    }
    if text.starts_with(names::ENVIRONMENTS) {
        return environment_of(text).map_err(refusal::bad_name(field));
    }
    // Validate the id as part of a full name, so that there is only one rule.
    environment_of(&names::environment(text))
        .map(|_| text)
        .map_err(|error| refusal::invalid(field, "", error))
}

/// A resource's name.
///
/// # Errors
/// It has another form.
pub fn name<'a>(text: &'a str, collection: Collection, field: &str) -> Result<Name<'a>, Status> {
    Name::parse(text, collection).map_err(refusal::bad_name(field))
}

/// An opaque log position.
#[must_use]
pub fn position(position: u64) -> String {
    if position == 0 {
        String::new()
    } else {
        format!("p{position:x}")
    }
}

/// A request id, empty or of printable ASCII.
///
/// # Errors
/// It is too long or holds other characters.
pub fn request_id(text: &str) -> Result<String, Status> {
    if text.len() > REQUEST_ID_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(refusal::invalid(
            "request_id",
            text,
            format!("must have at most {REQUEST_ID_BYTES_MAX} printable ASCII characters"),
        ));
    }
    Ok(text.to_owned())
}

/// The id of a user or an account.
///
/// # Errors
/// It is empty or too long. The error gives only its length, because ids are personal data.
pub fn unit_id(field: impl Display, text: &str) -> Result<UnitId<'_>, Status> {
    UnitId::of_text(text).map_err(|_| {
        let hint = format!("bytes: a user has 1 to {ID_BYTES_MAX}");
        refusal::invalid(&field.to_string(), text.len(), hint)
    })
}

/// Free text with a length limit.
///
/// # Errors
/// It is too long.
pub fn text(words: &str, field: &str) -> Result<String, Status> {
    if words.len() > TEXT_BYTES_MAX {
        return Err(refusal::invalid(
            field,
            words,
            format!("has {} bytes; the limit is {TEXT_BYTES_MAX}", words.len()),
        ));
    }
    Ok(words.to_owned())
}

/// A message that a request must hold.
///
/// # Errors
/// It is absent.
pub fn required<T>(message: Option<T>, field: &str) -> Result<T, Status> {
    message.ok_or_else(|| refusal::invalid(field, "", "is required"))
}

/// The decision of a name, as State has it.
pub fn named_decision(state: &State, text: &str) -> Option<Decision> {
    let name = Name::parse(text, Collection::Decisions).ok()?;
    state.decision(name.environment, name.id.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_is_named_either_way() {
        assert_eq!(
            environment("production", "environment").unwrap(),
            "production"
        );

        assert_eq!(
            environment("environments/production", "environment").unwrap(),
            "production"
        );

        for text in [
            "",
            "environments/",
            "a/b",
            "environments/a/b",
            "é",
            &"x".repeat(100_000),
        ] {
            let status = environment(text, "parent").unwrap_err();
            assert!(
                status.message().starts_with("parent: "),
                "{}",
                status.message()
            );

            assert!(status.message().len() < 300);
        }
    }

    #[test]
    fn request_ids_and_free_text_are_bounded() {
        assert!(request_id("").is_ok() && request_id("8a-1").is_ok());
        assert!(request_id("a b").is_err() && request_id(&"x".repeat(129)).is_err());
        assert!(text(&"x".repeat(2_049), "note").is_err());
        assert_eq!(
            (position(0), position(255)),
            (String::new(), "pff".to_owned())
        );
    }
}
