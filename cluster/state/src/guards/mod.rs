//! What guarded flags store: guardrails, owners, incidents, models, and sums of recent outcomes.

pub(crate) mod cancellation;
mod growth;
mod logic;
pub mod losses;
pub mod past_rollouts;
mod plan;
mod readers;
pub mod rollouts;
pub mod rules;
pub mod series;
pub mod services;
pub mod settings;
mod shape;
pub mod shares;
pub mod watches;

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::Refusal;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{
    Guard, GuardHealth, GuardModel, GuardOwner, GuardRule, Incident, IncidentEvent, metric,
};
pub use plan::{GuardPlan, serves_alike};
pub use shape::GuardShape;
pub(crate) use shape::named;

use crate::State;
use crate::apply::{invalid, limit_reached, not_found, not_permitted};
use crate::replay::levels;
use crate::store::{AggregateKind, Change, Merge, Resource, Stored, WhenFull};

/// The feature level that introduced guarded flags.
pub(crate) const LEVEL: u32 = levels::GUARDED_FLAGS;
/// The feature level of evidence without a split, holds that end by themselves, and reserved series.
pub(crate) const EVIDENCE_LEVEL: u32 = levels::GUARD_EVIDENCE;
/// The policies whose holds last until their owner releases them, with their feature levels.
const RELEASING_POLICIES: [(&str, u32); 6] = [
    ("guard/2", EVIDENCE_LEVEL),
    ("guard/3", crate::guards::rollouts::LEVEL),
    ("guard/4", crate::guards::rollouts::COURSE_LEVEL),
    ("guard/5", crate::guards::rollouts::RELEASE_LEVEL),
    ("guard/6", crate::guards::rollouts::PER_USER_LEVEL),
    ("guard/7", levels::ALL_ROUTES),
];
/// Flags with guardrails of their own. From [`EVIDENCE_LEVEL`] on, archived ones do not count.
const MAX_GUARDS: usize = 1_000;
/// Users are hashed into this many groups. The spread between groups gives a variance that allows for repeated events.
pub const CLUSTERS: usize = 32;
pub const MAX_RULES: usize = 256;
/// The statistic of an experiment's guardrail that compares users' totals.
pub const PER_USER: &str = "per-user";

/// By environment, flag, metric and variant: the number of events, then each cluster's
/// weighted count and weighted sum. Writers align points to the telemetry period.
pub const OUTCOMES: AggregateKind = AggregateKind {
    name: "guard-outcomes",
    level: LEVEL,
    columns: &[Merge::Sum; 1 + 2 * CLUSTERS],
    period_ms: 1_000,
    periods: 6 * 3_600,
    max_series: 5_000,
    max_points: 100_000,
};
/// The sums of [`OUTCOMES`] with a histogram bucket as the last label, for quantiles.
pub const BUCKETS: AggregateKind = AggregateKind {
    name: "guard-buckets",
    ..OUTCOMES
};
/// Outcomes by the variants of flags that do not guard the metric, so that an incident can name those flags.
pub const OTHER_FLAGS: AggregateKind = AggregateKind {
    name: "guard-other-flags",
    periods: 2 * 3_600,
    max_points: 30_000,
    ..OUTCOMES
};
/// Weighted count, sum and sum of squares, with labels as in the telemetry's segments.
pub const SEGMENTS: AggregateKind = AggregateKind {
    name: "guard-segments",
    columns: &[Merge::Sum; 3],
    ..OUTCOMES
};
/// HyperLogLog registers for each hour's users, by environment, flag and variant.
pub const USERS: AggregateKind = AggregateKind {
    name: "guard-users",
    columns: &[Merge::Max; 128],
    period_ms: 3_600_000,
    periods: 2,
    ..OUTCOMES
};
/// A guardrail's value over all traffic, by environment and series id. Writing a value again changes nothing.
pub const HISTORY: AggregateKind = AggregateKind {
    name: "guard-history",
    columns: &[Merge::Max],
    periods: 3 * 24 * 3_600,
    max_points: 500_000,
    ..OUTCOMES
};

/// Rejects a statistic other than `mean`, `rate` or a quantile from `p1` to `p99.99`.
pub(crate) fn check_statistic(
    field: &str,
    statistic: &str,
    kind: Option<metric::Kind>,
) -> Result<(), Refusal> {
    let percent = statistic
        .strip_prefix('p')
        .and_then(|text| text.parse::<f64>().ok());
    let is_quantile =
        statistic.len() <= 8 && percent.is_some_and(|percent| (1.0..=99.99).contains(&percent));
    if !is_quantile && !matches!(statistic, "" | "mean" | "rate") {
        return invalid(
            field,
            statistic,
            "use mean, rate, or a quantile from p1 to p99.99",
        );
    }

    if !matches!(statistic, "" | "rate") && kind.is_some_and(|kind| kind != metric::Kind::Mean) {
        return invalid(field, statistic, "needs a metric of kind mean; use rate");
    }
    Ok(())
}

/// `list` is the path of the field that holds them.
pub(crate) fn check_rules(
    state: &State,
    environment: &str,
    list: &str,
    rules: &[GuardRule],
) -> Result<(), Refusal> {
    if rules.len() > MAX_RULES {
        return invalid(
            list,
            rules.len(),
            format!("give at most {MAX_RULES} guardrails"),
        );
    }
    rules
        .iter()
        .enumerate()
        .try_for_each(|(at, rule)| check_rule(state, environment, &format!("{list}[{at}]"), rule))
}

fn check_rule(
    state: &State,
    environment: &str,
    path: &str,
    rule: &GuardRule,
) -> Result<(), Refusal> {
    let field = |name: &str| format!("{path}.{name}");
    let bad = |name: &str, value: &str, message: &str| invalid(&field(name), value, message);
    let stem = rule.metric.strip_suffix('*').unwrap_or(&rule.metric);
    if rule.metric.is_empty() || rule.metric.len().max(rule.per.len()) > 256 || stem.contains('*') {
        return bad(
            "metric",
            &rule.metric,
            "give a name of 1 to 256 bytes, with * only at its end",
        );
    }

    if Source::try_from(rule.source).is_err() {
        return bad(
            "source",
            &rule.source.to_string(),
            "use OUTCOMES or TELEMETRY, or leave it out",
        );
    }

    let resolved = state.resolve_rule(environment, rule);
    let is_outcome = resolved.source() == Source::Outcomes;
    for (name, metric) in [("metric", &rule.metric), ("per", &rule.per)] {
        if is_outcome && !metric.is_empty() && state.metric(environment, metric).is_none() {
            return not_found(
                &field(name),
                metric,
                "no such metric; define it with 'featureops metric set'",
            );
        }
    }

    let kind = match state.metric(environment, &rule.metric) {
        Some(metric) if is_outcome => Some(metric.kind()),
        _ => None,
    };
    check_statistic(&field("statistic"), &rule.statistic, kind)?;
    if !rule.per.is_empty() && (resolved.statistic != "rate" || rule.per == rule.metric) {
        return bad(
            "per",
            &rule.per,
            "only a rate has a denominator, and it must be another metric",
        );
    }

    if rule.limit_basis_points
        > if resolved.higher_is_better() {
            9_999
        } else {
            1_000_000
        }
    {
        let message = "a drop must be below 100%, and an increase at most 10,000%";
        return bad(
            "limit_basis_points",
            &rule.limit_basis_points.to_string(),
            message,
        );
    }

    if state.feature_level() >= EVIDENCE_LEVEL
        && let Some((name, value, message)) = rules::fault(&resolved)
    {
        return bad(name, &value, message);
    }

    if state.feature_level() >= crate::guards::rollouts::LEVEL
        && let Some((name, message)) = settings::fault(state, environment, &resolved)
    {
        return bad(name, &rule.metric, message);
    }

    Ok(())
}

impl Resource for Guard {
    const COLLECTION: &'static str = "guards";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 20 * MAX_GUARDS;
    const MAX_BYTES: usize = 64 << 10;
    const AUDIT_NAME: &'static str = "guardrail";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let control = (!self.control.is_empty()).then(|| format!("control {}", self.control));
        let window = (self.window_periods != 0).then(|| format!("window {}", self.window_periods));
        self.rules
            .iter()
            .map(rules::option_text)
            .chain(control)
            .chain(window)
            .collect()
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let only_adds = change.old.is_none_or(|old| {
            change.new.is_some_and(|new| {
                (&new.control, new.window_periods) == (&old.control, old.window_periods)
                    && old.rules.iter().all(|rule| new.rules.contains(rule))
            })
        });

        if !only_adds && change.principal.kind() != Kind::Human {
            let message =
                "an agent may add guardrails, but only a person may change or remove them";
            return not_permitted("principal", &change.principal.id, message);
        }

        let Some(guard) = change.new else {
            return Ok(());
        };
        let record = change
            .state
            .flag_record(change.environment, change.id)
            .filter(|record| !record.archived);

        let Some(flag) = record.and_then(|record| record.definition.as_ref()) else {
            return not_found("flag", change.id, "no such flag; create it first");
        };
        let control = flag.safe_variant.as_ref().unwrap_or(&guard.control);
        if !flag.variants.contains_key(control)
            || !(guard.control.is_empty() || guard.control == *control)
        {
            let message = "name the variant to roll back to with --control; it must be the safe variant if the flag has one";
            return invalid("guard.control", &guard.control, message);
        }

        if !(1..=MAX_RULES).contains(&guard.rules.len()) {
            let message = format!("give 1 to {MAX_RULES} guardrails");
            return invalid("guard.rules", guard.rules.len(), message);
        }

        if !matches!(guard.window_periods, 0 | 5..=360) {
            return invalid(
                "guard.window_periods",
                guard.window_periods,
                "must be 5 to 360",
            );
        }

        check_rules(
            change.state,
            change.environment,
            "guard.rules",
            &guard.rules,
        )?;

        if change.old.is_none() && change.state.counted_guards() >= MAX_GUARDS {
            let name = crate::store::record_name::<Self>(change.environment, change.id);
            return limit_reached(
                "name",
                name,
                format!("the limit of {MAX_GUARDS} guards is reached"),
            );
        }

        Ok(())
    }
}

impl Resource for GuardHealth {
    const COLLECTION: &'static str = "guard-health";
    const LEVEL: u32 = EVIDENCE_LEVEL;
    const MAX_RECORDS: usize = 16_384;
    const MAX_BYTES: usize = 32 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

/// An owner whose record was dropped claims the flag again.
impl Resource for GuardOwner {
    const COLLECTION: &'static str = "guard-owners";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 16_384;
    const MAX_BYTES: usize = 64;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

impl Resource for GuardModel {
    const COLLECTION: &'static str = "guard-models";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 256;
    const MAX_BYTES: usize = 2 << 10;
    const RETENTION_MS: Option<i64> = Some(2 * DAY_MS);

    fn blobs(&self) -> Vec<String> {
        Some(self.digest.clone())
            .filter(|digest| !digest.is_empty())
            .into_iter()
            .collect()
    }
}

impl Resource for Incident {
    const COLLECTION: &'static str = "incidents";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 128 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const AUDIT_NAME: &'static str = "incident";

    fn audited(&self) -> Vec<String> {
        vec![self.state().as_str_name().to_ascii_lowercase()]
    }
}

impl Resource for IncidentEvent {
    const COLLECTION: &'static str = "incident-events";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 2_000;
    const MAX_BYTES: usize = 2 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(DAY_MS);
}

impl State {
    pub(crate) fn releases_holds(&self, policy: &str) -> bool {
        RELEASING_POLICIES
            .iter()
            .any(|(name, level)| *name == policy && self.feature_level() >= *level)
    }

    fn counted_guards(&self) -> usize {
        let records = self
            .store
            .tables
            .get(Guard::COLLECTION)
            .into_iter()
            .flat_map(|table| table.oldest_first());
        let is_live = |environment: &str, flag: &str| {
            self.flag_record(environment, flag)
                .is_some_and(|flag| !flag.archived)
        };
        records
            .filter(|record| {
                self.feature_level() < EVIDENCE_LEVEL || is_live(&record.environment, &record.id)
            })
            .count()
    }

    /// The incidents of all environments that were last written at or after a time, least recently written first.
    pub fn incidents_since(&self, update_ms: i64) -> impl Iterator<Item = Stored<Incident>> {
        let records = self
            .store
            .tables
            .get(Incident::COLLECTION)
            .into_iter()
            .flat_map(|table| table.oldest_first());
        records
            .filter(move |record| record.update_ms >= update_ms)
            .filter_map(|record| self.stored(&record.environment, &record.id))
    }

    /// The numbers of an environment's incidents, newest first.
    #[must_use]
    pub fn incident_numbers(&self, environment: &str) -> Vec<u64> {
        let records = self
            .store
            .tables
            .get(Incident::COLLECTION)
            .into_iter()
            .flat_map(|table| table.oldest_first());
        let environment_records = records.filter(|record| record.environment == environment);
        let mut numbers: Vec<u64> = environment_records
            .filter_map(|record| record.id.parse().ok())
            .collect();
        numbers.sort_unstable_by(|a, b| b.cmp(a));
        numbers
    }

    /// A guarded flag's owner and its epoch.
    #[must_use]
    pub fn guard_owner(&self, environment: &str, flag: &str) -> Option<(Stored<GuardOwner>, u64)> {
        let epoch = self
            .store
            .get(
                GuardOwner::COLLECTION,
                &crate::state::key(environment, flag),
            )?
            .position;
        Some((self.stored(environment, flag)?, epoch))
    }
}
