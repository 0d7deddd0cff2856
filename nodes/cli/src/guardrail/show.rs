//! Prints a flag's guardrails, their evidence and their readings.

use featureops_guard::report::{names, reasons as text};
use featureops_proto::v1;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::key_of;
use featureops_text::span::moment_text;

use crate::autonomy::level_text;

pub fn readings(page: &mut Page, heading: &str, readings: &[v1::GuardReading]) {
    page.list_under(
        heading,
        featureops_guard::report::plain_readings::distinct(readings),
        |reading| {
            let amount = |value: f64| {
                featureops_guard::report::plain_readings::reading_amount(reading, value)
            };
            [
                (
                    "METRIC",
                    Cell::new(reading.rule.as_ref().map(names::rule).unwrap_or_default()),
                ),
                (
                    "VARIANT",
                    Cell::new(if reading.variant.is_empty() {
                        "all traffic"
                    } else {
                        &reading.variant
                    }),
                ),
                ("VALUE", Cell::number(amount(reading.value))),
                ("EXPECTED", Cell::number(amount(reading.expected))),
                ("CHANGE", Cell::number(text::change(reading))),
                (
                    "EVIDENCE",
                    Cell::new(if reading.evidence == 0 {
                        ""
                    } else {
                        text::evidence(reading.evidence())
                    }),
                ),
                (
                    "WORSE SINCE",
                    Cell::new(
                        reading
                            .onset_time
                            .map(|time| moment_text(Some(&time)))
                            .unwrap_or_default(),
                    )
                    .tone(Tone::Bad),
                ),
            ]
        },
    );
}

/// The evidence of a rule as it was set. A pattern, a ratio, or two kinds of limit stand for several.
fn evidence(rule: &v1::GuardRule, status: &v1::GuardStatus) -> String {
    let is_own = |covered_rule: &v1::GuardRule| {
        let is_metric = covered_rule.metric == rule.metric
            || rule
                .metric
                .strip_suffix('*')
                .is_some_and(|stem| covered_rule.metric.starts_with(stem));
        is_metric
            && covered_rule.filters == rule.filters
            && (rule.statistic.is_empty() || covered_rule.statistic == rule.statistic)
    };
    let rule_coverage = status
        .coverage
        .iter()
        .filter(|coverage| coverage.rule.as_ref().is_some_and(is_own));
    let kinds: std::collections::BTreeSet<_> = rule_coverage
        .map(|coverage| text::evidence(coverage.evidence()))
        .collect();
    Vec::from_iter(kinds).join(", ")
}

pub fn describe(page: &mut Page, guard: &v1::Guard) {
    let status = guard.status.clone().unwrap_or_default();
    let owner = (status.owner_node != 0)
        .then(|| format!("node {}, epoch {}", status.owner_node, status.owner_epoch));
    let risk = status
        .breach_probability
        .map(|probability| format!("{:.0}% within 15 periods", probability * 100.0));

    page.facts([
        ("state", status.state.replace('_', " ")),
        ("next", status.next_step.clone()),
        ("control", status.control.clone()),
        ("autonomy", level_text(status.autonomy()).to_owned()),
        ("owner", owner.unwrap_or_default()),
        ("breach forecast", risk.unwrap_or_default()),
        ("last decision", key_of(&status.last_decision).to_owned()),
    ]);

    let row = |rule: &v1::GuardRule, from: &str| {
        vec![
            Cell::new(names::rule(rule) + if rule.by_route { ", by route" } else { "" }),
            Cell::number(names::limit(rule)),
            Cell::new(if rule.hold_only { "hold" } else { "roll back" }),
            Cell::new(from),
            Cell::new(evidence(rule, &status)),
        ]
    };

    let rows = guard
        .rules
        .iter()
        .map(|rule| row(rule, "flag"))
        .chain(
            status
                .experiment_rules
                .iter()
                .map(|rule| row(rule, "experiment")),
        )
        .chain(status.rollout_rules.iter().map(|rule| row(rule, "rollout")));

    page.heading("Guardrails");
    page.table(
        &["METRIC", "LIMIT", "ACTION", "SET ON", "EVIDENCE"],
        rows.collect(),
        "",
    );

    readings(page, "Readings", &status.readings);
    page.lines(Tone::Warn, &status.notes);
    page.lines(Tone::Plain, &status.hints);
}
