//! Turns the policy's findings into the record of a decision.

use featureops_detection::canary::next_stage;
use featureops_proto::v1::{
    Decision, GuardAction, GuardArm, GuardDecision, GuardInputs, GuardStage, GuardTurn, Number,
    Sentence, decision,
};

use crate::actions::course;
use crate::data::periods::HORIZON;
use crate::report::{names, plain_readings, reasons, rollout_notice};

/// The name that decisions record. Whatever changes a decision on the same inputs raises its number, and [`VERSION`].
pub(crate) const POLICY: &str = "guard/7";
/// The number in [`POLICY`], which a decision's inputs record.
pub(crate) const VERSION: u32 = 7;
pub(crate) const ENGINE: &str = "detection/1";
pub(crate) const MAX_FINDINGS: usize = 16;

/// The rollout that runs, or the completed one that a rollback undoes.
pub(crate) fn last_rollout(inputs: &GuardInputs) -> Option<&GuardStage> {
    inputs.stage.as_ref().or(inputs.completed_stage.as_deref())
}

/// Builds the record of a decision from its findings: the new traffic split, the figures and the explanation.
pub(crate) fn render(inputs: GuardInputs, mut guard: GuardDecision) -> Option<Decision> {
    let action = guard.action();
    let finding = guard.findings.first()?.clone();
    let Split {
        weights_after,
        moved,
        shares,
    } = split_after(&inputs, &mut guard, &finding.variant)?;

    let number = |name: &str, value: f64| Number {
        name: name.to_owned(),
        value: names::digits(value, 10),
    };

    let sentence = |text: String, numbers: &[&str]| Sentence {
        text,
        numbers: numbers.iter().map(|&name| name.to_owned()).collect(),
    };

    let mut statistics = vec![
        number("value", finding.value),
        number("expected", finding.expected),
        number("ln_evidence", finding.log_evidence),
        number("users_protected", guard.users_protected as f64),
    ];

    let observed = plain_readings::finding(plain_readings::leading(&guard.findings)?);

    let step = if guard.undo {
        "Undo the rollout".to_owned()
    } else {
        reasons::step(action, &finding.variant, shares)
    };

    let mut narrative = vec![sentence(
        format!("{observed}."),
        &["value", "expected", "limit"],
    )];

    if action < GuardAction::RemoveArm
        && let Some(probability) = guard.breach_probability
    {
        statistics.push(number("breach_probability", probability));
        let text = format!(
            "The probability of a breach within {HORIZON} periods is {:.0}%.",
            probability * 100.0
        );

        narrative.push(sentence(text, &["breach_probability"]));
    }

    if let Some(counts) = inputs
        .harmed_users
        .as_ref()
        .filter(|counts| counts.variant == finding.variant)
    {
        let [in_variant, in_control] =
            [counts.treated, counts.control].map(|side| side.map_or(0, |side| side.harmed_users));
        statistics.push(number("harmed_users", in_variant as f64));
        statistics.push(number("harmed_users_in_control", in_control as f64));
        let text = format!(
            "{in_variant} users of the variant had a failed or slow request, against {in_control} of control."
        );
        narrative.push(sentence(text, &["harmed_users", "harmed_users_in_control"]));
    }

    if guard.users_protected > 0 {
        narrative.push(sentence(
            format!(
                "This protects about {} recent users.",
                guard.users_protected
            ),
            &["users_protected"],
        ));
    }

    if guard.needs_approval {
        let text = match guard.caveat.as_str() {
            "" => "The comparison is not randomized, so a person must approve.".to_owned(),
            caveat => format!("A person must approve, because {caveat}."),
        };

        narrative.push(sentence(text, &["ln_evidence"]));
    }

    Some(Decision {
        action: if action == GuardAction::Rollback {
            decision::Action::Trip
        } else {
            decision::Action::Reallocate
        }
        .into(),
        policy: POLICY.to_owned(),
        engine: ENGINE.to_owned(),
        weights_after,
        traffic_moved_basis_points: moved.min(10_000),
        statistics,
        thresholds: vec![number(
            "limit",
            crate::data::measure::limit(finding.rule.as_ref()?),
        )],
        narrative,
        reason: format!("{step}: {observed}"),
        variant: finding.variant,
        guard: Some(GuardDecision {
            inputs: Some(inputs),
            ..guard
        }),
        ..Decision::default()
    })
}

/// The traffic split that a decision leads to, in basis points.
struct Split {
    /// Control comes first.
    weights_after: Vec<u32>,
    /// The traffic that returns to control.
    moved: u32,
    /// The harmful variant's share before and after.
    shares: (u32, u32),
}

/// Computes the split after the decision's action on `variant`, and adds the users whom it protects to `guard`.
fn split_after(inputs: &GuardInputs, guard: &mut GuardDecision, variant: &str) -> Option<Split> {
    let action = guard.action();
    let mut weights_after = vec![inputs.arms.first()?.basis_points];
    let mut moved = 0;
    let mut shares = (0, 0);
    for arm in inputs.arms.iter().skip(1) {
        let is_named = arm.variant == variant;
        let after = match action {
            GuardAction::Rollback if !guard.undo => 0,
            GuardAction::Rollback => match last_rollout(inputs) {
                Some(stage) if stage.variant == arm.variant => {
                    stage.undo_basis_points().min(arm.basis_points)
                }
                Some(_) => arm.basis_points,
                None => 0,
            },
            GuardAction::RemoveArm if is_named => 0,
            GuardAction::StepDown if is_named => next_stage(arm.basis_points),
            _ => arm.basis_points,
        };

        weights_after.push(after);
        moved += arm.basis_points - after;
        if action != GuardAction::Hold && (is_named || variant.is_empty()) {
            shares = (arm.basis_points, after);
            guard.users_protected +=
                arm.users - arm.users * u64::from(after) / u64::from(arm.basis_points.max(1));
        }
    }

    let control = weights_after.first_mut()?;
    *control = if action == GuardAction::Rollback && !guard.undo {
        10_000
    } else {
        (*control + moved).min(10_000)
    };

    Some(Split {
        weights_after,
        moved,
        shares,
    })
}

/// The arms' shares once the rollout's variant has this one.
pub(crate) fn at_share(inputs: &GuardInputs, share: u32) -> Vec<u32> {
    let is_own = |variant: &str| last_rollout(inputs).is_some_and(|stage| stage.variant == variant);
    let of_arm = |(at, arm): (usize, &GuardArm)| match at {
        0 => 10_000_u32.saturating_sub(share),
        _ if is_own(&arm.variant) => share,
        _ => arm.basis_points,
    };
    inputs.arms.iter().enumerate().map(of_arm).collect()
}

/// The record of a turn in a rollout's course.
pub(crate) fn of_turn(inputs: GuardInputs, guard: GuardDecision) -> Option<Decision> {
    let stage = inputs.stage.as_ref()?;
    let share = match &guard.breach {
        Some(breach) => course::lower_share(stage, breach),
        None if guard.turn() == GuardTurn::Return => {
            stage.course.as_ref()?.basis_points_before_breach
        }
        None => stage.basis_points,
    };
    let (reason, consequence) = rollout_notice::turn(stage, &inputs, &guard, share);
    Some(Decision {
        action: decision::Action::Reallocate.into(),
        policy: POLICY.to_owned(),
        engine: ENGINE.to_owned(),
        weights_after: at_share(&inputs, share),
        traffic_moved_basis_points: stage.basis_points.abs_diff(share),
        narrative: [format!("{reason}."), consequence.to_owned()]
            .map(|text| Sentence {
                text,
                numbers: Vec::new(),
            })
            .into(),
        reason,
        guard: Some(GuardDecision {
            inputs: Some(inputs),
            ..guard
        }),
        ..Decision::default()
    })
}
