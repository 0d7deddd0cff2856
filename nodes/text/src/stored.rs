//! Display wording for stored messages.
//!
//! The state machine's refusals are hashed into the audit log, and a decision's sentences must replay byte
//! for byte, so released ones can never change. `stored.txt` maps them to what users see, one
//! `pattern => replacement` per line. In a pattern, `{}` captures a value. In a replacement, `{0}` inserts
//! the first capture and `{0:share}` also formats it. The first line that fits is used.
//!
//! A replacement names no command and no option, because the console shows it. A line may end with
//! `=> hint`, which has those for the command line.

use crate::format::{digits, number_text};
use crate::span::moment_text;

/// Longer text is shown unchanged, which also bounds the recursion of `{0:text}`.
const MAX_BYTES: usize = 1024;

/// How a replacement words a metric's key in `{0:metric}`, and a value in `{1:amount}`. That is a value of the metric in `{0}`.
#[derive(Clone, Copy)]
pub struct MetricWords<'a> {
    pub name: &'a dyn Fn(&str) -> String,
    pub amount: &'a dyn Fn(&str, f64) -> String,
}

impl MetricWords<'_> {
    /// For a reader who knows nothing about the metrics.
    pub const KEYS: MetricWords<'static> = MetricWords {
        name: &|key| key.to_owned(),
        amount: &|_, value| digits(value, 4),
    };
}

/// The display form of a stored message. Unknown text is returned unchanged.
#[must_use]
pub fn display(text: &str) -> String {
    display_with(text, MetricWords::KEYS)
}

/// Like [`display`], with the names and units of metrics.
#[must_use]
pub fn display_with(text: &str, words: MetricWords<'_>) -> String {
    reword(text, words).unwrap_or_else(|| text.to_owned())
}

/// Like [`display`], for audit details and schedule errors, which may have the form `field: message`.
#[must_use]
pub fn detail(text: &str) -> String {
    text.split_once(": ")
        .and_then(|(field, message)| {
            Some(format!("{field}: {}", reword(message, MetricWords::KEYS)?))
        })
        .unwrap_or_else(|| display(text))
}

/// How to follow a stored message on the command line.
#[must_use]
pub fn hint(text: &str) -> Option<String> {
    let (rule, values) = first_fit(text)?;
    fill(rule.hint?, &values, MetricWords::KEYS)
}

struct Rule {
    pattern: &'static str,
    replacement: &'static str,
    hint: Option<&'static str>,
}

fn rules() -> impl Iterator<Item = Rule> {
    include_str!("stored.txt").lines().filter_map(|line| {
        let mut parts = line.split(" => ");
        Some(Rule {
            pattern: parts.next()?,
            replacement: parts.next()?,
            hint: parts.next(),
        })
    })
}

/// The first rule that can word the text, and the values that it captures.
fn first_fit(text: &str) -> Option<(Rule, Vec<&str>)> {
    if text.len() > MAX_BYTES {
        return None;
    }
    rules().find_map(|rule| {
        let values = captures(rule.pattern, text)?;
        fill(rule.replacement, &values, MetricWords::KEYS).map(|_| (rule, values))
    })
}

fn reword(text: &str, words: MetricWords<'_>) -> Option<String> {
    let (rule, values) = first_fit(text)?;
    fill(rule.replacement, &values, words)
}

fn captures<'a>(pattern: &str, text: &'a str) -> Option<Vec<&'a str>> {
    let pieces: Vec<&str> = pattern.split("{}").collect();
    let [first, middle @ .., last] = pieces.as_slice() else {
        return (pattern == text).then(Vec::new);
    };
    let mut rest = text.strip_prefix(*first)?.strip_suffix(*last)?;
    let mut values = Vec::new();
    for piece in middle {
        let (value, after) = rest.split_once(*piece)?;
        values.push(value);
        rest = after;
    }
    values.push(rest);
    Some(values)
}

fn fill(replacement: &str, values: &[&str], words: MetricWords<'_>) -> Option<String> {
    let mut pieces = replacement.split('{');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (slot, after) = piece.split_once('}')?;
        let (index, format) = slot.split_once(':').unwrap_or((slot, ""));
        let value = values.get(index.parse::<usize>().ok()?)?;
        text.push_str(&match format {
            "metric" => (words.name)(value),
            "amount" => (words.amount)(values.first()?, value.parse().ok()?),
            _ => formatted(value, format)?,
        });
        text.push_str(after);
    }
    Some(text)
}

fn formatted(value: &str, format: &str) -> Option<String> {
    let number = value.parse::<f64>().ok();
    Some(match format {
        "" => value.to_owned(),
        "text" => display(value),
        "number" => digits(number?, 4),
        "share" => format!("{}%", number_text(number? / 100.0)),
        "time" => moment_text(Some(&featureops_proto::timestamp(value.parse().ok()?))),
        // The value is the logarithm of an e-value, whose reciprocal is an anytime-valid p-value.
        "p" => match std::f64::consts::E.powf(-number?).min(1.0) {
            p if p < 0.001 => "< 0.001".to_owned(),
            p => format!("= {}", digits(p, 2)),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_is_valid_and_reachable() {
        for rule in rules() {
            let values = vec!["7"; rule.pattern.matches("{}").count()];
            let text = rule.pattern.replace("{}", "7");

            assert_eq!(
                Some(display(&text)),
                fill(rule.replacement, &values, MetricWords::KEYS),
                "{text}"
            );
            let expected = rule
                .hint
                .map(|hint| fill(hint, &values, MetricWords::KEYS).unwrap());
            assert_eq!(hint(&text), expected, "{text}");
        }
    }

    #[test]
    fn values_are_converted_and_rounded() {
        assert_eq!(
            detail("weights: arms that are not established would have 5000, the cap is 2000"),
            "weights: new variants would get 50% of traffic; their limit is 20%"
        );
        assert_eq!(
            hint("arms that are not established would have 5000, the cap is 2000").unwrap(),
            "--new-arm-cap allows 20%"
        );
        assert_eq!(
            display(
                "Evidence against no harm, valid at every look, is e^11.78269747; e^4.094344562 is needed."
            ),
            "The regression is significant (sequential p < 0.001; threshold p = 0.017)."
        );
        assert_eq!(
            display("1250 basis points of traffic change arm."),
            "12.5% of traffic moves."
        );
    }

    #[test]
    fn a_recorded_harm_has_its_metric_s_name_and_unit() {
        let words = MetricWords {
            name: &|_| "Cancellations".to_owned(),
            amount: &|_, value| format!("{}%", digits(100.0 * value, 3)),
        };
        assert_eq!(
            display_with("cancel-rate is 0.0313 on on and 0.0100 on control.", words),
            "Cancellations is 3.13% for 'on', and 1% for control."
        );
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in ["", "0 to 10000 basis points", "née: {0}"] {
            assert_eq!(detail(text), text);
        }
    }
}
