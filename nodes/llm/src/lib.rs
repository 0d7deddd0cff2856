//! Client for the language, embedding and image models that a node may be configured with.

mod chat;
mod client;
mod redact;
pub mod settings;

pub use client::{Image, Llm, Prompt, Reply};
pub use settings::Settings;

/// Why a model gave no usable reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("no model is configured; an operator must set `{0}`")]
    NotConfigured(&'static str),
    #[error(
        "the model did not answer within {0} s; an operator can check `llm.endpoint`, raise `llm.timeout_seconds`, or let it think less with `llm.model = \"NAME?effort=low\"`"
    )]
    Timeout(u64),
    #[error("cannot reach the model; an operator can check `llm.endpoint`")]
    Unreachable,
    #[error(
        "the model endpoint answered with HTTP {0}; an operator can check `llm.endpoint`, the model name and `llm.api_key`"
    )]
    Status(u16),
    #[error("the model's reply is unusable: {0}")]
    Malformed(&'static str),
    #[error("cannot set up the model client: {0}")]
    Setup(String),
}
