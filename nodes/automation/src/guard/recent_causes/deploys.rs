//! Finds deploys in the traces, as new values of `service.version`, and compares each with the versions before it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_core::Core;
use featureops_guard::leads::{Sums, beats_chance};
use featureops_guard::suggest;
use featureops_proto::v1::GuardRule;
use featureops_state::State;
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_state::services::{EXCEPTIONS, SERVICES};

use crate::guard::diagnosis::leads;
use crate::guard::read::Window;

/// A version is judged by its first periods, so that it is not blamed for a later outage.
const JUDGED_PERIODS: i64 = 10;
/// The periods before a deploy that it is compared with.
const EARLIER_PERIODS: i64 = 30;
/// Earlier versions show from this many periods before a deploy on whether the harm was there without it.
const WITNESS_PERIODS: i64 = 3;
/// They must have had over half of it, and be this many standard errors above their past.
const WITNESS_Z: f64 = 1.5;
/// The exceptions are searched for so many of the newest harmful deploys.
const MAX_EXPLAINED: usize = 5;

/// The requests of a version.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Requests {
    pub failures: Sums,
    pub milliseconds: Sums,
}

impl Requests {
    fn add(&mut self, other: Self) {
        self.failures.add(other.failures);
        self.milliseconds.add(other.milliseconds);
    }
}

/// A version that began to serve requests beside or after another.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Deploy {
    pub service: String,
    pub version: String,
    pub time_ms: i64,
    /// In its first periods.
    pub requests: Requests,
    /// Those of the service's earlier versions, shortly before and meanwhile.
    pub earlier: Requests,
    /// The last of those.
    witnesses: Requests,
    /// These two are set only beyond chance, and beyond the default guardrails' limits.
    pub fails_more: bool,
    pub is_slower: bool,
    /// The exception that grew most in the environment at that time.
    pub exception: Option<String>,
}

impl Deploy {
    #[must_use]
    pub const fn is_harmful(&self) -> bool {
        self.fails_more || self.is_slower
    }
}

/// Requests by period.
type History = BTreeMap<i64, Requests>;

/// By service and version.
fn histories(state: &State, window: &Window<'_>) -> BTreeMap<String, BTreeMap<String, History>> {
    let mut services = BTreeMap::<String, BTreeMap<String, History>>::new();
    for point in state.aggregates(&SERVICES, &[window.environment], 0) {
        let ([_, service, version], &[spans, weighted, failures, _, _, ms, squares, ..]) =
            (point.labels, point.values)
        else {
            continue;
        };

        // A test counts the spans that were kept, not those that they stand for.
        let kept = spans / weighted.max(f64::MIN_POSITIVE);
        let versions = services.entry(service.clone()).or_default();
        let history = versions.entry(version.clone()).or_default();
        let requests = history.entry(point.start_ms / window.period_ms);
        requests.or_default().add(Requests {
            failures: Sums::new(spans, kept * failures, kept * failures),
            milliseconds: Sums::new(spans, kept * ms, kept * squares),
        });
    }
    services
}

fn pooled<'a>(
    histories: impl Iterator<Item = &'a History>,
    periods: &RangeInclusive<i64>,
) -> Requests {
    let mut all = Requests::default();
    for (_, requests) in histories.flat_map(|history| history.range(periods.clone())) {
        all.add(*requests);
    }
    all
}

/// A version is not blamed for an outage that earlier versions had too, just before it or beside it.
fn is_worse(metric: &str, [new, earlier, witnesses]: [Sums; 3], candidates: usize) -> bool {
    let is_beyond = |rule: &GuardRule| {
        let tolerated = f64::from(rule.limit_basis_points) / 1e4 * earlier.mean();
        new.mean() - earlier.mean() > tolerated.max(rule.minimum_change)
    };
    let is_shared = witnesses.mean() > new.mean().midpoint(earlier.mean())
        && witnesses.z_above(earlier) > WITNESS_Z;

    let rules = suggest::requests();
    let rule = rules.iter().find(|rule| rule.metric == metric);
    rule.is_some_and(is_beyond) && beats_chance(new.z_above(earlier), candidates) && !is_shared
}

/// For how long deploys can be found.
#[must_use]
pub fn kept_ms() -> i64 {
    SERVICES.period_ms * SERVICES.periods
}

/// The deploys since a time, newest first.
#[must_use]
pub fn find(core: &Core, environment: &str, since_ms: i64) -> Vec<Deploy> {
    let window = Window::last(core, environment, 0);
    let services = core.replica.read(|state| histories(state, &window));
    let first_period = |history: &History| history.keys().next().copied().unwrap_or(i64::MAX);

    let mut deploys = Vec::new();
    for (service, versions) in &services {
        for (version, history) in versions.iter().filter(|(version, _)| !version.is_empty()) {
            let first = first_period(history);
            // Versions that run side by side need not be seen in the same period first.
            let older = versions
                .values()
                .filter(|other| first_period(other) < first - 1);
            if older.clone().next().is_none() || first < since_ms.div_euclid(window.period_ms) {
                continue;
            }

            let last = first + JUDGED_PERIODS - 1;
            deploys.push(Deploy {
                service: service.clone(),
                version: version.clone(),
                time_ms: first * window.period_ms,
                requests: pooled(std::iter::once(history), &(first..=last)),
                earlier: pooled(older.clone(), &(first - EARLIER_PERIODS..=last)),
                witnesses: pooled(older, &(first - WITNESS_PERIODS..=last)),
                ..Deploy::default()
            });
        }
    }
    deploys.sort_by_key(|deploy| std::cmp::Reverse(deploy.time_ms));

    let candidates = 2 * deploys.len();
    for deploy in &mut deploys {
        let sides = [deploy.requests, deploy.earlier, deploy.witnesses];
        let failures = sides.map(|requests| requests.failures);
        let milliseconds = sides.map(|requests| requests.milliseconds);
        deploy.fails_more = is_worse(REQUEST_ERRORS, failures, candidates);
        deploy.is_slower = is_worse(REQUEST_DURATION, milliseconds, candidates);
    }

    let failing = deploys.iter_mut().filter(|deploy| deploy.fails_more);
    for deploy in failing.take(MAX_EXPLAINED) {
        let first = deploy.time_ms / window.period_ms;
        let around = Window {
            first: first - EARLIER_PERIODS,
            ..window
        };
        let sides = leads::by_time(&around, &(first..=first + JUDGED_PERIODS - 1));
        let grown = leads::grown(&around, &EXCEPTIONS, None, &sides).unwrap_or_default();
        deploy.exception = grown.into_iter().next().map(|exception| exception.template);
    }
    deploys
}
