//! Change requests as they are stored, and which commands an environment can hold for approval.

use featureops_proto::log::ChangeRecord;
use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{ChangePolicy, ChangeRequest, Condition, Flag, Schedule, schedule};
use prost_types::value::Kind;

use crate::State;
use crate::apply::described;
use crate::apply::held::shown;
use crate::store::{Resource, Stored};

pub const LEVEL: u32 = 5;
/// The id of an environment's [`ChangePolicy`].
pub const POLICY: &str = "approval";

impl Resource for ChangeRecord {
    const COLLECTION: &'static str = "changes";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 2_000;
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
        vec![format!("approval {}", if self.require_approval { "required" } else { "not required" })]
    }
}

/// The segment of a resource's name at this place: 1 is its environment, and 3 its id.
pub(crate) fn part(name: &str, place: usize) -> &str {
    name.split('/').nth(place).unwrap_or_default()
}

impl State {
    #[must_use]
    pub fn requires_approval(&self, environment: &str) -> bool {
        self.stored::<ChangePolicy>(environment, POLICY).is_some_and(|policy| policy.value.require_approval)
    }

    /// Whether the command may change what users get, in an environment that requires approval for that.
    #[must_use]
    pub fn needs_approval(&self, command: &C) -> bool {
        if self.stored_count::<ChangePolicy>() == 0 {
            return false;
        }
        let resource = described(command).1;
        let (environment, id) = (part(&resource, 1), part(&resource, 3));
        let changes_serving = || match command {
            C::SetFlag(set) => set.flag.as_ref().is_some_and(|new| match self.flag(environment, id) {
                Some(old) => old.archived || !self.serves_alike_after(old, new),
                // Code may already ask for the key, so a new flag must start on its safe variant.
                None => {
                    !(new.rules.is_empty() && new.targeting.is_empty() && new.forced.is_empty())
                        || new.default_variant != new.safe_variant
                        || new.variants.get(new.default_variant()) == Some(&true.into())
                }
            }),
            C::SetSegment(set) => self
                .segment(environment, id)
                .is_some_and(|old| set.segment.as_ref().is_some_and(|new| new.clauses != old.clauses)),
            C::UpdateSegmentUnits(_) | C::DeleteSegment(_) => self.segment(environment, id).is_some(),
            C::SetHoldout(set) => {
                self.holdout(environment, id).is_some() || set.holdout.iter().any(|own| own.everywhere)
            }
            C::StopExperiment(stop) => stop.serve.is_some(),
            C::ChangeCampaign(change) => {
                matches!(change.change, Some(featureops_proto::log::change_campaign::Change::Create(_)))
            }
            C::ArchiveFlag(_)
            | C::RevertFlag(_)
            | C::ResumeFlag(_)
            | C::ImportFlags(_)
            | C::SetEnvironment(_)
            | C::CreateSchedule(_)
            | C::StartExperiment(_)
            | C::SetAllocation(_)
            | C::SetLayerShare(_) => true,
            // Neither gives anybody a new variant. Closing is a milder stop.
            C::ChangeAddedMetrics(_) | C::CloseEnrollment(_) => false,
            _ => false,
        };
        self.requires_approval(environment) && changes_serving()
    }

    /// What identifies the definition of an experiment or a segment, which a review rests on. Empty: there is none.
    #[must_use]
    pub fn pin(&self, name: &str) -> String {
        let (environment, id) = (part(name, 1), part(name, 3));
        let found = match part(name, 2) {
            "segments" => self.segment(environment, id).map(|own| {
                format!("{:?} {}", own.create_time.as_ref().map(featureops_proto::unix_ms), own.etag)
            }),
            // Only a draft can be edited, and a running experiment's etag changes with its traffic.
            _ => self.experiment(environment, id).map(|own| {
                format!("{} {}", own.number, if own.start_time.is_none() { &own.etag } else { "" })
            }),
        };
        found.unwrap_or_default()
    }

    /// The maps of sticky splits are not sent with a definition.
    fn serves_alike_after(&self, old: Flag, new: &Flag) -> bool {
        let mut new = new.clone();
        crate::settle_sticky_splits(&mut new, Some(&old)).is_ok() && shown(&old) == shown(&new)
    }

    /// A stored change, in the state that its schedules have reached.
    #[must_use]
    pub fn change_view(&self, stored: Stored<ChangeRecord>) -> ChangeRequest {
        let mut change = ChangeRequest {
            etag: stored.etag,
            version: stored.version,
            ..stored.value.request.unwrap_or_default()
        };
        if change.state() != Phase::Scheduled {
            return change;
        }
        let schedules: Vec<Schedule> = stored
            .value
            .schedules
            .iter()
            .filter_map(|name| self.schedule(&stored.environment, part(name, 3)))
            .collect();
        let with = |state| schedules.iter().find(|schedule| schedule.state() == state);
        if let Some(failed) = with(schedule::State::Failed) {
            change.comment.clone_from(&failed.reason);
            change.set_state(Phase::Failed);
        } else if with(schedule::State::Pending).is_none() {
            let is_cancelled = with(schedule::State::Cancelled).is_some();
            change.set_state(if is_cancelled { Phase::Cancelled } else { Phase::Applied });
        }
        change
    }
}

/// Whether the command holds a rule or setting that the releases of feature level 4 cannot evaluate.
pub(crate) fn uses_new_targeting(command: &C) -> bool {
    let is_new = |condition: &Condition| match condition.operator() {
        Operator::StartsWith | Operator::EndsWith | Operator::Contains => condition.values.len() > 1,
        Operator::Less | Operator::LessOrEqual | Operator::Greater | Operator::GreaterOrEqual => {
            condition.values.iter().any(|value| matches!(value.kind, Some(Kind::StringValue(_))))
        }
        _ => false,
    };
    let of_flag = |flag: &Flag| {
        flag.disabled_serves_safe || flag.rules.iter().flat_map(|rule| &rule.conditions).any(is_new)
    };
    match command {
        C::SetFlag(set) => set.flag.iter().any(of_flag),
        C::SetSegment(set) => set
            .segment
            .iter()
            .flat_map(|segment| &segment.clauses)
            .flat_map(|clause| &clause.conditions)
            .any(is_new),
        C::CreateSchedule(create) => create.schedule.iter().any(|schedule| match &schedule.action {
            Some(schedule::Action::Change(change)) => change.flag.iter().any(of_flag),
            _ => false,
        }),
        _ => false,
    }
}
