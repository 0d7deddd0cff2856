//! Builds the channel and the authorization header from the settings.

use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use crate::{BadSettings, Settings, is_open_way};

pub(crate) type Bearer = Option<MetadataValue<Ascii>>;

/// The channel connects on first use, and again after a failure.
pub(crate) fn connect(settings: &Settings) -> Result<(Channel, Bearer), BadSettings> {
    let url = &settings.url;
    let mut endpoint = Endpoint::from_shared(url.clone())
        .and_then(|endpoint| {
            endpoint.user_agent(concat!("featureops-rust/", env!("CARGO_PKG_VERSION")))
        })
        .map_err(|error| BadSettings(format!("url: '{url}' is not a valid URL: {error}")))?;
    if let Some(pem) = &settings.ca_certificate {
        endpoint = endpoint
            .tls_config(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)))
            .map_err(|error| BadSettings(format!("ca_certificate: cannot be used: {error}")))?;
    }

    if settings.token.is_some() && !settings.insecure_token && is_open_way(endpoint.uri()) {
        return Err(BadSettings(format!(
            "token: '{url}' would send it in plain text to another machine: use https, or set insecure_token"
        )));
    }

    let bearer = settings.token.as_ref().map(|token| {
        token
            .bearer()
            .ok_or_else(|| BadSettings("token: must contain only printable ASCII".to_owned()))
    });

    let bearer = bearer.transpose()?;
    Ok((
        endpoint
            .timeout(settings.timeout)
            .connect_timeout(settings.timeout)
            .connect_lazy(),
        bearer,
    ))
}
