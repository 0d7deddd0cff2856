//! Formats an experiment's result for the command line, the console and `ask`. It judges nothing: every reading and
//! sentence comes from the message.

use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment_result::{Reading, Source};
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{
    Experiment, ExperimentResult, Metric, MetricCell, MetricResult, NotableSegment, ResultMetric,
    VariantResult,
};
use prost_types::Timestamp;

use crate::format::{Decimals::UpTo, capitalized, count_text, digits, key_of, percent, plural};
use crate::span::span_text;
use crate::words;

pub const AFTER_STOP: &str = "Guardrails since the stop";
pub const SEGMENTS: &str = "Notable segments (exploratory)";
/// The id of the warning that asks for a guardrail's direction.
pub const NEEDS_DIRECTION: &str = "guardrail_direction";
const MISSING: &str = "-";
/// The significance level of every result.
const ALPHA: f64 = 0.05;
/// What a definition stores if nobody planned a size.
const DEFAULT_PLANNED_USERS: u64 = 20_000;

#[must_use]
pub const fn reading_text(reading: Reading) -> &'static str {
    match reading {
        Reading::Unspecified => "",
        Reading::Better => "better",
        Reading::Worse => "worse",
        Reading::Mixed => "mixed result",
        Reading::Inconclusive => "inconclusive",
        Reading::Early => "early result",
        Reading::Blocked => "blocked",
    }
}

/// A reading as a heading.
#[must_use]
pub fn reading_title(reading: Reading) -> String {
    capitalized(reading_text(reading))
}

/// A relative change such as `+12.3%`, rounded as in the result's sentences.
#[must_use]
pub fn lift_text(lift: f64) -> String {
    if lift.is_finite() {
        featureops_proto::internal::number::lift(lift)
    } else {
        MISSING.to_owned()
    }
}

/// `+1.2% to +8.0%`. An absent end is unbounded.
#[must_use]
pub fn interval_text(lower: Option<f64>, upper: Option<f64>) -> String {
    range(lower, upper, lift_text)
}

fn range(lower: Option<f64>, upper: Option<f64>, format: impl Fn(f64) -> String) -> String {
    match [lower, upper].map(|end| end.filter(|end| end.is_finite()).map(&format)) {
        [Some(lower), Some(upper)] => format!("{lower} to {upper}"),
        [Some(lower), None] => format!("above {lower}"),
        [None, Some(upper)] => format!("below {upper}"),
        [None, None] => MISSING.to_owned(),
    }
}

/// Never rounds a significant p-value up to the significance level.
#[must_use]
pub fn p_text(p: f64) -> String {
    match p {
        ..0.001 => "<0.001".to_owned(),
        0.049..ALPHA => "0.049".to_owned(),
        _ => format!("{p:.3}"),
    }
}

/// Four significant digits, or a whole number with separators.
fn amount(value: f64) -> String {
    match value.abs() {
        size @ 1e3..1e15 => {
            format!(
                "{}{}",
                if value < 0.0 { "-" } else { "" },
                count_text(size.round() as u64)
            )
        }
        _ => digits(value, 4),
    }
}

/// One variant under one metric, as the cells of a table. Control has no comparison.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    pub value: String,
    /// What `value` is computed from.
    pub counts: String,
    /// Relative, or in the metric's unit if control has no value to divide by.
    pub lift: String,
    pub interval: String,
    pub p_value: String,
    pub reading: Reading,
    pub remarks: Vec<String>,
}

/// The metric's cells with their rows, control first.
pub fn rows(metric: &MetricResult) -> impl Iterator<Item = (&MetricCell, Row)> {
    let form = metric
        .metric
        .as_ref()
        .map(ResultMetric::form)
        .unwrap_or_default();

    metric.cells.iter().enumerate().map(move |(index, cell)| {
        let value = match cell.mean.filter(|mean| mean.is_finite()) {
            None => MISSING.to_owned(),
            Some(rate) if form == Form::Proportion => format!("{:.2}%", 100.0 * rate),
            Some(mean) => amount(mean),
        };

        let users = plural(cell.users, "user");
        let counts = match form {
            _ if !cell.total.is_finite() => users,
            Form::Proportion => format!("{} of {users}", amount(cell.total)),
            Form::Mean => format!("{} from {users}", amount(cell.total)),
            Form::Ratio => super::ratio::counts_text(cell, amount),
            Form::Quantile | Form::Unspecified => users,
        };

        let mut row = if index == 0 {
            Row::default()
        } else {
            comparison(cell, form, is_primary(metric))
        };
        if let Some(movement) = movement_without_direction(metric, cell) {
            row.reading = Reading::Unspecified;
            row.remarks.insert(0, movement.to_owned());
        }

        (
            cell,
            Row {
                value,
                counts,
                ..row
            },
        )
    })
}

/// A significant change of a guardrail is neither better nor worse until someone has chosen its direction.
#[must_use]
pub fn movement_without_direction(
    metric: &MetricResult,
    cell: &MetricCell,
) -> Option<&'static str> {
    match cell.reading() {
        _ if !metric.metric.as_ref()?.direction_assumed => None,
        Reading::Better => Some("significantly higher"),
        Reading::Worse => Some("significantly lower"),
        _ => None,
    }
}

fn is_primary(metric: &MetricResult) -> bool {
    let role = metric.metric.as_ref().map(|metric| metric.role());

    role == Some(featureops_proto::v1::result_metric::Role::Primary)
}

fn comparison(cell: &MetricCell, form: Form, is_primary: bool) -> Row {
    let absolute = |difference: f64| {
        let sign = if difference < 0.0 { "" } else { "+" };
        match form {
            Form::Proportion => format!("{:+.2} pp", 100.0 * difference),
            _ => format!("{sign}{}", amount(difference)),
        }
    };

    let (lift, interval) = match (cell.lift, cell.difference) {
        (None, Some(difference)) => (
            absolute(difference),
            range(cell.difference_lower, cell.difference_upper, absolute),
        ),
        _ => (
            lift_text(cell.lift.unwrap_or(f64::NAN)),
            interval_text(cell.lift_lower, cell.lift_upper),
        ),
    };

    let mut remarks = Vec::new();
    if let (Reading::Inconclusive, Some(..ALPHA), Some(adjusted @ ALPHA..)) =
        (cell.reading(), cell.p_value, cell.adjusted_p_value)
    {
        remarks.push(format!(
            "p = {} after the correction over {}",
            p_text(adjusted),
            if is_primary { "variants" } else { "metrics" }
        ));
    }

    remarks.extend(
        cell.variance_reduction
            .map(|share| format!("CUPED, {:.0}% less variance", 100.0 * share)),
    );

    let p_value = cell
        .p_value
        .filter(|p_value| p_value.is_finite())
        .map_or_else(|| MISSING.to_owned(), p_text);

    Row {
        lift,
        interval,
        p_value,
        reading: cell.reading(),
        remarks,
        ..Row::default()
    }
}

#[must_use]
pub fn metric_key(metric: &MetricResult) -> &str {
    metric
        .metric
        .as_ref()
        .map_or("", |result_metric| &result_metric.metric)
}

/// `higher purchase is better`.
#[must_use]
pub fn goal(metric: &Metric) -> String {
    let way = if metric.direction() == Direction::LowerIsBetter {
        "lower"
    } else {
        "higher"
    };
    let name = match metric.display_name.as_str() {
        "" => key_of(&metric.name),
        name => name,
    };
    format!("{way} {name} is better")
}

/// A notable segment's text, and how to confirm it.
pub fn segment_lines(segment: &NotableSegment) -> impl Iterator<Item = String> {
    let command = (!segment.command.is_empty()).then(|| {
        format!(
            "To end this experiment and test only those users, run: {}",
            segment.command
        )
    });
    std::iter::once(segment.text.clone()).chain(command)
}

#[must_use]
pub const fn direction_text(lower_is_better: bool, is_assumed: bool) -> &'static str {
    match (lower_is_better, is_assumed) {
        (true, _) => "lower is better",
        (false, false) => "higher is better",
        (false, true) => "higher is assumed to be better",
    }
}

/// Whether the result waits for someone to choose a guardrail's direction.
#[must_use]
pub fn needs_direction(result: &ExperimentResult) -> bool {
    result
        .warnings
        .iter()
        .any(|warning| warning.id == NEEDS_DIRECTION)
}

/// What follows a verdict: the gain to plan for, and the direction of each guardrail.
#[must_use]
pub fn after_verdict(result: &ExperimentResult) -> Vec<String> {
    let has_verdict = matches!(
        result.reading(),
        Reading::Better | Reading::Worse | Reading::Mixed
    );
    let guardrails: Vec<String> = result
        .metrics
        .iter()
        .filter_map(|row| row.metric.as_ref())
        .filter(|metric| has_verdict && metric.role() == Role::Guardrail)
        .map(|metric| {
            format!(
                "{} ({})",
                metric.metric,
                direction_text(metric.lower_is_better, metric.direction_assumed)
            )
        })
        .collect();
    let directions =
        (!guardrails.is_empty()).then(|| format!("Guardrails: {}.", guardrails.join(", ")));

    super::effects::gain_text(result)
        .into_iter()
        .chain(directions)
        .collect()
}

/// The metric's role, and what else a reader must know about it.
#[must_use]
pub fn marks(metric: &MetricResult) -> String {
    let result_metric = metric.metric.clone().unwrap_or_default();
    let role = match result_metric.role() {
        Role::Primary => Some("primary".to_owned()),
        Role::Guardrail => Some(format!(
            "guardrail, {} limit",
            percent(result_metric.limit, UpTo(2))
        )),
        Role::Secondary | Role::Unspecified => None,
    };

    let direction = direction_text(
        result_metric.lower_is_better,
        result_metric.direction_assumed,
    );

    let plain = [
        (metric.metric.is_some(), direction),
        (result_metric.added_later, "added later"),
        (metric.early, "early"),
    ];

    let plain = plain
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, mark)| mark.to_owned());

    let cap = metric.cap.map(|cap| format!("capped at {}", amount(cap)));
    role.into_iter()
        .chain(plain)
        .chain(cap)
        .collect::<Vec<_>>()
        .join(", ")
}

/// A treatment's row under one metric.
#[must_use]
pub fn row_of(metric: &MetricResult, variant: &str) -> Option<Row> {
    rows(metric)
        .find(|(cell, _)| cell.variant == variant)
        .map(|(_, row)| row)
}

/// The treatments that the headline is not about.
pub fn other_variants(result: &ExperimentResult) -> impl Iterator<Item = &VariantResult> {
    result.variants.iter().filter(|variant_result| {
        variant_result.variant != result.variant && !variant_result.text.is_empty()
    })
}

/// Whether printing the result shows this sentence, so that a page need not repeat it.
#[must_use]
pub fn says(result: &ExperimentResult, sentence: &str) -> bool {
    result.headline == sentence
        || result.action == sentence
        || result
            .variants
            .iter()
            .any(|variant_result| variant_result.text == sentence)
        || result
            .warnings
            .iter()
            .chain(&result.notes)
            .any(|note| note.text == sentence)
}

/// The sample size, if a person planned one.
#[must_use]
pub fn planned_users(experiment: &Experiment) -> Option<u64> {
    Some(experiment.planned_units).filter(|users| !matches!(*users, 0 | DEFAULT_PLANNED_USERS))
}

/// When an experiment that is still early can have its first verdict.
#[must_use]
pub fn first_verdict_time(result: &ExperimentResult) -> Option<Timestamp> {
    result
        .verdict_time
        .filter(|_| result.reading() == Reading::Early && !result.action.is_empty())
}

/// What to do next, and when to expect a verdict.
#[must_use]
pub fn action(result: &ExperimentResult) -> String {
    let expected = first_verdict_time(result).map(|time| {
        format!(
            " The first recommendation is possible at {}.",
            words::time(Some(&time))
        )
    });
    result.action.clone() + &expected.unwrap_or_default()
}

/// One sentence for each time.
pub fn outlook(result: &ExperimentResult) -> impl Iterator<Item = String> {
    result.outlook.iter().map(|effect| {
        format!(
            "By {} this traffic can detect a lift of {}% ({}).",
            time_text(effect.time, result.data_time),
            digits(100.0 * effect.lift, 2),
            plural(effect.users, "user")
        )
    })
}

/// A date, with the time of day if it is less than two days away.
fn time_text(time: Option<Timestamp>, now: Option<Timestamp>) -> String {
    let time = time.unwrap_or_default();
    let minute = words::time(Some(&Timestamp {
        seconds: time.seconds - time.seconds.rem_euclid(60),
        nanos: 0,
    }));
    match minute.split_once(' ') {
        Some((date, _)) if now.is_none_or(|now| time.seconds - now.seconds > 2 * 86_400) => {
            date.to_owned()
        }
        _ => minute,
    }
}

/// Where the numbers come from, and how old they are at `now`. Empty if the message does not say.
#[must_use]
pub fn source_text(result: &ExperimentResult, now: Option<Timestamp>) -> String {
    let source = match result.source() {
        Source::Unspecified => return String::new(),
        Source::Ledger => "live counts",
        Source::History => "event history",
    };

    let age = result
        .data_time
        .zip(now)
        .map(|(data, now)| now.seconds.saturating_sub(data.seconds));

    let age = age.and_then(|age| {
        [86_400, 3_600, 60]
            .into_iter()
            .find(|unit| age >= *unit)
            .map(|unit| age / unit * unit)
    });

    let age = age
        .map(|age| format!(" ({} ago)", span_text(age)))
        .unwrap_or_default();
    let time = result
        .data_time
        .map(|time| format!(", as of {}{age}", words::time(Some(&time))));
    format!("Source: {source}{}.", time.unwrap_or_default())
}

/// What speaks against shipping a variant. A person may still ship it.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caution {
    pub reading: Reading,
    /// The variant's own text, then each further harm with its size, and the guardrails that are still open.
    pub lines: Vec<String>,
}

/// `None` for control, and for a better or inconclusive treatment that harms nothing and has no open guardrail.
#[must_use]
pub fn caution(result: &ExperimentResult, variant: &str) -> Option<Caution> {
    let variant_result = result
        .variants
        .iter()
        .find(|variant_result| variant_result.variant == variant)?;

    // A mixed result's text names its harms.
    let mut lines = if variant_result.reading() == Reading::Mixed {
        Vec::new()
    } else {
        harms(result, variant_result)
    };

    lines.extend(result.open_guardrails.iter().map(|metric| {
        format!("The window of guardrail {metric} is still open, so harm may not have shown yet.")
    }));
    let is_sound = matches!(
        variant_result.reading(),
        Reading::Better | Reading::Inconclusive
    ) && variant_result.verdict != VerdictWord::Kill;

    if is_sound && lines.is_empty() {
        return None;
    }
    lines.splice(
        ..0,
        (!variant_result.text.is_empty()).then(|| variant_result.text.clone()),
    );

    Some(Caution {
        reading: variant_result.reading(),
        lines,
    })
}

fn harms(result: &ExperimentResult, variant: &VariantResult) -> Vec<String> {
    let harm = |key: &String| {
        let metric = result
            .metrics
            .iter()
            .find(|metric| metric_key(metric) == key);
        let size = metric.and_then(|metric| row_of(metric, &variant.variant));
        let size = size.map(|row| format!(": {} (95% interval {})", row.lift, row.interval));
        format!("{key} is worse{}.", size.unwrap_or_default())
    };
    variant.harmed_metrics.iter().map(harm).collect()
}

/// The whole result as plain lines, for answers that have no table.
#[must_use]
pub fn lines(result: &ExperimentResult, now: Option<Timestamp>) -> Vec<String> {
    let mut lines = vec![
        if result.reading() == Reading::Unspecified {
            String::new()
        } else {
            format!("Result: {}", reading_text(result.reading()))
        },
        result.headline.clone(),
        action(result),
    ];
    lines.extend(after_verdict(result));

    lines.extend(
        result
            .warnings
            .iter()
            .map(|note| format!("Warning: {}", note.text)),
    );

    lines.extend(other_variants(result).map(|variant_result| variant_result.text.clone()));
    lines.extend(result.metrics.iter().flat_map(metric_lines));
    lines.extend(
        result
            .after_stop
            .iter()
            .flat_map(metric_lines)
            .map(|line| format!("Since the stop, {line}")),
    );

    lines.extend(outlook(result));
    lines.extend(
        result
            .segments
            .iter()
            .map(|segment| format!("Exploratory: {}", segment.text)),
    );

    lines.extend(result.notes.iter().map(|note| note.text.clone()));
    lines.push(source_text(result, now));
    lines.retain(|line| !line.is_empty());
    lines
}

fn metric_lines(metric: &MetricResult) -> Vec<String> {
    let name = match marks(metric) {
        marks if marks.is_empty() => metric_key(metric).to_owned(),
        marks => format!("{} ({marks})", metric_key(metric)),
    };

    let mut rows = rows(metric);
    let Some((_, control)) = rows.next() else {
        return vec![format!("{name}: {}", metric.unavailable)];
    };
    let line = |(cell, row): (&MetricCell, Row)| {
        let mut parts = vec![format!(
            "{name}: {} on \"{}\" ({}), {} on control ({})",
            row.value, cell.variant, row.counts, control.value, control.counts
        )];

        if cell.p_value.is_some() {
            parts.push(format!(
                "{} (95% interval {}), p-value {}",
                row.lift, row.interval, row.p_value
            ));
        }

        parts.extend(
            (row.reading != Reading::Unspecified).then(|| reading_text(row.reading).to_owned()),
        );
        parts.extend(row.remarks);
        parts.join("; ")
    };

    rows.map(line).collect()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::DetectableEffect;

    use super::*;

    fn metric(key: &str, form: Form, totals: [f64; 2], treatment: MetricCell) -> MetricResult {
        let cell = |variant: &str, total: f64, rest| MetricCell {
            variant: variant.into(),
            users: 1_282,
            total,
            mean: Some(total / 1_282.0),
            ..rest
        };

        MetricResult {
            metric: Some(ResultMetric {
                metric: key.into(),
                form: form.into(),
                ..Default::default()
            }),
            cells: vec![
                cell("off", totals[0], MetricCell::default()),
                cell("on", totals[1], treatment),
            ],
            ..Default::default()
        }
    }

    fn compared([lower, lift, upper]: [f64; 3], p: f64, reading: Reading) -> MetricCell {
        MetricCell {
            lift: Some(lift),
            lift_lower: Some(lower),
            lift_upper: Some(upper),
            p_value: Some(p),
            reading: reading.into(),
            ..Default::default()
        }
    }

    fn result(reading: Reading, harmed: &[&str]) -> ExperimentResult {
        let variant = VariantResult {
            variant: "on".into(),
            reading: reading.into(),
            text: "Why.".into(),
            harmed_metrics: harmed.iter().map(|key| (*key).to_owned()).collect(),
            ..Default::default()
        };

        let metrics = vec![
            metric(
                "purchase",
                Form::Proportion,
                [160.0, 240.0],
                compared([0.1, 0.5, 1.0], 0.004, Reading::Better),
            ),
            metric(
                "revenue",
                Form::Mean,
                [8e3, 4e3],
                compared([-0.6, -0.5, -0.3], 1e-9, Reading::Worse),
            ),
        ];

        ExperimentResult {
            variants: vec![variant],
            metrics,
            ..Default::default()
        }
    }

    #[test]
    fn a_cell_has_one_value_and_the_counts_behind_it() {
        let lines = lines(&result(Reading::Mixed, &[]), None);
        let expected = [
            "purchase (higher is better): 18.72% on \"on\" (240 of 1,282 users), 12.48% on control (160 of 1,282 users); \
             +50.0% (95% interval +10.0% to +100%), p-value 0.004; better",
            "revenue (higher is better): 3.12 on \"on\" (4,000 from 1,282 users), 6.24 on control (8,000 from 1,282 users); \
             -50.0% (95% interval -60.0% to -30.0%), p-value <0.001; worse",
        ];
        assert_eq!(lines[lines.len() - 2..], expected);
    }

    #[test]
    fn a_small_p_value_beside_an_inconclusive_reading_is_explained() {
        let cell = MetricCell {
            adjusted_p_value: Some(0.12),
            ..compared([0.01, 0.2, 0.4], 0.0499, Reading::Inconclusive)
        };
        let row = row_of(&metric("clicks", Form::Mean, [1.0; 2], cell), "on").unwrap();
        assert_eq!(row.p_value, "0.049");
        assert_eq!(row.remarks, ["p = 0.120 after the correction over metrics"]);
    }

    #[test]
    fn without_a_baseline_the_difference_is_shown() {
        let cell = MetricCell {
            difference: Some(0.05),
            difference_lower: Some(0.02),
            ..Default::default()
        };
        let row = row_of(&metric("refund", Form::Proportion, [0.0, 64.0], cell), "on").unwrap();
        assert_eq!([row.lift, row.interval], ["+5.00 pp", "above +2.00 pp"]);
    }

    #[test]
    fn marks_name_the_role_and_every_caveat() {
        let result_metric = ResultMetric {
            role: Role::Guardrail.into(),
            limit: 0.05,
            added_later: true,
            ..Default::default()
        };
        let metric = MetricResult {
            metric: Some(result_metric),
            early: true,
            cap: Some(1_250.0),
            ..Default::default()
        };
        assert_eq!(
            marks(&metric),
            "guardrail, 5% limit, higher is better, added later, early, capped at 1,250"
        );
    }

    #[test]
    fn a_caution_names_every_harm_and_a_clean_winner_has_none() {
        let early = caution(&result(Reading::Early, &["revenue", "refund"]), "on").unwrap();
        assert_eq!(
            early.lines,
            [
                "Why.",
                "revenue is worse: -50.0% (95% interval -60.0% to -30.0%).",
                "refund is worse."
            ]
        );

        for reading in [
            Reading::Mixed,
            Reading::Worse,
            Reading::Early,
            Reading::Blocked,
        ] {
            assert_eq!(
                caution(&result(reading, &[]), "on").unwrap().lines,
                ["Why."]
            );

            assert_eq!(caution(&result(reading, &[]), "off"), None);
        }

        let mut winner = result(Reading::Better, &[]);
        assert_eq!(caution(&winner, "on"), None);
        winner.open_guardrails.push("refund".into());
        assert!(
            caution(&winner, "on").unwrap().lines[1].contains("guardrail refund is still open")
        );
    }

    #[test]
    fn the_default_size_is_no_plan() {
        let planned = |planned_units| {
            planned_users(&Experiment {
                planned_units,
                ..Default::default()
            })
        };
        assert_eq!([0, 20_000, 5_000].map(planned), [None, None, Some(5_000)]);
    }

    #[test]
    fn the_outlook_has_dates_and_the_source_an_age() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let effect = |seconds| DetectableEffect {
            time: at(seconds),
            users: 14_000,
            lift: 0.0843,
        };

        let result = ExperimentResult {
            source: Source::History.into(),
            data_time: at(0),
            outlook: vec![effect(3_630), effect(7 * 86_400)],
            ..Default::default()
        };

        let expected = ["1970-01-01 01:00 UTC", "1970-01-08"].map(|time| {
            format!("By {time} this traffic can detect a lift of 8.4% (14,000 users).")
        });
        assert_eq!(outlook(&result).collect::<Vec<_>>(), expected);
        assert_eq!(
            source_text(&result, at(750)),
            "Source: event history, as of 1970-01-01 00:00 UTC (12m ago)."
        );

        assert!(!source_text(&result, at(59)).contains("ago"));
    }
}
