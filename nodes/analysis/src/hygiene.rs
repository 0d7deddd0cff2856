//! What an analyst would look at before any effect.

use featureops_decision::blocks::CROSSED_SHARE_MAX;
use featureops_decision::finding::Finding;
use featureops_proto::internal::words::FindingId;
use featureops_text::format::{count_text as count, digits, part_text as part, shell_word};
use serde_json::{Value, json};

use super::Method;
use super::balance::balance;
use super::report::Report;
use super::sums::Cell;
use super::words::{ln_p_text, silence};
use crate::input::{Layout, Read};
use crate::metrics::Kind;
use crate::quantiles::cap;

/// Units of an arm below which intervals by the central limit promise little.
pub const FEW_UNITS: u64 = 100;

/// Nonzero values per arm below which a mostly zero metric gets a warning.
const FEW_NONZERO: u64 = 30;
/// An arm this many times smaller than the largest is probably a stray label.
const STRAY_RATIO: u64 = 10;

/// A finding as JSON.
#[must_use]
pub fn json_of(finding: &Finding) -> Value {
    json!({ "id": finding.id, "text": finding.text, "blocks": finding.blocks, "arm": finding.arm })
}

/// All findings, the gravest first.
pub fn hygiene(read: &Read, layout: &Layout, report: &Report<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut say = |id, text: String, blocks| {
        found.push(Finding {
            id,
            text,
            blocks,
            arm: None,
        })
    };

    let units: u64 = read.whole.iter().map(|sums| sums.units).sum();
    if let Some(ln_p) = report.ln_srm.filter(|_| report.mismatches()) {
        let text = format!(
            "sample ratio mismatch: the variant sizes do not match the planned split (p = {}), so the results are unreliable; {}",
            ln_p_text(ln_p),
            mismatch_hint(report)
        );

        say("srm", text, true);
    }

    if read.in_two_arms > 0 {
        let share = read.in_two_arms as f64 / (units + read.in_two_arms) as f64;
        let text = format!(
            "{} users ({}) were seen in two variants and left out",
            count(read.in_two_arms),
            part(share)
        );

        say(
            FindingId::UnitsInTwoArms.as_str(),
            text,
            share > CROSSED_SHARE_MAX,
        );
    }

    note_skipped_rows(read, &mut say);
    note_thin_metrics(read, layout, units, &mut say);

    for (name, without) in layout.covariates.iter().zip(&read.without_covariate) {
        if *without > 0 {
            let text = format!(
                "covariate {name}: missing values filled with the mean: {}",
                count(*without)
            );

            say("missing_covariates", text, false);
        }
    }

    for line in report
        .lines
        .iter()
        .filter(|line| line.segment.is_none() && line.absolute.is_err())
    {
        say(
            "undefined_effect",
            format!("{}: {}", line.id(), silence(line, &layout.control)),
            false,
        );
    }

    found.extend(few_units(report));
    found.extend(balance(read, layout, report.srm_threshold));
    found.extend(of_method(report));

    // What blocks is read first.
    found.sort_by_key(|finding| !finding.blocks);
    found
}

/// Names the file's oddities, and the rows that were left out or filled in.
fn note_skipped_rows(read: &Read, say: &mut impl FnMut(&'static str, String, bool)) {
    for note in &read.notes {
        say("file_format", note.clone(), false);
    }
    if read.in_other_arms > 0 {
        say(
            "rows_in_other_arms",
            format!(
                "rows of variants not listed in --arms, left out: {}",
                count(read.in_other_arms)
            ),
            false,
        );
    }

    if read.zero_filled > 0 {
        say(
            "missing_values",
            format!("missing values counted as 0: {}", count(read.zero_filled)),
            false,
        );
    }

    if read.unfinished {
        let text =
            "the file has no final line break; if it was cut off, its last value may be incomplete";
        say("unfinished_file", text.to_owned(), false);
    }

    for (id, what, rows) in [
        ("rows_without_arm", "a variant", read.without_arm),
        ("rows_without_unit", "a user", read.without_unit),
    ] {
        if rows > 0 {
            say(
                id,
                format!("rows without {what}, left out: {}", count(rows)),
                false,
            );
        }
    }
}

/// Names the metrics that lack values, are capped, or are nearly always zero.
fn note_thin_metrics(
    read: &Read,
    layout: &Layout,
    units: u64,
    say: &mut impl FnMut(&'static str, String, bool),
) {
    for (at, metric) in layout.metrics.iter().enumerate() {
        let with: f64 = read
            .whole
            .iter()
            .filter_map(|sums| sums.cells.get(at))
            .map(Cell::units)
            .sum();

        let without = units.saturating_sub(with as u64);
        if without > 0 {
            let text = format!(
                "{}: users without a value, left out: {} (--missing zero counts them as 0)",
                metric.name,
                count(without)
            );

            say("missing_values", text, false);
        }

        if let Kind::Winsorised(level) = metric.kind
            && let Some(cap) = cap(&read.whole, at, level)
        {
            let advice = if cap.degenerate {
                ", which leaves nothing to compare; raise the level or use :mean"
            } else {
                ""
            };

            say(
                "winsorised_cap",
                format!(
                    "{}: the winsorizing cap is {}{advice}",
                    metric.name,
                    digits(cap.value, 4)
                ),
                false,
            );
        }

        let cells = read.whole.iter().filter_map(|sums| sums.cells.get(at));
        let rare = cells
            .filter(|cell| (cell.nonzero() as f64) < 0.1 * cell.units())
            .map(Cell::nonzero)
            .min();

        if let Some(nonzero) = rare.filter(|nonzero| *nonzero < FEW_NONZERO) {
            let text = format!(
                "{}: few values are not zero ({nonzero} in one variant), so the lift is imprecise",
                metric.name
            );

            say("few_nonzero_values", text, false);
        }
    }
}

/// Names stray arms, if there are any, and the option that resolves the mismatch.
fn mismatch_hint(report: &Report<'_>) -> String {
    let largest = report
        .arms
        .iter()
        .map(|(_, units)| *units)
        .max()
        .unwrap_or(0);

    let (stray, kept): (Vec<_>, Vec<_>) = report
        .arms
        .iter()
        .copied()
        .partition(|(arm, units)| units * STRAY_RATIO < largest && *arm != report.control());

    if stray.is_empty() || kept.len() < 2 {
        return "if the split was meant to be unequal, give it with --share".to_owned();
    }
    let stray: Vec<String> = stray
        .iter()
        .map(|(arm, units)| format!("'{arm}' (n = {})", count(*units)))
        .collect();

    let kept: Vec<&str> = kept.iter().map(|(arm, _)| *arm).collect();
    format!(
        "to leave out {}, add --arms {}",
        stray.join(", "),
        shell_word(&kept.join(","))
    )
}

/// Warns when an arm is too small for the normal approximation.
pub fn few_units(report: &Report<'_>) -> Option<Finding> {
    // Missing values can leave a metric with far fewer units than its arm has.
    let few = report.arms.iter().any(|(_, units)| *units < FEW_UNITS)
        || report.lines.iter().any(|line| {
            line.segment.is_none()
                && line.control_units.min(line.treatment_units) < FEW_UNITS as f64
        });
    (report.method != Method::Exact && few).then(|| {
        let text = format!(
            "a variant has fewer than {FEW_UNITS} users with a value, so the intervals are approximate; `analyze FILE --method exact` is valid at any size"
        );
        Finding { id: "few_units", text, blocks: false, arm: None }
    })
}

/// What a method does not guard against.
pub fn of_method(report: &Report<'_>) -> Option<Finding> {
    let text = match report.method {
        Method::Fixed if report.horizon.is_none() => {
            "this test assumes a sample size fixed in advance; if you checked the results earlier, use --method sequential"
        }
        Method::Bayes => {
            "a posterior does not correct for peeking: with a flat prior, 20 looks give about 25% false positives"
        }
        _ => return None,
    };
    Some(Finding {
        id: "peeking",
        text: text.to_owned(),
        blocks: false,
        arm: None,
    })
}
