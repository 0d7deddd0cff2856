//! The steps that change who gets which variant: at once, in stages, or for a while.
//!
//! Enabling a killed flag for an audience asks back, because a resume applies the old rules, which may serve everyone. A
//! rollout with a later start, an end time or several audiences becomes schedules, and its guardrails stay on the flag.

use featureops_automation::guard::defaults;
use featureops_core::targeting::edit::first_stage;
use featureops_core::targeting::share::ALL;
use featureops_core::targeting::timeline::Timeline;
use featureops_evaluation::lint;
use featureops_language::request::Verb;
use featureops_language::{Action, Intent};
use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::ask_plan::RemovedRules;
use featureops_proto::v1::ask_step::Request as Step;
use featureops_proto::v1::edit_flag_request::{Edit, Share};
use featureops_proto::v1::{self, Flag, ScheduleIntent};
use featureops_state::consequences;
use featureops_text::format::key_of;
use featureops_text::format::share_text;
use prost_types::value::Kind;

use super::later::Overtaking;
use super::{Planner, basis_points, later, seconds};
use crate::ask::catalog::Values;
use crate::ask::declined::Declined;
use crate::ask::search::versions;
use crate::ask::targeting::{Target, edited, edited_with_draws};
use crate::consequences::kept_rules::{self, Origin};

/// Whether anybody gets something other than the variant that means off.
fn serves_anybody(flag: &Flag) -> bool {
    let off = off_variant(flag).map_or("", String::as_str);
    lint::audiences(flag, flag).iter().any(|audience| {
        audience.after.is_empty()
            || audience
                .after
                .iter()
                .any(|(variant, share)| *share > 0.0 && variant != off && !variant.is_empty())
    })
}

impl Planner<'_> {
    /// Serves the value, as a new variant if none has it.
    pub(super) fn set_value(&mut self, text: &str, values: &Values) -> Result<(), Declined> {
        let value = serde_json::from_str(text)
            .map(featureops_values::json::value)
            .map_err(|_| format!("{text} is not a value."))?;
        let mut flag = self.setup.flag.clone();
        let variant = if let Some((name, _)) = flag
            .variants
            .iter()
            .find(|(_, variant_value)| **variant_value == value)
        {
            name.clone()
        } else {
            let stem: String = text
                .trim_matches('"')
                .chars()
                .take(40)
                .map(|character| {
                    if character.is_ascii_alphanumeric() || ".-".contains(character) {
                        character
                    } else {
                        '-'
                    }
                })
                .collect();

            let mut names = [stem.clone()]
                .into_iter()
                .chain((2..=flag.variants.len() + 2).map(|number| format!("{stem}-{number}")));
            let name = names
                .find(|name| !flag.variants.contains_key(name))
                .unwrap_or_default();
            flag.variants.insert(name.clone(), value);
            self.write(
                format!("Add the variant \"{name}\" with the value {text}"),
                flag,
            );

            name
        };

        self.target(
            &Intent {
                action: Action::Enable,
                variant: Some(variant),
                ..self.intent.clone()
            },
            values,
        )
    }

    /// Adds to or multiplies the one number that everybody gets.
    pub(super) fn adjust_value(&mut self, values: &Values) -> Result<(), Declined> {
        let flag = &self.setup.flag;
        let key = &self.intent.flag;
        let current = match flag
            .variants
            .get(flag.default_variant())
            .and_then(|value| value.kind.as_ref())
        {
            Some(Kind::NumberValue(number))
                if flag.rules.is_empty() && flag.targeting.is_empty() && !flag.disabled =>
            {
                *number
            }
            _ => {
                return Err(format!(
                    "{key} does not serve one number to everybody. Say \"set {key} to NUMBER\"."
                )
                .into());
            }
        };

        let amount = self.request.amount;
        let next = if self.request.verb == Verb::AddValue {
            current + amount
        } else {
            current * amount
        };

        // Rounding hides the error of binary fractions, as in 0.1 + 0.2.
        self.set_value(&((next * 1e9).round() / 1e9).to_string(), values)
    }

    /// Divides the users whom no conditional rule serves.
    pub(super) fn split(&mut self) -> Result<(), Declined> {
        let flag = self.setup.flag.clone();
        let shares = &self.request.shares;
        if flag.allocation.is_some() || !flag.targeting.is_empty() || flag.disabled {
            return Err(format!(
                "{} is off, in an experiment or targeted by JsonLogic, so I cannot split it.",
                self.intent.flag
            )
            .into());
        }

        let weighted = |(variant, percent): &(String, f64)| v1::WeightedVariant {
            variant: variant.clone(),
            weight_basis_points: basis_points(*percent),
        };

        let mut variants: Vec<_> = shares.iter().map(weighted).collect();
        if let Some((first, rest)) = variants.split_first_mut() {
            first.weight_basis_points = ALL.saturating_sub(
                rest.iter()
                    .map(|weighted_variant| weighted_variant.weight_basis_points)
                    .sum(),
            );
        }

        let parts: Vec<_> = variants
            .iter()
            .map(|weighted_variant| {
                format!(
                    "\"{}\" to {}",
                    weighted_variant.variant,
                    share_text(weighted_variant.weight_basis_points)
                )
            })
            .collect();

        let split = Edit::TurnOn(Share {
            split: variants,
            ..Share::default()
        });
        let flag = edited_with_draws(&flag, &split, &self.current(&flag).draws)?;

        self.overtake(Overtaking::Start);
        self.write_if_changed(format!("Serve {} of users", parts.join(" and ")), flag);
        Ok(())
    }

    /// The flag as a plain "off" or "on" leaves it: only switched, so that its rules survive.
    fn switched(
        &self,
        flag: &Flag,
        intent: &Intent,
        target: &Target,
    ) -> Result<Option<(Flag, &'static str)>, Declined> {
        let is_plain = intent.audience.is_empty()
            && intent.percent.is_none()
            && intent.variant.is_none()
            && self.request.verb == Verb::Flag;

        let on = edited(flag, &Edit::Restore(true))?;
        let has_users = serves_anybody(&Flag {
            trip: None,
            ..on.clone()
        }) || !flag.forced.is_empty();

        Ok(match intent.action {
            _ if !is_plain => None,
            Action::Disable if flag.disabled || !has_users && intent.start.is_none() => {
                Some((flag.clone(), "Keep it off"))
            }
            Action::Disable => {
                let off = target.apply(flag, ALL)?;
                let keeps_rules = off.disabled;
                Some((
                    off,
                    if keeps_rules {
                        "Turn it off for everyone, and keep its rules"
                    } else {
                        "Turn it off for everyone"
                    },
                ))
            }
            Action::Enable
                if !intent.everyone && (flag.disabled || self.request.restores) && has_users =>
            {
                Some((on, "Turn it back on, with the rules that it had"))
            }
            _ => None,
        })
    }

    /// The share of each stage, in basis points.
    fn stages(&self, intent: &Intent, target: &Target, current: u32) -> Result<Vec<u32>, String> {
        let relative = match self.request.verb {
            Verb::AddShare => f64::from(current) / 100.0 + self.request.amount,
            Verb::ScaleShare => f64::from(current) / 100.0 * self.request.amount,
            _ if intent.action != Action::Rollout => {
                return Ok(vec![
                    intent
                        .percent
                        .filter(|_| intent.action != Action::Disable)
                        .map_or(ALL, basis_points),
                ]);
            }
            _ => {
                let stages = self.default_shares(intent, current)?.unwrap_or_else(|| {
                    let percents = intent.rollout_stages(f64::from(current) / 100.0);
                    percents.into_iter().map(basis_points).collect()
                });

                if stages.first() < Some(&current) || stages.last() <= Some(&current) {
                    return Err(format!(
                        "{} already serves {}. Lower that first, or give larger stages.",
                        intent.flag,
                        target.describe(current)
                    ));
                }

                return Ok(stages);
            }
        };

        if !(0.0..=100.0).contains(&relative) {
            return Err(format!(
                "{} serves {}, so that would be {relative}%. Which share do you mean?",
                intent.flag,
                target.describe(current)
            ));
        }

        Ok(vec![basis_points(relative)])
    }

    pub(super) fn target(&mut self, intent: &Intent, values: &Values) -> Result<(), Declined> {
        let start = intent.start.unwrap_or_else(|| self.caller.now());
        let mut flag = self.setup.flag.clone();
        let timeline = self
            .caller
            .host
            .replica
            .read(|state| Timeline::of(state, &self.caller.environment, &intent.flag));

        if let Some(mut timeline) = timeline.filter(|_| intent.start.is_some()) {
            timeline.flag.clone_from(&flag);
            timeline.pending.clear();
            self.setup
                .schedules
                .iter()
                .for_each(|schedule| timeline.add(schedule.clone()));

            let earlier =
                timeline.take_while(|step| seconds(&step.schedule) < start && !step.after.archived);
            flag = earlier.last().map_or(flag, |step| step.after);
        }

        // 0% is a share like any other where further rules serve the flag, which it must leave alone.
        let is_zero = self.request.is_zero_share
            && intent.audience.is_empty()
            && !intent.everyone
            && !flag.disabled;

        let gives = |rule: &&v1::Rule| {
            off_variant(&flag)
                .is_none_or(|off| !featureops_core::targeting::share::serves(rule, off))
        };

        let has_others = flag.rules.iter().filter(gives).any(|rule| {
            !rule.conditions.is_empty() && !featureops_core::targeting::share::is_partial(rule)
        });
        let zero = Intent {
            action: Action::Enable,
            percent: Some(0.0),
            ..intent.clone()
        };

        let intent = if is_zero && has_others && flag.allocation.is_none() {
            &zero
        } else {
            intent
        };

        let history = versions(self.caller, &intent.flag)
            .into_iter()
            .filter_map(|version| version.definition);
        let past: Vec<Flag> = [flag.clone()].into_iter().chain(history).collect();

        // A relative share continues the current rollout, as an absolute one does.
        let is_relative = matches!(self.request.verb, Verb::AddShare | Verb::ScaleShare);
        let wanted = Intent {
            percent: intent.percent.or(is_relative.then_some(1.0)),
            ..intent.clone()
        };

        let is_switch = intent.audience.is_empty()
            && intent.action == Action::Enable
            && wanted.percent.is_none()
            && flag.disabled;

        // An experiment lets its flag be switched.
        let editable = Flag {
            allocation: flag.allocation.clone().filter(|_| !is_switch),
            ..flag.clone()
        };

        let target = Target::new(
            &editable,
            &past,
            self.current(&flag).draws,
            self.request,
            &wanted,
            values,
            &mut self.notes,
        )?;

        let is_plain =
            matches!(intent.action, Action::Enable | Action::Disable) && wanted.percent.is_none();
        if self.request.names_default
            && is_plain
            && target.is_for_all()
            && !intent.everyone
            && !flag.rules.is_empty()
        {
            return self
                .set_default(flag, &target.variant)
                .map_err(Declined::from);
        }

        let mut last_stage = None;
        let cancelled = match self.switched(&flag, intent, &target)? {
            Some((next, description)) => {
                let by = match (
                    target.turns_off,
                    flag.disabled && self.request.lasts_hours.is_none(),
                ) {
                    (true, _) => Overtaking::Stop { is_kill: false },
                    (false, true) => Overtaking::Edit {
                        before: &flag,
                        after: &next,
                        target: None,
                    },
                    (false, false) => Overtaking::Start,
                };

                let cancelled = self.overtake(by);
                match intent.start {
                    Some(_) => {
                        self.schedule_edit(start, description.to_owned(), &flag, &next, false, None)
                    }
                    None => self.write_if_changed(description.to_owned(), next.clone()),
                }

                self.outcome = Some((next, String::new()));
                cancelled
            }
            None => self.retarget(intent, &target, &past, start, &mut last_stage)?,
        };

        let original = self.after_ends(&flag, &cancelled);
        self.undo_later(
            &target,
            &original,
            start,
            last_stage.filter(|_| original == flag),
        )
    }

    fn set_default(&mut self, flag: Flag, variant: &str) -> Result<(), String> {
        let has_catch_all = flag.rules.iter().any(|rule| rule.conditions.is_empty());
        if has_catch_all
            || flag.disabled
            || self.intent.start.is_some()
            || self.request.lasts_hours.is_some()
        {
            return Err(format!(
                "The default of {} serves only those whom no rule serves. Name an audience, or say \"for everyone\".",
                self.intent.flag
            ));
        }

        let description =
            format!("Make \"{variant}\" the default. The flag's rules still come first");
        self.write_if_changed(
            description,
            Flag {
                default_variant: Some(variant.to_owned()),
                ..flag
            },
        );

        Ok(())
    }

    /// `past` starts with the flag at the start. Returns the schedules that this overtakes, and notes its last stage's intent.
    fn retarget(
        &mut self,
        intent: &Intent,
        target: &Target,
        past: &[Flag],
        start: i64,
        last_stage: &mut Option<ScheduleIntent>,
    ) -> Result<Vec<v1::Schedule>, Declined> {
        let key = &intent.flag;
        let mut flag = past.first().cloned().unwrap_or_default();
        let comes_back = self.request.restores
            && intent.action == Action::Enable
            && self.request.verb == Verb::Flag;
        let returns =
            comes_back && intent.percent.is_none() && !target.is_for_all() && flag.trip.is_none();
        let unknown = || {
            format!(
                "No rule of {key} excludes exactly these users. To give them the flag, say \"enable {key} for ...\"."
            )
        };

        let lifted = (returns && !flag.disabled)
            .then(|| target.lifted(&flag, past).ok_or_else(unknown))
            .transpose()?;
        let stages = match returns && lifted.is_none() {
            true => vec![target.kept_share(&flag, start).ok_or_else(|| {
                format!("{key} is off for everyone. Say \"turn {key} back on\", or \"enable {key} for ...\".")
            })?],
            false => self.stages(intent, target, target.current_share(&flag, start))?,
        };

        self.refuse_before_scheduled_start(&flag, target, start)?;

        // "Back on at 5%" brings the other rules back too.
        let restores = comes_back && intent.audience.is_empty() && !intent.everyone;
        let from = if restores {
            edited(&flag, &Edit::Restore(true))?
        } else {
            flag.clone()
        };

        let first_share = stages.first().copied().unwrap_or(ALL);
        let mut next = lifted
            .clone()
            .map_or_else(|| target.apply(&from, first_share), Ok)?;

        self.refuse_idle_change(intent, &flag, &next, &stages, lifted.is_some())?;

        self.avoid_scheduled_ids(&flag, &mut next);
        self.note_removed_rules(&flag, &next, &target.edits(&from, first_share));
        let is_rollout = intent.action == Action::Rollout;
        let is_start = target.is_for_all()
            && (self.request.lasts_hours.is_some() || stages == [ALL] || is_rollout);
        let cancelled = self.overtake(match is_start {
            true => Overtaking::Start,
            false => Overtaking::Edit {
                before: &flag,
                after: &next,
                target: Some(target),
            },
        });

        if !target.turns_off {
            self.note_prerequisites(&flag);
        }

        self.notes.extend(
            target
                .caveats(&flag, &next)
                .into_iter()
                .filter(|_| lifted.is_none()),
        );

        let interval = intent.rollout_hours() * 3_600.0 / (stages.len().max(2) - 1) as f64;
        if self.is_one_rollout() {
            return self
                .start_rollout(target, &flag, &stages, interval.round() as u32)
                .map(|()| cancelled);
        }

        for (index, share) in stages.iter().enumerate() {
            if index > 0 {
                next = Target {
                    is_exclusive: false,
                    ..target.clone()
                }
                .apply(&flag, *share)?;
            }

            if index > 0 || intent.start.is_some() || self.request.lasts_hours.is_some() {
                later::keep_order(target, &flag, &mut next);
            }
            let description = match stages.len() {
                1 if lifted.is_some() => LIFT_DESCRIPTION.to_owned(),
                1 => format!("Serve {}", target.describe(*share)),
                count => format!(
                    "Stage {} of {count}: serve {}",
                    index + 1,
                    target.describe(*share)
                ),
            };

            *last_stage = self.intent_of(target, *share);
            if index == 0 && intent.start.is_none() {
                self.write_if_changed(description, next.clone());
            } else {
                self.schedule_edit(
                    start + (interval * index as f64).round() as i64,
                    description,
                    &flag,
                    &next,
                    false,
                    last_stage.clone(),
                );
            }

            flag.clone_from(&next);
        }

        if is_rollout {
            self.push(
                "Notify webhooks now, at each stage and when a guardrail acts".to_owned(),
                Step::Announce(true),
            );
        }

        let variant = (!target.turns_off).then(|| target.variant.clone());
        self.outcome = Some((flag, variant.unwrap_or_default()));

        Ok(cancelled)
    }

    /// Refuses to serve some users while the flag waits for a scheduled start, because that would delete its rules.
    fn refuse_before_scheduled_start(
        &self,
        flag: &Flag,
        target: &Target,
        start: i64,
    ) -> Result<(), String> {
        let key = key_of(&flag.name);
        if flag.disabled
            && !target.turns_off
            && !target.is_for_all()
            && self
                .setup
                .schedules
                .iter()
                .any(|schedule| later::turns_on(schedule) && seconds(schedule) >= start)
        {
            return Err(format!(
                "{key} is off until a scheduled time, and serving these users before then would remove its other rules. Turn it back on first, or ask again afterwards."
            ));
        }

        Ok(())
    }

    /// Refuses a share of 0% or a lifted exclusion that would change nothing for any user.
    fn refuse_idle_change(
        &self,
        intent: &Intent,
        flag: &Flag,
        next: &Flag,
        stages: &[u32],
        lifts_exclusion: bool,
    ) -> Result<(), String> {
        let key = &intent.flag;
        let moves_nobody = || {
            lint::partition(flag, next)
                .iter()
                .all(|part| part.before == part.after)
        };

        if stages == [0]
            && intent.action == Action::Enable
            && self.request.is_zero_share
            && moves_nobody()
        {
            return Err(format!(
                "The share of {key} is 0% already, and its other rules serve some users. To stop those too, say \"turn off {key}\"."
            ));
        }

        if lifts_exclusion && moves_nobody() {
            return Err(format!(
                "Without that exclusion, the other rules of {key} would still give these users nothing. Say \"enable {key} for ...\"."
            ));
        }

        Ok(())
    }

    /// Notes the rules that a flag kept while it was off, and loses by these edits.
    fn note_removed_rules(&mut self, flag: &Flag, next: &Flag, edits: &[Edit]) {
        let removed = kept_rules::removed(flag, next, Origin::Edit);
        self.notes
            .extend(removed.as_ref().map(kept_rules::sentence));
        let kind = removed.map(|finding| finding.kind);
        let Some(consequences::Kind::KeptRulesRemoved { count, rules, .. }) = kind else {
            return;
        };
        let key = &self.intent.flag;

        let is_partial = self.is_one_rollout() || edits.iter().any(kept_rules::is_partial_release);
        if is_partial && self.request.lasts_hours.is_none() {
            self.removed_rules.push(RemovedRules {
                flag: key.clone(),
                count: count as u32,
                rules,
            });
        }
    }

    /// Notes that a share applies only to users who meet the flag's prerequisites.
    fn note_prerequisites(&mut self, flag: &Flag) {
        for needed in &flag.prerequisites {
            let Some(other) = self.caller.flag(&needed.flag) else {
                continue;
            };
            let variants = needed.variants.join(" or ");
            let serving = crate::ask::describe::serving(&other, self.caller.now());
            self.notes.push(format!(
                "The shares hold only for users who get {variants} from {}, which serves: {serving}.",
                needed.flag
            ));
        }
    }

    /// Whether a rollout can do what is asked. A later start, an end and several audiences take schedules.
    pub(super) fn is_one_rollout(&self) -> bool {
        let intent = self.intent;
        intent.action == Action::Rollout
            && self.request.verb == Verb::Flag
            && intent.start.is_none()
            && self.request.lasts_hours.is_none()
            && !(intent.any && intent.audience.len() > 1)
    }

    fn start_rollout(
        &mut self,
        target: &Target,
        flag: &Flag,
        shares: &[u32],
        seconds: u32,
    ) -> Result<(), Declined> {
        let caller = self.caller;
        let last = shares.last().copied().unwrap_or(ALL);
        if target.is_exclusive || !target.exceptions.is_empty() {
            let present = target.current_share(flag, caller.now());
            self.write_if_changed(
                format!("Serve {}", target.describe(present)),
                target.apply(flag, present)?,
            );
        }

        let stage =
            |share: &u32| self.stage(*share, if *share == last { 0 } else { seconds.max(1) });

        let mut rollout = v1::Rollout {
            name: caller.name("rollouts", &self.intent.flag),
            variant: target.variant.clone(),
            conditions: target.audiences.concat(),
            stages: shares.iter().map(stage).collect(),
            guardrails: std::mem::take(&mut self.guardrails),
            attribute: target.attribute.clone(),
            by_time: self.by_time,
            ..Default::default()
        };

        let request = v1::StartRolloutRequest {
            rollout: Some(rollout.clone()),
            ..Default::default()
        };

        let (defaults, period_ms) = caller.host.replica.read(|state| {
            (
                defaults::effective(state, &caller.environment),
                state.telemetry_period_ms(),
            )
        });

        let defaults = if self.by_time { Vec::new() } else { defaults };
        rollout.guardrails = featureops_guard::suggest::with_defaults(rollout.guardrails, defaults);
        rollout.stages = crate::changes::rollout::stages(&rollout.stages, 0, true, period_ms);
        rollout.set_state(v1::rollout::State::Running);
        let stages = featureops_text::internal::review::stages(&rollout.stages);
        let waits = if self.by_time {
            ", by time alone"
        } else {
            "; each also waits for its guardrails"
        };

        let description = format!(
            "Roll out {}, in stages of {stages}{waits}",
            target.describe(last)
        );

        self.push(description, Step::StartRollout(request));

        // Other rules stay as they are, also at 100%.
        let at = |share: u32| {
            let stage = target.share(&target.audiences.concat(), share.min(ALL - 1));
            let mut flag = first_stage(&flag.name, Some(&self.setup.flag), stage, &target.draws)
                .map_err(|status| Declined::by(&status))?;
            let whole = flag
                .rules
                .iter_mut()
                .filter(|rule| share == ALL && target.owns(rule));

            whole.for_each(|rule| {
                rule.serve = Some(v1::rule::Serve::Variant(target.variant.clone()))
            });
            Ok::<_, Declined>(flag)
        };

        let first = at(shares.first().copied().unwrap_or(0))?;
        let end = at(last)?;

        self.setup.flag = first;
        self.setup.rollout = Some(rollout);
        self.outcome = Some((end, target.variant.clone()));
        Ok(())
    }
}

const LIFT_DESCRIPTION: &str =
    "Lift the exclusion, so that the flag's other rules serve these users again";
