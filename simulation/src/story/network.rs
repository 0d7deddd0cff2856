//! Connections in memory to a story's nodes. On a real socket, the paused clock would move while a reply is on its way.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use featureops_cluster::environment::{BoxFuture, BoxStream, Listener, Transport};
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::{Mutex, mpsc, watch};
use tonic::transport::{Channel, Endpoint};

const FIRST_PORT: u16 = 7400;
const PORTS_PER_NODE: u16 = 10;
const BUFFER_BYTES: usize = 1 << 20;
const BACKLOG: usize = 16;

/// Where a node answers clients.
pub const fn address_of(node: u16) -> SocketAddr {
    let port = FIRST_PORT + PORTS_PER_NODE * (node - 1);
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// Where a node answers the other nodes.
pub const fn peer_address_of(node: u16) -> SocketAddr {
    SocketAddr::new(address_of(node).ip(), address_of(node).port() + 1)
}

#[derive(Clone)]
struct Port {
    address: SocketAddr,
    connecting: mpsc::Sender<BoxStream>,
    accepting: Arc<Mutex<mpsc::Receiver<BoxStream>>>,
}

/// The network as one node sees it.
#[derive(Clone)]
pub struct Network {
    node: u16,
    ports: Arc<parking_lot::Mutex<BTreeMap<u16, Port>>>,
    /// The nodes that reach no other node.
    cut_off: watch::Sender<BTreeSet<u16>>,
}

impl Network {
    pub fn new() -> Self {
        Self {
            node: 1,
            ports: Arc::default(),
            cut_off: watch::Sender::default(),
        }
    }

    pub fn of_node(&self, node: u16) -> Self {
        Self {
            node,
            ..self.clone()
        }
    }

    /// Ends this node's connections with other nodes, for good.
    pub fn cut_off(&self) {
        self.cut_off.send_modify(|nodes| nodes.extend([self.node]));
    }

    /// An HTTP/2 channel to this node, which connects again after the node has closed it.
    pub fn channel(&self) -> Channel {
        let network = self.clone();
        let address = address_of(self.node);
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid URL");
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let network = network.clone();
            async move { network.connect(address.to_string()).await.map(TokioIo::new) }
        }))
    }

    fn port(&self, address: SocketAddr) -> Port {
        let open = || {
            let (connecting, accepting) = mpsc::channel(BACKLOG);
            Port {
                address,
                connecting,
                accepting: Arc::new(Mutex::new(accepting)),
            }
        };
        let mut ports = self.ports.lock();
        ports.entry(address.port()).or_insert_with(open).clone()
    }

    /// Passes on a stream to another node, until either of the two is cut off.
    fn link(&self, mut near: DuplexStream, other: u16) -> io::Result<DuplexStream> {
        let ends = [self.node, other];
        let is_cut = move |nodes: &BTreeSet<u16>| ends.iter().any(|end| nodes.contains(end));
        let mut cut_off = self.cut_off.subscribe();
        if is_cut(&cut_off.borrow()) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }

        let (mut middle, far) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = async { cut_off.wait_for(is_cut).await.is_ok() } => {}
                _ = tokio::io::copy_bidirectional(&mut near, &mut middle) => {}
            }
        });
        Ok(far)
    }
}

impl Transport for Network {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(self.port(address)) as Box<dyn Listener>) })
    }

    fn connect(&self, address: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let address: SocketAddr = address.parse().map_err(io::Error::other)?;
            let other = address.port().saturating_sub(FIRST_PORT) / PORTS_PER_NODE + 1;
            let (client, mut server) = tokio::io::duplex(BUFFER_BYTES);
            if other != self.node {
                server = self.link(server, other)?;
            }

            let port = self.port(address);
            let sent = port.connecting.send(Box::new(server)).await;
            sent.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(client) as BoxStream)
        })
    }
}

impl Listener for Port {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        Box::pin(async {
            let stream = self
                .accepting
                .lock()
                .await
                .recv()
                .await
                .ok_or(io::ErrorKind::NotConnected)?;
            Ok((stream, self.address))
        })
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
