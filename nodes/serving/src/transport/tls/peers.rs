//! Mutual TLS between cluster nodes. The listener requires a certificate from the authority, and the
//! connector verifies the name that it dials.
//!
//! ```text
//!   Environment.transport ──> Secured ── listen: concurrent handshakes, failures logged ──> streams
//!                                    └── connect: name checked ── one byte: "accepted" ──> stream
//! ```
//!
//! The cluster crate only sees a transport. In TLS 1.3 a client finishes its handshake before it knows
//! whether its certificate was accepted, so a rejection would surface in the middle of a call with an unknown
//! outcome. The listener therefore sends one byte after accepting the certificate, and a rejection is simply
//! a failed connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use featureops_actors::supervisor;
use featureops_cluster::environment::{BoxFuture, BoxStream, Clock, Compute, Listener, Transport};
use featureops_core::limits::{GREETINGS_MAX, GREETINGS_OF_ONE_MAX};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{AlertDescription, CertificateError, ClientConfig, Error, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    Identity, LOOK_INTERVAL, certificates, client_config, not_after_ms, outlasts, roots,
    server_config, text,
};

/// A peer-only protocol name, so that TLS itself rejects a client that dialed the wrong port.
const ALPN: &[u8] = b"featureops-peer/1";
/// The byte that the listener sends after accepting a certificate.
const TAKEN: u8 = 1;
/// The handshake timeout.
const GREETING_MAX: Duration = Duration::from_secs(5);
/// An error that one address repeats is logged once in this many milliseconds.
const SAY_AGAIN_MS: u64 = 30_000;
/// Addresses and reasons that are remembered.
const SAID_MAX: usize = 256;

/// Where the certificates are: all three, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Files {
    /// Chain, the node's own first.
    pub cert: Option<PathBuf>,
    /// Private key of the first.
    pub key: Option<PathBuf>,
    /// The authority of every node.
    pub ca: Option<PathBuf>,
}

struct Loaded {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    expires_ms: Option<i64>,
    texts: [Vec<u8>; 3],
}

/// The certificates between nodes as they are now.
pub struct PeerTls {
    files: [PathBuf; 3],
    loaded: ArcSwap<Loaded>,
    /// Why the current files are not in use.
    fault: Mutex<Option<String>>,
    /// The expiry of each dialed address's certificate, in Unix milliseconds.
    shown: Mutex<BTreeMap<String, i64>>,
}

impl PeerTls {
    /// Reads the files; `None`: none are named.
    ///
    /// # Errors
    /// One of the three is missing, or cannot be used; it is named.
    pub fn open(files: &Files) -> Result<Option<Self>, String> {
        let named = [
            ("peer_tls.cert", &files.cert),
            ("peer_tls.key", &files.key),
            ("peer_tls.ca", &files.ca),
        ];

        let files = match (&files.cert, &files.key, &files.ca) {
            (None, None, None) => return Ok(None),
            (Some(cert), Some(key), Some(ca)) => [cert.clone(), key.clone(), ca.clone()],
            _ => {
                let missing: Vec<&str> = named
                    .iter()
                    .filter(|(_, file)| file.is_none())
                    .map(|(name, _)| *name)
                    .collect();

                return Err(format!(
                    "{}: missing; peer_tls.cert, peer_tls.key and peer_tls.ca must be set together",
                    missing.join(", ")
                ));
            }
        };

        let loaded = ArcSwap::from_pointee(load(read(&files)?)?);
        Ok(Some(Self {
            files,
            loaded,
            fault: Mutex::default(),
            shown: Mutex::default(),
        }))
    }

    /// When this node's own certificate expires, in Unix milliseconds.
    #[must_use]
    pub fn expires_ms(&self) -> Option<i64> {
        self.loaded.load().expires_ms
    }

    /// The expiry of the certificate last seen at each peer address, in Unix milliseconds.
    #[must_use]
    pub fn shown(&self) -> BTreeMap<String, i64> {
        self.shown.lock().clone()
    }

    /// Why the current files are not in use; `None` if they are.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    /// The host of `address` if this node's certificate does not cover it, so that peers dialing it would
    /// reject it.
    #[must_use]
    pub fn lacks_name(&self, address: &str) -> Option<String> {
        let loaded = self.loaded.load();
        let [chain_pem, ..] = &loaded.texts;
        let chain = certificates(chain_pem).ok()?;
        let own_certificate = ParsedCertificate::try_from(chain.first()?).ok()?;
        let host = host_of(address);
        let is_of = ServerName::try_from(host)
            .is_ok_and(|name| verify_server_name(&own_certificate, &name).is_ok());
        (!is_of).then(|| host.to_owned())
    }

    /// Reloads the files if they have changed and are valid. `now_ms` is the wall clock.
    pub fn look(&self, now_ms: i64) {
        let fault = match read(&self.files) {
            Ok(texts) if self.loaded.load().texts == texts => None,
            texts => match texts.and_then(load).and_then(|loaded| {
                outlasts(
                    "peer_tls.cert",
                    loaded.expires_ms,
                    self.expires_ms(),
                    now_ms,
                )
                .map(|()| loaded)
            }) {
                Ok(loaded) => {
                    self.loaded.store(Arc::new(loaded));
                    tracing::info!("new peer certificates are in use for new connections");
                    None
                }
                Err(fault) => Some(fault),
            },
        };

        let mut said = self.fault.lock();
        if let Some(fault) = fault.as_ref().filter(|fault| said.as_ref() != Some(fault)) {
            tracing::error!(fault = %fault, "the new peer certificates were rejected; keeping the previous ones");
        }
        *said = fault;
    }

    /// Checks the files every few seconds.
    pub async fn follow(self: Arc<Self>, compute: Arc<dyn Compute>, clock: Arc<dyn Clock>) {
        loop {
            supervisor::sleep(LOOK_INTERVAL).await;
            let tls = Arc::clone(&self);
            let now_ms = clock.unix_ms();
            compute.run(Box::new(move || tls.look(now_ms))).await;
        }
    }
}

fn read([cert, key, ca]: &[PathBuf; 3]) -> Result<[Vec<u8>; 3], String> {
    Ok([
        text("peer_tls.cert", cert)?,
        text("peer_tls.key", key)?,
        text("peer_tls.ca", ca)?,
    ])
}

fn load(texts: [Vec<u8>; 3]) -> Result<Loaded, String> {
    let [cert, key, ca] = &texts;
    let identity = Identity::from_pem(cert, key)
        .map_err(|fault| format!("peer_tls.cert, peer_tls.key: {fault}"))?;
    let authority = roots(ca).map_err(|fault| format!("peer_tls.ca: {fault}"))?;
    let named = |fault: String| format!("peer_tls.cert, peer_tls.key, peer_tls.ca: {fault}");
    let server = server_config(&identity, Some(authority.clone()), &[ALPN]).map_err(named)?;
    let mut client = client_config(authority, Some(&identity)).map_err(named)?;
    client.alpn_protocols = vec![ALPN.to_vec()];
    let expires_ms = identity.expires_ms();
    Ok(Loaded {
        server: Arc::new(server),
        client: Arc::new(client),
        expires_ms,
        texts,
    })
}

/// A transport whose streams are behind TLS.
pub struct Secured {
    /// The underlying transport.
    pub inner: Arc<dyn Transport>,
    /// The certificates.
    pub tls: Arc<PeerTls>,
    /// The clock for rate-limiting logs.
    pub clock: Arc<dyn Clock>,
}

struct SecuredListener {
    inner: Box<dyn Listener>,
    tls: Arc<PeerTls>,
    clock: Arc<dyn Clock>,
    greetings: tokio::sync::Mutex<JoinSet<(SocketAddr, io::Result<BoxStream>)>>,
    unfinished: Unfinished,
    said: Mutex<BTreeMap<(IpAddr, String), u64>>,
}

/// Unfinished handshakes by source address.
#[derive(Clone, Default)]
struct Unfinished(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// One handshake, counted until it is dropped.
struct Greeting {
    of: Unfinished,
    from: IpAddr,
}

impl Unfinished {
    /// Starts a handshake; `None` if this address is at its limit.
    fn begin(&self, from: IpAddr) -> Option<Greeting> {
        // One machine has very many addresses of a /64.
        let from = match from.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
            ip @ IpAddr::V4(_) => ip,
        };
        let mut counts = self.0.lock();
        let count = counts.entry(from).or_default();
        if *count >= GREETINGS_OF_ONE_MAX {
            return None;
        }
        *count += 1;
        Some(Greeting {
            of: self.clone(),
            from,
        })
    }
}

impl Drop for Greeting {
    fn drop(&mut self) {
        let mut counts = self.of.0.lock();
        if let Some(count) = counts.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.from);
            }
        }
    }
}

impl SecuredListener {
    fn refused(&self, from: SocketAddr, error: &io::Error) {
        let why = refused_by_listener(error);
        let now_ms = self.clock.monotonic_ms();
        let mut said = self.said.lock();
        if said.len() >= SAID_MAX {
            said.clear();
        }
        let last = said.insert((from.ip(), why.clone()), now_ms);
        match last.filter(|last_ms| now_ms.saturating_sub(*last_ms) < SAY_AGAIN_MS) {
            // Logged recently; keep the original time.
            Some(last_ms) => drop(said.insert((from.ip(), why), last_ms)),
            None => tracing::warn!(%from, why, "a connection to the peer port was refused"),
        }
    }
}

impl Listener for SecuredListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        Box::pin(async move {
            let mut greetings = self.greetings.lock().await;
            loop {
                let has_room = greetings.len() < GREETINGS_MAX;
                tokio::select! {
                    biased;
                    Some(greeted) = greetings.join_next() => match greeted {
                        Ok((from, Ok(stream))) => return Ok((stream, from)),
                        Ok((from, Err(error))) => self.refused(from, &error),
                        Err(error) => tracing::error!(error = %error, "a TLS handshake panicked"),
                    },
                    accepted = self.inner.accept(), if has_room => {
                        let (stream, from) = accepted?;
                        let Some(one) = self.unfinished.begin(from.ip()) else {
                            self.refused(from, &too_many());
                            continue;
                        };
                        let config = Arc::clone(&self.tls.loaded.load().server);
                        greetings.spawn(async move {
                            let greeted = greeted(stream, config).await;
                            drop(one);
                            (from, greeted)
                        });
                    }
                }
            }
        })
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.inner.address()
    }
}

fn too_many() -> io::Error {
    io::Error::other(format!(
        "{GREETINGS_OF_ONE_MAX} connections from that address have not finished their handshake"
    ))
}

async fn greeted(stream: BoxStream, config: Arc<ServerConfig>) -> io::Result<BoxStream> {
    let greeting = async {
        let mut stream = TlsAcceptor::from(config).accept(stream).await?;
        stream.write_all(&[TAKEN]).await?;
        stream.flush().await?;
        Ok(Box::new(stream) as BoxStream)
    };
    let in_time = tokio::time::timeout(GREETING_MAX, greeting).await;
    in_time.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Transport for Secured {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = SecuredListener {
                inner: self.inner.listen(address).await?,
                tls: Arc::clone(&self.tls),
                clock: Arc::clone(&self.clock),
                greetings: tokio::sync::Mutex::default(),
                unfinished: Unfinished::default(),
                said: Mutex::default(),
            };
            Ok(Box::new(listener) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let host = host_of(&address);
            let name = ServerName::try_from(host.to_owned()).map_err(|_| {
                io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("'{host}' is not a valid TLS server name"),
                )
            })?;

            let config = Arc::clone(&self.tls.loaded.load().client);
            let stream = self.inner.connect(address.clone()).await?;
            let greeting = async {
                let mut stream = TlsConnector::from(config).connect(name, stream).await?;
                match stream.read_u8().await? {
                    TAKEN => Ok(stream),
                    other => Err(io::Error::other(format!(
                        "unexpected handshake response {other}"
                    ))),
                }
            };

            let stream = greeting
                .await
                .map_err(|error| refused_by_connector(&address, &error))?;
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            if let Some(end_ms) = certificates
                .iter()
                .filter_map(|certificate| not_after_ms(certificate))
                .min()
            {
                let mut shown = self.tls.shown.lock();
                if shown.len() < SAID_MAX || shown.contains_key(&address) {
                    shown.insert(address, end_ms);
                }
            }

            Ok(Box::new(stream) as BoxStream)
        })
    }
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host)
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
}

/// Describes why the listener rejected a connection, with the fix.
fn refused_by_listener(error: &io::Error) -> String {
    match tls_error(error) {
        Some(Error::NoCertificatesPresented) => {
            "it presented no certificate; nodes need one signed by peer_tls.ca (--peer-tls-cert, \
             --peer-tls-key)"
                .to_owned()
        }
        Some(Error::InvalidCertificate(why)) => format!("its certificate {}", certificate_text(why)),
        Some(Error::InvalidMessage(_)) => {
            "it does not use TLS: give every node --peer-tls-cert, --peer-tls-key and --peer-tls-ca"
                .to_owned()
        }
        Some(Error::NoApplicationProtocol) => {
            "it uses TLS but is not a node: this port is for the nodes of a cluster; clients use the other \
             one"
            .to_owned()
        }
        Some(Error::AlertReceived(alert)) => {
            format!("it rejected this node's certificate: {}", alert_text(*alert))
        }
        _ if error.kind() == io::ErrorKind::TimedOut => {
            format!("the handshake timed out after {} s", GREETING_MAX.as_secs())
        }
        _ if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it disconnected during the handshake".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Describes why a connection failed, with the fix.
fn refused_by_connector(address: &str, error: &io::Error) -> io::Error {
    let why = match tls_error(error) {
        Some(Error::InvalidCertificate(why)) => {
            format!(
                "the certificate presented by {address} {}",
                certificate_text(why)
            )
        }
        Some(Error::AlertReceived(alert)) => {
            format!(
                "{address} rejected this node's certificate: {}",
                alert_text(*alert)
            )
        }
        Some(Error::InvalidMessage(_)) => {
            format!(
                "{address} does not use TLS: give every node --peer-tls-cert, --peer-tls-key and \
                 --peer-tls-ca"
            )
        }
        _ if matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        ) =>
        {
            format!(
                "{address} disconnected during the handshake: it does not use TLS, or is not a peer port"
            )
        }
        _ => format!("TLS with {address} failed: {error}"),
    };

    io::Error::new(error.kind(), why)
}

fn certificate_text(why: &CertificateError) -> String {
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired; replace it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks of both machines".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by peer_tls.ca".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "does not match the host name; add the node's advertised host to its subjectAltName"
                .to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong key usage; peers need serverAuth and clientAuth".to_owned()
        }
        other => format!("was rejected: {other}"),
    }
}

fn alert_text(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => "it has expired".to_owned(),
        AlertDescription::UnknownCA => "it is not signed by that node's CA".to_owned(),
        AlertDescription::CertificateRequired => "none was presented".to_owned(),
        AlertDescription::BadCertificate | AlertDescription::UnsupportedCertificate => {
            "it does not match the host name, or lacks serverAuth and clientAuth".to_owned()
        }
        AlertDescription::NoApplicationProtocol => "that port is not a peer port".to_owned(),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_read_off_an_address() {
        for (address, host) in [
            ("node-2:7401", "node-2"),
            ("127.0.0.1:1", "127.0.0.1"),
            ("[::1]:7401", "::1"),
        ] {
            assert_eq!(host_of(address), host);
            assert!(ServerName::try_from(host).is_ok());
        }
    }

    #[test]
    fn no_address_takes_all_handshake_slots_and_finished_ones_are_freed() {
        let unfinished = Unfinished::default();
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        let mut held: Vec<Greeting> = (0..GREETINGS_OF_ONE_MAX)
            .map(|_| unfinished.begin(a).unwrap())
            .collect();
        assert!(
            unfinished.begin(a).is_none()
                && unfinished
                    .begin("::ffff:10.0.0.1".parse().unwrap())
                    .is_none()
        );

        assert!(unfinished.begin(b).is_some(), "another one is greeted");
        held.pop();
        held.push(unfinished.begin(a).unwrap());
        assert!(unfinished.begin(a).is_none());
        drop(held);
        assert!(
            unfinished.0.lock().is_empty(),
            "nothing is remembered of those who are done"
        );

        let _held: Vec<Greeting> = (0..GREETINGS_OF_ONE_MAX)
            .map(|at| {
                unfinished
                    .begin(format!("2001:db8::{at}").parse().unwrap())
                    .unwrap()
            })
            .collect();

        assert!(
            unfinished.begin("2001:db8::ff".parse().unwrap()).is_none(),
            "one network, one machine"
        );

        assert!(
            unfinished
                .begin("2001:db8:0:1::1".parse().unwrap())
                .is_some()
        );
    }

    #[test]
    fn one_or_two_of_three_files_are_not_enough() {
        assert!(PeerTls::open(&Files::default()).unwrap().is_none());
        let half = Files {
            cert: Some("a".into()),
            ca: Some("b".into()),
            key: None,
        };
        assert!(
            PeerTls::open(&half)
                .err()
                .unwrap()
                .starts_with("peer_tls.key: missing")
        );
    }
}
