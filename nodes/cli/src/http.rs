//! The HTTP client for addresses other than a node's API.

pub fn client() -> reqwest::ClientBuilder {
    // Fails only if a provider is installed already.
    #[allow(deprecated, reason = "the whole binary uses ring for TLS")]
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder()
}
