//! The champion/challenger rule: a model is replaced only by one that wins on held-out data.
//!
//! Challengers are fitted on the older 70% of the examples, in the order in which their outcomes became known. The winner
//! is not refitted, so the next comparison also uses data that it has not seen. The test does not correct for repeated
//! runs.
//!
//! One challenger is the team's base rate. A fitted model must beat that too.

use serde::{Deserialize, Serialize};
use statrs::statistics::Statistics;

use crate::classifier::{Classifier, Example, Task};
use crate::model::bounded;
use crate::scores::log_loss;
use crate::{Algorithm, Cancel, Error, Model, Scores, check_cancelled};

pub const MIN_EXAMPLES: usize = 40;
/// The fewest removed flags from which the stale-flag model is trained. It is low because a team removes few flags.
pub const MIN_CLEANUP_EXAMPLES: usize = 20;
/// Training uses only this many of the newest examples.
pub const MAX_EXAMPLES: usize = 20_000;
/// The standard normal distribution's 95th percentile.
pub(crate) const Z95: f64 = 1.644_853_626_951_472;

/// The result of a training run. Scores are on the held-out examples.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Training {
    /// The new model, if it beat the serving one. `None` keeps the serving model.
    pub promoted: Option<Model>,
    pub reason: String,
    /// The number of examples, including the held-out ones.
    pub examples: usize,
    pub held_out: usize,
    pub champion: Scores,
    /// The scores of each newly trained model.
    /// The entry with [`Algorithm::Prior`] always predicts the team's usual rate.
    pub challengers: Vec<(Algorithm, Scores)>,
}

impl Training {
    /// Completes a run's result. It names `model` as the new serving model, unless that equals the current one,
    /// `champion`.
    pub(crate) fn finish(mut self, champion: &Model, model: &Model) -> Result<Self, Error> {
        if model != champion {
            self.promoted = Some(Model::from_bytes(model.kind(), &model.to_bytes())?);
        }
        Ok(self)
    }
}

/// Splits the examples into the older 70% for training and the newest 30% for scoring.
/// A winner is not refitted on the newest, so later runs also score it on examples that it has not seen.
pub(crate) fn split<T>(oldest_first: &[T]) -> (&[T], &[T]) {
    let (_, recent) = oldest_first.split_at(oldest_first.len().saturating_sub(MAX_EXAMPLES));
    recent.split_at(recent.len() * 7 / 10)
}

/// Whether a new model is clearly better.
/// `gains` is its reduction in loss on each example, and the test is paired and one-sided at 5%.
pub(crate) fn wins(gains: &[f64]) -> bool {
    let mean = gains.mean();
    mean > 0.001 && mean > Z95 * gains.std_dev() / (gains.len() as f64).sqrt()
}

/// Trains the task's new models, and replaces the serving `champion` with the best one that clearly beats it.
pub(crate) fn compete(
    task: &Task,
    champion: &mut Classifier,
    examples: Vec<Example>,
    cancel: Cancel,
) -> Result<Training, Error> {
    compete_unless(&|_, _, _| None, task, champion, examples, cancel)
}

/// A last check that can reject a new model although it scored better.
/// It gets the serving model, the new one and the examples, and returns the harm that the new one would do.
pub(crate) type Veto<'a> =
    &'a dyn Fn(&Classifier, &mut Classifier, [&[Example]; 2]) -> Option<String>;

/// Trains new models, and replaces the serving `champion` with the best one that clearly beats it. That winner must
/// first pass the check `veto`, which can reject it or restrict it to some cases.
pub(crate) fn compete_unless(
    veto: Veto,
    task: &Task,
    champion: &mut Classifier,
    mut examples: Vec<Example>,
    cancel: Cancel,
) -> Result<Training, Error> {
    check_cancelled(cancel)?;

    // One damaged record must not block training forever.
    let given = examples.len();
    examples.retain(|example| {
        example.features.len() == task.features.len()
            && example.features.iter().copied().all(bounded)
    });

    if examples.len() < task.min_examples {
        return Err(Error::NotEnoughData {
            what: task.examples,
            found: examples.len(),
            needed: task.min_examples,
        });
    }

    examples.sort_by_key(|example| example.day);
    let (train, held_out) = split(&examples);
    for (label, name) in [(true, task.positives), (false, task.negatives)] {
        let count = |part: &[Example]| part.iter().filter(|example| example.label == label).count();
        if count(train) < 3 || count(held_out) == 0 {
            let missing =
                format!("{name} (at least 3 in the oldest 70% of the history and 1 in the rest)");
            return Err(Error::OneClass { missing });
        }
    }

    let base_rate = train.iter().map(|example| f64::from(example.label)).mean();
    let predict = |classifier: &Classifier| -> Vec<(f64, bool)> {
        held_out
            .iter()
            .map(|example| (classifier.probability(&example.features), example.label))
            .collect()
    };

    let current = predict(champion);
    let mut report = Training {
        promoted: None,
        reason: format!(
            "No challenger was clearly better on {} held-out {}.",
            held_out.len(),
            task.examples
        ),
        examples: train.len() + held_out.len(),
        held_out: held_out.len(),
        champion: Scores::new(&current, base_rate),
        challengers: Vec::new(),
    };

    let mut best = report.champion.log_loss;
    let serving = champion.clone();
    let mut vetoes = String::new();
    let constant = Classifier::base_rate(task, base_rate, train.len());
    let plain_rule = Scores::new(&predict(&constant), base_rate);

    for algorithm in task.challengers.iter().copied().chain([Algorithm::Prior]) {
        let (name, mut challenger) = match algorithm {
            Algorithm::Prior => ("base rate", constant.clone()),
            _ => (
                algorithm.as_str(),
                Classifier::fit(task, algorithm, train, cancel)?,
            ),
        };

        let predictions = predict(&challenger);
        let scores = Scores::new(&predictions, base_rate);
        let gains: Vec<f64> = current
            .iter()
            .zip(&predictions)
            .map(|((old, label), (new, _))| log_loss(*old, *label) - log_loss(*new, *label))
            .collect();

        let beats_plain_rule =
            scores.log_loss < plain_rule.log_loss && scores.brier < plain_rule.brier;
        let is_eligible = beats_plain_rule || algorithm == Algorithm::Prior;
        let is_better = is_eligible && scores.log_loss < best && wins(&gains);
        if let Some(harm) = is_better
            .then(|| veto(&serving, &mut challenger, [train, held_out]))
            .flatten()
        {
            vetoes += &format!("The {name} challenger scored better, but would {harm}. ");
        } else if is_better {
            best = scores.log_loss;
            *champion = challenger;
            report.reason = format!(
                "The {name} challenger lowered log loss from {:.3} to {best:.3} on {} held-out {}.",
                report.champion.log_loss,
                held_out.len(),
                task.examples,
            );
        }

        report.challengers.push((algorithm, scores));
    }

    if !vetoes.is_empty() {
        report.reason = vetoes
            + if *champion == serving {
                "The serving model stays."
            } else {
                &report.reason
            };
    }

    if given > examples.len() {
        report.reason += &format!(" Invalid records skipped: {}.", given - examples.len());
    }
    check_cancelled(cancel)?;
    Ok(report)
}
