//! Gathers the inputs of an impact assessment: the replayed sample, the flag's past, and recent metrics.

mod answer;
mod named;
mod revenue_sources;

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::gather::{Gathered, gap_messages, gaps_text};
use featureops_core::usage::rule_attributes::covers;
use featureops_core::usage::sample::Replayable;
use featureops_core::usage::{read, sample};
use featureops_core::{Core, refusal};
use featureops_decision::moments;
use featureops_learning::Kind;
use featureops_learning::impact::{
    self, Change, Knowledge, MIN_SAMPLED_USERS, Metric, Reach, Replayed,
};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{
    AssessImpactRequest, Experiment, FinishedRollout, Flag, ImpactAssessment, ListedUsers, Rule,
};
use featureops_proto::{Collection, id_of};
use featureops_state::State;
use featureops_state::guards::serves_alike;
use featureops_text::format::{count_text, value_text};
use prost_types::Struct;
use prost_types::value::Kind as ValueKind;
use tonic::Status;

use self::answer::{message, why_nobody_is_affected};
use self::revenue_sources::RevenueSources;
use super::draft::{self, Comparison, Percentage};
use super::revenue::Recorded;
use super::stale::fixed_value;
use super::{experiments, key_of, millis, models, record_id};
use crate::history::History;

/// The key of the metric that is taken for revenue.
pub(super) const REVENUE: &str = "revenue";
/// Smaller segments are not reported.
const MIN_SEGMENT_USERS: u64 = 5;
/// A change for fewer daily users, and a smaller share of them, needs no stages.
const FEW_USERS: f64 = 20.0;
const FEW_SHARE: f64 = 0.01;
/// Of those that measure a metric.
const RECENT_EXPERIMENTS: usize = 20;
const MAX_GUARDRAILS: usize = 16;
const MAX_LISTED_ATTRIBUTES: usize = 1_000;
const MAX_LISTED_USERS: u64 = 100_000;
/// A list is not scaled down to fewer users.
const MIN_SCALED_USERS: u64 = 1_000;

/// The risk model's inputs for a change that reaches everybody at once. Assessment and training share it.
pub(super) fn change(
    state: &State,
    environment: &str,
    [before, after]: [&Flag; 2],
    experiments: &[Experiment],
    start_ms: i64,
) -> Change {
    let key = key_of(after);
    let prefix = record_id(key_of(after), "");
    let past = state
        .stored_in::<FinishedRollout>(environment, &prefix)
        .take_while(|past| past.id.starts_with(&prefix));
    let failed: Vec<bool> = past
        .filter(|past| millis(past.value.end_time) <= start_ms)
        .map(|past| past.value.failed)
        .collect();

    let serves_it = |other: &String| {
        let there = state
            .flag(other, key)
            .filter(|there| !there.archived && millis(there.update_time) <= start_ms);
        other != environment && there.is_some_and(|there| serves_alike(&there, after))
    };

    // A rule without conditions does what a new default does.
    let targets = |rule: &&Rule| !rule.conditions.is_empty();
    let [added, removed] = [(after, before), (before, after)]
        .map(|(flag, other)| draft::rules_only_in(flag, other).filter(targets).count());
    Change {
        reach: 1.0,
        first_share: 1.0,
        stages: 1,
        guardrails: 0,
        rules_changed: added.max(removed) as u32 + u32::from(before.targeting != after.targeting),
        dependents: state.resting_on(environment, key).len() as u32,
        past_rollouts: failed.len() as u32,
        past_failures: failed.iter().filter(|failed| **failed).count() as u32,
        concurrent_rollouts: experiments
            .iter()
            .filter(|other| other.flag != key && runs_at(other, start_ms))
            .count() as u32,
        tested_elsewhere: state.environments().iter().any(serves_it),
        start_hour_of_week: read::hour_of_week(start_ms),
    }
}

pub(super) fn runs_at(experiment: &Experiment, time_ms: i64) -> bool {
    millis(experiment.start_time) <= time_ms
        && (experiment.end_time.is_none() || time_ms <= millis(experiment.end_time))
}

/// The stages that stand for a new timed ramp, as shares of its final reach. Empty if there is none.
pub(super) fn ramp_stages(before: &Flag, after: &Flag) -> Vec<f64> {
    let Some(ramp) =
        draft::ramps(after).find(|ramp| draft::ramps(before).all(|known| known != *ramp))
    else {
        return Vec::new();
    };
    let end = ramp.end_basis_points.unwrap_or(10_000).max(1);
    let first = (f64::from(ramp.start_basis_points) / f64::from(end)).clamp(0.01, 1.0);
    [first]
        .into_iter()
        .chain([0.25, 0.5, 1.0].into_iter().filter(|share| *share > first))
        .collect()
}

/// The baselines of the metrics that a request needs, each from the latest experiment that measured it.
fn baselines(
    core: &Core,
    environment: &str,
    experiments: &[Experiment],
    request: &AssessImpactRequest,
) -> BTreeMap<String, (Metric, f64)> {
    let mut recent: Vec<_> = experiments.iter().collect();
    recent.sort_by_key(|experiment| std::cmp::Reverse(experiment.number));
    let latest = |key: &str| {
        let measuring = recent.iter().filter(|experiment| {
            let mut guardrails = experiment.guardrails.iter();
            experiment.primary_metric == key
                || experiment
                    .secondary_metrics
                    .iter()
                    .any(|other| other == key)
                || guardrails.any(|guardrail| guardrail.metric == key)
        });
        let found = measuring
            .take(RECENT_EXPERIMENTS)
            .find_map(|experiment| baseline_in(core, environment, experiment, key))?;
        Some((key.to_owned(), found))
    };

    let revenue = match request.revenue_metric.as_str() {
        "" => REVENUE,
        named => named,
    };
    let guardrails = request.guardrails.iter().map(String::as_str);
    guardrails.chain([revenue]).filter_map(latest).collect()
}

/// Control's mean and variance of a metric in an experiment, and the days that covers.
fn baseline_in(
    core: &Core,
    environment: &str,
    experiment: &Experiment,
    key: &str,
) -> Option<(Metric, f64)> {
    let id = id_of(&experiment.name, Collection::Experiments);
    let view = core
        .replica
        .read(|state| state.experiment_view(environment, id))?;
    let input = view.metrics.iter().find(|input| input.metric == key)?;
    let tables = moments::both(&view.inputs, input).ok()?;
    let control = || tables.plain.strata.iter().filter_map(|cells| cells.first());
    let users: f64 = control().map(|cell| cell.units).sum();
    if users < 2.0 {
        return None;
    }

    let mean = control().map(|cell| cell.units * cell.mean).sum::<f64>() / users;
    let squares: f64 = control()
        .map(|cell| cell.squares + cell.units * (cell.mean - mean).powi(2))
        .sum();
    let metric = Metric {
        key: key.to_owned(),
        mean,
        variance: squares / (users - 1.0),
    };

    let defined = core.replica.read(|state| state.metric(environment, key));
    let window_ms = featureops_text::window::window_seconds(&defined.unwrap_or_default())
        .map_or(i64::MAX, |seconds| seconds * 1_000);
    let end_ms = experiment
        .end_time
        .map_or(view.inputs.log_time_ms, |end| millis(Some(end)));
    let covered_ms = window_ms.min(end_ms - millis(experiment.start_time));
    Some((metric, (covered_ms as f64 / DAY_MS as f64).max(1.0)))
}

/// The attributes that these flags read and that are not listed for the context sample.
pub(crate) fn unsampled(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    flags: &[&Flag],
) -> Vec<String> {
    let read = flags
        .iter()
        .flat_map(|flag| draft::attributes(core, environment, flag));
    uncovered(
        read.collect::<BTreeSet<_>>(),
        &gathered.settings().attributes,
    )
}

fn uncovered(names: impl IntoIterator<Item = String>, paths: &[String]) -> Vec<String> {
    names
        .into_iter()
        .filter(|name| !paths.iter().any(|path| covers(path, name)))
        .collect()
}

/// The rules, targeting and prerequisites that each definition has and the other lacks.
fn differences([before, after]: [&Flag; 2]) -> [Flag; 2] {
    [(before, after), (after, before)].map(|(flag, other)| Flag {
        name: flag.name.clone(),
        rules: draft::rules_only_in(flag, other).cloned().collect(),
        targeting: if flag.targeting == other.targeting {
            String::new()
        } else {
            flag.targeting.clone()
        },
        prerequisites: flag
            .prerequisites
            .iter()
            .filter(|one| !other.prerequisites.contains(one))
            .cloned()
            .collect(),
        ..Flag::default()
    })
}

/// The sampled users on whom a change can be replayed.
pub(super) struct Sampled {
    pub users: Replayable,
    /// Attributes that the changed parts read and no context has. There are then no contexts, unless other parts change some.
    missing: Vec<String>,
    /// Attributes that only unchanged rules read and no context has.
    ignored: Vec<String>,
}

pub(super) fn sampled_users(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    flags @ [before, after]: [&Flag; 2],
    limit: usize,
) -> Sampled {
    let kept = gathered.rule_attributes();
    let with = |names: &[String]| gathered.replayable(&core.replica, names, limit);
    let unsampled = |flags: &[&Flag]| unsampled(core, gathered, environment, flags);
    let all = unsampled(&flags);
    let needed = unsampled(&differences(flags).each_ref());
    let missing = uncovered(needed.clone(), &kept);
    let mut ignored = uncovered(all.clone(), &kept);
    let available = uncovered(all.clone(), &ignored);
    let mut users = with(&available);
    if !missing.is_empty() {
        let changes_others =
            Comparison::new(core, environment, before, after).is_ok_and(|comparison| {
                users
                    .audience
                    .contexts
                    .iter()
                    .any(|context| comparison.change(context).is_some())
            });

        // A condition on a missing attribute hides one audience, but a split by one would miscount all of its users.
        let mut splits = differences(flags);
        splits
            .iter_mut()
            .flat_map(|flag| &mut flag.rules)
            .for_each(|rule| rule.conditions.clear());

        let are_splits_known = uncovered(unsampled(&splits.each_ref()), &kept).is_empty();
        if !changes_others || !are_splits_known {
            (users.audience.contexts, users.units) = Default::default();
        }
    } else if users.units.len() < MIN_SAMPLED_USERS && available.len() > needed.len() {
        // A rule that was saved a moment ago must not keep other changes from being assessed.
        users = with(&needed);
        ignored = uncovered(all, &needed);
    }

    Sampled {
        users,
        missing,
        ignored,
    }
}

/// Who a draft changes.
struct Replay {
    inputs: impact::Request,
    /// Set if `inputs` is about the draft at 100%.
    percentage: Option<Percentage>,
    sampled: Sampled,
    from_listed_users: bool,
    /// What the draft changes besides the replayed users.
    unseen: Option<String>,
    /// Says whose traffic is missing, unless `unseen` does.
    gaps: Option<String>,
    /// What happens to named users, if no replayed user changes.
    named: Option<String>,
}

/// Replays the flag's sampled users, or takes the listed users where those tell more.
fn replay(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    flags @ [before, after]: [&Flag; 2],
    listed: Option<&ListedUsers>,
) -> Result<Replay, Status> {
    let sampled = sampled_users(core, gathered, environment, flags, usize::MAX);
    let audience = &sampled.users.audience;
    let listed_attributes = &gathered.settings().attributes;
    let changes = |after: &Flag| -> Result<Vec<bool>, Status> {
        let comparison = Comparison::new(core, environment, before, after)?;
        Ok(audience
            .contexts
            .iter()
            .map(|context| comparison.change(context).is_some())
            .collect())
    };

    let mut changed = changes(after)?;
    let mut percentage = Percentage::of(before, after);
    if let Some(whole) = percentage
        .as_ref()
        .map(|percentage| changes(&percentage.whole))
        .transpose()?
    {
        // A split that reshuffles its users also takes the variant away from some.
        if changed
            .iter()
            .zip(&whole)
            .all(|(by_draft, by_whole)| by_draft <= by_whole)
        {
            changed = whole;
        } else {
            percentage = None;
        }
    }

    let listed = listed.filter(|listed| {
        let is_better = if changed.len() < MIN_SAMPLED_USERS {
            listed.tested > changed.len() as u64
        } else {
            (listed.changed > 0 && !changed.contains(&true))
                || (!sampled.missing.is_empty() && listed.tested >= MIN_SAMPLED_USERS as u64)
        };

        let has = |name: &String| {
            listed.attributes.iter().any(|listed_attribute| {
                covers(listed_attribute, name) || covers(name, listed_attribute)
            })
        };

        is_better
            && differences(flags)
                .iter()
                .all(|part| draft::attributes(core, environment, part).iter().all(has))
    });

    let segments = |context: &Struct| {
        let values = listed_attributes.iter().filter_map(|name| {
            let value = sample::attribute(context, name)?;
            let text = if let Some(ValueKind::StringValue(text)) = &value.kind {
                text.clone()
            } else {
                value_text(value)
            };

            Some((name.clone(), text))
        });

        values.collect()
    };

    let sample = match listed {
        Some(listed) => as_sample(
            listed,
            audience.daily_users,
            percentage.as_ref().map_or(1.0, Percentage::share),
        ),
        None => {
            let users = audience.contexts.iter().zip(changed);
            users
                .map(|(context, changed)| Replayed {
                    changed,
                    segments: segments(context),
                })
                .collect()
        }
    };

    let inputs = impact::Request {
        sample,
        population: audience.daily_users,
        population_error: audience.error,
        ..impact::Request::default()
    };

    // The users of a node that is missing now may be the very ones whom the draft changes.
    let mut unseen = unseen_change(core, environment, flags, &sampled.users.keyless)?;
    let mut gaps = gaps_text(&gathered.gaps()).filter(|_| listed.is_none());
    if unseen.is_none() && !gathered.recent_gaps().is_empty() {
        unseen = gaps.take();
    }

    let named = if inputs.sample.iter().any(|user| user.changed) {
        None
    } else {
        named::note(core, environment, flags)?
    };

    Ok(Replay {
        gaps,
        named,
        inputs,
        percentage,
        sampled,
        from_listed_users: listed.is_some(),
        unseen,
    })
}

/// A change that no sample of users at this moment can show.
fn unseen_change(
    core: &Core,
    environment: &str,
    flags @ [before, after]: [&Flag; 2],
    keyless: &[Struct],
) -> Result<Option<String>, Status> {
    let comparison = Comparison::new(core, environment, before, after)?;
    let changed = keyless
        .iter()
        .filter(|context| comparison.change(context).is_some())
        .count();

    let reads_clock = |part: &Flag| {
        let mut conditions = part.rules.iter().flat_map(|rule| &rule.conditions);
        part.targeting.contains("$flagd.timestamp")
            || conditions.any(|condition| condition.attribute == "currentTime")
    };

    Ok(if changed > 0 {
        Some(format!(
            "Requests without a targeting key get another value too, in {changed} of the {} contexts that they sent. They are in none of the shares; send a key to have them counted.",
            keyless.len()
        ))
    } else {
        let note = "The draft depends on the time, so it may change more later than it does now. Assess it without that condition.";
        differences(flags)
            .iter()
            .any(reads_clock)
            .then(|| note.to_owned())
    })
}

/// A sample with the listed users' share of changes. One that is larger than a day's users would be taken for them.
fn as_sample(listed: &ListedUsers, daily_users: u64, stage: f64) -> Vec<Replayed> {
    let is_longer = daily_users >= MIN_SCALED_USERS && listed.tested / 2 > daily_users;
    let size = if is_longer {
        daily_users
    } else {
        listed.tested
    }
    .min(MAX_LISTED_USERS);
    let changed =
        (listed.changed as f64 * size as f64 / listed.tested as f64 / stage).ceil() as u64;
    (0..size)
        .map(|user| Replayed {
            changed: user < changed,
            ..Replayed::default()
        })
        .collect()
}

impl Replay {
    /// Whether nothing is known to change that the replayed users do not show.
    fn is_complete(&self) -> bool {
        self.unseen.is_none() && self.named.is_none() && self.sampled.ignored.is_empty()
    }

    fn notes(&self, is_disabled: bool) -> Option<String> {
        let Sampled {
            users,
            missing,
            ignored,
        } = &self.sampled;

        Some(if self.from_listed_users {
            "The shares come from the listed users, and hold only if those are typical of the flag's users."
                .to_owned()
        } else if !missing.is_empty() && users.units.is_empty() {
            return None;
        } else if !missing.is_empty() {
            format!(
                "The rules on {} reach an unknown number of users, who are not in these figures. To count them, add that to the sampled attributes.",
                missing.join(",")
            )
        } else if is_disabled {
            "The sampling of users is off.".to_owned()
        } else if !ignored.is_empty() {
            format!(
                "The flag reads attributes that are not sampled: {}.",
                ignored.join(",")
            )
        } else if users.audience.whole_environment {
            "No sampled user requested this flag, so the estimates cover all users of the environment."
                .to_owned()
        } else {
            return None;
        })
    }

    /// The commands that make the sample cover the flag.
    fn hints(&self, is_disabled: bool) -> Vec<String> {
        let Sampled {
            missing, ignored, ..
        } = &self.sampled;
        let add = |names: &[String]| {
            format!(
                "To sample them, run `featureops impact sample --add {}`.",
                names.join(",")
            )
        };

        if self.from_listed_users {
            Vec::new()
        } else if !missing.is_empty() {
            vec![add(missing)]
        } else if is_disabled {
            vec!["To turn it on, run `featureops impact sample --enable`.".to_owned()]
        } else if !ignored.is_empty() {
            vec![add(ignored)]
        } else {
            Vec::new()
        }
    }

    fn why_unknown(&self) -> String {
        match self.sampled.missing.join(",") {
            missing if missing.is_empty() || self.from_listed_users => {
                "Too few users were sampled to say who is affected. Try again when there is more \
                 traffic, or list the users. The sample keeps 4 KiB of contexts for each user, so it may lack this flag's."
                    .to_owned()
            }
            missing => format!(
                "Cannot tell who is affected, because the sample does not keep {missing}. Add that to the sampled \
                 attributes, or list the users."
            ),
        }
    }

    /// The affected users' part of the recorded revenue, if enough sampled users have some.
    fn exposed_revenue(&self, recorded: &Recorded) -> Option<impact::Interval> {
        let users = Some(&self.sampled.users)
            .filter(|users| !self.from_listed_users && !users.units.is_empty())?;
        let affected = users
            .units
            .iter()
            .zip(&self.inputs.sample)
            .filter(|(_, user)| user.changed);
        let all = recorded.of(users.all_units.iter().copied());
        let affected = recorded.of(affected.map(|(unit, _)| *unit));
        impact::exposed_revenue(recorded.per_day, &all, &affected)
    }
}

fn check(core: &Core, environment: &str, request: &AssessImpactRequest) -> Result<(), Status> {
    if request.guardrails.len() > MAX_GUARDRAILS {
        return Err(refusal::invalid(
            "guardrails",
            request.guardrails.len(),
            format!("name at most {MAX_GUARDRAILS}"),
        ));
    }

    let is_invalid = |listed_users: &&ListedUsers| {
        listed_users.changed > listed_users.tested
            || listed_users.attributes.len() > MAX_LISTED_ATTRIBUTES
    };

    if let Some(listed) = request.listed_users.as_ref().filter(is_invalid) {
        let message = format!(
            "changed must not exceed tested, and at most {MAX_LISTED_ATTRIBUTES} attributes are allowed"
        );
        return Err(refusal::invalid("listed_users", listed.changed, message));
    }

    if !request
        .stages
        .iter()
        .all(|share| *share > 0.0 && *share <= 1.0)
    {
        return Err(refusal::invalid(
            "stages",
            "",
            "every stage must be above 0% and at most 100%",
        ));
    }

    let is_unknown = |key: &&String| {
        core.replica
            .read(|state| state.metric(environment, key))
            .is_none()
    };

    request
        .guardrails
        .iter()
        .find(is_unknown)
        .map_or(Ok(()), |key| Err(refusal::not_found("guardrails", key)))
}

/// Predicts what a draft of a flag would do: whom it reaches, its risk, and the stages to roll it out in.
///
/// `gathered` holds the nodes' answers to [`Question::replay`]. `current` may come from [`draft::before_creation`].
/// The call blocks, so run it beside the async runtime.
///
/// # Errors
/// The draft, the stages or a guardrail is invalid, or the named revenue has no recorded values.
pub fn assess(
    core: &Core,
    history: &History,
    gathered: &Gathered,
    environment: &str,
    current: &Flag,
    request: AssessImpactRequest,
) -> Result<ImpactAssessment, Status> {
    check(core, environment, &request)?;
    let key = key_of(current);
    let (serving, shared, now_ms, new_flag) = core.replica.read(|state| {
        let is_new = state.flag(environment, key).is_none();
        (
            models::serving(state, Kind::Impact),
            state.environment(environment),
            state.log_time_ms(),
            is_new,
        )
    });

    let mut notes = serving.notes;

    let next = draft::apply(core, environment, current, request.draft.clone())?;
    if request.draft.is_none() {
        notes.push(format!(
            "No draft was given, so this assesses making `{}` the default.",
            next.default_variant()
        ));
    }

    let creation = new_flag.then(|| creation_note(current));

    let is_hidden = current.trip.is_some()
        || current.allocation.is_some()
        || (current.disabled && next.disabled);
    if is_hidden {
        notes.push(
            "The flag is stopped, off or in an experiment, which can hide the draft's effect."
                .to_owned(),
        );
    }

    let listed = request.listed_users.as_ref();
    let mut replay = replay(core, gathered, environment, [current, &next], listed)?;
    notes.extend(replay.named.clone());
    notes.extend(creation.clone());
    notes.extend(replay.notes(gathered.settings().disabled));
    notes.extend(replay.gaps.clone());

    let whole = replay
        .percentage
        .as_ref()
        .map_or(&next, |percentage| &percentage.whole);

    let values = [current, whole].map(|flag| fixed_value(flag, &shared, now_ms));
    let no_change = why_nobody_is_affected(
        current,
        &next,
        matches!(values, [Some(old), Some(new)] if old == new),
    );

    let mut known = Knowledge::default();
    known.changes_everyone = matches!(values, [Some(old), Some(new)] if old != new);

    let experiments = experiments(&core.replica, environment);
    let baselines = baselines(core, environment, &experiments, &request);
    replay.inputs.revenue_per_user = request.revenue_per_user;
    if request.revenue_per_user.is_none() && no_change.is_none() {
        let sources = RevenueSources {
            core,
            history,
            environment,
            baselines: &baselines,
        };
        sources.estimate(&request.revenue_metric, &mut replay, &mut known, &mut notes)?;
    }

    replay.inputs.stages = planned_stages(request.stages, current, &next, &replay);
    let inputs = &mut replay.inputs;

    let baseline = |key: &String| baseline_of(&baselines, key);

    inputs.metrics = request.guardrails.iter().map(baseline).collect();
    core.replica.read(|state| {
        let start_ms = request
            .start_time
            .map_or(now_ms, |start| millis(Some(start)));
        inputs.change = change(state, environment, [current, &next], &experiments, start_ms);
        let guarded = state
            .guard_plan(environment, key)
            .map_or(0, |plan| plan.rules.len());
        inputs.change.guardrails = request.guardrails.len().max(guarded) as u32;
        inputs.hourly_traffic = read::hourly_traffic(state, environment);
    });

    // Also for a draft that affects nobody, so that an invalid plan is rejected.
    let mut forecast = impact::forecast(&serving.model, inputs, &known)
        .map_err(|error| refusal::invalid("request", key, error))?;
    let mut subject = subject_of(key, new_flag, &replay, request.listed_users);
    if !replay.from_listed_users {
        subject.traffic_gaps = gap_messages(&gathered.gaps());
    }
    notes.extend(featureops_text::internal::review::assumed_users(&subject));

    let changes_nobody = no_change.is_some();
    let no_change = no_change
        .map(str::to_owned)
        .or_else(|| match forecast.reach {
            Reach::Nobody { at_most } if replay.is_complete() && !is_hidden => Some(format!(
                "None of {} replayed users gets another value. Up to {:.2}% of all users could.",
                count_text(subject.sampled_users),
                at_most * 100.0
            )),
            _ => None,
        });

    if let Some(note) = no_change {
        let notes = [note]
            .into_iter()
            .chain(creation)
            .chain(replay.gaps)
            .collect();
        return Ok(ImpactAssessment {
            risk_level: "none".to_owned(),
            changes_nobody,
            notes,
            ..subject
        });
    }

    notes.append(&mut forecast.assessment.notes);
    let mut assessment = message(
        forecast,
        &replay,
        ImpactAssessment {
            model_version: serving.version,
            notes,
            hints: replay.hints(gathered.settings().disabled),
            ..subject
        },
    );

    if draft::is_withdrawal(current, &next, now_ms) {
        suggest_no_rollout(&mut assessment);
    }

    Ok(assessment)
}

/// A metric's known baseline, or one that has only its key.
fn baseline_of(baselines: &BTreeMap<String, (Metric, f64)>, key: &str) -> Metric {
    baselines.get(key).map_or_else(
        || Metric {
            key: key.to_owned(),
            ..Metric::default()
        },
        |known| known.0.clone(),
    )
}

fn creation_note(current: &Flag) -> String {
    let key = key_of(current);
    match &current.default_variant {
        Some(variant) => {
            format!(
                "`{key}` does not exist yet. The default in callers' code is taken to be `{variant}`."
            )
        }
        None => format!(
            "`{key}` does not exist yet. Every variant is taken to differ from the default in callers' code."
        ),
    }
}

/// The shares of all users that the rollout goes through: those asked for, or else those of the draft's ramp.
fn planned_stages(asked: Vec<f64>, current: &Flag, next: &Flag, replay: &Replay) -> Vec<f64> {
    let stages = if asked.is_empty() {
        ramp_stages(current, next)
    } else {
        asked
    };
    match &replay.percentage {
        None => stages,
        Some(percentage) if stages.is_empty() => vec![percentage.share()],
        Some(percentage) => stages
            .iter()
            .map(|stage| stage * percentage.share())
            .collect(),
    }
}

/// The part of an assessment that says which flag and which users it is about.
fn subject_of(
    key: &str,
    new_flag: bool,
    replay: &Replay,
    listed: Option<ListedUsers>,
) -> ImpactAssessment {
    let inputs = &replay.inputs;
    let listed = listed.filter(|_| replay.from_listed_users);
    ImpactAssessment {
        flag: key.to_owned(),
        sampled_users: listed.map_or(inputs.sample.len() as u64, |listed| listed.tested),
        daily_users: inputs.population,
        from_listed_users: replay.from_listed_users,
        assumes_all_users: !replay.from_listed_users
            && replay.sampled.users.audience.whole_environment,
        assumed_users: if replay.from_listed_users {
            0
        } else {
            replay.sampled.users.assumed_users
        },
        new_flag,
        unknown_attributes: if replay.from_listed_users {
            Vec::new()
        } else {
            replay.sampled.missing.clone()
        },
        ..ImpactAssessment::default()
    }
}

fn suggest_no_rollout(assessment: &mut ImpactAssessment) {
    assessment.recommended_stages = Vec::new();
    assessment.recommended_start_share = 0.0;
    assessment.notes.insert(
        0,
        "The draft only takes the flag away from users, so no rollout is suggested.".to_owned(),
    );
}
