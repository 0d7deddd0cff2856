//! Clients for Kafka, Redis, ClickHouse and a Parquet warehouse.
//!
//! Asynchronous calls return boxed futures, so that the client libraries are compiled here and not in the server.

pub mod clickhouse;
pub mod features;
pub mod kafka;
mod redis_connection;
pub mod segment;
pub mod settings;
pub mod warehouse;

/// Errors are messages for the operator. Callers retry all of them in the same way.
pub type Result<T> = std::result::Result<T, String>;

/// The settings of all connectors. By default, none runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub kafka: kafka::Settings,
    pub redis: features::Settings,
    pub warehouse: warehouse::Settings,
}

#[allow(
    deprecated,
    reason = "ring is the only provider that this project builds"
)]
fn tls_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn install_tls_provider() {
    // Fails only if one is installed already.
    let _ = tls_provider().install_default();
}
