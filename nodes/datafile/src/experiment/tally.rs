//! Validates each batch column by column and encodes it as 64-bit words for the [`Counter`].

use std::collections::BTreeMap;

use featureops_analysis::input::{Layout, Missing, Read};
use featureops_analysis::sample::Named;
use featureops_analysis::sums::Sums;
use featureops_decision::analysis::segments::Dimension;

use super::count::{ARMS_MAX, Counter};
use super::numeric_columns;
use super::units::key_words;
use crate::Table;
use crate::values::{is_missing_arm, is_missing_category};

/// Codes of rows that are left out.
const NO_ARM: u64 = u64::MAX;
const OTHER_ARM: u64 = u64::MAX - 1;

/// The distinct values of a column, numbered in order of appearance.
#[derive(Debug, Default)]
struct Labels {
    column: usize,
    /// All spellings of a missing value are one label.
    joins_missing: bool,
    codes: BTreeMap<String, u64>,
    /// The first few short values, packed into integers that can be compared without branching.
    short: Vec<(u128, u64)>,
}

impl Labels {
    #[inline]
    fn code(&mut self, text: &str, excluded: impl Fn(&str) -> Option<u64>) -> u64 {
        let packed = (text.len() < 16).then(|| {
            text.bytes()
                .fold(1, |key, byte| (key << 8) | u128::from(byte))
        });

        let key = packed.unwrap_or(0);
        let found = self.short.iter().fold(
            NO_ARM,
            |found, (known, code)| if *known == key { *code } else { found },
        );

        if found != NO_ARM {
            return found;
        }
        let text = text.trim();
        if let Some(code) = self.codes.get(text).copied().or_else(|| excluded(text)) {
            return code;
        }
        let next = self.codes.len() as u64;
        let label = if self.joins_missing && is_missing_category(text) {
            ""
        } else {
            text
        };

        let code = *self.codes.entry(label.to_owned()).or_insert(next);
        self.short
            .extend(packed.filter(|_| code < 8).map(|key| (key, code)));
        code
    }

    fn encode(
        &mut self,
        table: &Table,
        rows: &[usize],
        excluded: impl Fn(&str) -> Option<u64> + Copy,
    ) -> Vec<u64> {
        let Some(cells) = table.batch.columns.get(self.column) else {
            return Vec::new();
        };
        let mut by_entry = vec![
            None;
            if cells.codes.is_empty() {
                0
            } else {
                cells.entry_count()
            }
        ];

        let encode = |row: &usize| match cells
            .codes
            .get(*row)
            .and_then(|entry| by_entry.get_mut(*entry as usize))
        {
            Some(code) => *code.get_or_insert_with(|| self.code(cells.cell(*row).1, excluded)),
            None => self.code(cells.cell(*row).1, excluded),
        };

        rows.iter().map(encode).collect()
    }

    fn names(&self) -> Vec<String> {
        let by_code: BTreeMap<_, _> = self.codes.iter().map(|(name, code)| (code, name)).collect();
        by_code.into_values().cloned().collect()
    }
}

/// The bits of a column's numbers, with NaN for missing values.
fn numbers(table: &Table, rows: &[usize], column: usize, binary: bool) -> Result<Vec<u64>, String> {
    let invalid = |value: f64| {
        value.is_infinite() | (binary & (value != 0.0) & (value != 1.0) & !value.is_nan())
    };
    if let Some(cells) = table.batch.columns.get(column)
        && cells.numbers.len() == rows.len()
        && !cells
            .numbers
            .iter()
            .fold(false, |any, value| any | invalid(*value))
    {
        return Ok(cells.numbers.iter().map(|value| value.to_bits()).collect());
    }

    let mut words = Vec::with_capacity(rows.len());
    for row in rows.iter().map(|index| table.row(*index)) {
        let value = row
            .number(column)
            .map_err(|message| row.error(&message))?
            .unwrap_or(f64::NAN);

        if invalid(value) {
            let reason = "is not valid for a proportion (0, 1, true, false); use :mean for amounts";
            return Err(row.error(&row.invalid(column, reason)));
        }

        words.push(value.to_bits());
    }

    Ok(words)
}

/// Where a metric or a covariate takes its numbers from.
#[derive(Debug, Clone, Copy)]
enum Numeric {
    /// With `binary`, the column may hold only 0 and 1.
    Values { column: usize, binary: bool },
    /// 1 for each row that has a value in this column.
    Count(usize),
}

impl Numeric {
    fn find(table: &Table, name: &str, binary: bool) -> Result<Self, String> {
        match super::counted_column(name) {
            Some(counted) => table.column(counted).map(Self::Count),
            None => table
                .column(name)
                .map(|column| Self::Values { column, binary }),
        }
    }

    fn read(self, table: &Table, rows: &[usize]) -> Result<Vec<u64>, String> {
        match self {
            Self::Values { column, binary } => numbers(table, rows, column, binary),
            Self::Count(column) => {
                let count = |row: &usize| f64::from(table.row(*row).text(column).is_some());
                Ok(rows.iter().map(count).map(f64::to_bits).collect())
            }
        }
    }
}

/// A file being counted.
#[derive(Debug)]
pub struct Tally<'a> {
    layout: &'a Layout,
    arms: Labels,
    unit: Option<usize>,
    segments: Vec<Labels>,
    numeric: Vec<Numeric>,
    counter: Counter,
    rows: u64,
    without_arm: u64,
    without_unit: u64,
    in_other_arms: u64,
    zero_filled: u64,
}

impl<'a> Tally<'a> {
    pub fn new(layout: &'a Layout, table: &Table) -> Result<Self, String> {
        let labels = |name: &String| {
            table.column(name).map(|column| Labels {
                column,
                ..Labels::default()
            })
        };

        let numeric =
            numeric_columns(layout).map(|(name, binary)| Numeric::find(table, name, binary));
        Ok(Self {
            layout,
            arms: labels(&layout.arm)?,
            unit: layout
                .unit
                .as_ref()
                .map(|name| table.column(name))
                .transpose()?,
            segments: layout
                .segments
                .iter()
                .map(|name| {
                    labels(name).map(|labels| Labels {
                        joins_missing: true,
                        ..labels
                    })
                })
                .collect::<Result<_, _>>()?,
            numeric: numeric.collect::<Result<_, String>>()?,
            counter: Counter::new(layout),
            rows: 0,
            without_arm: 0,
            without_unit: 0,
            in_other_arms: 0,
            zero_filled: 0,
        })
    }

    /// Counts the table's current batch.
    pub fn add_batch(&mut self, table: &Table) -> Result<(), String> {
        if let Some((row, reason)) = table.batch.malformed.first_key_value() {
            return Err(table.row(*row).error(reason));
        }
        let layout = self.layout;
        let (rows, arms) = self.select_rows(table)?;
        let mut columns = Vec::new();
        if let Some(unit) = self.unit {
            let keys = rows
                .iter()
                .map(|row| key_words(table.row(*row).raw(unit).as_bytes()));
            let (low, high): (Vec<u64>, Vec<u64>) = keys.map(|[low, high]| (low, high)).unzip();
            columns.extend([low, high]);
        }

        columns.push(arms);
        for (labels, name) in self.segments.iter_mut().zip(&layout.segments) {
            columns.push(labels.encode(table, &rows, |_| None));
            if labels.codes.len() > layout.segments_max {
                return Err(format!(
                    "segment column '{name}' has more than {} values; group them, or raise --max-segments",
                    layout.segments_max
                ));
            }
        }

        for (position, numeric) in self.numeric.iter().enumerate() {
            let mut words = numeric.read(table, &rows)?;
            if layout.missing == Missing::Zero && position >= layout.covariates.len() {
                for word in words
                    .iter_mut()
                    .filter(|word| f64::from_bits(**word).is_nan())
                {
                    *word = 0.0_f64.to_bits();
                    self.zero_filled += 1;
                }
            }

            columns.push(words);
        }

        self.counter.count(&columns)
    }

    /// The rows that have a unit and a selected arm, and their arms.
    fn select_rows(&mut self, table: &Table) -> Result<(Vec<usize>, Vec<u64>), String> {
        let layout = self.layout;
        let count = table.batch.lines.len();
        let mut rows: Vec<usize> = (0..count).collect();
        self.rows += count as u64;
        if let Some(unit) = self.unit {
            rows.retain(|row| table.row(*row).text(unit).is_some());
            self.without_unit += (count - rows.len()) as u64;
            for row in &rows {
                table.row(*row).check_not_rounded(unit)?;
            }
        }

        let mut arms = self.arms.encode(table, &rows, |name| {
            if name == layout.control || layout.arms.iter().any(|arm| arm == name) {
                None
            } else if is_missing_arm(name) {
                Some(NO_ARM)
            } else {
                (!layout.arms.is_empty()).then_some(OTHER_ARM)
            }
        });

        if let Some((_, code)) = self.arms.codes.iter().find(|(name, _)| name.contains('\n')) {
            let row = rows
                .iter()
                .zip(&arms)
                .find(|(_, arm)| *arm == code)
                .map_or(0, |(row, _)| *row);

            return Err(table
                .row(row)
                .error("the variant contains a line break; look for an unclosed quote"));
        }

        if self.arms.codes.len() > ARMS_MAX {
            return Err(format!(
                "column '{}' has more than {ARMS_MAX} values; check --arm, or choose variants with --arms",
                layout.arm
            ));
        }

        if arms.iter().fold(0, |bits, arm| bits | arm) >= OTHER_ARM {
            self.without_arm += arms.iter().filter(|arm| **arm == NO_ARM).count() as u64;
            self.in_other_arms += arms.iter().filter(|arm| **arm == OTHER_ARM).count() as u64;
            (rows, arms) = rows
                .into_iter()
                .zip(arms)
                .filter(|(_, arm)| *arm < OTHER_ARM)
                .unzip();
        }

        Ok((rows, arms))
    }

    /// Everything counted.
    ///
    /// # Errors
    /// Too many units, no control, or nothing to compare it with.
    pub fn close(self, table: &Table) -> Result<Read, String> {
        let counted = self.counter.finish()?;
        let layout = self.layout;
        let mut arms = self.arms.names();
        if self.rows == 0 {
            return Err("has a header and no rows".to_owned());
        }
        if self.rows == self.without_unit {
            return Err("has no value in the column of --user-column".to_owned());
        }
        let position = |name: &String, option: &str| {
            arms.iter().position(|arm| arm == name).ok_or_else(|| {
                let list = if arms.is_empty() {
                    "none".to_owned()
                } else {
                    arms.join(", ")
                };

                format!(
                    "has no variant '{name}' in column '{}' ({option}); found: {list}",
                    layout.arm
                )
            })
        };

        let control = position(&layout.control, "--control")?;
        for name in &layout.arms {
            position(name, "--arms")?;
        }
        if arms.len() < 2 {
            return Err(format!(
                "has one variant only, '{}', in column '{}'; nothing to compare it with",
                layout.control, layout.arm
            ));
        }

        let count = arms.len();
        let covariates = layout.covariates.len();
        let ordered = |mut list: Vec<Sums>, segment: bool| {
            list.resize_with(count, || Sums::new(&layout.metrics, covariates, segment));

            // Control comes first, the others as the file had them.
            list.get_mut(..=control).unwrap_or_default().rotate_right(1);
            list
        };

        arms.get_mut(..=control).unwrap_or_default().rotate_right(1);
        let dimensions = layout.segments.iter().zip(&self.segments);
        let sample = counted.sample.map(|sample| Named {
            dimensions: dimensions
                .map(|(name, words)| Dimension {
                    name: name.clone(),
                    values: words.names(),
                })
                .collect(),
            // As the arms were turned above.
            arms: (0..count)
                .map(|arm| {
                    (
                        arm as u64,
                        match arm {
                            arm if arm == control => 0,
                            arm if arm < control => arm + 1,
                            arm => arm,
                        },
                    )
                })
                .collect(),
            sample,
        });

        let mut segments = Vec::new();
        for ((name, words), values) in layout
            .segments
            .iter()
            .zip(&self.segments)
            .zip(counted.parts)
        {
            let mut value_sums: Vec<_> = words.names().into_iter().zip(values).collect();
            value_sums.sort_by(|left, right| left.0.cmp(&right.0));
            segments.extend(
                value_sums
                    .into_iter()
                    .map(|(value, sums)| (name.clone(), value, ordered(sums, true))),
            );
        }

        Ok(Read {
            arms,
            whole: ordered(counted.whole, false),
            segments,
            rows: self.rows,
            without_arm: self.without_arm,
            without_unit: self.without_unit,
            in_two_arms: counted.in_two_arms,
            without_covariate: counted.without_covariate,
            in_other_arms: self.in_other_arms,
            zero_filled: self.zero_filled,
            sample,
            unfinished: table.batch.metadata.unterminated,
            notes: table.notes(),
        })
    }
}
