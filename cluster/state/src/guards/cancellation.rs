//! Works out the flag after its rollout is cancelled: the rollout's rule goes, and the rules that it set aside come back.
//!
//! Edits that others have made meanwhile stay. A cancellation needs no approval, so it never gives the audience more than it had.

use featureops_proto::internal::flag::{copy, fixed_variant, keep_clocks};
use featureops_proto::internal::targeting::{
    KEPT_RULE_PREFIX, highest_rule_number, new_rule_id, with_winners_as_rules,
};
use featureops_proto::log::Refusal;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Rollout, Rule};

use super::rollouts::{active, at_share, taken_back};
use super::shares;
use crate::State;
use crate::flags::MAX_RULES;
use crate::flags::audiences::{covers, same_audience};
use crate::replay::levels;
use crate::state::{Key, key};

/// The fields besides the rules that a start can change, and that the rollout therefore stores.
const SWITCH_FIELDS: [&str; 2] = ["disabled", "disabled_serves_safe"];
const TARGETING_FIELDS: [&str; 2] = ["rules", "default_variant"];

/// What a rollout stores of its flag at the start.
pub(crate) fn stored_for_cancelling(flag: &Flag) -> Flag {
    let mut before = Flag::default();
    for path in SWITCH_FIELDS.into_iter().chain(TARGETING_FIELDS) {
        copy(&mut before, flag, path);
    }
    before
}

struct Cancellation<'a> {
    rollout: &'a Rollout,
    before: &'a Flag,
    /// The flag without the rollout's rule.
    others: Flag,
    /// Where that rule was.
    place: usize,
    now_ms: i64,
}

impl Cancellation<'_> {
    fn serves_control(&self, rule: &Rule) -> bool {
        matches!(&rule.serve, Some(Serve::Variant(variant)) if *variant == self.rollout.control)
    }

    fn is_of_audience(&self, rule: &Rule) -> bool {
        same_audience(&rule.conditions, &self.rollout.conditions)
    }

    /// Whether the start removed this rule of `before`. Any other rule that is missing was removed by a person.
    fn was_set_aside(&self, rule: &Rule) -> bool {
        let has_successor = self
            .others
            .rules
            .iter()
            .any(|present| same_audience(&present.conditions, &rule.conditions));
        let was_dormant =
            self.before.disabled && (rule.conditions.is_empty() || !self.serves_control(rule));
        let was_left_over = rule.id.starts_with(KEPT_RULE_PREFIX)
            && covers(&self.rollout.conditions, &rule.conditions);
        !has_successor && (self.is_of_audience(rule) || was_dormant || was_left_over)
    }

    /// Whether the flag was off, and turning it off again takes nothing from anyone but the rollout's users.
    fn can_turn_off(&self) -> bool {
        let mut off = self.others.clone();
        for path in SWITCH_FIELDS {
            copy(&mut off, self.before, path);
        }
        let control = &self.rollout.control;
        let mut present = self.others.clone();
        keep_clocks(&mut present, self.before);
        let has_new_release = present
            .rules
            .iter()
            .any(|rule| !self.serves_control(rule) && !self.before.rules.contains(rule));
        self.before.disabled
            && !has_new_release
            && self.others.default_variant() == control
            && fixed_variant(&off).is_none_or(|variant| variant == control)
    }

    /// A ramp grows while it is set aside. It must not overtake the rollout, or raise a variant that a guardrail doubts.
    fn can_resume_ramp(&self, ramp: &Rule) -> bool {
        let weights = shares::weights(self.before, ramp, &self.rollout.control, self.now_ms);
        let course = self.rollout.course.as_ref();
        let is_doubted =
            self.rollout.undone.is_some() || course.is_some_and(|course| course.breaches > 0);

        !is_doubted && shares::share(&weights, &self.rollout.variant) <= self.rollout.basis_points
    }

    /// Whether the audience gets no more than it had at the start, once the rollout's rule is gone.
    fn can_remove_rule(&self) -> bool {
        let own_rule = self
            .before
            .rules
            .iter()
            .find(|rule| self.is_of_audience(rule));
        if own_rule.is_some_and(|rule| self.serves_control(rule)) {
            return true;
        }

        if self.rollout.basis_points < self.rollout.start_basis_points {
            return false;
        }

        let is_ramp = |rule: &Rule| matches!(rule.serve, Some(Serve::Ramp(_)));
        if let Some(rule) = own_rule {
            return !is_ramp(rule) || self.can_resume_ramp(rule);
        }

        let mut behind = self.others.rules.iter().skip(self.place);
        let has_same_default = self.others.default_variant == self.before.default_variant
            || self.others.default_variant() == self.rollout.control;
        has_same_default
            && behind.all(|rule| {
                self.serves_control(rule) || self.before.rules.contains(rule) && !is_ramp(rule)
            })
    }

    /// Puts a rule back between the rules that were around it. `at` is its index in `before`.
    fn put_back(&self, rules: &mut Vec<Rule>, at: usize, rule: &Rule) {
        let was_at = |present: &Rule| self.before.rules.iter().position(|old| old == present);
        let first_follower = rules
            .iter()
            .position(|present| was_at(present).is_some_and(|old_at| old_at > at))
            .unwrap_or(rules.len());
        let after_predecessors = rules
            .iter()
            .rposition(|present| was_at(present).is_some_and(|old_at| old_at < at))
            .map_or(0, |last| last + 1);
        let place = if self.is_of_audience(rule) {
            self.place.max(after_predecessors).min(first_follower)
        } else {
            first_follower
        };

        let mut restored = rule.clone();
        if rules.iter().any(|present| present.id == rule.id) {
            restored.id = new_rule_id(rules, highest_rule_number(rules));
        }
        rules.insert(place, restored);
    }

    /// `can_return` says whether a rule's variants and segments still exist.
    fn restored(&self, can_return: impl Fn(&Rule) -> bool) -> Flag {
        let mut flag = self.others.clone();
        let hid_default = flag.prerequisites.is_empty()
            && self
                .before
                .rules
                .iter()
                .any(|rule| rule.conditions.is_empty());
        let is_start_default = flag.default_variant() == self.rollout.control
            && (self.before.disabled
                || self.rollout.conditions.is_empty()
                    && (self.before.default_variant.is_none() || hid_default));
        let default_exists = self
            .before
            .default_variant
            .iter()
            .all(|variant| flag.variants.contains_key(variant));
        if is_start_default && default_exists {
            copy(&mut flag, self.before, "default_variant");
        }

        for (at, rule) in self.before.rules.iter().enumerate().rev() {
            let ramps_to_default = matches!(&rule.serve, Some(Serve::Ramp(ramp))
                if ramp.otherwise.is_empty() && ramp.variant == flag.default_variant());
            if self.was_set_aside(rule)
                && can_return(rule)
                && !ramps_to_default
                && flag.rules.len() < MAX_RULES
            {
                self.put_back(&mut flag.rules, at, rule);
            }
        }
        flag
    }
}

impl State {
    /// Whether the variants and segments that a rule names still exist.
    fn can_evaluate_rule(&self, environment: &str, flag: &Flag, rule: &Rule) -> bool {
        let mut named: Vec<String> = shares::weights(flag, rule, "", 0)
            .into_iter()
            .map(|entry| entry.variant)
            .collect();
        if let Some(Serve::Variant(variant)) = &rule.serve {
            named.push(variant.clone());
        }
        let alone = Flag {
            rules: vec![rule.clone()],
            ..Flag::default()
        };

        named
            .iter()
            .all(|variant| variant.is_empty() || flag.variants.contains_key(variant))
            && self.check_segments_of_flag(environment, &alone).is_ok()
    }

    /// A flag's definition without the rules that its running rollout and experiment have written.
    #[must_use]
    pub fn definition_at_rest(&self, environment: &str, flag: &str) -> Option<Flag> {
        let record = self.flag_record(environment, flag)?;
        let mut definition = record.definition.clone()?;
        if let Some(rollout) = active(record) {
            match self.without_rollout(&key(environment, flag), &definition, rollout) {
                Ok(cancelled) => definition = cancelled,
                Err(_) => definition.rules.retain(|rule| rule.id != rollout.rule),
            }
        }

        let audience = self.audience_rule_id(record, record.experiment);
        definition
            .rules
            .retain(|rule| audience.as_ref() != Some(&rule.id));
        Some(definition)
    }

    /// The definition after a cancellation, with its final bucket maps.
    pub(crate) fn without_rollout(
        &self,
        key: &Key,
        flag: &Flag,
        rollout: &Rollout,
    ) -> Result<Flag, Refusal> {
        if self.feature_level() < levels::EXACT_UNDO {
            return taken_back(flag, rollout);
        }

        let stored = rollout.before.as_ref();
        let Some(shipped) = stored else {
            return self.back_to(key, flag, rollout, None);
        };
        let Some(rewritten) = self.rewritten_ship(key, flag, shipped) else {
            return self.back_to(key, flag, rollout, stored);
        };

        // The ship's rule and default come back only together, and only if nobody has built on their other form.
        let mut after = self.back_to(key, flag, rollout, Some(&rewritten))?;
        let mut present = after.clone();
        keep_clocks(&mut present, &rewritten);
        let is_unedited = present.rules == rewritten.rules
            && present.default_variant == rewritten.default_variant;
        let opens_prerequisites =
            !flag.prerequisites.is_empty() && shipped.default_variant != rewritten.default_variant;
        let can_return = |rule: &Rule| self.can_evaluate_rule(&key.0, flag, rule);
        if is_unedited && !opens_prerequisites && shipped.rules.iter().all(can_return) {
            for path in TARGETING_FIELDS {
                copy(&mut after, shipped, path);
            }
        }
        Ok(after)
    }

    /// What a rollout has stored of its flag, in the form from which its start went on after a ship to an audience.
    /// `None` if the flag has lost no rule of such a ship.
    fn rewritten_ship(&self, key: &Key, flag: &Flag, stored: &Flag) -> Option<Flag> {
        if self.is_below_current_level() {
            return None;
        }
        let has_rule =
            |definition: &Flag, id: &str| definition.rules.iter().any(|rule| rule.id == id);
        let mut audience_rules = self.flags.get(key)?.audience_rules.clone();
        audience_rules.retain(|id, _| has_rule(stored, id) && !has_rule(flag, id));
        if audience_rules.is_empty() {
            return None;
        }

        let mut shipped = Flag {
            audience_rules,
            ..flag.clone()
        };
        for path in SWITCH_FIELDS.into_iter().chain(TARGETING_FIELDS) {
            copy(&mut shipped, stored, path);
        }
        let mut rewritten = with_winners_as_rules(shipped);

        // The start has given the winner's rule a number that the flag had never used.
        for rule in &mut rewritten.rules {
            let mut present = flag.rules.iter();
            if !has_rule(stored, &rule.id)
                && let Some(written) = present.find(|other| other.conditions == rule.conditions)
            {
                rule.id.clone_from(&written.id);
            }
        }
        Some(rewritten)
    }

    /// The cancellation of a rollout that started from the targeting in `before`.
    fn back_to(
        &self,
        key: &Key,
        flag: &Flag,
        rollout: &Rollout,
        before: Option<&Flag>,
    ) -> Result<Flag, Refusal> {
        let place = flag.rules.iter().position(|rule| rule.id == rollout.rule);
        if let (Some(place), Some(before)) = (place, before) {
            let mut others = flag.clone();
            others.rules.remove(place);
            let cancellation = Cancellation {
                rollout,
                before,
                others,
                place,
                now_ms: self.log_time_ms(),
            };

            let can_return = |rule: &Rule| self.can_evaluate_rule(&key.0, flag, rule);
            if cancellation.can_turn_off() {
                let mut off = cancellation.restored(can_return);
                for path in SWITCH_FIELDS {
                    copy(&mut off, before, path);
                }
                return Ok(off);
            }

            let audience_can_return = before
                .rules
                .iter()
                .filter(|rule| cancellation.is_of_audience(rule))
                .all(can_return);
            if !before.disabled && audience_can_return && cancellation.can_remove_rule() {
                return Ok(cancellation.restored(can_return));
            }
        }

        let share = rollout.start_basis_points.min(rollout.basis_points);
        let mut lowered = at_share(flag, rollout, share)?;
        self.nest_shares(key, &mut lowered);
        Ok(lowered)
    }
}
