//! Which users a query keeps: a filter on their attributes, less the segments that it leaves out.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_evaluation::events::Filter;
use featureops_proto::internal::flag::plain_condition;
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Segment};
use featureops_values::UnitId;
use prost_types::Value;

use crate::dates::Dates;
use crate::ids::IdSet;
use crate::refusal::Refusal;

/// Lists the segments that a user was in at their exposure.
pub(crate) const SEGMENTS: &str = "#segments";
const MAX_DEPTH: usize = 8;

/// A condition on a user's attributes and ids.
#[derive(Debug)]
pub(crate) enum Rule {
    All(Vec<Rule>),
    Any(Vec<Rule>),
    Not(Box<Rule>),
    Attribute(Condition, Filter),
    /// One of the user's ids is among these.
    Listed(IdSet),
}

impl Rule {
    fn attribute(condition: &Condition) -> Result<Self, Refusal> {
        let given = std::slice::from_ref(condition);
        let filter = Filter::new(given, "filter")
            .map_err(|error| Refusal::new(error.to_string(), Filter::hint(given)))?;
        Ok(Self::Attribute(condition.clone(), filter))
    }

    pub fn any_condition(&self, is_wanted: fn(&Condition) -> bool) -> bool {
        match self {
            Self::All(rules) | Self::Any(rules) => {
                rules.iter().any(|rule| rule.any_condition(is_wanted))
            }
            Self::Not(rule) => rule.any_condition(is_wanted),
            Self::Attribute(condition, _) => is_wanted(condition),
            Self::Listed(_) => false,
        }
    }

    pub fn holds(&self, attributes: &BTreeMap<String, Value>, ids: &[i64]) -> bool {
        match self {
            Self::All(rules) => rules.iter().all(|rule| rule.holds(attributes, ids)),
            Self::Any(rules) => rules.iter().any(|rule| rule.holds(attributes, ids)),
            Self::Not(rule) => !rule.holds(attributes, ids),
            Self::Attribute(_, filter) => filter.holds(&|name| attributes.get(name)),
            Self::Listed(listed) => ids.iter().any(|id| listed.contains(id)),
        }
    }
}

/// What a segment is read from.
pub trait Segments {
    /// Its definition, and the hashes on its list.
    fn find(&self, key: &str) -> Option<(Segment, Vec<u64>)>;
    fn hash(&self, user: UnitId<'_>) -> u64;
    /// Whether the history keeps this attribute of every user who has it.
    fn keeps(&self, attribute: &str) -> bool;
    /// Whether it also did at the start. Otherwise early exposures may lack the attribute.
    fn always_kept(&self, attribute: &str) -> bool {
        self.keeps(attribute)
    }
    /// Whether exposures since the start list this segment's members.
    fn was_recorded(&self, segment: &Segment) -> bool;
    /// Whether it has changed since the start, so that early exposures list its members under other conditions.
    fn was_edited(&self, segment: &Segment) -> bool {
        !self.was_recorded(segment)
    }
}

#[derive(Debug, Default)]
pub struct Audience {
    pub(crate) rules: Vec<Rule>,
    /// The attributes that the filter reads.
    pub(crate) attributes: BTreeSet<String>,
    /// Only users who had this event count. Empty: none is needed.
    pub(crate) activation_event: String,
    pub(crate) dates: Dates,
    /// The segments that the experiment itself excludes. The last of the rules are theirs.
    pub(crate) excluded: Vec<String>,
}

impl Audience {
    /// # Errors
    /// A condition is invalid, a segment does not exist, or it reads an attribute that the history does not have.
    pub fn new(
        filter: &[Condition],
        excluded: &[String],
        segments: &dyn Segments,
    ) -> crate::Result<Self> {
        Ok(Self::or_refusal(filter, excluded, segments)?)
    }

    /// # Errors
    /// Those of [`Self::new`], with their hints.
    pub fn or_refusal(
        filter: &[Condition],
        excluded: &[String],
        segments: &dyn Segments,
    ) -> Result<Self, Refusal> {
        let mut rules = filter
            .iter()
            .map(|condition| rule_of(condition, segments, 0))
            .collect::<Result<Vec<_>, _>>()?;
        for key in excluded {
            rules.push(Rule::Not(Box::new(segment(key, segments, 0)?)));
        }
        let names = filter.iter().map(|condition| condition.attribute.clone());
        let attributes = names
            .filter(|name| !name.is_empty() && name != TARGETING_KEY_ATTRIBUTE)
            .collect();
        Ok(Self {
            rules,
            attributes,
            ..Self::default()
        })
    }

    /// This audience, less the users who did not have an event after their exposure.
    #[must_use]
    pub fn activated_by(self, event: &str) -> Self {
        Self {
            activation_event: event.to_owned(),
            ..self
        }
    }

    /// This audience, less the users and events outside these dates.
    #[must_use]
    pub fn within(self, dates: Dates) -> Self {
        Self { dates, ..self }
    }

    /// Leaves out a segment that the experiment's result excludes.
    ///
    /// # Errors
    /// The segment does not exist, or it reads an attribute that the history does not have.
    pub fn exclude(&mut self, key: &str, segments: &dyn Segments) -> Result<(), Refusal> {
        let members = segment(key, segments, 0)?;
        self.rules.push(Rule::Not(Box::new(members)));
        self.excluded.push(key.to_owned());
        Ok(())
    }

    /// Whether it leaves out nobody but the experiment's own excluded segments.
    #[must_use]
    pub fn is_unfiltered(&self) -> bool {
        self.rules.len() == self.excluded.len()
            && self.activation_event.is_empty()
            && self.dates.is_unlimited()
    }

    #[must_use]
    pub fn is_everyone(&self) -> bool {
        self.excluded.is_empty() && self.is_unfiltered()
    }
}

fn texts(condition: &Condition) -> impl Iterator<Item = &str> {
    condition.values.iter().filter_map(string_of)
}

/// Whether the condition names single users, so that their hashes can stand in for it.
fn names_users(condition: &Condition) -> bool {
    condition.attribute == TARGETING_KEY_ATTRIBUTE
        && matches!(
            condition.operator(),
            Operator::Equals | Operator::In | Operator::NotEquals | Operator::NotIn
        )
}

fn rule_of(condition: &Condition, segments: &dyn Segments, depth: usize) -> Result<Rule, Refusal> {
    let rule = match condition.operator() {
        Operator::InSegment | Operator::NotInSegment => Rule::Any(
            texts(condition)
                .map(|key| segment(key, segments, depth + 1))
                .collect::<Result<_, _>>()?,
        ),
        _ if names_users(condition) => Rule::Listed(
            texts(condition)
                .filter_map(|user| UnitId::of_text(user).ok())
                .map(|user| segments.hash(user).cast_signed())
                .collect(),
        ),
        _ => return Rule::attribute(condition),
    };

    let is_negated = matches!(
        condition.operator(),
        Operator::NotInSegment | Operator::NotEquals | Operator::NotIn
    );

    Ok(if is_negated {
        Rule::Not(Box::new(rule))
    } else {
        rule
    })
}

fn segment(key: &str, segments: &dyn Segments, depth: usize) -> Result<Rule, Refusal> {
    let found = segments.find(key).filter(|_| depth <= MAX_DEPTH);
    let (definition, listed) = found.ok_or_else(|| {
        Refusal::new(
            format!("there is no segment '{key:.128}'; choose one from the list of segments"),
            "see 'featureops segment list'",
        )
    })?;
    let mut rules = vec![Rule::Listed(
        listed.into_iter().map(u64::cast_signed).collect(),
    )];
    let mut attributes = definition
        .clauses
        .iter()
        .flat_map(|clause| &clause.conditions)
        .filter(|condition| !condition.attribute.is_empty() && !names_users(condition))
        .map(|condition| condition.attribute.as_str());

    let not_kept = attributes.clone().find(|name| !segments.keeps(name));
    let uses_record =
        attributes.any(|name| !segments.always_kept(name)) && segments.was_recorded(&definition);
    if uses_record {
        let member = plain_condition(SEGMENTS, Operator::Contains, vec![key.into()]);
        rules.push(Rule::attribute(&member)?);
    } else if let Some(unknown) = not_kept {
        let message = format!(
            "cannot tell who was in segment '{key}': its conditions were set after the start, and the history does not keep \
             '{unknown}'. Put those users' ids on the list of a segment without conditions instead"
        );
        return Err(Refusal::new(
            message,
            "add them with 'featureops segment add'",
        ));
    }

    let is_record_exact = uses_record && !segments.was_edited(&definition);
    if not_kept.is_none() && !is_record_exact {
        for clause in &definition.clauses {
            rules.push(Rule::All(
                clause
                    .conditions
                    .iter()
                    .map(|condition| rule_of(condition, segments, depth))
                    .collect::<Result<_, _>>()?,
            ));
        }
    }

    Ok(Rule::Any(rules))
}
