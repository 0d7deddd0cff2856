//! What the scenes of the demo share: the node, its clock, the command line and the checks.

use std::sync::Arc;
use std::time::Duration;

use featureops_api::unary;
use featureops_proto::internal::Rpc;
use featureops_server::node::Node;
use featureops_serving::host::Host;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::surroundings::Surroundings;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::clock::PastClock;
use super::screen::Screen;
use super::{DemoArgs, TIMEOUT};
use crate::embedded::CommandLine;

/// Default visits per second.
const RATE: u64 = 1_500;
const HEADLESS_RATE: u64 = 3_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Tour {
    pub url: String,
    pub channel: Channel,
    pub host: Arc<Host>,
    pub clock: Arc<PastClock>,
    pub screen: Screen,
    pub seed: u64,
    pub rate: u64,
    /// The checks that failed.
    pub unmet: Vec<&'static str>,
    /// It ignores the user's own settings, which may name a real cluster.
    command_line: CommandLine,
}

/// Splits a command at its spaces, except between single quotes.
pub fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in command.split('\'').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

impl Tour {
    pub fn new(args: &DemoArgs, node: &Node, clock: Arc<PastClock>) -> Result<Self, Failure> {
        let url = format!("http://{}", node.local_addr());
        let endpoint = Channel::from_shared(url.clone())
            .map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Self {
            url,
            channel: endpoint.connect_lazy(),
            host: Arc::clone(node.host()),
            clock,
            screen: Screen::new(args.headless),
            seed: args.seed,
            rate: args
                .rate
                .unwrap_or(if args.headless { HEADLESS_RATE } else { RATE }),
            unmet: Vec::new(),
            command_line: CommandLine::default(),
        })
    }

    /// Calls the method that takes this request, once.
    pub async fn call<R: Rpc + Default>(&self, request: R) -> Result<R::Response, Failure> {
        reply(unary(self.channel.clone(), tonic::Request::new(request)).await)
    }

    /// Repeats a read until its answer meets a condition, and returns the last answer, also if the time runs out.
    pub async fn read_until<R: Rpc + Default + Clone>(
        &self,
        request: R,
        patience: Duration,
        holds: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, Failure> {
        let deadline = Instant::now() + patience;
        loop {
            let answer = self.call(request.clone()).await?;
            if holds(&answer) || Instant::now() > deadline {
                return Ok(answer);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn check(&mut self, holds: bool, expectation: &'static str) {
        if !holds {
            self.unmet.push(expectation);
        }
    }

    /// Fast-forwards to `ago_ms` before the present, and waits for cluster time to follow.
    pub async fn skip_to(&self, ago_ms: i64) -> Result<(), Failure> {
        let now_ms = self.clock.skip_to(ago_ms);
        let deadline = Instant::now() + TIMEOUT;
        while self.host.publisher.load().snapshot.log_time_ms() < now_ms {
            if Instant::now() > deadline {
                return Err(Failure::internal(
                    "cluster time did not follow the demo's clock",
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Runs `featureops COMMAND` on the demo's clock, and returns its output.
    pub async fn run(&mut self, command: &str) -> Result<String, Failure> {
        let surroundings = Surroundings::new(
            self.channel.clone(),
            self.clock.clone(),
            Arc::clone(&self.host.entropy),
        );

        let options = format!(
            "--server {} --request-timeout {}s",
            self.url,
            TIMEOUT.as_secs()
        );

        match self
            .command_line
            .run(words(&format!("{options} {command}")), &surroundings)
            .await
        {
            Exit::Done => Ok(surroundings.stdout.text()),
            _ => Err(Failure::internal(format!(
                "featureops {command}: {}",
                surroundings.stderr.text()
            ))),
        }
    }

    /// Prints a command and runs it, and returns its output.
    pub async fn announce(&mut self, command: &str) -> Result<String, Failure> {
        self.screen.say(&format!("\n$ featureops {command}"));
        self.run(command).await
    }
}

pub fn reply<T>(result: Result<Response<T>, Status>) -> Result<T, Failure> {
    result
        .map(Response::into_inner)
        .map_err(|status| Failure::from_status(&status))
}
