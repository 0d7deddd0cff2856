//! Imports the results of earlier tests from a sheet.

use featureops_datafile::past_results::{self, Reader, Remark};
use featureops_datafile::{Options, Table};
use featureops_text::internal::overlap;

use crate::pages::metrics;
use crate::pages::prelude::*;

const PREVIEWED_MAX: usize = 5;
const ERRORS_MAX: usize = 10;
const EXAMPLE: &str = "Test name,Hypothesis,Metric,Control visitors,Control conversions,Variant visitors,Variant conversions,Learnings\n\
                       reviews,Show customer reviews,purchase,12000,480,12100,545,Stars help most on phones";

struct Sheet {
    entries: Vec<v1::MemoryEntry>,
    notes: Vec<String>,
    /// One for each row that cannot be read.
    errors: Vec<String>,
}

pub fn show(cx: &Context) -> Page {
    let form = cx.post(html! {
        fieldset.stack disabled[!cx.may(Role::Edit)] {
            (cx.field("source", "Name of the import").example("tests-2025").hint("Importing under the same name again replaces the earlier import.").required())
            (ui::file_picker("Upload a CSV file", "sheet"))
            (cx.field("sheet", "Results").example(EXAMPLE).hint("Or paste the cells from a spreadsheet, with their headings.").required().area())
            div.fields {
                (cx.field("decimal", "Numbers look like").select([("", "Detect it"), (".", "1,234.5"), (",", "1.234,5")]))
                (cx.field("first", "Dates look like").select([("", "Detect it"), ("day", "31/12/2026"), ("month", "12/31/2026")]))
            }
            (ui::folded("Which columns it needs", columns()))
            div.actions {
                (submit("check", "Review import", "primary"))
                a.button href=(cx.url("memory")) { "Cancel" }
            }
        }
    });

    Page::new(
        "Import past results",
        html! { div.narrow { (card("", form)) } },
    )
    .summary("Results from another tool or a spreadsheet improve the search and the forecasts.")
    .result_last()
}

fn columns() -> Html {
    html! {
        p {
            "Each row is one variant against control, on one metric. Its result needs one of these sets of headings:"
        }
        ul.bullets {
            li { "Control visitors, Control conversions, Variant visitors and Variant conversions" }
            li { "Visitors and Conversions, with one row per variant and control first" }
            li { "Lift (%), with Confidence, with P value, or with CI lower and CI upper" }
        }
        p {
            "It also reads Test name, Hypothesis, Metric, Variant, Date, Conclusion, Learnings and Lower is better, and names each column that it does not use."
        }
    }
}

/// How the person says that numbers and dates are written.
#[derive(Clone, Copy)]
struct Formats {
    decimal_mark: Option<u8>,
    is_day_first: Option<bool>,
}

fn sentence(remark: Remark) -> String {
    match remark {
        Remark::Clipped(start) => {
            format!("The note that starts with “{start}” is too long, so its end is left out.")
        }
        Remark::LastRowIsTotal(label) => format!(
            "The last row, “{label}”, is left out as a summary. Rename it if it is an experiment."
        ),
        Remark::ReadInPercent(heading) => {
            format!("The column “{heading}” is read in percent, so 6.5 is +6.5%.")
        }
        Remark::LargeLifts(largest) => format!(
            "The lifts are unusually large, up to {}. If they are percentages, name their column “Lift (%)”.",
            text::lift(largest)
        ),
        Remark::WithoutMetric(results) => format!(
            "No metric is named for {}, so a rise counts as a win. Add a column “Metric”.",
            text::plural(results, "result")
        ),
        Remark::UndefinedMetrics(names) => format!(
            "Higher counts as better for {:.200}. If lower is better, create that metric first.",
            names.join(", ")
        ),
        Remark::UnusedColumns(columns) => {
            format!("These columns are not used: {:.1000}.", columns.join(", "))
        }
    }
}

fn read(
    text: String,
    source: &str,
    metrics: &[v1::Metric],
    formats: Formats,
) -> Result<Sheet, String> {
    let options = Options {
        expected: past_results::headings(),
        decimal: formats.decimal_mark,
        ..Options::default()
    };
    let mut table = Table::from_bytes(text, &options)?.for_form();
    let mut reader = Reader::new(&table, source, metrics)?;

    if let Some(is_day_first) = formats.is_day_first {
        reader.set_day_first(is_day_first);
    }

    let mut errors = Vec::new();
    while let Some(record) = table.next_record()? {
        errors.extend(
            record
                .and_then(|row| reader.add(row).map_err(|message| row.error(&message)))
                .err(),
        );
    }

    let (entries, remarks) = reader.finish(&table);
    let notes = table
        .notes()
        .into_iter()
        .chain(remarks.into_iter().map(sentence))
        .collect();
    Ok(Sheet {
        entries,
        notes,
        errors,
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let source = cx.form.key("source")?;
    let metrics = metrics::all(cx).await?;
    let text = cx.form.raw("sheet").to_owned();
    let name = source.clone();
    let formats = Formats {
        decimal_mark: cx
            .form
            .raw("decimal")
            .bytes()
            .find(|mark| matches!(mark, b'.' | b',')),
        is_day_first: Some(cx.form.raw("first"))
            .filter(|first| !first.is_empty())
            .map(|first| first == "day"),
    };

    // A table is parsed on a thread of its own, for which reading waits.
    let sheet = tokio::task::spawn_blocking(move || read(text, &name, &metrics, formats))
        .await
        .map_err(|_| Status::internal("The sheet could not be read. Try again."))?
        .map_err(|error| invalid("sheet", format!("The sheet cannot be read: {error}.")))?;

    let request = v1::ImportMemoryRequest {
        name: cx.name("memory-imports", &source),
        entries: sheet.entries.clone(),
        ..Default::default()
    };
    let found = rehearse(cx, request.clone()).await?;
    let is_confirmed = cx.action() == "import" && !sheet.entries.is_empty();
    if !is_confirmed || !cx.has_read(&version(&found)) && replaces_results(&found) {
        return Ok(Outcome::Show(html! {
            div.narrow {
                @if is_confirmed {
                    (ui::error(&outdated::refusal("The import of this name has changed")))
                }
                (review(cx, &sheet, &found))
            }
        }));
    }

    let stored = cx.write(request).await?;
    cx.done_at(
        "memory",
        &format!(
            "Imported {}",
            text::plural(stored.experiments.into(), "experiment")
        ),
    )
}

/// What the review says about the earlier import of the same name.
fn version(found: &v1::MemoryOverlap) -> String {
    outdated::version(&(&found.removed, &found.changed))
}

fn replaces_results(found: &v1::MemoryOverlap) -> bool {
    let mut replaced = found.removed.iter().chain(&found.changed);
    replaced.any(|experiments| experiments.count > 0)
}

async fn rehearse(cx: &Context, mut request: v1::ImportMemoryRequest) -> Result<v1::MemoryOverlap> {
    if request.entries.is_empty() {
        return Ok(v1::MemoryOverlap::default());
    }
    request.validate_only = true;
    Ok(cx.read(request).await?.overlap.unwrap_or_default())
}

fn review(cx: &Context, sheet: &Sheet, found: &v1::MemoryOverlap) -> Html {
    let rows = sheet.entries.iter().take(PREVIEWED_MAX).map(|entry| {
        let lifts = html! {
            @for effect in entry.effects.iter().take(PREVIEWED_MAX) {
                p { (cx.metric_name(&effect.metric)) " " strong { (text::lift(effect.lift)) } }
            }
        };
        row![ui::titled(&entry.id, &entry.description), lifts]
    });
    let experiments = text::plural(sheet.entries.len() as u64, "experiment");

    card(
        &format!("The sheet has {experiments}"),
        html! {
            @if !sheet.errors.is_empty() {
                (ui::banner(Tone::Warning, &format!("{} cannot be read, and would be left out", text::plural(sheet.errors.len() as u64, "row")), ui::bullets(sheet.errors.iter().take(ERRORS_MAX))))
            }
            @if !sheet.errors.is_empty() {
                p {
                    "If a number or a date is ambiguous, say above how the sheet writes them, and review it again."
                }
            }
            @if sheet.entries.is_empty() {
                (columns())
            }
            @if let Some(loss) = overlap::loss(found) {
                (ui::banner(Tone::Warning, "Earlier results would be lost", format!("{loss} To keep both sheets, give this import another name.")))
            }
            (ui::bullets(overlap::notes(found).iter().chain(&sheet.notes)))
            (table(&["Experiment", "Measured change"], rows, ""))
            @if sheet.entries.len() > PREVIEWED_MAX {
                small { "These are the first " (PREVIEWED_MAX) "." }
            }
            @if !sheet.entries.is_empty() {
                (cx.post(html! {
                    @for name in ["source", "sheet", "decimal", "first"] {
                        (hidden(name, cx.form.raw(name)))
                    }
                    (hidden(outdated::FIELD, &version(found)))
                    (crate::consequences::all_shown())
                    div.actions { (submit("import", &format!("Import {experiments}"), "primary")) }
                }))
            }
        },
    )
}
