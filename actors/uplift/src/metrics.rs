//! Ranking metrics. For a 0/1 outcome, Qini and AUUC follow scikit-uplift's definitions.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::Z_95;

const RESAMPLES: usize = 200;

#[derive(Clone, Copy, Debug)]
pub struct Ranked {
    pub score: f64,
    pub treated: bool,
    pub outcome: f64,
}

#[derive(Clone, Debug)]
pub struct Qini {
    /// The area between the Qini curve and random targeting, as a share of a perfect ranking's.
    pub coefficient: f64,
    /// Half the width of its 95% interval.
    pub radius: f64,
    /// Only for a 0/1 outcome.
    pub auuc: Option<f64>,
    /// The Qini curve per treated user, at 0%, 5%, ... 100% of users.
    pub curve: Vec<f64>,
}

/// Users and their summed outcomes, in control and in treatment.
type Totals = [(f64, f64); 2];

fn rate((users, sum): (f64, f64)) -> f64 {
    if users > 0.0 { sum / users } else { 0.0 }
}

fn qini_height([control, treated]: Totals) -> f64 {
    treated.1 - treated.0 * rate(control)
}

fn uplift_height([control, treated]: Totals) -> f64 {
    (rate(treated) - rate(control)) * (control.0 + treated.0)
}

fn sorted(users: &[Ranked], score: &dyn Fn(&Ranked) -> f64) -> Vec<Ranked> {
    let mut users: Vec<Ranked> = users
        .iter()
        .map(|user| Ranked {
            score: score(user),
            ..*user
        })
        .collect();
    users.sort_by(|a, b| b.score.total_cmp(&a.score));
    users
}

/// One point per distinct score, after the origin.
fn curve(
    sorted: &[Ranked],
    height: fn(Totals) -> f64,
    weight: &mut dyn FnMut() -> f64,
) -> Vec<(f64, f64)> {
    let mut totals = Totals::default();
    let mut points = vec![(0.0, 0.0)];
    for ties in sorted.chunk_by(|a, b| a.score == b.score) {
        for user in ties {
            let arm = &mut totals[usize::from(user.treated)];
            let weight = weight();
            *arm = (arm.0 + weight, arm.1 + weight * user.outcome);
        }
        points.push((totals[0].0 + totals[1].0, height(totals)));
    }
    points
}

/// The area above the straight line from the first point to the last.
fn area(points: &[(f64, f64)]) -> f64 {
    let (width, height) = points.last().copied().unwrap_or_default();
    (points
        .windows(2)
        .map(|pair| (pair[1].0 - pair[0].0) * (pair[1].1 + pair[0].1))
        .sum::<f64>()
        - width * height)
        / 2.0
}

/// The interval comes from a double-or-nothing bootstrap of the users, with their scores fixed.
pub fn qini(users: &[Ranked], seed: u64) -> Qini {
    let count = users.len() as f64;
    let is_binary = users
        .iter()
        .all(|user| user.outcome == 0.0 || user.outcome == 1.0);
    let mut users = sorted(users, &|user| user.score);
    if !is_binary {
        // Otherwise adding a constant to the outcome would change the perfect ranking.
        let center = users.iter().map(|user| user.outcome).sum::<f64>() / count;
        users.iter_mut().for_each(|user| user.outcome -= center);
    }

    let area_by = |height, score: &dyn Fn(&Ranked) -> f64| {
        area(&curve(&sorted(&users, score), height, &mut || 1.0))
    };
    let perfect = area_by(qini_height, &|user| {
        if user.treated {
            user.outcome
        } else {
            -user.outcome
        }
    });

    let points = curve(&users, qini_height, &mut || 1.0);
    let actual = area(&points);
    let mut rng = StdRng::seed_from_u64(seed);
    let resample = |_| {
        (area(&curve(&users, qini_height, &mut || {
            2.0 * f64::from(rng.random::<bool>())
        })) - actual)
            .powi(2)
    };

    let error = ((0..RESAMPLES).map(resample).sum::<f64>() / RESAMPLES as f64).sqrt();

    let auuc = is_binary.then(|| {
        let cell = |treated: bool, outcome: f64| {
            users
                .iter()
                .filter(|user| user.treated == treated && user.outcome == outcome)
                .count()
        };

        let by_outcome = cell(false, 1.0) > cell(true, 0.0);
        let ideal = |user: &Ranked| {
            let treated = f64::from(user.treated);
            2.0 * f64::from(user.outcome == treated)
                + if by_outcome { user.outcome } else { treated }
        };

        rate((
            area_by(uplift_height, &ideal),
            area_by(uplift_height, &|user| user.score),
        ))
    });

    let treated = users.iter().filter(|user| user.treated).count() as f64;
    let height_at = |step: u8| {
        let x = count * f64::from(step) / 20.0;
        let Some([from, to]) = points.windows(2).find(|pair| pair[1].0 >= x) else {
            return 0.0;
        };
        rate((
            treated,
            from.1 + (to.1 - from.1) * (x - from.0) / (to.0 - from.0),
        ))
    };

    Qini {
        coefficient: rate((perfect, actual)),
        radius: rate((perfect, Z_95 * error)),
        auuc,
        curve: (0..=20).map(height_at).collect(),
    }
}

/// Each value's mid-rank, between 0 and 1.
pub(crate) fn percentiles(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let rank = |value: &f64| {
        sorted.partition_point(|other| other < value)
            + sorted.partition_point(|other| other <= value)
    };
    values
        .iter()
        .map(|value| rank(value) as f64 / (2 * values.len()) as f64)
        .collect()
}

/// The area under the ROC curve. `None` unless both labels occur.
pub(crate) fn auc(scores: &[f64], labels: &[bool]) -> Option<f64> {
    let ranks = percentiles(scores);
    let (positive, negative): (Vec<usize>, Vec<usize>) =
        (0..labels.len()).partition(|at| labels[*at]);
    let mean_rank = |rows: &[usize]| (!rows.is_empty()).then(|| crate::mean(rows, |at| ranks[at]));
    Some(0.5 + mean_rank(&positive)? - mean_rank(&negative)?)
}
