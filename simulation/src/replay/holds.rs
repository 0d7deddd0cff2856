//! What automatic changes and agents' writes did to the flags that were held when they arrived.

use std::collections::BTreeMap;

use featureops_proto::internal::decision::newly_removed_arms;
use featureops_proto::log::Entry;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Decision, Flag, GuardTurn};
use featureops_state::traffic::Hold;
use featureops_state::{BUCKETS, State};

/// By variant, the largest share that a rule, an experiment or the default gives it, in basis points.
pub type Shares = BTreeMap<String, u32>;

/// A flag that was held when an entry by no person was applied.
#[derive(Debug, Clone, Default)]
pub struct HeldFlag {
    pub position: u64,
    pub environment: String,
    pub flag: String,
    pub holds: Vec<Hold>,
    /// The safe variant and control, which get the users whom a decrease moves.
    pub fallbacks: Vec<String>,
    pub before: Shares,
    pub after: Shares,
}

/// The kill switch is disregarded, so that an increase behind it shows.
fn shares_of(flag: &Flag) -> Shares {
    let mut shares = Shares::new();
    let mut add = |variant: &str, share: u32| {
        let largest = shares.entry(variant.to_owned()).or_default();
        *largest = share.max(*largest);
    };

    add(flag.default_variant(), BUCKETS);
    for rule in &flag.rules {
        match &rule.serve {
            Some(Serve::Variant(variant)) => add(variant, BUCKETS),
            Some(Serve::Split(split)) => {
                for part in &split.variants {
                    add(&part.variant, part.weight_basis_points);
                }
            }
            // No workload has a timed ramp.
            Some(Serve::Ramp(_)) | None => {}
        }
    }
    if let Some(allocation) = &flag.allocation {
        let weights = &allocation.weights_basis_points;
        for (variant, weight) in allocation.variants.iter().zip(weights) {
            add(variant, *weight);
        }
    }
    shares
}

/// A harmful variant's users may go to the other variants, and a guardrail may take back its own step back.
fn may_raise_in_hold(decision: &Decision) -> bool {
    let mut inputs = decision.inputs.iter();
    let mut guard = decision.guard.iter();
    inputs.any(|inputs| !newly_removed_arms(inputs, decision).is_empty())
        || guard.any(|guard| guard.turn() == GuardTurn::Return)
}

fn must_obey_holds(entry: &Entry) -> bool {
    let kind = entry.principal.as_ref().map(|principal| principal.kind());
    match &entry.command {
        Some(Command::SubmitDecision(submitted)) => {
            !submitted.decision.iter().any(may_raise_in_hold)
        }
        Some(Command::ExecuteSchedule(_)) => true,
        Some(Command::ChangeCampaign(_)) => kind != Some(Kind::Human),
        Some(Command::Ingest(_)) | None => false,
        Some(_) => kind == Some(Kind::Agent),
    }
}

/// The flags that are held just before an entry. Empty if a person sent it, or if it cannot move traffic.
#[must_use]
pub fn before(state: &State, entry: &Entry) -> Vec<HeldFlag> {
    if !must_obey_holds(entry) {
        return Vec::new();
    }

    let mut held = Vec::new();
    for environment in state.environments_after("", usize::MAX) {
        for record in state.environment_flags(&environment) {
            // A schedule or an agent may end these four.
            let holds: Vec<Hold> = state
                .holds(&environment, &record.flag)
                .iter()
                .map(|active| active.hold)
                .filter(|hold| {
                    !matches!(
                        hold,
                        Hold::Archived | Hold::Off | Hold::Prerequisite | Hold::Dependent
                    )
                })
                .collect();
            if holds.is_empty() {
                continue;
            }

            let flag = state.flag(&environment, &record.flag).unwrap_or_default();
            let plan = state
                .guard_plan(&environment, &record.flag)
                .unwrap_or_default();
            held.push(HeldFlag {
                environment: environment.clone(),
                flag: record.flag.clone(),
                holds,
                fallbacks: vec![flag.safe_variant().to_owned(), plan.control().to_owned()],
                before: shares_of(&flag),
                ..HeldFlag::default()
            });
        }
    }
    held
}

/// Completes the records of [`before`] once their entry has been applied.
pub fn record(all: &mut Vec<HeldFlag>, state: &State, held: Vec<HeldFlag>) {
    for earlier in held {
        let flag = state
            .flag(&earlier.environment, &earlier.flag)
            .unwrap_or_default();
        all.push(HeldFlag {
            position: state.position(),
            after: shares_of(&flag),
            ..earlier
        });
    }
}
