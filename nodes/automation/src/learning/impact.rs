//! Gathers the inputs of an impact assessment: the replayed sample, the flag's past, and recent metrics.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::usage::{read, sample};
use featureops_core::{Core, refusal};
use featureops_decision::moments::{self, Scope};
use featureops_learning::Kind;
use featureops_learning::impact::{self, Change, Metric, Replayed};
use featureops_proto::v1::impact_assessment::{Guardrail, Interval, PlannedStage, Segment, Stage};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{AssessImpactRequest, Experiment, FinishedRollout, Flag, ImpactAssessment, Rule};
use featureops_proto::{Collection, id_of};
use featureops_state::State;
use featureops_state::guards::serves_alike;
use featureops_state::learning::DAY_MS;
use featureops_text::format::value_text;
use prost_types::value::Kind as ValueKind;
use tonic::Status;

use super::draft::{self, Comparison};
use super::{experiments, factor, key_of, millis, models, record_id};

/// The key of the metric that is taken for revenue.
pub(super) const REVENUE: &str = "revenue";
/// Smaller segments are not reported.
const MIN_SEGMENT_USERS: u64 = 5;
const RECENT_EXPERIMENTS: usize = 20;
const MAX_GUARDRAILS: usize = 16;

/// The risk model's inputs for a change that reaches everybody at once. Assessment and training share it.
pub(super) fn change(
    state: &State,
    environment: &str,
    [before, after]: [&Flag; 2],
    experiments: &[Experiment],
    start_ms: i64,
) -> Change {
    let (key, prefix) = (key_of(after), record_id(key_of(after), ""));
    let past = state
        .stored_in::<FinishedRollout>(environment, &prefix)
        .take_while(|past| past.id.starts_with(&prefix));
    let failed: Vec<bool> =
        past.filter(|past| millis(past.value.end_time) <= start_ms).map(|past| past.value.failed).collect();
    let serves_it = |other: &String| {
        let there =
            state.flag(other, key).filter(|there| !there.archived && millis(there.update_time) <= start_ms);
        other != environment && there.is_some_and(|there| serves_alike(&there, after))
    };
    let rules = draft::rules_only_in(after, before).count().max(draft::rules_only_in(before, after).count());
    Change {
        reach: 1.0,
        first_share: 1.0,
        stages: 1,
        guardrails: 0,
        rules_changed: rules as u32 + u32::from(before.targeting != after.targeting),
        dependents: state.resting_on(environment, key).len() as u32,
        past_rollouts: failed.len() as u32,
        past_failures: failed.iter().filter(|failed| **failed).count() as u32,
        concurrent_rollouts: experiments
            .iter()
            .filter(|other| other.flag != key && runs_at(other, start_ms))
            .count() as u32,
        tested_elsewhere: state.environments().iter().any(serves_it),
        start_hour_of_week: read::hour_of_week(start_ms),
    }
}

pub(super) fn runs_at(experiment: &Experiment, time_ms: i64) -> bool {
    millis(experiment.start_time) <= time_ms
        && (experiment.end_time.is_none() || time_ms <= millis(experiment.end_time))
}

/// The stages that stand for a new timed ramp, as shares of its final reach. Empty if there is none.
pub(super) fn ramp_stages(before: &Flag, after: &Flag) -> Vec<f64> {
    let Some(ramp) = draft::ramps(after).find(|ramp| draft::ramps(before).all(|known| known != *ramp)) else {
        return Vec::new();
    };
    let end = ramp.end_basis_points.unwrap_or(10_000).max(1);
    let first = (f64::from(ramp.start_basis_points) / f64::from(end)).clamp(0.01, 1.0);
    [first].into_iter().chain([0.25, 0.5, 1.0].into_iter().filter(|share| *share > first)).collect()
}

/// Control's mean and variance per metric, from the latest experiment that measured it, and the days that covers.
fn baselines(core: &Core, environment: &str, experiments: &[Experiment]) -> BTreeMap<String, (Metric, f64)> {
    let mut recent: Vec<_> = experiments.iter().collect();
    recent.sort_by_key(|experiment| std::cmp::Reverse(experiment.number));
    let mut found = BTreeMap::new();
    for experiment in recent.into_iter().take(RECENT_EXPERIMENTS) {
        let id = id_of(&experiment.name, Collection::Experiments);
        let Some(view) = core.replica.read(|state| state.experiment_view(environment, id)) else { continue };
        let end_ms = experiment.end_time.map_or(view.inputs.log_time_ms, |end| millis(Some(end)));
        for input in &view.metrics {
            let Ok(tables) = moments::both(&view.inputs, input, Scope::Generation) else { continue };
            let control = || tables.plain.strata.iter().filter_map(|cells| cells.first());
            let users: f64 = control().map(|cell| cell.units).sum();
            if users < 2.0 {
                continue;
            }
            let mean = control().map(|cell| cell.units * cell.mean).sum::<f64>() / users;
            let squares: f64 =
                control().map(|cell| cell.squares + cell.units * (cell.mean - mean).powi(2)).sum();
            let defined = core.replica.read(|state| state.metric(environment, &input.metric));
            let window_ms = featureops_text::window::window_seconds(&defined.unwrap_or_default())
                .map_or(i64::MAX, |seconds| seconds * 1_000);
            let covered_ms = window_ms.min(end_ms - millis(experiment.start_time));
            let metric = Metric { key: input.metric.clone(), mean, variance: squares / (users - 1.0) };
            found
                .entry(input.metric.clone())
                .or_insert((metric, (covered_ms as f64 / DAY_MS as f64).max(1.0)));
        }
    }
    found
}

/// Replays the flag's sampled users. The result is empty if the change depends on attributes that are not sampled.
fn replay(
    core: &Core,
    environment: &str,
    [before, after]: [&Flag; 2],
    notes: &mut Vec<String>,
) -> Result<impact::Request, Status> {
    let comparison = Comparison::new(core, environment, before, after)?;
    let settings = core.usage.samples.status(environment);
    let mut audience = core.usage.samples.audience(&core.replica, environment, key_of(before), usize::MAX);
    let missing = unsampled(core, environment, &[before, after]);
    if !missing.is_empty() {
        notes.push(format!(
            "The flag reads attributes that are not sampled; run `featureops impact sample --add {}`.",
            missing.join(",")
        ));
    }
    if !is_replayable(core, environment, [before, after]) {
        audience.contexts.clear();
    } else if settings.disabled {
        notes.push("Sampling is off; run `featureops impact sample --enable`.".to_owned());
    } else if audience.whole_environment {
        notes.push(
            "No sampled user requested this flag, so the estimates cover all users of the environment."
                .to_owned(),
        );
    }
    let replayed = audience.contexts.iter().map(|context| {
        let segments = settings.attributes.iter().filter_map(|name| {
            let value = sample::attribute(context, name)?;
            let text = if let Some(ValueKind::StringValue(text)) = &value.kind {
                text.clone()
            } else {
                value_text(value)
            };
            Some((name.clone(), text))
        });
        Replayed { changed: comparison.change(context).is_some(), segments: segments.collect() }
    });
    Ok(impact::Request {
        sample: replayed.collect(),
        population: audience.daily_users,
        population_error: audience.error,
        ..impact::Request::default()
    })
}

/// The attributes that these flags read and the context sample does not keep.
pub(crate) fn unsampled(core: &Core, environment: &str, flags: &[&Flag]) -> Vec<String> {
    let allowed = core.usage.samples.status(environment).attributes;
    let is_allowed =
        |name: &String| allowed.iter().any(|path| name == path || name.starts_with(&format!("{path}.")));
    let read: BTreeSet<String> =
        flags.iter().flat_map(|flag| draft::attributes(core, environment, flag)).collect();
    read.into_iter().filter(|name| !is_allowed(name)).collect()
}

/// Whether the sample has every attribute that the changed parts read.
pub(super) fn is_replayable(core: &Core, environment: &str, [before, after]: [&Flag; 2]) -> bool {
    let difference = |flag: &Flag, other: &Flag| Flag {
        name: flag.name.clone(),
        rules: draft::rules_only_in(flag, other).cloned().collect(),
        targeting: if flag.targeting == other.targeting { String::new() } else { flag.targeting.clone() },
        prerequisites: flag
            .prerequisites
            .iter()
            .filter(|one| !other.prerequisites.contains(one))
            .cloned()
            .collect(),
        ..Flag::default()
    };
    unsampled(core, environment, &[&difference(before, after), &difference(after, before)]).is_empty()
}

/// # Errors
/// The draft, the stages or a guardrail is invalid.
pub fn assess(
    core: &Core,
    environment: &str,
    current: &Flag,
    request: AssessImpactRequest,
) -> Result<ImpactAssessment, Status> {
    if request.guardrails.len() > MAX_GUARDRAILS {
        return Err(refusal::invalid(
            "guardrails",
            request.guardrails.len(),
            format!("name at most {MAX_GUARDRAILS}"),
        ));
    }
    let is_unknown = |key: &&String| core.replica.read(|state| state.metric(environment, key)).is_none();
    if let Some(key) = request.guardrails.iter().find(is_unknown) {
        return Err(refusal::not_found("guardrails", key));
    }
    let models::Serving { model, version, mut notes } =
        core.replica.read(|state| models::serving(state, Kind::Impact));
    let is_implied = request.draft.is_none();
    let next = draft::apply(current, request.draft)?;
    if is_implied {
        notes.push(format!(
            "No draft was given, so this assesses making `{}` the default.",
            next.default_variant()
        ));
    }
    if current.trip.is_some() || current.allocation.is_some() || (current.disabled && next.disabled) {
        notes.push(
            "The flag is tripped, disabled or in an experiment, which can hide the draft's effect."
                .to_owned(),
        );
    }
    let mut inputs = replay(core, environment, [current, &next], &mut notes)?;
    let experiments = experiments(&core.replica, environment);
    let baselines = baselines(core, environment, &experiments);
    inputs.stages = if request.stages.is_empty() { ramp_stages(current, &next) } else { request.stages };
    inputs.revenue_per_user = request.revenue_per_user.or_else(|| {
        let revenue = baselines.get(REVENUE).map(|(metric, days)| metric.mean.max(0.0) / days);
        notes.push(match revenue {
            Some(each) => {
                format!("Revenue of {each:.2} per user and day is estimated from the metric `{REVENUE}`.")
            }
            None => "Pass --revenue-per-user to estimate the revenue at risk.".to_owned(),
        });
        revenue
    });
    inputs.metrics = if request.guardrails.is_empty() {
        baselines.into_values().map(|(metric, _)| metric).take(MAX_GUARDRAILS).collect()
    } else {
        let unmeasured = |key: &String| Metric { key: key.clone(), ..Metric::default() };
        request
            .guardrails
            .iter()
            .map(|key| baselines.get(key).map_or_else(|| unmeasured(key), |known| known.0.clone()))
            .collect()
    };
    core.replica.read(|state| {
        let start_ms = request.start_time.map_or(state.log_time_ms(), |start| millis(Some(start)));
        inputs.change = change(state, environment, [current, &next], &experiments, start_ms);
        let guarded = state.guard_plan(environment, key_of(current)).map_or(0, |plan| plan.rules.len());
        inputs.change.guardrails = request.guardrails.len().max(guarded) as u32;
        inputs.hourly_traffic = read::hourly_traffic(state, environment);
    });
    let mut assessed = impact::assess(&model, &inputs)
        .map_err(|error| refusal::invalid("request", key_of(current), error))?;
    // Only now, so that an invalid draft or plan is still rejected.
    if let Some(note) = why_nobody_is_affected(current, &next) {
        return Ok(ImpactAssessment {
            flag: key_of(current).to_owned(),
            sampled_users: inputs.sample.len() as u64,
            daily_users: inputs.population,
            risk_level: "none".to_owned(),
            notes: vec![note.to_owned()],
            ..ImpactAssessment::default()
        });
    }
    notes.append(&mut assessed.notes);
    Ok(ImpactAssessment {
        flag: key_of(current).to_owned(),
        sampled_users: inputs.sample.len() as u64,
        daily_users: inputs.population,
        model_version: version,
        notes,
        ..message(assessed)
    })
}

/// The reason why a draft needs no forecast, if its definition alone shows that.
fn why_nobody_is_affected(current: &Flag, next: &Flag) -> Option<&'static str> {
    if serving(current) == serving(next) {
        Some("The draft does not change what any user gets, so there is nothing to roll out.")
    } else if current.disabled && next.disabled && current.trip.is_none() {
        Some("The flag stays disabled, so no user is affected until it is enabled.")
    } else {
        None
    }
}

/// The parts of a flag that decide which value a user gets: no descriptions, rule ids or unused variants.
fn serving(flag: &Flag) -> Flag {
    let serves_safe = flag.trip.is_some() || flag.stale_after_seconds > 0;
    let safe_variant = flag.safe_variant.clone().filter(|_| serves_safe);
    let mut used: BTreeSet<&String> =
        flag.default_variant.iter().chain(&safe_variant).chain(flag.forced.values()).collect();
    used.extend(flag.allocation.iter().flat_map(|allocation| &allocation.variants));
    for serve in flag.rules.iter().filter_map(|rule| rule.serve.as_ref()) {
        match serve {
            Serve::Variant(variant) => used.extend([variant]),
            Serve::Split(split) => used.extend(split.variants.iter().map(|part| &part.variant)),
            Serve::Ramp(ramp) => used.extend([&ramp.variant, &ramp.otherwise]),
        }
    }
    let mut variants = flag.variants.clone();
    // JsonLogic can compute the name of any variant.
    variants.retain(|name, _| used.contains(name) || !flag.targeting.is_empty());
    Flag {
        variants,
        safe_variant,
        default_variant: flag.default_variant.clone(),
        rules: flag.rules.iter().map(|rule| Rule { id: String::new(), ..rule.clone() }).collect(),
        targeting: flag.targeting.clone(),
        prerequisites: flag.prerequisites.clone(),
        forced: flag.forced.clone(),
        disabled: flag.disabled,
        stale_after_seconds: flag.stale_after_seconds,
        ..Flag::default()
    }
}

fn message(assessed: impact::Assessment) -> ImpactAssessment {
    let interval = |impact::Interval { estimate, low, high }| Some(Interval { estimate, low, high });
    let stages = assessed.stages.into_iter().map(|stage| Stage {
        share: stage.share,
        affected_share: interval(stage.affected_share),
        affected_users: interval(stage.affected_users),
        revenue_at_risk: stage.revenue_at_risk.and_then(interval),
        ..Stage::default()
    });
    let segments =
        assessed.segments.into_iter().filter(|segment| segment.sampled >= MIN_SEGMENT_USERS).map(|segment| {
            Segment {
                attribute: segment.attribute,
                value: segment.value,
                sampled_users: segment.sampled,
                affected_share: interval(segment.affected_share),
                affected_users: interval(segment.affected_users),
            }
        });
    let planned = |impact::PlannedStage { share, hold_hours }| PlannedStage { share, hold_hours };
    let guardrail =
        |impact::Guardrail { metric, limit, minimum_users }| Guardrail { metric, limit, minimum_users };
    ImpactAssessment {
        stages: stages.collect(),
        segments: segments.collect(),
        risk: assessed.risk,
        risk_level: assessed.level.as_str().to_owned(),
        factors: assessed.factors.into_iter().map(factor).collect(),
        recommended_start_share: assessed.start_share,
        recommended_stages: assessed.plan.into_iter().map(planned).collect(),
        recommended_guardrails: assessed.guardrails.into_iter().map(guardrail).collect(),
        recommended_window: assessed.window.description,
        from_prior: assessed.from_prior,
        ..ImpactAssessment::default()
    }
}
