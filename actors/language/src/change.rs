//! Parses a request for a change. It succeeds only if every word is accounted for.

use crate::catalog::normalize;
use crate::grammar::{Match, remove, take};
use crate::lookup::runs;
use crate::reasons::Reasons;
use crate::token::{Kind, Token, merge};
use crate::{Action, Intent, Parser, audience, clauses, creation};

pub fn not_understood(tokens: &[Token]) -> String {
    format!(
        "I did not understand \"{}\". Rephrase that part, or say \"help\" for examples.",
        tokens.text()
    )
}

impl Parser {
    /// Reads a sentence that asks for a change. The error is a question for the speaker.
    pub(crate) fn change(&self, mut tokens: Vec<Token>) -> Result<Intent, String> {
        let tokens = &mut tokens;
        let mut intent = Intent::default();
        remove(tokens, "with_runbook");
        let is_for_speaker = remove(tokens, "for_speaker");
        if let Some(range) = tokens.locate("misleading_as_written", 0) {
            return Err(not_understood(tokens.get(range).unwrap_or_default()));
        }
        intent.notify = take(tokens, "notify")
            .map(|clause| clause.text().trim_start_matches([',', '.', ' ']).to_owned());
        let mut is_new = creation::read(tokens, &mut intent)?;
        let has_proviso = tokens.has_word("unless");
        clauses::guardrails(self, tokens, &mut intent)?;
        let reasons = Reasons::take(tokens);
        let explanation = &reasons.tokens;
        if !explanation.is_empty() {
            intent.notes.push(format!(
                "Read \"{}\" as a comment.",
                explanation.text().trim_end_matches([',', '.', ' '])
            ));

            take(tokens, "opening");
            is_new = is_new || creation::read(tokens, &mut intent)?;
        }

        self.read_variant(tokens, &mut intent);
        let mut pace = {
            let original = tokens.clone();
            let pace = clauses::timing(tokens, &mut intent, self.catalog.now)?;
            if let Some(range) = original
                .locate("misleading", 0)
                .filter(|_| tokens.has("misleading") || original.has("then_everyone"))
            {
                return Err(not_understood(original.get(range).unwrap_or_default()));
            }

            pace
        };

        let says_only =
            (tokens.has("only") && !tokens.has("only_share")) || tokens.has("just_audience");
        remove(tokens, "nobody_else");
        let starts_with_place = tokens
            .first()
            .is_some_and(|token| ["in", "on", "within", "for"].contains(&&*token.word));
        let audience = audience::read(tokens, &mut intent)?;
        refuse_unknown_account(&audience)?;

        let may_be_relative = clauses::shares(tokens, &mut intent, &mut pace)?;
        if !intent.audience.is_empty() || intent.percent.is_some() {
            remove(tokens, "only");
        }
        let is_full =
            intent.percent.is_none_or(|percent| percent == 100.0) && remove(tokens, "fully");
        let mut is_destination = false;
        let is_vague = !tokens.has("names_a_flag") && !explanation.has("names_a_flag");

        if !is_new {
            if let Some(range) = tokens.locate("new_flag_noun", 0) {
                tokens.remove(range.start);
            }
            let may_be_new = pace.is_gradual || tokens.has("ramp");
            is_destination = self.read_flag(tokens, explanation, may_be_new, &mut intent)?;
        }

        let later_verbs = later_verbs(tokens, is_new);
        remove(tokens, "filler");
        if !intent.audience.is_empty() || intent.percent.is_some() {
            remove(tokens, "at_first");
        }
        if may_be_relative && !is_new && tokens.is("adjust") && !tokens.is("absolute_verb") {
            return Err(
                "What should the share be afterwards? Say, for example, \"to 30%\".".to_owned(),
            );
        }

        let restricts = tokens.has("restrict");
        intent.everyone |= intent.audience.is_empty() && (is_full || tokens.is("finish"));
        intent.action = if is_new {
            new_flag_action(tokens, &mut intent, pace.is_gradual)?
        } else if pace.is_gradual
            && !(tokens.has("rollout_noun") && (tokens.is("pause") || tokens.is("kill")))
        {
            if !tokens.is("staged") || tokens.has("lowering") {
                return Err(not_understood(tokens));
            }
            Action::Rollout
        } else {
            self.action(
                tokens,
                &intent,
                says_only || is_full || audience.has("everyone"),
            )?
        };

        if intent.action == Action::Archive && is_vague {
            return Err(format!("Do you mean \"archive {}\"?", intent.flag));
        }
        let gives = matches!(intent.action, Action::Enable | Action::Rollout);
        if has_proviso && !gives && !is_new {
            return Err(
                "I did not understand \"unless\" here. Say \"roll back if ...\".".to_owned(),
            );
        }

        refuse_other_verbs(intent.action, &later_verbs)?;
        refuse_unclear_direction(&intent, tokens, &audience, is_destination)?;

        let is_unscoped = audience.is_empty() && intent.percent.is_none();
        let switches = matches!(intent.action, Action::Enable | Action::Disable);
        if is_for_speaker && ((is_unscoped && switches) || (is_new && !tokens.is_empty())) {
            return Err(
                "For you alone or for everyone? Say \"for user ID\" or \"for everyone\"."
                    .to_owned(),
            );
        }

        if tokens.has_word("schedule") && intent.start.is_none() && intent.action != Action::Rollout
        {
            return Err("When should that happen?".to_owned());
        }

        intent.only = gives && !is_new && !intent.audience.is_empty() && (says_only || restricts);
        if intent.only && starts_with_place && intent.audience.len() > 1 {
            return Err("Should users elsewhere keep the flag? If so, disable it for those who must lose it. If not, name the whole audience after \"restrict it to\".".to_owned());
        }
        if !reasons.support(&intent) {
            return Err(format!(
                "\"{}\" seems to contradict the request. Repeat the request alone.",
                explanation.text()
            ));
        }

        Ok(intent)
    }

    /// Removes the name of a variant of the flag that the sentence refers to.
    fn read_variant(&self, tokens: &mut Vec<Token>, intent: &mut Intent) {
        let loose = || {
            runs(tokens, Token::is_name)
                .into_iter()
                .find_map(|run| self.find_flag(&tokens.get(run)?.text()).ok())
        };

        let key = tokens
            .iter()
            .find_map(Token::flag)
            .map(str::to_owned)
            .or_else(loose);

        let Some(flag) = key.and_then(|key| self.catalog.flags.get(&key)) else {
            return;
        };
        if let Some(range) = tokens.locate("former_variant", 0)
            && tokens
                .get(range.start + 1)
                .is_some_and(|token| flag.variants.contains(&token.word))
        {
            tokens.drain(range.start..range.start + 2);
        }

        let found = [2, 1]
            .into_iter()
            .flat_map(|length| (0..tokens.len()).map(move |at| at..at + length))
            .find_map(|range| {
                let phrase = tokens.get(range.clone())?;
                let is_labelled = tokens
                    .get(range.start.wrapping_sub(1))
                    .is_some_and(|token| token.is("variant_noun"));
                let is_candidate = |token: &Token| {
                    is_labelled
                        || matches!(token.kind, Kind::Number(_))
                        || (token.is_open()
                            && token.flag().is_none()
                            && token.condition().is_none())
                };

                let text = phrase.text();
                let is_same = |variant: &&String| {
                    **variant == text
                        || (text.contains(char::is_alphabetic)
                            && normalize(variant) == normalize(&text))
                };

                let variant = flag
                    .variants
                    .iter()
                    .find(is_same)
                    .filter(|_| phrase.iter().all(is_candidate))?;

                Some((range, variant))
            });

        if let Some((range, variant)) = found {
            intent.variant = Some(variant.clone());
            tokens.splice(range, [Token::new("variant")]);
            remove(tokens, "variant_phrase");
        }
    }

    /// Removes the reference to the flag, and returns whether it followed "to".
    fn read_flag(
        &self,
        tokens: &mut Vec<Token>,
        explanation: &[Token],
        may_be_new: bool,
        intent: &mut Intent,
    ) -> Result<bool, String> {
        let mut keys: Vec<&str> = tokens.iter().filter_map(Token::flag).collect();
        keys.dedup();
        if keys.len() > 1 {
            return Err(format!(
                "That names {}. Ask for one flag at a time.",
                keys.join(" and ")
            ));
        }

        let names = runs(tokens, Token::is_name);
        let phrase = |run: &std::ops::Range<usize>| tokens.get(run.clone()).unwrap_or_default();
        let exact = names
            .iter()
            .find(|run| phrase(run).iter().any(|token| token.flag().is_some()));
        let Some(run) = exact
            .or_else(|| {
                names
                    .iter()
                    .find(|run| self.find_flag(&phrase(run).text()).is_ok())
            })
            .or(names.first())
            .cloned()
        else {
            intent.flag = self
                .antecedent(explanation)
                .filter(|_| tokens.has("pronoun") || tokens.is("kill"))
                .ok_or_else(|| self.which_flag(""))?;

            return Ok(false);
        };

        let name = phrase(&run).to_vec();
        let before = tokens.get(..run.start).unwrap_or_default();
        let is_destination = before.has("ends_with_to");
        intent.flag = match (name.as_slice(), self.find_flag(&name.text())) {
            (
                [
                    Token {
                        kind: Kind::Flag(key),
                        ..
                    },
                ],
                _,
            ) => key.clone(),
            // "Increase checkout conversion to 5%" is a goal.
            (
                [
                    Token {
                        kind: Kind::Metric(_),
                        ..
                    },
                ],
                _,
            ) => return Err(self.which_flag("")),
            (_, Ok(key)) => key,
            (_, Err(candidates)) => {
                let key = self
                    .implied_key(before, &name, tokens.get(run.end))
                    .filter(|_| may_be_new && candidates.is_empty());
                key.ok_or_else(|| self.which_flag(&name.text()))?
            }
        };

        if normalize(&name.text()) != normalize(&intent.flag) {
            intent.notes.push(format!(
                "Read \"{}\" as the flag {}.",
                name.text(),
                intent.flag
            ));
        }

        merge(tokens, run, Kind::Flag(intent.flag.clone()));
        remove(tokens, "flag_phrase");
        Ok(is_destination)
    }

    /// What "it" refers to: the one flag that an explanation names, or else its subject.
    fn antecedent(&self, explanation: &[Token]) -> Option<String> {
        let mut named = explanation.iter().filter_map(Token::flag);
        if let Some(key) = named.next() {
            let is_qualified = explanation.has("qualified_flag");
            return (!is_qualified && named.all(|other| other == key)).then(|| key.to_owned());
        }
        let subject = explanation
            .iter()
            .skip_while(|token| token.is("the"))
            .take_while(|token| token.is_name() && !token.is("failing") && !token.is("be"));
        self.find_flag(&subject.cloned().collect::<Vec<_>>().text())
            .ok()
    }

    /// The key of a flag that a rollout would create, unless the name is doubtful or resembles an existing one.
    fn implied_key(
        &self,
        before: &[Token],
        name: &[Token],
        next: Option<&Token>,
    ) -> Option<String> {
        let is_cut_short = next.zip(name.last()).is_some_and(|(next, last)| {
            next.span.start == last.span.end && next.is_open() && !next.is("after_new_name")
        });
        let is_adjective = name.first()?.word == "new" && (name.len() > 2 || before.has_word("a"));
        let name = name.get(usize::from(is_adjective)..)?;
        let is_plain = |token: &Token| !matches!(token.kind, Kind::Flag(_) | Kind::Metric(_));
        let key = creation::key(name);
        let resembles = self
            .similar_flags(&key)
            .iter()
            .any(|known| strsim::normalized_levenshtein(known, &key) > 0.7);

        let is_placed = before.has("before_new_name")
            || (next.is_some_and(|next| next.word == "rollout")
                && before.last().is_none_or(|token| token.is("the")));
        let is_name =
            creation::is_name(name, before.has("ends_with_label")) && name.iter().all(is_plain);
        (is_placed && is_name && !is_cut_short && !resembles).then_some(key)
    }

    /// Decides the action from the verbs that remain.
    fn action(
        &self,
        verbs: &[Token],
        intent: &Intent,
        implies_verb: bool,
    ) -> Result<Action, String> {
        if intent.percent.is_some() || intent.variant.is_some() {
            let rule = if intent.percent.is_some() {
                "adjust"
            } else {
                "choose"
            };

            return match intent.percent {
                Some(0.0) if verbs.is("disable") => Ok(Action::Disable),
                _ if verbs.is(rule) || verbs.is("re_enable") => Ok(Action::Enable),
                _ if verbs.is("disable") || verbs.is("kill") => Err(
                    "Who should still get the flag? Say, for example, \"set it to 90%\"."
                        .to_owned(),
                ),
                _ => Err(not_understood(verbs)),
            };
        }

        let is_targeted = !intent.audience.is_empty();
        let has_audience = is_targeted || intent.everyone;
        let is_guarded = intent.default_guardrails || !intent.guardrails.is_empty();
        let is_killed = self
            .catalog
            .flags
            .get(&intent.flag)
            .is_some_and(|flag| flag.killed);

        let choices = [
            ("guard", is_guarded && !has_audience, Action::Guard),
            ("re_enable", is_killed && !is_targeted, Action::Resume),
            ("re_enable", true, Action::Enable),
            ("enable", true, Action::Enable),
            ("finish", true, Action::Enable),
            ("ramp", true, Action::Rollout),
            ("grant", has_audience, Action::Enable),
            (
                "grant",
                is_guarded && verbs.has("releasing"),
                Action::Rollout,
            ),
            ("restrict", is_targeted, Action::Enable),
            (
                "implied_grant",
                has_audience && implies_verb,
                Action::Enable,
            ),
            ("widen", intent.everyone, Action::Enable),
            ("future_fact", intent.start.is_some(), Action::Enable),
            ("disable", true, Action::Disable),
            ("kill", !is_targeted, Action::Kill),
            ("kill", true, Action::Disable),
            ("exclude", has_audience, Action::Disable),
            ("resume", true, Action::Resume),
            ("archive", !has_audience, Action::Archive),
            ("revert", true, Action::Revert),
            ("pause", true, Action::Pause),
        ];

        let flag = &intent.flag;
        match choices
            .into_iter()
            .find(|(rule, applies, _)| *applies && verbs.is(rule))
        {
            Some((.., action)) => Ok(action),
            None if verbs.is_empty() => Err(format!("What should happen to {flag}?")),
            None if verbs.is("adjust") => Err(format!(
                "Who should get {flag}? Give a percentage or an audience, or say \"gradually\"."
            )),
            None => {
                let known = ["enable", "disable", "kill", "adjust", "archive"]
                    .iter()
                    .filter_map(|rule| verbs.locate(rule, 0));
                let start = known
                    .filter(|range| range.start == 0 && range.end < verbs.len())
                    .map(|range| range.end)
                    .max();

                Err(not_understood(
                    verbs.get(start.unwrap_or(0)..).unwrap_or_default(),
                ))
            }
        }
    }
}

/// Refuses "account 17" if it was read as a user, because no attribute identifies accounts.
fn refuse_unknown_account(audience: &[Token]) -> Result<(), String> {
    let is_account = |token: &&Token| {
        token
            .raw
            .to_lowercase()
            .split(' ')
            .any(|word| ["account", "accounts"].contains(&word))
            && token
                .condition()
                .is_some_and(|condition| condition.attribute == crate::USER)
    };

    if let Some(token) = audience.iter().find(is_account) {
        return Err(format!(
            "Which attribute identifies {}? I do not see one such as accountId. Write the condition yourself, or say \"user\" if it is the targeting key.",
            token.raw
        ));
    }

    Ok(())
}

/// Refuses a sentence whose later verbs ask for something other than its first one.
fn refuse_other_verbs(action: Action, later_verbs: &[Vec<Token>]) -> Result<(), String> {
    let continuation = match action {
        Action::Kill => "kill",
        Action::Pause => "second_pause",
        Action::Archive => "archive",
        Action::Guard => "guard",
        _ => "second_verb",
    };

    if let Some(verbs) = later_verbs.iter().find(|verbs| !verbs.is(continuation)) {
        return Err(not_understood(verbs));
    }
    Ok(())
}

/// Refuses a sentence that could mean either giving the flag or taking it away.
fn refuse_unclear_direction(
    intent: &Intent,
    tokens: &[Token],
    audience: &[Token],
    is_destination: bool,
) -> Result<(), String> {
    let gives = matches!(intent.action, Action::Enable | Action::Rollout);

    // "Roll back to X" does not roll back X, and "expand from staff" does not target staff.
    let removes_destination = is_destination
        && matches!(
            intent.action,
            Action::Kill | Action::Archive | Action::Disable | Action::Revert
        );

    if (removes_destination && !tokens.has("takes_to"))
        || (gives && audience.has("source_audience"))
    {
        return Err("Which flag should be turned on or off, and for whom?".to_owned());
    }

    // "Restrict it for free users" takes it from them; "restrict it to free users" is the opposite.
    if gives
        && !intent.audience.is_empty()
        && intent.percent.is_none()
        && !audience.has_word("to")
        && tokens.has("needs_to")
    {
        return Err("Should that audience keep the flag or lose it? Say \"restrict it to\" or \"disable it for\".".to_owned());
    }

    Ok(())
}

/// The verbs of each clause after the first that has any, such as "go back" in "set it to 50% and go back".
fn later_verbs(tokens: &[Token], is_new: bool) -> Vec<Vec<Token>> {
    let clauses = tokens
        .split(|token| token.word == "," || token.word == "and")
        .map(|clause| {
            let mut verbs = clause.to_vec();
            remove(&mut verbs, "filler");
            remove(&mut verbs, "at_first");
            verbs
        });
    clauses
        .filter(|verbs| !verbs.is_empty())
        .skip(usize::from(is_new || !tokens.has("leading_and")))
        .collect()
}

fn new_flag_action(
    verbs: &[Token],
    intent: &mut Intent,
    is_gradual: bool,
) -> Result<Action, String> {
    if verbs.is("created_off")
        && intent.audience.is_empty()
        && intent.percent.is_none()
        && !is_gradual
    {
        return Ok(Action::Create);
    }

    if !verbs.is("created") || verbs.has("lowering") {
        return Err(not_understood(verbs));
    }
    if is_gradual || (intent.percent.is_none() && verbs.has("ramp")) {
        return Ok(Action::Rollout);
    }
    if intent.everyone
        || !intent.audience.is_empty()
        || verbs.has("enable")
        || verbs.has("on_state")
    {
        intent.percent.get_or_insert(100.0);
    } else if intent.percent.is_none() && !verbs.is_empty() {
        return Err(not_understood(verbs));
    }

    Ok(Action::Create)
}
