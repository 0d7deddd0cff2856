//! The operators that the featureops providers add to JsonLogic, so that they can evaluate every native rule.
//!
//! | Operator | Operand | Result |
//! |---|---|---|
//! | `$condition` | One condition, as `conditions.rs` writes it | Whether it holds |
//! | `$segment` | The name of a rule in the document's `segments` | Whether the user is in the segment |
//! | `$listed` | The name of a user set | Whether the user is on the segment's list |
//! | `$serves` | The name of a flag in the document's `prerequisites`, and variants | Whether that flag serves one of them |
//! | `$isId` | An attribute | Whether its value can identify a user or an account |
//! | `$split` | Another product's hashing, and where each variant's share ends | The variant |
//! | `$experiment` | The experiment's rule, and the user set of each variant | The variant, which a sign-in may decide |
//!
//! Names begin with the environment, because one document may hold the flags of several.

mod conditions;
mod pattern;

use std::collections::BTreeSet;

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use featureops_proto::v1::{self};
use serde_json::{Value as Json, json};

use super::export::SyncForm;
use super::rules::{self, all, not};
use super::segments::{any, asked, every};
pub use super::value::object_to_json;
use crate::bucket::BUCKETS;
use crate::hashing::exact_ends;

/// The name of the user set that holds a segment's list.
#[must_use]
pub fn list_name(environment: &str, segment: &str) -> String {
    format!("{environment}/lists/{segment}")
}

/// The name of the user set that holds the signed-in users who keep one arm of an experiment.
#[must_use]
pub fn links_name(environment: &str, experiment: u32, arm: usize) -> String {
    format!("{environment}/links/{experiment}/{arm}")
}

/// Whether a user set is a segment's list.
#[must_use]
pub fn is_list_name(name: &str) -> bool {
    name.split('/').nth(1) == Some("lists")
}

/// The name of a segment or a prerequisite in the document.
#[must_use]
pub fn shared_name(environment: &str, id: &str) -> String {
    format!("{environment}/{id}")
}

/// What rules refer to by name.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct References {
    /// By id.
    pub segments: BTreeSet<String>,
    /// By key.
    pub prerequisites: BTreeSet<String>,
    /// By name.
    pub user_sets: BTreeSet<String>,
}

impl References {
    /// Adds what one rule refers to directly.
    pub fn add(&mut self, rule: &Json) {
        let id_in = |name: &Json| Some(name.as_str()?.split_once('/')?.1.to_owned());
        let text_of = |name: &Json| name.as_str().map(str::to_owned);
        match rule {
            Json::Array(items) => items.iter().for_each(|item| self.add(item)),
            Json::Object(fields) => {
                for (operator, operand) in fields {
                    match operator.as_str() {
                        "$condition" | "$split" => {}
                        "$segment" => self.segments.extend(id_in(operand)),
                        "$serves" => self.prerequisites.extend(operand.get(0).and_then(id_in)),
                        "$listed" => self.user_sets.extend(text_of(operand)),
                        "$experiment" => {
                            let links = operand.get("links").and_then(Json::as_object);
                            let names = links.into_iter().flat_map(|links| links.keys());
                            self.user_sets.extend(names.cloned());
                        }
                        _ => self.add(operand),
                    }
                }
            }
            _ => {}
        }
    }
}

/// The rule behind `$segment`.
#[must_use]
pub fn segment(form: &SyncForm<'_>, environment: &str, id: &str) -> Json {
    let Some(segment) = form.segments().get(id) else {
        return Json::Bool(false);
    };
    let clause = |clause: &v1::SegmentClause| {
        let conditions = clause.conditions.iter();
        conditions
            .map(|given| condition(environment, given))
            .collect::<Option<_>>()
            .map_or_else(rules::broken, every)
    };

    let mut clauses: Vec<Json> = segment.clauses.iter().map(clause).collect();
    if segment.unit_count > 0 {
        clauses.push(json!({ "$listed": list_name(environment, id) }));
    }
    any(clauses)
}

/// The flag behind `$serves`. One that is missing, archived or off serves no variant.
#[must_use]
pub fn prerequisite(form: &SyncForm<'_>, flag: Option<&v1::Flag>) -> Json {
    let definition = flag
        .filter(|flag| flag.trip.is_some() || !flag.disabled)
        .and_then(|flag| form.flag(flag, &|_| None))
        .unwrap_or_default();

    json!({
        "targeting": definition.get("targeting"),
        "defaultVariant": definition.get("defaultVariant"),
    })
}

/// Whether all of a flag's prerequisites hold.
pub(super) fn prerequisites(environment: &str, flag: &v1::Flag) -> Json {
    let serves = flag.prerequisites.iter().map(|required| {
        json!({ "$serves": [shared_name(environment, &required.flag), required.variants] })
    });
    all(serves.collect()).unwrap_or(Json::Bool(true))
}

/// `None` if the condition is not well formed.
pub(super) fn condition(environment: &str, given: &v1::Condition) -> Option<Json> {
    let in_any_segment = || {
        let segments = asked(given).map(|id| json!({ "$segment": shared_name(environment, id) }));
        any(segments.collect())
    };

    match given.operator() {
        Operator::InSegment => Some(in_any_segment()),
        Operator::NotInSegment => Some(not(in_any_segment())),
        _ => Some(json!({ "$condition": conditions::written(given)? })),
    }
}

/// The variant that a rule's split gives.
pub(super) fn split(flag: &v1::Flag, split: &v1::Split) -> Json {
    let hashing = split.hashing.as_ref();
    let Some(hashing) = hashing.filter(|hashing| hashing.function() != Function::Unspecified)
    else {
        let rule = rules::by_own_buckets(flag, split);
        return match split.attribute.as_str() {
            "" => rule,
            attribute => json!({ "if": [{ "$isId": attribute }, rule] }),
        };
    };

    let mut end = 0;
    let mut variants = Vec::new();
    let mut ends = Vec::new();
    for (variant, length) in crate::split::stretches(split) {
        end = BUCKETS.min(end + length);
        variants.push(variant);
        ends.push(end);
    }

    json!({ "$split": {
        "hashing": conditions::hashing(hashing),
        "variants": variants,
        "ends": exact_ends(hashing, ends.into_iter()),
    } })
}

/// The variant that a flag's experiment gives, or null.
pub(super) fn experiment(environment: &str, given: &v1::Allocation) -> Json {
    let rule = rules::allocation(given);
    if !given.unit_attribute.is_empty() {
        return json!({ "$experiment": { "rule": rule, "attribute": given.unit_attribute } });
    }

    // A link to an arm without traffic decides nothing.
    let arms = given.variants.iter().zip(&given.weights_basis_points);
    let links: serde_json::Map<String, Json> = arms
        .enumerate()
        .filter(|(_, (_, weight))| **weight > 0)
        .map(|(arm, (variant, _))| {
            let name = links_name(environment, given.experiment_number, arm);
            (name, variant.as_str().into())
        })
        .collect();

    json!({ "$experiment": { "rule": rule, "links": links } })
}
