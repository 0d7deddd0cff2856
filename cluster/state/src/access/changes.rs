//! Change requests as they are stored.

use featureops_proto::internal::flag::{is_plain, serving};
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{ChangeRecord, ImportBase};
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    ChangePolicy, ChangeRequest, Condition, Flag, Schedule, Segment, schedule,
};
use prost::Message as _;
use prost_types::value::Kind;

use crate::State;
use crate::replay::levels;
use crate::state::key;
use crate::store::{Resource, Stored};

pub(crate) const LEVEL: u32 = levels::CHANGE_REQUESTS;
/// The level at which labels void no review, a timed change applies whole, and every way to raise exposure needs approval.
pub(crate) const STRICT_LEVEL: u32 = levels::STRICT_APPROVAL;
/// The level at which schedules store their intent, imports their project, and members request what they may not do.
pub(crate) const INTENT_LEVEL: u32 = levels::INTENT;
/// The operations of one change, from level 6.
pub const MAX_OPERATIONS: usize = 2_000;
/// The changes that are kept. From feature level 7, the environments that require approval keep as many of their own.
pub const KEPT: usize = 2_000;
/// The id of an environment's [`ChangePolicy`].
pub const POLICY: &str = "approval";
/// How the warning begins that gives the reason of a failed end.
pub const END_FAILED: &str = "Its end failed";

impl Resource for ChangeRecord {
    const COLLECTION: &'static str = "changes";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 2 * KEPT;
    const MAX_BYTES: usize = 3 << 20;
}

impl Resource for ChangePolicy {
    const COLLECTION: &'static str = "change-policies";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 1 << 10;
    const AUDIT_NAME: &'static str = "approval";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        vec![format!(
            "approval {}",
            if self.require_approval {
                "required"
            } else {
                "not required"
            }
        )]
    }
}

/// The segment of a resource's name at this place: 1 is its environment, and 3 its id.
pub(crate) fn part(name: &str, place: usize) -> &str {
    name.split('/').nth(place).unwrap_or_default()
}

/// The change that made a schedule, as the start of its id. Such ids are `change-POSITION-STEP`, with `-end` if they take a step back.
pub(crate) fn change_of(schedule: &str) -> Option<&str> {
    let (position, _) = schedule.strip_prefix("change-")?.split_once('-')?;
    position
        .parse::<u64>()
        .ok()
        .and(schedule.get(.."change-".len() + position.len() + 1))
}

/// Whether a schedule, given by its name, ends a change.
#[must_use]
pub fn is_end(name: &str) -> bool {
    change_of(part(name, 3)).is_some() && name.ends_with("-end")
}

impl State {
    #[must_use]
    pub fn requires_approval(&self, environment: &str) -> bool {
        self.stored::<ChangePolicy>(environment, POLICY)
            .is_some_and(|policy| policy.value.require_approval)
    }

    /// What identifies the part of a flag, an experiment or a segment that a review rests on. Empty: there is none.
    #[must_use]
    pub fn pin(&self, name: &str) -> String {
        let environment = part(name, 1);
        let id = part(name, 3);
        let found = match part(name, 2) {
            "flags" => self.flag(environment, id).map(|flag| {
                let experiment = self
                    .flag_record(environment, id)
                    .map(|record| record.experiment);
                let Flag {
                    trip,
                    autonomy,
                    archived,
                    imported,
                    ..
                } = flag.clone();

                let part = Flag {
                    trip,
                    autonomy,
                    archived,
                    imported,
                    ..serving(&flag)
                };

                format!(
                    "{:032x} {experiment:?}",
                    xxhash_rust::xxh3::xxh3_128(&part.encode_to_vec())
                )
            }),
            "segments" => self.segment(environment, id).map(|segment| {
                format!(
                    "{:?} {}",
                    segment.create_time.as_ref().map(featureops_proto::unix_ms),
                    segment.etag
                )
            }),
            // Whom a segment holds, whatever it is called.
            "members" => self.segment(environment, id).map(|segment| {
                let clauses = Segment {
                    clauses: segment.clauses,
                    ..Segment::default()
                }
                .encode_to_vec();

                let list = self
                    .segments
                    .get(&key(environment, id))
                    .map_or(0, |record| record.units_version);

                let created = segment.create_time.as_ref().map(featureops_proto::unix_ms);
                format!(
                    "{:032x} {list} {created:?}",
                    xxhash_rust::xxh3::xxh3_128(&clauses)
                )
            }),
            "exclusions" => self.exclusion_pin(name),
            // Only a draft can be edited, and a running experiment's etag changes with its traffic.
            _ => self.experiment(environment, id).map(|experiment| {
                format!(
                    "{} {}",
                    experiment.number,
                    if experiment.start_time.is_none() {
                        &experiment.etag
                    } else {
                        ""
                    }
                )
            }),
        };

        found.unwrap_or_default()
    }

    /// The summary of the change request that a command submits or reviews, as a title.
    pub(crate) fn summary_of(&self, command: &C) -> Option<String> {
        let review = match command {
            C::SubmitChange(submit) => submit
                .record
                .as_ref()?
                .request
                .as_ref()?
                .review
                .as_ref()?
                .summary
                .clone(),
            C::ReviewChange(review) => {
                self.stored::<ChangeRecord>(part(&review.name, 1), part(&review.name, 3))?
                    .value
                    .request?
                    .review?
                    .summary
            }
            _ => return None,
        };

        Some(review.trim_end_matches('.').to_owned())
    }

    /// What the last import left of a flag.
    #[must_use]
    pub fn import_base(&self, environment: &str, flag: &str) -> Option<ImportBase> {
        self.flag_record(environment, flag)?.import_base.clone()
    }

    /// The digest of a segment's last import, and whether it has been changed here since.
    #[must_use]
    pub fn segment_import(&self, environment: &str, segment: &str) -> Option<(u64, bool)> {
        let record = self.segments.get(&key(environment, segment))?;
        Some((
            record.import_digest,
            record.import_version != record.version,
        ))
    }

    /// Of a change's schedules, those that failed to take it back after it had applied.
    #[must_use]
    pub fn failed_ends(&self, schedules: &[String]) -> Vec<Schedule> {
        let all = schedules
            .iter()
            .filter_map(|name| self.schedule(part(name, 1), part(name, 3)));
        let (ends, starts): (Vec<_>, Vec<_>) = all.partition(|schedule| is_end(&schedule.name));
        let has_applied = starts
            .iter()
            .all(|schedule| schedule.state() == schedule::State::Done);
        ends.into_iter()
            .filter(|schedule| has_applied && schedule.state() == schedule::State::Failed)
            .collect()
    }

    /// A stored change, in the state that its schedules have reached.
    #[must_use]
    pub fn change_view(&self, stored: Stored<ChangeRecord>) -> ChangeRequest {
        let mut change = ChangeRequest {
            etag: stored.etag,
            version: stored.version,
            ..stored.value.request.unwrap_or_default()
        };

        if let Some(review) = change.review.as_mut() {
            for end in self.failed_ends(&stored.value.schedules).iter().rev() {
                let warning = format!(
                    "{END_FAILED}, so change {} yourself: {}.",
                    end.flag, end.reason
                );
                review.warnings.insert(0, warning);
            }
        }

        let all = stored.value.schedules.iter();
        let hidden = all
            .filter_map(|name| self.schedule(part(name, 1), part(name, 3)))
            .find(missed_users);
        if let Some((schedule, review)) = hidden.zip(change.review.as_mut()) {
            review.warnings.insert(
                0,
                format!(
                    "Its change of {} {}: {}.",
                    schedule.flag,
                    shortfall(&schedule),
                    schedule.reason
                ),
            );
        }

        if change.state() != Phase::Scheduled {
            return change;
        }
        let schedules: Vec<Schedule> = stored
            .value
            .schedules
            .iter()
            .filter(|name| !is_end(name))
            .filter_map(|name| self.schedule(&stored.environment, part(name, 3)))
            .collect();

        let with = |state| schedules.iter().find(|schedule| schedule.state() == state);
        if let Some(failed) = with(schedule::State::Failed) {
            change.comment.clone_from(&failed.reason);
            change.set_state(Phase::Failed);
        } else if with(schedule::State::Pending).is_none() {
            let is_cancelled = with(schedule::State::Cancelled).is_some();
            change.set_state(if is_cancelled {
                Phase::Cancelled
            } else {
                Phase::Applied
            });
        }

        change
    }
}

/// Whether a scheduled change sets nothing but a default, and a rule of the flag gives everyone something else.
#[must_use]
pub fn hides_default(change: &featureops_proto::v1::ScheduledChange, flag: &Flag) -> bool {
    let default = change
        .flag
        .as_ref()
        .and_then(|changed_flag| changed_flag.default_variant.clone());
    let default = default.map(featureops_proto::v1::rule::Serve::Variant);
    let for_everyone = flag.rules.iter().find(|rule| rule.conditions.is_empty());
    change
        .update_mask
        .iter()
        .any(|mask| mask.paths == ["default_variant"])
        && for_everyone.is_some_and(|rule| rule.serve != default)
}

/// Whether a schedule was applied, but a rule or an experiment keeps users from its default, or it ended an edit whose items
/// others had changed. Its `reason` says which.
#[must_use]
pub fn missed_users(schedule: &Schedule) -> bool {
    schedule.state() == schedule::State::Done && !schedule.reason.is_empty()
}

/// What happened to a schedule that has [`missed_users`], as the end of a sentence.
#[must_use]
pub fn shortfall(schedule: &Schedule) -> &'static str {
    if is_end(&schedule.name) && schedule.intent.is_none() {
        return "ended with a conflict";
    }
    "did not take full effect"
}

/// Whether the command holds a rule or setting that the releases of feature level 4 cannot evaluate.
pub(crate) fn uses_new_targeting(command: &C) -> bool {
    let is_new = |condition: &Condition| match condition.operator() {
        Operator::StartsWith | Operator::EndsWith | Operator::Contains => {
            condition.values.len() > 1
        }
        Operator::Less | Operator::LessOrEqual | Operator::Greater | Operator::GreaterOrEqual => {
            condition
                .values
                .iter()
                .any(|value| matches!(value.kind, Some(Kind::StringValue(_))))
        }
        _ => false,
    };

    let of_flag = |flag: &Flag| {
        flag.disabled_serves_safe
            || flag
                .rules
                .iter()
                .flat_map(|rule| &rule.conditions)
                .any(is_new)
    };

    match command {
        C::SetFlag(set) => set.flag.iter().any(of_flag),
        C::SetSegment(set) => set
            .segment
            .iter()
            .flat_map(|segment| &segment.clauses)
            .flat_map(|clause| &clause.conditions)
            .any(is_new),
        C::CreateSchedule(create) => scheduled_flag(create).is_some_and(of_flag),
        _ => false,
    }
}

/// Whether the command holds something that the releases of feature level 5 do not know.
pub(crate) fn needs_strict_level(command: &C) -> bool {
    let of_flag = |flag: &Flag| {
        let by_attribute = |serve: &Serve| matches!(serve, Serve::Split(split) if !split.attribute.is_empty() || split.hashing.is_some());
        flag.for_clients
            || flag.float_variants
            || !flag
                .rules
                .iter()
                .flat_map(|rule| &rule.conditions)
                .all(is_plain)
            || flag
                .rules
                .iter()
                .any(|rule| !rule.name.is_empty() || rule.serve.iter().any(by_attribute))
    };

    match command {
        C::SetFlag(set) => set.flag.iter().any(of_flag),
        C::ImportFlags(import) => {
            let is_new = !import.imported_segments.is_empty()
                || !import.bases.is_empty()
                || !import.archive.is_empty();
            is_new || !import.segments.is_empty() || import.flags.iter().any(of_flag)
        }
        C::SetSegment(set) => !set
            .segment
            .iter()
            .flat_map(|segment| &segment.clauses)
            .flat_map(|clause| &clause.conditions)
            .all(is_plain),
        C::CreateSchedule(create) => scheduled_flag(create).is_some_and(of_flag),
        C::ExecuteSchedule(execute) => !execute.together.is_empty(),
        C::CreateToken(create) => create
            .token
            .iter()
            .any(|token| !token.environment_roles.is_empty() || token.client_flags_only),
        _ => false,
    }
}

/// The flag that a new schedule writes, if it writes one.
pub(crate) fn scheduled_flag(create: &featureops_proto::log::CreateSchedule) -> Option<&Flag> {
    let Some(schedule::Action::Change(change)) = &create.schedule.as_ref()?.action else {
        return None;
    };
    change.flag.as_ref()
}

/// Whether the command holds something that the releases of feature level 7 do not know.
pub(crate) fn needs_intent_level(command: &C) -> bool {
    match command {
        C::CreateSchedule(create) => create
            .schedule
            .iter()
            .any(|schedule| schedule.intent.is_some()),
        C::ImportFlags(import) => import.bases.values().any(|base| !base.project.is_empty()),
        C::SubmitChange(submit) => submit.record.iter().any(|record| {
            let files = record.request.iter().flat_map(|request| &request.file);
            let mut entries = files.flat_map(|file| file.entries.values());
            record.steps.iter().any(|step| step.rests_on_approval)
                || entries.any(|entry| !entry.waiting_edit.is_empty())
        }),
        _ => false,
    }
}
