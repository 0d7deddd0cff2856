//! Finds the audience and the variant that a sentence means, and says them as edits of the catalogue.

use std::sync::Arc;

use featureops_core::targeting::share::{ALL, is_partial, same_conditions, serves, share};
use featureops_core::targeting::{edit, exclusion};
use featureops_evaluation::lint::{self, covers, opposite};
use featureops_language::request::Step;
use featureops_language::{self as language, Action, Intent, USER};
use featureops_proto::internal::flag::{off_variant, on_variant};
use featureops_proto::log::Draws;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::edit_flag_request::{Audience, Edit, Exception, Share};
use featureops_proto::v1::{Condition, Flag, Rule};
use featureops_text::format::share_text;
use featureops_text::rule::describe_clause;
use featureops_text::words;

use super::catalog::{Values, plain_text};
use super::declined::Declined;

pub fn edited(flag: &Flag, edit: &Edit) -> Result<Flag, Declined> {
    edit::apply(&flag.name, Some(flag), edit).map_err(|status| Declined::impossible(&status))
}

/// The flag after an edit that may give a share, which then reaches the users that it reached before.
pub fn edited_with_draws(flag: &Flag, edit: &Edit, draws: &Draws) -> Result<Flag, Declined> {
    edit::apply_drawn(flag, edit, draws, std::iter::empty())
        .map_err(|status| Declined::impossible(&status))
}

#[derive(Clone)]
pub struct Target {
    pub variant: String,
    /// Alternatives. Empty conditions are everyone.
    pub audiences: Vec<Vec<Condition>>,
    pub is_exclusive: bool,
    /// The audiences that "except" names, which must not have the variant.
    pub exceptions: Vec<Vec<Condition>>,
    /// What a share is chosen by. Empty: as before, or else the targeting key.
    pub attribute: String,
    pub turns_off: bool,
    pub everyone: bool,
    /// A share that returns finds its users by them.
    pub draws: Arc<Draws>,
}

/// The audience of a share that names none: that of the one percentage rule, or else everyone.
fn continued(key: &str, flag: &Flag, past: &[Flag]) -> Result<Vec<Condition>, String> {
    let partial: Vec<&Rule> = flag.rules.iter().filter(|rule| is_partial(rule)).collect();

    // A rule that went from a percentage to 100% may still be the rollout that the sentence means.
    let was_partial = |rule: &&Rule| {
        let earlier = past.iter().map(|old| {
            old.rules
                .iter()
                .find(|old_rule| same_conditions(&old_rule.conditions, &rule.conditions))
        });

        earlier
            .map_while(|old_rule| old_rule)
            .find(|old_rule| old_rule.serve != rule.serve)
            .is_some_and(is_partial)
    };

    let is_off = |rule: &Rule| off_variant(flag).is_some_and(|off| serves(rule, off));
    match partial.as_slice() {
        _ if partial.iter().any(|rule| rule.conditions.is_empty()) => Ok(Vec::new()),
        [] => match flag
            .rules
            .iter()
            .filter(|rule| !rule.conditions.is_empty() && !is_off(rule))
            .find(was_partial)
        {
            Some(rule) => Err(format!(
                "{key} was rolled out to users where {}. Name that audience, or add \"of all users\".",
                words::conditions(&rule.conditions)
            )),
            None => Ok(Vec::new()),
        },
        [rule] => Ok(rule.conditions.clone()),
        _ => Err(format!(
            "{key} has several percentage rules. Which audience do you mean?"
        )),
    }
}

impl Target {
    /// `past` has the flag's definitions, newest first.
    pub fn new(
        flag: &Flag,
        past: &[Flag],
        draws: Draws,
        step: &Step,
        intent: &Intent,
        values: &Values,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let key = &intent.flag;
        let turns_off = intent.action == Action::Disable;
        let variant = if turns_off {
            off_variant(flag)
        } else {
            intent.variant.as_ref().or(on_variant(flag))
        };

        let variant = variant.ok_or_else(|| {
            format!(
                "Which variant should {key} serve: {}?",
                flag.variants.keys().cloned().collect::<Vec<_>>().join(", ")
            )
        })?;

        let mut conditions: Vec<Condition> = intent
            .audience
            .iter()
            .map(|condition| values.condition(condition))
            .collect();

        for named in intent.audience.iter().filter(|condition| {
            condition.attribute == USER && condition.values.iter().any(|value| value.contains('@'))
        }) {
            let attribute = if values.means_email(named) {
                "the attribute email"
            } else {
                "the targeting key"
            };

            notes.push(format!(
                "Assumed that your application sends {} as {attribute}.",
                named.values.join(" and ")
            ));
        }

        let is_whole = intent.action != Action::Rollout
            && intent.percent.is_none_or(|percent| percent == 100.0);
        if flag.allocation.is_some() && !turns_off {
            return Err(format!(
                "An experiment allocates the traffic of {key}. Stop it first, or say \"kill {key}\" in an emergency."
            ));
        }

        if !(flag.targeting.is_empty() || (is_whole && conditions.is_empty())) {
            return Err(format!(
                "{key} uses JsonLogic targeting, which I cannot edit. Edit its targeting yourself, or turn it on or off for everyone."
            ));
        }

        if conditions.is_empty() && !intent.everyone && (intent.percent.is_some() || !is_whole) {
            conditions = continued(key, flag, past)?;
            notes.extend((!conditions.is_empty()).then(|| {
                "Kept the audience of the current rollout. Add \"of all users\" to reach everyone.".to_owned()
            }));
        }

        let is_exception = step.excepts
            && !intent.audience.is_empty()
            && intent
                .audience
                .iter()
                .all(|condition| condition.operator == language::Operator::NotIn);

        let has_share = !is_whole && !turns_off && !step.unit.is_empty();
        let attribute = if has_share {
            step.unit_attribute.clone()
        } else {
            String::new()
        };

        if has_share && attribute.is_empty() {
            return Err(format!(
                "Which attribute identifies {0}? I do not see one such as accountId, and a share of users would split {0}. \
                 Split by that attribute yourself, or say \"users\".",
                step.unit
            ));
        }

        notes.extend(has_share.then(|| {
            format!("The share is chosen by {attribute}, so users with the same one get the same variant.")
        }));

        // Turning an exception off would also take other variants from it.
        let can_turn_off = is_exception
            && !turns_off
            && on_variant(flag) == Some(variant)
            && flag.variants.len() == 2;

        let exceptions = conditions
            .iter()
            .filter(|_| can_turn_off)
            .filter_map(opposite)
            .map(|opposite_condition| vec![opposite_condition])
            .collect();

        Ok(Self {
            exceptions,
            attribute,
            variant: variant.clone(),
            audiences: if intent.any {
                conditions
                    .into_iter()
                    .map(|condition| vec![condition])
                    .collect()
            } else {
                vec![conditions]
            },
            is_exclusive: intent.only || (is_exception && !turns_off && !can_turn_off),
            turns_off,
            draws: Arc::new(draws),
            everyone: intent.everyone,
        })
    }

    pub fn is_for_all(&self) -> bool {
        self.audiences.iter().all(Vec::is_empty)
    }

    pub fn owns(&self, rule: &Rule) -> bool {
        self.audiences
            .iter()
            .any(|conditions| same_conditions(conditions, &rule.conditions))
    }

    /// By the flag's rules, also while it is off.
    fn share_of(&self, flag: &Flag, conditions: &[Condition], now: i64) -> u32 {
        match flag.rules.iter().find(|rule| {
            covers(&rule.conditions, conditions) || same_conditions(&rule.conditions, conditions)
        }) {
            Some(rule) => share(flag, rule, &self.variant, now),
            None => ALL * u32::from(flag.default_variant() == self.variant),
        }
    }

    pub fn current_share(&self, flag: &Flag, now: i64) -> u32 {
        let shares = self
            .audiences
            .iter()
            .map(|conditions| self.share_of(flag, conditions, now));
        shares.max().filter(|_| !flag.disabled).unwrap_or(0)
    }

    /// The share that the rules of a flag that is off give the whole audience, if they give it one.
    pub fn kept_share(&self, flag: &Flag, now: i64) -> Option<u32> {
        let parts = self.audiences.iter().flat_map(|conditions| {
            featureops_core::targeting::share::parts(&flag.rules, conditions)
        });
        let shares: std::collections::BTreeSet<_> =
            parts.map(|part| self.share_of(flag, &part, now)).collect();
        shares
            .first()
            .copied()
            .filter(|share| shares.len() == 1 && *share > 0)
    }

    /// The flag without the exclusions of these audiences. `past` has its definitions, newest first.
    pub fn lifted(&self, flag: &Flag, past: &[Flag]) -> Option<Flag> {
        self.audiences
            .iter()
            .try_fold(flag.clone(), |flag, conditions| {
                let mut next = exclusion::lift(&flag, conditions)?;
                exclusion::restore_rule(&mut next, past, conditions);
                Some(next)
            })
    }

    pub fn share(&self, conditions: &[Condition], basis_points: u32) -> Share {
        Share {
            conditions: conditions.to_vec(),
            variant: self.variant.clone(),
            basis_points: Some(basis_points),
            attribute: self.attribute.clone(),
            including_excluded: self.everyone || self.turns_off,
            ..Share::default()
        }
    }

    pub fn edits(&self, flag: &Flag, basis_points: u32) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (at, conditions) in self.audiences.iter().enumerate() {
            edits.push(match self.turns_off {
                true => Edit::TurnOff(Audience {
                    conditions: conditions.clone(),
                }),
                false => Edit::TurnOn(Share {
                    only: self.is_exclusive && at == 0,
                    ..self.share(conditions, basis_points)
                }),
            });

            // An override comes before every rule.
            if let [named] = conditions.as_slice()
                && named.attribute == USER
                && matches!(named.operator(), Operator::Equals | Operator::In)
            {
                let users = named.values.iter().map(plain_text);
                let overridden = users.filter(|unit| {
                    flag.forced
                        .get(unit)
                        .is_some_and(|forced_variant| *forced_variant != self.variant)
                });

                edits.extend(overridden.map(|unit| {
                    Edit::Exception(Exception {
                        unit,
                        variant: String::new(),
                    })
                }));
            }
        }

        edits
    }

    pub fn apply(&self, flag: &Flag, basis_points: u32) -> Result<Flag, Declined> {
        let served = self
            .edits(flag, basis_points)
            .iter()
            .try_fold(flag.clone(), |flag, edit| {
                edited_with_draws(&flag, edit, &self.draws)
            })?;
        self.exceptions.iter().try_fold(served, |flag, conditions| {
            let off = edited(
                &flag,
                &Edit::TurnOff(Audience {
                    conditions: conditions.clone(),
                }),
            )?;
            let takes_it = lint::partition(&flag, &off)
                .iter()
                .any(|part| part.before != part.after);
            Ok(if takes_it { off } else { flag })
        })
    }

    pub fn describe(&self, basis_points: u32) -> String {
        self.text(basis_points, words::conditions)
    }

    /// Tells targets apart. The ids of scheduled changes are derived from it.
    pub fn identity(&self) -> String {
        self.text(0, describe_clause)
    }

    fn text(&self, basis_points: u32, clause: fn(&[Condition]) -> String) -> String {
        let clauses: Vec<String> = self
            .audiences
            .iter()
            .filter(|conditions| !conditions.is_empty())
            .map(|conditions| clause(conditions))
            .collect();

        let share = if basis_points == ALL {
            "all".to_owned()
        } else {
            format!("{} of", share_text(basis_points))
        };

        let audience = if clauses.is_empty() {
            String::new()
        } else {
            format!(" where {}", clauses.join(" or "))
        };

        format!(
            "\"{}\" to {share} users{audience}{}",
            self.variant,
            if self.is_exclusive || !self.exceptions.is_empty() {
                ", and to nobody else"
            } else {
                ""
            }
        )
    }

    /// What else decides who gets the variant.
    pub fn caveats(&self, before: &Flag, flag: &Flag) -> Vec<String> {
        let serves_them = |rule: &Rule| {
            self.owns(rule)
                || self
                    .audiences
                    .iter()
                    .any(|audience| covers(&rule.conditions, audience))
        };

        let earlier = flag
            .rules
            .iter()
            .take_while(|rule| !serves_them(rule))
            .filter(|rule| before.rules.contains(rule));

        let earlier = earlier.take(if flag.disabled { 0 } else { 5 });
        let mut notes: Vec<String> = earlier
            .map(|rule| format!("This rule takes precedence: {}.", words::rule(rule)))
            .collect();

        if !self.turns_off
            && flag.default_variant() == self.variant
            && !self.is_for_all()
            && self.exceptions.is_empty()
        {
            notes.push(format!(
                "Other users also get \"{}\", the default. Say \"only\" to change that.",
                self.variant
            ));
        }

        if !flag.disabled && (!flag.forced.is_empty() || !flag.prerequisites.is_empty()) {
            notes.push("The flag's user overrides and prerequisites still apply.".to_owned());
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use featureops_language::{Parser, corpus};
    use featureops_proto::v1::ValueType;
    use featureops_text::rule::parse_rule;

    use super::*;

    #[test]
    fn rules_are_edited_in_place_and_exclusions_are_kept() {
        let parser = Parser::new(corpus::catalog().unwrap());
        let blocked = r#"country = "FR" -> off"#;
        let pro = r#"plan = "pro" -> split off=90%,on=10%"#;
        let rules = |texts: &[&str]| -> Vec<Rule> {
            texts
                .iter()
                .map(|text| parse_rule(text, "r").unwrap())
                .collect()
        };

        let flag = Flag {
            r#type: ValueType::Boolean.into(),
            variants: [
                ("on".to_owned(), true.into()),
                ("off".to_owned(), false.into()),
            ]
            .into(),
            default_variant: Some("off".to_owned()),
            rules: rules(&[blocked, pro]),
            ..Flag::default()
        };

        for (text, default, expected) in [
            (
                "set dark-mode to 50%",
                "off",
                vec![blocked, r#"plan = "pro" -> sticky off=50%,on=50%"#],
            ),
            (
                "enable dark-mode for 5% of all users",
                "off",
                vec![blocked, pro, "always -> sticky on=5%,off=95%"],
            ),
            (
                "enable dark-mode on iOS",
                "off",
                vec![blocked, r#"platform = "ios" -> on"#, pro],
            ),
            (
                "enable dark-mode only on iOS",
                "off",
                vec![blocked, r#"platform = "ios" -> on"#],
            ),
            (
                "disable dark-mode on iOS",
                "off",
                vec![r#"platform = "ios" -> off"#, blocked, pro],
            ),
            ("enable dark-mode", "on", vec![blocked]),
            ("enable dark-mode for everyone", "on", vec![]),
            ("disable dark-mode", "off", vec![blocked, pro]),
        ] {
            let step = Step::default();
            let intent = parser.parse(text).unwrap();
            let target = Target::new(
                &flag,
                &[],
                Draws::default(),
                &step,
                &intent,
                &Values::default(),
                &mut Vec::new(),
            )
            .unwrap();

            let mut after = target
                .apply(
                    &flag,
                    intent.percent.map_or(ALL, |percent| percent as u32 * 100),
                )
                .unwrap();

            after
                .rules
                .iter_mut()
                .for_each(|rule| rule.id = "r".to_owned());

            assert_eq!(
                (after.default_variant(), &after.rules),
                (default, &rules(&expected)),
                "{text}"
            );

            assert_eq!(after.disabled, text == "disable dark-mode");
        }
    }
}
