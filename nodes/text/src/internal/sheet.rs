//! The one writer of CSV files, and the sheets of results and breakdowns.
//!
//! Numbers keep all their digits, and rates and lifts are fractions. A spreadsheet never runs a user's text as a formula.

use std::borrow::Cow;

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    ExperimentResult, MetricCell, MetricResult, QueryResult, QueryRow, SegmentSearch, UpliftReport,
    UpliftSegment,
};

use super::effects::conditions_text;
use super::result::{direction_text, movement_without_direction, reading_text};

/// A value in a CSV file. Its kind decides how it is quoted and escaped.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell<'a> {
    /// Always quoted, because some spreadsheets also split at semicolons.
    Text(Cow<'a, str>),
    /// An id, a heading, a time or a code. Readers join on it, so it changes only where it must.
    Id(Cow<'a, str>),
    /// A missing or unbounded number is an empty cell.
    Number(Option<f64>),
    Count(u64),
    Empty,
}

impl<'a> Cell<'a> {
    pub fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text(text.into())
    }

    pub fn id(id: impl Into<Cow<'a, str>>) -> Self {
        Self::Id(id.into())
    }

    pub fn number(number: impl Into<Option<f64>>) -> Self {
        Self::Number(number.into())
    }

    fn written(self) -> Cow<'a, str> {
        match self {
            Self::Id(id) if is_plain(&id) => id,
            Self::Id(text) | Self::Text(text) => quoted(&text).into(),
            Self::Number(Some(number)) if number.is_finite() => number.to_string().into(),
            Self::Count(count) => count.to_string().into(),
            Self::Number(_) | Self::Empty => "".into(),
        }
    }
}

/// Whether a spreadsheet would run the cell as a formula. Leading apostrophes are escaped too, so that escaping is reversible.
fn needs_escape(cell: &str) -> bool {
    cell.starts_with(['\t', '\r', '\'']) || cell.trim_start().starts_with(['=', '+', '-', '@'])
}

/// Whether an id can be written as it is. A spreadsheet reads `+4930123` and `-17` as numbers.
fn is_plain(id: &str) -> bool {
    let digits = id.strip_prefix(['+', '-']).unwrap_or(id);
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    let needs_quotes = id.contains([',', ';', '"', '\t', '\r', '\n']);

    is_number || !(needs_quotes || needs_escape(id))
}

fn quoted(text: &str) -> String {
    let escape = if needs_escape(text) { "'" } else { "" };

    format!("\"{escape}{}\"", text.replace('"', "\"\""))
}

/// One line of a CSV file, with its newline.
pub fn line<'a>(cells: impl IntoIterator<Item = Cell<'a>>) -> String {
    let written: Vec<_> = cells.into_iter().map(Cell::written).collect();

    written.join(",") + "\n"
}

/// The text that [`line()`] was given, from a cell that a CSV reader has taken out of its quotes.
#[must_use]
pub fn unescaped(cell: &str) -> &str {
    cell.strip_prefix('\'')
        .filter(|rest| needs_escape(rest))
        .unwrap_or(cell)
}

/// A CSV file in memory, whose rows all have `N` cells.
pub struct Sheet<const N: usize>(String);

impl<const N: usize> Sheet<N> {
    #[must_use]
    pub fn new(header: [&str; N]) -> Self {
        Self(line(header.map(Cell::id)))
    }

    pub fn push(&mut self, row: [Cell<'_>; N]) {
        self.0 += &line(row);
    }

    #[must_use]
    pub fn into_text(self) -> String {
        self.0
    }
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

    let mut sheet = Sheet::new(header);
    for (group, results) in groups {
        for result in results {
            let metric = result.metric.clone().unwrap_or_default();
            let has_numbers = !result.cells.is_empty();
            let placeholder = (!has_numbers).then(Default::default);

            for cell in result.cells.iter().chain(&placeholder) {
                let reading = movement_without_direction(result, cell)
                    .unwrap_or_else(|| reading_text(cell.reading()));

                sheet.push([
                    Cell::text(group),
                    Cell::text(&metric.metric),
                    Cell::text(metric.role().as_str_name().to_lowercase()),
                    Cell::text(direction_text(
                        metric.lower_is_better,
                        metric.direction_assumed,
                    )),
                    Cell::text(&cell.variant),
                    Cell::number(has_numbers.then_some(cell.users as f64)),
                    Cell::number(has_numbers.then_some(cell.total)),
                    Cell::number(cell.mean),
                    Cell::number(cell.lift),
                    Cell::number(cell.lift_lower),
                    Cell::number(cell.lift_upper),
                    Cell::number(cell.difference),
                    Cell::number(cell.difference_lower),
                    Cell::number(cell.difference_upper),
                    Cell::number(cell.p_value),
                    Cell::text(reading),
                    Cell::text(note(result, cell)),
                ]);
            }
        }
    }

    sheet.into_text()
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
    let mut sheet = Sheet::new(header);
    let mut add = |table: &str, row: &QueryRow| {
        sheet.push([
            Cell::text(table),
            Cell::text(&row.segment),
            Cell::text(&row.step),
            Cell::text(&row.day),
            Cell::number(row.days_since_exposure.map(f64::from)),
            Cell::text(&row.metric),
            Cell::text(&row.variant),
            Cell::Count(row.users.into()),
            Cell::number(row.total),
            Cell::number(row.mean),
            Cell::number(row.lift),
            Cell::number(row.lift_lower),
            Cell::number(row.lift_upper),
            Cell::number(row.difference),
            Cell::number(row.difference_lower),
            Cell::number(row.difference_upper),
            Cell::number(row.p_value),
            Cell::id(result.exploratory.to_string()),
            Cell::text(&remarks),
        ]);
    };

    let mut tables = vec![("result", &result.rows), ("steps", &result.steps)];
    if with_days {
        tables.push(("by day", &result.by_day));
        tables.push(("by days since exposure", &result.by_days_since_exposure));
    }

    for (table, rows) in tables {
        rows.iter().for_each(|row| add(table, row));
    }

    sheet.into_text()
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
    let mut sheet = Sheet::new(header);
    for finding in &search.findings {
        sheet.push([
            Cell::text(conditions_text(finding)),
            Cell::text(&search.metric),
            Cell::text(&finding.variant),
            Cell::number(finding.share),
            Cell::number(finding.effect),
            Cell::number(finding.standard_error),
            Cell::number(finding.others_effect),
            Cell::number(finding.adjusted_p_value),
        ]);
    }

    sheet.into_text()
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
    let mut sheet = Sheet::new(header);
    let mut add = |table: &str, group: &UpliftSegment| {
        sheet.push([
            Cell::text(table),
            Cell::text(&group.name),
            Cell::text(&report.outcome),
            Cell::text(&report.treatment),
            Cell::Count(group.users.into()),
            Cell::number(group.effect.map(|effect| effect.estimate)),
            Cell::number(group.effect.map(|effect| effect.lower)),
            Cell::number(group.effect.map(|effect| effect.upper)),
        ]);
    };
    let everyone = UpliftSegment {
        name: "all".to_owned(),
        users: report.users,
        effect: report.average_effect,
        ..UpliftSegment::default()
    };

    add("result", &everyone);
    for group in &report.quintiles {
        add("by predicted effect", group);
    }
    for group in &report.segments {
        add("by segment", group);
    }
    for check in &report.fairness {
        for group in &check.groups {
            add(&format!("by {}", check.attribute), group);
        }
    }

    sheet.into_text()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::ResultMetric;

    use super::*;

    const FORMULA: &str = "=SUM(A1)";

    #[test]
    fn text_and_ids_never_become_formulas_and_read_back_as_they_were() {
        for text in [FORMULA, "+A1", "-2+5", "@A1", "\t=1", " =1", "'=1", "'"] {
            let expected = format!("\"'{text}\",\"'{text}\"\n");
            assert_eq!(line([Cell::text(text), Cell::id(text)]), expected);
            assert_eq!(unescaped(&format!("'{text}")), text);
        }
    }

    #[test]
    fn ids_and_numbers_change_only_where_they_must() {
        let ids = ["007", "+4930123", "-17", "a;b", "a\"b"];
        assert_eq!(
            line(ids.map(Cell::id)),
            "007,+4930123,-17,\"a;b\",\"a\"\"b\"\n"
        );

        let numbers = [
            Cell::number(-0.5),
            Cell::number(f64::NAN),
            Cell::Empty,
            Cell::Count(u64::MAX),
        ];
        assert_eq!(line(numbers), "-0.5,,,18446744073709551615\n");
    }

    #[test]
    fn every_sheet_escapes_the_names_that_users_chose() {
        let metric = MetricResult {
            metric: Some(ResultMetric {
                metric: FORMULA.into(),
                ..ResultMetric::default()
            }),
            ..MetricResult::default()
        };
        let query = QueryResult {
            rows: vec![QueryRow {
                segment: FORMULA.into(),
                ..QueryRow::default()
            }],
            ..QueryResult::default()
        };
        let search = SegmentSearch {
            metric: FORMULA.into(),
            findings: vec![Default::default()],
            ..SegmentSearch::default()
        };
        let uplift = UpliftReport {
            treatment: FORMULA.into(),
            ..UpliftReport::default()
        };

        for sheet in [
            of_metrics([("all", &[metric][..])]),
            of_query(&query, false),
            of_segments(&search),
            of_uplift(&uplift),
        ] {
            assert!(sheet.contains(",\"'=SUM(A1)\","), "{sheet}");
        }
    }
}
