//! Encodes columns as standardized numbers for linear models and as bins for trees.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;
use ndarray::Array2;
use prost_types::Value;

use crate::{Data, Error};

pub const BINS: usize = 32;
const MAX_LEVELS: usize = 30;
const MIN_LEVEL_USERS: usize = 10;
const MAX_WIDTH: usize = 256;
const MAX_CELLS: usize = 100_000_000;

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub values: Values,
}

#[derive(Clone, Debug)]
pub enum Values {
    /// NaN is missing.
    Numbers(Vec<f64>),
    /// An empty level is missing.
    Categories {
        levels: Vec<String>,
        codes: Vec<u32>,
    },
}

impl Column {
    pub fn categorical<'a>(name: &str, values: impl Iterator<Item = &'a str>) -> Self {
        let mut known = BTreeMap::new();
        let mut levels = Vec::new();
        let code = |value: &'a str| {
            *known.entry(value).or_insert_with(|| {
                levels.push(value.to_owned());
                levels.len() as u32 - 1
            })
        };
        let codes = values.map(code).collect();
        Self {
            name: name.to_owned(),
            values: Values::Categories { levels, codes },
        }
    }

    /// The users of control and of the treatment who have an outcome, for each common value and last for all others.
    #[must_use]
    pub fn users_by_variant(&self, data: &Data) -> Vec<[u64; 2]> {
        let rows: Vec<usize> = (0..self.rows().min(data.treated.len()))
            .filter(|row| data.outcomes.get(*row).is_some_and(|value| !value.is_nan()))
            .collect();
        let count = |rows: &[usize]| {
            let treated = rows.iter().filter(|row| data.treated[**row]).count();
            [(rows.len() - treated) as u64, treated as u64]
        };

        let mut counts: Vec<[u64; 2]> = self
            .groups(&rows, 1)
            .iter()
            .map(|(_, members)| count(members))
            .collect();
        let others = counts.iter().fold(count(&rows), |left, taken| {
            [left[0] - taken[0], left[1] - taken[1]]
        });
        counts.push(others);

        counts
    }

    pub(crate) fn rows(&self) -> usize {
        match &self.values {
            Values::Numbers(numbers) => numbers.len(),
            Values::Categories { codes, .. } => codes.len(),
        }
    }

    /// The most common values among the rows, each with its rows. A number with many values is cut at its quartiles.
    pub(crate) fn groups(&self, rows: &[usize], min_users: usize) -> Vec<(String, Vec<usize>)> {
        let quartiles = match &self.values {
            Values::Numbers(numbers) if cuts(numbers, BINS).len() > 10 => cuts(numbers, 4),
            _ => Vec::new(),
        };

        let label = |row: usize| match &self.values {
            Values::Categories { levels, codes } => {
                levels.get(codes[row] as usize).cloned().unwrap_or_default()
            }
            Values::Numbers(numbers) if !is_present(numbers[row]) => String::new(),
            Values::Numbers(numbers) if quartiles.is_empty() => numbers[row].to_string(),
            Values::Numbers(numbers) => match quartiles.iter().rfind(|cut| numbers[row] >= **cut) {
                Some(cut) => format!("from {cut}"),
                None => format!("below {}", quartiles[0]),
            },
        };

        let mut groups = BTreeMap::<String, Vec<usize>>::new();
        rows.iter()
            .for_each(|row| groups.entry(label(*row)).or_default().push(*row));
        let mut groups: Vec<_> = groups
            .into_iter()
            .filter(|(_, rows)| rows.len() >= min_users)
            .collect();

        groups.sort_by_key(|(_, rows)| Reverse(rows.len()));
        groups.truncate(MAX_LEVELS);
        groups
    }
}

fn is_present(number: f64) -> bool {
    number.abs() <= 1e100
}

/// The values at which a new bin starts: all distinct values if they are few, or else quantiles.
fn cuts(numbers: &[f64], bins: usize) -> Vec<f64> {
    let mut sorted: Vec<f64> = numbers
        .iter()
        .copied()
        .filter(|number| is_present(*number))
        .collect();
    sorted.sort_unstable_by(f64::total_cmp);
    let mut cuts: Vec<f64> = (0..bins)
        .filter_map(|bin| sorted.get(bin * sorted.len() / bins).copied())
        .collect();
    cuts.dedup();
    sorted.dedup();
    if sorted.len() <= bins || cuts.len() == 1 {
        cuts = sorted;
    }
    cuts.into_iter().take(bins).skip(1).collect()
}

enum Encoding {
    /// A missing number is in the lowest bin, because it fails every comparison in a flag rule too.
    Number {
        cuts: Vec<f64>,
    },
    Level(String),
    Missing,
}

/// One encoded feature.
pub struct Feature {
    pub attribute: String,
    encoding: Encoding,
    pub mean: f64,
    pub deviation: f64,
    pub standardized: Vec<f32>,
    pub bins: Vec<u8>,
}

impl Feature {
    /// `None` if it is constant.
    fn new(attribute: &str, encoding: Encoding, numbers: &[f64]) -> Option<Self> {
        let present: Vec<usize> = (0..numbers.len())
            .filter(|row| is_present(numbers[*row]))
            .collect();
        let mean = crate::mean(&present, |row| numbers[row]);
        let deviation = crate::mean(&present, |row| (numbers[row] - mean).powi(2)).sqrt();
        let bin = |number: &f64| match &encoding {
            Encoding::Number { cuts } => cuts.partition_point(|cut| number >= cut) as u8,
            _ => *number as u8,
        };

        let bins: Vec<u8> = numbers.iter().map(bin).collect();
        let standardize = |number: &f64| {
            if is_present(*number) {
                ((number - mean) / deviation) as f32
            } else {
                0.0
            }
        };

        (deviation > 0.0 && bins.iter().any(|bin| *bin > 0)).then(|| Self {
            attribute: attribute.to_owned(),
            standardized: numbers.iter().map(standardize).collect(),
            encoding,
            mean,
            deviation,
            bins,
        })
    }

    pub fn name(&self) -> String {
        match self.encoding {
            Encoding::Number { .. } => self.attribute.clone(),
            _ => self.describe(1, true),
        }
    }

    /// Describes the users from this bin up, or the others.
    pub fn describe(&self, bin: u8, holds: bool) -> String {
        let name = &self.attribute;
        let pick = |yes, no| if holds { yes } else { no };
        match &self.encoding {
            Encoding::Number { cuts } => {
                format!("{name} {} {}", pick(">=", "<"), cuts[usize::from(bin) - 1])
            }
            Encoding::Level(level) => format!("{name} {} {level}", pick("=", "!=")),
            Encoding::Missing => format!("{name} is {}", pick("missing", "present")),
        }
    }

    /// The flag condition for the users from this bin up.
    pub fn condition(&self, bin: u8) -> Condition {
        let (operator, values) = match &self.encoding {
            Encoding::Number { cuts } => (
                Operator::GreaterOrEqual,
                vec![cuts[usize::from(bin) - 1].into()],
            ),
            Encoding::Missing => (Operator::NotExists, Vec::new()),
            Encoding::Level(level) => {
                // Levels are text, but a context may send the same value as a number or a boolean.
                let number = level
                    .parse::<f64>()
                    .ok()
                    .filter(|number| number.abs() < 1e15)
                    .map(Value::from);

                match number.or_else(|| level.parse::<bool>().ok().map(Value::from)) {
                    Some(typed) => (Operator::In, vec![typed, level.as_str().into()]),
                    None => (Operator::Equals, vec![level.as_str().into()]),
                }
            }
        };

        Condition {
            attribute: self.attribute.clone(),
            operator: operator.into(),
            values,
            options: None,
        }
    }
}

pub struct Matrix {
    pub features: Vec<Feature>,
    pub rows: usize,
}

impl Matrix {
    pub fn new(columns: &[&Column], rows: usize) -> Result<Self, Error> {
        let mut features = Vec::new();
        let all = Vec::from_iter(0..rows);
        for column in columns {
            match &column.values {
                Values::Numbers(numbers) => {
                    let missing: Vec<f64> = numbers
                        .iter()
                        .map(|number| f64::from(!is_present(*number)))
                        .collect();

                    features.extend(Feature::new(
                        &column.name,
                        Encoding::Number {
                            cuts: cuts(numbers, BINS),
                        },
                        numbers,
                    ));

                    features.extend(Feature::new(&column.name, Encoding::Missing, &missing));
                }
                Values::Categories { .. } => {
                    for (level, members) in column.groups(&all, MIN_LEVEL_USERS) {
                        let mut indicator = vec![0.0; rows];
                        members.into_iter().for_each(|row| indicator[row] = 1.0);
                        let encoding = if level.is_empty() {
                            Encoding::Missing
                        } else {
                            Encoding::Level(level)
                        };

                        features.extend(Feature::new(&column.name, encoding, &indicator));
                    }
                }
            }

            let limit = MAX_WIDTH.min(MAX_CELLS / rows.max(1));
            if features.len() > limit {
                return Err(Error::InvalidInput(format!(
                    "{rows} rows allow {limit} features, counting each category as one; choose fewer with --features"
                )));
            }
        }

        if features.is_empty() {
            let message =
                "no feature varies between users; uplift needs attributes such as device or tenure";
            return Err(Error::NotEnoughData(message.to_owned()));
        }

        Ok(Self { features, rows })
    }

    /// The rows' standardized features and a last column of ones. Clipping keeps an outlier from dominating a linear model.
    pub fn design(&self, rows: &[usize]) -> Array2<f64> {
        Array2::from_shape_fn((rows.len(), self.features.len() + 1), |(at, column)| {
            self.features.get(column).map_or(1.0, |feature| {
                f64::from(feature.standardized[rows[at]].clamp(-5.0, 5.0))
            })
        })
    }
}
