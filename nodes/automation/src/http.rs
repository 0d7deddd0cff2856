//! The client for requests to addresses that an operator has named.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A builder whose clients can use TLS.
pub fn builder() -> reqwest::ClientBuilder {
    // Fails only if a provider is installed already.
    #[allow(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but builds without CMake"
    )]
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder()
}

/// Redirects are not followed: they could send a signed event or a credential somewhere else.
pub static CLIENT: LazyLock<Result<reqwest::Client, String>> = LazyLock::new(|| {
    builder()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(TIMEOUT)
        .user_agent(concat!("featureops/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(root_cause)
});

/// Leaves out the URL, which can be a credential.
pub fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string().chars().take(300).collect()
}

pub fn headers(given: &BTreeMap<String, String>) -> reqwest::header::HeaderMap {
    given
        .iter()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.as_bytes().try_into().ok()?)))
        .collect()
}
