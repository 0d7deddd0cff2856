//! The rollout that would carry out an assessed draft, and what to expect of it.

use featureops_core::directions;
use featureops_evaluation::lint::{Serving, audiences, opposite};
use featureops_guard::gate::outlook::{Outlook, Usual, predict};
use featureops_guard::{ALL_TRAFFIC, Bin};
use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::flag::on_variant;
use featureops_proto::internal::names;
use featureops_proto::internal::stages::{effective_stages, stages_option};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::impact_assessment::PlannedStage;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::rollout::Stage;
use featureops_proto::v1::{
    AssessImpactRequest, Flag, GuardRule, ImpactAssessment, Rollout, RolloutOutlook,
};
use featureops_state::State;
use featureops_state::telemetry::{Histogram, TOTALS};
use featureops_text::format::{key_of, shell_word};
use featureops_text::rule::describe_clause;
use tonic::Status;

use super::rollout::{stages, start_command};

/// Until a guardrail reads an event, only its number is recorded. These stand in for its rate of failures or conversions.
const ASSUMED_FAILURE_RATE: f64 = 0.01;
const ASSUMED_CONVERSION_RATE: f64 = 0.1;

/// The distribution of a series over all traffic, in the hours for which it is kept.
fn usual_bins(state: &State, environment: &str, metric: &str) -> Vec<Bin> {
    let mut all = Histogram::default();
    for histogram in state
        .metric_histograms([environment, ALL_TRAFFIC, metric, ALL_TRAFFIC], 0)
        .values()
    {
        all.merge(histogram);
    }
    let bin = |(bucket, count)| {
        let (lower, upper) = Histogram::bounds(bucket);
        Bin::new(lower, upper, count)
    };
    all.0.into_iter().map(bin).collect()
}

/// The last day of a series, among the requests that read the flag if any do.
fn usual_telemetry(state: &State, environment: &str, flag: &str, rule: &GuardRule) -> Usual {
    let now_ms = state.log_time_ms();
    let read = |flag: &str| {
        Vec::from_iter(state.metric_points(
            &TOTALS,
            &[environment, flag, &rule.metric],
            now_ms - DAY_MS,
        ))
    };

    let points = Some(read(flag))
        .filter(|points| !points.is_empty())
        .unwrap_or_else(|| read(ALL_TRAFFIC));
    let first_ms = points
        .iter()
        .map(|point| point.start_ms)
        .min()
        .unwrap_or(now_ms);

    let events: f64 = points.iter().map(|point| point.n).sum();
    let mean = points.iter().map(|point| point.sum).sum::<f64>() / events.max(1.0);
    let mean_square = points.iter().map(|point| point.sum_squares).sum::<f64>() / events.max(1.0);
    Usual {
        rule: rule.clone(),
        events_per_second: 1e3 * events
            / (now_ms - first_ms).max(state.telemetry_period_ms()) as f64,
        mean,
        variance: (mean_square - mean * mean).max(0.0),
        is_rate: rule.metric.ends_with(".error"),
        bins: usual_bins(state, environment, &rule.metric),
    }
}

fn usual_events(state: &State, environment: &str, rule: &GuardRule) -> Usual {
    let metric = state.metric(environment, &rule.metric).unwrap_or_default();
    let received = state
        .received_events(environment)
        .events
        .into_iter()
        .find(|event| event.name == metric.event_name());

    let events_per_second = received.map_or(0.0, |event| {
        let first_ms = event
            .first_time
            .as_ref()
            .map_or(0, featureops_proto::unix_ms);

        1e3 * event.received as f64
            / (state.log_time_ms() - first_ms).max(state.telemetry_period_ms()) as f64
    });

    let is_rate = metric.kind() == Kind::Proportion;
    let rate = if rule.higher_is_better() {
        ASSUMED_CONVERSION_RATE
    } else {
        ASSUMED_FAILURE_RATE
    };

    let mean = if is_rate { rate } else { 1.0 };
    let variance = if is_rate { rate * (1.0 - rate) } else { 1.0 };
    Usual {
        rule: GuardRule {
            minimum_change: 0.0,
            ..rule.clone()
        },
        events_per_second,
        mean,
        variance,
        is_rate,
        bins: Vec::new(),
    }
}

/// `reach` is the audience's share of the flag's traffic.
#[must_use]
pub fn outlook(state: &State, environment: &str, rollout: &Rollout, reach: f64) -> Outlook {
    let usual = |rule: &GuardRule| {
        let mut usual = match rule.source() {
            Source::Outcomes => usual_events(state, environment, rule),
            _ => usual_telemetry(state, environment, key_of(&rollout.name), rule),
        };
        usual.events_per_second *= reach;
        usual
    };
    let gated = rollout
        .guardrails
        .iter()
        .filter(|rule| rule.query.is_empty() && rule.bound.is_none());
    predict(
        &rollout.stages,
        &Vec::from_iter(gated.map(usual)),
        state.telemetry_period_ms() as f64 / 1e3,
    )
}

/// The rollout's audience and variant, if the draft gives one variant to more of one audience.
fn release(before: &Flag, after: &Flag) -> Option<Rollout> {
    let mut changed = audiences(before, after)
        .into_iter()
        .filter(|audience| audience.before != audience.after);
    let audience = changed.next().filter(|_| changed.next().is_none())?;
    let had = |variant: &String| audience.before.get(variant).copied().unwrap_or(0.0);
    let mut growing = audience
        .after
        .iter()
        .filter(|(variant, share)| **share > had(variant));

    let (variant, _) = growing.next().filter(|_| growing.next().is_none())?;

    // A rollout keeps the flag's present exclusions, and must be told the draft's new ones.
    let mut conditions = audience.conditions.clone();
    for rule in after
        .rules
        .iter()
        .take_while(|rule| rule.conditions != audience.conditions)
    {
        if before
            .rules
            .iter()
            .all(|present| present.conditions != rule.conditions)
        {
            let [excluded] = rule.conditions.as_slice() else {
                return None;
            };
            conditions.push(opposite(excluded)?);
        }
    }

    let changes_only_rules = (&before.prerequisites, &before.forced, &before.variants)
        == (&after.prerequisites, &after.forced, &after.variants);
    changes_only_rules.then(|| Rollout {
        variant: variant.clone(),
        conditions,
        ..Rollout::default()
    })
}

fn command_line(environment: &str, flag: &Flag, given: &Rollout, defaults: &[Stage]) -> String {
    let mut words = vec![format!(
        "featureops rollout start {}",
        shell_word(key_of(&flag.name))
    )];

    let mut option =
        |name: &str, value: &str| words.push(format!("--{name} {}", shell_word(value)));
    if environment != PRODUCTION {
        option("environment", environment);
    }
    if on_variant(flag) != Some(&given.variant) {
        option("variant", &given.variant);
    }
    if !given.conditions.is_empty() {
        option("for", &describe_clause(&given.conditions));
    }
    if given.stages != defaults {
        option("stages", &stages_option(&given.stages));
    }

    given
        .guardrails
        .iter()
        .for_each(|rule| option("guardrail", &rule.metric));

    words.extend(given.by_time.then(|| "--by-time".to_owned()));
    words.join(" ")
}

/// The least share, in basis points, that a growing variant has already.
fn present_share(before: &Flag, after: &Flag) -> u32 {
    let audiences = audiences(before, after);
    let growing = audiences.iter().flat_map(|audience| {
        audience.after.iter().filter_map(|(variant, share)| {
            let had = audience.before.get(variant).copied().unwrap_or(0.0);
            (*share > had).then_some((1e4 * had).round() as u32)
        })
    });
    growing.min().unwrap_or(0)
}

/// The stages that were asked for, or else the default ones between the present share and the draft's.
fn wanted_stages(assessment: &ImpactAssessment, present: u32, defaults: &[Stage]) -> Vec<Stage> {
    let mut shares: Vec<u32> = assessment
        .stages
        .iter()
        .map(|stage| (1e4 * stage.share).round().max(1.0) as u32)
        .collect();

    if let [last] = shares[..] {
        shares.splice(
            ..0,
            defaults
                .iter()
                .map(|stage| stage.basis_points)
                .filter(|share| present < *share && *share < last),
        );
    }

    shares
        .into_iter()
        .map(|basis_points| {
            let default = defaults
                .iter()
                .find(|stage| stage.basis_points == basis_points);
            let plain = Stage {
                basis_points,
                ..Stage::default()
            };
            default
                .copied()
                .filter(|_| assessment.stages.len() == 1)
                .unwrap_or(plain)
        })
        .collect()
}

fn recommend(assessment: &mut ImpactAssessment, stages: &[Stage], seconds: &[u32]) {
    let planned = stages
        .iter()
        .enumerate()
        .map(|(index, stage)| PlannedStage {
            share: f64::from(stage.basis_points) / 1e4,
            hold_hours: if index + 1 < stages.len() {
                seconds.get(index).unwrap_or(&stage.seconds).div_ceil(3_600)
            } else {
                0
            },
        });
    assessment.recommended_stages = planned.collect();
    assessment.recommended_start_share = assessment
        .recommended_stages
        .first()
        .map_or(0.0, |stage| stage.share);
}

/// Makes an assessment's advice what `rollout start` would do.
pub fn advise(
    state: &State,
    environment: &str,
    before: &Flag,
    after: &Flag,
    request: &AssessImpactRequest,
    assessment: &mut ImpactAssessment,
) {
    if assessment.recommended_stages.is_empty() || assessment.recommended_start_share >= 1.0 {
        return;
    }

    // A running ramp counts as far as it has come.
    let [present, drafted] = Serving::around(before, after, state.log_time_ms());
    let defaults = effective_stages(&state.guard_settings(environment));
    let wanted = wanted_stages(
        assessment,
        present_share(present.fixed(), drafted.fixed()),
        &defaults,
    );
    recommend(
        assessment,
        &stages(&wanted, 0, true, state.telemetry_period_ms()),
        &[],
    );

    let Some(release) = release(present.fixed(), drafted.fixed()).filter(|_| !assessment.new_flag)
    else {
        let note = "No single rollout carries out this draft, because a rollout gives one variant of an existing flag to one audience. \
                    Save the other edits first, and join several audiences in a segment.";
        return assessment.notes.push(note.to_owned());
    };

    let key = key_of(&before.name);
    let guardrail = |metric: &String| GuardRule {
        metric: metric.clone(),
        ..GuardRule::default()
    };

    let mut given = Rollout {
        name: names::resource(environment, "rollouts", key),
        stages: wanted,
        guardrails: request.guardrails.iter().map(guardrail).collect(),
        ..release
    };

    // Without telemetry or guardrails, only a rollout by time can start.
    given.by_time = given.guardrails.is_empty() && start_command(state, &given).is_err();
    let obstacle = |status: Status| format!("A rollout cannot start now: {}.", status.message());
    let command = match start_command(state, &given) {
        Ok(command) => command,
        Err(status) => return assessment.notes.push(obstacle(status)),
    };

    // The estimate is useful without a direction too.
    let undirected = directions::check(state, &command).err();
    assessment.notes.extend(undirected.map(obstacle));
    let Command::StartRollout(start) = command else {
        return;
    };
    let mut rollout = start.rollout.unwrap_or_default();

    rollout.guardrails.extend(
        state
            .guard_plan(environment, key)
            .into_iter()
            .flat_map(|plan| plan.rules),
    );

    let reach = assessment.stages.last().and_then(|last| {
        Some(
            last.affected_share?.estimate
                / (last.share - f64::from(rollout.start_basis_points) / 1e4),
        )
    });

    let reach = reach.filter(|reach| *reach > 0.0);
    if reach.is_none() && !rollout.conditions.is_empty() && !given.by_time {
        assessment.notes.push(
            "The audience's size is unknown, so the rollout may take longer than expected."
                .to_owned(),
        );
    }

    for rule in rollout.guardrails.iter().filter(|rule| rule.per_user) {
        assessment.notes.push(format!(
        "The expected time leaves out the wait at 50% for enough users to judge {} per user. The rollout's status estimates that wait.",
        rule.metric
    ));
    }

    let Outlook { seconds, checks } =
        outlook(state, environment, &rollout, reach.unwrap_or(1.0).min(1.0));
    recommend(
        assessment,
        &rollout.stages,
        seconds.as_deref().unwrap_or_default(),
    );

    assessment.rollout = Some(RolloutOutlook {
        command: command_line(environment, before, &given, &defaults),
        seconds: seconds.map(|seconds| seconds.into_iter().fold(0, u32::saturating_add)),
        checks,
        by_time: given.by_time,
    });
}
