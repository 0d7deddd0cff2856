//! A segment's short list of users. It is an ordinary condition on the targeting key, so people can read it and providers need no node.

use featureops_proto::internal::value::string_of;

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

fn lines(text: &str) -> Vec<&str> {
    let mut seen = std::collections::BTreeSet::new();
    text.split(['\n', ','])
        .map(str::trim)
        .filter(|key| !key.is_empty() && seen.insert(*key))
        .collect()
}

/// The place of the clause that is the short list, and its keys as lines. Saving those lines gives the same clause.
pub fn find(segment: &v1::Segment) -> Option<(usize, String)> {
    segment
        .clauses
        .iter()
        .enumerate()
        .find_map(|(at, stored_clause)| {
            let texts = stored_clause
                .conditions
                .first()?
                .values
                .iter()
                .filter_map(string_of);
            let text = texts.collect::<Vec<_>>().join("\n");
            let keys = lines(&text);
            (keys.len() <= KEYS_MAX && clause(&keys) == *stored_clause).then(|| (at, text.clone()))
        })
}

/// The listed users: those that can be read, and those that are hashed. A user may be both, so they are not added up.
pub fn count(segment: &v1::Segment) -> String {
    match (
        find(segment).map_or(0, |(_, text)| text.lines().count() as u64),
        segment.unit_count,
    ) {
        (0, count) | (count, 0) => text::count(count),
        (named, hashed) => format!("{named} named, {} uploaded", text::count(hashed)),
    }
}

pub fn fields(cx: &Context, segment: &v1::Segment) -> Html {
    let keys = find(segment).map(|(_, text)| text).unwrap_or_default();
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

/// Puts the submitted list among the other clauses, where it was before. "Users to remove" leave it too.
pub fn insert(
    cx: &Context,
    stored: &v1::Segment,
    clauses: &mut Vec<v1::SegmentClause>,
    removed: &[String],
) -> Result<()> {
    let mut keys = lines(cx.form.raw(FIELD));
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
