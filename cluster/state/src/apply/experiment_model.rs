//! Ships a contextual bandit: its decision tree becomes ordinary rules of the flag.
//!
//! The tree is already an ordered list of leaves in which the first match wins, and a missing attribute fails both a
//! leaf's test and the rule's condition. So each leaf becomes one rule, and every user falls into the same one as before.

use featureops_proto::PERSONALIZED_ARM;
use featureops_proto::log::Refusal;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Arm, Condition, ContextModel, ContextRule, ContextTest, Flag, Rule};
use prost_types::Value;
use prost_types::value::Kind;

use super::{Context, Outcome, flag_changed, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::policies::is_contextual;
use crate::flags::{Change, MAX_RULES};
use crate::replay::levels;
use crate::state::Key;

// The limits of `featureops_evaluation`, which the state machine does not depend on. A test compares the two.
const MAX_CONDITIONS: usize = 64;
const MAX_FLAG_BYTES: usize = 256 * 1024;
const MAX_NUMBER: f64 = ((1_u64 << 53) - 1) as f64;
/// What every value, condition and rule counts beside its text.
const ITEM_BYTES: usize = 16;

impl State {
    /// Whether `serve` names the experiment's model rather than a variant of its flag.
    pub(super) fn names_model(&self, number: u32, flag: &Key, serve: &str) -> bool {
        let experiment = self
            .experiments
            .get(&number)
            .and_then(|record| record.definition.as_ref());
        let flag = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.as_ref());
        self.feature_level() >= levels::SHIPPED_MODELS
            && serve == PERSONALIZED_ARM
            && experiment.is_some_and(is_contextual)
            && flag.is_some_and(|flag| !flag.variants.contains_key(serve))
    }

    /// Ends the experiment, then adds the rules as a version of their own, so that `flag revert` can undo it.
    pub(super) fn ship_model(
        &mut self,
        ctx: &Context,
        number: u32,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let model = self
            .served_policy_state(number)
            .and_then(|state| state.model);
        let Some(model) = model.filter(|model| !model.rules.is_empty()) else {
            return cannot_ship("no model has been fitted yet; wait for one, or ship a variant");
        };
        let experiment = self
            .experiments
            .get(&number)
            .and_then(|record| record.definition.as_ref());

        let arms = experiment
            .and_then(|definition| definition.arms.split_last())
            .map(|(_, arms)| arms)
            .unwrap_or_default();

        let current = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.clone())
            .unwrap_or_default();

        let own_rules = current.rules.len();
        let definition = with_rules(current, &model, arms)?;
        let source = if model.regressions.is_empty() {
            "decision tree"
        } else {
            "tree that approximates LinUCB"
        };

        let detail = format!("shipped the {source} as flag rules: {}", model.rules.len());

        let rules: Vec<String> = definition
            .rules
            .iter()
            .skip(own_rules)
            .map(|rule| rule.id.clone())
            .collect();

        self.hold_variants(number, flag, definition.default_variant(), &rules);
        self.end_experiment(ctx, number, flag, None, effects);
        if let Some(experiment) = self
            .experiment_mut(number)
            .and_then(|record| record.definition.as_mut())
        {
            PERSONALIZED_ARM.clone_into(&mut experiment.shipped_variant);
        }

        self.define(flag, Some(definition));
        self.change_flag(ctx, flag, Change::Set, "");
        effects.push(flag_changed(flag));
        Ok(Outcome {
            detail,
            ..self.experiment_done(number, effects)
        })
    }
}

fn cannot_ship<T>(message: impl Into<String>) -> Result<T, Refusal> {
    wrong_state("serve", PERSONALIZED_ARM, message.into())
}

/// The flag with one more rule per leaf, after its own.
fn with_rules(mut flag: Flag, model: &ContextModel, arms: &[Arm]) -> Result<Flag, Refusal> {
    if !flag.targeting.is_empty() {
        return cannot_ship(
            "the flag has JsonLogic targeting and cannot have rules too; remove the targeting first",
        );
    }

    let flag_rule_count = flag.rules.len();
    let added = model.rules.len();
    if flag_rule_count + added > MAX_RULES {
        return cannot_ship(format!(
            "the flag has {flag_rule_count} rules and the model {added}, but a flag can have {MAX_RULES}; remove some first"
        ));
    }

    let mut suffix = 0;
    for leaf in &model.rules {
        let id = loop {
            suffix += 1;
            let id = format!("{PERSONALIZED_ARM}-{suffix}");
            if flag.rules.iter().all(|rule| rule.id != id) {
                break id;
            }
        };

        let conditions: Option<Vec<Condition>> = leaf
            .tests
            .iter()
            .map(|test| condition(model, test))
            .collect();

        let conditions = conditions.filter(|conditions| conditions.len() <= MAX_CONDITIONS);
        let variant =
            best_variant(leaf, arms).filter(|variant| flag.variants.contains_key(*variant));
        let Some((conditions, variant)) = conditions.zip(variant) else {
            return cannot_ship(format!(
                "rule {id} would not compile: it needs at most {MAX_CONDITIONS} conditions, numbers below 2^53 and \
                 a variant of the flag; ship a variant instead"
            ));
        };

        flag.rules.push(Rule {
            id,
            conditions,
            serve: Some(Serve::Variant(variant.to_owned())),
            name: String::new(),
        });
    }

    if flag_bytes(&flag) > MAX_FLAG_BYTES {
        return cannot_ship(format!(
            "with the model's rules the flag would exceed {MAX_FLAG_BYTES} bytes; shorten its lists or values first"
        ));
    }

    Ok(flag)
}

/// The variant that is most likely the best. A tie goes to the earlier arm, and so to control.
fn best_variant<'a>(leaf: &ContextRule, arms: &'a [Arm]) -> Option<&'a str> {
    let weighted = arms.iter().zip(&leaf.weights_basis_points);
    let best = weighted.reduce(|best, next| if next.1 > best.1 { next } else { best });
    best.map(|(arm, _)| arm.variant.as_str())
}

/// `None` if a rule cannot express the test.
fn condition(model: &ContextModel, test: &ContextTest) -> Option<Condition> {
    let (operator, value) = match &test.equals {
        Some(value) => (Operator::Equals, value.clone()),
        None => (Operator::Less, Value::from(test.below)),
    };
    let is_valid = match value.kind.as_ref()? {
        Kind::StringValue(_) | Kind::BoolValue(_) => true,
        Kind::NumberValue(number) => number.abs() <= MAX_NUMBER,
        Kind::NullValue(_) | Kind::ListValue(_) | Kind::StructValue(_) => false,
    };
    let attribute = model.attributes.get(test.attribute as usize)?.clone();
    is_valid.then(|| Condition {
        attribute,
        operator: operator.into(),
        values: vec![value],
        options: None,
    })
}

/// The size of a flag without targeting, as evaluation counts it.
fn flag_bytes(flag: &Flag) -> usize {
    let item = |text: &String| ITEM_BYTES + text.len();
    let condition = |condition: &Condition| {
        item(&condition.attribute) + condition.values.iter().map(value_bytes).sum::<usize>()
    };
    let rule = |rule: &Rule| {
        let serve = match &rule.serve {
            Some(Serve::Split(split)) => {
                split.variants.iter().map(|part| item(&part.variant)).sum()
            }
            Some(Serve::Ramp(ramp)) => item(&ramp.variant) + item(&ramp.otherwise),
            Some(Serve::Variant(_)) | None => 0,
        };

        item(&rule.id) + rule.conditions.iter().map(condition).sum::<usize>() + serve
    };

    let values = flag
        .variants
        .iter()
        .chain(flag.metadata.iter().flat_map(|metadata| &metadata.fields));

    let required = flag
        .prerequisites
        .iter()
        .flat_map(|prerequisite| prerequisite.variants.iter().chain([&prerequisite.flag]));

    flag.description.len()
        + flag.owner.len()
        + flag.display_name.len()
        + values
            .map(|(name, value)| name.len() + value_bytes(value))
            .sum::<usize>()
        + flag.tags.iter().chain(required).map(item).sum::<usize>()
        + flag
            .forced
            .iter()
            .map(|(unit, variant)| item(unit) + variant.len())
            .sum::<usize>()
        + flag.rules.iter().map(rule).sum::<usize>()
}

fn value_bytes(value: &Value) -> usize {
    ITEM_BYTES
        + match &value.kind {
            Some(Kind::StringValue(text)) => text.len(),
            Some(Kind::ListValue(list)) => list.values.iter().map(value_bytes).sum(),
            Some(Kind::StructValue(object)) => object
                .fields
                .iter()
                .map(|(name, value)| name.len() + value_bytes(value))
                .sum(),
            _ => 0,
        }
}
