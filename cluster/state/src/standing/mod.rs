//! The standing of everything under way: whether it progresses, waits for someone or cannot finish, and why.
//!
//! `status`, the inbox and the console list from it, and the warnings about a write compare it before and after.
//! Whether a hold stops something is [the gate's](crate::traffic) answer, so what is said to wait does wait.
//! It reads definitions and records, and analyzes no events, so it is cheap to ask about one flag.

mod barriers;
mod endings;
mod holds;
mod releases;
mod requests;
mod retention;
mod schedules;

use featureops_proto::internal::names;
use featureops_proto::log::FlagRecord;
use featureops_proto::v1::Campaign;
use featureops_proto::v1::campaign::State as CampaignState;
use featureops_proto::{Collection, Name, unix_ms};
use prost::Message as _;

pub(crate) use self::endings::turns_off;
pub use self::retention::Shortfall;
use crate::State;
use crate::store::Resource as _;
use crate::traffic::{ActiveHold, Hold};

/// The kinds of things that can be under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    KillSwitch,
    Rollout,
    Experiment,
    /// A rule whose share grows with time.
    Ramp,
    /// A guardrail has reduced the traffic of a flag that has no rollout and no experiment.
    Reduction,
    Campaign,
    Schedule,
    /// A change request that waits for approval.
    Request,
    Freeze,
}

/// From the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    Progresses,
    /// It stands still, and goes on by itself later.
    Delayed,
    /// It goes on when a person says so.
    Waits,
    /// As things stand, it fails or reaches no result.
    CannotFinish,
}

/// What keeps every user from a variant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Barrier {
    Off,
    Archived,
    /// The other flag serves none of these variants.
    Prerequisite {
        flag: String,
        variants: Vec<String>,
    },
    /// An earlier rule takes the whole audience.
    Rule {
        id: String,
    },
    /// The audience is a segment without members.
    EmptySegment {
        segment: String,
    },
}

/// Why something does not simply progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    NoUsers(Barrier),
    /// An experiment with a fixed split gives all traffic to this variant.
    OneVariant {
        variant: String,
    },
    /// A variant of an experiment got another value, which blocks the result.
    VariantsEdited,
    /// The event history deletes an experiment's first rows before its last window ends.
    OutlastsHistory(Shortfall),
    /// The event history is about to delete the first rows of an experiment that nobody has stopped.
    HistoryExpires(Shortfall),
    /// The files since an experiment's start take nearly all of the history's size limit, or more.
    HistoryFull {
        used_bytes: u64,
        max_bytes: u64,
    },
    /// The later schedule with this id has run, and has left this one nothing to do.
    Overtaken {
        by: String,
    },
    /// The later schedule with this id overtakes this one while a freeze still holds it.
    MissedInFreeze {
        until_ms: i64,
        by: String,
    },
    /// The schedule with this id will end the rollout, or turn the experiment's flag off.
    CutShort {
        schedule: String,
        time_ms: i64,
    },
    AuthorLacksRights,
    /// The flag that a schedule archives is tripped, in an experiment, or required by another flag.
    CannotArchive,
    /// What a request's review rests on has changed since.
    Outdated {
        changed: String,
    },
    /// A request's change was to end at a time that has passed.
    EndPassed {
        end_ms: i64,
    },

    /// A hold stops it, or will still stop a schedule at its time.
    Held {
        /// The flag that is held. For a schedule, it may be another flag of the same change. A freeze has none.
        flag: String,
        by: ActiveHold,
    },
    /// As [`Self::Held`], for a schedule whose time has come.
    Overdue {
        flag: String,
        by: ActiveHold,
    },

    Paused,
    /// The rollout asks for the approval of a stage, or about a long watch.
    Asks,
    /// The newest decision that waits for approval and is no hold, by name.
    Proposal {
        decision: String,
    },
    /// A guardrail cannot judge the flag.
    GuardrailsBlind,
    /// A guardrail has found harm in the last hour, and the flag's protection level let it only record this decision.
    HarmRecorded {
        decision: String,
    },
    /// The flag's growth level lets a bandit, or an experiment that climbs in steps, neither move traffic nor propose to.
    GrowthOff,
    /// A person has rejected the next step of an experiment that climbs, so it is not proposed again.
    StepRejected,
    NeedsApproval,
    /// The campaign has paused itself, or is about to.
    Interrupted {
        cause: String,
    },
    /// The environment allows a campaign too little autonomy.
    AutonomyLimited,
    /// The environment allows a campaign too little traffic on new variants.
    NoBudget,
    /// The campaign is between rounds, and has had the time to propose another.
    OutOfVariants,

    /// The schedule's time has come, but an earlier one ran late, and it keeps its distance from that.
    Spaced,
    /// The campaign waits for the end of an experiment that is not its own.
    FlagInUse {
        experiment: String,
    },

    /// The flag's protection level lets its guardrails neither act nor propose.
    GuardrailsOnlyRecord,
}

impl Reason {
    const fn entry(&self) -> (&'static str, Progress) {
        use Progress::{CannotFinish, Delayed, Progresses, Waits};
        match self {
            Self::NoUsers(_) => ("no_users", CannotFinish),
            Self::OneVariant { .. } => ("one_variant", CannotFinish),
            Self::VariantsEdited => ("variants_edited", CannotFinish),
            Self::OutlastsHistory(_) => ("outlasts_history", CannotFinish),
            Self::HistoryExpires(_) => ("history_expires", Waits),
            Self::HistoryFull {
                used_bytes,
                max_bytes,
            } if *used_bytes > *max_bytes => ("history_full", CannotFinish),
            Self::HistoryFull { .. } => ("history_full", Waits),
            Self::Overtaken { .. } => ("overtaken", CannotFinish),
            Self::MissedInFreeze { .. } => ("missed_in_freeze", CannotFinish),
            Self::CutShort { .. } => ("cut_short", CannotFinish),
            Self::AuthorLacksRights => ("author_lacks_rights", CannotFinish),
            Self::CannotArchive => ("cannot_archive", CannotFinish),
            Self::Outdated { .. } => ("outdated", CannotFinish),
            Self::EndPassed { .. } => ("end_passed", CannotFinish),
            Self::Held { by, .. } => holds::entry(by),
            Self::Overdue { by, .. } => holds::overdue_entry(by),
            Self::Paused => ("paused", Waits),
            Self::Asks => ("asks", Waits),
            Self::Proposal { .. } => ("proposal", Waits),
            Self::GuardrailsBlind => ("guardrails_blind", Waits),
            Self::HarmRecorded { .. } => ("harm_recorded", Waits),
            Self::GrowthOff => ("growth_off", Waits),
            Self::StepRejected => ("step_rejected", Waits),
            Self::NeedsApproval => ("needs_approval", Waits),
            Self::Interrupted { .. } => ("interrupted", Waits),
            Self::AutonomyLimited => ("autonomy_limited", Waits),
            Self::NoBudget => ("no_budget", Waits),
            Self::OutOfVariants => ("out_of_variants", Waits),
            Self::Spaced => ("spaced", Delayed),
            Self::FlagInUse { .. } => ("flag_in_use", Delayed),
            Self::GuardrailsOnlyRecord => ("guardrails_only_record", Progresses),
        }
    }

    /// The reason's name in the API.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.entry().0
    }

    #[must_use]
    pub const fn progress(&self) -> Progress {
        self.entry().1
    }

    /// The hold that it names, with what ends it.
    #[must_use]
    pub const fn active_hold(&self) -> Option<&ActiveHold> {
        match self {
            Self::Held { by, .. } | Self::Overdue { by, .. } => Some(by),
            _ => None,
        }
    }

    /// The kind of hold that it names.
    #[must_use]
    pub fn hold(&self) -> Option<Hold> {
        self.active_hold().map(|active| active.hold)
    }

    /// Whether it says that an experiment will lose its history. No other reason may hide that, because it has a deadline.
    #[must_use]
    pub const fn is_about_history(&self) -> bool {
        matches!(
            self,
            Self::OutlastsHistory(_) | Self::HistoryExpires(_) | Self::HistoryFull { .. }
        )
    }
}

/// One thing under way. Its subject and name identify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    pub subject: Subject,
    /// The resource's name. A kill switch and a reduction have their flag's, and a ramp adds `/rules/ID` to that.
    pub name: String,
    /// The keys of its flags. A freeze and an experiment that another system assigned have none.
    pub flags: Vec<String>,
    /// When it began, or when a schedule is due. 0 if that is not recorded.
    pub time_ms: i64,
    /// The worst first. Empty if it progresses.
    pub reasons: Vec<Reason>,
}

impl Standing {
    fn new(
        subject: Subject,
        name: String,
        flag: &str,
        time_ms: i64,
        mut reasons: Vec<Reason>,
    ) -> Self {
        reasons.sort_by_key(|reason| std::cmp::Reverse(reason.progress()));
        Self {
            subject,
            name,
            flags: Vec::from_iter((!flag.is_empty()).then(|| flag.to_owned())),
            time_ms,
            reasons,
        }
    }

    #[must_use]
    pub fn progress(&self) -> Progress {
        self.reasons
            .first()
            .map_or(Progress::Progresses, Reason::progress)
    }

    /// The key of its first flag, or the empty text.
    #[must_use]
    pub fn flag(&self) -> &str {
        self.flags.first().map_or("", String::as_str)
    }
}

/// The fields of a stored campaign that say whether to decode the rest, with its hundred rounds.
#[derive(prost::Message)]
struct CampaignHead {
    #[prost(string, tag = "2")]
    flag: String,
    #[prost(int32, tag = "20")]
    state: i32,
}

impl State {
    /// What is under way on one flag, apart from change requests.
    #[must_use]
    pub fn flag_standings(&self, environment: &str, flag: &str) -> Vec<Standing> {
        let Some(record) = self.flag_record(environment, flag) else {
            return Vec::new();
        };

        let mut all = self.record_standings(record);
        all.extend(self.campaign_standings(environment, Some(flag)));
        all
    }

    /// Everything that is under way in an environment.
    #[must_use]
    pub fn standings(&self, environment: &str) -> Vec<Standing> {
        let mut all = self.freeze_standings(environment);
        for record in self.environment_flags(environment) {
            all.extend(self.record_standings(record));
        }

        all.extend(self.loaded_experiment_standings(environment));
        all.extend(self.campaign_standings(environment, None));
        all.extend(self.request_standings(environment));
        all
    }

    /// The reason of a hold that is itself listed as under way. Empty unless it is in force.
    fn reasons_of_kind(&self, record: &FlagRecord, hold: Hold) -> Vec<Reason> {
        self.holds(&record.environment, &record.flag)
            .into_iter()
            .filter(|active| active.hold == hold)
            .map(|by| Reason::Held {
                flag: record.flag.clone(),
                by,
            })
            .collect()
    }

    fn record_standings(&self, record: &FlagRecord) -> Vec<Standing> {
        let kill_switch = record.trip.as_ref().map(|trip| {
            Standing::new(
                Subject::KillSwitch,
                flag_name(record),
                &record.flag,
                trip.time.as_ref().map_or(0, unix_ms),
                self.reasons_of_kind(record, Hold::KillSwitch),
            )
        });

        let mut all = Vec::from_iter(kill_switch);
        all.extend(self.release_standings(record));
        all.extend(self.schedule_standings(record));
        all
    }

    fn campaign_standings(&self, environment: &str, flag: Option<&str>) -> Vec<Standing> {
        let is_wanted = |head: CampaignHead| {
            head.state != CampaignState::Stopped as i32 && flag.is_none_or(|flag| head.flag == flag)
        };

        let table = self.store.tables.get(Campaign::COLLECTION).into_iter();
        table
            .flat_map(|table| table.oldest_first())
            .filter(|record| record.environment == environment)
            .filter(|record| CampaignHead::decode(record.value.as_slice()).is_ok_and(is_wanted))
            .filter_map(|record| self.stored::<Campaign>(environment, &record.id))
            .map(|stored| {
                let mut reasons = self.campaign_reasons(environment, &stored.value);
                if reasons.is_empty() && self.is_idle(environment, &stored.value, stored.update_ms)
                {
                    reasons.push(Reason::OutOfVariants);
                }
                Standing::new(
                    Subject::Campaign,
                    names::resource(environment, Campaign::COLLECTION, &stored.id),
                    &stored.value.flag,
                    stored.create_ms,
                    reasons,
                )
            })
            .collect()
    }

    fn freeze_standings(&self, environment: &str) -> Vec<Standing> {
        let holds = self.environment_holds(environment);
        if holds.is_empty() {
            return Vec::new();
        }

        let start_ms = self
            .oversight(environment)
            .freezes
            .iter()
            .filter_map(|window| {
                Some(unix_ms(window.start.as_ref()?)..unix_ms(window.end.as_ref()?))
            })
            .filter(|span| span.contains(&self.log_time_ms()))
            .map(|span| span.start)
            .min();
        let reasons = holds.into_iter().map(|by| Reason::Held {
            flag: String::new(),
            by,
        });

        vec![Standing::new(
            Subject::Freeze,
            names::oversight(environment),
            "",
            start_ms.unwrap_or(0),
            reasons.collect(),
        )]
    }
}

fn flag_name(record: &FlagRecord) -> String {
    Name::format(&record.environment, Collection::Flags, &record.flag)
}
