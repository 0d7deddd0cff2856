//! Candidates and the sums of their scores, by half.

use super::{Units, VALUES_MAX};

/// Maximum segments tested; the largest are kept.
const CANDIDATES_MAX: usize = 2_000;
/// Units of each half that a candidate needs.
const UNITS_MIN: f64 = 200.0;
/// Effective units that the proposing half needs. With fewer, a few large values or rare conversions make the
/// mean far from normal. For a rare conversion this is the number of conversions.
const INFORMATIVE_MIN: f64 = 40.0;

/// Sums of scores.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Sums {
    pub units: f64,
    sum: f64,
    squares: f64,
    fourths: f64,
}

impl Sums {
    pub fn add(&mut self, score: f64) {
        self.units += 1.0;
        self.sum += score;
        self.squares += score * score;
        self.fourths += score * score * score * score;
    }

    pub fn mean(&self) -> f64 {
        if self.units > 0.0 {
            self.sum / self.units
        } else {
            0.0
        }
    }

    /// Variance of one score.
    pub fn variance(&self) -> f64 {
        if self.units <= 1.0 {
            return 0.0;
        }
        ((self.squares - self.sum * self.sum / self.units) / (self.units - 1.0)).max(0.0)
    }

    /// Standard error of the mean; infinite without units.
    pub fn error(&self) -> f64 {
        if self.units > 0.0 {
            libm::sqrt(self.variance() / self.units)
        } else {
            f64::INFINITY
        }
    }

    /// These sums without `part`.
    pub fn less(&self, part: &Self) -> Self {
        Self {
            units: self.units - part.units,
            sum: self.sum - part.sum,
            squares: self.squares - part.squares,
            fourths: self.fourths - part.fourths,
        }
    }

    fn informative(&self) -> f64 {
        if self.fourths > 0.0 {
            self.squares * self.squares / self.fourths
        } else {
            0.0
        }
    }
}

/// A segment, or the whole population.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Candidate {
    /// (dimension, code), in the order of the dimensions.
    pub conditions: Vec<(usize, u16)>,
    pub proposing: Sums,
    pub confirming: Sums,
}

impl Candidate {
    fn add(&mut self, proposes: bool, score: f64) {
        if proposes {
            &mut self.proposing
        } else {
            &mut self.confirming
        }
        .add(score);
    }

    fn units(&self) -> f64 {
        self.proposing.units + self.confirming.units
    }

    /// Whether both the segment and its complement are large enough.
    fn is_worth_it(&self, whole: &Self) -> bool {
        let enough = |segment: &Sums, all: &Sums| {
            segment.units >= UNITS_MIN && all.units - segment.units >= UNITS_MIN
        };
        enough(&self.proposing, &whole.proposing)
            && enough(&self.confirming, &whole.confirming)
            && self.proposing.informative() >= INFORMATIVE_MIN
    }
}

/// Marks a rare value, whose units belong to no cell of the dimension.
const RARE: u8 = u8::MAX;

/// The whole population, and the candidates.
pub fn candidates(
    units: &Units,
    scores: &[f64],
    in_second_half: &[bool],
    second_half_proposes: bool,
) -> (Candidate, Vec<Candidate>) {
    let rows = || {
        scores.iter().zip(
            in_second_half
                .iter()
                .map(move |half| *half == second_half_proposes),
        )
    };

    let mut whole = Candidate::default();
    for (score, proposes) in rows() {
        whole.add(proposes, *score);
    }
    let columns: Vec<Column> = units
        .dimensions
        .iter()
        .zip(&units.codes)
        .map(|(dimension, codes)| Column::of(dimension.values.len(), codes))
        .collect();

    let mut found = Vec::new();
    for (at, column) in columns.iter().enumerate() {
        let mut cells = vec![Candidate::default(); VALUES_MAX];
        for (place, (score, proposes)) in column.places.iter().zip(rows()) {
            if let Some(cell) = cells.get_mut(usize::from(*place)) {
                cell.add(proposes, *score);
            }
        }

        for (cell, code) in cells.into_iter().zip(&column.codes) {
            found.push(Candidate {
                conditions: vec![(at, *code)],
                ..cell
            });
        }

        for (beside, other) in columns.iter().enumerate().skip(at + 1) {
            let mut cells = vec![Candidate::default(); VALUES_MAX * VALUES_MAX];
            for ((place, second), (score, proposes)) in
                column.places.iter().zip(&other.places).zip(rows())
            {
                if *place == RARE || *second == RARE {
                    continue;
                }
                let cell = usize::from(*place) * VALUES_MAX + usize::from(*second);
                if let Some(cell) = cells.get_mut(cell) {
                    cell.add(proposes, *score);
                }
            }

            for (row, code) in cells.chunks(VALUES_MAX).zip(&column.codes) {
                for (cell, second) in row.iter().zip(&other.codes) {
                    let conditions = vec![(at, *code), (beside, *second)];
                    found.push(Candidate {
                        conditions,
                        ..cell.clone()
                    });
                }
            }
        }
    }

    found.retain(|candidate| candidate.is_worth_it(&whole));
    found.sort_by(|left, right| right.units().total_cmp(&left.units()));
    found.truncate(CANDIDATES_MAX);
    (whole, found)
}

/// A dimension's frequent values, and which of them each unit has.
struct Column {
    /// Most units first.
    codes: Vec<u16>,
    places: Vec<u8>,
}

impl Column {
    fn of(values: usize, codes: &[u16]) -> Self {
        let mut counts: Vec<(u64, u16)> =
            (0..=u16::MAX).take(values).map(|code| (0, code)).collect();
        for code in codes {
            if let Some((count, _)) = counts.get_mut(usize::from(*code)) {
                *count += 1;
            }
        }

        counts.sort_by_key(|(count, code)| (std::cmp::Reverse(*count), *code));
        let frequent: Vec<u16> = counts
            .iter()
            .take(VALUES_MAX)
            .map(|(_, code)| *code)
            .collect();

        let mut place_of = vec![RARE; values];
        for (place, code) in (0..RARE).zip(&frequent) {
            if let Some(slot) = place_of.get_mut(usize::from(*code)) {
                *slot = place;
            }
        }

        let place = |code: &u16| place_of.get(usize::from(*code)).copied().unwrap_or(RARE);
        Self {
            places: codes.iter().map(place).collect(),
            codes: frequent,
        }
    }
}
