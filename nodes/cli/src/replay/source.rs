//! The file as units: their arm, their outcomes, their time.

use std::collections::BTreeMap;

use featureops_analysis::input::Missing;
use featureops_datafile::values::is_missing_arm;
use featureops_datafile::{Options, Row, Table};
use featureops_proto::v1;
use prost_types::Timestamp;

use super::ReplayArgs;
use crate::failure::Failure;
use crate::table_args::{RowReport, in_file};
use featureops_text::nearest::suggestion;

/// Arms of an experiment, as the server bounds them.
const MAX_ARMS: usize = 32;

/// Words that mark the control arm, the clearest first.
pub const CONTROL_NAMES: [&str; 13] = [
    "control", "ctrl", "ctl", "baseline", "holdout", "original", "default", "old", "off", "false", "none",
    "a", "0",
];

/// The indexes of the columns that the arguments name.
struct Columns {
    unit: usize,
    arm: Option<usize>,
    time: Option<usize>,
    outcomes: Vec<usize>,
}

/// How to open the file.
pub fn options(args: &ReplayArgs) -> Options {
    let outcomes = args.outcome.iter().filter_map(|text| Some(text.split_once('=')?.1.to_owned()));
    let labels = std::iter::once(&args.unit_column).chain(&args.arm_column).chain(&args.time_column);
    Options {
        expected: labels.cloned().chain(outcomes).collect(),
        only_expected: true,
        digest: true,
        ..args.table.options()
    }
}

/// What a column means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Proportion,
    Mean,
}

/// A metric and the column it is read from.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub metric: String,
    pub column: String,
    pub kind: Kind,
}

/// One unit.
#[derive(Debug, Clone, PartialEq)]
pub struct Unit {
    pub key: String,
    /// Index into [`Source::arms`].
    pub arm: usize,
    pub time: Option<Timestamp>,
    /// Rows' outcomes: (index into [`Source::outcomes`], value, time).
    pub events: Vec<(usize, f64, Option<Timestamp>)>,
    pub receipt: String,
}

/// A file, read.
#[derive(Debug, Clone)]
pub struct Source {
    /// Variants; the first is control. Empty until the node assigns.
    pub arms: Vec<String>,
    pub outcomes: Vec<Outcome>,
    /// In the order of the file.
    pub units: Vec<Unit>,
    pub report: RowReport,
    /// How missing values were treated.
    pub notes: Vec<String>,
}

impl Source {
    /// Reads the file as the arguments say.
    ///
    /// # Errors
    /// A missing column, or malformed rows that may not be skipped, with their lines.
    pub fn read(table: &mut Table, args: &ReplayArgs) -> Result<Self, Failure> {
        let index = |name: &str| table.column(name).map_err(in_file(&args.file));
        let mut columns = Columns {
            unit: index(&args.unit_column)?,
            arm: args.arm_column.as_deref().map(index).transpose()?,
            time: args.time_column.as_deref().map(index).transpose()?,
            outcomes: Vec::new(),
        };
        let mut outcomes = Vec::new();
        for text in &args.outcome {
            let Some((metric, column)) = text.split_once('=') else {
                return Err(Failure::usage(format!("--outcome '{text}' must be METRIC=COLUMN")));
            };
            columns.outcomes.push(index(column)?);
            outcomes.push(Outcome { metric: metric.to_owned(), column: column.to_owned(), kind: Kind::Mean });
        }
        let mut mapping = BTreeMap::new();
        let mut arms: Vec<String> = Vec::new();
        for text in &args.arm {
            let Some((value, variant)) = text.rsplit_once('=') else {
                return Err(Failure::usage(format!(
                    "--arm '{text}' must be VALUE=VARIANT, e.g. gate_30=control"
                )));
            };
            mapping.insert(value.to_owned(), variant.to_owned());
            if !arms.iter().any(|arm| arm == variant) {
                arms.push(variant.to_owned());
            }
        }
        let mut source =
            Self { arms, outcomes, units: Vec::new(), report: RowReport::default(), notes: Vec::new() };
        let mut places: BTreeMap<String, usize> = BTreeMap::new();
        source.report = RowReport::read(table, &args.file, |row| {
            Ok(source.take(row, &columns, args, &mapping, &mut places))
        })?;
        source.report.check(&args.file, args.skip_malformed)?;
        source.detect_proportions();
        source.handle_missing(args.missing)?;
        if mapping.is_empty() {
            source.put_control_first();
        }
        if source.units.is_empty() {
            return Err(Failure::usage(format!("{}: no rows to replay", args.file.display())));
        }
        if args.arm_column.is_some() && source.arms.len() < 2 {
            return Err(Failure::usage("the arm column has fewer than two arms"));
        }
        Ok(source)
    }

    /// A column whose values are all 0 or 1 is a proportion.
    fn detect_proportions(&mut self) {
        for (index, outcome) in self.outcomes.iter_mut().enumerate() {
            let mut events =
                self.units.iter().flat_map(|unit| &unit.events).filter(|event| event.0 == index).peekable();
            if events.peek().is_some() && events.all(|(_, value, _)| *value == 0.0 || *value == 1.0) {
                outcome.kind = Kind::Proportion;
            }
        }
    }

    /// A server counts every exposed unit in every metric, so a unit can only be left out of all metrics at once.
    fn handle_missing(&mut self, missing: Option<Missing>) -> Result<(), Failure> {
        let empty = self.units.iter().filter(|unit| unit.events.is_empty()).count();
        if missing != Some(Missing::Zero) && empty > 0 {
            self.units.retain(|unit| !unit.events.is_empty());
            self.notes
                .push(format!("units without a value, left out: {empty} (--missing zero counts them as 0)"));
        }
        for (index, Outcome { metric, .. }) in self.outcomes.iter().enumerate() {
            let gaps =
                self.units.iter().filter(|unit| unit.events.iter().all(|event| event.0 != index)).count();
            let advice = "they have other outcomes, so to leave them out, replay this metric alone";
            match missing {
                _ if gaps == 0 => {}
                Some(Missing::Skip) => {
                    return Err(Failure::usage(format!("{metric}: {gaps} units have no value; {advice}")));
                }
                Some(Missing::Zero) => {
                    self.notes.push(format!("{metric}: units without a value, counted as 0: {gaps}"))
                }
                None => self
                    .notes
                    .push(format!("{metric}: units without a value, counted as 0: {gaps}; {advice}")),
            }
        }
        Ok(())
    }

    fn put_control_first(&mut self) {
        let rank = |arm: &str| {
            let words = || arm.split(['_', '-', ' ']);
            let rank =
                CONTROL_NAMES.iter().position(|name| words().any(|word| word.eq_ignore_ascii_case(name)));
            rank.map(|rank| (rank, words().count()))
        };
        let ranked = self.arms.iter().enumerate().filter_map(|(index, arm)| Some((rank(arm)?, index)));
        let Some((_, control)) = ranked.min() else { return };
        self.arms.get_mut(..=control).unwrap_or_default().rotate_right(1);
        for unit in self.units.iter_mut().filter(|unit| unit.arm <= control) {
            unit.arm = (unit.arm + 1) % (control + 1);
        }
    }

    fn take(
        &mut self,
        row: Row<'_>,
        columns: &Columns,
        args: &ReplayArgs,
        mapping: &BTreeMap<String, String>,
        places: &mut BTreeMap<String, usize>,
    ) -> Result<(), String> {
        let key = row.text(columns.unit).filter(|_| !row.is_nested(columns.unit));
        let key = key.ok_or_else(|| format!("{} is empty or missing", args.unit_column))?.to_owned();
        let time = columns.time.map_or(Ok(None), |column| row.time(column))?;
        let mut events = Vec::with_capacity(self.outcomes.len());
        for (outcome, column) in columns.outcomes.iter().enumerate() {
            events.extend(row.number(*column)?.map(|value| (outcome, value, time)));
        }
        let arm = match columns.arm.map(|column| row.raw(column).trim()).zip(args.arm_column.as_ref()) {
            Some((value, name)) if is_missing_arm(value) && !mapping.contains_key(value) => {
                return Err(format!("{name} is empty or missing"));
            }
            Some((value, _)) => self.arm(value, mapping)?,
            None => 0,
        };
        match places.get(&key).and_then(|place| self.units.get_mut(*place)) {
            Some(unit) if unit.arm != arm => Err(format!("unit {key} is in another arm than before")),
            Some(unit) => {
                // The exposure is the unit's earliest row.
                if seconds(time.as_ref()) < seconds(unit.time.as_ref()) {
                    unit.time = time;
                }
                unit.events.extend(events);
                Ok(())
            }
            None => {
                places.insert(key.clone(), self.units.len());
                self.units.push(Unit { key, arm, time, events, receipt: String::new() });
                Ok(())
            }
        }
    }

    fn arm(&mut self, value: &str, mapping: &BTreeMap<String, String>) -> Result<usize, String> {
        let variant = match mapping.get(value) {
            Some(variant) => variant.as_str(),
            None if mapping.is_empty() => value,
            None => return Err(format!("arm '{value}' is not mapped; add --arm {value}=VARIANT")),
        };
        if let Some(place) = self.arms.iter().position(|arm| arm == variant) {
            return Ok(place);
        }
        if self.arms.len() >= MAX_ARMS {
            return Err(format!(
                "arm '{variant}' would be the {}th; an experiment has at most {MAX_ARMS}",
                MAX_ARMS + 1
            ));
        }
        self.arms.push(variant.to_owned());
        Ok(self.arms.len() - 1)
    }

    /// Puts the arms into the experiment's order, control first.
    ///
    /// # Errors
    /// When the file has an arm the experiment has not.
    pub fn match_arms(&mut self, experiment: &v1::Experiment) -> Result<(), Failure> {
        let theirs: Vec<&str> = experiment.arms.iter().map(|arm| arm.variant.as_str()).collect();
        let mut places = Vec::with_capacity(self.arms.len());
        for arm in &self.arms {
            let Some(place) = theirs.iter().position(|their| their == arm) else {
                return Err(Failure::usage(format!(
                    "the experiment has no arm '{arm}'; {}",
                    suggestion(arm, &theirs)
                ))
                .note("map the file's value with --arm VALUE=VARIANT"));
            };
            places.push(place);
        }
        for unit in &mut self.units {
            unit.arm = places.get(unit.arm).copied().unwrap_or(unit.arm);
        }
        self.arms = theirs.into_iter().map(ToOwned::to_owned).collect();
        Ok(())
    }

    /// From the first time to the last, in seconds; 0 without times.
    #[must_use]
    pub fn span_seconds(&self) -> i64 {
        let times = || self.units.iter().flat_map(|u| u.events.iter().map(|e| e.2).chain([u.time])).flatten();
        let (first, last) = (times().map(|time| time.seconds).min(), times().map(|time| time.seconds).max());
        first.zip(last).map_or(0, |(first, last)| last.saturating_sub(first))
    }

    /// Moves all times so that the latest is `now` (unix seconds).
    pub fn shift_to(&mut self, now: i64) {
        let latest = self.units.iter().flat_map(|u| u.events.iter().map(|e| e.2).chain([u.time])).flatten();
        let Some(latest) = latest.map(|time| time.seconds).max() else { return };
        let by = now.saturating_sub(latest);
        let shift = |time: &mut Option<Timestamp>| {
            if let Some(time) = time {
                time.seconds = time.seconds.saturating_add(by);
            }
        };
        for unit in &mut self.units {
            shift(&mut unit.time);
            unit.events.iter_mut().for_each(|(_, _, time)| shift(time));
        }
    }
}

fn seconds(time: Option<&Timestamp>) -> i64 {
    time.map_or(i64::MAX, |time| time.seconds)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Harness {
        #[command(flatten)]
        args: ReplayArgs,
    }

    pub fn args(extra: &[&str]) -> ReplayArgs {
        let base = [
            "replay",
            "--file",
            "x.csv",
            "--experiment",
            "gate",
            "--unit-column",
            "user",
            "--outcome",
            "kept=kept",
        ];
        Harness::try_parse_from(base.iter().chain(extra)).unwrap_or_else(|error| panic!("{error}")).args
    }

    pub fn source(text: &str, extra: &[&str]) -> Result<Source, Failure> {
        let args = args(extra);
        Source::read(&mut Table::from_bytes(text, &options(&args)).unwrap(), &args)
    }

    #[test]
    fn rows_of_a_unit_belong_together() {
        let text = "user,arm,kept,spent\nu1,a,TRUE,1.5\nu2,b,FALSE,\nu1,a,FALSE,2\n";
        let source = source(text, &["--arm-column", "arm", "--outcome", "spent=spent"]).unwrap();
        assert_eq!(source.arms, ["a", "b"]);
        assert_eq!(
            source.outcomes.iter().map(|o| o.kind).collect::<Vec<_>>(),
            [Kind::Proportion, Kind::Mean]
        );
        assert_eq!(source.units.len(), 2);
        assert_eq!(source.units[0].events.len(), 4);
        assert_eq!(source.units[1].events.len(), 1);
    }

    #[test]
    fn malformed_rows_are_reported_with_their_lines() {
        let text = "user,arm,kept\nu1,a,TRUE\n,b,TRUE\nu3,b,perhaps\nu4,,TRUE\nu1,b,TRUE\nu5,b,no\n";
        let failure = source(text, &["--arm-column", "arm"]).unwrap_err();
        let shown = failure.render();
        for part in [
            "4 of 6 rows",
            "line 3: user is empty",
            "line 4: column 'kept': 'perhaps'",
            "line 5: arm is empty",
            "line 6: unit u1 is in another arm",
        ] {
            assert!(shown.contains(part), "{shown}");
        }
        let kept = source(text, &["--arm-column", "arm", "--skip-malformed"]).unwrap();
        assert_eq!((kept.units.len(), kept.report.malformed), (2, 4));
    }

    #[test]
    fn arms_are_mapped_and_put_in_the_experiments_order() {
        let text = "user,arm,kept\nu1,gate_40,1\nu2,gate_30,0\n";
        let mut read =
            source(text, &["--arm-column", "arm", "--arm", "gate_40=later", "--arm", "gate_30=control"])
                .unwrap();
        let arms = ["control", "later"].map(|v| v1::Arm { variant: v.into(), established: true }).to_vec();
        let experiment = v1::Experiment { arms, ..v1::Experiment::default() };
        read.match_arms(&experiment).unwrap();
        assert_eq!(read.arms, ["control", "later"]);
        assert_eq!(read.units.iter().map(|unit| unit.arm).collect::<Vec<_>>(), [1, 0]);
        let failure = source(text, &["--arm-column", "arm", "--arm", "gate_40=later"]).unwrap_err();
        assert!(failure.render().contains("arm 'gate_30' is not mapped"), "{}", failure.render());
        let failure = source(text, &["--arm-column", "amr"]).unwrap_err();
        assert!(failure.message.contains("did you mean 'arm'?"), "{}", failure.message);
    }

    #[test]
    fn the_control_arm_is_recognized_by_name() {
        for control in ["control", "Control_Group", "A"] {
            let read =
                source(&format!("user;arm;kept\nu1;B;1\nu2;{control};0\nu3;C;1\n"), &["--arm-column", "arm"])
                    .unwrap();
            assert_eq!(read.arms, [control, "B", "C"]);
            assert_eq!(read.units.iter().map(|unit| unit.arm).collect::<Vec<_>>(), [1, 0, 2]);
        }
    }

    #[test]
    fn missing_values_are_skipped_or_counted_as_zero() {
        let text = "user,kept,spent\nu1,1,2\nu2,NA,3\nu3,,\n";
        let skipped = source(text, &[]).unwrap();
        assert!(skipped.units.len() == 1 && skipped.notes[0].contains("left out: 2"));
        let zero = source(text, &["--missing", "zero"]).unwrap();
        assert!(zero.units.len() == 3 && zero.notes[0].contains("counted as 0: 2"));
        assert!(source(text, &["--missing", "skip", "--outcome", "spent=spent"]).is_err());
    }

    #[test]
    fn times_move_together() {
        let text = "user,arm,kept,at\nu1,a,1,100\nu2,b,0,400\nu1,a,1,50\n";
        let mut read = source(text, &["--arm-column", "arm", "--time-column", "at"]).unwrap();
        let span = read.span_seconds();
        read.shift_to(1_000);
        assert_eq!(read.span_seconds(), span);
        let times: Vec<_> = read.units.iter().map(|unit| unit.time.unwrap().seconds).collect();
        assert_eq!(times, [650, 1_000]);
    }
}
