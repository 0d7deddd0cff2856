//! Adds to the inputs what is known beyond each guardrail's own evidence: single routes, and the gate.

use featureops_proto::v1::{GateSums, GuardDecision, GuardInputs, GuardRule, GuardSeries};

use crate::Traffic;
use crate::checks::harm::is_gross;
use crate::checks::situation::Situation;
use crate::checks::sources::assemble;
use crate::data::observed::{NO_CONTROL, Observed};
use crate::gate::{self, Gate};

pub struct Gathering<'a> {
    situation: &'a Situation,
    next: Option<u32>,
    gate: Option<Gate>,
}

impl<'a> Gathering<'a> {
    /// `next` is the share that the flag is about to grow to by itself. `stored` gives its record of the sums since `since_ms`.
    pub fn new(
        situation: &'a Situation,
        next: Option<u32>,
        since_ms: i64,
        stored: impl FnOnce() -> Option<GateSums>,
    ) -> Self {
        let is_gated = next.is_some() && !situation.randomized.is_empty();
        Self {
            situation,
            next,
            gate: is_gated.then(|| Gate::new(stored(), since_ms, situation)),
        }
    }

    /// Takes the events of a guardrail, or of one of its routes.
    pub fn add(&mut self, inputs: &mut GuardInputs, observed: &Observed) {
        let situation = self.situation;
        self.gate
            .iter_mut()
            .for_each(|gate| gate.add(observed, situation));
        let has_events = observed.split.has_events(situation.first)
            || observed.other.has_events(situation.first);
        if has_events && !observed.rule.route.is_empty() {
            inputs.comparisons += 1;
            inputs.routes += 1;
            inputs
                .series
                .extend(assemble(observed, &|| Traffic::new(&observed.rule), situation).series);
        }
    }

    /// Call it once the inputs have the coverage of all `rules`. Returns the record to store, if one is due.
    pub fn finish(self, inputs: &mut GuardInputs, rules: &[GuardRule]) -> Option<GateSums> {
        if inputs.stage.is_some() {
            gate::require_variants(&mut inputs.coverage, self.situation);
        }
        inputs.gate = self
            .gate
            .iter()
            .flat_map(|gate| gate.checks(rules, self.situation))
            .collect();
        gate::apply(inputs, self.next);
        let gate = self.gate?;
        gate.wait_for_cold_starts(inputs);
        gate.stored
    }
}

/// For a flag that splits accounts: the comparisons by user in which the variant fails grossly.
///
/// Too few accounts cannot show a slowdown, but no account simply fails most of its requests.
#[must_use]
pub fn failures_of_members(by_user: &Observed, situation: &Situation) -> Vec<GuardSeries> {
    let rule = &by_user.rule;
    let mut all = assemble(by_user, &|| Traffic::new(rule), situation).series;

    all.retain(|series| {
        series.periods.iter().any(|row| {
            is_gross(
                rule,
                true,
                series.margin,
                row.treated_since,
                row.control_since,
            )
        })
    });
    all.iter_mut().for_each(|series| series.gross_only = true);

    all
}

/// Whether nothing but a crossed limit links a proposal to its flag.
#[must_use]
pub fn is_unattributed(decision: &GuardDecision) -> bool {
    decision.caveat == NO_CONTROL
}
