//! A node's log lines say which task wrote them, and why something failed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::guard::{self, Watch};
use featureops_actors::supervisor::FlagKey;
use featureops_automation::memory;
use featureops_cluster::Environment;
use featureops_cluster::environment::{BlockingThreads, BoxFuture, Compute};
use featureops_proto::v1::StopExperimentRequest;
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use tokio::sync::watch;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

use crate::fixture::{Fixture, channel, experiment};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Writer(Arc<watch::Sender<String>>);

impl std::io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0
            .send_modify(|text| text.push_str(&String::from_utf8_lossy(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// What the test's thread logs, which includes every task of its runtime.
struct Log {
    text: watch::Receiver<String>,
    _default: DefaultGuard,
    /// With a single subscriber in the process, `tracing` lets another test's thread disable a log statement for all threads.
    _second_subscriber: Dispatch,
}

impl Log {
    /// Captures what a node logs by default, and what the directives in `more` add.
    fn capture(more: &[&str]) -> Self {
        let mut filter = NodeConfig::default().log_filter;
        for directive in more {
            filter.push(',');
            filter.push_str(directive);
        }

        let second_subscriber = Dispatch::new(NoSubscriber::default());
        let (sender, text) = watch::channel(String::new());
        let sender = Arc::new(sender);
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::new(filter))
            .with_ansi(false)
            .with_writer(move || Writer(Arc::clone(&sender)))
            .finish();
        Self {
            text,
            _default: tracing::subscriber::set_default(subscriber),
            _second_subscriber: second_subscriber,
        }
    }

    fn lines_with(&self, message: &str) -> Vec<String> {
        let text = self.text.borrow();
        text.lines()
            .filter(|line| line.contains(message))
            .map(str::to_owned)
            .collect()
    }

    async fn wait_for(&self, message: &str) {
        let mut text = self.text.clone();
        let logged = text.wait_for(|text| text.contains(message));
        let is_logged = tokio::time::timeout(TIMEOUT, logged).await.is_ok();
        assert!(
            is_logged,
            "no line with '{message}' in:\n{}",
            self.lines_with("").join("\n")
        );
    }
}

/// A guard whose log line names neither its task nor its flag.
struct TerseGuard;

impl Watch for TerseGuard {
    type Cache = ();

    fn flags(&self) -> BTreeSet<FlagKey> {
        BTreeSet::from([("production".to_owned(), "checkout".to_owned())])
    }

    async fn check(&self, _flag: &FlagKey, _cache: &mut ()) -> Duration {
        tracing::info!("nothing is harmed");
        TIMEOUT
    }
}

#[tokio::test(start_paused = true)]
async fn a_guards_line_names_its_task_and_flag_at_the_default_level() {
    let log = Log::capture(&[]);
    let _guard = guard::start(TerseGuard).await.unwrap();
    log.wait_for("nothing is harmed").await;

    let lines = log.lines_with("nothing is harmed");
    let task = r#"task{kind="guardrails" environment="production" flag="checkout"}"#;
    assert!(lines[0].contains(task), "{lines:?}");
}

#[tokio::test]
async fn a_connector_logs_once_why_it_cannot_claim_its_checkpoint() {
    let log = Log::capture(&["featureops_serving::connectors=debug"]);
    let export = tempfile::tempdir().unwrap();
    let fixture = Fixture::start_set(|config| {
        config.connectors.warehouse.url = export.path().display().to_string();
        // The state machine rejects a checkpoint with so large a buffer.
        config.connectors.warehouse.buffer_bytes = (1 << 30) + 1;
    })
    .await;
    log.wait_for("connector still cannot claim its checkpoint")
        .await;

    let mut lines = log.lines_with("connector cannot claim its checkpoint");
    lines.retain(|line| line.contains("the limit is 1 GiB"));
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("WARN"), "{lines:?}");
    assert!(lines[0].contains(r#"connector="warehouse""#), "{lines:?}");
    fixture.node.shutdown().await;
}

tokio::task_local! {
    static CRASHES: bool;
}

/// Loses the work of a caller that has set `CRASHES`, as a panic in that work would.
struct Crashing;

impl Compute for Crashing {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if CRASHES.try_with(|crashes| *crashes).unwrap_or(false) {
            return Box::pin(std::future::ready(()));
        }
        BlockingThreads.run(work)
    }
}

/// A node that computes with [`Crashing`], and has one ended experiment to build its memory from.
async fn node_with_history() -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut environment = Environment::production(data.clone());
    environment.compute = Arc::new(Crashing);
    let config = NodeConfig {
        data,
        listen: "127.0.0.1:0".parse().unwrap(),
        ..NodeConfig::default()
    };
    let node = Node::start(environment, config).await.unwrap();
    let channel = channel(node.local_addr()).await;
    let fixture = Fixture {
        node,
        folder,
        channel,
    };

    fixture.run_experiment().await;
    let stop = StopExperimentRequest {
        name: "environments/test/experiments/button".into(),
        ..StopExperimentRequest::default()
    };
    fixture.experiments().stop_experiment(stop).await.unwrap();
    fixture
}

#[tokio::test]
async fn a_missing_prior_logs_once_why_the_memory_was_not_built() {
    let log = Log::capture(&[]);
    let fixture = node_with_history().await;
    let automation = &fixture.node.host().automation;
    let bandit = experiment("banner", "checkout");

    let prior = memory::prior(automation, "test", &bandit);
    assert!(CRASHES.scope(true, prior).await.is_none());

    let lines = log.lines_with("a bandit gets no prior");
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("the report crashed"), "{lines:?}");
    assert!(lines[0].contains(r#"environment="test""#), "{lines:?}");
    fixture.node.shutdown().await;
}
