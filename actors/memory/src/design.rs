//! Turns a goal into experiments that are ready to start.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use featureops_decision::analysis::distribution::normal_quantile;
use featureops_decision::draft::{Draft, POWER, units_to_plan};
use featureops_proto::internal::flag::plain_condition;
use featureops_proto::internal::names as resource_names;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Arm, DaysLeft, DesignExperimentRequest, Experiment, Flag, GoalDesign, GoalHypothesis,
    Guardrail, Metric, Purpose, Rule, SegmentBaseline, ValueType,
};
use featureops_proto::{Collection, id_of};
use prost_types::Value;

use crate::opportunities::{Opportunity, funnel_drop, is_live, promising_patterns, weak_segments};
use crate::prior::is_win;
use crate::text::{mentions, slug, spaced, stems};
use crate::{Error, MAX_TEXT_BYTES, Memory, require};

/// Stands in for an experiment's key when observed figures come from stored events.
pub const FROM_HISTORY: &str = "the event history";

/// Control and treatment under the default cap on new variants.
const SHARES: [f64; 2] = [0.8, 0.2];
const DEFAULT_EFFECT: f64 = 0.05;
const MAX_DAYS: f64 = 56.0;
/// A test that would take longer than `MAX_DAYS` is sized for this many, unless its lift was given.
const FITTED_DAYS: f64 = 28.0;
const DECREASE: &str = "reduc|lower|decreas|cut |fewer|less |minimi";
/// Words of a goal that do not say what it is about.
const FILLER: &str = "improv|increas|rais|boost|grow |optimi|maximi|lift |want|need|like |help |get |make |better|higher|rate |rates |\
    please|could|would|design |experiment|test |tests |suggest|idea|next |else |try |run |focus|work ";
const AMOUNTS: &str = "revenue|value|spend|aov |gmv |amount|size |latenc|duration";
/// Words that teams use for the same metric.
const SYNONYMS: &[&str] = &[
    "conver|purchas|order|bought|buy|sale",
    "revenue|spend|gmv|aov",
    "signup|sign up|regist",
    "latenc|speed|slow|load time",
    "click|ctr ",
];

/// What the latest experiment that measured a metric saw in its control arm.
#[derive(Default)]
pub struct Observed {
    pub experiment: String,
    /// Mean and variance per user, for each of its metrics.
    pub baselines: BTreeMap<String, (f64, f64)>,
    pub segments: Vec<SegmentBaseline>,
    pub dimensions: Vec<String>,
    /// How long it has run, and its users in all arms.
    pub days: f64,
    pub users: f64,
    /// The days that a number of new users takes to arrive, if its recent traffic is on record.
    pub traffic: Option<Traffic>,
}

pub type Traffic = Box<dyn Fn(f64) -> Option<DaysLeft>>;

/// What a design reads from its environment.
pub struct Environment<'a> {
    pub metrics: &'a [Metric],
    pub observe: &'a dyn Fn(&str) -> Option<Observed>,
    /// Whether a flag or an experiment has this id.
    pub is_taken: &'a dyn Fn(&str) -> bool,
}

fn key(metric: &Metric) -> &str {
    id_of(&metric.name, Collection::Metrics)
}

fn check(request: &DesignExperimentRequest, metrics: &[Metric]) -> Result<(), Error> {
    require(
        request.goal.len() <= MAX_TEXT_BYTES,
        "the goal exceeds 2,000 bytes; state it in one sentence",
    )?;

    require(request.limit <= 10, "the limit is at most 10 hypotheses")?;
    require(request.funnel.len() <= 32, "a funnel has at most 32 steps")?;
    require(
        (0.0..1.0).contains(&request.minimum_effect),
        "the minimum effect must be between 0 and 1; 0.05 is 5%",
    )?;

    require(
        [
            request.baseline,
            request.daily_users,
            request.standard_deviation,
        ]
        .iter()
        .all(|value| (0.0..1e15).contains(value)),
        "the baseline, its standard deviation and the daily users must be positive numbers",
    )?;

    let mut named = request
        .funnel
        .iter()
        .chain([&request.metric])
        .filter(|name| !name.is_empty());

    match named.find(|name| metrics.iter().all(|metric| key(metric) != *name)) {
        Some(name) => Err(Error(format!("there is no metric '{name:.128}'"))),
        None => Ok(()),
    }
}

/// `How can we improve checkout conversion by 5%?` is about `checkout conversion`.
fn subject(goal: &str) -> String {
    let is_content = |word: &&str| {
        let alone = spaced(word);
        mentions(&alone, FILLER) + mentions(&alone, DECREASE) == 0
            && !stems(word).is_empty()
            && word.parse::<u64>().is_err()
    };
    spaced(goal)
        .split_whitespace()
        .filter(is_content)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The metric that the subject describes best. At least half of its key must match, or most of the subject its description.
fn matching_metric<'a>(subject: &str, decrease: bool, metrics: &'a [Metric]) -> Option<&'a Metric> {
    let wanted = stems(subject);
    let words = spaced(subject);
    let score = |metric: &Metric| {
        let credit = |stem: &String| {
            let is_synonym =
                |group: &&str| mentions(&words, group) > 0 && mentions(&spaced(stem), group) > 0;
            if wanted.contains(stem) {
                1.0
            } else {
                0.8 * f64::from(SYNONYMS.iter().any(is_synonym))
            }
        };

        let key_stems = stems(&self::subject(key(metric)));
        let described = stems(&metric.description);
        let matched: f64 = key_stems.iter().map(credit).sum();
        let explained = wanted
            .iter()
            .filter(|stem| described.contains(stem))
            .count() as f64
            / wanted.len().max(1) as f64;

        // "Improve checkout conversion" is not about checkout_errors.
        let is_opposed = decrease != (metric.direction() == Direction::LowerIsBetter);
        matched / key_stems.len().max(1) as f64 + 0.1 * matched + 0.7 * explained
            - 0.3 * f64::from(is_opposed)
    };

    // A share of users cannot measure an amount.
    let fits = |metric: &&Metric| {
        metric.kind() != Kind::Proportion
            || mentions(&words, AMOUNTS) == 0
            || mentions(&spaced(key(metric)), AMOUNTS) > 0
    };

    let scored = metrics
        .iter()
        .rev()
        .filter(fits)
        .map(|metric| (metric, score(metric)))
        .filter(|(_, score)| *score >= 0.45);

    scored
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(metric, _)| metric)
}

fn new_metric(parent: &str, subject: &str, decrease: bool) -> Metric {
    let words = spaced(subject);
    let is_amount = mentions(&words, AMOUNTS) + mentions(&words, "time ") > 0;
    let decrease = decrease || mentions(&words, "latenc|error|churn|crash|abandon|bounce") > 0;
    Metric {
        name: resource_names::child(parent, "metrics", slug(subject, "goal")),
        kind: if is_amount {
            Kind::Mean
        } else {
            Kind::Proportion
        }
        .into(),
        direction: if decrease {
            Direction::LowerIsBetter
        } else {
            Direction::HigherIsBetter
        }
        .into(),
        ..Metric::default()
    }
}

/// Up to three metrics: the most used guardrails, then costs and revenue.
fn guardrails(memory: &Memory, metrics: &[Metric], primary: &str) -> Vec<Guardrail> {
    let mut uses = BTreeMap::<&str, usize>::new();
    for metric in memory.entries().iter().flat_map(|entry| &entry.guardrails) {
        *uses.entry(metric).or_default() += 1;
    }
    let protects = |metric: &&Metric| {
        uses.contains_key(key(metric))
            || metric.direction() == Direction::LowerIsBetter
            || mentions(&spaced(key(metric)), "revenue|retention") > 0
    };

    let mut found: Vec<&str> = metrics
        .iter()
        .filter(|metric| !metric.direction_assumed)
        .filter(protects)
        .map(key)
        .filter(|metric| *metric != primary)
        .collect();

    found.sort_by_key(|metric| Reverse(uses.get(metric).copied()));
    let guardrail = |metric: &str| Guardrail {
        metric: metric.to_owned(),
        limit_basis_points: 500,
        ..Guardrail::default()
    };

    found.into_iter().take(3).map(guardrail).collect()
}

/// The median shrunken win on a metric.
fn typical_win(memory: &Memory, metric: &str) -> Option<f64> {
    let effects = memory.entries().iter().flat_map(|entry| &entry.effects);
    let wins = effects.filter(|effect| effect.metric == metric && is_win(effect));
    let mut sizes: Vec<f64> = wins
        .filter_map(|effect| Some(effect.shrunken?.estimate.abs()))
        .collect();
    sizes.sort_by(f64::total_cmp);
    sizes
        .get(sizes.len() / 2)
        .map(|size| (size.clamp(0.005, 0.5) * 1e3).round() / 1e3)
}

fn sample_size(baseline: (f64, f64), lift: f64) -> Option<f64> {
    let draft = Draft {
        shares: &SHARES,
        lift,
        alpha: 0.05,
        history: Some(baseline),
        ..Draft::default()
    };

    units_to_plan(draft).map(|users| users as f64)
}

/// Keeps users outside a segment on control. Dimensions hold text, so the typed value is listed too.
fn exclusion_rule(segment: &SegmentBaseline) -> Rule {
    let mut values = vec![Value::from(segment.value.as_str())];
    values.extend(segment.value.parse::<bool>().ok().map(Value::from));
    values.extend(
        segment
            .value
            .parse::<f64>()
            .ok()
            .filter(|number| number.abs() < 1e15)
            .map(Value::from),
    );
    Rule {
        id: "other-users".to_owned(),
        conditions: vec![plain_condition(&segment.attribute, Operator::NotIn, values)],
        serve: Some(Serve::Variant("off".to_owned())),
        name: String::new(),
    }
}

/// What all hypotheses for a goal share.
struct Plan<'a> {
    request: &'a DesignExperimentRequest,
    memory: &'a Memory,
    metric: &'a Metric,
    observed: &'a Observed,
    baseline: Option<(f64, f64)>,
    effect: Option<f64>,
    guardrails: Vec<Guardrail>,
    funnel: Vec<(&'a str, f64)>,
    metrics: &'a [Metric],
}

impl Plan<'_> {
    fn duration(&self, users: f64) -> Option<DaysLeft> {
        let at_rate = |daily: f64| {
            (daily > 0.0 && daily.is_finite()).then(|| DaysLeft {
                days: users / daily,
                lower: 0.0,
                upper: f64::INFINITY,
            })
        };
        at_rate(self.request.daily_users)
            .or_else(|| self.observed.traffic.as_ref().and_then(|days| days(users)))
            .or_else(|| at_rate(self.observed.users / self.observed.days))
    }

    /// The lift to detect among this share of the traffic: the usual one, or else the smallest that it can show in time.
    fn effect_for(&self, baseline: Option<(f64, f64)>, share: f64) -> Option<f64> {
        let days = |lift: f64| Some(self.duration(sample_size(baseline?, lift)? / share)?.days);
        let usual = self.effect?;
        if self.request.minimum_effect > 0.0 || days(usual).is_none_or(|days| days <= MAX_DAYS) {
            return Some(usual);
        }
        let lifts = (1..=10)
            .chain((12..=30).step_by(2))
            .chain((35..=50).step_by(5))
            .map(|percent| f64::from(percent) / 100.0);
        let mut larger = lifts.filter(|lift| *lift > usual);
        Some(
            larger
                .find(|lift| days(*lift).is_some_and(|days| days <= FITTED_DAYS))
                .unwrap_or(usual.max(0.5)),
        )
    }

    /// Assurance: the test's power, averaged over the prior.
    fn assurance(
        &self,
        pattern: &str,
        (mean, variance): (f64, f64),
        (users, effect): (f64, f64),
    ) -> Option<f64> {
        let error = (variance / (mean * mean * users * SHARES[0] * SHARES[1])).sqrt();
        let threshold = effect - normal_quantile(POWER) * error;
        Some(
            self.memory
                .prior(key(self.metric))
                .filter(|_| self.memory.has_results_on(key(self.metric)))?
                .exceeds(pattern, error, threshold.ln_1p()),
        )
    }

    fn hypothesis(&self, opportunity: Opportunity, id: &str) -> GoalHypothesis {
        let Opportunity {
            source,
            pattern,
            change,
            evidence,
            segment,
        } = opportunity;

        let metric = key(self.metric);
        let parent = &self.request.parent;
        let verb = if self.metric.direction() == Direction::LowerIsBetter {
            "lowers"
        } else {
            "raises"
        };

        let baseline = segment
            .map(|segment| (segment.mean, segment.variance))
            .or(self.baseline);
        let share = segment.map_or(1.0, |segment| {
            f64::from(segment.users) / f64::from(segment.users + segment.other_users)
        });
        let effect = self.effect_for(baseline, share);
        let amount = effect
            .map(|effect| format!(" by at least {:.1}%", effect * 100.0))
            .unwrap_or_default();
        let hypothesis = format!("{change} {verb} {metric}{amount}");

        // Only the goal says what a person's own change is.
        let goal = self.request.goal.trim().trim_end_matches('.');
        let drafted = if source != "own" || goal.is_empty() {
            hypothesis.clone()
        } else if self.metrics.iter().any(|defined| key(defined) == metric) {
            let stop = if goal.ends_with(['?', '!']) { "" } else { "." };
            format!("{goal}{stop} The change {verb} {metric}{amount}")
        } else {
            // A new metric's key is made of the goal's words.
            goal.to_owned()
        };

        let users = baseline
            .zip(effect)
            .and_then(|(baseline, effect)| sample_size(baseline, effect));
        let prior = self
            .memory
            .forecast_pattern(&pattern, metric)
            .filter(|_| self.memory.has_results_on(metric));

        let is_new = |step: &&str| {
            // A step may be an event that no metric reads.
            self.metrics.iter().any(|defined| key(defined) == *step)
                && *step != metric
                && self
                    .guardrails
                    .iter()
                    .all(|guardrail| guardrail.metric != *step)
        };

        let steps: BTreeSet<&str> = self
            .funnel
            .iter()
            .map(|step| step.0)
            .filter(is_new)
            .take(8)
            .collect();

        GoalHypothesis {
            flag: Some(Flag {
                name: resource_names::child(parent, "flags", id),
                r#type: ValueType::Boolean.into(),
                variants: [
                    ("off".to_owned(), false.into()),
                    ("on".to_owned(), true.into()),
                ]
                .into(),
                default_variant: Some("off".to_owned()),
                safe_variant: Some("off".to_owned()),
                rules: segment.map(exclusion_rule).into_iter().collect(),
                description: drafted.clone(),
                tags: vec![slug(&pattern, "other")],
                purpose: Purpose::Experiment.into(),
                ..Flag::default()
            }),
            experiment: Some(Experiment {
                name: resource_names::child(parent, "experiments", id),
                flag: id.to_owned(),
                arms: ["off", "on"]
                    .map(|variant| Arm {
                        variant: variant.to_owned(),
                        established: false,
                    })
                    .into(),
                primary_metric: metric.to_owned(),
                secondary_metrics: steps.into_iter().map(str::to_owned).collect(),
                guardrails: self.guardrails.clone(),
                dimensions: self.observed.dimensions.clone(),
                policy: Policy::Fixed.into(),
                hypothesis: drafted,
                planned_units: users.unwrap_or_default() as u64,
                ..Experiment::default()
            }),
            baseline: baseline.map(|(mean, _)| mean),
            minimum_effect: effect,
            sample_size: users,
            duration: users.and_then(|users| self.duration(users / share)),
            probability_of_success: match baseline.zip(users.zip(effect)) {
                Some((baseline, size)) => self.assurance(&pattern, baseline, size),
                None => prior.as_ref().map(|prior| prior.probability_of_success),
            },
            source: source.to_owned(),
            hypothesis,
            evidence,
            pattern,
            prior,
        }
    }

    fn notes(&self, hypotheses: &[GoalHypothesis]) -> Vec<String> {
        let request = self.request;
        let observed = self.observed;
        let metric = key(self.metric);
        let days = || {
            hypotheses
                .iter()
                .filter_map(|hypothesis| hypothesis.duration)
                .map(|duration| duration.days)
        };

        let mut notes: Vec<String> = self.memory.history_note().into_iter().collect();
        let audience = crate::audience::named(&request.goal, &observed.segments)
            .filter(|_| request.baseline == 0.0);
        notes.extend(crate::audience::note(&request.goal, audience));

        let mut note = |applies: bool, text: &str| notes.extend(applies.then(|| text.to_owned()));
        note(
            self.baseline.is_none(),
            &format!(
                "No experiment has measured {metric}, so sample size and duration are unknown. Give a baseline and the daily users."
            ),
        );

        note(
            !observed.experiment.is_empty(),
            &match observed.experiment.as_str() {
                FROM_HISTORY => format!("Observed figures come from {FROM_HISTORY}."),
                key => format!("Observed figures come from experiment {key}."),
            },
        );

        note(
            hypotheses
                .iter()
                .any(|hypothesis| hypothesis.minimum_effect != self.effect),
            "Where the usual lift would take over eight weeks, a test is sized for the smallest that this traffic shows in four, up to 50%.",
        );

        note(
            hypotheses.iter().any(|hypothesis| {
                hypothesis.minimum_effect.is_some() && hypothesis.minimum_effect == self.effect
            }) && request.minimum_effect == 0.0,
            match typical_win(self.memory, metric) {
                Some(_) => {
                    "The minimum effect is the median past win on this metric. You can give another lift."
                }
                None => {
                    "The minimum effect of 5% is a default, not a forecast. You can give another lift."
                }
            },
        );

        note(
            self.baseline.is_some() && days().next().is_none(),
            "No traffic is on record. Give the daily users for a duration.",
        );

        note(
            days().next().is_some() && request.daily_users == 0.0 && observed.days < 1.0,
            "Durations are extrapolated from less than a day of traffic.",
        );

        note(
            days().any(f64::is_infinite),
            "Fewer new users arrive each day, so this audience would run out before a test has its sample. Choose a larger audience.",
        );

        note(
            days().any(|days| days > MAX_DAYS && days.is_finite()),
            "A test of more than eight weeks is rarely worth it. Consider a larger lift, or a metric that more users reach.",
        );

        note(
            request.funnel.is_empty() && self.funnel.len() > 1,
            "The funnel's order is inferred from its rates.",
        );

        note(
            self.funnel.len() < request.funnel.len(),
            "Funnel steps that were not measured with the primary metric are left out.",
        );

        note(
            self.guardrails.is_empty(),
            "No metric can serve as a guardrail. Define one for errors, latency or revenue.",
        );

        notes
    }
}

/// Why weak segments could not be looked for, if they could not.
fn segment_note(observed: &Observed, metric: &str) -> Option<String> {
    let cause = if !observed.segments.is_empty() {
        return None;
    } else if observed.baselines.contains_key(metric) {
        "no attribute divides the measured users into groups of 100 or more. Send attributes such as platform or country with evaluations"
    } else {
        "fewer than 100 users have been measured. Users count once your application has evaluated a flag for them, and events alone are not enough"
    };

    Some(format!(
        "Weak segments were not looked for, because {cause}."
    ))
}

const ONE_IDEA_NOTE: &str = "Your data supports only this idea. A language model can propose more, if an operator connects one.";

/// How to follow a design's notes on the command line.
fn hints(memory: &Memory, lacks_ideas: bool) -> Vec<String> {
    let connect = lacks_ideas.then(|| "To connect a language model, set llm.model.".to_owned());
    memory.history_hint().into_iter().chain(connect).collect()
}

/// The note for a goal without a proposal. It names only what was searched.
fn no_idea_note(plan: &Plan) -> String {
    let searches = [
        (!plan.observed.segments.is_empty(), "no weak segment"),
        (plan.funnel.len() > 1, "no weak step"),
        (
            !plan.memory.entries().is_empty(),
            "no past winner to build on",
        ),
    ];
    let findings: Vec<&str> = searches
        .into_iter()
        .filter_map(|(was_searched, finding)| was_searched.then_some(finding))
        .collect();

    let reason = if findings.is_empty() {
        "there are no measured users and no past results to search".to_owned()
    } else {
        format!("it shows {}", findings.join(" and "))
    };

    format!(
        "Your data suggests no change for this goal: {reason}. A language model can propose ideas, if an operator connects one."
    )
}

fn stated_baseline(
    request: &DesignExperimentRequest,
    metric: &Metric,
) -> Result<Option<(f64, f64)>, Error> {
    let mean = request.baseline;
    if mean == 0.0 {
        return Ok(None);
    }
    if metric.kind() == Kind::Proportion {
        require(
            mean < 1.0,
            "the baseline of a proportion must be below 1; 0.04 is 4%",
        )?;

        return Ok(Some((mean, mean * (1.0 - mean))));
    }

    require(
        request.standard_deviation > 0.0,
        "the metric is not a proportion, so the baseline needs a standard deviation",
    )?;

    Ok(Some((mean, request.standard_deviation.powi(2))))
}

/// The named steps, or else the desirable proportions that are at least as common as the primary metric.
fn funnel<'a>(
    named: &'a [String],
    metrics: &'a [Metric],
    primary: &Metric,
    observed: &Observed,
) -> Vec<(&'a str, f64)> {
    let rate = |metric: &'a str| Some((metric, observed.baselines.get(metric)?.0));
    if !named.is_empty() {
        return named.iter().map(String::as_str).filter_map(rate).collect();
    }
    let is_step = |metric: &&Metric| {
        metric.kind() == Kind::Proportion && metric.direction() != Direction::LowerIsBetter
    };
    let Some((last, _)) = observed
        .baselines
        .get(key(primary))
        .filter(|_| is_step(&primary))
    else {
        return Vec::new();
    };

    let mut steps: Vec<_> = metrics
        .iter()
        .filter(is_step)
        .map(key)
        .filter_map(rate)
        .filter(|step| step.1 >= *last)
        .collect();

    steps.sort_by(|a, b| b.1.total_cmp(&a.1));
    steps
}

/// # Errors
/// The goal is empty, a number is out of range, or a named metric does not exist.
pub fn design(
    request: &DesignExperimentRequest,
    memory: &Memory,
    environment: &Environment,
) -> Result<GoalDesign, Error> {
    design_with_ideas(request, memory, environment, &Vec::new, &[])
}

/// Like [`design`], with the steps that users really took and the share who reach each, and with changes that a language
/// model proposed. `steps` is asked after the metric was observed. The `ideas` come after what the data suggests.
///
/// # Errors
/// As for [`design`].
pub fn design_with_ideas(
    request: &DesignExperimentRequest,
    memory: &Memory,
    environment: &Environment,
    steps: &dyn Fn() -> Vec<(String, f64)>,
    ideas: &[String],
) -> Result<GoalDesign, Error> {
    let metrics = environment.metrics;
    check(request, metrics)?;
    let mut subject = Some(subject(&request.goal))
        .filter(|subject| !subject.is_empty())
        .unwrap_or_else(|| request.metric.clone());

    // "What should we test next?" names no goal.
    let is_defined = |name: &str| metrics.iter().any(|metric| key(metric) == name);
    let usual_metric = memory
        .most_tested_metric(is_defined)
        .filter(|_| subject.is_empty() && !request.goal.trim().is_empty());
    subject.extend(usual_metric);

    require(
        !subject.is_empty(),
        "the goal does not say what to improve; try \"improve checkout conversion\"",
    )?;

    let decrease = mentions(&spaced(&request.goal), DECREASE) > 0;
    let proposed = new_metric(&request.parent, &subject, decrease);
    let named = |name: &str| metrics.iter().find(|metric| key(metric) == name);
    let existing = named(usual_metric.unwrap_or(&request.metric))
        .or_else(|| named(key(&proposed)))
        .or_else(|| matching_metric(&subject, decrease, metrics));
    let metric = existing.unwrap_or(&proposed);
    let observed = (environment.observe)(key(metric)).unwrap_or_default();
    let baseline =
        stated_baseline(request, metric)?.or_else(|| observed.baselines.get(key(metric)).copied());
    let steps = steps();
    let plan = Plan {
        request,
        memory,
        metric,
        observed: &observed,
        baseline,
        effect: Some(request.minimum_effect)
            .filter(|effect| *effect > 0.0)
            .or_else(|| typical_win(memory, key(metric)))
            .or(baseline.map(|_| DEFAULT_EFFECT)),
        guardrails: guardrails(memory, metrics, key(metric)),
        metrics,
        funnel: match steps.as_slice() {
            [] => funnel(&request.funnel, metrics, metric, &observed),
            steps => steps
                .iter()
                .map(|(step, share)| (step.as_str(), *share))
                .collect(),
        },
    };

    let lower_is_better = metric.direction() == Direction::LowerIsBetter;
    let patterns = promising_patterns(memory, &subject, key(metric), lower_is_better);
    let best = patterns
        .iter()
        .map(|each| each.pattern.as_str())
        .find(|id| *id != crate::patterns::OTHER);

    let mut opportunities = weak_segments(&observed.segments, key(metric), lower_is_better, best);
    let audience = crate::audience::named(&request.goal, &observed.segments)
        .filter(|_| request.baseline == 0.0);
    opportunities.retain(|weak| audience.is_none() || weak.segment == audience);

    // Easing the way to a refund would bring more of them.
    opportunities.extend(funnel_drop(&plan.funnel).filter(|_| !lower_is_better));
    opportunities.extend(patterns);
    opportunities.extend(ideas.iter().map(|idea| Opportunity {
        source: "model",
        pattern: memory.pattern_of(idea).to_owned(),
        change: idea.clone(),
        evidence: "proposed by the language model; no data supports it yet".to_owned(),
        segment: None,
    }));

    opportunities.retain(|opportunity| !is_live(memory, &opportunity.change));

    // A test can still be sized and drafted for a change that the person has in mind.
    let has_no_idea = opportunities.is_empty();
    opportunities.extend(has_no_idea.then(|| Opportunity {
        source: "own",
        pattern: crate::patterns::OTHER.to_owned(),
        change: "A change of your own".to_owned(),
        evidence: "none; this only plans the test".to_owned(),
        segment: None,
    }));

    for opportunity in &mut opportunities {
        opportunity.segment = opportunity.segment.or(audience);
    }
    opportunities.truncate(if request.limit == 0 {
        5
    } else {
        request.limit as usize
    });

    let mut hypotheses = Vec::new();
    let mut ids = BTreeSet::new();
    for opportunity in opportunities {
        let id = free_id(&subject, &opportunity, |id| {
            !(environment.is_taken)(id) && ids.insert(id.to_owned())
        });
        hypotheses.push(plan.hypothesis(opportunity, &id));
    }

    let mut notes = plan.notes(&hypotheses);
    let has_one_idea = hypotheses.len() == 1 && ideas.is_empty() && request.limit != 1;

    if has_no_idea {
        notes.insert(0, no_idea_note(&plan));
    } else if has_one_idea {
        notes.push(ONE_IDEA_NOTE.to_owned());
    }

    notes.extend(segment_note(&observed, key(metric)));
    notes.extend(usual_metric.map(|metric| {
        format!(
            "The goal names no metric, so the ideas are for {metric}, which you have tested most."
        )
    }));

    if existing.is_none() {
        notes.push(format!(
            "No metric matches the goal, so {} would be created. You can name another metric.",
            key(metric)
        ));
    }

    Ok(GoalDesign {
        goal: request.goal.clone(),
        metric: key(metric).to_owned(),
        new_metric: existing.is_none().then(|| proposed.clone()),
        hypotheses,
        notes,
        hints: hints(memory, has_no_idea || has_one_idea),
        ..GoalDesign::default()
    })
}

/// A key for an opportunity's flag and experiment, such as `checkout-urgency-2`. `claim` takes a key if it is free.
fn free_id(
    subject: &str,
    opportunity: &Opportunity<'_>,
    mut claim: impl FnMut(&str) -> bool,
) -> String {
    let topic = opportunity
        .segment
        .map_or(&opportunity.pattern, |segment| &segment.value);
    let topic = if topic == crate::patterns::OTHER {
        "idea"
    } else {
        topic
    };

    let stem = format!("{}-{}", slug(subject, "goal"), slug(topic, "test"));
    let mut candidates =
        std::iter::once(stem.clone()).chain((2_u32..).map(|number| format!("{stem}-{number}")));
    candidates.find(|id| claim(id)).unwrap_or_default()
}
