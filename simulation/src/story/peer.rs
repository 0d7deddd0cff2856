//! The further nodes of a story's cluster. People's commands go to the first node, unless `Person::at` names another.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use featureops_cluster::Environment;
use featureops_cluster::environment::{BoxFuture, Compute};
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_serving::host::Host;
use parking_lot::Mutex;

use super::compute::OneAtATime;
use super::network::{Network, address_of, peer_address_of};
use super::{Connection, Story};
use crate::machine::Machine;

/// A processor on which the work for a request takes some of the story's time.
#[derive(Default)]
struct Loaded(Mutex<Duration>);

impl Compute for Loaded {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let span = *self.0.lock();
        Box::pin(async move {
            if !span.is_zero() {
                tokio::time::sleep(span).await;
            }
            OneAtATime.run(work).await;
        })
    }

    fn think(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        OneAtATime.run(work)
    }
}

pub struct Peer<'a> {
    story: &'a Story,
    node: RefCell<Option<Node>>,
    environment: Environment,
    config: NodeConfig,
    machine: Machine,
    network: Network,
    processor: Arc<Loaded>,
    connection: Connection,
}

impl Story {
    /// Plays a story on three nodes, of which the first leads at the start. The others have the numbers 2 and 3.
    pub fn play_on_three<T: Send>(
        seed: u64,
        steps: impl FnOnce(&Self, &[Peer<'_>; 2]) -> T + Send,
    ) -> T {
        let config = NodeConfig {
            peer_listen: Some(peer_address_of(1)),
            ..NodeConfig::default()
        };
        Self::play_on(config, seed, |story| {
            let peers = [2, 3].map(|number| Peer::join(story, seed, number));
            story.wait(Duration::from_secs(10));
            story.operator().run("cluster promote 2");
            story.operator().run("cluster promote 3");
            let result = steps(story, &peers);
            peers.iter().for_each(Peer::stop);
            result
        })
    }
}

impl<'a> Peer<'a> {
    fn join(story: &'a Story, seed: u64, number: u16) -> Self {
        let machine = Machine::new(seed, number.into());
        let network = story.network.of_node(number);
        let processor = Arc::new(Loaded::default());
        let environment = Environment {
            clock: story.environment.clock.clone(),
            entropy: machine.environment().entropy,
            storage: Arc::new(MemoryDisk::default()),
            transport: Arc::new(network.clone()),
            compute: processor.clone(),
        };
        let config = NodeConfig {
            node: number.into(),
            listen: address_of(number),
            peer_listen: Some(peer_address_of(number)),
            join: vec![peer_address_of(1).to_string()],
            data: story.folder.path().join(&machine.name),
            ..NodeConfig::default()
        };

        let connection = Connection {
            channel: story.block_on(async { network.channel() }),
            clock: story.environment.clock.clone(),
            authorization: None,
            is_confirming: false,
        };
        let peer = Self {
            story,
            node: RefCell::new(None),
            environment,
            config,
            machine,
            network,
            processor,
            connection,
        };
        peer.start();
        peer
    }

    fn start(&self) {
        let keys = Arc::new(self.machine.clone());
        let starting = Node::start_with(self.environment.clone(), self.config.clone(), keys);
        let node = self.story.block_on(starting).expect("the node should join");
        self.node.replace(Some(node));
    }

    /// Stops the node cleanly, and starts it again from its disk.
    pub fn restart(&self) {
        if let Some(node) = self.node.take() {
            self.story.block_on(node.shutdown());
        }
        self.start();
    }

    /// A connection without a token.
    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// As [`Story::host`].
    pub fn host(&self) -> Arc<Host> {
        let node = self.node.borrow();
        Arc::clone(node.as_ref().expect("the node is running").host())
    }

    /// From now on, decoding a request takes this long.
    pub fn slow_down(&self, span: Duration) {
        *self.processor.0.lock() = span;
    }

    /// Stops the node cleanly.
    pub fn stop(&self) {
        if let Some(node) = self.node.take() {
            self.story.block_on(node.shutdown());
            self.network.cut_off();
        }
    }

    /// From now on nothing of the node reaches the others, which cannot tell that from a crash.
    pub fn crash(&self) {
        self.network.cut_off();
    }
}
