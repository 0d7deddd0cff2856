//! `featureops demo`: a tour of a small shop on a temporary node.
//!
//! The visitors, the older flags' usage and code references, the past results and the passage of time are simulated. Every decision,
//! incident and estimate comes from the node. `--assert` checks each part of the tour.

mod campaign;
mod clock;
mod experiment;
mod flags;
mod offer;
mod release;
mod rollout;
mod screen;
mod shop;
mod traffic;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Parser};
use featureops_api::internal::unary;
use featureops_cluster::Environment;
use featureops_proto::internal::Rpc;
use featureops_proto::v1;
use featureops_server::config::NodeConfig;
use featureops_server::host::Host;
use featureops_server::node::Node;
use featureops_state::learning::DAY_MS;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::failure::Failure;
use crate::session::Session;
use crate::settings::{Output, Settings};
use crate::signals::Signals;
use crate::{impact, incident, stale};
use clock::PastClock;
use screen::Screen;

const ENVIRONMENT: &str = "production";
const PARENT: &str = "environments/production";
/// Default visits per second.
const RATE: u64 = 1_500;
const HEADLESS_RATE: u64 = 3_000;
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
    let clock = Arc::new(PastClock::new(flags::HISTORY_DAYS * DAY_MS));
    let environment = Environment { clock: clock.clone(), ..Environment::production(folder.path()) };
    let node =
        Node::start(environment, config).await.map_err(|error| Failure::internal(error.to_string()))?;
    crate::console::mount(&node, console);
    let result = tokio::select! {
        result = Box::pin(present(&args, &node, clock)) => result,
        () = signals.next() => Err(Failure::internal("the demo was interrupted")),
    };
    let result = match result {
        Ok(mut release) if args.keep => tokio::select! {
            failure = Box::pin(release.keep_visiting()) => Err(failure),
            () = signals.next() => Ok(()),
        },
        ended => ended.map(drop),
    };
    node.shutdown().await;
    result
}

/// Returns the rollout that is still under way.
async fn present(args: &DemoArgs, node: &Node, clock: Arc<PastClock>) -> Result<release::Release, Failure> {
    let (url, started) = (format!("http://{}", node.local_addr()), Instant::now());
    // The user's own settings are ignored: they may name a real cluster.
    let session = Session::new(Settings {
        server: url.clone(),
        environment: ENVIRONMENT.to_owned(),
        principal: "human:local".to_owned(),
        token: None,
        tls: None,
        output: Output::Table,
        request_timeout: TIMEOUT,
    })?;
    let mut tour = Tour {
        channel: session.client.channel()?,
        session,
        host: Arc::clone(node.host()),
        clock,
        screen: Screen::new(args.headless),
        seed: args.seed,
        rate: args.rate.unwrap_or(if args.headless { HEADLESS_RATE } else { RATE }),
        unmet: Vec::new(),
    };
    tour.screen.say(&format!(
        "Console: {url}/console/\n\n\
         A small shop on a temporary node. Its visitors and history are simulated, and time is fast-forwarded.\n\
         The node computes every decision and estimate."
    ));
    Box::pin(flags::create_history(&tour, experiment::START_DAYS_AGO)).await?;
    Box::pin(experiment::run(&mut tour)).await?;
    Box::pin(offer::present(&mut tour)).await?;
    Box::pin(rollout::run(&mut tour)).await?;
    let release = Box::pin(release::run(&mut tour)).await?;
    Box::pin(flags::find_stale(&mut tour, experiment::START_DAYS_AGO)).await?;
    Box::pin(flags::assess_impact(&mut tour)).await?;
    Box::pin(campaign::present(&mut tour)).await?;

    let request = v1::VerifyAuditRequest {};
    let audit = tour.call(request).await?;
    tour.check(audit.intact, "the audit log is intact");
    if !tour.unmet.is_empty() {
        let message = format!("expected, but not seen in this run: {}", tour.unmet.join("; "));
        if args.assert {
            return Err(Failure::internal(message));
        }
        tour.screen.say(&format!("\nnote: {message}"));
    }
    tour.screen.say(&format!("\nThe tour took {:.0} s.", started.elapsed().as_secs_f64()));
    if args.keep {
        Box::pin(release::request_next(&tour)).await?;
        tour.screen.say(&format!(
            "Open {url}/console/ to approve a change in the inbox, decide on the mixed result,\n\
             or follow the rollout, whose visitors keep coming.\n\
             In another terminal:\n  export FEATUREOPS_SERVER={url}\n  \
             featureops status\n  featureops experiment status buy-button\n  \
             featureops ask 'Which flags are stale?'\nPress Ctrl-C to stop the node and delete its data."
        ));
    } else {
        tour.screen.say(
            "Try next:\n  featureops demo --keep    explore this shop in the console\n  \
             featureops serve          start your own node",
        );
    }
    Ok(release)
}

/// What the parts of the tour share.
pub struct Tour {
    session: Session,
    channel: Channel,
    host: Arc<Host>,
    clock: Arc<PastClock>,
    screen: Screen,
    seed: u64,
    rate: u64,
    /// The checks that failed.
    unmet: Vec<&'static str>,
}

/// The commands whose output the tour shows.
#[derive(Parser)]
#[command(no_binary_name = true)]
#[allow(clippy::large_enum_variant, reason = "one value exists at a time")]
enum Shown {
    #[command(subcommand)]
    Incident(incident::IncidentCommand),
    #[command(subcommand)]
    Stale(stale::StaleCommand),
    #[command(subcommand)]
    Impact(impact::ImpactCommand),
    #[command(subcommand)]
    Rollout(crate::rollout::RolloutCommand),
    #[command(subcommand)]
    Campaign(crate::campaign::CampaignCommand),
    #[command(subcommand)]
    Design(ShownDesign),
}

#[derive(clap::Subcommand)]
enum ShownDesign {
    Goal(crate::memory::design::GoalArgs),
}

impl Tour {
    /// Calls the method that takes this request, once.
    async fn call<R: Rpc + Default>(&self, request: R) -> Result<R::Response, Failure> {
        reply(unary(self.channel.clone(), tonic::Request::new(request)).await)
    }

    fn check(&mut self, holds: bool, expectation: &'static str) {
        if !holds {
            self.unmet.push(expectation);
        }
    }

    /// Fast-forwards to `ago_ms` before the present, and waits for cluster time to follow.
    async fn skip_to(&self, ago_ms: i64) -> Result<(), Failure> {
        let (now_ms, deadline) = (self.clock.skip_to(ago_ms), Instant::now() + TIMEOUT);
        while self.host.publisher.load().snapshot.log_time_ms() < now_ms {
            if Instant::now() > deadline {
                return Err(Failure::internal("cluster time did not follow the demo's clock"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Prints a command and runs it.
    async fn show(&mut self, words: &[&str]) -> Result<(), Failure> {
        let quoted = |word: &&str| if word.contains(' ') { format!("'{word}'") } else { (*word).to_owned() };
        self.screen.say(&format!("\n$ featureops {}", Vec::from_iter(words.iter().map(quoted)).join(" ")));
        let shown = Shown::try_parse_from(words).map_err(|error| Failure::internal(error.to_string()))?;
        let result = match shown {
            Shown::Incident(command) => Box::pin(incident::run(&self.session, command)).await,
            Shown::Stale(command) => Box::pin(stale::run(&self.session, command)).await,
            Shown::Rollout(command) => Box::pin(crate::rollout::run(&self.session, command)).await,
            Shown::Campaign(command) => Box::pin(crate::campaign::run(&self.session, command)).await,
            Shown::Design(ShownDesign::Goal(args)) => {
                Box::pin(crate::memory::design::run(&self.session, args)).await
            }
            Shown::Impact(command) => Box::pin(impact::run(&self.session, command)).await,
        };
        result.or_else(ignore_closed_output)
    }
}

/// With standard output closed, the exit code must still report the checks.
fn ignore_closed_output(failure: Failure) -> Result<(), Failure> {
    if failure.quiet { Ok(()) } else { Err(failure) }
}

fn reply<T>(result: Result<Response<T>, Status>) -> Result<T, Failure> {
    result.map(Response::into_inner).map_err(|status| Failure::from_status(&status))
}
