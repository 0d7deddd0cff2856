//! Says who gets a flag now and after each pending step, and warns where a change defeats one of those steps.

use std::collections::{BTreeMap, BTreeSet};

use featureops_automation::insights::standing_text;
use featureops_core::targeting::intent;
use featureops_core::targeting::timeline::{Standing, Step, Timeline};
use featureops_evaluation::lint;
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::targeting::is_launch;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::timeline_step::Served;
use featureops_proto::v1::{ChangeRequest, ChangeReview, Condition, Flag, Schedule, TimelineStep};
use featureops_state::State;
use featureops_state::changes::is_end;
use featureops_text::format::{capitalized, key_of, value_text};
use featureops_text::words;

use super::evidence::note_left_out;
use crate::consequences::kept_rules::{self, Origin};
use crate::services::sight::Sight;

const MAX_AUDIENCES: usize = 20;
const MAX_VALUES: usize = 3;
const MAX_VALUE_CHARS: usize = 80;
const MAX_FLAGS: usize = 10;
/// Bounds a review, which is stored.
const MAX_STEPS: usize = 120;
/// Starts the name of a schedule that the reviewed change will make.
const UNSAVED: &str = "unsaved/";
pub const BEFORE_STEPS: &str = "Before the scheduled steps";

fn title(step: &Step) -> String {
    match &step.schedule.intent {
        Some(intent) => capitalized(&intent::title(intent, &step.schedule.flag)),
        None if step.failure.is_some() => format!("Change {}", step.schedule.flag),
        None if step.after.archived => format!("Archive {}", step.schedule.flag),
        None => featureops_text::title::of_edit(Some(&step.before), &step.after),
    }
}

/// As ` (limit becomes 12)`, because shares do not show a variant's value. Empty if the step writes none.
fn new_values(step: &Step) -> String {
    let written = step
        .after
        .variants
        .iter()
        .filter(|(name, value)| step.before.variants.get(*name) != Some(*value));
    let values = Cut::new(written, MAX_VALUES).map(|(name, value)| {
        let text = value_text(value);
        let is_cut = text.chars().count() > MAX_VALUE_CHARS;
        let end = if is_cut { "…" } else { "" };
        format!("{name} becomes {text:.MAX_VALUE_CHARS$}{end}")
    });

    match values.total() {
        0 => String::new(),
        _ => format!(" ({})", values.joined(", ")),
    }
}

fn served(serving: &lint::Serving<'_>) -> TimelineStep {
    let flag = serving.fixed();
    let mut parts = lint::partition(flag, flag);
    let omitted = parts.len().saturating_sub(MAX_AUDIENCES);
    if omitted > 0 {
        parts.drain(MAX_AUDIENCES - 1..parts.len() - 1);
    }
    let is_ruled = !(flag.disabled || flag.archived || flag.trip.is_some());
    let unmet = (is_ruled && !flag.prerequisites.is_empty()).then(|| Served {
        audience: "If a prerequisite fails".to_owned(),
        shares: [(flag.default_variant().to_owned(), 1.0)].into(),
    });

    let rest = if parts.len() > 1 || unmet.is_some() {
        "Everyone else"
    } else {
        "Everyone"
    };

    let by_rules = parts.into_iter().map(|part| Served {
        audience: words::audience(&part)
            .map_or_else(|| rest.to_owned(), |text| format!("If {text:.300}")),
        shares: part.after,
    });

    TimelineStep {
        flag: key_of(&flag.name).to_owned(),
        audiences: unmet.into_iter().chain(by_rules).collect(),
        omitted_audiences: omitted as u32,
        ..TimelineStep::default()
    }
}

fn served_after(step: &Step, now_ms: i64) -> TimelineStep {
    let resumed = Flag {
        trip: None,
        ..step.after.clone()
    };
    let due_ms = step
        .schedule
        .time
        .as_ref()
        .map_or(now_ms, featureops_proto::unix_ms);
    let [_, after] = lint::Serving::around(&step.before, &resumed, due_ms.max(now_ms));
    served(&after)
}

/// Empty without steps. `present` names the state that they start from.
pub fn describe(steps: &[Step], present: &str, now_ms: i64) -> Vec<TimelineStep> {
    let now = steps.first().map(|first| TimelineStep {
        title: present.to_owned(),
        ..served(&lint::Serving::of(&first.before, now_ms))
    });

    let later = steps.iter().map(|step| TimelineStep {
        time: step.schedule.time,
        schedule: Some(&step.schedule.name)
            .filter(|name| !name.starts_with(UNSAVED))
            .cloned()
            .unwrap_or_default(),
        title: title(step)
            + &new_values(step)
            + if step.after.trip.is_some() {
                " (with the flag's shares once it is resumed)"
            } else {
                ""
            },
        failure: step.failure.clone().unwrap_or_default(),
        ..served_after(step, now_ms)
    });

    now.into_iter().chain(later).collect()
}

/// Why each of these flags' pending schedules waits, by the schedule's name. It lacks those that nothing holds.
pub fn waits<'a>(
    state: &State,
    environment: &str,
    flags: impl Iterator<Item = &'a str>,
    sight: Sight<'_>,
) -> BTreeMap<String, String> {
    BTreeSet::from_iter(flags)
        .into_iter()
        .flat_map(|flag| state.flag_schedule_standings(environment, flag))
        .filter_map(|mut standing| {
            standing.hide_other_flags(sight.prefix());
            let wait = standing_text::schedule_wait(&standing)?;
            Some((standing.name, wait))
        })
        .collect()
}

/// Says in each step's title whether it waits. That changes with time, so no stored review has it.
pub fn add_waits(
    timeline: &mut [TimelineStep],
    state: &State,
    environment: &str,
    sight: Sight<'_>,
) {
    let flags = timeline.iter().map(|step| step.flag.as_str());
    let waits = waits(state, environment, flags, sight);
    for step in timeline {
        if let Some(wait) = waits.get(&step.schedule) {
            step.title = format!("{}; {wait}", step.title);
        }
    }
}

/// The audiences that have more of a flag under `more` than under `less`.
fn gaining(less: &Flag, more: &Flag) -> Vec<Vec<Condition>> {
    let [less, more] = [less, more].map(|flag| Flag {
        trip: None,
        ..flag.clone()
    });
    let audiences = lint::partition(&less, &more)
        .into_iter()
        .map(|part| part.conditions);
    audiences
        .filter(|users| Standing::rises(&less, &more, users))
        .collect()
}

/// `old` is the same step without the reviewed change.
fn warning(
    old: Option<&Step>,
    new: &Step,
    change: &ChangeRequest,
    hints: &mut Vec<String>,
) -> Option<String> {
    let step = format!("The scheduled step '{}'", title(new));
    if let Some(failure) = new
        .failure
        .as_ref()
        .filter(|_| old.is_none_or(|old| old.failure.is_none()))
    {
        return Some(format!("{step} will fail: {failure}."));
    }

    if !new.remark.is_empty() && old.is_none_or(|old| old.remark != new.remark) {
        return Some(format!("{step} will report a conflict: {}.", new.remark));
    }

    let [before, after] = [&new.before, &new.after].map(|flag| Flag {
        trip: None,
        ..flag.clone()
    });

    let is_idle = || {
        lint::partition(&before, &after)
            .iter()
            .all(|part| part.before == part.after)
    };

    let Some(intent) = &new.schedule.intent else {
        let is_hidden = matches!(&new.schedule.action, Some(featureops_proto::v1::schedule::Action::Change(change))
            if featureops_state::changes::hides_default(change, &new.after));
        hints.extend(
            is_hidden.then(|| "Schedule it with 'flag on' or 'flag off' instead.".to_owned()),
        );
        return is_hidden.then(|| format!("{step} sets only the default, which a rule for everyone hides. Schedule turning the flag on or off instead."));
    };

    let Some(old) = old else {
        return (intent.is_end && is_idle() && !new.before.disabled)
            .then(|| format!("{step} will change nothing, because another change serves the same users. Check the timeline."));
    };

    let loses_rules =
        |of: &Step| kept_rules::removed(&of.before, &of.after, Origin::Edit).is_some();
    if is_launch(intent) && loses_rules(new) && !loses_rules(old) {
        return Some(format!(
            "{step} will then remove rules that the flag keeps while it is off. Amend or cancel it to prevent that."
        ));
    }

    let requests = change
        .operations
        .iter()
        .filter_map(|operation| match &operation.request {
            Some(Operation::EditFlag(request)) if key_of(&request.name) == new.schedule.flag => {
                Some(request)
            }
            _ => None,
        });

    let has_own_end = requests.clone().any(|request| request.end_time.is_some());
    let losing = gaining(&new.after, &new.before);
    if !losing.is_empty()
        && old.before.rollout_basis_points.is_none()
        && new.before.rollout_basis_points.is_some()
    {
        return Some(format!(
            "{step} will take the flag from users, and stops this rollout if they are its own. Cancel the step to prevent that."
        ));
    }

    if is_launch(intent) && !losing.is_empty() && gaining(&old.after, &old.before).is_empty() {
        return Some(format!(
            "{step} will then lower a share. Amend or cancel it to prevent that."
        ));
    }

    // A new share of a timed release is meant to end with it. A repetition without an end is not.
    let is_repeated = |users: &Vec<Condition>| {
        let mut edits = requests.clone().flat_map(|request| &request.edit);
        Standing::of(&old.before, users) == Standing::of(&new.before, users)
            && edits.any(|edit| matches!(edit, Edit::TurnOn(share) if share.conditions.is_empty() == users.is_empty() && lint::covers(&share.conditions, users)))
    };

    if intent.is_end
        && !has_own_end
        && change.apply_time.is_none()
        && losing.iter().any(is_repeated)
    {
        let id = key_of(&new.schedule.name);
        hints.push(format!(
            "To cancel it, run 'featureops schedule cancel {id}'."
        ));
        return Some(format!(
            "{step} still runs. To keep the flag on for them, cancel it."
        ));
    }

    let keep_it = |users: &Vec<Condition>| Standing::rises(&old.after, &new.after, users);
    if intent.is_end
        && !has_own_end
        && is_idle()
        && gaining(&old.after, &old.before).iter().any(keep_it)
    {
        return Some(format!(
            "This cancels an end. {step} will no longer take the flag from them."
        ));
    }

    let drops_prerequisite = old
        .after
        .prerequisites
        .iter()
        .any(|needed| !new.after.prerequisites.contains(needed));

    let is_wider = || {
        drops_prerequisite
            || gaining(&old.after, &new.after)
                .iter()
                .any(|users| Standing::rises(&new.before, &new.after, users))
    };

    (change.apply_time.is_none() && is_launch(intent) && is_wider())
        .then(|| format!("{step} will then reach more users. Check the timeline."))
}

/// `after` is the state with the change applied at once, and `unsaved` has its starts and ends.
pub fn add_to(
    review: &mut ChangeReview,
    environment: &str,
    before: &State,
    after: &State,
    change: &ChangeRequest,
    unsaved: &[Schedule],
) {
    let left_out = add_steps(review, environment, before, after, change, unsaved);
    note_left_out(review, "timeline", &left_out);
}

/// Puts a change's starts and ends into a flag's timeline, in place of those of its earlier version.
fn add_unsaved(
    timeline: &mut Timeline,
    environment: &str,
    before: &State,
    change: &ChangeRequest,
    unsaved: &[Schedule],
) {
    let key = key_of(&timeline.flag.name).to_owned();
    let is_immediate = change.apply_time.is_none();
    let replaced = before
        .stored::<ChangeRecord>(environment, key_of(&change.name))
        .map(|stored| stored.value.schedules)
        .unwrap_or_default();

    let rehearsed_end = super::expand::rehearsed_end_id(before, &key);
    timeline.pending.retain(|schedule| {
        !replaced.contains(&schedule.name) && key_of(&schedule.name) != rehearsed_end
    });
    for (index, schedule) in unsaved
        .iter()
        .enumerate()
        .filter(|(_, schedule)| schedule.flag == key)
    {
        // An end is known by its name.
        let name = match schedule.time {
            Some(_) => format!("{UNSAVED}{environment}/schedules/change-0-{index}-end"),
            None => format!("{UNSAVED}{index}"),
        };
        let mut schedule = Schedule {
            name,
            time: schedule.time.or(change.apply_time),
            ..schedule.clone()
        };

        if let Some(end) = schedule
            .intent
            .as_mut()
            .filter(|intent| intent.is_end && !is_immediate)
        {
            end.flag_version = 0;
        }

        timeline.add(schedule);
    }
}

/// What a change with a time does to a flag then, after the schedules that come before it.
pub fn start_of(
    environment: &str,
    before: &State,
    change: &ChangeRequest,
    record: &ChangeRecord,
    key: &str,
) -> Option<Step> {
    let mut timeline = Timeline::of(before, environment, key)?;
    add_unsaved(
        &mut timeline,
        environment,
        before,
        change,
        &unsaved_of(record),
    );
    timeline.find(|step| step.schedule.name.starts_with(UNSAVED))
}

/// The starts and ends that a change will schedule.
pub fn unsaved_of(record: &ChangeRecord) -> Vec<Schedule> {
    let steps = record.steps.iter();
    steps.filter_map(|step| step.schedule.clone()).collect()
}

/// Returns the flags for whose timelines the review has no room.
fn add_steps<'c>(
    review: &mut ChangeReview,
    environment: &str,
    before: &State,
    after: &State,
    change: &'c ChangeRequest,
    unsaved: &[Schedule],
) -> Vec<&'c str> {
    let is_immediate = change.apply_time.is_none();
    let mut shown = 0;
    let mut left_out = Vec::new();
    for key in &change.flags {
        let has_steps = unsaved.iter().any(|schedule| schedule.flag == *key)
            || !after.pending_schedules(environment, key).is_empty();
        let state = if is_immediate { after } else { before };
        let Some(mut timeline) = has_steps
            .then(|| Timeline::of(state, environment, key))
            .flatten()
        else {
            continue;
        };
        add_unsaved(&mut timeline, environment, before, change, unsaved);

        let steps: Vec<Step> = timeline.collect();
        let without: Vec<Step> = Timeline::of(before, environment, key)
            .into_iter()
            .flatten()
            .collect();

        review.warnings.extend(steps.iter().filter_map(|step| {
            warning(
                without
                    .iter()
                    .find(|old| old.schedule.name == step.schedule.name),
                step,
                change,
                &mut review.hints,
            )
        }));

        if shown < MAX_FLAGS && review.timeline.len() + steps.len() < MAX_STEPS {
            shown += 1;
            review.timeline.extend(describe(
                &steps,
                if is_immediate {
                    "With this change, applied at once"
                } else {
                    BEFORE_STEPS
                },
                state.log_time_ms(),
            ));
        } else {
            left_out.push(key.as_str());
        }
    }
    left_out
}

/// Takes out of a scheduled change's operations each end that someone has cancelled, so that amending it does not bring one back.
fn drop_cancelled_ends(
    change: &mut ChangeRequest,
    state: &State,
    environment: &str,
    record: &ChangeRecord,
) {
    if change.state() != featureops_proto::v1::change_request::State::Scheduled {
        return;
    }
    let ends = record.schedules.iter().filter(|name| is_end(name));
    let ending_flags: BTreeSet<String> = ends
        .filter_map(|name| state.schedule(environment, key_of(name)))
        .filter(|end| end.finish_time.is_none())
        .map(|end| end.flag)
        .collect();

    change
        .operations
        .retain_mut(|step| match &mut step.request {
            Some(Operation::EditFlag(edit)) if !ending_flags.contains(key_of(&edit.name)) => {
                edit.end_time = None;
                edit.edit.is_some()
            }
            _ => true,
        });
}

/// Replaces a stored timeline with today's, which has the steps that others have scheduled since.
pub fn update(
    change: &mut ChangeRequest,
    state: &State,
    environment: &str,
    record: &ChangeRecord,
    sight: Sight<'_>,
) {
    drop_cancelled_ends(change, state, environment, record);
    let Some(mut review) = change.review.clone() else {
        return;
    };
    let is_pending = |name: &String| {
        state
            .schedule(environment, key_of(name))
            .is_some_and(|schedule| schedule.finish_time.is_none())
    };

    let unsaved = unsaved_of(record);
    let mut today = ChangeReview::default();
    let left_out = if change.apply_time.is_some() && !unsaved.is_empty() {
        add_steps(&mut today, environment, state, state, change, &unsaved)
    } else if record.schedules.iter().any(is_pending) {
        let mut keys = change
            .flags
            .iter()
            .map(String::as_str)
            .filter(|key| !state.pending_schedules(environment, key).is_empty());
        for timeline in keys
            .by_ref()
            .take(MAX_FLAGS)
            .filter_map(|key| Timeline::of(state, environment, key))
        {
            today.timeline.extend(describe(
                &Vec::from_iter(timeline),
                BEFORE_STEPS,
                state.log_time_ms(),
            ));
        }
        Vec::from_iter(keys)
    } else {
        return;
    };

    note_left_out(&mut review, "timeline", &left_out);
    review.timeline = today.timeline;
    add_waits(&mut review.timeline, state, environment, sight);
    change.review = Some(review);
}
