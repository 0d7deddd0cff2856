//! Turns out-of-fold predictions into a report: heterogeneity, segments, look-alikes and fairness.

use featureops_proto::v1::{
    UpliftEstimate, UpliftFairness, UpliftLearner, UpliftReport, UpliftSegment, UpliftTrait,
};

use crate::learners::{CrossFit, LEARNERS, Prediction};
use crate::metrics::{Ranked, auc, percentiles, qini};
use crate::targeting::Policy;
use crate::{Column, Fit, MIN_USERS, Options, Problem, Score, Z_95, mean, mean_and_error};

/// The four-fifths rule.
const MIN_PARITY: f64 = 0.8;
/// The least standardized difference that counts as a trait.
const MIN_TRAIT: f64 = 0.25;

fn estimate(rows: &[usize], value: impl Fn(usize) -> f64) -> UpliftEstimate {
    let (estimate, error) = mean_and_error(rows, value);
    UpliftEstimate {
        estimate,
        lower: estimate - Z_95 * error,
        upper: estimate + Z_95 * error,
    }
}

/// The lift and the ends of Fieller's 95% interval, from each variant's mean and standard error. It allows for the error of
/// control's mean, and excludes 0 when the interval of the difference does. `None` unless that mean is clearly above 0.
fn lift_with_interval(
    (control, control_error): (f64, f64),
    (treated, treated_error): (f64, f64),
) -> Option<[f64; 3]> {
    if control <= Z_95 * control_error {
        return None;
    }
    let ratio = treated / control;
    let shrink = 1.0 - (Z_95 * control_error / control).powi(2);
    let variance = shrink * treated_error.powi(2) + (ratio * control_error).powi(2);
    let radius = Z_95 * variance.sqrt() / control;

    Some([ratio, (ratio - radius) / shrink, (ratio + radius) / shrink].map(|end| end - 1.0))
}

/// By row, scores whose mean is the plain difference between the variants' rewards, and whose spread gives its error.
///
/// Adjusting for the features would remove a part of the effect, if the variant has changed one of them.
fn plain_scores(problem: &Problem) -> Vec<f64> {
    let is_treated = &problem.data.treated;
    let (treated, control): (Vec<usize>, Vec<usize>) =
        problem.labelled.iter().partition(|row| is_treated[**row]);
    let treated_mean = mean(&treated, |row| problem.rewards[row]);
    let control_mean = mean(&control, |row| problem.rewards[row]);
    let share = treated.len() as f64 / problem.labelled.len() as f64;

    let score = |(reward, is_treated): (&f64, &bool)| {
        let deviation = if *is_treated {
            (reward - treated_mean) / share
        } else {
            (control_mean - reward) / (1.0 - share)
        };
        treated_mean - control_mean + deviation
    };

    problem.rewards.iter().zip(is_treated).map(score).collect()
}

/// How well the features predict the variant, if that is beyond chance.
fn assignment_auc(problem: &Problem, users: &[Prediction]) -> Option<f64> {
    let rows = &problem.labelled;
    let is_treated = &problem.data.treated;
    let (scores, labels): (Vec<f64>, Vec<bool>) = rows
        .iter()
        .map(|row| (users[*row].assignment, is_treated[*row]))
        .unzip();

    let share = mean(rows, |row| f64::from(is_treated[row]));
    let error = (12.0 * rows.len() as f64 * share * (1.0 - share))
        .sqrt()
        .recip();

    auc(&scores, &labels).filter(|auc| *auc > 0.5 + 4.0 * error)
}

/// One-sided test that predictions and doubly robust scores covary.
fn heterogeneity_p_value(rows: &[usize], users: &[Prediction]) -> f64 {
    let average = mean(rows, |row| users[row].robust);
    let (covariance, error) = mean_and_error(rows, |row| {
        (users[row].improvement - average) * (users[row].robust - average)
    });
    // Each pair of users enters twice, once in either's training set, which doubles the variance under the null.
    if error > 1e-12 * average * average {
        0.5 * libm::erfc(covariance / error / 2.0)
    } else {
        1.0
    }
}

struct Reporter<'a> {
    problem: &'a Problem<'a>,
    users: &'a [Prediction],
    /// The plain difference between the variants.
    average: UpliftEstimate,
    /// The recommended policy, by row.
    targeted: Vec<bool>,
}

impl Reporter<'_> {
    fn segment(&self, name: &str, rows: &[usize]) -> UpliftSegment {
        let sign = self.problem.options.sign();
        let users = self.users;
        UpliftSegment {
            name: if name.is_empty() { "(missing)" } else { name }.to_owned(),
            users: rows.len() as u32,
            predicted_effect: sign * mean(rows, |row| users[row].improvement),
            effect: Some(estimate(rows, |row| sign * users[row].robust)),
            targeted: mean(rows, |row| f64::from(self.targeted[row])),
            propensity: rows
                .iter()
                .map(|row| users[*row].engagement)
                .sum::<Option<f64>>()
                .map(|sum| sum / rows.len() as f64),
        }
    }

    fn fairness(&self, column: &Column) -> UpliftFairness {
        let members = column.groups(&self.problem.labelled, MIN_USERS);
        let groups: Vec<_> = members
            .iter()
            .map(|(name, rows)| self.segment(name, rows))
            .collect();

        let highest = groups
            .iter()
            .map(|group| group.targeted)
            .fold(0.0, f64::max);

        let parity = |group: &UpliftSegment| {
            if highest > 0.0 {
                group.targeted / highest
            } else {
                1.0
            }
        };

        let mut warnings = Vec::new();
        for (group, (_, rows)) in groups.iter().zip(&members) {
            let name = format!("{} = {}", column.name, group.name);
            if parity(group) < MIN_PARITY {
                let targeted_percent = group.targeted * 100.0;
                let highest = highest * 100.0;
                warnings.push(format!("{targeted_percent:.0}% of users with {name} are targeted, against {highest:.0}% of the most targeted group."));
            }

            if estimate(rows, |row| {
                f64::from(self.targeted[row]) * self.users[row].robust
            })
            .upper
                < 0.0
            {
                warnings.push(format!(
                    "The policy leaves users with {name} worse off than control."
                ));
            }
        }

        if groups.len() < 2 {
            warnings.push(format!(
                "{} has fewer than two groups of {MIN_USERS} users, so nothing was compared.",
                column.name
            ));
        }

        UpliftFairness {
            attribute: column.name.clone(),
            parity_ratio: groups.iter().map(parity).fold(1.0, f64::min),
            groups,
            warnings,
        }
    }

    /// The traits of the first fifth of `ranking`, and every row's resemblance to it on those traits.
    fn look_alikes(&self, ranking: &[usize]) -> (Vec<UpliftTrait>, Vec<f64>) {
        let (responders, others) = ranking.split_at(ranking.len() / 5);
        let features = self.problem.matrix.features.iter();
        let mut found: Vec<_> = features
            .map(|feature| {
                (
                    feature,
                    [responders, others]
                        .map(|rows| mean(rows, |row| feature.standardized[row].into())),
                )
            })
            .collect();

        let distance = |[responders_mean, other]: [f64; 2]| (responders_mean - other).abs();
        found.retain(|(_, means)| distance(*means) >= MIN_TRAIT);
        found.sort_by(|a, b| distance(b.1).total_cmp(&distance(a.1)));
        found.truncate(5);
        let projection = |row: usize| {
            found
                .iter()
                .map(|(feature, [responders_mean, other])| {
                    (responders_mean - other) * f64::from(feature.standardized[row])
                })
                .sum()
        };

        let resemblance = percentiles(&(0..self.users.len()).map(projection).collect::<Vec<f64>>());
        let traits = found.iter().map(|(feature, means)| {
            // Features are stored with single precision, so a mean of 0 comes back as a tiny number.
            let [responders_mean, others_mean] = means
                .map(|standardized_mean| feature.mean + standardized_mean * feature.deviation)
                .map(|mean| {
                    if mean.abs() < 1e-6 * feature.deviation {
                        0.0
                    } else {
                        mean
                    }
                });
            UpliftTrait {
                name: feature.name(),
                responders_mean,
                others_mean,
            }
        });

        (traits.collect(), resemblance)
    }

    fn engagement_auc(&self) -> Option<f64> {
        let data = self.problem.data;
        let control = self
            .problem
            .labelled
            .iter()
            .filter(|row| !data.treated[**row]);
        let (scores, labels): (Vec<f64>, Vec<bool>) = control
            .filter_map(|row| Some((self.users[*row].engagement?, data.outcomes[*row] > 0.0)))
            .unzip();
        auc(&scores, &labels)
    }

    /// The effect on all users, relative to control's mean if that is clearly above 0.
    fn average_text(&self) -> String {
        let Problem {
            data,
            options,
            labelled,
            ..
        } = self.problem;
        let Options {
            treatment, outcome, ..
        } = options;
        let (treated, controls): (Vec<usize>, Vec<usize>) =
            labelled.iter().partition(|row| data.treated[**row]);
        let of = |rows: &[usize]| mean_and_error(rows, |row| data.outcomes[row]);
        let effect = self.average;
        let [change, lower, upper] = match lift_with_interval(of(&controls), of(&treated)) {
            Some(lifts) => lifts.map(featureops_proto::internal::number::lift),
            None => [effect.estimate, effect.lower, effect.upper]
                .map(|difference| format!("{difference:+.3} per user")),
        };

        format!(
            "On average, '{treatment}' changes {outcome} by {change} (95% interval {lower} to {upper})."
        )
    }

    /// After a random assignment, the scores are centered on the plain average effect.
    fn scores(&self, resemblance: &[f64], is_random: bool) -> Vec<Score> {
        let sign = self.problem.options.sign();
        let adjusted = sign * mean(&self.problem.labelled, |row| self.users[row].robust);
        let shift = f64::from(is_random) * (self.average.estimate - adjusted);
        let score = |(row, user): (usize, &Prediction)| Score {
            uplift: sign * user.improvement + shift,
            propensity: user.engagement,
            look_alike: resemblance.get(row).copied(),
            targeted: self.targeted[row],
        };

        self.users.iter().enumerate().map(score).collect()
    }

    fn summary(&self, heterogeneity: bool) -> String {
        let Options {
            treatment, control, ..
        } = self.problem.options;
        let share = mean(&self.problem.labelled, |row| f64::from(self.targeted[row]));
        let differences = if heterogeneity {
            "The effect differs between users."
        } else {
            "No evidence shows that the effect differs between users."
        };
        let finding = format!("{} {differences}", self.average_text());

        match share {
            0.0 => {
                format!(
                    "{finding} Keep '{control}': no group is shown to gain enough from '{treatment}'."
                )
            }
            1.0 => format!("{finding} Serve '{treatment}' to everyone."),
            _ => format!(
                "{finding} Serve '{treatment}' to the {:.0}% who are shown to gain from it.",
                share * 100.0
            ),
        }
    }
}

fn notes(
    problem: &Problem,
    fit: &CrossFit,
    used: &[String],
    assignment_auc: Option<f64>,
) -> Vec<String> {
    let rows = &problem.labelled;
    let data = problem.data;
    let unused = data
        .features
        .iter()
        .filter(|column| !used.contains(&column.name));

    let mut notes: Vec<_> = unused
        .map(|column| {
            if problem.leaks.contains(&column.name.as_str()) {
                return format!(
                    "{} is left out, because it gives away {}. It was probably measured after the treatment.",
                    column.name, problem.options.outcome
                );
            }

            format!(
                "{} is not used: it is constant or has no common value.",
                column.name
            )
        })
        .collect();

    let unlabelled = fit.users.len() - rows.len();
    if unlabelled > 0 {
        notes.push(format!(
            "{unlabelled} rows have no outcome or are in neither variant. They are scored but not learned from."
        ));
    }

    notes.extend(
        fit.subsampled
            .map(|rows| format!("Each fold trained on a random {rows} users.")),
    );

    if let Some(auc) = assignment_auc {
        let adjusted = problem.options.sign() * mean(rows, |row| fit.users[row].robust);
        notes.push(format!(
            "The features predict the variant (AUC {auc:.2}): assignment was not random, or a feature was measured after treatment. \
             Adjusted for the features, the average effect is {adjusted:+.4} per user. The effects of groups and the scores are \
             adjusted too; Qini is not."
        ));
    }

    notes
}

/// Turns the cross-fitted predictions into the report, the targeting rules and each user's scores.
pub fn build(problem: &Problem, fit: &CrossFit) -> Fit {
    let Problem {
        matrix,
        data,
        options,
        labelled: rows,
        rewards,
        ..
    } = problem;

    let users = fit.users.as_slice();
    let p_value = heterogeneity_p_value(rows, users);
    let heterogeneity = p_value < 0.05;
    let plain = plain_scores(problem);
    let (predicted, measured): (Vec<f64>, Vec<f64>) = rows
        .iter()
        .map(|row| {
            if heterogeneity {
                (users[*row].improvement, users[*row].robust)
            } else {
                (0.0, plain[*row])
            }
        })
        .unzip();

    let policy = Policy::learn(matrix, rows, &predicted, &measured, options.cost);
    let rules = policy.rules(matrix, options);
    let reporter = Reporter {
        problem,
        users,
        average: estimate(rows, |row| options.sign() * plain[row]),
        targeted: (0..users.len())
            .map(|row| policy.treats(matrix, row))
            .collect(),
    };

    let ranked = |row: &usize| Ranked {
        score: users[*row].improvement,
        treated: data.treated[*row],
        outcome: rewards[*row],
    };

    let qini = qini(&rows.iter().map(ranked).collect::<Vec<_>>(), options.seed);

    // The bootstrap holds the scores fixed, but cross-fitting can double the variance.
    let radius = std::f64::consts::SQRT_2 * qini.radius;

    let ranking = by_predicted_gain(rows, users);

    let quintile = |(at, rows): (usize, &[usize])| {
        reporter.segment(&format!("{}-{}%", at * 20, at * 20 + 20), rows)
    };
    let (look_alikes, resemblance) = if heterogeneity {
        reporter.look_alikes(&ranking)
    } else {
        Default::default()
    };

    let net = |row: usize| users[row].robust - options.cost;
    let treats_all = f64::from(mean(rows, net) > 0.0);
    let mut features: Vec<String> = matrix
        .features
        .iter()
        .map(|feature| feature.attribute.clone())
        .collect();

    features.dedup();
    let learner = |at: usize| UpliftLearner {
        name: LEARNERS[at].to_owned(),
        dr_loss: fit.losses[at],
        weight: fit.weights[at],
    };

    let assignment_auc = assignment_auc(problem, users);
    let report = UpliftReport {
        outcome: options.outcome.clone(),
        is_rate: rows
            .iter()
            .all(|row| [0.0, 1.0].contains(&data.outcomes[*row])),
        treatment: options.treatment.clone(),
        control: options.control.clone(),
        users: rows.len() as u32,
        treated_users: rows.iter().filter(|row| data.treated[**row]).count() as u32,
        average_effect: Some(reporter.average),
        qini: qini.coefficient,
        qini_lower: qini.coefficient - radius,
        qini_upper: qini.coefficient + radius,
        auuc: qini.auuc,
        qini_curve: qini.curve,
        heterogeneity,
        heterogeneity_p_value: p_value,
        summary: reporter.summary(heterogeneity),
        learners: (0..LEARNERS.len()).map(learner).collect(),
        quintiles: ranking
            .chunks(rows.len().div_ceil(5))
            .enumerate()
            .map(quintile)
            .collect(),
        segments: policy
            .segments
            .iter()
            .filter(|_| heterogeneity)
            .map(|(name, rows)| reporter.segment(name, rows))
            .collect(),
        targeting_gain: (!rules.is_empty()).then(|| {
            estimate(rows, |row| {
                (f64::from(users[row].targeted) - treats_all) * net(row)
            })
        }),
        rules,
        engagement_auc: reporter.engagement_auc(),
        look_alikes,
        fairness: data
            .groups
            .iter()
            .map(|column| reporter.fairness(column))
            .collect(),
        notes: notes(problem, fit, &features, assignment_auc),
        features,
    };

    let scores = reporter.scores(&resemblance, assignment_auc.is_none());
    Fit { report, scores }
}

/// The rows in the order of their predicted improvement, the largest first.
fn by_predicted_gain(rows: &[usize], users: &[Prediction]) -> Vec<usize> {
    // Ties are scattered, because a file may be sorted by arm or outcome.
    let scatter = |row: usize| (row as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut ranking = rows.to_vec();
    ranking.sort_by(|a, b| {
        users[*b]
            .improvement
            .total_cmp(&users[*a].improvement)
            .then(scatter(*a).cmp(&scatter(*b)))
    });

    ranking
}
