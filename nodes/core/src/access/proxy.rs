//! Keeps a proxy on the node's machine from passing the rights of local programs on to everyone.
//!
//! A node on loopback lets local programs create the first token, and a setting can open `/metrics` to them. A proxy
//! connects from loopback too, so its requests are recognized by their headers and their HTTP version.

use axum::http::{HeaderName, Request, Version, header};
use tonic::Status;

use crate::refusal;

/// Whether a request shows a sign that a proxy forwarded it.
///
/// HTTP/1.0 counts because nginx uses it by default and adds no header. A proxy can also leave no sign at all.
#[must_use]
pub fn is_proxied<B>(request: &Request<B>) -> bool {
    request.version() <= Version::HTTP_10 || request.headers().keys().any(is_proxy_header)
}

fn is_proxy_header(name: &HeaderName) -> bool {
    name == header::FORWARDED
        || name == header::VIA
        || name == "x-real-ip"
        || name.as_str().starts_with("x-forwarded-")
}

/// The error for a proxied request that would create the cluster's first token.
pub(super) fn first_token_refused() -> Status {
    let message = "the first token cannot be created through a proxy, because anyone who reaches the proxy could \
         take over the cluster; run 'featureops token create root --role admin' on the node's machine, with the \
         node's own address";
    refusal::permission_denied("FIRST_TOKEN_THROUGH_PROXY", message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sign_of_a_proxy_is_recognized() {
        let with_header = |name: &str| Request::get("/").header(name, "a").body(()).unwrap();
        for name in [
            "Forwarded",
            "Via",
            "X-Real-IP",
            "X-Forwarded-For",
            "X-Forwarded-Prefix",
        ] {
            assert!(is_proxied(&with_header(name)), "{name}");
        }
        for name in ["Host", "User-Agent", "X-Request-Id"] {
            assert!(!is_proxied(&with_header(name)), "{name}");
        }

        let with_version = |version| Request::get("/").version(version).body(()).unwrap();
        assert!(is_proxied(&with_version(Version::HTTP_10)));
        assert!(!is_proxied(&with_version(Version::HTTP_2)));
    }
}
