//! What an analyst would look at before any effect.

use featureops_decision::blocks::CROSSED_SHARE_MAX;
use featureops_decision::hygiene::Finding;
use serde_json::{Value, json};

use super::Method;
use super::balance::balance;
use super::report::Report;
use super::sums::Cell;
use super::words::{count, ln_p_text, part, silence};
use crate::input::{Layout, Read};

/// Units of an arm below which intervals by the central limit promise little.
pub const FEW_UNITS: u64 = 100;

/// A finding as JSON.
#[must_use]
pub fn json_of(finding: &Finding) -> Value {
    json!({ "id": finding.id, "text": finding.text, "blocks": finding.blocks, "arm": finding.arm })
}

/// All findings, the gravest first.
pub fn hygiene(read: &Read, layout: &Layout, report: &Report<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut say = |id, text: String, blocks| found.push(Finding { id, text, blocks, arm: None });
    let units: u64 = read.whole.iter().map(|sums| sums.units).sum();
    if let Some(ln_p) = report.ln_srm.filter(|_| report.mismatches()) {
        let text = format!(
            "sample ratio mismatch: the arms' units do not follow the planned shares (p = {}); no effect can be trusted",
            ln_p_text(ln_p)
        );
        say("srm", text, true);
    }
    if read.in_two_arms > 0 {
        let share = read.in_two_arms as f64 / (units + read.in_two_arms) as f64;
        let text =
            format!("{} units ({}) were seen in two arms and left out", count(read.in_two_arms), part(share));
        say("units_in_two_arms", text, share > CROSSED_SHARE_MAX);
    }
    if read.unfinished {
        let text = "the last row has no line's end: if the file was cut off, its last value may be, too";
        say("unfinished_file", text.to_owned(), false);
    }
    for (id, what, rows) in
        [("rows_without_arm", "an arm", read.without_arm), ("rows_without_unit", "a unit", read.without_unit)]
    {
        if rows > 0 {
            say(id, format!("rows without {what}, left out: {}", count(rows)), false);
        }
    }
    for (at, metric) in layout.metrics.iter().enumerate() {
        let with: f64 = read.whole.iter().filter_map(|sums| sums.cells.get(at)).map(Cell::units).sum();
        let without = units.saturating_sub(with as u64);
        if without > 0 {
            let text = format!("{}: units without a value, left out of it: {}", metric.name, count(without));
            say("missing_values", text, false);
        }
    }
    for (name, without) in layout.covariates.iter().zip(&read.without_covariate) {
        if *without > 0 {
            let text =
                format!("covariate {name}: units without one, for which it counts as 0: {}", count(*without));
            say("missing_covariates", text, false);
        }
    }
    for line in report.lines.iter().filter(|line| line.segment.is_none()) {
        if line.absolute.is_err() {
            say("undefined_effect", format!("{}: {}", line.id(), silence(line, &layout.control)), false);
        }
    }
    if report.method != Method::Exact && read.whole.iter().any(|sums| sums.units < FEW_UNITS) {
        let text = format!(
            "an arm has fewer than {FEW_UNITS} units, where these intervals promise little; --method exact holds there"
        );
        say("few_units", text, false);
    }
    found.extend(balance(read, layout, report.srm_threshold));
    found.extend(of_method(report));
    // What blocks is read first.
    found.sort_by_key(|finding| !finding.blocks);
    found
}

/// What a method does not guard against.
pub fn of_method(report: &Report<'_>) -> Option<Finding> {
    let text = match report.method {
        Method::Fixed if report.horizon.is_none() => {
            "one look at a size fixed beforehand is assumed; if you looked before, use --method sequential"
        }
        Method::Bayes => {
            "a posterior does not guard against looking often: with a flat prior, 20 looks reject no effect in a quarter of cases"
        }
        _ => return None,
    };
    Some(Finding { id: "peeking", text: text.to_owned(), blocks: false, arm: None })
}
