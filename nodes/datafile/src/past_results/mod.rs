//! Reads a team's sheet of past experiments. Each row is one variant against control on one metric.

mod sheet;

use std::collections::{BTreeMap, BTreeSet};

use featureops_memory::MAX_TEXT_BYTES;
use featureops_memory::entry::is_usable;
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::{MemoryEffect, MemoryEntry, Metric};
use featureops_text::format::key_of;
use featureops_values::time::{any_time, with_year_first};
use prost::Message as _;
pub use sheet::headings;
use sheet::{Counts, Measure, Names, Used, find};

use crate::{Row, Table, values};

/// The first row of an experiment's metric, in a table with one row per arm.
struct Control {
    counts: Counts,
    variant: String,
    lower_is_better: Option<bool>,
    /// What the row says about the experiment.
    entry: MemoryEntry,
}

/// By experiment and metric, one for each run.
type Controls = BTreeMap<(String, String), Vec<Control>>;

/// The previous row, if its experiment has a name.
struct Above {
    id: String,
    metric: String,
    variant: String,
}

const NAME: Names = &[
    "experiment",
    "experiment_id",
    "experiment_name",
    "id",
    "name",
    "test",
    "test_name",
];
const METRIC: Names = &[
    "metric",
    "primary_metric",
    "metric_name",
    "main_metric",
    "success_metric",
    "goal_metric",
    "kpi",
    "primary_kpi",
    "primary_goal",
    "goal",
];
const LEARNED: Names = &[
    "learned",
    "learnings",
    "learning",
    "key_learnings",
    "lessons",
    "lesson",
    "lessons_learned",
    "what_we_learned",
    "takeaways",
    "takeaway",
    "insights",
    "insight",
];
const CONCLUSION: Names = &["conclusion", "decision"];
const DATE: Names = &["date", "end_time", "end_date", "ended"];
const MAX_METRIC_BYTES: usize = 128;
const SAME_DAY_SECONDS: u64 = 86_400;
/// Few experiments move a metric by half, and hardly any triple it.
const LARGE_LIFT: f64 = 0.5;
const UNLIKELY_LIFT: f64 = 2.0;

/// Something about the sheet that its reader should check. The command line and the console each put it into their own words.
#[derive(Debug, PartialEq)]
pub enum Remark {
    /// The start of a lesson or conclusion that was too long to keep whole.
    Clipped(String),
    /// The last row's label suggests that it sums up the other rows, so it is left out.
    LastRowIsTotal(String),
    /// Under this heading, 6.5 means 6.5%.
    ReadInPercent(String),
    /// The lifts may be percentages that were read as fractions. This is the largest.
    LargeLifts(f64),
    /// This many results name no metric, so a rise counts as a win.
    WithoutMetric(u64),
    /// The environment does not define these metrics, so a rise counts as a win.
    UndefinedMetrics(Vec<String>),
    UnusedColumns(Vec<String>),
}

/// Whether a row's label suggests that it sums up other rows.
#[must_use]
pub fn is_total(label: &str) -> bool {
    ["total", "grand total", "overall", "pooled", "average"]
        .contains(&label.to_lowercase().as_str())
}

/// The metrics of the environment.
struct Metrics {
    all: Vec<String>,
    /// The display name of each.
    display_names: Vec<String>,
    lower_is_better: Vec<String>,
}

impl Metrics {
    fn of(metrics: &[Metric]) -> Self {
        let key = |metric: &Metric| key_of(&metric.name).to_owned();
        let costs = metrics
            .iter()
            .filter(|metric| metric.direction() == Direction::LowerIsBetter);

        Self {
            all: metrics.iter().map(key).collect(),
            display_names: metrics
                .iter()
                .map(|metric| metric.display_name.clone())
                .collect(),
            lower_is_better: costs.map(key).collect(),
        }
    }

    /// The key of the metric that a sheet means, as `cancellation` for "Cancellation".
    fn key(&self, name: &str) -> Option<&String> {
        let exact = self.all.iter().find(|key| *key == name);
        exact
            .or_else(|| self.all.iter().find(|key| crate::same_name(key, name)))
            .or_else(|| self.displayed_as(name))
    }

    /// A display name that several metrics share means none of them.
    fn displayed_as(&self, name: &str) -> Option<&String> {
        let mut found = self
            .all
            .iter()
            .zip(&self.display_names)
            .filter(|(_, shown)| !shown.is_empty() && crate::same_name(shown, name));
        let (key, _) = found.next()?;
        found.next().is_none().then_some(key)
    }
}

/// A cell as JSON, or else as text.
fn value_of(cell: &str) -> prost_types::Value {
    serde_json::from_str(cell).map_or_else(|_| cell.into(), featureops_values::json::value)
}

/// Cuts a note to what the memory stores, so that a long note does not fail the import.
fn clip(note: &mut String) -> Option<Remark> {
    let length = (0..=MAX_TEXT_BYTES)
        .rfind(|at| note.is_char_boundary(*at))
        .filter(|_| note.len() > MAX_TEXT_BYTES)?;
    note.truncate(length);

    Some(Remark::Clipped(format!("{note:.40}")))
}

/// Gives an experiment what only another of its rows says. Returns about how many bytes that adds.
fn fill(kept: &mut MemoryEntry, other: MemoryEntry) -> usize {
    let before = kept.encoded_len();
    for (text, other_text) in [
        (&mut kept.flag, other.flag),
        (&mut kept.description, other.description),
        (&mut kept.learned, other.learned),
        (&mut kept.conclusion, other.conclusion),
    ] {
        if text.is_empty() {
            *text = other_text;
        }
    }
    if kept.tags.is_empty() {
        kept.tags = other.tags;
    }
    kept.end_time = kept.end_time.or(other.end_time);
    kept.control_value = kept.control_value.take().or(other.control_value);
    kept.encoded_len() - before
}

/// `None` unless both have a date.
fn is_same_day(left: &MemoryEntry, right: &MemoryEntry) -> Option<bool> {
    let (one, other) = left.end_time.zip(right.end_time)?;
    Some(one.seconds.abs_diff(other.seconds) <= SAME_DAY_SECONDS)
}

/// One row by itself. Its effect has no figures yet.
struct Line {
    entry: MemoryEntry,
    effect: MemoryEffect,
    /// Only if the row says so.
    lower_is_better: Option<bool>,
    measure: Measure,
}

fn parse(
    row: Row<'_>,
    metrics: &Metrics,
    used: &Used,
    is_day_first: Option<bool>,
) -> Result<Line, String> {
    // A column that the table lacks reads as missing.
    let column = |names: &[&str]| used.mark(find(row.table(), names)).unwrap_or(usize::MAX);
    let text = |names: &[&str]| row.text(column(names)).unwrap_or_default().to_owned();

    // A column such as "Goal" may hold a sentence instead of a metric.
    let named_metric = text(METRIC);
    let metric = match metrics.key(&named_metric) {
        Some(key) => key.clone(),
        None if named_metric.len() > MAX_METRIC_BYTES => String::new(),
        None => named_metric,
    };

    let measure = sheet::measure(row, used)?;
    let effect = MemoryEffect {
        metric,
        variant: text(&["variant", "arm", "variation", "group"]),
        pattern: text(&["pattern", "change_type", "category"]),
        value: row.text(column(&["value"])).map(value_of),
        ..MemoryEffect::default()
    };

    let descriptions = ["title", "description", "hypothesis"]
        .into_iter()
        .filter_map(|name| row.text(column(&[name])));
    let entry = MemoryEntry {
        id: text(NAME),
        flag: text(&["flag"]),
        learned: text(LEARNED),
        conclusion: text(CONCLUSION),
        description: descriptions.collect::<Vec<_>>().join("; "),
        tags: text(&["tags"])
            .split([',', ';', '|'])
            .map(str::trim)
            .filter(|tag| !tag.is_empty())
            .map(str::to_owned)
            .collect(),
        end_time: sheet::date(row, column(DATE), is_day_first)?,
        control_value: row.text(column(&["control_value"])).map(value_of),
        ..MemoryEntry::default()
    };

    Ok(Line {
        entry,
        effect,
        lower_is_better: row.boolean(column(&["lower_is_better"]))?,
        measure,
    })
}

/// Collects the rows of one sheet into experiments.
pub struct Reader {
    source: String,
    is_day_first: Option<bool>,
    has_ambiguous_date: bool,
    metrics: Metrics,
    controls: Controls,
    used: Used,
    entries: Vec<MemoryEntry>,
    /// The places in `entries` of each name's runs.
    positions: BTreeMap<String, Vec<usize>>,
    /// The places of the entries and their effects whose standard errors have no unit.
    unscaled: Vec<(usize, usize)>,
    above: Option<Above>,
    remarks: Vec<Remark>,
    bytes: usize,
}

impl Reader {
    /// `source` is the import's name, and `metrics` are those of its environment. Fails if the table has no columns for a result.
    pub fn new(table: &Table, source: &str, metrics: &[Metric]) -> Result<Self, String> {
        sheet::check(table)?;
        let column = find(table, DATE).and_then(|column| table.batch.columns.get(column));
        let dates = || column.into_iter().flat_map(|cells| cells.texts());
        let is_ambiguous = |text| with_year_first(text, true).is_some() && any_time(text).is_err();

        Ok(Self {
            source: source.to_owned(),
            is_day_first: values::is_day_first(dates()),
            has_ambiguous_date: dates().any(is_ambiguous),
            metrics: Metrics::of(metrics),
            controls: Controls::new(),
            used: Used::default(),
            entries: Vec::new(),
            positions: BTreeMap::new(),
            unscaled: Vec::new(),
            above: None,
            remarks: Vec::new(),
            bytes: 0,
        })
    }

    /// Says how to read a date such as `02/06/2026`, which is refused unless the sheet's other dates show their order.
    pub const fn set_day_first(&mut self, is_day_first: bool) {
        self.is_day_first = Some(is_day_first);
    }

    /// Whether some dates can be read only after [`Self::set_day_first`].
    #[must_use]
    pub const fn lacks_date_order(&self) -> bool {
        self.has_ambiguous_date && self.is_day_first.is_none()
    }

    /// A spreadsheet saves merged cells only in their first row, so a row without a name may belong to the experiment above.
    fn continue_above(&mut self, line: &mut Line) {
        let is_arm = matches!(line.measure, Measure::Arm(_));
        let Line { entry, effect, .. } = line;
        if let Some(above) = self.above.as_ref().filter(|_| entry.id.is_empty()) {
            let differs = |cell: &str, other: &str| !cell.is_empty() && cell != other;
            let is_new_result =
                differs(&effect.variant, &above.variant) || differs(&effect.metric, &above.metric);
            let says_more = !entry.description.is_empty() || entry.end_time.is_some();
            let is_new_control =
                sheet::is_control(&effect.variant) && !differs(&effect.metric, &above.metric);

            if !is_new_control && (is_arm || (is_new_result && !says_more)) {
                entry.id.clone_from(&above.id);
                if effect.metric.is_empty() {
                    effect.metric.clone_from(&above.metric);
                } else if effect.variant.is_empty() {
                    effect.variant.clone_from(&above.variant);
                }
            }
        }

        self.above = (!entry.id.is_empty()).then(|| Above {
            id: entry.id.clone(),
            metric: effect.metric.clone(),
            variant: effect.variant.clone(),
        });
    }

    /// The row's experiment without effects, and its effect. `None` for the row of a control.
    fn compare(&mut self, line: Line) -> Result<Option<(MemoryEntry, MemoryEffect)>, String> {
        let Line {
            mut entry,
            mut effect,
            mut lower_is_better,
            measure,
        } = line;

        let key = (entry.id.clone(), effect.metric.clone());
        let runs = self.controls.get(&key).map_or(&[][..], Vec::as_slice);
        let is_rerun = |latest: &&Control| {
            latest.variant == effect.variant && is_same_day(&latest.entry, &entry) == Some(false)
        };
        let control = runs
            .iter()
            .rfind(|control| is_same_day(&control.entry, &entry) == Some(true))
            .or_else(|| runs.last().filter(|latest| !is_rerun(latest)));

        (effect.lift, effect.standard_error) = match (measure, control) {
            (Measure::Lift(lift, error) | Measure::Unscaled(lift, error), _) => (lift, error),
            (Measure::Arm(_), Some(_)) if sheet::is_control(&effect.variant) => {
                return Err(
                    "control must be its experiment's first row; sort the rows so".to_owned(),
                );
            }
            (Measure::Arm(counts), Some(control)) => sheet::lift(control.counts, counts)?,
            (Measure::Arm(counts), None) => {
                self.controls.entry(key).or_default().push(Control {
                    counts,
                    variant: effect.variant,
                    lower_is_better,
                    entry,
                });
                return Ok(None);
            }
        };
        if let Some(control) = control {
            fill(&mut entry, control.entry.clone());
            lower_is_better = lower_is_better.or(control.lower_is_better);
        }

        if !is_usable(&effect) {
            return Err(
                "the effect must be a relative lift above -1 (0.05 is +5%), and its standard error positive"
                    .to_owned(),
            );
        }
        effect.lower_is_better = lower_is_better
            .unwrap_or_else(|| self.metrics.lower_is_better.contains(&effect.metric));
        Ok(Some((entry, effect)))
    }

    /// The place of the row's experiment, if it has one. A result that its name already has for another day is that of a new run.
    fn position(&self, entry: &MemoryEntry, effect: &MemoryEffect) -> Option<usize> {
        let places = self.positions.get(&entry.id)?.iter().rev();
        let mut runs = places.filter_map(|at| Some((*at, self.entries.get(*at)?)));
        let (last, latest) = runs.clone().next()?;
        let same_day = runs.find(|(_, run)| is_same_day(run, entry) == Some(true));

        let is_repeated =
            |known: &MemoryEffect| known.metric == effect.metric && known.variant == effect.variant;
        let is_rerun =
            is_same_day(latest, entry) == Some(false) && latest.effects.iter().any(is_repeated);
        same_day.map(|(at, _)| at).or((!is_rerun).then_some(last))
    }

    /// Fails if the row is malformed. The other rows can still be added.
    pub fn add(&mut self, row: Row<'_>) -> Result<(), String> {
        // The rows below a malformed one must not join the experiment above it.
        let mut line = parse(row, &self.metrics, &self.used, self.is_day_first)
            .inspect_err(|_| self.above = None)?;
        self.continue_above(&mut line);
        self.remarks.extend(clip(&mut line.entry.learned));
        self.remarks.extend(clip(&mut line.entry.conclusion));
        let is_unscaled = matches!(line.measure, Measure::Unscaled(..));
        let Some((mut entry, mut effect)) = self.compare(line)? else {
            return Ok(());
        };

        if entry.id.is_empty() {
            entry.id = format!("{}-{}", self.source, self.entries.len() + 1);
        }

        let at = self.position(&entry, &effect).unwrap_or(self.entries.len());
        if let Some(earlier) = self.entries.get_mut(at) {
            self.bytes += fill(earlier, entry);
        } else {
            self.bytes += entry.encoded_len() + 4;
            self.positions.entry(entry.id.clone()).or_default().push(at);
            self.entries.push(entry);
        }

        if let Some(entry) = self.entries.get_mut(at) {
            effect.secondary = entry
                .effects
                .first()
                .is_some_and(|first| first.metric != effect.metric);
            self.bytes += effect.encoded_len() + 3;
            self.unscaled
                .extend(is_unscaled.then_some((at, entry.effects.len())));
            entry.effects.push(effect);
        }

        Ok(())
    }

    /// About how large the stored import would be.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    #[must_use]
    pub fn finish(mut self, table: &Table) -> (Vec<MemoryEntry>, Vec<Remark>) {
        self.scale_errors();
        let mut remarks = std::mem::take(&mut self.remarks);
        let has_others = self.entries.len() > 1;
        let total = self.entries.pop_if(|last| has_others && is_total(&last.id));
        remarks.extend(total.map(|entry| Remark::LastRowIsTotal(entry.id)));
        remarks.extend(self.about_sizes(table));

        if find(table, &["lower_is_better"]).is_none() {
            remarks.extend(self.about_directions());
        }

        let unused: Vec<String> = self
            .used
            .others(table)
            .into_iter()
            .map(String::from)
            .collect();
        // Without a single good row, no column has been used.
        if !unused.is_empty() && !self.entries.is_empty() {
            remarks.push(Remark::UnusedColumns(unused));
        }

        (self.entries, remarks)
    }

    /// Beside lifts in percent, some sheets have the standard errors in percent too, and others as fractions.
    fn scale_errors(&mut self) {
        let lifts: Vec<(f64, f64)> = self
            .unscaled
            .iter()
            .filter_map(|(entry, effect)| self.entries.get(*entry)?.effects.get(*effect))
            .map(|effect| (effect.lift, effect.standard_error))
            .collect();
        if !sheet::are_errors_in_percent(&lifts) {
            return;
        }

        for (entry, effect) in &self.unscaled {
            let entry = self.entries.get_mut(*entry);
            if let Some(effect) = entry.and_then(|entry| entry.effects.get_mut(*effect)) {
                effect.standard_error /= 100.0;
            }
        }
    }

    fn effects(&self) -> impl Iterator<Item = &MemoryEffect> {
        self.entries.iter().flat_map(|entry| &entry.effects)
    }

    /// How the lifts were read, where they may be off by a factor of 100.
    fn about_sizes(&self, table: &Table) -> Option<Remark> {
        if let Some(heading) = sheet::heading_in_percent(table) {
            return Some(Remark::ReadInPercent(heading.clone()));
        }

        let largest = self.effects().map(|effect| effect.lift).fold(0.0, f64::max);
        let large = self
            .effects()
            .filter(|effect| effect.lift.abs() > LARGE_LIFT)
            .count();

        (largest > UNLIKELY_LIFT || 2 * large > self.effects().count())
            .then_some(Remark::LargeLifts(largest))
    }

    /// Which metrics count a rise as a win only because nothing says otherwise.
    fn about_directions(&self) -> impl Iterator<Item = Remark> {
        let names = || self.effects().map(|effect| &effect.metric);
        let unnamed = names().filter(|name| name.is_empty()).count() as u64;
        let undefined: BTreeSet<&String> = names()
            .filter(|name| !name.is_empty() && self.metrics.key(name).is_none())
            .collect();
        let undefined: Vec<String> = undefined.into_iter().cloned().collect();

        let without_metric = (unnamed > 0).then_some(Remark::WithoutMetric(unnamed));
        without_metric
            .into_iter()
            .chain((!undefined.is_empty()).then_some(Remark::UndefinedMetrics(undefined)))
    }
}
