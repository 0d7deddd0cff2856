//! Checks a node's settings as far as that is possible without its ports and its data folder.
//!
//! A start and `serve --check` both call [`check`], so they cannot disagree.

use std::net::SocketAddr;
use std::sync::Arc;

use featureops_core::StartError;
use featureops_serving::connectors::Connectors;
use featureops_serving::fronts::settings::Ports;
use featureops_serving::history;
use featureops_serving::transport::tls::Tls;
use featureops_serving::transport::tls::peers::PeerTls;

use crate::config::NodeConfig;

/// What the settings name, loaded and found usable.
pub struct Checked {
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) peer_tls: Option<Arc<PeerTls>>,
    pub(crate) connectors: Connectors,
}

/// Reads the certificates. It writes nothing, and opens no socket.
///
/// # Errors
/// The first setting with which a node would not start.
pub fn check(config: &NodeConfig) -> Result<Checked, StartError> {
    let tls = Tls::open(&config.tls).map_err(StartError::new)?;
    if !config.fronts.certificates.is_empty() && config.tls.client_ca.is_none() {
        return Err(StartError::new(
            "flagd_certificates: needs tls.client_ca to verify client certificates",
        ));
    }

    let peer_tls = PeerTls::open(&config.peer_tls).map_err(StartError::new)?;
    let connectors = Connectors::unconnected(&config.connectors).map_err(StartError::new)?;

    let is_secret = tls.is_some() || config.plain_text;
    check_address(config, "listen", config.listen, is_secret)?;
    for address in config.fronts.ports.iter().flat_map(Ports::all) {
        check_address(config, "flagd_ports", address, is_secret)?;
    }
    check_peer_address(config, peer_tls.is_some())?;
    check_initial_history(config)?;

    Ok(Checked {
        tls: tls.map(Arc::new),
        peer_tls: peer_tls.map(Arc::new),
        connectors,
    })
}

fn check_initial_history(config: &NodeConfig) -> Result<(), StartError> {
    match config.initial_history.as_str() {
        "" | history::OFF => Ok(()),
        url => history::check_url(&config.connectors.warehouse, url)
            .map_err(|why| StartError::new(format!("initial_history: {why}"))),
    }
}

fn check_peer_address(config: &NodeConfig, has_tls: bool) -> Result<(), StartError> {
    let Some(address) = config.peer_listen else {
        if config.join.is_empty() && config.advertise.is_empty() {
            return Ok(());
        }
        return Err(StartError::new(
            "join, advertise: a cluster member needs a peer address; set --peer-listen",
        ));
    };
    check_address(config, "peer_listen", address, has_tls)?;
    if address == config.listen && address.port() != 0 {
        return Err(StartError::new(format!(
            "peer_listen: '{address}' is also the address of --listen; give peers another port"
        )));
    }

    let advertised = match config.advertise.as_str() {
        "" => Some(address),
        named => named.parse::<SocketAddr>().ok(),
    };
    match advertised.filter(|address| address.ip().is_unspecified()) {
        None => Ok(()),
        Some(unspecified) => Err(StartError::new(format!(
            "advertise: the other nodes cannot reach this one at '{unspecified}': set a reachable \
             address, e.g. --advertise flags-1:{}",
            unspecified.port()
        ))),
    }
}

/// Beyond loopback a connection must be secure, because it carries tokens.
pub(crate) fn check_address(
    config: &NodeConfig,
    setting: &str,
    wanted: SocketAddr,
    is_secret: bool,
) -> Result<(), StartError> {
    if !config.loopback_only || wanted.ip().is_loopback() || is_secret {
        return Ok(());
    }

    if setting == "peer_listen" {
        return Err(StartError::new(format!(
            "{setting}: '{wanted}' is not a loopback address, so peer traffic, including keys, would be \
             sent in plain text: give every node certificates (--peer-tls-cert, --peer-tls-key, \
             --peer-tls-ca), or listen on 127.0.0.1"
        )));
    }

    Err(StartError::new(format!(
        "{setting}: '{wanted}' is not a loopback address, so tokens would be sent in plain text: give \
         the node certificates (--tls-cert, --tls-key), or listen on 127.0.0.1; behind a TLS proxy, \
         use --set plain_text=true"
    )))
}
