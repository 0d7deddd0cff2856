//! An experiment's audience, which is a last rule on its flag that keeps everyone else on the default variant.
//!
//! The flag's record lists those rules. Below the current level it has no such list, and a rule's id tells.

use std::collections::BTreeMap;

use featureops_proto::log::{FlagRecord, Refusal, SetFlag, StartExperiment};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, experiment};

use super::{Context, Outcome, wrong_state};
use crate::State;
use crate::access::changes::part;
use crate::effect::Effect;
use crate::flags::MAX_RULES;
use crate::replay::levels;
use crate::state::{Key, key};

/// Starts the id of such a rule.
const RULE_PREFIX: &str = "outside-";
/// How many audience rules a flag's record lists, unless the flag has more.
const MAX_LISTED: usize = 64;

/// The id of an experiment's rule.
pub(crate) fn rule_id(experiment: u32) -> String {
    format!("{RULE_PREFIX}{experiment}")
}

/// The rules whose id is that of an experiment's rule, with the experiment's number.
pub(super) fn numbered_rules(flag: &Flag) -> impl Iterator<Item = (String, u32)> {
    flag.rules.iter().filter_map(|rule| {
        let number = rule.id.strip_prefix(RULE_PREFIX)?.parse().ok()?;
        (number != 0 && rule.id == rule_id(number)).then(|| (rule.id.clone(), number))
    })
}

/// Bounds the list of audience rules. Those that the flag still has stay.
pub(super) fn forget_oldest_rules(listed: &mut BTreeMap<String, u32>, flag: Option<&Flag>) {
    let is_present =
        |id: &str| flag.is_some_and(|flag| flag.rules.iter().any(|rule| rule.id == id));
    let mut gone: Vec<(u32, String)> = listed
        .iter()
        .filter(|(id, _)| !is_present(id))
        .map(|(id, number)| (*number, id.clone()))
        .collect();
    gone.sort_unstable();

    let excess = listed.len().saturating_sub(MAX_LISTED);
    for (_, id) in gone.iter().take(excess) {
        listed.remove(id);
    }
}

/// Removes the last rule if `is_meant` accepts its id, and it only stands in for the default. Returns whether it did.
fn remove_stand_in(flag: &mut Flag, is_meant: impl Fn(&str) -> bool) -> bool {
    let default = flag.default_variant.clone().map(Serve::Variant);
    let is_unneeded =
        |last: &mut Rule| is_meant(&last.id) && (default.is_none() || last.serve == default);
    flag.rules.pop_if(is_unneeded).is_some()
}

/// Refuses a flag that could not be evaluated with the audience's rule.
fn check_has_room(flag: &Flag, audience: &str) -> Result<(), Refusal> {
    let message = if !flag.targeting.is_empty() {
        "needs a rule on the flag, which has JsonLogic targeting and so can have no rules; replace the targeting with rules, or leave the audience out"
    } else if flag.rules.len() > MAX_RULES {
        "needs a rule on the flag, which has as many rules as it may; remove one first"
    } else {
        return Ok(());
    };
    wrong_state("experiment.audience", audience, message)
}

impl State {
    /// The flag's present audience rules, as `Flag::audience_rules` has them.
    pub(crate) fn audience_rules(&self, record: &FlagRecord) -> BTreeMap<String, u32> {
        let definition = record.definition.iter();
        if self.is_below_current_level() {
            return definition.flat_map(numbered_rules).collect();
        }
        if record.audience_rules.is_empty() {
            return BTreeMap::new();
        }
        definition
            .flat_map(|flag| &flag.rules)
            .filter_map(|rule| Some((rule.id.clone(), *record.audience_rules.get(&rule.id)?)))
            .collect()
    }

    /// Whether a flag's new definition lacks one of its present audience rules.
    pub(crate) fn drops_audience_rule(&self, new: &Flag) -> bool {
        let id = key(part(&new.name, 1), part(&new.name, 3));
        let is_dropped = |listed: &String| new.rules.iter().all(|rule| rule.id != *listed);
        self.flags
            .get(&id)
            .is_some_and(|record| self.audience_rules(record).keys().any(is_dropped))
    }

    /// The id of the rule that was added for an experiment's audience, whether or not the flag still has that rule.
    pub(crate) fn audience_rule_id(&self, record: &FlagRecord, experiment: u32) -> Option<String> {
        if self.is_below_current_level() {
            return Some(rule_id(experiment));
        }
        let mut listed = record.audience_rules.iter();
        let (id, _) = listed.find(|(_, number)| **number == experiment)?;
        Some(id.clone())
    }

    /// The number of the experiment for whose audience the rule with this id was added.
    fn experiment_of_rule(&self, record: &FlagRecord, id: &str) -> Option<u32> {
        if self.is_below_current_level() {
            return id.strip_prefix(RULE_PREFIX)?.parse().ok();
        }
        record.audience_rules.get(id).copied()
    }

    fn list_audience_rule(&mut self, flag: &Key, experiment: u32) {
        if self.is_below_current_level() {
            return;
        }
        if let Some(record) = self.flag_mut(flag) {
            record
                .audience_rules
                .insert(rule_id(experiment), experiment);
            forget_oldest_rules(&mut record.audience_rules, record.definition.as_ref());
        }
    }

    /// Removes the rule of an experiment that ends without a new default. Left behind, it would exclude its users from later
    /// releases. Returns whether the flag had it.
    pub(super) fn remove_audience_rule(
        &mut self,
        number: u32,
        flag: &Key,
        shipped: Option<&str>,
    ) -> bool {
        if self.feature_level() < levels::EXACT_UNDO {
            return false;
        }
        let live = self.flags.get(flag).filter(|record| !record.archived);
        let Some(mut definition) = live.and_then(|record| record.definition.clone()) else {
            return false;
        };
        if shipped.is_some_and(|variant| variant != definition.default_variant()) {
            return false;
        }

        let id = live.and_then(|record| self.audience_rule_id(record, number));
        if !remove_stand_in(&mut definition, |last| id.as_deref() == Some(last)) {
            return false;
        }
        self.define(flag, Some(definition));
        true
    }

    /// Gives an earlier definition the rule of the flag's present experiment. Without it, a revert would enroll everyone.
    /// The rule of an experiment that has ended since stays gone, because nothing would remove it again.
    pub(crate) fn keep_audience_rule(&self, flag: &Key, earlier: &mut Flag) -> Result<(), Refusal> {
        if self.feature_level() < levels::EXACT_UNDO {
            return Ok(());
        }
        let Some(record) = self.flags.get(flag) else {
            return Ok(());
        };
        remove_stand_in(earlier, |last| {
            self.experiment_of_rule(record, last)
                .is_some_and(|number| number != record.experiment)
        });

        let Some(id) = self.audience_rule_id(record, record.experiment) else {
            return Ok(());
        };
        let mut present = record.definition.iter().flat_map(|held| &held.rules);
        let Some(mut rule) = present.find(|rule| rule.id == id).cloned() else {
            return Ok(());
        };
        if earlier.rules.iter().any(|kept| kept.id == id) {
            return Ok(());
        }

        if let Some(default) = &earlier.default_variant {
            rule.serve = Some(Serve::Variant(default.clone()));
        }
        earlier.rules.push(rule);
        check_has_room(earlier, &id)
    }

    /// The audience's rule stands in for the default, so users whom a holdout keeps from the default must not get it by that rule.
    fn keep_held_variants(&mut self, flag: &Key, number: u32) {
        if self.feature_level() < levels::EXACT_UNDO {
            return;
        }
        let Some(record) = self.flag_mut(flag) else {
            return;
        };
        let Some(definition) = &record.definition else {
            return;
        };
        for held in &mut record.held_variants {
            if held.applies_to(definition) {
                held.shipped_rules
                    .retain(|id| definition.rules.iter().any(|rule| rule.id == *id));
                held.shipped_rules.push(rule_id(number));
            }
        }
    }

    pub(super) fn start_for_audience(
        &mut self,
        ctx: &Context,
        c: &StartExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let environment = part(&c.name, 1);
        let draft = self.experiment(environment, part(&c.name, 3));
        let draft = draft.filter(|draft| {
            draft.state() == experiment::State::Draft && !draft.audience.is_empty()
        });
        let Some((mut flag, draft)) = draft.and_then(|draft| {
            Some((
                self.flag(environment, &draft.flag)
                    .filter(|flag| !flag.archived)?,
                draft,
            ))
        }) else {
            return self.start_experiment(ctx, c, effects);
        };

        let control = draft
            .arms
            .first()
            .map(|arm| arm.variant.clone())
            .unwrap_or_default();

        let serve = Some(Serve::Variant(
            flag.default_variant.clone().unwrap_or(control),
        ));

        // An earlier experiment's rule does nothing if that experiment shipped nothing.
        let is_below_current_level = self.is_below_current_level();
        let is_audience_rule = |id: &str| {
            if is_below_current_level {
                return id.starts_with(RULE_PREFIX);
            }
            flag.audience_rules.contains_key(id)
        };
        flag.rules
            .pop_if(|last| is_audience_rule(&last.id) && last.serve == serve);

        let id = rule_id(draft.number);
        if !is_below_current_level && flag.rules.iter().any(|rule| rule.id == id) {
            let message = format!(
                "needs a rule named {id} on the flag, which has one already; rename or remove that rule first"
            );
            return wrong_state("experiment.audience", &draft.audience, message);
        }

        let outside = Condition {
            attribute: String::new(),
            operator: Operator::NotInSegment.into(),
            values: vec![draft.audience.as_str().into()],
            options: None,
        };

        flag.rules.push(Rule {
            id,
            conditions: vec![outside],
            serve,
            name: String::new(),
        });

        if self.feature_level() >= levels::EVALUABLE_FLAGS {
            check_has_room(&flag, &draft.audience)?;
        }

        let set = SetFlag {
            flag: Some(flag),
            etag: String::new(),
        };

        let flag_key = key(environment, &draft.flag);
        self.atomically(effects, |state, effects| {
            state.set_flag(ctx, &set, effects)?;
            state.list_audience_rule(&flag_key, draft.number);
            let started = state.start_experiment(ctx, c, effects)?;
            state.keep_held_variants(&flag_key, draft.number);
            Ok(started)
        })
    }
}
