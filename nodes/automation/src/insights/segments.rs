//! Segment discovery on an experiment's sample, and the experiment that would confirm each finding.

use std::collections::BTreeMap;

use featureops_analysis::discover::{TOLD_MAX, TOO_FEW, message_of};
use featureops_analysis::live::Question;
use featureops_core::ingest::fixed_point::one;
use featureops_decision::analysis::balance::equal_shares;
use featureops_decision::analysis::segments::{
    Dimension, Finding, Search, Units, discover, linearise,
};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Arm, Condition, Experiment, MetricInput, NotableSegment, Role, Rule, SegmentCondition,
    SegmentConfirmation, SegmentFinding, SegmentSearch,
};
use featureops_proto::{Collection, Name};
use featureops_state::{ExperimentView, State};
use featureops_text::format::value_text;
use featureops_text::rule::describe_rule;

use super::confirmation::literal;
use super::traffic::Traffic;
use crate::Automation;
use crate::history::samples;

const NOTABLE_MAX: usize = 3;

/// Looks for segments under the primary metric, for each arm against control.
#[must_use]
pub fn search(
    state: &State,
    view: &ExperimentView,
    question: &Question,
    traffic: &Traffic,
) -> SegmentSearch {
    let unavailable = |why: &str| SegmentSearch {
        unavailable: why.to_owned(),
        ..SegmentSearch::default()
    };

    let Some(metric) = view
        .inputs
        .metrics
        .iter()
        .find(|metric| metric.role() == Role::Primary)
    else {
        return unavailable("the experiment has no primary metric");
    };

    let dimensions = &view.experiment.dimensions;
    if dimensions.is_empty() {
        return unavailable(
            "the experiment declares no dimensions, and the event history was off at its start; set them at \
             creation with --dimension, or see 'featureops history set'",
        );
    }

    let Ok(name) = Name::parse(&view.experiment.name, Collection::Experiments) else {
        return unavailable("the experiment's name cannot be read");
    };
    let sum = |sums: &[i64], slot: u32, scale: u32| {
        sums.get(slot as usize).copied().unwrap_or_default() as f64 / one(scale)
    };
    let users = state
        .sampled_units(name.environment, name.id)
        .map(|(unit, values, stay)| {
            let above = sum(&stay.sums, metric.slot, metric.decimal_scale);
            (
                (
                    unit,
                    state
                        .cohort_of(view.experiment.number, unit)
                        .unwrap_or(usize::MAX),
                ),
                stay.arm,
                values,
                above,
                sum(
                    &stay.sums,
                    metric.denominator_slot,
                    metric.denominator_decimal_scale,
                ),
            )
        });

    let rows = Rows::of(users, dimensions.len(), metric.kind() == Kind::Ratio);
    search_rows(&rows, dimensions, metric, view, question, traffic)
}

/// The clearest findings, as a result names them.
pub(super) fn notable(search: &SegmentSearch) -> Vec<NotableSegment> {
    // An effect of its own is worth naming only if the other users do not share it.
    let stands_out = |finding: &&SegmentFinding| {
        finding.against_others || finding.effect * finding.others_effect < 0.0
    };
    let mut findings: Vec<&SegmentFinding> = search.findings.iter().filter(stands_out).collect();
    findings.sort_by(|a, b| a.adjusted_p_value.total_cmp(&b.adjusted_p_value));
    let segment = |finding: &SegmentFinding| {
        let condition = |condition: &SegmentCondition| match condition.value.as_str() {
            "" => format!("{} is absent", condition.attribute),
            value => format!("{} = {}", condition.attribute, value_text(&literal(value))),
        };

        let conditions = Vec::from_iter(finding.conditions.iter().map(condition)).join(" and ");
        let text = format!(
            "{} Confirm this with an experiment of its own.",
            featureops_text::internal::effects::segment_text(search, finding, &conditions)
        );

        NotableSegment {
            variant: finding.variant.clone(),
            attributes: finding
                .conditions
                .iter()
                .map(|condition| (condition.attribute.clone(), condition.value.clone()))
                .collect(),
            share: finding.share,
            difference: finding.effect,
            others_difference: finding.others_effect,
            p_value: finding.adjusted_p_value,
            text,
            command: String::new(),
        }
    };

    let is_finite = |finding: &&SegmentFinding| {
        (finding.effect + finding.others_effect + finding.share + finding.adjusted_p_value)
            .is_finite()
    };

    findings
        .into_iter()
        .filter(is_finite)
        .take(NOTABLE_MAX)
        .map(segment)
        .collect()
}

/// Searches for segments among the attributes that the history keeps. `None` if the ledger has a sample, or the history lacks the experiment.
pub fn search_history(
    automation: &Automation,
    state: &State,
    view: &ExperimentView,
    question: &Question,
    traffic: &Traffic,
) -> Option<SegmentSearch> {
    let name = Name::parse(&view.experiment.name, Collection::Experiments).ok()?;
    let has_sample = !view.experiment.dimensions.is_empty()
        && state
            .sampled_units(name.environment, name.id)
            .next()
            .is_some();

    if has_sample || !samples::covers(state, &view.experiment) {
        return None;
    }
    let metric = view
        .inputs
        .metrics
        .iter()
        .find(|metric| metric.role() == Role::Primary)?;

    let unavailable = |why: &str| SegmentSearch {
        unavailable: why.to_owned(),
        ..SegmentSearch::default()
    };

    Some(
        match automation.history.sample(
            (state, automation.unit_key.get()?),
            &view.experiment,
            &metric.metric,
            &[],
        ) {
            Err(status) => unavailable(status.message()),
            Ok(sample) if sample.dimensions.is_empty() => unavailable(
                "no exposure has a category that the history keeps, such as country or plan, and the experiment declares no \
             dimensions; see 'featureops history status'",
            ),
            Ok(sample) => {
                let users = sample.users.iter().map(|user| {
                    (
                        (user.hash, user.cohort),
                        user.arm,
                        user.values.as_slice(),
                        user.outcome,
                        user.denominator,
                    )
                });

                let rows = Rows::of(users, sample.dimensions.len(), sample.is_ratio);
                search_rows(&rows, &sample.dimensions, metric, view, question, traffic)
            }
        },
    )
}

fn search_rows(
    rows: &Rows,
    dimensions: &[String],
    metric: &MetricInput,
    view: &ExperimentView,
    question: &Question,
    traffic: &Traffic,
) -> SegmentSearch {
    let mut answer = SegmentSearch {
        metric: metric.metric.clone(),
        ..SegmentSearch::default()
    };

    // Error shared over the arms.
    let alpha = question.alpha / view.arms.len().saturating_sub(1).max(1) as f64;
    let steady = view.inputs.allocation_version <= 1 && view.inputs.generation <= 1;
    for (at, arm) in view.experiment.arms.iter().enumerate().skip(1) {
        let units = rows.pair(at, dimensions, steady);
        answer.is_rate = metric.kind() == Kind::Proportion;
        answer.control_mean = featureops_analysis::discover::control_mean(&units)
            .filter(|_| metric.kind() != Kind::Ratio);
        let treated = units.treated.iter().filter(|treated| **treated).count() as f64;

        // The weights, while they have never moved; else what they came to on average.
        let weight = |at: usize| view.weights.get(at).copied().map_or(0.0, f64::from);
        let treated_share = if steady {
            weight(at) / (weight(0) + weight(at))
        } else {
            treated / units.treated.len().max(1) as f64
        };

        let Ok(found) = discover(
            &units,
            Search {
                treated_share,
                alpha,
                steady,
            },
        ) else {
            continue;
        };

        answer.units = answer.units.max(found.units);
        answer.candidates = answer.candidates.max(found.candidates);
        for (number, finding) in found.findings.into_iter().take(TOLD_MAX).enumerate() {
            answer.findings.push(told(
                &finding,
                number + 1,
                at,
                &arm.variant,
                view,
                metric,
                traffic,
            ));
        }
    }

    if answer.candidates == 0 {
        answer.unavailable = TOO_FEW.to_owned();
    }
    answer
}

/// A unit's hash and cohort.
type Enrolled = (u64, usize);

/// The sampled units: enrollment, arm, codes of its values, outcome.
struct Rows {
    values: Vec<Vec<String>>,
    units: Vec<(Enrolled, u8, Vec<u16>, f64)>,
}

impl Rows {
    fn of<'v>(
        users: impl Iterator<Item = (Enrolled, u8, &'v [Box<str>], f64, f64)>,
        dimensions: usize,
        is_ratio: bool,
    ) -> Self {
        let mut codes: Vec<BTreeMap<String, u16>> = vec![BTreeMap::new(); dimensions];
        let mut units = Vec::new();
        let mut above = Vec::new();
        let mut below = Vec::new();
        for (unit, arm, values, outcome, denominator) in users {
            let unit_codes = codes.iter_mut().zip(values).map(|(known, value)| {
                let next = u16::try_from(known.len()).unwrap_or(u16::MAX);
                *known.entry(String::from(value.as_ref())).or_insert(next)
            });

            units.push((unit, arm, unit_codes.collect::<Vec<_>>()));
            above.push(outcome);
            below.push(denominator);
        }

        if is_ratio {
            linearise(&mut above, &below);
        }
        let values = codes.into_iter().map(|known| {
            let mut values = vec![String::new(); known.len()];
            for (value, code) in known {
                if let Some(slot) = values.get_mut(usize::from(code)) {
                    *slot = value;
                }
            }

            values
        });

        Self {
            values: values.collect(),
            units: units
                .into_iter()
                .zip(above)
                .map(|((unit, arm, unit_codes), outcome)| (unit, arm, unit_codes, outcome))
                .collect(),
        }
    }

    /// Those of control and of one arm. Unless the weights were `steady`, only so many that every cohort has the same split.
    fn pair(&self, arm: usize, dimensions: &[String], steady: bool) -> Units {
        let named = dimensions.iter().zip(&self.values);
        let mut units = Units {
            dimensions: named
                .map(|(name, values)| Dimension {
                    name: name.clone(),
                    values: values.clone(),
                })
                .collect(),
            codes: vec![Vec::new(); dimensions.len()],
            ..Units::default()
        };

        let pair = || {
            self.units
                .iter()
                .filter(|(_, unit_arm, ..)| [0, arm].contains(&usize::from(*unit_arm)))
        };

        let cohorts: Vec<_> = pair()
            .map(|((hash, cohort), unit_arm, ..)| {
                (if steady { 0 } else { *cohort }, *unit_arm != 0, *hash)
            })
            .collect();

        for (((hash, _), unit_arm, codes, outcome), _) in pair()
            .zip(equal_shares(&cohorts))
            .filter(|(_, stays)| *stays)
        {
            units.hashes.push(*hash);
            units.treated.push(*unit_arm != 0);
            units.outcomes.push(*outcome);
            units
                .codes
                .iter_mut()
                .zip(codes)
                .for_each(|(column, code)| column.push(*code));
        }

        units
    }
}

fn told(
    finding: &Finding,
    number: usize,
    at: usize,
    variant: &str,
    view: &ExperimentView,
    metric: &MetricInput,
    traffic: &Traffic,
) -> SegmentFinding {
    let experiment = &view.experiment;
    let control = experiment
        .arms
        .first()
        .map(|arm| arm.variant.clone())
        .unwrap_or_default();

    let arms = [control.clone(), variant.to_owned()];
    let said: Vec<String> = finding
        .conditions
        .iter()
        .map(|(name, value)| format!("{name} = {}", value_text(&literal(value))))
        .collect();

    let units = finding.confirm_units.unwrap_or_default();
    let short: String = id_of(&finding.conditions);
    let name = Name::parse(&experiment.name, Collection::Experiments).map(|name| {
        let stem: String = name.id.chars().take(30).collect();
        Name::format(
            name.environment,
            Collection::Experiments,
            format!("{stem}-{short}"),
        )
    });

    let experiment = Experiment {
        name: name.unwrap_or_default(),
        flag: experiment.flag.clone(),
        arms: arms
            .map(|variant| Arm {
                variant,
                established: true,
            })
            .into(),
        primary_metric: metric.metric.clone(),
        guardrails: experiment.guardrails.clone(),
        policy: Policy::Fixed.into(),
        planned_units: units,
        hypothesis: format!(
            "where {}, {variant} {} {} compared with {control}",
            said.join(" and "),
            if finding.effect > 0.0 {
                "raises"
            } else {
                "lowers"
            },
            metric.metric
        ),
        ..Experiment::default()
    };

    let experiment = (units > 0).then_some(experiment);
    SegmentFinding {
        confirmation: Some(SegmentConfirmation {
            experiment,
            rules: finding
                .conditions
                .iter()
                .map(|(name, value)| others(name, value, &control))
                .collect(),
            units,
            duration: (units > 0)
                .then(|| traffic.days_left(units as f64, at, finding.share))
                .flatten(),
        }),
        ..message_of(finding, variant, number)
    }
}

/// Gives control to whoever is not in the segment.
fn others(name: &str, value: &str, control: &str) -> String {
    let (operator, values) = if value.is_empty() {
        (Operator::Exists, Vec::new())
    } else {
        (Operator::NotEquals, vec![literal(value)])
    };
    let attribute = name.to_owned();
    describe_rule(&Rule {
        conditions: vec![Condition {
            attribute,
            operator: operator.into(),
            values,
            options: None,
        }],
        serve: Some(Serve::Variant(control.to_owned())),
        ..Rule::default()
    })
}

/// `country-de-plan-pro`, as an id may be.
fn id_of(conditions: &[(String, String)]) -> String {
    let words = conditions
        .iter()
        .flat_map(|(name, value)| [name.as_str(), value.as_str()]);
    let joined = words.collect::<Vec<_>>().join("-").to_lowercase();
    let plain: String = joined
        .chars()
        .map(|character| {
            if character.is_ascii_alphanumeric() {
                character
            } else {
                '-'
            }
        })
        .take(30)
        .collect();

    let parts: Vec<&str> = plain.split('-').filter(|part| !part.is_empty()).collect();
    if parts.is_empty() {
        "segment".to_owned()
    } else {
        parts.join("-")
    }
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_named_rule;

    use super::*;

    #[test]
    fn rules_keep_everybody_else_out() {
        let rule = |value: &str| others("country", value, "off");
        assert_eq!(rule("DE"), "country != \"DE\" -> off");
        assert_eq!(rule("3"), "country != 3 -> off");
        assert_eq!(rule("true"), "country != true -> off");
        assert_eq!(rule(""), "country exists -> off");
        for value in [
            "DE",
            "3",
            "true",
            "",
            "a \"b\"",
            "C\u{f4}te d'Ivoire",
            "\u{200b}",
        ] {
            for name in ["country", "plan type"] {
                let text = others(name, value, "gate-40");
                let (_, parsed) =
                    parse_named_rule(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
                assert_eq!(describe_rule(&parsed), text);
            }
        }

        let conditions = [
            ("Country".to_owned(), "DE / AT".to_owned()),
            ("plan".to_owned(), String::new()),
        ];

        assert_eq!(id_of(&conditions), "country-de-at-plan");
        assert_eq!(id_of(&[("é".to_owned(), "é".to_owned())]), "segment");
    }
}
