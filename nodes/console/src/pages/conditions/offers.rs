//! The attributes and values that rules read, offered to whoever tests a user.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::internal::flag::is_plain;
use featureops_proto::internal::value::string_of;
use v1::condition::Operator;
use v1::rule::Serve;

use crate::pages::prelude::*;
use crate::pages::segments;

const ATTRIBUTES_MAX: usize = 30;
const VALUES_MAX: usize = 12;

/// The conditions on attributes among these, and within the segments that they name.
pub fn reached<'a>(
    conditions: impl IntoIterator<Item = &'a v1::Condition>,
    segments: &'a [v1::Segment],
) -> Vec<&'a v1::Condition> {
    let mut waiting: Vec<&v1::Condition> = conditions.into_iter().collect();
    let mut read_segments = BTreeSet::new();
    let mut found = Vec::new();

    while let Some(condition) = waiting.pop() {
        if !matches!(
            condition.operator(),
            Operator::InSegment | Operator::NotInSegment
        ) {
            found.push(condition);
            continue;
        }

        for segment in segments {
            let is_named = condition.values.contains(&key_of(&segment.name).into());
            if is_named && read_segments.insert(&segment.name) {
                waiting.extend(segment.clauses.iter().flat_map(|clause| &clause.conditions));
            }
        }
    }

    found.reverse();
    found
}

/// By attribute and then by label, what to enter for each value.
#[derive(Default)]
struct Offers(BTreeMap<String, BTreeMap<String, String>>);

impl Offers {
    fn of(conditions: &[&v1::Condition]) -> Self {
        let mut offers = Self::default();
        for condition in conditions {
            // A pattern, a network or a range of buckets is no value that a user could have.
            let values = condition.values.iter().filter(|_| is_plain(condition));
            offers.add(&condition.attribute, values);
        }
        offers
    }

    fn add<'a>(&mut self, attribute: &str, values: impl Iterator<Item = &'a prost_types::Value>) {
        if attribute.is_empty() {
            return;
        }
        let known = self.0.entry(attribute.to_owned()).or_default();
        for value in values {
            let json = text::value_text(value);
            let label = string_of(value).map_or_else(|| json.clone(), str::to_owned);

            // Without quotes, the text 10115 would be read as a number.
            let is_bare = label.trim() == label
                && !label.contains(char::is_control)
                && serde_json::from_str::<serde_json::Value>(&label).is_err();
            let entry = if is_bare || attribute == TARGETING_KEY_ATTRIBUTE {
                label.clone()
            } else {
                json
            };

            if !label.is_empty() {
                known.entry(label).or_insert(entry);
            }
        }
    }

    /// Buttons, with which the script fills in the form's fields `user` and `attributes`.
    fn show(&self, title: &str) -> Html {
        html! {
            @if !self.0.is_empty() {
                div.offers role="group" aria-label=(title) data-needs-script hidden {
                    small { (title) ". Choose a value to enter it." }
                    (ui::first(&self.0, ATTRIBUTES_MAX, |(attribute, values)| line(attribute, values)))
                }
            }
        }
    }
}

fn line(attribute: &str, values: &BTreeMap<String, String>) -> Html {
    let is_key = attribute == TARGETING_KEY_ATTRIBUTE;
    let name = if is_key { "User key" } else { attribute };
    let button = |label: &str, entry: &str| {
        html! {
            button.suggestion type="button" data-attribute=(attribute) data-enter=(entry) { (label) }
        }
    };

    html! {
        div.values role="group" aria-label={ "Offers for " (name) } {
            strong { (name) }
            (ui::first(values, VALUES_MAX, |(label, entry)| button(label, entry)))
            @if !is_key {
                (button(if values.is_empty() { "Enter a value" } else { "Another value" }, ""))
            }
        }
    }
}

pub async fn of_flag(cx: &Context, key: &str) -> Result<Html> {
    let name = cx.name("flags", key);
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    let segments = segments::all(cx).await?;

    let conditions = flag.rules.iter().flat_map(|rule| &rule.conditions);
    let mut offers = Offers::of(&reached(conditions, &segments));
    for rule in &flag.rules {
        if let Some(Serve::Split(split)) = &rule.serve {
            offers.add(&split.attribute, std::iter::empty());
        }
    }

    let overridden: Vec<prost_types::Value> = flag
        .forced
        .keys()
        .map(|user| user.as_str().into())
        .collect();
    if !overridden.is_empty() {
        offers.add(TARGETING_KEY_ATTRIBUTE, overridden.iter());
    }

    Ok(offers.show("What this flag's rules read"))
}

pub fn of_segment(segment: &v1::Segment, segments: &[v1::Segment]) -> Html {
    let conditions = segment.clauses.iter().flat_map(|clause| &clause.conditions);
    Offers::of(&reached(conditions, segments)).show("What this segment reads")
}
