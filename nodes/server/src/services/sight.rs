//! What a token that is limited to some flags sees of the resources that all flags share.
//!
//! The access table refuses requests about other flags. An answer to any other request passes through here if it can name one.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_analysis::run::stem_of;
use featureops_core::access::grant::{Grant, granted};
use featureops_proto::v1::consequence::Code;
use featureops_proto::v1::{
    ChangeRequest, ChangeReview, Consequence, Consequences, Holdout, Layer, Schedule, Segment,
    change_request, schedule,
};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::changes::END_FAILED;
use featureops_text::format::key_of;
use featureops_text::internal::consequences::warnings;
use tonic::Extensions;

use crate::changes::evidence::{CHECK_DEPENDENTS, dependents_warning};

/// The flags that a caller may see. It holds a grant only if that is limited to some flags.
#[derive(Clone, Copy)]
pub struct Sight<'a>(Option<&'a Arc<Grant>>);

impl<'a> Sight<'a> {
    pub fn new(grant: Option<&'a Arc<Grant>>) -> Self {
        Self(grant.filter(|grant| !grant.flag_prefix().is_empty()))
    }

    pub fn of(extensions: &'a Extensions) -> Self {
        Self::new(granted(extensions))
    }

    pub const fn is_limited(self) -> bool {
        self.0.is_some()
    }

    /// What the keys of the flags in sight start with.
    pub fn prefix(self) -> &'a str {
        self.0.map_or("", |grant| grant.flag_prefix())
    }

    /// Takes a flag's key or its name.
    pub fn sees(self, flag: &str) -> bool {
        self.0.is_none_or(|grant| grant.covers_flag(flag))
    }

    /// Whether a resource, such as an experiment, belongs only to flags in sight.
    pub fn sees_resource(self, state: &State, name: &str) -> bool {
        !self.is_limited()
            || state
                .flags_of_resource(name)
                .is_some_and(|flags| flags.iter().all(|flag| self.sees(flag)))
    }

    pub fn segment(self, mut segment: Segment) -> Segment {
        segment.used_by_flags.retain(|flag| self.sees(flag));
        segment
    }

    /// Its free share stays, because the caller's experiments must fit into that.
    pub fn layer(self, state: &State, mut layer: Layer) -> Layer {
        layer
            .occupants
            .retain(|occupant| self.sees_resource(state, &occupant.experiment));
        layer
    }

    /// The names of the layers that `experiment run --share` has named after an experiment out of sight. The caller finds none of them.
    pub fn private_layers(self, state: &State, environment: &str) -> BTreeSet<String> {
        let mut private = BTreeSet::new();
        if !self.is_limited() {
            return private;
        }

        let mut in_sight = BTreeSet::new();
        for experiment in state.experiments(environment, "", usize::MAX) {
            let stem = stem_of(key_of(&experiment.name));
            let layer = Name::format(environment, Collection::Layers, &experiment.layer);
            if self.sees(&experiment.flag) {
                in_sight.insert(layer);
            } else if experiment.layer.starts_with(&stem) {
                private.insert(layer);
            }
        }
        &private - &in_sight
    }

    /// A failure is stored for all readers of the resource with this name, so it is narrowed for each of them.
    fn failure(self, state: &State, name: &str, reason: &mut String) {
        if let Some(grant) = self.0 {
            *reason = state.failure_for(grant.flag_prefix(), name, reason);
        }
    }

    pub fn schedule(self, state: &State, found: &mut Schedule) {
        if found.state() == schedule::State::Failed {
            self.failure(state, &found.name, &mut found.reason);
        }
    }

    pub fn change(self, state: &State, change: &mut ChangeRequest) {
        self.failure(state, &change.name, &mut change.conflict);
        if change.state() == change_request::State::Failed {
            self.failure(state, &change.name, &mut change.comment);
        }

        let Some(review) = &mut change.review else {
            return;
        };
        self.review(review);
        for warning in &mut review.warnings {
            if warning.starts_with(END_FAILED) {
                self.failure(state, &change.name, warning);
            }
        }
    }

    pub fn holdout(self, state: &State, mut holdout: Holdout) -> Holdout {
        holdout
            .experiments
            .retain(|experiment| self.sees_resource(state, experiment));
        holdout.held_variants.retain(|flag, _| self.sees(flag));
        holdout
    }

    /// Those that tell of a flag out of sight are only counted, so that the caller knows that the write disturbs something.
    pub fn consequences(self, mut consequences: Consequences) -> Consequences {
        let count = consequences.findings.len();
        consequences
            .findings
            .retain(|finding| self.sees_consequence(finding));

        let hidden = u32::try_from(count - consequences.findings.len()).unwrap_or(u32::MAX);
        consequences.left_out = consequences.left_out.saturating_add(hidden);
        consequences
    }

    fn sees_consequence(self, finding: &Consequence) -> bool {
        let sees_cause = match (finding.code(), finding.cause.as_str()) {
            // The memory of past experiments is about all flags.
            (Code::RepeatsLoss, _) => !self.is_limited(),
            (_, "prerequisite" | "schedule_ahead" | "ramp_ahead") => {
                finding.names.last().is_none_or(|flag| self.sees(flag))
            }
            _ => true,
        };
        sees_cause && (finding.flag.is_empty() || self.sees(&finding.flag))
    }

    /// A review is stored for all of its readers, so it is narrowed for each of them.
    pub fn review(self, review: &mut ChangeReview) {
        if review.dependent_flags.iter().any(|flag| !self.sees(flag)) {
            review.dependent_flags.retain(|flag| self.sees(flag));
            review
                .warnings
                .retain(|warning| !warning.starts_with(CHECK_DEPENDENTS));
            if !review.dependent_flags.is_empty() {
                let names = review.dependent_flags.join(", ");
                review.warnings.push(dependents_warning(&names));
            }
        }

        if !self.is_limited() {
            return;
        }
        if let Some(all) = review.consequences.take() {
            let earlier = warnings(&all);
            let visible = self.consequences(all);
            let mut lines = warnings(&visible);
            review.warnings.retain(|warning| !earlier.contains(warning));
            lines.append(&mut review.warnings);
            review.warnings = lines;
            review.consequences = Some(visible);
        }
    }
}
