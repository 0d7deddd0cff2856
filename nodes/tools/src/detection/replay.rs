//! `guardrail replay`: what the guardrail policy would have done during a recorded rollout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use featureops_detection::Moments;
use featureops_guard::Measured;
use featureops_guard::backtest::{self, Backtest, Step};
use featureops_plot::charts::{Panel, lines};
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::series::has_known_direction;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{GuardAction, GuardArm, GuardReading, GuardRule};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::in_file;
use featureops_text::format::digits;
use featureops_text::nearest::suggestion;
use serde_json::{Value, json};

use super::frame::{MIN_UNIX_TIME, time_in};
use super::{FileArgs, note_count, read_rows};
use crate::analyze::print_value;

const COLUMNS: [&str; 6] = ["minute", "arm", "metric", "n", "sum", "sum_squares"];
const MAX_ARMS: usize = 100;
/// Fewer observations per window rarely support a rollback, even for gross harm.
const ROLLBACK_OBSERVATIONS: u32 = 12;
/// Metrics that a table row or the chart shows for a decision.
const SHOWN_METRICS: usize = 3;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops guardrail replay rollout.csv --control off --higher conversion --lower errors")]
pub struct ReplayArgs {
    /// A table with the columns minute, arm, metric, n, sum and sum_squares, or - for standard input.
    file: PathBuf,
    /// The variant that the others are compared with.
    #[arg(long, value_name = "VARIANT")]
    control: String,
    /// A metric for which higher is better. Repeatable.
    #[arg(long, value_name = "METRIC", value_delimiter = ',')]
    higher: Vec<String>,
    /// A metric for which lower is better. Repeatable. Every metric needs a direction, except NAME.error and durations.
    #[arg(long, value_name = "METRIC", value_delimiter = ',')]
    lower: Vec<String>,
    /// The tolerated regression, in percent of the control mean.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = parse_margin)]
    margin: f64,
    /// Judge a variant only when it has this many observations in the window.
    #[arg(long, value_name = "N", default_value_t = 30)]
    min_count: u32,
    /// How many recent minutes are compared, as in `guardrail set`.
    #[arg(long, value_name = "MINUTES", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    window: u32,
    #[command(flatten)]
    files: FileArgs,
}

fn parse_margin(text: &str) -> Result<f64, &'static str> {
    let share = text
        .trim_end_matches('%')
        .parse::<f64>()
        .ok()
        .map(|percent| percent / 100.0);
    share
        .filter(|share| (0.0..1.0).contains(share))
        .ok_or("expected a percentage from 0 to below 100")
}

/// Names with their indexes, in the order of first appearance.
#[derive(Default)]
struct Names(BTreeMap<String, usize>);

impl Names {
    fn intern(&mut self, name: &str) -> usize {
        let next = self.0.len();
        self.0
            .get(name)
            .copied()
            .unwrap_or_else(|| *self.0.entry(name.to_owned()).or_insert(next))
    }

    fn require(&self, kind: &str, name: &str) -> Result<usize, String> {
        let known = || {
            self.0
                .keys()
                .map(String::as_str)
                .take(MAX_ARMS)
                .collect::<Vec<_>>()
        };
        self.0
            .get(name)
            .copied()
            .ok_or_else(|| format!("has no {kind} '{name}'; {}", suggestion(name, &known())))
    }
}

struct Minute {
    label: String,
    /// By (arm, metric).
    cells: BTreeMap<(usize, usize), Moments>,
}

struct Recording {
    arms: Names,
    metrics: Names,
    control: usize,
    minutes: Vec<Minute>,
    /// The usual minutes from one time of the file to the next.
    step: f64,
}

/// The median distance between sorted times, in minutes. `times` are thousandths of a minute's number or of a Unix second.
fn usual_step(times: &[i64]) -> f64 {
    let is_unix = times
        .first()
        .is_some_and(|time| *time as f64 >= MIN_UNIX_TIME * 1e3);
    let per_minute = if is_unix { 60e3 } else { 1e3 };
    let neighbors = times.iter().zip(times.iter().skip(1));
    let mut steps: Vec<i64> = neighbors.map(|(before, after)| after - before).collect();
    steps.sort_unstable();

    steps
        .get(steps.len().saturating_sub(1) / 2)
        .map_or(1.0, |step| *step as f64 / per_minute)
}

/// Refuses a metric that has no direction, or both.
fn check_directions(metrics: &Names, args: &ReplayArgs) -> Result<(), String> {
    for name in args.higher.iter().chain(&args.lower) {
        metrics.require("metric", name)?;
    }

    let is_unclear = |name: &&String| match (args.higher.contains(name), args.lower.contains(name))
    {
        (false, false) => !has_known_direction(name),
        (is_higher, is_lower) => is_higher && is_lower,
    };
    metrics.0.keys().find(is_unclear).map_or(Ok(()), |name| {
        Err(format!(
            "has the metric '{name}'; say which way is better, with either --lower {name} or --higher {name}"
        ))
    })
}

impl Recording {
    fn read(args: &ReplayArgs) -> Result<Self, String> {
        let mut table = args.files.open(&args.file, &COLUMNS)?;
        let [minute, arm, metric, n, sum, squares] = COLUMNS.map(|name| table.column(name));
        let minute = minute?;
        let arm = arm?;
        let metric = metric?;
        let n = n?;
        let sum = sum?;
        let squares = squares?;
        let mut arms = Names::default();
        let mut metrics = Names::default();
        let mut minutes = BTreeMap::new();
        let mut unusable = 0;
        let mut repeated = 0;
        let mut parts = 0;
        let mut seen = BTreeSet::new();
        let width = table.columns().len();
        read_rows(&mut table, |row| {
            if row.raw(arm).is_empty() || row.raw(metric).is_empty() {
                return Err("the variant or the metric is empty".to_owned());
            }
            let key = (arms.intern(row.raw(arm)), metrics.intern(row.raw(metric)));
            let number = |column| row.number(column).map(|number| number.unwrap_or(f64::NAN));
            let moments = Moments {
                n: number(n)?,
                sum: number(sum)?,
                sum_squares: number(squares)?,
            };

            let time = (time_in(row, minute)? * 1e3).round() as i64;
            let entry = minutes.entry(time).or_insert_with(|| Minute {
                label: row.raw(minute).to_owned(),
                cells: BTreeMap::new(),
            });

            let cells: Vec<&str> = (0..width).map(|column| row.raw(column)).collect();
            let is_copy = !seen.insert(xxhash_rust::xxh3::xxh3_64(cells.join("\0").as_bytes()));

            // The tolerance allows for rounded sums.
            if !moments.is_usable() || moments.sum_squares < 0.99 * moments.sum * moments.mean() {
                unusable += 1;
            } else if is_copy {
                repeated += 1;
            } else {
                parts += usize::from(entry.cells.contains_key(&key));
                *entry.cells.entry(key).or_default() += moments;
            }

            Ok(())
        })?;

        note_count(
            "rows skipped for missing values, n <= 0 or sum_squares below sum^2/n",
            unusable,
        );

        note_count("rows skipped as exact copies of an earlier row", repeated);
        note_count(
            "rows added to an earlier row of the same minute, variant and metric",
            parts,
        );

        if minutes.values().all(|minute| minute.cells.is_empty()) {
            return Err(
                "has no usable row; each needs n above 0, and a sum_squares of at least sum^2/n"
                    .to_owned(),
            );
        }

        let control = arms.require("variant", &args.control)?;
        check_directions(&metrics, args)?;
        if !(2..=MAX_ARMS).contains(&arms.0.len()) {
            return Err(format!(
                "needs 2 to {MAX_ARMS} variants, but has {}",
                arms.0.len()
            ));
        }

        Ok(Self {
            arms,
            metrics,
            control,
            step: usual_step(&minutes.keys().copied().collect::<Vec<i64>>()),
            minutes: minutes.into_values().collect(),
        })
    }

    /// How many of the file's times a window of so many minutes holds.
    fn window(&self, minutes: u32) -> f64 {
        (f64::from(minutes) / self.step).round().max(1.0)
    }

    fn label(&self, index: usize) -> &str {
        self.minutes.get(index).map_or("", |minute| &minute.label)
    }

    /// A number if the file has one.
    fn minute_json(&self, index: usize) -> Value {
        self.label(index)
            .parse()
            .map_or_else(|_| self.label(index).into(), Value::Number)
    }

    fn means(&self, arm: &str, metric: &str) -> Vec<f64> {
        let key = self
            .arms
            .0
            .get(arm)
            .copied()
            .zip(self.metrics.0.get(metric).copied());
        self.minutes
            .iter()
            .map(|minute| {
                key.and_then(|key| minute.cells.get(&key))
                    .map_or(f64::NAN, Moments::mean)
            })
            .collect()
    }
}

impl Recording {
    /// Control first, each with its share of the observations.
    fn guard_arms(&self) -> Vec<GuardArm> {
        let mut counts = vec![0.0; self.arms.0.len()];
        for ((arm, _), moments) in self.minutes.iter().flat_map(|minute| &minute.cells) {
            counts
                .get_mut(*arm)
                .into_iter()
                .for_each(|count| *count += moments.n);
        }
        let total: f64 = counts.iter().sum();
        let mut arms: Vec<_> = self.arms.0.iter().collect();
        arms.sort_by_key(|(_, index)| **index != self.control);
        let arm = |(name, index): (&String, &usize)| GuardArm {
            variant: name.clone(),
            basis_points: ((1e4 * counts.get(*index).unwrap_or(&0.0) / total) as u32).max(1),
            users: 0,
            adjustable: true,
        };
        arms.into_iter().map(arm).collect()
    }

    /// A metric as a telemetry guardrail would have received it.
    fn measured(&self, name: &str, metric: usize, args: &ReplayArgs) -> Measured {
        let series = |arm: usize| {
            let cell = |(period, minute): (i64, &Minute)| {
                let Moments {
                    n,
                    sum,
                    sum_squares,
                } = *minute.cells.get(&(arm, metric))?;

                let clusters = vec![[n, sum]];
                Some((
                    period,
                    featureops_guard::Cell {
                        events: n,
                        clusters,
                        squares: sum_squares,
                        ..Default::default()
                    },
                ))
            };

            (0..).zip(&self.minutes).filter_map(cell).collect()
        };

        let rule = GuardRule {
            metric: name.to_owned(),
            source: Source::Telemetry.into(),
            statistic: "mean".to_owned(),
            higher_is_better: Some(args.higher.iter().any(|higher| higher == name)),
            limit_basis_points: (args.margin * 1e4).round() as u32,
            minimum_events: args.min_count.into(),
            ..GuardRule::default()
        };

        let values = self
            .arms
            .0
            .iter()
            .map(|(variant, arm)| (variant.clone(), series(*arm)))
            .collect();

        Measured {
            rule,
            values,
            ..Measured::default()
        }
    }
}

fn replay(recording: &Recording, args: &ReplayArgs) -> Backtest {
    let metrics = recording
        .metrics
        .0
        .iter()
        .map(|(name, metric)| recording.measured(name, *metric, args));

    let metrics = metrics.collect::<Vec<_>>();
    let window = recording.window(args.window);
    if (recording.step - 1.0).abs() > 0.1 {
        progress(&format!(
            "note: the rows are {} minutes apart, so --window {} holds {window} of them; a live guardrail checks every minute",
            digits(recording.step, 3),
            args.window
        ));
    }

    let arms = recording.guard_arms();
    for arm in arms.iter().skip(1) {
        let per_window = |measured: &Measured| {
            let control = measured.values.get(&args.control)?;
            let has_control =
                |period: &i64| control.get(period).is_some_and(|cell| cell.events > 0.0);
            let events: f64 = measured
                .values
                .get(&arm.variant)?
                .iter()
                .filter(|(period, _)| has_control(period))
                .map(|(_, cell)| cell.events)
                .sum();

            Some(events * (window / recording.minutes.len() as f64).min(1.0))
        };

        let needed = f64::from(args.min_count.max(ROLLBACK_OBSERVATIONS));
        let sparse = metrics
            .iter()
            .filter(|measured| per_window(measured).is_none_or(|events| events < needed));
        let what = format!(
            "metrics with too little data to judge '{}' (a rollback needs about {needed} observations per --window)",
            arm.variant
        );

        note_count(&what, sparse.count());
        let has = |measured: &Measured, variant: &str, minute: &i64| {
            measured
                .values
                .get(variant)
                .is_some_and(|by_minute| by_minute.contains_key(minute))
        };

        let lacks = |minute: &i64| {
            metrics.iter().any(|measured| {
                has(measured, &args.control, minute) && !has(measured, &arm.variant, minute)
            })
        };

        let what = format!(
            "minutes that are not judged in full, because '{}' lacks a metric that control has",
            arm.variant
        );

        note_count(
            &what,
            (0..recording.minutes.len() as i64).filter(lacks).count(),
        );
    }

    backtest::run(
        arms,
        &metrics,
        recording.minutes.len() as i64,
        window as i64,
    )
}

/// Removing one arm of several is that arm's rollback.
fn action(step: &Step) -> &'static str {
    match step.action {
        GuardAction::Unspecified | GuardAction::Hold => "hold",
        GuardAction::StepDown => "step_down",
        GuardAction::RemoveArm | GuardAction::Rollback => "rollback",
    }
}

fn metric(finding: &GuardReading) -> &str {
    finding.rule.as_ref().map_or("", |rule| &rule.metric)
}

fn chart(recording: &Recording, control: &str, decisions: &[Step], risks: &[f64]) -> String {
    let mut series = Vec::new();
    if let Some(Step {
        variant: arm,
        findings,
        ..
    }) = decisions.iter().max_by_key(|decision| decision.action)
    {
        for metric in findings.iter().take(SHOWN_METRICS).map(metric) {
            series.push((
                format!("{metric} on {arm}"),
                recording.means(arm, metric),
                recording.means(control, metric),
            ));
        }
    }

    let mut panels: Vec<Panel<'_>> = series
        .iter()
        .map(|(name, values, reference)| Panel {
            name,
            values,
            reference: Some((control, reference.as_slice())),
        })
        .collect();

    panels.push(Panel {
        name: "probability of a breach within 15 minutes",
        values: risks,
        reference: None,
    });

    let labels: Vec<&str> = recording
        .minutes
        .iter()
        .map(|minute| minute.label.as_str())
        .collect();

    let marks: Vec<_> = decisions
        .iter()
        .map(|decision| (decision.period as usize, action(decision)))
        .collect();

    lines("Guardrail replay", &labels, &panels, &marks)
}

fn decision_json(recording: &Recording, decision: &Step) -> Value {
    let Step {
        findings,
        breach_probability,
        catastrophic,
        ..
    } = decision;
    let evidence = findings.iter().map(|finding| {
        let onset = finding.onset_time.map_or(0, |time| time.seconds / 60);
        json!({
            "metric": metric(finding), "log_e": finding.log_evidence, "onset": recording.minute_json(onset as usize),
            "control_mean": finding.expected, "treated_mean": finding.value,
        })
    });
    json!({
        "minute": recording.minute_json(decision.period as usize), "arm": decision.variant, "action": action(decision),
        "metrics": findings.iter().map(metric).collect::<Vec<_>>(),
        "breach_probability": breach_probability, "catastrophic": catastrophic, "evidence": evidence.collect::<Vec<_>>(),
    })
}

fn decision_row(recording: &Recording, decision: &Step) -> Vec<Cell> {
    let findings = &decision.findings;
    let shown = Cut::new(findings.iter(), SHOWN_METRICS).map(|finding| {
        format!(
            "{} {} vs {}",
            metric(finding),
            digits(finding.value, 3),
            digits(finding.expected, 3)
        )
    });
    vec![
        Cell::new(recording.label(decision.period as usize)),
        Cell::new(&decision.variant),
        Cell::new(action(decision)),
        Cell::number(format!("{:.0}%", 100.0 * decision.breach_probability)),
        Cell::new(shown.joined(", ")),
    ]
}

pub fn run(output: Option<Output>, args: &ReplayArgs) -> Result<(), Failure> {
    let recording = Recording::read(args).map_err(in_file(&args.file))?;
    let Backtest {
        steps: decisions,
        risks,
        ..
    } = replay(&recording, args);

    args.files.plot("replay.svg", || {
        chart(&recording, &args.control, &decisions, &risks)
    })?;
    let listed: Vec<Value> = decisions
        .iter()
        .map(|decision| decision_json(&recording, decision))
        .collect();

    let minutes = recording.minutes.len();
    let metrics = recording.metrics.0.len();
    print_value(
        output,
        &json!({"decisions": listed, "minutes": minutes, "metrics": metrics}),
        |page| {
            page.line(
                Tone::Plain,
                format!(
                    "Replayed {:.0} minutes of {metrics} metrics against '{}'.",
                    minutes as f64 * recording.step,
                    args.control
                ),
            );

            let rows = decisions
                .iter()
                .map(|decision| decision_row(&recording, decision));
            page.table(
                &[
                    "MINUTE",
                    "VARIANT",
                    "ACTION",
                    "BREACH RISK",
                    "VARIANT VS CONTROL",
                ],
                rows.collect(),
                "No action.",
            );
        },
    )
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn a_file_without_a_usable_row_is_not_reported_as_healthy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rows = "0;off;spend;1.200;2.400,7;7.202,0\n0;on;spend;1.200;1.405,5;4.216,5\n";
        std::fs::write(&file, format!("{}\n{rows}", COLUMNS.join(";"))).unwrap();
        let read = |options: &str| {
            let words = ["replay", file.path().to_str().unwrap()].into_iter();
            let command = ReplayArgs::augment_args(clap::Command::new("replay"));
            let matches = command.get_matches_from(words.chain(options.split(' ')));
            Recording::read(&ReplayArgs::from_arg_matches(&matches).unwrap()).err()
        };

        let error = read("--control off --higher spend").unwrap();
        assert!(error.contains("no usable row"), "{error}");
        assert_eq!(read("--control off --higher spend --decimal-comma"), None);
    }
}
