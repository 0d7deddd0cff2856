//! Why a request has no plan.

use featureops_proto::v1::AskResponse;
use tonic::Status;

/// A question back, with the hint of the refusal that caused it.
#[derive(Debug)]
pub struct Declined {
    text: String,
    hint: Option<String>,
}

impl Declined {
    /// A change that the server refuses.
    pub fn impossible(status: &Status) -> Self {
        Self {
            text: format!("That change is not possible: {}", status.message()),
            ..Self::by(status)
        }
    }

    /// A refusal whose own message says enough.
    pub fn by(status: &Status) -> Self {
        Self {
            text: status.message().to_owned(),
            hint: super::proposal::hint_of(status),
        }
    }

    pub fn response(self) -> AskResponse {
        AskResponse {
            hints: Vec::from_iter(self.hint),
            ..super::clarification(self.text)
        }
    }
}

impl From<String> for Declined {
    fn from(text: String) -> Self {
        Self { text, hint: None }
    }
}
