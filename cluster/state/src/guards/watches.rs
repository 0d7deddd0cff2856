//! Which events an environment's guardrails need, for the nodes that receive them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, GuardArm, GuardRule};

use super::rollouts::PER_USER_LEVEL;
use super::series::{self, BLOCKS, BY_USER, SUMS};
use super::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use super::{GuardPlan, MAX_RULES};
use crate::State;
use crate::events::telemetry::{ALL_TRAFFIC, BLOCK_BUCKETS, Histogram, TOTALS};

/// Periods from which a quantile's present value is taken.
const THRESHOLD_PERIODS: i64 = 5;
/// Periods in which a pattern looks for names.
const NAME_PERIODS: i64 = 15;

/// The events that lie beyond a quantile's present value, or beyond its absolute limit.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Tail {
    pub series: String,
    threshold: f64,
    below: bool,
}

impl Tail {
    #[must_use]
    pub fn contains(&self, value: f64) -> bool {
        if self.below {
            value < self.threshold
        } else {
            value > self.threshold
        }
    }
}

/// What one flag needs beside sums.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Need {
    pub histogram: bool,
    pub tails: Vec<Tail>,
    /// Each service and route is also summed by itself.
    pub by_route: bool,
    /// The users with a bad request are counted.
    pub harmed_users: Option<Arc<UserTest>>,
    /// Events are grouped by this attribute, such as an account, and not by user.
    pub unit_attribute: Option<Arc<str>>,
}

/// What the test of harmed users needs to know about a guardrail and its flag's split.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct UserTest {
    pub rule: GuardRule,
    /// Control first.
    pub arms: Vec<GuardArm>,
    /// What the rule splits by. Empty: the targeting key.
    pub attribute: String,
    /// When the flag or its shares last changed. Earlier requests do not count.
    pub since_ms: i64,
}

/// The flags that guard the same events of a metric.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Watch {
    /// Its source, filters and statuses choose the events.
    pub rule: GuardRule,
    /// A guardrail names the metric, as opposed to matching it with `*`.
    pub is_named: bool,
    /// Some flag needs a histogram.
    pub histogram: bool,
    pub flags: BTreeMap<String, Need>,
    /// The attributes that any of the flags groups events by.
    pub unit_attributes: BTreeSet<Arc<str>>,
}

impl Watch {
    /// What the totals over all traffic need.
    #[must_use]
    pub fn of_all_traffic(&self) -> Need {
        Need {
            histogram: self.histogram,
            ..Need::default()
        }
    }
}

/// The watches of one environment.
#[derive(Debug, Clone, Default)]
pub struct Watches {
    /// By whether the source is outcomes, then by metric or pattern.
    by_metric: BTreeMap<(bool, String), Vec<Arc<Watch>>>,
    stems: BTreeSet<String>,
}

/// The attribute that all of a flag's splits and ramps share. It is empty for the targeting key.
fn split_attribute(flag: &Flag) -> Option<&str> {
    let attributes = flag
        .rules
        .iter()
        .filter_map(|rule| match rule.serve.as_ref()? {
            Serve::Split(split) => Some(split.attribute.as_str()),
            Serve::Ramp(_) => Some(""),
            Serve::Variant(_) => None,
        });

    Some(BTreeSet::from_iter(attributes))
        .filter(|all| all.len() == 1)?
        .pop_first()
}

fn quantile(rule: &GuardRule) -> Option<f64> {
    rule.statistic
        .strip_prefix('p')?
        .parse::<f64>()
        .ok()
        .map(|percent| percent / 100.0)
}

fn add(watches: &mut Vec<Arc<Watch>>, rule: &GuardRule, is_named: bool, flag: &str, need: Need) {
    let is_same = |watch: &Arc<Watch>| {
        (&watch.rule.filters, &watch.rule.error_statuses) == (&rule.filters, &rule.error_statuses)
    };
    if !watches.iter().any(is_same) {
        watches.push(Arc::new(Watch {
            rule: rule.clone(),
            ..Watch::default()
        }));
    }

    let Some(watch) = watches
        .iter_mut()
        .find(|watch| is_same(watch))
        .map(Arc::make_mut)
    else {
        return;
    };

    watch.is_named |= is_named;
    watch.histogram |= need.histogram;
    watch.unit_attributes.extend(need.unit_attribute.clone());
    let flag_need = watch.flags.entry(flag.to_owned()).or_default();
    flag_need.histogram |= need.histogram;
    flag_need.by_route |= need.by_route;
    flag_need.unit_attribute = need.unit_attribute;
    flag_need.harmed_users = flag_need.harmed_users.take().or(need.harmed_users);
    flag_need
        .tails
        .retain(|old| need.tails.iter().all(|new| new.series != old.series));
    flag_need.tails.extend(need.tails);
}

impl Watches {
    /// Adds a flag's guardrails. Patterns are given both as written and expanded.
    pub fn add<'a>(
        &mut self,
        state: &State,
        plan: &GuardPlan,
        rules: impl IntoIterator<Item = &'a GuardRule>,
    ) {
        for rule in rules.into_iter().filter(|rule| rule.query.is_empty()) {
            let is_named = plan.rules.contains(rule) && !rule.metric.ends_with('*');
            let threshold = quantile(rule).and_then(|quantile_level| {
                rule.bound
                    .or_else(|| state.present_quantile(plan, rule, quantile_level))
            });

            let tail = |threshold| Tail {
                series: series::tail_name(rule, &rule.metric),
                threshold,
                below: rule.higher_is_better(),
            };

            let need = Need {
                histogram: quantile(rule).is_some(),
                tails: threshold.map(tail).into_iter().collect(),
                by_route: rule.by_route,
                unit_attribute: state.guard_unit_attribute(plan).map(Arc::from),
                harmed_users: state.user_test(plan, rule).map(Arc::new),
            };

            self.stems
                .extend(rule.metric.strip_suffix('*').map(str::to_owned));
            for metric in [&rule.metric, &rule.per]
                .into_iter()
                .filter(|metric| !metric.is_empty())
            {
                let watches = self
                    .by_metric
                    .entry((rule.source() == Source::Outcomes, metric.clone()))
                    .or_default();

                add(watches, rule, is_named, &plan.flag, need.clone());
            }
        }
    }

    #[must_use]
    pub fn has_outcome(&self, metric: &str) -> bool {
        self.by_metric.contains_key(&(true, metric.to_owned()))
    }

    /// Whether the metric's outcomes are guarded as failures, and not as conversions or attempts.
    #[must_use]
    pub fn counts_failures(&self, metric: &str) -> bool {
        let mut watches = self
            .by_metric
            .get(&(true, metric.to_owned()))
            .into_iter()
            .flatten();
        watches.any(|watch| watch.rule.metric == metric && !watch.rule.higher_is_better())
    }

    /// The watches of a metric, one for each choice of its events.
    #[must_use]
    pub fn of(&self, source: Source, metric: &str) -> Vec<Arc<Watch>> {
        let watches_named = |name: String| {
            self.by_metric
                .get(&(source == Source::Outcomes, name))
                .into_iter()
                .flatten()
        };
        let mut watches: Vec<Arc<Watch>> = watches_named(metric.to_owned()).cloned().collect();
        for pattern in self
            .stems
            .iter()
            .filter(|stem| metric.starts_with(*stem))
            .flat_map(|stem| watches_named(format!("{stem}*")))
        {
            for (flag, need) in &pattern.flags {
                add(&mut watches, &pattern.rule, false, flag, need.clone());
            }
        }
        watches
    }
}

impl State {
    /// The attribute that the flag's rollout splits by, or else all of its splits. `None` if they split by user.
    #[must_use]
    pub fn guard_unit_attribute(&self, plan: &GuardPlan) -> Option<&str> {
        if self.feature_level() < PER_USER_LEVEL || plan.experiment != 0 {
            return None;
        }

        let record = self.flag_record(&plan.environment, &plan.flag)?;
        let attribute = match crate::guards::rollouts::active(record) {
            Some(rollout) => rollout.attribute.as_str(),
            None => split_attribute(record.definition.as_ref()?)?,
        };

        (!attribute.is_empty()).then_some(attribute)
    }

    /// `None` unless the guardrail compares the errors or the mean latency of requests, and one split chooses the variants.
    #[must_use]
    pub fn user_test(&self, plan: &GuardPlan, rule: &GuardRule) -> Option<UserTest> {
        let is_suited = self.feature_level() >= crate::guards::rollouts::RELEASE_LEVEL
            && (plan.active && plan.experiment == 0 && plan.has_control())
            && [REQUEST_ERRORS, REQUEST_DURATION].contains(&rule.metric.as_str())
            && (rule.bound.is_none() && quantile(rule).is_none() && rule.per.is_empty())
            && !(rule.hold_only || rule.higher_is_better());

        let shape = is_suited
            .then(|| self.guard_shape(plan))
            .filter(|shape| shape.one_split)?;
        let record = self.flag_record(&plan.environment, &plan.flag)?;
        let attribute = split_attribute(record.definition.as_ref()?)?.to_owned();

        // A ramp grows all the time. Its present share is at least that of any earlier moment, so its counts stay valid.
        let change_ms = match crate::guards::rollouts::active(record) {
            Some(_) => shape.grown_ms,
            None => self.flag_change_ms(&plan.environment, &plan.flag),
        };

        let since_ms = plan
            .progress
            .step_down_ms
            .values()
            .copied()
            .chain([shape.since_ms, change_ms])
            .max()?;

        Some(UserTest {
            rule: rule.clone(),
            arms: plan.arms.clone(),
            attribute,
            since_ms,
        })
    }

    /// A quantile of control's recent events, or of all variants' if control has none.
    fn present_quantile(&self, plan: &GuardPlan, rule: &GuardRule, q: f64) -> Option<f64> {
        let since_ms = self.log_time_ms() - THRESHOLD_PERIODS * self.telemetry_period_ms();
        let name = series::name(rule, &rule.metric);
        let of = |prefix: &[&str]| {
            let mut histogram = Histogram::default();
            for point in self.aggregates(&BLOCKS, prefix, since_ms) {
                let block = usize::from(point.labels.last()?.parse::<u16>().ok()?);
                for (bucket, count) in (block * BLOCK_BUCKETS..).zip(point.values) {
                    *histogram.0.entry(bucket).or_default() += count;
                }
            }
            histogram.quantile(q)
        };
        let environment = plan.environment.as_str();
        let flag = plan.flag.as_str();
        of(&[environment, flag, &name, plan.control()])
            .or_else(|| of(&[environment, flag, &name]))
            .or_else(|| of(&[environment, flag, &series::untrusted(&name)]))
    }

    /// The recent telemetry names with observations that a pattern matches. Names that carry the flag are preferred.
    fn matching_names(&self, plan: &GuardPlan, pattern: &GuardRule) -> BTreeSet<String> {
        let stem = pattern.metric.trim_end_matches('*');
        let selector = series::selector(pattern);
        let period_ms = self.telemetry_period_ms();
        let names = |kind, flag: &str, periods: i64, selector: &str| {
            let points = self.aggregates(
                kind,
                &[&plan.environment, flag],
                self.log_time_ms() - periods * period_ms,
            );

            // A plain counter has no known direction: more requests are no harm.
            let observed = points
                .iter()
                .filter(|point| point.values.first().is_some_and(|count| *count > 0.0));

            let names = observed.filter_map(|point| point.labels.get(2)?.strip_suffix(selector));
            let names: BTreeSet<&str> = names
                .filter(|name| name.starts_with(stem) && !name.ends_with('}'))
                .collect();
            Some(
                names
                    .into_iter()
                    .map(str::to_owned)
                    .collect::<BTreeSet<_>>(),
            )
            .filter(|names| !names.is_empty())
        };

        let reserved = self.feature_level() >= BY_USER.level;
        let flag_metric_names = reserved
            .then(|| names(&SUMS, &plan.flag, plan.window_periods.into(), &selector))
            .flatten();
        let all = || {
            names(&SUMS, ALL_TRAFFIC, NAME_PERIODS, &selector)
                .or_else(|| names(&TOTALS, ALL_TRAFFIC, NAME_PERIODS, ""))
        };

        flag_metric_names.or_else(all).unwrap_or_default()
    }

    /// A plan's guardrails, with each `*` replaced by the metrics that it matches and `accept` lets through.
    /// A pattern that matches nothing stays.
    #[must_use]
    pub fn guard_rules(&self, plan: &GuardPlan, accept: impl Fn(&str) -> bool) -> Vec<GuardRule> {
        let (patterns, mut rules): (Vec<_>, Vec<_>) = plan
            .rules
            .iter()
            .cloned()
            .partition(|rule| rule.metric.ends_with('*'));

        for pattern in patterns {
            let mut names = self.matching_names(plan, &pattern);
            names.retain(|name| accept(name));
            rules.extend(names.is_empty().then(|| pattern.clone()));
            let unnamed = names
                .into_iter()
                .filter(|name| plan.rules.iter().all(|rule| rule.metric != *name));
            let room = (2 * MAX_RULES).saturating_sub(rules.len());
            rules.extend(unnamed.take(room).map(|metric| GuardRule {
                metric,
                ..pattern.clone()
            }));
        }

        rules
    }
}
