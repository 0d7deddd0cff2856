//! `--stats` as a page: what the arms show, as an analyst would say it, then what each method says. Names for programs are those of the
//! JSON output.

use featureops_analysis::stats::{Question, is_rate};
use featureops_analysis::words;
use featureops_analysis::words::{ln_p_text, p_text};
use featureops_decision::analysis::bayes::{Prior, posterior};
use featureops_decision::analysis::effect::{Effect, Scale};
use featureops_decision::analysis::frequentist::{Side, Test, welch};
use featureops_decision::analysis::multiplicity::{Correction, correct};
use featureops_decision::analysis::sequential::confidence_sequence;
use featureops_decision::sample_ratio::{Shares, ln_p_value};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::settings::Output;
use featureops_text::format::{count_text as count, part_text as part, percent_text as lift};

/// p below which unequal arms are worth a word: nobody has said what was planned.
const UNEQUAL: f64 = 0.001;

/// A number of the metric's own kind.
fn amount(question: &Question, value: f64) -> String {
    words::amount(
        question
            .strata
            .first()
            .is_some_and(|(control, _)| is_rate(control)),
        value,
    )
}

/// `A to B`, ends without bound by their word.
fn interval(lower: f64, upper: f64, text: impl Fn(f64) -> String) -> String {
    let end = |value: f64| {
        if value.is_finite() {
            text(value)
        } else {
            "unbounded".to_owned()
        }
    };
    format!("{} to {}", end(lower), end(upper))
}

fn units(question: &Question) -> (f64, f64) {
    question
        .strata
        .iter()
        .fold((0.0, 0.0), |(a, b), (control, other)| {
            (a + control.units(), b + other.units())
        })
}

impl super::AnalyzeArgs {
    /// Prints what `--stats` prints for this question.
    pub(crate) fn print_answer(output: Option<Output>, question: &Question) -> Result<(), Failure> {
        super::print_value(output, &question.answer(), |page| one(page, question))
    }
}

/// One question: sentences and a table.
pub fn one(page: &mut Page, question: &Question) {
    page.heading("treatment against control");
    let relative = question.effect(Scale::Relative);
    let absolute = question.difference();
    let difference = match &absolute {
        Ok(difference) => difference,
        Err(undefined) => {
            return page.line(
                Tone::Warn,
                format!("The effect cannot be estimated: {}.", undefined.meaning()),
            );
        }
    };

    let test = welch(difference, 0.0, question.alpha, Side::Both);
    let (does, tone) = match (test.lower > 0.0, test.upper < 0.0) {
        (true, _) => ("raises the metric", Tone::Good),
        (_, true) => ("lowers the metric", Tone::Bad),
        _ => ("shows no clear effect", Tone::Plain),
    };

    let to = difference.baseline + difference.estimate;
    let by = relative.as_ref().map_or_else(
        |_| String::new(),
        |found| format!(", {}", lift(found.estimate)),
    );

    let p = ln_p_text(test.ln_p);
    page.line(
        tone,
        format!(
            "The treatment {does}: from {} to {}{by} (p = {p}, fixed-horizon test).",
            amount(question, difference.baseline),
            amount(question, to)
        ),
    );

    let (a, b) = units(question);
    let shares = Shares {
        units: &[a as u64, b as u64],
        expected: &[0.5, 0.5],
    };

    let ln_p = ln_p_value(&[shares]).unwrap_or(0.0);
    let all = format!(
        "{} users in control, {} in treatment",
        count(a as u64),
        count(b as u64)
    );

    if ln_p < UNEQUAL.ln() {
        let text = format!(
            "{all}: a sample ratio mismatch if an equal split was planned (p = {}).",
            ln_p_text(ln_p)
        );

        page.line(Tone::Warn, text);
    } else {
        page.line(Tone::Plain, format!("{all}."));
    }

    page.blank();
    let level = words::level(question.alpha);
    let both = [relative.as_ref().ok(), Some(difference)];
    let mut rows = vec![tested("fixed horizon", question, both, |found| {
        welch(found, 0.0, question.alpha, Side::Both)
    })];
    for tuning in &question.tunings {
        let name = format!("sequential, tuned for {}", count(*tuning as u64));
        rows.push(tested(&name, question, both, |found| {
            confidence_sequence(found, *tuning, question.alpha, Side::Both)
        }));
    }

    let named = format!(
        "Bayesian, prior {} \u{b1} {}",
        lift(question.prior.mean),
        part(question.prior.sd)
    );

    rows.push(believed("Bayesian, flat prior", question, both, None));
    rows.push(believed(&named, question, both, Some(question.prior)));
    page.line(
        Tone::Faint,
        format!("{level} confidence intervals; Bayesian rows show credible intervals and the chance to win"),
    );

    page.table(
        &["METHOD", "DIFFERENCE", "INTERVAL", "P", "LIFT", "INTERVAL"],
        rows,
        "nothing",
    );
}

fn tested(
    name: &str,
    question: &Question,
    both: [Option<&Effect>; 2],
    test: impl Fn(&Effect) -> Test,
) -> Vec<Cell> {
    row(name, question, both, |found| {
        let test = question.two_sided(found, &test);
        (found.estimate, test.lower, test.upper, ln_p_text(test.ln_p))
    })
}

fn believed(
    name: &str,
    question: &Question,
    both: [Option<&Effect>; 2],
    prior: Option<Prior>,
) -> Vec<Cell> {
    row(name, question, both, |found| {
        let belief = posterior(
            found,
            prior.filter(|_| found.baseline != 0.0),
            question.alpha,
        );
        (
            belief.mean,
            belief.lower,
            belief.upper,
            part(belief.chance_to_win),
        )
    })
}

/// Both scales beside each other; nothing where control's mean is 0.
fn row(
    name: &str,
    question: &Question,
    [relative, absolute]: [Option<&Effect>; 2],
    of: impl Fn(&Effect) -> (f64, f64, f64, String),
) -> Vec<Cell> {
    let cells = |found: Option<&Effect>, text: &dyn Fn(f64) -> String| match found.map(&of) {
        Some((estimate, lower, upper, p)) => [text(estimate), interval(lower, upper, text), p],
        None => <[String; 3]>::default(),
    };
    let all = cells(absolute, &|value| amount(question, value))
        .into_iter()
        .chain(cells(relative, &lift).into_iter().take(2));
    std::iter::once(Cell::new(name))
        .chain(all.map(Cell::number))
        .collect()
}

/// Many questions: a line each.
pub fn many(page: &mut Page, questions: &[Question]) {
    let found: Vec<_> = questions
        .iter()
        .map(|question| question.difference().ok())
        .collect();

    let tests: Vec<Option<Test>> = found
        .iter()
        .zip(questions)
        .map(|(found, question)| Some(welch(found.as_ref()?, 0.0, question.alpha, Side::Both)))
        .collect();

    let p: Vec<f64> = tests
        .iter()
        .map(|test| test.as_ref().map_or(1.0, Test::p_value))
        .collect();

    let adjusted = correct(&p, 0.05, Correction::BenjaminiHochberg).adjusted;
    let rows = questions
        .iter()
        .zip(found.iter().zip(&tests).zip(&adjusted))
        .enumerate();

    let rows = rows.map(|(at, (question, ((found, test), adjusted)))| {
        let id = question.id.clone().unwrap_or_else(|| at.to_string());
        let Some((found, test)) = found.as_ref().zip(test.as_ref()) else {
            return vec![Cell::new(id), Cell::new("undefined")];
        };
        let relative = question
            .effect(Scale::Relative)
            .map(|found| lift(found.estimate));
        vec![
            Cell::new(id),
            Cell::number(amount(question, found.baseline)),
            Cell::number(amount(question, found.baseline + found.estimate)),
            Cell::number(relative.unwrap_or_default()),
            Cell::number(amount(question, found.estimate)),
            Cell::number(interval(test.lower, test.upper, |value| {
                amount(question, value)
            })),
            Cell::number(ln_p_text(test.ln_p)),
            Cell::number(p_text(*adjusted)),
        ]
    });

    let heads = [
        "CASE",
        "CONTROL",
        "TREATMENT",
        "LIFT",
        "DIFFERENCE",
        "INTERVAL",
        "P",
        "P (BH)",
    ];

    page.table(&heads, rows.collect(), "nothing");
    page.line(
        Tone::Faint,
        "fixed-horizon tests; -o json has every method, on both scales",
    );
}
