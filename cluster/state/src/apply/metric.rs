//! Metrics: defined once, and fixed in what they mean while an experiment counts them.

use std::sync::Arc;

use featureops_proto::Collection;
use featureops_proto::log::{MetricRecord, Refusal, SetMetric};
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::{Direction, Kind, LateRule};

use super::{Context, Outcome, done, invalid, limit_reached, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::events::metrics::{LONG_WINDOW_LEVEL, MAX_LATE_SECONDS, cap, has_long_window};
use crate::flags::{check_etag, display_names, parse};
use crate::state::{Key, MAX_METRICS, key};

const MAX_WINDOW_SECONDS: i64 = 180 * 86_400;
const MIN_SECONDS: i64 = 60;
const MAX_SCALE: u32 = 9;
const MAX_TEXT_BYTES: usize = 4_096;

/// Whether two definitions agree in their kind, direction, precision, window and parts.
fn has_same_shape(now: &Metric, next: &Metric) -> bool {
    now.kind == next.kind
        && now.direction == next.direction
        && now.decimal_scale == next.decimal_scale
        && now.attribution_window_seconds == next.attribution_window_seconds
        && now.whole_experiment_window == next.whole_experiment_window
        && now.late_rule == next.late_rule
        && now.numerator == next.numerator
        && now.denominator == next.denominator
}

/// Whether the same events would give the same sums under both definitions.
fn has_same_sums(now: &Metric, next: &Metric) -> bool {
    has_same_shape(now, next)
        && cap(now) == cap(next)
        && now.cap_quantile.to_bits() == next.cap_quantile.to_bits()
}

impl State {
    pub(super) fn set_metric(
        &mut self,
        ctx: &Context,
        c: &SetMetric,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(metric) = &c.metric else {
            return invalid("metric", "", "missing");
        };
        let id = parse(&metric.name, Collection::Metrics)?;
        self.check_metric(&id, metric)?;
        self.check_event_definition(&id, metric)?;
        self.check_guarded_metric(ctx, &id, metric)?;
        let stored = self.metric(&id.0, &id.1);
        let definition = Metric {
            etag: String::new(),
            direction_assumed: self.is_direction_assumed(stored.as_ref(), metric),
            number: 0,
            ..metric.clone()
        };

        let (number, version) = match self.metrics.get(&id) {
            Some(record) => {
                check_etag(&c.etag, &format!("m{}", record.version))?;
                self.check_meaning(record, &definition)?;
                (record.number, record.version + 1)
            }
            None if self.metrics.len() >= MAX_METRICS => {
                return limit_reached(
                    "metric",
                    &metric.name,
                    format!("{MAX_METRICS} metrics are kept"),
                );
            }
            None => (self.metric_keys.len() as u32 + 1, 1),
        };

        let chooses_direction =
            stored.iter().any(|before| before.direction_assumed) && !definition.direction_assumed;
        let is_turned = stored
            .iter()
            .any(|before| before.direction != definition.direction);
        let is_redefined = stored.as_ref().is_some_and(|stored| {
            !has_same_sums(stored, &definition)
                || stored.event_definition() != definition.event_definition()
        });

        if is_redefined {
            self.check_read_by_campaign(ctx, &id)?;
        }

        let (environment, name) = id.clone();
        let record = MetricRecord {
            environment,
            metric: name,
            definition: Some(definition),
            number,
            version,
        };

        self.metrics.insert(id.clone(), Arc::new(record));
        self.metric_keys.insert(number, id.clone());
        if chooses_direction {
            self.pass_on_direction(&id, metric.direction());
        }
        if is_turned {
            self.turn_guardrails(&id, metric.direction());
        }
        if is_redefined {
            self.restart_measurements_of(ctx, &id, number, effects);
        }
        effects.push(Effect::MetricChanged {
            environment: id.0,
            metric: id.1,
        });

        Ok(done(&metric.name, version, format!("m{version}")).into())
    }

    fn check_metric(&self, id: &Key, metric: &Metric) -> Result<(), Refusal> {
        if metric.kind() == Kind::Unspecified {
            return invalid(
                "metric.kind",
                metric.kind,
                "PROPORTION, MEAN, RATIO or COUNT",
            );
        }

        if metric.direction() == Direction::Unspecified {
            return invalid(
                "metric.direction",
                metric.direction,
                "HIGHER_IS_BETTER or LOWER_IS_BETTER",
            );
        }

        if LateRule::try_from(metric.late_rule).is_err() {
            return invalid(
                "metric.late_rule",
                metric.late_rule,
                "COUNT_UNTIL_LIMIT or COUNT_UNTIL_END; leave it out for the first",
            );
        }

        if let Some(scale) = metric.decimal_scale.filter(|scale| *scale > MAX_SCALE) {
            return invalid("metric.decimal_scale", scale, "0 to 9");
        }
        let window = metric.attribution_window_seconds;
        let allows_long_windows = self.feature_level() >= LONG_WINDOW_LEVEL;
        let is_allowed = (MIN_SECONDS..=MAX_WINDOW_SECONDS).contains(&window)
            && (allows_long_windows || !has_long_window(metric));
        if window != 0 && !is_allowed {
            let range = if allows_long_windows {
                "60 to 15552000 (180 days), 0 for 7 days"
            } else {
                "60 to 2592000 (30 days), 0 for 7 days"
            };
            return invalid("metric.attribution_window_seconds", window, range);
        }

        if window != 0 && metric.whole_experiment_window {
            let message = "leave it out for a window as long as the experiment";
            return invalid("metric.attribution_window_seconds", window, message);
        }

        let late = metric.late_limit_seconds;
        if late != 0 && !(MIN_SECONDS..=MAX_LATE_SECONDS).contains(&late) {
            return invalid(
                "metric.late_limit_seconds",
                late,
                "60 to 259200 (72 hours), 0 for 72 hours",
            );
        }

        if let Some(given) = metric.cap {
            if !matches!(metric.kind(), Kind::Mean | Kind::Count) {
                return invalid("metric.cap", given, "only a MEAN or a COUNT has a cap");
            }
            if cap(metric).is_none() {
                let message = "above 0 at the metric's decimal places, and |cap x 10^decimal_scale| at most 2^53";
                return invalid("metric.cap", given, message);
            }

            if let Some(ratio) = self.ratio_with_part(id) {
                let message = format!(
                    "it is a part of the RATIO {ratio}: cap another metric of the same events"
                );
                return invalid("metric.cap", given, &message);
            }
        }

        self.check_cap_quantile(id, metric)?;
        if metric.description.len() + metric.unit.len() > MAX_TEXT_BYTES {
            return invalid("metric.description", "", "at most 4096 bytes with unit");
        }
        if metric.display_name.len() > display_names::MAX_BYTES {
            return invalid(
                "metric.display_name",
                "",
                "has more than 128 bytes; shorten it",
            );
        }
        if metric.kind() != Kind::Ratio {
            if !metric.numerator.is_empty() || !metric.denominator.is_empty() {
                return invalid(
                    "metric.numerator",
                    &metric.numerator,
                    "only a RATIO has parts",
                );
            }

            return Ok(());
        }

        self.check_ratio_parts(id, metric)
    }

    /// Checks that a ratio's numerator and denominator are two different, uncapped totals.
    fn check_ratio_parts(&self, id: &Key, metric: &Metric) -> Result<(), Refusal> {
        for (field, part) in [
            ("metric.numerator", &metric.numerator),
            ("metric.denominator", &metric.denominator),
        ] {
            let known = self
                .metrics
                .get(&key(&id.0, part))
                .and_then(|record| record.definition.as_ref());

            let takes_shares = self.feature_level() >= crate::events::history::LEVEL;
            let is_total = |part_metric: &Metric| match part_metric.kind() {
                Kind::Mean | Kind::Count => part_metric.aggregation == 0,
                kind => takes_shares && kind == Kind::Proportion && !part_metric.needs_history(),
            };

            if !known.is_some_and(is_total) {
                let kinds = if takes_shares {
                    "MEAN, COUNT or PROPORTION"
                } else {
                    "MEAN or COUNT"
                };

                return invalid(
                    field,
                    part.clone(),
                    format!("must be the key of a {kinds} metric of this environment"),
                );
            }

            if known.is_some_and(|part_metric| {
                part_metric.cap.is_some() || part_metric.cap_quantile != 0.0
            }) {
                return invalid(
                    field,
                    part.clone(),
                    "has a cap: a part of a RATIO has none; define one without",
                );
            }
        }

        if metric.numerator == metric.denominator {
            return invalid(
                "metric.denominator",
                &metric.denominator,
                "must differ from the numerator",
            );
        }

        Ok(())
    }

    fn ratio_with_part<'a>(&'a self, id: &'a Key) -> Option<&'a str> {
        let has_part = |other: &Metric| other.numerator == id.1 || other.denominator == id.1;
        let mut metrics = crate::flags::above(&self.metrics, &id.0, "");
        metrics
            .find(|record| record.definition.as_ref().is_some_and(has_part))
            .map(|record| &*record.metric)
    }

    fn check_cap_quantile(&self, id: &Key, metric: &Metric) -> Result<(), Refusal> {
        let message = if metric.cap_quantile == 0.0 {
            return Ok(());
        } else if !(0.5..1.0).contains(&metric.cap_quantile) {
            "must be at least 0.5 and below 1, such as 0.99".to_owned()
        } else if metric.cap.is_some() {
            "a metric has a fixed cap or a cap at a percentile, not both; leave one out".to_owned()
        } else if metric.kind() == Kind::Proportion || metric.aggregation != 0 {
            "only a total per user or a ratio has a cap; leave it out".to_owned()
        } else if let Some(ratio) = self.ratio_with_part(id) {
            format!(
                "it is a part of the RATIO {ratio}; cap the ratio, which caps both of its parts"
            )
        } else {
            return Ok(());
        };
        invalid("metric.cap_quantile", metric.cap_quantile, message)
    }

    fn check_meaning(&self, record: &MetricRecord, next: &Metric) -> Result<(), Refusal> {
        let Some(stored) = &record.definition else {
            return Ok(());
        };

        // Choosing a direction that was only assumed changes no sum.
        let may_turn = stored.direction_assumed
            && !self.is_primary_metric(&record.environment, &record.metric);
        let now = &Metric {
            direction: if may_turn {
                next.direction
            } else {
                stored.direction
            },
            ..stored.clone()
        };

        // A draft has taken over what the metric means; an ended experiment counts until its windows close.
        let is_judged = self.feature_level() >= crate::experiments::results::LEVEL;
        let is_in_result = |definition: &featureops_proto::v1::Experiment| {
            is_judged
                && definition
                    .added_metrics
                    .iter()
                    .chain(&definition.secondary_metrics)
                    .any(|key| *key == record.metric)
        };

        let used = self.unarchived_experiments().any(|experiment| {
            // A loaded experiment is computed anew from the history, under any cap or filter.
            experiment.environment == record.environment
                && !(has_same_shape(now, next)
                    && now.aggregation == next.aggregation
                    && self.is_editable_external(experiment))
                && (experiment.end_ms == 0
                    || self
                        .routes
                        .get(&record.number)
                        .into_iter()
                        .flatten()
                        .any(|route| route.experiment == experiment.number))
                && (experiment
                    .slots
                    .iter()
                    .any(|slot| slot.metric == record.number)
                    || experiment
                        .metrics
                        .iter()
                        .any(|input| input.metric == record.metric)
                    || experiment.definition.as_ref().is_some_and(is_in_result))
        });

        if used && now.event_definition() != next.event_definition() {
            let message = "an experiment counts it, so what it reads is fixed; define another metric and use 'featureops experiment query'";
            return wrong_state("metric", &next.name, message);
        }

        if used && !has_same_sums(now, next) {
            let message = "an experiment counts it: kind, direction, scale, cap, window, late rule and parts are fixed; define another metric";
            return wrong_state("metric", &next.name, message);
        }

        Ok(())
    }
}
