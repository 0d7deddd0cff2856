//! Takes back what an edit gave or took from its audience, on a flag that others may have changed since.
//!
//! Rules are found by their conditions. An id only tells that someone has narrowed the edit's own rule.

use featureops_evaluation::lint::{self, Shares, covers};
use featureops_proto::internal::flag::{clear_maps, copy, differing, off_variant, on_variant};
use featureops_proto::internal::targeting::{
    KEPT_RULE_PREFIX, highest_rule_number, new_rule_id, serve_rest, variant_of_rest,
};
use featureops_proto::v1::edit_flag_request::{Edit, Share};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule};

use super::exclusion::{excludes, without};
use super::share::{ALL, is_partial, parts, same_conditions, serves};
use crate::plan::merge::scheduled::edited_rules;

/// Bounds the rules that keep an end from raising a share.
const MAX_CAPS: usize = 64;

/// The flag as if its rules and its default served everyone.
pub fn by_rules(flag: &Flag) -> Flag {
    Flag {
        disabled: false,
        trip: None,
        allocation: None,
        ..flag.clone()
    }
}

pub fn basis_points(shares: &Shares, variant: &str) -> u32 {
    (shares.get(variant).unwrap_or(&0.0) * f64::from(ALL)).round() as u32
}

pub fn audience(edit: &Edit) -> &[Condition] {
    match edit {
        Edit::TurnOn(share) => &share.conditions,
        Edit::TurnOff(audience) | Edit::LiftExclusion(audience) => &audience.conditions,
        _ => &[],
    }
}

pub fn is_switch(edit: &Edit) -> bool {
    audience(edit).is_empty() && !matches!(edit, Edit::TurnOn(_))
}

fn rule_for<'a>(rules: &'a [Rule], conditions: &[Condition]) -> Option<&'a Rule> {
    rules
        .iter()
        .find(|rule| same_conditions(&rule.conditions, conditions))
}

fn first_match(flag: &Flag, conditions: &[Condition]) -> Option<usize> {
    flag.rules
        .iter()
        .position(|rule| covers(&rule.conditions, conditions))
}

fn serve_alike(one: &Flag, other: &Flag) -> bool {
    lint::partition(one, other)
        .iter()
        .all(|part| part.before == part.after)
}

/// A flag that is off as one that is on, but has only its exclusions and serves nobody.
pub fn without_dormant_rules(flag: &Flag) -> Flag {
    let mut served = by_rules(flag);
    if flag.disabled {
        served.rules.retain(|rule| excludes(flag, rule));
        served.default_variant = off_variant(flag).cloned();
    }
    served
}

/// Puts a rule of `earlier` back: behind the rules that were ahead of it, newer exclusions, and newer rules without a split.
fn insert(flag: &mut Flag, mut rule: Rule, earlier: &Flag) {
    let place = |rule: &Rule| {
        earlier
            .rules
            .iter()
            .position(|old| same_conditions(&old.conditions, &rule.conditions))
    };

    let is_exclusion = excludes(flag, &rule);
    let comes_first = |other: &Rule| {
        let old = rule_for(&earlier.rules, &other.conditions);
        let has_same_role = old.is_some_and(|old| excludes(flag, old) == excludes(flag, other));
        match place(other).zip(place(&rule)) {
            _ if rule.conditions.is_empty() || other.conditions.is_empty() => {
                rule.conditions.is_empty()
            }
            Some((others_place, old_place)) if has_same_role => others_place < old_place,
            _ if is_exclusion => false,
            _ => {
                excludes(flag, other)
                    || !(is_partial(other) || covers(&other.conditions, &rule.conditions))
            }
        }
    };

    let at = flag
        .rules
        .iter()
        .rposition(comes_first)
        .map_or(0, |at| at + 1);

    if flag.rules.iter().any(|other| other.id == rule.id) {
        rule.id = new_rule_id(&flag.rules, highest_rule_number(&flag.rules));
    }
    flag.rules.insert(at, rule);
}

/// Gives the users whom no rule names what they get in `earlier`.
fn restore_rest(flag: &mut Flag, earlier: &Flag) {
    let highest_used = highest_rule_number(&flag.rules);
    flag.rules
        .truncate(first_match(flag, &[]).unwrap_or(usize::MAX));
    if let Some(rule) = rule_for(&earlier.rules, &[]) {
        insert(flag, rule.clone(), earlier);
    }
    match &earlier.default_variant {
        Some(variant) => serve_rest(flag, variant, highest_used),
        None => flag.default_variant = None,
    }
}

/// Lowers each share of the variant that is higher than it is `now`.
fn cap(flag: &mut Flag, now: &Flag, variant: &str) -> Result<(), String> {
    for number in 1..=MAX_CAPS {
        let mut raised = lint::partition(now, flag);
        raised.retain(|part| {
            basis_points(&part.after, variant) > basis_points(&part.before, variant)
        });

        // The widest audience comes first, because capping it may be enough for those within it.
        let Some(part) = raised.last() else {
            return Ok(());
        };
        let present = first_match(now, &part.conditions).and_then(|at| now.rules.get(at));
        let default = now
            .default_variant
            .as_ref()
            .or(off_variant(now))
            .cloned()
            .map(Serve::Variant);

        let Rule {
            conditions, serve, ..
        } = present.cloned().unwrap_or(Rule {
            serve: default,
            ..Rule::default()
        });

        let at = first_match(flag, &part.conditions).unwrap_or(flag.rules.len());
        let raising = flag.rules.get(at).cloned().unwrap_or_default();
        if part.conditions.is_empty() {
            restore_rest(flag, now);
        } else if covers(&conditions, &raising.conditions) {
            let capped = Rule { serve, ..raising };
            let replacement = (!excludes(flag, &capped)).then_some(capped);
            flag.rules
                .splice(at..flag.rules.len().min(at + 1), replacement);
        } else {
            let further = raising
                .conditions
                .chunks(1)
                .filter(|condition| !covers(condition, &conditions));

            let conditions = conditions
                .iter()
                .chain(further.flatten())
                .cloned()
                .collect();

            let id = format!("{KEPT_RULE_PREFIX}{}-{number}", now.flag_version);
            flag.rules.insert(
                at,
                Rule {
                    id,
                    conditions,
                    serve,
                    name: String::new(),
                },
            );
        }
    }

    Err("it would raise the share of too many audiences; edit the flag's rules yourself".to_owned())
}

/// One edit, with the flag just before and after it.
pub struct Applied<'a> {
    pub edit: &'a Edit,
    pub before: Flag,
    pub after: Flag,
}

impl Applied<'_> {
    fn variant<'s>(&'s self, share: &'s Share) -> &'s str {
        on_variant(&self.before)
            .filter(|_| share.variant.is_empty())
            .unwrap_or(&share.variant)
    }

    /// Whether the edit lowered its audience's share, so that its end raises it.
    pub fn has_lowered(&self) -> bool {
        let Edit::TurnOn(share) = self.edit else {
            return matches!(self.edit, Edit::TurnOff(_));
        };
        let before = without_dormant_rules(&self.before);
        let variant = self.variant(share);
        let had_more = |part: &Vec<Condition>| {
            basis_points(&lint::shares(&before, part), variant) > share.basis_points.unwrap_or(ALL)
        };
        off_variant(&before).is_some_and(|off| off == variant)
            || parts(&before.rules, &share.conditions).iter().all(had_more)
    }

    /// Undoes the edit's differences, for an edit that is not about one audience's share.
    fn revert(&self, now: &Flag) -> Result<Flag, String> {
        let mut reverted = now.clone();
        for path in differing(&self.before, &self.after) {
            if path == "rules" {
                let mut written = self.after.rules.clone();
                clear_maps(&mut written);
                reverted.rules = edited_rules(&written, &self.before.rules, now)?;
            } else if path != "safe_variant" {
                copy(&mut reverted, &self.before, &path);
            }
        }
        Ok(reverted)
    }

    /// The edit as it was applied, if it is a stored switch-off that removed the flag's rules.
    fn as_off_by_rules(&self, now: &Flag) -> Option<Self> {
        let is_still_off = !now.disabled
            && now.forced.is_empty()
            && now.rules.iter().all(|rule| excludes(now, rule))
            && now.default_variant.as_ref() == off_variant(now);
        let was_switched_off = self.after.disabled_serves_off && !self.before.disabled;
        (was_switched_off && is_still_off).then(|| Self {
            edit: self.edit,
            before: self.before.clone(),
            after: super::edit::off_by_rules(self.after.clone()),
        })
    }

    /// Whether a rule is for the edit's audience, or for some of the values that it lists.
    fn is_of_audience(&self, rule: &Rule) -> bool {
        let audience = audience(self.edit);
        let is_narrowed =
            || rule_for(&self.after.rules, audience).is_some_and(|written| written.id == rule.id);
        same_conditions(audience, &rule.conditions)
            || (covers(audience, &rule.conditions)
                && (rule.conditions.len() == audience.len() || is_narrowed()))
    }

    /// Whether someone has added a rule for a part of the audience since the edit. If a rule of the edit has been narrowed,
    /// the oldest rule within it is what is left of it.
    fn is_added_since(&self, rule: &Rule, now: &Flag) -> bool {
        let is_new = |other: &Rule| {
            self.is_of_audience(other)
                && !same_conditions(audience(self.edit), &other.conditions)
                && rule_for(&self.after.rules, &other.conditions).is_none()
        };
        let is_left_of = |written: &Rule| {
            let oldest = now
                .rules
                .iter()
                .filter(|other| is_new(other) && other.serve == rule.serve)
                .filter(|other| covers(&written.conditions, &other.conditions))
                .min_by_key(|other| {
                    let number = highest_rule_number(std::slice::from_ref(*other));
                    (other.id != written.id, number)
                });
            self.is_of_audience(written)
                && rule_for(&now.rules, &written.conditions).is_none()
                && oldest.is_some_and(|oldest| oldest.id == rule.id)
        };
        is_new(rule) && !self.after.rules.iter().any(is_left_of)
    }

    /// Gives the audience its rules of `earlier`, in place of those that `is_taken_back` accepts.
    fn restore_audience(
        &self,
        flag: &mut Flag,
        earlier: &Flag,
        is_taken_back: impl Fn(&Rule) -> bool,
    ) {
        let taken: Vec<Rule> = flag
            .rules
            .extract_if(.., |rule| self.is_of_audience(rule) && is_taken_back(rule))
            .collect();

        let taken_whole = rule_for(&taken, audience(self.edit)).is_some();
        let is_widened = |rule: &&mut Rule| {
            !taken_whole
                && is_taken_back(rule)
                && rule_for(&earlier.rules, &rule.conditions).is_none()
        };

        let mut has_narrowed = false;
        for rule in flag.rules.iter_mut().filter(is_widened) {
            if let Some(others) =
                without(&rule.conditions, audience(self.edit)).filter(|left| !left.is_empty())
            {
                rule.conditions = others;
                has_narrowed = true;
            }
        }

        for old in earlier
            .rules
            .iter()
            .filter(|rule| self.is_of_audience(rule))
        {
            let was_lifted = excludes(earlier, old) && matches!(self.edit, Edit::TurnOn(_));
            let is_replaced = has_narrowed
                || taken
                    .iter()
                    .any(|rule| covers(&old.conditions, &rule.conditions));

            if (was_lifted || is_replaced) && rule_for(&flag.rules, &old.conditions).is_none() {
                insert(flag, old.clone(), earlier);
            }
        }
    }

    /// Brings back the rules that a release to everyone has replaced.
    fn restore_absorbed(&self, flag: &mut Flag, earlier: &Flag, absorbed: &[Rule], variant: &str) {
        let by_start = earlier
            .rules
            .iter()
            .filter(|rule| !rule.conditions.is_empty() && !self.after.rules.contains(rule));
        for old in absorbed.iter().chain(by_start) {
            flag.rules.retain(|rule| {
                !(rule.id == old.id && rule.conditions == old.conditions && serves(rule, variant))
            });
            if rule_for(&flag.rules, &old.conditions).is_none() {
                insert(flag, old.clone(), earlier);
            }
        }
    }

    /// Whether the users whom no rule names have as much of the edit's variant in both flags.
    fn has_same_share(&self, one: &Flag, other: &Flag) -> bool {
        let [one, other] = [one, other].map(|flag| lint::shares(flag, &[]));
        let Edit::TurnOn(share) = self.edit else {
            return one == other;
        };
        let variant = self.variant(share);
        basis_points(&one, variant) == basis_points(&other, variant)
    }

    /// Raises a share that the edit lowered, unless someone has changed it since.
    fn give_back(&self, flag: &mut Flag, earlier: &Flag, is_spared: impl Fn(&Rule) -> bool) {
        let left = by_rules(&self.after);
        let now = flag.clone();
        if !audience(self.edit).is_empty() {
            let is_as_left = |rule: &Rule| {
                let alone = Flag {
                    rules: vec![rule.clone()],
                    ..now.clone()
                };

                let written = left
                    .rules
                    .iter()
                    .filter(|written| self.is_of_audience(written));

                written
                    .map(|written| lint::shares(&left, &written.conditions))
                    .any(|shares| shares == lint::shares(&alone, &rule.conditions))
            };

            self.restore_audience(flag, earlier, |rule| {
                is_as_left(rule) && !is_spared(rule) && !self.is_added_since(rule, &now)
            });
        } else if self.has_same_share(&now, &left) {
            restore_rest(flag, earlier);
        }
    }

    /// `later` are the edits of the timed changes that began after this one, and have not ended.
    pub fn take_back(
        &self,
        now: &Flag,
        later: &[&Edit],
        absorbed: &[Rule],
    ) -> Result<Flag, String> {
        let is_renewed = |other: &&Edit| {
            is_switch(other) == is_switch(self.edit)
                && same_conditions(audience(other), audience(self.edit))
        };

        if later.iter().any(is_renewed) {
            return Ok(now.clone());
        }
        if let Some(switch_off) = self.as_off_by_rules(now) {
            return switch_off.revert(now);
        }
        let (mut earlier, variant) = match self.edit {
            _ if !(self.before.targeting.is_empty() && now.targeting.is_empty()) => {
                return self.revert(now);
            }
            Edit::TurnOn(share) if share.split.is_empty() && !share.only => {
                (without_dormant_rules(&self.before), self.variant(share))
            }
            Edit::TurnOff(_) if !is_switch(self.edit) => (by_rules(&self.before), ""),
            _ => return self.revert(now),
        };

        let present = by_rules(now);
        let is_full_release = |edit: &&Edit| matches!(edit, Edit::TurnOn(share) if share.conditions.is_empty() && share.basis_points.unwrap_or(ALL) == ALL);
        let is_released = later.iter().any(is_full_release)
            && variant_of_rest(now).is_some_and(|rest| Some(rest) != off_variant(now));
        earlier.rules.retain(|rule| {
            !rule.id.starts_with(KEPT_RULE_PREFIX) && (!is_released || excludes(now, rule))
        });
        let is_spared = |rule: &Rule| {
            let is_named = |edit: &&Edit| {
                audience(edit).len() == rule.conditions.len()
                    && covers(audience(edit), &rule.conditions)
            };

            later.iter().any(is_named) || rule.id.starts_with(KEPT_RULE_PREFIX)
        };

        let mut flag = present.clone();
        if self.has_lowered() {
            self.give_back(&mut flag, &earlier, is_spared);
            return Ok(Flag {
                rules: flag.rules,
                default_variant: flag.default_variant,
                ..now.clone()
            });
        }

        flag.rules
            .retain(|rule| !rule.id.starts_with(KEPT_RULE_PREFIX));
        if audience(self.edit).is_empty() {
            if lint::shares(&present, &[]).contains_key(variant) {
                restore_rest(&mut flag, &earlier);
            }
            self.restore_absorbed(&mut flag, &earlier, absorbed, variant);
        } else {
            self.restore_audience(&mut flag, &earlier, |rule| {
                (is_partial(rule) || serves(rule, variant)) && !is_spared(rule)
            });
        }

        cap(&mut flag, &present, variant)?;
        let has_same_rules = flag.rules.len() == earlier.rules.len()
            && flag
                .rules
                .iter()
                .all(|rule| rule_for(&earlier.rules, &rule.conditions).is_some());

        if self.before.disabled
            && later.is_empty()
            && has_same_rules
            && serve_alike(&flag, &earlier)
        {
            let Flag {
                rules,
                disabled,
                disabled_serves_safe,
                disabled_serves_off,
                ..
            } = self.before.clone();

            let mut off_again = Flag {
                rules,
                disabled,
                disabled_serves_safe,
                disabled_serves_off,
                default_variant: flag.default_variant,
                ..now.clone()
            };

            restore_rest(&mut off_again, &self.before);
            return Ok(off_again);
        }

        Ok(Flag {
            rules: flag.rules,
            default_variant: flag.default_variant,
            ..now.clone()
        })
    }
}
