//! `featureops demo`: a tour of a small shop on a temporary node.
//!
//! The visitors, the older flags' usage and code references, the past results and the passage of time are simulated. Every decision,
//! incident and estimate comes from the node. `--assert` checks each part of the tour.

mod campaign;
mod clock;
mod experiment;
mod ideas;
mod learners;
mod offer;
mod older_flags;
mod release;
mod rollout;
mod screen;
mod sentence;
mod service;
mod shop;
mod slowdown;
mod tally;
mod tour;
mod traffic;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clock::PastClock;
use featureops_cluster::Environment;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1;
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_terminal::failure::Failure;
use service::Service;
use tokio::time::Instant;
use tour::Tour;
#[cfg(test)]
pub(crate) use tour::words;

use crate::signals::Signals;

const ENVIRONMENT: &str = "production";
const PARENT: &str = "environments/production";
/// The longest wait for the node.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Seed of the simulated traffic.
    #[arg(long, default_value_t = 7)]
    seed: u64,
    /// Maximum visits per second; 0 means no limit.
    #[arg(long)]
    rate: Option<u64>,
    /// Print lines instead of redrawing, and run faster.
    #[arg(long)]
    headless: bool,
    /// Fail unless every part of the tour ends as described, and every user counts once.
    #[arg(long)]
    assert: bool,
    /// Keep the node and its console running until Ctrl-C.
    #[arg(long)]
    keep: bool,
    /// Port on 127.0.0.1; 0 picks a free one.
    #[arg(long, default_value_t = 0)]
    port: u16,
}

/// Runs the demo.
///
/// # Errors
/// The node does not start, a call fails, or a check fails under `--assert`.
pub async fn run(args: DemoArgs) -> Result<(), Failure> {
    let folder = tempfile::Builder::new()
        .prefix("featureops-demo-")
        .tempdir()
        .map_err(|error| Failure::internal(format!("temporary folder: {error}")))?;

    let config = NodeConfig {
        data: folder.path().to_owned(),
        listen: SocketAddr::from(([127, 0, 0, 1], args.port)),
        ..NodeConfig::default()
    };

    let console = crate::console::load(&config)?;

    // Signals are caught so that the folder is removed.
    let mut signals = Signals::install()?;
    let clock = Arc::new(PastClock::new(older_flags::HISTORY_DAYS * DAY_MS));
    let environment = Environment {
        clock: clock.clone(),
        ..Environment::production(folder.path())
    };

    let node = Node::start(environment, config)
        .await
        .map_err(|error| Failure::internal(error.to_string()))?;
    crate::console::mount(&node, console);
    let result = tokio::select! {
        result = Box::pin(present(&args, &node, clock)) => result,
        () = signals.next() => Err(Failure::internal("the demo was interrupted")),
    };

    let result = match result {
        Ok(mut orders) if args.keep => tokio::select! {
            failure = Box::pin(orders.keep_serving()) => Err(failure),
            () = signals.next() => Ok(()),
        },
        ended => ended.map(drop),
    };

    node.shutdown().await;
    result
}

/// Returns the service whose rollout is still under way.
async fn present(args: &DemoArgs, node: &Node, clock: Arc<PastClock>) -> Result<Service, Failure> {
    let started = Instant::now();
    let mut tour = Tour::new(args, node, clock)?;
    let url = tour.url.clone();
    tour.screen.say(&format!(
        "Console: {url}/console/\n\n\
         This demo plays six months of a small online shop, on a temporary featureops server.\n\
         The visitors and the clock are simulated. The commands are real, and the server makes every decision."
    ));

    Box::pin(older_flags::create_history(
        &mut tour,
        experiment::START_DAYS_AGO,
    ))
    .await?;

    let records = Box::pin(experiment::run(&mut tour)).await?;
    Box::pin(records.offer.present(&mut tour)).await?;
    let orders = Box::pin(rollout::run(&mut tour)).await?;
    Box::pin(release::present(&mut tour, &orders)).await?;
    Box::pin(older_flags::add_recent_use(
        &tour,
        experiment::START_DAYS_AGO,
    ))
    .await?;

    let review_orders = Box::pin(learners::train(&mut tour)).await?;
    Box::pin(older_flags::find_stale(&mut tour, review_orders)).await?;
    let daily_revenue = records.buttons.revenue() / experiment::START_DAYS_AGO as f64;
    Box::pin(older_flags::assess_impact(&mut tour, daily_revenue)).await?;
    Box::pin(sentence::present(&mut tour)).await?;
    Box::pin(records.campaign.present(&mut tour)).await?;
    Box::pin(ideas::present(&mut tour, &records.buttons)).await?;

    let request = v1::VerifyAuditRequest {};
    let audit = tour.call(request).await?;
    tour.check(audit.intact, "the audit log is intact");
    if !tour.unmet.is_empty() {
        let message = format!(
            "expected, but not seen in this run: {}",
            tour.unmet.join("; ")
        );

        if args.assert {
            return Err(Failure::internal(message));
        }
        tour.screen.say(&format!("\nnote: {message}"));
    }

    tour.screen.say(&format!(
        "\nThe tour took {:.0} s.",
        started.elapsed().as_secs_f64()
    ));

    if args.keep {
        Box::pin(release::request_next(&mut tour)).await?;
        tour.screen.say(&format!(
            "Open {url}/console/ to approve a change in the inbox, decide on the mixed result,\n\
             or follow the rollout, whose visitors keep coming.\n\
             In another terminal:\n  export FEATUREOPS_SERVER={url}\n  \
             featureops status\n  featureops experiment status buy-button-test\n  \
             featureops ask 'Which flags are stale?'\nPress Ctrl-C to stop the node and delete its data."
        ));
    } else {
        tour.screen.say(
            "Try next:\n  featureops demo --keep    explore this shop in the console\n  \
             featureops serve          start your own node",
        );
    }

    Ok(orders)
}
