//! A flag reaches more users when its prerequisite does. So a flag that is suspected of harm holds its prerequisites too.
//!
//! A dependent that is off or killed gains nobody, and holds nothing. Neither does one whose guardrails only lack data:
//! those data may come only once the prerequisite has grown.

use std::collections::BTreeSet;

use featureops_proto::log::FlagRecord;
use featureops_proto::v1::Flag;
use featureops_rules::{Side, exposure, safe_variant};

use super::{ActiveHold, Hold, HoldEnd};
use crate::State;

/// Whether an increase of `required` lets more users reach the rules of `dependent`.
fn grows_with(dependent: &FlagRecord, required: &FlagRecord) -> bool {
    let (Some(flag), Some(other)) = (&dependent.definition, &required.definition) else {
        return false;
    };
    let mut variants = flag
        .prerequisites
        .iter()
        .filter(|wanted| wanted.flag == required.flag)
        .flat_map(|wanted| &wanted.variants);

    dependent.trip.is_none()
        && !flag.disabled
        && variants.any(|variant| Some(variant) != safe_variant(other))
}

impl State {
    /// The hold from the first suspected flag that requires this one, directly or through others.
    pub(super) fn dependent_hold(&self, record: &FlagRecord) -> Option<ActiveHold> {
        let environment = record.environment.as_str();
        let mut seen = BTreeSet::new();
        let mut waiting = vec![record];

        while let Some(required) = waiting.pop() {
            for id in self.dependents.of(environment, &required.flag) {
                let Some(dependent) = self.flag_record(environment, id) else {
                    continue;
                };
                if !grows_with(dependent, required) || !seen.insert(id) {
                    continue;
                }

                if let Some(by) = self.suspicion(dependent) {
                    let end = HoldEnd::DependentReleased {
                        needs_person: by.needs_person(),
                    };
                    return Some(ActiveHold::new(Hold::Dependent, end));
                }
                waiting.push(dependent);
            }
        }
        None
    }

    /// The flag's first hold for harm, unless users gain nothing by meeting its prerequisites, as after an undone rollout.
    fn suspicion(&self, record: &FlagRecord) -> Option<ActiveHold> {
        let first = self
            .protective_holds(record)
            .into_iter()
            .filter(|active| active.hold != Hold::Blindness)
            .min_by_key(|active| active.hold)?;

        let met = Flag {
            prerequisites: Vec::new(),
            ..self.flag_message(record)
        };
        let unmet = Flag {
            rules: Vec::new(),
            targeting: String::new(),
            allocation: None,
            ..met.clone()
        };
        let gain = exposure(Side::alone(&unmet), Side::alone(&met), self.log_time_ms());
        gain.may_rise().then_some(first)
    }
}
