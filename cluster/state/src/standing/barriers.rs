//! Finds what keeps every user from a variant, as far as the definitions alone show it.

use std::collections::BTreeSet;

use featureops_proto::log::FlagRecord;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Prerequisite, Rule, WeightedVariant};
use prost_types::value::Kind;

use super::Barrier;
use crate::State;
use crate::flags::audiences::implies;
use crate::flags::dependency_graph::MAX_LEVELS;
use crate::guards::shares;
use crate::replay::levels;
use crate::state::{Key, key};

impl State {
    /// What keeps all users from a rule, or without one, from the experiment that comes after the rules.
    pub(super) fn barrier(&self, record: &FlagRecord, target: Option<&Rule>) -> Option<Barrier> {
        self.barrier_with(record, target, None)
    }

    /// The barrier if `instead` took the place of the stored record of a flag that this one requires.
    pub(crate) fn barrier_with(
        &self,
        record: &FlagRecord,
        target: Option<&Rule>,
        instead: Option<&FlagRecord>,
    ) -> Option<Barrier> {
        let environment = record.environment.as_str();
        let Some(flag) = crate::flags::unarchived_definition(record) else {
            return Some(Barrier::Archived);
        };
        if flag.disabled {
            return Some(Barrier::Off);
        }

        let mut prerequisites = flag.prerequisites.iter();
        if let Some(unmet) = prerequisites.find(|wanted| {
            self.never_serves(environment, wanted, instead, None, &mut BTreeSet::new())
        }) {
            return Some(Barrier::Prerequisite {
                flag: unmet.flag.clone(),
                variants: unmet.variants.clone(),
            });
        }

        let audience = target.map_or(&[][..], |rule| rule.conditions.as_slice());
        let empty_audience = audience
            .iter()
            .find_map(|condition| self.empty_segment(environment, condition, Operator::InSegment));
        if empty_audience.is_some() {
            return empty_audience;
        }

        flag.rules
            .iter()
            .take_while(|rule| target.is_none_or(|target| target.id != rule.id))
            .find_map(|rule| self.takes_audience(environment, rule, audience))
            .or_else(|| match target {
                Some(_) => None,
                None => self.takes_segment(environment, &flag.rules),
            })
    }

    /// Whether a prerequisite keeps all users from the flag, so that time shows nothing about its variants.
    /// `instead` takes the place of a required flag's stored record.
    pub(crate) fn lacks_prerequisite(&self, flag: &Key, instead: Option<&FlagRecord>) -> bool {
        let record = self.flags.get(flag);
        let definition = record.and_then(|record| record.definition.as_ref());

        self.feature_level() >= levels::LASTING_GUARDS
            && definition
                .into_iter()
                .flat_map(|definition| &definition.prerequisites)
                .any(|wanted| {
                    self.never_serves(&flag.0, wanted, instead, None, &mut BTreeSet::new())
                })
    }

    /// The barrier where one rule leaves only a segment to the experiment, and other rules take all of that segment.
    fn takes_segment(&self, environment: &str, rules: &[Rule]) -> Option<Barrier> {
        let taking = |audience: &[Condition]| {
            let mut all = rules.iter();
            all.find_map(|rule| self.takes_audience(environment, rule, audience))
        };

        rules.iter().find_map(|rule| {
            let [outside] = rule.conditions.as_slice() else {
                return None;
            };
            let [value] = outside.values.as_slice() else {
                return None;
            };
            if outside.operator() != Operator::NotInSegment {
                return None;
            }

            let inside = Condition {
                operator: Operator::InSegment.into(),
                ..outside.clone()
            };
            taking(&[inside]).or_else(|| {
                let Some(Kind::StringValue(segment)) = &value.kind else {
                    return None;
                };
                let id = key(environment, segment);
                if self.segment_units.contains_key(&id) {
                    return None;
                }

                let clauses = &self.segments.get(&id)?.definition.as_ref()?.clauses;
                let by_clause = clauses.iter().map(|clause| taking(&clause.conditions));
                by_clause.collect::<Option<Vec<_>>>()?.pop()
            })
        })
    }

    /// The barrier that a rule is, if it holds for everyone in an audience.
    fn takes_audience(
        &self,
        environment: &str,
        rule: &Rule,
        audience: &[Condition],
    ) -> Option<Barrier> {
        let mut barrier = None;
        for condition in &rule.conditions {
            if !audience.iter().any(|given| implies(given, condition)) {
                barrier =
                    Some(self.empty_segment(environment, condition, Operator::NotInSegment)?);
            }
        }

        barrier.or_else(|| {
            Some(Barrier::Rule {
                id: rule.id.clone(),
            })
        })
    }

    /// The barrier of a condition with this operator, if none of its segments has a member.
    fn empty_segment(
        &self,
        environment: &str,
        condition: &Condition,
        operator: Operator,
    ) -> Option<Barrier> {
        if condition.operator() != operator {
            return None;
        }

        let mut segments = condition
            .values
            .iter()
            .filter_map(|value| match &value.kind {
                Some(Kind::StringValue(segment)) => Some(segment),
                _ => None,
            });
        let is_empty = |segment: &String| {
            let id = key(environment, segment);
            let definition = self
                .segments
                .get(&id)
                .and_then(|record| record.definition.as_ref());
            definition.is_some_and(|definition| definition.clauses.is_empty())
                && !self.segment_units.contains_key(&id)
        };

        let segment = segments.clone().next()?.clone();
        segments
            .all(is_empty)
            .then_some(Barrier::EmptySegment { segment })
    }

    /// Whether the other flag's definition leaves no way to serve a wanted variant, apart from overrides.
    #[must_use]
    pub fn is_never_met(&self, environment: &str, wanted: &Prerequisite) -> bool {
        self.never_serves(environment, wanted, None, None, &mut BTreeSet::new())
    }

    /// Whether nobody meets a prerequisite at this time, apart from overrides. A ramp or a segment may still come to serve it.
    pub(crate) fn is_unmet_at(
        &self,
        environment: &str,
        wanted: &Prerequisite,
        time_ms: i64,
    ) -> bool {
        self.never_serves(
            environment,
            wanted,
            None,
            Some(time_ms),
            &mut BTreeSet::new(),
        )
    }

    /// With `at_ms`, a ramp serves only its shares of that time, and a rule for an empty segment serves nobody.
    /// `asked` bounds the walk: a flag that is reached twice, or beyond the limit, counts as met.
    fn never_serves(
        &self,
        environment: &str,
        wanted: &Prerequisite,
        instead: Option<&FlagRecord>,
        at_ms: Option<i64>,
        asked: &mut BTreeSet<String>,
    ) -> bool {
        if asked.len() >= MAX_LEVELS || !asked.insert(wanted.flag.clone()) {
            return false;
        }
        let stored = self.flags.get(&key(environment, &wanted.flag));
        let record = instead
            .filter(|record| record.flag == wanted.flag)
            .or(stored.map(AsRef::as_ref))
            .filter(|record| !record.archived);
        let Some((record, flag)) =
            record.and_then(|record| Some((record, record.definition.as_ref()?)))
        else {
            return true;
        };

        let is_wanted = |variant: &str| wanted.variants.iter().any(|name| name == variant);
        if record.trip.is_some() {
            return !is_wanted(flag.safe_variant());
        }
        if flag.disabled {
            return true;
        }

        let by_default = is_wanted(flag.default_variant());
        let mut prerequisites = flag.prerequisites.iter();
        if prerequisites
            .any(|prerequisite| self.never_serves(environment, prerequisite, instead, at_ms, asked))
        {
            return !by_default;
        }

        let has_share =
            |part: &WeightedVariant| part.weight_basis_points > 0 && is_wanted(&part.variant);
        let by_rule = |rule: &Rule| match (&rule.serve, at_ms) {
            (None, _) => false,
            (Some(Serve::Variant(variant)), _) => is_wanted(variant),
            (Some(Serve::Split(split)), _) => split.variants.iter().any(has_share),
            (Some(Serve::Ramp(_)), Some(time_ms)) => shares::weights(flag, rule, "", time_ms)
                .iter()
                .any(has_share),
            (Some(Serve::Ramp(ramp)), None) => {
                is_wanted(&ramp.variant) || is_wanted(&ramp.otherwise) || by_default
            }
        };
        let is_for_nobody = |condition: &Condition| {
            at_ms.is_some()
                && self
                    .empty_segment(environment, condition, Operator::InSegment)
                    .is_some()
        };

        for rule in &flag.rules {
            if by_rule(rule) && !rule.conditions.iter().any(is_for_nobody) {
                return false;
            }
            if rule.conditions.is_empty() {
                return !by_default || flag.prerequisites.is_empty();
            }
        }

        let by_experiment = self
            .allocation_of(record.experiment)
            .is_some_and(|allocation| allocation.variants.iter().any(|variant| is_wanted(variant)));
        !by_default && !by_experiment && flag.targeting.is_empty()
    }
}
