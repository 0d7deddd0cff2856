//! A query's error, with how to follow it on the command line.

/// The console shows `message`, so only `hint` names a command or an option.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    pub message: String,
    /// Empty if no command helps.
    pub hint: &'static str,
}

impl Refusal {
    pub(crate) fn new(message: impl Into<String>, hint: &'static str) -> Self {
        Self {
            message: message.into(),
            hint,
        }
    }
}

impl From<String> for Refusal {
    fn from(message: String) -> Self {
        Self::new(message, "")
    }
}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> Self {
        refusal.message
    }
}
