//! Results and breakdowns as CSV, for the command line and the console.
//!
//! Numbers keep all their digits, and rates and lifts are fractions. A spreadsheet never runs a user's text as a formula.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    ExperimentResult, MetricCell, MetricResult, QueryResult, QueryRow, SegmentSearch, UpliftReport,
    UpliftSegment,
};

use super::effects::conditions_text;
use super::result::{direction_text, movement_without_direction, reading_text};

/// Whether a spreadsheet would run the cell as a formula. Leading apostrophes are escaped too, so that escaping is reversible.
#[must_use]
pub fn needs_escape(cell: &str) -> bool {
    cell.starts_with(['\t', '\r', '\'']) || cell.trim_start().starts_with(['=', '+', '-', '@'])
}

/// Text is always quoted, because some spreadsheets also split at semicolons.
#[must_use]
pub fn text(cell: &str) -> String {
    let escape = if needs_escape(cell) { "'" } else { "" };

    format!("\"{escape}{}\"", cell.replace('"', "\"\""))
}

/// An id, which readers join on, so it changes only where it must. A spreadsheet reads `+4930123` and `-17` as numbers.
#[must_use]
pub fn id(cell: &str) -> String {
    let digits = cell.strip_prefix(['+', '-']).unwrap_or(cell);
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    let is_plain = !needs_escape(cell) && !cell.contains([',', ';', '"', '\t', '\r', '\n']);

    if is_number || is_plain {
        cell.to_owned()
    } else {
        text(cell)
    }
}

/// A missing or unbounded number is an empty cell.
#[must_use]
pub fn number(value: impl Into<Option<f64>>) -> String {
    value
        .into()
        .filter(|number| number.is_finite())
        .map(|number| number.to_string())
        .unwrap_or_default()
}

fn sheet<const N: usize>(header: [&str; N], rows: Vec<[String; N]>) -> String {
    let lines = std::iter::once(header.join(",")).chain(rows.iter().map(|row| row.join(",")));

    lines.map(|line| line + "\n").collect()
}

/// What the reader of the file must know about a row.
fn note<'a>(result: &'a MetricResult, cell: &MetricCell) -> &'a str {
    let excludes_zero = cell.difference_lower.is_some_and(|lower| lower > 0.0)
        || cell.difference_upper.is_some_and(|upper| upper < 0.0);

    if result.cells.is_empty() {
        &result.unavailable
    } else if result.early {
        "some users have not completed the window"
    } else if excludes_zero && cell.reading() == Reading::Inconclusive {
        "not significant after the correction for several comparisons"
    } else if cell.variance_reduction.is_some() {
        "the lift and the difference are adjusted for users' earlier behavior (CUPED)"
    } else {
        &result.unavailable
    }
}

/// One row for each metric and variant, in each named group of users. A metric that cannot be computed has one row that says why.
#[must_use]
pub fn of_metrics<'a>(groups: impl IntoIterator<Item = (&'a str, &'a [MetricResult])>) -> String {
    let header = [
        "group",
        "metric",
        "role",
        "direction",
        "variant",
        "users",
        "total",
        "value",
        "lift",
        "lift_lower",
        "lift_upper",
        "difference",
        "difference_lower",
        "difference_upper",
        "p_value",
        "reading",
        "note",
    ];

    let mut rows = Vec::new();
    for (group, results) in groups {
        for result in results {
            let metric = result.metric.clone().unwrap_or_default();
            let has_numbers = !result.cells.is_empty();
            let placeholder = (!has_numbers).then(Default::default);

            rows.extend(result.cells.iter().chain(&placeholder).map(|cell| {
                let reading = movement_without_direction(result, cell)
                    .unwrap_or_else(|| reading_text(cell.reading()));

                [
                    text(group),
                    text(&metric.metric),
                    text(&metric.role().as_str_name().to_lowercase()),
                    text(direction_text(
                        metric.lower_is_better,
                        metric.direction_assumed,
                    )),
                    text(&cell.variant),
                    number(has_numbers.then_some(cell.users as f64)),
                    number(has_numbers.then_some(cell.total)),
                    number(cell.mean),
                    number(cell.lift),
                    number(cell.lift_lower),
                    number(cell.lift_upper),
                    number(cell.difference),
                    number(cell.difference_lower),
                    number(cell.difference_upper),
                    number(cell.p_value),
                    text(reading),
                    text(note(result, cell)),
                ]
            }));
        }
    }

    sheet(header, rows)
}

#[must_use]
pub fn of_result(result: &ExperimentResult) -> String {
    of_metrics([
        ("all", &result.metrics[..]),
        ("since the stop", &result.after_stop[..]),
    ])
}

/// The column `table` tells the rows of the main table from those of funnel steps and of days.
///
/// Each row repeats the query's notes, because whoever receives the file sees nothing else.
#[must_use]
pub fn of_query(result: &QueryResult, with_days: bool) -> String {
    let gaps = result.gaps.iter().map(|gap| gap.text.as_str());
    let notes = result.notes.iter().map(|note| note.text.as_str());
    let remarks = Vec::from_iter(gaps.chain(notes)).join(". ");

    let header = [
        "table",
        "group",
        "step",
        "day",
        "days_since_exposure",
        "metric",
        "variant",
        "users",
        "total",
        "value",
        "lift",
        "lift_lower",
        "lift_upper",
        "difference",
        "difference_lower",
        "difference_upper",
        "p_value",
        "exploratory",
        "note",
    ];
    let cells = |table: &str, row: &QueryRow| {
        [
            text(table),
            text(&row.segment),
            text(&row.step),
            text(&row.day),
            number(row.days_since_exposure.map(f64::from)),
            text(&row.metric),
            text(&row.variant),
            row.users.to_string(),
            number(row.total),
            number(row.mean),
            number(row.lift),
            number(row.lift_lower),
            number(row.lift_upper),
            number(row.difference),
            number(row.difference_lower),
            number(row.difference_upper),
            number(row.p_value),
            result.exploratory.to_string(),
            text(&remarks),
        ]
    };

    let mut tables = vec![("result", &result.rows), ("steps", &result.steps)];
    if with_days {
        tables.push(("by day", &result.by_day));
        tables.push(("by days since exposure", &result.by_days_since_exposure));
    }

    let rows = tables
        .into_iter()
        .flat_map(|(table, rows)| rows.iter().map(move |row| cells(table, row)));
    sheet(header, rows.collect())
}

/// The segments that stand out.
#[must_use]
pub fn of_segments(search: &SegmentSearch) -> String {
    let header = [
        "group",
        "metric",
        "variant",
        "share_of_users",
        "difference",
        "standard_error",
        "others_difference",
        "p_value",
    ];
    let rows = search.findings.iter().map(|finding| {
        [
            text(&conditions_text(finding)),
            text(&search.metric),
            text(&finding.variant),
            number(finding.share),
            number(finding.effect),
            number(finding.standard_error),
            number(finding.others_effect),
            number(finding.adjusted_p_value),
        ]
    });

    sheet(header, rows.collect())
}

/// The effect on all users, and on each group that the report has.
#[must_use]
pub fn of_uplift(report: &UpliftReport) -> String {
    let header = [
        "table",
        "group",
        "metric",
        "variant",
        "users",
        "difference",
        "difference_lower",
        "difference_upper",
    ];
    let cells = |table: &str, group: &UpliftSegment| {
        [
            text(table),
            text(&group.name),
            text(&report.outcome),
            text(&report.treatment),
            group.users.to_string(),
            number(group.effect.map(|effect| effect.estimate)),
            number(group.effect.map(|effect| effect.lower)),
            number(group.effect.map(|effect| effect.upper)),
        ]
    };
    let everyone = UpliftSegment {
        name: "all".to_owned(),
        users: report.users,
        effect: report.average_effect,
        ..UpliftSegment::default()
    };

    let mut rows = vec![cells("result", &everyone)];
    rows.extend(
        report
            .quintiles
            .iter()
            .map(|group| cells("by predicted effect", group)),
    );
    rows.extend(
        report
            .segments
            .iter()
            .map(|group| cells("by segment", group)),
    );
    for check in &report.fairness {
        rows.extend(
            check
                .groups
                .iter()
                .map(|group| cells(&format!("by {}", check.attribute), group)),
        );
    }

    sheet(header, rows)
}
