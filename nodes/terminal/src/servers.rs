//! The servers that a command may use, and the choice among them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use featureops_api::unary;
use featureops_proto::STALE_HEADER;
use featureops_proto::v1::GetCallerRequest;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::failure::Failure;
use crate::settings::Settings;
use crate::surroundings;

/// The time in which a server must show that it is current, before the next is tried.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
const UNCHOSEN: usize = usize::MAX;

/// A URL and its channel.
pub type Server = (String, Channel);

#[derive(Debug)]
pub struct Servers {
    first: Server,
    others: Vec<Server>,
    chosen: AtomicUsize,
    settings: Settings,
}

fn connect(settings: &Settings, url: &str) -> Result<Server, Failure> {
    let endpoint = Endpoint::from_shared(url.to_owned())
        .and_then(|endpoint| {
            endpoint.user_agent(concat!("featureops-cli/", env!("CARGO_PKG_VERSION")))
        })
        .map_err(|_| {
            Failure::usage(format!(
                "server '{url}' is not a URL such as http://127.0.0.1:7400"
            ))
        })?
        .connect_timeout(settings.request_timeout.min(Duration::from_secs(5)))
        .http2_keep_alive_interval(Duration::from_secs(20))
        .keep_alive_timeout(Duration::from_secs(10))
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);

    let endpoint = match settings
        .tls
        .as_ref()
        .filter(|_| url.starts_with("https://"))
    {
        None => endpoint,
        Some(tls) => endpoint.tls_config(tls.config()).map_err(|error| {
            Failure::usage(format!(
                "the certificates for {url} cannot be used: {error}"
            ))
        })?,
    };

    Ok((
        url.to_owned(),
        surroundings::channel().unwrap_or_else(|| endpoint.connect_lazy()),
    ))
}

impl Servers {
    pub fn new(settings: &Settings) -> Result<Self, Failure> {
        let mut urls = settings.server.split(',');
        let first = connect(settings, urls.next().unwrap_or_default())?;
        let mut servers = Self {
            first,
            others: Vec::new(),
            chosen: AtomicUsize::new(UNCHOSEN),
            settings: settings.clone(),
        };
        for url in urls {
            if servers.all().all(|(known, _)| known != url) {
                servers.others.push(connect(settings, url)?);
            }
        }
        Ok(servers)
    }

    pub fn all(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.first).chain(&self.others)
    }

    pub fn current(&self) -> &Server {
        self.all()
            .nth(self.chosen.load(Ordering::Relaxed))
            .unwrap_or(&self.first)
    }

    /// The index of the server that is `steps` after the current one, in a circle.
    fn index_ahead(&self, steps: usize) -> usize {
        let current = match self.chosen.load(Ordering::Relaxed) {
            UNCHOSEN => 0,
            chosen => chosen,
        };
        (current + steps) % self.all().count()
    }

    /// A new connection to the server that is `steps` after the current one.
    /// A load balancer may lead it to another node, even if the address is the same.
    pub fn connect_ahead(&self, steps: usize) -> Option<Channel> {
        let (url, _) = self.all().nth(self.index_ahead(steps))?;
        let (_, channel) = connect(&self.settings, url).ok()?;
        Some(channel)
    }

    /// Makes the server that is `steps` after the current one current.
    pub fn advance(&self, steps: usize) {
        self.chosen
            .store(self.index_ahead(steps), Ordering::Relaxed);
    }

    /// Makes the next request choose again.
    pub fn leave(&self) {
        self.chosen.store(UNCHOSEN, Ordering::Relaxed);
    }

    /// Takes the first server that is current, or else one that answers, or else one that may only be slow.
    pub async fn choose(&self, probe: impl Fn() -> Request<GetCallerRequest>) {
        if self.others.is_empty() || self.chosen.load(Ordering::Relaxed) != UNCHOSEN {
            return;
        }
        let mut stale = None;
        let mut slow = None;
        for (index, (_, channel)) in self.all().enumerate() {
            match tokio::time::timeout(PROBE_TIMEOUT, unary(channel.clone(), probe())).await {
                Err(_) => slow = Some(index),
                Ok(Ok(response)) if response.metadata().contains_key(STALE_HEADER) => {
                    stale = Some(index)
                }
                Ok(Err(status))
                    if !matches!(
                        status.code(),
                        Code::PermissionDenied | Code::Unauthenticated
                    ) => {}
                Ok(_) => return self.chosen.store(index, Ordering::Relaxed),
            }
        }

        self.chosen
            .store(stale.or(slow).unwrap_or(0), Ordering::Relaxed);
    }
}
