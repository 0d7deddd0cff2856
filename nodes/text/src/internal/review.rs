//! A flag's status, and the evidence of a change's review, in words.

use featureops_proto::internal::flag::{off_variant, on_variant};
use featureops_proto::internal::targeting::has_idle_prerequisites;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::experiment::{Policy, State};
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::traffic_gap::Cause;
use featureops_proto::v1::{ExperimentReview, Flag, FlagStatus, ImpactAssessment, TrafficGap};

use crate::format::{Decimals::UpTo, key_of, percent, plural, word_of};
use crate::span::{moment_text, span_text};
use crate::words::basis_points;

#[must_use]
pub fn status(status: &FlagStatus) -> String {
    let text = match status.kind() {
        Kind::Share => return basis_points(status.basis_points),
        Kind::Unspecified => "Unknown",
        Kind::Off => "Off",
        Kind::Targeted => "Targeted",
        Kind::On => "On",
        Kind::RollingOut if status.basis_points > 0 => {
            return format!("Rolling out ({})", basis_points(status.basis_points));
        }
        Kind::RollingOut => "Rolling out",
        Kind::InExperiment => "In an experiment",
        Kind::RolledBack => "Rolled back",
        Kind::Archived => "Archived",
    };
    text.to_owned()
}

pub const ROLLED_BACK: &str = "rolled back";

/// What became of a rollout that was rolled back and then went on or ended. `None` if its state says everything.
/// `stop` names what stopped it, such as [`ROLLED_BACK`].
#[must_use]
pub fn rollout_outcome(rollout: &featureops_proto::v1::Rollout, stop: &str) -> Option<String> {
    use featureops_proto::v1::rollout::State as Phase;

    let rollback = rollout.last_rollback.as_ref()?;
    let time_ms = |time: Option<_>| time.as_ref().map(featureops_proto::unix_ms);
    match rollout.state() {
        Phase::Completed if time_ms(rollback.time) > time_ms(rollout.end_time) => {
            Some(format!("completed, then {stop}"))
        }
        Phase::Completed => Some(format!("{stop}, then completed")),
        Phase::Cancelled => Some(format!("{stop}, then cancelled")),
        _ => None,
    }
}

/// What to say below a list of rollouts that is complete only from a time on.
#[must_use]
pub fn rollouts_cut_note(complete_from: Option<&prost_types::Timestamp>) -> Option<String> {
    complete_from.map(|time| {
        format!(
            "Rollouts from before {} may be missing, because a flag keeps only its newest.",
            crate::span::moment_text(Some(time))
        )
    })
}

/// Reads percentages with optional times, as `1, 5%:30m, 100`.
///
/// # Errors
/// How to write them.
pub fn parse_stages(text: &str) -> Result<Vec<featureops_proto::v1::rollout::Stage>, String> {
    let stage = |text: &str| {
        let marked = text.trim_end().strip_suffix(":approve");
        let text = marked.unwrap_or(text);
        let (share, span) = text
            .split_once(':')
            .map_or((text, None), |(share, span)| (share, Some(span.trim())));
        let percent = share
            .trim()
            .trim_end_matches('%')
            .parse::<f64>()
            .ok()
            .filter(|percent| (0.01..=100.0).contains(percent));

        let percent = percent.ok_or_else(|| {
            format!(
                "'{}' is not a percentage from 0.01 to 100; write stages as 1,5,25:2h,100",
                share.trim()
            )
        })?;

        let seconds = span
            .map(crate::span::parse_span)
            .transpose()?
            .map_or(0, |span| span.as_secs().clamp(1, u32::MAX.into()) as u32);

        Ok(featureops_proto::v1::rollout::Stage {
            basis_points: (100.0 * percent).round() as u32,
            seconds,
            needs_approval: marked.is_some(),
        })
    };

    text.split(',').map(stage).collect()
}

/// As `1% for 15m, 100% for 1h`.
#[must_use]
pub fn stages(stages: &[featureops_proto::v1::rollout::Stage]) -> String {
    let each = stages.iter().map(|stage| {
        let approval = if stage.needs_approval {
            " after approval"
        } else {
            ""
        };
        format!(
            "{} for {}{approval}",
            basis_points(stage.basis_points),
            crate::span::span_text(stage.seconds.into())
        )
    });
    each.collect::<Vec<_>>().join(", ")
}

/// What an experiment can do by itself and what it is judged by, as labelled facts.
#[must_use]
pub fn plan(review: &ExperimentReview) -> Vec<(&'static str, String)> {
    let Some(experiment) = &review.experiment else {
        return Vec::new();
    };
    let list = |parts: Vec<String>| parts.join(", ");
    let highest = review
        .highest_basis_points
        .iter()
        .map(|(name, share)| format!("{} {name}", basis_points(*share)));

    let steps = experiment.ramp_steps.iter().map(|step| {
        let approval = if step.approval { " after approval" } else { "" };
        format!(
            "{}{approval} for {}",
            basis_points(step.basis_points),
            span_text(step.hold_seconds)
        )
    });

    let policy = match experiment.policy() {
        Policy::Fixed => "a fixed split",
        Policy::Ramp => "a ramp",
        _ if experiment
            .bandit
            .iter()
            .any(|bandit| bandit.algorithm() == Algorithm::Balanced) =>
        {
            "a bandit that drops hopeless variants"
        }
        Policy::Thompson | Policy::Unspecified => "a bandit",
    };

    let autonomy = word_of(
        review
            .autonomy()
            .as_str_name()
            .split_once('_')
            .unwrap_or_default()
            .1,
        "",
    );

    let mut facts = vec![("Experiment", key_of(&experiment.name).to_owned())];
    if experiment.state() != State::Stopped {
        facts.extend(
            (experiment.duration_seconds > 0)
                .then(|| ("Enrolls for", span_text(experiment.duration_seconds))),
        );

        facts.extend((!experiment.layer.is_empty()).then(|| {
            let share = basis_points(experiment.layer_share_basis_points);
            let text = format!(
                "{share} of its audience, by the layer {}. The shares below are of those users",
                experiment.layer
            );
            ("Enrolls", text)
        }));

        facts.extend([
            ("Can reach by itself", list(highest.collect())),
            (
                "Traffic",
                format!("{policy}, with the autonomy level {autonomy}"),
            ),
            ("Steps", list(steps.collect())),
            (
                "Cap on new variants",
                experiment
                    .new_arm_cap_basis_points
                    .map(basis_points)
                    .unwrap_or_default(),
            ),
        ]);
    }

    facts.extend([
        ("Primary metric", experiment.primary_metric.clone()),
        (
            "Guardrails",
            list(
                experiment
                    .guardrails
                    .iter()
                    .map(|guardrail| guardrail.metric.clone())
                    .collect(),
            ),
        ),
        ("Other metrics", experiment.secondary_metrics.join(", ")),
        (
            "Left out of the result",
            experiment.excluded_segments.join(", "),
        ),
    ]);

    facts.retain(|(_, value)| !value.is_empty());
    facts
}

/// Whose approval a pending request still needs, if each team must give its own.
#[must_use]
pub fn awaited_teams(change: &featureops_proto::v1::ChangeRequest) -> String {
    let is_pending = change.state() == featureops_proto::v1::change_request::State::Pending;
    let name = |team: &String| match team.as_str() {
        "" => "an approver for the flags without a team".to_owned(),
        team => format!("the team {team}"),
    };
    change
        .awaited_teams
        .iter()
        .filter(|_| is_pending)
        .map(name)
        .collect::<Vec<_>>()
        .join(" and ")
}

/// Lets a flag's first prerequisites take effect. Users who fail one get the default, so a flag that is on by its default
/// gets a last rule for that instead. Returns whether it has changed the flag.
pub fn gate_by_prerequisites(before: &Flag, after: &mut Flag) -> bool {
    let is_plain = before.default_variant == after.default_variant
        && after.targeting.is_empty()
        && before.allocation.is_none();
    let variants = on_variant(after).cloned().zip(off_variant(after).cloned());
    let Some((on, off)) = variants.filter(|_| {
        is_plain
            && before.held_variants.is_empty()
            && has_idle_prerequisites(after)
            && !has_idle_prerequisites(before)
    }) else {
        return false;
    };
    after.default_variant = Some(off);
    featureops_proto::internal::targeting::serve_rest(after, &on, 0);
    true
}

/// Says whose traffic is missing. It must accompany every summary of an estimate. `None` if nobody's is.
#[must_use]
pub fn missing_traffic(gaps: &[TrafficGap]) -> Option<String> {
    let clause = |gap: &TrafficGap| {
        let node = gap.node;
        match gap.cause() {
            Cause::NoAnswer | Cause::Unspecified => format!("node {node} did not answer"),
            Cause::OlderRelease => format!("node {node} runs an older release"),
            Cause::Restarted => format!(
                "node {node} has sampled only since {}",
                moment_text(gap.sample_start_time.as_ref())
            ),
        }
    };
    let causes = Vec::from_iter(gaps.iter().map(clause)).join(", and ");
    (!gaps.is_empty()).then(|| format!("Some traffic was not checked, because {causes}."))
}

/// Says that an estimate may be too high, because some users count for every flag.
#[must_use]
pub fn assumed_users(assessment: &ImpactAssessment) -> Option<String> {
    (assessment.assumed_users > 0).then(|| {
        format!(
            "The figures may be too high: they include {} who requested too many flags to tell whether this one was among them.",
            crate::format::plural(assessment.assumed_users, "sampled user")
        )
    })
}

/// `None` if nothing could be predicted.
#[must_use]
pub fn impact(flag: &str, assessment: &ImpactAssessment) -> Option<String> {
    let share = assessment
        .stages
        .last()
        .filter(|_| assessment.sampled_users > 0)?
        .affected_share?;
    let unknown = match assessment.unknown_attributes.join(", ") {
        names if names.is_empty() => names,
        names => format!(" The rules on {names} reach an unknown number besides."),
    };
    let missing = missing_traffic(&assessment.traffic_gaps)
        .map_or_else(String::new, |note| format!(" {note}"));
    Some(format!(
        "{flag} changes for about {} of users ({} to {}), by {}.{unknown}{missing}",
        percent(share.estimate, UpTo(2)),
        percent(share.low, UpTo(2)),
        percent(share.high, UpTo(2)),
        plural(assessment.sampled_users, "sampled user")
    ))
}
