//! A segment's short list of users. It is an ordinary condition on the targeting key, so people can read it and providers need no node.

use featureops_proto::internal::value::string_of;
use featureops_values::pasted::{self, Pasted};

use crate::pages::prelude::*;

const KEYS_MAX: usize = 200;
const ATTRIBUTE: &str = "targetingKey";
pub const FIELD: &str = "named";

fn clause(keys: &[&str]) -> v1::SegmentClause {
    let attribute = ATTRIBUTE.to_owned();
    let operator = v1::condition::Operator::In.into();
    let values = keys.iter().map(|key| (*key).into()).collect();
    v1::SegmentClause {
        conditions: vec![v1::Condition {
            attribute,
            operator,
            values,
            ..Default::default()
        }],
    }
}

/// Writes keys one on each line.
fn shown(keys: &[&str]) -> String {
    let lines: Vec<String> = keys.iter().map(|key| pasted::id_text(key)).collect();
    lines.join("\n")
}

/// The place of the clause that is the short list, and its keys. Saving them as they are shown gives the same clause.
pub fn find(segment: &v1::Segment) -> Option<(usize, Vec<&str>)> {
    let mut clauses = segment.clauses.iter().enumerate();
    clauses.find_map(|(at, stored_clause)| {
        let values = &stored_clause.conditions.first()?.values;
        let keys: Vec<&str> = values.iter().filter_map(string_of).collect();
        let is_short_list = keys.len() <= KEYS_MAX
            && clause(&keys) == *stored_clause
            && pasted::ids(&shown(&keys), "").is_ok_and(|read| read.ids == keys);
        is_short_list.then_some((at, keys))
    })
}

/// The listed users: those that can be read, and those that are hashed. A user may be both, so they are not added up.
pub fn count(segment: &v1::Segment) -> String {
    match (
        find(segment).map_or(0, |(_, keys)| keys.len() as u64),
        segment.unit_count,
    ) {
        (0, count) | (count, 0) => text::count(count),
        (named, hashed) => format!("{named} named, {} uploaded", text::count(hashed)),
    }
}

pub fn fields(cx: &Context, segment: &v1::Segment) -> Html {
    let keys = find(segment)
        .map(|(_, keys)| shown(&keys))
        .unwrap_or_default();
    card(
        "Named users",
        html! {
            p.muted {
                "Up to " (KEYS_MAX) " keys that your application sends as " code { (ATTRIBUTE) }
                ". Everyone who can view flags can read them."
            }
            (cx.field(FIELD, "User keys").initial(&keys).hint("One key per line, or separated by commas.").area())
        },
    )
}

pub fn read(cx: &Context) -> Result<Pasted> {
    pasted::ids(cx.form.raw(FIELD), "").map_err(|problem| invalid(FIELD, problem))
}

/// Puts the submitted list among the other clauses, where it was before. "Users to remove" leave it too.
pub fn insert(
    submitted: &[String],
    stored: &v1::Segment,
    clauses: &mut Vec<v1::SegmentClause>,
    removed: &[String],
) -> Result<()> {
    let mut keys = Vec::from_iter(submitted.iter().map(String::as_str));
    keys.retain(|key| removed.iter().all(|removed_key| removed_key != key));
    if keys.len() > KEYS_MAX {
        return Err(invalid(
            FIELD,
            format!(
                "These are {} keys, and at most {KEYS_MAX} can be named. Put them in the long list below.",
                keys.len()
            ),
        ));
    }

    if !keys.is_empty() {
        clauses.insert(
            find(stored).map_or(0, |(at, _)| at).min(clauses.len()),
            clause(&keys),
        );
    }

    Ok(())
}
