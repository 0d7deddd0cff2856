//! A query's result as tables.

use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{QueryResult, QueryRow};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{print, progress};
use featureops_text::format::{count_text, digits, key_of, part_text};
use featureops_text::internal::hints;
use featureops_text::internal::result::{interval_text, lift_text};
use featureops_text::internal::sheet;

use crate::experiment::results;

const GAPS_HINT: &str = "'featureops history set' has --on, --max-size and --keep. For the past, use --events, or a load with --replace.";

pub fn print_csv(result: &QueryResult, with_days: bool) -> Result<(), Failure> {
    let warnings = result.result.iter().flat_map(|whole| &whole.warnings);
    for text in result
        .gaps
        .iter()
        .map(|gap| gap.text.clone())
        .chain(warnings.map(|warning| hints::note(&warning.id, &warning.text)))
    {
        progress(&format!("warning: {text}"));
    }
    for note in &result.notes {
        progress(&format!("note: {}", hints::note(&note.id, &note.text)));
    }

    // A query without a filter or a breakdown shows the experiment's own result, so its file has those figures too.
    match &result.result {
        Some(whole) if !with_days && result.steps.is_empty() => print(&sheet::of_result(whole)),
        _ => print(&sheet::of_query(result, with_days)),
    }
}

pub fn describe(page: &mut Page, result: &QueryResult, with_days: bool) {
    let kind = if result.exploratory {
        " (exploratory: chosen after the start)"
    } else {
        ""
    };

    page.line(Tone::Strong, format!("{}{kind}", key_of(&result.name)));
    if !result.complete {
        page.line(Tone::Warn, "incomplete: some events are missing, see below");
    }
    let answers = result
        .notes
        .iter()
        .filter(|note| note.id == FindingId::Interaction);
    page.lines(Tone::Plain, answers.map(|note| &note.text));
    if result.interaction.is_some() {
        page.blank();
    }

    let has_segments = result.rows.iter().any(|row| row.segment != "all");
    match &result.result {
        Some(whole) => results::describe(page, whole, None),
        None => table(
            page,
            &result.rows,
            has_segments.then_some(("SEGMENT", |row| row.segment.clone())),
        ),
    }

    if !result.steps.is_empty() {
        page.heading("Funnel steps");
        table(page, &result.steps, Some(("STEP", |row| row.step.clone())));
    }

    if with_days {
        let zone = match result.time_zone.as_str() {
            "" => "UTC",
            zone => zone,
        };
        page.heading(&format!("By day of first exposure, in {zone}"));
        table(page, &result.by_day, Some(("DAY", |row| row.day.clone())));
        page.heading("By days since exposure");
        table(
            page,
            &result.by_days_since_exposure,
            Some(("DAYS", |row| row.days_since_exposure().to_string())),
        );
    }

    crate::history::gaps(page, &result.gaps);
    if !result.gaps.is_empty() {
        page.line(Tone::Plain, GAPS_HINT);
    }

    // The result message says which users it counts, and a note of its own with the same id says the same.
    let is_said = |id: &str| {
        result.result.as_ref().is_some_and(|whole| {
            id == FindingId::Early
                || whole
                    .warnings
                    .iter()
                    .chain(&whole.notes)
                    .any(|note| note.id == id)
        })
    };

    let notes: Vec<_> = result
        .notes
        .iter()
        .filter(|note| !is_said(&note.id) && note.id != FindingId::Interaction)
        .collect();

    if !notes.is_empty() || result.agrees_with_ledger == Some(true) {
        page.blank();
    }
    if result.agrees_with_ledger == Some(true) {
        page.line(Tone::Plain, "Users and totals equal the live results.");
    }
    notes.iter().for_each(|note| {
        page.line(
            Tone::Plain,
            format!("note: {}", hints::note(&note.id, &note.text)),
        )
    });
}

/// A column's heading and its text.
type Column = (&'static str, fn(&QueryRow) -> String);

fn table(page: &mut Page, rows: &[QueryRow], group: Option<Column>) {
    let cells = |row: &QueryRow| {
        let interval = match (row.lift, row.lift_lower, row.lift_upper) {
            (None, None, None) => String::new(),
            (Some(_), None, None) => "too little data".to_owned(),
            (_, lower, upper) => interval_text(lower, upper),
        };

        let mut cells = vec![Cell::new(&row.metric)];
        cells.extend(group.map(|(_, text)| Cell::new(text(row))));
        cells.extend([
            Cell::new(&row.variant),
            Cell::number(count_text(row.users.into())),
            Cell::number(
                row.mean
                    .map(|mean| {
                        if row.is_rate {
                            part_text(mean)
                        } else {
                            digits(mean, 5)
                        }
                    })
                    .unwrap_or_default(),
            ),
            Cell::number(row.lift.map(lift_text).unwrap_or_default()),
            Cell::new(interval),
            Cell::new(
                row.variance_reduction
                    .map(|share| format!("CUPED, {:.0}% less variance", 100.0 * share))
                    .unwrap_or_default(),
            ),
        ]);

        cells
    };

    let mut headings = vec!["METRIC"];
    headings.extend(group.map(|(heading, _)| heading));
    headings.extend(["VARIANT", "USERS", "MEAN", "LIFT", "95% INTERVAL", ""]);
    page.table(&headings, rows.iter().map(cells).collect(), "no users");
}
