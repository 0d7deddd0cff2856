//! Keeps what later schedules need to know of a flag's edits: the ids that its rules have had, and what its ends return to.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::internal::targeting::{highest_rule_number, note_absorbed_rules};
use featureops_proto::log::ScheduleRecord;
use featureops_proto::v1::{Flag, ScheduleIntent};
use featureops_proto::{Collection, Name};
use prost::Message as _;

use crate::State;
use crate::access::changes::INTENT_LEVEL;
use crate::flags::schedules::{MAX_SCHEDULES_BYTES, intent_of};
use crate::state::Key;

impl State {
    /// A new rule of the flag gets a higher number than this.
    #[must_use]
    pub fn highest_rule_number(&self, environment: &str, flag: &str) -> u32 {
        let Some(record) = self.flag_record(environment, flag) else {
            return 0;
        };
        let present = record
            .definition
            .as_ref()
            .map_or(0, |flag| highest_rule_number(&flag.rules));
        present.max(record.highest_rule_number)
    }

    /// Call it before the flag gets a new definition.
    pub(crate) fn note_edit(&mut self, flag: &Key, new: &Flag) {
        if self.feature_level() < INTENT_LEVEL {
            return;
        }
        let highest = self.highest_rule_number(&flag.0, &flag.1);
        if let Some(record) = self.flag_mut(flag) {
            record.highest_rule_number = highest;
        }
        for schedule in self.schedules.queue_of(flag) {
            let old = self
                .flags
                .get(flag)
                .and_then(|record| record.definition.as_ref());
            if let Some((mut intent, old)) = intent_of(&schedule).cloned().zip(old) {
                note_absorbed_rules(&mut intent, old, new);
                self.revise_intent(&schedule, intent);
            }
        }
    }

    pub(crate) fn revise_intents(
        &mut self,
        flag: &Key,
        revised: &BTreeMap<String, ScheduleIntent>,
    ) {
        for schedule in self.schedules.queue_of(flag) {
            if let Some(intent) = revised.get(&Name::format(
                &flag.0,
                Collection::Schedules,
                &schedule.schedule,
            )) {
                self.revise_intent(&schedule, intent.clone());
            }
        }
    }

    fn revise_intent(&mut self, schedule: &ScheduleRecord, mut intent: ScheduleIntent) {
        let growth = intent
            .encoded_len()
            .saturating_sub(intent_of(schedule).map_or(0, ScheduleIntent::encoded_len));
        if growth > 0 && self.schedules.bytes() + growth > MAX_SCHEDULES_BYTES {
            // Without these the end fails, which the timeline and the inbox show.
            intent.before = None;
            intent.absorbed_rules.clear();
        }
        let mut revised = schedule.clone();
        revised.definition.get_or_insert_default().intent = Some(Box::new(intent));
        self.schedules.put(Arc::new(revised));
    }
}
