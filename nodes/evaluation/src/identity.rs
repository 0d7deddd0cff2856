//! Which unit an experiment sees in a context: an attribute's value, a device that the user came from, or the targeting key.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self};
use featureops_values::UnitId;
use featureops_values::number::as_integer;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

use crate::context::{Context, KEY_DIGITS_ATTRIBUTE, TARGETING_KEY_ATTRIBUTE};
use crate::explain::Untraced;
use crate::flag::{CompiledFlag, Serve};
use crate::segment::Asking;
use crate::snapshot::Snapshot;

/// The attribute that holds the id that a visitor had before signing in.
pub const ANONYMOUS_ID_ATTRIBUTE: &str = "anonymousId";

/// Makes a targeting key that is a whole number usable: its digits become the unit, as they do for events.
///
/// The number stays in place, because rules may order it.
pub fn accept_numeric_key(attributes: &mut Struct) {
    let key = attributes.fields.get(TARGETING_KEY_ATTRIBUTE);
    let digits = key
        .and_then(as_integer)
        .map(|number| Value::from(number.to_string()));
    attributes
        .fields
        .extend(digits.map(|digits| (KEY_DIGITS_ATTRIBUTE.to_owned(), digits)));
}

/// The values of an equality test on the targeting key, with each whole number both as a number and as text.
/// `None` if the condition is another one, or has no such value.
pub(crate) fn both_key_forms(condition: &v1::Condition) -> Option<Vec<Value>> {
    use Operator::{Equals, In, NotEquals, NotIn};
    if condition.attribute != TARGETING_KEY_ATTRIBUTE
        || !matches!(condition.operator(), Equals | NotEquals | In | NotIn)
    {
        return None;
    }
    let other = |value: &Value| match &value.kind {
        Some(Kind::StringValue(text)) => {
            let number = Value::from(text.parse::<f64>().ok()?);
            (as_integer(&number)?.to_string() == *text).then_some(number)
        }
        _ => as_integer(value).map(|number| Value::from(number.to_string())),
    };
    let others: Vec<Value> = condition.values.iter().filter_map(other).collect();
    (!others.is_empty()).then(|| [condition.values.clone(), others].concat())
}

/// Whether a condition orders the targeting key as a number, or searches it as text. It then converts the key, which
/// some clients send as a number and others as its digits.
pub(crate) fn converts_key(condition: &v1::Condition) -> bool {
    use Operator::{Contains, EndsWith, Matches, StartsWith};
    let operator = condition.operator();
    let first = condition.values.first();
    let is_ordered =
        crate::bound::sign(operator).is_some() && first.and_then(crate::as_float).is_some();

    condition.attribute == TARGETING_KEY_ATTRIBUTE
        && (is_ordered || matches!(operator, StartsWith | EndsWith | Contains | Matches))
}

impl<'c> Context<'c> {
    /// The anonymous id, if it is another one than the targeting key.
    #[must_use]
    pub fn anonymous_id(&self) -> Option<UnitId<'c>> {
        UnitId::of(self.field(ANONYMOUS_ID_ATTRIBUTE))
            .ok()
            .filter(|id| self.unit().is_some_and(|unit| unit != id.as_str()))
    }
}

impl CompiledFlag {
    /// The attribute that the flag's experiment is randomized by.
    #[must_use]
    pub fn unit_attribute(&self) -> Option<&str> {
        self.allocation.as_ref()?.unit_attribute.as_deref()
    }

    /// Whether the flag divides users, but the context does not say who this is.
    #[must_use]
    pub fn lacks_unit(&self, context: &Context<'_>) -> bool {
        let divides = || {
            self.rules
                .iter()
                .any(|rule| !matches!(rule.serve, Serve::Variant(_)))
        };
        match self.unit_attribute() {
            Some(attribute) => UnitId::of(context.attribute(attribute)).is_err(),
            None => (self.allocation.is_some() || divides()) && context.unit_id().is_none(),
        }
    }

    /// How the user is enrolled in the flag's experiment, as far as this node knows.
    pub(crate) fn enrolled_as(&self, context: &Context<'_>) -> Option<Enrolled> {
        let (experiment, generation) = self
            .allocation
            .as_ref()
            .map(|allocation| (allocation.experiment, allocation.generation))?;
        if context.enrolled_device(experiment, generation).is_some() {
            Some(Enrolled::Device)
        } else if context.is_enrolled(experiment, generation) {
            Some(Enrolled::Key)
        } else {
            context.linked_arm(experiment).map(|_| Enrolled::Link)
        }
    }
}

/// The id under which a user is enrolled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enrolled {
    /// The context's anonymous id.
    Device,
    Key,
    /// An id that the key is linked to.
    Link,
}

/// Those of the environment's first `most` segments with conditions that the user is in.
pub fn segments_of<'a>(
    snapshot: &'a Snapshot,
    environment: &'a str,
    context: &'a Context<'a>,
    most: usize,
) -> impl Iterator<Item = &'a str> {
    let conditional = snapshot
        .segments(environment)
        .filter(|segment| !segment.conditions.is_empty());
    let holds =
        move |id: &&str| Asking::new(snapshot, environment, context).contains(id, &mut Untraced);
    conditional
        .take(most)
        .map(|segment| segment.id())
        .filter(holds)
}
