//! Whether a flag is safe to remove, and when it is expected to become stale.

mod evidence;
mod facts;
mod history;
mod lifetime;
mod promotion;
pub mod ranking;
mod scans;

use std::collections::BTreeMap;

pub(crate) use evidence::SAFETY;
use evidence::{AFTER_REMOVAL, Evidence, UNLEARNED, has_any, judge};
pub use facts::{FlagFacts, Import};
pub use history::{CodeReferences, DailyUsage, FlagHistory, FlagType};
pub(crate) use lifetime::HAZARD;
pub use lifetime::{Lifetime, removal_probability};
pub use promotion::Report;
pub use scans::Scan;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::classifier::{Classifier, Example, Feature};
use crate::model::Parts;
use crate::training::{compete, compete_unless};
use crate::{Algorithm, Cancel, Error, Factor, Kind, Model, Training};

pub const SAFE_PROBABILITY: f64 = 0.9;
pub const REVIEW_PROBABILITY: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Category {
    SafeToRemove,
    Review,
    Healthy,
    Exempt,
}

impl Category {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SafeToRemove => "safe_to_remove",
            Self::Review => "review",
            Self::Healthy => "healthy",
            Self::Exempt => "exempt",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assessment {
    pub key: String,
    pub category: Category,
    /// That removal is safe. The safety rules change the category, not this number.
    pub probability: f64,
    /// Today if the flag is safe to remove or needs a review, otherwise the median removal day of similar flags.
    /// `None` if it is exempt or that day is over 1,800 days away.
    pub stale_day: Option<i64>,
    pub reasons: Vec<String>,
    pub factors: Vec<Factor>,
    pub from_prior: bool,
}

/// # Errors
/// If `model` is not a stale-flag model.
pub fn assess(model: &Model, flag: &FlagHistory, today: i64) -> Result<Assessment, Error> {
    assess_facts(model, &FlagFacts::new(flag.clone(), None), today)
}

/// # Errors
/// If `model` is not a stale-flag model.
pub fn assess_facts(model: &Model, facts: &FlagFacts, today: i64) -> Result<Assessment, Error> {
    let Parts::Stale {
        safety,
        hazard,
        ranking,
    } = &model.0
    else {
        return Err(model.wrong_kind(Kind::Stale));
    };

    let flag = &facts.history;
    let key = flag.key.clone();
    let from_prior = model.is_prior();
    if flag.flag_type == FlagType::Permanent {
        let category = Category::Exempt;
        let reasons = vec!["Permanent flags are exempt".into()];
        return Ok(Assessment {
            key,
            category,
            probability: 0.0,
            stale_day: None,
            reasons,
            factors: vec![],
            from_prior,
        });
    }

    let evidence = Evidence::new(flag, today);
    let features = evidence.features();
    let prior = Classifier::prior(&SAFETY);
    let classifier = judge(safety, &prior, &Feature::values(&features));

    let marked = facts.import.as_ref().filter(|import| import.is_stale);
    let (category, rule) = if let Some((category, reason)) = evidence.fixed_category(facts) {
        (category, Some(reason))
    } else {
        let objection = evidence.objection(facts);
        let category = match classifier.probability(&Feature::values(&features)) {
            SAFE_PROBABILITY.. if objection.is_none() => Category::SafeToRemove,
            SAFE_PROBABILITY.. => Category::Review,
            REVIEW_PROBABILITY.. if evidence.has_settled() => Category::Review,
            _ if marked.is_some() && flag.kept_day.is_none() => Category::Review,
            _ => Category::Healthy,
        };

        (category, objection.map(String::from))
    };

    let is_rule_decisive = category == Category::Review && evidence.fixed_category(facts).is_some();
    let category = if evidence.meets_plain_rule() && category != Category::SafeToRemove {
        Category::Review
    } else {
        category
    };

    let classifier = ranking
        .as_deref()
        .filter(|_| category == Category::Review)
        .unwrap_or(classifier);

    let from_prior = classifier.algorithm() == Algorithm::Prior;
    let (probability, factors) = classifier.explain(&SAFETY, features);
    let is_candidate = matches!(category, Category::SafeToRemove | Category::Review);
    let observation = evidence.observation().filter(|_| is_candidate);

    // A contradiction in the evidence matters more than what was seen, and an objection less.
    let leading = if is_rule_decisive {
        [rule, observation]
    } else {
        [observation, rule]
    };
    let rule = leading
        .into_iter()
        .flatten()
        .chain(marked.map(|import| format!("Marked stale in {}", import.source)));

    let supporting = factors.iter().filter(|factor| match category {
        Category::SafeToRemove => factor.contribution > 0.0,
        Category::Healthy => factor.contribution < 0.0,
        _ => true,
    });

    let mut reasons: Vec<String> = rule
        .chain(supporting.take(3).map(|factor| factor.description.clone()))
        .collect();
    if reasons.is_empty() {
        reasons.push(format!(
            "Removal is safe for {:.0}% of similar flags",
            probability * 100.0
        ));
    }

    let remaining = match category {
        Category::SafeToRemove | Category::Review => Some(0),
        _ => lifetime::median_remaining_days(
            hazard,
            flag.flag_type,
            today.saturating_sub(flag.created_day),
        ),
    };

    let stale_day = remaining.map(|days| today.saturating_add(days));
    Ok(Assessment {
        key,
        category,
        probability,
        stale_day,
        reasons,
        factors,
        from_prior,
    })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Archive,
    Restore,
    #[default]
    Keep,
}

impl Action {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Archive => "archive",
            Self::Restore => "restore",
            Self::Keep => "keep",
        }
    }
}

/// A person's decision about a flag, with the evidence at that time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    pub key: String,
    pub day: i64,
    pub action: Action,
    /// Not read for a restore.
    pub features: Vec<f64>,
}

impl Decision {
    /// `flag` is the state before the action.
    pub fn new(flag: &FlagHistory, action: Action, day: i64) -> Self {
        Self {
            key: flag.key.clone(),
            day,
            action,
            features: Feature::values(&Evidence::new(flag, day).features()),
        }
    }

    /// An archive on `day`, with the evidence from [`FlagHistory::last_day_in_code`]. `flag` has that day's definition.
    /// Later evidence shows only that somebody removed the code, which is the decision to predict.
    pub fn archive(flag: FlagHistory, last_day_in_code: i64, day: i64) -> Self {
        Self {
            day,
            ..Self::new(
                &flag.while_in_code(last_day_in_code),
                Action::Archive,
                last_day_in_code,
            )
        }
    }
}

/// Keeps each flag's latest example of each outcome, so that repeating a decision adds no weight.
/// An example is dated by the day on which its outcome became known.
fn examples(decisions: &[Decision], today: i64) -> Vec<Example> {
    let mut ordered: Vec<&Decision> = decisions
        .iter()
        .filter(|decision| decision.day <= today)
        .collect();

    ordered.sort_by_key(|decision| decision.day);
    let mut latest = BTreeMap::new();
    for decision in ordered {
        // Hash order mixes one day's decisions, so a bulk clean-up leaves both outcomes held out.
        let flag: [u8; 32] = Sha256::digest(&decision.key).into();
        if decision.action != Action::Restore {
            latest.insert(
                (flag, decision.action == Action::Archive),
                (decision.day, decision),
            );
        } else if let Some((_, archive)) = latest.remove(&(flag, true)) {
            latest.insert((flag, false), (decision.day, archive));
        }
    }

    let example = |((_, label), (day, decision)): (([u8; 32], bool), (i64, &Decision))| {
        let mut features = decision.features.clone();
        for (value, (name, _)) in features.iter_mut().zip(SAFETY.features) {
            *value = if UNLEARNED.contains(name) {
                0.0
            } else {
                *value
            };
        }

        Example {
            day,
            features,
            label,
        }
    };

    latest.into_iter().map(example).collect()
}

/// The model with the priors for its probabilities, if it learned them from evidence after the code was removed.
/// Earlier releases trained such models.
pub fn without_hindsight(model: &Model) -> Option<Model> {
    let Parts::Stale { safety, hazard, .. } = &model.0 else {
        return None;
    };
    let leaks =
        has_any(&safety.importances, AFTER_REMOVAL) || has_any(&safety.importances, UNLEARNED);
    (leaks && safety.algorithm() != Algorithm::Prior).then(|| {
        Model(Parts::Stale {
            safety: Classifier::prior(&SAFETY),
            hazard: hazard.clone(),
            ranking: None,
        })
    })
}

/// Challenges the probability model with `decisions` and the date model with `lifetimes`.
/// Decisions of one day must be in the order they were made.
///
/// # Errors
/// If the decisions are too few or one-sided and the date model did not improve either, or on cancellation.
pub fn train(
    champion: &Model,
    decisions: &[Decision],
    lifetimes: &[Lifetime],
    today: i64,
    cancel: Cancel,
) -> Result<Training, Error> {
    train_for(
        &Report::default(),
        champion,
        decisions,
        lifetimes,
        today,
        cancel,
    )
}

/// Like [`train`], but promotes no challenger that would damage this report.
///
/// # Errors
/// As for [`train`].
pub fn train_for(
    current: &Report,
    champion: &Model,
    decisions: &[Decision],
    lifetimes: &[Lifetime],
    today: i64,
    cancel: Cancel,
) -> Result<Training, Error> {
    let mut model = champion.clone();
    let Parts::Stale { safety, hazard, .. } = &mut model.0 else {
        return Err(champion.wrong_kind(Kind::Stale));
    };
    let previous = hazard.clone();
    let dates = match compete(
        &HAZARD,
        hazard,
        lifetime::examples(lifetimes, today),
        cancel,
    ) {
        Ok(report) => (*hazard != previous).then_some(report),
        Err(Error::NotEnoughData { .. } | Error::OneClass { .. }) => None,
        Err(error) => return Err(error),
    };

    let mut examples = examples(decisions, today);
    examples.retain(|example| !has_any(&example.features, AFTER_REMOVAL));
    let probabilities = compete_unless(
        &|serving, challenger, parts| current.veto(serving, challenger, parts),
        &SAFETY,
        safety,
        examples,
        cancel,
    );

    let report = match (probabilities, dates) {
        (Ok(report), Some(dates)) => Training {
            reason: format!("{} Stale dates: {}", report.reason, dates.reason),
            ..report
        },
        (Err(error @ (Error::NotEnoughData { .. } | Error::OneClass { .. })), Some(dates)) => {
            Training {
                reason: format!(
                    "Stale dates: {} Probabilities are unchanged: {error}.",
                    dates.reason
                ),
                ..dates
            }
        }
        (result, _) => result?,
    };

    report.finish(champion, &model)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_relabels_the_archive_and_repeats_count_once() {
        use Action::{Archive, Keep, Restore};
        let log = [
            ("a", 2, Restore),
            ("a", 1, Archive),
            ("b", 3, Keep),
            ("b", 4, Keep),
            ("a", 5, Archive),
            ("c", 6, Restore),
            ("a", 99, Restore),
        ];

        let log = log.map(|(key, day, action)| Decision {
            key: key.into(),
            day,
            action,
            features: vec![],
        });

        let mut found: Vec<_> = examples(&log, 10)
            .iter()
            .map(|example| (example.day, example.label))
            .collect();

        found.sort_unstable();
        assert_eq!(found, [(2, false), (4, false), (5, true)]);
    }
}
