//! Collects the names that the parser may match, and turns its conditions into the API's.
//!
//! Audiences come from segments and the values in existing rules, and for a caller who may edit also from sampled contexts.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_core::gather::{Gathered, Question};
use featureops_language::{self as language, Catalog, KnownFlag, Parser, SEGMENT, USER};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, ValueType};
use featureops_text::format::{key_of, value_text};
use featureops_values::zone;
use parking_lot::Mutex;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

use super::Caller;

pub const EMAIL: &str = "email";
const MAX_ATTRIBUTES: usize = 256;
/// For each attribute, from rules and the sample together.
const MAX_VALUES: usize = 16_384;
const MAX_SAMPLED_VALUES: usize = 256;
const MAX_TEXT_CHARS: usize = 200;
const SAMPLED_USERS: usize = 1_000;
const MAX_RECENT_PARSERS: usize = 8;

/// The latest parser of each environment. Its indexes are reused only for equal names, so it never affects an answer.
static RECENT: Mutex<BTreeMap<String, Arc<Parser>>> = Mutex::new(BTreeMap::new());

/// The typed values of each attribute, by their text.
#[derive(Clone, Default)]
pub struct Values(BTreeMap<String, BTreeMap<String, Value>>);

pub fn plain_text(value: &Value) -> String {
    match &value.kind {
        Some(Kind::StringValue(text)) => text.clone(),
        _ => value_text(value),
    }
}

impl Values {
    fn add(&mut self, attribute: &str, values: &[Value], max: usize) {
        if attribute.is_empty()
            || attribute == USER
            || (self.0.len() >= MAX_ATTRIBUTES && !self.0.contains_key(attribute))
        {
            return;
        }
        let known = self.0.entry(attribute.to_owned()).or_default();
        let entries = values
            .iter()
            .map(|value| (plain_text(value), value.clone()))
            .filter(|(text, _)| text.len() <= MAX_TEXT_CHARS);
        known.extend(entries.take(max.saturating_sub(known.len())));
    }

    fn add_context(&mut self, prefix: &str, context: &Struct) {
        for (name, value) in &context.fields {
            match &value.kind {
                Some(Kind::StructValue(inner)) => {
                    self.add_context(&format!("{prefix}{name}."), inner)
                }
                _ => self.add(
                    &format!("{prefix}{name}"),
                    std::slice::from_ref(value),
                    MAX_SAMPLED_VALUES,
                ),
            }
        }
    }

    /// A value keeps the type that the attribute is known to have.
    pub fn typed(&self, attribute: &str, text: &str) -> Value {
        let known = self
            .0
            .get(attribute)
            .and_then(|known| known.get(text).or_else(|| known.values().next()));
        if [USER, SEGMENT].contains(&attribute)
            || known.is_some_and(|value| matches!(value.kind, Some(Kind::StringValue(_))))
        {
            return text.into();
        }
        match (text.parse::<bool>(), text.parse::<f64>()) {
            (Ok(truth), _) => truth.into(),
            (_, Ok(number)) if number.is_finite() => number.into(),
            _ => text.into(),
        }
    }

    /// Whether a condition names users by an address, in an environment that has the attribute `email`.
    pub fn means_email(&self, condition: &language::Condition) -> bool {
        condition.attribute == USER
            && self.0.contains_key(EMAIL)
            && condition.values.iter().all(|value| value.contains('@'))
    }

    pub fn condition(&self, condition: &language::Condition) -> Condition {
        if self.means_email(condition) {
            return self.condition(&language::Condition {
                attribute: EMAIL.to_owned(),
                ..condition.clone()
            });
        }

        let is_segment = condition.attribute == SEGMENT;
        let is_single = condition.values.len() == 1;
        let operator = match condition.operator {
            language::Operator::In if is_segment => Operator::InSegment,
            language::Operator::NotIn if is_segment => Operator::NotInSegment,
            language::Operator::In if is_single => Operator::Equals,
            language::Operator::NotIn if is_single => Operator::NotEquals,
            language::Operator::In => Operator::In,
            language::Operator::NotIn => Operator::NotIn,
            language::Operator::AtLeast => Operator::GreaterOrEqual,
            language::Operator::AtMost => Operator::LessOrEqual,
            language::Operator::Above => Operator::Greater,
            language::Operator::Below => Operator::Less,
            language::Operator::EndsWith => Operator::EndsWith,
        };

        Condition {
            attribute: if is_segment {
                String::new()
            } else {
                condition.attribute.clone()
            },
            operator: operator.into(),
            values: condition
                .values
                .iter()
                .map(|text| self.typed(&condition.attribute, text))
                .collect(),
            options: None,
        }
    }
}

fn parser_for(catalog: Catalog) -> Arc<Parser> {
    let environment = catalog.environment.clone();
    let previous = RECENT.lock().get(&environment).cloned();
    let parser = Arc::new(match &previous {
        Some(previous) => previous.with_catalog(catalog),
        None => Parser::new(catalog).with_zones(zone::meanings),
    });
    let mut recent = RECENT.lock();
    if previous.is_none() && recent.len() >= MAX_RECENT_PARSERS {
        recent.pop_last();
    }
    recent.insert(environment, Arc::clone(&parser));
    parser
}

/// Asks for the users whose attributes the parser may match.
pub fn question(caller: &Caller) -> Question {
    Question::users(&caller.environment, None, SAMPLED_USERS)
}

pub fn load(
    caller: &Caller,
    gathered: &Gathered,
) -> (Arc<Parser>, Values, language::request::Names) {
    let host = &caller.host;
    let environment = &caller.environment;
    let flags = caller.flags(false);
    let (segments, metrics) = host.replica.read(|state| {
        (
            state.segments(environment, "", usize::MAX),
            state.metrics(environment, "", usize::MAX),
        )
    });

    let mut values = Values::default();
    let in_rules = flags
        .iter()
        .flat_map(|flag| &flag.rules)
        .flat_map(|rule| &rule.conditions);

    let in_segments = segments
        .iter()
        .flat_map(|segment| &segment.clauses)
        .flat_map(|clause| &clause.conditions);

    // Long lists come last, so that they take no room from short ones.
    let mut conditions = Vec::from_iter(in_rules.chain(in_segments));
    conditions.sort_by_key(|condition| condition.values.len());
    for condition in conditions {
        let is_fragment = matches!(
            condition.operator(),
            Operator::StartsWith | Operator::EndsWith | Operator::Contains
        );

        values.add(
            &condition.attribute,
            if is_fragment { &[] } else { &condition.values },
            MAX_VALUES,
        );
    }

    flags
        .iter()
        .flat_map(featureops_proto::internal::flag::split_attributes)
        .for_each(|name| values.add(name, &[], MAX_VALUES));

    // Real users' attributes take the same role here as in impact analysis.
    if caller.may_call("ImpactService/AssessImpact").is_ok() {
        let mut sampled = Values::default();
        for context in gathered.audience(&host.replica, SAMPLED_USERS).contexts {
            sampled.add_context("", &context);
        }
        for (name, seen) in sampled.0 {
            values.add(&name, &Vec::from_iter(seen.into_values()), MAX_VALUES);
        }
    }

    let known = flags.iter().map(|flag| {
        let known = KnownFlag {
            // The parser finds a flag by the words of its description, and so also by its display name.
            description: format!("{} {}", flag.display_name, flag.description)
                .trim()
                .chars()
                .take(MAX_TEXT_CHARS)
                .collect(),
            variants: flag
                .variants
                .keys()
                .filter(|_| flag.r#type() != ValueType::Boolean)
                .cloned()
                .collect(),
            killed: flag.trip.is_some(),
        };

        (key_of(&flag.name).to_owned(), known)
    });

    let catalog = Catalog {
        now: caller.now(),
        environment: environment.clone(),
        flags: known.collect(),
        segments: segments
            .iter()
            .map(|segment| key_of(&segment.name).to_owned())
            .collect(),
        metrics: metrics
            .iter()
            .map(|metric| key_of(&metric.name).to_owned())
            .collect(),
        attributes: values
            .0
            .iter()
            .map(|(name, known)| (name.clone(), known.keys().cloned().collect()))
            .collect(),
    };

    let mut names = experiments(caller);
    names.number_flags.extend(
        flags
            .iter()
            .filter(|flag| flag.r#type() == ValueType::Number)
            .map(|flag| key_of(&flag.name).to_owned()),
    );

    (parser_for(catalog), values, names)
}

fn experiments(caller: &Caller) -> language::request::Names {
    let mut names = language::request::Names::default();
    let experiments = caller
        .host
        .replica
        .read(|state| state.experiments(&caller.environment, "", usize::MAX));

    for experiment in experiments.iter().filter(|experiment| {
        caller
            .grant()
            .is_none_or(|grant| grant.covers_flag(&experiment.flag))
    }) {
        let key = key_of(&experiment.name);
        let variants = experiment
            .arms
            .iter()
            .map(|arm| arm.variant.clone())
            .collect();

        match experiment.start_time.or(experiment.end_time) {
            None => names.add_draft(key, &experiment.flag, variants),
            Some(_) => names.add_experiment(
                key,
                &experiment.flag,
                variants,
                experiment.end_time.is_some(),
            ),
        }
    }

    names
}
