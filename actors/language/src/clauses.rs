//! Reads the optional clauses of a change: guardrails, start time, pace and shares.

use crate::grammar::{Match, remove, take};
use crate::intent::MAX_STAGES;
use crate::lookup::runs;
use crate::token::{Kind, Token, tag};
use crate::{Guardrail, Intent, Parser, dates};

pub fn guardrails(
    parser: &Parser,
    tokens: &mut Vec<Token>,
    intent: &mut Intent,
) -> Result<(), String> {
    let margin = if tokens.has("guardrail") && !tokens.has("two_margins") {
        number(tokens, "margin")
    } else {
        None
    };

    while let Some(range) = tokens.locate("guardrail", 0) {
        let flags: Vec<Token> = tokens
            .get(range.clone())
            .unwrap_or_default()
            .iter()
            .filter(|token| token.flag().is_some())
            .cloned()
            .collect();

        let clause: Vec<Token> = tokens.splice(range, flags).collect();
        let metrics = runs(&clause, |token| token.is_in_class("METRIC_WORD"));

        // In "watch revenue and roll back if it drops", "it" is the metric.
        let refers_back = !intent.guardrails.is_empty() && clause.has("if_it");
        intent.default_guardrails |= metrics.is_empty() && !refers_back;
        let mut limits = 0;
        for (at, range) in metrics.iter().enumerate() {
            let metric =
                parser.find_metric(&clause.get(range.clone()).unwrap_or_default().text())?;
            let end = metrics.get(at + 1).map_or(clause.len(), |next| next.start);
            let mut predicate = clause.get(range.end..end).unwrap_or_default();
            if predicate.is("conjunction") {
                predicate = clause
                    .get(range.end..metrics.get(at + 2).map_or(clause.len(), |next| next.start))
                    .unwrap_or_default();
            }

            let direction = (predicate.has("rises") || predicate.has("falls"))
                .then(|| predicate.has("falls") != clause.has("ceiling"));

            // "A guardrail on errors under 2%" states the goal, not the breach, so only a condition gives the direction.
            let higher_is_better =
                direction.filter(|_| clause.has("back_out") || clause.has("ceiling"));
            let mut guardrail = Guardrail {
                metric,
                higher_is_better,
                ..Guardrail::default()
            };

            let is_absolute = predicate.has("absolute") && !predicate.has_word("by");
            match predicate
                .iter()
                .find(|token| token.number().is_some())
                .map(|token| &token.kind)
            {
                Some(Kind::Percent(percent)) if is_absolute => {
                    guardrail.threshold = Some(percent / 100.0)
                }
                Some(Kind::Percent(percent)) if predicate.has("relative_limit") => {
                    guardrail.margin_percent = Some(*percent)
                }
                Some(Kind::Number(number)) if is_absolute => guardrail.threshold = Some(*number),
                None if metrics.len() == 1 && clause.has("leading_margin") => {
                    guardrail.margin_percent = clause.numbers().pop()
                }
                _ => {}
            }

            limits += usize::from(guardrail.threshold.or(guardrail.margin_percent).is_some());
            intent.guardrails.push(guardrail);
        }

        if limits < clause.numbers().len() {
            return Err(format!(
                "Is the limit in \"{}\" relative or absolute? Say, for example, \"roll back if errors rise by 5%\".",
                clause.text()
            ));
        }
    }

    if margin.is_some() {
        let [
            Guardrail {
                margin_percent: unset @ None,
                ..
            },
        ] = intent.guardrails.as_mut_slice()
        else {
            return Err("Which metric does the margin apply to?".to_owned());
        };

        *unset = margin;
    }

    intent.default_guardrails |= remove(tokens, "any_guardrail") && intent.guardrails.is_empty();
    Ok(())
}

#[derive(Default)]
pub struct Pace {
    pub is_gradual: bool,
    is_even: bool,
    increment: Option<f64>,
    interval: Option<f64>,
}

fn hours(clause: &[Token]) -> Option<f64> {
    clause.iter().find_map(|token| match token.word.as_str() {
        "hourly" => Some(1.0),
        "daily" => Some(24.0),
        "weekly" => Some(168.0),
        _ => token.hours(),
    })
}

fn number(tokens: &mut Vec<Token>, rule: &str) -> Option<f64> {
    take(tokens, rule)?.numbers().pop()
}

pub fn timing(tokens: &mut Vec<Token>, intent: &mut Intent, now: i64) -> Result<Pace, String> {
    let time = |clause: &[Token]| {
        dates::future(clause, now).ok_or_else(|| {
            format!(
                "When is \"{}\"? Give a date and a time, such as \"3 March at 14:00 Berlin time\". Without a zone, it is in UTC.",
                clause.text()
            )
        })
    };

    if let Some(vague) = tokens
        .iter()
        .find(|token| token.hours().is_some() && token.word.ends_with('s'))
    {
        return Err(format!("How many {}?", vague.raw));
    }

    let mut pace = Pace::default();
    let span = take(tokens, "over_duration").unwrap_or_default();
    intent.hours = hours(&span);
    if let Some(clause) = take(tokens, "increment") {
        pace.increment = clause.numbers().pop();
        pace.interval = hours(&clause);
    }

    pace.interval = pace.interval.or_else(|| hours(&take(tokens, "interval")?));
    if let Some(clause) = take(tokens, "stage_count") {
        intent.count = clause.numbers().pop().map(|count| {
            if count.fract() == 0.0 {
                count as usize
            } else {
                0
            }
        });

        pace.is_even = clause.has("even");
    }

    intent.hours = intent.hours.or_else(|| {
        let at = tokens.locate("duration_before_noun", 0)?.start;
        tokens.remove(at).hours()
    });

    pace.is_gradual =
        remove(tokens, "gradual") || intent.count.is_some() || pace.increment.is_some();
    if pace.is_gradual && !tokens.has_word("starting") && !tokens.has_word("start") {
        intent.hours = intent
            .hours
            .or_else(|| hours(&take(tokens, "loose_duration")?));
    }

    let is_ramp = pace.is_gradual || tokens.has("ramp_word");
    let spreads = span.has("spreading") && (tokens.has("growing_verb") || tokens.has("share_list"));
    if !span.is_empty() && !is_ramp && !spreads {
        return Err(format!(
            "Is \"{}\" a time limit, which I cannot set? Otherwise say \"gradually\".",
            span.text()
        ));
    }

    let deadline = if is_ramp && intent.hours.is_none() {
        take(tokens, "deadline")
    } else {
        None
    };

    if let Some(range) = tokens.locate("start_time", 0) {
        // In "turn it on tomorrow", "on" belongs to the verb.
        let is_particle = tokens
            .get(range.start)
            .is_some_and(|token| token.word == "on")
            && tokens
                .iter()
                .filter(|token| matches!(token.word.as_str(), "on" | "off" | "live"))
                .count()
                == 1
            && tokens
                .get(..range.start)
                .is_some_and(|before| before.has("switch"));

        let clause: Vec<Token> = tokens
            .drain(range.start + usize::from(is_particle)..range.end)
            .collect();
        let is_now = clause.has_word("today")
            && !clause.has_word("for")
            && !clause.has("clock")
            && hours(&clause).is_none();

        if clause.has_word("for") && !tokens.has_word("schedule") && !clause.has_word("scheduled") {
            return Err(format!(
                "Does \"{}\" mean from then on? Say \"starting ...\", and schedule the end separately.",
                clause.text()
            ));
        }

        if clause.is("in_duration") && tokens.has("rolling") {
            return Err(format!(
                "Is \"{}\" the start or the length? Say \"starting in\" or \"over\".",
                clause.text()
            ));
        }

        intent.start = if is_now { None } else { Some(time(&clause)?) };
    }

    if let Some(clause) = deadline {
        intent.hours = Some((time(&clause)? - intent.start.unwrap_or(now)) as f64 / 3_600.0);
    }
    pace.is_gradual |= intent.hours.is_some() || tokens.has("then_ramp");
    if tokens
        .iter()
        .any(|token| matches!(token.kind, Kind::Percent(_)))
    {
        tag(tokens, "then_everyone", |_| Some(Kind::Percent(100.0)));
    }

    Ok(pace)
}

/// Returns whether only the verb can tell that the share is not a difference, because it lacks "to" or "at".
pub fn shares(
    tokens: &mut Vec<Token>,
    intent: &mut Intent,
    pace: &mut Pace,
) -> Result<bool, String> {
    let takes_numbers = pace.is_gradual || tokens.has("numeric_verb");
    let has_unit = |clause: &[Token]| clause.iter().any(|token| token.is_in_class("PERCENT"));
    let unitless =
        |clause: &[Token]| format!("Is \"{}\" a percentage? Write it with %.", clause.text());
    let mut may_be_relative = false;
    if let Some(range) = tokens
        .locate("start_before_flag", 0)
        .filter(|_| pace.is_gradual)
        && let Some(at) = tokens.iter().position(|token| token.flag().is_some())
    {
        let flag = tokens.remove(at);
        tokens.insert(range.start, flag);
    }

    if let Some(list) = take(tokens, "share_list").or_else(|| take(tokens, "share_range")) {
        // "From 9 to 5" may be office hours, and "3/4/26" a date.
        let numbers = list.numbers();
        let is_round = numbers
            .iter()
            .all(|number| number % 5.0 == 0.0 || *number == 1.0);
        if !has_unit(&list)
            && numbers.last() != Some(&100.0)
            && !(takes_numbers && is_round && !list.has_word("slash"))
        {
            return Err(unitless(&list));
        }

        let is_range = list.has("share_range")
            || (pace.is_gradual
                && list.has_word("to")
                && !list.has_word("then")
                && !list.has_word("and"));

        match numbers.as_slice() {
            [from, to] if is_range => {
                intent.first_percent = pace.is_gradual.then_some(*from);
                intent.percent = Some(*to);
            }
            [_, _] if !pace.is_gradual && !list.text().contains("then") => {
                return Err(format!("Which share do you mean by \"{}\"?", list.text()));
            }
            stages => {
                intent.stages = stages.to_vec();
                pace.is_gradual = true;
            }
        }
    }

    if pace.is_gradual || tokens.has("ramp_word") || tokens.numbers().len() > 1 {
        pace.is_gradual |= tokens.has("first_share") && !tokens.has_word("from");
        intent.first_percent = intent
            .first_percent
            .or_else(|| number(tokens, "first_share").filter(|_| pace.is_gradual));
    }

    if intent.percent.is_none()
        && let Some(clause) = take(tokens, "share").or_else(|| take(tokens, "bare_share"))
    {
        intent.percent = clause.numbers().pop();
        may_be_relative =
            !pace.is_gradual && !["to", "at", "="].iter().any(|word| clause.has_word(word));
        if !has_unit(&clause)
            && intent
                .percent
                .is_some_and(|share| share != 0.0 && (!takes_numbers || share <= 1.0))
        {
            return Err(unitless(&clause));
        }

        if pace.is_gradual
            && intent.first_percent.is_none()
            && clause
                .first()
                .is_some_and(|token| token.word == "at" || token.word == "with")
        {
            intent.first_percent = intent.percent.take();
        }
    }

    intent.first_percent = intent.first_percent.filter(|first| *first != 0.0);
    stages(intent, pace)?;
    Ok(may_be_relative)
}

/// Derives the stages from an increment, and the duration from an interval.
fn stages(intent: &mut Intent, pace: &Pace) -> Result<(), String> {
    let conflict = || {
        Err("The stages, their number and their timing do not agree. List the percentages and the total duration.".to_owned())
    };
    let last = intent.percent.unwrap_or(100.0);
    let even = intent
        .count
        .filter(|_| pace.is_even && intent.stages.is_empty())
        .map(|count| match intent.first_percent {
            Some(first) => (last - first) / (count as f64 - 1.0),
            None => last / count as f64,
        });

    if let Some(step) = pace.increment.or(even) {
        if !intent.stages.is_empty() {
            return conflict();
        }
        let first = intent.first_percent.take().unwrap_or(step);
        let shares =
            (0..MAX_STAGES).map(|stage| ((first + step * stage as f64) * 100.0).round() / 100.0);
        intent.stages = shares
            .take_while(|share| *share < last)
            .chain([last])
            .collect();
    }

    if let Some(interval) = pace.interval {
        if !pace.is_gradual {
            return Err(
                "I cannot repeat a change. Ask for a gradual rollout or for one scheduled change."
                    .to_owned(),
            );
        }

        let total = interval * (intent.rollout_stages(0.0).len() as f64 - 1.0);
        if intent
            .hours
            .replace(total)
            .is_some_and(|stated| stated != total && stated != total + interval)
        {
            return conflict();
        }
    }

    let differs = |stated: Option<f64>, listed: Option<&f64>| {
        stated
            .zip(listed)
            .is_some_and(|(stated, listed)| stated != *listed)
    };

    let miscounted = !intent.stages.is_empty()
        && intent
            .count
            .is_some_and(|count| count != intent.stages.len());

    if miscounted
        || differs(intent.percent, intent.stages.last())
        || differs(intent.first_percent, intent.stages.first())
    {
        return conflict();
    }

    Ok(())
}
