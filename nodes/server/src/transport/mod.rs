//! Connections, TLS, routing and request limits.

pub mod budget;
pub mod console;
pub mod draining;
pub mod http;
mod json;
pub mod meter;
pub mod middleware;
pub mod outgoing;
pub(crate) mod paths;
pub mod reply;
pub mod serve;
pub mod slice;
pub mod slots;
pub mod tls;

pub(crate) use json::stored_json;
