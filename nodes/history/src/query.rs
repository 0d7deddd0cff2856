//! Runs a plan on this machine.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use featureops_decision::sample_ratio::same_shares;
use featureops_proto::v1::{HistoryGap, QueryNote, QueryResult, QueryRow};
use featureops_text::format::{count_text, plural};

use crate::format::Table;
use crate::measure::{Measured, passes};
use crate::plan::{Measure, MetricPlan, Plan, Shape};
use crate::population::{ALL, LEFT_OUT, Population, Unit};
use crate::scan::{Scan, Tally};
use crate::source::Source;
use crate::summary::{Cells, Form};
use crate::{DAY_MS, Result, json};

const MAX_ENROLLMENT_DAYS: usize = 400;
const MISMATCH_P: f64 = 0.001;
const MAX_SAMPLED: usize = 200_000;
const MAX_DIMENSIONS: usize = 8;
const MAX_DIMENSION_VALUES: usize = 64;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Answer {
    pub result: QueryResult,
    /// By metric: why the ledger may have counted fewer events.
    pub ledger_causes: BTreeMap<String, Vec<String>>,
}

pub fn note(id: &str, text: impl Into<String>) -> QueryNote {
    QueryNote { id: id.to_owned(), text: text.into() }
}

fn expect_passes(source: &Source, plan: &Plan) {
    let events = plan.metrics.iter().map(passes).sum::<u64>() * source.bytes(Table::Events);
    source
        .progress
        .bytes_total
        .store(events + source.bytes(Table::Exposures) + source.bytes(Table::Links), Relaxed);
}

/// # Errors
/// The plan names an attribute that no user has, or the query was cancelled.
pub fn run(source: &Source, plan: &Plan) -> Result<Answer> {
    expect_passes(source, plan);
    let (mut population, mut answer) = (Population::load(source, &plan.subject)?, Answer::default());
    if population.units.is_empty() {
        return Ok(answer);
    }
    population.select(plan)?;
    answer.result.notes.extend(selection_notes(&population, plan));
    let segments: Vec<u8> = population.units.iter().map(|unit| unit.segment).collect();
    for metric in &plan.metrics {
        let complete_ms = metric.complete_before_ms(&plan.subject);
        let mut young = 0;
        for (unit, segment) in population.units.iter_mut().zip(&segments) {
            young += u64::from(*segment != LEFT_OUT && unit.time_ms > complete_ms);
            unit.segment =
                if plan.complete_windows && unit.time_ms > complete_ms { LEFT_OUT } else { *segment };
        }
        answer.result.notes.extend((young > 0).then(|| early_note(metric, plan, young)));
        let measured = Scan { source, plan, population: &population }.measure(metric)?;
        Report { plan, population: &population, metric, measured: &measured }.write(&mut answer.result);
        for (measure, tally) in metric.measures.iter().zip(&measured.tallies) {
            describe(measure, tally, &mut answer.result);
            answer.ledger_causes.entry(metric.key.clone()).or_default().extend(ledger_causes(tally));
        }
    }
    answer.result.notes.extend(interval_note(&answer.result));
    Ok(answer)
}

fn interval_note(result: &QueryResult) -> Option<QueryNote> {
    let is_unbounded = result.rows.iter().any(|row| row.lift.is_some() && row.lift_lower.is_none());
    let text = "a lift has no interval while control's mean is too uncertain to divide by. Wait for more users, or \
                read the interval of the difference in -o json";
    is_unbounded.then(|| note("no_interval", text))
}

fn early_note(metric: &MetricPlan, plan: &Plan, young: u64) -> QueryNote {
    let (key, users) = (&metric.key, plural(young, "user"));
    if plan.complete_windows {
        return note("early", format!("{key}: {users} were left out, because their window has not ended"));
    }
    let text = format!(
        "{key}: {users} were not followed for the whole window, so a variant that only makes people act sooner looks better; \
         --complete-windows leaves them out"
    );
    note("early", text)
}

fn selection_notes(population: &Population, plan: &Plan) -> Vec<QueryNote> {
    let count = |left_out: bool| {
        let mut users = vec![0; plan.subject.variants.len()];
        for unit in population.units.iter().filter(|unit| (unit.segment == LEFT_OUT) == left_out) {
            users.get_mut(usize::from(unit.arm)).into_iter().for_each(|count| *count += 1);
        }
        users
    };
    let (kept, gone, mut notes) = (count(false), count(true), Vec::new());
    if !plan.audience.is_everyone() {
        let (gone, all) = (gone.iter().sum(), population.units.len() as u64);
        let noun = if plan.subject.unit_attribute.is_empty() { "user" } else { "unit" };
        notes.push(note("audience", format!("{} of {} were left out", count_text(gone), plural(all, noun))));
    }
    if same_shares(&kept, &gone).is_some_and(|p| p < MISMATCH_P) {
        let text = "the users left out are not spread over the variants as the others are, so the comparison may be biased; \
                    filter only by what the variant cannot change";
        notes.push(note("sample_ratio", text));
    }
    notes
}

fn describe(measure: &Measure, tally: &Tally, result: &mut QueryResult) {
    let (key, event) = (&measure.key, &measure.event);
    let mut say = |id: &str, count: u64, text: String| {
        result.notes.extend((count > 0).then(|| note(id, format!("{key}: {text}"))))
    };
    let events = |count: u64| plural(count, "event");
    if tally.events == 0 {
        say(
            "no_events",
            1,
            format!("no event is named '{event}' in this period; see 'featureops event list'"),
        );
    } else if tally.joined == 0 {
        say(
            "no_events",
            1,
            format!(
                "none of the {} named '{event}' belongs to one of these users within their window",
                events(tally.events)
            ),
        );
    } else if tally.counted + tally.missing_values == 0 {
        say("no_events", 1, format!("none of these users' {} meets the filter", events(tally.joined)));
    }
    say(
        "missing_values",
        tally.missing_values,
        format!("{} had no usable number and did not count", events(tally.missing_values)),
    );
    let assumed = format!(
        "{} had no value and counted as 1, as for every metric without a definition; define one with --value",
        events(tally.assumed_values)
    );
    say("missing_values", tally.assumed_values, assumed);
    say(
        "no_times",
        tally.timeless,
        format!(
            "{} had no time, so they count even if they came before the exposure",
            events(tally.timeless)
        ),
    );
    for (name, [not_kept, types @ ..]) in &tally.types {
        let seen = types
            .iter()
            .zip(["text", "a number", "a boolean", "a list or object"])
            .filter(|(count, _)| **count > 0);
        let seen: Vec<String> = seen.map(|(count, kind)| format!("{kind} in {}", events(*count))).collect();
        say(
            "mixed_types",
            u64::from(seen.len() > 1),
            format!("'{name}' is {}; a filter matches only values of its own type", seen.join(" and ")),
        );
        let is_absent = seen.is_empty()
            && *not_kept == 0
            && tally.joined > 0
            && name != featureops_evaluation::events::VALUE;
        say(
            "unknown_property",
            is_absent.into(),
            format!("no event has the property '{name}'; see 'featureops event list'"),
        );
        if *not_kept > 0 {
            let text = format!(
                "{key}: the history did not keep '{name}' of {}, so they count as if they lacked it. It is kept once a metric reads it \
                 or 'featureops history set --keep' names it; for the past, use --events",
                events(*not_kept)
            );
            result.gaps.push(HistoryGap { text, ..HistoryGap::default() });
        }
    }
}

fn ledger_causes(tally: &Tally) -> impl Iterator<Item = String> {
    let causes = [
        (tally.late, "arrived after the metric's late limit"),
        (tally.waited_too_long, "arrived too long before their exposure or link, so their wait expired"),
        (tally.other_receipts, "carried another experiment's receipt"),
    ];
    causes
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, cause)| format!("{} {cause}", plural(count, "event")))
}

struct Report<'a> {
    plan: &'a Plan,
    population: &'a Population,
    metric: &'a MetricPlan,
    measured: &'a Measured,
}

impl Report<'_> {
    fn units(&self) -> impl Iterator<Item = (usize, &Unit)> {
        self.population.units.iter().enumerate().filter(|(_, unit)| unit.segment != LEFT_OUT)
    }

    fn cells(
        &self,
        groups: usize,
        group: impl Fn(&Unit) -> usize,
        (values, second): (&[f64], &[f64]),
    ) -> Cells<'_> {
        let mut cells = Cells::new(&self.plan.subject, groups);
        for (at, unit) in self.units() {
            if let Some((sums, value)) =
                cells.at(group(unit), unit.arm.into(), unit.stratum.into()).zip(values.get(at))
            {
                sums.add(*value, second.get(at).copied().unwrap_or(0.0));
            }
        }
        cells
    }

    fn write(&self, result: &mut QueryResult) {
        let Self { measured, metric, plan, population } = self;
        let form = if measured.is_ratio {
            Form::Ratio
        } else {
            Form::Total { is_proportion: measured.is_proportion }
        };
        let template = |segment: &str| QueryRow {
            metric: metric.key.clone(),
            segment: segment.to_owned(),
            ..QueryRow::default()
        };
        let by_segment = |columns| self.cells(population.segments.len(), |unit| unit.segment.into(), columns);
        let cells = by_segment((&measured.values, &measured.second));
        let first_row = result.rows.len();
        for (segment, label) in population.segments.iter().enumerate() {
            result.rows.extend(match metric.shape {
                Shape::Quantile(level) => {
                    let ranked =
                        |arm: usize| measured.quantiles.get(segment * plan.subject.variants.len() + arm);
                    cells.quantile_rows(
                        segment,
                        level,
                        &|arm, level| ranked(arm).map_or(0.0, |own| own.at_level(level)),
                        &template(label),
                    )
                }
                _ => cells.rows(segment, form, &template(label)),
            });
        }
        if plan.per_user {
            result.rows.iter_mut().skip(first_row).for_each(|row| row.users = self.members(row));
        }
        for (step, reached) in metric.measures.iter().zip(&measured.steps) {
            let cells = by_segment((reached, &[]));
            for (segment, label) in population.segments.iter().enumerate() {
                result.steps.extend(cells.rows(
                    segment,
                    form,
                    &QueryRow { step: step.key.clone(), ..template(label) },
                ));
            }
        }
        if !matches!(metric.shape, Shape::Quantile(_)) && !plan.per_user {
            self.write_days(result, form, &template(ALL));
        }
    }

    fn members(&self, row: &QueryRow) -> u32 {
        let units =
            self.population.members.iter().filter_map(|unit| self.population.units.get(*unit as usize));
        let is_own = |unit: &&Unit| {
            self.population.segments.get(usize::from(unit.segment)) == Some(&row.segment)
                && self.plan.subject.variants.get(usize::from(unit.arm)) == Some(&row.variant)
        };
        units.filter(is_own).count() as u32
    }

    fn write_days(&self, result: &mut QueryResult, form: Form, template: &QueryRow) {
        let measured = self.measured;
        let day_of = |unit: &Unit| unit.time_ms / DAY_MS;
        let (first, last) = self.units().fold((i64::MAX, 0), |(first, last), (_, unit)| {
            (first.min(day_of(unit)), last.max(day_of(unit)))
        });
        let days = (last.saturating_sub(first).max(-1) + 1).min(MAX_ENROLLMENT_DAYS as i64);
        let cells = self.cells(
            days as usize,
            |unit| (day_of(unit) - first) as usize,
            (&measured.values, &measured.second),
        );
        for day in 0..days {
            result.by_day.extend(cells.rows(
                day as usize,
                form,
                &QueryRow { day: crate::date((first + day) * DAY_MS), ..template.clone() },
            ));
        }
        let mut cells = Cells::new(&self.plan.subject, measured.days);
        for (at, unit) in self.units() {
            // A user counts for a day once it has begun for them.
            let begun = ((self.plan.subject.end_ms() - unit.time_ms).max(0) / DAY_MS + 1) as usize;
            for day in 0..measured.days.min(begun) {
                let cell = |column: &[f64]| column.get(at * measured.days + day).copied().unwrap_or(0.0);
                if let Some(sums) = cells.at(day, unit.arm.into(), unit.stratum.into()) {
                    sums.add(cell(&measured.daily), cell(&measured.daily_second));
                }
            }
        }
        for day in 0..measured.days {
            let template = QueryRow { days_since_exposure: Some(day as u32), ..template.clone() };
            result.by_days_since_exposure.extend(cells.rows(day, form, &template));
        }
    }
}

/// A user with their categories and outcome.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SampledUser {
    pub hash: u64,
    pub arm: u8,
    /// Equal for users who enrolled under about the same weights.
    pub cohort: usize,
    /// In the order of the dimensions. Empty: absent.
    pub values: Vec<Box<str>>,
    pub outcome: f64,
    /// For a ratio.
    pub denominator: f64,
}

/// Users for segment discovery and uplift models.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Sample {
    pub dimensions: Vec<String>,
    pub users: Vec<SampledUser>,
    pub is_ratio: bool,
}

/// The most common attributes that are categories, and each object's values of them. `counts` weighs the objects.
pub(crate) fn categories(
    objects: &[Box<[u8]>],
    counts: &[u64],
    named: &[String],
) -> (Vec<String>, Vec<Vec<Box<str>>>) {
    let mut seen = BTreeMap::<String, (u64, std::collections::BTreeSet<String>)>::new();
    for (object, count) in objects.iter().zip(counts).filter(|(_, count)| **count > 0) {
        for (name, value) in json::all(object).into_iter().filter(|(name, _)| !name.starts_with('#')) {
            let Some(label) = json::label(&value) else { continue };
            let (users, labels) = seen.entry(name).or_default();
            *users += count;
            labels.extend((labels.len() <= MAX_DIMENSION_VALUES).then_some(label));
        }
    }
    let all: u64 = counts.iter().sum();
    seen.retain(|name, (users, labels)| {
        named.contains(name) || labels.len() <= MAX_DIMENSION_VALUES && (labels.len() > 1 || *users < all)
    });
    let mut names: Vec<_> = seen.into_iter().collect();
    names.sort_by_key(|(name, (users, _))| (!named.contains(name), std::cmp::Reverse(*users)));
    let names: Vec<String> =
        names.into_iter().take(MAX_DIMENSIONS.max(named.len())).map(|(name, _)| name).collect();
    let values = |(object, count): (&[u8], &u64)| {
        let mut values = vec![None; if *count > 0 { names.len() } else { 0 }];
        json::pick(if *count > 0 { object } else { &[] }, &names, &mut values);
        values.iter().map(|value| value.as_ref().and_then(json::label).unwrap_or_default().into()).collect()
    };
    let values = objects.iter().map(AsRef::as_ref).zip(counts).map(values).collect();
    (names, values)
}

/// Up to 200,000 of the experiment's users under the plan's first metric. `named` attributes are always among the dimensions.
///
/// # Errors
/// The query was cancelled.
pub fn sample(source: &Source, plan: &Plan, named: &[String]) -> Result<Sample> {
    let (population, Some(metric)) = (Population::load(source, &plan.subject)?, plan.metrics.first()) else {
        return Ok(Sample::default());
    };
    let measured = Scan { source, plan, population: &population }.measure(metric)?;
    let step = population.units.len().div_ceil(MAX_SAMPLED).max(1);
    let sampled = || population.units.iter().enumerate().step_by(step);
    let mut counts = vec![0; population.attributes.len()];
    sampled().for_each(|(_, unit)| {
        counts.get_mut(unit.attributes as usize).into_iter().for_each(|count| *count += 1)
    });
    let (dimensions, values) = categories(&population.attributes, &counts, named);
    let user = |(at, unit): (usize, &Unit)| SampledUser {
        hash: unit.hash.cast_unsigned(),
        arm: unit.arm,
        cohort: unit.stratum.into(),
        values: values.get(unit.attributes as usize).cloned().unwrap_or_default(),
        outcome: measured.values.get(at).copied().unwrap_or(0.0),
        denominator: measured.second.get(at).copied().unwrap_or(0.0),
    };
    Ok(Sample { dimensions, users: sampled().map(user).collect(), is_ratio: measured.is_ratio })
}
