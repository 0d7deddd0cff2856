//! OTLP exporter settings, from the node's configuration and OpenTelemetry's standard variables.

use featureops_serving::transport::tls;
use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use percent_encoding::percent_decode_str;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// Looks up an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Where one signal is sent.
pub(super) struct Collector {
    pub endpoint: String,
    pub tls: Option<ClientTlsConfig>,
    pub headers: HeaderMap,
}

impl Collector {
    /// The collector for `TRACES` or `METRICS`. `own` is the node's `otlp_endpoint`, which always means gRPC.
    pub fn of(
        signal: &str,
        own_endpoint: Option<&str>,
        variables: Variables<'_>,
    ) -> Result<Option<Self>, String> {
        let is = |name: &str, value| {
            variables(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
        };
        if is("OTEL_SDK_DISABLED", "true") || is(&format!("OTEL_{signal}_EXPORTER"), "none") {
            return Ok(None);
        }
        let setting = |suffix: &str| {
            let names = [
                format!("OTEL_EXPORTER_OTLP_{signal}_{suffix}"),
                format!("OTEL_EXPORTER_OTLP_{suffix}"),
            ];

            names
                .into_iter()
                .find_map(|name| variables(&name).map(|value| (name, value)))
        };

        let endpoint = match (own_endpoint, setting("ENDPOINT"), setting("PROTOCOL")) {
            (Some(endpoint), ..) => endpoint.to_owned(),
            (None, None, _) => return Ok(None),
            (None, _, Some((name, protocol))) if !protocol.eq_ignore_ascii_case("grpc") => {
                return Err(format!(
                    "{name}: '{protocol}' is not supported; use grpc and the collector's gRPC port (usually 4317), \
                     or set OTEL_SDK_DISABLED=true"
                ));
            }
            (None, Some((name, endpoint)), _) => match endpoint.split_once("://") {
                Some(("http" | "https", _)) => endpoint,
                Some(_) => {
                    return Err(format!(
                        "{name}: '{endpoint}' must begin with http:// or https://"
                    ));
                }
                None if setting("INSECURE").is_some_and(|(name, _)| is(&name, "true")) => {
                    format!("http://{endpoint}")
                }
                None => format!("https://{endpoint}"),
            },
        };

        let headers = setting("HEADERS")
            .map(|(_, list)| parse_headers(&list))
            .unwrap_or_default();

        if !endpoint.starts_with("https://") {
            return Ok(Some(Self {
                endpoint,
                tls: None,
                headers,
            }));
        }

        let file = |suffix| {
            let read = |(name, path): (String, String)| tls::text(&name, path.as_ref());
            setting(suffix).map(read).transpose()
        };

        let tls = match file("CERTIFICATE")? {
            Some(authority) => {
                ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authority))
            }
            None => ClientTlsConfig::new().with_enabled_roots(),
        };

        let tls = match (file("CLIENT_CERTIFICATE")?, file("CLIENT_KEY")?) {
            (Some(certificate), Some(key)) => tls.identity(Identity::from_pem(certificate, key)),
            (None, None) => tls,
            _ => {
                return Err(
                    "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and _CLIENT_KEY, or neither"
                        .to_owned(),
                );
            }
        };

        Ok(Some(Self {
            endpoint,
            tls: Some(tls),
            headers,
        }))
    }
}

/// Reads a list such as `a=1,b=x%20y`. The exporter reads the same variable, but drops values with letters beyond ASCII.
fn parse_headers(list: &str) -> HeaderMap {
    let parse = |entry: &str| {
        let (name, encoded) = entry.split_once('=')?;
        let name: HeaderName = name.trim().parse().ok()?;
        let decoded: Vec<u8> = percent_decode_str(encoded.trim()).collect();
        let value = HeaderValue::from_bytes(&decoded).ok()?;
        (!value.is_empty()).then_some((name, value))
    };

    list.split(',').filter_map(parse).collect()
}

/// The defaults, overridden by `OTEL_RESOURCE_ATTRIBUTES` and then by `OTEL_SERVICE_NAME`.
pub(super) fn resource(node: u64, variables: Variables<'_>) -> Resource {
    Resource::builder()
        .with_service_name("featureops")
        .with_attribute(KeyValue::new("service.instance.id", node.to_string()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(
            variables("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)),
        )
        .build()
}
