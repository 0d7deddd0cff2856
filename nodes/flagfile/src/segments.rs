//! Turns an export's segments into those of a request: conditions, and a list of the users whom the export names by key.

use std::collections::BTreeSet;

use featureops_evaluation::{TARGETING_KEY_ATTRIBUTE, check_segment, flagd};
use featureops_proto::v1::condition::{Operator, Options};
use featureops_proto::v1::import_flags_request::ImportedSegment;
use featureops_proto::v1::{Condition, Flag, Segment, SegmentClause};
use featureops_proto::{Collection, Name, id_of};
use featureops_values::UnitId;
use prost::Message as _;
use prost_types::value::Kind;
use serde_json::Value;

use crate::builder::Builder;
use crate::clauses::{Clause, clauses};
use crate::fields::{Fields, plain};
use crate::forms::{CONDITION, SEGMENT};
use crate::import::Import;
use crate::{Note, Result};

/// Releases up to 0.1.4 wrote this many targeting keys as a condition.
const MAX_INLINE_KEYS: usize = 200;
/// Segments that no flag uses may fill a request up to these limits, which leave the flags enough room.
const MAX_REQUEST_BYTES: usize = 3 << 20;
const MAX_SEGMENTS: usize = 1_000;

/// The condition of a clause that only names users: by the targeting key, or by the attribute that is the vendor's name for it.
fn named_users(clause: &Clause) -> Option<&Condition> {
    let [condition] = clause.as_slice() else {
        return None;
    };
    let of_vendors_key = Options {
        or_targeting_key: true,
        ..Options::default()
    };
    let is_key = match condition.options.as_deref() {
        None => condition.attribute == TARGETING_KEY_ATTRIBUTE,
        Some(options) => *options == of_vendors_key,
    };

    (is_key && condition.operator() == Operator::In).then_some(condition)
}

/// A clause needs a condition, so two of them say "everyone".
fn everyone() -> Vec<Clause> {
    let key = |operator: Operator| {
        vec![Condition {
            attribute: TARGETING_KEY_ATTRIBUTE.to_owned(),
            operator: operator.into(),
            ..Condition::default()
        }]
    };
    vec![key(Operator::Exists), key(Operator::NotExists)]
}

/// Takes the users out of the clauses. A key that no list can hold, such as an empty one, stays in its condition.
fn without_users(all: &[Clause]) -> (Vec<Clause>, Vec<String>) {
    let mut rest = Vec::new();
    let mut users = Vec::new();
    for clause in all {
        let Some(condition) = named_users(clause) else {
            rest.push(clause.clone());
            continue;
        };

        let mut values = Vec::new();
        for value in &condition.values {
            match UnitId::of(Some(value)) {
                Ok(id) => users.push(id.as_str().to_owned()),
                Err(_) if matches!(value.kind, Some(Kind::StringValue(_))) => {
                    values.push(value.clone());
                }
                Err(_) => {}
            }
        }

        if !values.is_empty() {
            rest.push(vec![Condition {
                values,
                ..condition.clone()
            }]);
        }
    }

    (rest, users)
}

fn convert(out: &Builder, environment: &str, id: &str) -> Result<ImportedSegment> {
    let mut all = clauses(&out.segment_test(id)?, true, &|_| false)?;
    if all.iter().any(Vec::is_empty) {
        all = everyone();
    }

    let with_clauses = |given: Vec<Clause>| Segment {
        name: Name::format(environment, Collection::Segments, id),
        clauses: given
            .into_iter()
            .map(|conditions| SegmentClause { conditions })
            .collect(),
        ..Segment::default()
    };

    let (rest, units) = without_users(&all);
    let mut segment = with_clauses(rest);
    check_segment(&segment).map_err(|error| error.message)?;
    let described = Segment {
        description: out.segment_description(id).to_owned(),
        ..segment.clone()
    };
    if check_segment(&described).is_ok() {
        segment = described;
    }

    let mut named = all.iter().filter_map(named_users);
    let was_inline = !units.is_empty()
        && (units.len() <= MAX_INLINE_KEYS || named.any(|condition| condition.options.is_some()));
    let inline =
        Some(with_clauses(all)).filter(|inline| was_inline && check_segment(inline).is_ok());
    Ok(ImportedSegment {
        segment: Some(segment),
        units,
        inline_clauses: inline.map(|inline| inline.clauses).unwrap_or_default(),
    })
}

fn id_of_segment(imported: &ImportedSegment) -> &str {
    let name = imported
        .segment
        .as_ref()
        .map_or("", |segment| &segment.name);
    id_of(name, Collection::Segments)
}

/// Adds a segment after those that it names, unless it is there already.
fn add(out: &Builder, environment: &str, id: &str, found: &mut Vec<ImportedSegment>) -> Result<()> {
    let is_found = found.iter().any(|imported| id_of_segment(imported) == id);
    if is_found || out.borrowed_segments.contains(id) {
        return Ok(());
    }

    let imported = convert(out, environment, id)?;
    let held = imported.segment.iter().flat_map(|segment| &segment.clauses);
    add_named(
        out,
        environment,
        held.flat_map(|clause| &clause.conditions),
        found,
    )?;
    found.push(imported);
    Ok(())
}

/// Adds the segments that conditions name.
pub(crate) fn add_named<'c>(
    out: &Builder,
    environment: &str,
    conditions: impl Iterator<Item = &'c Condition>,
    found: &mut Vec<ImportedSegment>,
) -> Result<()> {
    conditions.flat_map(flagd::asked).try_for_each(|id| {
        add(out, environment, id, found).map_err(|reason| format!("segment '{id}': {reason}"))
    })
}

/// Adds the segments that the request's flags do not need, and names those that cannot be imported.
pub(crate) fn add_unused(out: &Builder, environment: &str, import: &mut Import) {
    let mut skipped = out.skipped_segments.clone();
    let mut bytes = import.request.encoded_len();
    let found = &mut import.request.segments;
    let used_count = found.len();
    for id in out.segment_ids() {
        let count = found.len();
        let outcome = add(out, environment, id, found).and_then(|()| {
            let added: usize = found
                .iter()
                .skip(count)
                .map(|imported| imported.encoded_len())
                .sum();
            if added > 0 && (bytes + added > MAX_REQUEST_BYTES || found.len() > MAX_SEGMENTS) {
                return Err(
                    "no flag needs it, and the import is too large for it; create the segment by itself"
                        .to_owned(),
                );
            }
            bytes += added;
            Ok(())
        });

        if let Err(reason) = outcome {
            found.truncate(count);
            skipped.push(skipped_note(id, &reason));
        }
    }

    for (at, imported) in found.iter().enumerate() {
        let id = id_of_segment(imported);

        // A flag's notes include those of its segments.
        let remarks = out.segment_notes(id).filter(|_| at >= used_count);
        let messages = remarks.chain(list_note(out, id, imported));
        import.notes.extend(messages.map(|message| Note {
            path: format!("segments.{id}"),
            message,
        }));
    }

    import.skipped_segment_count = skipped.len();
    import.notes.splice(..0, skipped);
}

pub(crate) fn skipped_note(name: &str, reason: &str) -> Note {
    Note {
        path: format!("segments.{name}"),
        message: format!("skipped: {reason}"),
    }
}

/// A condition also reads the vendor's name for the user's key, and a list does not.
fn list_note(out: &Builder, id: &str, imported: &ImportedSegment) -> Option<String> {
    let all = clauses(&out.segment_test(id).ok()?, true, &|_| false).ok()?;
    let mut named = all.iter().filter_map(named_users);
    let attribute = &named
        .find(|condition| condition.options.is_some())?
        .attribute;
    (!imported.units.is_empty()).then(|| {
        format!("a segment's list goes by targetingKey, so send the user's {attribute} as that")
    })
}

/// GrowthBook's saved groups, which are segments unless a flag must have its own copy of their values.
pub(crate) struct Groups<'a> {
    out: &'a Builder,
    /// The ids of those that cannot be segments. A flag has more room for conditions.
    unfit: BTreeSet<&'a str>,
}

impl<'a> Groups<'a> {
    pub fn new(out: &'a Builder, environment: &str) -> Self {
        let ids = out.groups.keys().map(String::as_str);
        Self {
            out,
            unfit: ids
                .filter(|id| convert(out, environment, id).is_err())
                .collect(),
        }
    }

    /// Puts the groups' values in their place where that is needed, and says so in `notes`. `live` is the flag as it is here.
    /// Returns whether a copy is made only because `live` has one.
    pub fn copy_into(
        &self,
        rule: &mut Value,
        live: Option<&Flag>,
        notes: &mut BTreeSet<String>,
    ) -> bool {
        let named = rule.at(SEGMENT).as_str();
        if let Some((id, group)) = named.and_then(|id| self.out.groups.get_key_value(id))
            && let Ok(test) = self.out.segment_test(id)
        {
            let is_unfit = self.unfit.contains(id.as_str());
            let reason = if is_unfit {
                "which does not fit in a segment"
            } else if live.is_some_and(|flag| has_copy(flag, id, &test)) {
                "as from an earlier import"
            } else {
                return false;
            };

            notes.insert(format!("has a copy of saved group '{group}', {reason}"));
            *rule = test;
            return !is_unfit;
        }

        let inner: Vec<&mut Value> = match rule {
            Value::Array(items) => items.iter_mut().collect(),
            Value::Object(fields) if !fields.contains_key(CONDITION) => {
                fields.values_mut().collect()
            }
            _ => return false,
        };
        let mut keeps_copy = false;
        for part in inner {
            keeps_copy |= self.copy_into(part, live, notes);
        }
        keeps_copy
    }
}

/// Whether a flag has a group's values in its own rules, as releases up to 0.1.4 imported them.
fn has_copy(flag: &Flag, id: &str, test: &Value) -> bool {
    let conditions = || flag.rules.iter().flat_map(|rule| &rule.conditions);

    // The id here may have a prefix.
    if conditions()
        .flat_map(flagd::asked)
        .any(|asked| asked.ends_with(id))
    {
        return false;
    }

    let values = test.at(CONDITION).list("values").unwrap_or_default();
    let members: BTreeSet<String> = values.iter().map(plain).collect();
    let is_member = |value: &prost_types::Value| {
        UnitId::of(Some(value)).is_ok_and(|member| members.contains(member.as_str()))
    };

    // An empty group has left no trace in the rules.
    members.is_empty()
        || conditions()
            .filter(|condition| matches!(condition.operator(), Operator::In | Operator::NotIn))
            .any(|condition| condition.values.iter().any(is_member))
}
