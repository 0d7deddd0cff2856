//! Reads requests that change values, splits, labels, segments and metrics.

use crate::experiments::experiment_change;
use crate::grammar::{Match, remove, take};
use crate::lookup::runs;
use crate::request::{Direction, Names, Step, Verb};
use crate::token::{self, Kind, Token, merge};
use crate::{Action, Condition, Intent, Parser, SEGMENT, audience, validation};

/// `None`: the sentence is no task.
type Found = Result<Option<Step>, String>;

fn without_courtesies(mut tokens: Vec<Token>) -> Vec<Token> {
    remove(&mut tokens, "courtesy");
    take(&mut tokens, "opening");
    remove(&mut tokens, "for_speaker");
    remove(&mut tokens, "outer_comma");
    tokens
}

pub(crate) fn replace(tokens: &mut Vec<Token>, range: std::ops::Range<usize>, word: &str) {
    tokens.splice(range, [Token::new(word)]);
}

/// The one word that a rule's own words leave over.
fn argument(tokens: &[Token]) -> String {
    let found = tokens
        .iter()
        .find(|token| token.flag().is_none() && !token.is("task_word"));
    found
        .map(|token| {
            token
                .raw
                .trim_start_matches(|character| character == '@' && token.kind != Kind::Quoted)
                .to_owned()
        })
        .unwrap_or_default()
}

impl Parser {
    /// Tokens in which loose references to flags are marked too.
    fn with_flags(&self, text: &str) -> Result<Vec<Token>, String> {
        Ok(self.with_loose_flag(without_courtesies(self.tokens(text)?)))
    }

    pub(crate) fn with_loose_flag(&self, mut tokens: Vec<Token>) -> Vec<Token> {
        if tokens.iter().all(|token| token.flag().is_none()) {
            let names = runs(&tokens, |token| {
                token.is_name() && token.kind == Kind::Word && !token.is("task_generic")
            });
            let whole = |run: &std::ops::Range<usize>| {
                Some((
                    run.clone(),
                    self.find_flag(&tokens.get(run.clone())?.text()).ok()?,
                ))
            };

            // "The feed layout" names a variant and its flag.
            let after_variant = |run: &std::ops::Range<usize>| {
                let variant = &tokens.get(run.start)?.word;
                let found = whole(&(run.start + 1..run.end))?;
                self.catalog
                    .flags
                    .get(&found.1)?
                    .variants
                    .contains(variant)
                    .then_some(found)
            };

            if let Some((run, key)) = names
                .iter()
                .find_map(|run| whole(run).or_else(|| after_variant(run)))
            {
                merge(&mut tokens, run, Kind::Flag(key));
            }
        }

        tokens
    }

    pub(crate) fn task_change(&self, text: &str, names: &Names) -> Found {
        let tokens = self.with_flags(text)?;
        let flag = tokens.iter().find_map(Token::flag).unwrap_or_default();
        let edits = [
            ("task_owner", Verb::SetOwner),
            ("task_tag", Verb::AddTag),
            ("task_untag", Verb::RemoveTag),
            ("task_describe", Verb::SetDescription),
        ];

        if let Some((_, verb)) = edits.into_iter().find(|(rule, _)| tokens.is(rule)) {
            return Ok(Some(Step {
                value: argument(&tokens),
                ..Step::of(verb, flag)
            })
            .filter(|step| !step.value.is_empty()));
        }

        if tokens.is("task_unschedule") {
            return Ok(Some(Step::of(Verb::CancelSchedules, flag)));
        }
        for found in [
            self.new_experiment(&tokens, flag),
            self.split(&tokens, flag),
            Ok(relative_value(&tokens, flag).filter(|_| names.number_flags.contains(flag))),
            self.new_value(&tokens, flag, names),
            relative_share(&tokens, flag)
                .map(|step| step.filter(|_| !names.number_flags.contains(flag))),
            self.segment_change(&tokens, text),
        ] {
            if let Some(step) = found? {
                return Ok(Some(step));
            }
        }

        let mut plain = without_courtesies(token::split(text));
        if plain.is("task_new_metric") {
            let name = plain
                .iter()
                .skip_while(|token| token.word != "metric")
                .skip(1)
                .find(|token| !matches!(token.word.as_str(), "called" | "named" | "for"));

            let said = ["count", "revenue", "lower", "higher"]
                .into_iter()
                .filter(|word| plain.has_word(word));
            return Ok(Some(Step {
                key: name.map(|token| token.raw.clone()).unwrap_or_default(),
                value: said.collect::<Vec<_>>().join(" "),
                ..Step::of(Verb::CreateMetric, "")
            }));
        }

        let is_review = plain.has("task_review");
        let has_cue = plain.has("task_test") || plain.has_word("winner");
        if let Some(key) = self
            .take_experiment(&mut plain, names, has_cue)
            .ok()
            .flatten()
            .filter(|_| !is_review)
        {
            return Ok(experiment_change(plain, key, names));
        }

        if is_review || (plain.has("task_elsewhere") && flag.is_empty()) {
            return Err("A person does that after reading it: open the change, decision, incident or campaign.".to_owned());
        }
        Ok(None)
    }

    /// On a number flag a bare number is a value, and on a string flag a new quotation is.
    fn new_value(&self, tokens: &[Token], flag: &str, names: &Names) -> Found {
        let Some((known, range)) = self
            .catalog
            .flags
            .get(flag)
            .zip(tokens.locate("task_setting", 0))
        else {
            return Ok(None);
        };

        let Some((value, rest)) = tokens.get(range.end..).and_then(<[Token]>::split_first) else {
            return Ok(None);
        };
        let value = match value.kind {
            Kind::Number(number) if names.number_flags.contains(flag) => number.to_string(),
            Kind::Quoted if !known.variants.is_empty() && !known.variants.contains(&value.raw) => {
                serde_json::Value::from(value.raw.as_str()).to_string()
            }
            _ => return Ok(None),
        };

        let rest = rest.iter().skip_while(|token| token.is("task_value_unit"));
        let named = tokens.iter().filter(|token| token.flag().is_some());
        let mut intent = self.change(
            [Token::new("enable")]
                .iter()
                .chain(named)
                .chain(rest)
                .cloned()
                .collect(),
        )?;

        intent.variant = known.variants.first().cloned();
        let intent = Intent {
            variant: None,
            ..validation::validate(intent, &self.catalog)?
        };

        Ok(Some(Step {
            verb: Verb::SetValue,
            intent,
            value,
            ..self.with_unit(tokens)
        }))
    }

    fn segment_change(&self, tokens: &[Token], text: &str) -> Found {
        let plain = without_courtesies(token::split(text));
        if let Some(head) = plain.locate("task_new_segment", 0) {
            let key = plain
                .get(head.end - 2)
                .map(|token| token.raw.clone())
                .unwrap_or_default();

            let mut rest = self.tokens(&format!(
                "for {}",
                crate::chat::sentence(plain.get(head.end..).unwrap_or_default())
            ))?;

            let mut intent = Intent::default();
            audience::read(&mut rest, &mut intent)?;
            if !rest.is_empty() || intent.audience.is_empty() {
                return Err(format!(
                    "Who is in {key}? Say, for example, \"for users with plan = pro\"."
                ));
            }

            return Ok(Some(Step {
                verb: Verb::CreateSegment,
                intent,
                key,
                ..Step::default()
            }));
        }

        let mut tokens = tokens.to_vec();
        let is_segment = |token: &Token| {
            token
                .condition()
                .is_some_and(|condition| condition.attribute == SEGMENT)
        };

        let Some(at) = tokens.iter().position(is_segment) else {
            return Ok(None);
        };
        let key = tokens
            .get(at)
            .and_then(Token::condition)
            .map(|condition| condition.values.concat())
            .unwrap_or_default();

        replace(&mut tokens, at..at + 1, "xname");
        let verb = [
            ("task_join", Verb::AddToSegment),
            ("task_leave", Verb::RemoveFromSegment),
        ]
        .into_iter()
        .find(|(rule, _)| tokens.is(rule));

        let users = tokens
            .iter()
            .filter_map(Token::condition)
            .flat_map(|condition| condition.values.clone())
            .collect();

        let intent = Intent {
            audience: vec![Condition {
                values: users,
                ..Condition::new(crate::USER, "")
            }],
            ..Intent::default()
        };

        Ok(verb.map(|(_, verb)| Step {
            verb,
            intent,
            key,
            ..Step::default()
        }))
    }

    /// "I want to improve checkout conversion."
    pub(crate) fn goal(&self, text: &str) -> Option<Step> {
        let tokens = self.with_flags(text).ok()?;
        let is_goal = token::split(text).has("task_wants")
            && tokens
                .iter()
                .all(|token| token.flag().is_none() || token.raw.contains(' ') || !token.is_key())
            && tokens.numbers().is_empty()
            && self
                .parse(text)
                .is_ok_and(|parsed| parsed.action == Action::Improve);

        let intent = Intent {
            action: Action::Improve,
            query: text.trim().to_owned(),
            ..Intent::default()
        };

        is_goal.then(|| Step {
            verb: Verb::DraftForGoal,
            intent,
            ..Step::default()
        })
    }

    /// "Split it 70/30 between grid and feed."
    fn split(&self, tokens: &[Token], flag: &str) -> Found {
        let Some(known) = self
            .catalog
            .flags
            .get(flag)
            .filter(|_| tokens.has("task_splitting"))
        else {
            return Ok(None);
        };

        // "Between all three variants" gives no share.
        let mut tokens = tokens.to_vec();
        if let Some(count) = tokens.locate("task_variant_count", 0)
            && tokens.get(count.start).and_then(Token::number) == Some(known.variants.len() as f64)
        {
            tokens.remove(count.start);
        }

        let variant = |token: &Token| {
            known
                .variants
                .iter()
                .find(|variant| variant.eq_ignore_ascii_case(&token.raw))
        };

        let is_part = |token: &Token| {
            token.flag() == Some(flag) || variant(token).is_some() || token.is("task_split_word")
        };
        let mut variants: Vec<String> = tokens.iter().filter_map(variant).cloned().collect();
        let numbers = tokens.numbers();
        let is_even = numbers.is_empty()
            || (numbers.iter().all(|share| Some(share) == numbers.first())
                && numbers.iter().sum::<f64>() >= 99.0);
        if variants.is_empty() && is_even {
            variants.clone_from(&known.variants);
        }
        let is_complete = if numbers.is_empty() {
            tokens.has("task_evenly")
        } else {
            numbers.len() == variants.len()
        };

        let distinct: std::collections::BTreeSet<_> = variants.iter().collect();
        if !tokens.iter().all(is_part) || !is_complete || distinct.len() < variants.len().max(2) {
            return Ok(None);
        }
        let total: f64 = numbers.iter().sum();
        if !numbers.is_empty()
            && ((total - 100.0).abs() > if is_even { 1.0 } else { 1e-6 }
                || numbers.iter().any(|share| *share < 0.0))
        {
            return Err(format!(
                "The shares add up to {total}%. Give shares that add up to 100%."
            ));
        }

        let shares = if is_even {
            vec![100.0 / variants.len() as f64; variants.len()]
        } else {
            numbers
        };

        Ok(Some(Step {
            shares: variants.into_iter().zip(shares).collect(),
            ..Step::of(Verb::Split, flag)
        }))
    }
}

/// On a number flag, "by 10" and "double" are about the value.
fn relative_value(tokens: &[Token], flag: &str) -> Option<Step> {
    let sign = if tokens.has("task_down") { -1.0 } else { 1.0 };
    if tokens.is("task_scale") && !tokens.has("rollout_noun") {
        return Some(Step {
            amount: 2.0_f64.powf(sign),
            ..Step::of(Verb::ScaleValue, flag)
        });
    }
    let amount = tokens
        .numbers()
        .pop()
        .filter(|_| tokens.is("task_add_value"))?
        * sign;
    Some(Step {
        amount,
        ..Step::of(Verb::AddValue, flag)
    })
}

fn relative_share(tokens: &[Token], flag: &str) -> Found {
    let direction = if tokens.has("task_down") {
        Direction::Down
    } else {
        Direction::Up
    };

    let (verb, amount) = match tokens.numbers().as_slice() {
        [] if tokens.is("task_scale") => (
            Verb::ScaleShare,
            if direction == Direction::Up { 2.0 } else { 0.5 },
        ),
        [_] if !tokens.is("task_adjust") || !(tokens.has("task_up") || tokens.has("task_down")) => {
            return Ok(None);
        }
        [points] if tokens.has("task_points") => (
            Verb::AddShare,
            if direction == Direction::Up {
                *points
            } else {
                -points
            },
        ),
        [percent] if tokens.has_word("by") => {
            return Err(format!(
                "Is that {percent} percentage points, or {percent}% of today's share? Say \"by {percent} points\", or give the new share."
            ));
        }
        _ => return Ok(None),
    };

    let intent = Intent {
        action: Action::Enable,
        flag: flag.to_owned(),
        ..Intent::default()
    };

    Ok(Some(Step {
        verb,
        intent,
        amount,
        direction: Some(direction),
        ..Step::default()
    }))
}
