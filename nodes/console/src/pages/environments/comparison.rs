//! What makes a flag differ between two environments: its definition, or the users of its segments.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::flag::{implied_off_variant, off_variant};
use featureops_proto::internal::names as resource_names;
use v1::rule::Serve;

use crate::pages::flags;
use crate::pages::prelude::*;

const SEGMENTS_PER_PAGE: i32 = 1_000;
const NAMED_SEGMENTS_MAX: usize = 3;

/// The flag without what an environment keeps for itself when the flag is copied there: how its splits choose users, and
/// the numbers of its rules.
pub fn comparable(flag: &v1::Flag) -> v1::Flag {
    let mut plain = flag.clone();
    if off_variant(flag) == implied_off_variant(flag) {
        plain.off_variant = None;
    }

    for (index, rule) in plain.rules.iter_mut().enumerate() {
        if words::is_unnamed(rule) {
            rule.id = format!("rule-{}", index + 1);
        }
        for options in rule.conditions.iter_mut().flat_map(|one| &mut one.options) {
            if let Some(hashing) = &mut options.hashing {
                hashing.seed.clear();
            }
        }

        let Some(Serve::Split(split)) = &mut rule.serve else {
            continue;
        };
        split.variants.sort_by_key(|part| part.variant.clone());
        if let Some(hashing) = split.hashing.take()
            && split.attribute.is_empty()
            && hashing.attributes != ["targetingKey"]
        {
            split.attribute = hashing.attributes.join(" or ");
        }
    }
    plain
}

/// Whether two flags differ in nothing that a copy could make equal, or that a person can set.
pub fn is_same(one: &v1::Flag, other: &v1::Flag) -> bool {
    words::flag(&comparable(one)) == words::flag(&comparable(other))
}

/// The segments of the current environment that have other users in another one.
pub struct DifferingSegments {
    by_flag: BTreeMap<String, BTreeSet<String>>,
}

impl DifferingSegments {
    pub async fn between(cx: &Context, other: &str) -> Result<Self> {
        let mut segments = BTreeMap::new();
        let mut differing = Vec::new();
        let mut page_token = String::new();
        loop {
            let request = v1::ListSegmentsRequest {
                compare_with: resource_names::environment(other),
                ..cx.page_at(SEGMENTS_PER_PAGE, page_token)
            };
            let page = cx.read_or_empty(request).await?;
            differing.extend(page.differing);
            for segment in page.segments {
                segments.insert(key_of(&segment.name).to_owned(), segment);
            }

            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(Self::of(&segments, &differing));
            }
        }
    }

    /// A flag uses a segment also through the segments that include it.
    fn of(segments: &BTreeMap<String, v1::Segment>, differing: &[String]) -> Self {
        let mut by_flag = BTreeMap::<String, BTreeSet<String>>::new();
        for id in differing {
            let mut reached = BTreeSet::from([id]);
            let mut waiting = vec![id];
            while let Some(next) = waiting.pop() {
                let Some(segment) = segments.get(next) else {
                    continue;
                };
                for flag in &segment.used_by_flags {
                    by_flag.entry(flag.clone()).or_default().insert(id.clone());
                }
                for outer in &segment.used_by_segments {
                    if reached.insert(outer) {
                        waiting.push(outer);
                    }
                }
            }
        }
        Self { by_flag }
    }

    /// As "the users of the segment staff". `None` if the flag uses none of them.
    pub fn of_flag(&self, key: &str) -> Option<String> {
        let ids = self.by_flag.get(key)?;
        let noun = if ids.len() == 1 {
            "segment"
        } else {
            "segments"
        };
        let named = Cut::new(ids, NAMED_SEGMENTS_MAX).joined(", ");
        Some(format!("the users of the {noun} {named}"))
    }
}

/// Names the parts in which the current environment's flag differs from the one `there`. `None` if there are none.
pub fn differences(
    here: &v1::Flag,
    there: &v1::Flag,
    segments: &DifferingSegments,
) -> Option<String> {
    let mut parts = Vec::new();
    if !is_same(here, there) {
        let [here, there] = [here, there].map(comparable);
        parts.push(flags::definition::differences(&here, &there));
    }
    parts.extend(segments.of_flag(key_of(&here.name)));
    (!parts.is_empty()).then(|| parts.join(", "))
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    fn with_rule(id: &str, text: &str) -> v1::Flag {
        v1::Flag {
            rules: vec![parse_rule(text, id).unwrap()],
            ..Default::default()
        }
    }

    #[test]
    fn a_hash_is_no_difference_but_an_attribute_is() {
        let split = "always -> split on=25%,off=75%";
        let native = with_rule("rule-1", split);
        let [first, second] = ["a", "b"]
            .map(|seed| with_rule("rule-4", &format!(r#"{split} hashed unleash "{seed}""#)));

        assert!(is_same(&first, &second));
        assert!(is_same(&first, &native));
        assert!(!is_same(
            &native,
            &with_rule("rule-1", &format!("{split} by accountId"))
        ));
    }
}
