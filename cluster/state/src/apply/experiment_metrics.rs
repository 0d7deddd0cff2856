//! An experiment's metrics: which slots of the ledger they have, and how each is read.

use featureops_proto::ErrorCode;
use featureops_proto::log::{Refusal, SlotRecord};
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::{Aggregation, Direction, Kind};
use featureops_proto::v1::{Experiment, MetricInput, Role};

use super::{invalid, limit_reached, not_found};
use crate::State;
use crate::events::metrics::{cap, scale};
use crate::ledger::{COUNTER_BIT, MAX_PRODUCTS, NO_CAP, Shape};
use crate::state::{Key, key};

impl State {
    pub(super) fn kind_of(&self, metric: u32) -> Kind {
        if metric & COUNTER_BIT != 0 {
            return Kind::Count;
        }
        self.metric_by_number(metric)
            .and_then(|record| record.definition.as_ref())
            .map_or(Kind::Unspecified, |definition| definition.kind())
    }

    /// The cap of a metric at its scale.
    fn cap_of(&self, metric: u32) -> Option<i64> {
        self.metric_by_number(metric)
            .and_then(|record| record.definition.as_ref())
            .and_then(cap)
    }

    /// Of the metrics' slots: covariates are in the definition.
    pub(super) fn slot_records(&self, shape: &Shape) -> Vec<SlotRecord> {
        let metrics = shape
            .slots
            .iter()
            .take(shape.slots.len() - shape.covariates);
        metrics
            .map(|(metric, _)| SlotRecord {
                metric: *metric,
                kind: self.kind_of(*metric) as i32,
                cap: self.cap_of(*metric).unwrap_or(0),
                start_minutes: self
                    .metric_by_number(*metric)
                    .and_then(|record| record.definition.as_ref())
                    .map_or(0, |definition| {
                        (definition.window_start_seconds / 60) as u32
                    }),
                caps_both_ways: false,
            })
            .collect()
    }

    /// Slots and metric inputs in the order primary, guardrails, secondary; covariates' slots behind all of them.
    pub(super) fn shape(
        &self,
        id: &Key,
        given: &Experiment,
    ) -> Result<(Shape, Vec<MetricInput>), Refusal> {
        for guardrail in given
            .guardrails
            .iter()
            .filter(|guardrail| self.compares_events(&id.0, guardrail))
        {
            let kind = self
                .metric(&id.0, &guardrail.metric)
                .map(|metric| metric.kind());
            crate::guards::check_statistic(
                "experiment.guardrails.statistic",
                &guardrail.statistic,
                kind,
            )?;
        }

        let mut shape = Shape {
            arms: given.arms.len(),
            ..Shape::default()
        };

        let mut inputs: Vec<MetricInput> = Vec::new();
        let primary = std::iter::once((&given.primary_metric, Role::Primary, 0, 0));
        let guardrails = given.guardrails.iter().map(|guardrail| {
            if self.compares_events(&id.0, guardrail) {
                // The flag's guard judges it. Users' totals are still shown.
                return (&guardrail.metric, Role::Secondary, 0, 0);
            }

            let limit = if guardrail.limit_basis_points == 0 {
                500
            } else {
                guardrail.limit_basis_points
            };

            let minimum = if guardrail.minimum_units == 0 {
                1_000
            } else {
                guardrail.minimum_units
            };

            (&guardrail.metric, Role::Guardrail, limit, minimum)
        });

        let secondary = given
            .secondary_metrics
            .iter()
            .map(|metric| (metric, Role::Secondary, 0, 0));

        for (metric, role, limit_basis_points, minimum_units) in
            primary.chain(guardrails).chain(secondary)
        {
            let field = format!("experiment.{}", role_field(role));
            let Some(record) = self.metrics.get(&key(&id.0, metric)) else {
                return not_found(&field, metric, "no such metric in this environment");
            };
            let Some(definition) = &record.definition else {
                continue;
            };
            let full = || {
                Refusal::new(
                    ErrorCode::LimitReached,
                    &field,
                    metric,
                    "at most 16 proportions and 16 summed metrics",
                )
            };

            if let Some(other) = inputs.iter().find(|input| input.metric == *metric) {
                let message = format!(
                    "is in the experiment as {} already: name a metric once",
                    role_field(other.role())
                );

                return invalid(&field, metric, message);
            }

            if definition.needs_history() {
                let is_judged =
                    role != Role::Secondary || !given.secondary_metrics.contains(metric);
                if is_judged {
                    let message = if self.feature_level() >= crate::experiments::results::LEVEL {
                        "only the history computes funnels and quantiles, and bandits and guardrails cannot wait for it; make it a secondary metric, which the result shows"
                    } else {
                        "funnels and quantiles are computed from the history, which moves no traffic; make it a secondary metric and read it with 'featureops experiment query'"
                    };

                    return invalid(&field, metric, message);
                }

                continue;
            }

            let mut input = MetricInput {
                metric: metric.clone(),
                kind: definition.kind,
                lower_is_better: definition.direction() == Direction::LowerIsBetter,
                decimal_scale: scale(definition),
                role: role as i32,
                limit_basis_points,
                minimum_units,
                ..MetricInput::default()
            };

            self.assign_slots(&id.0, record.number, definition, &mut shape, &mut input)
                .ok_or_else(full)?;

            inputs.push(input);
        }

        for _ in &given.covariates {
            shape.covariate();
        }
        let products = shape.pair_covariates();
        if products > MAX_PRODUCTS {
            let message = format!(
                "{products} products of metrics and covariates, at most {MAX_PRODUCTS}: name fewer covariates or metrics"
            );
            return limit_reached("experiment.covariates", given.covariates.len(), message);
        }

        Ok((shape, inputs))
    }

    /// Gives a metric its slots in the ledger: one, or two for a ratio. `None` if the ledger has no slot left.
    fn assign_slots(
        &self,
        environment: &str,
        number: u32,
        definition: &Metric,
        shape: &mut Shape,
        input: &mut MetricInput,
    ) -> Option<()> {
        if definition.kind() == Kind::Ratio {
            let mut part = |name: &str| {
                let part = self.metrics.get(&key(environment, name))?;
                let kind = part.definition.as_ref()?.kind();
                let mut slot = shape.slot(part.number, kind, NO_CAP)?;
                if kind == Kind::Proportion {
                    slot = shape.slot(part.number | COUNTER_BIT, Kind::Count, NO_CAP)?;
                }
                Some((slot, part.definition.as_ref().map_or(0, scale)))
            };

            let (numerator, numerator_scale) = part(&definition.numerator)?;
            let (denominator, denominator_scale) = part(&definition.denominator)?;
            input.slot = numerator as u32;
            input.denominator_slot = denominator as u32;
            input.pair = shape.pair(numerator, denominator) as u32;
            input.decimal_scale = numerator_scale;
            input.denominator_decimal_scale = denominator_scale;
        } else {
            let cap = cap(definition);
            input.capped = cap.is_some();
            let slot = shape.slot(number, definition.kind(), cap.unwrap_or(NO_CAP));
            input.slot = slot? as u32;
            if definition.aggregation() == Aggregation::EventMean {
                let events = shape.slot(number | COUNTER_BIT, Kind::Count, NO_CAP)?;
                input.set_kind(Kind::Ratio);
                input.denominator_slot = events as u32;
                input.pair = shape.pair(input.slot as usize, events) as u32;
            }
        }

        Some(())
    }
}

fn role_field(role: Role) -> &'static str {
    match role {
        Role::Guardrail => "guardrails.metric",
        Role::Secondary => "secondary_metrics",
        Role::Primary | Role::Unspecified => "primary_metric",
    }
}
