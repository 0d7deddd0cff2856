//! From a scorecard to each treatment's reading and verdict. It adds the reasons of a live experiment to the one ruling.
//!
//! A better variant keeps running while a guardrail suspects it, or while another treatment may be better still; from the
//! planned size on, the leader will do. A guardrail whose interval lies within its limit does not make a result mixed.

use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{self, ExperimentResult, ResultNote, VariantResult};

use super::findings::Context;
use super::ruling::Ruling;
use super::scorecard::Scorecard;
use super::table::Row;
use super::text;
use crate::assessment::{ArmVerdict, Assessment, P_BEST_MIN};
use crate::beliefs::Beliefs;
use crate::best::{Posterior, probability_best};
use crate::confidence::planned;
use crate::harms::Harm;
use crate::inputs::{
    configuration, contenders, is_dropped, is_excluded, is_finished, is_retired, last_look,
};
use crate::means::Contrast;
use crate::ruling::{Facts, Outcome, rule};

/// What the ledger and the experiment's settings add to the numbers.
#[derive(Default)]
pub(super) struct Oversight {
    harms: Vec<Harm>,
    beliefs: Option<Beliefs>,
    block: Option<ResultNote>,
    tripped: String,
    shipped: String,
    holdout: Option<usize>,
    retired: Vec<usize>,
    dropped: Vec<usize>,
    excluded: Vec<usize>,
    /// The arms that can still win, if not all can.
    contenders: Option<Vec<usize>>,
    is_searching: bool,
    is_contextual: bool,
    /// Two equally good treatments never separate, so from the planned size on the leading one will do.
    accepts_tie: bool,
    policy: Policy,
    is_over: bool,
}

impl Oversight {
    pub fn of(
        inputs: &v1::DecisionInputs,
        context: &Context,
        warnings: &[ResultNote],
        harms: Vec<Harm>,
        beliefs: Option<Beliefs>,
    ) -> Self {
        let is_over = context.is_over || last_look(inputs).is_some();
        Self {
            harms,
            beliefs,
            block: warnings.iter().find(|warning| warning.blocks).cloned(),
            tripped: inputs
                .optimizer
                .as_ref()
                .map(|optimizer| optimizer.tripped_variant.clone())
                .unwrap_or_default(),
            shipped: context.shipped.clone(),
            holdout: context.holdout,
            retired: (1..inputs.arms.len())
                .filter(|arm| is_retired(inputs, *arm))
                .collect(),
            dropped: (1..inputs.arms.len())
                .filter(|arm| is_dropped(inputs, *arm))
                .collect(),
            excluded: (1..inputs.arms.len())
                .filter(|arm| is_excluded(inputs, *arm))
                .collect(),
            contenders: contenders(inputs),
            is_searching: configuration(inputs)
                .is_some_and(|(settings, state)| !is_finished(settings, state)),
            is_contextual: configuration(inputs)
                .is_some_and(|(settings, _)| settings.is_contextual()),
            accepts_tie: is_over || inputs.exposed_units >= planned(inputs.planned_units),
            policy: inputs.policy(),
            is_over,
        }
    }

    fn harm(&self, arm: usize) -> Option<&Harm> {
        self.harms.iter().find(|harm| harm.arm == arm)
    }

    /// Whether a variant that harms another metric is held. A bandit does not wait for the verdict. A person chose a ramp's steps,
    /// and a contextual bandit's variants serve only as its baselines.
    fn holds(&self, ruling: Ruling<'_>) -> bool {
        let is_undecided = matches!(ruling, Ruling::Early | Ruling::Inconclusive);
        match self.policy {
            Policy::Thompson => !self.is_contextual && (is_undecided || ruling == Ruling::Mixed),
            Policy::Ramp => false,
            Policy::Fixed | Policy::Unspecified => ruling == Ruling::Mixed,
        }
    }

    /// The ruling, as if the variant had no rivals.
    fn rule(&self, board: &Scorecard, arm: usize, is_harmed: bool) -> Ruling<'_> {
        let primary = board.rows.first();
        let side = primary.and_then(|row| Some(row.of(arm)?.tested?.side() * row.direction()));
        let has_recovered = self.policy == Policy::Thompson
            && self
                .beliefs
                .as_ref()
                .is_some_and(|beliefs| beliefs.leader == arm && beliefs.dropped > 0);

        let harm = self.harm(arm);
        let is_tripped = board.variants.get(arm) == Some(&self.tripped);
        let facts = Facts {
            breaches_guardrail: harm.is_some_and(Harm::trips)
                || is_tripped
                || self.retired.contains(&arm),
            is_blocked: self.block.is_some(),
            is_early: board.is_early_for(arm),
            primary: side.map(|side| side as i8),
            harms_another_metric: is_harmed,
            awaits_guardrail: harm.is_some(),
        };

        match (rule(&facts), harm, &self.block) {
            (Outcome::Harmful, Some(harm), _) if harm.trips() => Ruling::Harmful(harm),
            (Outcome::Harmful, ..) if is_tripped => Ruling::Tripped,
            (Outcome::Harmful, ..) => Ruling::Retired,
            (Outcome::Blocked, _, Some(block)) => Ruling::Blocked(block),
            (Outcome::Uncleared, Some(harm), _) => Ruling::Suspected(harm),
            (Outcome::Early, ..) => Ruling::Early,
            (Outcome::Worse, ..) if has_recovered => Ruling::Recovering,
            (Outcome::Worse, ..) => Ruling::Worse,
            (Outcome::Inconclusive, ..) => Ruling::Inconclusive,
            (Outcome::Mixed, ..) => Ruling::Mixed,
            (Outcome::Better, ..) if board.rows.iter().any(|row| row.needs_direction(arm)) => {
                Ruling::NeedsDirection
            }
            (Outcome::Better, ..) if self.excluded.contains(&arm) => Ruling::Excluded,
            (Outcome::Better, ..) if self.is_searching => Ruling::Searching,
            (Outcome::Better, ..) => Ruling::Ship,
            (Outcome::Unmeasured | Outcome::Blocked | Outcome::Uncleared, ..) => Ruling::Unmeasured,
        }
    }

    /// The one variant to ship among those that could.
    fn winner(&self, primary: &Row, rulings: &[Ruling<'_>]) -> Option<usize> {
        let competes = |arm: &usize| {
            self.contenders
                .as_ref()
                .is_none_or(|contenders| contenders.contains(arm))
        };

        let among = |wanted: fn(&Ruling<'_>) -> bool| -> Vec<usize> {
            (1..)
                .zip(rulings)
                .filter(|(_, ruling)| wanted(ruling))
                .map(|(arm, _)| arm)
                .filter(competes)
                .collect()
        };

        let gain = |arm: &usize| gain(primary, *arm);
        let best = among(|ruling| *ruling == Ruling::Ship)
            .into_iter()
            .max_by(|a, b| gain(a).total_cmp(&gain(b)))?;
        let rivals = among(|ruling| matches!(ruling, Ruling::Ship | Ruling::Inconclusive));
        (self.accepts_tie || chance_of_best(primary, best, &rivals) >= P_BEST_MIN).then_some(best)
    }
}

/// The difference from control, positive when it is better.
fn gain(row: &Row, arm: usize) -> f64 {
    row.of(arm).map_or(f64::NEG_INFINITY, |compared| {
        compared.estimate.effect.estimate * row.direction()
    })
}

/// The log of the e-value against "no better than control".
pub(super) fn ln_evidence(row: &Row, arm: usize) -> f64 {
    match row.of(arm).and_then(|compared| compared.tested) {
        Some(tested) if gain(row, arm) > 0.0 => tested.ln_evidence + std::f64::consts::LN_2,
        Some(tested) => -tested.ln_evidence.abs(),
        None => 0.0,
    }
}

/// The probability that a treatment is the best of these treatments.
pub(super) fn chance_of_best(row: &Row, arm: usize, treatments: &[usize]) -> f64 {
    let posterior = |treatment: &usize| {
        let effect = row.of(*treatment)?.estimate.effect;
        let [_, variance] = effect.parts;
        let sd = libm::sqrt(if variance > 0.0 {
            variance
        } else {
            effect.variance
        });

        (sd > 0.0).then_some((
            *treatment,
            Posterior::Normal {
                mean: gain(row, *treatment),
                sd,
            },
        ))
    };

    let (arms, posteriors): (Vec<usize>, Vec<Posterior>) =
        treatments.iter().filter_map(posterior).unzip();
    let chances = if arms.len() == 1 {
        Some(vec![1.0])
    } else {
        probability_best(&posteriors, false)
    };

    arms.iter()
        .zip(chances.unwrap_or_default())
        .find(|(listed_arm, _)| **listed_arm == arm)
        .map_or(0.0, |(_, chance)| chance)
}

fn contrast(row: &Row, arm: usize) -> Option<Contrast> {
    let found = Some(&row.of(arm)?.estimate).filter(|estimate| estimate.has_enough_users())?;
    let [control, mean] = found.means;
    let effect = found.effect;
    Some(Contrast {
        difference: effect.estimate,
        variance: effect.variance,
        null_variance: effect.variance,
        effective_units: found.effective_users,
        mean,
        control,
    })
}

/// The order in which readings compete for the headline.
fn prominence(reading: Reading) -> u8 {
    match reading {
        Reading::Blocked => 6,
        Reading::Better => 5,
        Reading::Mixed => 4,
        Reading::Inconclusive => 3,
        Reading::Early => 2,
        Reading::Worse | Reading::Unspecified => 1,
    }
}

/// Adds readings, verdicts and the headline to the result. Also returns each variant's harmed rows.
pub(super) fn decide(
    board: &Scorecard,
    oversight: Oversight,
    result: &mut ExperimentResult,
) -> (Assessment, Vec<Vec<usize>>) {
    let harmed_rows = |arm: usize| {
        (1..board.rows.len())
            .filter(move |at| board.rows.get(*at).is_some_and(|row| row.is_harmed(arm)))
    };

    let harmed: Vec<Vec<usize>> = (0..board.variants.len())
        .map(|arm| harmed_rows(arm).collect())
        .collect();
    let rule = |(arm, harmed): (usize, &Vec<usize>)| oversight.rule(board, arm, !harmed.is_empty());
    let rulings: Vec<Ruling<'_>> = harmed.iter().enumerate().skip(1).map(rule).collect();
    let treatments = rulings.len().max(1) as f64;
    let ln_threshold = -libm::log(board.test.alpha / 2.0 / treatments);
    let mut arms = Vec::new();
    let mut holds = Vec::new();
    let primary = board.rows.first();
    let winner = primary.and_then(|row| oversight.winner(row, &rulings));
    for ((arm, ruling), variant) in (1..).zip(rulings).zip(board.variants.iter().skip(1)) {
        let ruling = if ruling == Ruling::Ship && winner != Some(arm) {
            Ruling::Contested
        } else {
            ruling
        };

        let contrast = primary.and_then(|row| contrast(row, arm));
        let reading = ruling.reading(contrast.is_some());

        // Before users have had time to convert, only guardrails may speak.
        let is_told = |row: &&Row| match reading {
            Reading::Blocked => false,
            Reading::Early => row.metric.role() == Role::Guardrail,
            _ => true,
        };

        let told: Vec<&Row> = harmed_rows(arm)
            .filter_map(|at| board.rows.get(at))
            .filter(is_told)
            .collect();

        let dropped = oversight.dropped.contains(&arm);
        let is_over = oversight.is_over || (dropped && reading == Reading::Inconclusive);
        let mut reason = text::variant(board, arm, ruling, &told, oversight.harm(arm), is_over);
        reason.push_str(if dropped && ruling != Ruling::Retired {
            text::DROPPED
        } else {
            ""
        });

        let verdict = match ruling.verdict() {
            Verdict::KeepRunning if is_over && reading != Reading::Mixed => Verdict::Iterate,
            verdict => verdict,
        };

        result.variants.push(VariantResult {
            variant: variant.clone(),
            reading: reading.into(),
            verdict: verdict.as_str_name().to_ascii_lowercase(),
            text: reason.clone(),
            dropped,
            harmed_metrics: told.iter().map(|row| row.metric.metric.clone()).collect(),
        });

        withhold_readings(result, arm, reading);

        let harmed_row = harmed_rows(arm).next().and_then(|at| board.rows.get(at));
        if let Some(row) = harmed_row
            && oversight.holds(ruling)
        {
            holds.push(hold_for(row, board.metric_name(&row.metric.metric), arm));
        }

        let ln_evidence = match primary {
            Some(row) if reading != Reading::Early => ln_evidence(row, arm),
            _ => 0.0,
        };
        arms.push(ArmVerdict {
            arm,
            verdict: ruling.verdict(),
            reason,
            contrast,
            ln_evidence,
        });
    }

    let rank = |arm: usize, variant: &VariantResult| {
        (
            variant.variant == oversight.shipped,
            oversight.holdout != Some(arm) || variant.reading() == Reading::Better,
            prominence(variant.reading()),
            winner == Some(arm),
            !variant.dropped,
            primary.map_or(0.0, |row| gain(row, arm)),
        )
    };

    let ranked = (1..)
        .zip(&result.variants)
        .map(|(arm, variant)| (rank(arm, variant), variant));
    if let Some((_, leader)) = ranked.reduce(|best, next| if next.0 > best.0 { next } else { best })
    {
        result.reading = leader.reading;
        result.variant = leader.variant.clone();
        result.headline.clone_from(&leader.text);
    }

    let Oversight {
        mut harms, beliefs, ..
    } = oversight;
    harms.extend(holds);
    (
        Assessment {
            arms,
            harms,
            beliefs,
            ln_threshold,
        },
        harmed,
    )
}

/// Marks a variant's cells while its result is blocked or early. A guardrail's finding still shows early.
fn withhold_readings(result: &mut ExperimentResult, arm: usize, reading: Reading) {
    for row in &mut result.metrics {
        let is_guardrail = row
            .metric
            .as_ref()
            .is_some_and(|metric| metric.role() == Role::Guardrail);

        let speaks = is_guardrail
            && row
                .cells
                .get(arm)
                .is_some_and(|cell| cell.reading() != Reading::Inconclusive);

        let is_withheld = reading == Reading::Blocked || (reading == Reading::Early && !speaks);
        if is_withheld && let Some(cell) = row.cells.get_mut(arm) {
            cell.set_reading(reading);
        }
    }
}

/// The harm that keeps a variant from gaining traffic, because it is worse on this metric.
fn hold_for(row: &Row, name: &str, arm: usize) -> Harm {
    let lift = row
        .result
        .cells
        .get(arm)
        .map_or(0.0, |cell| cell.lift().abs());

    Harm {
        arm,
        metric: row.metric.metric.clone(),
        harm: lift,
        limit: row.metric.limit,
        ln_evidence: f64::NEG_INFINITY,
        ln_threshold: f64::INFINITY,
        text: text::named_harm_text(&row.result, name, arm),
    }
}
