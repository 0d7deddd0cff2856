//! What a write does to a flag's rollout, its guardrails, and the parts of its definition that the write did not name.

use featureops_proto::internal::flag::{off_variant, on_variant, ramp_of};
use featureops_proto::internal::targeting::has_idle_prerequisites;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{FlagRecord, MetricRecord};
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{AutonomyLevel, Flag, GuardRule};
use featureops_proto::{Collection, Name, unix_ms};

use super::picture::{FlagPicture, Guardrails};
use super::reach::Named;
use super::{Finding, Kind, Past, redrawn};
use crate::State;
use crate::guards::{rollouts, shares};
use crate::learning::USAGE;
use crate::replay::levels;
use crate::state::key;
use crate::traffic::Mover;

/// The days, today included, in which an evaluation shows that a flag is in use.
pub const USAGE_DAYS: i64 = 7;

/// `old` is absent for a flag that the write has created.
pub(super) fn compare(
    state: &State,
    old: Option<&FlagPicture>,
    new: &FlagPicture,
    named: Named,
) -> Vec<Finding> {
    let record = &new.record;
    let mut of_flag = Vec::from_iter(idle_prerequisites(old, new));
    let mut of_rollout = Vec::new();
    if let Some(old) = old {
        of_rollout = rollout(state, &old.record, record, named);
        of_flag.extend(archived_in_use(state, &old.record, record));
        of_flag.extend(guardrails(old, new));
        of_flag.extend(safe_variant(old, new, state.log_time_ms()));
        let frees_ramp = releases_ramp(state, &old.record, record);
        let comes_back = state.has_pending_return(&key(&record.environment, &record.flag));
        of_flag.extend(ended_pause(old, new, named, frees_ramp));
        of_flag.extend(dropped_rollback(old, new, named, frees_ramp, comes_back));
        of_flag.extend(hidden_from_clients(old, new));
        of_flag.extend(released_holdouts(&old.record, record, named));
        of_flag.extend(removed_targeting(&old.record, record, named));
        of_flag.extend(forgotten(&old.record, record));
        if let Some((before, after)) = live(&old.record).zip(live(record)) {
            of_flag.extend(redrawn::compare(before, after));
        }
    }

    let finding = |subject: String, kind: Kind| Finding {
        subject,
        flag: record.flag.clone(),
        kind,
    };
    let of_rollout = of_rollout
        .into_iter()
        .map(|kind| finding(rollouts::name(&record.environment, &record.flag), kind));
    let of_flag = of_flag.into_iter().map(|kind| {
        let name = Name::format(&record.environment, Collection::Flags, &record.flag);
        finding(name, kind)
    });
    of_rollout.chain(of_flag).collect()
}

/// The definition of a flag that is not archived.
pub(super) fn live(record: &FlagRecord) -> Option<&Flag> {
    if record.archived {
        return None;
    }
    record.definition.as_ref()
}

/// Whether both definitions have the variant, with different values.
pub(super) fn has_new_value(old: &FlagRecord, new: &FlagRecord, variant: &str) -> bool {
    let [old, new] = [old, new].map(|record| live(record)?.variants.get(variant));
    old.zip(new).is_some_and(|(old, new)| old != new)
}

fn is_completed(record: &FlagRecord) -> bool {
    let mut rollout = record.rollout.iter();
    rollout.any(|rollout| rollout.state() == Phase::Completed)
}

fn is_rolled_back(record: &FlagRecord) -> bool {
    record.trip.is_some() || rollouts::is_undone(record)
}

fn rollout(state: &State, old: &FlagRecord, new: &FlagRecord, named: Named) -> Vec<Kind> {
    let Some(before) = rollouts::active(old) else {
        return Vec::new();
    };
    let continued = rollouts::active(new).filter(|after| after.start_time == before.start_time);
    let Some(after) = continued else {
        return Vec::from_iter((!named.rollout && !is_completed(new)).then_some(
            Kind::RolloutEnded {
                basis_points: before.basis_points,
            },
        ));
    };

    if is_rolled_back(old) && !is_rolled_back(new) {
        return vec![Kind::RolloutRestarted {
            basis_points: after.basis_points,
        }];
    }

    // The repair of a variant that was rolled back is tested from the first stage anyway.
    if is_rolled_back(new) {
        return Vec::new();
    }

    let edited: Vec<Kind> = [&after.variant, &after.control]
        .into_iter()
        .filter(|variant| has_new_value(old, new, variant))
        .map(|variant| Kind::RolloutValueChanged {
            variant: variant.clone(),
            restarts_stage: state.feature_level() >= levels::LASTING_GUARDS,
        })
        .collect();

    let recounts = before.measurement != 0
        && before.measurement != after.measurement
        && before.basis_points == after.basis_points
        && !(named.rollout || named.decision);
    if edited.is_empty() && recounts {
        return vec![Kind::RolloutRecounts];
    }
    edited
}

/// A flag that is off is in use only if applications have gone on asking for it since. A request for all flags does not count.
fn archived_in_use(state: &State, old: &FlagRecord, new: &FlagRecord) -> Option<Kind> {
    if live(old).is_none() || !new.archived {
        return None;
    }

    let since_ms = state.log_time_ms() - (USAGE_DAYS - 1) * DAY_MS;
    let labels = [old.environment.as_str(), old.flag.as_str()];
    let mut evaluations = 0;
    let mut last_ms = 0;
    for point in state.aggregates(&USAGE, &labels, since_ms) {
        if let &[count, point_ms] = point.values {
            evaluations += count as u64;
            last_ms = last_ms.max(point_ms as i64);
        }
    }
    if evaluations == 0 {
        return None;
    }

    let history = state.history(&key(&old.environment, &old.flag));
    let switch_off = history
        .newest_first()
        .filter_map(|version| Some((version.definition?.disabled, unix_ms(&version.time?))))
        .take_while(|(is_off, _)| *is_off)
        .last();
    let is_silent = switch_off.is_some_and(|(_, off_ms)| last_ms <= off_ms);
    (!is_silent).then_some(Kind::FlagInUse { evaluations })
}

/// Whether the same rollout, experiment or ramp is under way in both pictures. What ends takes its guardrails with it.
pub(super) fn goes_on(old: &FlagPicture, new: &FlagPicture) -> bool {
    let [old_start, new_start] = [old, new]
        .map(|picture| rollouts::active(&picture.record).map(|rollout| rollout.start_time));
    old_start == new_start && old.record.experiment == new.record.experiment
}

fn guardrails(old: &FlagPicture, new: &FlagPicture) -> Vec<Kind> {
    let Some((before, after)) = old.guardrails.as_ref().zip(new.guardrails.as_ref()) else {
        return Vec::new();
    };
    if !goes_on(old, new) {
        return Vec::new();
    }

    let mut removed = Vec::new();
    let mut redefined = Vec::new();
    for (metric, old_record) in &before.metrics {
        match after.metrics.get(metric) {
            None => removed.push(metric.clone()),
            Some(new_record) if is_redefined(old_record.as_deref(), new_record.as_deref()) => {
                redefined.push(metric.clone());
            }
            // A metric that was only completed gives its guardrails their direction.
            Some(new_record) if new_record == old_record && loses_rule(before, after, metric) => {
                redefined.push(metric.clone());
            }
            Some(_) => {}
        }
    }
    let is_disarmed = !after.metrics.is_empty()
        && after.protection < before.protection.min(AutonomyLevel::A3Guarded);

    let mut kinds = Vec::new();
    if !removed.is_empty() {
        kinds.push(Kind::GuardrailsRemoved { metrics: removed });
    }
    if !redefined.is_empty() {
        kinds.push(Kind::GuardrailMetricsChanged { metrics: redefined });
    }
    kinds.extend(is_disarmed.then_some(Kind::GuardrailsDisarmed));
    kinds
}

/// Whether a guardrail on the metric has no successor that compares the same. Another limit is no loss.
fn loses_rule(before: &Guardrails, after: &Guardrails, metric: &str) -> bool {
    let mut on_metric = before.rules.iter().filter(|(old, _)| old.metric == metric);
    on_metric.any(|(old, old_denominator)| {
        !after.rules.iter().any(|(new, new_denominator)| {
            (&new.metric, &new.statistic, &new.per) == (&old.metric, &old.statistic, &old.per)
                && new.higher_is_better() == old.higher_is_better()
                && new.filters.iter().all(|part| old.filters.contains(part))
                && keeps_options(old, new)
                && !is_redefined(old_denominator.as_deref(), new_denominator.as_deref())
        })
    })
}

/// Whether the new guardrail still acts on the query, the statuses, the routes, the senders and the missing data of the old one.
fn keeps_options(old: &GuardRule, new: &GuardRule) -> bool {
    let [old_statuses, new_statuses] = [old, new].map(|rule| {
        if rule.error_statuses.is_empty() {
            vec!["5xx"]
        } else {
            Vec::from_iter(rule.error_statuses.iter().map(String::as_str))
        }
    });
    let is_counted = |status: &str| {
        new_statuses
            .iter()
            .any(|kept| match kept.strip_suffix("xx") {
                Some(class) => status.starts_with(class),
                None => *kept == status,
            })
    };

    old.query == new.query
        && old_statuses.into_iter().all(is_counted)
        && (new.by_route || !old.by_route)
        && (new.trust_browsers || !old.trust_browsers)
        && (new.on_missing() == OnMissing::RollBack || old.on_missing() != OnMissing::RollBack)
}

/// Choosing a direction that was only assumed completes a definition.
fn is_redefined(old: Option<&MetricRecord>, new: Option<&MetricRecord>) -> bool {
    let [old, new] = [old, new].map(|record| record?.definition.as_ref());
    old.zip(new).is_some_and(|(old, new)| {
        old.kind != new.kind
            || old.event_definition() != new.event_definition()
            || (old.direction != new.direction && !old.direction_assumed)
    })
}

fn rollback_variant(picture: &FlagPicture) -> Option<&String> {
    let safe = live(&picture.record)?.safe_variant.as_ref();
    safe.or(picture.guardrails.as_ref()?.control.as_ref())
}

fn safe_variant(old: &FlagPicture, new: &FlagPicture, now_ms: i64) -> Option<Kind> {
    let (before, after) = live(&old.record).zip(live(&new.record))?;
    if old.guardrails.is_none() || new.guardrails.is_none() || !goes_on(old, new) {
        return None;
    }
    if before.safe_variant.is_some() && after.safe_variant.is_none() {
        return Some(Kind::SafeVariantLost { variant: None });
    }
    let safe = rollback_variant(new).filter(|safe| rollback_variant(old) != Some(*safe))?;

    let of_ramps = after.rules.iter().filter_map(|rule| match &rule.serve {
        Some(Serve::Ramp(ramp)) if shares::is_growing(rule, now_ms) => Some(&ramp.variant),
        _ => None,
    });
    let of_rollout = rollouts::active(&new.record).map(|rollout| &rollout.variant);
    let of_experiment = new
        .experiment
        .iter()
        .flat_map(|experiment| &experiment.record.definition)
        .flat_map(|definition| definition.arms.iter().skip(1))
        .map(|arm| &arm.variant);
    let mut under_test = of_rollout.into_iter().chain(of_experiment).chain(of_ramps);

    under_test
        .any(|variant| variant == safe)
        .then(|| Kind::SafeVariantLost {
            variant: Some(safe.clone()),
        })
}

/// Whether a ramp stood still before the write, and nothing holds it afterwards.
fn releases_ramp(state: &State, old: &FlagRecord, new: &FlagRecord) -> bool {
    let Some((before, after)) = live(old).zip(live(new)) else {
        return false;
    };
    let mut rising = after
        .rules
        .iter()
        .filter(|rule| state.is_rising_ramp(new, rule))
        .filter_map(ramp_of);
    let stood = rising.any(|ramp| {
        let mut earlier = before.rules.iter().filter_map(ramp_of);
        earlier.any(|known| known.starts_like(ramp) && known.is_stopped(state.log_time_ms()))
    });
    stood && !state.is_blocked(&key(&new.environment, &new.flag), Mover::Ramp)
}

fn ended_pause(
    old: &FlagPicture,
    new: &FlagPicture,
    named: Named,
    frees_ramp: bool,
) -> Option<Kind> {
    let is_meant = named.decision || named.kill_switch;
    let matters = frees_ramp || (goes_on(old, new) && !named.rollout);
    let is_served = live(&new.record).is_some_and(|flag| !flag.disabled);

    (old.is_held && !new.is_held && is_served && matters && !is_meant)
        .then_some(Kind::GuardrailPauseEnded { frees_ramp })
}

/// A write that takes the variant away makes the proposal needless, unless a ramp goes on giving it to users, or an end
/// gives it back.
fn dropped_rollback(
    old: &FlagPicture,
    new: &FlagPicture,
    named: Named,
    frees_ramp: bool,
    comes_back: bool,
) -> Option<Kind> {
    let mut proposed = old.proposed_rollbacks.iter();
    let decision = *proposed.find(|number| !new.proposed_rollbacks.contains(number))?;
    let (before, after) = live(&old.record).zip(live(&new.record))?;

    let is_given_up = (named.rollout || named.experiment || named.campaign)
        && !goes_on(old, new)
        && before.default_variant == after.default_variant
        && !(rollouts::active(&old.record).is_some() && is_completed(&new.record));
    let is_needless = is_rolled_back(&new.record)
        || (!comes_back && (after.disabled || (is_given_up && !frees_ramp)));
    let is_meant = named.decision || named.kill_switch;

    (!is_needless && !is_meant).then_some(Kind::RollbackDropped {
        decision,
        frees_ramp,
    })
}

/// An experiment reports this as users who move.
fn hidden_from_clients(old: &FlagPicture, new: &FlagPicture) -> Option<Kind> {
    let is_hidden = live(&old.record)?.for_clients && !live(&new.record)?.for_clients;
    (is_hidden && new.guardrails.is_some() && new.experiment.is_none())
        .then_some(Kind::HiddenFromClients)
}

fn released_holdouts(old: &FlagRecord, new: &FlagRecord, named: Named) -> Vec<Kind> {
    let Some((before, after)) = live(old).zip(live(new)) else {
        return Vec::new();
    };

    // A ship and its revert update what the holdouts keep.
    if named.experiment || named.decision || named.campaign {
        return Vec::new();
    }
    new.held_variants
        .iter()
        .filter(|held| held.applies_to(before) && !held.applies_to(after))
        .map(|held| Kind::HoldoutReleased {
            holdout: held.holdout.clone(),
            variant: held.variant.clone(),
            flag_version: old.flag_version,
        })
        .collect()
}

fn removed_targeting(old: &FlagRecord, new: &FlagRecord, named: Named) -> Option<Kind> {
    let is_removed = !live(old)?.targeting.is_empty() && live(new)?.targeting.is_empty();
    (is_removed && named.definition).then_some(Kind::TargetingRemoved {
        flag_version: old.flag_version,
    })
}

fn forgotten(old: &FlagRecord, new: &FlagRecord) -> Vec<Kind> {
    let [before, after] = [old, new].map(|record| record.forgotten.unwrap_or_default());
    let totals = [
        (Past::Draws, before.draws, after.draws),
        (
            Past::BucketOrders,
            before.bucket_orders,
            after.bucket_orders,
        ),
        (Past::RampClocks, before.ramp_clocks, after.ramp_clocks),
    ];
    totals
        .into_iter()
        .filter(|(_, earlier, later)| later > earlier)
        .map(|(what, earlier, later)| Kind::PastForgotten {
            what,
            count: later - earlier,
        })
        .collect()
}

fn idle_prerequisites(old: Option<&FlagPicture>, new: &FlagPicture) -> Option<Kind> {
    let flag = live(&new.record).filter(|flag| has_idle_prerequisites(flag))?;
    let before = old.and_then(|old| live(&old.record));
    if before.is_some_and(has_idle_prerequisites) {
        return None;
    }

    Some(Kind::PrerequisitesIdle {
        on: on_variant(flag)?.clone(),
        off: off_variant(flag)?.clone(),
    })
}
