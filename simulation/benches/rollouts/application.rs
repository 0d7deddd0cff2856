//! One case's application, in an environment of its own: it follows the flag, serves requests and reports them.

use std::collections::BTreeMap;
use std::ops::Range;

use featureops_evaluation::{Context, evaluate_flag};
use featureops_simulation::story::Story;
use prost_types::Struct;

use crate::case::{Case, HEAVY, MEDIUM, Meanwhile, Signal};
use crate::causes::{self, OTHER_FLAGS};
use crate::export::{CUSTOMER, DURATION_METRIC, Exporter, FLAG, evaluation, variant};
use crate::harm::Injector;
use crate::outcome::Outcome;
use crate::scenario::Scenario;
use crate::shoppers::{REVENUE, Shoppers};
use crate::world::{ACCOUNTS, Progress, Request, Service, World};

const HOUR_SECONDS: i64 = 3_600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
/// How long a run with a fixed share lasts.
pub const FIXED_SHARE_SECONDS: i64 = 90 * 60;
/// A scenario's rollout that has not completed by then counts as unfinished.
const SCENARIO_SECONDS: i64 = 6 * HOUR_SECONDS;
/// Metrics, events and counts of evaluations are sent this often.
const REPORT_SECONDS: i64 = 60;

/// Few rollouts take longer, and one of them would keep its whole node slow.
const CLOSELY_TIMED_MINUTES: usize = 180;

pub struct Application {
    pub case: Case,
    pub outcome: Outcome,
    pub environment: String,
    world: World,
    injector: Option<Injector>,
    shoppers: Option<Shoppers>,
    progress: Progress,
    flag_version: u64,
    unreported: Vec<Request>,
    /// How many of those have been sent as spans.
    exported_spans: usize,
}

impl Application {
    pub fn new(story: &Story, case: Case, number: usize) -> Self {
        let environment = format!("run{number}");
        story
            .operator()
            .working_in(&environment)
            .run(&format!("flag create {FLAG} --here"));
        for flag in OTHER_FLAGS.iter().filter(|_| case.culprit.is_some()) {
            let operator = story.operator().working_in(&environment);
            operator.run(&format!("flag create {flag} --here"));
            operator.run(&format!("flag on {flag} --share 50%"));
        }

        let mut world = World::new(&case);
        Self {
            injector: Injector::new(&case, &mut world),
            shoppers: Shoppers::new(&case),
            outcome: Outcome::default(),
            progress: Progress::default(),
            flag_version: 0,
            unreported: Vec::new(),
            exported_spans: 0,
            case,
            environment,
            world,
        }
    }

    pub fn start_rollout(&mut self, story: &Story, prometheus_url: &str) {
        let operator = story.operator().working_in(&self.environment);
        let guardrails = match self.case.signal {
            Signal::Spans if self.shoppers.is_some() => {
                operator.run(&format!(
                    "metric set {REVENUE} --kind mean --direction higher"
                ));
                vec![REVENUE.to_owned()]
            }
            Signal::Spans => Vec::new(),
            Signal::Metrics => vec![format!("{DURATION_METRIC}:p99,limit=50%,min-change=50")],
            Signal::Events => {
                for metric in [
                    "failed --kind proportion",
                    "refused --kind proportion",
                    "latency_ms --kind mean",
                ] {
                    operator.run(&format!("metric set {metric} --direction lower"));
                }

                vec![
                    "failed:limit=20%,min-change=0.005".to_owned(),
                    "refused:limit=50%,min-change=0.02,hold-only,missing=ignore".to_owned(),
                    "latency_ms:limit=20%,min-change=20".to_owned(),
                    "latency_ms:p99,limit=50%,min-change=50".to_owned(),
                ]
            }
            Signal::Query => {
                operator.run(&format!("guardrail prometheus {prometheus_url}"));
                let traffic = if self.case.seed.is_multiple_of(2) {
                    "all"
                } else {
                    "{{variant}}"
                };

                vec![format!(
                    "errors:max=4%,query={}_{traffic}",
                    self.environment
                )]
            }
        };

        let guardrails: String = guardrails
            .iter()
            .map(|rule| format!(" --guardrail '{rule}'"))
            .collect();

        let stages = if self.case.has_fixed_share {
            " --stages 25:1d,100"
        } else {
            ""
        };

        let split = self
            .case
            .customers()
            .map(|_| format!(" --by {CUSTOMER}"))
            .unwrap_or_default();
        operator.run(&format!("rollout start {FLAG}{guardrails}{stages}{split}"));
        self.outcome.predicted_seconds = story.host().replica.read(|state| {
            let rollout = state.rollout(&self.environment, FLAG)?;
            Some(
                featureops_server::outlook(state, &self.environment, &rollout, 1.0)
                    .seconds?
                    .iter()
                    .sum(),
            )
        });
    }

    /// Accepts the variant's new route when the rollout asks about it, as its author would.
    pub fn answer_question(&self, story: &Story, second: i64) {
        let was_just_asked = self
            .outcome
            .told
            .is_some_and(|told| (30..90).contains(&(second - told)));

        if self.case.scenario == Some(Scenario::NewRoute) && second % 60 == 0 && was_just_asked {
            story
                .operator()
                .working_in(&self.environment)
                .run(&format!("rollout advance {FLAG} --yes"));
        }
    }

    /// Reads the flag as an in-process provider does.
    pub fn follow_flag(&mut self, story: &Story, second: i64) {
        let host = story.host();
        let published = host.publisher.load();
        let flag = published
            .snapshot
            .get(&self.environment, FLAG)
            .expect("the flag exists");

        if std::mem::replace(&mut self.flag_version, flag.flag_version()) == flag.flag_version() {
            return;
        }
        let is_on = |account: usize| {
            let key = self.world.user_id(account).to_string();
            let customer = self
                .world
                .customer_id(account)
                .map(|id| (CUSTOMER.to_owned(), id.to_string().into()));
            let attributes = Struct {
                fields: customer.into_iter().collect(),
            };
            evaluate_flag(
                &published.snapshot,
                flag,
                &Context::new(&attributes).with_targeting_key(&key),
                0,
            )
            .variant
                == Some("on")
        };

        self.progress.is_on = (0..ACCOUNTS).map(is_on).collect();
        let rollout = host
            .replica
            .read(|state| state.rollout(&self.environment, FLAG))
            .expect("it has started");

        let share = f64::from(rollout.basis_points) / 1e4;
        if share == 1.0 {
            self.outcome
                .last_split_seconds
                .get_or_insert(second - self.progress.grown);
        }
        if share > std::mem::replace(&mut self.progress.share, share) {
            self.progress.grown = second;
        }
        if share == 1.0 {
            self.outcome.reached_full_share = true;
            self.progress.watch_began.get_or_insert(second);
        }
    }

    pub fn serve(&mut self, seconds: &Range<i64>) -> Vec<Request> {
        let mut requests = self.world.serve(seconds, &self.progress);
        let is_running = self.outcome.completed.is_none();
        if let Some(injector) = &mut self.injector {
            for request in requests
                .iter_mut()
                .filter(|request| request.is_on.is_some())
            {
                injector.inject(request, &self.world, &self.progress);
            }

            if seconds.end % 60 == 0 {
                injector.end_minute();
                if is_running && injector.counts() {
                    self.outcome.harm_counts.get_or_insert(seconds.end);
                }
            }
        }

        if self.case.culprit.is_some() && self.outcome.lost_traffic.is_none() {
            requests
                .iter()
                .for_each(|request| self.outcome.by_flag.add(request));
        }

        requests
            .iter()
            .filter(|_| is_running)
            .for_each(|request| self.outcome.tally(request));

        requests
    }

    fn export_spans(&self, exporter: &mut Exporter<'_>, second: i64, requests: &[Request]) {
        let mut by_service = BTreeMap::<Service, Vec<_>>::new();
        for request in requests.iter().filter(|request| !request.is_lost) {
            let mut span = exporter.span(request);
            if self.case.culprit.is_some() {
                span.events.extend(
                    OTHER_FLAGS.map(|flag| evaluation(flag, causes::is_on(flag, request), request)),
                );
            }
            if self.case.meanwhile == Meanwhile::FrequentDeploys && request.route == 0 {
                by_service
                    .entry(Service::Auth)
                    .or_default()
                    .push(exporter.call_from(&span, request));
            }

            by_service.entry(request.service).or_default().push(span);
        }

        for (service, spans) in by_service {
            exporter.add_spans(
                &self.environment,
                service,
                self.world.version(service, second, &self.progress),
                spans,
            );
        }
    }

    /// Whether the node tests its harmed users on each export. Other telemetry is sent once a minute, which takes less time.
    pub fn exports_often(&self) -> bool {
        self.case.has_frequent_spans()
            && self.progress.share < 1.0
            && self.outcome.minutes.len() < CLOSELY_TIMED_MINUTES
    }

    pub fn serve_and_report(&mut self, exporter: &mut Exporter<'_>, seconds: &Range<i64>) {
        let requests = self.serve(seconds);
        self.unreported.extend(requests);
        let is_report_due = seconds.end % REPORT_SECONDS == 0;
        if self.case.sends_spans() && (is_report_due || self.exports_often()) {
            self.export_spans(
                exporter,
                seconds.start,
                &self.unreported[self.exported_spans..],
            );

            self.exported_spans = self.unreported.len();
        }

        if !is_report_due {
            return;
        }
        self.exported_spans = 0;
        let requests = std::mem::take(&mut self.unreported);
        if self.case.signal == Signal::Metrics {
            exporter.add_metrics(&self.environment, seconds.end - 1, &requests);
        }
        let events = if self.case.signal == Signal::Events {
            exporter.events(&requests)
        } else {
            Vec::new()
        };

        let evaluated = if self.case.counts_evaluations {
            requests.as_slice()
        } else {
            &[]
        };

        exporter.report_activity(&self.environment, evaluated, events);
        if seconds.end > 0 {
            self.report_shoppers(exporter);
        }
    }

    /// Reports a minute of the shop's visitors, if the case has any.
    fn report_shoppers(&mut self, exporter: &mut Exporter<'_>) {
        let Some(shoppers) = &mut self.shoppers else {
            return;
        };

        let snapshot = exporter.story().host().publisher.load().snapshot.clone();
        let flag = snapshot
            .get(&self.environment, FLAG)
            .expect("the flag exists");
        let is_on = |key: &str| {
            evaluate_flag(
                &snapshot,
                flag,
                &Context::empty().with_targeting_key(key),
                0,
            )
            .variant
                == Some("on")
        };
        let (evaluations, purchases) = shoppers.minute(is_on);
        exporter.report(&self.environment, evaluations, purchases);
    }

    pub fn report_earlier_day(&mut self, exporter: &mut Exporter<'_>, seconds: &Range<i64>) {
        if !self.case.has_earlier_days || self.case.signal == Signal::Events {
            return;
        }
        let requests = self.world.serve(seconds, &self.progress);
        if self.case.sends_spans() {
            exporter.add_condensed_spans(&self.environment, seconds.end - 1, &requests);
        } else {
            exporter.add_metrics(&self.environment, seconds.end - 1, &requests);
        }
    }

    /// The value of each of its queries. It is the share of failures, with any kind of harm as ten points.
    pub fn query_values(&self, second: i64) -> impl Iterator<Item = (String, Option<f64>)> {
        let usual = 0.01 + self.world.shared_failure_rate(second, &self.progress);
        [None, Some(false), Some(true)]
            .into_iter()
            .map(move |is_on| {
                let harm = self
                    .injector
                    .as_ref()
                    .map_or(Some(0.0), |injector| injector.queried_failure_rate(is_on));
                let is_served = is_on != Some(false) || self.progress.share < 1.0;
                let name = format!("{}_{}", self.environment, is_on.map_or("all", variant));
                (name, harm.filter(|_| is_served).map(|harm| usual + harm))
            })
    }

    /// Every harmful run is followed for the day after its completion. So is one in four of the harmless ones with thin traffic.
    fn is_followed_afterwards(&self) -> bool {
        let is_sampled = self.case.replay.is_none()
            && self.case.rate < MEDIUM
            && self.case.seed.is_multiple_of(4);
        self.case.harm.is_some() || is_sampled
    }

    /// Whether the run has shown all that it can.
    pub fn has_ended(&self, second: i64) -> bool {
        let outcome = &self.outcome;
        if self.case.culprit.is_some() {
            return outcome.first_incident.is_some() || second >= causes::RUN_SECONDS;
        }
        if let Some(completed) = outcome.completed {
            return !self.is_followed_afterwards()
                || outcome.told_next_day == Some(true)
                || second >= completed + DAY_SECONDS;
        }

        let limit = match outcome.harm_counts {
            _ if self.case.has_fixed_share => FIXED_SHARE_SECONDS,
            _ if self.case.scenario.is_some() => SCENARIO_SECONDS,
            // By then the harm's onset has left every window of the guard.
            Some(counts) => counts + 2 * HOUR_SECONDS,
            None if self.case.rate
                >= if self.case.harm.is_some() {
                    MEDIUM
                } else {
                    HEAVY
                } =>
            {
                8 * HOUR_SECONDS
            }
            None => 16 * HOUR_SECONDS,
        };

        outcome.lost_traffic.is_some() || outcome.suspected.is_some() || second >= limit
    }

    /// Releases another flag to one country, requests its release to everyone, and waits for that as a pipeline does.
    pub fn await_unapproved_rollout(&mut self, story: &Story) {
        let operator = story.operator().working_in(&self.environment);
        operator.run("flag create g --here");
        operator.run(r#"rollout start g --by-time --for 'country = "DE"' --stages 50:1s,100:1s"#);
        operator.run("rollout status g --wait");
        operator.run("change policy --require-approval");
        operator.run("rollout start g --by-time --reason Everyone");
        self.outcome.has_false_success = operator
            .attempt("rollout status g --wait --wait-at-most 1m")
            .exit_code
            == 0;
    }
}
