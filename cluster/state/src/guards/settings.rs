//! Guardrails that are not set on a flag: an environment's defaults and an experiment's. Also a rollout's stored sums.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rollout::Stage;
use featureops_proto::v1::{
    ExperimentGuard, GateSums, GuardRule, GuardSettings, OnHarm, RolloutBaseline,
};

use super::{check_rules, rules};
use crate::State;
use crate::apply::rollout::{MAX_STAGE_SECONDS, MAX_STAGES};
use crate::apply::{invalid, not_found, not_permitted, wrong_state};
use crate::experiments::allocation::BUCKETS;
use crate::guards::rollouts::LEVEL;
use crate::replay::levels;
use crate::store::{Change, Resource, WhenFull};
use featureops_proto::internal::stages::{default_stages, stages_option};

/// The id of an environment's [`GuardSettings`].
pub const ID: &str = "default";
/// The series of requests, which server spans give.
pub const REQUEST_ERRORS: &str = "server_spans.error";
pub const REQUEST_DURATION: &str = "server_spans.duration";
/// How the audit log names the choice of the kill switch.
pub(crate) const TRIPS_ON_HARM: &str = "a rollback turns on the kill switch";
const MAX_DEFAULTS: usize = 32;
const MAX_QUERY_BYTES: usize = 4_096;

/// Whether a rule uses an option that needs [`LEVEL`].
#[must_use]
pub fn needs_level(rule: &GuardRule) -> bool {
    rule.by_route || !(rule.query.is_empty() && rule.route.is_empty() && rule.service.is_empty())
}

/// The field and fix of the first such option that is invalid.
pub(super) fn fault(
    state: &State,
    environment: &str,
    rule: &GuardRule,
) -> Option<(&'static str, &'static str)> {
    let is_mean = rule.source() == Source::Telemetry
        && rule.per.is_empty()
        && !rule.statistic.starts_with('p');
    let is_query = !rule.query.is_empty();
    let is_plain =
        is_mean && rule.filters.is_empty() && rule.error_statuses.is_empty() && !rule.by_route;
    let faults = [
        (
            !(rule.route.is_empty() && rule.service.is_empty()),
            "route",
            "is set only in readings; use by-route, or a filter",
        ),
        (
            rule.by_route
                && !(is_mean && [REQUEST_ERRORS, REQUEST_DURATION].contains(&rule.metric.as_str())),
            "by_route",
            "needs the mean of server_spans.error or server_spans.duration",
        ),
        (
            rule.query.len() > MAX_QUERY_BYTES,
            "query",
            "must have at most 4,096 bytes",
        ),
        (
            is_query && !(is_plain && rule.bound.is_some() && rule.limit_basis_points == 0),
            "query",
            "needs max= or min=, and takes no limit, statistic or filter",
        ),
        (
            is_query && state.guard_settings(environment).prometheus.is_none(),
            "query",
            "needs a server; name one with 'featureops guardrail prometheus URL'",
        ),
    ];

    faults
        .into_iter()
        .find(|(is_fault, ..)| *is_fault)
        .map(|(_, field, fix)| (field, fix))
}

fn check_stages(stages: &[Stage]) -> Result<(), Refusal> {
    let (Some(first), Some(last)) = (stages.first(), stages.last()) else {
        return Ok(());
    };
    let is_rising = stages.is_sorted_by(|a, b| a.basis_points < b.basis_points);
    let problem = if stages.len() > MAX_STAGES {
        "must be at most 20"
    } else if !is_rising
        || !(1..BUCKETS).contains(&first.basis_points)
        || last.basis_points != BUCKETS
    {
        "must begin below 100% and rise to it, as 5,25,100 does"
    } else if first.needs_approval {
        "cannot begin with a stage that needs approval, because the first stage is served at once"
    } else if stages.iter().any(|stage| stage.seconds > MAX_STAGE_SECONDS) {
        "must each last at most a year"
    } else {
        return Ok(());
    };
    let shown = stages.get(..=MAX_STAGES).unwrap_or(stages);
    invalid("settings.default_stages", stages_option(shown), problem)
}

impl Resource for GuardSettings {
    const COLLECTION: &'static str = "guard-settings";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 32 << 10;
    const AUDIT_NAME: &'static str = "guardrail_settings";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let defaults = self
            .defaults
            .iter()
            .flat_map(|defaults| &defaults.rules)
            .map(rules::option_text);
        let on_harm = match self.on_harm() {
            OnHarm::Undo => Some("a rollback undoes only the rollout"),
            OnHarm::Trip => Some(TRIPS_ON_HARM),
            OnHarm::Unspecified => None,
        };
        defaults
            .chain(
                self.prometheus
                    .iter()
                    .map(|_| "a Prometheus server".to_owned()),
            )
            .chain(on_harm.map(str::to_owned))
            .chain(
                self.default_stages
                    .iter()
                    .map(|_| format!("stages {}", stages_option(&default_stages(self)))),
            )
            .collect()
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        if change.principal.kind() != Kind::Human {
            return not_permitted(
                "principal",
                &change.principal.id,
                "only a person may change them",
            );
        }

        if change.state.feature_level() >= levels::DEFAULT_ROLLOUT_STAGES {
            check_stages(&change.new.map(default_stages).unwrap_or_default())?;
        }

        let [old, new] = [change.old, change.new].map(|settings| settings?.defaults.as_ref());
        if new == old {
            return Ok(());
        }
        match new {
            Some(new) if new.rules.len() > MAX_DEFAULTS => invalid(
                "settings.defaults.rules",
                new.rules.len(),
                "give at most 32 guardrails",
            ),
            Some(new) => check_rules(
                change.state,
                change.environment,
                "settings.defaults.rules",
                &new.rules,
            ),
            None => Ok(()),
        }
    }
}

impl Resource for ExperimentGuard {
    const COLLECTION: &'static str = "experiment-guards";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 50_000;
    const MAX_BYTES: usize = 32 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const AUDIT_NAME: &'static str = "guardrail";

    fn audited(&self) -> Vec<String> {
        self.rules.iter().map(rules::option_text).collect()
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        match change.state.experiment(change.environment, change.id) {
            None => not_found("guard.name", change.id, "no such experiment"),
            Some(experiment) if experiment.start_time.is_some() => {
                let message = "has started; guard its flag with 'featureops guardrail set'";
                wrong_state("guard.name", change.id, message)
            }
            Some(_) => check_rules(
                change.state,
                change.environment,
                "guard.rules",
                change.new.map_or(&[], |guard| &guard.rules),
            ),
        }
    }
}

impl Resource for GateSums {
    const COLLECTION: &'static str = "gate-sums";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 1 << 20;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(DAY_MS);
}

impl Resource for featureops_proto::v1::HarmedUsers {
    const COLLECTION: &'static str = "harmed-users";
    const LEVEL: u32 = crate::guards::rollouts::RELEASE_LEVEL;
    const MAX_RECORDS: usize = 2_000;
    const MAX_BYTES: usize = 16 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(DAY_MS);
}

impl Resource for RolloutBaseline {
    const COLLECTION: &'static str = "rollout-baselines";
    const LEVEL: u32 = crate::guards::rollouts::COURSE_LEVEL;
    const MAX_RECORDS: usize = 2_000;
    const MAX_BYTES: usize = 1 << 20;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(2 * DAY_MS);
}

impl State {
    /// With their secrets.
    #[must_use]
    pub fn guard_settings(&self, environment: &str) -> GuardSettings {
        self.stored(environment, ID)
            .map(|stored| stored.value)
            .unwrap_or_default()
    }

    /// An experiment's guardrails on telemetry or queries, also after its end.
    #[must_use]
    pub fn experiment_rules(&self, environment: &str, experiment: &str) -> Vec<GuardRule> {
        let record = self.experiment_record(environment, experiment);
        record.map_or_else(Vec::new, |record| self.experiment_guard(record))
    }

    /// Those of a discarded draft with the same id do not count.
    pub(super) fn experiment_guard(&self, record: &ExperimentRecord) -> Vec<GuardRule> {
        let stored = self.stored::<ExperimentGuard>(&record.environment, &record.experiment);
        stored
            .filter(|guard| guard.update_ms >= record.create_ms)
            .map(|guard| guard.value.rules)
            .unwrap_or_default()
    }
}
