//! What a command's audit record says in fields, so that no program reads its detail.

use featureops_proto::internal::audit::{AuditAction, kept_reason};
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{Done, FlagRecord, SetLayerShare};
use featureops_proto::v1::AuditFacts;

use super::audited::{Act, MAX_DETAIL_CHARS, first_chars};
use super::described;
use crate::State;
use crate::access::changes::part;
use crate::access::oversight::default_levels;
use crate::effect::Effect;
use crate::state::{Before, key};

const SETTING_AUTONOMY: [AuditAction; 5] = [
    AuditAction::CampaignResume,
    AuditAction::ExperimentStart,
    AuditAction::FlagDemote,
    AuditAction::FlagRestoreAutonomy,
    AuditAction::FlagSetAutonomy,
];

impl State {
    /// The facts that are known before a command applies.
    pub(super) fn facts_of(&self, command: &C) -> AuditFacts {
        match command {
            C::SetAllocation(set) => AuditFacts {
                weights: set.weights_basis_points.clone(),
                new_users_only: set.new_users_only,
                ..AuditFacts::default()
            },
            C::SetHoldout(set) => {
                let holdout = set.holdout.as_ref();
                AuditFacts {
                    share: holdout.map(|holdout| holdout.basis_points),
                    everywhere: holdout.is_some_and(|holdout| holdout.everywhere),
                    ..AuditFacts::default()
                }
            }
            C::SetLayerShare(set) => self.facts_of_layer_share(set).unwrap_or_default(),
            _ => AuditFacts::default(),
        }
    }

    fn facts_of_layer_share(&self, set: &SetLayerShare) -> Option<AuditFacts> {
        let experiment = self.experiment(part(&set.name, 1), part(&set.name, 3))?;
        Some(AuditFacts {
            share_before: Some(experiment.layer_share_basis_points),
            share: Some(set.basis_points),
            layer: experiment.layer,
            ..AuditFacts::default()
        })
    }

    /// Adds the state in which an accepted command, which had these `effects`, has left its decision or its change request.
    pub(super) fn add_reached_state(
        &self,
        command: &C,
        done: &Done,
        effects: &[Effect],
        facts: &mut AuditFacts,
    ) {
        if self.is_below_current_level() {
            return;
        }

        match command {
            C::SubmitDecision(_) | C::ResolveDecision(_) => self.add_decision(done, effects, facts),
            C::SubmitChange(_) | C::ReviewChange(_) => self.add_request(command, facts),
            _ => {}
        }
    }

    /// Adds the flag's levels, if an accepted action can change them.
    pub(super) fn add_autonomy(&self, act: &Act, facts: &mut AuditFacts) {
        let mut actions = SETTING_AUTONOMY.into_iter();
        if !actions.any(|action| action.as_str() == act.action) {
            return;
        }
        let flags = self.flags_of_resource(&act.resource).unwrap_or_default();
        let Some(flag) = flags.first() else {
            return;
        };

        let id = key(part(&act.resource, 1), flag);
        let present = self.flag_record(&id.0, &id.1);
        let earlier = self.before.iter().find_map(|before| match before {
            Before::Flag(changed, record) if *changed == id => Some(record.as_ref()),
            _ => None,
        });

        let levels = |record: &FlagRecord| record.autonomy.unwrap_or_else(default_levels);
        facts.autonomy_before = earlier.or(present).map(levels);
        facts.autonomy = present.map(levels);
    }

    fn add_decision(&self, done: &Done, effects: &[Effect], facts: &mut AuditFacts) {
        // A repeated submission gets the first reply again, and changes no decision.
        let is_changed = effects.iter().any(
            |effect| matches!(effect, Effect::DecisionChanged { number } if *number == done.version),
        );
        if is_changed && let Some((_, decision)) = self.decisions.get(done.version) {
            facts.decision.clone_from(&decision.name);
            facts.decision_status = decision.status;
        }
    }

    fn add_request(&self, command: &C, facts: &mut AuditFacts) {
        let (action, name) = described(command);
        if action.moves_change_request()
            && let Some(request) = self.stored_request(&name)
        {
            let state = request.state().as_str_name();
            state.clone_into(&mut facts.request_state);
            facts.request_reason = kept_reason(&request.reason);

            let summary = request.review.unwrap_or_default().summary;
            facts.request_summary = first_chars(summary, MAX_DETAIL_CHARS);
        }
    }
}
