//! Finds the words of a question that its answer does not cover, so that no answer passes for more than it is.

use crate::catalog::words;
use crate::grammar::{Match, remove};
use crate::request::{Names, Request, Step, Verb};
use crate::token::{Kind, Token};
use crate::{Action, Clarification, Parser, conditions};

/// The rule that lists what an answer covers. `None`: the answer takes the whole sentence as its input.
fn covered_by(step: &Step) -> Option<&'static str> {
    Some(match (step.verb, step.intent.action) {
        (Verb::Flag, Action::Status) => "answers_status",
        (Verb::Flag, Action::Explain) => "answers_explain",
        (Verb::Flag, Action::History) => "answers_history",
        (Verb::Flag, Action::Search) => "answers_search",
        (Verb::Flag, Action::Recall) => "answers_recall",
        (Verb::Results, _) => "answers_results",
        (Verb::Breakdown, _) => "answers_breakdown",
        (Verb::Incidents, _) => "answers_incidents",
        (Verb::Decisions, _) => "answers_decisions",
        (Verb::Approvals, _) => "answers_approvals",
        (Verb::Policy, _) => "answers_policy",
        (Verb::Usage, _) => "answers_usage",
        (Verb::Removal, _) => "answers_removal",
        (Verb::Segment | Verb::Segments, _) => "answers_segment",
        (Verb::Audience, _) => "answers_audience",
        (Verb::Changes, _) => "answers_changes",
        (Verb::Digest, _) => "answers_digest",
        (Verb::SampleSize, _) => "answers_sample",
        (Verb::WinRate, _) => "answers_win_rate",
        (Verb::Schedules, _) => "answers_schedules",
        (Verb::Rollouts, _) => "answers_rollouts",
        (Verb::Dependencies, _) => "answers_dependencies",
        (Verb::Freezes, _) => "answers_freezes",
        (Verb::Owners, _) => "answers_owners",
        (Verb::Metrics | Verb::Campaigns, _) => "answers_listing",
        _ => return None,
    })
}

/// Marks every match, so that matches may overlap.
pub fn mark(tokens: &[Token], rule: &str, is_used: &mut [bool]) {
    let mut from = 0;
    while let Some(range) = tokens.locate(rule, from) {
        from = range.start + 1;
        // A pattern with a gap covers its ends, not what stands in the gap.
        let has_gap = range.len() > 4;
        for (at, used) in is_used
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| range.contains(at))
        {
            *used |= !has_gap || at < range.start + 2 || at + 1 == range.end;
        }
    }
}

/// The runs of tokens that are not marked.
pub fn unmarked(tokens: &[Token], is_used: &[bool]) -> Vec<Vec<Token>> {
    let marked: Vec<_> = tokens.iter().zip(is_used).collect();
    marked
        .split(|(_, is_used)| **is_used)
        .filter(|run| !run.is_empty())
        .map(|run| run.iter().map(|(token, _)| (*token).clone()).collect())
        .collect()
}

impl Parser {
    /// The phrases that neither are arguments nor say which answer is wanted.
    fn unused(&self, tokens: &[Token], steps: &[Step], rule: &str) -> Vec<Vec<Token>> {
        let is_argument = |token| steps.iter().any(|step| self.is_argument(token, step));
        let mut is_used: Vec<bool> = tokens.iter().map(is_argument).collect();
        let more = match rule {
            "answers_schedules" => Some("answers_more_schedules"),
            "answers_status" => Some("answers_more_status"),
            "answers_owners" => Some("answers_more_owners"),
            "answers_changes" => Some("answers_more_changes"),
            _ => None,
        };
        for rule in ["answers_any", rule].into_iter().chain(more) {
            mark(tokens, rule, &mut is_used);
        }

        let unread = |step| conditions::unread(tokens, step, &self.catalog.environment);
        for range in steps.iter().flat_map(unread) {
            is_used.get_mut(range).unwrap_or_default().fill(false);
        }
        unmarked(tokens, &is_used)
    }

    /// Whether the token is one of the step's arguments.
    fn is_argument(&self, token: &Token, step: &Step) -> bool {
        let intent = &step.intent;
        let description = self
            .catalog
            .flags
            .get(&intent.flag)
            .map(|flag| flag.description.as_str());

        let variants = self
            .catalog
            .flags
            .get(&intent.flag)
            .map(|flag| flag.variants.join(" "));

        let texts = [&intent.owner, &intent.author, &intent.tag, &variants]
            .into_iter()
            .flatten()
            .map(String::as_str);

        let values = intent
            .audience
            .iter()
            .flat_map(|condition| &condition.values)
            .map(String::as_str);

        let step_texts = [&intent.query, &intent.flag, &step.key, &step.value].map(String::as_str);
        let known: Vec<String> = texts
            .chain(values)
            .chain(step_texts)
            .chain(description)
            .flat_map(words)
            .collect();

        match &token.kind {
            Kind::Flag(key) if *key == intent.flag => true,
            Kind::Metric(key) if step.metrics.contains(key) => true,
            Kind::Condition(condition)
                if intent.audience.contains(condition) || condition.values.contains(&step.key) =>
            {
                true
            }
            Kind::Percent(0.0 | 100.0) if intent.state.is_some() => true,
            // Every result is at this confidence.
            Kind::Percent(95.0) if matches!(step.verb, Verb::Results | Verb::Breakdown) => true,
            Kind::Number(number) if intent.count == Some(*number as usize) => true,
            _ if token.word == "xname" => !step.key.is_empty(),
            _ => words(&token.raw).iter().all(|word| known.contains(word)),
        }
    }

    /// Adds the words that the answer leaves out. Asks back where leaving them out would turn a list into its opposite.
    pub(crate) fn accounted(
        &self,
        mut request: Request,
        text: &str,
        names: &Names,
    ) -> Result<Request, Clarification> {
        let Some(first) = request.steps.first().filter(|_| !request.is_change()) else {
            return Ok(request);
        };

        if first.verb == Verb::Experiments {
            request.unused = first.selection.unused_words()?;
            return Ok(request);
        }

        // A runbook cannot answer a question about what happened.
        if first.intent.action == Action::Runbook
            && self.subjects(text, names).is_ok_and(|about| {
                about.tokens.has("ask_past_tense") && !about.tokens.has("runbook")
            })
        {
            let question =
                "Do you want the flag's history, its incidents or its runbook?".to_owned();
            return Err(Clarification {
                question,
                is_wording: true,
            });
        }

        let (Some(rule), Ok(about)) = (covered_by(first), self.subjects(text, names)) else {
            return Ok(request);
        };
        let mut tokens = about.tokens;
        if first.has_period() && first.verb != Verb::Schedules && !remove(&mut tokens, "two_dates")
        {
            crate::grammar::take(&mut tokens, "period");
        }

        let unused = self.unused(&tokens, &request.steps, rule);
        if rule == "answers_search" {
            let query = words(&first.intent.query);
            let is_topic = tokens.has("ask_search_topic")
                && tokens.has("ask_searching")
                && !tokens.has("ask_ranking");
            let is_guess =
                !is_topic && query.iter().any(|word| !self.flag_words.contains_key(word));
            let is_negated = tokens.has("ask_excluding")
                && !first.intent.unchanged
                && !tokens.has("ask_negated_state");

            // "Target by country" names no author, and "did an agent change flags" no topic.
            let is_misread = match tokens.has("ask_changes") {
                true => {
                    query.iter().any(|word| !self.flag_words.contains_key(word))
                        && !tokens.has("ask_trouble")
                }
                false => {
                    first.intent.author.is_some()
                        && !tokens.iter().any(|token| token.is_in_class("PAST"))
                }
            };

            let is_unsupported = tokens.has("ask_ranking") || tokens.has("ask_single_users");
            if is_guess || is_misread || is_negated || is_unsupported {
                return Err(Clarification {
                    question: "I cannot filter flags that way. Ask by topic, state, owner, tag, audience or time of change.".to_owned(),
                    is_wording: true,
                });
            }
        }

        let is_about_flag = matches!(rule, "answers_status" | "answers_explain");
        let lists_all_changes = rule == "answers_changes"
            || (rule == "answers_search" && tokens.has("ask_changes") && tokens.has("ask_trouble"));
        let unknown = unused
            .iter()
            .flatten()
            .find(|token| token.kind == Kind::Word && token.is_key() && !token.is("answers_any"));

        let question = match unknown {
            _ if tokens.has("ask_later") => Some("I answer now, and cannot tell you later. A webhook can notify you.".to_owned()),
            _ if tokens.has("ask_supposing") => Some("Which change do you mean? Ask as in \"how many users would be affected if we turned on FLAG in Germany?\"".to_owned()),
            _ if tokens.has("ask_event_count") && (is_about_flag || rule == "answers_history") && !tokens.has("change_word") => {
                Some("I do not count events by period. The list of events has their totals.".to_owned())
            }
            _ if tokens.has("ask_started_by") && rule == "answers_recall" => {
                Some("To select experiments by person, ask as in \"which experiments did NAME start?\"".to_owned())
            }
            _ if tokens.has("ask_negated_audience") && !tokens.has("ask_negated_verb") && !first.intent.audience.is_empty() => {
                Some("Whom do you mean? Name what these users are, as in \"for free users\", and not what they are not.".to_owned())
            }
            _ if is_about_flag && unused.iter().any(|phrase| phrase.has("ask_changing")) && !tokens.has("question") => {
                Some("That sounds like a change, but I did not understand all of it. Send the instruction alone.".to_owned())
            }
            _ if is_about_flag && unused.iter().any(|phrase| phrase.has("ask_impact")) => {
                Some(format!("I do not estimate risks. An impact assessment of {} does.", first.intent.flag))
            }
            // An answer that leaves out a time, an amount or a name is the answer to another question. The list of all changes includes it.
            _ if !lists_all_changes && unused.iter().any(|phrase| phrase.has("ask_essential")) => {
                let words: Vec<String> = unused.iter().map(|phrase| phrase.text().replace("xname", "the experiment")).collect();
                Some(format!("I can show {}, but that leaves out \"{}\". Ask without it, or give an instruction such as \"turn on FLAG\".", first.reading(), words.join("\", \"")))
            }
            Some(key) if rule == "answers_changes" && !tokens.has("ask_trouble") => Some(self.which_flag(&key.raw)),
            _ => None,
        };

        if let Some(question) = question {
            return Err(Clarification {
                question,
                is_wording: true,
            });
        }

        request.unused = unused
            .iter()
            .map(|phrase| phrase.text().replace("xname", "the experiment"))
            .collect();

        if tokens.has("ask_request") {
            request
                .notes
                .push("This was read as a question, so nothing was changed.".to_owned());
        }

        Ok(request)
    }
}

impl Step {
    /// What a question was taken to ask for.
    pub fn reading(&self) -> String {
        let kind = match (self.verb, self.intent.action) {
            (Verb::Flag, Action::Explain) | (Verb::Audience, _) => "what these users get",
            (Verb::Flag, Action::History) | (Verb::Changes, _) => "the history of changes",
            (Verb::Flag, Action::Search) => "a list of flags",
            (Verb::Flag, Action::Recall) => "past experiments",
            (Verb::Flag, _) => "the current setup",
            (Verb::Results, _) => "the setup and overall results",
            (Verb::Breakdown, _) => "a breakdown of the results",
            (Verb::Experiments, _) => "a list of experiments",
            (Verb::Incidents, _) => "incidents and kills",
            (Verb::Decisions, _) => "decisions",
            (Verb::Approvals, _) if self.value == "inbox" => "the inbox",
            (Verb::Approvals, _) => "change requests",
            (Verb::Policy, _) => "the approval policy",
            (Verb::Usage, _) => "usage",
            (Verb::Removal, _) => "whether the flag can be removed",
            (Verb::Segment | Verb::Segments, _) => "the definition of segments",
            (Verb::Digest, _) => "a summary of the environment",
            (Verb::SampleSize, _) => "a sample size",
            (Verb::WinRate, _) => "the win rate of all past experiments",
            (Verb::Schedules, _) => "scheduled changes",
            (Verb::Rollouts, _) => "rollouts",
            (Verb::Dependencies, _) => "prerequisites",
            (Verb::Freezes, _) => "freeze windows",
            (Verb::Comparison, _) => "a comparison of environments",
            (Verb::Unused, _) => "flags without a recent evaluation",
            (Verb::Owners, _) => "the flags of each owner",
            (Verb::Campaigns, _) => "campaigns",
            _ => "the definition of metrics",
        };

        match [&self.key, &self.intent.flag]
            .into_iter()
            .find(|name| !name.is_empty())
        {
            Some(name) => format!("{kind} ({name})"),
            None => kind.to_owned(),
        }
    }
}
