//! Connection draining: asks the currently connected clients to move to another node, but serves later ones.
//!
//! A drained member stays up, so a client that knows no other node can reconnect and is not sent away again.

use tokio::sync::watch;

/// A drain signal that can be sent repeatedly.
#[derive(Debug, Default)]
pub struct Parting(watch::Sender<u64>);

impl Parting {
    /// Signals the current connections.
    pub fn begin(&self) {
        self.0.send_modify(|asked| *asked = asked.wrapping_add(1));
    }

    /// Waits for the next signal. Never completes after the node has shut down.
    pub fn asked(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut asked = self.0.subscribe();
        async move {
            if asked.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_current_connections_are_signaled() {
        let draining = Parting::default();
        let before = draining.asked();
        draining.begin();
        let after = draining.asked();
        before.await;
        let waited = tokio::time::timeout(std::time::Duration::from_millis(20), after).await;
        assert!(waited.is_err());
    }
}
