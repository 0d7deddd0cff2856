//! Segment discovery on an experiment's sample, and the experiment that would confirm each finding.

use std::collections::BTreeMap;

use featureops_analysis::confirm::literal;
use featureops_analysis::discover::{TOLD_MAX, message_of, nothing_searched, search_pair};
use featureops_analysis::live::Question;
use featureops_decision::analysis::balance::equal_shares;
use featureops_decision::analysis::segments::{Dimension, Finding, Search, Units};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Arm, Condition, Experiment, ExperimentResult, MetricInput, NotableSegment, Role, Rule,
    SegmentCondition, SegmentConfirmation, SegmentFinding, SegmentSearch,
};
use featureops_proto::{Collection, Name};
use featureops_state::{ExperimentView, State};
use featureops_text::format::value_text;
use featureops_text::rule::describe_rule;

use super::result_users::{ResultUsers, are_in_history};
use super::traffic::Traffic;
use crate::Automation;

const NOTABLE_MAX: usize = 3;

fn unavailable(why: &str) -> SegmentSearch {
    SegmentSearch {
        unavailable: why.to_owned(),
        ..SegmentSearch::default()
    }
}

fn primary_metric(view: &ExperimentView) -> Option<&MetricInput> {
    let mut metrics = view.inputs.metrics.iter();
    metrics.find(|metric| metric.role() == Role::Primary)
}

/// Searches the ledger's sample of the result's users, for each arm against control under the primary metric.
#[must_use]
pub fn search(
    state: &State,
    (view, result): (&ExperimentView, &ExperimentResult),
    question: &Question,
    traffic: &Traffic,
) -> SegmentSearch {
    let Some(metric) = primary_metric(view) else {
        return unavailable("the experiment has no primary metric");
    };
    if view.experiment.dimensions.is_empty() {
        return unavailable(
            "the experiment declares no dimensions, and the event history was off at its start; name segment attributes \
             when you create an experiment, or turn the history on first",
        );
    }

    match ResultUsers::in_ledger(state, view, result, metric) {
        Ok(users) => search_users(&users, metric, view, question, traffic),
        Err(cause) => unavailable(&cause),
    }
}

/// An early result names no segment, because a variant that only makes some users act sooner would stand out.
pub(super) fn is_too_early(result: &ExperimentResult) -> bool {
    result.metrics.first().is_some_and(|primary| primary.early)
}

/// Data that cannot be trusted have no findings, as in a file's search.
pub(super) fn withhold_if_blocked(search: &mut SegmentSearch, result: &ExperimentResult) {
    if result.reading() == Reading::Blocked && !search.findings.is_empty() {
        search.findings.clear();
        search.unavailable =
            "the result is blocked, so its segments cannot be trusted either".to_owned();
    }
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

/// Searches the result's users in the history. `None` if they come from the ledger's sample. It blocks.
pub fn search_history(
    automation: &Automation,
    state: &State,
    (view, result): (&ExperimentView, &ExperimentResult),
    question: &Question,
    traffic: &Traffic,
) -> Option<SegmentSearch> {
    if !are_in_history(state, view, &[]) {
        return None;
    }
    let metric = primary_metric(view)?;
    let users = ResultUsers::in_history(
        &automation.history,
        (state, automation.unit_key.get()?),
        (&view.experiment, result),
        &metric.metric,
        &[],
    );

    Some(match users {
        Err(cause) => unavailable(&cause),
        Ok(users) if users.dimensions.is_empty() && view.experiment.dimensions.is_empty() => {
            unavailable(
                "no exposure has a category that the history keeps, such as country or plan, and the experiment declares no \
                 dimensions",
            )
        }
        Ok(users) => search_users(&users, metric, view, question, traffic),
    })
}

fn search_users(
    users: &ResultUsers,
    metric: &MetricInput,
    view: &ExperimentView,
    question: &Question,
    traffic: &Traffic,
) -> SegmentSearch {
    let rows = Rows::of(users);
    let mut changed_dimensions = Vec::new();
    let mut answer = SegmentSearch {
        metric: metric.metric.clone(),
        ..SegmentSearch::default()
    };

    // Error shared over the arms.
    let treatments = view.arms.len().saturating_sub(1).max(1) as f64;
    let alpha = question.alpha / treatments;
    let steady = view.inputs.allocation_version <= 1 && view.inputs.generation <= 1;
    for (at, arm) in view.experiment.arms.iter().enumerate().skip(1) {
        let (units, denominators) = rows.pair(at, &users.dimensions, steady);
        let denominators = users.is_ratio.then_some(denominators.as_slice());
        answer.is_rate = metric.kind() == Kind::Proportion;
        answer.control_mean =
            featureops_analysis::discover::control_mean(&units).filter(|_| !users.is_ratio);
        let treated = units.treated.iter().filter(|treated| **treated).count() as f64;

        // The weights, while they have never moved; else what they came to on average.
        let weight = |at: usize| view.weights.get(at).copied().map_or(0.0, f64::from);
        let treated_share = if steady {
            weight(at) / (weight(0) + weight(at))
        } else {
            treated / units.treated.len().max(1) as f64
        };

        let search = Search {
            treated_share,
            alpha,
            steady,
        };
        let threshold = question.srm_threshold / treatments;
        let Ok((found, changed)) = search_pair(units, denominators, search, threshold) else {
            continue;
        };

        changed_dimensions.extend(changed);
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
        answer.unavailable = nothing_searched(&changed_dimensions);
    }
    answer
}

/// A unit's hash and cohort.
type Enrolled = (u64, usize);

/// The sampled units: enrollment, arm, codes of its values, and outcome with its denominator.
struct Rows {
    values: Vec<Vec<String>>,
    units: Vec<(Enrolled, u8, Vec<u16>, [f64; 2])>,
}

impl Rows {
    fn of(users: &ResultUsers) -> Self {
        let mut codes: Vec<BTreeMap<String, u16>> = vec![BTreeMap::new(); users.dimensions.len()];
        let mut units = Vec::new();
        for user in &users.users {
            let unit_codes = codes.iter_mut().zip(&user.values).map(|(known, value)| {
                let next = u16::try_from(known.len()).unwrap_or(u16::MAX);
                *known.entry(String::from(value.as_ref())).or_insert(next)
            });

            let enrolled = (user.hash, user.cohort);
            let sums = [user.outcome, user.denominator];
            units.push((enrolled, user.arm, unit_codes.collect::<Vec<_>>(), sums));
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
            units,
        }
    }

    /// Those of control and of one arm, and their denominators. Unless the weights were `steady`, only so many that every cohort has the same split.
    fn pair(&self, arm: usize, dimensions: &[String], steady: bool) -> (Units, Vec<f64>) {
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

        let mut denominators = Vec::new();
        for (((hash, _), unit_arm, codes, [outcome, denominator]), _) in pair()
            .zip(equal_shares(&cohorts))
            .filter(|(_, stays)| *stays)
        {
            units.hashes.push(*hash);
            units.treated.push(*unit_arm != 0);
            units.outcomes.push(*outcome);
            denominators.push(*denominator);
            units
                .codes
                .iter_mut()
                .zip(codes)
                .for_each(|(column, code)| column.push(*code));
        }

        (units, denominators)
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
        excluded_segments: experiment.excluded_segments.clone(),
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
