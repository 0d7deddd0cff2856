//! The report as an analyst would write it: what to do and why, then the numbers, then what to keep in mind.

use featureops_analysis::Method;
use featureops_analysis::compare::Line;
use featureops_analysis::report::{Report, method_word};
use featureops_analysis::words::{effect, level, ln_p_text, p_of, p_text, value};
use featureops_proto::internal::words::VerdictWord;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{count_text as count, part_text as part};

use super::result_table;

/// Lines of segments shown; JSON has them all.
const SEGMENTS_SHOWN: usize = 40;

/// p of the sample ratio that one in a hundred good experiments falls below.
const UNUSUAL: f64 = 0.01;

/// Writes the report.
pub fn table(page: &mut Page, report: &Report<'_>) {
    table_with_note(page, report, None);
}

/// Writes the report, with a note below its effects.
pub fn table_with_note(page: &mut Page, report: &Report<'_>, note: Option<&str>) {
    describe(page, report, |page| {
        let whole: Vec<&Line<'_>> = report
            .lines
            .iter()
            .filter(|line| line.segment.is_none())
            .collect();
        effects(page, &whole);
        page.lines(Tone::Faint, note);
    });
}

/// Writes a file's report, with the table of a live result.
pub(super) fn of_file(page: &mut Page, report: &Report<'_>) {
    // That table has no place for the chance to win and the risk.
    if report.method == Method::Bayes {
        return table(page, report);
    }

    describe(page, report, |page| {
        if let Some((_, metrics)) = result_table::of_file(report).first() {
            result_table::table(page, metrics, &level(report.alpha));
        }
    });
}

fn describe(page: &mut Page, report: &Report<'_>, write_effects: impl FnOnce(&mut Page)) {
    let control = report.control();
    for verdict in &report.verdicts {
        page.heading(&format!("{} against {control}", verdict.arm));
        for (at, sentence) in verdict.sentences.iter().enumerate() {
            let tone = match (at, VerdictWord::of(verdict.decision)) {
                (0, Some(VerdictWord::Ship)) => Tone::Good,
                (0, Some(VerdictWord::Kill | VerdictWord::Blocked)) => Tone::Bad,
                _ => Tone::Plain,
            };

            page.line(tone, &sentence.text);
        }
    }

    page.heading("Units");
    let units: u64 = report.arms.iter().map(|(_, units)| units).sum();
    let arms = report
        .arms
        .iter()
        .enumerate()
        .map(|(at, (arm, arm_units))| {
            let share = part(*arm_units as f64 / units.max(1) as f64);
            let planned = report
                .planned
                .get(at)
                .map(|planned| Cell::number(part(*planned)));

            [
                Cell::new(arm),
                Cell::number(count(*arm_units)),
                Cell::number(share),
            ]
            .into_iter()
            .chain(planned)
            .collect()
        });

    let heads = ["VARIANT", "USERS", "SHARE", "PLANNED"];
    let heads = heads
        .get(..if report.planned.is_empty() { 3 } else { 4 })
        .unwrap_or(&heads);
    page.table(heads, arms.collect(), "no variants");
    let threshold = p_text(report.srm_threshold);
    let (text, tone) = match report.ln_srm {
        None => ("sample ratio: nothing to test".to_owned(), Tone::Warn),
        Some(ln_p) if report.mismatches() => (
            format!(
                "sample ratio: MISMATCH, p = {} < {threshold} [srm]",
                ln_p_text(ln_p)
            ),
            Tone::Bad,
        ),
        Some(ln_p) => {
            let (word, tone) = if ln_p < UNUSUAL.ln() {
                ("unusual, but above the threshold", Tone::Warn)
            } else {
                ("as planned", Tone::Good)
            };

            let p = ln_p_text(ln_p);
            (
                format!("sample ratio: {word}, p = {p} (mismatch threshold {threshold}) [srm]"),
                tone,
            )
        }
    };

    page.line(tone, text);
    let level = level(report.alpha);
    let kind = if report.method == Method::Bayes {
        "credible"
    } else {
        "confidence"
    };

    page.heading(&format!(
        "Effects ({}, {level} {kind} intervals)",
        method_word(report.method)
    ));

    write_effects(page);
    segments(page, report);
    if !report.hygiene.is_empty() {
        page.heading("Notes");
        for finding in &report.hygiene {
            let tone = if finding.blocks {
                Tone::Bad
            } else {
                Tone::Warn
            };

            page.line(tone, format!("- {}", finding.text));
        }
    }
}

fn segments(page: &mut Page, report: &Report<'_>) {
    let mut lines: Vec<&Line<'_>> = report
        .lines
        .iter()
        .filter(|line| line.segment.is_some())
        .collect();

    if lines.is_empty() {
        return;
    }
    page.heading("Segments (exploratory: confirm in a new experiment)");
    let differences = report.differences.iter().map(|difference| {
        vec![
            Cell::new(difference.metric),
            Cell::new(difference.arm),
            Cell::new(difference.column),
            Cell::number(p_text(difference.test.p_value)),
            Cell::number(p_text(difference.adjusted_p)),
        ]
    });

    let heads = [
        "LIFT OF",
        "VARIANT",
        "DIFFERS BETWEEN VALUES OF",
        "P",
        "P (BH)",
    ];
    page.table(
        &heads,
        differences.take(SEGMENTS_SHOWN).collect(),
        "no column has two values to compare",
    );

    page.blank();
    let hidden = lines.len().saturating_sub(SEGMENTS_SHOWN);
    if hidden > 0 {
        // The clearest of them, in the order of the file again.
        let mut p: Vec<f64> = lines.iter().map(|line| line.adjusted_p).collect();
        p.sort_by(f64::total_cmp);
        let most = p.get(SEGMENTS_SHOWN - 1).copied().unwrap_or(1.0);
        lines.retain(|line| line.adjusted_p <= most);
        lines.truncate(SEGMENTS_SHOWN);
    }

    lines.sort_by_key(|line| {
        let place = report.lines.iter().position(|listed_line| {
            listed_line.metric.name == line.metric.name && listed_line.arm == line.arm
        });
        (place, line.segment)
    });

    effects(page, &lines);
    if hidden > 0 {
        page.line(
            Tone::Faint,
            format!("{} more; -o json has them all", count(hidden as u64)),
        );
    }
}

fn effects(page: &mut Page, lines: &[&Line<'_>]) {
    let segmented = lines.iter().any(|line| line.segment.is_some());
    let belief = lines.iter().any(|line| {
        line.absolute
            .as_ref()
            .is_ok_and(|scaled| scaled.belief.is_some())
    });

    let mut heads = vec!["METRIC", "VARIANT"];
    if segmented {
        heads.push("SEGMENT");
    }
    let (p, adjusted) = if belief {
        ("CHANCE TO WIN", "RISK")
    } else {
        ("P", "P (BH)")
    };

    let interval = if belief {
        "CREDIBLE INTERVAL"
    } else {
        "CONFIDENCE INTERVAL"
    };

    heads.extend(["CONTROL", "TREATMENT", "LIFT", interval, p]);
    heads.push(adjusted);
    page.table(
        &heads,
        lines.iter().map(|line| row(line, segmented)).collect(),
        "none",
    );
}

fn row(line: &Line<'_>, segmented: bool) -> Vec<Cell> {
    let (estimate, interval, p, adjusted) = match effect(line) {
        Err(_) => (
            String::new(),
            "undefined".to_owned(),
            String::new(),
            String::new(),
        ),
        Ok((shown, scaled)) => {
            let (estimate, interval) = if shown.absolute {
                (format!("{} absolute", shown.estimate), shown.interval)
            } else {
                (shown.estimate, shown.interval)
            };

            match &scaled.belief {
                // What is lost on average if the arm is taken and control is better.
                Some(belief) => {
                    let lift = line
                        .relative
                        .as_ref()
                        .ok()
                        .and_then(|lift| lift.belief.as_ref());

                    let lost = lift.unwrap_or(belief).risk_treatment;
                    let risk = if shown.absolute {
                        value(line.metric, lost)
                    } else {
                        part(lost)
                    };

                    (estimate, interval, part(belief.chance_to_win), risk)
                }
                None => (estimate, interval, p_of(scaled), p_text(line.adjusted_p)),
            }
        }
    };

    let tone = match line.direction() {
        1 => Tone::Good,
        -1 => Tone::Bad,
        _ => Tone::Plain,
    };

    let mean = |units: f64, mean: f64| {
        Cell::number(if units > 0.0 {
            value(line.metric, mean)
        } else {
            "-".to_owned()
        })
    };

    let mut cells = vec![Cell::new(&line.metric.name), Cell::new(line.arm)];
    if segmented {
        cells.push(Cell::new(line.segment.map_or_else(
            String::new,
            |(column, value)| {
                format!(
                    "{column}={}",
                    if value.is_empty() { "(none)" } else { value }
                )
            },
        )));
    }

    cells.extend([
        mean(line.control_units, line.control_mean),
        mean(line.treatment_units, line.treatment_mean),
        Cell::number(estimate).tone(tone),
        Cell::number(interval),
        Cell::number(p),
    ]);

    cells.push(Cell::number(adjusted));
    cells
}
