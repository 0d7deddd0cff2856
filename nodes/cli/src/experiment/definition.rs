//! The options that define an experiment, for `experiment create` and `experiment edit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::render;
use featureops_text::draft::{set_arms, set_policy};
use featureops_text::span::parse_span;
use featureops_tools::bandit::policy::Policy;

use super::{policy, ramp};
use crate::layer::PlacementArgs;

#[derive(Debug, Args)]
pub struct DefinitionArgs {
    /// The whole definition as JSON or YAML; `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["flag", "arm", "established", "primary_metric", "guardrail", "secondary_metric", "policy", "step", "control_floor", "min_duration", "no_sticky", "new_arm_cap", "hypothesis", "planned_units", "cool_down", "bulk_exposes", "seed", "layer", "layer_share", "holdout", "dimension", "covariate", "randomize_by", "audience", "exclude_segment"])]
    file: Option<PathBuf>,
    /// The flag's key.
    #[arg(long)]
    flag: Option<String>,
    /// A variant of the flag; the first is control. Repeatable.
    #[arg(long, value_name = "VARIANT")]
    arm: Vec<String>,
    /// A variant known to be safe: it does not count against the cap on new variants. Repeatable.
    #[arg(long, value_name = "VARIANT")]
    established: Vec<String>,
    /// The metric that determines the winner.
    #[arg(long, value_name = "METRIC")]
    primary_metric: Option<String>,
    /// A metric that stops a variant when it regresses, e.g. latency:limit=5%,minimum=1000 (tolerated
    /// regression, minimum users). Repeatable. The option mean, rate or a quantile such as p99 compares
    /// recent events; per-user compares users' totals. Harm that shows only in events from browser tokens
    /// needs approval, unless the option trust-browsers is given.
    #[arg(long, value_name = "METRIC[:OPTIONS]")]
    guardrail: Vec<String>,
    /// An additional metric to report. Repeatable.
    #[arg(long, value_name = "METRIC")]
    secondary_metric: Vec<String>,
    /// How traffic is allocated [default: thompson].
    #[arg(long, value_enum)]
    policy: Option<Policy>,
    /// A step of --policy ramp: SHARE:HOLD[:UNITS][:approve], e.g. 5%:1h:1000. Repeat in increasing order.
    /// UNITS is the number of users in the new variant that are required before the next step; `approve` makes the step wait
    /// for human approval.
    #[arg(long, value_name = "STEP")]
    step: Vec<String>,
    /// Minimum traffic to control, such as 10% [default: 5% for the bandit].
    #[arg(long, value_name = "SHARE", value_parser = render::parse_share)]
    control_floor: Option<u32>,
    /// The earliest time at which the autopilot ships a winner, counted from the start of the phase. Under 7d, users also count for the result after this time instead of the metric's window, and at once with 0s [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    min_duration: Option<Duration>,
    /// Let the bandit move returning users too: more reward, weaker evidence.
    #[arg(long)]
    no_sticky: bool,
    /// Maximum total traffic to variants not marked --established [default: 20%].
    #[arg(long, value_name = "SHARE", value_parser = render::parse_share)]
    new_arm_cap: Option<u32>,
    #[arg(long)]
    hypothesis: Option<String>,
    /// Planned total sample size, at which confidence intervals are tightest [default: set from the traffic].
    #[arg(long, value_name = "USERS")]
    planned_units: Option<u64>,
    /// How long automatic traffic increases pause after a manual change [default: 5m].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    cool_down: Option<Duration>,
    /// Also record exposures for bulk evaluations.
    #[arg(long)]
    bulk_exposes: bool,
    /// Random seed for automatic decisions [default: generated].
    #[arg(long)]
    seed: Option<u64>,
    /// A context attribute to break results down by, such as country or plan. Repeatable, at most 8.
    #[arg(long, value_name = "ATTRIBUTE")]
    dimension: Vec<String>,
    /// A numeric context attribute measured before exposure, used to reduce variance (CUPED). Append the
    /// decimal places to keep, e.g. spend_last_month:2 [default: 6]. Repeatable, at most 4.
    #[arg(long, value_name = "ATTRIBUTE[:PLACES]")]
    covariate: Vec<String>,
    /// A context attribute to randomize by, such as accountId. Users' events count for its value [default: the targeting key].
    #[arg(long, value_name = "ATTRIBUTE")]
    randomize_by: Option<String>,
    /// Only users in this segment take part. The start adds a rule that keeps all others on the default variant.
    #[arg(long, value_name = "SEGMENT")]
    audience: Option<String>,
    /// Leave a segment's users, such as staff, out of the result. They still get the variants. Repeatable, at most 8.
    #[arg(long, value_name = "SEGMENT")]
    pub(super) exclude_segment: Vec<String>,
    #[command(flatten)]
    placement: PlacementArgs,
    #[command(flatten)]
    bandit: policy::BanditArgs,
}

impl DefinitionArgs {
    /// The definition in `--file`, if that is given.
    pub fn read_file(&self, name: &str) -> Result<Option<v1::Experiment>, Failure> {
        let Some(path) = &self.file else {
            return Ok(None);
        };
        let experiment: v1::Experiment = render::read_message(path)?;
        crate::check_defines(&experiment.name, name)?;
        Ok(Some(v1::Experiment {
            name: name.to_owned(),
            ..experiment
        }))
    }

    /// A new experiment from the file or the options.
    pub fn experiment(&self, name: String) -> Result<v1::Experiment, Failure> {
        if let Some(experiment) = self.read_file(&name)? {
            return Ok(experiment);
        }
        if self.flag.is_none() || self.primary_metric.is_none() {
            return Err(Failure::usage(
                "a definition needs --flag, --arm (twice or more) and --primary-metric, or --file",
            ));
        }
        let policy = v1::experiment::Policy::Thompson.into();
        let mut experiment = v1::Experiment {
            name,
            policy,
            ..v1::Experiment::default()
        };
        self.apply(&mut experiment)?;
        Ok(experiment)
    }

    /// Sets what was given. A repeatable option replaces its whole list.
    pub fn apply(&self, draft: &mut v1::Experiment) -> Result<(), Failure> {
        self.apply_arms(draft)?;
        if let Some(chosen) = self.policy {
            let policy = match chosen {
                Policy::Fixed => v1::experiment::Policy::Fixed,
                Policy::Ramp => v1::experiment::Policy::Ramp,
                _ => v1::experiment::Policy::Thompson,
            };

            set_policy(draft, policy, chosen.algorithm().unwrap_or_default());
        }

        draft.bandit = self
            .bandit
            .applied_to(draft.bandit.take().unwrap_or_default())?;
        let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
        set(&mut draft.flag, self.flag.clone());
        set(&mut draft.primary_metric, self.primary_metric.clone());
        set(&mut draft.guardrails, parsed(&self.guardrail, guardrail)?);
        set(&mut draft.secondary_metrics, given(&self.secondary_metric));
        set(&mut draft.ramp_steps, parsed(&self.step, ramp::step)?);
        set(&mut draft.control_floor_basis_points, self.control_floor);
        set(
            &mut draft.no_control_floor,
            self.control_floor.map(|floor| floor == 0),
        );

        set(&mut draft.hypothesis, self.hypothesis.clone());
        set(&mut draft.planned_units, self.planned_units);
        set(&mut draft.unit_attribute, self.randomize_by.clone());
        set(&mut draft.audience, self.audience.clone());
        set(&mut draft.excluded_segments, given(&self.exclude_segment));
        set(&mut draft.seed, self.seed);
        set(&mut draft.layer, self.placement.layer.clone());
        set(
            &mut draft.layer_share_basis_points,
            self.placement.layer_share,
        );

        set(&mut draft.holdouts, given(&self.placement.holdout));
        set(&mut draft.dimensions, given(&self.dimension));
        set(&mut draft.covariates, parsed(&self.covariate, covariate)?);
        draft.min_duration_seconds = self
            .min_duration
            .map(seconds)
            .or(draft.min_duration_seconds);

        draft.cool_down_seconds = self.cool_down.map(seconds).or(draft.cool_down_seconds);
        draft.new_arm_cap_basis_points = self.new_arm_cap.or(draft.new_arm_cap_basis_points);
        draft.no_sticky |= self.no_sticky;
        draft.bulk_exposes |= self.bulk_exposes;
        Ok(())
    }

    fn apply_arms(&self, draft: &mut v1::Experiment) -> Result<(), Failure> {
        if !self.arm.is_empty() {
            set_arms(draft, self.arm.iter().map(String::as_str));
        }
        let is_arm = |variant: &String| draft.arms.iter().any(|arm| arm.variant == *variant);
        if let Some(stranger) = self.established.iter().find(|variant| !is_arm(variant)) {
            return Err(Failure::usage(format!(
                "--established {stranger} is not an --arm"
            )));
        }
        for arm in draft
            .arms
            .iter_mut()
            .filter(|_| !self.established.is_empty())
        {
            arm.established = self.established.contains(&arm.variant);
        }
        Ok(())
    }
}

pub(super) fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// `None` if a repeatable option was left out.
pub(super) fn given<T: Clone>(values: &[T]) -> Option<Vec<T>> {
    (!values.is_empty()).then(|| values.to_vec())
}

fn parsed<T>(
    texts: &[String],
    parse: fn(&str) -> Result<T, Failure>,
) -> Result<Option<Vec<T>>, Failure> {
    (!texts.is_empty())
        .then(|| texts.iter().map(|text| parse(text)).collect())
        .transpose()
}

/// `spend:2`.
fn covariate(text: &str) -> Result<v1::Covariate, Failure> {
    let (attribute, decimal_scale) = match text.split_once(':') {
        None => (text, None),
        Some((name, places)) => {
            let places = places.parse::<u32>().map_err(|_| {
                Failure::usage(format!(
                    "covariate '{text}': '{places}' is not a number of decimal places; for example {name}:2"
                ))
            })?;
            (name, Some(places))
        }
    };
    Ok(v1::Covariate {
        attribute: attribute.to_owned(),
        decimal_scale,
    })
}

/// `latency:limit=5%,minimum=1000`.
pub fn guardrail(text: &str) -> Result<v1::Guardrail, Failure> {
    let (metric, options) = text.split_once(':').unwrap_or((text, ""));
    let mut guardrail = v1::Guardrail {
        metric: metric.to_owned(),
        ..v1::Guardrail::default()
    };

    for option in options.split(',').filter(|option| !option.is_empty()) {
        let parsed = option.split_once('=').and_then(|(key, value)| {
            Some((
                key,
                if key == "limit" {
                    crate::guardrail::parse_limit(value)?
                } else {
                    value.parse().ok()?
                },
            ))
        });

        match parsed {
            Some(("limit", value)) => guardrail.limit_basis_points = value,
            Some(("minimum", value)) => guardrail.minimum_units = value.into(),
            _ if option == "trust-browsers" => guardrail.trust_browsers = true,
            _ if option == "per-user" || crate::guardrail::is_statistic(option) => {
                guardrail.statistic = option.to_owned()
            }
            _ => {
                return Err(Failure::usage(format!(
                    "--guardrail {metric}: '{option}' is not a valid option; use limit=5%, minimum=UNITS, \
                     mean, rate, p99, per-user or trust-browsers"
                )));
            }
        }
    }

    Ok(guardrail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guardrails_have_named_options() {
        let parsed = guardrail("latency:limit=300,minimum=2000").unwrap();
        assert_eq!(
            (parsed.limit_basis_points, parsed.minimum_units),
            (300, 2_000)
        );
        assert_eq!(guardrail("latency").unwrap().metric, "latency");
        assert!(guardrail("latency:max=3").is_err());
        assert!(guardrail("latency:limit=5").is_err());
    }
}
