//! Reads a question in two steps: what it is about, then which kind of answer it wants.
//!
//! The answer about a flag, experiment or segment is complete, so the kind only has to be roughly right.
//! [`crate::coverage`] then reports the words that the answer does not cover.

use featureops_proto::internal::cut::Cut;

use crate::chat::{parts, sentence};
use crate::grammar::{ASKED_SPELLING, Match, VOCABULARY, remove, take};
use crate::lookup::{is_slip, runs};
use crate::request::{Names, Step, Verb};
use crate::token::{self, Kind, Token, merge};
use crate::{Action, Condition, Intent, Parser, SEGMENT, USER};

const MAX_SUBJECTS: usize = 5;
const MAX_EXPERIMENTS: usize = 20;

/// `None`: it is no question of these kinds.
type Found = Result<Option<Vec<Step>>, String>;

/// A question's tokens, in which `xname` stands for each of its experiments.
pub(crate) struct Subjects {
    pub tokens: Vec<Token>,
    flags: Vec<String>,
    experiments: Vec<String>,
    segment: Option<String>,
    metrics: Vec<String>,
    conditions: Vec<Condition>,
}

impl Subjects {
    fn has_user(&self) -> bool {
        self.conditions
            .iter()
            .any(|condition| condition.attribute == USER)
    }

    fn has(&self, rule: &str) -> bool {
        self.tokens.has(rule)
    }

    /// One step for each flag, or one for all flags.
    fn on_flags(&self, step: &Step) -> Vec<Step> {
        let step_on = |flag: &String| Step {
            intent: Intent {
                flag: flag.clone(),
                ..step.intent.clone()
            },
            ..step.clone()
        };
        if self.flags.is_empty() {
            vec![step.clone()]
        } else {
            self.flags.iter().map(step_on).collect()
        }
    }
}

fn unique(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    all.filter(|key| seen.insert(key.clone()))
        .take(MAX_SUBJECTS)
        .collect()
}

pub(crate) fn without_opening(tokens: &[Token]) -> Vec<Token> {
    let mut tokens = tokens.to_vec();
    remove(&mut tokens, "courtesy");
    take(&mut tokens, "opening");
    tokens
}

fn asks(clause: &[Token]) -> bool {
    let mut tokens = without_opening(clause);
    remove(&mut tokens, "outer_comma");
    tokens.has("ask_opening")
        || ((tokens.has("ask_fragment") || tokens.has("ask_noun")) && !tokens.has("command"))
}

fn valued(verb: Verb, value: &str) -> Step {
    Step {
        value: value.to_owned(),
        ..Step::of(verb, "")
    }
}

fn about_flag(action: Action, audience: Vec<Condition>) -> Step {
    Step {
        intent: Intent {
            action,
            audience,
            ..Intent::default()
        },
        ..Step::default()
    }
}

impl Parser {
    pub(crate) fn respelled(&self, text: &str) -> Vec<Token> {
        let mut tokens = token::split(text);
        for token in tokens
            .iter_mut()
            .filter(|token| token.kind == Kind::Word && token.word.len() > 4)
        {
            let is_known = VOCABULARY.contains(token.word.as_str())
                || ASKED_SPELLING
                    .iter()
                    .any(|known| known.starts_with(&token.word))
                || self
                    .flag_words
                    .contains_key(&crate::catalog::normalize(&token.word));

            if let Some(word) = ASKED_SPELLING
                .iter()
                .find(|word| !is_known && is_slip(&token.word, word))
            {
                *token = Token::new(word);
            }
        }

        // "The most recent change" names no period.
        let range = tokens.locate("ask_latest_word", 0).unwrap_or_default();
        for token in tokens
            .get_mut(range)
            .into_iter()
            .flatten()
            .filter(|token| token.word == "recent")
        {
            *token = Token::new("latest");
        }

        tokens
    }

    pub(crate) fn subjects(&self, text: &str, names: &Names) -> Result<Subjects, String> {
        let mut plain = self.respelled(text);
        let mut experiments = Vec::new();

        // "Which signup tests lost?" asks for a list, even if one experiment is about signups.
        let mut has_cue = plain.has("ask_experiment_cue")
            && !plain.has("task_past")
            && !plain.has("ask_by_outcome")
            && (!plain.has("ask_sample") || plain.has("task_test") || !plain.has_word("detect"));
        while experiments.len() < MAX_SUBJECTS {
            let before = plain.clone();
            let Some(key) = self.take_experiment(&mut plain, names, has_cue)? else {
                break;
            };

            // "The guest checkout test" is not the experiment on `new-checkout`.
            let at = plain
                .iter()
                .position(|token| token.word == "xname")
                .unwrap_or_default();

            let is_qualified = plain.get(at.wrapping_sub(1)).is_some_and(|word| {
                word.is_name()
                    && !["answers_any", "answers_breakdown"]
                        .iter()
                        .any(|rule| word.is(rule))
            });

            if std::mem::take(&mut has_cue) && is_qualified {
                plain = before;
                continue;
            }

            experiments.push(key);
        }

        let mut tokens = self.tokens(&sentence(&plain))?;
        let is_unknown =
            |token: &Token| token.kind == Kind::Word && token.is_name() && !token.is("ask_known");
        if experiments.is_empty() && tokens.iter().all(|token| token.flag().is_none()) {
            let found = runs(&tokens, is_unknown).into_iter().filter_map(|run| {
                // A verb may follow the name, as in "did checkout break".
                let ends = (run.start + 1..=run.end).rev().take(2);
                ends.filter(|end| {
                    *end == run.end
                        || tokens
                            .get(*end)
                            .is_some_and(|next| next.is("ask_predicate"))
                })
                .find_map(|end| {
                    Some((
                        run.start..end,
                        self.find_flag(&tokens.get(run.start..end)?.text()).ok()?,
                    ))
                })
            });

            for (run, key) in found.collect::<Vec<_>>().into_iter().rev() {
                merge(&mut tokens, run, Kind::Flag(key));
            }
        }

        let mut tokens = without_opening(&tokens);
        remove(&mut tokens, "outer_comma");
        let conditions: Vec<Condition> = tokens
            .iter()
            .filter_map(Token::condition)
            .cloned()
            .collect();

        let metric = |token: &Token| {
            if let Kind::Metric(key) = &token.kind {
                Some(key.clone())
            } else {
                None
            }
        };

        Ok(Subjects {
            flags: unique(tokens.iter().filter_map(Token::flag).map(str::to_owned)),
            experiments: unique(experiments.into_iter()),
            segment: conditions
                .iter()
                .find(|condition| condition.attribute == SEGMENT)
                .map(|condition| condition.values.concat()),
            metrics: unique(tokens.iter().filter_map(metric)),
            conditions,
            tokens,
        })
    }

    /// The steps that answer a message which asks for information and gives no instruction.
    pub(crate) fn inquiry(&self, text: &str, names: &Names) -> Found {
        let (Ok(_), Ok(tokens)) = (
            self.prepare(text),
            self.tokens(&sentence(&self.respelled(text))),
        ) else {
            return Ok(None);
        };

        let parts = parts(&tokens);
        let is_asked = |tokens: &[Token]| {
            asks(tokens)
                || self
                    .subjects(&sentence(tokens), names)
                    .is_ok_and(|subjects| asks(&subjects.tokens))
        };

        let (asked, others): (Vec<_>, Vec<_>) =
            parts.iter().partition(|part| is_asked(part.tokens));

        // A list of experiments may also be asked for without a verb, as in "top 5 wins this year".
        let has_command = others.iter().any(|part| part.is_command()) || tokens.has("task_review");
        let is_question = !asked.is_empty() || text.contains('?');
        if !has_command
            && let Some(step) = self.selected_experiments(text, names)
            && (is_question
                || (step.selection.unused.is_empty() && !tokens.has("ask_list_statement")))
        {
            return Ok(Some(vec![step]));
        }

        let is_short_question =
            text.contains('?') && tokens.numbers().is_empty() && !tokens.has("polite_request");
        if (asked.is_empty() && !is_short_question && !asks(&tokens))
            || others
                .iter()
                .any(|part| part.is_command() && !part.offers_choice())
            || tokens.has("task_review")
        {
            return Ok(None);
        }

        // In "search is slow, what changed?", the first clause does not narrow the question.
        let has_background = others.iter().any(|part| part.tokens.has("ask_trouble"));
        if let [part] = asked.as_slice()
            && has_background
            && !part.tokens.has("ask_pronoun")
            && let Ok(steps) = self.classify(&sentence(part.tokens), names)
            && (steps.is_some() || part.tokens.has("ask_flag_filter"))
        {
            return Ok(steps);
        }

        self.classify(text, names)
    }

    /// Finds the steps that answer a question.
    fn classify(&self, text: &str, names: &Names) -> Found {
        match self.kind_of_answer(text, names)? {
            Some(steps) if steps.iter().any(|step| step.verb == Verb::Experiments) => {
                Ok(Some(vec![self.experiment_list(text)?]))
            }
            steps => Ok(steps),
        }
    }

    /// The kinds of question are tried in order, and the first that fits wins. A list of experiments gets no conditions here.
    fn kind_of_answer(&self, text: &str, names: &Names) -> Found {
        let mut about = self.subjects(text, names)?;
        let is_named = !about.experiments.is_empty();
        let is_forecast = about.has("ask_forecast")
            && !about.has("ask_operating")
            && !about.has("ask_thing")
            && !is_named
            && about.conditions.is_empty()
            && about
                .tokens
                .iter()
                .all(|token| token.flag().is_none() || !token.is_key());

        let is_elsewhere = about.has("ask_other")
            || (about.has("runbook") && !about.has("ask_digest") && !about.has("ask_postmortem"))
            || (about.has("variations") && !about.has("existing_variants"))
            || about.has("ask_advice");

        let is_own = is_named || (is_forecast && about.has("advice")) || about.has("ask_sample");
        if is_elsewhere && !is_own {
            return Ok(None);
        }
        let mut period = Intent::default();
        let original = about.tokens.clone();
        self.period(&mut about.tokens, &mut period)?;
        period.until = period.until.filter(|_| !about.has("ask_until_now"));
        let dated = |steps: Vec<Step>| {
            let date = |step: Step| Step {
                intent: Intent {
                    since: period.since,
                    until: period.until,
                    ..step.intent
                },
                ..step
            };

            Ok(Some(steps.into_iter().map(date).collect()))
        };

        if !is_named && about.has("ask_sample") && Self::experiments_on(&about, names).is_empty() {
            return Ok(Some(vec![sample_size(&about.tokens)]));
        }
        if !is_named && about.has("ask_win_rate") && !original.has("ask_rate_of") {
            return Ok(Some(vec![Step::of(Verb::WinRate, "")]));
        }
        if about.has("ask_policy") && !about.has("ask_mine") {
            return Ok(Some(about.on_flags(&Step::of(Verb::Policy, ""))));
        }
        if about.has("ask_approvals") && asks_for_inbox(&about.tokens) {
            return Ok(Some(vec![valued(Verb::Approvals, "inbox")]));
        }
        if about.has("ask_approvals") {
            let state = approval_state(&about);

            about.flags.extend(
                about
                    .experiments
                    .iter()
                    .filter_map(|key| Some(names.experiments.get(key)?.flag.clone())),
            );

            return dated(about.on_flags(&valued(Verb::Approvals, state)));
        }

        if about.has("task_campaigns") && !is_named {
            return Ok(Some(about.on_flags(&Step::of(Verb::Campaigns, ""))));
        }
        if is_forecast
            && (about.has("ask_idea") || (about.flags.is_empty() && !about.has("ask_the_test")))
            && let Some(step) = forecast(&original).filter(|_| !about.has("ask_tests"))
        {
            return Ok(Some(vec![step]));
        }

        if let Some(steps) = self.about_experiments(&about, names)? {
            return Ok(Some(steps));
        }
        if about.has("ask_blame") && !about.has("ask_incident_noun") && about.flags.is_empty() {
            return dated(vec![self.changes(&about)]);
        }
        let lists_flags = about.tokens.has_word("flags") && !about.has("ask_blame");
        if let Some(steps) = self.about_incidents(&about, lists_flags) {
            return dated(steps);
        }

        let is_memory = about.has("ask_tested")
            || (about.has("ask_lessons") && (about.has("recall") || about.has("ask_tests")));
        if (about.has("ask_tests") || about.has("task_plural_tests"))
            && !lists_flags
            && !is_memory
            && !about.has_user()
            && asks_for_list(&about)
        {
            return Ok(Some(vec![Step::of(Verb::Experiments, "")]));
        }

        if about.has("recall") || about.has("ask_tested") {
            return Ok(Some(vec![recall(&original)]));
        }

        if about.has("ask_decisions") && !about.tokens.has_word("who") && !about.has("advice") {
            return dated(about.on_flags(&Step::of(Verb::Decisions, "")));
        }
        let is_dated = period.since.or(period.until).is_some() && !original.has("ask_only_today");
        match about.flags.is_empty() || lists_flags {
            false => match Self::about_flags(&about, is_dated) {
                Some(step) if step.intent.action == Action::History => dated(about.on_flags(&step)),
                step => Ok(step.map(|step| about.on_flags(&step))),
            },
            true => match self.about_environment(&about, lists_flags).or_else(|| {
                // Whatever else is asked about a past period, its changes are the best answer.
                let is_past = is_dated && about.has("ask_past_tense") && about.metrics.is_empty();
                (is_past && !about.has("ask_flag_filter")).then(|| self.changes(&about))
            }) {
                Some(step) if matches!(step.verb, Verb::Changes | Verb::Digest) => {
                    dated(vec![step])
                }
                step => Ok(step.map(|step| vec![step])),
            },
        }
    }

    /// The steps for a question about incidents, harm, or why a flag was killed.
    fn about_incidents(&self, about: &Subjects, lists_flags: bool) -> Option<Vec<Step>> {
        let is_killed = |key: &String| self.catalog.flags.get(key).is_some_and(|flag| flag.killed);
        let asks_cause = (about.has("ask_cause")
            || (about.has("ask_resuming") && about.flags.iter().all(is_killed)))
            && !about.has_user()
            && !about.flags.is_empty();

        let asks_changes = about.has("ask_what_changed")
            || (about.has("ask_blame") && !about.has("ask_incident_noun"));
        let asks_harm = about.has("ask_harm")
            && !about.flags.is_empty()
            && !about.has("ask_removal")
            && !about.has("ask_safe_variant")
            && !about.has("advice");

        // "Why did payment errors rise?" names no flag, and its words choose the incident.
        let asks_symptom = about.has("ask_symptom")
            && about.flags.is_empty()
            && !about.has_user()
            && !about.has("ask_tests");

        if asks_symptom && !asks_changes {
            let mut step = valued(Verb::Incidents, "");
            let topic = about.tokens.iter().filter(|token| {
                token.is_open()
                    && !token.is("answers_any")
                    && !token.is("ask_cause")
                    && !token.is("ask_rise")
            });

            step.intent.query = topic.cloned().collect::<Vec<_>>().text();
            return Some(vec![step]);
        }

        if (about.has("ask_incidents")
            && (!lists_flags || about.has("ask_incident_noun"))
            && !asks_changes)
            || (asks_harm && !about.has_user() && !about.has("ask_changes"))
            || (asks_cause && (about.has("ask_kill") || about.flags.iter().all(is_killed)))
        {
            let mut step = valued(
                Verb::Incidents,
                if about.has("task_open") && about.flags.is_empty() {
                    "open"
                } else {
                    ""
                },
            );

            let topic = about
                .tokens
                .iter()
                .skip_while(|token| !token.is("ask_topic_lead"))
                .skip(1);

            let topic = topic.filter(|token| {
                token.is_open() && !token.is("answers_any") && !token.is("answers_incidents")
            });
            step.intent.query = topic
                .filter(|_| about.flags.is_empty())
                .cloned()
                .collect::<Vec<_>>()
                .text();

            return Some(about.on_flags(&step));
        }

        None
    }

    /// The experiments on the question's flags: those that have not ended, if there are any.
    fn experiments_on(about: &Subjects, names: &Names) -> Vec<String> {
        let on_flag = |flag: &String| {
            let flag_experiments = names
                .experiments
                .iter()
                .filter(|(_, experiment)| experiment.flag == *flag);
            flag_experiments
                .min_by_key(|(_, experiment)| experiment.has_ended)
                .map(|(key, _)| key.clone())
        };
        about.flags.iter().filter_map(on_flag).collect()
    }

    fn about_experiments(&self, about: &Subjects, names: &Names) -> Found {
        let mut keys = about.experiments.clone();
        if keys.is_empty()
            && (about.has("ask_result") || about.has("ask_sample"))
            && !about.has("task_past")
            && !about.has("ask_by_outcome")
        {
            keys = Self::experiments_on(about, names);
        }

        if keys.is_empty()
            && about.has("ask_the_test")
            && !about.has("task_past")
            && about.flags.is_empty()
        {
            keys.extend(
                names
                    .experiments
                    .iter()
                    .filter(|(_, experiment)| !experiment.has_ended)
                    .map(|(key, _)| key.clone()),
            );

            if keys.len() > 1 {
                return Err(format!(
                    "Which experiment do you mean: {}?",
                    Cut::new(&keys, MAX_EXPERIMENTS).joined(", ")
                ));
            }
        }

        let mut left_out = 0;
        if keys.is_empty() && about.has_user() && about.has("task_plural_tests") {
            let running = names
                .experiments
                .iter()
                .filter(|(_, experiment)| experiment.is_running);

            keys.extend(running.map(|(key, _)| key.clone()));
            left_out = keys.len().saturating_sub(MAX_EXPERIMENTS);
            keys.truncate(MAX_EXPERIMENTS);
        }

        let by = about.tokens.locate("ask_breakdown", 0).and_then(|range| {
            about
                .tokens
                .get(range)?
                .iter()
                .find(|token| !token.is("ask_breakdown_word"))
                .map(|token| match &token.kind {
                    Kind::Attribute(name) => name.clone(),
                    _ if token.word.starts_with("countr") => {
                        self.catalog.country_attribute().to_owned()
                    }
                    _ => crate::catalog::normalize(&token.word),
                })
        });

        let step = |key: &String| {
            let flag = names
                .experiments
                .get(key)
                .map(|experiment| experiment.flag.as_str())
                .unwrap_or_default();

            let mut step = Step {
                key: key.clone(),
                metrics: about.metrics.clone(),
                ..Step::of(Verb::Results, flag)
            };

            let attributes: Vec<_> = about
                .conditions
                .iter()
                .filter(|condition| condition.attribute != SEGMENT)
                .collect();

            if about.has_user() {
                step.verb = Verb::Flag;
                step.intent.action = Action::Explain;
                step.intent.audience.clone_from(&about.conditions);
            } else if about.has("ask_incident_noun") {
                step.verb = Verb::Incidents;
            } else if let Some(by) = by
                .clone()
                .or_else(|| Some(attributes.first()?.attribute.clone()))
            {
                step.intent.audience = attributes
                    .into_iter()
                    .filter(|condition| condition.attribute == by)
                    .cloned()
                    .collect();

                step.verb = Verb::Breakdown;
                step.value = by;
            } else if about.has("ask_setup") {
                "setup".clone_into(&mut step.value);
            }

            step
        };

        let mut steps: Vec<Step> = keys.iter().map(step).collect();
        if let Some(first) = steps.first_mut().filter(|_| left_out > 0) {
            let ending = if left_out == 1 { "" } else { "s" };
            first.intent.notes.push(format!(
                "This leaves out {left_out} more running experiment{ending}. Ask about one by its name."
            ));
        }
        Ok(Some(steps).filter(|steps| !steps.is_empty()))
    }

    fn about_flags(about: &Subjects, is_dated: bool) -> Option<Step> {
        let is_past =
            about.has("ask_changes") && !about.has("edit_request") && !about.has("ask_schedules");
        Some(if about.has("ask_removal") {
            Step::of(Verb::Removal, "")
        } else if about.has("advice")
            || about.has("ask_operating")
            || (about.has("ask_wish") && !about.has("ask_viewing"))
        {
            return None;
        } else if about.has_user() && !about.has("ask_who_did") {
            about_flag(Action::Explain, about.conditions.clone())
        } else if about.has("task_usage") {
            Step::of(Verb::Usage, "")
        } else if is_past || (is_dated && about.has("ask_past_tense")) || about.has("ask_why_so") {
            about_flag(Action::History, Vec::new())
        } else if about.has("task_test") && !about.has("ask_in_test") {
            Step::of(Verb::Experiments, "")
        } else if about.has("person") || !about.metrics.is_empty() || !asks_anywhere(&about.tokens)
        {
            return None;
        } else {
            let action = if about.conditions.is_empty() {
                Action::Status
            } else {
                Action::Explain
            };

            about_flag(action, about.conditions.clone())
        })
    }

    /// Questions about segments, audiences, or everything.
    fn about_environment(&self, about: &Subjects, lists_flags: bool) -> Option<Step> {
        let with_audience = |verb| {
            let intent = Intent {
                audience: about.conditions.clone(),
                ..Intent::default()
            };

            Step {
                verb,
                intent,
                ..Step::default()
            }
        };

        let asks_what_they_get =
            about.has("ask_gets") && about.has("ask_what_flags") && !about.has("ask_changes");
        Some(if about.has("ask_owners") {
            Step::of(Verb::Owners, "")
        } else if about.has("ask_schedules") {
            Step::of(Verb::Schedules, "")
        } else if !about.conditions.is_empty()
            && asks_what_they_get
            && !about.has("ask_naming")
            && !about.has("ask_segment_list")
        {
            if about.has_user() {
                about_flag(Action::Explain, about.conditions.clone())
            } else {
                with_audience(Verb::Audience)
            }
        } else if let Some(key) = about.segment.clone().filter(|_| !lists_flags) {
            let mut step = Step {
                key,
                ..with_audience(Verb::Segment)
            };

            step.intent
                .audience
                .retain(|condition| condition.attribute != SEGMENT);
            step
        } else if about.has("ask_switched")
            || (about.has("ask_changes") && !about.has("ask_flag_filter"))
        {
            self.changes(about)
        } else if lists_flags {
            return None;
        } else if about.has("ask_segments") {
            with_audience(Verb::Segments)
        } else if about.has("ask_metrics") && !about.has("ask_how_good") {
            Step {
                metrics: about.metrics.clone(),
                ..Step::of(Verb::Metrics, "")
            }
        } else if about.has("ask_digest") {
            Step::of(Verb::Digest, "")
        } else if about.has("ask_did_do") && !about.has("ask_flag_filter") {
            self.changes(about)
        } else if about.has("task_test_noun") && !about.has("advice") {
            Step::of(Verb::Experiments, "")
        } else {
            return None;
        })
    }

    fn changes(&self, about: &Subjects) -> Step {
        let mut step = Step::of(
            if about.has("ask_what_happened") {
                Verb::Digest
            } else {
                Verb::Changes
            },
            "",
        );

        let within = |rule| {
            about
                .tokens
                .locate(rule, 0)
                .and_then(|range| about.tokens.get(range))
                .unwrap_or_default()
        };

        let count = within("ask_count")
            .numbers()
            .pop()
            .map(|count| count as usize);

        step.intent.count = count.or(about.has("ask_one").then_some(1));

        // In "what did payments change?", a word of some flag's name is a team or a person.
        let asks_what_someone_did = about
            .tokens
            .iter()
            .map(|token| &token.word)
            .take(2)
            .eq(["what", "did"]);

        let is_person = |token: &&Token| {
            matches!(token.word.as_str(), "i" | "me" | "my")
                || (token.is_name()
                    && token.kind == Kind::Word
                    && !["answers_any", "answers_history", "system"]
                        .iter()
                        .any(|rule| token.is(rule))
                    && (asks_what_someone_did || !self.flag_words.contains_key(&token.word)))
        };

        let clause = within("ask_author");
        let author = clause
            .iter()
            .skip(2 * usize::from(clause.has("ask_show_me")))
            .find(is_person);

        step.intent.author = author.map(|token| {
            if token.is_name() {
                token.raw.clone()
            } else {
                "me".to_owned()
            }
        });

        step
    }
}

/// Whether a question about what waits means more than approvals.
fn asks_for_inbox(tokens: &[Token]) -> bool {
    ["attention", "eyes", "plate"]
        .into_iter()
        .any(|word| tokens.has_word(word))
}

/// Which change requests a question is about. The empty text stands for those that wait.
fn approval_state(about: &Subjects) -> &'static str {
    match (
        about.has("ask_rejected"),
        about.has("ask_settled") && !about.has("ask_waiting"),
    ) {
        (_, true) => "all",
        (true, false) => "rejected",
        (false, false) => "",
    }
}

/// The step that forecasts an idea's result. An idea needs at least two words.
fn forecast(original: &[Token]) -> Option<Step> {
    let words = original
        .iter()
        .filter(|token| token.is_open() && !token.is("ask_forecast_word"));
    let query = words.cloned().collect::<Vec<_>>().text();
    let intent = Intent {
        query,
        ..Intent::default()
    };

    intent.query.contains(' ').then(|| Step {
        verb: Verb::Forecast,
        intent,
        ..Step::default()
    })
}

/// Whether a question about experiments wants their list, and not a search of past results.
fn asks_for_list(about: &Subjects) -> bool {
    let is_plain = about.tokens.iter().all(|token| {
        token.kind != Kind::Word
            || !token.is_name()
            || token.is("answers_any")
            || token.is("ask_plain_list")
    });

    is_plain || !about.has("recall") || about.has("ask_running")
}

/// The step that searches past experiments for the question's topic.
fn recall(original: &[Token]) -> Step {
    let mut tokens = original.to_vec();
    remove(&mut tokens, "ask_beyond_recall");
    let words = tokens
        .iter()
        .filter(|token| token.is_open() && !token.is("answers_recall") && !token.is("answers_any"));
    let mut step = about_flag(Action::Recall, Vec::new());
    step.intent.query = words.cloned().collect::<Vec<_>>().text();
    step
}

fn asks_anywhere(tokens: &[Token]) -> bool {
    parts(tokens).iter().any(|part| asks(part.tokens))
}

/// `amount` is the relative lift in percent, and the intent's `percent` the baseline.
fn sample_size(tokens: &[Token]) -> Step {
    let mut tokens = tokens.to_vec();
    let mut step = Step::of(Verb::SampleSize, "");
    remove(&mut tokens, "ask_confidence");
    if let [from, to] = take(&mut tokens, "ask_two_rates")
        .unwrap_or_default()
        .numbers()
        .as_slice()
    {
        step.intent.percent = Some(*from);
        step.amount = ((to / from - 1.0) * 100.0).abs();
        return step;
    }

    let lift = take(&mut tokens, "ask_lift_after").or_else(|| take(&mut tokens, "ask_lift"));
    step.amount = lift.unwrap_or_default().numbers().pop().unwrap_or_default();
    step.intent.percent = tokens
        .iter()
        .find(|token| token.is_in_class("PERCENT"))
        .and_then(Token::number);

    step
}
