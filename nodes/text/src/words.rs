//! Rules, flags and segments in words, for reviews and histories.

use featureops_evaluation::Bound;
use featureops_evaluation::lint::Shares;
use featureops_proto::internal::flag::rule_name;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Segment};
use prost_types::Timestamp;
use prost_types::value::Kind;

use crate::format::{Decimals::UpTo, percent, plural, share_text, value_text};
use crate::span::{moment_text, span_text};

pub const CODE_DEFAULT: &str = "the fallback value";

#[must_use]
pub fn basis_points(points: u32) -> String {
    share_text(points)
}

#[must_use]
pub fn time(moment: Option<&Timestamp>) -> String {
    moment_text(moment)
        .replacen('T', " ", 1)
        .replace(":00Z", "Z")
        .replace('Z', " UTC")
}

/// As `10% on, 90% off`.
#[must_use]
pub fn shares(shares: &Shares) -> String {
    named_shares(shares, &str::to_owned)
}

/// As [`shares`], with a name in place of each variant's key.
pub(crate) fn named_shares(shares: &Shares, name: &dyn Fn(&str) -> String) -> String {
    let part = |(variant, share): (&String, &f64)| {
        format!(
            "{} {}",
            percent(*share, UpTo(2)),
            if variant.is_empty() {
                CODE_DEFAULT.to_owned()
            } else {
                name(variant)
            }
        )
    };
    if shares.is_empty() {
        return "depends on the JsonLogic targeting".to_owned();
    }
    shares.iter().rev().map(part).collect::<Vec<_>>().join(", ")
}

fn condition(condition: &Condition) -> String {
    let is_text = |text: &str| {
        condition
            .values
            .iter()
            .any(|value| matches!(&value.kind, Some(Kind::StringValue(listed_text)) if listed_text == text))
    };

    // A value that is listed as text and as a number is shown once, without quotes.
    let plain: Vec<String> = condition
        .values
        .iter()
        .filter(|value| !matches!(value.kind, Some(Kind::StringValue(_))))
        .map(value_text)
        .collect();

    let bound = Bound::of(condition);
    let show = |value: &prost_types::Value| match &value.kind {
        Some(Kind::StringValue(text)) if bound.is_some() || plain.contains(text) => {
            Some(text.clone())
        }
        Some(Kind::StringValue(_)) => Some(value_text(value)),
        _ => Some(value_text(value)).filter(|text| !is_text(text)),
    };

    let values: Vec<String> = condition.values.iter().filter_map(show).collect();
    let [number, version, date] = match condition.operator() {
        Operator::Less => ["is less than", "is below version", "is before"],
        Operator::LessOrEqual => ["is at most", "is at most version", "is on or before"],
        Operator::Greater => ["is more than", "is above version", "is after"],
        Operator::GreaterOrEqual => ["is at least", "is at least version", "is on or after"],
        Operator::In if values.len() > 1 => ["is one of"; 3],
        Operator::NotIn if values.len() > 1 => ["is none of"; 3],
        Operator::Equals | Operator::In | Operator::Unspecified => ["is"; 3],
        Operator::NotEquals | Operator::NotIn => ["is not"; 3],
        Operator::StartsWith => ["starts with"; 3],
        Operator::EndsWith => ["ends with"; 3],
        Operator::Contains => ["contains"; 3],
        Operator::Exists => ["is set"; 3],
        Operator::Matches => ["matches"; 3],
        Operator::InNetwork => ["is in the network"; 3],
        Operator::InBuckets => return buckets(condition),
        Operator::NotExists => ["is not set"; 3],
        Operator::InSegment => ["the user is in segment"; 3],
        Operator::NotInSegment => ["the user is not in segment"; 3],
    };

    let verb = match bound {
        None if featureops_proto::internal::flag::time_bound(condition).is_some() => date,
        None => number,
        Some(Bound::Version(_)) => version,
        Some(_) => date,
    };

    let separator = if matches!(condition.operator(), Operator::In | Operator::NotIn) {
        ", "
    } else {
        " or "
    };

    let options = condition.options.as_deref().cloned().unwrap_or_default();
    let key = if options.or_targeting_key {
        " (or else the user's key)"
    } else {
        ""
    };

    let notes = [
        (options.ignore_case, " in any case"),
        (options.any_item, " (of a list, any item)"),
        (options.convert, " (as text or number)"),
    ];

    let notes: String = notes
        .iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, note)| *note)
        .collect();

    let text = format!(
        "{}{key} {verb} {}",
        condition.attribute,
        values.join(separator)
    )
    .trim()
    .to_owned()
        + &notes;

    if options.negate {
        format!("not ({text})")
    } else {
        text
    }
}

fn buckets(condition: &Condition) -> String {
    let options = condition.options.as_deref().cloned().unwrap_or_default();
    let end = |at: usize| {
        let share = condition
            .values
            .get(at)
            .and_then(featureops_evaluation::as_float)
            .unwrap_or(0.0);
        basis_points((share * 1e4).round() as u32)
    };
    let not = if options.negate { " not" } else { "" };
    let hashing = options.hashing.as_ref().map(hashing).unwrap_or_default();
    format!(
        "the user is{not} in the buckets from {} to {}{hashing}",
        end(0),
        end(1)
    )
}

fn hashing(hashing: &featureops_proto::v1::Hashing) -> String {
    use featureops_proto::v1::hashing::Function;
    let product = match hashing.function() {
        Function::Unspecified => return String::new(),
        Function::Launchdarkly => "LaunchDarkly",
        Function::Unleash | Function::UnleashVariant => "Unleash",
        Function::Growthbook1 | Function::Growthbook2 => "GrowthBook",
        Function::Flipt | Function::FliptThreshold => "Flipt",
        Function::Flagsmith => "Flagsmith",
    };
    let by = if hashing.attributes.is_empty() {
        String::new()
    } else {
        format!(" by {}", hashing.attributes.join(" or "))
    };
    format!("{by}, hashed as in {product} with {:?}", hashing.seed)
}

#[must_use]
pub fn conditions(conditions: &[Condition]) -> String {
    conditions
        .iter()
        .map(condition)
        .collect::<Vec<_>>()
        .join(" and ")
}

/// Who is in a part of a flag's users. `None` for those who are in no other part.
#[must_use]
pub fn audience(part: &featureops_evaluation::lint::Part) -> Option<String> {
    const MAX_EXCEPTIONS: usize = 6;
    let conditions_text = Some(conditions(&part.conditions)).filter(|text| !text.is_empty())?;
    let exceptions: Vec<String> = part
        .exceptions
        .iter()
        .take(MAX_EXCEPTIONS)
        .map(|exception| conditions(exception))
        .collect();
    Some(match part.exceptions.len() {
        0 => conditions_text,
        1..=MAX_EXCEPTIONS => format!(
            "{conditions_text}, except if {}",
            exceptions.join(", or if ")
        ),
        _ => format!("{conditions_text}, and no earlier rule applies"),
    })
}

#[must_use]
pub fn rule(rule: &Rule) -> String {
    let served = match &rule.serve {
        Some(Serve::Variant(variant)) => variant.clone(),
        Some(Serve::Split(split)) => {
            let parts = split.variants.iter().map(|part| {
                format!(
                    "{} {}",
                    basis_points(part.weight_basis_points),
                    part.variant
                )
            });

            let by = if split.attribute.is_empty() {
                split.hashing.as_deref().map(hashing).unwrap_or_default()
            } else {
                format!(" by {}", split.attribute)
            };

            parts.collect::<Vec<_>>().join(", ")
                + &by
                + if split.sticky { "" } else { " (not sticky)" }
        }
        Some(Serve::Ramp(ramp)) => format!(
            "{} to {} on {}, rising to {} on {}{}{}",
            ramp.variant,
            basis_points(ramp.start_basis_points),
            time(ramp.start_time.as_ref()),
            basis_points(ramp.end_basis_points.unwrap_or(10_000)),
            time(ramp.end_time.as_ref()),
            if ramp.otherwise.is_empty() {
                ""
            } else {
                ", and the rest "
            },
            ramp.otherwise
        ),
        None => "nothing".to_owned(),
    };

    match conditions(&rule.conditions).as_str() {
        "" => format!("serve everyone {served}"),
        conditions => format!("if {conditions}, serve {served}"),
    }
}

/// The part of a definition that a line belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// Its label says which.
    Setting,
    Metadata,
    Variant,
    Clients,
    State,
    Override,
    Prerequisite,
    /// With the rule's index.
    Rule(usize),
    Default,
}

/// One line of a definition.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Line {
    pub part: Part,
    pub label: String,
    pub value: String,
}

#[derive(Default)]
#[non_exhaustive]
pub struct Lines(pub Vec<Line>);

impl Lines {
    fn add(&mut self, label: &str, value: &str) {
        self.add_to(Part::Setting, label, value);
    }

    fn add_to(&mut self, part: Part, label: &str, value: &str) {
        if !value.is_empty() {
            self.0.push(Line {
                part,
                label: label.to_owned(),
                value: value.to_owned(),
            });
        }
    }

    /// `label_of` may give a part's lines another label.
    #[must_use]
    pub fn text(&self, label_of: impl Fn(Part) -> Option<String>) -> String {
        let mut text = String::new();
        for Line { part, label, value } in &self.0 {
            let label = label_of(*part).unwrap_or_else(|| label.clone());
            // A line break in a description could otherwise pass for a line of a diff.
            text += &format!("{label}: {value}").replace(char::is_control, " ");
            text.push('\n');
        }
        text
    }
}

/// Whether the rule has only the name that it got by itself, such as `rule-2`.
#[must_use]
pub fn is_unnamed(rule: &Rule) -> bool {
    let stem = rule
        .id
        .trim_end_matches(|letter: char| letter == '-' || letter.is_ascii_digit());
    rule.name.is_empty() && matches!(stem, "rule" | "rollout")
}

/// A flag's definition, one line per setting and rule.
#[must_use]
pub fn flag(flag: &Flag) -> String {
    flag_lines(flag).text(|_| None)
}

/// As [`flag`], but a rule that nobody has named goes by its position.
#[must_use]
pub fn numbered_flag(flag: &Flag) -> String {
    flag_lines(flag).text(|part| match part {
        Part::Rule(index) if is_unnamed(flag.rules.get(index)?) => {
            Some(format!("Rule {}", index + 1))
        }
        _ => None,
    })
}

/// The lines of [`flag`].
#[must_use]
pub fn flag_lines(flag: &Flag) -> Lines {
    let mut lines = Lines::default();
    lines.add("Display name", &flag.display_name);
    lines.add("Description", &flag.description);
    lines.add("Owner", &flag.owner);
    lines.add("Tags", &flag.tags.join(", "));
    lines.add(
        "Purpose",
        &if flag.purpose == 0 {
            String::new()
        } else {
            flag.purpose().as_str_name().to_lowercase()
        },
    );

    for (name, value) in flag.metadata.iter().flat_map(|metadata| &metadata.fields) {
        lines.add_to(
            Part::Metadata,
            &format!("Metadata {name}"),
            &value_text(value),
        );
    }
    if flag.stale_after_seconds > 0 {
        lines.add(
            "Serves the safe variant once a node is behind by",
            &span_text(flag.stale_after_seconds),
        );
    }

    for (name, value) in &flag.variants {
        lines.add_to(
            Part::Variant,
            &format!("Variant {name}"),
            &value_text(value),
        );
    }
    lines.add(
        "Whole numbers",
        if flag.float_variants {
            "are floats"
        } else {
            ""
        },
    );

    lines.add_to(
        Part::Clients,
        "Browsers and apps",
        if flag.for_clients { "may see it" } else { "" },
    );

    lines.add("Safe variant", flag.safe_variant());
    lines.add("Off variant", flag.off_variant());
    let off = if flag.disabled_serves_safe && flag.disabled_serves_off {
        "off, serving the variant that means off"
    } else if flag.disabled_serves_safe {
        "off, serving the safe variant"
    } else {
        "off, serving the fallback value"
    };

    lines.add_to(
        Part::State,
        "State",
        if flag.disabled {
            off
        } else {
            "serving by its rules"
        },
    );

    for (user, variant) in &flag.forced {
        lines.add_to(Part::Override, &format!("Override for {user}"), variant);
    }
    for prerequisite in &flag.prerequisites {
        lines.add_to(
            Part::Prerequisite,
            &format!("Requires {} to serve", prerequisite.flag),
            &prerequisite.variants.join(" or "),
        );
    }

    for (index, flag_rule) in flag.rules.iter().enumerate() {
        lines.add_to(
            Part::Rule(index),
            &format!("Rule {}", rule_name(flag_rule)),
            &rule(flag_rule),
        );
    }
    lines.add("JsonLogic targeting", &flag.targeting);
    lines.add_to(
        Part::Default,
        "Everyone else",
        flag.default_variant.as_deref().unwrap_or(CODE_DEFAULT),
    );

    lines
}

/// A segment's definition, one line per setting.
#[must_use]
pub fn segment(segment: &Segment) -> String {
    let mut lines = Lines::default();
    lines.add("Description", &segment.description);
    lines.add("Owner", &segment.owner);
    lines.add("Tags", &segment.tags.join(", "));
    segment
        .clauses
        .iter()
        .for_each(|clause| lines.add("Includes users if", &conditions(&clause.conditions)));
    lines.add("List", &plural(segment.unit_count, "user"));
    lines.text(|_| None)
}

/// What an import said about a flag, as `Unleash, kill-switch, created 2022-03-01`.
#[must_use]
pub fn origin(origin: &featureops_proto::v1::FlagOrigin) -> String {
    let date = |what: &str, time: Option<prost_types::Timestamp>| {
        time.map(|time| format!("{what} {:.10}", time.to_string()))
    };
    let parts = [
        Some(origin.source.clone()),
        Some(origin.r#type.clone()),
        date("created", origin.create_time),
        date("changed", origin.update_time),
        origin.stale.then(|| "marked stale".to_owned()),
    ];
    parts
        .into_iter()
        .flatten()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join(", ")
}
