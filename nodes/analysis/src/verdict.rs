//! What to do with each arm, in sentences that carry their numbers. The first metric is the primary one; the ruling is
//! that of live experiments.

use featureops_decision::analysis::ruling::{Evidence, Guarded, Ruling, believed, explain};
use featureops_decision::ruling::{Facts, Outcome, rule};
use featureops_proto::internal::words::{FindingId, VerdictWord};
use featureops_text::format::{count_text as count, digits, part_text as part, percent_text};
use serde_json::{Value, json};

use super::Method;
use super::compare::Line;
use super::report::Report;
use super::rivals::{Rival, rival};
use super::tester::{Scaled, Tester};
use super::words::{Effect, approximate, effect, level, p_of, p_text, silence, value};

/// A sentence and the numbers it was made from.
#[derive(Debug, Clone, PartialEq)]
pub struct Sentence {
    pub text: String,
    /// Ids of results.
    pub statistics: Vec<String>,
}

/// What to do with an arm.
#[derive(Debug, Clone, PartialEq)]
pub struct Verdict {
    pub arm: String,
    /// `ship`, `kill`, `iterate`, `keep_running` or `blocked`.
    pub decision: &'static str,
    /// Why, and what else there is to know.
    pub sentences: Vec<Sentence>,
}

impl Verdict {
    /// As JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "arm": self.arm,
            "decision": self.decision,
            "narrative": self.sentences.iter().map(|sentence| json!({
                "text": sentence.text, "statistics": sentence.statistics,
            })).collect::<Vec<_>>(),
        })
    }
}

/// Units that no comparison has.
const UNITS_EVER: f64 = 1e9;

/// p below which values of a segment column are said to differ.
const DIFFERENT: f64 = 0.05;

/// `p = .01`, or what stands for it.
fn certainty(scaled: &Scaled, method: Method) -> String {
    match &scaled.belief {
        Some(belief) => format!("chance to win {}", part(belief.chance_to_win)),
        // Its interval knows of the other looks, p does not.
        None if method == Method::Obf => format!("nominal p = {}", p_of(scaled)),
        None => format!("p = {}", p_of(scaled)),
    }
}

/// `+1.23 % (95% confidence interval +0.10 % to +2.30 %, p = .01)`.
fn found((shown, scaled): &(Effect, &Scaled), report: &Report<'_>) -> String {
    let level = level(report.alpha);
    let kind = if scaled.belief.is_some() {
        "credible"
    } else {
        "confidence"
    };
    let certainty = certainty(scaled, report.method);
    let unit = if shown.absolute { " absolute" } else { "" };
    format!(
        "{}{unit} ({level} {kind} interval {}, {certainty})",
        shown.estimate, shown.interval
    )
}

/// A verdict for every arm but control.
#[must_use]
pub fn decide(report: &Report<'_>, tester: &Tester) -> Vec<Verdict> {
    let mut all: Vec<(&str, Vec<&Line<'_>>)> = Vec::new();
    for (arm, _) in report.arms.iter().skip(1) {
        let arm_lines = report
            .lines
            .iter()
            .filter(|line| line.segment.is_none() && line.arm == *arm);

        all.push((*arm, arm_lines.collect()));
    }

    // The first metric is the primary one.
    let primaries = all
        .iter()
        .filter_map(|(_, lines)| Some((*lines.first()?, lines)));
    let shipped: Vec<&Line<'_>> = primaries
        .filter(|(primary, lines)| outcome(report, primary, lines) == Outcome::Better)
        .map(|(primary, _)| primary)
        .collect();

    all.iter()
        .map(|(arm, lines)| verdict(report, arm, lines, &shipped, tester))
        .collect()
}

fn guards<'a, 'b>(lines: &[&'b Line<'a>]) -> Vec<&'b Line<'a>> {
    lines
        .iter()
        .copied()
        .filter(|line| line.metric.guardrail.is_some())
        .collect()
}

/// What a metric did, as a sentence.
fn movement(line: &Line<'_>, report: &Report<'_>) -> String {
    let name = &line.metric.name;
    let shown = match effect(line) {
        Ok(shown) => shown,
        Err(_) => {
            return format!(
                "{}: the effect on {name} cannot be estimated: {}.",
                line.arm,
                silence(line, report.control())
            );
        }
    };

    let does = match (line.direction(), line.metric.lower_is_better) {
        (0, _) => format!("shows no clear effect on {name}"),
        (1, false) | (-1, true) => format!("raises {name}"),
        _ => format!("lowers {name}"),
    };

    let from = value(line.metric, line.control_mean);
    let to = value(line.metric, line.treatment_mean);
    let before = match (line.unadjusted.is_some(), report.prior) {
        (true, true) => ", adjusted for covariates and the prior",
        (true, false) => ", adjusted for covariates",
        (false, true) => ", adjusted for the prior",
        (false, false) => "",
    };

    format!(
        "{} {does}, from {from} to {to}: {}{before}.",
        line.arm,
        found(&shown, report)
    )
}

fn verdict(
    report: &Report<'_>,
    arm: &str,
    lines: &[&Line<'_>],
    shipped: &[&Line<'_>],
    tester: &Tester,
) -> Verdict {
    let sentence = |text: String, statistics: &[&str]| Sentence {
        text,
        statistics: statistics.iter().map(|id| (*id).to_owned()).collect(),
    };

    let mut sentences = Vec::new();
    let decision = lines
        .first()
        .map_or(VerdictWord::Blocked.as_str(), |primary| {
            let rival = rival(primary, shipped, tester);
            decision(report, primary, lines, rival.as_ref(), &mut |text, ids| {
                sentences.push(sentence(text, ids))
            })
        });

    let Some(primary) = lines.first() else {
        return Verdict {
            arm: arm.to_owned(),
            decision,
            sentences,
        };
    };

    let mut say = |text: String, statistics: &[&str]| sentences.push(sentence(text, statistics));

    // Why nothing can be told of the primary metric stands in the decision, when that is to wait.
    let said = decision == VerdictWord::KeepRunning && primary.absolute.is_err();
    let told = lines.iter().skip(usize::from(said));
    for line in told {
        let guard =
            line.guard
                .zip(line.metric.guardrail)
                .map_or_else(String::new, |(guard, margin)| {
                    let p = guard.p.map_or_else(
                        || "from the confidence interval".to_owned(),
                        |p_value| format!("p = {}", p_text(p_value)),
                    );

                    let margin = format!("{}%", digits(margin * 100.0, 3));
                    match guard.kept {
                        true if line.direction() > 0 || line.absolute.is_err() => String::new(),
                        true => format!(" A {margin} regression is ruled out ({p})."),
                        false => format!(" Cannot rule out a {margin} regression ({p})."),
                    }
                });

        say(format!("{}{guard}", movement(line, report)), &[&line.id()]);
    }

    let lift = primary.lift_after_selection().map(percent_text);

    // Where next to nothing is taken off there is nothing to say.
    let shown = effect(primary).map(|(shown, _)| shown.estimate).ok();
    if let (Some(VerdictWord::Ship), Some(lift)) = (
        VerdictWord::of(decision),
        lift.filter(|lift| Some(lift) != shown.as_ref()),
    ) {
        let text =
            format!("Plan for {lift}, because a significant result tends to overstate the effect.");
        say(text, &[&primary.id()]);
    }

    for difference in report
        .differences
        .iter()
        .filter(|difference| difference.arm == arm && difference.adjusted_p < DIFFERENT)
    {
        let text = format!(
            "Exploratory: the lift of {} differs between values of {} (adjusted p = {}); confirm this in a new experiment.",
            difference.metric,
            difference.column,
            p_text(difference.adjusted_p)
        );

        say(text, &[&difference.id()]);
    }

    Verdict {
        arm: arm.to_owned(),
        decision,
        sentences,
    }
}

/// The first metric other than the primary one that is significantly worse, unless it is known to be within its margin.
fn harmed<'a, 'b>(lines: &[&'b Line<'a>]) -> Option<&'b Line<'a>> {
    let is_harmed = |line: &&Line<'_>| match line.metric.guardrail {
        Some(_) => !line.guard.is_some_and(|guard| guard.kept),
        None => line.believed,
    };
    lines
        .iter()
        .skip(1)
        .copied()
        .filter(|line| line.direction() < 0)
        .find(is_harmed)
}

/// Whether a guardrail is significantly worse, by more than its margin.
fn is_breached(line: &Line<'_>) -> bool {
    let size = line
        .relative
        .as_ref()
        .map_or(f64::INFINITY, |lift| lift.estimate().abs());
    line.direction() < 0 && line.metric.guardrail.is_some_and(|margin| size > margin)
}

/// The ruling that a live experiment has too. `lines` are the arm's, and begin with `primary`.
fn outcome(report: &Report<'_>, primary: &Line<'_>, lines: &[&Line<'_>]) -> Outcome {
    let mut facts = Facts::default();
    facts.is_blocked = report.blocked(Some(primary.arm)).is_some();
    // A live guardrail acts on doubtful data, because users are being harmed. A file has no such hurry.
    facts.breaches_guardrail = !facts.is_blocked && lines.iter().any(|line| is_breached(line));
    facts.primary = Some(
        primary
            .direction()
            .min(i8::from(believed_among_arms(report, primary))),
    );
    facts.harms_another_metric = harmed(lines).is_some();
    facts.awaits_guardrail = guards(lines)
        .iter()
        .any(|line| !line.guard.is_some_and(|guard| guard.kept));
    rule(&facts)
}

/// An arm's outcome, as a live result's `reading` names it.
pub(crate) fn reading(report: &Report<'_>, arm: &str) -> &'static str {
    let lines: Vec<&Line<'_>> = report
        .lines
        .iter()
        .filter(|line| line.segment.is_none() && line.arm == arm)
        .collect();
    match lines
        .first()
        .map_or(Outcome::Blocked, |primary| outcome(report, primary, &lines))
    {
        Outcome::Blocked => VerdictWord::Blocked.as_str(),
        Outcome::Harmful | Outcome::Worse => VerdictWord::Worse.as_str(),
        Outcome::Mixed => VerdictWord::Mixed.as_str(),
        Outcome::Better | Outcome::Uncleared => VerdictWord::Better.as_str(),
        _ => VerdictWord::Inconclusive.as_str(),
    }
}

fn ruling(
    report: &Report<'_>,
    primary: &Line<'_>,
    outcome: Outcome,
    guards: &[&Line<'_>],
    rival: Option<&Rival<'_>>,
) -> Ruling {
    let guarded = |line: &&Line<'_>| Guarded {
        direction: -i8::from(is_breached(line)),
        kept: line.guard.is_some_and(|guard| guard.kept),
    };

    let units = primary.control_units + primary.treatment_units;
    let reached = report
        .horizon
        .is_some_and(|horizon| units >= horizon as f64);
    let evidence = Evidence {
        blocked: outcome == Outcome::Blocked,
        primary: primary.direction(),
        believed: believed_among_arms(report, primary),
        beaten: rival.is_some_and(|rival| rival.clearly && !rival.leads),
        guards: &guards.iter().map(guarded).collect::<Vec<_>>(),
        power: primary.power.map(|(power, _)| power),
        exhausted: report.over || (reached && report.method != Method::Sequential),
    };

    explain(outcome, &evidence)
}

fn decision(
    report: &Report<'_>,
    primary: &Line<'_>,
    lines: &[&Line<'_>],
    rival: Option<&Rival<'_>>,
    say: &mut impl FnMut(String, &[&str]),
) -> &'static str {
    let guards = &guards(lines);
    let outcome = outcome(report, primary, lines);
    let wait = if report.over {
        "Undecided"
    } else {
        "Keep running"
    };

    let name = |line: &Line<'_>| line.metric.name.clone();
    let guard = |at: usize| {
        guards
            .get(at)
            .map(|line| (name(line), line.id()))
            .unwrap_or_default()
    };

    let primary_name = name(primary);
    let id = primary.id();

    if let (Outcome::Mixed, Some(worse)) = (outcome, harmed(lines)) {
        let text = format!(
            "Mixed result: {primary_name} is significantly better, but {} is significantly worse. Decide whether the gain is worth \
             the harm.",
            name(worse)
        );

        say(text, &[&id, &worse.id()]);
        return VerdictWord::KeepRunning.as_str();
    }

    match ruling(report, primary, outcome, guards, rival) {
        Ruling::Blocked => {
            if let Some(finding) = report.blocked(Some(primary.arm)) {
                say(format!("Blocked: {}.", finding.text), &[finding.id]);
            }
            VerdictWord::Blocked.as_str()
        }
        Ruling::Harmed(at) => {
            let (guardrail, harmed) = guard(at);
            say(
                format!("Kill: the guardrail {guardrail} is significantly worse."),
                &[&harmed],
            );

            VerdictWord::Kill.as_str()
        }
        Ruling::Worse => {
            say(
                format!("Kill: {primary_name} is significantly worse."),
                &[&id],
            );

            VerdictWord::Kill.as_str()
        }
        Ruling::ByChance => {
            let arms = report.arms.len().saturating_sub(1);
            let text = format!(
                "{wait}: {primary_name} looks better, but is not significant after correcting for {arms} treatments (Holm)."
            );
            say(text, &[&id]);
            VerdictWord::KeepRunning.as_str()
        }
        Ruling::Unguarded(at) => {
            let (guardrail, open) = guard(at);
            let text = format!(
                "{wait}: {primary_name} improved, but a regression of the guardrail {guardrail} cannot be ruled out yet."
            );
            say(text, &[&id, &open]);
            VerdictWord::KeepRunning.as_str()
        }
        Ruling::Beaten => {
            let (arm, apart) = rival
                .map(|rival| (rival.arm, rival.text(primary.metric)))
                .unwrap_or_default();
            let text = format!(
                "Kill: {primary_name} improved, but {arm} is significantly better ({apart}); ship {arm} instead."
            );
            say(text, &[&id, &format!("{primary_name}.{arm}")]);
            VerdictWord::Kill.as_str()
        }
        Ruling::Better => {
            say(
                ship_text(report, primary, !guards.is_empty(), rival),
                &[&id],
            );

            VerdictWord::Ship.as_str()
        }
        Ruling::Unmeasured => {
            let text = format!(
                "{wait}: {primary_name} is inconclusive: {}.",
                silence(primary, report.control())
            );

            say(text, &[&id]);
            VerdictWord::KeepRunning.as_str()
        }
        ruling @ (Ruling::Powered | Ruling::Exhausted) => {
            say(
                iterate_text(report, primary, matches!(ruling, Ruling::Powered)),
                &[&id],
            );
            VerdictWord::Iterate.as_str()
        }
        Ruling::Underpowered => {
            say(underpowered_text(report, primary), &[&id]);
            VerdictWord::KeepRunning.as_str()
        }
    }
}

/// The recommendation to ship, with how the variant compares to its closest rival.
fn ship_text(
    report: &Report<'_>,
    primary: &Line<'_>,
    has_guardrails: bool,
    rival: Option<&Rival<'_>>,
) -> String {
    let is_silent = report
        .hygiene
        .iter()
        .any(|finding| finding.id == FindingId::SilentGuardrail);

    let guards = if !has_guardrails || is_silent {
        ""
    } else {
        ", and all guardrails pass"
    };

    let beside = rival.map_or_else(String::new, |rival| {
        let arm = rival.arm;
        let apart = rival.text(primary.metric);
        if rival.clearly {
            format!(" It beats {arm}, too ({apart}).")
        } else {
            format!(" It does not differ significantly from {arm} ({apart}).")
        }
    });

    format!(
        "Ship: {} is significantly better{guards}.{beside}",
        primary.metric.name
    )
}

/// The smallest change that matters, and the power to detect it, both as percentages.
fn effect_and_power(report: &Report<'_>, primary: &Line<'_>) -> (String, String) {
    let matters = format!("{}%", digits(report.mde * 100.0, 3));
    let power = format!(
        "{:.0}%",
        primary.power.map_or(0.0, |(power, _)| power * 100.0)
    );

    (matters, power)
}

/// The recommendation to try another change, after an experiment that found no effect.
fn iterate_text(report: &Report<'_>, primary: &Line<'_>, had_enough_power: bool) -> String {
    let (matters, power) = effect_and_power(report, primary);
    if had_enough_power {
        return format!(
            "Iterate: no significant effect, with {power} power to detect a {matters} change; try a bolder change."
        );
    }

    let why = if report.over {
        "the experiment ended".to_owned()
    } else {
        format!(
            "the horizon of {} users was reached",
            count(report.horizon.unwrap_or_default())
        )
    };

    format!(
        "Iterate: {why} without a significant result. Power to detect a {matters} change was only {power}; plan a larger \
                 sample or a bolder change."
    )
}

/// The recommendation to keep running, with the number of users that is still needed.
fn underpowered_text(report: &Report<'_>, primary: &Line<'_>) -> String {
    let (matters, power) = effect_and_power(report, primary);
    let more = primary
        .power
        .and_then(|(_, more)| more)
        .filter(|more| *more < UNITS_EVER)
        .map_or_else(
            || "over a billion more users".to_owned(),
            |more| format!("about {} more users", approximate(more)),
        );

    format!(
        "Keep running: no significant effect yet. Power to detect a {matters} change is {power}; 80% power needs {more}."
    )
}

/// A belief is no test; it stands as it is.
pub(crate) fn believed_among_arms(report: &Report<'_>, primary: &Line<'_>) -> bool {
    if report.method == Method::Bayes {
        return true;
    }
    let rivals: Vec<&Line<'_>> = report
        .lines
        .iter()
        .filter(|line| line.segment.is_none() && line.metric.name == primary.metric.name)
        .collect();

    // Spending boundaries are judged by their intervals; their share of the error is not that of the plain p.
    let alpha = if report.method == Method::Obf && rivals.len() < 2 {
        1.0
    } else {
        report.alpha
    };

    let p: Vec<f64> = rivals.iter().map(|line| line.ln_p().exp()).collect();
    rivals
        .iter()
        .position(|line| line.arm == primary.arm)
        .is_some_and(|position| believed(&p, position, alpha))
}
