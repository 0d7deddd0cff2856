//! What a node needs to know about an environment's guarded flags when events arrive.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_core::Core;
use featureops_evaluation::{Context, evaluate_flag, split_share};
use featureops_guard::suggest::has_direction;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag};
use featureops_state::State;
use featureops_state::guards::watches::Watches;
use featureops_state::guards::{GuardPlan, GuardShape};
use prost_types::value::Kind;
use prost_types::{Struct, Value};

/// Flags of an environment that are compared on metrics which they do not guard.
pub(super) const MAX_OTHER_FLAGS: usize = 32;
const TARGETING_KEY: &str = "targetingKey";

pub(super) struct Route {
    pub plan: GuardPlan,
    pub shape: GuardShape,
    /// The conditions that decide whether a user is in the split. `None` if attributes cannot tell.
    conditions: Option<Vec<Condition>>,
}

#[derive(Default)]
pub(super) struct Routes {
    pub watches: Watches,
    pub flags: BTreeMap<String, Route>,
    /// The split flags that an incident may have to compare.
    pub others: Vec<String>,
}

pub(super) fn conditions(flag: Flag) -> Option<Vec<Condition>> {
    let last = flag
        .rules
        .iter()
        .rposition(|rule| matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_))))?;
    let conditions: Vec<Condition> = flag
        .rules
        .into_iter()
        .take(last + 1)
        .flat_map(|rule| rule.conditions)
        .collect();
    let reads_segments = conditions.iter().any(|condition| {
        matches!(
            condition.operator(),
            Operator::InSegment | Operator::NotInSegment
        )
    });
    (flag.prerequisites.is_empty() && !reads_segments).then_some(conditions)
}

fn route(state: &State, environment: &str, flag: &str) -> Option<Route> {
    let plan = state.guard_plan(environment, flag)?;
    let shape = state.guard_shape(&plan);
    let conditions = (shape.one_split && !shape.all_split)
        .then(|| conditions(state.flag(environment, flag)?))
        .flatten();
    Some(Route {
        plan,
        shape,
        conditions,
    })
}

/// The routes of every environment that has a guarded flag. The state is locked for one flag at a time.
pub(super) fn read(core: &Core) -> BTreeMap<String, Arc<Routes>> {
    let mut all = BTreeMap::<String, Routes>::new();
    for (environment, flag) in core.replica.read(State::watched_flags) {
        core.replica.read(|state| {
            let Some(route) = route(state, &environment, &flag) else {
                return;
            };
            let routes = all.entry(environment).or_default();
            let mut rules = state.guard_rules(&route.plan, has_direction);
            rules.extend(
                route
                    .plan
                    .rules
                    .iter()
                    .filter(|rule| rule.metric.ends_with('*'))
                    .cloned(),
            );

            rules.extend(
                state
                    .day_after_rollout(&route.plan.environment, &flag)
                    .into_iter()
                    .flat_map(|(_, rules)| rules),
            );

            routes.watches.add(state, &route.plan, &rules);
            routes.flags.insert(flag, route);
        });
    }

    for (environment, routes) in &mut all {
        core.replica.read(|state| {
            routes.others = state.split_flags(environment, MAX_OTHER_FLAGS);
            routes.flags.extend(
                routes
                    .others
                    .iter()
                    .filter_map(|flag| Some((flag.clone(), route(state, environment, flag)?))),
            );
        });
    }

    all.into_iter()
        .map(|(environment, routes)| (environment, Arc::new(routes)))
        .collect()
}

/// A label's text as the type that a condition compares it with.
fn typed(text: String, condition: &Condition) -> Option<Value> {
    Some(
        match condition
            .values
            .first()
            .and_then(|value| value.kind.as_ref())
        {
            Some(Kind::NumberValue(_)) => text.parse::<f64>().ok()?.into(),
            Some(Kind::BoolValue(_)) => text.to_ascii_lowercase().parse::<bool>().ok()?.into(),
            _ => text.into(),
        },
    )
}

/// Sets an attribute. A dot descends into an object.
fn insert(fields: &mut Struct, path: &str, value: Value) {
    let Some((name, rest)) = path.split_once('.') else {
        fields.fields.insert(path.to_owned(), value);
        return;
    };
    let object = fields
        .fields
        .entry(name.to_owned())
        .or_insert_with(|| Kind::StructValue(Struct::default()).into());
    if let Some(Kind::StructValue(inner)) = &mut object.kind {
        insert(inner, rest, value);
    }
}

impl Route {
    /// The variant that a split must have for its users to be compared: control, or else any of its variants.
    pub fn reference(&self) -> &str {
        let control = self.plan.control();
        let randomized = &self.shape.randomized;
        randomized
            .first()
            .filter(|_| randomized.iter().all(|variant| variant != control))
            .map_or(control, String::as_str)
    }

    /// Whether a split chose the variant of a request with these attributes. `None` if they do not tell.
    pub fn is_split(
        &self,
        core: &Core,
        variant: &str,
        attribute: &dyn Fn(&str) -> Option<String>,
    ) -> Option<bool> {
        if self.shape.all_split || !self.shape.one_split {
            return Some(self.shape.all_split);
        }
        let mut attributes = Struct::default();
        for condition in self.conditions.as_ref()? {
            insert(
                &mut attributes,
                &condition.attribute,
                typed(attribute(&condition.attribute)?, condition)?,
            );
        }

        let published = core.publisher.load();
        let key = attribute(TARGETING_KEY).unwrap_or_else(|| "anybody".to_owned());
        let snapshot = &published.snapshot;
        let context = Context::new(&attributes).with_targeting_key(&key);
        let flag = snapshot.get(&self.plan.environment, &self.plan.flag)?;
        let now_ms = snapshot.log_time_ms();
        if split_share(snapshot, flag, &context, now_ms, self.reference()).is_some() {
            return Some(true);
        }

        // Another variant means that the labels are not what the flag was evaluated with.
        (evaluate_flag(snapshot, flag, &context, now_ms).variant == Some(variant)).then_some(false)
    }
}
