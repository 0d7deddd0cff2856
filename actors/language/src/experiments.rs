//! Finds the experiment that a sentence names, and reads requests that draft, start or end one.

use featureops_proto::internal::cut::Cut;

use crate::Parser;
use crate::catalog::{normalize, words};
use crate::grammar::{Match, remove, take};
use crate::lookup::{is_slip, runs};
use crate::request::{Names, Step, Verb};
use crate::tasks::replace;
use crate::token::Token;

const MAX_NAME_WORDS: usize = 5;
const MAX_NAMED: usize = 5;

impl Parser {
    /// Replaces the words that name an experiment by `xname`. Without a cue like "test", only its own key counts.
    pub(crate) fn take_experiment(
        &self,
        tokens: &mut Vec<Token>,
        names: &Names,
        has_cue: bool,
    ) -> Result<Option<String>, String> {
        let spans = || {
            (1..=MAX_NAME_WORDS)
                .rev()
                .flat_map(|length| (0..tokens.len()).map(move |at| at..at + length))
        };

        let named = spans().find_map(|range| {
            let phrase = tokens.get(range.clone()).filter(|phrase| {
                phrase
                    .iter()
                    .all(|token| token.raw.starts_with(char::is_alphanumeric))
            })?;

            let text = normalize(&phrase.text());
            let key = names.experiments.keys().find(|key| {
                (normalize(key) == text || (text.len() > 6 && is_slip(&text, &normalize(key))))
                    && (has_cue || !self.catalog.flags.contains_key(*key))
            })?;

            Some((range, vec![key]))
        });

        let described = || {
            spans().filter(|_| has_cue).find_map(|range| {
                let phrase = tokens.get(range.clone()).filter(|phrase| {
                    phrase
                        .iter()
                        .all(|token| token.is_open() && token.word != "xname")
                        && phrase
                            .iter()
                            .any(|token| !token.is("task_generic") && !token.is("ask_result"))
                })?;

                let wanted = words(&phrase.text());
                let flag = self.find_flag(&phrase.text()).ok();
                let fits = |key: &str, experiment_flag: &str| {
                    flag.as_deref() == Some(experiment_flag)
                        || wanted.iter().all(|word| {
                            words(key)
                                .iter()
                                .chain(&words(experiment_flag))
                                .any(|known| known == word || is_slip(word, known))
                        })
                };

                let keys: Vec<_> = names
                    .experiments
                    .iter()
                    .filter(|(key, experiment)| fits(key, &experiment.flag))
                    .map(|(key, _)| key)
                    .collect();

                (!keys.is_empty()).then_some((range, keys))
            })
        };

        let Some((range, mut keys)) = named.or_else(described) else {
            return Ok(None);
        };
        let has_ended = |key: &&String| {
            names
                .experiments
                .get(*key)
                .is_some_and(|experiment| experiment.has_ended)
        };

        if !keys.iter().all(has_ended) {
            keys.retain(|key| !has_ended(key));
        }
        let [key] = keys.as_slice() else {
            return Err(format!(
                "Which experiment do you mean: {}?",
                Cut::new(&keys, 10).joined(", ")
            ));
        };

        replace(tokens, range, "xname");
        Ok(Some((*key).clone()))
    }

    /// Reads the flag, arms, metric and guardrails in any order. `None`: other words are left over.
    pub(crate) fn new_experiment(
        &self,
        tokens: &[Token],
        flag: &str,
    ) -> Result<Option<Step>, String> {
        let Some(known) = self
            .catalog
            .flags
            .get(flag)
            .filter(|_| tokens.has("task_new_test") && !tokens.has("task_test_variations"))
        else {
            return Ok(None);
        };

        let mut tokens = tokens.to_vec();
        let mut step = Step::of(Verb::CreateExperiment, flag);

        // "Test it" alone may mean to try the flag.
        if take(&mut tokens, "task_new_test").is_some_and(|head| head.is("task_bare_test"))
            && !tokens.has("task_with_metric")
        {
            return Ok(None);
        }

        tokens.retain(|token| {
            let arm = known
                .variants
                .iter()
                .find(|variant| variant.eq_ignore_ascii_case(&token.raw));

            step.shares.extend(arm.map(|arm| (arm.clone(), 0.0)));
            arm.is_none() && token.flag() != Some(flag)
        });

        remove(&mut tokens, "task_even_arms");
        let metrics = |clause: &[Token]| -> Result<Vec<String>, String> {
            let names = runs(clause, |token| !token.is("task_metric_word"));
            names
                .into_iter()
                .map(|run| self.find_metric(&clause.get(run).unwrap_or_default().text()))
                .collect()
        };

        while let Some(clause) = take(&mut tokens, "task_test_guardrail") {
            step.metrics.extend(metrics(&clause)?);
        }
        if let Some(audience) = tokens.iter().find(|token| token.condition().is_some()) {
            return Err(format!(
                "I cannot limit an experiment to \"{}\". Set up the experiment on {flag} yourself, with that audience.",
                audience.raw
            ));
        }

        if !tokens
            .iter()
            .all(|token| token.is("task_metric_word") || token.is_in_class("METRIC_WORD"))
        {
            return Ok(None);
        }

        let known = Cut::new(&self.catalog.metrics, 10);
        let [metric] = <[String; 1]>::try_from(metrics(&tokens)?).map_err(|_| {
            format!(
                "Which metric decides? Add \"with METRIC as the metric\". There are: {}.",
                known.joined(", ")
            )
        })?;

        Ok(Some(Step {
            value: metric,
            ..step
        }))
    }

    /// "Stop A and B", or "pause all running experiments".
    pub(crate) fn several_experiments(&self, tokens: &[Token], names: &Names) -> Option<Vec<Step>> {
        let mut tokens = crate::token::split(&crate::chat::sentence(tokens));
        let (range, keys): (_, Vec<String>) = match tokens.locate("task_every_test", 0) {
            Some(range) => (
                range,
                names
                    .experiments
                    .iter()
                    .filter(|(_, experiment)| experiment.is_running)
                    .map(|(key, _)| key.clone())
                    .collect(),
            ),
            None => {
                let has_cue = tokens.has("task_test");
                let next = || {
                    self.take_experiment(&mut tokens, names, has_cue)
                        .ok()
                        .flatten()
                };

                let keys: Vec<_> = std::iter::from_fn(next).take(MAX_NAMED).collect();
                (
                    tokens.locate("task_tests", 0).filter(|_| keys.len() > 1)?,
                    keys,
                )
            }
        };

        let is_miscounted = keys.is_empty() || (tokens.has_word("both") && keys.len() != 2);
        replace(&mut tokens, range, "xname");
        let step = |key| {
            experiment_change(tokens.clone(), key, names)
                .filter(|step| step.verb != Verb::ShipVariant)
        };

        let steps: Vec<Step> = keys.into_iter().map(step).collect::<Option<_>>()?;

        // "Start all experiments" would mean the drafts.
        let restarts = steps.iter().any(|step| {
            step.verb == Verb::StartExperiment
                && names
                    .experiments
                    .get(&step.key)
                    .is_some_and(|experiment| experiment.is_running)
        });

        (!is_miscounted && !restarts).then_some(steps)
    }
}

pub(crate) fn experiment_change(
    mut tokens: Vec<Token>,
    key: String,
    names: &Names,
) -> Option<Step> {
    let known = names.experiments.get(&key)?;
    let step = Step {
        key,
        ..Step::of(Verb::ShipVariant, &known.flag)
    };

    let simple = [
        ("task_start", Verb::StartExperiment),
        ("task_pause", Verb::PauseExperiment),
        ("task_stop", Verb::StopExperiment),
    ];

    if let Some((_, verb)) = simple.into_iter().find(|(rule, _)| tokens.is(rule)) {
        return Some(Step { verb, ..step });
    }
    if tokens.is("task_ship") {
        return Some(step);
    }
    let variant = |token: &Token| {
        let named = known
            .variants
            .iter()
            .find(|variant| token.raw.eq_ignore_ascii_case(variant));

        named.or(match known.variants.as_slice() {
            [control, ..] if token.is("task_control") => Some(control),
            [_, treatment] if token.is("task_treatment") => Some(treatment),
            _ => None,
        })
    };

    // "On" may be the variant or a preposition.
    (0..tokens.len()).find_map(|at| {
        let value = variant(tokens.get(at)?)?.clone();
        let original = std::mem::replace(tokens.get_mut(at)?, Token::new("xvariant"));
        let is_ship = tokens.is("task_ship");
        *tokens.get_mut(at)? = original;
        is_ship.then(|| Step {
            value,
            ..step.clone()
        })
    })
}
