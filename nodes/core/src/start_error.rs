//! The error of a node that did not start.

/// Why a node did not start, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartError {
    /// What failed.
    pub message: String,
}

impl StartError {
    pub fn new(message: impl std::fmt::Display) -> Self {
        Self { message: message.to_string() }
    }
}

impl std::fmt::Display for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StartError {}
