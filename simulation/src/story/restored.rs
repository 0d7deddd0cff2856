//! A story whose cluster is lost, and restored from a backup.

use std::path::Path;
use std::sync::Arc;

use featureops_cli::internal::{load_console, mount_console};
use featureops_cluster::Environment;
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_server::backup::restore::{Order, restore};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;

use super::Story;

impl Story {
    /// Replaces the node with one that starts from a backup, which must hold the unit key. The story cannot restart it.
    #[doc(hidden)]
    pub fn restore_from(&self, backup: &Path) {
        self.stop_node();
        let environment = Environment {
            storage: Arc::new(MemoryDisk::default()),
            ..self.environment.clone()
        };
        let config = NodeConfig {
            data: self.folder.path().join("restored"),
            ..self.config.clone()
        };

        let order = Order {
            file: backup.to_owned(),
            folder: config.data.clone(),
            node: config.node,
            address: config.listen.to_string(),
            unit_key: None,
        };
        let restored = self.block_on(restore(&environment, order));
        restored.expect("the backup should be restored");

        let console = load_console(&config).expect("the settings are valid");
        let started = self.block_on(Node::start(environment, config));
        let node = started.expect("the restored node should start");
        mount_console(&node, console);
        self.node.replace(Some(node));
    }
}
