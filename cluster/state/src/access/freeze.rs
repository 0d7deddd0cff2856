//! What a freeze stops besides decisions and schedules: an agent's increases of traffic, and timed ramps.
//!
//! Clients compute a timed ramp's share from their own clock. So a freeze moves the ramp's dates behind its end, and the
//! ramp stands at its present share until then.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::entry::Command as C;
use featureops_proto::timestamp;
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Environment, Flag, Principal, Ramp, Rule};

use super::changes::part;
use super::widening::safe_variant;
use crate::State;
use crate::apply::{Context, described, flag_changed, flag_name};
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::flags::{Change, above};
use crate::guards::shares;
use crate::replay::levels;
use crate::state::{Key, key};

/// The system task in whose name ramps are moved.
const AUTHOR: &str = "freeze";

fn seconds(time: Option<prost_types::Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

fn ramp_of(rule: &Rule) -> Option<&Ramp> {
    match rule.serve.as_ref()? {
        Serve::Ramp(ramp) => Some(ramp),
        Serve::Variant(_) | Serve::Split(_) => None,
    }
}

/// A ramp that goes on at `start` from this share, and then takes `duration` seconds.
fn moved(ramp: &Ramp, start_basis_points: u32, start: i64, duration: i64) -> Ramp {
    let [start_time, end_time] = [start, start.saturating_add(duration)]
        .map(|second| Some(timestamp(second.saturating_mul(1_000))));

    Ramp {
        start_time,
        end_time,
        start_basis_points,
        ..ramp.clone()
    }
}

/// A rule's ramp after the freeze, if it would raise exposure before `until`. Both times are in seconds.
fn postponed(flag: &Flag, rule: &Rule, now: i64, until: i64) -> Option<Ramp> {
    let ramp = ramp_of(rule).filter(|ramp| seconds(ramp.start_time) < until)?;
    let duration = seconds(ramp.end_time) - seconds(ramp.start_time).max(now);
    if duration <= 0 {
        return None;
    }

    let safe = safe_variant(flag).map_or("", String::as_str);
    let weights = shares::weights(flag, rule, safe, now.saturating_mul(1_000));
    let [ramped, otherwise] = weights.as_slice() else {
        return None;
    };

    let share = ramped.weight_basis_points;
    let gaining = match ramp.end_basis_points.unwrap_or(BUCKETS).cmp(&share) {
        std::cmp::Ordering::Greater => ramped,
        std::cmp::Ordering::Less => otherwise,
        std::cmp::Ordering::Equal => return None,
    };

    (gaining.variant != safe).then(|| moved(ramp, share, until, duration))
}

impl State {
    /// Whether a freeze keeps this caller from giving the command without a person's approval.
    pub(crate) fn waits_in_freeze(&self, who: &Principal, command: &C) -> bool {
        if who.kind() != Kind::Agent || self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return false;
        }
        let resource = described(command).1;
        let id = key(part(&resource, 1), part(&resource, 3));

        self.frozen_until(&id.0).is_some()
            && self.can_raise_exposure(command, &id.0, &id.1)
            && !self.raises_nothing_now(command, &id)
    }

    /// Whether the command may raise exposure that a freeze or a guardrail's pause holds, whoever gives it.
    #[must_use]
    pub fn raises_held_exposure(&self, command: &C) -> bool {
        let resource = described(command).1;
        let id = key(part(&resource, 1), part(&resource, 3));
        let is_paused = |flag: &String| self.is_paused_by_guardrail(&key(&id.0, flag));
        let reaches_paused =
            |flag: &String| is_paused(flag) || self.resting_on(&id.0, flag).iter().any(is_paused);
        let is_held = self.frozen_until(&id.0).is_some()
            || self.concerns(command).flags.iter().any(reaches_paused);

        // A resume sets aside what the rollout's guardrails have seen.
        let resumes =
            matches!(command, C::ChangeRollout(change) if change.action() == RolloutAction::Resume);
        let raises = || {
            self.can_raise_exposure(command, &id.0, &id.1) && !self.raises_nothing_now(command, &id)
        };

        self.feature_level() >= levels::APPROVAL_BY_EFFECT && is_held && (resumes || raises())
    }

    /// Whether a command of a kind that can raise exposure is known not to do so during a freeze.
    fn raises_nothing_now(&self, command: &C, id: &Key) -> bool {
        let is_no_wider =
            |flag: &Flag| !self.widens_flag_or_dependents(&key(&id.0, part(&flag.name, 3)), flag);
        let serves_alike =
            |settings: &Environment| self.flags_changed_by_settings(&id.0, settings).is_empty();

        match command {
            C::SetFlag(set) => set.flag.iter().all(is_no_wider),
            C::ImportFlags(import) => {
                import.segments.is_empty()
                    && import.imported_segments.is_empty()
                    && import.environment.iter().all(serves_alike)
                    && import.flags.iter().all(is_no_wider)
            }
            C::SetEnvironment(set) => set.environment.iter().all(serves_alike),
            C::SetSegment(_) | C::UpdateSegmentUnits(_) | C::DeleteSegment(_) => {
                self.flags_asking(&id.0, &id.1).is_empty()
            }
            // A schedule waits for the freeze to end, and an archived flag serves no variant.
            C::CreateSchedule(_) | C::ArchiveFlag(_) => true,
            _ => false,
        }
    }

    /// Makes the timed ramps of every frozen environment stand still until its freeze ends.
    pub(crate) fn freeze_ramps(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return;
        }
        let frozen: Vec<(String, i64)> = self
            .oversight
            .keys()
            .filter_map(|environment| Some((environment.clone(), self.frozen_until(environment)?)))
            .collect();

        for (environment, until_ms) in frozen {
            let until = until_ms.saturating_add(999) / 1_000;
            let ramps = self.moved_ramps(&environment, |_, flag, rule| {
                postponed(flag, rule, ctx.now_ms / 1_000, until)
            });
            self.write_ramps(ctx, ramps, "its ramp waits for the freeze to end", effects);
        }
    }

    /// Lets the ramps that a freeze has postponed go on earlier, after that freeze was shortened or removed.
    pub(crate) fn thaw_ramps(
        &mut self,
        ctx: &Context,
        environment: &str,
        effects: &mut Vec<Effect>,
    ) {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return;
        }
        let free_ms = self.frozen_until(environment).unwrap_or(ctx.now_ms);
        let free = free_ms.saturating_add(999) / 1_000;

        let ramps = self.moved_ramps(environment, |id, _, rule| {
            let ramp = ramp_of(rule).filter(|ramp| seconds(ramp.start_time) > free)?;
            let start = self.start_before_freezes(id, rule)?.max(free);
            let duration = seconds(ramp.end_time) - seconds(ramp.start_time);
            Some(moved(ramp, ramp.start_basis_points, start, duration))
        });
        self.write_ramps(
            ctx,
            ramps,
            "its ramp goes on earlier, because the freeze does not last as planned",
            effects,
        );
    }

    /// When a rule's ramp was to start, in seconds. `None` unless a freeze was the last to move it.
    fn start_before_freezes(&self, flag: &Key, rule: &Rule) -> Option<i64> {
        let history = self.history(flag);
        let mut later = ramp_of(rule)?.clone();
        let mut is_later_by_freeze = false;
        let mut start = None;

        for version in history.newest_first() {
            let Some(definition) = &version.definition else {
                continue;
            };
            let earlier = definition.rules.iter().find(|old| old.id == rule.id);
            let Some(earlier) = earlier.and_then(ramp_of) else {
                break;
            };
            if *earlier != later {
                if !is_later_by_freeze {
                    break;
                }
                start = Some(seconds(earlier.start_time));
                later.clone_from(earlier);
            }

            is_later_by_freeze = version
                .principal
                .as_ref()
                .is_some_and(|author| author.kind() == Kind::System && author.id == AUTHOR);
        }

        start
    }

    /// The new definitions of the flags that have a rule for which `move_ramp` returns another ramp.
    fn moved_ramps(
        &self,
        environment: &str,
        move_ramp: impl Fn(&Key, &Flag, &Rule) -> Option<Ramp>,
    ) -> Vec<(Key, Flag)> {
        let mut changed = Vec::new();
        for record in above(&self.flags, environment, "").filter(|record| !record.archived) {
            let has_ramp = |flag: &&Flag| flag.rules.iter().any(|rule| ramp_of(rule).is_some());
            let Some(before) = record.definition.as_ref().filter(has_ramp) else {
                continue;
            };

            let id = key(environment, &record.flag);
            let mut after = None;
            for (at, rule) in before.rules.iter().enumerate() {
                let ramp = move_ramp(&id, before, rule).filter(|ramp| Some(ramp) != ramp_of(rule));
                if let Some(ramp) = ramp
                    && let Some(written) = after
                        .get_or_insert_with(|| before.clone())
                        .rules
                        .get_mut(at)
                {
                    written.serve = Some(Serve::Ramp(ramp));
                }
            }

            changed.extend(after.map(|definition| (id, definition)));
        }

        changed
    }

    fn write_ramps(
        &mut self,
        ctx: &Context,
        definitions: Vec<(Key, Flag)>,
        detail: &str,
        effects: &mut Vec<Effect>,
    ) {
        let principal = Principal {
            kind: Kind::System.into(),
            id: AUTHOR.to_owned(),
            verified: true,
        };
        let ctx = Context {
            principal,
            ..ctx.clone()
        };

        for (flag, definition) in definitions {
            self.define(&flag, Some(definition));
            self.change_flag(&ctx, &flag, Change::Set, "");
            effects.push(flag_changed(&flag));
            self.record(
                &ctx,
                AuditAction::FlagSet,
                flag_name(&flag),
                detail.to_owned(),
                String::new(),
                effects,
            );
        }
    }
}
