//! Chooses the kind of evidence for one guardrail, and says what is missing if there is none.
//!
//! The guard's actor calls [`assemble`] once per guardrail and period. A guardrail without usable
//! data always gets a problem in its coverage, so that missing data never reads as healthy.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{GuardCoverage, GuardEvidence, GuardRule, GuardSeries};

use super::remarks::{impossible_share, remark};
use super::{Assembler, SHARED_BREACH_FALL_BASIS_POINTS, SHARED_BREACH_RISE_BASIS_POINTS};
use crate::checks::coverage::{Detail, Gap};
use crate::checks::situation::Situation;
use crate::checks::{coverage, query, routes};
use crate::data::observed::{Evidence, Observed};
use crate::data::periods::GRACE_PERIODS;
use crate::{ALL_TRAFFIC, Traffic, quantile_of};

/// For each variant, or for all traffic, what keeps it from being judged.
type Gaps<'a> = Vec<(&'a str, Option<Gap>)>;

/// Builds a guardrail's evidence. `all` gives the totals over all traffic, and is called only if they are needed.
#[must_use]
pub fn assemble(observed: &Observed, all: &dyn Fn() -> Traffic, situation: &Situation) -> Evidence {
    let rule = &observed.rule;
    let Observed { split, other, .. } = observed;
    if !rule.query.is_empty() {
        return query::assemble(observed, situation);
    }
    let is_tagged = split.has_events(situation.first) || other.has_events(situation.first);
    let is_count = is_tagged
        && rule.route.is_empty()
        && split.measured.is_count()
        && other.measured.is_count();

    let first = situation.first.max(observed.comparable_from);
    let warm_from = &std::cell::Cell::new(i64::MIN);
    let dominant = &std::cell::Cell::new(None);
    let assembler = Assembler {
        observed,
        rule,
        situation,
        first,
        is_count,
        warm_from,
        dominant,
    };

    if !rule.route.is_empty() {
        return of_route(&assembler);
    }

    let mut found = Evidence::default();
    let (gaps, mut evidence) = match rule.bound {
        Some(bound) if is_tagged && !is_count => (
            variants_against_limit(assembler, bound, &mut found),
            GuardEvidence::Limit,
        ),
        Some(bound) => (
            all_traffic_against_limit(assembler, bound, &all(), &mut found),
            GuardEvidence::Limit,
        ),
        None => against_reference(assembler, is_tagged, all, &mut found),
    };

    let (mut problem, mut detail) = main_problem(assembler, gaps, is_tagged, &found);
    let has_worse_problem = !matches!(problem, Problem::Unspecified | Problem::Thin);
    let dominant = if has_worse_problem {
        None
    } else {
        dominant.take()
    };
    if let Some((variant, _)) = &dominant {
        let whose = if variant.is_empty() {
            String::new()
        } else {
            format!(" of variant '{variant}'")
        };

        problem = Problem::DominantUser;
        detail = Detail::with_fix(format!(
            "a very large user{whose} puts it beyond its limit, which the others do not; check that user's requests"
        ));
    }

    let (variant, user_group) = dominant.unwrap_or_default();
    if detail.text.is_empty() {
        detail.text = remark(observed, &found, situation, is_tagged);
    }
    if matches!(problem, Problem::NoData | Problem::Waiting)
        && found.series.is_empty()
        && found.totals.is_none()
    {
        evidence = GuardEvidence::Unspecified;
    }

    found.coverage = GuardCoverage {
        loss: String::new(),
        rule: Some(rule.clone()),
        evidence: evidence.into(),
        problem: problem.into(),
        detail: detail.text,
        has_fix: detail.has_fix,
        variant,
        user_group: user_group as u32,
        user: String::new(),
    };

    found
}

/// Tests each variant against an absolute limit. If control is beyond the limit too, it also compares the two.
fn variants_against_limit<'a>(
    assembler: Assembler<'a>,
    bound: f64,
    found: &mut Evidence,
) -> Gaps<'a> {
    let Assembler {
        rule, situation, ..
    } = assembler;
    let Observed { split, other, .. } = assembler.observed;
    let mut gaps = Vec::new();
    let control = assembler.side(&[split, other], &[situation.control()]);
    for variant in situation.judged() {
        let side = assembler.side(&[split, other], &[variant]);
        found
            .series
            .extend(assembler.against_limit(bound, variant, &side, &control));
        if found
            .series
            .last()
            .is_some_and(|series| series.shared_breach)
        {
            let limit_basis_points = if rule.higher_is_better() {
                SHARED_BREACH_FALL_BASIS_POINTS
            } else {
                SHARED_BREACH_RISE_BASIS_POINTS
            };

            let rule = &GuardRule {
                bound: None,
                limit_basis_points,
                ..rule.clone()
            };

            Assembler { rule, ..assembler }.judge(variant, &mut found.series);
        }

        let gap = coverage::presence(rule, &format!("variant '{variant}'"), &side, situation);
        gaps.push((variant, assembler.or_thin(gap, variant, [&control, &side])));
    }

    gaps
}

/// Tests all traffic together against an absolute limit, because the data name no variants or only count events.
fn all_traffic_against_limit<'a>(
    assembler: Assembler<'a>,
    bound: f64,
    all: &Traffic,
    found: &mut Evidence,
) -> Gaps<'a> {
    let Assembler {
        rule,
        situation,
        first,
        ..
    } = assembler;
    let mut gaps = Vec::new();
    let assembler = Assembler {
        is_count: false,
        ..assembler
    };

    let side = assembler.side(&[all], &[ALL_TRAFFIC]);
    let detail =
        "an absolute limit needs a rate or a value; add per=METRIC, or report successes as 0";
    if all.has_events(first) && all.measured.is_count() {
        gaps.push((
            ALL_TRAFFIC,
            Some((Problem::NoData, Detail::with_fix(detail))),
        ));
    } else {
        found
            .series
            .extend(assembler.against_limit(bound, ALL_TRAFFIC, &side, &side));
        gaps.push((
            ALL_TRAFFIC,
            coverage::presence(rule, "the metric", &side, situation),
        ));
    }

    gaps
}

/// Compares each variant with control. Where that is impossible, it compares all traffic with its own past.
fn against_reference<'a>(
    assembler: Assembler<'a>,
    is_tagged: bool,
    all: &dyn Fn() -> Traffic,
    found: &mut Evidence,
) -> (Gaps<'a>, GuardEvidence) {
    let Assembler {
        situation, first, ..
    } = assembler;
    let split = &assembler.observed.split;
    let mut gaps = Gaps::new();
    if is_tagged && situation.served.len() > 1 {
        gaps.extend(
            situation
                .judged()
                .map(|variant| (variant, assembler.judge(variant, &mut found.series))),
        );
    }

    if situation.is_watched() {
        gaps.clear();
    }
    let best = found.series.iter().map(GuardSeries::evidence).min();
    let mut evidence = best.unwrap_or(if split.has_events(first) && !gaps.is_empty() {
        GuardEvidence::Split
    } else {
        GuardEvidence::Totals
    });

    // A wider segment or a prerequisite can leave control without users, with no change to the rules.
    let is_current = |series: &GuardSeries| {
        series
            .periods
            .last()
            .is_some_and(|last| last.period >= situation.last)
    };

    let is_stale = situation.randomized.is_empty() && !found.series.iter().any(is_current);
    if is_stale
        || gaps.iter().all(|(_, gap)| {
            gap.as_ref().is_some_and(|(problem, _)| {
                !matches!(problem, Problem::SampleMismatch | Problem::Thin)
            })
        })
    {
        let (totals, gap) = assembler.totals(all);
        found.totals = totals;
        if gaps.is_empty()
            || gaps
                .iter()
                .flat_map(|(_, gap)| gap)
                .any(|(problem, _)| *problem == Problem::Unspecified)
        {
            gaps = vec![(ALL_TRAFFIC, gap)];
            evidence = GuardEvidence::Totals;
        }
    }

    (gaps, evidence)
}

/// The one problem that the guardrail reports, and its explanation.
fn main_problem(
    assembler: Assembler<'_>,
    gaps: Gaps<'_>,
    is_tagged: bool,
    found: &Evidence,
) -> Gap {
    let Assembler {
        rule,
        situation,
        warm_from,
        ..
    } = assembler;
    let Observed { split, other, .. } = assembler.observed;

    // A variant for a few testers may be idle. Every variant of a split must report.
    let is_required = |variant: &str| {
        situation
            .randomized
            .iter()
            .any(|randomized_variant| randomized_variant == variant)
    };

    let none_reports = gaps.iter().all(|(_, gap)| gap.is_some());
    let gap = gaps
        .into_iter()
        .filter(|(variant, _)| none_reports || is_required(variant))
        .find_map(|(_, gap)| gap);
    let (mut problem, mut detail) = gap.unwrap_or_default();
    if problem == Problem::NoData && situation.last < situation.expected_from + GRACE_PERIODS - 1 {
        problem = Problem::Waiting;
    }
    if problem == Problem::Unspecified && situation.last < warm_from.get() {
        let periods = warm_from.get() - situation.last;
        problem = Problem::WarmingUp;
        detail = Detail::cause(format!("it warms up for {periods} more periods"));
    } else if problem != Problem::Unspecified
        && is_tagged
        && quantile_of(rule).is_some()
        && split.bins.len() + other.bins.len() == 0
    {
        detail = Detail::with_fix("its events have no histogram buckets; guard the mean instead");
    }

    if let Some(value) = impossible_share(rule, &found.series)
        && situation.is_rollout
    {
        let percent = crate::report::names::digits(100.0 * value, 3);
        let fix = "report 1 for a failure and 0 for a success, or guard its mean";
        problem = Problem::NoData;
        detail = Detail::with_fix(format!(
            "its rate reads {percent}%, which no share of events can; {fix}"
        ));
    }

    (problem, detail)
}

/// The comparisons of one route, if it looks worse. Its lack of data is no problem, and it needs a control or a limit.
fn of_route(assembler: &Assembler<'_>) -> Evidence {
    let Assembler {
        observed,
        situation,
        ..
    } = assembler;

    let mut found = Evidence::default();
    for variant in situation
        .judged()
        .filter(|variant| routes::is_suspect(observed, situation, variant))
    {
        let side = |variant| assembler.side(&[&observed.split, &observed.other], &[variant]);
        match observed.rule.bound {
            Some(bound) => found.series.extend(assembler.against_limit(
                bound,
                variant,
                &side(variant),
                &side(situation.control()),
            )),
            None if situation.served.len() < 2 => {}
            None => drop(assembler.judge(variant, &mut found.series)),
        }
    }

    found
}
