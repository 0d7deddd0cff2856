//! Turns an intent into the API requests that carry it out.

mod later;
mod serving;
mod stages;

use featureops_automation::guard::defaults;
use featureops_automation::tasks::precondition;
use featureops_automation::tasks::precondition::SCHEDULE_PREFIX;
use featureops_core::definition::flag as definition;
use featureops_language::request::{self, Verb};
use featureops_language::{Action, Guardrail, Intent};
use featureops_proto::internal::flag;
use featureops_proto::v1::ask_plan::RemovedRules;
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::ask_step::Request as Step;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    self, AskPlan, AskResponse, AskStep, Flag, GuardRule, Schedule, metric, schedule,
};
use featureops_text::format::{key_of, share_text};
use prost_types::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::Values;
use super::declined::Declined;
use super::describe::{self, Setup, time_text};
use super::{Caller, answer};

const HEALTH_WORDS: [&str; 4] = ["error", "crash", "latency", "fail"];

struct Planner<'a> {
    caller: &'a Caller,
    intent: &'a Intent,
    request: &'a request::Step,
    /// The flag once every stage has run, and the variant that the request gives or takes.
    outcome: Option<(Flag, String)>,
    /// The state after the steps so far.
    setup: Setup,
    /// The flag's etag, until a step writes the flag.
    etag: String,
    /// The steps that earlier parts of the same request have taken on this flag.
    earlier_steps: usize,
    steps: Vec<AskStep>,
    notes: Vec<String>,
    removed_rules: Vec<RemovedRules>,
    /// Those of the rollout that the request starts.
    guardrails: Vec<GuardRule>,
    /// That rollout has no guardrail.
    by_time: bool,
}

/// What a part of a request leaves behind, for a next part about the same flag.
pub struct Earlier {
    setup: Setup,
    outcome: Flag,
    steps: usize,
}

/// Resuming serves the rules as they are, which may reach more users than the request names.
fn resume_hint(flag: &Flag, intent: &Intent, now: i64) -> String {
    let key = &intent.flag;
    let rules = describe::serving(
        &Flag {
            trip: None,
            ..flag.clone()
        },
        now,
    );
    let killed = format!(
        "{key} is killed, so it serves \"{}\" to everyone.",
        flag.safe_variant()
    );
    if intent.audience.is_empty() && intent.percent.is_none() {
        return format!("{killed} Say \"resume {key}\" to apply its rules again ({rules}).");
    }
    format!(
        "{killed} \"resume {key}\" alone applies its old rules again, which may serve everyone ({rules}). \
         To limit it, first say \"restrict {key} to AUDIENCE\" or \"set {key} to N%\", then \"resume {key}\"."
    )
}

fn basis_points(percent: f64) -> u32 {
    (percent * 100.0).round() as u32
}

fn seconds(schedule: &Schedule) -> i64 {
    schedule.time.unwrap_or_default().seconds
}

fn new_flag(caller: &Caller, intent: &Intent) -> Flag {
    let (value_type, variants) = match intent.variants.as_slice() {
        [] => (
            v1::ValueType::Boolean,
            [
                ("on".to_owned(), true.into()),
                ("off".to_owned(), false.into()),
            ]
            .into(),
        ),
        names => (
            v1::ValueType::String,
            names
                .iter()
                .map(|name| (name.clone(), name.as_str().into()))
                .collect(),
        ),
    };

    let mut created = Flag {
        name: caller.name("flags", &intent.flag),
        r#type: value_type.into(),
        variants,
        owner: intent
            .owner
            .clone()
            .filter(|owner| owner != "me")
            .unwrap_or_else(|| caller.principal.id.clone()),
        tags: intent.tag.iter().cloned().collect(),
        purpose: v1::Purpose::Release.into(),
        ..Flag::default()
    };

    let first = intent.variants.first().map_or("off", String::as_str);
    flag::start_off(&mut created, first);
    created
}

/// Returns the plan, or a question back.
pub fn build(
    caller: &Caller,
    request: &request::Step,
    values: &Values,
    text: &str,
    earlier: &mut Option<Earlier>,
) -> Result<AskResponse, Declined> {
    let intent = &request.intent;
    let key = &intent.flag;
    let previous = earlier.take().filter(|earlier_plan| {
        key_of(&earlier_plan.setup.flag.name) == key && earlier_plan.steps > 0
    });
    let before = previous
        .as_ref()
        .map(|earlier_plan| earlier_plan.setup.clone())
        .or_else(|| Setup::read(caller, key));

    let earlier_steps = previous.as_ref().map_or(0, |plan| plan.steps);
    if before.as_ref().is_some_and(|setup| setup.flag.archived) {
        return Err(format!(
            "{key} is archived, and old code may still read it. Choose another name."
        )
        .into());
    }

    let setup = before.clone().unwrap_or_else(|| Setup {
        flag: new_flag(caller, intent),
        ..Setup::default()
    });

    let etag = setup.flag.etag.clone();
    let mut planner = Planner {
        caller,
        intent,
        request,
        outcome: None,
        setup,
        etag: if previous.is_some() {
            String::new()
        } else {
            etag.clone()
        },
        earlier_steps,
        steps: Vec::new(),
        notes: Vec::new(),
        removed_rules: Vec::new(),
        guardrails: Vec::new(),
        by_time: false,
    };

    if before.is_none() {
        planner.create();
    }

    planner.add_steps(values, text)?;

    let Planner {
        setup,
        steps,
        mut notes,
        removed_rules,
        outcome,
        ..
    } = planner;

    if setup.flag.trip.is_some()
        && intent.action == Action::Enable
        && (steps.is_empty() || request.restores)
    {
        let killed = before.as_ref().map_or(&setup.flag, |before| &before.flag);
        return Err(resume_hint(killed, intent, caller.now()).into());
    }

    let (outcome, variant) = outcome.unwrap_or_else(|| (setup.flag.clone(), String::new()));
    let first = before.as_ref().map_or_else(
        || Flag {
            archived: true,
            ..Flag::default()
        },
        |before| before.flag.clone(),
    );

    let first = previous.map_or(first, |earlier_plan| earlier_plan.outcome);
    *earlier = Some(Earlier {
        setup: setup.clone(),
        outcome: outcome.clone(),
        steps: earlier_steps + steps.len(),
    });

    let now = caller.now();
    let audiences = super::proposal::audiences(&first, &outcome, request.direction, &variant, now)?;
    if setup.flag.trip.is_some() && intent.action != Action::Kill {
        notes.push(format!(
            "{key} is stopped, and serves \"{}\" until someone resumes it.",
            setup.flag.safe_variant()
        ));
    }

    let mut hints = Vec::new();
    if intent.action == Action::Rollout || intent.notify.is_some() {
        notes.push(describe::notifications(caller, key, &mut hints));
    }
    if steps.is_empty() {
        let state = unchanged_state(request.verb);
        return Ok(AskResponse {
            notes,
            hints,
            ..answer(&[format!("Nothing to change: {key} {state}.")])
        });
    }

    let diff = describe::diff(
        &before.map(|setup| setup.lines()).unwrap_or_default(),
        &setup.lines(),
    );

    let runbook = if intent.action == Action::Rollout {
        describe::runbook(caller, &setup)
    } else {
        String::new()
    };

    Ok(AskResponse {
        kind: Kind::Plan.into(),
        text: format!("Plan for {key} in {}", caller.environment),
        plan: Some(AskPlan {
            flag: key.clone(),
            etag,
            steps,
            diff,
            runbook,
            audiences,
            removed_rules,
            ..AskPlan::default()
        }),
        notes,
        hints,
        ..AskResponse::default()
    })
}

impl Planner<'_> {
    /// Adds the steps that the request asks for. `text` is the sentence, which some steps record as their reason.
    fn add_steps(&mut self, values: &Values, text: &str) -> Result<(), Declined> {
        let Self {
            intent, request, ..
        } = *self;

        // Guardrails come before traffic, so that an interrupted plan never leaves a rollout unguarded.
        if intent.action == Action::Rollout
            || intent.default_guardrails
            || !intent.guardrails.is_empty()
        {
            self.guard()?;
        }

        match intent.action {
            _ if request.verb == Verb::SetValue => self.set_value(&request.value, values)?,
            _ if matches!(request.verb, Verb::AddValue | Verb::ScaleValue) => {
                self.adjust_value(values)?
            }
            _ if request.verb == Verb::Split => self.split()?,
            _ if request.verb == Verb::CancelSchedules => self.cancel_schedules(),
            _ if !matches!(request.verb, Verb::Flag | Verb::AddShare | Verb::ScaleShare) => {
                self.label()
            }
            Action::Create if intent.percent.is_none_or(|percent| percent == 0.0) => {}
            Action::Create | Action::Enable | Action::Disable | Action::Rollout => {
                self.target(intent, values)?
            }
            Action::Kill => self.kill(text)?,
            Action::Resume => self.resume(text)?,
            Action::Pause => self.pause()?,
            Action::Revert => self.revert(text)?,
            Action::Archive => self.archive(),
            _ => {}
        }

        Ok(())
    }
}

/// Why a request needs no step.
fn unchanged_state(verb: Verb) -> &'static str {
    if verb == Verb::CancelSchedules {
        "has no scheduled change"
    } else {
        "is already in that state"
    }
}

impl Planner<'_> {
    fn push(&mut self, description: String, request: Step) {
        self.steps.push(AskStep {
            description,
            request: Some(request),
        });
    }

    fn write(&mut self, description: String, flag: Flag) {
        let request = v1::SetFlagRequest {
            flag: Some(definition(flag.clone())),
            etag: std::mem::take(&mut self.etag),
            ..Default::default()
        };

        self.push(description, Step::SetFlag(request));

        // An edit of its rule ends a rollout.
        let rule_state = |flag: &Flag, id: &str| {
            (
                flag.disabled,
                definition(flag.clone())
                    .rules
                    .into_iter()
                    .find(|rule| rule.id == id),
            )
        };

        self.setup.rollout.take_if(|rollout| {
            rule_state(&flag, &rollout.rule) != rule_state(&self.setup.flag, &rollout.rule)
        });
        self.setup.flag = flag;
    }

    fn create(&mut self) {
        let key = &self.intent.flag;
        let flag = self.setup.flag.clone();
        let default = flag.default_variant();
        let description = format!("Create {key}, serving \"{default}\" by default");
        self.write(description, flag);
    }

    fn write_if_changed(&mut self, description: String, flag: Flag) {
        if definition(flag.clone()) != definition(self.setup.flag.clone()) {
            self.write(description, flag);
        }
    }

    fn schedule(&mut self, at: i64, suffix: &str, description: String, action: schedule::Action) {
        self.schedule_with(at, suffix, description, action, None);
    }

    fn schedule_with(
        &mut self,
        at: i64,
        suffix: &str,
        description: String,
        action: schedule::Action,
        intent: Option<v1::ScheduleIntent>,
    ) {
        let position = self.caller.host.replica.read(|state| state.position());
        let id = format!(
            "{SCHEDULE_PREFIX}{:08x}-{position}-{:02}{suffix}",
            xxh3_64(self.intent.flag.as_bytes()) as u32,
            self.earlier_steps + self.steps.len()
        );

        let schedule = Schedule {
            name: self.caller.name("schedules", &id),
            flag: self.intent.flag.clone(),
            time: Some(Timestamp {
                seconds: at,
                nanos: 0,
            }),
            action: Some(action),
            intent: intent.map(Box::new),
            description,
            ..Schedule::default()
        };

        let request = v1::CreateScheduleRequest {
            schedule: Some(schedule.clone()),
            ..Default::default()
        };

        self.push(
            format!("{}, at {}", schedule.description, time_text(at)),
            Step::CreateSchedule(request),
        );

        self.setup.schedules.push(schedule);
    }

    fn cancel_schedules(&mut self) {
        self.cancel_schedules_unless(true, |_| false);
    }

    /// Cancels and returns the scheduled changes that would undo this plan. Only those made by a plan are cancelled unasked.
    fn cancel_schedules_unless(
        &mut self,
        including_foreign: bool,
        stays: impl Fn(&Schedule) -> bool,
    ) -> Vec<Schedule> {
        let mut cancelled = Vec::new();
        for schedule in std::mem::take(&mut self.setup.schedules) {
            let is_later = self
                .intent
                .start
                .is_none_or(|start| seconds(&schedule) >= start);

            let is_ours = key_of(&schedule.name).starts_with(SCHEDULE_PREFIX)
                && matches!(schedule.action, Some(schedule::Action::Change(_)));
            let text = describe::schedule_text(&schedule);
            if is_later && (is_ours || including_foreign) && !stays(&schedule) {
                cancelled.push(schedule.clone());
                let request = v1::CancelScheduleRequest {
                    name: schedule.name,
                    etag: schedule.etag,
                    ..Default::default()
                };

                self.push(
                    format!("Cancel the change scheduled for {text}"),
                    Step::CancelSchedule(request),
                );
            } else {
                self.notes
                    .extend(is_later.then(|| format!("A change is still scheduled for {text}")));
                self.setup.schedules.push(schedule);
            }
        }

        cancelled
    }

    fn label(&mut self) {
        let mut flag = self.setup.flag.clone();
        let value = &self.request.value;
        let description = match self.request.verb {
            Verb::SetOwner => {
                flag.owner.clone_from(if value == "me" {
                    &self.caller.principal.id
                } else {
                    value
                });

                format!("Make {} the owner", flag.owner)
            }
            Verb::AddTag => {
                flag.tags
                    .extend((!flag.tags.contains(value)).then(|| value.clone()));
                format!("Add the tag {value}")
            }
            Verb::RemoveTag => {
                flag.tags.retain(|tag| tag != value);
                format!("Remove the tag {value}")
            }
            _ => {
                flag.description.clone_from(value);
                "Change the description".to_owned()
            }
        };

        self.write_if_changed(description, flag);
    }

    fn require_safe_variant(&mut self) -> Result<(), String> {
        let flag = &self.setup.flag;
        if flag.safe_variant.is_none() {
            let key = &self.intent.flag;
            let off = flag::off_variant(flag).ok_or_else(|| {
                format!("Which variant of {key} is safe? Set its safe variant first.")
            })?;
            let description = format!("Make \"{off}\" the safe variant");
            let flag = Flag {
                safe_variant: Some(off.clone()),
                ..flag.clone()
            };
            self.write(description, flag);
        }
        Ok(())
    }

    fn guard(&mut self) -> Result<(), String> {
        let caller = self.caller;
        let metrics = caller
            .host
            .replica
            .read(|state| state.metrics(&caller.environment, "", usize::MAX));

        let is_harm =
            |key: &str| HEALTH_WORDS.iter().any(|word| key.contains(word)) && !key.contains("free");
        let wanted = self.intent.guardrails.clone();
        let key = &self.intent.flag;
        let defaults = caller
            .host
            .replica
            .read(|state| defaults::effective(state, &caller.environment));

        let has_none = wanted.is_empty() && self.setup.guard.rules.is_empty();

        // Without telemetry, only time can advance a rollout. Whoever asked for a guardrail is asked to name one.
        let is_timed = defaults.is_empty() && !self.intent.default_guardrails;
        self.by_time = has_none && (self.request.by_time || is_timed);
        if self.by_time {
            self.notes.push(format!(
                "No guardrail watches this rollout. It advances by time alone, whether or not {key} does harm."
            ));
            if !self.request.by_time {
                self.notes.push(format!(
                    "{} has received no telemetry of requests in the last day. To guard the rollout, name a metric, as in \
                     \"roll back if errors rise by 10%\".",
                    caller.environment
                ));
            }
        } else if has_none && defaults.is_empty() {
            let by_time = if self.intent.action == Action::Rollout {
                ", or add \"by time\" to go without one"
            } else {
                ""
            };

            return Err(format!(
                "Nothing could tell whether {key} does harm, because {} has received no telemetry of requests in the last day. \
                 Name a guardrail, as in \"roll back if errors rise by 10%\"{by_time}.",
                caller.environment
            ));
        }

        self.require_safe_variant()?;
        let mut guard = if self.is_one_rollout() {
            v1::Guard::default()
        } else {
            self.setup.guard.clone()
        };

        guard.rules.extend(
            defaults
                .into_iter()
                .filter(|_| has_none && !self.by_time && !self.is_one_rollout()),
        );

        for Guardrail {
            metric,
            margin_percent,
            higher_is_better,
            ..
        } in wanted
        {
            let limit = margin_percent.map(basis_points);
            if let Some(rule) = guard.rules.iter_mut().find(|rule| rule.metric == metric) {
                rule.limit_basis_points = limit.unwrap_or(rule.limit_basis_points);
                continue;
            }

            let defined = metrics.iter().find(|known| key_of(&known.name) == metric);
            let is_chosen = defined.is_some_and(|known| !known.direction_assumed);
            let higher_is_better =
                higher_is_better.or((is_harm(&metric) && !is_chosen).then_some(false));

            // The grammar offers only errors, latency and conversion as new metrics.
            if defined.is_none() {
                self.create_metric(&metric, higher_is_better == Some(false));
            } else if !is_chosen && higher_is_better.is_none() {
                return Err(format!(
                    "Is more of {metric} good or bad? Say \"roll back if {metric} rises\" or \"roll back if {metric} falls\"."
                ));
            }
            guard.rules.push(GuardRule {
                metric,
                higher_is_better,
                limit_basis_points: limit.unwrap_or(0),
                ..GuardRule::default()
            });
        }

        if self.is_one_rollout() {
            self.guardrails = guard.rules;
        } else if guard != self.setup.guard {
            let rules: Vec<String> = guard.rules.iter().map(describe::guardrail_text).collect();
            let etag = std::mem::take(&mut guard.etag);
            guard.name = caller.name("guards", &self.intent.flag);
            let request = v1::SetGuardRequest {
                guard: Some(guard.clone()),
                etag,
                ..Default::default()
            };

            self.push(
                format!("Add a guardrail: roll back if {}", rules.join(", or if ")),
                Step::SetGuard(request),
            );

            self.setup.guard = guard;
        }

        Ok(())
    }

    fn create_metric(&mut self, key: &str, is_harm: bool) {
        let kind = if key == "latency" {
            metric::Kind::Mean
        } else {
            metric::Kind::Proportion
        };

        let direction = if is_harm {
            metric::Direction::LowerIsBetter
        } else {
            metric::Direction::HigherIsBetter
        };

        let metric = v1::Metric {
            name: self.caller.name("metrics", key),
            kind: kind.into(),
            direction: direction.into(),
            ..Default::default()
        };

        self.push(
            format!("Create the metric {key}"),
            Step::SetMetric(v1::SetMetricRequest {
                metric: Some(metric),
                ..Default::default()
            }),
        );

        self.notes.push(format!(
            "The guardrail protects nothing until your application reports {key} events."
        ));
    }

    fn kill(&mut self, reason: &str) -> Result<(), String> {
        if self.setup.flag.trip.is_some() {
            return Ok(());
        }
        self.require_safe_variant()?;
        let request = v1::TripFlagRequest {
            name: self.setup.flag.name.clone(),
            reason: reason.to_owned(),
            ..Default::default()
        };

        let description = format!(
            "Kill {}: serve \"{}\" to everyone until it is resumed",
            self.intent.flag,
            self.setup.flag.safe_variant()
        );

        self.push(description, Step::TripFlag(request));
        self.setup.flag.trip = Some(v1::Trip {
            reason: reason.to_owned(),
            ..Default::default()
        });

        // An operator who may not edit must still be able to kill.
        if self
            .caller
            .may_call("ScheduleService/CancelSchedule")
            .is_ok()
        {
            self.overtake(later::Overtaking::Stop { is_kill: true });
        }

        Ok(())
    }

    fn resume(&mut self, reason: &str) -> Result<(), String> {
        if self.change_rollout(v1::rollout::State::Paused, v1::rollout::State::Running) {
            return Ok(());
        }
        let key = &self.intent.flag;
        let description = if self.setup.flag.trip.take().is_some() {
            format!("Resume {key}: its rules apply again")
        } else if std::mem::take(&mut self.setup.flag.rollout_undone) {
            format!("Resume {key}: its rollout starts again from the first stage")
        } else {
            return Err(format!(
                "{key} is not killed. Did you mean \"enable {key}\" or \"ramp up {key}\"?"
            ));
        };
        let request = v1::ResumeFlagRequest {
            name: self.setup.flag.name.clone(),
            reason: reason.to_owned(),
            ..Default::default()
        };
        self.push(description, Step::ResumeFlag(request));
        Ok(())
    }

    /// Pauses or resumes the flag's rollout, and says whether it was in the state `from`.
    fn change_rollout(&mut self, from: v1::rollout::State, to: v1::rollout::State) -> bool {
        use v1::change_rollout_request::Action::{Pause, Resume};
        let Some(rollout) = self
            .setup
            .rollout
            .as_mut()
            .filter(|rollout| rollout.state() == from)
        else {
            return false;
        };

        rollout.set_state(to);
        let (verb, action) = if to == v1::rollout::State::Paused {
            ("Pause", Pause)
        } else {
            ("Resume", Resume)
        };

        let description = format!("{verb} the rollout at {}", share_text(rollout.basis_points));
        let request = v1::ChangeRolloutRequest {
            name: rollout.name.clone(),
            action: action.into(),
            ..Default::default()
        };

        self.push(description, Step::ChangeRollout(request));
        true
    }

    fn pause(&mut self) -> Result<(), String> {
        self.cancel_schedules();
        let mut flag = self.setup.flag.clone();
        let now = self.caller.now();
        for rule in flag
            .rules
            .iter_mut()
            .filter(|rule| matches!(rule.serve, Some(Serve::Ramp(_))))
        {
            let variants =
                featureops_state::guards::shares::weights(&self.setup.flag, rule, "", now * 1_000);
            rule.serve = Some(Serve::Split(v1::Split {
                variants,
                ..Default::default()
            }));
        }

        self.write_if_changed("Hold the ramp at its current share".to_owned(), flag);
        if self.change_rollout(v1::rollout::State::Running, v1::rollout::State::Paused) {
            self.notes
                .push("Users keep the variant. To take it back, cancel the rollout.".to_owned());
        }

        if self.steps.is_empty() {
            return Err(format!(
                "{0} has no scheduled stage or ramp to pause. Did you mean \"kill {0}\"?",
                self.intent.flag
            ));
        }

        Ok(())
    }

    fn revert(&mut self, text: &str) -> Result<(), String> {
        let caller = self.caller;
        let key = &self.intent.flag;
        if self.setup.flag.trip.is_some() || self.setup.flag.rollout_undone {
            return Err(format!(
                "The kill switch or a rollback has stopped {key}. Say \"resume {key}\" to undo that."
            ));
        }

        let history = caller
            .host
            .replica
            .read(|state| state.flag_history(&caller.environment, key));

        let mut versions = history
            .iter()
            .flat_map(|history| history.newest_first())
            .filter_map(|version| Some((version.flag_version, version.time, version.definition?)));

        let changed_ms = versions
            .next()
            .and_then(|version| version.1)
            .as_ref()
            .map(featureops_proto::unix_ms);

        let (version, _, flag) = versions
            .next()
            .ok_or_else(|| format!("{key} has no earlier version."))?;
        let last = super::search::versions(caller, key)
            .into_iter()
            .find(|version| version.definition.is_some())
            .unwrap_or_default();

        let author = super::search::author(&last);
        let means_mine = text
            .to_lowercase()
            .split_whitespace()
            .any(|word| matches!(word, "my" | "mine" | "i"));

        if means_mine && author != caller.principal.id {
            return Err(format!(
                "The last change to {key} is by {author}, so a revert would undo theirs and keep yours. \
                 Say what {key} should serve instead, or say \"revert {key}\" to undo theirs."
            ));
        }

        let before = self.setup.flag.clone();
        let after = Flag {
            name: caller.name("flags", key),
            ..definition(flag)
        };

        self.overtake(later::Overtaking::Edit {
            before: &before,
            after: &after,
            target: None,
        });

        let is_newer = |schedule: &&Schedule| {
            schedule.create_time.as_ref().map(featureops_proto::unix_ms) > changed_ms
                && !key_of(&schedule.name).ends_with(precondition::END)
        };

        if let Some(later) = self.setup.schedules.iter().find(is_newer) {
            return Err(format!(
                "The last change to {key} has not happened yet, and is scheduled for {}. To take it back, say \"cancel the scheduled changes to {key}\". \
                 The flag's history can restore the version before the present one.",
                describe::schedule_text(later).trim_end_matches('.')
            ));
        }

        self.write_if_changed(
            format!("Restore the definition of version {version}, undoing the change by {author}"),
            after,
        );

        Ok(())
    }

    fn archive(&mut self) {
        let caller = self.caller;
        let key = &self.intent.flag;
        self.cancel_schedules();
        let description = format!("Archive {key}: code that still reads it gets its own default");
        if let Some(start) = self.intent.start {
            self.schedule(start, "", description, schedule::Action::Archive(true));
        } else {
            let request = v1::ArchiveFlagRequest {
                name: caller.name("flags", key),
                etag: self.etag.clone(),
                ..Default::default()
            };

            self.push(description, Step::ArchiveFlag(request));
            self.setup.flag.archived = true;
        }
    }
}
