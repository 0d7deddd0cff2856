//! Writes an impact assessment from its forecast and its replayed sample.

use featureops_learning::impact::{self, Forecast, Reach};
use featureops_proto::internal::flag::fixed_variant;
use featureops_proto::v1::impact_assessment::{Guardrail, Interval, PlannedStage, Segment, Stage};
use featureops_proto::v1::{Flag, ImpactAssessment};

use super::super::draft::serving;
use super::super::factor;
use super::{FEW_SHARE, FEW_USERS, MIN_SEGMENT_USERS, Replay};

/// The reason why a draft needs no forecast, if its definition alone shows that.
pub(super) fn why_nobody_is_affected(
    current: &Flag,
    next: &Flag,
    has_same_value: bool,
) -> Option<&'static str> {
    // A flag that is off still serves a value, which a draft can change.
    let stays_disabled = current.disabled && next.disabled && current.trip.is_none();
    let [old_value, new_value] =
        [current, next].map(|flag| flag.variants.get(fixed_variant(flag)?));

    if stays_disabled && old_value != new_value {
        None
    } else if has_same_value || serving(current) == serving(next) {
        Some("The draft does not change what any user gets, so there is nothing to roll out.")
    } else if stays_disabled {
        Some("The flag stays disabled, so no user is affected until it is enabled.")
    } else {
        None
    }
}

pub(super) fn message(
    forecast: Forecast,
    replay: &Replay,
    mut subject: ImpactAssessment,
) -> ImpactAssessment {
    let Forecast {
        assessment: mut assessed,
        reach,
        exposed_revenue,
        ..
    } = forecast;

    subject.risk_level = assessed.level.as_str().to_owned();
    if let Reach::Unknown { lowest_risk } = reach {
        subject.risk_level = "unknown".to_owned();
        subject.lowest_risk = Some(lowest_risk);
        subject.unknown_reason = replay.why_unknown();
        subject.notes.insert(0, subject.unknown_reason.clone());
    }

    if let Some(note) = &replay.unseen {
        subject.notes.insert(0, note.clone());
        if assessed
            .stages
            .iter()
            .all(|stage| stage.affected_share.estimate == 0.0)
        {
            subject.risk_level = "unknown".to_owned();
            subject.lowest_risk = Some(assessed.risk);
            subject.unknown_reason.clone_from(note);
        }
    }

    let is_few = assessed.stages.last().is_some_and(|stage| {
        stage.affected_users.estimate < FEW_USERS && stage.affected_share.estimate < FEW_SHARE
    });
    let is_known = replay.unseen.is_none()
        && subject.lowest_risk.is_none()
        && subject.unknown_attributes.is_empty();
    if is_known && replay.percentage.is_none() && is_few {
        assessed.start_share = 1.0;
        assessed.plan = vec![impact::PlannedStage {
            share: 1.0,
            hold_hours: 0,
        }];

        subject.notes.insert(
            0,
            "So few users are affected that stages would show nothing.".to_owned(),
        );

        if assessed.from_prior {
            "low".clone_into(&mut subject.risk_level);
        }
    }

    let is_blind = subject.lowest_risk.is_some() && replay.inputs.sample.is_empty();
    let served = |share| {
        replay
            .percentage
            .as_ref()
            .map_or(share, |percentage| percentage.served(share))
    };

    let interval = |impact::Interval {
                        estimate,
                        low,
                        high,
                    }| {
        Some(Interval {
            estimate,
            low,
            high,
        })
    };

    let stages = assessed.stages.into_iter().enumerate().map(|(at, stage)| {
        let share = served(stage.share);
        if is_blind {
            return Stage {
                share,
                ..Stage::default()
            };
        }

        Stage {
            share,
            affected_share: interval(stage.affected_share),
            affected_users: interval(stage.affected_users),
            revenue_at_risk: stage.revenue_at_risk.and_then(interval),
            exposed_revenue: exposed_revenue.get(at).copied().and_then(interval),
            expected_loss: stage
                .revenue_at_risk
                .map(|loss| loss.estimate * assessed.risk),
        }
    });

    let segments = assessed
        .segments
        .into_iter()
        .filter(|segment| segment.sampled >= MIN_SEGMENT_USERS)
        .map(|segment| Segment {
            attribute: segment.attribute,
            value: segment.value,
            sampled_users: segment.sampled,
            affected_share: interval(segment.affected_share),
            affected_users: interval(segment.affected_users),
        });

    let planned = |impact::PlannedStage { share, hold_hours }| PlannedStage {
        share: served(share),
        hold_hours,
    };

    let guardrail = |impact::Guardrail {
                         metric,
                         limit,
                         minimum_users,
                     }| Guardrail {
        metric,
        limit,
        minimum_users,
    };

    ImpactAssessment {
        stages: stages.collect(),
        segments: segments.collect(),
        risk: assessed.risk,
        factors: assessed.factors.into_iter().map(factor).collect(),
        recommended_start_share: served(assessed.start_share),
        recommended_stages: assessed.plan.into_iter().map(planned).collect(),
        recommended_guardrails: assessed.guardrails.into_iter().map(guardrail).collect(),
        recommended_window: assessed.window.description,
        from_prior: assessed.from_prior,
        named_users_note: replay.named.clone().unwrap_or_default(),
        ..subject
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_that_is_off_affects_users_by_the_value_that_it_serves() {
        let off = |old: &str, new: &str| Flag {
            variants: [("old".into(), old.into()), ("new".into(), new.into())].into(),
            default_variant: Some("new".into()),
            safe_variant: Some("old".into()),
            disabled: true,
            disabled_serves_safe: true,
            ..Flag::default()
        };
        let current = off("Hello", "Hi");
        let disabled = Flag {
            disabled_serves_safe: false,
            ..current.clone()
        };

        for (next, is_affected) in [
            (off("Hello", "Hey"), false),
            (off("Good day", "Hi"), true),
            (disabled, true),
        ] {
            let reason = why_nobody_is_affected(&current, &next, false);
            assert_eq!(reason.is_none(), is_affected, "{next:?}");
        }
    }
}
