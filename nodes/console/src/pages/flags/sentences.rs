//! A flag's rules as sentences: who, and what they get.

use featureops_evaluation::lint::ramp_basis_points;
use v1::rule::Serve;

use crate::pages::prelude::*;

/// A longer list of values is cut in a sentence. The rule's fields show all of it.
const VALUES_MAX: usize = 8;

/// One line of the targeting list.
pub fn line(mark: impl maud::ToHtml, who: Html, gets: Html) -> Html {
    html! { span.order { (mark) } span.who { (who) } span.gets { (gets) } }
}

pub fn audience(conditions: &[v1::Condition]) -> Html {
    let phrase = |condition: &v1::Condition| {
        let values = condition.values.iter().take(VALUES_MAX).cloned().collect();
        let shown = words::conditions(&[v1::Condition {
            values,
            ..condition.clone()
        }]);
        html! {
            strong { (shown) }
            @if condition.values.len() > VALUES_MAX {
                " and more values"
            }
        }
    };
    html! {
        @if conditions.is_empty() {
            strong { "Everyone" }
        }
        @for (index, condition) in conditions.iter().enumerate() {
            @if index == 0 {
                "If "
            } @else {
                " and "
            }
            (phrase(condition))
        }
    }
}

/// A variant, in the colour that it has throughout the flag's page.
pub fn variant(flag: &v1::Flag, name: &str) -> Html {
    html! {
        @if name.is_empty() {
            (words::CODE_DEFAULT)
        } @else {
            (chart::swatch(colour(flag, name), &names::of_variant(flag, name)))
        }
    }
}

/// The variant that means off is grey.
fn colour(flag: &v1::Flag, name: &str) -> usize {
    let off = featureops_proto::internal::flag::off_variant(flag);
    flag.variants
        .keys()
        .filter(|variant| Some(*variant) != off)
        .position(|variant| variant == name)
        .map_or(0, |at| at + 1)
}

pub fn split<'a>(flag: &v1::Flag, parts: impl Iterator<Item = (&'a str, u32)>) -> Html {
    let named: Vec<_> = parts
        .map(|(name, weight)| (colour(flag, name), names::of_variant(flag, name), weight))
        .collect();
    let parts: Vec<_> = named
        .iter()
        .map(|(colour, name, weight)| (*colour, name.as_str(), *weight))
        .collect();
    chart::coloured_split(&parts)
}

pub fn served(flag: &v1::Flag, rule: &v1::Rule, now_ms: i64) -> Html {
    html! {
        @match &rule.serve {
            Some(Serve::Variant(name)) => (variant(flag, name)),
            Some(Serve::Split(served_split)) => {
                (split(flag, served_split.variants.iter().map(|part| (part.variant.as_str(), part.weight_basis_points))))
                @if !served_split.attribute.is_empty() {
                    small { "Split by " (served_split.attribute) }
                }
            }
            Some(Serve::Ramp(ramp)) => {
                (variant(flag, &ramp.variant)) " from " (text::share(ramp.start_basis_points)) " to "
                (text::share(ramp.end_basis_points.unwrap_or(10_000)))
                small {
                    (text::moment(ramp.delayed_start())) " to " (text::moment(ramp.delayed_end()))
                    @if ramp.is_stopped(now_ms) { ", held at " } @else { ", now at " }
                    (text::share(ramp_basis_points(ramp, now_ms)))
                }
            }
            None => {}
        }
    }
}
