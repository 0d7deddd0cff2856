//! Checks what users did before their exposure, which no variant can have changed.

use featureops_proto::internal::number::count;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{self, MetricSums, ResultNote, SumsCell};

use super::text::amount;

/// Chance gives so many standard errors about once in 15,000 looks.
const UNEQUAL_Z: f64 = 4.0;
/// Users that each of two variants needs.
const USERS_MIN: f64 = 100.0;

/// What to say of events that pile up just before their users' first exposure.
#[must_use]
pub fn piled_text(events: u64) -> String {
    format!(
        "{} events lie in the hours just before their users' first exposure, far more than a day earlier, and do not count. \
         If the times are local ones, load them again with their time zone",
        count(events)
    )
}

/// A column's means under control and a treatment, compared within groups, and their difference in standard errors.
fn compare(sums: &MetricSums, arm: usize, column: usize) -> Option<([f64; 2], f64)> {
    let read = |cell: &SumsCell| {
        let squares = *cell.products.get(column * (column + 3) / 2)?;
        Some((
            cell.users as f64,
            cell.sums.get(column)? / cell.users as f64,
            squares,
        ))
        .filter(|summary| summary.0 > 0.0)
    };

    let mut weights = 0.0;
    let mut means = [0.0; 2];
    let mut variance = 0.0;
    for group in &sums.groups {
        let Some(((n, control, squares), (m, treated, more))) = group
            .cells
            .first()
            .and_then(read)
            .zip(group.cells.get(arm).and_then(read))
        else {
            continue;
        };

        // The variance of all its users, as if the variants were alike.
        let weight = n * m / (n + m);
        let spread =
            (squares + more + weight * (treated - control) * (treated - control)) / (n + m - 1.0);
        weights += weight;
        variance += weight * spread;
        means = [means[0] + weight * control, means[1] + weight * treated];
    }

    let z = (means[1] - means[0]) / libm::sqrt(variance);
    (2.0 * weights >= USERS_MIN && variance > 0.0)
        .then(|| (means.map(|weighted_sum| weighted_sum / weights), z))
}

/// The first sign that a treatment's users already differed from control's, in the primary metric or a covariate.
fn unequal(inputs: &v1::DecisionInputs, sums: &MetricSums) -> Option<ResultNote> {
    let metric = sums
        .metric
        .as_ref()
        .filter(|metric| metric.role() == Role::Primary && metric.form() != Form::Quantile)?;

    let columns = sums
        .groups
        .iter()
        .flat_map(|group| &group.cells)
        .map(|cell| cell.sums.len())
        .max()?;

    let earlier = 1 + usize::from(metric.form() == Form::Ratio)..columns;
    let pairs =
        (1..inputs.arms.len()).flat_map(|arm| earlier.clone().map(move |column| (arm, column)));
    let compared =
        pairs.filter_map(|(arm, column)| Some((arm, column, compare(sums, arm, column)?)));
    let (arm, column, ([control, treated], _)) = compared
        .into_iter()
        .find(|(.., (_, z))| z.abs() > UNEQUAL_Z)?;
    let what = if column + inputs.covariates.len() < columns {
        crate::inputs::metric_name(inputs, &metric.metric)
    } else {
        "a covariate"
    };

    let text = format!(
        "The users of '{}' differed from control's before their exposure, in {what}: {} against {}. Chance hardly explains \
         that, so check how users were assigned, and that the times of events and exposures have the right zone.",
        crate::inputs::variant_name(inputs, arm),
        amount(treated),
        amount(control)
    );

    Some(ResultNote {
        id: "unequal_past".to_owned(),
        text,
        blocks: false,
    })
}

pub(super) fn warnings(inputs: &v1::DecisionInputs, all: &[MetricSums]) -> Vec<ResultNote> {
    let piled = all
        .iter()
        .filter(|sums| sums.piled_events > 0)
        .find_map(|sums| {
            let text = format!(
                "{}: {}.",
                crate::inputs::metric_name(inputs, &sums.metric.as_ref()?.metric),
                piled_text(sums.piled_events)
            );

            Some(ResultNote {
                id: "events_before_exposure".to_owned(),
                text,
                blocks: false,
            })
        });

    piled
        .into_iter()
        .chain(all.iter().find_map(|sums| unequal(inputs, sums)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Chance;
    use crate::estimator::Accumulator;

    /// Users with a skewed past, of which the treatment's is larger by a factor.
    fn is_reported(seed: u64, factor: f64) -> bool {
        let mut chance = Chance::from_seed(seed);
        let mut cell = |users: usize, factor: f64| {
            let mut sums = Accumulator::default();
            for _ in 0..users {
                let uniform = (chance.bits() >> 11) as f64 / (1_u64 << 53) as f64;
                sums.add(&[
                    0.0,
                    if uniform < 0.2 {
                        -factor * 40.0 * libm::log(5.0 * uniform + 1e-12)
                    } else {
                        0.0
                    },
                ]);
            }

            sums.cell()
        };

        let group = v1::SumsGroup {
            cells: vec![cell(2_000, 1.0), cell(1_000, factor)],
            ..Default::default()
        };

        let metric = v1::ResultMetric {
            role: Role::Primary.into(),
            form: Form::Mean.into(),
            ..Default::default()
        };

        let sums = MetricSums {
            metric: Some(metric),
            groups: vec![group],
            ..MetricSums::default()
        };

        let inputs = v1::DecisionInputs {
            arms: vec![v1::ArmInput::default(); 2],
            ..Default::default()
        };

        !warnings(&inputs, &[sums]).is_empty()
    }

    #[test]
    fn only_variants_that_differed_before_are_reported() {
        assert_eq!((0..500).filter(|seed| is_reported(*seed, 1.0)).count(), 0);
        assert!((0..50).all(|seed| is_reported(seed, 3.0)));
    }
}
