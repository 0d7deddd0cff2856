//! Connections, TLS, routing and request limits.

pub mod budget;
pub mod console;
mod denied;
mod json;
pub mod meter;
pub mod middleware;
pub mod outgoing;
pub mod pages;
pub mod reply;
pub mod routes;
pub mod scope;
pub mod serve;
pub mod slice;
pub mod slots;
pub mod tls;

pub use json::schemas;
pub(crate) use json::stored_json;
