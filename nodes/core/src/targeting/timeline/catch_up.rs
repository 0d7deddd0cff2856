//! Runs a schedule that later ones have passed while it waited.
//!
//! No hold stops a decrease, so a flag's schedules can run out of order. The late one must not undo those that passed it, nor be
//! lost because of them. So the flag goes back to its version from before they ran, and all that has happened since is played again
//! in the planned order. The result is one write, and users never get the steps in between.
//!
//! ```text
//!   planned   ── on ──── off for FR ─────────────
//!   in a hold ────────── off for FR ──┬── on, then off for FR
//!                                     └ the hold ends
//! ```

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{copy, differing};
use featureops_proto::internal::targeting::is_active;
use featureops_proto::unix_ms;
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{Flag, Schedule, ScheduleIntent};
use featureops_state::changes::is_end;
use featureops_text::format::key_of;

use super::{Outcome, Timeline, Version, plan_whole};
use crate::plan::{self, Base, Planned, Source, Wanted};
use crate::targeting::end::without_dormant_rules;
use crate::targeting::intent;
use crate::targeting::share::same_conditions;

/// Something that is played again.
#[derive(Clone, Copy)]
enum Event<'a> {
    /// The late schedule, or one that has run.
    Run(&'a Schedule),
    /// A start whose end passed before it could run. Its end takes back the steps between the two only if it is played too.
    Missed(&'a Schedule),
    /// Any other write, with the version before it.
    Edit(&'a Version, &'a Version),
}

impl<'a> Event<'a> {
    const fn schedule(self) -> Option<&'a Schedule> {
        match self {
            Self::Run(schedule) | Self::Missed(schedule) => Some(schedule),
            Self::Edit(..) => None,
        }
    }

    /// Whether it is the edit that began the timed change which this schedule ends.
    fn begins(self, schedule: &Schedule) -> bool {
        let Self::Edit(_, written) = self else {
            return false;
        };
        let end = schedule.intent.as_deref();
        end.is_some_and(|end| is_active(end) && end.flag_version == written.flag.flag_version)
    }

    /// Its place in the planned order. Schedules of one time run by name, and before an edit of that time.
    fn place(self) -> (i64, bool, &'a str) {
        match self {
            Self::Run(schedule) | Self::Missed(schedule) => {
                (planned_ms(schedule), false, schedule.name.as_str())
            }
            Self::Edit(_, written) => (written.time_ms, true, ""),
        }
    }
}

fn planned_ms(schedule: &Schedule) -> i64 {
    schedule.time.as_ref().map_or(0, unix_ms)
}

/// Whether the schedule is the start of the change that `end` takes back.
fn starts(schedule: &Schedule, end: &ScheduleIntent) -> bool {
    let intent = schedule.intent.as_deref();
    end.is_end && intent.is_some_and(|start| !start.is_end && start.change == end.change)
}

/// Whether an edit turned the flag on with other rules than those that it kept while it was off.
fn replaces_dormant_rules(read: &Flag, written: &Flag) -> bool {
    let decides_users = |path: &String| matches!(path.as_str(), "rules" | "default_variant");
    read.disabled && !written.disabled && differing(read, written).iter().any(decides_users)
}

/// Gives each rule the id that its audience's rule has now, so that it keeps its buckets and its rollout.
fn keep_ids(flag: &mut Flag, present: &Flag) {
    for known in &present.rules {
        if flag.rules.iter().all(|rule| rule.id != known.id)
            && let Some(rule) = flag
                .rules
                .iter_mut()
                .find(|rule| same_conditions(&rule.conditions, &known.conditions))
        {
            rule.id.clone_from(&known.id);
        }
    }
}

impl Timeline {
    /// Lets the late schedules that are still pending catch up with this one too.
    pub(super) fn note_finished(&mut self, schedule: &Schedule, is_done: bool) {
        if self.finished.is_empty() {
            return;
        }
        let phase = if is_done { Phase::Done } else { Phase::Failed };
        self.finished.push(Schedule {
            state: phase.into(),
            flag_version: self.flag.flag_version,
            ..schedule.clone()
        });
    }

    /// The schedules that have run, from the first that passed `late` or another of them.
    fn run_since_passed(&self, late: &Schedule) -> Vec<&Schedule> {
        let mut done: Vec<&Schedule> = self
            .finished
            .iter()
            .filter(|schedule| schedule.state() == Phase::Done)
            .collect();

        let mut first = done.len();
        let mut passed_ms = planned_ms(late);
        let mut earliest_ms = passed_ms;
        for (at, schedule) in done.iter().enumerate().rev() {
            earliest_ms = earliest_ms.min(planned_ms(schedule));
            if planned_ms(schedule) > passed_ms {
                first = at;
                passed_ms = earliest_ms;
            }
        }
        done.split_off(first)
    }

    /// The late schedule and all that has happened since the first of `versions`, in the planned order.
    fn events<'a>(
        &'a self,
        late: &'a Schedule,
        done: &[&'a Schedule],
        versions: &'a [Version],
    ) -> Vec<Event<'a>> {
        let mut events = vec![Event::Run(late)];
        for &schedule in done {
            events.push(Event::Run(schedule));
            if let Some(end) = schedule.intent.as_deref().filter(|end| !is_active(end)) {
                let mut finished = self.finished.iter();
                let missed = finished.find(|old| old.state() == Phase::Failed && starts(old, end));
                events.extend(missed.map(Event::Missed));
            }
        }

        for (read, written) in versions.iter().zip(versions.iter().skip(1)) {
            let number = written.flag.flag_version;
            if done.iter().all(|schedule| schedule.flag_version != number) {
                events.push(Event::Edit(read, written));
            }
        }
        events.sort_by_key(|event| event.place());
        events
    }

    /// The timeline as it was with the last of `past`, when the schedules of `events` were still to come.
    fn rewound(&self, past: &[Version], events: &[Event<'_>]) -> Self {
        let mut rewound = self.clone();
        rewound.past = past.to_vec();
        if let Some(last) = past.last() {
            for path in differing(&self.flag, &last.flag) {
                copy(&mut rewound.flag, &last.flag, &path);
            }
            rewound.flag.flag_version = last.flag.flag_version;
        }

        let played: Vec<&Schedule> = events.iter().filter_map(|event| event.schedule()).collect();
        rewound
            .pending
            .retain(|pending| played.iter().all(|schedule| schedule.name != pending.name));
        rewound.pending.extend(played.iter().copied().cloned());

        for schedule in &mut rewound.pending {
            if let Some(end) = schedule.intent.as_deref_mut()
                && played.iter().any(|start| starts(start, end))
            {
                end.flag_version = 0;
                end.absorbed_rules.clear();
            }
        }
        rewound
    }

    /// Runs a pending schedule, as the events before it have revised it. Returns its remark.
    fn run_again(&mut self, schedule: &Schedule) -> Result<String, String> {
        let revised = self
            .pending
            .extract_if(.., |pending| pending.name == schedule.name)
            .last();
        let outcome = self.outcome_in_order(revised.as_ref().unwrap_or(schedule))?;
        let remark = outcome.remark.clone();
        self.apply(outcome);
        Ok(remark)
    }

    /// Takes up the end of the timed edit that comes next. It returns to the flag as the events before that edit have left it.
    fn begin_again(&mut self, mut schedule: Schedule) {
        if let Some(end) = schedule.intent.as_deref_mut() {
            intent::return_to(end, &self.flag);
        }
        self.pending.push(schedule);
    }

    /// Makes an edit's changes again, which win over those of the schedules before it. `None` if the two cannot be merged.
    fn edit_again(&mut self, read: &Flag, written: &Flag) -> Option<()> {
        if differing(read, written).is_empty() {
            return Some(());
        }

        // What the late schedule has added to the dormant rules goes with them.
        let mut base = read.clone();
        let mut current = self.current();
        if self.flag.disabled && replaces_dormant_rules(read, written) {
            base = without_dormant_rules(read);
            current.flag = Some(without_dormant_rules(&self.flag));
        }

        let wanted = Wanted {
            flag: written,
            paths: None,
            source: Source::Exact,
        };
        let planned = plan::plan(Base::Read(&base), wanted, &current)
            .and_then(Planned::prevailing)
            .ok()?;

        self.apply(Outcome {
            flag: planned.write,
            stored: planned.stored,
            revised: BTreeMap::new(),
            remark: String::new(),
        });
        self.past.last_mut()?.is_scheduled = false;
        Some(())
    }

    /// The write that takes the flag from its present definition to the one that `played` has reached.
    fn write_of(&self, mut played: Self, remark: String) -> Result<Outcome, String> {
        keep_ids(&mut played.flag, &self.flag);
        let planned = plan_whole(&played.flag, Source::Exact, &self.current())?;

        let mut revised = BTreeMap::new();
        for schedule in played.pending {
            let mut present = self.pending.iter();
            if present.any(|old| old.name == schedule.name && old.intent != schedule.intent)
                && let Some(mut end) = schedule.intent
            {
                // Later changes must count as begun after this one.
                end.flag_version = end.flag_version.min(self.flag.flag_version + 1);
                revised.insert(schedule.name, *end);
            }
        }

        Ok(Outcome {
            flag: Flag {
                imported: false,
                ..planned.write
            },
            stored: planned.stored,
            revised,
            remark,
        })
    }

    /// What a schedule makes of the flag, if a later one has passed it. It fails rather than undo what cannot be played again.
    /// A start also fails if the later ones leave nothing of it.
    pub(super) fn caught_up(&self, late: &Schedule) -> Option<Result<Outcome, String>> {
        let done = self.run_since_passed(late);
        let passer = done
            .iter()
            .find(|schedule| planned_ms(schedule) > planned_ms(late))?;
        if self.flag.archived || !matches!(late.action, Some(Action::Change(_))) {
            return None;
        }

        let name = key_of(&passer.name);
        let overtaken = format!("the later schedule {name} ran while this one waited");
        Some(self.play_again(late, &done, &overtaken))
    }

    fn play_again(
        &self,
        late: &Schedule,
        done: &[&Schedule],
        overtaken: &str,
    ) -> Result<Outcome, String> {
        let first_version = done.first().map_or(0, |first| first.flag_version);
        let mut versions = self.past.iter();
        let base = versions
            .rposition(|version| version.flag.flag_version < first_version)
            .ok_or(overtaken)?;
        let events = self.events(late, done, self.past.split_at(base).1);

        let mut played = self.rewound(self.past.split_at(base + 1).0, &events);
        let ends_an_edit = |end: &mut Schedule| events.iter().any(|event| event.begins(end));
        let mut unbegun: Vec<Schedule> = played.pending.extract_if(.., ends_an_edit).collect();

        let mut remark = String::new();
        for event in events {
            match event {
                Event::Run(schedule) if schedule.name == late.name => {
                    remark = played.run_again(schedule)?;
                }
                Event::Run(schedule) => {
                    played.run_again(schedule).ok().ok_or(overtaken)?;
                }
                // If it would have failed at its time too, its end does nothing.
                Event::Missed(schedule) => drop(played.run_again(schedule)),
                Event::Edit(read, written) => {
                    for end in unbegun.extract_if(.., |end| event.begins(end)) {
                        played.begin_again(end);
                    }
                    played
                        .edit_again(&read.flag, &written.flag)
                        .ok_or(overtaken)?;
                }
            }
        }

        let outcome = self.write_of(played, remark)?;
        let is_idle =
            outcome.revised.is_empty() && differing(&outcome.stored, &self.flag).is_empty();
        let is_start = late
            .intent
            .as_deref()
            .map_or_else(|| !is_end(&late.name), |intent| !intent.is_end);
        if is_idle && is_start {
            return Err(overtaken.to_owned());
        }
        Ok(outcome)
    }
}
