//! A segment before and after a change, as texts whose difference names only the values that come and go.

use std::collections::BTreeSet;

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Segment, SegmentClause};
use featureops_text::format::{plural, value_text};
use featureops_text::words;

/// With fewer unchanged values, both whole lists are easy to read.
const MIN_UNCHANGED: usize = 8;

/// The condition of a clause that is only a list of values.
fn list_of(clause: &SegmentClause) -> Option<&Condition> {
    match clause.conditions.as_slice() {
        [only] if only.operator() == Operator::In && only.options.is_none() => Some(only),
        _ => None,
    }
}

/// The values that two clauses share, if both are long lists for one attribute and they differ.
fn unchanged_values(old: &SegmentClause, new: &SegmentClause) -> Option<BTreeSet<String>> {
    let lists = [list_of(old)?, list_of(new)?];
    let [old, new] = lists;
    if old.attribute != new.attribute || old == new {
        return None;
    }

    let [had, has] = lists.map(|list| BTreeSet::from_iter(list.values.iter().map(value_text)));
    let unchanged = &had & &has;
    (unchanged.len() >= MIN_UNCHANGED).then_some(unchanged)
}

/// Without the line for an empty list, which would seem to count the named users above it.
fn text(segment: &Segment) -> String {
    let whole = words::segment(segment);
    let rest = whole.strip_suffix("List: 0 users\n");
    match rest {
        Some("") if segment.clauses.is_empty() => "Includes nobody\n".to_owned(),
        _ => rest.unwrap_or(&whole).to_owned(),
    }
}

/// The values that stay in a long list are counted in a line that both texts have.
pub fn compared(old: Option<&Segment>, new: Option<&Segment>) -> [Option<String>; 2] {
    let (Some(mut old), Some(mut new)) = (old.cloned(), new.cloned()) else {
        return [old, new].map(|segment| segment.map(text));
    };

    let mut counts = String::new();
    for (had, has) in old.clauses.iter_mut().zip(&mut new.clauses) {
        let Some(unchanged) = unchanged_values(had, has) else {
            continue;
        };

        let count = unchanged.len() as u64;
        let what = match list_of(had).map_or("", |list| list.attribute.as_str()) {
            TARGETING_KEY_ATTRIBUTE => plural(count, "named user"),
            attribute => format!("{} of {}", plural(count, "value"), attribute.escape_debug()),
        };
        counts += &format!("Unchanged: {what}\n");

        for clause in [had, has] {
            for list in &mut clause.conditions {
                list.values
                    .retain(|value| !unchanged.contains(&value_text(value)));
            }
            clause.conditions.retain(|list| !list.values.is_empty());
        }
    }

    // A clause without conditions has no line.
    [old, new].map(|segment| Some(text(&segment) + &counts))
}
