//! Rows become words, a batch at a time, and go to the count: on a second core when the file is long.

use std::collections::BTreeMap;

use featureops_decision::analysis::segments::Dimension;

use super::count::{Behind, Counter};
use super::numbers::Wrong;
use super::units::key_words;
use featureops_analysis::input::{Layout, Read};
use featureops_analysis::metrics::Kind;
use featureops_analysis::sample::Named;
use featureops_analysis::sums::Sums;

/// Arms of a file.
const ARMS_MAX: usize = 32;
/// Longest part of a field that an error repeats.
pub const SHOWN: usize = 60;

/// A row of any kind of file, its columns by their place there.
pub trait Row {
    /// A field as text.
    fn word(&self, column: usize) -> &[u8];
    /// A field as a number; NaN is no value.
    ///
    /// # Errors
    /// It is none.
    fn number(&self, column: usize) -> Result<f64, Wrong>;
}

/// What is wrong.
#[derive(Debug)]
pub enum Fault {
    /// With this row; the reader knows which it is.
    Row(String),
    /// With the file.
    File(String),
}

/// Where the columns are.
#[derive(Debug)]
pub struct Columns {
    pub arm: usize,
    pub unit: Option<usize>,
    pub covariates: Vec<usize>,
    pub segments: Vec<usize>,
    /// (value, what it is over) of each metric.
    pub metrics: Vec<(usize, Option<usize>)>,
}

impl Columns {
    /// Finds every column that the layout names.
    ///
    /// # Errors
    /// What `find`, given a column and the option that names it, says.
    pub fn of<E>(layout: &Layout, mut find: impl FnMut(&str, &str) -> Result<usize, E>) -> Result<Self, E> {
        let mut metrics = Vec::with_capacity(layout.metrics.len());
        let arm = find(&layout.arm, "--arm")?;
        for metric in &layout.metrics {
            let below = match &metric.kind {
                Kind::Ratio(column) => Some(find(column, "--metric")?),
                _ => None,
            };
            metrics.push((find(&metric.column, "--metric")?, below));
        }
        Ok(Self {
            arm,
            unit: layout.unit.as_ref().map(|column| find(column, "--unit")).transpose()?,
            covariates: layout
                .covariates
                .iter()
                .map(|column| find(column, "--covariate"))
                .collect::<Result<_, _>>()?,
            segments: layout
                .segments
                .iter()
                .map(|column| find(column, "--segment"))
                .collect::<Result<_, _>>()?,
            metrics,
        })
    }
}

/// Values of a column, in the order they came.
#[derive(Debug, Default)]
struct Words {
    /// What goes over several lines is none of them, but a quote that was left open; its place is the last number there is.
    one_line: bool,
    /// The first short ones, packed: looked at one by one without a branch, because which arm comes next nobody can predict.
    short: Vec<(u64, usize)>,
    /// The first others as they are written.
    first: Vec<(Vec<u8>, usize)>,
    by_name: BTreeMap<Vec<u8>, usize>,
}

/// Words that are looked at one by one.
const FIRST_WORDS: usize = 8;

/// A word of up to seven bytes and its length.
#[inline]
fn packed(word: &[u8]) -> Option<u64> {
    (word.len() < 8).then(|| word.iter().fold(word.len() as u64, |key, byte| (key << 8) | u64::from(*byte)))
}

impl Words {
    #[inline]
    fn place(&mut self, word: &[u8]) -> usize {
        if let Some(key) = packed(word) {
            let mut found = usize::MAX;
            for (known, place) in &self.short {
                found = if *known == key { *place } else { found };
            }
            if found != usize::MAX {
                return found;
            }
        }
        match self.first.iter().find(|(known, _)| known == word) {
            Some((_, place)) => *place,
            None => self.other(word),
        }
    }

    fn other(&mut self, word: &[u8]) -> usize {
        // Blanks around a word are nobody's intention.
        let bare = word.trim_ascii();
        if self.one_line && bare.contains(&b'\n') {
            return usize::MAX;
        }
        let next = self.by_name.len();
        let place = match self.by_name.get(bare) {
            Some(place) => *place,
            None => {
                self.by_name.insert(bare.to_vec(), next);
                next
            }
        };
        match packed(word) {
            Some(key) if self.short.len() < FIRST_WORDS => self.short.push((key, place)),
            None if self.first.len() < FIRST_WORDS => self.first.push((word.to_vec(), place)),
            _ => {}
        }
        place
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<(usize, String)> = self
            .by_name
            .iter()
            .map(|(word, place)| (*place, String::from_utf8_lossy(word).into_owned()))
            .collect();
        names.sort();
        names.into_iter().map(|(_, name)| name).collect()
    }
}

/// A file being counted.
#[derive(Debug)]
pub struct Tally<'a> {
    layout: &'a Layout,
    columns: Columns,
    arms: Words,
    segments: Vec<Words>,
    behind: Behind,
    rows: u64,
    without_arm: u64,
    without_unit: u64,
    /// By covariate: rows without it.
    without_covariate: Vec<u64>,
    /// Rows that are not yet handed over.
    batch: Vec<u64>,
}

/// Words of a batch.
const BATCH: usize = 1 << 15;

impl<'a> Tally<'a> {
    /// Nothing yet.
    #[must_use]
    pub fn new(layout: &'a Layout, columns: Columns) -> Self {
        Self {
            layout,
            arms: Words { one_line: true, ..Words::default() },
            segments: columns.segments.iter().map(|_| Words::default()).collect(),
            behind: Behind::new(Counter::new(layout, &columns)),
            rows: 0,
            without_arm: 0,
            without_unit: 0,
            without_covariate: vec![0; columns.covariates.len()],
            batch: Vec::with_capacity(BATCH + 1_024),
            columns,
        }
    }

    /// Rows so far.
    #[must_use]
    pub const fn rows(&self) -> u64 {
        self.rows
    }

    /// Counts a row.
    ///
    /// # Errors
    /// What is wrong with it, or with the file as it shows here.
    #[inline]
    pub fn take(&mut self, row: &impl Row) -> Result<(), Fault> {
        self.rows += 1;
        let word = row.word(self.columns.arm);
        if word.is_empty() {
            self.without_arm += 1;
            return Ok(());
        }
        let arm = self.arms.place(word);
        if arm >= ARMS_MAX {
            let lines = word.iter().filter(|byte| **byte == b'\n').count();
            if lines > 0 {
                return Err(Fault::Row(format!(
                    "column '{}' holds an end of line: a quote is opened {lines} lines above and closed here",
                    self.layout.arm
                )));
            }
            return Err(Fault::File(format!(
                "column '{}' has more than {ARMS_MAX} values; is it the column of the arms?",
                self.layout.arm
            )));
        }
        if let Some(column) = self.columns.unit {
            let key = row.word(column);
            // One unit for all who have no name would be a giant.
            if key.trim_ascii().is_empty() {
                self.without_unit += 1;
                return Ok(());
            }
            self.batch.extend_from_slice(&key_words(key));
        }
        self.batch.push(arm as u64);
        for (at, (words, column)) in self.segments.iter_mut().zip(&self.columns.segments).enumerate() {
            let place = words.place(row.word(*column));
            if place >= self.layout.segments_max {
                let name = self.layout.segments.get(at).cloned().unwrap_or_default();
                return Err(Fault::File(format!(
                    "segment column '{name}' has more than {} values; group them into fewer, or raise --max-segments",
                    self.layout.segments_max
                )));
            }
            self.batch.push(place as u64);
        }
        for (at, (column, name)) in self.columns.covariates.iter().zip(&self.layout.covariates).enumerate() {
            let mut number = row.number(*column).map_err(|wrong| no_number(row, *column, name, wrong))?;
            if number.is_nan() {
                if let Some(count) = self.without_covariate.get_mut(at) {
                    *count += 1;
                }
                // Known before the exposure, as any value is: so nothing is biased by it. A unit's other rows may know more.
                number = if self.columns.unit.is_some() { number } else { 0.0 };
            }
            self.batch.push(number.to_bits());
        }
        for (metric, (column, below)) in self.layout.metrics.iter().zip(&self.columns.metrics) {
            let number =
                row.number(*column).map_err(|wrong| no_number(row, *column, &metric.column, wrong))?;
            if metric.kind == Kind::Proportion && number != 0.0 && number != 1.0 && !number.is_nan() {
                return Err(Fault::Row(format!(
                    "column '{}': {number} is no proportion's value (0, 1, true, false); use :mean for amounts",
                    metric.column
                )));
            }
            self.batch.push(number.to_bits());
            if let (Some(column), Kind::Ratio(name)) = (below, &metric.kind) {
                let number = row.number(*column).map_err(|wrong| no_number(row, *column, name, wrong))?;
                self.batch.push(number.to_bits());
            }
        }
        if self.batch.len() >= BATCH {
            self.behind.count(&mut self.batch)?;
        }
        Ok(())
    }

    /// Everything counted.
    ///
    /// # Errors
    /// Too many units, no control, or nothing to compare it with.
    pub fn close(mut self, unfinished: bool) -> Result<Read, Fault> {
        let counted = self.behind.finish(&self.batch)?;
        if self.columns.unit.is_some() {
            self.without_covariate = counted.without_covariate;
        }
        let layout = self.layout;
        let mut arms = self.arms.names();
        if self.rows == 0 {
            return Err(Fault::File("has a header and no rows".to_owned()));
        }
        let Some(control) = arms.iter().position(|arm| *arm == layout.control) else {
            let list = if arms.is_empty() { "none".to_owned() } else { arms.join(", ") };
            return Err(Fault::File(format!(
                "has no arm '{}' in column '{}' (--control); there are: {list}",
                layout.control, layout.arm
            )));
        };
        if arms.len() < 2 {
            return Err(Fault::File(format!(
                "has one arm only, '{}', in column '{}'; nothing to compare it with",
                layout.control, layout.arm
            )));
        }
        let (count, covariates) = (arms.len(), self.columns.covariates.len());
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
                .map(|(name, words)| Dimension { name: name.clone(), values: words.names() })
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
        for ((name, words), values) in layout.segments.iter().zip(&self.segments).zip(counted.parts) {
            let mut own: Vec<_> = words.names().into_iter().zip(values).collect();
            own.sort_by(|left, right| left.0.cmp(&right.0));
            segments.extend(own.into_iter().map(|(value, sums)| (name.clone(), value, ordered(sums, true))));
        }
        Ok(Read {
            arms,
            whole: ordered(counted.whole, false),
            segments,
            rows: self.rows,
            without_arm: self.without_arm,
            without_unit: self.without_unit,
            in_two_arms: counted.in_two_arms,
            without_covariate: self.without_covariate,
            sample,
            unfinished,
        })
    }
}

#[cold]
fn no_number(row: &impl Row, column: usize, name: &str, wrong: Wrong) -> Fault {
    let text: String = String::from_utf8_lossy(row.word(column)).chars().take(SHOWN).collect();
    Fault::Row(match wrong {
        Wrong::Infinite => {
            format!("column '{name}': '{text}' is infinite; leave the row out or write a number")
        }
        Wrong::Text if text.contains(',') && text.contains('.') => {
            format!("column '{name}': '{text}' is no number; write it without separators of thousands")
        }
        Wrong::Text if text.chars().any(|each| each.is_ascii_digit()) && text.contains(',') => {
            format!("column '{name}': '{text}' is no number; for decimal commas say --decimal-comma")
        }
        Wrong::Text => format!("column '{name}': '{text}' is no number"),
    })
}
