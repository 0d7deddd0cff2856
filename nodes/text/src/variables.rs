//! The names of featureops's environment variables.

/// Prefix of a setting in the process environment.
pub const ENVIRONMENT_PREFIX: &str = "FEATUREOPS_";

/// The environment variable of a setting: `limits.connections` is `FEATUREOPS_LIMITS_CONNECTIONS`.
#[must_use]
pub fn variable_of(name: &str) -> String {
    format!(
        "{ENVIRONMENT_PREFIX}{}",
        name.replace('.', "_").to_uppercase()
    )
}

/// Whether Kubernetes sets this variable for a Service named `featureops` or `featureops-...`.
/// A bare `..._PORT` counts only with a URL as its value, so `FEATUREOPS_PORT=8080` is still reported.
#[must_use]
pub fn is_service_link(name: &str, value: &str) -> bool {
    match name.split('_').collect::<Vec<_>>().as_slice() {
        [.., "SERVICE", "HOST" | "PORT"] => true,
        [.., "PORT", port, "TCP" | "UDP" | "SCTP"]
        | [
            ..,
            "PORT",
            port,
            "TCP" | "UDP" | "SCTP",
            "PROTO" | "PORT" | "ADDR",
        ] if port.parse::<u16>().is_ok() => true,
        [.., "PORT"] if matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _))) => {
            true
        }
        _ => name.contains("_SERVICE_PORT_"),
    }
}
