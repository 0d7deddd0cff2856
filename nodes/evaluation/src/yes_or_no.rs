//! Yes-or-no values in events and tables, where one system writes `true`, another `t` and a third `1`.

use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;
use prost_types::Value;

use crate::context::Seen;

/// The texts that stand for yes or for no, in lower case.
#[must_use]
pub const fn spellings(is_yes: bool) -> [&'static str; 7] {
    if is_yes {
        ["true", "t", "yes", "y", "on", "1", "1.0"]
    } else {
        ["false", "f", "no", "n", "off", "0", "0.0"]
    }
}

/// `None` if the text is neither yes nor no.
#[must_use]
pub fn of_text(text: &str) -> Option<bool> {
    let is_spelled = |is_yes: &bool| {
        spellings(*is_yes)
            .iter()
            .any(|word| word.eq_ignore_ascii_case(text))
    };

    [true, false].into_iter().find(is_spelled)
}

/// `None` if the value is neither yes nor no.
#[must_use]
pub fn of_value(value: &Value) -> Option<bool> {
    of_seen(&Seen::of(Some(value)))
}

fn of_seen(seen: &Seen<'_>) -> Option<bool> {
    match seen {
        Seen::Boolean(is_yes) => Some(*is_yes),
        Seen::Number(1.0) => Some(true),
        Seen::Number(0.0) => Some(false),
        Seen::Text(text) => of_text(text),
        _ => None,
    }
}

/// A yes or a no that a condition compares with.
#[derive(Debug)]
pub(crate) struct Literal {
    is_yes: bool,
    is_text: bool,
}

impl Literal {
    pub(crate) fn all_of(condition: &Condition) -> Vec<Self> {
        let tests_equality = matches!(
            condition.operator(),
            Operator::Equals | Operator::NotEquals | Operator::In | Operator::NotIn
        );
        if !tests_equality {
            return Vec::new();
        }

        let literal = |value: &Value| {
            Some(Self {
                is_yes: of_value(value)?,
                is_text: matches!(Seen::of(Some(value)), Seen::Text(_)),
            })
        };

        condition.values.iter().filter_map(literal).collect()
    }

    /// Two texts never match in this way, because the country `NO` is not the grade `F`.
    pub(crate) fn matches(&self, seen: &Seen<'_>) -> bool {
        let are_both_texts = self.is_text && matches!(seen, Seen::Text(_));

        !are_both_texts && of_seen(seen) == Some(self.is_yes)
    }
}
