//! Validates the file's rows, and finds its arms and the kind of each outcome.

use std::collections::BTreeMap;

use featureops_analysis::input::Missing;
use featureops_datafile::values::is_missing_arm;
use featureops_datafile::{Options, Row, Table};
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::render::split_pair;
use featureops_terminal::table_args::{LISTED, RowReport, in_file};
use featureops_text::nearest::suggestion;

use super::ReplayArgs;
use super::sorter::Sorter;
use super::units::{self, Counts, Grouped, Record};

/// Arms of an experiment, as the server bounds them.
const MAX_ARMS: usize = 32;

/// Words that mark the control arm, the clearest first.
pub const CONTROL_NAMES: [&str; 13] = [
    "control", "ctrl", "ctl", "baseline", "holdout", "original", "default", "old", "off", "false",
    "none", "a", "0",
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
    let outcomes = args
        .outcome
        .iter()
        .filter_map(|text| Some(text.split_once('=')?.1.to_owned()));
    let labels = std::iter::once(&args.unit_column)
        .chain(&args.arm_column)
        .chain(&args.time_column);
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

/// What is known about the file as a whole.
#[derive(Debug, Clone, Default)]
pub struct Source {
    /// Variants; the first is control. Empty until the node assigns.
    pub arms: Vec<String>,
    pub outcomes: Vec<Outcome>,
    pub units: u64,
    pub report: RowReport,
    /// How missing values were treated.
    pub notes: Vec<String>,
    /// The first and last time, in Unix seconds.
    times: Option<(i64, i64)>,
    /// Seconds to add to every time.
    pub shift: i64,
}

impl Source {
    /// Reads the file as the arguments say.
    ///
    /// # Errors
    /// A missing column, or malformed rows that may not be skipped, with their lines.
    pub fn read(table: &mut Table, args: &ReplayArgs) -> Result<(Self, Grouped), Failure> {
        let index = |name: &str| table.column(name).map_err(in_file(&args.file));
        let mut columns = Columns {
            unit: index(&args.unit_column)?,
            arm: args.arm_column.as_deref().map(index).transpose()?,
            time: args.time_column.as_deref().map(index).transpose()?,
            outcomes: Vec::new(),
        };

        let mut outcomes = Vec::new();
        for text in &args.outcome {
            let (metric, column) = split_pair("--outcome", text, "METRIC=COLUMN")?;
            columns.outcomes.push(index(column)?);
            outcomes.push(Outcome {
                metric: metric.to_owned(),
                column: column.to_owned(),
                kind: Kind::Mean,
            });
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

        let mut source = Self {
            arms,
            outcomes,
            ..Self::default()
        };

        let mut records = Sorter::new();
        let mut index = 0;
        let mut report = RowReport::read(table, &args.file, |row| {
            index += 1;
            match source.record(row, index, &columns, args, &mapping) {
                Ok(record) => records.push(record.key.as_bytes(), &record).map(Ok),
                Err(message) => Ok(Err(message)),
            }
        })?;

        let (grouped, counts) =
            units::group(records.finish()?, args.missing == Some(Missing::Zero))?;
        report.malformed += counts.conflicts;
        report.errors.extend(counts.errors.values().cloned());
        report.errors.truncate(LISTED);
        report.check(&args.file, args.skip_malformed)?;
        source.report = report;
        source.units = grouped.units.total;
        source.times = counts.times;

        // A column whose values are all 0 or 1 is a proportion.
        for (outcome, found) in source.outcomes.iter_mut().zip(&counts.outcomes) {
            if found.gaps < source.units && !found.has_amounts {
                outcome.kind = Kind::Proportion;
            }
        }

        source.handle_missing(&counts, args.missing)?;
        if mapping.is_empty() {
            source.put_control_first();
        }
        if source.units == 0 {
            return Err(Failure::usage(format!(
                "{}: no rows to replay",
                args.file.display()
            )));
        }

        if args.arm_column.is_some() && source.arms.len() < 2 {
            return Err(Failure::usage(
                "the variant column has fewer than two variants",
            ));
        }
        Ok((source, grouped))
    }

    /// A server counts every exposed unit in every metric, so a unit can only be left out of all metrics at once.
    fn handle_missing(&mut self, counts: &Counts, missing: Option<Missing>) -> Result<(), Failure> {
        let empty = counts.left_out;
        if empty > 0 {
            self.notes.push(format!(
                "users without a value, left out: {empty} (--missing zero counts them as 0)"
            ));
        }

        for (Outcome { metric, .. }, found) in self.outcomes.iter().zip(&counts.outcomes) {
            let gaps = found.gaps;
            let advice = "they have other outcomes, so to leave them out, replay this metric alone";
            match missing {
                _ if gaps == 0 => {}
                Some(Missing::Skip) => {
                    return Err(Failure::usage(format!(
                        "{metric}: {gaps} users have no value; {advice}"
                    )));
                }
                Some(Missing::Zero) => self.notes.push(format!(
                    "{metric}: users without a value, counted as 0: {gaps}"
                )),
                None => self.notes.push(format!(
                    "{metric}: users without a value, counted as 0: {gaps}; {advice}"
                )),
            }
        }

        Ok(())
    }

    fn put_control_first(&mut self) {
        let rank = |arm: &str| {
            let words = || arm.split(['_', '-', ' ']);
            let rank = CONTROL_NAMES
                .iter()
                .position(|name| words().any(|word| word.eq_ignore_ascii_case(name)));
            rank.map(|rank| (rank, words().count()))
        };

        let ranked = self
            .arms
            .iter()
            .enumerate()
            .filter_map(|(index, arm)| Some((rank(arm)?, index)));

        let Some((_, control)) = ranked.min() else {
            return;
        };
        self.arms
            .get_mut(..=control)
            .unwrap_or_default()
            .rotate_right(1);
    }

    fn record(
        &mut self,
        row: Row<'_>,
        index: u64,
        columns: &Columns,
        args: &ReplayArgs,
        mapping: &BTreeMap<String, String>,
    ) -> Result<Record, String> {
        let key = row
            .id(columns.unit)?
            .ok_or_else(|| format!("{} is empty or missing", args.unit_column))?
            .to_owned();
        let time = columns.time.map_or(Ok(None), |column| row.time(column))?;
        let values = columns
            .outcomes
            .iter()
            .map(|column| Ok(row.number(*column)?.unwrap_or(f64::NAN)));

        let values = values.collect::<Result<_, String>>()?;
        let arm = match columns
            .arm
            .map(|column| row.raw(column).trim())
            .zip(args.arm_column.as_ref())
        {
            Some((value, name)) if is_missing_arm(value) && !mapping.contains_key(value) => {
                return Err(format!("{name} is empty or missing"));
            }
            Some((value, _)) => self.arm(value, mapping)?,
            None => String::new(),
        };

        Ok(Record {
            key,
            arm,
            time,
            values,
            index,
            position: row.error(""),
        })
    }

    fn arm(&mut self, value: &str, mapping: &BTreeMap<String, String>) -> Result<String, String> {
        let variant = match mapping.get(value) {
            Some(variant) => variant.as_str(),
            None if mapping.is_empty() => value,
            None => {
                return Err(format!(
                    "variant '{value}' is not mapped; add --arm {value}=VARIANT"
                ));
            }
        };

        if self.arms.iter().any(|arm| arm == variant) {
            return Ok(variant.to_owned());
        }
        if self.arms.len() >= MAX_ARMS {
            return Err(format!(
                "variant '{variant}' would be the {}th; an experiment has at most {MAX_ARMS}",
                MAX_ARMS + 1
            ));
        }

        self.arms.push(variant.to_owned());
        Ok(variant.to_owned())
    }

    /// Puts the arms into the experiment's order, control first.
    ///
    /// # Errors
    /// When the file has an arm the experiment has not.
    pub fn match_arms(&mut self, experiment: &v1::Experiment) -> Result<(), Failure> {
        let theirs: Vec<&str> = experiment
            .arms
            .iter()
            .map(|arm| arm.variant.as_str())
            .collect();
        if let Some(arm) = self.arms.iter().find(|arm| !theirs.contains(&arm.as_str())) {
            return Err(Failure::usage(format!(
                "the experiment has no variant '{arm}'; {}",
                suggestion(arm, &theirs)
            ))
            .note("map the file's value with --arm VALUE=VARIANT"));
        }
        self.arms = theirs.into_iter().map(ToOwned::to_owned).collect();
        Ok(())
    }

    /// From the first time to the last, in seconds; 0 without times.
    #[must_use]
    pub fn span_seconds(&self) -> i64 {
        self.times
            .map_or(0, |(first, last)| last.saturating_sub(first))
    }

    /// Moves all times so that the latest is `now` (unix seconds).
    pub fn shift_to(&mut self, now: i64) {
        self.shift = self.times.map_or(0, |(_, last)| now.saturating_sub(last));
    }
}

#[cfg(test)]
pub mod tests {
    use clap::Parser;

    use super::*;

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
        Harness::try_parse_from(base.iter().chain(extra))
            .unwrap_or_else(|error| panic!("{error}"))
            .args
    }

    pub fn source(text: &str, extra: &[&str]) -> Result<(Source, Grouped), Failure> {
        let args = args(extra);
        Source::read(
            &mut Table::from_bytes(text, &options(&args)).unwrap(),
            &args,
        )
    }

    fn arms(grouped: Grouped) -> Vec<String> {
        grouped.units.map(|unit| unit.unwrap().arm).collect()
    }

    #[test]
    fn rows_of_a_unit_belong_together() {
        let text = "user,arm,kept,spent\nu1,a,TRUE,1.5\nu2,b,FALSE,\nu1,a,FALSE,2\n";
        let (source, grouped) =
            source(text, &["--arm-column", "arm", "--outcome", "spent=spent"]).unwrap();
        assert_eq!(source.arms, ["a", "b"]);
        assert_eq!(
            source
                .outcomes
                .iter()
                .map(|outcome| outcome.kind)
                .collect::<Vec<_>>(),
            [Kind::Proportion, Kind::Mean]
        );
        let totals = |unit: units::Unit| (unit.rows, unit.totals[0].success, unit.totals[1].sum);
        let units: Vec<_> = grouped.units.map(Result::unwrap).map(totals).collect();
        assert_eq!(units, [(2, true, 3.5), (1, false, 0.0)]);
    }

    #[test]
    fn malformed_rows_are_reported_with_their_lines() {
        let text =
            "user,arm,kept\nu1,a,TRUE\n,b,TRUE\nu3,b,perhaps\nu4,,TRUE\nu1,b,TRUE\nu5,b,no\n";
        let failure = source(text, &["--arm-column", "arm"]).err().unwrap();
        let shown = failure.render();
        for part in [
            "4 of 6 rows",
            "line 3: user is empty",
            "line 4: column 'kept': 'perhaps'",
            "line 5: arm is empty",
            "line 6: user u1 is in another variant",
        ] {
            assert!(shown.contains(part), "{shown}");
        }
        let (kept, _) = source(text, &["--arm-column", "arm", "--skip-malformed"]).unwrap();
        assert_eq!((kept.units, kept.report.malformed), (2, 4));
    }

    #[test]
    fn arms_are_mapped_and_put_in_the_experiments_order() {
        let text = "user,arm,kept\nu1,gate_40,1\nu2,gate_30,0\n";
        let (mut read, grouped) = source(
            text,
            &[
                "--arm-column",
                "arm",
                "--arm",
                "gate_40=later",
                "--arm",
                "gate_30=control",
            ],
        )
        .unwrap();

        let theirs = ["control", "later"]
            .map(|variant| v1::Arm {
                variant: variant.into(),
                established: true,
            })
            .to_vec();

        let experiment = v1::Experiment {
            arms: theirs,
            ..v1::Experiment::default()
        };

        read.match_arms(&experiment).unwrap();
        assert_eq!(read.arms, ["control", "later"]);
        assert_eq!(arms(grouped), ["later", "control"]);
        let failure = source(text, &["--arm-column", "arm", "--arm", "gate_40=later"])
            .err()
            .unwrap();
        assert!(
            failure.render().contains("variant 'gate_30' is not mapped"),
            "{}",
            failure.render()
        );

        let failure = source(text, &["--arm-column", "amr"]).err().unwrap();
        assert!(
            failure.message.contains("did you mean 'arm'?"),
            "{}",
            failure.message
        );
    }

    #[test]
    fn the_control_arm_is_recognized_by_name() {
        for control in ["control", "Control_Group", "A"] {
            let (read, grouped) = source(
                &format!("user;arm;kept\nu1;B;1\nu2;{control};0\nu3;C;1\n"),
                &["--arm-column", "arm"],
            )
            .unwrap();
            assert_eq!(read.arms, [control, "B", "C"]);
            assert_eq!(arms(grouped), ["B", control, "C"]);
        }
    }

    #[test]
    fn missing_values_are_skipped_or_counted_as_zero() {
        let text = "user,kept,spent\nu1,1,2\nu2,NA,3\nu3,,\n";
        let (skipped, _) = source(text, &[]).unwrap();
        assert!(skipped.units == 1 && skipped.notes[0].contains("left out: 2"));
        let (zero, _) = source(text, &["--missing", "zero"]).unwrap();
        assert!(zero.units == 3 && zero.notes[0].contains("counted as 0: 2"));
        assert!(source(text, &["--missing", "skip", "--outcome", "spent=spent"]).is_err());
    }
}
